//! Runs the scenarios for models that all clients share. Their README explains the fields.
//!
//! Each scenario runs on both sides of the library. `requests` is not checked, and the calls of `apply` stand for the received events.

#![allow(clippy::cast_sign_loss, reason = "a negative stock has no units left")]

use std::collections::{HashMap, VecDeque};
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;
use leat::{
    AppendError, BasinConfig, CommandInput, Declined, Erase, Error, Leat, Model, NewEvent, Query,
    QueryItem, Record, StoredEvent, Stream,
};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::helpers::cluster::Cluster;
use crate::helpers::sides::{SIDES, Side};

const MODELS: &str = include_str!("../../../integrations/scenarios/models.json");
const RETRIES: &str = include_str!("../../../integrations/scenarios/retries.json");
const EXPECTATIONS: [&str; 7] = ["is", "outcome", "saw", "error", "received", "data", "tags"];
const PAGE_EVENTS: u64 = 1_000;

struct World {
    side: Side,
    scenario: Value,
    cluster: Cluster,
    clients: Mutex<HashMap<String, Stream>>,
}

/// Counts the events that the models of one step get, and acts at the ends of pages.
struct Observer {
    world: Arc<World>,
    received: AtomicU64,
    abort_after_pages: Option<u64>,
    before_later_pages: Mutex<VecDeque<Value>>,
}

/// Unwinds a call that is aborted.
struct Aborted;

impl Observer {
    /// The data of an event, which is 0 if it has none.
    fn receive(&self, event: &StoredEvent) -> f64 {
        let received = self.received.fetch_add(1, Ordering::Relaxed);
        if self.abort_after_pages.map(|pages| pages * PAGE_EVENTS) == Some(received) {
            resume_unwind(Box::new(Aborted));
        }
        if event.position + 1 == PAGE_EVENTS {
            let next = self.before_later_pages.lock().pop_front();
            self.world.run_blocking(next.as_slice());
        }
        serde_json::from_slice(&event.data).unwrap_or(0.0)
    }
}

impl World {
    async fn client(&self, name: &str) -> Stream {
        if let Some(stream) = self.clients.lock().get(name) {
            return stream.clone();
        }
        let leat = Leat::over(self.cluster.process().service);
        let basin = leat.basin("scenarios").expect("valid");
        let created = basin.ensure(BasinConfig::event_store()).await;
        created.expect("created");
        let mut stream = self.side.untyped(&leat, "scenarios", "events");
        if let Some(version) = self.scenario["clients"][name]["codeVersion"].as_str() {
            stream = stream.with_code_version(version);
        }
        self.clients.lock().insert(name.to_owned(), stream.clone());
        stream
    }

    fn run_blocking(self: &Arc<Self>, steps: &[Value]) {
        if !steps.is_empty() {
            let runtime = tokio::runtime::Handle::current();
            tokio::task::block_in_place(|| runtime.block_on(self.run(steps)));
        }
    }

    async fn run(self: &Arc<Self>, steps: &[Value]) {
        for step in steps {
            let observer = Arc::new(Observer {
                world: self.clone(),
                received: AtomicU64::new(0),
                abort_after_pages: step["abortAfterReads"].as_u64(),
                before_later_pages: Mutex::new(list(&step["beforeLaterPages"]).to_vec().into()),
            });
            let performing = Box::pin(self.perform(step, &observer));
            let mut seen = match AssertUnwindSafe(performing).catch_unwind().await {
                Ok(Ok(seen)) => seen,
                Ok(Err(error)) => json!({"error": code_of(&error), "message": error.to_string()}),
                Err(panic) if panic.is::<Aborted>() => json!({"error": "aborted"}),
                Err(_) => json!({"error": "bad_model"}),
            };
            seen["received"] = observer.received.load(Ordering::Relaxed).into();
            for field in EXPECTATIONS {
                if field == "error" || step.get(field).is_some() {
                    assert_eq!(
                        seen[field], step[field],
                        "{:?}: {step} has given {seen}",
                        self.side
                    );
                }
            }
        }
    }

