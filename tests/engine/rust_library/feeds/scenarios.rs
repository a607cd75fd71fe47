//! Runs the scenarios for feeds that all clients share. `integrations/scenarios/README.md` explains the steps.

use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use leat::reactions::{Handler, Subscription};
use leat::testing::TestClock;
use leat::typed::{DomainEvent, EventDraft, EventError, EventModel, EventStream, RecordedEvent};
use leat::{BasinConfig, Erase, Error, EventRead, Leat, Query, QueryItem};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::helpers::captured_log::Log;
use crate::helpers::shop::BASIN;
use crate::helpers::sides::{Side, on_both_sides};

const SCENARIOS: &str = include_str!("../../../../integrations/scenarios/feeds.json");

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Entry {
    Paid(u64),
    Noted(u64),
}

impl DomainEvent for Entry {
    fn tags(&self) -> Vec<String> {
        Vec::new()
    }
}

fn payments() -> QueryItem {
    QueryItem::of_type("paid")
}

fn sum() -> EventModel<u64, Entry> {
    EventModel::fold("sum", payments(), 0, |sum, event| {
        if let Ok(Entry::Paid(amount)) = event.data {
            *sum += amount;
        }
        Ok(())
    })
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a text")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

struct Run {
    clock: TestClock,
    leat: Leat,
    feed: EventStream<Entry>,
}

impl Run {
    fn draft(&self, event: &Value) -> EventDraft<Entry> {
        let name = text(&event["type"]);
        let entry = serde_json::from_value(json!({name: event["data"]}));
        let mut draft = EventDraft::new(entry.expect("an entry"));
        for tag in list(&event["tags"]) {
            draft = draft.with_tag(text(tag));
        }
        for (name, value) in event["metadata"].as_object().into_iter().flatten() {
            draft = draft.with_metadata(name.clone(), text(value).to_owned());
        }
        match event["dueInMs"].as_u64() {
            Some(ms) => draft.with_due_at(self.clock.now_ms() + ms),
            None => draft,
        }
    }

    /// Returns what the step has shown, under the name of its expectation.
    async fn step(&self, step: &Value) -> Result<Value, EventError> {
        let stream = self.feed.for_stream(text(&step["stream"]))?;
        let drafts = || Vec::from_iter(list(&step["events"]).iter().map(|event| self.draft(event)));
        match text(&step["do"]) {
            "setUp" => {
                // For an ordinary stream, the other clients create a basin without `create_stream_on_append`.
                if step["stream"] != "$all" {
                    self.leat
                        .basin(BASIN)?
                        .ensure(BasinConfig::default())
                        .await?;
                }
                stream.set_up().await.map(|()| json!({}))
            }
            "append" => stream.append(drafts()).await.map(|_| json!({})),
            "read" => {
                let events = stream.read(payments()).await?.try_collect().await?;
                self.show(events).await
            }
            "state" => Ok(json!({"is": stream.state(&sum()).await?})),
            "decide" => {
                let decide = |_: &u64| Ok::<_, !>(drafts());
                let decided = stream
                    .decide_once(text(&step["commandId"]), &sum(), decide)
                    .await;
                let is_repeat = decided.expect("decided").expect("stored").is_repeat;
                Ok(json!({"outcome": if is_repeat { "repeat" } else { "stored" }}))
            }
            "erase" => {
                let mut request = Erase::matching(Query::tag(text(&step["tag"])));
                if step["copiesOnly"] == true {
                    request = request.copies_only();
                }
                let erased = stream.erase(request).await?;
                Ok(json!({"erased": {"events": erased.records, "copies": erased.copies}}))
            }
            "passOn" => self.pass_on(&stream).await,
            "subscribe" => {
                let mut wanted = Subscription::to_url("https://example.com/").query(payments());
                if step["when"] == "due" {
                    wanted = wanted.when_due();
                }
                if let Some(ms) = step["delayMs"].as_u64() {
                    wanted = wanted.delay(Duration::from_millis(ms));
                }
                stream.subscribe("saga", wanted).await.map(|()| json!({}))
            }
            "deliver" => self.deliver(step["afterMs"].as_u64().unwrap_or(0)).await,
            other => panic!("unknown step {other}"),
        }
    }

    async fn pass_on(&self, stream: &EventStream<Entry>) -> Result<Value, EventError> {
        let copy = self.feed.last(payments()).await?.expect("a copy");
        let mut draft = EventDraft::new(copy.data?);
        for header in copy.metadata {
            draft = draft.with_metadata(header.name, header.value);
        }
        stream.append([draft]).await?;
        let mut metadata = Map::new();
        for header in stream.last(payments()).await?.expect("stored").metadata {
            let value = json!(String::from_utf8_lossy(&header.value));
            metadata.insert(String::from_utf8_lossy(&header.name).into_owned(), value);
        }
        Ok(json!({"metadata": metadata}))
    }

    async fn deliver(&self, after_ms: u64) -> Result<Value, EventError> {
        let received = Arc::new(Mutex::new(Vec::new()));
        let inbox = received.clone();
        let embedded = EventStream::<Entry>::new(&self.leat, BASIN, "$all")?;
        let handler = Handler::new(&embedded).on("saga", move |event, _| {
            inbox.lock().push(event);
            async { Ok(()) }
        });
        let time = Duration::from_millis(after_ms);
        self.clock.run_for(time, &handler).await.expect("delivered");
        let events = std::mem::take(&mut *received.lock());
        self.show(events).await
    }

    async fn show(&self, events: Vec<RecordedEvent<Entry>>) -> Result<Value, EventError> {
        let mut copies = Vec::new();
        for copy in events {
            let name = copy.stream.expect("a stream");
            let position = copy.stream_position.expect("a position");
            let read = EventRead::default().before(position + 1);
            let original = self
                .feed
                .for_stream(&name)?
                .last(read)
                .await?
                .expect("kept");
            assert_eq!(copy.timestamp, original.timestamp);
            assert_eq!((original.stream, original.stream_position), (None, None));
            let data = json!(copy.data.ok());
            copies.push(json!({"stream": name, "streamPosition": position, "data": data["paid"]}));
        }
        Ok(json!({"copies": copies}))
    }
}

fn code_of(error: &EventError) -> String {
    match error {
        EventError::Store(Error::StreamNotFound(_)) => "stream_not_found".to_owned(),
        EventError::Store(error) if error.is_read_only() => "permission_denied".to_owned(),
        EventError::Store(Error::Invalid(_)) => "invalid".to_owned(),
        EventError::OtherSubscription { .. } => "other_subscription".to_owned(),
        other => format!("{other:?}"),
    }
}

#[apply(on_both_sides!)]
async fn the_shared_scenarios_pass(side: Side) {
    for scenario in serde_json::from_str::<Vec<Value>>(SCENARIOS).unwrap() {
        let clock = TestClock::new();
        let leat = Leat::builder("memory:")
            .test_clock(&clock)
            .open()
            .await
            .unwrap();
        let feed = side.typed(&leat, BASIN, "$all");
        let run = Run { clock, leat, feed };
        for step in list(&scenario["steps"]) {
            // A server orders the changes of different streams by its clock.
            if side == Side::Connected {
                run.clock.advance(Duration::from_secs(1));
            }
            let log = Log::capture();
            let outcome = Box::pin(run.step(step)).await;
            let context = format!("{}: {step}: {outcome:?}", scenario["name"]);
            let shown = outcome.unwrap_or_else(|error| json!({"error": code_of(&error)}));
            for name in ["error", "copies", "is", "outcome", "erased", "metadata"] {
                if name == "error" || !step[name].is_null() {
                    assert_eq!(shown[name], step[name], "{context}");
                }
            }
            if let Some(parts) = step["warns"].as_array() {
                let log = log.text();
                assert_eq!(log.lines().count(), parts.len(), "{context}: {log}");
                assert!(parts.iter().all(|part| log.contains(text(part))), "{log}");
            }
        }
    }
}
