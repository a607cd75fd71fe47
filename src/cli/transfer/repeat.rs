//! Decides whether a line of an import is a duplicate of the record that is stored at its sequence number.
//!
//! This lets an import run again and skip what it has stored. The comparison ignores only what an export or import
//! changes itself, such as the order of an event's headers. A looser one would silently drop lines. For example, a
//! file of the next day may differ only in its timestamps, so a different timestamp needs an explanation.

use bytes::Bytes;

use crate::cli::transfer::input::{Entry, Kind, ORIGINAL_TIMESTAMP};
use crate::cli::transfer::line;
use crate::cli::transfer::stored::StoredRecord;
use crate::cli::transfer::timeline::{CHANGE_MS_MAX, FUTURE_MS_MIN};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::placeholder::{empty_trim, placeholder};
use crate::types::config::TimestampingMode;
use crate::types::record::{Header, SequencedRecord};
use crate::types::{erasure::ERASED, event::StoredEvent, query::RecordLayout};

/// The largest change of a timestamp that releases up to 0.3.0 stored without a header. The present moves on between the check of a line and its
/// append, so this is more than the check allows.
const UNNOTED_CHANGE_MS_MAX: u64 = CHANGE_MS_MAX + CHANGE_MS_MAX / 4;

/// Decides whether an earlier import can have given lines the timestamps that their stream has.
pub(super) struct Dating<'a> {
    pub(super) stream: &'a Manifest,
    /// The lines of the stream, from which `--adjust-times` takes its timestamps.
    pub(super) lines: &'a [Entry],
    pub(super) adjusts_times: bool,
    pub(super) now_ms: u64,
}

impl Dating<'_> {
    /// Whether an import of the line can have stored a record with this timestamp.
    pub(super) fn explains(&self, entry: &Entry, stored: &StoredRecord) -> bool {
        let record = &stored.record;
        let original = added_original(entry, record);
        let Some(given) = entry.record.timestamp else {
            // A line without a timestamp is dated to its import.
            return original.is_none() && self.is_since_creation(record.timestamp);
        };
        if let Some(original) = original {
            return original.value == given.to_string();
        }
        // A filler has the timestamp of the next event, and not that of the command.
        if given == record.timestamp || entry.kind == Kind::Filler {
            return true;
        }
        let would_have_header =
            entry.original_timestamp().is_some() && !is_erased(self.stream, record);
        if would_have_header && given.abs_diff(record.timestamp) > UNNOTED_CHANGE_MS_MAX {
            return false;
        }
        if given < record.timestamp {
            let uses_arrival = self.stream.config.timestamping.mode == TimestampingMode::Arrival;
            return stored
                .previous_ms
                .is_none_or(|previous| previous == record.timestamp)
                || uses_arrival && self.is_dated_to_arrival(stored);
        }
        self.is_dated_to_arrival(stored)
            || self.adjusts_times && !would_have_header && self.may_be_adjusted(given, stored)
    }

    /// Whether the line can have been a record that is gone, and had no later timestamp than `until_ms`. That is 0 in
    /// a stream that began after the line.
    pub(super) fn explains_gone(&self, entry: &Entry, until_ms: u64) -> bool {
        let Some(given) = entry.record.timestamp.filter(|given| *given > until_ms) else {
            return true;
        };
        let may_be_lowered = given - until_ms <= CHANGE_MS_MAX && self.is_since_creation(until_ms);
        until_ms == 0 || may_be_lowered || self.adjusts_times && given > self.now_ms
    }

    fn is_since_creation(&self, timestamp: u64) -> bool {
        timestamp.saturating_add(FUTURE_MS_MIN) >= self.stream.created_at_ms
    }

    fn is_dated_to_arrival(&self, stored: &StoredRecord) -> bool {
        let timestamp = stored.record.timestamp;
        // No arrival time is before the creation, which may have gone by another clock.
        let arrival_ms = timestamp.max(self.stream.created_at_ms);
        stored.arrival_ms == Some(arrival_ms) && self.is_since_creation(timestamp)
    }

    /// Whether the line lay in the future, and got the timestamp of a neighbour or of the start of its import.
    fn may_be_adjusted(&self, given: u64, stored: &StoredRecord) -> bool {
        let timestamp = stored.record.timestamp;
        let Some(arrival_ms) = stored.arrival_ms else {
            return false;
        };
        let has_timestamp = |line: &Entry| line.record.timestamp == Some(timestamp);
        given > arrival_ms
            && (stored.previous_ms == Some(timestamp)
                || arrival_ms.saturating_sub(timestamp) <= CHANGE_MS_MAX
                    && self.is_since_creation(timestamp)
                || self.lines.iter().any(has_timestamp))
    }
}

/// The header in which an import has kept the timestamp of the line that it stored as this record.
fn added_original<'a>(entry: &Entry, stored: &'a SequencedRecord) -> Option<&'a Header> {
    let last = stored.headers.last()?;
    let has_own = |header: &Header| header.name == ORIGINAL_TIMESTAMP;
    let can_be_added = entry.kind != Kind::Message && !entry.record.headers.iter().any(has_own);
    (last.name == ORIGINAL_TIMESTAMP && can_be_added).then_some(last)
}

/// Whether the records are the same, apart from their timestamps.
pub(super) fn is_same(entry: &Entry, stored: &SequencedRecord) -> bool {
    let given = &entry.record;
    let headers = match stored.headers.split_last() {
        Some((_, others)) if added_original(entry, stored).is_some() => others,
        _ => &stored.headers,
    };
    if given.headers == headers && given.body == stored.body {
        return true;
    }
    let is_command = Header::terms(headers, RecordLayout::Stream).is_none();
    match entry.kind {
        // An export cancels a trim that is not in effect, as after an untrim.
        Kind::Record if (given.headers.clone(), given.body.clone()) == empty_trim() => {
            given.headers == headers
        }
        Kind::Record | Kind::Message => false,
        Kind::Filler => is_command,
        // Compare in the exported form, which preserves neither the order of headers nor line breaks in the data.
        Kind::Event => {
            !is_command
                && event_line(&given.headers, &given.body) == event_line(headers, &stored.body)
        }
    }
}

fn event_line(headers: &[Header], body: &Bytes) -> Vec<u8> {
    let record = SequencedRecord {
        headers: headers.to_vec(),
        body: body.clone(),
        ..SequencedRecord::default()
    };
    let mut text = Vec::new();
    line::write_event(
        &mut text,
        &StoredEvent::new(record, RecordLayout::Stream),
        0,
    );
    text
}

/// Whether a stored record of this stream is what an erasure leaves.
pub(super) fn is_erased(stream: &Manifest, record: &SequencedRecord) -> bool {
    if stream.cipher.is_some() {
        let (headers, body) = empty_trim();
        return record.headers == headers && record.body == body;
    }
    has_erased_mark(&record.headers, &record.body)
}

/// Whether a line is what a repair puts in place of a lost record of this stream.
pub(super) fn is_placeholder(stream: &Manifest, entry: &Entry) -> bool {
    let expected = placeholder(stream, 0);
    entry.record.headers == expected.headers && entry.record.body == expected.body
}

pub(super) fn has_erased_mark(headers: &[Header], body: &[u8]) -> bool {
    body.is_empty() && headers.iter().any(|header| header.name == ERASED)
}
