//! Decides whether an event of a request repeats a stored one (*pure*).
//!
//! If the id of an append exists already, the request is either an idempotent retry (a *repeat*) or a mistaken reuse of
//! the id. Too strict a comparison would refuse honest retries, and too lax a one would acknowledge events that were
//! never stored.
//!
//! Metadata does not count, because a client that builds its request again may put another time or trace id there. Due times
//! may differ as far as [`DueComparison`] allows.
//!
//! The data of an erased event cannot be compared. An append with `skip_stored` skips such an event, as its caller has
//! asked. Any other append that brings data for it is declined, because that data may be new.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::types::due::{DueComparison, DueTime};
use crate::types::event::{StoredEvent, is_erased};
use crate::types::query::{ID, RecordLayout};
use crate::types::record::{Header, Record, SequencedRecord};
use crate::types::same_json::is_same_json;
use crate::types::text::as_json;

/// The id of the event with these headers.
pub(super) fn id_of(headers: &[Header]) -> Option<&Bytes> {
    let id = headers.iter().find(|header| header.name == ID)?;
    Some(&id.value)
}

/// Compares an event of a request with a stored event. Returns `None` unless both have the same id, type, set of tags and data,
/// and due times that a retry explains. The data of an erased event cannot be compared.
pub(super) fn compare_events(
    sent: &Record,
    stored: SequencedRecord,
    now_ms: u64,
) -> Option<DueComparison> {
    let sent = SequencedRecord {
        headers: sent.headers.clone(),
        body: sent.body.clone(),
        ..stored
    };
    let sent = StoredEvent::new(sent, RecordLayout::Stream);
    let stored = StoredEvent::new(stored, RecordLayout::Stream);
    let is_same = sent.id == stored.id
        && sent.event_type == stored.event_type
        && BTreeSet::from_iter(&sent.tags) == BTreeSet::from_iter(&stored.tags)
        && (stored.is_erased || is_same_data(&sent.data, &stored.data));
    let due_of = |event: &StoredEvent| event.due_at.map(|ms| DueTime::from_second(ms / 1_000));
    DueComparison::of(due_of(&stored), due_of(&sent), stored.timestamp, now_ms).filter(|_| is_same)
}

/// Whether an event has data that cannot be compared, because the stored event is erased.
pub(super) fn has_data_for_erased(sent: &Record, stored: &SequencedRecord) -> bool {
    !sent.body.is_empty() && is_erased(stored)
}

fn is_same_data(sent: &[u8], stored: &[u8]) -> bool {
    if sent == stored {
        return true;
    }
    match (as_json(sent), as_json(stored)) {
        // Numbers must be written alike, because a conversion could round different ones to the same value.
        (Some(sent), Some(stored)) => is_same_json(sent.get(), stored.get(), str::eq),
        _ => false,
    }
}
