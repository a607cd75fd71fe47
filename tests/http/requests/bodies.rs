//! Request bodies: compression, size limits, invalid content, and errors sent before the body is read.

use std::io::{Read, Write};

use serde_json::{Value, json};

use crate::support::client::{Client, WITHIN, raw, raw_status, records};
use crate::support::server::ServerOptions;

const BODY_BYTES_MAX: usize = 2 * 1024 * 1024;
const JSON_APPEND_BYTES_MAX: usize = 7 * 1024 * 1024;

fn gzip(plain: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    encoder.write_all(plain).unwrap();
    encoder.finish().unwrap()
}

fn zstd(plain: &[u8]) -> Vec<u8> {
    zstd::stream::encode_all(plain, 3).unwrap()
}

/// An append request of exactly `len` bytes, padded with spaces.
fn padded(len: usize) -> Vec<u8> {
    let mut body = br#"{"records":[{"body":"padded"}]"#.to_vec();
    body.resize(len - 1, b' ');
    body.push(b'}');
    body
}

#[tokio::test]
async fn gzip_and_zstd_bodies_are_accepted() {
    let client = Client::new().await;
    let basin = json!({"basin": format!("{}-two", client.basin)}).to_string();
    let create = client
        .post("/basins")
        .header("content-type", "application/json");
    create
        .header("content-encoding", "zstd")
        .body(zstd(basin.as_bytes()))
        .send()
        .await
        .is(201);
    client.stream("s").await;
    let input = br#"{"records":[{"body":"small"}]}"#;
    for (coding, body) in [
        ("gzip", gzip(input)),
        ("x-gzip", gzip(input)),
        ("zstd", zstd(input)),
        ("identity", input.to_vec()),
    ] {
        let call = client
            .post(&records("s"))
            .header("content-type", "application/json");
        call.header("content-encoding", coding)
            .body(body)
            .send()
            .await
            .is(200);
    }
    // Several gzip members or zstd frames in one body.
    let halves = [&input[..9], &input[9..]];
    for (coding, body) in [
        ("gzip", halves.map(gzip).concat()),
        ("zstd", halves.map(zstd).concat()),
    ] {
        let call = client
            .post(&records("s"))
            .header("content-type", "application/json");
        call.header("content-encoding", coding)
            .body(body)
            .send()
            .await
            .is(200);
    }
    let proto = client
        .post(&records("s"))
        .header("content-type", "application/protobuf");
    proto
        .header("content-encoding", "gzip")
        .body(gzip(b"\x0a\x07\x1a\x05small"))
        .send()
        .await
        .is(200);
    assert_eq!(client.read("s", "seq_num=0").await.bodies(), ["small"; 7]);
}

#[tokio::test]
async fn json_appends_over_7_mib_are_refused_before_and_after_decompression() {
    let client = Client::with_stream("s").await;
    let post = || {
        client
            .post(&records("s"))
            .header("content-type", "application/json")
    };
    post()
        .body(padded(JSON_APPEND_BYTES_MAX))
        .send()
        .await
        .is(200);
    post()
        .header("content-encoding", "gzip")
        .body(gzip(&padded(JSON_APPEND_BYTES_MAX)))
        .send()
        .await
        .is(200);
    let over = padded(JSON_APPEND_BYTES_MAX + 1);
    post()
        .body(over.clone())
        .send()
        .await
        .refused(422, "invalid", "7340032");
    post()
        .body(vec![b' '; 8 << 20])
        .send()
        .await
        .refused(422, "invalid", "7340032");
    for (coding, pack) in [("gzip", gzip as fn(&[u8]) -> Vec<u8>), ("zstd", zstd)] {
        let call = post().header("content-encoding", coding).body(pack(&over));
        call.send().await.refused(422, "invalid", "7340032");
        let bomb = pack(&vec![b' '; 256 << 20]);
        assert!(bomb.len() < 1 << 20);
        post()
            .header("content-encoding", coding)
            .body(bomb)
            .send()
            .await
            .refused(422, "invalid", "7340032");
    }
    assert_eq!(client.tail("s").await, 2);
}

