//! Creation, appends, reads and deletion of Durable Streams.

use std::{collections::BTreeMap, time::Duration};

use serde_json::json;

use crate::support::client::{Answer, Call, Client, Event, WITHIN, unique};
use crate::support::server::ServerOptions;

const CLOSED: &str = "stream-closed";
const NEXT: &str = "stream-next-offset";

/// A client of the shared server, and the path of a new bucket.
async fn bucket() -> (Client, String) {
    let client = Client::bare();
    let name = unique("bucket");
    client
        .root("PUT", &format!("/ds/{name}"))
        .send()
        .await
        .is(201);
    (client, format!("/ds/{name}"))
}

/// A client of the shared server, and the path of a new stream without messages.
async fn stream() -> (Client, String) {
    let (client, bucket) = bucket().await;
    let path = format!("{bucket}/s");
    client.make(&path).await;
    (client, path)
}

impl Client {
    async fn make(&self, path: &str) -> Answer {
        self.root("PUT", path)
            .header("content-type", "text/plain")
            .send()
            .await
            .is(201)
    }

    fn add(&self, path: &str, body: &str) -> Call {
        self.root("POST", path)
            .header("content-type", "text/plain")
            .body(body.to_owned())
    }
}

fn by(call: Call, epoch: u64, seq: u64) -> Call {
    call.header("producer-id", "p")
        .header("producer-epoch", &epoch.to_string())
        .header("producer-seq", &seq.to_string())
}

/// Gateways label a response without a type, and clients and caches take that label for the type of the stream.
#[tokio::test]
async fn the_response_to_an_append_has_the_type_of_the_stream() {
    let (client, path) = stream().await;
    let produced = || by(client.add(&path, "b"), 0, 0);
    for (append, status) in [
        (client.add(&path, "a"), 204),
        (produced(), 200),
        (produced(), 204),
        (client.add(&path, "c").header(CLOSED, "true"), 204),
    ] {
        let answer = append.send().await.is(status);
        assert_eq!(answer.header("content-type"), "text/plain");
    }
}

#[tokio::test]
async fn a_304_has_the_type_of_the_stream() {
    let (client, path) = stream().await;
    client.add(&path, "a").send().await.is(204);
    for method in ["HEAD", "GET"] {
        let tag = client.root(method, &path).send().await.header("etag");
        let again = client.root(method, &path).header("if-none-match", &tag);
        let answer = again.send().await.is(304);
        assert_eq!(answer.header("content-type"), "text/plain", "{method}");
    }
}

#[tokio::test]
async fn buckets_are_created_listed_and_deleted_when_empty() {
    let (client, bucket) = bucket().await;
    client
        .root("PUT", &bucket)
        .send()
        .await
        .refused(409, "bucket_exists", "already exists");
    for path in ["/ds/abc", "/ds/UPPER", "/ds/a.b.c"] {
        client
            .root("PUT", path)
            .send()
            .await
            .refused(400, "bad_request", "bucket name");
    }
    let absent = format!("/ds/{}", unique("absent"));
    for (method, path) in [
        ("GET", &absent),
        ("DELETE", &absent),
        ("GET", &format!("{absent}/streams")),
    ] {
        client
            .root(method, path)
            .send()
            .await
            .refused(404, "not_found", "does not exist");
    }
    let put = client
        .root("PUT", &format!("{absent}/s"))
        .header("content-type", "text/plain");
    put.send().await.refused(404, "not_found", "bucket");

    for name in ["b", "a%201", "%C3%A9"] {
        client.make(&format!("{bucket}/{name}")).await;
    }
    client
        .add(&format!("{bucket}/b"), "x")
        .header(CLOSED, "true")
        .send()
        .await
        .is(204);
    let info = client.root("GET", &bucket).send().await.is(200).json();
    assert_eq!(
        (&info["bucket_id"], &info["streams"]),
        (&json!(&bucket[4..]), &json!(3))
    );
    let page = client
        .root("GET", &format!("{bucket}/streams?limit=2"))
        .send()
        .await
        .is(200)
        .json();
    assert_eq!(page["streams"][0]["stream_id"], "a 1");
    assert_eq!(page["streams"][1]["stream_id"], "b");
    assert_eq!(
        (&page["has_more"], &page["next_cursor"]),
        (&json!(true), &json!("b"))
    );
    let b = &page["streams"][1];
    assert_eq!(
        (&b["status"], &b["tail_offset"]),
        (&json!("closed"), &json!(1))
    );
    assert_eq!(
        (&b["content_type"], &b["next_offset"]),
        (&json!("text/plain"), &json!("0000000000000001"))
    );
    let page = client
        .root("GET", &format!("{bucket}/streams?after=b"))
        .send()
        .await
        .is(200)
        .json();
    assert_eq!(
        (page["stream_count"].as_u64(), &page["has_more"]),
        (Some(1), &json!(false))
    );
    for bad in ["limit=0", "limit=1001", "limit=x"] {
        let answer = client
            .root("GET", &format!("{bucket}/streams?{bad}"))
            .send()
            .await;
        answer.refused(400, "bad_request", "limit");
    }

    client
        .root("DELETE", &bucket)
        .send()
        .await
        .refused(409, "bucket_not_empty", "has streams");
    for name in ["b", "a%201", "%C3%A9"] {
        client
            .root("DELETE", &format!("{bucket}/{name}"))
            .send()
            .await
            .is(204);
    }
    client.root("DELETE", &bucket).send().await.is(204);
    client
        .root("GET", &bucket)
        .send()
        .await
        .refused(404, "not_found", "does not exist");
    client.root("PUT", &bucket).send().await.is(201);
}

