//! Appends: acknowledgements, conditions, commands, timestamps, limits, protobuf.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use s2_api::v1::stream::proto::{
    AppendAck as Ack, AppendInput as Input, AppendRecord as Record, Header, ReadBatch as Batch,
};
use serde_json::{Value, json};

use crate::support::client::{Answer, Client, records};

async fn append_proto(client: &Client, stream: &str, input: &Input) -> Answer {
    let call = client
        .post(&records(stream))
        .header("content-type", "application/protobuf");
    call.header("accept", "application/protobuf")
        .body(input.encode_to_vec())
        .send()
        .await
}

/// Appends JSON records with base64 headers and bodies.
async fn append_base64(client: &Client, stream: &str, input: Value) -> Answer {
    client
        .post(&records(stream))
        .header("s2-format", "base64")
        .json(&input)
        .send()
        .await
}

fn command(name: &'static str, body: impl Into<Bytes>) -> Record {
    let header = Header {
        name: Bytes::new(),
        value: Bytes::from_static(name.as_bytes()),
    };
    Record {
        timestamp: None,
        headers: vec![header],
        body: body.into(),
    }
}

fn plain(body: &'static str) -> Record {
    Record {
        body: Bytes::from_static(body.as_bytes()),
        ..Record::default()
    }
}

/// Asserts the complete response to a failed condition.
#[track_caller]
fn failed(answer: &Answer, body: Value) {
    assert_eq!((answer.status, answer.json()), (412, body));
    assert_eq!(answer.header("content-type"), "application/json");
}

#[tokio::test]
async fn an_append_returns_its_start_its_end_and_the_tail() {
    let client = Client::with_stream("s").await;
    let ack = client.append_bodies("s", &["a", "b", "c"]).await;
    assert_eq!(
        (&ack["start"]["seq_num"], &ack["end"]["seq_num"]),
        (&json!(0), &json!(3))
    );
    assert_eq!(ack["tail"], ack["end"]);
    let more = client.append_bodies("s", &["d"]).await;
    assert_eq!(
        (&more["start"]["seq_num"], &more["end"]["seq_num"]),
        (&json!(3), &json!(4))
    );
    assert!(more["start"]["timestamp"].as_u64() >= ack["end"]["timestamp"].as_u64());
    let tail = client
        .get(&format!("{}/tail", records("s")))
        .send()
        .await
        .is(200)
        .json();
    assert_eq!(tail, json!({"tail": more["tail"]}));
    assert_eq!(
        client.read("s", "seq_num=0").await.bodies(),
        ["a", "b", "c", "d"]
    );
}

#[tokio::test]
async fn an_acknowledgement_has_no_header_of_its_request() {
    let client = Client::with_stream("s").await;
    for accept in ["application/json", "application/protobuf"] {
        let call = client
            .post(&records("s"))
            .header("accept", accept)
            .header("cookie", "secret");
        let answer = call
            .json(&json!({"records": [{"body": "x"}]}))
            .send()
            .await
            .is(200);
        assert_eq!(answer.header("content-type"), accept);
        assert_eq!(
            ["accept", "cookie", "s2-basin"].map(|name| answer.header(name)),
            ["", "", ""]
        );
    }
}

#[tokio::test]
async fn concurrent_appends_get_consecutive_sequence_numbers() {
    let client = Client::with_stream("s").await;
    let appends = (0..100).map(|n| {
        let client = client.clone();
        async move {
            (
                n,
                client.append_bodies("s", &[&n.to_string(), "second"]).await,
            )
        }
    });
    let mut ranges = Vec::new();
    for (n, ack) in futures::future::join_all(appends).await {
        let start = ack["start"]["seq_num"].as_u64().unwrap();
        let end = ack["end"]["seq_num"].as_u64().unwrap();
        assert_eq!(end - start, 2);
        assert!(ack["tail"]["seq_num"].as_u64().unwrap() >= end);
        ranges.push((start, n));
    }
    ranges.sort_unstable();
    let starts: Vec<_> = ranges.iter().map(|(start, _)| *start).collect();
    assert_eq!(starts, (0..200).step_by(2).collect::<Vec<_>>());
    let bodies = client.read("s", "seq_num=0").await.bodies();
    for (start, n) in ranges {
        assert_eq!(bodies[start as usize], n.to_string());
        assert_eq!(bodies[start as usize + 1], "second");
    }
}

