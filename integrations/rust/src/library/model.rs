//! Models: how events become a state, and which events make a decision on that state wrong.
//!
//! A [`Model`] is a query with a fold function, or a combination of several. By default, any new event that matches its
//! query conflicts with a decision. A model can narrow that, or tolerate concurrent events while a counted resource
//! lasts. A wrong declaration of either kind lets conflicting commands through.
//!
//! New events are applied on trial before they are appended, because a stored event that breaks the model would block
//! every later command. States are cached as JSON, and are refused if they do not survive that round trip.

use std::any::{type_name, type_name_of_val};
use std::fmt;
use std::panic::{AssertUnwindSafe, Location, catch_unwind, resume_unwind};
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::library::command_id::{item_without_copied_tags, query_without_copied_tags, unmark};
use crate::library::copies::{ONLY_REFERENCE, is_reference};
use crate::library::event_error::{EventError, EventResult};
use crate::library::warnings::WarnedSubjects;
use crate::types::event::{NewEvent, StoredEvent};
use crate::types::query::{Query, QueryItem, Terms};

/// Applies events to a state in JSON, or to the initial one.
type Apply = dyn Fn(Option<&str>, Vec<StoredEvent>) -> EventResult<String> + Send + Sync;
/// Builds a state from the JSON of its parts.
type Decode<S> = dyn Fn(&[Arc<str>]) -> serde_json::Result<S> + Send + Sync;
/// The units of a resource that a state has left.
type CountUnits<S> = dyn Fn(&S) -> u64 + Send + Sync;

/// A resource, of which each event that matches `uses` takes one unit.
struct Resource<S> {
    uses: QueryItem,
    left: Arc<CountUnits<S>>,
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
    fn within<T: 'static>(self, part: impl Fn(&T) -> &S + Send + Sync + 'static) -> Resource<T> {
        Resource {
            uses: self.uses,
            left: Arc::new(move |whole| (self.left)(part(whole))),
        }
    }
}

/// The first event that a fold needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Beginning {
    /// The model needs every event that the stream has ever had.
    Start,
    /// The model may begin at the oldest event that the stream still has.
    Oldest,
}

/// One fold, whose state is cached and saved.
#[derive(Clone)]
pub(super) struct Part {
    pub(super) name: String,
    pub(super) query: Query,
    /// A fingerprint of the fold: its source location, its type names and its initial state.
    pub(super) code: String,
    pub(super) beginning: Beginning,
    /// Whether the state is also saved in the store, and not only cached.
    pub(super) is_saved: bool,
    apply: Arc<Apply>,
}

impl Part {
    /// Applies events to a state in JSON, or to the initial one. The events must still have the metadata of their commands.
    pub(super) fn apply(
        &self,
        json: Option<&str>,
        events: Vec<StoredEvent>,
    ) -> EventResult<Arc<str>> {
        (self.apply)(json, events).map(Arc::from)
    }
}

/// The position and time that the first event of a command is expected to get.
#[derive(Clone, Copy, Debug)]
pub(super) struct Provisional {
    pub(super) position: u64,
    pub(super) timestamp: u64,
}