#[tokio::test]
async fn stream_names_are_restricted_in_buckets_only() {
    let (client, bucket) = bucket().await;
    let long = "x".repeat(122 - bucket.len() + 4);
    for bad in ["a%2Fb", "a..b", "streams", "a%00b", "a%zz", &long] {
        let answer = client
            .root("PUT", &format!("{bucket}/{bad}"))
            .header("content-type", "a/b")
            .send()
            .await;
        assert!(
            matches!(answer.status, 400 | 405),
            "{bad}: {} {}",
            answer.status,
            answer.text()
        );
    }
    let base = unique("names");
    for good in ["a/../b", "a//b", "x/streams", ".updates", &"x".repeat(400)] {
        let path = format!("/v1/stream/{base}/{}", crate::support::client::encode(good));
        client.make(&path).await;
        client.add(&path, "x").send().await.is(204);
        assert_eq!(
            client.root("GET", &path).send().await.is(200).text(),
            "x",
            "{good}"
        );
    }
    // Both URL prefixes lead to the same stream.
    client
        .make(&format!("/v1/stream{}/shared", &bucket[3..]))
        .await;
    client
        .add(&format!("{bucket}/shared"), "both")
        .send()
        .await
        .is(204);
    let seen = client
        .root("GET", &format!("/v1/stream{}/shared", &bucket[3..]))
        .send()
        .await
        .is(200);
    assert_eq!(seen.text(), "both");
    let reserved = client.root("GET", "/v1/stream/__ds/other").send().await;
    reserved.refused(400, "bad_request", "subscriptions");
}

#[tokio::test]
async fn a_basin_and_a_bucket_of_the_same_name_have_separate_streams() {
    let client = Client::new().await;
    let bucket = format!("/ds/{}", client.basin);
    client.root("PUT", &bucket).send().await.is(201);
    client.stream("same").await;
    client.append_bodies("same", &["of a basin"]).await;
    client
        .root("GET", &format!("{bucket}/same"))
        .send()
        .await
        .refused(404, "not_found", "same");
    client.make(&format!("{bucket}/same")).await;
    client
        .add(&format!("{bucket}/same"), "of a bucket")
        .send()
        .await
        .is(204);
    client
        .root("DELETE", &format!("{bucket}/same"))
        .send()
        .await
        .is(204);
    assert_eq!(
        client.read("same", "seq_num=0").await.bodies(),
        ["of a basin"]
    );
    assert_eq!(
        client.root("GET", &bucket).send().await.is(200).json()["streams"],
        0
    );
}

