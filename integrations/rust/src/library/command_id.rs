//! Makes commands idempotent: recognises retries by their id, and keeps their tags out of other commands.
//!
//! The events of a command get the tag `command:<id>`, which its append condition also excludes. So of two concurrent
//! attempts only one is stored, and the other finds it. If an id was used for a different command, the call must fail,
//! since treating it as a retry would silently drop that command. See `docs/design/clients.md`.
//!
//! Programs copy the tags of an event into new events and queries, and may have tags that begin with `command:` themselves. So an
//! event names the tag of its command in its metadata. Reads remove that mark, and remember the tag. The other clients do the same.
//!
//! A call with the same hash of its input is a retry. But two callers can send the same id and input, each for an
//! entity that comes from their login. So if the call reads another entity than the stored events have, its decision
//! must yield the stored one. Without an equal hash, the decision must yield the stored events. In both cases, it runs
//! on the states from before the stored command.

use std::collections::{BTreeSet, HashSet};
use std::sync::{LazyLock, Once};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::Value;

use crate::library::error::{Error, Result};
use crate::library::event_error::{EventError, EventResult};
use crate::library::{CommandInput, Stream};
use crate::types::due::{DueComparison, DueTime};
use crate::types::error::Invalid;
use crate::types::event::{Appended, EventPage, EventRead, NewEvent, StoredEvent};
use crate::types::json_text::JsonText;
use crate::types::limits::BATCH_RECORDS_MAX;
use crate::types::query::{Query, QueryItem};
use crate::types::same_json::is_same_json;

const PREFIX: &str = "command:";
const MARK: &str = "client-tag";
const INPUT_HASH: &str = "client-input-hash";
/// A process remembers at least this many tags, and at most twice as many.
const REMEMBERED_TAGS: usize = 10_000;

/// The command tags that this process has recently read. All stores share them, because a program can copy tags from
/// one store to another.
static REMEMBERED: LazyLock<Mutex<RecentTags>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct RecentTags {
    newer: HashSet<String>,
    older: HashSet<String>,
}

/// The id of a command, which its events carry as a tag. An event id would not do: a retry decides on a newer state,
/// and may refuse before it appends anything.
pub(super) struct CommandId {
    tag: String,
    input_hash: Option<String>,
}

/// How the input of an earlier command compares with that of the current call.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InputMatch {
    Same,
    Other,
    /// The call or the stored command has no input hash. An erasure removes the hash of an event.
    Unknown,
}

/// A command that has stored events under an id.
pub(super) struct StoredCommand {
    tag: String,
    pub(super) events: Vec<StoredEvent>,
    input: InputMatch,
    /// Has `account` if the call reads `account:bob`, and the events have only other accounts.
    compared_prefixes: BTreeSet<String>,
    /// What a retry of the command returns.
    pub(super) appended: Appended,
}

impl CommandId {
    pub(super) fn new(id: &str, input: Option<&CommandInput>) -> Result<Self> {
        if id.is_empty() {
            return Err(Error::Invalid(
                "the id of a command must not be empty".to_owned(),
            ));
        }
        Ok(Self {
            tag: format!("{PREFIX}{id}"),
            input_hash: input.map(|input| input.hash(id)),
        })
    }

    pub(super) fn has_input(&self) -> bool {
        self.input_hash.is_some()
    }

    fn compare_input(&self, events: &[StoredEvent]) -> InputMatch {
        let Some(hash) = &self.input_hash else {
            return InputMatch::Unknown;
        };
        let has_any_hash = |event: &StoredEvent| {
            let mut metadata = event.metadata.iter();
            metadata.any(|header| header.name == INPUT_HASH)
        };
        let has_hash = |event: &StoredEvent| {
            let mut metadata = event.metadata.iter();
            metadata.any(|header| header.name == INPUT_HASH && header.value == hash)
        };
        if !events.iter().any(has_any_hash) {
            InputMatch::Unknown
        } else if events
            .iter()
            .all(|event| event.is_erased || has_hash(event))
        {
            InputMatch::Same
        } else {
            InputMatch::Other
        }
    }

