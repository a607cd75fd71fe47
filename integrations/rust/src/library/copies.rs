//! Makes the copy of an event in a feed look like its original.
//!
//! A feed stores a copy with the time at which it was collected, which can be years after an imported event. The
//! original's time and position are in the metadata. See "Feeds" in `docs/design/clients.md`.

use std::str::FromStr;

use crate::types::event::{NewEvent, StoredEvent};
use crate::types::feed::EventKind;

const KIND: &str = "leat-type";
const SEQ_NUM: &str = "leat-seq-num";
const TIMESTAMP: &str = "leat-timestamp";
/// The metadata that a feed adds to each copy.
const FEED_METADATA: [&str; 4] = [KIND, "leat-incarnation", SEQ_NUM, TIMESTAMP];

/// Explains a reference, in warnings and errors.
pub(super) const ONLY_REFERENCE: &str = "the feed has only a reference, without data, because the event is too large or \
    encrypted, or the feed has no bodies: read it from its own stream with `for_stream`";

impl StoredEvent {
    /// In a feed, the position of the event in its own [`stream`](Self::stream).
    #[must_use]
    pub fn stream_position(&self) -> Option<u64> {
        match feed_value(self, KIND)? {
            EventKind::Record | EventKind::Reference => feed_value(self, SEQ_NUM),
            _ => None,
        }
    }
}

/// Parses a value that a feed has added. A writer of plain records can use the same names, but the feed's come first.
fn feed_value<T: FromStr>(event: &StoredEvent, name: &str) -> Option<T> {
    event.stream.as_ref()?;
    let header = event.metadata.iter().find(|header| header.name == name)?;
    str::from_utf8(&header.value).ok()?.parse().ok()
}

/// Gives an event of a feed the time that it has in its own stream.
pub(super) fn restore_timestamp(event: &mut StoredEvent) {
    if let Some(timestamp) = feed_value(event, TIMESTAMP) {
        event.timestamp = timestamp;
    }
}

/// The time of an event, and in a feed the place of its original. The events of one append all have the same time.
pub(super) fn origin(event: &StoredEvent) -> (u64, Option<&str>, Option<u64>) {
    let stream = event.stream.as_deref();
    (event.timestamp, stream, event.stream_position())
}

/// Lets a new event take over the metadata of a copy. Leat would refuse the feed's own names.
pub(super) fn drop_feed_metadata(event: &mut NewEvent) {
    let metadata = &mut event.metadata;
    metadata.retain(|header| !FEED_METADATA.iter().any(|name| header.name == name));
}

/// Whether the data of this event is only in its own stream.
pub(super) fn is_reference(event: &StoredEvent) -> bool {
    !event.is_erased && feed_value(event, KIND) == Some(EventKind::Reference)
}