#[tokio::test]
async fn an_etag_identifies_one_state_of_one_incarnation() {
    let (client, bucket) = bucket().await;
    let path = format!("{bucket}/s");
    client
        .root("PUT", &path)
        .header("if-match", "*")
        .send()
        .await
        .refused(412, "other_state", "if-match");
    let created = client
        .root("PUT", &path)
        .header("content-type", "text/plain")
        .header("if-none-match", "*");
    let created = created.send().await.is(201);
    let first = created.header("etag");
    assert_eq!(created.header("location"), format!("{}{path}", client.url));
    let head = client.root("HEAD", &path).send().await.is(200);
    assert_eq!(
        (head.header("etag"), head.header("cache-control")),
        (first.clone(), "no-store".to_owned())
    );
    client
        .root("HEAD", &path)
        .header("if-none-match", &first)
        .send()
        .await
        .is(304);

    let appended = client
        .add(&path, "a")
        .header("if-match", &first)
        .send()
        .await
        .is(204);
    let second = appended.header("etag");
    assert_ne!(first, second);
    client
        .add(&path, "b")
        .header("if-match", &first)
        .send()
        .await
        .refused(412, "other_state", "state");
    client
        .add(&path, "b")
        .header("if-match", &format!("{first}, {second}"))
        .send()
        .await
        .is(204);
    client
        .root("HEAD", &path)
        .header("if-none-match", &first)
        .send()
        .await
        .is(200);
    let call = client
        .root("PUT", &path)
        .header("content-type", "text/plain")
        .header("if-none-match", "*");
    call.send().await.is(412);
    // Closing changes the ETag but not the offset.
    let open = client.root("HEAD", &path).send().await.header("etag");
    let closed = client
        .root("POST", &path)
        .header(CLOSED, "true")
        .header("if-match", &open)
        .send()
        .await
        .is(204);
    assert_ne!(closed.header("etag"), open);
    assert_eq!(closed.header(NEXT), "0000000000000002");

    // A recreated stream has another ETag.
    client.root("DELETE", &path).send().await.is(204);
    client.make(&path).await;
    client
        .add(&path, "a")
        .header("if-match", &first)
        .send()
        .await
        .refused(412, "other_state", "state");
    assert_eq!(client.root("GET", &path).send().await.is(200).text(), "");
}

#[tokio::test]
async fn producer_conflicts_return_the_expected_sequence_number_or_epoch() {
    let (client, path) = stream().await;
    for seq in 0..8 {
        by(client.add(&path, "x"), 1, seq).send().await.is(200);
    }
    let repeat = by(client.add(&path, "x"), 1, 7).send().await.is(204);
    assert_eq!(
        (repeat.header("producer-seq"), repeat.header(NEXT)),
        ("7".into(), "0000000000000008".into())
    );
    let gap = by(client.add(&path, "x"), 1, 9).send().await;
    assert_eq!(
        (
            gap.header("producer-expected-seq"),
            gap.header("producer-received-seq")
        ),
        ("8".into(), "9".into())
    );
    gap.refused(409, "gap", "must be 8, got 9");
    let stale = by(client.add(&path, "x"), 0, 0).send().await;
    assert_eq!(stale.header("producer-epoch"), "1");
    stale.refused(403, "stale_epoch", "has begun epoch 1");
    by(client.add(&path, "x"), 2, 1)
        .send()
        .await
        .refused(400, "bad_epoch", "must begin with");
    // For other conflicts both headers are equal, so that no client waits for a missing message.
    let other = by(
        client
            .root("POST", &path)
            .header("content-type", "a/b")
            .body("x"),
        1,
        8,
    )
    .send()
    .await;
    assert_eq!(
        (
            other.header("producer-expected-seq"),
            other.header("producer-received-seq")
        ),
        ("8".into(), "8".into())
    );
    other.refused(409, "content_type", "text/plain");
    by(client.root("POST", &path).header(CLOSED, "true"), 1, 8)
        .send()
        .await
        .is(204);
    let closed = by(client.add(&path, "x"), 1, 9).send().await;
    assert_eq!(
        (
            closed.header(CLOSED),
            closed.header("producer-expected-seq")
        ),
        ("true".into(), "9".into())
    );
    closed.refused(409, "closed", "closed");
}