    /// Matches the events of the command.
    pub(super) fn item(&self) -> QueryItem {
        QueryItem::tag(&self.tag)
    }

    /// Adds the tag after those of the program, and the hash of the input.
    pub(super) fn tag(&self, mut event: NewEvent) -> NewEvent {
        event.metadata.retain(|header| header.name != INPUT_HASH);
        if let Some(hash) = &self.input_hash {
            event = event.with_metadata(INPUT_HASH, hash.clone());
        }
        event
            .with_tag(&self.tag)
            .with_metadata(MARK, self.tag.clone())
    }

    /// The first append with the tag. A later one can have it too, in data of 0.1.4, where a decision has copied the tags of an event.
    /// `items` are those of all queries of the current call. `fetched` is the first page of a read of [`Self::item`], if the
    /// caller has read that page.
    pub(super) async fn find(
        &self,
        stream: &Stream,
        items: &[QueryItem],
        max_age: Duration,
        fetched: Option<&EventPage>,
    ) -> EventResult<Option<StoredCommand>> {
        let last_page = match fetched {
            Some(page) if !page.has_more => page.clone(),
            _ => self.read_tagged(stream, max_age).await?,
        };
        let mut tagged = last_page.events;
        // Drop the placeholders of lost events, which match every query.
        tagged.retain(|event| event.tags.contains(&self.tag));
        let Some((first, timestamp)) = tagged
            .first()
            .map(|first| (first.position, first.timestamp))
        else {
            return Ok(None);
        };
        let events: Vec<_> = (tagged.into_iter().zip(first..))
            .take_while(|(event, next)| event.position == *next && event.timestamp == timestamp)
            .map(|(event, _)| event)
            .collect();
        let appended = Appended {
            first,
            last: events.last().map_or(first, |last| last.position),
            timestamp: Some(timestamp),
            is_repeat: true,
            has_other_due_time: false,
            history: last_page.history,
            retention_secs: last_page.retention_secs,
        };
        Ok(Some(StoredCommand {
            tag: self.tag.clone(),
            input: self.compare_input(&events),
            compared_prefixes: self.compared_prefixes(&events, items),
            events,
            appended,
        }))
    }

    /// Reads all events with the tag, and returns them in the last page.
    async fn read_tagged(&self, stream: &Stream, max_age: Duration) -> EventResult<EventPage> {
        let read = EventRead::from(self.item()).with_max_age(max_age);
        let mut reader = stream.pages(read).await?;
        let mut events = Vec::new();
        loop {
            let mut page = reader.next_page(BATCH_RECORDS_MAX).await??;
            events.append(&mut page.events);
            if !page.has_more {
                return Ok(EventPage { events, ..page });
            }
        }
    }

    /// The prefixes of the tags that `items` read and `events` lack, although those have another tag with the same prefix.
    /// An erasure keeps the tags of an event.
    fn compared_prefixes(&self, events: &[StoredEvent], items: &[QueryItem]) -> BTreeSet<String> {
        let stored = entities_in(events.iter().flat_map(|event| &event.tags), &self.tag);
        let read = entities_in(items.iter().flat_map(|item| &item.tags), &self.tag);
        read.difference(&stored)
            .filter(|(prefix, _)| stored.iter().any(|(other, _)| other == prefix))
            .map(|&(prefix, _)| prefix.to_owned())
            .collect()
    }
}

impl StoredCommand {
    /// Returns the stored positions if the call is a retry that needs no decision.
    pub(super) fn recognise(&self) -> Option<Appended> {
        if self.input != InputMatch::Same || !self.compared_prefixes.is_empty() {
            return None;
        }
        Some(self.appended)
    }