    async fn perform(
        self: &Arc<Self>,
        step: &Value,
        observer: &Arc<Observer>,
    ) -> Result<Value, AppendError> {
        let action = text(&step["do"]);
        let is_by_other = ["append", "erase", "trim"].contains(&action);
        let default = if is_by_other { "other" } else { "main" };
        let stream = self
            .client(step["client"].as_str().unwrap_or(default))
            .await;
        match action {
            "append" => {
                let times = step["times"].as_u64().unwrap_or(1);
                let events: Vec<_> = (0..times).flat_map(|_| events_of(step)).collect();
                for batch in events.chunks(PAGE_EVENTS as usize) {
                    stream.append_events(batch.to_vec(), None).await?;
                }
            }
            "erase" => {
                let query = Query::tag(text(&step["tag"]));
                stream.erase(Erase::matching(query)).await?;
            }
            "trim" => {
                let before = parse::<u64>(&step["before"]).to_be_bytes().to_vec();
                let trim = Record::new(before).with_header("", "trim");
                let leat = Leat::over(self.cluster.process().service);
                Side::Embedded
                    .untyped(&leat, "scenarios", "events")
                    .append([trim])
                    .await?;
                // A trim takes effect after ten seconds.
                tokio::time::sleep(Duration::from_secs(11)).await;
            }
            "dropStates" => stream.drop_states().await?,
            "read" => {
                let query = Query::tag(text(&step["tag"]));
                let events = stream.read_events(query).await?.collect().await?;
                assert!(events.iter().all(|event| event.metadata.is_empty()));
                let data = events.iter().map(|event| observer.receive(event) as i64);
                let tags = events.iter().map(|event| &event.tags);
                return Ok(json!({"data": Vec::from_iter(data), "tags": Vec::from_iter(tags)}));
            }
            _ => return self.use_models(&stream, step, observer).await,
        }
        Ok(json!({}))
    }

    async fn use_models(
        self: &Arc<Self>,
        stream: &Stream,
        step: &Value,
        observer: &Arc<Observer>,
    ) -> Result<Value, AppendError> {
        let keys = step.get("model").into_iter().chain(list(&step["models"]));
        let models: Vec<_> = keys
            .map(|key| &self.scenario["models"][text(key)])
            .collect();
        match models[..] {
            [only] if only.get("capacity").is_some() => {
                let model = Model::capacity(parse(&only["uses"]), parse(&only["capacity"]));
                let call = Call::new(model, |left| vec![*left as i64]);
                call.run(self, stream, step).await
            }
            [only] => {
                let call = Call::new(model_of(only, observer), |state| vec![*state as i64]);
                call.run(self, stream, step).await
            }
            [first, second] => {
                let model = model_of(first, observer).and(model_of(second, observer));
                let call = Call::new(model, |(first, second)| vec![*first as i64, *second as i64]);
                call.run(self, stream, step).await
            }
            _ => panic!("{step} needs one or two models"),
        }
    }
}

/// A step `state` or `decide` on a model, whose states `numbers` shows.
struct Call<S> {
    model: Model<S>,
    numbers: fn(&S) -> Vec<i64>,
}

impl<S> Call<S> {
    fn new(model: Model<S>, numbers: fn(&S) -> Vec<i64>) -> Self {
        Self { model, numbers }
    }

    async fn run(
        &self,
        world: &Arc<World>,
        stream: &Stream,
        step: &Value,
    ) -> Result<Value, AppendError> {
        if step["do"] == "state" {
            let state = stream.state(&self.model).await?;
            return Ok(json!({"is": (self.numbers)(&state)[0]}));
        }
        let mut saw = Vec::new();
        let decide = |state: &S| {
            if saw.is_empty() {
                world.run_blocking(list(&step["meanwhile"]));
            }
            let numbers = (self.numbers)(state);
            let is_enough = Some(numbers.iter().sum::<i64>()) >= step["needs"].as_i64();
            saw.push(numbers);
            let events = is_enough.then(|| events_of(step));
            Ok::<_, AppendError>(events.unwrap_or_default())
        };
        let appended = match (step["commandId"].as_str(), step.get("input")) {
            (Some(id), Some(input)) => {
                let input = CommandInput::new("command", input.clone())?;
                Box::pin(stream.decide_with_input(id, &input, &self.model, decide)).await?
            }
            (Some(id), None) => stream.decide_once(id, &self.model, decide).await?,
            (None, _) => stream.decide(&self.model, decide).await?,
        };
        let outcome = match appended {
            Some(appended) if appended.is_repeat => "repeat",
            Some(_) => "stored",
            None => "refused",
        };
        Ok(json!({"outcome": outcome, "saw": saw}))
    }
}

