//! Compares the segments of an event index with the records.
//!
//! A segment with a valid checksum but wrong content would make searches miss events silently. A verification therefore
//! reads all records, and compares an order-independent digest of their terms with that of each segment. It changes
//! nothing, and a missing segment is no fault. A segment beyond the tail suggests that an older copy has replaced the
//! manifest.

use std::collections::BTreeMap;

use futures::{StreamExt, TryStreamExt, stream};

use crate::engine::error::{Error, Result};
use crate::engine::query::segments::Segments;
use crate::engine::read::runs::RunLoader;
use crate::storage::format::events::segment::hashes;
use crate::storage::format::events::segment_blocks::StoredSegment;
use crate::storage::header_fields::event_index::{LEVEL_MAX, LEVEL_MIN, SegmentId, Span};
use crate::types::event::Direction;
use crate::types::query::Terms;

/// Segments that are loaded at the same time.
const LOADS_AT_ONCE: usize = 8;

/// What is wrong with a segment, or with something else that belongs to an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SegmentFault {
    /// The segment cannot be decoded. The next search that needs it has it built again.
    Damaged { key: String },
    /// The segment does not have exactly the terms of its records, so searches may miss events.
    Wrong { key: String },
    /// A segment or saved state covers positions up to `end`, which the version does not have. Unless the stream has
    /// grown since, their events are lost.
    BeyondTail { key: String, end: u64 },
    /// The list of erased positions does not agree with the records.
    ErasureList { why: String },
}

/// Sum of the digests of entries. It does not depend on their order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sum(u64);

impl Sum {
    /// Adds a position of a term, or one that is always a candidate.
    fn add(&mut self, hash: Option<u64>, position: u64) {
        // Mix the bits with the multipliers of `SplitMix64`, so that wrong entries are unlikely to cancel out in the
        // sum.
        let mixed = (hash.map_or(u64::MAX, |hash| hash << 24) ^ position)
            .wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = self
            .0
            .wrapping_add((mixed ^ mixed >> 29).wrapping_mul(0xbf58_476d_1ce4_e5b9));
    }
}

/// Reads all segments and their records, and returns the faults.
pub(crate) async fn verify(segments: Segments<'_>) -> Result<Vec<SegmentFault>> {
    let keys = segments.keys();
    let manifest = segments.manifest;
    let held = manifest.first_held()..manifest.log.next_seq_num;
    let listed = segments
        .list_all()
        .await?
        .1
        .into_iter()
        .filter_map(|listed| keys.parse(&listed.key));
    let (beyond, listed): (Vec<_>, Vec<_>) = listed.partition(|id| id.span.end > held.end);
    let listed = listed.into_iter().filter(|id| id.span.end > held.start);
    let mut expected: BTreeMap<_, _> = listed.map(|id| (id, Sum::default())).collect();
    add_records(segments, &mut expected).await?;
    let check = |(id, expected): (SegmentId, Sum)| {
        let key = keys.key(id);
        let first_held = held.start;
        async move {
            // The sweeper may have removed the segment since the listing.
            let Some(bytes) = segments.object(id).get().await? else {
                return Ok::<_, Error>(None);
            };
            let Ok((segment, _)) = StoredSegment::decode(&bytes, segments.index, id) else {
                return Ok(Some(SegmentFault::Damaged { key }));
            };
            let Some(parts) = segments
                .load_terms(&segment, &segments.index.hashes_of(id))
                .await?
            else {
                return Ok(Some(SegmentFault::Damaged { key }));
            };
            let mut sum = Sum::default();
            let mut add = |hash, offset: u32| {
                let position = id.span.start + u64::from(offset);
                if position >= first_held {
                    sum.add(hash, position);
                }
            };
            for offset in segment.always() {
                add(None, offset);
            }
            for part in &parts {
                part.for_each(|hash, offset| add(Some(hash), offset));
            }
            Ok((sum != expected).then_some(SegmentFault::Wrong { key }))
        }
    };
    let mut faults: Vec<_> = stream::iter(expected)
        .map(check)
        .buffered(LOADS_AT_ONCE)
        .try_filter_map(|fault| std::future::ready(Ok(fault)))
        .try_collect()
        .await?;
    if let Some(last) = beyond.into_iter().max_by_key(|id| id.span.end) {
        faults.push(SegmentFault::BeyondTail {
            key: keys.key(last),
            end: last.span.end,
        });
    }
    Ok(faults)
}

/// Adds the terms of all records to the sums of the segments that should have them.
async fn add_records(
    Segments {
        shared,
        manifest,
        index,
    }: Segments<'_>,
    sums: &mut BTreeMap<SegmentId, Sum>,
) -> Result<()> {
    let loader = RunLoader::new(shared, manifest, Direction::Forwards);
    let mut rest = manifest.first_held()..sums.keys().map(|id| id.span.end).max().unwrap_or(0);
    let mut spans: Vec<Span> = Vec::new();
    while !rest.is_empty() {
        for run in &loader.load(std::slice::from_ref(&rest)).await?.runs {
            run.for_each(manifest, &rest, |position, record| {
                if position == index.span(LEVEL_MIN, position).start
                    || position == manifest.first_held()
                {
                    let has_segments = |span: &Span| {
                        sums.range(
                            SegmentId {
                                span: *span,
                                shard: 0,
                            }..=SegmentId {
                                span: *span,
                                shard: u16::MAX,
                            },
                        )
                        .next()
                        .is_some()
                    };
                    spans = (LEVEL_MIN..=LEVEL_MAX)
                        .map(|level| index.span(level, position))
                        .filter(has_segments)
                        .collect();
                }
                let Some(terms) = Terms::parse(record.headers(), manifest.source()) else {
                    return;
                };
                let mut add = |id, hash| {
                    if let Some(sum) = sums.get_mut(&id) {
                        sum.add(hash, position);
                    }
                };
                let Some(mut hashes) = hashes(&terms).map(Vec::from_iter) else {
                    for id in spans.iter().flat_map(|span| index.segments(*span)) {
                        add(id, None);
                    }
                    return;
                };
                hashes.sort_unstable();
                hashes.dedup();
                for span in &spans {
                    for hash in &hashes {
                        add(index.segment_of(*span, *hash), Some(*hash));
                    }
                }
            })?;
            rest.start = run.positions.end;
        }
    }
    Ok(())
}
