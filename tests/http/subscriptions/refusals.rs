//! Receivers that name an event which will never work, and the time that they are given.

use std::sync::Arc;

use axum::Router;
use http::{HeaderMap, StatusCode};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Setup, assert_has, column, wait};
use crate::support::client::{Client, eventually};
use crate::support::server::ServerOptions;

async fn parked(leat: &Setup) -> Value {
    let listed = leat.show("s/parked").await;
    column(&column(&listed["parked"], "event"), "position")
}

#[apply(simulated_test!)]
async fn a_refused_event_is_parked_at_once_and_only_later_ones_are_sent_again() {
    let bodies = ["good", "poison", "poison", "good", "good", "poison"];
    let leat = Setup::following(&bodies, json!({"url": "refuses"})).await;
    wait(10).await;
    assert_eq!(
        leat.positions("refuses").await,
        json!([[0, 1, 2, 3, 4, 5], [2, 3, 4, 5], [3, 4, 5]])
    );
    assert_eq!(parked(&leat).await, json!([1, 2, 5]));
    assert_has(
        &leat.show("s").await,
        json!({"status": "active", "position": 6, "failed_batch": null}),
    );
    assert_eq!(
        leat.show("s/parked").await["parked"][0]["reason"],
        "the receiver has refused event 1: no such order"
    );

    leat.change(json!({"resend": [2]})).await;
    wait(60).await;
    assert_eq!(leat.positions("refuses").await, json!([[2]]));
    assert_eq!(parked(&leat).await, json!([1, 2, 5]));
    assert_eq!(leat.show("s").await["status"], "active");
}

#[apply(simulated_test!)]
async fn a_refused_event_of_a_feed_is_parked_by_its_position_there() {
    let leat = Setup::new().await;
    let settings = json!({"url": "refuses", "prefix": "a", "park_after": 100});
    leat.of_basin("PUT", "s", settings).await.is(201);
    leat.client.append_bodies("other", &["poison"]).await;
    leat.client
        .append_bodies("a", &["good", "poison", "good"])
        .await;
    wait(10).await;
    let listed = leat.show("s/parked").await;
    assert_eq!(parked(&leat).await, json!([4]));
    assert_has(
        &listed["parked"][0]["event"],
        json!({"stream": "a", "seq_num": 1}),
    );
    assert_has(
        &leat.show("s").await,
        json!({"status": "active", "position": 6}),
    );
}

#[apply(simulated_test!)]
async fn a_refusal_outside_the_batch_or_with_another_status_passes_no_event() {
    for (url, part) in [
        ("refuses 422 3", "not the position of an event of the batch"),
        (
            "refuses 422 first",
            "not the position of an event of the batch",
        ),
        ("refuses 200 1", "`leat-refused` needs status 422"),
        ("refuses 207 first", "`leat-refused` needs status 422"),
        ("refuses 503 1", "status 503"),
        ("refuses 500 1", "status 500"),
    ] {
        let leat = Setup::following(&["good"; 3], json!({"url": url})).await;
        wait(300).await;
        let shown = leat.show("s").await;
        assert_has(
            &shown,
            json!({"status": "failed", "position": 0, "parked_events": 0}),
        );
        assert!(shown["last_error"].to_string().contains(part), "{shown}");
    }
}

#[apply(simulated_test!)]
async fn a_refused_event_waits_while_the_limit_of_parked_events_is_reached() {
    let settings = json!({"url": "refuses", "batch_events": 1});
    let leat = Setup::following(&["poison"; 1_000], settings).await;
    leat.client.append_bodies("a", &["poison"]).await;
    wait(2_000).await;
    let shown = leat.show("s").await;
    assert_has(
        &shown,
        json!({"status": "failed", "position": 1_000, "parked_events": 1_000}),
    );
    assert!(
        shown["last_error"]
            .to_string()
            .contains("resend or discard some"),
        "{shown}"
    );
    let calls = leat.calls("refuses").await.len();
    assert!(calls < 1_100, "{calls} calls: the pauses must grow");

    leat.change(json!({"discard": [0]})).await;
    wait(5).await;
    assert_has(
        &leat.show("s").await,
        json!({"status": "active", "position": 1_001}),
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_over_http_has_its_time_limit_and_its_answer_can_refuse_an_event() {
    let timeouts = Arc::new(Mutex::new(Vec::<u64>::new()));
    let seen = timeouts.clone();
    let receive = async move |headers: HeaderMap, _body: String| {
        let timeout_ms = headers["leat-timeout-ms"].to_str().unwrap();
        seen.lock().push(timeout_ms.parse().unwrap());
        (StatusCode::UNPROCESSABLE_ENTITY, [("leat-refused", "1")])
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().fallback(receive)).into_future());

    let server = ServerOptions::on("memory:").start();
    let client = Client::with_basin_on(&server, "test-basin").await;
    client.stream("a").await;
    client.append_bodies("a", &["good", "bad"]).await;
    let path = "/basins/test-basin/subscriptions/s";
    let settings = json!({"url": url, "stream": "a", "position": 0, "timeout_ms": 20_000});
    client.put(path).json(&settings).send().await.is(201);
    let show = async || client.get(path).send().await.is(200).json();
    eventually("the event is parked", async || {
        show().await["parked_events"] == 1
    })
    .await;
    let timeout_ms = timeouts.lock()[0];
    assert!((1..=20_000).contains(&timeout_ms), "{timeout_ms}");
}
