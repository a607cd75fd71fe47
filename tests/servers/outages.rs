//! Short outages of the bucket: live reads survive them, and other requests fail. `tests/http/requests/time_limits.rs` has the times.

use std::time::Duration;

use serde_json::json;

use crate::shared_store::{CHUNKS, Process, SharedStore, join, start};
use crate::support::client::{Answer, records};
use crate::support::fault_proxy::{ANY, Fault, FaultProxy};

/// A Durable Stream.
const DURABLE: &str = "/v1/stream/d";

/// How a store fails: with errors, and without any answer.
const OUTAGES: [Fault; 2] = [Fault::Answer(500), Fault::Hang];

/// A server behind a proxy, with an S2 stream `s` and a Durable Stream that have one record each.
async fn server() -> (FaultProxy, SharedStore, Process) {
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    let [process] = start([bucket.server_at(Some(&proxy.address), "4500")]).await;
    process.stream("s").await;
    process.append_bodies("s", &["before"]).await;
    let create = process
        .root("PUT", DURABLE)
        .header("content-type", "text/plain")
        .body("before");
    create.send().await.is(201);
    (proxy, bucket, process)
}

/// Appends to the Durable Stream.
async fn append(process: &Process, text: &'static str) -> Answer {
    process
        .root("POST", DURABLE)
        .header("content-type", "text/plain")
        .body(text)
        .send()
        .await
}

