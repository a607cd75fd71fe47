//! Takes from a backup the records that a stream has lost.
//!
//! `backup/rescue/saved_stream.rs` reads them, without their erased content. This file checks them against what the store still
//! knows, because a backup has no authority over an intact ref. See `docs/design/repairs.md`.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

use crate::backup::SavedVersion;
use crate::cli::repair::chunk::{has_same_records, has_times_of, size_of_records};
use crate::cli::repair::piece::{Digests, Piece, PieceOrigin};
use crate::cli::repair::work::{Result, Work};
use crate::cli::repair::{memory::REQUESTS_AT_ONCE, numbering::unbounded};
use crate::cli::repair::{
    overlap::intersection, unreferenced::UnreferencedChunks, writer::Uploaded, writer::Writer,
};
use crate::storage::damage::damaged::SET_ASIDE;
use crate::storage::format::erasures::erased::Form;
use crate::storage::format::index::Ref;
use crate::storage::format::manifest::{LogState, Manifest};
use crate::storage::format::placeholder::is_placeholder;
use crate::storage::format::salvage::{Slot, fill_gaps, is_whole};
use crate::storage::key;
use crate::types::display::records;

/// The records within `bounds` whose numbers the backup has. A chunk that the store still has is not downloaded.
pub(super) fn pieces(
    work: &Work<'_>,
    unreferenced: &UnreferencedChunks,
    bounds: &Ref,
) -> Vec<Piece> {
    let Some(version) = work.saved_version() else {
        return Vec::new();
    };
    let saved = &version.manifest;
    let is_wanted = |span: &Ref| !intersection(&span.seq_nums(), &bounds.seq_nums()).is_empty();
    let mut pieces = Vec::new();
    for chunk in saved.refs().filter(|chunk| is_wanted(chunk)) {
        pieces.push(
            match unreferenced
                .find(chunk)
                .filter(|found| unreferenced.is_complete(found))
            {
                Some(found) if version.has_erasures() => {
                    Piece::new(PieceOrigin::Unerased, found.chunk)
                }
                Some(found) => Piece::new(PieceOrigin::Unreferenced, found.chunk),
                None => Piece::new(PieceOrigin::Saved, *chunk),
            },
        );
    }
    let tail =
        Piece::of_commits(saved.tail_base(), &saved.tail.0).filter(|tail| is_wanted(&tail.span));
    pieces.extend(tail.map(|tail| Piece::new(PieceOrigin::Saved, tail.span)));
    pieces
        .retain(|piece| version.obstacle.is_none() || !matches!(piece.source, PieceOrigin::Saved));
    pieces
}

/// Completes the `remains` of a chunk from the saved copies of that very chunk.
pub(super) async fn complete_from_copy(
    work: &Work<'_>,
    lost: &Ref,
    remains: Vec<Slot>,
) -> Result<Vec<Slot>> {
    let Some(saved) = &work.saved else {
        return Ok(remains);
    };
    // The copy comes first, because remains without a footer have only estimated arrival times.
    let mut slots = saved.read_copy(lost).await?;
    fill_gaps(&mut slots, remains);
    Ok(slots)
}

/// Like [`complete_by_numbers`], but `None` unless the result is complete and raises no doubt. It declares nothing, so it
/// can run for many chunks at once.
pub(super) async fn complete_without_loss(
    writer: &Writer<'_, '_>,
    lost: &Ref,
    mut remains: Vec<Slot>,
) -> Result<Option<Vec<Slot>>> {
    let Some(found) = read_fitting(writer.work, writer.stream, lost, &remains).await? else {
        return Ok(None);
    };
    fill_gaps(&mut remains, found);
    let saved = writer.work.saved_version();
    let is_certain = is_whole(&remains, lost)
        && !saved.is_some_and(|version| lacks_erasure(version, &remains, lost));
    Ok(is_certain.then_some(remains))
}

/// Completes the `remains` of a chunk with the saved records that have its numbers.
pub(super) async fn complete_by_numbers(
    writer: &mut Writer<'_, '_>,
    lost: &Ref,
    remains: Vec<Slot>,
) -> Result<Vec<Slot>> {
    let stream = writer.stream;
    let work = &mut *writer.work;
    let Some(found) = read_fitting(work, stream, lost, &remains).await? else {
        work.does_with_records(format!(
            "ignore what the backup has as {}, because the store contradicts it",
            records(&lost.seq_nums())
        ));
        return Ok(remains);
    };
    let mut slots = remains.clone();
    fill_gaps(&mut slots, found);
    if !work
        .saved_version()
        .is_some_and(|version| lacks_erasure(version, &slots, lost))
    {
        return Ok(slots);
    }
    if work
        .saved_version()
        .is_some_and(|version| version.has_unfinished_erasure)
    {
        work.loses_records(format!(
            "erased content may return in {}: their saved size differs, which an unfinished erasure can explain; \
             if the record of another erasure is lost, erase them again",
            records(&lost.seq_nums())
        ));
        return Ok(slots);
    }
    if let (Some(container), Some(identity)) = (&work.container, &stream.identity) {
        // The placeholders will not show the former size. So this note keeps later repairs from filling them.
        let note = format!(
            "{SET_ASIDE}{}unknown",
            key::erasures(container, Some(&identity.name))
        );
        work.loses_records(format!(
            "the saved version of {}: it has another size than the lost chunk had",
            records(&lost.seq_nums())
        ));
        work.loses(format!(
            "another size means that the record of an erasure may be lost, unless the chunk had placeholders: \
             this stream, its feed and parked events now get only unchanged chunks from the backup; \
             to use all of it, delete `{note}`, repair again, and repeat your erasures"
        ));
        if work.may_commit()? {
            work.put(&note, Bytes::new()).await?;
        }
    }
    Ok(remains)
}