#[tokio::test]
async fn an_append_can_have_at_most_4_mib() {
    let (client, path) = stream().await;
    let most = "x".repeat(4 * 1024 * 1024);
    client.add(&path, &most).send().await.is(204);
    client
        .add(&path, &(most.clone() + "x"))
        .send()
        .await
        .refused(413, "too_large", "4194304");
    client.add(&path, "y").send().await.is(204);
    // A read returns whole messages, however large.
    let first = client
        .root("GET", &format!("{path}?max-bytes=1048576"))
        .send()
        .await
        .is(200);
    assert_eq!(
        (first.body.len(), first.header("stream-up-to-date")),
        (most.len(), String::new())
    );
    assert!(
        first.header("cache-control").starts_with("public"),
        "{}",
        first.header("cache-control")
    );
    let next = client
        .root("GET", &format!("{path}?offset={}", first.header(NEXT)))
        .send()
        .await
        .is(200);
    assert_eq!(
        (next.text(), next.header("stream-up-to-date")),
        ("y".into(), "true".into())
    );
    assert_eq!(next.header("cache-control"), "no-cache");
}

#[tokio::test]
async fn max_bytes_limits_a_read_and_offsets_beyond_the_tail_are_refused() {
    let (client, path) = stream().await;
    for body in ["aaaa", "bbbb", "cccc"] {
        client.add(&path, body).send().await.is(204);
    }
    for (query, text, next) in [
        ("max-bytes=1", "aaaa", 1),
        ("max-bytes=30&offset=-1", "aaaabbbb", 2),
        ("max_bytes=1&offset=0000000000000001", "bbbb", 2),
        ("max-bytes=100", "aaaabbbbcccc", 3),
    ] {
        let answer = client
            .root("GET", &format!("{path}?{query}"))
            .send()
            .await
            .is(200);
        assert_eq!(
            (answer.text(), answer.header(NEXT)),
            (text.to_owned(), format!("{next:016x}")),
            "{query}"
        );
    }
    // After an append, a cache must not reuse a response that says "up to date".
    let last = format!("{path}?offset=0000000000000002&max-bytes=1");
    let known = client.root("GET", &last).send().await.is(200);
    assert_eq!(known.header("stream-up-to-date"), "true");
    let again = || {
        client
            .root("GET", &last)
            .header("if-none-match", &known.header("etag"))
            .send()
    };
    again().await.is(304);
    client.add(&path, "dddd").send().await.is(204);
    let answer = again().await.is(200);
    assert_eq!(
        (answer.text(), answer.header("stream-up-to-date")),
        ("cccc".to_owned(), String::new())
    );
    let beyond = client
        .root("GET", &format!("{path}?offset=0000000000000005"))
        .send()
        .await;
    beyond.refused(400, "beyond_tail", "0000000000000004");
    for bad in [
        "offset=4",
        "offset=0x1",
        "live=yes",
        "live=sse",
        "live=long-poll",
        "offset=now&offset=now",
    ] {
        client
            .root("GET", &format!("{path}?{bad}"))
            .send()
            .await
            .is(400);
    }
}

#[tokio::test]
async fn all_responses_have_cors_headers() {
    let (client, bucket) = bucket().await;
    client.make(&format!("{bucket}/s")).await;
    for (method, path, status) in [
        ("GET", format!("{bucket}/s"), 200),
        ("GET", format!("{bucket}/absent"), 404),
        ("PATCH", format!("{bucket}/s"), 405),
        ("GET", "/ds/x".to_owned(), 400),
        ("POST", format!("{bucket}/s"), 400),
        ("GET", "/v1/stream/absent".to_owned(), 404),
        ("GET", "/v1/stream".to_owned(), 200),
        ("GET", "/ds".to_owned(), 200),
    ] {
        let answer = client
            .root(method, &path)
            .header("origin", "http://localhost:8000")
            .send()
            .await
            .is(status);
        let case = format!("{method} {path}");
        assert_eq!(answer.header("x-content-type-options"), "nosniff", "{case}");
        assert_eq!(
            answer.header("cross-origin-resource-policy"),
            "cross-origin",
            "{case}"
        );
        assert_eq!(
            answer.header("access-control-allow-origin"),
            "http://localhost:8000",
            "{case}"
        );
        let exposed = answer.header("access-control-expose-headers");
        for name in [
            NEXT,
            "stream-cursor",
            "producer-expected-seq",
            "etag",
            "location",
            "retry-after",
        ] {
            assert!(exposed.contains(name), "{case}: {exposed}");
        }
    }
    let asked = "authorization, producer-id, stream-forked-from, if-match, last-event-id";
    let preflight = client
        .root("OPTIONS", &format!("{bucket}/s"))
        .header("origin", "http://localhost:8000")
        .header("access-control-request-method", "PUT")
        .header("access-control-request-headers", asked);
    let preflight = preflight.send().await.is(200);
    assert_eq!(preflight.header("access-control-allow-headers"), asked);
    assert_eq!(
        preflight.header("cross-origin-resource-policy"),
        "cross-origin"
    );
}

