//! The event index of a stream, and the ranges of its segments (*pure*).
//!
//! A query must find events by type, tag or id (their *terms*) without reading the whole stream. A *segment* is an
//! object that maps terms to positions within one *span* of the stream. The manifest stores only the id and the
//! geometry of the index, from which this module computes every span. So processes agree on the segments without
//! coordination, and two that build the same one do no harm. A segment that is missing after a crash only slows
//! searches down (I-35). See `docs/design/events.md`.
//!
//! A segment of level 0 covers `span_min` positions, and each further level four times as many. Ranges are aligned. Above
//! `whole_level`, a range is divided into shards by the hashes of its terms, so that all objects have about the same size.
//!
//! ```text
//! level 4   ┌ shard 0 ┬ shard 1 ┬ shard 2 ┬ shard 3 ┐   0..65,536, a quarter of the terms in each
//! level 3   │ 0..16,384 │ ..32,768 │ ..49,152 │ ..65,536 │   all terms
//! ```
//! The levels below 0 divide the ranges further. Only a range with large records gets such a **fine** segment.

use std::ops::{Range, RangeInclusive};

use bytes::Bytes;

use crate::types::id::ObjectId;
use crate::types::limits::ERASURE_LIST_BYTES_MAX;

/// Bits of the hash of a term.
pub(crate) const HASH_BITS: u32 = 40;
/// Highest level. The positions of one term in a segment then take at most 512 KiB.
pub(crate) const LEVEL_MAX: i8 = 7;
/// Lowest level. Its spans have four positions.
pub(crate) const LEVEL_MIN: i8 = -3;
/// Positions of a span of level 0, except in tests.
const SPAN_MIN: u32 = 256;
/// Largest `span_min` with which every position in a segment has 24 bits.
const SPAN_MIN_MAX: u32 = 1_024;

/// The event index, as the manifest of its stream names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EventIndex {
    /// Part of the key of each segment. It changes whenever a position may get another record.
    pub(crate) id: ObjectId,
    span_min: u32,
    /// Highest level whose segments have all terms of their range.
    pub(crate) whole_level: i8,
    /// Whether the index was started on existing records, whose segments the sweeper has yet to build.
    pub(crate) is_incomplete: bool,
}

/// Limits in bytes. They are not stored, because a search is right whichever limits the builder had.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sizes {
    /// Metered bytes of the records up to which a search reads them in place of a fine segment.
    pub(crate) scanned_bytes_max: u64,
    /// Stored size above which a segment is divided into blocks.
    pub(crate) segment_bytes_max: usize,
    /// Size at which a divided segment starts a new block.
    pub(crate) block_bytes_target: usize,
    /// Size above which the oldest entries in the list of erased positions are joined.
    pub(crate) erasure_list_bytes_max: usize,
}

impl Sizes {
    const DEFAULT: Self = Self {
        scanned_bytes_max: 1024 * 1024,
        segment_bytes_max: 1024 * 1024,
        block_bytes_target: 64 * 1024,
        erasure_list_bytes_max: ERASURE_LIST_BYTES_MAX,
    };
    const TINY: Self = Self {
        scanned_bytes_max: 200,
        segment_bytes_max: 136,
        block_bytes_target: 32,
        erasure_list_bytes_max: 56,
    };
}

#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct EventIndexProto {
    #[prost(bytes = "bytes", tag = "1")]
    id: Bytes,
    #[prost(uint32, tag = "2")]
    span_min: u32,
    #[prost(uint32, tag = "3")]
    whole_level: u32,
    #[prost(bool, tag = "4")]
    is_incomplete: bool,
}

/// An aligned range of positions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Span {
    pub(crate) start: u64,
    pub(crate) end: u64,
    pub(crate) level: i8,
}

/// One object of the index: a shard of a span.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct SegmentId {
    pub(crate) span: Span,
    pub(crate) shard: u16,
}