    /// Returns the stored positions if the input is the same, and the decided events have exactly the stored tags for each
    /// compared prefix.
    pub(super) fn confirm_entities(&self, decided: &[NewEvent]) -> Option<Appended> {
        let stored = entities_in(self.events.iter().flat_map(|event| &event.tags), &self.tag);
        let decided = entities_in(decided.iter().flat_map(|event| &event.tags), &self.tag);
        let has_other_entity = stored
            .symmetric_difference(&decided)
            .any(|&(prefix, _)| self.compared_prefixes.contains(prefix));
        if self.input != InputMatch::Same || has_other_entity {
            return None;
        }
        Some(self.appended)
    }

    /// Returns the stored positions if the decided events equal the stored ones. Ids and metadata can differ between attempts.
    pub(super) fn confirm_events(
        &self,
        decided: &[NewEvent],
        now_ms: u64,
    ) -> EventResult<Appended> {
        if !self.has_events(decided, is_same_data) {
            return Err(EventError::CommandIdInUse {
                position: self.appended.first,
                differs_only_in_order: self.has_events(decided, is_same_data_in_any_order),
            });
        }
        if self.input == InputMatch::Same {
            return Ok(self.appended);
        }
        self.confirm_due_times(decided, now_ms)
    }

    /// Whether the decided events have the stored types and tags, and data that `is_same` accepts. An erased event matches any data.
    fn has_events(&self, decided: &[NewEvent], is_same: fn(&[u8], &[u8]) -> bool) -> bool {
        let is_stored = |(new, stored): (&NewEvent, &StoredEvent)| {
            has_same_type_and_tags(new, stored)
                && (stored.is_erased || is_same(&new.data, &stored.data))
        };
        decided.len() == self.events.len() && decided.iter().zip(&self.events).all(is_stored)
    }

    /// The error for a call that is no retry of this command.
    pub(super) fn id_in_use(&self) -> EventError {
        EventError::CommandIdInUse {
            position: self.appended.first,
            differs_only_in_order: false,
        }
    }

    /// Compares the due times as an append with an id does. With another input, they must be equal.
    fn confirm_due_times(&self, decided: &[NewEvent], now_ms: u64) -> EventResult<Appended> {
        let position = self.appended.first;
        let mut due_times = DueComparison::Retry;
        for (new, stored) in decided.iter().zip(&self.events) {
            let new_due = new.due_at.map(rounded_up);
            let stored_due = stored.due_at.map(rounded_up);
            if self.input == InputMatch::Other && new_due != stored_due {
                return Err(self.id_in_use());
            }
            let due_time = DueComparison::of(stored_due, new_due, stored.timestamp, now_ms);
            due_times = due_times.max(due_time.ok_or_else(|| self.id_in_use())?);
        }
        match due_times {
            DueComparison::Retry => Ok(self.appended),
            DueComparison::Doubtful => {
                tracing::warn!(
                    tag = %self.tag,
                    position,
                    "a command with another due time counts as a retry, so the stored time stays: another timer, such as the next one of a series, needs an id of its own"
                );
                Ok(Appended {
                    has_other_due_time: true,
                    ..self.appended
                })
            }
        }
    }
}

fn rounded_up(due_at_ms: u64) -> DueTime {
    DueTime::from_second(due_at_ms.div_ceil(1_000))
}

/// Splits tags such as `account:7` into their prefix and id. It leaves out tags without a colon, and the tag of the command.
fn entities_in<'a>(
    tags: impl Iterator<Item = &'a String>,
    command_tag: &str,
) -> BTreeSet<(&'a str, &'a str)> {
    tags.filter(|tag| *tag != command_tag)
        .filter_map(|tag| tag.split_once(':'))
        .collect()
}