fn model_of(description: &Value, observer: &Arc<Observer>) -> Model<f64> {
    let name = text(&description["name"]);
    let query: Query = parse(&description["query"]);
    let initial = description["initial"].as_f64().unwrap_or(0.0);
    let observer = observer.clone();
    let mut model = match text(&description["fold"]) {
        "sum" => Model::new(name, query, initial, move |sum, event| {
            *sum += observer.receive(event);
        }),
        "count" => Model::new(name, query, initial, |count, _| *count += 1.0),
        "fragile" => Model::new(name, query, initial, move |sum, event| {
            let data = observer.receive(event);
            assert!(data >= 0.0, "the model cannot take a negative number");
            *sum += if data > 0.0 { data } else { f64::NAN };
        }),
        other => panic!("there is no fold `{other}`"),
    };
    if let Some(query) = description.get("conflictsWith") {
        model = model.conflicting_with(parse::<Query>(query));
    }
    if let Some(uses) = description.get("uses") {
        model = model.counting(parse::<QueryItem>(uses), |left| *left as u64);
    }
    if description["from"] == "oldest" {
        model = model.beginning_at_oldest();
    }
    model
}

fn events_of(step: &Value) -> Vec<NewEvent> {
    let event_of = |given: &Value| {
        let data = given.get("data").map(Value::to_string).unwrap_or_default();
        let mut event = NewEvent::new(text(&given["type"]), data);
        event.tags = parse(&given["tags"]);
        event.id = parse(&given["id"]);
        event.due_at = parse(&given["dueAt"]);
        event
    };
    list(&step["events"]).iter().map(event_of).collect()
}

fn code_of(error: &AppendError) -> &'static str {
    match error {
        AppendError::Declined(Declined::IdInUse { .. }) => "id_in_use",
        AppendError::Error(Error::Invalid(why)) if why.contains("trimmed") => "events_gone",
        AppendError::Error(Error::Invalid(_)) => "bad_model",
        _ => "unexpected",
    }
}

fn parse<T: DeserializeOwned>(value: &Value) -> T {
    serde_json::from_value(value.clone()).expect("the field has the documented type")
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a text")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// Steps within a decision or a fold block its thread, which simulated time does not allow.
fn play(side: Side, scenario: &Value) {
    let steps = list(&scenario["steps"]);
    let playing = async {
        let world = Arc::new(World {
            side,
            scenario: scenario.clone(),
            cluster: Cluster::new(),
            clients: Mutex::default(),
        });
        Box::pin(world.run(steps)).await;
    };
    let blocks = |step: &Value| {
        step.get("meanwhile")
            .or(step.get("beforeLaterPages"))
            .is_some()
    };
    if steps.iter().any(blocks) {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        runtime.block_on(playing);
    } else {
        crate::simulated_time::run(playing);
    }
}

#[test]
fn the_library_keeps_the_rules_of_all_clients() {
    play_all(MODELS);
}

#[test]
fn the_library_recognises_retries_as_all_clients_do() {
    play_all(RETRIES);
}

fn play_all(json: &str) {
    let scenarios: Vec<Value> = serde_json::from_str(json).expect("JSON");
    let is_for_rust = |scenario: &&Value| !list(&scenario["except"]).contains(&json!("rust"));
    std::thread::scope(|scope| {
        for scenario in scenarios.iter().filter(is_for_rust) {
            // A panic names its thread.
            let thread = std::thread::Builder::new().name(text(&scenario["name"]).to_owned());
            let started = thread.spawn_scoped(scope, move || {
                for side in SIDES {
                    play(side, scenario);
                }
            });
            started.expect("a thread");
        }
    });
}
