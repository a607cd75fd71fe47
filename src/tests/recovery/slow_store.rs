//! Tests that a store works although all its requests of some kind take longer than the delay of a hedge.
//!
//! Each process is quiet before its operation, so it cannot have learnt that the store is slow.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::sleep;

use crate::api::{Auth, RootToken};
use crate::process::ProcessKind;
use crate::storage::startup::{self, OpenMode};
use crate::store::{Fault, Outage, Retrying, SimulatedBucket};
use crate::tests::recovery::server::{BASIN, Server};
use crate::tests::simulated_time;
use crate::types::time::Clock;

const ROOT_TOKEN: &str = "root-token-of-the-slow-store";

fn delay(kind: &'static str, ms: u64) -> Outage {
    Outage::EachOfKind(kind, Fault::AnswerLate(Duration::from_millis(ms)))
}

/// Sends a request to a quiet function, in a basin with a feed and the stream `0`. Returns the status of the response.
fn status_with(fault: Outage, method: &str, path: &str, body: &Value) -> u16 {
    let test = Box::pin(async {
        let bucket = SimulatedBucket::default();
        let server = Server::open(&bucket, ProcessKind::Function, None, Auth::Open);
        server.create_streams(1).await;
        let feed = format!("basins/{BASIN}/feed");
        let history = json!({"history": true, "retention_policy": {"age": 604_800}}).to_string();
        assert_eq!(server.request("PUT", &feed, history).await.0, 200);
        sleep(Duration::from_secs(60)).await;

        bucket.set_outage(fault);
        let auth = Auth::Token(RootToken::new(ROOT_TOKEN).unwrap());
        let server = Server::open(&bucket, ProcessKind::Function, None, auth);
        let request = http::Request::builder()
            .method(method)
            .uri(format!("/v1/{path}"))
            .header("authorization", format!("Bearer {ROOT_TOKEN}"))
            .header("s2-basin", BASIN)
            .header("content-type", "application/json")
            .body(body.to_string().into());
        server.respond(request.unwrap()).await.status().as_u16()
    });
    simulated_time::run(test)
}

#[test]
fn a_server_starts_on_a_store_with_slow_writes() {
    let test = Box::pin(async {
        let bucket = SimulatedBucket::default();
        bucket.set_outage(delay("PUT", 3_200));
        let store = Retrying::new(bucket.store());
        let clock = Clock::system();
        startup::open(&store, "simulated", OpenMode::Probe, &clock)
            .await
            .unwrap();
    });
    simulated_time::run(test);
}

#[test]
fn a_store_with_slow_writes_issues_a_token_and_creates_a_stream() {
    let fault = delay("PUT", 3_300);
    let token = json!({"id": "shop", "scope": {"ops": ["list-basins"]}});
    assert_eq!(status_with(fault, "POST", "access-tokens", &token), 201);
    let stream = json!({"stream": "new"});
    assert_eq!(status_with(fault, "POST", "streams", &stream), 201);
}

#[test]
fn an_append_survives_slow_uploads() {
    let batch = json!({"records": [{"body": "x".repeat(500_000)}]});
    let fault = delay("PUT data", 2_600);
    assert_eq!(status_with(fault, "POST", "streams/0/records", &batch), 200);
}

#[test]
fn the_read_of_a_feed_survives_slow_listings() {
    let path = "streams/$all/records/tail";
    let fault = delay("LIST", 3_000);
    assert_eq!(status_with(fault, "GET", path, &Value::Null), 200);
}
