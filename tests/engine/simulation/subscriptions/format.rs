//! The two formats in which a receiver gets its events.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::clients::{items, number};
use crate::simulation::pick;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum Format {
    #[default]
    Records,
    Events,
}

impl Format {
    pub(super) fn any() -> Self {
        pick(&[Self::Records, Self::Events])
    }

    pub(super) fn of(event: &Value) -> Self {
        if event["tags"].is_array() {
            Self::Events
        } else {
            Self::Records
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Records => "records",
            Self::Events => "events",
        }
    }
}

/// The number of expired events for which an event stands.
pub(super) fn expired(event: &Value) -> Option<u64> {
    match Format::of(event) {
        Format::Records => event["count"].as_u64(),
        Format::Events => event["expired"].as_u64(),
    }
}

pub(super) fn has_type(event: &Value, event_type: &str) -> bool {
    match Format::of(event) {
        Format::Records => items(&event["headers"]).contains(&json!(["type", event_type])),
        Format::Events => event["type"] == event_type,
    }
}

/// What a read of all events of a stream or feed has returned.
#[derive(Default)]
pub(super) struct EventsRead {
    events: BTreeMap<u64, Value>,
    oldest: u64,
    history: Value,
}

impl EventsRead {
    pub(super) fn add(&mut self, page: &Value) {
        self.history = page["history"].clone();
        self.oldest = number(&page["oldest"]);
        for event in items(&page["events"]) {
            self.events
                .insert(number(&event["position"]), event.clone());
        }
    }

    /// Checks that all batches had the history of the read.
    pub(super) fn check_histories(&self, histories: &[Value]) {
        let other = histories.iter().find(|history| **history != self.history);
        assert_eq!(other, None, "reads have the history {}", self.history);
    }

    /// Checks that events in the format `events` were delivered as the read has them, unless they were erased or removed since.
    pub(super) fn check(&self, delivered: &[Value]) {
        for event in delivered {
            let position = number(&event["position"]);
            if position < self.oldest || expired(event).is_some() {
                continue;
            }
            let read = self.events.get(&position).unwrap_or(&Value::Null);
            let is_same = if read["erased"] == true {
                let kept = ["timestamp", "stream", "type", "tags", "id"];
                kept.iter().all(|field| event[field] == read[field])
            } else if read["metadata"]["leat-type"] == "reference" {
                let mut marked = read.clone();
                marked["reference"] = json!(true);
                *event == marked
            } else {
                event == read
            };
            assert!(is_same, "{read} was delivered as {event}");
        }
    }
}