fn has_same_type_and_tags(decided: &NewEvent, stored: &StoredEvent) -> bool {
    let tags = BTreeSet::from_iter(&decided.tags);
    let mut stored_tags = BTreeSet::from_iter(&stored.tags);
    // Events that 0.1.4 has stored have the command's own tag first, and also the tags of other commands that a decision
    // had copied. Ignore those.
    if stored.tags.first() == decided.tags.last() {
        stored_tags.retain(|tag| tags.contains(tag) || !tag.starts_with(PREFIX));
    }
    stored.event_type.as_ref() == Some(&decided.event_type) && tags == stored_tags
}

/// Whether the data of two events is equal, as bytes or as JSON.
pub(super) fn is_same_data(decided: &[u8], stored: &[u8]) -> bool {
    if decided == stored {
        return true;
    }
    value_of(decided).is_some_and(|value| Some(value) == value_of(stored))
        && has_same_integers(decided, stored)
}

/// `None` if the data is no JSON, or has the reserved name, with which a [`Value`] would equal that of other data.
fn value_of(data: &[u8]) -> Option<Value> {
    let json = JsonText::from_bytes(data).filter(|json| !json.has_reserved_name())?;
    serde_json::from_str(json.get()).ok()
}

/// Compares the digits of the integers in two texts with an equal [`Value`], which rounds integers beyond 64 bits.
fn has_same_integers(decided: &[u8], stored: &[u8]) -> bool {
    let [decided, stored] = [decided, stored].map(String::from_utf8_lossy);
    is_same_json(decided.trim(), stored.trim(), |left, right| {
        let is_float = |number: &str| number.contains(['.', 'e', 'E']);
        is_float(left) || is_float(right)
    })
}

/// Like [`is_same_data`], but ignores the order of arrays. It only chooses the advice of an error, because that order can
/// be all that tells two commands apart.
fn is_same_data_in_any_order(decided: &[u8], stored: &[u8]) -> bool {
    let sorted = |data: &[u8]| {
        let mut value = value_of(data)?;
        value.sort_all_objects();
        sort_arrays(&mut value);
        Some(value)
    };
    if value_of(decided) == value_of(stored) {
        return is_same_data(decided, stored);
    }
    sorted(decided) == sorted(stored)
}

