//! Reads the records that a version still holds, also trimmed and expired ones, and their arrival times.
//!
//! A record is *held* until the sweeper removes it. A feed must collect such records even if they were trimmed
//! meanwhile, and orders them by arrival time. Ordinary reads must use `records.rs`, which hides them. A read stops
//! before an object that it cannot load, so its result has no gap.

use futures::StreamExt;

use crate::engine::error::{Error, Result};
use crate::engine::objects::upload::load_page;
use crate::engine::read::bounds::Bounds;
use crate::engine::read::chunk::ChunkReader;
use crate::engine::read::records::{FETCHES_AT_ONCE, RecordLoader};
use crate::engine::versions::Versions;
use crate::storage::format::amount::Amount;
use crate::storage::format::index::Ref;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::record::PackedRecord;
use crate::storage::{self, key};
use crate::types::id::ObjectId;

/// A record and its arrival time.
#[derive(Debug)]
pub(crate) struct HeldRecord {
    pub(crate) at_ms: u64,
    pub(crate) record: PackedRecord,
}

/// The records that a read of held records asks for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeldRange {
    /// Sequence number of the first record, which the version must hold.
    pub(crate) from: u64,
    /// Nothing is loaded beyond the first record that has arrived after this time.
    pub(crate) until_ms: u64,
    /// No further block is loaded once the read has about this much.
    pub(crate) amount: Amount,
}

/// At least one of the wanted records, and some that follow it. [`Error::Missing`] asks for a newer version; if that one lacks
/// the `missing` object too, its records are [`Error::Unreadable`].
pub(crate) async fn read_held(
    versions: &Versions,
    manifest: &Manifest,
    HeldRange {
        from,
        until_ms,
        amount,
    }: HeldRange,
    missing: Option<ObjectId>,
) -> Result<Vec<HeldRecord>> {
    let records = RecordLoader::of(versions);
    let bounds = Bounds::from_seq_num(from, until_ms, missing).loading(amount);
    let mut held = Vec::new();
    let mut next = from;
    let mut planned = Amount::default();
    let mut refs = records.locate(manifest, &bounds, 1).await?;
    refs.truncate(refs.partition_point(|chunk_ref| chunk_ref.last_arrival_ms <= until_ms) + 1);
    let mut fetches = Vec::new();
    for chunk_ref in &refs {
        fetches.push(records.fetch(manifest, *chunk_ref, bounds.loading(amount.less(planned))));
        planned = planned + Amount::of_ref(chunk_ref, from);
        if planned.reaches(amount) {
            break;
        }
    }
    let fetched: Vec<_> = futures::stream::iter(fetches)
        .buffered(FETCHES_AT_ONCE)
        .collect()
        .await;
    for (fetched, chunk_ref) in fetched.into_iter().zip(refs) {
        let fetched = match fetched {
            Ok(fetched) if chunk_ref.base_seq <= next => fetched,
            Err(error) if held.is_empty() => return Err(error),
            _ => break,
        };
        next = fetched.end_seq;
        held.extend(fetched.records.into_iter().map(|record| {
            let at_ms = fetched
                .footer
                .arrival_ms(fetched.first + (record.seq_num - chunk_ref.base_seq));
            HeldRecord {
                at_ms: at_ms.max(chunk_ref.first_arrival_ms),
                record,
            }
        }));
    }
    let mut first = manifest.tail_base();
    if next < first {
        // The chunks were not read to their end, so the inline tail does not follow yet.
        return Ok(held);
    }
    for commit in &manifest.tail.0 {
        if first + commit.count > next {
            let run = PackedRecord::of_run(&commit.run, first, commit.count).map_err(|why| {
                Error::from(storage::Error::damaged(key::manifest(&manifest.hash), why))
            })?;
            held.extend(
                run.into_iter()
                    .filter(|record| record.seq_num >= next)
                    .map(|record| HeldRecord {
                        at_ms: commit.arrival_ms,
                        record,
                    }),
            );
        }
        first += commit.count;
    }
    Ok(held)
}

/// Position of the first record of a version that has arrived after a time, or its tail.
pub(crate) async fn first_arrived_after(
    versions: &Versions,
    version: &Manifest,
    at_ms: u64,
) -> Result<u64> {
    let is_later = |index_ref: &&Ref| index_ref.last_arrival_ms > at_ms;
    let Some(mut index_ref) = version.refs().find(is_later).copied() else {
        let older = version
            .tail
            .0
            .iter()
            .take_while(|commit| commit.arrival_ms <= at_ms);
        return Ok(version.tail_base() + older.map(|commit| commit.count).sum::<u64>());
    };
    // Each round descends by one level of index pages, until it reaches a chunk.
    while index_ref.first_arrival_ms <= at_ms {
        if let Some(chunk) = ChunkReader::of(&versions.shared, version, &index_ref) {
            let index = chunk.footer().await?.first_arrived_at(at_ms + 1);
            return Ok(index_ref.base_seq + index.saturating_sub(chunk.first).min(index_ref.count));
        }
        let page = load_page(&versions.shared, version, &index_ref).await?;
        let Some(below) = page.refs.iter().find(is_later) else {
            return Ok(index_ref.end_seq());
        };
        index_ref = *below;
    }
    Ok(index_ref.base_seq)
}
