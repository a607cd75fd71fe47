//! Finds the subscriptions that will get the records of an import.

use crate::storage::format::subscription::{Delivery, Subscription};
use crate::tools::transfer::input::Entry;
use crate::types::feed::EventKind;
use crate::types::query::{Query, Source};
use crate::types::{name::StreamName, record::Header};

pub(super) struct Subscriber {
    pub(super) doc: Subscription,
    query: Query,
}

impl Subscriber {
    pub(super) fn new(doc: Subscription) -> Self {
        let query = doc.settings.to_query();
        Self { doc, query }
    }

    /// Counts the records that it will get, or for which it will wake its receiver.
    pub(super) fn count(&self, stream: &StreamName, entries: &[Entry]) -> u64 {
        if !self.follows(stream.as_str()) {
            return 0;
        }
        let is_selected = |entry: &&Entry| {
            let Some(mut terms) = Header::terms(&entry.record.headers, Source::Stream) else {
                return false;
            };
            terms.stream = Some(stream.as_str().as_bytes());
            self.query.matches(&terms)
        };
        entries.iter().filter(is_selected).count() as u64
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
