//! Decides whether an event of a request repeats a stored one (*pure*).
//!
//! If the id of an append exists already, the request is either an idempotent retry (a *repeat*) or a mistaken reuse of
//! the id. Too strict a comparison would refuse honest retries, and too lax a one would acknowledge events that were
//! never stored.
//!
//! Metadata does not count, because a client that builds its request again may put another time or trace id there. Due times
//! do not count either, and [`DueComparison`] says which differences get a warning.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::value::RawValue;

use crate::types::due::{DueComparison, DueTime};
use crate::types::event::StoredEvent;
use crate::types::query::Source;
use crate::types::record::{Record, SequencedRecord};
use crate::types::text::as_json;

/// Compares an event of a request with a stored event. Returns `None` unless both have the same id, type, set of tags and data,
/// and otherwise how their due times relate. The data of an erased event cannot be compared.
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
    let sent = StoredEvent::new(sent, Source::Stream);
    let stored = StoredEvent::new(stored, Source::Stream);
    let is_same = sent.id == stored.id
        && sent.event_type == stored.event_type
        && BTreeSet::from_iter(&sent.tags) == BTreeSet::from_iter(&stored.tags)
        && (stored.is_erased || is_same_data(&sent.data, &stored.data));
    let due_of = |event: &StoredEvent| event.due_at.map(|ms| DueTime::from_second(ms / 1_000));
    is_same.then(|| DueComparison::of(due_of(&stored), due_of(&sent), stored.timestamp, now_ms))
}

fn is_same_data(sent: &[u8], stored: &[u8]) -> bool {
    if sent == stored {
        return true;
    }
    match (as_json(sent), as_json(stored)) {
        (Some(sent), Some(stored)) => is_same_json(sent.get(), stored.get()),
        _ => false,
    }
}

/// Ignores white space, the order of fields and the escaping of text. Numbers must be written alike, because a conversion could
/// round different ones to the same value. `as_json` limits the depth of the recursion.
fn is_same_json(left: &str, right: &str) -> bool {
    if left == right {
        return true;
    }
    let is_same = |(left, right): (&&RawValue, &&RawValue)| is_same_json(left.get(), right.get());
    if let Some([left, right]) = parse_both::<BTreeMap<String, &RawValue>>(left, right) {
        return left.keys().eq(right.keys()) && left.values().zip(right.values()).all(is_same);
    }
    if let Some([left, right]) = parse_both::<Vec<&RawValue>>(left, right) {
        return left.len() == right.len() && left.iter().zip(&right).all(is_same);
    }
    parse_both::<String>(left, right).is_some_and(|[left, right]| left == right)
}

fn parse_both<'a, T: serde::Deserialize<'a>>(left: &'a str, right: &'a str) -> Option<[T; 2]> {
    Some([
        serde_json::from_str(left).ok()?,
        serde_json::from_str(right).ok()?,
    ])
}
