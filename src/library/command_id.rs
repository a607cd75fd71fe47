//! Recognises repeated commands, and keeps their tags out of other commands.
//!
//! Programs copy the tags of an event into new events and queries, and may have tags that begin with `command:` themselves. So an
//! event names the tag of its command in its metadata. Reads remove that mark, and remember the tag. The other clients do the same.

use std::collections::{BTreeSet, HashSet};
use std::sync::{LazyLock, Once};
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;
use serde_json::Value;

use crate::library::{CommandInput, Stream};
use crate::service::{Error, Result};
use crate::types::event::{Appended, EventRead, NewEvent, StoredEvent};
use crate::types::limits::BATCH_RECORDS_MAX;
use crate::types::query::{Query, QueryItem};

const PREFIX: &str = "command:";
const MARK: &str = "client-tag";
const INPUT_HASH: &str = "client-input-hash";
/// A process remembers at least this many tags, and at most twice as many.
const REMEMBERED_TAGS: usize = 10_000;

/// All stores share these, because a program can copy tags from one to another.
static REMEMBERED: LazyLock<Mutex<Remembered>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Remembered {
    newer: HashSet<String>,
    older: HashSet<String>,
}

/// The id of a command, which its events have as a tag. The id of an event would not do, because a repeat may be refused.
pub(super) struct CommandId {
    tag: String,
    input_hash: Option<String>,
}

/// A command that has stored events under an id.
pub(super) struct Earlier {
    events: Vec<StoredEvent>,
    /// The result of a repeat.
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

    /// Whether the earlier command is known to have had the same name and input. An erased event has lost its hash.
    pub(super) fn has_input_of(&self, earlier: &Earlier) -> bool {
        let Some(hash) = &self.input_hash else {
            return false;
        };
        let has_hash = |event: &StoredEvent| {
            let mut metadata = event.metadata.iter();
            metadata.any(|header| header.name == INPUT_HASH && header.value == hash)
        };
        let events = &earlier.events;
        events.iter().any(has_hash)
            && events
                .iter()
                .all(|event| event.is_erased || has_hash(event))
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

    /// The first append with the tag. A later one can have it too, if an earlier release has copied the tags of an event.
    pub(super) async fn find(&self, stream: &Stream, max_age: Duration) -> Result<Option<Earlier>> {
        let read = EventRead::from(self.item()).with_max_age(max_age);
        let service = stream.leat.open_service()?.events();
        let mut reader = service.read(&stream.target, read).boxed().await?;
        let mut tagged = Vec::new();
        let last_page = loop {
            let mut page = reader.next_page(BATCH_RECORDS_MAX).boxed().await?;
            tagged.append(&mut page.events);
            if !page.has_more {
                break page;
            }
        };
        // The placeholder of a lost event matches every query.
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
            is_repeat: true,
            has_other_due_time: false,
            history: last_page.history,
            retention_secs: last_page.retention_secs,
        };
        Ok(Some(Earlier { events, appended }))
    }
}

impl Earlier {
    /// Whether the types, tags and data are equal. Ids and metadata can differ between attempts.
    pub(super) fn has_stored(&self, decided: &[NewEvent]) -> bool {
        let is_same = |(decided, stored)| is_same_event(decided, stored);
        decided.len() == self.events.len() && decided.iter().zip(&self.events).all(is_same)
    }
}

fn is_same_event(decided: &NewEvent, stored: &StoredEvent) -> bool {
    let tags = BTreeSet::from_iter(&decided.tags);
    let mut stored_tags = BTreeSet::from_iter(&stored.tags);
    // Release 0.1.4 has put the tag first, and has stored the tags of other commands that a decision had copied.
    if stored.tags.first() == decided.tags.last() {
        stored_tags.retain(|tag| tags.contains(tag) || !tag.starts_with(PREFIX));
    }
    let json = |data: &[u8]| serde_json::from_slice::<Value>(data).ok();
    let has_same_data = stored.is_erased
        || decided.data == stored.data
        || json(&decided.data).is_some_and(|value| Some(value) == json(&stored.data));
    stored.event_type.as_ref() == Some(&decided.event_type) && tags == stored_tags && has_same_data
}

/// Takes the mark out of an event that was read. Any writer can set it, so it counts only for tags of commands.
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

/// The event without the tags of other commands. It keeps those by which these items would find it the next time.
pub(super) fn without_copied_tags(mut event: NewEvent, items: &[QueryItem]) -> NewEvent {
    let is_asked_for = |tag: &String| items.iter().any(|item| item.tags.contains(tag));
    event
        .tags
        .retain(|tag| !is_remembered(tag) || is_asked_for(tag));
    event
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

/// A read can mean the events of one command on one entity, so its query stays as it is.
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
