//! Subscriptions in simulated time, with receivers that need no network.

mod answers;
mod blocked;
mod changes;
mod commits;
mod delays;
mod early_timers;
mod empty_streams;
mod erasure;
mod events;
mod failures;
mod feed_timers;
mod format;
mod histories;
mod idle;
mod lifecycle;
mod losses;
mod lost_basins;
mod progress;
mod queries;
mod receivers;
mod refusals;
mod resends;
mod restarts;
mod restores;
mod streams;
mod swept_deletions;
mod timer_list;
mod timers;
mod wakes;
mod wrong_retention;

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use leat::api::{ApiOptions, Auth, RootToken, router};
use leat::service::{
    Options, Service,
    subscriptions::{self, Call, CallError, Webhooks},
};
use leat::store::{Metered, list_all};
use leat::sweeper::{self, Sweeper};
use leat::types::{secret::SigningKey, time::Clock};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::watch;

use crate::fake_store::{Faulty, timed};
use crate::support::client::{Answer, Client};
use crate::support::openapi::check_batch;

const ROOT: &str = "root-token-of-this-test";
const OF_BASIN: &str = "/v1/basins/test-basin/subscriptions";
/// What the receiver `looks up` has read elsewhere, and quotes when it refuses a bad event.
const QUOTED: &str = "ann@example.com";
const DURABLE: &str = "/v1/stream/__ds/subscriptions";

/// Receivers whose URLs say what they do.
#[derive(Debug, Default)]
struct Receivers(Mutex<Vec<(String, Value)>>);

#[async_trait]
impl Webhooks for Receivers {
    async fn root_keys(&self) -> Vec<SigningKey> {
        Vec::new()
    }

    async fn check(&self, url: &str) -> Result<(), String> {
        if url == "private" {
            Err("not public".to_owned())
        } else {
            Ok(())
        }
    }

    /// A URL can also be a status, and the seconds of `retry-after`.
    async fn call(&self, call: Call<'_>) -> Result<subscriptions::Answer, CallError> {
        let url = call.url;
        let json: Value = serde_json::from_slice(&call.body).expect("JSON");
        // The wakes of Durable Streams have no events.
        if json.get("events").is_some() {
            check_batch(&json);
        }
        self.0.lock().push((url.to_owned(), json));
        match url {
            "fails" => return Err(CallError::NoAnswer("status 500".to_owned())),
            _ if url.ends_with("slow") => wait(10).await,
            "hangs" => std::future::pending().await,
            _ => {}
        }
        if let Some(answer) = refusal(&call).or_else(|| progress::answer(&call)) {
            return Ok(answer);
        }
        let is_bad = String::from_utf8_lossy(&call.body).contains("poison");
        let mut numbers = call.url.split(' ').map(|number| number.parse::<u16>().ok());
        let (status, body) = match (call.url, numbers.next().flatten()) {
            ("crashes", _) if is_bad => {
                return Err(CallError::NoAnswer("connection closed".to_owned()));
            }
            ("filters", _) if is_bad => (403, Bytes::new()),
            ("picky", _) if is_bad => (500, "no such order".into()),
            ("quotes", _) if is_bad => (400, "unknown address: poison".into()),
            ("looks up" | "looks up slow", _) if is_bad => {
                (400, format!("unknown address: {QUOTED}").into())
            }
            ("naive", _) if String::from_utf8_lossy(&call.body).contains("expired") => {
                (500, Bytes::new())
            }
            ("flaky", _) if self.0.lock().len().is_multiple_of(3) => (500, Bytes::new()),
            ("weak", _) if call.body.len() > 5_000 => (500, Bytes::new()),
            ("small", _) if call.body.len() > 100_000 => (413, Bytes::new()),
            (_, Some(status)) => (
                status,
                format!("{:?}{}", call.headers, "é".repeat(500)).into(),
            ),
            _ => (200, r#"{"done":true}"#.into()),
        };
        let mut answer = subscriptions::Answer::new(status, body);
        answer.retry_after = numbers
            .next()
            .flatten()
            .map(|secs| Duration::from_secs(secs.into()));
        Ok(answer)
    }
}

/// The URL `refuses` names the first bad event in `leat-refused`. It can also go on with a fixed status and value.
fn refusal(call: &Call<'_>) -> Option<subscriptions::Answer> {
    let mut words = call.url.strip_prefix("refuses")?.split_whitespace();
    let status = words.next().map_or(422, |status| status.parse().unwrap());
    let refused = words.next().map(str::to_owned).or_else(|| {
        let batch: Value = serde_json::from_slice(&call.body).unwrap();
        let mut events = batch["events"].as_array()?.iter();
        let bad = events.find(|event| event.to_string().contains("poison"))?;
        Some(bad["position"].to_string())
    })?;
    let mut answer = subscriptions::Answer::new(status, "no such order".into());
    answer.refused = Some(refused);
    Some(answer)
}

/// A server with a basin and its feed.
struct Setup {
    client: Client,
    service: Service,
    store: Arc<Metered>,
    faults: Faulty,
    receivers: Arc<Receivers>,
    stop: watch::Sender<bool>,
}

async fn wait(seconds: u64) {
    tokio::time::sleep(Duration::from_secs(seconds)).await;
}

impl Setup {
    async fn new() -> Self {
        let this = Self::on(Faulty::over(timed(&Clock::system())));
        this.client
            .create_basin(json!({"create_stream_on_append": true}))
            .await;
        this.send(
            "PUT",
            "/v1/basins/test-basin/feed",
            json!({"retention_policy": {"age": 604_800}}),
        )
        .await
        .is(200);
        this
    }

