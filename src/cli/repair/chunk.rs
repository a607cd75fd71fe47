//! Finds the records of a damaged or missing chunk whose ref is intact.
//!
//! The ref says how many records the chunk had, but not which. Other chunks may have them: a copy, the inputs of the
//! merge that made the chunk, or the result of a merge that used it. Records with the right size and times can still
//! be others, or have another order. So they are a guess, unless a page has their numbers, or they reproduce the
//! checksum in the ref.

use crate::cli::repair::overlap::{Digest, is_compatible};
use crate::cli::repair::piece::PieceOrigin;
use crate::cli::repair::{numbering::Numbering, unreferenced::UnreferencedChunks};
use crate::cli::repair::{work::Result, writer::Writer};
use crate::storage::format::index::Ref;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::placeholder::{metered_bytes, rebuild};
use crate::storage::format::salvage::{Slot, bounded, fill_gaps, is_whole};

/// Completes the `remains` of a chunk from other chunks of the store, if they have all its records.
pub(super) async fn complete_from_store(
    writer: &mut Writer<'_, '_>,
    unreferenced: &mut UnreferencedChunks,
    lost: &Ref,
    mut remains: Vec<Slot>,
) -> Result<Vec<Slot>> {
    let stream = writer.stream;
    if let Some(copy) = unreferenced.find(lost)
        && let PieceOrigin::Unreferenced = copy.source
    {
        fill_gaps(&mut remains, copy.read(writer).await?);
        return Ok(remains);
    }
    // The chunk itself must not count as a source of its records.
    unreferenced.numbered.retain(|named| named.id != lost.id);
    let numbering = Numbering::load(writer, unreferenced, *lost, Vec::new());
    let pieces = numbering.await?.lay_out();
    let mut is_guess = pieces.iter().any(|piece| piece.is_guess);
    let mut found = Vec::new();
    for piece in pieces {
        found.extend(bounded(piece.read(writer).await?, &piece.span));
    }
    let fits = |found: &[Slot]| {
        is_whole(found, lost)
            && size_of_records(stream, found) == lost.metered_bytes
            && has_times_of(found, lost)
            && has_same_records(stream, found, &remains)
    };
    let arrivals = lost.first_arrival_ms..=lost.last_arrival_ms;
    let mut has_traces = false;
    for other in unreferenced.chunks.values().map(|chunk| &chunk.summary) {
        if other.id == lost.id
            || other.first_arrival_ms > lost.last_arrival_ms
            || other.last_arrival_ms < lost.first_arrival_ms
        {
            continue;
        }
        has_traces = true;
        if other.count > lost.count && !fits(&found) {
            is_guess = true;
            found = bounded(
                writer.remains(other).await?,
                &Ref {
                    first_arrival_ms: 0,
                    ..*lost
                },
            );
            found.retain(|slot| {
                slot.as_ref()
                    .is_some_and(|(at_ms, _)| arrivals.contains(at_ms))
            });
        }
    }
    let is_usable = fits(&found);
    let is_proven = || rebuild(stream, *lost, found.clone()).chunk.content() == lost.content();
    if is_usable && (!is_guess || is_proven()) {
        fill_gaps(&mut remains, found);
        return Ok(remains);
    }
    unreferenced.may_hold_lost_records |= has_traces;
    if !is_usable || stream.is_feed() {
        return Ok(remains);
    }
    let mut known = remains.iter();
    for base_seq in lost.seq_nums() {
        if known.next().is_none_or(Option::is_none) {
            writer.note_guess(
                &Ref {
                    base_seq,
                    count: 1,
                    ..*lost
                },
                lost.first_arrival_ms,
            );
        }
    }
    fill_gaps(&mut remains, found);
    Ok(remains)
}

pub(super) fn size_of_records(stream: &Manifest, slots: &[Slot]) -> u64 {
    let records = slots.iter().flatten();
    records
        .map(|(_, record)| metered_bytes(stream, record))
        .sum()
}

/// Whether records that begin at the first position of a ref have times which fit that ref.
pub(super) fn has_times_of(slots: &[Slot], chunk: &Ref) -> bool {
    chunk.seq_nums().zip(slots).all(|(seq_num, slot)| {
        slot.as_ref().is_none_or(|(at_ms, record)| {
            let is_last = seq_num + 1 == chunk.end_seq();
            (chunk.first_arrival_ms..=chunk.last_arrival_ms).contains(at_ms)
                && record.timestamp <= chunk.last_timestamp
                && (!is_last || record.timestamp == chunk.last_timestamp)
        })
    })
}

/// Whether two runs that begin at the same position have no different records.
pub(super) fn has_same_records(stream: &Manifest, own: &[Slot], other: &[Slot]) -> bool {
    let digests =
        |slots: &[Slot]| -> Vec<_> { slots.iter().map(|slot| Digest::of(stream, slot)).collect() };
    is_compatible(&digests(own), &digests(other))
}
