//! Work between a response and the request for the next event, also on platforms that treat this time differently.

use std::time::Duration;

use axum::Router;
use serde_json::json;
use tokio::net::TcpListener;

use crate::function::{BASIN, TIMEOUT, append, call, read, reply};
use crate::gateway_events::{GATEWAYS, Gateway};
use crate::store_requests::Function;
use crate::support::fault_proxy::{Fault, FaultProxy};
use crate::usage::appends_seen_by;

/// Keeps held requests from timing out on a busy machine.
const PATIENT: (&str, &str) = ("LEAT_APPEND_TIMEOUT_MS", "60000");

/// A record that makes the inline tail worth a chunk.
fn filler() -> String {
    "x".repeat(17_000)
}

async fn store(function: &Function, stream: &str, body: &str) {
    function
        .call(Gateway::Url, &append(stream, body))
        .await
        .is(200);
}

async fn bodies(function: &Function) -> Vec<String> {
    let response = function.call(Gateway::Url, &read("s", "seq_num=0")).await;
    response.is(200).bodies()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_upload_delays_the_next_event_but_not_the_response() {
    let function = Function::new("upload-after", &[PATIENT]).await;
    for (round, gateway) in GATEWAYS.into_iter().enumerate() {
        let stream = format!("s-{round}");
        store(&function, &stream, "first").await;
        function.proxy.inject("PUT", "/data/", 1, Fault::Held);
        function
            .call(gateway, &append(&stream, &filler()))
            .await
            .is(200);
        function.proxy.has_met(round + 1).await;
        assert!(!function.runtime.is_idle(), "{gateway:?}");
        function.proxy.release();
        function.runtime.wait_until_idle().await;
    }
    assert!(!function.environment.log().contains("did not finish"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_platform_may_hold_a_response_until_the_next_event_even_if_an_upload_hangs() {
    let function = Function::new("held-back", &[PATIENT]).await;
    store(&function, "s", "first").await;
    function
        .proxy
        .inject("PUT", "/data/", usize::MAX, Fault::Held);
    let event = append("s", &filler()).event(Gateway::Url);
    let invocation = function.runtime.invoke(&event, Duration::from_secs(4));
    function.runtime.wait_until_idle().await;
    reply(invocation, Gateway::Url).await.is(200);
    function.proxy.release();
    store(&function, "s", "last").await;
    assert_eq!(bodies(&function).await, ["first", &filler(), "last"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_platform_may_freeze_the_process_at_its_response() {
    let frozen = Function::new("frozen-early", &[PATIENT]).await;
    let other = Function::without_basin("frozen-early", &[PATIENT]).await;
    let filler = filler();
    store(&frozen, "s", "first").await;
    frozen.proxy.inject("PUT", "/data/", 1, Fault::Held);
    store(&frozen, "s", &filler).await;
    frozen.proxy.has_met(1).await;
    frozen.environment.signal("STOP");
    // The other environment moves the same records into a chunk of its own.
    store(&other, "s", &filler).await;
    frozen.proxy.release();
    frozen.environment.signal("CONT");
    store(&frozen, "s", "last").await;
    for function in [&frozen, &other] {
        assert_eq!(bodies(function).await, ["first", &filler, &filler, "last"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_is_announced_before_its_response_and_a_late_commit_before_the_next_event() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let queue = FaultProxy::before(&listener.local_addr().unwrap().to_string()).await;
    let sqs = Router::new().fallback(async |_body: String| r#"{"MessageId":"1"}"#);
    tokio::spawn(async move { axum::serve(listener, sqs).await });
    let endpoint = format!("http://{}", queue.address);
    let receiver = format!("{endpoint}/1/mail");
    let variables = [
        PATIENT,
        ("AWS_ENDPOINT_URL_SQS", &endpoint),
        ("LEAT_DELIVERY_QUEUE", &format!("{endpoint}/1/deliveries")),
        ("LEAT_SUBSCRIPTION_QUEUES", &receiver),
    ];
    let function = Function::new("announced", &variables).await;
    for stream in ["s", "late"] {
        store(&function, stream, "first").await;
        let subscribe = call("PUT", &format!("/basins/{BASIN}/subscriptions/{stream}"));
        let subscribe = subscribe.json(&json!({"queue": receiver, "stream": stream}));
        function.call(Gateway::Url, &subscribe).await.is(201);
    }

    let messages = queue.seen("POST", "");
    function.proxy.inject("PUT", "/data/", 1, Fault::Held);
    store(&function, "s", &filler()).await;
    assert!(queue.seen("POST", "") > messages);
    function.proxy.release();
    function.runtime.wait_until_idle().await;

    // The commit outlasts its own invocation, and the response of the next one.
    let messages = queue.seen("POST", "");
    function
        .proxy
        .inject("PUT", "/manifest/", usize::MAX, Fault::Held);
    let event = append("late", "x").event(Gateway::Url);
    let invocation = function.runtime.invoke(&event, Duration::from_secs(2));
    reply(invocation, Gateway::Url).await.is(500);
    function
        .call(Gateway::Url, &call("GET", "/streams"))
        .await
        .is(200);
    function.proxy.release();
    function.runtime.wait_until_idle().await;
    assert!(queue.seen("POST", "") > messages);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn usage_that_loses_a_race_is_written_once_before_the_next_event() {
    let mut first = Function::new("usage-race", &[]).await;
    store(&first, "s", "x").await;
    let end = |function: &mut Function| {
        function.environment.signal("TERM");
        function.environment.wait(TIMEOUT);
    };
    end(&mut first);

    let often = [PATIENT, ("LEAT_USAGE_INTERVAL_MS", "1000")];
    let mut loser = Function::without_basin("usage-race", &often).await;
    let winner = Function::without_basin("usage-race", &often).await;
    loser.runtime.wait_until_idle().await;
    winner.runtime.wait_until_idle().await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let mut log = first.proxy.log().into_iter();
    let (_, minutes) = log.rfind(|(method, _)| method == "PUT").unwrap();
    loser.proxy.inject("PUT", &minutes, usize::MAX, Fault::Held);
    store(&loser, "s", "x").await;
    loser.proxy.has_met(1).await;
    store(&winner, "s", "x").await;
    winner.runtime.wait_until_idle().await;
    loser.proxy.release();
    loser.runtime.wait_until_idle().await;
    assert_eq!(appends_seen_by(&winner.runtime).await, 3.0);
    winner.runtime.wait_until_idle().await;
    end(&mut loser);
    assert_eq!(appends_seen_by(&winner.runtime).await, 3.0);
}