#[tokio::test]
async fn one_of_several_appends_with_the_same_match_seq_num_succeeds() {
    let client = Client::with_stream("s").await;
    let appends = (0..16).map(|_| client.append("s", json!({"records": [{}], "match_seq_num": 0})));
    let answers = futures::future::join_all(appends).await;
    assert_eq!(answers.iter().filter(|a| a.status == 200).count(), 1);
    for answer in answers.iter().filter(|a| a.status != 200) {
        failed(answer, json!({"seq_num_mismatch": 1}));
    }
    assert_eq!(client.tail("s").await, 1);
}

#[tokio::test]
async fn failed_conditions_return_the_current_fencing_token_or_sequence_number() {
    let client = Client::with_stream("s").await;
    let try_with = async |number: Value, token: Value| {
        client
            .append(
                "s",
                json!({"records": [{}], "match_seq_num": number, "fencing_token": token}),
            )
            .await
    };
    failed(
        &try_with(json!(1), Value::Null).await,
        json!({"seq_num_mismatch": 0}),
    );
    failed(
        &try_with(json!(u64::MAX), Value::Null).await,
        json!({"seq_num_mismatch": 0}),
    );
    failed(
        &try_with(Value::Null, json!("mine")).await,
        json!({"fencing_token_mismatch": ""}),
    );
    failed(
        &try_with(json!(9), json!("mine")).await,
        json!({"fencing_token_mismatch": ""}),
    );
    try_with(json!(0), json!("")).await.is(200);
    client
        .append(
            "s",
            json!({"records": [{"headers": [["", "fence"]], "body": "größe"}]}),
        )
        .await
        .is(200);
    failed(
        &try_with(json!(9), json!("")).await,
        json!({"fencing_token_mismatch": "größe"}),
    );
    failed(
        &try_with(json!(9), json!("größe")).await,
        json!({"seq_num_mismatch": 2}),
    );
    try_with(json!(2), json!("größe")).await.is(200);
    // A token that is left out is not checked.
    try_with(json!(3), Value::Null).await.is(200);
    assert_eq!(client.tail("s").await, 4);
}

#[tokio::test]
async fn a_failed_condition_is_json_for_protobuf_clients_too() {
    let client = Client::with_stream("s").await;
    let input = Input {
        records: vec![plain("x")],
        match_seq_num: Some(7),
        fencing_token: None,
    };
    failed(
        &append_proto(&client, "s", &input).await,
        json!({"seq_num_mismatch": 0}),
    );
    let input = Input {
        fencing_token: Some("t".into()),
        ..input
    };
    failed(
        &append_proto(&client, "s", &input).await,
        json!({"fencing_token_mismatch": ""}),
    );
}

