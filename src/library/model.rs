//! Models: how events become a state, and which events make a decision on that state wrong.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::service::{Error, Result};
use crate::types::event::{NewEvent, StoredEvent};
use crate::types::query::{Query, QueryItem, Terms};

/// Applies events to a state in JSON, or to the initial one.
type Apply = dyn Fn(Option<&str>, &[StoredEvent]) -> serde_json::Result<String> + Send + Sync;
/// Builds a state from the JSON of its parts.
type Decode<S> = dyn Fn(&[Arc<str>]) -> serde_json::Result<S> + Send + Sync;
/// The items of the condition for new events that were decided on a state.
type Conflicts<S> = dyn Fn(&S, &[NewEvent]) -> Vec<QueryItem> + Send + Sync;

/// One fold, whose state is cached and saved.
#[derive(Clone)]
pub(super) struct Part {
    pub(super) name: String,
    pub(super) query: Query,
    pub(super) apply: Arc<Apply>,
}

/// Folds the events that match a query into a state `S`, for [`Stream::state`](crate::Stream::state) and
/// [`Stream::decide`](crate::Stream::decide).
///
/// Leat keeps the state in memory and saves it with the stream, so a command reads only the newest events.
#[derive(Clone)]
pub struct Model<S> {
    pub(super) parts: Vec<Part>,
    decode: Arc<Decode<S>>,
    conflicts: Arc<Conflicts<S>>,
}

impl<S> fmt::Debug for Model<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.parts.iter().map(|part| (&part.name, &part.query));
        f.debug_map().entries(parts).finish()
    }
}

impl<S> Model<S>
where
    S: Clone + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    /// A model that begins with `initial`, and passes each match to `apply`. That includes erased events, which have no data.
    ///
    /// `name` stands for `initial` and `apply`. **Change it when you change them,** or states that the former code has saved are used.
    /// A state that does not survive the way through JSON is refused.
    pub fn new(
        name: impl Into<String>,
        query: impl Into<Query>,
        initial: S,
        apply: impl Fn(&mut S, &StoredEvent) + Send + Sync + 'static,
    ) -> Self {
        let apply = move |json: Option<&str>, events: &[StoredEvent]| {
            let mut state = match json {
                Some(json) => serde_json::from_str(json)?,
                None => initial.clone(),
            };
            for event in events {
                apply(&mut state, event);
            }
            to_faithful_json(&state)
        };
        let query = query.into();
        let items = items_of(&query);
        Self {
            parts: vec![Part {
                name: name.into(),
                query,
                apply: Arc::new(apply),
            }],
            decode: Arc::new(|parts| serde_json::from_str(parts.first().map_or("", |json| json))),
            conflicts: Arc::new(move |_, _| items.clone()),
        }
    }
}

impl<S: 'static> Model<S> {
    /// Lets only the events that match this query fail a decision. A withdrawal need not fail because of a deposit.
    #[must_use]
    pub fn conflicting_with(self, query: impl Into<Query>) -> Self {
        let items = items_of(&query.into());
        Self {
            conflicts: Arc::new(move |_, _| items.clone()),
            ..self
        }
    }

    /// Declares that each event that matches `uses` takes one unit of a resource, of which a state has `left`. Commands that take
    /// units then do not fail each other as long as there are enough.
    ///
    /// `uses` must be an item of the query, and the only one that matches these events. A decision may only ask whether enough is
    /// left, and its events must not contain anything that was derived from the count.
    #[must_use]
    pub fn counting(
        self,
        uses: QueryItem,
        left: impl Fn(&S) -> u64 + Send + Sync + 'static,
    ) -> Self {
        let strict = self.conflicts;
        let conflicts = move |state: &S, events: &[NewEvent]| {
            let mut items = strict(state, events);
            let taken = events.iter().filter(|event| matches(&uses, event)).count();
            if taken > 0 {
                let spare = left(state).saturating_sub(taken as u64);
                for item in items.iter_mut().filter(|item| **item == uses) {
                    item.tolerate = u32::try_from(spare).unwrap_or(u32::MAX);
                }
            }
            items
        };
        Self {
            conflicts: Arc::new(conflicts),
            ..self
        }
    }

    /// Combines two models for one decision. Each keeps its own saved state.
    #[must_use]
    pub fn and<T: 'static>(self, other: Model<T>) -> Model<(S, T)> {
        let own_parts = self.parts.len();
        let decode = move |parts: &[Arc<str>]| {
            let (own, others) = parts.split_at(own_parts);
            Ok(((self.decode)(own)?, (other.decode)(others)?))
        };
        let conflicts = move |states: &(S, T), events: &[NewEvent]| {
            let mut items = (self.conflicts)(&states.0, events);
            items.extend((other.conflicts)(&states.1, events));
            items
        };
        Model {
            parts: [self.parts, other.parts].concat(),
            decode: Arc::new(decode),
            conflicts: Arc::new(conflicts),
        }
    }
}

impl<S> Model<S> {
    /// The state whose parts have this JSON.
    pub(super) fn state_of(&self, parts: &[Arc<str>]) -> Result<S> {
        (self.decode)(parts)
            .map_err(|why| Error::invalid(format!("a state cannot be read from JSON: {why}")))
    }

    /// The items of the condition for these events. Their tolerances may exceed the limit.
    pub(super) fn conflicts(&self, state: &S, events: &[NewEvent]) -> Vec<QueryItem> {
        (self.conflicts)(state, events)
    }
}

/// The items of a query, in a form that can be joined with others. A query without items matches every event.
fn items_of(query: &Query) -> Vec<QueryItem> {
    match query.items() {
        [] => vec![QueryItem::default()],
        items => items.to_vec(),
    }
}

pub(super) fn matches(item: &QueryItem, event: &NewEvent) -> bool {
    item.matches(&Terms {
        event_type: Some(event.event_type.as_bytes()),
        tags: event.tags.iter().map(String::as_bytes).collect(),
        ..Terms::default()
    })
}

/// Fails unless a state is the same after the way through JSON.
fn to_faithful_json<S: PartialEq + Serialize + DeserializeOwned>(
    state: &S,
) -> serde_json::Result<String> {
    let json = serde_json::to_string(state)?;
    if serde_json::from_str::<S>(&json)? != *state {
        return Err(serde::ser::Error::custom("it is another one afterwards"));
    }
    Ok(json)
}
