//! Guesses the order of the records whose sequence numbers nothing has stored.
//!
//! The only clue is the arrival time, and it can mislead: of two writers, the later one may have committed first, and
//! a chunk can hold appends that were refused. So every piece from here is marked as a guess, even if it fits exactly.
//! A record with several copies is offered once, and an erased copy is preferred to the original.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::ops::Range;

use crate::cli::repair::overlap::{
    has_more_erased, has_times_within, is_compatible, overlap, uncovered,
};
use crate::cli::repair::piece::{Digests, Piece, PieceOrigin};
use crate::cli::repair::unreferenced::Chunk;
use crate::cli::repair::work::Result;
use crate::cli::repair::writer::{PLACEHOLDERS_MAX, Writer};
use crate::storage::format::index::Ref;
use crate::types::id::ObjectId;

/// Time for which other appends can overtake one that is being uploaded.
const OVERTAKEN_MS_MAX: u64 = 60_000;

/// The records that have no stored number and no place yet.
#[derive(Default)]
pub(super) struct Unnumbered {
    /// In the order of arrival.
    pieces: Vec<Piece>,
    /// For each chunk, how many of its records still need a place. A chunk is absent if it must be kept in any case.
    unplaced: HashMap<ObjectId, u64>,
    /// Saved records of which the store has an erased copy, although no known erasure selects them.
    pub(super) revived: Vec<Range<u64>>,
}

/// Whether a chunk may be that of an append which arrived before a span, but was committed in it.
fn may_be_overtaken(chunk: &Ref, span: &Ref) -> bool {
    let before = span.first_arrival_ms.saturating_sub(OVERTAKEN_MS_MAX)..span.first_arrival_ms;
    chunk.first_arrival_ms == chunk.last_arrival_ms
        && before.contains(&chunk.first_arrival_ms)
        && chunk.last_timestamp <= span.last_timestamp
}

fn count_of(pieces: &[Piece]) -> u64 {
    pieces.iter().map(|piece| piece.span.count).sum()
}

impl Unnumbered {
    /// Collects the records of the `chunks` that may belong within `bounds`, and that no `known` piece has.
    pub(super) async fn collect(
        writer: &Writer<'_, '_>,
        digests: &mut Digests,
        mut chunks: Vec<Chunk>,
        mut known: Vec<Piece>,
        bounds: &Ref,
    ) -> Result<Self> {
        chunks.retain(|Chunk { summary, .. }| {
            has_times_within(summary, bounds) || may_be_overtaken(summary, bounds)
        });
        chunks.sort_by_key(|chunk| {
            let size = Reverse((chunk.erased, chunk.summary.count));
            (chunk.lost, !chunk.is_intact, size)
        });
        let mut all = Self::default();
        let mut placeholders = HashSet::new();
        for chunk in chunks {
            let source = if chunk.is_intact {
                PieceOrigin::Unreferenced
            } else {
                PieceOrigin::Damaged
            };
            let piece = Piece {
                is_guess: true,
                ..Piece::new(source, chunk.summary)
            };
            let mut copies = Copies::default();
            // Old data can have equal chunks of this size for different positions.
            if chunk.lost != PLACEHOLDERS_MAX || !chunk.has_only_placeholders() {
                copies = Copies::find(writer, digests, &piece, &known).await?;
            }
            all.revived.extend(copies.revived);
            let mut parts = Vec::new();
            for free in uncovered(piece.span.seq_nums(), copies.ranges) {
                parts.push(digests.cut(writer, &piece, free).await?);
            }
            if !copies.may_be_distinct && chunk.is_intact {
                all.unplaced.insert(chunk.summary.id, count_of(&parts));
            }
            if chunk.has_only_placeholders() {
                placeholders.insert(chunk.summary.id);
            }
            if !parts.is_empty() {
                known.push(piece);
            }
            all.pieces.extend(parts);
        }
        all.pieces.sort_by_key(|piece| {
            let span = &piece.span;
            let arrivals = (span.first_arrival_ms, span.last_arrival_ms);
            let timestamps = (span.timestamp_floor, span.last_timestamp);
            // Placeholders can have the times of the record after them. The longest chunk of a gap is its first.
            let lost = placeholders.contains(&piece.chunk.id).then_some(span.count);
            (arrivals, timestamps, Reverse(lost), piece.skipped)
        });
        // An append that lies long before the end of an earlier chunk, but not in that chunk, was never committed.
        let mut newest_ms = 0;
        all.pieces.retain(|Piece { span, .. }| {
            newest_ms = span.last_arrival_ms.max(newest_ms);
            newest_ms - span.last_arrival_ms <= OVERTAKEN_MS_MAX
        });
        Ok(all)
    }