#[tokio::test]
async fn a_fence_applies_to_later_batches_until_it_is_cleared() {
    let client = Client::with_stream("s").await;
    let input = Input {
        records: vec![command("fence", "one"), plain("in the same batch")],
        fencing_token: Some(String::new()),
        match_seq_num: Some(0),
    };
    append_proto(&client, "s", &input).await.is(200);
    let plain = json!({"records": [{}], "fencing_token": ""});
    failed(
        &client.append("s", plain.clone()).await,
        json!({"fencing_token_mismatch": "one"}),
    );
    // A token has at most 36 bytes. As with S2, JSON and protobuf clients get different codes for a longer one.
    let longest = "x".repeat(36);
    append_base64(
        &client,
        "s",
        json!({"records": [{"headers": [["", "ZmVuY2U="]], "body": "eHh4"}]}),
    )
    .await
    .is(200);
    let fence = Input {
        records: vec![command("fence", longest.clone())],
        ..Input::default()
    };
    append_proto(&client, "s", &fence).await.is(200);
    client
        .append("s", json!({"records": [{}], "fencing_token": longest}))
        .await
        .is(200);
    let too_long = "x".repeat(37);
    let named = json!({"records": [{}], "fencing_token": too_long});
    client
        .append("s", named)
        .await
        .refused(400, "bad_json", "fencing");
    let named = Input {
        records: vec![Record::default()],
        fencing_token: Some(too_long.clone()),
        match_seq_num: None,
    };
    append_proto(&client, "s", &named)
        .await
        .refused(422, "invalid", "fencing token");
    let fence = Input {
        records: vec![command("fence", too_long)],
        ..Input::default()
    };
    append_proto(&client, "s", &fence)
        .await
        .refused(422, "invalid", "record 0");
    let clear = Input {
        records: vec![command("fence", "")],
        ..Input::default()
    };
    append_proto(&client, "s", &clear).await.is(200);
    client.append("s", plain).await.is(200);
}

/// Readers that come a moment after a trim still get what was appended with it.
#[apply(simulated_test!)]
async fn a_trim_removes_earlier_records_after_ten_seconds_and_cannot_be_undone() {
    let client = Client::embedded_with(&[]).await;
    client.stream("far").await;
    let trim = async |stream: &str, to: u64| {
        let input = Input {
            records: vec![command("trim", to.to_be_bytes().to_vec())],
            ..Input::default()
        };
        append_proto(&client, stream, &input).await.is(200);
    };
    for stream in ["s", "far"] {
        client.append_bodies(stream, &["0", "1", "2", "3"]).await;
    }
    trim("s", 2).await; // record 4
    trim("s", 0).await; // record 5
    tokio::time::sleep(Duration::from_millis(9_999)).await;
    assert_eq!(
        client.read("s", "seq_num=0").await.seq_nums(),
        [0, 1, 2, 3, 4, 5]
    );
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(client.read("s", "seq_num=0").await.seq_nums(), [2, 3, 4, 5]);
    assert_eq!(client.read("s", "seq_num=0&count=1").await.seq_nums(), [2]);
    assert_eq!(
        client.read("s", "timestamp=0").await.seq_nums(),
        [2, 3, 4, 5]
    );
    // A trim point beyond the tail removes all records up to and including the trim record.
    let far = json!({"records": [{"headers": [["", "dHJpbQ=="]], "body": "//////////8="}, {"body": "bGFzdA=="}]});
    append_base64(&client, "far", far).await.is(200); // records 4 and 5
    tokio::time::sleep(Duration::from_millis(9_999)).await;
    assert_eq!(
        client.read("far", "seq_num=0").await.seq_nums(),
        [0, 1, 2, 3, 4, 5]
    );
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(
        client.read("far", "tail_offset=100").await.bodies(),
        ["last"]
    );
    // Sequence numbers continue after everything is trimmed.
    trim("s", 9).await; // record 6
    trim("far", 9).await; // record 6
    tokio::time::sleep(Duration::from_millis(10_000)).await;
    for query in ["seq_num=0", "seq_num=4", "tail_offset=5"] {
        assert_eq!(
            client.read("s", query).await.json(),
            json!({"records": []}),
            "{query}"
        );
    }
    assert_eq!(
        (
            client.tail("s").await,
            client.read("s", "seq_num=7").await.status
        ),
        (7, 416)
    );
    assert_eq!(
        client.append_bodies("s", &["next"]).await["start"]["seq_num"],
        7
    );
    assert_eq!(client.read("s", "seq_num=0").await.seq_nums(), [7]);
}

