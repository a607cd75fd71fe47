//! Recognises the same records in two objects (*pure*).
//!
//! Merges, erasures, repairs and unused uploads leave several copies of a record, and no copy has a sequence number.
//! A repair that counted each copy would move all later records. So it compares runs of records by their [`Digest`]s.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use crate::storage::format::erased::{Form, is_accepted_loss};
use crate::storage::format::parked_answer::without_answer;
use crate::storage::format::placeholder::is_placeholder;
use crate::storage::format::{
    index::Ref, manifest::Manifest, record::StampedRecord, salvage::Slot,
};
use crate::types::erasure::ERASED;
use crate::types::record::SequencedRecord;

/// What a comparison needs of a record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Digest {
    pub(super) arrival_ms: u64,
    pub(super) timestamp: u64,
    pub(super) content: u64,
    /// The hash of the content after an erasure.
    erased: u64,
}

impl Digest {
    /// Returns `None` for a record that is damaged or a placeholder, and may therefore have been any record.
    pub(super) fn of(stream: &Manifest, slot: &Slot) -> Option<Self> {
        let (arrival_ms, record) = slot.as_ref()?;
        if is_placeholder(stream, record) || is_accepted_loss(&record.headers) {
            return None;
        }
        let form = Form::of(stream);
        let mut record = record.clone().at(0);
        if form == Form::Copies {
            record = without_answer(&record).unwrap_or(record);
        }
        let content = hash(&record);
        Some(Self {
            arrival_ms: *arrival_ms,
            timestamp: record.timestamp,
            content,
            erased: form.erase(&record).as_ref().map_or(content, hash),
        })
    }

    /// Whether both are the same record, of which one copy may be erased.
    fn is_like(&self, other: &Self) -> bool {
        self.timestamp == other.timestamp
            && (self.content == other.content
                || self.content == other.erased
                || self.erased == other.content)
    }
}

fn hash(record: &SequencedRecord) -> u64 {
    let mut hasher = DefaultHasher::new();
    for header in &record.headers {
        header.name.hash(&mut hasher);
        header.value.hash(&mut hasher);
    }
    record.body.hash(&mut hasher);
    hasher.finish()
}

/// The pairs in which both records are known, if the runs begin at the same position.
fn pairs<'a>(
    own: &'a [Option<Digest>],
    other: &'a [Option<Digest>],
) -> impl Iterator<Item = (Digest, Digest)> + 'a {
    own.iter().zip(other).filter_map(|(a, b)| a.zip(*b))
}

/// Whether two runs that begin at the same position have no different records.
pub(super) fn is_compatible(own: &[Option<Digest>], other: &[Option<Digest>]) -> bool {
    pairs(own, other).all(|(a, b)| a.is_like(&b))
}

/// The indexes of the `own` records that the `other` run has, too. Both are parts of one stream, so either contains the
/// other, or begins with its end.
pub(super) fn shared(own: &[Option<Digest>], other: &[Option<Digest>]) -> Range<usize> {
    let first_known = |run: &[Option<Digest>]| run.iter().position(Option::is_some);
    let (Some(own_known), Some(other_known)) = (first_known(own), first_known(other)) else {
        return 0..0;
    };
    let starts = (0..other.len())
        .map(|at| (0, at))
        .chain((1..own.len()).map(|at| (at, 0)));
    let mut longest = 0..0;
    for (own_at, other_at) in starts {
        let length = (own.len() - own_at).min(other.len() - other_at);
        let unknown = own_known
            .saturating_sub(own_at)
            .max(other_known.saturating_sub(other_at));
        let mut pairs = pairs(
            own.get(own_at + unknown..).unwrap_or_default(),
            other.get(other_at + unknown..).unwrap_or_default(),
        )
        .peekable();
        if length > longest.len()
            && pairs.peek().is_some()
            && pairs.all(|(a, b)| a.arrival_ms == b.arrival_ms && a.is_like(&b))
        {
            longest = own_at..own_at + length;
        }
    }
    longest
}

/// Whether one of the `own` records is erased, although the `other` run, which has the same records, has its content.
pub(super) fn has_more_erased(own: &[Option<Digest>], other: &[Option<Digest>]) -> bool {
    let contents: HashSet<_> = other
        .iter()
        .flatten()
        .map(|record| (record.timestamp, record.content))
        .collect();
    let erasable: HashSet<_> = other
        .iter()
        .flatten()
        .map(|record| (record.timestamp, record.erased))
        .collect();
    let mut own = own
        .iter()
        .flatten()
        .map(|record| (record.timestamp, record.content));
    own.any(|record| erasable.contains(&record) && !contents.contains(&record))
}

/// Whether the times of some records lie within those of a span.
pub(super) fn is_within(records: &Ref, span: &Ref) -> bool {
    records.first_arrival_ms >= span.first_arrival_ms
        && records.last_arrival_ms <= span.last_arrival_ms
        && records.last_timestamp <= span.last_timestamp
}

/// In an encrypted stream, an erased record looks like a placeholder. In doubt it must stay erased.
pub(super) fn is_erased(stream: &Manifest, record: &StampedRecord) -> bool {
    stream.cipher.is_some() && is_placeholder(stream, record)
        || record.headers.iter().any(|header| header.name == ERASED)
}

/// The parts of `all` that lie in none of the `taken` ranges.
pub(super) fn remainder(all: Range<u64>, mut taken: Vec<Range<u64>>) -> Vec<Range<u64>> {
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

pub(super) fn intersection(a: &Range<u64>, b: &Range<u64>) -> Range<u64> {
    a.start.max(b.start)..a.end.min(b.end)
}

/// The items from this index on.
pub(super) fn skip<T>(items: &[T], count: u64) -> &[T] {
    let rest = usize::try_from(count).ok().and_then(|at| items.get(at..));
    rest.unwrap_or_default()
}
