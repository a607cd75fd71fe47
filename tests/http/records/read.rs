//! Single reads: start, limits and waiting.

use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use crate::support::client::{Answer, Client, bodies, records, seq_nums};

/// A stream with these timestamps.
async fn stamped(stamps: &[u64]) -> Client {
    let client = Client::with_stream("s").await;
    let records: Vec<_> = stamps
        .iter()
        .map(|t| json!({"timestamp": t, "body": format!("at {t}")}))
        .collect();
    client
        .append("s", json!({"records": records}))
        .await
        .is(200);
    client
}

/// Asserts a 416, whose body is the tail and nothing else.
#[track_caller]
fn beyond(answer: &Answer, seq_num: u64, timestamp: u64) {
    let tail = json!({"tail": {"seq_num": seq_num, "timestamp": timestamp}});
    assert_eq!((answer.status, answer.json()), (416, tail));
    assert_eq!(answer.header("content-type"), "application/json");
}

#[tokio::test]
async fn reading_an_empty_stream_answers_416() {
    let client = Client::with_stream("s").await;
    for query in [
        "",
        "seq_num=0",
        "timestamp=0",
        "tail_offset=0",
        "tail_offset=5",
        "seq_num=0&clamp=true",
        "seq_num=7&clamp=true",
    ] {
        beyond(&client.read("s", query).await, 0, 0);
    }
    assert_eq!(client.tail("s").await, 0);
}

#[tokio::test]
async fn a_read_starts_at_the_given_position() {
    let client = stamped(&[10, 20, 20, 30]).await;
    for (query, expected) in [
        ("seq_num=0", vec![0, 1, 2, 3]),
        ("seq_num=3", vec![3]),
        ("tail_offset=1", vec![3]),
        ("tail_offset=2", vec![2, 3]),
        ("tail_offset=4", vec![0, 1, 2, 3]),
        ("tail_offset=5", vec![0, 1, 2, 3]),
        ("tail_offset=18446744073709551615", vec![0, 1, 2, 3]),
        ("timestamp=0", vec![0, 1, 2, 3]),
        ("timestamp=10", vec![0, 1, 2, 3]),
        ("timestamp=11", vec![1, 2, 3]),
        ("timestamp=20", vec![1, 2, 3]),
        ("timestamp=21", vec![3]),
        ("timestamp=30", vec![3]),
        ("unknown=1&seq_num=2", vec![2, 3]),
    ] {
        assert_eq!(
            client.read("s", query).await.seq_nums(),
            expected,
            "{query}"
        );
    }
}

#[tokio::test]
async fn a_read_at_or_beyond_the_tail_answers_416_with_the_tail() {
    let client = stamped(&[10, 20]).await;
    for query in [
        "",
        "seq_num=2",
        "seq_num=3",
        "seq_num=18446744073709551615",
        "tail_offset=0",
        "timestamp=21",
        "timestamp=18446744073709551615",
        "clamp=true",
        "seq_num=3&clamp=true",
        "seq_num=18446744073709551615&clamp=true",
        "timestamp=21&clamp=true",
        "seq_num=2&count=1",
        "seq_num=2&wait=0",
        // Beyond the tail, the server does not wait.
        "seq_num=3&wait=1",
        "timestamp=21&wait=1",
    ] {
        beyond(&client.read("s", query).await, 2, 20);
    }
}

#[tokio::test]
async fn a_read_stops_before_the_record_that_exceeds_a_limit() {
    let client = stamped(&[10, 20, 20, 30]).await;
    // Each record is 8 metered bytes and `at 10`.
    for (query, expected) in [
        ("seq_num=0&count=1", vec![0]),
        ("seq_num=1&count=2", vec![1, 2]),
        ("seq_num=0&count=18446744073709551615", vec![0, 1, 2, 3]),
        ("seq_num=0&bytes=13", vec![0]),
        ("seq_num=0&bytes=25", vec![0]),
        ("seq_num=0&bytes=26", vec![0, 1]),
        ("seq_num=0&bytes=12", vec![]),
        ("seq_num=0&bytes=1", vec![]),
        ("seq_num=0&bytes=18446744073709551615", vec![0, 1, 2, 3]),
        ("seq_num=0&count=3&bytes=26", vec![0, 1]),
        ("seq_num=0&until=20", vec![0]),
        ("seq_num=0&until=21", vec![0, 1, 2]),
        ("seq_num=0&until=10", vec![]),
        ("seq_num=0&until=0", vec![]),
        ("seq_num=0&until=18446744073709551615", vec![0, 1, 2, 3]),
        ("timestamp=20&until=30", vec![1, 2]),
        ("timestamp=11&until=12", vec![]),
        // A limit of 0 returns nothing, for every start.
        ("seq_num=0&count=0", vec![]),
        ("seq_num=99&count=0", vec![]),
        ("seq_num=99&bytes=0", vec![]),
        ("bytes=0", vec![]),
    ] {
        let answer = client.read("s", query).await;
        assert_eq!(answer.seq_nums(), expected, "{query}");
        if expected.is_empty() {
            assert_eq!(answer.json(), json!({"records": []}), "{query}");
        }
    }
}