#[tokio::test]
async fn command_records_can_be_read() {
    let client = Client::with_stream("s").await;
    let fence = json!({"records": [{"headers": [["", "fence"]], "body": "t"}]});
    client.append("s", fence).await.is(200);
    let record = &client.read("s", "seq_num=0").await.is(200).json()["records"][0];
    assert_eq!(
        (&record["headers"], &record["body"]),
        (&json!([["", "fence"]]), &json!("t"))
    );
}

#[tokio::test]
async fn a_batch_with_an_invalid_command_is_refused_as_a_whole() {
    let client = Client::with_stream("s").await;
    for (record, part) in [
        (json!({"headers": [["", "seal"]]}), "unknown command"),
        (json!({"headers": [["", ""]]}), "unknown command"),
        (
            json!({"headers": [["", "fence"], ["a", "b"]]}),
            "exactly one header",
        ),
        (
            json!({"headers": [["a", "b"], ["", "fence"]]}),
            "exactly one header",
        ),
        (
            json!({"headers": [["", "trim"]], "body": "1234567"}),
            "8 bytes",
        ),
        (
            json!({"headers": [["", "trim"]], "body": "123456789"}),
            "8 bytes",
        ),
        (json!({"headers": [["", "trim"]]}), "8 bytes"),
    ] {
        let answer = client
            .append("s", json!({"records": [{"body": "before"}, record]}))
            .await;
        answer
            .refused(422, "invalid", part)
            .refused(422, "invalid", "record 1");
    }
    let not_utf8 = Input {
        records: vec![command("fence", vec![0xff])],
        ..Input::default()
    };
    append_proto(&client, "s", &not_utf8)
        .await
        .refused(422, "invalid", "UTF-8");
    assert_eq!(client.tail("s").await, 0);
}

#[tokio::test]
async fn protobuf_keeps_binary_headers_and_bodies() {
    let client = Client::with_stream("s").await;
    // One record with the body `hi`.
    let answer = client
        .post(&records("s"))
        .header("content-type", "application/x-protobuf")
        .header("accept", "application/x-protobuf, */*")
        .body(vec![0x0a, 0x04, 0x1a, 0x02, 0x68, 0x69])
        .send()
        .await
        .is(200);
    assert_eq!(answer.header("content-type"), "application/protobuf");
    let ack = Ack::decode(answer.body).unwrap();
    assert_eq!(ack.start.unwrap().seq_num, 0);
    assert_eq!(
        (ack.end.unwrap().seq_num, ack.tail.unwrap().seq_num),
        (1, 1)
    );

    let headers = vec![
        Header {
            name: vec![0xff].into(),
            value: vec![0, 10, 13].into(),
        },
        Header {
            name: vec![0xff].into(),
            value: Bytes::new(),
        },
    ];
    let record = Record {
        timestamp: Some(0),
        headers: headers.clone(),
        body: vec![0, 255, 128].into(),
    };
    append_proto(
        &client,
        "s",
        &Input {
            records: vec![record],
            ..Input::default()
        },
    )
    .await
    .is(200);
    let read = client
        .get(&format!("{}?seq_num=0", records("s")))
        .header("accept", "application/protobuf");
    let answer = read.send().await.is(200);
    assert_eq!(answer.header("content-type"), "application/protobuf");
    let batch = Batch::decode(answer.body).unwrap();
    assert_eq!(batch.records[0].body, "hi");
    assert_eq!(batch.records[1].headers, headers);
    assert_eq!(batch.records[1].body, vec![0, 255, 128]);
    // JSON is exact with base64, and lossy without.
    let read = client
        .get(&format!("{}?seq_num=1", records("s")))
        .header("s2-format", "base64");
    let record = &read.send().await.is(200).json()["records"][0];
    assert_eq!(
        (&record["headers"], &record["body"]),
        (&json!([["/w==", "AAoN"], ["/w==", ""]]), &json!("AP+A"))
    );
    let record = &client.read("s", "seq_num=1").await.is(200).json()["records"][0];
    assert_eq!(record["body"], "\0\u{fffd}\u{fffd}");
}

