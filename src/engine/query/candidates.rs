//! Finds the candidates for a pattern in the segments of one span.
//!
//! A query item needs all its tags and one of its types, and a query needs one of its items. This module computes that
//! as intersections and unions of the position bitmaps of the terms. The result may contain too much, since hashes can
//! collide, so the caller checks each record. A segment that cannot be loaded is an error, never an empty set (I-35).

use futures::{StreamExt, TryStreamExt, stream};
use roaring::RoaringBitmap;

use crate::engine::cache::SegmentLoadError;
use crate::engine::query::segments::Segments;
use crate::storage::format::events::segment::Term;
use crate::storage::header_fields::event_index::Span;
use crate::types::query::{Pattern, QueryItem};

/// Items of a query, and terms of an item, that are looked up in one span at the same time.
const TERMS_AT_ONCE: usize = 8;
/// Shards of one span that a pattern with a single item loads at the same time, such as the ids of a large batch.
const SHARDS_AT_ONCE: usize = 32;

/// Hashes of terms: a match has all of `all`, and one of `any` unless that is empty.
pub(super) struct Hashes {
    all: Vec<u64>,
    any: Vec<u64>,
}

impl Hashes {
    pub(super) fn of(pattern: Pattern<'_>) -> Vec<Self> {
        let of_item = |item: &QueryItem| {
            let QueryItem {
                types,
                tags,
                stream,
                ..
            } = item;
            let tags = tags.iter().map(|tag| Term::Tag.hash(tag.as_bytes()));
            let all = tags
                .chain(
                    stream
                        .iter()
                        .map(|stream| Term::Stream.hash(stream.as_bytes())),
                )
                .collect();
            Self {
                all,
                any: types
                    .iter()
                    .map(|event_type| Term::Type.hash(event_type.as_bytes()))
                    .collect(),
            }
        };
        match pattern {
            Pattern::Query(query) => query.items().iter().map(of_item).collect(),
            Pattern::Ids(ids) => vec![Self {
                all: Vec::new(),
                any: ids.iter().map(|id| Term::Id.hash(id)).collect(),
            }],
            Pattern::Timers { tags, .. } => vec![Self {
                all: Vec::new(),
                any: tags.iter().map(|tag| Term::Tag.hash(tag)).collect(),
            }],
            Pattern::BareReference => {
                vec![Self {
                    all: vec![Term::BareReference.hash(&[])],
                    any: Vec::new(),
                }]
            }
        }
    }

    fn count(&self) -> usize {
        self.all.len() + self.any.len()
    }

    /// The candidates for one item. Its terms may lie in different shards, which are loaded at the same time.
    async fn candidates_in(
        &self,
        segments: Segments<'_>,
        span: Span,
        at_once: usize,
    ) -> Result<RoaringBitmap, SegmentLoadError> {
        let known_to_lack = |hash: &u64| segments.known_to_lack(span, *hash);
        if let Some(always) = self.all.iter().find_map(known_to_lack) {
            return Ok(always);
        }
        let hashes = self.all.iter().chain(&self.any);
        let look_up = |(index, hash)| async move { (index, segments.look_up(span, hash).await) };
        let lookups: Vec<_> = hashes.copied().enumerate().map(look_up).collect();
        // In order, the terms of loaded shards would keep their places while they wait for an earlier term.
        let mut lookups = stream::iter(lookups).buffer_unordered(at_once);
        let mut common = None::<RoaringBitmap>;
        let mut united = RoaringBitmap::new();
        let mut always = RoaringBitmap::new();
        while let Some((index, found)) = lookups.next().await {
            let found = found?;
            always = found.always;
            if index >= self.all.len() {
                united |= found.of_term;
            } else if let Some(common) = &mut common {
                *common &= found.of_term;
            } else {
                common = Some(found.of_term);
            }
        }
        let matching = match common {
            Some(common) if self.any.is_empty() => common,
            Some(common) => common & united,
            None => united,
        };
        Ok(matching | always)
    }
}

/// An upper bound for the lookups that [`candidates_in`] runs at the same time; at least 1.
pub(super) fn lookups_at_once(segments: Segments<'_>, span: Span, items: &[Hashes]) -> usize {
    let terms = items.iter().map(Hashes::count).sum::<usize>().max(1);
    if items.len() > 1 {
        return terms;
    }
    let shards = segments.index.segments(span).take(SHARDS_AT_ONCE).count();
    terms.min(shards.max(TERMS_AT_ONCE))
}

/// The candidates that the segments of a span name.
pub(super) async fn candidates_in(
    segments: Segments<'_>,
    span: Span,
    items: &[Hashes],
) -> Result<RoaringBitmap, SegmentLoadError> {
    if let [item] = items {
        let at_once = lookups_at_once(segments, span, items);
        return item.candidates_in(segments, span, at_once).await;
    }
    let lookups: Vec<_> = items
        .iter()
        .map(|item| item.candidates_in(segments, span, TERMS_AT_ONCE))
        .collect();
    stream::iter(lookups)
        .buffer_unordered(TERMS_AT_ONCE)
        .try_fold(RoaringBitmap::new(), async |all, more| Ok(all | more))
        .await
}