/// Folds untyped events into a state `S`; for an enum of events, use [`EventModel`](crate::typed::EventModel).
///
/// [`Stream::state`](crate::Stream::state) and [`Stream::decide`](crate::Stream::decide) take such a model.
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
    /// A reference in a feed fails the model, because `apply` would take the missing data for empty.
    ///
    /// Models share a state only if they have the same name, query and `initial`, are created in the same place, and have the same
    /// [code version](crate::Stream::with_code_version). **Put the values that `apply` captures into the name,** unless the query
    /// has them. [`EventModel::fold`](crate::typed::EventModel::fold) refuses captures at compile time.
    ///
    /// `apply` gets some events more than once. A state that does not survive the way through JSON is refused.
    #[track_caller]
    pub fn new(
        name: impl Into<String>,
        query: impl Into<Query>,
        initial: S,
        apply: impl Fn(&mut S, &StoredEvent) + Send + Sync + 'static,
    ) -> Self {
        let name = name.into();
        let code = fingerprint(&name, &initial, type_name_of_val(&apply));
        let apply = move |state: &mut S, mut event: StoredEvent| {
            if is_reference(&event) {
                let event_type = event.event_type.unwrap_or_default();
                return Err(EventError::bad_event(
                    event.position,
                    event_type,
                    ONLY_REFERENCE,
                ));
            }
            unmark(&mut event);
            apply(state, &event);
            Ok(())
        };
        Self::of_fold(name, &query.into(), code, initial, apply)
    }

    /// A model with one fold, which can fail. `code` is the [`fingerprint`] of that fold.
    pub(super) fn of_fold(
        name: String,
        query: &Query,
        code: String,
        initial: S,
        apply: impl Fn(&mut S, StoredEvent) -> EventResult<()> + Send + Sync + 'static,
    ) -> Self {
        let model = name.clone();
        let apply = move |json: Option<&str>, events: Vec<StoredEvent>| {
            let unfit = |state: &str, why: serde_json::Error| EventError::BadModel {
                message: format!(
                    "the {state} of `{model}` does not survive the way through JSON: {why}; let serde write and read all of it"
                ),
            };
            let refused = |why| unfit("state", why);
            let mut state = match json {
                Some(json) => serde_json::from_str(json).map_err(refused)?,
                None => {
                    // Models whose initial states differ only in what JSON loses would share a state.
                    to_faithful_json(&initial).map_err(|why| unfit("initial state", why))?;
                    initial.clone()
                }
            };
            for event in events {
                apply_naming_failure(&model, event, |event| apply(&mut state, event))?;
            }
            to_faithful_json(&state).map_err(refused)
        };
        let query = query_without_copied_tags(query);
        let items = items_of(&query);
        Self {
            parts: vec![Part {
                name,
                query,
                code,
                beginning: Beginning::Start,
                is_saved: true,
                apply: Arc::new(apply),
            }],
            decode: Arc::new(|parts| serde_json::from_str(parts.first().map_or("", |json| json))),
            strict: items,
            resources: Vec::new(),
            is_narrowed: false,
        }
    }
}

impl Model<u64> {
    /// A resource with a fixed number of units, such as the seats of a show. Each event that matches `uses` takes one, also if it
    /// is erased. The state is the number of units that are left. A decision may only ask whether that is enough.
    #[must_use]
    pub fn capacity(uses: QueryItem, units: u64) -> Self {
        // The used units are saved, so a saved state stays right when the capacity changes.
        let name = "leat-used-units";
        let count = |used: &mut u64, mut event: StoredEvent| {
            unmark(&mut event);
            *used += 1;
            Ok(())
        };
        let code = fingerprint(name, &0_u64, type_name_of_val(&count));
        let mut model = Self::of_fold(name.to_owned(), &uses.clone().into(), code, 0, count);
        let used = model.decode;
        model.decode = Arc::new(move |parts| Ok(units.saturating_sub(used(parts)?)));
        model.counting(uses, |left| *left)
    }
}