#[tokio::test]
async fn the_accept_header_chooses_json_or_protobuf() {
    let client = Client::with_stream("s").await;
    let input = Input {
        records: vec![plain("x")],
        ..Input::default()
    }
    .encode_to_vec();
    let proto = client
        .post(&records("s"))
        .header("content-type", "application/protobuf")
        .body(input);
    let answer = proto.send().await.is(200);
    assert_eq!(answer.header("content-type"), "application/json");
    assert_eq!(answer.json()["end"]["seq_num"], 1);
    let json = client
        .post(&records("s"))
        .header("accept", "application/protobuf")
        .json(&json!({"records": [{}]}));
    let answer = json.send().await.is(200);
    assert_eq!(Ack::decode(answer.body).unwrap().end.unwrap().seq_num, 2);
}

#[tokio::test]
async fn invalid_protobuf_is_refused() {
    let client = Client::with_stream("s").await;
    for body in [
        vec![0x0a, 0x7f],
        vec![0xff; 20],
        b"{\"records\":[]}".to_vec(),
        vec![0x0a, 0x04, 0x1a, 0x05, 1, 2],
    ] {
        let call = client
            .post(&records("s"))
            .header("content-type", "application/protobuf")
            .body(body);
        call.send().await.refused(400, "bad_proto", "");
    }
    let empty = client
        .post(&records("s"))
        .header("content-type", "application/protobuf");
    empty
        .send()
        .await
        .refused(422, "invalid", "1 to 1000 records");
    assert_eq!(client.tail("s").await, 0);
}

#[tokio::test]
async fn timestamps_follow_the_timestamping_mode() {
    let client = Client::new().await;
    let stamps = async |stream: &str, given: Value| -> Vec<u64> {
        let records: Vec<_> = given
            .as_array()
            .unwrap()
            .iter()
            .map(|t| json!({"timestamp": t}))
            .collect();
        let start = client
            .append(stream, json!({"records": records}))
            .await
            .is(200)
            .json();
        let batch = client
            .read(stream, &format!("seq_num={}", start["start"]["seq_num"]))
            .await
            .is(200)
            .json();
        let stamps: Vec<_> = batch["records"]
            .as_array()
            .unwrap()
            .iter()
            .map(|r| r["timestamp"].as_u64().unwrap())
            .collect();
        assert_eq!(start["start"]["timestamp"], stamps[0]);
        assert_eq!(start["end"]["timestamp"], *stamps.last().unwrap());
        stamps
    };
    let now = || {
        std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap()
            .as_millis() as u64
    };
    let is_now = |stamp: u64| assert!(stamp.abs_diff(now()) < 60_000, "{stamp}");

    client.stream("prefer").await;
    let got = stamps("prefer", json!([5, null, 7, u64::MAX])).await;
    assert_eq!(got[0], 5);
    is_now(got[1]);
    assert_eq!(
        (got[2], got[3]),
        (got[1], got[1]),
        "timestamps never decrease and are never later than the arrival"
    );

    client
        .stream_with("uncapped", json!({"timestamping": {"uncapped": true}}))
        .await;
    let got = stamps("uncapped", json!([1, u64::MAX, null])).await;
    assert_eq!(got, [1, u64::MAX, u64::MAX]);
    assert_eq!(stamps("uncapped", json!([3])).await, [u64::MAX]);
    assert_eq!(
        client
            .read("uncapped", &format!("timestamp={}", u64::MAX))
            .await
            .seq_nums(),
        [1, 2, 3]
    );

    client
        .stream_with("arrival", json!({"timestamping": {"mode": "arrival"}}))
        .await;
    for stamp in stamps("arrival", json!([1, null, u64::MAX])).await {
        is_now(stamp);
    }

    client
        .stream_with(
            "require",
            json!({"timestamping": {"mode": "client-require"}}),
        )
        .await;
    assert_eq!(stamps("require", json!([7, 5, 9])).await, [7, 7, 9]);
    let lacking = json!({"records": [{"timestamp": 1}, {}]});
    client
        .append("require", lacking)
        .await
        .refused(422, "invalid", "record 1 has no `timestamp`");
    let fence = json!({"records": [{"headers": [["", "fence"]]}]});
    client
        .append("require", fence)
        .await
        .refused(422, "invalid", "record 0 has no `timestamp`");
    assert_eq!(client.tail("require").await, 3);
}