    /// Divides the pieces that have records from both before and after a time.
    pub(super) async fn split_after(
        &mut self,
        writer: &Writer<'_, '_>,
        digests: &mut Digests,
        at_ms: u64,
    ) -> Result<()> {
        for piece in std::mem::take(&mut self.pieces) {
            let all = piece.span.seq_nums();
            let mut middle = all.end;
            if (piece.span.first_arrival_ms + 1..piece.span.last_arrival_ms).contains(&at_ms) {
                let records = digests.load(writer, &piece).await?;
                let older = records
                    .iter()
                    .take_while(|record| record.is_none_or(|record| record.arrival_ms <= at_ms));
                middle = all.start + older.count() as u64;
            }
            for part in [all.start..middle, middle..all.end] {
                if !part.is_empty() {
                    self.pieces.push(digests.cut(writer, &piece, part).await?);
                }
            }
        }
        Ok(())
    }

    /// Number of the records that have arrived before a ref.
    pub(super) fn count_before(&self, later: &Ref) -> u64 {
        let spans = self.pieces.iter().map(|piece| &piece.span);
        spans
            .filter(|span| span.first_arrival_ms < later.first_arrival_ms)
            .filter(|span| span.last_arrival_ms <= later.first_arrival_ms)
            .map(|span| span.count)
            .sum()
    }

    /// Takes the pieces that have arrived in the time of a gap, as far as they fit into it.
    pub(super) fn take_for(&mut self, gap: &Ref) -> Vec<Piece> {
        let mut taken = self.pieces.clone();
        taken.retain(|piece| has_times_within(&piece.span, gap));
        let count = count_of(&taken);
        let bytes: u64 = taken.iter().map(|piece| piece.span.metered_bytes).sum();
        // A chunk is probably that of a failed append if the others fill the gap exactly, and none of them has its size.
        let is_surplus = |Piece { span, .. }: &Piece| {
            count - span.count == gap.count
                && [0, bytes - span.metered_bytes].contains(&gap.metered_bytes)
        };
        if taken.iter().filter(|piece| is_surplus(piece)).count() == 1 {
            taken.retain(|piece| !is_surplus(piece));
        }
        let mut room = gap.count;
        taken.retain(|piece| {
            let left = room.checked_sub(piece.span.count);
            room = left.unwrap_or(room);
            left.is_some()
        });
        let is_missed =
            |piece: &&Piece| piece.span.count == room && may_be_overtaken(&piece.span, gap);
        if let Some(overtaken) = self.pieces.iter().rfind(is_missed) {
            taken.insert(0, overtaken.clone());
        }
        let ids: HashSet<_> = taken.iter().map(|piece| piece.span.id).collect();
        self.pieces.retain(|piece| !ids.contains(&piece.span.id));
        taken
    }

    /// The chunks of which nothing is missing from a stream that serves these pieces.
    pub(super) fn into_placed<'a>(
        mut self,
        served: impl Iterator<Item = &'a Piece>,
    ) -> Vec<ObjectId> {
        for piece in served {
            if let Some(unplaced) = self.unplaced.get_mut(&piece.chunk.id) {
                *unplaced = unplaced.saturating_sub(piece.span.count);
            }
        }
        self.unplaced.retain(|_, unplaced| *unplaced == 0);
        self.unplaced.into_keys().collect()
    }
}

/// The records of a chunk that other pieces have, too.
#[derive(Default)]
struct Copies {
    ranges: Vec<Range<u64>>,
    /// Whether some may be other records after all. Clients can append equal records within one millisecond.
    may_be_distinct: bool,
    /// See [`Unnumbered::revived`].
    revived: Vec<Range<u64>>,
}

impl Copies {
    async fn find(
        writer: &Writer<'_, '_>,
        digests: &mut Digests,
        piece: &Piece,
        known: &[Piece],
    ) -> Result<Self> {
        let span = &piece.span;
        let whole = Self {
            ranges: Vec::from([span.seq_nums()]),
            may_be_distinct: true,
            revived: Vec::new(),
        };
        if known.iter().any(|other| other.has_same_chunk(piece)) {
            return Ok(whole);
        }
        let mut copies = Self::default();
        for other in known {
            if other.span.first_arrival_ms > span.last_arrival_ms
                || other.span.last_arrival_ms < span.first_arrival_ms
            {
                continue;
            }
            let own = digests.load(writer, piece).await?;
            let others = digests.load(writer, other).await?;
            if matches!(other.source, PieceOrigin::Saved) && has_more_erased(&own, &others) {
                copies.revived.push(other.span.seq_nums());
            }
            // The replacement of a damaged chunk may share no record with it, but has its count and its last times.
            let shape = |span: &Ref| (span.count, span.last_arrival_ms, span.last_timestamp);
            if shape(span) == shape(&other.span) && is_compatible(&own, &others) {
                return Ok(Self {
                    revived: copies.revived,
                    ..whole
                });
            }
            let range = overlap(&own, &others);
            let records = own.get(range.clone()).unwrap_or_default();
            let mut arrivals = records.iter().flatten().map(|record| record.arrival_ms);
            if let Some(first_ms) = arrivals.next() {
                // A lost record in the other piece may be intact in this one.
                copies.may_be_distinct |=
                    arrivals.all(|at_ms| at_ms == first_ms) || others.iter().any(Option::is_none);
                copies.ranges.push(range.start as u64..range.end as u64);
            }
        }
        Ok(copies)
    }
}
