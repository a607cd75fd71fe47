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
/// The units of a resource that a state has left.
type Left<S> = dyn Fn(&S) -> u64 + Send + Sync;

/// A resource, of which each event that matches `uses` takes one unit.
struct Resource<S> {
    uses: QueryItem,
    left: Arc<Left<S>>,
}

impl<S> Clone for Resource<S> {
    fn clone(&self) -> Self {
        Self {
            uses: self.uses.clone(),
            left: self.left.clone(),
        }
    }
}

impl<S: 'static> Resource<S> {
    /// The same resource, for a larger state that contains this one.
    fn within<T: 'static>(self, part: fn(&T) -> &S) -> Resource<T> {
        Resource {
            uses: self.uses,
            left: Arc::new(move |whole| (self.left)(part(whole))),
        }
    }
}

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
    /// The items of the condition that tolerate nothing. Each resource adds one of its own.
    strict: Vec<QueryItem>,
    resources: Vec<Resource<S>>,
    /// Whether the condition may miss events that change the state.
    pub(super) is_narrowed: bool,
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
            strict: items,
            resources: Vec::new(),
            is_narrowed: false,
        }
    }
}

impl<S: 'static> Model<S> {
    /// Lets only the events that match this query fail a decision, and those that use up a [counted](Self::counting) resource. A
    /// withdrawal need not fail because of a deposit.
    #[must_use]
    pub fn conflicting_with(mut self, query: impl Into<Query>) -> Self {
        self.strict = items_of(&query.into());
        for resource in &self.resources {
            self.strict.retain(|item| *item != resource.uses);
        }
        self.is_narrowed = true;
        self
    }

    /// Declares that each event that matches `uses` takes one unit of a resource, of which a state has `left`. Commands that take
    /// units then do not fail each other as long as there are enough.
    ///
    /// `uses` must be an item of the query, and the only one that matches these events. A decision may only ask whether enough is
    /// left, and its events must not contain anything that was derived from the count.
    #[must_use]
    pub fn counting(
        mut self,
        uses: QueryItem,
        left: impl Fn(&S) -> u64 + Send + Sync + 'static,
    ) -> Self {
        self.strict.retain(|item| *item != uses);
        self.resources.push(Resource {
            uses,
            left: Arc::new(left),
        });
        self
    }

    /// Combines two models for one decision. Each keeps its own saved state.
    #[must_use]
    pub fn and<T: 'static>(self, other: Model<T>) -> Model<(S, T)> {
        let own_parts = self.parts.len();
        let decode = move |parts: &[Arc<str>]| {
            let (own, others) = parts.split_at(own_parts);
            Ok(((self.decode)(own)?, (other.decode)(others)?))
        };
        let own_resources = self
            .resources
            .into_iter()
            .map(|resource| resource.within(|both: &(S, T)| &both.0));
        let other_resources = other
            .resources
            .into_iter()
            .map(|resource| resource.within(|both: &(S, T)| &both.1));
        Model {
            parts: [self.parts, other.parts].concat(),
            decode: Arc::new(decode),
            strict: [self.strict, other.strict].concat(),
            resources: own_resources.chain(other_resources).collect(),
            is_narrowed: self.is_narrowed || other.is_narrowed,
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
        let mut items = self.strict.clone();
        for Resource { uses, left } in &self.resources {
            let taken = events.iter().filter(|event| matches(uses, event)).count();
            // A decision that takes nothing may depend on the count in any way.
            let spare = if taken == 0 {
                0
            } else {
                left(state).saturating_sub(taken as u64)
            };
            items.push(
                uses.clone()
                    .tolerating(u32::try_from(spare).unwrap_or(u32::MAX)),
            );
        }
        items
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