#[tokio::test]
async fn a_batch_within_its_metered_bytes_is_stored_however_its_json_is_escaped() {
    let client = Client::with_stream("s").await;
    // JSON has no shorter form of this character than six bytes.
    let text = "\u{1}".repeat(1_000);
    let of_records = json!({"records": vec![json!({"body": text}); 1_000]});
    let event = json!({"type": "noted", "metadata": {"note": text}});
    let of_events = json!({"events": vec![event; 1_000]});
    for (path, batch) in [
        ("/streams/s/records", of_records),
        ("/streams/s/events", of_events),
    ] {
        assert!(batch.to_string().len() > 6_000_000);
        client.post(path).json(&batch).send().await.is(200);
    }
    assert_eq!(
        client
            .read("s", "seq_num=999&count=1")
            .await
            .is(200)
            .bodies(),
        [text]
    );
    let query = client.post("/streams/s/events/query");
    let query = query.header("content-type", "application/json");
    let answer = query.body(vec![b' '; BODY_BYTES_MAX + 1]).send().await;
    answer.refused(422, "invalid", "2097152");
}

#[tokio::test]
async fn more_headers_than_a_batch_can_have_are_refused_before_they_are_decoded() {
    let client = Client::with_stream("s").await;
    let headers = r#"["a",""],"#.repeat(350_000);
    let names = r#""a":"","#.repeat(350_000);
    let of_records = format!(r#"{{"records":[{{"headers":[{headers}["a",""]]}}]}}"#);
    let of_events = format!(r#"{{"events":[{{"type":"a","metadata":{{{names}"a":""}}}}]}}"#);
    for (path, body) in [
        ("/streams/s/records", of_records),
        ("/streams/s/events", of_events),
    ] {
        let post = || client.post(path).header("content-type", "application/json");
        let cut = post().body(body[..body.len() - 1].to_owned()).send().await;
        cut.refused(400, "bad_json", "EOF");
        let whole = post().body(body).send().await;
        whole.refused(422, "invalid", "350001 headers exceed");
    }
}

#[tokio::test]
async fn the_error_for_long_data_of_events_says_that_escapes_count() {
    let client = Client::with_stream("s").await;
    let text = |letters| "я".repeat(letters);
    let of_events = |count, letters| json!({"events": vec![json!({"type": "noted", "data": text(letters)}); count]});
    for (path, batch) in [
        ("/streams/s/events", of_events(1_000, 375)),
        ("/streams/s/events", of_events(1_000, 250)),
        ("/streams/s/events", of_events(1, 250_000)),
    ] {
        let escaped = batch.to_string().replace('я', "\\u044f");
        let post = client.post(path).header("content-type", "application/json");
        let mut answer = post.body(escaped).send().await;
        for part in ["escapes", "UTF-8", "less data"] {
            answer = answer.refused(422, "invalid", part);
        }
        client.post(path).json(&batch).send().await.is(200);
    }

    let post = client.post(&records("s"));
    let proto = post.header("content-type", "application/protobuf");
    let answer = proto.body(vec![0; BODY_BYTES_MAX + 1]).send().await;
    let text = answer.refused(422, "invalid", "2097152").text();
    assert!(!text.contains("escapes"), "{text}");
}

#[tokio::test]
async fn a_body_that_does_not_match_its_content_encoding_is_refused() {
    let client = Client::with_stream("s").await;
    let whole = gzip(&padded(100));
    for (coding, body, code, part) in [
        ("gzip", &whole[..whole.len() - 3], "bad_json", "gzip"),
        ("zstd", &whole, "bad_json", "zstd"),
        ("br", &whole, "bad_header", "content-encoding"),
        ("gzip, gzip", &whole, "bad_header", "content-encoding"),
    ] {
        let call = client
            .post(&records("s"))
            .header("content-type", "application/json");
        let call = call.header("content-encoding", coding).body(body.to_vec());
        call.send().await.refused(400, code, part);
    }
    let proto = client
        .post(&records("s"))
        .header("content-type", "application/protobuf");
    proto
        .header("content-encoding", "gzip")
        .body("no")
        .send()
        .await
        .refused(400, "bad_proto", "gzip");
    assert_eq!(client.tail("s").await, 0);
}

#[tokio::test]
async fn invalid_json_is_refused_with_the_path_of_the_field() {
    let client = Client::with_stream("s").await;
    let post = |body: &str| {
        client
            .post(&records("s"))
            .header("content-type", "application/json")
            .body(body.to_owned())
    };
    for (body, part) in [
        ("", "body"),
        ("[]", "an object"),
        ("null", "an object"),
        ("\"\"", "an object"),
        ("{", "EOF"),
        ("{}", "`records`"),
        (r#"{"records":[{}]}x"#, "trailing"),
        (r#"{"records":null}"#, "records"),
        (r#"{"records":[null]}"#, "records[0]"),
        (r#"{"records":[{},{"headers":null}]}"#, "records[1].headers"),
        (
            r#"{"records":[{"headers":[["a"]]}]}"#,
            "records[0].headers[0]",
        ),
        (
            r#"{"records":[{"headers":{"a":"b"}}]}"#,
            "records[0].headers",
        ),
        (r#"{"records":[{"body":null}]}"#, "records[0].body"),
        (r#"{"records":[{"body":5}]}"#, "records[0].body"),
        (r#"{"records":[{"timestamp":-1}]}"#, "records[0].timestamp"),
        (
            r#"{"records":[{"timestamp":18446744073709551616}]}"#,
            "records[0].timestamp",
        ),
        (r#"{"records":[{"timestamp":1.5}]}"#, "records[0].timestamp"),
        (r#"{"records":[{}],"match_seq_num":-1}"#, "match_seq_num"),
        (r#"{"records":[{}],"match_seq_num":"0"}"#, "match_seq_num"),
        (r#"{"records":[{}],"fencing_token":1}"#, "fencing_token"),
        (r#"{"records":[{}],"records":[{}]}"#, "records"),
        ("{\"records\":[{\"body\":\"\u{0}\"}]}", "records[0].body"),
        (r#"{"records":[{"body":"\ud800"}]}"#, "records[0].body"),
    ] {
        post(body).send().await.refused(400, "bad_json", part);
    }
    let not_utf8 = client
        .post(&records("s"))
        .header("content-type", "application/json");
    let answer = not_utf8
        .body(b"{\"records\":[{\"body\":\"\xff\"}]}".to_vec())
        .send()
        .await;
    answer.refused(400, "bad_json", "records[0].body");
    // Deep nesting is refused in known fields and skipped in unknown ones.
    let nested = format!("{}{}", "[".repeat(100_000), "]".repeat(100_000));
    post(&format!(r#"{{"records":{nested}}}"#))
        .send()
        .await
        .refused(400, "bad_json", "records[0]");
    post(&format!(r#"{{"x":{nested}}}"#))
        .send()
        .await
        .refused(400, "bad_json", "`records`");
    for bad in ["aGk", "a-_=", "aGl=", "=", "a b="] {
        let call = client.post(&records("s")).header("s2-format", "base64");
        let answer = call.json(&json!({"records": [{"body": bad}]})).send().await;
        answer.refused(422, "invalid", "record 0: the body is not base64");
    }
    let call = client.post(&records("s")).header("s2-format", "base64");
    call.json(&json!({"records": [{"headers": [["?", ""]]}]}))
        .send()
        .await
        .refused(422, "invalid", "header");
    assert_eq!(client.tail("s").await, 0);
    // Unknown fields are ignored, and escape sequences are decoded.
    post(r#"{"records":[{"body":"\u00e9\ud83d\ude00\u0000","more":[{}]}],"match_seq_num":null,"fencing_token":null,"x":{}}"#).send().await.is(200);
    assert_eq!(client.read("s", "seq_num=0").await.bodies(), ["é😀\0"]);
}

#[tokio::test]
async fn a_body_without_a_json_content_type_is_refused() {
    let client = Client::with_stream("s").await;
    for (method, path) in [
        ("POST", "/basins"),
        ("POST", "/streams"),
        ("PATCH", "/streams/s"),
        ("POST", "/streams/s/records"),
    ] {
        client
            .call(method, path)
            .body("{}")
            .send()
            .await
            .refused(400, "bad_json", "content-type");
        let text = client
            .call(method, path)
            .header("content-type", "text/plain")
            .body("{}");
        text.send().await.refused(400, "bad_json", "`text/plain`");
    }
    let other = client
        .post("/streams")
        .header("content-type", "application/vnd.x+json; charset=utf-8");
    other.body(r#"{"stream":"t"}"#).send().await.is(201);
    // A PUT may have no body, but not one of another type.
    client.put("/streams/u").send().await.is(201);
    client
        .put("/streams/v")
        .header("content-type", "text/plain")
        .send()
        .await
        .is(201);
    let answer = client
        .put("/streams/w")
        .header("content-type", "text/plain")
        .body("{}")
        .send()
        .await;
    answer.refused(400, "bad_json", "content-type");
}

/// Sends a large body slowly although the request head is invalid, and reads the response only then, like many
/// clients.
fn large(client: &Client, path: &str, headers: &str) -> String {
    let mut stream = std::net::TcpStream::connect(&client.address).unwrap();
    stream.set_read_timeout(Some(WITHIN)).unwrap();
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}content-length: {BODY_BYTES_MAX}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).unwrap();
    let quarter = vec![b'x'; BODY_BYTES_MAX / 4];
    for _ in 0..4 {
        std::thread::sleep(std::time::Duration::from_millis(20));
        stream
            .write_all(&quarter)
            .expect("the server reads the whole body");
    }
    let mut answer = String::new();
    stream
        .read_to_string(&mut answer)
        .expect("an answer, not a reset");
    answer
}

#[tokio::test]
async fn a_client_that_sends_a_whole_large_body_still_receives_an_early_error() {
    let client = Client::with_stream("s").await;
    let basin = format!("s2-basin: {}\r\n", client.basin);
    let json = "content-type: application/json\r\n";
    for (path, headers, status) in [
        ("/v1/streams/s/records", json.to_owned(), 400),
        ("/v1/streams/s/records", basin.clone(), 400),
        (
            "/v1/streams/s/records",
            format!("{basin}{json}s2-format: x\r\n"),
            400,
        ),
        (
            "/v1/streams/s/records",
            format!("{basin}{json}content-encoding: br\r\n"),
            400,
        ),
        (
            "/v1/streams/s/records",
            format!("{basin}content-type: s2s/proto\r\n"),
            501,
        ),
        ("/v1/streams/%ff/records", format!("{basin}{json}"), 400),
        ("/v1/nowhere", json.to_owned(), 404),
        ("/v1/streams/s", format!("{basin}{json}"), 405),
        ("/health", String::new(), 405),
        ("/v1/streams/s/records", format!("{basin}{json}"), 400),
    ] {
        let answer = large(&client, path, &headers);
        assert_eq!(raw_status(&answer), status, "{path} {headers}: {answer}");
        assert!(answer.contains("\"message\""), "{answer}");
    }
}

#[tokio::test]
async fn an_early_error_keeps_the_http_2_connection_open() {
    let two = Client::new().await.over(crate::support::client::http_2());
    for _ in 0..20 {
        let call = two.post("/nowhere").body(vec![b'x'; BODY_BYTES_MAX]);
        call.send().await.refused(404, "not_found", "path");
        let call = two
            .post(&records("s"))
            .header("s2-format", "x")
            .json(&json!({"records": [{}]}));
        call.send().await.refused(400, "bad_header", "s2-format");
    }
    let many = (0..20).map(|_| two.post("/nowhere").body(vec![b'x'; BODY_BYTES_MAX]).send());
    for answer in futures::future::join_all(many).await {
        answer.refused(404, "not_found", "path");
    }
}

#[tokio::test]
async fn the_error_for_a_large_body_arrives_over_http_2() {
    let two = Client::new().await.over(crate::support::client::http_2());
    two.stream("s").await;
    let large = vec![b' '; 40 * 1024 * 1024];
    for path in ["/v1/stream/large/s", "/ds/large/s"] {
        let call = two
            .root("PUT", path)
            .header("content-type", "text/plain")
            .body(large.clone());
        call.send().await.refused(413, "too_large", "4194304");
    }
    let call = two
        .post(&records("s"))
        .header("content-type", "application/json")
        .body(large.clone());
    call.send().await.refused(422, "invalid", "7340032");
    two.post("/nowhere")
        .body(large)
        .send()
        .await
        .refused(404, "not_found", "path");
    two.get(&format!("{}/tail", records("s")))
        .send()
        .await
        .is(200);
}

#[tokio::test]
async fn a_request_whose_body_does_not_arrive_times_out() {
    let client = Client::new().await;
    let head = format!(
        "POST /v1/streams HTTP/1.1\r\nhost: localhost\r\ns2-basin: {}\r\nconnection: close\r\n\
         content-type: application/json\r\ncontent-length: 10\r\n\r\n{{",
        client.basin
    );
    let answer = raw(&client.address, head.as_bytes());
    assert_eq!(raw_status(&answer), 408, "{answer}");
    assert!(answer.contains("\"request_timeout\""), "{answer}");
}

#[tokio::test]
async fn a_connection_is_reused_after_an_early_error() {
    let client = Client::new().await;
    for coding in ["content-length: 300000", "transfer-encoding: chunked"] {
        let mut request =
            format!("POST /v1/nowhere HTTP/1.1\r\nhost: localhost\r\n{coding}\r\n\r\n")
                .into_bytes();
        if coding.starts_with("transfer") {
            request.extend(b"3\r\nabc\r\n".repeat(1000));
            request.extend(b"0\r\n\r\n");
        } else {
            request.extend([b'x'; 300_000]);
        }
        request.extend(b"GET /health HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n");
        let answer = raw(&client.address, &request);
        assert_eq!(raw_status(&answer), 404, "{answer}");
        assert!(
            answer.ends_with("OK") && answer.contains("HTTP/1.1 200 OK"),
            "{answer}"
        );
    }
}

#[tokio::test]
async fn expect_100_continue_gets_the_error_before_the_body_is_sent() {
    let client = Client::new().await;
    let head = |basin: &str| {
        format!(
            "POST /v1/streams/s/records HTTP/1.1\r\nhost: localhost\r\ns2-basin: {basin}\r\nconnection: close\r\n\
             content-type: application/json\r\nexpect: 100-continue\r\ncontent-length: 2000000\r\n\r\n"
        )
    };
    let answer = raw(&client.address, head("No").as_bytes());
    assert_eq!(raw_status(&answer), 400, "{answer}");
    assert!(
        !answer.contains("100 Continue"),
        "the server has asked for the body: {answer}"
    );
}

#[tokio::test]
async fn an_incomplete_request_stores_nothing() {
    let client = Client::with_stream("s").await;
    let body = r#"{"records":[{"body":"x"}]}"#;
    for sent in [0, 1, body.len() - 1] {
        let mut stream = std::net::TcpStream::connect(&client.address).unwrap();
        let head = format!(
            "POST /v1/streams/s/records HTTP/1.1\r\nhost: localhost\r\ns2-basin: {}\r\ncontent-type: application/json\r\n\
             content-length: {}\r\n\r\n",
            client.basin,
            body.len()
        );
        stream.write_all(head.as_bytes()).unwrap();
        stream.write_all(&body.as_bytes()[..sent]).unwrap();
    }
    // After this append, the server has handled the incomplete requests too.
    client.append_bodies("s", &["whole"]).await;
    assert_eq!(client.read("s", "seq_num=0").await.bodies(), ["whole"]);
}

#[tokio::test]
async fn bytes_that_are_not_http_do_not_crash_the_server() {
    let client = Client::new().await;
    for junk in [
        &b"\0\0\0\0\0\0\0\0\r\n\r\n"[..],
        b"GET / HTTP/9.9\r\n\r\n",
        b"GET\r\n\r\n",
        b"POST /v1/basins HTTP/1.1\r\nhost: localhost\r\ncontent-length: -1\r\n\r\n",
        b"POST /v1/basins HTTP/1.1\r\nhost: localhost\r\ncontent-length: 5\r\ncontent-length: 6\r\n\r\nhello!",
        b"POST /v1/basins HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-type: application/json\r\ntransfer-encoding: chunked\r\n\r\nzz\r\n",
    ] {
        let answer = raw(&client.address, junk);
        let is_fine = answer.is_empty() || matches!(raw_status(&answer), 400 | 499);
        assert!(is_fine, "{junk:?}: {answer}");
    }
    // A request head that is too long is refused.
    let long = format!(
        "GET /v1/basins HTTP/1.1\r\nhost: localhost\r\nx-long: {}\r\n\r\n",
        "x".repeat(100_000)
    );
    let answer = raw(&client.address, long.as_bytes());
    assert!(answer.is_empty() || raw_status(&answer) == 431, "{answer}");
    client.root("GET", "/health").send().await.is(200);
}

/// Resident memory of a process, in MiB, and its peak.
fn memory(id: u32) -> (u64, u64) {
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap_or_default();
    let field = |name: &str| {
        let line = status
            .lines()
            .find(|line| line.starts_with(name))
            .unwrap_or_default();
        line.split_whitespace()
            .nth(1)
            .and_then(|kib| kib.parse::<u64>().ok())
            .unwrap_or_default()
            / 1024
    };
    (field("VmRSS:"), field("VmHWM:"))
}

#[tokio::test]
async fn bodies_with_too_many_tiny_parts_are_refused_with_little_memory() {
    let repeated = |head: &str, part: &str, tail: &str| {
        let count = (BODY_BYTES_MAX - head.len() - tail.len()) / part.len() - 1;
        let mut body = head.to_owned();
        body.extend(std::iter::repeat_n(part, count));
        // A JSON list has no comma at its end.
        body.truncate(body.len() - usize::from(part.ends_with(',')));
        body + tail
    };
    let headers_proto = {
        let headers = b"\x12\x00".repeat(BODY_BYTES_MAX / 2 - 8);
        let mut body = vec![0x0a];
        prost::encoding::encode_varint(headers.len() as u64, &mut body);
        body.extend(headers);
        body
    };
    let json = "application/json";
    let proto = "application/protobuf";
    // Records beyond the limit need no memory; tiny headers need as much as in a valid batch.
    let cases = [
        (
            json,
            repeated(r#"{"records":["#, "{},", "]}").into_bytes(),
            64,
        ),
        (proto, b"\x0a\x00".repeat(BODY_BYTES_MAX / 2), 64),
        (
            json,
            repeated(r#"{"records":[{"headers":["#, r#"["",""],"#, "]}]}").into_bytes(),
            256,
        ),
        (proto, headers_proto, 256),
    ];
    for (kind, body, more_mib_max) in &cases {
        // A server of its own: whether the allocator has returned the memory of the last case is a matter of time.
        let server = ServerOptions::on("memory:").start();
        let client = Client::with_basin_on(&server, "tiny-parts").await;
        client.stream("s").await;
        let (before, _) = memory(server.id());
        let calls = (0..2).map(|_| {
            let call = client.post(&records("s")).header("content-type", kind);
            call.header("content-encoding", "zstd")
                .body(zstd(body))
                .send()
        });
        for answer in futures::future::join_all(calls).await {
            let body: Value = answer.is(422).json();
            assert_eq!(body["code"], "invalid");
        }
        let (now, peak) = memory(server.id());
        println!(
            "{kind}, {} bytes: {before} MiB before, {now} MiB after, at most {peak} MiB",
            body.len()
        );
        assert!(
            peak < before + more_mib_max,
            "from {before} MiB to {peak} MiB"
        );
        assert_eq!(client.tail("s").await, 0);
    }
}

#[tokio::test]
async fn the_error_for_a_large_body_speaks_of_no_batch_if_there_is_none() {
    let client = Client::with_stream("s").await;
    let large = json!({"data": "x".repeat(2 << 20)});
    for call in [client.put("/streams/s/state"), client.post("/basins")] {
        let answer = call.json(&large).send().await;
        let text = answer.refused(422, "invalid", "escapes").text();
        assert!(!text.contains("batches"), "{text}");
    }
}
