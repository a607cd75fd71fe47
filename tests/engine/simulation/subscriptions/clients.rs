//! Writers, receivers and workers of the simulation of subscriptions, and what they have seen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use axum::{Router, body::Body};
use bytes::Bytes;
use leat::api::{ApiOptions, router};
use leat::service::{
    Service,
    subscriptions::{Answer, Call, Webhooks},
};
use leat::types::{name::ContainerName, secret::SigningKey, time::Deadline};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{sync::watch, time::sleep};
use tower::ServiceExt;

use super::single::{self, Single};
use crate::simulation::plan::{Role, millis};
use crate::simulation::{MINUTE, SECOND, one_in, pick, world::Process};

const BASIN: &str = "sim-basin";
const WAKES: &str = "stream/__ds/subscriptions";
/// The last one is named, the others match the pattern.
const STREAMS: [&str; 4] = ["chats/a", "chats/b", "chats/c", "chats/x/named"];

/// What all clients have seen.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Whether receivers and workers have stopped failing.
    pub(super) is_calm: bool,
    /// Events in the order in which they were first confirmed: position and body.
    events: Vec<(u64, Value)>,
    repeats: usize,
    acknowledged_records: Vec<Value>,
    /// Messages that each subscription has processed.
    messages: BTreeSet<(&'static str, u64)>,
    /// Id of each generation of each subscription.
    wakes: BTreeMap<(&'static str, u64), Value>,
    ended_wakes: BTreeSet<(&'static str, u64)>,
    /// Wake events after which a worker has claimed.
    wake_events: usize,
    pub(super) single: Single,
}

/// The clients of one process. They crash with it.
#[derive(Debug)]
pub(super) struct Node {
    role: Role,
    service: Service,
    router: Router,
    pub(super) ledger: Arc<Mutex<Ledger>>,
    /// Number of the last chain of invocations of a function.
    chains: AtomicU64,
    _stop: watch::Sender<bool>,
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().expect("text")
}

pub(super) fn number(value: &Value) -> u64 {
    value.as_u64().expect("a number")
}

impl Node {
    pub(super) fn start(process: &Process, ledger: Arc<Mutex<Ledger>>) -> Arc<Self> {
        let (role, service, (stop, stopped)) =
            (process.host.role, process.service.clone(), watch::channel(false));
        if role == Role::Server {
            process.runtime.spawn(service.clone().run_deliveries(stopped));
        }
        Arc::new_cyclic(|node| {
            service.set_webhooks(Arc::new(Receiver(node.clone())));
            let router = router(service.clone(), ApiOptions::default());
            Self { role, service, router, ledger, chains: AtomicU64::new(0), _stop: stop }
        })
    }

    pub(super) async fn send(&self, method: &str, path: &str, token: &str, body: Value) -> (u16, Value) {
        let request =
            http::Request::builder().method(method).uri(format!("/v1/{path}")).header("s2-basin", BASIN);
        let request = request
            .header("content-type", "application/json")
            .header("authorization", format!("Bearer {token}"));
        let body = if body.is_null() { Body::empty() } else { body.to_string().into() };
        let Ok(response) = self.router.clone().oneshot(request.body(body).expect("valid")).await;
        let status = response.status().as_u16();
        let bytes = axum::body::to_bytes(response.into_body(), usize::MAX).await.expect("a whole body");
        (status, serde_json::from_slice(&bytes).unwrap_or_default())
    }

    pub(super) async fn get(&self, path: &str) -> (u16, Value) {
        self.send("GET", path, "", Value::Null).await
    }

    pub(super) fn fails(&self, once_in: u32) -> bool {
        !self.ledger.lock().is_calm && one_in(once_in)
    }

    /// Does what the queue of a function does after a notification.
    pub(super) async fn deliver_if_function(&self) {
        let chain = self.chains.fetch_add(1, Ordering::Relaxed) + 1;
        let deliver = |container: ContainerName| async move {
            let end = Deadline::after(millis(3 * MINUTE));
            while self.role == Role::Function
                && self.chains.load(Ordering::Relaxed) == chain
                && !end.has_passed()
            {
                let remaining = self.service.deliver(&container, Deadline::after(millis(MINUTE))).await;
                match remaining.map(|remaining| remaining.pause(millis(SECOND))) {
                    Ok(None) => return,
                    again => sleep(again.ok().flatten().unwrap_or_default() + millis(5 * SECOND)).await,
                }
            }
        };
        futures::future::join_all([BASIN, "chats"].map(|name| deliver(name.try_into().expect("valid"))))
            .await;
    }

    pub(super) async fn set_up(self: Arc<Self>) {
        let wakes = |kind, field: &str, target| json!({"type": kind, field: target, "pattern": "chats/*", "streams": [STREAMS[3]], "lease_ttl_ms": 2_000});
        let events = json!({"url": "events", "prefix": "a", "timeout_ms": 2_000, "batch_events": pick(&[1, 3, 1_000])});
        let requests = [
            (format!("basins/{BASIN}"), json!({"config": {"create_stream_on_append": true}})),
            (format!("basins/{BASIN}/feed"), Value::Null),
            (format!("basins/{BASIN}/subscriptions/events"), events),
            ("stream/chats/wakes".to_owned(), Value::Null),
            (format!("{WAKES}/hook"), wakes("webhook", "webhook", json!({"url": "hook"}))),
            (format!("{WAKES}/pull"), wakes("pull-wake", "wake_stream", json!("chats/wakes"))),
        ];
        for (path, body) in requests {
            let (status, answer) = self.send("PUT", &path, "", body).await;
            assert!(status < 300, "{path}: {answer}");
        }
    }

    pub(super) async fn append_record(self: Arc<Self>, number: u64) {
        let (stream, body) = (pick(&["a1", "a2", "b"]), json!(number.to_string()));
        let (status, _) = self
            .send("POST", &format!("streams/{stream}/records"), "", json!({"records": [{"body": body}]}))
            .await;
        if status == 200 && stream != "b" {
            self.ledger.lock().acknowledged_records.push(body);
        }
    }

    pub(super) async fn append_message(self: Arc<Self>, number: u64) {
        let path = format!("stream/{}", pick(&STREAMS));
        if self.send("POST", &path, "", json!(number)).await.0 == 404 {
            self.send("PUT", &path, "", json!(number)).await;
        }
    }

    pub(super) async fn delete_stream(self: Arc<Self>) {
        self.send("DELETE", &format!("stream/{}", pick(&STREAMS)), "", Value::Null).await;
    }

    /// Claims only after a new wake event, so that a missing one leaves work undone.
    pub(super) async fn work(self: Arc<Self>) -> Option<()> {
        let count = items(&self.get("stream/chats/wakes").await.1).len();
        if count <= self.ledger.lock().wake_events {
            return None;
        }
        let (status, wake) =
            self.send("POST", &format!("{WAKES}/pull/claim"), "", json!({"worker": "w"})).await;
        if matches!(status, 200 | 409) {
            let known = &mut self.ledger.lock().wake_events;
            *known = count.max(*known);
        }
        let generation = wake["generation"].as_u64()?;
        let earlier = self.ledger.lock().wakes.insert(("pull", generation), wake["wake_id"].clone());
        assert_eq!(earlier, None, "generation {generation} was claimed twice");
        let acks = self.process("pull", &wake).await?;
        self.report("pull", &wake, text(&wake["token"]), acks).await;
        Some(())
    }

    /// Reads the messages that a wake lists, and no others. Yields the offsets to acknowledge.
    async fn process(&self, name: &'static str, wake: &Value) -> Option<Vec<Value>> {
        let mut acks = Vec::new();
        for stream in items(&wake["streams"]) {
            let path = text(&stream["path"]);
            assert!(STREAMS.contains(&path), "{path} has caused a wake");
            let [from, to] = ["acked_offset", "tail_offset"]
                .map(|field| usize::from_str_radix(text(&stream[field]), 16).expect("hex"));
            let (status, messages) = self.get(&format!("stream/{path}")).await;
            if !matches!(status, 200 | 404) || self.fails(20) {
                return None;
            }
            self.ledger
                .lock()
                .messages
                .extend(items(&messages).iter().take(to).skip(from).map(|message| (name, number(message))));
            acks.push(json!({"stream": path, "offset": stream["tail_offset"]}));
        }
        sleep(millis(if self.fails(4) { fastrand::u64(..5 * SECOND) } else { 0 })).await;
        Some(acks)
    }

    /// Ends a wake, twice at the same time.
    async fn report(&self, name: &'static str, wake: &Value, token: &str, mut acks: Vec<Value>) {
        acks.retain(|_| !self.fails(5));
        let generation = number(&wake["generation"]);
        let is_stale = self.ledger.lock().wakes.keys().any(|(of, later)| *of == name && *later > generation);
        let body = json!({"wake_id": wake["wake_id"], "generation": generation, "acks": acks, "done": true});
        let path = format!("{WAKES}/{name}/ack");
        for (status, answer) in
            futures::future::join_all([(); 2].map(|()| self.send("POST", &path, token, body.clone()))).await
        {
            assert!(matches!(status, 200 | 409 | 429 | 500 | 503), "{answer}");
            let is_only_end =
                status != 200 || (!is_stale && self.ledger.lock().ended_wakes.insert((name, generation)));
            assert!(is_only_end, "generation {generation} of {name} was acknowledged after its end");
        }
    }

    async fn receive_wake(self: Arc<Self>, wake: Value) -> Option<Bytes> {
        let earlier =
            self.ledger.lock().wakes.insert(("hook", number(&wake["generation"])), wake["wake_id"].clone());
        assert!(earlier.is_none_or(|id| id == wake["wake_id"]), "two wakes have the same generation");
        if self.fails(3) {
            return None;
        }
        if one_in(2) {
            return self.process("hook", &wake).await.map(|_| r#"{"done":true}"#.into());
        }
        tokio::spawn(async move {
            if let Some(acks) = self.process("hook", &wake).await {
                self.report("hook", &wake, text(&wake["callback_token"]), acks).await;
                self.deliver_if_function().await;
            }
        });
        Some(Bytes::new())
    }

    async fn receive_events(&self, batch: &Value) -> Option<Bytes> {
        sleep(millis(fastrand::u64(..if self.fails(6) { 4 * SECOND } else { 50 }))).await;
        if self.fails(3) {
            return None;
        }
        let mut ledger = self.ledger.lock();
        for event in items(&batch["events"]) {
            let event = (number(&event["position"]), event["body"].clone());
            if ledger.events.contains(&event) { ledger.repeats += 1 } else { ledger.events.push(event) }
        }
        Some(Bytes::new())
    }

    /// Compares what was delivered with what the streams have. Yields the number of repeated events.
    pub(super) async fn check(self: Arc<Self>) -> usize {
        for path in STREAMS {
            let (status, messages) = self.get(&format!("stream/{path}")).await;
            assert!(matches!(status, 200 | 404), "{messages}");
            for seen in items(&messages)
                .iter()
                .flat_map(|message| ["hook", "pull"].map(|name| (name, number(message))))
            {
                assert!(self.ledger.lock().messages.contains(&seen), "{seen:?} of {path} was not processed");
            }
        }
        for path in
            [format!("{WAKES}/hook"), format!("{WAKES}/pull"), format!("basins/{BASIN}/subscriptions/events")]
        {
            let (_, shown) = self.get(&path).await;
            assert!(shown["lag_ms"] == 0 && shown["status"] == "active", "{shown}");
        }
        let (_, feed) = self.get("streams/$all/records?seq_num=0").await;
        let selected =
            items(&feed["records"]).iter().filter(|event| text(&event["headers"][1][1]).starts_with('a'));
        let expected: Vec<_> = selected
            .map(|event| (number(&event["seq_num"]), json!(event["body"].as_str().unwrap_or(""))))
            .collect();
        let ledger = self.ledger.lock();
        assert_eq!(ledger.events, expected, "the receiver did not get the feed");
        assert!(
            ledger.acknowledged_records.iter().all(|body| expected.iter().any(|(_, found)| found == body))
        );
        ledger.repeats
    }
}

#[derive(Debug)]
struct Receiver(Weak<Node>);

#[async_trait]
impl Webhooks for Receiver {
    async fn root_keys(&self) -> Vec<SigningKey> {
        Vec::new()
    }

    async fn check(&self, _url: &str) -> Result<(), String> {
        Ok(())
    }

    async fn post(&self, url: &str, _signature: &str, body: Bytes) -> Result<Bytes, String> {
        let (node, body) =
            (self.0.upgrade().expect("the process runs"), serde_json::from_slice(&body).expect("JSON"));
        let answer =
            if url == "hook" { node.receive_wake(body).await } else { node.receive_events(&body).await };
        answer.ok_or_else(|| "injected".to_owned())
    }

    async fn call(&self, call: Call<'_>) -> Result<Answer, String> {
        if call.url != "single" {
            return Ok(Answer::new(200, self.post(call.url, &call.signature, call.body).await?));
        }
        let (node, batch) =
            (self.0.upgrade().expect("the process runs"), serde_json::from_slice(&call.body).expect("JSON"));
        Ok(Answer::new(single::receive(&node, &batch).await, Bytes::new()))
    }
}