#[tokio::test]
async fn a_json_message_that_readers_could_not_parse_is_refused() {
    let (client, bucket) = bucket().await;
    let path = format!("{bucket}/json");
    let send = |method, depth: usize| {
        let body = format!("{}{}", "[".repeat(depth), "]".repeat(depth));
        client
            .root(method, &path)
            .header("content-type", "application/json")
            .body(body)
            .send()
    };
    send("PUT", 1_000)
        .await
        .refused(400, "bad_request", "at most 100 nested");
    send("PUT", 0).await.is(201);
    // The outermost array holds the messages.
    send("POST", 102)
        .await
        .refused(400, "bad_request", "at most 100 nested");
    send("POST", 2_000_000)
        .await
        .refused(400, "bad_request", "at most 100 nested");
    send("POST", 101).await.is(204);
    client.root("GET", &path).send().await.is(200).json();
}

#[tokio::test]
async fn sse_resumes_after_last_event_id() {
    let (client, path) = stream().await;
    client.add(&path, "a").send().await.is(204);
    let mut events = client
        .root("GET", &format!("{path}?offset=-1&live=sse"))
        .events()
        .await;
    let data = events.next().await.expect("a data event");
    assert_eq!((data.name.as_str(), data.data.as_str()), ("data", "a"));
    let control = events.next().await.expect("a control event");
    assert_eq!(
        (control.name.as_str(), control.position()),
        ("control", "0000000000000001")
    );
    // Both events have the same id, because they describe the same position.
    assert_eq!(data.id, control.id);
    assert_eq!(
        (
            &control.json()["upToDate"],
            control.json()["streamCursor"].is_string()
        ),
        (&json!(true), true)
    );
    drop(events);
    client.add(&path, "b").send().await.is(204);
    // A browser reconnects to the original URL.
    let again = client
        .root("GET", &format!("{path}?offset=-1&live=sse"))
        .header("last-event-id", &control.id);
    let mut events = again.events().await;
    assert_eq!(events.next().await.expect("the new message").data, "b");
    events.next().await.expect("a control event");
    // An invalid id does not restart the read at the beginning.
    for id in ["abc", "18446744073709551615"] {
        let unknown = client
            .root("GET", &format!("{path}?offset=-1&live=sse"))
            .header("last-event-id", id);
        unknown
            .send()
            .await
            .refused(400, "bad_request", "last-event-id");
    }
    client
        .add(&path, " c")
        .header(CLOSED, "true")
        .send()
        .await
        .is(204);
    let rest = events.rest().await;
    assert_eq!(rest[0].data, " c");
    let end = rest.last().expect("the end").json();
    assert_eq!(
        (&end["streamClosed"], end.get("streamCursor")),
        (&json!(true), None)
    );
    assert_eq!(rest.len(), 3, "{rest:?}");
}

