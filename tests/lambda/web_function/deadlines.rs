//! Each response ends by itself, before AWS would cut it. `src/lambda/tests.rs` checks when, in simulated time.

use serde_json::json;

use super::{Bucket, one_record};
use crate::support::client::{WITHIN, records};
use crate::support::fault_proxy::{ANY, Fault};

const SHORT: (&str, &str) = ("LEAT_WEB_TIMEOUT_SECS", "3");

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn waiting_reads_end_so_that_clients_can_continue() {
    let bucket = Bucket::new().await;
    let first = bucket.start_with_stream(&[]).await;
    for path in ["/ds/chats", "/ds/chats/room"] {
        let create = first.client.root("PUT", path);
        create
            .header("content-type", "text/plain")
            .send()
            .await
            .is(201);
    }
    let environment = bucket.start(&[SHORT]);
    let client = &environment.client;
    let events = async {
        let last = client
            .follow("s", "seq_num=1")
            .await
            .rest()
            .await
            .pop()
            .unwrap();
        assert_eq!(last.json()["code"], "server_draining");
    };
    let session = async {
        let read = client.get(&format!("{}?seq_num=1", records("s")));
        let frames = read
            .header("content-type", "s2s/proto")
            .send()
            .await
            .is(200);
        assert!(String::from_utf8_lossy(&frames.body).contains("server_draining"));
    };
    let long_poll = async {
        let batch = client.read("s", "seq_num=1&wait=60").await.is(200);
        assert_eq!(batch.json()["records"], json!([]));
    };
    let durable_events = async {
        let read = client.root("GET", "/ds/chats/room?offset=now&live=sse");
        let last = read.events().await.rest().await.pop().unwrap();
        assert_eq!(last.name, "control");
    };
    let durable_long_poll = async {
        let read = client.root("GET", "/ds/chats/room?offset=now&live=long-poll");
        read.send().await.is(204);
    };
    let all = async {
        tokio::join!(
            events,
            session,
            long_poll,
            durable_events,
            durable_long_poll
        )
    };
    let ended = tokio::time::timeout(WITHIN, Box::pin(all)).await;
    ended.expect("they end before their own time limits");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_without_an_outcome_gets_an_indefinite_error() {
    let bucket = Bucket::new().await;
    let first = bucket.start_with_stream(&[]).await;
    let scope = json!({"op_groups": {"account": {"read": true}}});
    let issue = first.client.post("/access-tokens");
    let issued = issue
        .json(&json!({"id": "reader", "scope": scope}))
        .send()
        .await
        .is(201)
        .json();
    // Otherwise the engine would time out first.
    let environment = bucket.start(&[SHORT, ("LEAT_APPEND_TIMEOUT_MS", "60000")]);
    let client = &environment.client;
    let reader = client.with_token(issued["access_token"].as_str().unwrap());
    bucket.proxy.inject(ANY, "", usize::MAX, Fault::Held);
    let (append, token_check) = tokio::join!(
        client.append("s", one_record("maybe")),
        reader.get("/basins").send()
    );
    append.refused(500, "storage", "time limit ended");
    token_check.refused(500, "storage", "time limit ended");
}