fn sort_arrays(value: &mut Value) {
    match value {
        Value::Array(items) => {
            items.iter_mut().for_each(sort_arrays);
            items.sort_by_cached_key(Value::to_string);
        }
        Value::Object(fields) => fields.values_mut().for_each(sort_arrays),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Removes the client's own metadata from an event that was read, and remembers the command tag that it names. Any
/// writer can set that metadata, so it counts only for tags that begin with `command:`.
pub(super) fn unmark(event: &mut StoredEvent) {
    let StoredEvent { tags, metadata, .. } = event;
    metadata.retain(|header| {
        let is_named = |tag: &&String| header.name == MARK && header.value == tag.as_str();
        let marked = tags
            .iter()
            .filter(|tag| tag.starts_with(PREFIX))
            .find(is_named);
        if let Some(tag) = marked {
            remember(tag);
        }
        marked.is_none() && header.name != INPUT_HASH
    });
}

/// Removes the tag and the metadata of its command from a typed event, and returns the command's id.
///
/// An erasure removes the metadata that names the tag. So in an erased event, the last tag counts if it has the prefix.
pub(super) fn take_command_id(event: &mut StoredEvent) -> Option<String> {
    let StoredEvent { tags, metadata, .. } = event;
    let is_marked = |tag: &String| {
        let mut marks = metadata.iter().filter(|header| header.name == MARK);
        marks.any(|mark| mark.value == tag) || (event.is_erased && tags.last() == Some(tag))
    };
    let index = tags
        .iter()
        .rposition(|tag| tag.starts_with(PREFIX) && is_marked(tag))?;
    metadata.retain(|header| header.name != MARK && header.name != INPUT_HASH);
    let id = tags.remove(index).split_off(PREFIX.len());
    (!id.is_empty()).then_some(id)
}

/// Adds the tag of a command without an id if the application's own last tag has the prefix. Otherwise that tag would
/// pass for a command's once the event is erased.
pub(super) fn with_clear_last_tag(event: NewEvent) -> NewEvent {
    if event.tags.last().is_some_and(|tag| tag.starts_with(PREFIX)) {
        event.with_tag(PREFIX).with_metadata(MARK, PREFIX)
    } else {
        event
    }
}

/// The event without the tags of other commands. It keeps those by which these items would find it the next time.
pub(super) fn without_copied_tags(mut event: NewEvent, items: &[QueryItem]) -> NewEvent {
    let is_asked_for = |tag: &String| items.iter().any(|item| item.tags.contains(tag));
    event
        .tags
        .retain(|tag| !is_remembered(tag) || is_asked_for(tag));
    event
}

/// Refuses the query of an erasure if an item has the tag of a command beside other tags. Those tags were probably copied
/// from an event, and the erasure would be complete without the events of other commands.
pub(super) fn check_no_copied_tags(query: &Query) -> std::result::Result<(), Invalid> {
    let has_several_tags = |item: &&QueryItem| item.tags.array_windows().any(|[a, b]| a != b);
    let items = query.items().iter().filter(has_several_tags);
    let mut tags = items.flat_map(|item| &item.tags);
    match tags.find(|tag| tag.starts_with(PREFIX)) {
        Some(tag) => Err(Invalid(format!(
            "an item of this erasure has the tag `{tag}` beside other tags, so it would miss the events of other commands: \
             leave that tag out, or select single events with `Erase::positions`"
        ))),
        None => Ok(()),
    }
}

/// The item without the tags of commands, unless it has no others, and so asks for such a command.
pub(super) fn item_without_copied_tags(mut item: QueryItem) -> QueryItem {
    if !item.tags.iter().all(|tag| is_remembered(tag)) {
        item.tags.retain(|tag| !is_remembered(tag));
    }
    item
}

pub(super) fn query_without_copied_tags(query: &Query) -> Query {
    let items = query.items().iter().cloned();
    items.map(item_without_copied_tags).collect()
}

/// Warns once if a read's query seems to contain a copied command tag. The query is not changed, because the read may
/// really mean the events of one command.
pub(super) fn warn_of_copied_tags(query: &Query) {
    static WARNING: Once = Once::new();
    if query_without_copied_tags(query) != *query {
        WARNING.call_once(|| {
            tracing::warn!(
                "a read matches only the events of one command: if you have copied the tags of an event, leave its last one out"
            );
        });
    }
}

fn remember(tag: &str) {
    let mut remembered = REMEMBERED.lock();
    if remembered.newer.len() >= REMEMBERED_TAGS {
        remembered.older = std::mem::take(&mut remembered.newer);
    }
    remembered.newer.insert(tag.to_owned());
}

fn is_remembered(tag: &str) -> bool {
    if !tag.starts_with(PREFIX) {
        return false;
    }
    let remembered = REMEMBERED.lock();
    remembered.newer.contains(tag) || remembered.older.contains(tag)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_beyond_64_bits_are_compared_exactly() {
        let stored = br#"{"wei":[100000000000000000000],"rate":1.5}"#;
        let retry = br#" {"rate": 1.50, "wei": [100000000000000000000]}"#;
        let other = br#"{"wei":[100000000000000000001],"rate":1.5}"#;
        assert!(is_same_data(retry, stored));
        assert!(!is_same_data(other, stored));
        assert!(!is_same_data_in_any_order(other, stored));
    }

    #[test]
    fn an_object_with_the_reserved_name_differs_from_the_json_in_its_string() {
        let reserved = br#"{"a":{"$serde_json::private::RawValue":"1"}}"#;
        assert!(!is_same_data(reserved, br#"{"a":1}"#));
        assert!(!is_same_data_in_any_order(br#"{"a":1}"#, reserved));
        assert!(is_same_data(reserved, reserved));
    }
}