#[tokio::test]
async fn contradictory_parameters_are_refused_before_the_stream_lookup() {
    let client = Client::new().await;
    for (query, part) in [
        ("seq_num=0&timestamp=0", "at most one of"),
        ("seq_num=0&tail_offset=0", "at most one of"),
        ("timestamp=0&tail_offset=1&count=0", "at most one of"),
        ("timestamp=5&until=5", "`until`"),
        ("timestamp=6&until=5&count=0", "`until`"),
    ] {
        client
            .read("missing", query)
            .await
            .refused(422, "invalid", part);
    }
    client
        .read("missing", "count=0")
        .await
        .refused(404, "stream_not_found", "`missing`");
}

#[tokio::test]
async fn invalid_parameters_are_refused_with_their_name() {
    let client = Client::new().await;
    for (query, name) in [
        ("seq_num=-1", "seq_num"),
        ("seq_num=18446744073709551616", "seq_num"),
        ("timestamp=1.0", "timestamp"),
        ("tail_offset=", "tail_offset"),
        ("clamp=1", "clamp"),
        ("clamp=TRUE", "clamp"),
        ("count=abc", "count"),
        ("bytes=0x10", "bytes"),
        ("until=%00", "until"),
        ("wait=4294967296", "wait"),
        ("wait=1&wait=2", "wait"),
        // The type of every parameter is checked before their combination.
        ("until=x&seq_num=1&timestamp=1", "until"),
    ] {
        client
            .read("s", query)
            .await
            .refused(400, "bad_query", &format!("`{name}`"));
    }
}

#[tokio::test]
async fn a_page_has_at_most_1000_records_and_1_mib() {
    let client = Client::with_stream("s").await;
    for _ in 0..3 {
        client
            .append("s", json!({"records": vec![json!({"body": "x"}); 700]}))
            .await
            .is(200);
    }
    for _ in 0..3 {
        client
            .append("s", json!({"records": [{"body": "y".repeat(600_000)}]}))
            .await
            .is(200);
    }
    let mut seen = Vec::new();
    let mut pages = Vec::new();
    while seen.len() < 2103 {
        let page = client
            .read("s", &format!("seq_num={}", seen.len()))
            .await
            .seq_nums();
        assert!(!page.is_empty() && page.len() <= 1000);
        pages.push(page.len());
        seen.extend(page);
    }
    assert_eq!(seen, (0..2103).collect::<Vec<_>>());
    assert_eq!(client.read("s", "seq_num=2100").await.seq_nums(), [2100]);
    assert_eq!(
        client
            .read("s", "seq_num=100&count=5000")
            .await
            .seq_nums()
            .len(),
        1000
    );
}

#[apply(simulated_test!)]
async fn existing_records_are_returned_without_waiting() {
    let client = Client::embedded_with(&["r0", "r1"]).await;
    let started = Instant::now();
    assert_eq!(
        client.read("s", "seq_num=0&wait=30").await.seq_nums(),
        [0, 1]
    );
    assert_eq!(
        client
            .read("s", "seq_num=0&wait=30&count=1")
            .await
            .seq_nums(),
        [0]
    );
    assert_eq!(
        client
            .read("s", "seq_num=0&wait=30&bytes=1")
            .await
            .seq_nums(),
        [0; 0]
    );
    assert_eq!(
        client
            .read("s", "seq_num=0&wait=30&until=5")
            .await
            .seq_nums(),
        [0; 0]
    );
    assert_eq!(started.elapsed(), Duration::ZERO);
}