#[tokio::test]
async fn a_batch_has_at_most_1000_records_and_1_mib() {
    let client = Client::with_stream("s").await;
    let many = |n: usize| json!({"records": vec![json!({}); n]});
    client
        .append("s", many(0))
        .await
        .refused(422, "invalid", "1 to 1000 records, got 0");
    client
        .append("s", many(1001))
        .await
        .refused(422, "invalid", "1 to 1000 records, got 1001");
    client.append("s", many(1000)).await.is(200);
    let sized = |n: usize| json!({"records": [{"body": "x".repeat(n)}]});
    client
        .append("s", sized((1 << 20) - 7))
        .await
        .refused(422, "invalid", "1048577");
    client.append("s", sized((1 << 20) - 8)).await.is(200);
    // Each record is small enough, but together they exceed the limit by one byte.
    let two = |n: usize| json!({"records": [{"body": "x".repeat(1 << 19)}, {"headers": [["k", "v"]], "body": "x".repeat(n)}]});
    let rest = (1 << 20) - (1 << 19) - 8 - 8 - 4;
    client
        .append("s", two(rest + 1))
        .await
        .refused(422, "invalid", "1048577");
    client.append("s", two(rest)).await.is(200);
    assert_eq!(client.tail("s").await, 1003);
    let read = client
        .read("s", "seq_num=1000&count=1")
        .await
        .is(200)
        .json();
    assert_eq!(
        read["records"][0]["body"].as_str().unwrap().len(),
        (1 << 20) - 8
    );
    // The largest batch fits into one page.
    assert_eq!(client.read("s", "seq_num=0").await.seq_nums().len(), 1000);
    assert_eq!(
        client.read("s", "seq_num=1001").await.seq_nums(),
        [1001, 1002]
    );
}

#[tokio::test]
async fn record_headers_keep_their_order() {
    let client = Client::with_stream("s").await;
    let headers: Vec<_> = (0..20_000).map(|n| json!([format!("{n}"), ""])).collect();
    client
        .append("s", json!({"records": [{"headers": headers}]}))
        .await
        .is(200);
    assert_eq!(
        client.read("s", "seq_num=0").await.json()["records"][0]["headers"],
        Value::Array(headers)
    );
}

#[tokio::test]
async fn http_1_and_http_2_clients_append_and_read() {
    let client = Client::with_stream("s").await;
    let two = client.over(crate::support::client::http_2());
    let answer = two
        .append("s", json!({"records": [{"body": "over 2"}]}))
        .await
        .is(200);
    assert_eq!(answer.version, http::Version::HTTP_2);
    let answer = client
        .append("s", json!({"records": [{"body": "over 1"}]}))
        .await
        .is(200);
    assert_eq!(answer.version, http::Version::HTTP_11);
    for client in [&client, &two] {
        assert_eq!(
            client.read("s", "seq_num=0").await.bodies(),
            ["over 2", "over 1"]
        );
    }
    let appends = (0..100).map(|_| two.append("s", json!({"records": [{}]})));
    for answer in futures::future::join_all(appends).await {
        answer.is(200);
    }
    assert_eq!(two.tail("s").await, 102);
}