impl<S: 'static> Model<S> {
    /// Lets the model do without events that were trimmed or have expired. Otherwise it fails on a stream that has lost any.
    #[must_use]
    pub fn beginning_at_oldest(mut self) -> Self {
        for part in &mut self.parts {
            part.beginning = Beginning::Oldest;
        }
        self
    }

    /// Keeps the states only in the cache of this process.
    pub(super) fn without_saved_state(mut self) -> Self {
        for part in &mut self.parts {
            part.is_saved = false;
        }
        self
    }

    /// Lets only the events that match this query fail a decision, and those that use up a [counted](Self::counting) resource. A
    /// withdrawal need not fail because of a deposit.
    #[must_use]
    pub fn conflicting_with(mut self, query: impl Into<Query>) -> Self {
        self.strict = items_of(&query_without_copied_tags(&query.into()));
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
    /// left, and its events must not contain anything that was derived from the count. A command fails if one of its events
    /// takes more than one unit.
    #[must_use]
    pub fn counting(
        mut self,
        uses: QueryItem,
        left: impl Fn(&S) -> u64 + Send + Sync + 'static,
    ) -> Self {
        let uses = item_without_copied_tags(uses);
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

/// Combines a list of models for one decision, which gets their states in the same order. An empty list matches no event.
impl<S: 'static> FromIterator<Model<S>> for Model<Vec<S>> {
    fn from_iter<I: IntoIterator<Item = Model<S>>>(models: I) -> Self {
        let mut parts = Vec::new();
        let mut decoders = Vec::new();
        let mut strict = Vec::new();
        let mut resources = Vec::new();
        let mut is_narrowed = false;
        for (index, model) in models.into_iter().enumerate() {
            decoders.push((model.parts.len(), model.decode));
            parts.extend(model.parts);
            strict.extend(model.strict);
            for resource in model.resources {
                resources.push(resource.within(move |states: &Vec<S>| {
                    states.get(index).expect("each model has a state")
                }));
            }
            is_narrowed |= model.is_narrowed;
        }
        let decode = move |mut parts: &[Arc<str>]| {
            let mut states = Vec::new();
            for (own_parts, decode) in &decoders {
                let (own, others) = parts.split_at(*own_parts);
                states.push(decode(own)?);
                parts = others;
            }
            Ok(states)
        };
        Self {
            parts,
            decode: Arc::new(decode),
            strict,
            resources,
            is_narrowed,
        }
    }
}

impl<S> Model<S> {
    /// The state whose parts have this JSON.
    pub(super) fn state_of(&self, parts: &[Arc<str>]) -> EventResult<S> {
        (self.decode)(parts).map_err(|why| EventError::BadModel {
            message: format!("a state cannot be read from JSON: {why}"),
        })
    }

    /// Applies the events of a command to a state, and returns the items of its condition. Their tolerances may exceed the limit.
    ///
    /// Fails if the model could not go on after these events, or if they take more units than other commands expect.
    pub(super) fn try_events(
        &self,
        mut parts: Vec<Arc<str>>,
        events: &[NewEvent],
        provisional: Provisional,
    ) -> EventResult<Vec<QueryItem>> {
        let mut items = self.strict.clone();
        if self.resources.is_empty() {
            self.apply_new(&mut parts, events, provisional)?;
            return Ok(items);
        }
        let left_before = self.units_left(&parts)?;
        let mut left = left_before.clone();
        for (event, position) in events.iter().zip(provisional.position..) {
            let place = Provisional {
                position,
                ..provisional
            };
            self.apply_new(&mut parts, std::slice::from_ref(event), place)?;
            let left_after = self.units_left(&parts)?;
            for ((resource, before), after) in self.resources.iter().zip(&left).zip(&left_after) {
                self.check_taken(&resource.uses, event, before.saturating_sub(*after))?;
            }
            left = left_after;
        }
        for ((resource, before), after) in self.resources.iter().zip(left_before).zip(left) {
            let uses = resource.uses.clone();
            let taken = events.iter().filter(|event| matches(&uses, event)).count();
            // Tolerate as many concurrent uses as there are spare units. A decision that takes none may depend on the
            // exact count, so it tolerates none.
            let spare = if taken == 0 {
                0
            } else {
                before.saturating_sub(taken as u64).min(after)
            };
            items.push(uses.tolerating(u32::try_from(spare).unwrap_or(u32::MAX)));
        }
        Ok(items)
    }

    /// Applies events that are not stored yet to each part whose query they match.
    fn apply_new(
        &self,
        parts: &mut [Arc<str>],
        events: &[NewEvent],
        provisional: Provisional,
    ) -> EventResult<()> {
        for (part, json) in self.parts.iter().zip(parts) {
            let items = items_of(&part.query);
            let own: Vec<_> = (events.iter().zip(provisional.position..))
                .filter(|(event, _)| items.iter().any(|item| matches(item, event)))
                .map(|(event, position)| as_stored(event, position, provisional.timestamp))
                .collect();
            if !own.is_empty() {
                *json = part.apply(Some(&**json), own)?;
            }
        }
        Ok(())
    }

    /// The units that a state has left of each resource.
    fn units_left(&self, parts: &[Arc<str>]) -> EventResult<Vec<u64>> {
        let state = self.state_of(parts)?;
        let resources = self.resources.iter();
        Ok(resources.map(|resource| (resource.left)(&state)).collect())
    }

    /// Fails if an event takes more `units` than concurrent commands assume: one if it is counted, and none otherwise.
    /// An uncounted event that fails their conditions may take any number.
    fn check_taken(&self, uses: &QueryItem, event: &NewEvent, units: u64) -> EventResult<()> {
        let is_counted = matches(uses, event);
        let is_strict = self.strict.iter().any(|item| matches(item, event));
        let rule = if is_counted && units > 1 {
            "other commands expect one for each event: append an event for each unit, or remove `counting`"
        } else if !is_counted && !is_strict && units > 0 {
            "other commands would not notice that: add the event to `conflicting_with`"
        } else {
            return Ok(());
        };
        Err(EventError::BadModel {
            message: format!(
                "the new event `{}` takes {units} of the units that its model counts, but {rule}",
                event.event_type
            ),
        })
    }
}

/// Passes an event to `apply`. If that fails, its error names the model and the event, or else the log does.
///
/// An error keeps its variant and a panic its payload, because programs match them.
fn apply_naming_failure(
    model: &str,
    event: StoredEvent,
    apply: impl FnOnce(StoredEvent) -> EventResult<()>,
) -> EventResult<()> {
    let position = event.position;
    let event_type = event.event_type.clone();
    let log = || {
        let event_type = event_type.as_deref();
        tracing::warn!(
            model,
            position,
            event_type,
            "a model has failed at an event"
        );
    };
    match catch_unwind(AssertUnwindSafe(|| apply(event))) {
        Ok(Ok(())) => Ok(()),
        Ok(Err(mut error)) => {
            match error.model_mut() {
                Some(field) => *field = Some(model.to_owned()),
                None => log(),
            }
            Err(error)
        }
        Err(payload) => {
            log();
            resume_unwind(payload)
        }
    }
}

/// The event as it would be stored.
pub(super) fn as_stored(event: &NewEvent, position: u64, timestamp: u64) -> StoredEvent {
    let event = event.clone();
    StoredEvent {
        position,
        timestamp,
        event_type: Some(event.event_type),
        tags: event.tags,
        id: event.id,
        stream: None,
        metadata: event.metadata,
        data: event.data,
        is_lost: false,
        is_erased: false,
        due_at: event
            .due_at
            .and_then(|ms| ms.checked_next_multiple_of(1_000)),
    }
}

/// Identifies a fold by the place that creates it, the type of its function, and its initial state. Warns once for each
/// place if an equal copy of that state has other JSON.
#[track_caller]
pub(super) fn fingerprint<S: PartialEq + Serialize + DeserializeOwned>(
    model: &str,
    initial: &S,
    function: &str,
) -> String {
    static WARNED: WarnedSubjects = WarnedSubjects::new();
    let place = Location::caller();
    let mut json = sorted_json(initial);
    let copy = serde_json::from_str::<S>(&json).ok();
    match copy.filter(|copy| copy == initial) {
        // A state that no JSON keeps gets none here. So its fold finds no state of another model, and refuses it.
        None => json = to_faithful_json(initial).unwrap_or_default(),
        Some(copy) if sorted_json(&copy) != json => WARNED.once(&place.to_string(), || {
            tracing::warn!(
                model,
                %place,
                "an initial state has other JSON each time, so its model finds no cached or saved state, and folds all events again: use a `BTreeSet` in place of a `HashSet`"
            );
        }),
        Some(_) => {}
    }
    let types = (type_name::<S>(), function);
    format!("{place} {types:?} {json}")
}

/// The JSON of a state, whatever the order of a `HashMap` is. It is empty if the state has none, which its first fold reports.
fn sorted_json(state: &impl Serialize) -> String {
    let Ok(mut value) = serde_json::to_value(state) else {
        // A `Value` cannot hold all numbers, such as a large `u128`. Fall back to unsorted JSON.
        return serde_json::to_string(state).unwrap_or_default();
    };
    value.sort_all_objects();
    value.to_string()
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
