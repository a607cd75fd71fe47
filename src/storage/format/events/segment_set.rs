//! The keys of segments, and what a listing of them says (*pure*).
//!
//! No manifest names the segments of an event index, so builders and the sweeper list them. A [`SegmentSet`] says which
//! spans are complete, and which segments larger ones have made unnecessary. A span counts only if all its shards
//! exist, because a merge can stop halfway.
//!
//! Segments with the most positions, from `whole_level` on, are in the folder `large`. So they can be listed without the many
//! `small` ones that wait for their removal.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::storage::format::events::state;
use crate::storage::format::manifest::Manifest;
use crate::storage::header_fields::event_index::{
    EventIndex, LEVEL_MAX, LEVEL_MIN, SegmentId, Span,
};
use crate::storage::key;
use crate::types::id::ObjectId;

const FOLDER: &str = "events/";
/// End of the key of the object that has the blocks of a divided segment.
const BLOCKS: &str = ".blocks";

#[derive(Clone, Debug)]
pub(crate) struct SegmentKeys {
    index: EventIndex,
    pub(crate) prefix: String,
}

impl SegmentKeys {
    pub(crate) fn new(stream: &Manifest, index: EventIndex) -> Self {
        Self {
            index,
            prefix: format!(
                "{}{FOLDER}{}/",
                key::pages(&stream.hash, stream.header.incarnation),
                index.id
            ),
        }
    }

    /// Prefix of the segments of about the size of a span.
    pub(crate) fn folder(&self, span: Span) -> String {
        format!(
            "{}{}/",
            self.prefix,
            if span.level < self.index.whole_level {
                "small"
            } else {
                "large"
            }
        )
    }

    /// A key from which a LIST finds the segments that begin where `span` does.
    pub(crate) fn before(&self, span: Span) -> String {
        format!("{}{:016x}", self.folder(span), span.start)
    }

    pub(crate) fn key(&self, SegmentId { span, shard }: SegmentId) -> String {
        let sign = if span.level < 0 { "m" } else { "" };
        format!(
            "{}-{sign}{}-{shard:03x}",
            self.before(span),
            span.level.unsigned_abs()
        )
    }

    /// Key of the blocks of a segment, if it is divided.
    pub(crate) fn blocks_key(&self, id: SegmentId) -> String {
        self.key(id) + BLOCKS
    }

    /// The segment to which an object belongs, as the segment itself or as its blocks.
    pub(crate) fn owner(&self, key: &str) -> Option<SegmentId> {
        self.parse(key.trim_suffix(BLOCKS))
    }

    pub(crate) fn parse(&self, key: &str) -> Option<SegmentId> {
        let mut parts = key.rsplit('/').next()?.split('-');
        let start = u64::from_str_radix(parts.next()?, 16).ok()?;
        let level = parts.next()?.replace('m', "-").parse().ok()?;
        let span = (LEVEL_MIN..=LEVEL_MAX)
            .contains(&level)
            .then(|| self.index.span(level, start))?;
        Some(SegmentId {
            span,
            shard: u16::from_str_radix(parts.next()?, 16).ok()?,
        })
        .filter(|id| self.key(*id) == key)
    }

    /// Whether a key belongs to a segment of an event index that the stream no longer uses.
    pub(crate) fn is_of_former_index(stream: &Manifest, key: &str) -> bool {
        let id = key
            .split_once(&format!("/{FOLDER}"))
            .and_then(|(_, rest)| ObjectId::parse(rest.split('/').next()?));
        id.is_some()
            && id != Some(state::FOLDER_ID)
            && id != stream.header.event_index().map(|index| index.id)
    }
}

/// The segments that exist, each with the time at which it was written.
#[derive(Debug)]
pub(crate) struct SegmentSet {
    index: EventIndex,
    written_ms: BTreeMap<SegmentId, u64>,
    /// The segments that are too large and not divided. Only data of 0.1.3 has them.
    pub(crate) oversized: BTreeSet<SegmentId>,
}

impl SegmentSet {
    pub(crate) fn new(index: EventIndex) -> Self {
        Self {
            index,
            written_ms: BTreeMap::new(),
            oversized: BTreeSet::new(),
        }
    }

    pub(crate) fn insert(&mut self, id: SegmentId, written_ms: u64) {
        self.written_ms.insert(id, written_ms);
    }

    pub(crate) fn remove(&mut self, id: SegmentId) {
        self.written_ms.remove(&id);
    }

    pub(crate) fn contains(&self, id: SegmentId) -> bool {
        self.written_ms.contains_key(&id)
    }

    /// The time at which the last shard of a span was written, if all exist.
    fn completed_ms(&self, span: Span) -> Option<u64> {
        self.index
            .segments(span)
            .try_fold(0, |last, id| Some(*self.written_ms.get(&id)?.max(&last)))
    }

    /// The position up to which complete spans cover a range without a gap.
    pub(crate) fn covered_to(&self, range: Range<u64>) -> u64 {
        let mut next = range.start;
        while let Some(span) = (0..=LEVEL_MAX)
            .rev()
            .map(|level| self.index.span(level, next))
            .find(|span| self.completed_ms(*span).is_some())
        {
            next = span.end;
        }
        next.min(range.end)
    }

    /// The `listed` segments that searches among the records in `held` do not need, each with the time since which it is unused.
    /// Their records are gone, or a complete span of a higher level has them.
    pub(crate) fn unused(
        &self,
        listed: &[SegmentId],
        held: Range<u64>,
    ) -> BTreeMap<SegmentId, u64> {
        let mut completed = BTreeMap::new();
        let mut unused_ms = |id: &SegmentId| {
            let parents =
                (id.span.level + 1..=LEVEL_MAX).map(|level| self.index.span(level, id.span.start));
            let merged_ms = parents
                .filter_map(|span| {
                    *completed
                        .entry(span)
                        .or_insert_with(|| self.completed_ms(span))
                })
                .min();
            if id.span.end <= held.start {
                Some(0)
            } else {
                merged_ms
            }
        };
        listed
            .iter()
            .filter_map(|id| Some((*id, unused_ms(id)?)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_unused_once_all_shards_of_a_larger_span_exist() {
        let index = EventIndex::tiny(0);
        let mut set = SegmentSet::new(index);
        let parent = index.span(2, 0);
        let children: Vec<_> = parent
            .children()
            .map(|span| SegmentId { span, shard: 0 })
            .collect();
        children
            .iter()
            .take(3)
            .for_each(|child| set.insert(*child, 10));
        index
            .segments(parent)
            .take(3)
            .for_each(|shard| set.insert(shard, 20));
        assert_eq!(
            (set.unused(&children, 0..40).len(), set.covered_to(0..40)),
            (0, 24)
        );
        assert_eq!(
            set.unused(&children, 9..40),
            BTreeMap::from([(children[0], 0)])
        );
        set.insert(
            SegmentId {
                span: parent,
                shard: 3,
            },
            30,
        );
        assert_eq!(
            set.unused(&children, 0..40),
            children.iter().map(|child| (*child, 30)).collect()
        );
        assert_eq!(set.covered_to(0..40), 32);
    }
}
