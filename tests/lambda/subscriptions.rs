//! Subscriptions at a function without a delivery queue: their creation, and lists with more data than a load balancer
//! takes in one response.

use std::ops::Range;

use serde_json::{Value, json};

use crate::function::{BASIN, Function, TIMEOUT, call};
use crate::gateway_events::{Call, GATEWAYS, Gateway};
use crate::gateway_server;
use crate::support::client::{Client, eventually};
use crate::support::server::{ServerOptions, leat};

/// Appends timers with data of this size, which grows when a gateway's response escapes it.
/// A later position has an earlier due time.
async fn append_timers(client: &Client, positions: Range<u64>, bytes: usize) {
    let timer = |position| {
        let due_at = 7_000_000_000_000_u64 - position * 1_000;
        json!({"type": "t", "due_at": due_at, "data": "\"".repeat(bytes / 2)})
    };
    let events = json!({"events": Value::from_iter(positions.map(timer))});
    client
        .post("/streams/s/events")
        .json(&events)
        .send()
        .await
        .is(200);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_waiting_timers_are_listed_through_every_gateway() {
    let function = Function::with_basin(&[("LEAT_RESPONSES", "buffer")]).await;
    // The function has no delivery queue, so a server creates the subscription.
    let server = ServerOptions::on(&function.store()).start();
    let client = Client::on(&server, BASIN);
    append_timers(&client, 0..117, 10).await;
    append_timers(&client, 117..120, 300_000).await;
    let settings = json!({"url": server.url, "stream": "s", "when": "due"});
    let path = format!("/basins/{BASIN}/subscriptions/renewals");
    client.put(&path).json(&settings).send().await.is(201);

    for gateway in GATEWAYS {
        let url = gateway_server::open(&function.runtime, gateway, TIMEOUT).await;
        let mut list = tokio::process::Command::from(leat());
        list.args(["events", "--url", &url, "timers", BASIN, "renewals"]);
        let output = list.output().await.unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{gateway:?}: {stderr}");
        let positions: Vec<_> = serde_json::Deserializer::from_slice(&output.stdout)
            .into_iter::<Value>()
            .map(|timer| timer.unwrap()["position"].take())
            .collect();
        assert_eq!(positions, Vec::from_iter((0..120).rev()), "{gateway:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_parked_events_are_listed_through_every_gateway() {
    let function = Function::with_basin(&[("LEAT_RESPONSES", "buffer")]).await;
    let server = ServerOptions::on(&function.store()).start();
    let client = Client::on(&server, BASIN);
    append_timers(&client, 0..3, 300_000).await;
    let settings = json!({"url": server.url, "stream": "s"});
    let path = format!("/basins/{BASIN}/subscriptions/mail");
    client.put(&path).json(&settings).send().await.is(201);
    let change = async |body| client.patch(&path).json(&body).send().await.is(200);
    change(json!({"paused": true, "position": 0})).await;
    for position in 0..3 {
        change(json!({"park": position})).await;
    }

    for gateway in GATEWAYS {
        let mut positions = Vec::new();
        let mut next = format!("{path}/parked");
        loop {
            let response = function.call(gateway, call("GET", &next)).await;
            let page = response.is(200).json();
            let parked = page["parked"].as_array().unwrap();
            assert!(!parked.is_empty(), "{gateway:?}");
            positions.extend(parked.iter().map(|item| item["event"]["position"].clone()));
            if page["has_more"] == false {
                break;
            }
            next = format!("{path}/parked?start_after={}", positions.last().unwrap());
        }
        assert_eq!(positions, [0, 1, 2], "{gateway:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_subscription_is_refused_until_a_server_has_used_the_store() {
    let queue = "https://sqs.eu-west-1.amazonaws.com/111122223333/mail";
    let function = Function::with_basin(&[("LEAT_SUBSCRIPTION_QUEUES", queue)]).await;
    let send = async |call: Call| function.call(Gateway::Url, call).await;
    let events = json!({"events": [{"type": "t"}]});
    send(call("POST", "/streams/s/events").json(&events))
        .await
        .is(200);
    send(Call::new("PUT", "/v1/stream/wake/pool").json(&json!([])))
        .await
        .is(201);
    let of_basin = |name: &str, settings: Value| {
        call("PUT", &format!("/basins/{BASIN}/subscriptions/{name}")).json(&settings)
    };
    let mail = || of_basin("mail", json!({"queue": queue, "stream": "s"}));
    let timers = || {
        of_basin(
            "timers",
            json!({"queue": queue, "stream": "s", "when": "due"}),
        )
    };
    let wakes = || {
        let settings =
            json!({"type": "pull-wake", "pattern": "chats/*", "wake_stream": "wake/pool"});
        Call::new("PUT", "/v1/stream/__ds/subscriptions/agents").json(&settings)
    };
    let webhook = of_basin("hook", json!({"url": "http://127.0.0.1/", "stream": "s"}));
    for (request, status) in [
        (mail(), 422),
        (timers(), 422),
        (webhook, 422),
        (wakes(), 400),
    ] {
        let refusal = send(request).await.is(status).text();
        assert!(refusal.contains("`Subscriptions=enabled`"), "{refusal}");
    }
    // A program in Rust delivers to its own handler.
    let handler = json!({"url": "leat:handler", "stream": "s", "format": "events"});
    send(of_basin("handler", handler)).await.is(201);

    ServerOptions::on(&function.store()).start().kill_9();
    for request in [mail(), timers(), wakes()] {
        send(request).await.is(201);
    }

    let store = function.store();
    let folder = store.strip_prefix("file://").unwrap();
    std::fs::remove_file(format!("{folder}/meta/place")).unwrap();
    for retry in [mail(), timers(), wakes()] {
        send(retry).await.is(200);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_function_without_a_queue_reports_that_its_events_wait_even_beside_a_server() {
    let queue = "https://sqs.eu-west-1.amazonaws.com/111122223333/mail";
    let function = Function::with_basin(&[("LEAT_SUBSCRIPTION_QUEUES", queue)]).await;
    let send = async |call: Call| function.call(Gateway::Url, call).await;
    let path = |name: &str| format!("/basins/{BASIN}/subscriptions/{name}");
    let error = async |name| send(call("GET", &path(name))).await.json()["last_error"].to_string();
    let events = json!({"events": [{"type": "t"}]});
    let append = call("POST", "/streams/s/events").json(&events);
    send(append).await.is(200);
    let server = ServerOptions::on(&function.store()).start();
    for (name, settings) in [
        ("mail", json!({"queue": queue, "stream": "s"})),
        (
            "handler",
            json!({"url": "leat:handler", "stream": "s", "format": "events"}),
        ),
    ] {
        send(call("PUT", &path(name)).json(&settings)).await.is(201);
    }
    let reported = error("mail").await;
    assert!(reported.contains("wait for a sweep"), "{reported}");
    assert!(reported.contains("`Subscriptions=enabled`"), "{reported}");
    assert_eq!(error("handler").await, "null");

    // The server may not send to this queue, and stores that failure.
    let client = Client::on(&server, BASIN);
    let append = client.post("/streams/s/events").json(&events);
    append.send().await.is(200);
    eventually("the stored failure is shown", async || {
        let shown = error("mail").await;
        shown != "null" && !shown.contains("wait for a sweep")
    })
    .await;
}
