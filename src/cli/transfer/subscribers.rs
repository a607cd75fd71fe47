//! Finds the subscriptions that will get the records of an import.
//!
//! Imported history is delivered like new records, which can trigger side effects in receivers. The summary therefore
//! says how many records each subscription selects, and which timers none awaits. This is only a forecast from the
//! subscriptions' filters, and has no effect on delivery.
//!
//! The selection rules here duplicate those of `reader.rs` and `scan.rs` in `service/subscriptions`. Change them together,
//! or the summary misleads the operator about what the receivers get.

use crate::cli::transfer::input::Entry;
use crate::storage::format::subscription::{Delivery, Subscription};
use crate::storage::header_fields::feed_role::parked_name;
use crate::types::feed::EventKind;
use crate::types::query::{Query, RecordLayout};
use crate::types::{due::DueTime, name::StreamName, record::Header};

pub(super) struct Subscriber {
    pub(super) doc: Subscription,
    query: Query,
}

impl Subscriber {
    pub(super) fn new(doc: Subscription) -> Self {
        let query = doc.settings.to_query();
        Self { doc, query }
    }

    /// Counts the entries that this subscription will deliver, or for which it will wake its receiver.
    pub(super) fn count(&self, stream: &StreamName, entries: &[Entry]) -> u64 {
        let selected = entries.iter().filter(|entry| self.selects(stream, entry));
        selected.count() as u64
    }

    fn selects(&self, stream: &StreamName, entry: &Entry) -> bool {
        if !self.follows(stream.as_str()) {
            return false;
        }
        let Some(mut terms) = Header::terms(&entry.record.headers, RecordLayout::Stream) else {
            return false;
        };
        terms.stream = Some(stream.as_str().as_bytes());
        self.query.matches(&terms)
    }

    fn follows(&self, stream: &str) -> bool {
        let settings = &self.doc.settings;
        if let Some(followed) = &settings.stream {
            return followed == stream;
        }
        if settings.delivery() != Delivery::Events {
            return settings.matches(stream) || settings.streams.iter().any(|name| name == stream);
        }
        let is_for_records = |kind: &String| kind == EventKind::Record.as_str();
        let takes_records = settings.types.is_empty() || settings.types.iter().any(is_for_records);
        takes_records && stream.starts_with(&settings.prefix)
    }
}

/// Whether an entry is a timer that none of these subscriptions will send at its due time.
pub(super) fn is_unawaited_timer(
    subscribers: &[Subscriber],
    stream: &StreamName,
    entry: &Entry,
) -> bool {
    let terms = Header::terms(&entry.record.headers, RecordLayout::Stream);
    let is_timer = terms.is_some_and(|terms| DueTime::in_tags(&terms.tags).is_some());
    let awaits = |subscriber: &Subscriber| {
        subscriber.doc.settings.has_timers && subscriber.selects(stream, entry)
    };
    // The copy of a parked (dead-lettered) timer keeps its due time, but is not meant to fire. Reporting it would be a
    // false alarm.
    is_timer && *stream != parked_name() && !subscribers.iter().any(awaits)
}
