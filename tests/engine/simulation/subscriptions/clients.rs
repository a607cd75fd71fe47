//! Receivers and workers of subscriptions, and what they have seen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use async_trait::async_trait;
use axum::{Router, body::Body};
use bytes::Bytes;
use leat::api::{ApiOptions, router};
use leat::service::subscriptions::{Answer, Call, CallError, Webhooks};
use leat::types::{name::ContainerName, secret::SigningKey, time::Deadline};
use parking_lot::{MappedMutexGuard, MutexGuard};
use serde_json::{Value, json};
use tokio::{runtime::Runtime, sync::watch, time::sleep};
use tower::ServiceExt;

use super::crash;
use super::format::{EventsRead, Format};
use super::pace::{Pace, stop_early};
use super::single::{self, Single};
use super::timers::{self, Timers};
use crate::simulation::client::Client;
use crate::simulation::plan::{Role, millis};
use crate::simulation::{MINUTE, SECOND, one_in, pick};

const BASIN: &str = "test-basin";
const WAKES: &str = "stream/__ds/subscriptions";
/// The last one is named, the others match the pattern.
const STREAMS: [&str; 4] = ["chats/a", "chats/b", "chats/c", "chats/x/named"];

/// What all clients have seen.
#[derive(Debug, Default)]
pub(in crate::simulation) struct Deliveries {
    /// Whether receivers and workers have stopped failing.
    pub(in crate::simulation) is_calm: bool,
    /// Events in the order in which they were first confirmed.
    events: Vec<Value>,
    feed_format: Format,
    /// The `history` of each batch.
    histories: Vec<Value>,
    /// Position at which the subscription of the feed began.
    feed_start: u64,
    repeats: usize,
    /// Messages that each subscription has processed.
    messages: BTreeSet<(&'static str, u64)>,
    /// Id of each generation of each subscription.
    wakes: BTreeMap<(&'static str, u64), Value>,
    ended_wakes: BTreeSet<(&'static str, u64)>,
    /// Wake events after which a worker has claimed.
    wake_events: usize,
    pub(super) single: Single,
    pub(super) timers: Timers,
    pub(super) pace: Pace,
    /// Whether the event of the server that has crashed in [`crash::check`] was delivered.
    pub(super) is_taken_over: bool,
}

/// A client that speaks HTTP. Each process also has one for its receivers, which crashes with it.
pub(in crate::simulation) struct Node {
    pub(super) client: Client,
    router: Router,
    /// Number of the last chain of invocations of a function.
    chains: AtomicU64,
    stop: watch::Sender<bool>,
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
    pub(super) fn new(client: Client) -> Self {
        let router = router(client.service.clone(), ApiOptions::default());
        Self {
            client,
            router,
            chains: AtomicU64::new(0),
            stop: watch::Sender::new(false),
        }
    }

    /// Gives a process its receivers, and lets a server deliver.
    pub(in crate::simulation) fn start(client: Client, runtime: &Runtime) -> Arc<Self> {
        let node = Arc::new_cyclic(|node| {
            client
                .service
                .subscriptions()
                .set_webhooks(Arc::new(Receiver(node.clone())));
            Self::new(client)
        });
        let Client { service, host, .. } = &node.client;
        if host.role == Role::Server {
            runtime.spawn(
                service
                    .subscriptions()
                    .clone()
                    .run_deliveries(node.stop.subscribe()),
            );
            runtime.spawn(crash::run_heartbeats(
                service.clone(),
                node.stop.subscribe(),
            ));
        }
        node
    }

    pub(super) fn seen(&self) -> MappedMutexGuard<'_, Deliveries> {
        MutexGuard::map(self.client.history.lock(), |history| {
            &mut history.deliveries
        })
    }

    pub(super) async fn send(
        &self,
        method: &str,
        path: &str,
        token: &str,
        body: Value,
    ) -> (u16, Value) {
        let basin = if path.starts_with(timers::STREAM) {
            timers::BASIN
        } else {
            BASIN
        };
        self.send_in(basin, method, path, token, body).await
    }

    pub(super) async fn send_in(
        &self,
        basin: &str,
        method: &str,
        path: &str,
        token: &str,
        body: Value,
    ) -> (u16, Value) {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("/v1/{path}"))
            .header("s2-basin", basin);
        let request = request
            .header("content-type", "application/json")
            .header("authorization", format!("Bearer {token}"));
        let body = if body.is_null() {
            Body::empty()
        } else {
            body.to_string().into()
        };
        let Ok(response) = self
            .router
            .clone()
            .oneshot(request.body(body).expect("valid"))
            .await;
        let status = response.status().as_u16();
        let bytes = axum::body::to_bytes(response.into_body(), usize::MAX)
            .await
            .expect("a whole body");
        (status, serde_json::from_slice(&bytes).unwrap_or_default())
    }

    pub(super) async fn get(&self, path: &str) -> (u16, Value) {
        self.send("GET", path, "", Value::Null).await
    }

    /// Reads all events of a stream or feed while there are no faults.
    pub(super) async fn read_events(&self, stream: &str) -> EventsRead {
        let mut read = EventsRead::default();
        let mut path = format!("streams/{stream}/events");
        loop {
            let (status, page) = self.get(&path).await;
            assert_eq!(status, 200, "{page}");
            read.add(&page);
            if page["has_more"] == false {
                return read;
            }
            path = format!("streams/{stream}/events?after={}", page["next"]);
        }
    }

    pub(super) fn fails(&self, once_in: u32) -> bool {
        !self.seen().is_calm && one_in(once_in)
    }

    /// Does what the queue of a function does after a notification.
    pub(in crate::simulation) async fn deliver_if_function(&self) {
        let chain = self.chains.fetch_add(1, Ordering::Relaxed) + 1;
        let deliver = |container: ContainerName| async move {
            let end = Deadline::after(millis(3 * MINUTE));
            while self.client.host.role == Role::Function
                && self.chains.load(Ordering::Relaxed) == chain
                && !end.has_passed()
            {
                let remaining = self
                    .client
                    .service
                    .subscriptions()
                    .deliver(&container, Deadline::after(millis(MINUTE)))
                    .await;
                match remaining.map(|remaining| remaining.pause(millis(SECOND))) {
                    Ok(None) => return,
                    // The reminder for a distant timer is lost.
                    Ok(Some(pause))
                        if container.as_str() == timers::BASIN && pause > end.remaining() =>
                    {
                        return;
                    }
                    again => {
                        sleep(again.ok().flatten().unwrap_or_default() + millis(5 * SECOND)).await;
                    }
                }
            }
        };
        futures::future::join_all(
            [BASIN, "chats", timers::BASIN].map(|name| deliver(name.try_into().expect("valid"))),
        )
        .await;
    }

    pub(super) async fn set_up(&self) {
        let wakes = |kind, field: &str, target| json!({"type": kind, field: target, "pattern": "chats/*", "streams": [STREAMS[3]], "lease_ttl_ms": 2_000});
        let format = Format::any();
        self.seen().feed_format = format;
        self.seen().pace.is_slow = one_in(3);
        let events = json!({
            "url": "events", "prefix": "s0", "timeout_ms": 2_000, "batch_events": pick(&[1, 3, 1_000]), "format": format.name(),
        });
        let requests = [
            (format!("basins/{BASIN}/subscriptions/events"), events),
            ("stream/chats/wakes".to_owned(), Value::Null),
            (
                format!("{WAKES}/hook"),
                wakes("webhook", "webhook", json!({"url": "hook"})),
            ),
            (
                format!("{WAKES}/pull"),
                wakes("pull-wake", "wake_stream", json!("chats/wakes")),
            ),
        ];
        for (path, body) in requests {
            let (status, answer) = self.send("PUT", &path, "", body).await;
            assert!(status < 300, "{path}: {answer}");
        }
        let (_, shown) = self
            .get(&format!("basins/{BASIN}/subscriptions/events"))
            .await;
        self.seen().feed_start = number(&shown["position"]);
    }

    pub(super) async fn append_message(&self, number: u64) {
        let path = format!("stream/{}", pick(&STREAMS));
        if self.send("POST", &path, "", json!(number)).await.0 == 404 {
            self.send("PUT", &path, "", json!(number)).await;
        }
    }

    pub(super) async fn delete_stream(&self) {
        self.send(
            "DELETE",
            &format!("stream/{}", pick(&STREAMS)),
            "",
            Value::Null,
        )
        .await;
    }

    /// Claims only after a new wake event, so that a missing one leaves work undone.
    pub(super) async fn work(&self) -> Option<()> {
        let count = items(&self.get("stream/chats/wakes").await.1).len();
        if count <= self.seen().wake_events {
            return None;
        }
        let (status, wake) = self
            .send(
                "POST",
                &format!("{WAKES}/pull/claim"),
                "",
                json!({"worker": "w"}),
            )
            .await;
        if matches!(status, 200 | 409) {
            let known = &mut self.seen().wake_events;
            *known = count.max(*known);
        }
        let generation = wake["generation"].as_u64()?;
        let earlier = self
            .seen()
            .wakes
            .insert(("pull", generation), wake["wake_id"].clone());
        assert!(
            earlier.is_none() || !self.client.is_intact(),
            "generation {generation} was claimed twice"
        );
        let acks = self.process("pull", &wake).await?;
        self.report("pull", &wake, text(&wake["token"]), acks).await;
        Some(())
    }

    /// Reads the messages that a wake lists, and no others. Yields the offsets to acknowledge.
    async fn process(&self, name: &'static str, wake: &Value) -> Option<Vec<Value>> {
        let mut acks = Vec::new();
        for stream in items(&wake["streams"]) {
            let path = text(&stream["path"]);
            assert!(
                STREAMS.contains(&path) || !self.client.is_intact(),
                "{path} has caused a wake"
            );
            let [from, to] = ["acked_offset", "tail_offset"]
                .map(|field| usize::from_str_radix(text(&stream[field]), 16).expect("hex"));
            let (status, messages) = self.get(&format!("stream/{path}")).await;
            if !matches!(status, 200 | 404) || self.fails(20) {
                return None;
            }
            self.seen().messages.extend(
                items(&messages)
                    .iter()
                    .take(to)
                    .skip(from)
                    // A repair leaves placeholders.
                    .filter(|message| message.is_u64() || self.client.is_intact())
                    .map(|message| (name, number(message))),
            );
            acks.push(json!({"stream": path, "offset": stream["tail_offset"]}));
        }
        sleep(millis(if self.fails(4) {
            fastrand::u64(..5 * SECOND)
        } else {
            0
        }))
        .await;
        Some(acks)
    }

    /// Ends a wake, twice at the same time.
    async fn report(&self, name: &'static str, wake: &Value, token: &str, mut acks: Vec<Value>) {
        acks.retain(|_| !self.fails(5));
        let generation = number(&wake["generation"]);
        let is_stale = self
            .seen()
            .wakes
            .keys()
            .any(|(of, later)| *of == name && *later > generation);
        let body = json!({"wake_id": wake["wake_id"], "generation": generation, "acks": acks, "done": true});
        let path = format!("{WAKES}/{name}/ack");
        for (status, answer) in futures::future::join_all(
            [(); 2].map(|()| self.send("POST", &path, token, body.clone())),
        )
        .await
        {
            // A loss can end the subscription, and a restore can take it back to an earlier wake.
            if !self.client.is_intact() {
                return;
            }
            assert!(matches!(status, 200 | 409 | 429 | 500 | 503), "{answer}");
            let is_only_end =
                status != 200 || (!is_stale && self.seen().ended_wakes.insert((name, generation)));
            assert!(
                is_only_end,
                "generation {generation} of {name} was acknowledged after its end"
            );
        }
    }

    async fn receive_wake(self: Arc<Self>, wake: Value) -> Option<Bytes> {
        let earlier = self.seen().wakes.insert(
            ("hook", number(&wake["generation"])),
            wake["wake_id"].clone(),
        );
        let is_unique = earlier.is_none_or(|id| id == wake["wake_id"]);
        assert!(
            is_unique || !self.client.is_intact(),
            "two wakes have the same generation"
        );
        if self.fails(3) {
            return None;
        }
        if one_in(2) {
            return self
                .process("hook", &wake)
                .await
                .map(|_| r#"{"done":true}"#.into());
        }
        tokio::spawn(async move {
            if let Some(acks) = self.process("hook", &wake).await {
                self.report("hook", &wake, text(&wake["callback_token"]), acks)
                    .await;
                self.deliver_if_function().await;
            }
        });
        Some(Bytes::new())
    }

    async fn receive_events(&self, batch: &Value) -> Option<Answer> {
        sleep(millis(fastrand::u64(
            ..if self.fails(6) { 4 * SECOND } else { 50 },
        )))
        .await;
        if self.fails(3) {
            return None;
        }
        let events = items(&batch["events"]);
        let (finished, answer) =
            stop_early(self, batch, events).unwrap_or((events, Answer::new(200, Bytes::new())));
        let mut ledger = self.seen();
        ledger.histories.push(batch["history"].clone());
        for event in finished {
            let is_repeat = ledger
                .events
                .iter()
                .any(|earlier| earlier["position"] == event["position"]);
            if is_repeat {
                ledger.repeats += 1;
            } else {
                ledger.events.push(event.clone());
            }
        }
        Some(answer)
    }

    /// Checks that every message of the existing streams was processed.
    pub(super) async fn check_wakes(&self) {
        for path in STREAMS {
            let (status, messages) = self.get(&format!("stream/{path}")).await;
            assert!(matches!(status, 200 | 404), "{messages}");
            for seen in items(&messages)
                .iter()
                .flat_map(|message| ["hook", "pull"].map(|name| (name, number(message))))
            {
                assert!(
                    self.seen().messages.contains(&seen),
                    "{seen:?} of {path} was not processed"
                );
            }
        }
        self.check_no_lag(&format!("{WAKES}/hook")).await;
        self.check_no_lag(&format!("{WAKES}/pull")).await;
    }

    async fn check_no_lag(&self, path: &str) {
        let (_, shown) = self.get(path).await;
        assert!(
            shown["lag_ms"] == 0 && shown["status"] == "active",
            "{shown}"
        );
    }

    /// Compares what was delivered with what the feed has. Yields the number of repeated events.
    pub(super) async fn check_feed(&self) -> usize {
        self.check_no_lag(&format!("basins/{BASIN}/subscriptions/events"))
            .await;
        let (_, shown) = self
            .get(&format!("basins/{BASIN}/subscriptions/events"))
            .await;
        let feed = crate::simulation::s2::records(
            &self.client.service,
            &crate::helpers::cluster::target("$all"),
            0,
        )
        .await;
        let mut selected = feed.expect("no faults");
        let read = self.read_events("$all").await;
        let seen = self.seen();
        selected.retain(|event| event.headers[1].value == "s0" && event.seq_num >= seen.feed_start);
        let delivered: Vec<_> = seen
            .events
            .iter()
            .map(|event| number(&event["position"]))
            .collect();
        let expected: Vec<_> = selected.iter().map(|event| event.seq_num).collect();
        assert_eq!(
            delivered, expected,
            "the receiver did not get the feed: {shown}"
        );
        read.check_histories(&seen.histories);
        if seen.feed_format == Format::Events {
            read.check(&seen.events);
            return seen.repeats;
        }
        for (delivered, event) in seen.events.iter().zip(selected) {
            let body = &delivered["body"];
            let is_same = body.as_str().unwrap_or("") == String::from_utf8_lossy(&event.body);
            let is_erased = event
                .headers
                .iter()
                .any(|header| header.name == "leat-erased");
            let is_command = ["trim", "fence"]
                .iter()
                .any(|kind| event.headers[0].value == kind.as_bytes());
            assert!(
                is_same || is_erased || is_command,
                "{event:?} was delivered with {body}"
            );
        }
        seen.repeats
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

    async fn call(&self, call: Call<'_>) -> Result<Answer, CallError> {
        let node = self.0.upgrade().expect("the process runs");
        let batch = serde_json::from_slice(&call.body).expect("JSON");
        let injected = || CallError::NoAnswer("injected".to_owned());
        if call.url == "hook" {
            let body = node.receive_wake(batch).await.ok_or_else(injected)?;
            return Ok(Answer::new(200, body));
        }
        if call.url == "timers" {
            return Ok(timers::receive(&node, &batch).await);
        }
        if call.url == crash::RECEIVER {
            node.seen().is_taken_over = true;
            return Ok(Answer::new(200, Bytes::new()));
        }
        if call.url == "single" {
            return Ok(single::receive(&node, &batch).await);
        }
        let answer = node.receive_events(&batch).await;
        answer.ok_or_else(injected)
    }
}