#[tokio::test]
async fn sse_reports_a_closed_stream_once_and_then_answers_204() {
    let (client, path) = stream().await;
    client.add(&path, "a").send().await.is(204);
    let read = format!("{path}?offset=-1&live=sse");
    let mut open = client.root("GET", &read).events().await;
    open.next().await.expect("a data event");
    let control = open.next().await.expect("a control event");
    let before = control.position().to_owned();
    drop(open);
    client
        .root("POST", &path)
        .header(CLOSED, "true")
        .send()
        .await
        .is(204);
    // A client that has all messages does not know yet that the stream is closed.
    let mut told = client
        .root("GET", &read)
        .header("last-event-id", &before)
        .events()
        .await
        .rest()
        .await;
    assert_eq!(told.len(), 1, "{told:?}");
    let end = told.pop().expect("the end");
    assert_eq!(
        (end.name.as_str(), &end.json()["streamClosed"]),
        ("control", &json!(true))
    );
    assert_ne!(end.id, control.id);
    // A browser stops reconnecting after a 204.
    let again = client
        .root("GET", &read)
        .header("last-event-id", &end.id)
        .send()
        .await
        .is(204);
    assert_eq!(
        (again.header(NEXT), again.header(CLOSED)),
        (before.clone(), "true".to_owned())
    );
    // A new client at the same offset learns that the stream is closed.
    let anew = client
        .root("GET", &format!("{path}?offset={before}&live=sse"))
        .events()
        .await
        .rest()
        .await;
    assert_eq!(anew.len(), 1, "{anew:?}");
}

