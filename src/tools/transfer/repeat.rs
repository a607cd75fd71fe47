//! Decides whether a line of an import is a duplicate of the record that is stored at its sequence number.
//!
//! This lets an import run again and skip what it has stored. The comparison ignores only what an export or import
//! changes itself, such as timestamps and the order of an event's headers. A looser one would silently drop lines.

use bytes::Bytes;

use crate::storage::format::manifest::Manifest;
use crate::storage::format::placeholder::{empty_trim, placeholder};
use crate::tools::transfer::input::{Entry, Kind, ORIGINAL_TIMESTAMP};
use crate::tools::transfer::line;
use crate::types::record::{Header, SequencedRecord};
use crate::types::{erasure::ERASED, event::StoredEvent, query::Source};

/// Whether the records are the same, apart from their timestamps.
pub(super) fn is_same(entry: &Entry, stored: &SequencedRecord) -> bool {
    let given = &entry.record;
    let headers = match stored.headers.split_last() {
        Some((last, others))
            if last.name == ORIGINAL_TIMESTAMP && entry.takes_original_timestamp() =>
        {
            others
        }
        _ => &stored.headers,
    };
    if given.headers == headers && given.body == stored.body {
        return true;
    }
    let is_command = Header::terms(headers, Source::Stream).is_none();
    match entry.kind {
        Kind::Record | Kind::Message => false,
        Kind::Filler => is_command,
        // Compare in the exported form, which preserves neither the order of headers nor line breaks in the data.
        Kind::Event => {
            !is_command
                && event_line(&given.headers, &given.body) == event_line(headers, &stored.body)
        }
    }
}

/// Whether the line has a timestamp that the stored record has kept nowhere.
pub(super) fn has_other_time(entry: &Entry, stored: &SequencedRecord) -> bool {
    let Some(given) = entry.record.timestamp else {
        return false;
    };
    let keeps_it =
        |header: &Header| header.name == ORIGINAL_TIMESTAMP && header.value == given.to_string();
    entry.kind != Kind::Filler && given != stored.timestamp && !stored.headers.iter().any(keeps_it)
}

fn event_line(headers: &[Header], body: &Bytes) -> Vec<u8> {
    let record = SequencedRecord {
        headers: headers.to_vec(),
        body: body.clone(),
        ..SequencedRecord::default()
    };
    let mut text = Vec::new();
    line::write_event(&mut text, &StoredEvent::new(record, Source::Stream), 0);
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
