//! Events that are sent or resent while their receiver is down, or that take it down.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use bytes::Bytes;
use http::StatusCode;
use leat::service::subscriptions::{Answer, Call, CallError, Webhooks};
use leat::service::{Options, Service};
use leat::types::{secret::SigningKey, time::Clock};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::net::TcpSocket;
use tokio::time::Instant;

use super::{Setup, assert_has, column, wait};
use crate::support::client::{Client, eventually};
use crate::support::server::ServerOptions;

/// Time that the receiver needs to start again after a crash. The probe after that crash finds it down.
const RESTART: Duration = Duration::from_secs(5);
/// A restart that outlasts one retry with the longest backoff, but never two.
const SLOW_RESTART: Duration = Duration::from_secs(80);
/// Time for which a bad event occupies a receiver that takes one request at a time. It outlasts several retries.
const HANG: Duration = Duration::from_secs(120);

/// How a call fails while the receiver is down.
#[derive(Clone, Copy, Debug)]
enum Outage {
    Refused,
    Closed,
    Silent,
    Status(u16),
}

const UNCLEAR: [Outage; 4] = [
    Outage::Closed,
    Outage::Silent,
    Outage::Status(502),
    Outage::Status(404),
];

/// A receiver that is down for some time, and that a bad event crashes.
#[derive(Debug)]
struct Restarting {
    outage: Outage,
    up_at: Mutex<Instant>,
    handled: Mutex<Vec<Value>>,
}

#[async_trait]
impl Webhooks for Restarting {
    async fn root_keys(&self) -> Vec<SigningKey> {
        Vec::new()
    }

    async fn check(&self, _url: &str) -> Result<(), String> {
        Ok(())
    }

    async fn call(&self, call: Call<'_>) -> Result<Answer, CallError> {
        let closed = || Err(CallError::NoAnswer("connection closed".to_owned()));
        if Instant::now() < *self.up_at.lock() {
            return match self.outage {
                Outage::Refused => Err(CallError::NotSent("connection refused".to_owned())),
                Outage::Closed => closed(),
                Outage::Silent => std::future::pending().await,
                Outage::Status(status) => Ok(Answer::new(status, Bytes::new())),
            };
        }
        let batch: Value = serde_json::from_slice(&call.body).unwrap();
        let events = batch["events"].as_array().unwrap();
        if events.iter().any(|event| event["body"] == "poison") {
            let restart = match call.url {
                "restarts slowly" => SLOW_RESTART,
                "hangs" => HANG,
                _ => RESTART,
            };
            *self.up_at.lock() = Instant::now() + restart;
            if call.url == "hangs" {
                std::future::pending::<()>().await;
            }
            return closed();
        }
        if call.url == "one a second" {
            *self.up_at.lock() = Instant::now() + Duration::from_secs(1);
        }
        if call.url == "one in 100 seconds" {
            assert!(!events.is_empty(), "a probe has used up the rate limit");
            *self.up_at.lock() = Instant::now() + Duration::from_secs(100);
        }
        if events.is_empty() && call.url == "restarts without events" {
            *self.up_at.lock() = Instant::now() + RESTART;
            return closed();
        }
        if events.is_empty() && call.url == "needs events" {
            return Ok(Answer::new(500, Bytes::new()));
        }
        if events.is_empty() && call.url == "crashes without events" {
            return closed();
        }
        let bodies = events.iter().map(|event| event["body"].clone());
        self.handled.lock().extend(bodies);
        Ok(Answer::new(200, Bytes::new()))
    }
}

/// Like [`send`], for an event that was parked.
async fn resend(body: &str, mut change: Value, outage: Outage, down_secs: u64) -> (Value, Value) {
    change["park"] = json!(0);
    change["resend"] = json!("all");
    send(body, change, outage, down_secs).await
}

/// Sends one event to a receiver that is down for `down_secs`. A further event follows. Returns what the receiver has
/// handled in the end, and the positions that are parked.
async fn send(body: &str, change: Value, outage: Outage, down_secs: u64) -> (Value, Value) {
    let wait_secs = match change["url"].as_str() {
        Some("crashes without events" | "hangs") => 4_500,
        Some("restarts slowly") => 1_200,
        _ => 300,
    };
    let leat = Setup::following(&[body], json!({"url": "503"})).await;
    let receiver = Arc::new(Restarting {
        outage,
        up_at: Mutex::new(Instant::now() + Duration::from_secs(down_secs)),
        handled: Mutex::default(),
    });
    leat.stop.send_replace(true);
    wait(1).await;
    leat.change(change).await;
    leat.client.append_bodies("a", &["next"]).await;

    let sender = Service::new(leat.store.clone(), Clock::system(), Options::default());
    sender.subscriptions().set_webhooks(receiver.clone());
    let (_stop, stopped) = tokio::sync::watch::channel(false);
    tokio::spawn(sender.subscriptions().clone().run_deliveries(stopped));
    wait(down_secs + wait_secs).await;
    assert_has(&leat.show("s").await, json!({"status": "active"}));
    let parked = column(&leat.show("s/parked").await["parked"], "event");
    let handled = json!(*receiver.handled.lock());
    (handled, column(&parked, "position"))
}

#[apply(simulated_test!)]
async fn with_park_after_a_resend_outlasts_an_unclear_outage() {
    for outage in UNCLEAR.into_iter().chain([Outage::Refused]) {
        let outcome = resend("good", json!({"park_after": 1}), outage, 600).await;
        assert_eq!(outcome, (json!(["good", "next"]), json!([])), "{outage:?}");
    }
}

