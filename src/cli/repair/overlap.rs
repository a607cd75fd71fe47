//! Recognises the same records in two objects (*pure*).
//!
//! Merges, erasures, repairs and unused uploads leave several copies of a record, and no copy has a sequence number.
//! A repair that counted each copy would move all later records. So it compares sequences of records by their [`Digest`]s.
//!
//! Two things make that more than a test for equality. One copy of a record may be erased, so a digest also has the hash
//! that the record would have after an erasure. And a damaged record or a placeholder has no digest, so it matches anything.

use std::collections::HashSet;
use std::ops::Range;

use crate::storage::format::erasures::erased::{Form, is_accepted_loss};
use crate::storage::format::placeholder::is_placeholder;
use crate::storage::format::record::{StampedRecord, content_hash};
use crate::storage::format::subscription::parked_answer::without_answer;
use crate::storage::format::{index::Ref, manifest::Manifest, salvage::Slot};
use crate::types::erasure::ERASED;
use crate::types::record::SequencedRecord;

/// The times of a record and hashes of its content, which are all that a comparison needs.
#[derive(Clone, Copy, Debug)]
pub(super) struct Digest {
    pub(super) arrival_ms: u64,
    pub(super) timestamp: u64,
    /// The hash of the headers and the body.
    pub(super) content: u64,
    /// The hash that they have after an erasure.
    pub(super) content_if_erased: u64,
}

impl Digest {
    /// Returns `None` for a record that is damaged or a placeholder, and may therefore have been any record.
    pub(super) fn of(stream: &Manifest, slot: &Slot) -> Option<Self> {
        let (arrival_ms, record) = slot.as_ref()?;
        let is_lost = is_placeholder(stream, record) || is_accepted_loss(&record.headers);
        (!is_lost).then(|| Self::of_record(stream, *arrival_ms, record))
    }

    /// Takes a record as it is, even if it looks like a placeholder.
    pub(super) fn of_record(stream: &Manifest, arrival_ms: u64, record: &StampedRecord) -> Self {
        let form = Form::of(stream);
        let mut record = record.clone().at(0);
        if form == Form::Copies {
            record = without_answer(&record).unwrap_or(record);
        }
        let hash = |record: &SequencedRecord| content_hash(&record.headers, &record.body);
        let content = hash(&record);
        Self {
            arrival_ms,
            timestamp: record.timestamp,
            content,
            content_if_erased: form.erase(&record).as_ref().map_or(content, hash),
        }
    }

    /// Whether both are the same record, of which one copy may be erased.
    fn is_same_record(&self, other: &Self) -> bool {
        self.timestamp == other.timestamp
            && (self.content == other.content
                || self.content == other.content_if_erased
                || self.content_if_erased == other.content)
    }
}

/// Pairs the records of two sequences that begin at the same position, and leaves out the pairs with an unknown record.
fn known_pairs<'a>(
    own: &'a [Option<Digest>],
    other: &'a [Option<Digest>],
) -> impl Iterator<Item = (Digest, Digest)> + 'a {
    own.iter().zip(other).filter_map(|(a, b)| a.zip(*b))
}

/// Whether two sequences that begin at the same position agree wherever both records are known.
pub(super) fn is_compatible(own: &[Option<Digest>], other: &[Option<Digest>]) -> bool {
    known_pairs(own, other).all(|(a, b)| a.is_same_record(&b))
}

/// The indexes of the `own` records that the `other` sequence has, too, although the positions of neither are known.
///
/// Both are parts of one stream, so one contains the other or begins with its end. This tries each such alignment, and
/// takes the longest in which all known records agree: `[c, d, e]` overlaps `[a, b, c, d]` at its indexes `0..2`.
pub(super) fn overlap(own: &[Option<Digest>], other: &[Option<Digest>]) -> Range<usize> {
    let first_known = |records: &[Option<Digest>]| records.iter().position(Option::is_some);
    let (Some(own_known), Some(other_known)) = (first_known(own), first_known(other)) else {
        return 0..0;
    };
    let own_begins_later = (0..other.len()).map(|other_start| (0, other_start));
    let own_begins_earlier = (1..own.len()).map(|own_start| (own_start, 0));
    let mut longest = 0..0;
    for (own_start, other_start) in own_begins_later.chain(own_begins_earlier) {
        let length = (own.len() - own_start).min(other.len() - other_start);
        // Skip the leading unknown records at once. A long gap would otherwise be scanned for each alignment.
        let unknown = own_known
            .saturating_sub(own_start)
            .max(other_known.saturating_sub(other_start));
        let mut pairs = known_pairs(
            own.get(own_start + unknown..).unwrap_or_default(),
            other.get(other_start + unknown..).unwrap_or_default(),
        )
        .peekable();
        if length > longest.len()
            && pairs.peek().is_some()
            && pairs.all(|(a, b)| a.arrival_ms == b.arrival_ms && a.is_same_record(&b))
        {
            longest = own_start..own_start + length;
        }
    }
    longest
}

/// Whether one of the `own` records is an erased copy of a record that still has its content in the `other` sequence.
pub(super) fn has_more_erased(own: &[Option<Digest>], other: &[Option<Digest>]) -> bool {
    let contents: HashSet<_> = other
        .iter()
        .flatten()
        .map(|record| (record.timestamp, record.content))
        .collect();
    let erasable: HashSet<_> = other
        .iter()
        .flatten()
        .map(|record| (record.timestamp, record.content_if_erased))
        .collect();
    let mut own = own
        .iter()
        .flatten()
        .map(|record| (record.timestamp, record.content));
    own.any(|record| erasable.contains(&record) && !contents.contains(&record))
}

/// Whether some `records` have arrived during a `span`, and have no later timestamp than its last record.
pub(super) fn has_times_within(records: &Ref, span: &Ref) -> bool {
    records.first_arrival_ms >= span.first_arrival_ms
        && records.last_arrival_ms <= span.last_arrival_ms
        && records.last_timestamp <= span.last_timestamp
}

/// Whether the content of a record was erased. In an encrypted stream, an erased record looks like a placeholder, and in
/// doubt it must stay erased.
pub(super) fn is_erased(stream: &Manifest, record: &StampedRecord) -> bool {
    stream.cipher.is_some() && is_placeholder(stream, record)
        || record.headers.iter().any(|header| header.name == ERASED)
}

/// The parts of `all` that lie in none of the `taken` ranges.
pub(super) fn uncovered(all: Range<u64>, mut taken: Vec<Range<u64>>) -> Vec<Range<u64>> {
    taken.sort_by_key(|range| range.start);
    let mut free = Vec::new();
    let mut at = all.start;
    for range in taken {
        free.push(at..range.start.min(all.end));
        at = at.max(range.end);
    }
    free.push(at..all.end);
    free.retain(|range| !range.is_empty());
    free
}

/// The positions that lie in both ranges. The result is empty if there are none.
pub(super) fn intersection(a: &Range<u64>, b: &Range<u64>) -> Range<u64> {
    a.start.max(b.start)..a.end.min(b.end)
}

/// The items from this index on.
pub(super) fn skip<T>(items: &[T], count: u64) -> &[T] {
    let rest = usize::try_from(count).ok().and_then(|at| items.get(at..));
    rest.unwrap_or_default()
}
