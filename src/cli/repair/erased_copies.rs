//! Finds the saved records of which the store has an erased copy, although no known erasure selects them.
//!
//! The record of that erasure may be lost, and the copy is then its only trace. An erased record keeps its times, type, tags
//! and id. If several saved records fit those, all count as erased: the plan names them, and the backup still has them.

use std::collections::{BTreeSet, HashMap};

use crate::cli::repair::overlap::{Digest, has_times_within, is_erased};
use crate::cli::repair::piece::{Piece, PieceOrigin};
use crate::cli::repair::unreferenced::UnreferencedChunks;
use crate::cli::repair::{work::Result, writer::Writer};
use crate::storage::format::erasures::erased::{Form, is_accepted_loss};
use crate::storage::format::{index::Ref, manifest::Manifest, salvage::Slot};

/// The positions in a layout that must be erased before it is written.
pub(super) async fn find(
    writer: &Writer<'_, '_>,
    unreferenced: &UnreferencedChunks,
    pieces: &[Piece],
    bounds: &Ref,
) -> Result<BTreeSet<u64>> {
    let mut positions = BTreeSet::new();
    let Some(saved) = writer.work.saved_version() else {
        return Ok(positions);
    };
    let stream = writer.stream;
    let is_saved = |piece: &Piece| match piece.source {
        PieceOrigin::Saved | PieceOrigin::Unerased => true,
        PieceOrigin::Unreferenced => !piece.is_guess,
        _ => false,
    };
    for chunk in unreferenced.chunks.values() {
        let copy = &chunk.summary;
        if chunk.erased == 0 || !has_times_within(copy, bounds) {
            continue;
        }
        let rivals = rivals_of(copy, pieces);
        if !rivals.iter().copied().any(is_saved) {
            continue;
        }
        // How often each record of the copy is missing from the layout.
        let mut unmatched = HashMap::<_, u64>::new();
        let records = writer.remains(copy).await?;
        for digest in records.iter().filter_map(|slot| digest_of(stream, slot)) {
            let key = (digest.timestamp, digest.content);
            *unmatched.entry(key).or_default() += 1;
        }
        let arrivals = copy.first_arrival_ms..=copy.last_arrival_ms;
        let mut suspects = Vec::new();
        for piece in rivals {
            let slots = saved.erase(piece.span.base_seq, piece.read(writer).await?);
            for (seq_num, slot) in piece.span.seq_nums().zip(slots) {
                let Some(digest) = digest_of(stream, &slot) else {
                    continue;
                };
                let key = (digest.timestamp, digest.content);
                if let Some(count) = unmatched.get_mut(&key).filter(|count| **count > 0) {
                    *count -= 1;
                } else if is_saved(piece) && arrivals.contains(&digest.arrival_ms) {
                    suspects.push((seq_num, (digest.timestamp, digest.content_if_erased)));
                }
            }
        }
        suspects.retain(|(_, erased)| unmatched.get(erased).is_some_and(|count| *count > 0));
        positions.extend(suspects.into_iter().map(|(seq_num, _)| seq_num));
    }
    Ok(positions)
}

/// Erases these positions in records that begin at the sequence number `first`.
pub(super) fn erase(stream: &Manifest, positions: &BTreeSet<u64>, first: u64, slots: &mut [Slot]) {
    for (seq_num, slot) in (first..).zip(slots) {
        if positions.contains(&seq_num)
            && let Some((_, record)) = slot
            && let Some(left) = Form::of(stream).erase(&record.clone().at(seq_num))
        {
            record.headers = left.headers;
            record.body = left.body;
        }
    }
}

/// The pieces that may have the originals of a chunk. An erasure keeps the count and the times of what it rewrites.
fn rivals_of<'a>(copy: &Ref, pieces: &'a [Piece]) -> Vec<&'a Piece> {
    let shape = |span: &Ref| (span.count, span.last_arrival_ms, span.last_timestamp);
    let (alike, others): (Vec<_>, Vec<_>) = pieces
        .iter()
        .filter(|piece| !piece.is_guess || piece.chunk.id != copy.id)
        .filter(|piece| {
            piece.span.first_arrival_ms <= copy.last_arrival_ms
                && piece.span.last_arrival_ms >= copy.first_arrival_ms
        })
        .partition(|piece| shape(&piece.span) == shape(copy));
    if alike.is_empty() { others } else { alike }
}

/// The digest of a record that is not lost. If it has the mark of an erasure, only what an erasure keeps counts.
fn digest_of(stream: &Manifest, slot: &Slot) -> Option<Digest> {
    let (arrival_ms, record) = slot.as_ref()?;
    if is_erased(stream, record) && !is_accepted_loss(&record.headers) {
        let mut digest = Digest::of_record(stream, *arrival_ms, record);
        digest.content = digest.content_if_erased;
        return Some(digest);
    }
    Digest::of(stream, slot)
}