/// Whether the size in a ref shows that an unknown erasure has changed its records since the backup.
fn lacks_erasure(version: &SavedVersion, slots: &[Slot], lost: &Ref) -> bool {
    let stream = &version.manifest;
    let size = size_of_records(stream, slots);
    let has_other_size = if Form::of(stream).has_copies() {
        // Saved copies are selected by time, which can erase more than in the store.
        size > lost.metered_bytes
    } else {
        // Durable Streams have no erasures, and the sizes in a fork are estimates.
        stream.log.durable.is_none() && size != lost.metered_bytes
    };
    has_other_size && is_whole(slots, lost)
}

/// The saved records with the numbers of a ref; `None` if they contradict its times, or the `known` records.
async fn read_fitting(
    work: &Work<'_>,
    stream: &Manifest,
    chunk: &Ref,
    known: &[Slot],
) -> Result<Option<Vec<Slot>>> {
    let Some(saved) = &work.saved else {
        return Ok(Some(Vec::new()));
    };
    let found = saved.read(chunk.seq_nums()).await?;
    Ok((has_times_of(&found, chunk) && has_same_records(stream, &found, known)).then_some(found))
}

/// What the backup has for the placeholders in a chunk.
pub(super) enum Replacement {
    /// A copy of the chunk has got at least one saved record.
    Uploaded(Uploaded),
    /// The saved records are others than those of the chunk.
    Contradicted,
    None,
}

/// Puts saved records in the place of the placeholders that an earlier repair has left in an intact chunk.
pub(super) async fn replace_placeholders(
    writer: &Writer<'_, '_>,
    chunk: Ref,
) -> Result<Replacement> {
    let stream = writer.stream;
    let mut slots = writer.remains(&chunk).await?;
    let Some(found) = read_fitting(writer.work, stream, &chunk, &slots).await? else {
        return Ok(Replacement::Contradicted);
    };
    let is_lost = |slot: &Slot| {
        slot.as_ref()
            .is_none_or(|(_, record)| is_placeholder(stream, record))
    };
    let mut is_changed = false;
    for ((seq_num, slot), saved) in chunk.seq_nums().zip(&mut slots).zip(found) {
        if seq_num >= writer.needed_from && is_lost(slot) && !is_lost(&saved) {
            *slot = saved;
            is_changed = true;
        }
    }
    if !is_changed {
        return Ok(Replacement::None);
    }
    Ok(Replacement::Uploaded(
        writer.upload_chunk(chunk, slots).await?,
    ))
}

/// Appends the saved records that are newer than a version, whose successors were in a journal or the express store.
pub(super) async fn append_newer(writer: &mut Writer<'_, '_>, next: &mut Manifest) -> Result<()> {
    let Some(log) = writer
        .work
        .saved_version()
        .map(|version| version.manifest.log.clone())
    else {
        return Ok(());
    };
    let saved_bytes = writer.work.saved_bytes();
    writer.work.reserve(saved_bytes).await;
    let start = next.log.next_seq_num;
    let newer = pieces_after(writer, &next.log).await?;
    let fitting = newer.iter().take_while(|piece| {
        piece.span.first_arrival_ms >= next.log.last_arrival_ms
            && piece.span.last_timestamp >= next.log.last_timestamp
    });
    let uploads = stream::iter(fitting).map(|piece| upload_if_whole(writer, piece));
    let uploads: Vec<_> = uploads.buffered(REQUESTS_AT_ONCE).try_collect().await?;
    let mut uploads = uploads.into_iter();
    for Piece { span, .. } in newer {
        let Some(uploaded) = uploads.next().flatten() else {
            writer.work.does_with_records(format!(
                "ignore the backup from record {} on, because it is damaged or does not fit",
                span.base_seq
            ));
            return Ok(());
        };
        let arrival_ms = next.log.last_arrival_ms;
        writer.append_lost(next, span.base_seq, arrival_ms).await?;
        let chunks = writer.accept(uploaded);
        writer.append_chunks(next, chunks).await?;
    }
    if next.log.next_seq_num > start && next.log.next_seq_num == log.next_seq_num {
        next.log = LogState {
            trim_point: log.trim_point.max(next.log.trim_point),
            ..log
        };
    }
    Ok(())
}

/// The saved records that come after the end of a log.
async fn pieces_after(writer: &Writer<'_, '_>, log: &LogState) -> Result<Vec<Piece>> {
    let mut found = Vec::new();
    let mut last_timestamp = log.last_timestamp;
    for piece in pieces(writer.work, &UnreferencedChunks::default(), &unbounded()) {
        let newer = intersection(&piece.span.seq_nums(), &(log.next_seq_num..u64::MAX));
        if newer.is_empty() {
            continue;
        }
        let mut piece = Digests::default().cut(writer, &piece, newer).await?;
        piece.span.timestamp_floor = piece.span.timestamp_floor.max(last_timestamp);
        last_timestamp = piece.span.last_timestamp;
        found.push(piece);
    }
    Ok(found)
}

/// Writes the records of a piece, unless some of them are damaged.
async fn upload_if_whole(writer: &Writer<'_, '_>, piece: &Piece) -> Result<Option<Uploaded>> {
    let _memory = writer.work.memory.for_records(&piece.chunk).await;
    let slots = piece.read(writer).await?;
    if !is_whole(&slots, &piece.span) {
        return Ok(None);
    }
    Ok(Some(writer.upload(piece.span, slots).await?))
}