/// Reads a body until it contains this text.
async fn read_until(response: &mut reqwest::Response, seen: &mut String, wanted: &str) {
    let read = async {
        while !seen.contains(wanted) {
            let chunk = response.chunk().await.expect("the connection holds");
            seen.push_str(&String::from_utf8_lossy(
                &chunk.expect("the response does not end"),
            ));
        }
    };
    let read = tokio::time::timeout(Duration::from_secs(20), read).await;
    assert!(read.is_ok(), "no {wanted:?} in {seen:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_sent_events_continue_after_an_outage() {
    let (proxy, bucket, process) = server().await;
    // This server knows no stream when the outage begins.
    let fresh = join(bucket.server_behind(&proxy)).await;
    for outage in OUTAGES {
        let live = format!("{DURABLE}?offset=-1&live=sse");
        let mut earlier = process.root("GET", &live).open().await.expect("an answer");
        let mut seen = String::new();
        read_until(&mut earlier, &mut seen, "\"upToDate\":true").await;
        proxy.inject(ANY, "", usize::MAX, outage);
        let follow = fresh
            .get(&format!("{}?seq_num=0", records("s")))
            .header("accept", "text/event-stream");
        let (durable, s2) = tokio::join!(fresh.root("GET", &live).open(), follow.open());
        let mut durable = durable.expect("an answer");
        let mut s2 = s2.expect("an answer");
        for response in [&mut durable, &mut s2] {
            assert_eq!((response.status().as_u16(), outage), (200, outage));
            assert_eq!(response.headers()["content-type"], "text/event-stream");
            read_until(response, &mut String::new(), ": waiting").await;
        }
        proxy.heal();
        read_until(&mut durable, &mut String::new(), "event: data\ndata:before").await;
        read_until(&mut s2, &mut String::new(), "\"body\":\"before\"").await;
        // The server that has followed since before the outage notices appends of others.
        append(&fresh, "after").await.is(204);
        read_until(&mut earlier, &mut seen, "after").await;
        process.root("DELETE", DURABLE).send().await.is(204);
        let create = process
            .root("PUT", DURABLE)
            .header("content-type", "text/plain")
            .body("before");
        create.send().await.is(201);
    }
}

/// The manifest names a chunk that cannot be read for some seconds.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_event_streams_wait_or_end_with_an_error() {
    let (proxy, bucket, process) = server().await;
    let writer = join(bucket.server()).await;
    let live = format!("{DURABLE}?offset=-1&live=sse");
    let mut durable = process.root("GET", &live).open().await.expect("an answer");
    let mut seen = String::new();
    read_until(&mut durable, &mut seen, "\"upToDate\":true").await;
    let mut s2 = process.follow("s", "seq_num=1").await;
    proxy.inject("GET", CHUNKS, usize::MAX, Fault::Answer(500));
    let large: &'static str = "x".repeat(100_000).leak();
    append(&writer, large).await.is(204);
    writer.append_bodies("s", &[large]).await;
    read_until(&mut durable, &mut seen, ": waiting").await;
    let end = s2.next_but_pings().await.expect("an event");
    assert_eq!(
        (end.name.as_str(), &end.json()["code"]),
        ("error", &json!("unavailable"))
    );
    assert_eq!(s2.next().await, None);
    proxy.heal();
    read_until(&mut durable, &mut seen, large).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_sent_events_of_a_missing_stream_end_after_an_outage() {
    let (proxy, _bucket, process) = server().await;
    proxy.inject(ANY, "", usize::MAX, Fault::Answer(500));
    let live = "/v1/stream/none?offset=-1&live=sse";
    let follow = process
        .get(&format!("{}?seq_num=0", records("none")))
        .header("accept", "text/event-stream");
    let (durable, s2) = tokio::join!(process.root("GET", live).open(), follow.open());
    proxy.heal();
    let durable = durable.expect("an answer");
    let s2 = s2.expect("an answer");
    assert_eq!(
        (durable.status().as_u16(), s2.status().as_u16()),
        (200, 200)
    );
    // The client reconnects, and gets the reason then.
    let durable = durable.text().await.expect("a whole body");
    let s2 = s2.text().await.expect("a whole body");
    assert!(
        durable.contains("event: control\ndata:{\"streamNextOffset\":\"0000000000000000\""),
        "{durable}"
    );
    process.root("GET", live).send().await.is(404);
    assert!(
        s2.contains("event: error\ndata: {\"code\":\"stream_not_found\""),
        "{s2}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn other_requests_are_answered_with_503() {
    let (proxy, bucket, process) = server().await;
    let fresh = join(bucket.server_behind(&proxy)).await;
    for outage in OUTAGES {
        proxy.inject(ANY, "", usize::MAX, outage);
        for process in [&process, &fresh] {
            let calls = process.every_read("s", DURABLE);
            let answers = futures::future::join_all(calls.map(|call| call.send())).await;
            for (call, answer) in answers.into_iter().enumerate() {
                let answer = answer.is(503);
                assert_eq!(answer.header("retry-after"), "1", "{outage:?}, call {call}");
                for secret in ["manifest", "meta/", &proxy.address] {
                    assert!(!answer.text().contains(secret), "{}", answer.text());
                }
            }
            process.root("GET", "/health").send().await.is(200);
        }
        proxy.heal();
        process.read("s", "seq_num=0").await.is(200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_during_an_outage_is_unknown_if_it_was_sent() {
    let (proxy, bucket, process) = server().await;
    let fresh = join(bucket.server_behind(&proxy)).await;
    process.root("GET", DURABLE).send().await.is(200);
    // The bucket executes the writes, but the server does not learn of it.
    proxy.inject("PUT", "", usize::MAX, Fault::AnswerAfterApply(500));
    proxy.inject("GET", "", usize::MAX, Fault::Answer(500));
    let body = json!({"records": [{"body": "sent"}]});
    let (s2, durable, unsent) = tokio::join!(
        process.append("s", body.clone()),
        append(&process, "sent"),
        fresh.append("s", body)
    );
    s2.refused(500, "storage", "may or may not");
    durable.refused(500, "storage", "may or may not");
    // This server could not even look up the stream.
    unsent.refused(503, "unavailable", "does not answer");
    proxy.heal();
    assert_eq!(process.read_all("s").await, ["before", "sent"]);
    assert_eq!(
        process.root("GET", DURABLE).send().await.is(200).text(),
        "beforesent"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_are_repeated_after_errors_of_the_bucket() {
    let (proxy, bucket, process) = server().await;
    let fresh = join(bucket.server_behind(&proxy)).await;
    proxy.inject(ANY, "", 8, Fault::Answer(500));
    let poll = fresh
        .root("GET", &format!("{DURABLE}?offset=-1&live=long-poll"))
        .send();
    let append = process.append_bodies("s", &["during"]);
    let (read, poll, ready, _ack) = tokio::join!(
        fresh.read("s", "seq_num=0"),
        poll,
        fresh.root("GET", "/ready").send(),
        append
    );
    assert_eq!(read.bodies()[0], "before");
    assert_eq!(poll.is(200).text(), "before");
    ready.is(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_is_ready_while_its_store_can_be_read_and_written() {
    let (proxy, _bucket, process) = server().await;
    // Expired credentials, or a bucket that can only be read.
    for method in ["PUT", "GET"] {
        proxy.inject(method, "/meta/", usize::MAX, Fault::Answer(403));
        // An answer is used again for a second.
        tokio::time::sleep(Duration::from_millis(1_100)).await;
        let answer = process.root("GET", "/ready").send().await.is(503);
        assert_eq!(answer.text(), "the object store refused a request");
        process.root("GET", "/health").send().await.is(200);
        proxy.heal();
        // A write that failed is repeated after 5 s.
        tokio::time::sleep(Duration::from_millis(5_100)).await;
        process.root("GET", "/ready").send().await.is(200);
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("store");
    let process = join(crate::support::server::ServerOptions::on_folder(&path)).await;
    process.root("GET", "/ready").send().await.is(200);
    std::fs::remove_dir_all(&path).expect("the folder of the store");
    tokio::time::sleep(Duration::from_millis(1_100)).await;
    let answer = process.root("GET", "/ready").send().await.is(503);
    assert!(!answer.text().contains("store/"), "{}", answer.text());
    process.root("GET", "/health").send().await.is(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn servers_start_during_an_outage_of_the_express_store() {
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    let express = format!("http://{}/leat/express-outage", proxy.address);
    let options = || bucket.server().flag("--express-store", &express);
    let [process] = start([options()]).await;
    process.stream("standard").await;
    process
        .stream_with("express", json!({"storage_class": "express"}))
        .await;
    process.append_bodies("express", &["before"]).await;
    drop(process);
    for outage in OUTAGES {
        proxy.inject(ANY, "", usize::MAX, outage);
        let process = join(options()).await;
        process.append_bodies("standard", &["during"]).await;
        process.read("express", "seq_num=0").await.is(503);
        proxy.heal();
        process.read("express", "seq_num=0").await.is(200);
    }
}