    /// Starts a server on a store.
    fn on(faults: Faulty) -> Self {
        let store = Arc::new(Metered::new(Arc::new(faults.clone())));
        let receivers = Arc::new(Receivers::default());
        let service = Service::new(store.clone(), Clock::system(), Options::default());
        service.subscriptions().set_webhooks(receivers.clone());
        let (stop, stopped) = watch::channel(false);
        tokio::spawn(service.subscriptions().clone().run_deliveries(stopped));
        let options = ApiOptions {
            auth: Auth::Token(RootToken::new(ROOT).expect("valid")),
            ..ApiOptions::default()
        };
        let client =
            Client::of_router(router(service.clone(), options), "test-basin").with_token(ROOT);
        Self {
            client,
            service,
            store,
            faults,
            receivers,
            stop,
        }
    }

    async fn send(&self, method: &str, path: &str, body: Value) -> Answer {
        let call = self.client.root(method, path);
        if body.is_null() {
            call.send().await
        } else {
            call.json(&body).send().await
        }
    }

    /// Sends a request for a subscription of the basin.
    async fn of_basin(&self, method: &str, name: &str, body: Value) -> Answer {
        self.send(method, &format!("{OF_BASIN}/{name}"), body).await
    }

    async fn durable(&self, method: &str, path: &str, body: Value) -> Answer {
        self.send(method, &format!("{DURABLE}/{path}"), body).await
    }

    /// Creates the subscription `s`, which follows the stream `a` from its start.
    async fn following(bodies: &[&str], mut settings: Value) -> Self {
        let leat = Self::new().await;
        leat.client.append_bodies("a", bodies).await;
        (settings["stream"], settings["position"]) = (json!("a"), json!(0));
        leat.of_basin("PUT", "s", settings).await.is(201);
        leat
    }

    async fn change(&self, change: Value) -> Value {
        self.of_basin("PATCH", "s", change).await.is(200).json()
    }

    async fn show(&self, name: &str) -> Value {
        self.of_basin("GET", name, Value::Null).await.is(200).json()
    }

    /// Waits a second, and takes what a receiver has got.
    async fn calls(&self, url: &str) -> Vec<Value> {
        wait(1).await;
        self.receivers
            .0
            .lock()
            .extract_if(.., |(called, _)| called == url)
            .map(|(_, body)| body)
            .collect()
    }

    /// The same, as the positions in each batch.
    async fn positions(&self, url: &str) -> Value {
        self.calls(url)
            .await
            .iter()
            .map(|batch| column(&batch["events"], "position"))
            .collect()
    }

    async fn sweep(&self) -> u64 {
        Sweeper::new(self.service.clone(), sweeper::Options::default())
            .sweep(None)
            .await
            .expect("swept")
            .failures
    }

    async fn keys(&self, folder: &str) -> Vec<String> {
        let listed = list_all(&*self.store, format!("subscriptions/{folder}/"))
            .await
            .expect("listed");
        listed.into_iter().map(|listed| listed.key).collect()
    }
}

fn column(list: &Value, field: &str) -> Value {
    list.as_array()
        .expect("a list")
        .iter()
        .map(|item| item[field].clone())
        .collect()
}

#[track_caller]
#[allow(clippy::needless_pass_by_value, reason = "it is always a literal")]
fn assert_has(object: &Value, fields: Value) {
    for (name, value) in fields.as_object().expect("an object") {
        assert_eq!(&object[name], value, "`{name}` of {object}");
    }
}