/// Length of the spans that lie `levels` below a span of `length`. A length that 4 does not divide is followed by 1.
fn shortened(length: u64, levels: i8) -> u64 {
    (0..levels).fold(length, |length, _| {
        if length.is_multiple_of(4) {
            length / 4
        } else {
            1
        }
    })
}

impl Span {
    /// The spans of the level below, which are usually four. The shortest spans have none.
    pub(crate) fn children(self) -> impl Iterator<Item = Self> {
        let own_length = self.end - self.start;
        let length = shortened(own_length, 1);
        let has_children = self.level > LEVEL_MIN && own_length > 1;
        let count = if has_children { own_length / length } else { 0 };
        (0..count).map(move |n| Self {
            start: self.start + n * length,
            end: self.start + (n + 1) * length,
            level: self.level - 1,
        })
    }

    /// The intersection of this span with a range.
    pub(crate) fn within(self, range: &Range<u64>) -> Range<u64> {
        self.start.max(range.start)..self.end.min(range.end)
    }
}

impl EventIndex {
    /// A new index for a stream with this many records.
    pub(crate) fn new(records: u64) -> Self {
        Self::with_sizes(SPAN_MIN, 3, records)
    }

    /// A new index in which a few dozen records already need every kind of segment.
    pub(crate) fn tiny(records: u64) -> Self {
        Self::with_sizes(2, 1, records)
    }

    fn with_sizes(span_min: u32, whole_level: i8, records: u64) -> Self {
        Self {
            id: ObjectId::fresh(),
            span_min,
            whole_level,
            is_incomplete: records >= span_min.into(),
        }
    }

    /// This index with a new id, so that no existing segment is used any more.
    pub(crate) fn renewed(self) -> Self {
        Self {
            id: ObjectId::fresh(),
            is_incomplete: true,
            ..self
        }
    }

    pub(crate) fn sizes(self) -> Sizes {
        if self.span_min < SPAN_MIN {
            Sizes::TINY
        } else {
            Sizes::DEFAULT
        }
    }

    pub(crate) fn span(self, level: i8, position: u64) -> Span {
        let span_min = u64::from(self.span_min);
        let length = if level >= 0 {
            span_min << (2 * level)
        } else {
            shortened(span_min, -level)
        };
        let start = position - position % length;
        Span {
            start,
            end: start.saturating_add(length),
            level,
        }
    }

    /// The position up to which segments can cover a stream with this tail.
    pub(crate) fn covered_end(self, tail: u64) -> u64 {
        self.span(0, tail).start
    }

    /// The largest spans up to a level that cover a stream with this tail, without those that end before `range.start`.
    pub(crate) fn cover(self, level_max: i8, range: Range<u64>) -> Vec<Span> {
        self.cover_with(&(0..=level_max), range)
    }

    /// The largest spans below level 0 that continue the [`cover`](Self::cover) of a range.
    pub(crate) fn fine_cover(self, range: Range<u64>) -> Vec<Span> {
        self.cover_with(
            &(LEVEL_MIN..=-1),
            range.start.max(self.covered_end(range.end))..range.end,
        )
    }

    fn cover_with(self, levels: &RangeInclusive<i8>, range: Range<u64>) -> Vec<Span> {
        let mut spans = Vec::new();
        let mut next = range.start;
        while let Some(span) = levels
            .clone()
            .rev()
            .map(|level| self.span(level, next))
            .find(|span| span.end <= range.end)
        {
            spans.push(span);
            next = span.end;
        }
        spans
    }

    fn shard_bits(self, span: Span) -> u32 {
        2 * u32::try_from(span.level - self.whole_level).unwrap_or(0)
    }

    pub(crate) fn segments(self, span: Span) -> impl Iterator<Item = SegmentId> {
        (0..1 << self.shard_bits(span)).map(move |shard| SegmentId { span, shard })
    }