#[apply(simulated_test!)]
async fn without_park_after_a_resend_outlasts_only_a_clear_outage() {
    for outage in [Outage::Refused, Outage::Status(503)] {
        let outcome = resend("good", json!({}), outage, 600).await;
        assert_eq!(outcome, (json!(["good", "next"]), json!([])), "{outage:?}");
    }
    for outage in UNCLEAR {
        let outcome = resend("good", json!({}), outage, 600).await;
        assert_eq!(outcome, (json!(["next"]), json!([0])), "{outage:?}");
    }
}

#[apply(simulated_test!)]
async fn a_resent_event_that_crashes_its_receiver_is_parked_again() {
    for change in [
        json!({}),
        json!({"park_after": 1}),
        json!({"park_after": 1, "url": "needs events"}),
    ] {
        for outage in [Outage::Refused, Outage::Status(502)] {
            let outcome = resend("poison", change.clone(), outage, 0).await;
            let expected = (json!(["next"]), json!([0]));
            assert_eq!(outcome, expected, "{change} {outage:?}");
        }
    }
}

#[apply(simulated_test!)]
async fn a_resend_ends_although_its_receiver_fails_each_probe() {
    let change = json!({"park_after": 1, "url": "crashes without events"});
    let outcome = resend("poison", change, Outage::Status(502), 0).await;
    assert_eq!(outcome, (json!(["next"]), json!([0])));
}

#[apply(simulated_test!)]
async fn an_event_that_crashes_its_receiver_is_parked() {
    for url in ["restarts", "restarts slowly"] {
        for outage in [Outage::Refused, Outage::Status(502)] {
            // The first crash happens at even and at odd retries.
            for down_secs in [0, 100, 150] {
                let change = json!({"park_after": 1, "url": url});
                let outcome = send("poison", change, outage, down_secs).await;
                assert_eq!(
                    outcome,
                    (json!(["next"]), json!([0])),
                    "{url} {outage:?} {down_secs}"
                );
            }
        }
    }
}

#[apply(simulated_test!)]
async fn an_event_is_parked_although_its_receiver_responds_with_429_while_it_hangs() {
    for park_after in [1, 3] {
        // The receiver may also have reported its limit before the first hang.
        for down_secs in [0, 100, 150] {
            let change = json!({"park_after": park_after, "timeout_ms": 1_000, "url": "hangs"});
            let outcome = send("poison", change, Outage::Status(429), down_secs).await;
            let expected = (json!(["next"]), json!([0]));
            assert_eq!(outcome, expected, "{park_after} {down_secs}");
        }
    }
}

#[apply(simulated_test!)]
async fn a_good_event_arrives_although_a_probe_takes_its_receiver_down() {
    for (url, outage) in [
        ("one a second", Outage::Status(429)),
        ("restarts without events", Outage::Refused),
        ("restarts without events", Outage::Status(502)),
    ] {
        for down_secs in [100, 150] {
            let change = json!({"park_after": 1, "batch_events": 1, "url": url});
            let expected = (json!(["good", "next"]), json!([]));
            assert_eq!(
                send("good", change.clone(), outage, down_secs).await,
                expected,
                "{url}"
            );
            assert_eq!(
                resend("good", change, outage, down_secs).await,
                expected,
                "{url}"
            );
        }
    }
}

#[apply(simulated_test!)]
async fn no_probe_precedes_the_retry_after_status_429() {
    // The limit ends at even and at odd retries.
    for down_secs in [2, 4, 8, 16, 100, 150] {
        let change = json!({"park_after": 1, "batch_events": 1, "url": "one in 100 seconds"});
        let outcome = send("good", change, Outage::Status(429), down_secs).await;
        assert_eq!(outcome, (json!(["good", "next"]), json!([])), "{down_secs}");
    }
}

#[apply(simulated_test!)]
async fn a_receiver_that_is_down_parks_nothing() {
    for outage in UNCLEAR.into_iter().chain([Outage::Refused]) {
        // A request that still hangs when the outage ends looks like a bad event, and counts once.
        let park_after = if matches!(outage, Outage::Silent) {
            2
        } else {
            1
        };
        let outcome = send("good", json!({"park_after": park_after}), outage, 7_200).await;
        assert_eq!(outcome, (json!(["good", "next"]), json!([])), "{outage:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_http_a_refused_resend_is_retried_and_the_log_says_when_it_stays_parked() {
    // A socket that does not listen yet keeps its port, and refuses connections.
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    let server = ServerOptions::on("memory:").start();
    let client = Client::with_basin_on(&server, "test-basin").await;
    client.stream("a").await;
    client.append_bodies("a", &["1"]).await;
    let path = "/basins/test-basin/subscriptions/s";
    let settings = json!({"url": url, "stream": "a", "position": 0});
    client.put(path).json(&settings).send().await.is(201);
    for change in [json!({"park": 0}), json!({"resend": "all"})] {
        client.patch(path).json(&change).send().await.is(200);
    }
    let retries = || server.log().matches("will be repeated").count();
    let before = retries();
    eventually("the resend is retried", async || retries() >= before + 2).await;
    assert!(!server.log().contains("stays parked"));

    let fails = Router::new().fallback(async || StatusCode::BAD_GATEWAY);
    tokio::spawn(axum::serve(socket.listen(8).unwrap(), fails).into_future());
    let has_given_up = async || server.log().contains("stays parked until you resend it");
    eventually("the log says that no retry follows", has_given_up).await;
}