#[apply(simulated_test!)]
async fn a_waiting_read_ends_on_time_without_records() {
    let client = Client::embedded_with(&["r0"]).await;
    client.stream("empty").await;
    let waits = [
        "s?wait=2",
        "s?seq_num=1&wait=2",
        "s?seq_num=9&clamp=true&wait=2&count=5",
        "empty?seq_num=0&wait=2",
    ]
    .map(|path| {
        let client = client.clone();
        async move {
            let (stream, query) = path.split_once('?').unwrap();
            let started = Instant::now();
            let answer = client.read(stream, query).await.is(200);
            assert_eq!(answer.json(), json!({"records": []}), "{path}");
            assert_eq!(started.elapsed(), Duration::from_secs(2), "{path}");
        }
    });
    futures::future::join_all(waits).await;
}

#[apply(simulated_test!)]
async fn a_waiting_read_returns_the_next_append_at_once() {
    let client = Client::embedded_with(&["r0"]).await;
    let waiting = {
        let client = client.clone();
        tokio::spawn(async move { client.read("s", "seq_num=1&wait=30").await })
    };
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!waiting.is_finished());
    let started = Instant::now();
    client.append_bodies("s", &["a", "b"]).await;
    let batch = waiting.await.unwrap().is(200).json();
    assert_eq!(
        (seq_nums(&batch), bodies(&batch)),
        (vec![1, 2], vec!["a".to_owned(), "b".to_owned()])
    );
    assert_eq!(batch["tail"]["seq_num"], 3);
    assert_eq!(started.elapsed(), Duration::ZERO);
}

#[apply(simulated_test!)]
async fn a_waiting_read_returns_a_record_appended_just_before_its_end() {
    let client = Client::embedded_with(&["r0"]).await;
    let waiting = {
        let client = client.clone();
        tokio::spawn(async move { client.read("s", "seq_num=1&wait=2").await })
    };
    tokio::time::sleep(Duration::from_millis(1_999)).await;
    client.append_bodies("s", &["late"]).await;
    assert_eq!(waiting.await.unwrap().bodies(), ["late"]);
}

#[apply(simulated_test!)]
async fn deleting_the_stream_ends_a_waiting_read() {
    let client = Client::embedded_with(&["r0"]).await;
    let waiting = {
        let client = client.clone();
        tokio::spawn(async move { client.read("s", "seq_num=1&wait=30").await })
    };
    tokio::time::sleep(Duration::from_millis(200)).await;
    client.delete("/streams/s").send().await.is(202);
    waiting
        .await
        .unwrap()
        .refused(404, "stream_not_found", "`s`");
}

#[tokio::test]
async fn empty_headers_and_bodies_are_left_out_of_the_json() {
    let client = Client::with_stream("s").await;
    client
        .append(
            "s",
            json!({"records": [{}, {"headers": [["a", ""], ["a", "b"]]}, {"body": ""}]}),
        )
        .await
        .is(200);
    let batch = client.read("s", "seq_num=0").await.is(200).json();
    for (index, keys) in [
        (0, vec!["seq_num", "timestamp"]),
        (1, vec!["headers", "seq_num", "timestamp"]),
        (2, vec!["seq_num", "timestamp"]),
    ] {
        let record = batch["records"][index].as_object().unwrap();
        assert_eq!(record.keys().collect::<Vec<_>>(), keys);
    }
    assert_eq!(
        batch["records"][1]["headers"],
        json!([["a", ""], ["a", "b"]])
    );
}

#[tokio::test]
async fn head_answers_like_get_without_a_body() {
    let client = stamped(&[10]).await;
    for (path, status) in [
        (format!("{}?seq_num=0", records("s")), 200),
        (format!("{}?seq_num=9", records("s")), 416),
        (records("none"), 404),
        ("/streams/s".to_owned(), 200),
        ("/streams/none".to_owned(), 404),
        ("/nowhere".to_owned(), 404),
    ] {
        let answer = client.call("HEAD", &path).send().await;
        assert_eq!((answer.status, answer.body.len()), (status, 0), "{path}");
        let get = client.get(&path).send().await;
        assert_eq!(get.status, status, "{path}");
        assert_eq!(
            answer.header("content-length"),
            get.body.len().to_string(),
            "{path}"
        );
    }
}

#[tokio::test]
async fn a_batch_that_reaches_the_tail_includes_the_tail() {
    let client = stamped(&[10, 20, 30]).await;
    let tail = json!({"seq_num": 3, "timestamp": 30});
    assert_eq!(client.read("s", "seq_num=1").await.json()["tail"], tail);
    assert_eq!(
        client
            .read("s", "seq_num=1&count=1")
            .await
            .json()
            .get("tail"),
        None
    );
    assert_eq!(
        client.read("s", "seq_num=1&bytes=1").await.json(),
        json!({"records": []})
    );
}