    /// The shard of `span` that covers the term with this hash.
    pub(crate) fn segment_of(self, span: Span, hash: u64) -> SegmentId {
        SegmentId {
            span,
            shard: u16::try_from(hash >> (HASH_BITS - self.shard_bits(span))).unwrap_or(u16::MAX),
        }
    }

    /// The hashes of the terms that belong to a segment.
    pub(crate) fn hashes_of(self, id: SegmentId) -> Range<u64> {
        let shift = HASH_BITS - self.shard_bits(id.span);
        u64::from(id.shard) << shift..(u64::from(id.shard) + 1) << shift
    }

    pub(crate) fn to_proto(self) -> EventIndexProto {
        let Self {
            id,
            span_min,
            whole_level,
            is_incomplete,
        } = self;
        EventIndexProto {
            id: Bytes::copy_from_slice(id.as_bytes()),
            span_min,
            whole_level: whole_level.unsigned_abs().into(),
            is_incomplete,
        }
    }

    pub(crate) fn from_proto(proto: &EventIndexProto) -> Option<Self> {
        Some(Self {
            id: ObjectId::from_slice(&proto.id)?,
            span_min: Some(proto.span_min).filter(|span| (1..=SPAN_MIN_MAX).contains(span))?,
            whole_level: i8::try_from(proto.whole_level)
                .ok()
                .filter(|level| *level <= LEVEL_MAX)?,
            is_incomplete: proto.is_incomplete,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cover_has_the_largest_spans_without_gaps() {
        let index = EventIndex::new(0);
        let levels = |range| {
            index
                .cover(LEVEL_MAX, range)
                .iter()
                .map(|span| span.level)
                .collect::<Vec<_>>()
        };
        assert_eq!(levels(0..1_000_000), [5, 5, 5, 4, 4, 4, 3, 0, 0]);
        assert_eq!(levels(900_000..1_000_000), [4, 4, 3, 0, 0]);
        assert_eq!(levels(0..255), [0; 0]);
        for tail in 0..300 {
            let tiny = EventIndex::tiny(0);
            let mut next = 0;
            for span in tiny.cover(LEVEL_MAX, 0..tail) {
                assert_eq!(std::mem::replace(&mut next, span.end), span.start);
            }
            assert_eq!(next, tiny.covered_end(tail));
        }
    }

    #[test]
    fn fine_spans_continue_a_cover_and_children_fill_their_parent() {
        let index = EventIndex::new(0);
        let ends = |range| {
            index
                .fine_cover(range)
                .iter()
                .map(|span| span.end)
                .collect::<Vec<_>>()
        };
        assert_eq!(ends(0..256 + 87), [320, 336, 340]);
        assert_eq!(ends(330..256 + 87), [336, 340]);
        assert_eq!(ends(0..259), [0; 0]);
        for index in [index, EventIndex::tiny(0), EventIndex::with_sizes(14, 1, 0)] {
            for level in LEVEL_MIN..=LEVEL_MAX {
                let span = index.span(level, 1_000);
                assert!(
                    span.children()
                        .all(|child| child == index.span(level - 1, child.start))
                );
                let positions: u64 = span.children().map(|child| child.end - child.start).sum();
                assert!(
                    positions == span.end - span.start || level < 0 && positions == 0,
                    "{span:?}"
                );
            }
        }
    }

    #[test]
    fn the_terms_of_a_shard_come_from_one_shard_of_each_child() {
        let index = EventIndex::new(0);
        for hash in [0, 0x12_3456_789a, (1 << HASH_BITS) - 1] {
            let span = index.span(LEVEL_MAX, 0);
            let parent = index.segment_of(span, hash);
            assert!(index.segments(span).any(|segment| segment == parent));
            assert!(index.hashes_of(parent).contains(&hash));
            assert!(
                span.children()
                    .all(|child| index.segment_of(child, hash).shard == parent.shard / 4)
            );
        }
    }
}