#[tokio::test]
async fn sse_on_another_server_delivers_every_message_once_before_the_close() {
    const MESSAGES: usize = 200;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let servers = [(); 2].map(|()| ServerOptions::on_folder(folder.path()).start());
    let [writer, reader] = servers
        .each_ref()
        .map(|server| Client::on(server, "unused"));
    let path = "/v1/stream/followed";
    let put = writer
        .root("PUT", path)
        .header("content-type", "application/json");
    put.send().await.is(201);
    let follow = async |delay: u64| {
        tokio::time::sleep(Duration::from_millis(delay)).await;
        let mut seen = Vec::new();
        let mut offset = "-1".to_owned();
        loop {
            let url = format!("{path}?offset={offset}&live=sse");
            let mut events = reader.root("GET", &url).events().await;
            let mut last = String::new();
            while let Some(Event { name, data, .. }) = events.next_within(WITHIN).await {
                match name.as_str() {
                    "data" => {
                        let batch: Vec<u64> = serde_json::from_str(&data).expect("numbers");
                        assert!(!batch.is_empty());
                        seen.extend(batch);
                    }
                    "control" => {
                        let control: BTreeMap<String, serde_json::Value> =
                            serde_json::from_str(&data).expect("JSON");
                        control["streamNextOffset"]
                            .as_str()
                            .expect("text")
                            .clone_into(&mut offset);
                        if control.contains_key("streamClosed") {
                            return seen;
                        }
                    }
                    _ => {}
                }
                last = name;
            }
            assert_ne!(last, "data", "the last event is a control event");
        }
    };
    let write = async {
        for n in 0..MESSAGES {
            let call = writer
                .root("POST", path)
                .header("content-type", "application/json")
                .body(n.to_string());
            let call = if n + 1 == MESSAGES {
                call.header(CLOSED, "true")
            } else {
                call
            };
            call.send().await.is(204);
        }
    };
    let followers = (0..20).map(|n| follow(n * 40));
    let ((), all) = tokio::join!(write, futures::future::join_all(followers));
    for seen in all {
        assert_eq!(seen, (0..MESSAGES as u64).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn bootstrap_returns_the_snapshot_and_the_messages_after_it() {
    let (client, bucket) = bucket().await;
    let path = format!("{bucket}/s");
    client.make(&path).await;
    for body in ["a", "b", "c"] {
        client.add(&path, body).send().await.is(204);
    }
    let bootstrap = format!("{path}/bootstrap");
    let empty = client.root("GET", &bootstrap).send().await.is(200);
    assert_eq!(empty.header("stream-snapshot-offset"), "-1");
    let boundary = "leat-part-0000000000000000";
    assert_eq!(
        empty.header("content-type"),
        format!("multipart/mixed; boundary={boundary}")
    );
    let part = |content_type: &str, body: &str| {
        format!("--{boundary}\r\ncontent-type: {content_type}\r\n\r\n{body}\r\n")
    };
    let expected = part("application/octet-stream", "")
        + &["a", "b", "c"].map(|b| part("text/plain", b)).concat();
    assert_eq!(empty.text(), format!("{expected}--{boundary}--\r\n"));
    client
        .root("GET", &format!("{path}/snapshot"))
        .send()
        .await
        .refused(404, "not_found", "no snapshot");

    let at = |at: u64| format!("{path}/snapshot/{at:016x}");
    let put = |n: u64| {
        client
            .root("PUT", &at(n))
            .header("content-type", "application/json")
            .body("{\"n\":2}")
    };
    put(9)
        .send()
        .await
        .refused(409, "beyond_tail", "0000000000000003");
    let answer = client
        .root("PUT", &format!("{path}/snapshot/2"))
        .body("x")
        .send()
        .await;
    answer.refused(400, "bad_request", "offset");
    let stands = put(2).send().await.is(204);
    assert_eq!(
        (stands.header(NEXT), stands.header("stream-snapshot-offset")),
        ("0000000000000003".into(), "0000000000000002".into())
    );
    put(1)
        .send()
        .await
        .refused(409, "older_snapshot", "0000000000000002");
    // A fork does not copy the snapshot.
    let fork = format!("{bucket}/fork");
    client
        .root("PUT", &fork)
        .header("stream-forked-from", &path)
        .send()
        .await
        .is(201);
    let of_fork = client
        .root("GET", &format!("{fork}/bootstrap"))
        .send()
        .await
        .is(200);
    let expected = part("application/octet-stream", "") + &part("text/plain", "c");
    assert_eq!(of_fork.text(), format!("{expected}--{boundary}--\r\n"));
    assert_eq!(of_fork.header("stream-snapshot-offset"), "-1");
    for gone in [
        "",
        "?offset=-1",
        "?offset=0000000000000001",
        "?offset=-1&live=sse",
    ] {
        client
            .root("GET", &format!("{path}{gone}"))
            .send()
            .await
            .refused(410, "trimmed", "0000000000000002");
    }
    let kept = client
        .root("GET", &format!("{path}?offset=0000000000000002"))
        .send()
        .await
        .is(200);
    assert_eq!(kept.text(), "c");
    let head = client.root("HEAD", &path).send().await.is(200);
    assert_eq!(head.header("stream-snapshot-offset"), "0000000000000002");
    // The server answers with a redirect, which this client follows.
    let found = client
        .root("GET", &format!("{path}/snapshot"))
        .send()
        .await
        .is(200);
    assert_eq!(
        (found.text(), found.header("content-type")),
        ("{\"n\":2}".into(), "application/json".into())
    );
    client
        .root("GET", &at(1))
        .send()
        .await
        .refused(404, "not_found", "no snapshot");
    client
        .root("DELETE", &at(2))
        .send()
        .await
        .refused(409, "current_snapshot", "newer");
    client
        .root("DELETE", &at(1))
        .send()
        .await
        .refused(404, "not_found", "no snapshot");
    let whole = client.root("GET", &bootstrap).send().await.is(200);
    let expected = part("application/json", "{\"n\":2}") + &part("text/plain", "c");
    assert_eq!(whole.text(), format!("{expected}--{boundary}--\r\n"));
    assert_eq!(
        (whole.header(NEXT), whole.header("stream-up-to-date")),
        ("0000000000000003".into(), "true".into())
    );
    client
        .root("GET", &format!("{bootstrap}?live=sse"))
        .send()
        .await
        .refused(400, "bad_request", "live");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn producers_write_every_message_once_when_one_of_two_servers_is_killed() {
    const MESSAGES: u64 = 60;
    let folder = tempfile::tempdir().expect("a temporary folder");
    let patient = ServerOptions::on_folder(folder.path()).flag("--append-timeout-ms", "30000");
    let mut dying = patient.start();
    let staying = patient.start();
    let [first, second] = [&dying, &staying].map(|server| Client::on(server, "unused"));
    let path = "/v1/stream/produced";
    first
        .root("PUT", path)
        .header("content-type", "application/json")
        .send()
        .await
        .is(201);
    // Every producer sends all messages, and changes the server when a request fails.
    let produce = async |producer: &str, clients: [&Client; 2]| {
        let mut seq = 0;
        let mut at = 0;
        while seq < MESSAGES {
            let call = clients[at]
                .root("POST", path)
                .header("content-type", "application/json");
            let call = call
                .header("producer-id", producer)
                .header("producer-epoch", "0");
            let body = json!([[producer, seq], [producer, seq, "more"]]).to_string();
            match call
                .header("producer-seq", &seq.to_string())
                .body(body)
                .try_send()
                .await
            {
                Ok(answer) if answer.status == 200 || answer.status == 204 => {
                    seq = answer
                        .header("producer-seq")
                        .parse::<u64>()
                        .expect("a number")
                        + 1;
                }
                Ok(answer) if matches!(answer.status, 429 | 500 | 503) => {}
                Ok(answer) => panic!("{} {}", answer.status, answer.text()),
                Err(_) => at = 1 - at,
            }
        }
    };
    let kill = async {
        tokio::time::sleep(Duration::from_millis(150)).await;
        tokio::task::block_in_place(|| dying.kill_9());
    };
    let f = &first;
    let s = &second;
    tokio::join!(
        produce("p", [f, s]),
        produce("p", [s, f]),
        produce("q", [f, s]),
        produce("q", [s, f]),
        kill
    );
    let mut all: Vec<serde_json::Value> = Vec::new();
    let mut offset = "-1".to_owned();
    loop {
        let page = second
            .root("GET", &format!("{path}?offset={offset}"))
            .send()
            .await
            .is(200);
        all.extend(serde_json::from_slice::<Vec<_>>(&page.body).expect("JSON"));
        offset = page.header(NEXT);
        if page.header("stream-up-to-date") == "true" {
            break;
        }
    }
    for producer in ["p", "q"] {
        let own: Vec<_> = all
            .iter()
            .filter(|message| message[0] == producer)
            .cloned()
            .collect();
        let expected: Vec<_> = (0..MESSAGES)
            .flat_map(|seq| [json!([producer, seq]), json!([producer, seq, "more"])])
            .collect();
        assert_eq!(own, expected);
    }
    // The messages of one append are adjacent.
    assert!(
        all.chunks(2)
            .all(|pair| pair[0][1] == pair[1][1] && pair[0][0] == pair[1][0])
    );
}

#[tokio::test]
async fn a_producer_that_starts_again_with_other_content_must_raise_its_epoch() {
    let (client, bucket) = bucket().await;
    for (name, first_method) in [("appended", "POST"), ("created", "PUT")] {
        let path = format!("{bucket}/{name}");
        if first_method == "POST" {
            client.make(&path).await;
        }
        let first = client.root(first_method, &path);
        let first = first.header("content-type", "text/plain").body("a");
        assert!(by(first, 0, 0).send().await.status < 300);
        let send = async |body, epoch, seq| by(client.add(&path, body), epoch, seq).send().await;
        send("b", 0, 1).await.is(200);

        send("a", 0, 0).await.is(204);
        let restarted = send("c", 0, 0).await;
        let restarted = restarted.refused(403, "stale_epoch", "higher `producer-epoch`");
        assert_eq!(restarted.header("producer-epoch"), "0");
        let closing = client.add(&path, "a").header("stream-closed", "true");
        by(closing, 0, 0).send().await.is(403);

        send("c", 1, 0).await.is(200);
        send("c", 1, 0).await.is(204);
        send("a", 1, 0).await.is(403);
        assert_eq!(client.root("GET", &path).send().await.text(), "abc");

        let close = client.root("POST", &path).header("stream-closed", "true");
        close.send().await.is(204);
        send("d", 1, 0).await.is(204);
    }
}

#[tokio::test]
async fn a_producer_that_restarts_with_the_same_first_message_is_refused_at_the_next_three() {
    let (client, bucket) = bucket().await;
    let path = format!("{bucket}/log");
    client.make(&path).await;
    let send = async |body, epoch, seq| by(client.add(&path, body), epoch, seq).send().await;
    let first_run = ["start", "a", "b", "c", "d"];
    for status in [200, 204] {
        for (seq, body) in (0..).zip(first_run) {
            send(body, 0, seq).await.is(status);
        }
    }
    for seq in 1..4 {
        let restarted = send("new", 0, seq).await;
        restarted.refused(400, "bad_epoch", "higher `producer-epoch`");
    }

    // The hashes of an epoch do not count in the next one.
    for status in [200, 204] {
        send("start", 1, 0).await.is(status);
        send("new", 1, 1).await.is(status);
    }
    let text = client.root("GET", &path).send().await.text();
    assert_eq!(text, "startabcdstartnew");
}
