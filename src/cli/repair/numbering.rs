//! Gives sequence numbers to the records of a lost index page or manifest.
//!
//! A number that an index page, a journal or a backup has stored wins, unless they disagree. Any other number is a
//! guess, which the plan names, and after which the stream begins another history.
//!
//! So the stored numbers are laid out first. The gaps between them get the records of the remaining chunks
//! (`guess.rs`), and then placeholders. A guess can therefore never displace a record with a stored number. A feed
//! gets placeholders instead of guesses, because its positions must never name other events.
//!
//! This file only writes new objects, which count once the caller commits a manifest. See `docs/design/repairs.md`.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::ops::Range;

use futures::{StreamExt, TryStreamExt, stream};

use crate::cli::repair::erased_copies;
use crate::cli::repair::guess::Unnumbered;
use crate::cli::repair::overlap::{has_times_within, intersection, is_compatible, skip, uncovered};
use crate::cli::repair::piece::{Digests, Piece, PieceOrigin};
use crate::cli::repair::unreferenced::{Chunk, UnreferencedChunks, moved};
use crate::cli::repair::writer::{Uploaded, Writer, check_gap, span};
use crate::cli::repair::{memory::REQUESTS_AT_ONCE, work::Result};
use crate::storage::format::{index::Ref, placeholder::add_range};
use crate::storage::ranges::LOST_RECORDS_MAX;
use crate::types::{display::records, id::ObjectId};

/// Lays out the records of one span of a stream.
pub(super) struct Numbering<'n, 'a, 'w> {
    writer: &'n mut Writer<'a, 'w>,
    unreferenced: &'n mut UnreferencedChunks,
    /// The numbers and times within which all records lie.
    bounds: Ref,
    /// The records with stored numbers, by their first one. They do not overlap, and their times do not decrease.
    stored: BTreeMap<u64, Piece>,
    /// The chunks whose stored numbers were accepted.
    numbered: HashSet<ObjectId>,
    /// The chunks with records that the preferred source of their numbers lacks. They never count as placed.
    covered: HashSet<ObjectId>,
    /// The pieces whose stored numbers contradict those of a preferred source.
    rejected: Vec<Piece>,
    unnumbered: Unnumbered,
    digests: Digests,
}

/// The bounds of a stream of which nothing is known.
pub(super) fn unbounded() -> Ref {
    span(0..u64::MAX, 0..=u64::MAX, 0..=u64::MAX)
}

/// The part of a span that follows a ref.
fn after(earlier: &Ref, all: &Ref) -> Ref {
    span(
        earlier.end_seq()..all.end_seq(),
        earlier.last_timestamp..=all.last_timestamp,
        earlier.last_arrival_ms..=all.last_arrival_ms,
    )
}

fn is_ordered(earlier: &Ref, later: &Ref) -> bool {
    earlier.last_arrival_ms <= later.first_arrival_ms
        && earlier.last_timestamp <= later.last_timestamp
}

/// Puts a piece at the start of a span, and removes its records from the span.
fn place(mut piece: Piece, rest: &mut Ref) -> Piece {
    let own = piece.span;
    piece.span = Ref {
        base_seq: rest.base_seq,
        timestamp_floor: own.timestamp_floor.max(rest.timestamp_floor),
        last_timestamp: own.last_timestamp.max(rest.timestamp_floor),
        first_arrival_ms: own.first_arrival_ms.max(rest.first_arrival_ms),
        last_arrival_ms: own.last_arrival_ms.max(rest.first_arrival_ms),
        ..own
    };
    *rest = after(&piece.span, rest);
    piece
}

/// Names the saved records that were `erased` again, and the `suspected` ranges in which none could be singled out.
fn declare_lost_erasures(
    writer: &mut Writer<'_, '_>,
    erased: &BTreeSet<u64>,
    suspected: &[Range<u64>],
) {
    let mut ranges = Vec::new();
    for at in erased.range(writer.needed_from..) {
        add_range(&mut ranges, *at..at + 1);
    }
    for range in ranges {
        writer.work.loses_records(format!(
            "{}: the saved content stays out, because the store has an erased copy with the same times; \
             the record of that erasure may be lost, so request it again",
            records(&range)
        ));
    }
    for range in suspected {
        if erased.range(range.clone()).next().is_none() {
            writer.work.loses_records(format!(
                "erased content may return in {}, because the record of an erasure is lost: check these records, and erase them again",
                records(range)
            ));
        }
    }
}

/// Writes the chunks for a piece, without the content at the `erased` positions.
async fn upload(
    writer: &Writer<'_, '_>,
    piece: &Piece,
    erased: &BTreeSet<u64>,
) -> Result<Uploaded> {
    let work = &*writer.work;
    let span = piece.span;
    let whole = Ref {
        id: piece.chunk.id,
        ..span
    };
    let is_unchanged = piece.is_whole() && erased.range(span.seq_nums()).next().is_none();
    match piece.source {
        PieceOrigin::Indexed if is_unchanged && !piece.is_guess => Ok(Uploaded::unchanged(whole)),
        PieceOrigin::Indexed | PieceOrigin::Unreferenced if is_unchanged => {
            let _memory = work.memory.for_object(whole.chunk_bytes()).await;
            let copy = moved(&whole, ObjectId::fresh(), writer.stream.data_class());
            work.copy(&writer.key(&whole), &writer.key(&copy)).await?;
            Ok(Uploaded::unchanged(copy))
        }
        PieceOrigin::Lost => {
            let _memory = work.memory.for_records(&span).await;
            writer.upload_gap(span).await
        }
        _ => {
            let _memory = work.memory.for_records(&piece.chunk).await;
            if let PieceOrigin::Damaged = piece.source {
                work.set_aside(&writer.key(&piece.chunk)).await?;
            }
            let mut slots = piece.read(writer).await?;
            erased_copies::erase(writer.stream, erased, span.base_seq, &mut slots);
            writer.upload(span, slots).await
        }
    }
}

impl<'n, 'a, 'w> Numbering<'n, 'a, 'w> {
    /// Finds the records within `bounds`. `others` are the pieces whose numbers are stored outside index pages.
    pub(super) async fn load(
        writer: &'n mut Writer<'a, 'w>,
        unreferenced: &'n mut UnreferencedChunks,
        bounds: Ref,
        others: Vec<Piece>,
    ) -> Result<Self> {
        let find = |refs: &[Ref]| -> Vec<Piece> {
            refs.iter()
                .filter(|named| !intersection(&named.seq_nums(), &bounds.seq_nums()).is_empty())
                .filter_map(|named| unreferenced.find(named))
                .collect()
        };
        // Chunks in the store come first, because they need no upload. Of two versions, the erased one is newer.
        let (mut complete, incomplete): (Vec<_>, Vec<_>) = find(&unreferenced.numbered)
            .into_iter()
            .partition(|piece| unreferenced.is_complete(piece));
        let chunk_of = |piece: &Piece| unreferenced.chunks.get(&piece.chunk.id);
        complete.sort_by_key(|piece| chunk_of(piece).is_none_or(|chunk| chunk.erased == 0));
        let mut tentative = find(&unreferenced.tentative);
        for piece in &mut tentative {
            piece.is_guess = true;
            if chunk_of(piece).is_some_and(Chunk::has_only_placeholders) {
                piece.source = PieceOrigin::Lost;
            }
        }
        let mut numbering = Self {
            writer,
            unreferenced,
            bounds,
            stored: BTreeMap::new(),
            numbered: HashSet::new(),
            covered: HashSet::new(),
            rejected: Vec::new(),
            unnumbered: Unnumbered::default(),
            digests: Digests::default(),
        };
        for piece in [complete, others, incomplete, tentative]
            .into_iter()
            .flatten()
        {
            numbering.offer(&piece).await?;
        }
        let mut chunks: Vec<_> = numbering.unreferenced.chunks.values().copied().collect();
        chunks.retain(|Chunk { summary, .. }| {
            !numbering.numbered.contains(&summary.id)
                && !numbering.unreferenced.placed.contains(&summary.id)
        });
        let known = numbering.stored.values().cloned().collect();
        let digests = &mut numbering.digests;
        let collect = Unnumbered::collect(numbering.writer, digests, chunks, known, &bounds);
        numbering.unnumbered = collect.await?;
        Ok(numbering)
    }

    /// Takes from a piece with stored numbers what no earlier one has. If it contradicts those, they become guesses.
    async fn offer(&mut self, offered: &Piece) -> Result<()> {
        let range = intersection(&offered.span.seq_nums(), &self.bounds.seq_nums());
        if range.is_empty() {
            return Ok(());
        }
        let piece = self.cut(offered, range.clone()).await?;
        // The bounds come from a committed ref. What does not fit them was never committed, or in another history.
        let has_other_end = range.end == self.bounds.end_seq()
            && piece.is_whole()
            && piece.span.last_arrival_ms != self.bounds.last_arrival_ms;
        if has_other_end || !has_times_within(&piece.span, &self.bounds) {
            return Ok(());
        }
        let earlier = self.stored.range(..range.end).rev();
        let rivals: Vec<_> = earlier
            .map(|(_, rival)| rival.clone())
            .take_while(|rival| rival.span.end_seq() > range.start)
            .collect();
        let mut disputed = Vec::new();
        for rival in &rivals {
            if !self.has_same_records(&piece, rival).await? {
                disputed.push(rival.span.base_seq);
            }
        }
        let taken = rivals.iter().map(|rival| rival.span.seq_nums()).collect();
        let mut parts = Vec::new();
        for free in uncovered(range.clone(), taken) {
            let part = self.cut(&piece, free.clone()).await?;
            if free != range && matches!(part.source, PieceOrigin::Lost) {
                continue;
            }
            let before = self.stored.range(..free.start).next_back();
            let before = before.filter(|(_, other)| !is_ordered(&other.span, &part.span));
            let next = self.stored.range(free.end..).next();
            let next = next.filter(|(_, other)| !is_ordered(&part.span, &other.span));
            disputed.extend(before.into_iter().chain(next).map(|(at, _)| *at));
            parts.push((free.start, part));
        }
        if disputed.is_empty() {
            for rival in rivals {
                self.back_up(rival, &piece).await?;
            }
            self.stored.extend(parts);
            if piece.is_whole() {
                self.numbered.insert(piece.chunk.id);
            }
        } else if !piece.is_guess {
            for at in disputed {
                self.stored.entry(at).and_modify(|won| won.is_guess = true);
            }
            self.rejected.push(piece);
        }
        Ok(())
    }

    /// Keeps the records of a piece that a compatible `rival` lacks, although it has won their numbers.
    async fn back_up(&mut self, mut rival: Piece, piece: &Piece) -> Result<()> {
        if !matches!(
            rival.source,
            PieceOrigin::Saved | PieceOrigin::Damaged | PieceOrigin::Lost
        ) {
            return Ok(());
        }
        let both = intersection(&rival.span.seq_nums(), &piece.span.seq_nums());
        let won = self.digests.load(self.writer, &rival).await?;
        let offered = self.digests.load(self.writer, piece).await?;
        let has_more = both.into_iter().any(|at| {
            matches!(skip(&offered, at - piece.span.base_seq), [Some(_), ..])
                && !matches!(skip(&won, at - rival.span.base_seq), [Some(_), ..])
        });
        if !has_more {
            return Ok(());
        }
        self.covered.insert(piece.chunk.id);
        if matches!(rival.source, PieceOrigin::Saved) && !piece.is_guess {
            rival.fallbacks.push(piece.clone());
            // The digests under the former id are outdated.
            rival.span.id = ObjectId::fresh();
            self.stored.insert(rival.span.base_seq, rival);
        }
        Ok(())
    }

    async fn cut(&mut self, piece: &Piece, seq_nums: Range<u64>) -> Result<Piece> {
        self.digests.cut(self.writer, piece, seq_nums).await
    }

    /// Whether two pieces agree about the positions that both have.
    async fn has_same_records(&mut self, own: &Piece, other: &Piece) -> Result<bool> {
        if own.has_same_chunk(other) && own.chunk_start() == other.chunk_start() {
            return Ok(true);
        }
        let start = own.span.base_seq.max(other.span.base_seq);
        let records = self.digests.load(self.writer, own).await?;
        let others = self.digests.load(self.writer, other).await?;
        Ok(is_compatible(
            skip(&records, start - own.span.base_seq),
            skip(&others, start - other.span.base_seq),
        ))
    }

    /// Pieces for all numbers of the bounds.
    pub(super) fn lay_out(&mut self) -> Vec<Piece> {
        let mut rest = self.bounds;
        let mut pieces = self.lay_out_stored(&mut rest);
        pieces.extend(self.fill(rest));
        // A page does not say to which history it belongs. Only an exact fit into the bounds shows that, or a backup.
        let saved = self
            .writer
            .work
            .saved_version()
            .filter(|saved| saved.obstacle.is_none());
        let saved_end = saved.map_or(0, |saved| saved.manifest.log.next_seq_num);
        let has_guess = pieces.iter().any(|piece| piece.is_guess);
        if has_guess && !self.writer.stream.header.is_without_losses() {
            for piece in &mut pieces {
                piece.is_guess |=
                    matches!(piece.source, PieceOrigin::Indexed | PieceOrigin::Damaged)
                        && piece.span.end_seq() > saved_end;
            }
        }
        pieces
    }

    /// Pieces for all records of a stream without a manifest. `end` is an empty span up to which the stream is known
    /// to have reached, and comes from the same source as its trim point.
    pub(super) async fn lay_out_all(&mut self, mut end: Option<Ref>) -> Result<Vec<Piece>> {
        if !self.rejected.is_empty() {
            // The trim point may belong to other numbers.
            self.writer.needed_from = 0;
            end = None;
        }
        let trim_point = self.writer.needed_from;
        let is_start_known = end.is_some();
        // A page still tells how far the stream has reached if its last chunks are gone.
        let ends = self.unreferenced.numbered.iter().chain(&end);
        let last = self.stored.values().next_back().map(|last| last.span);
        let end = ends
            .max_by_key(|known| known.end_seq())
            .map(|known| after(known, known));
        if let Some(end) = end
            && last.is_none_or(|last| last.end_seq() < end.base_seq && is_ordered(&last, &end))
        {
            self.stored
                .insert(end.base_seq, Piece::new(PieceOrigin::Lost, end));
        }
        if let Some(last) = self.stored.values().next_back() {
            let at_ms = last.span.last_arrival_ms;
            let split = self
                .unnumbered
                .split_after(self.writer, &mut self.digests, at_ms);
            split.await?;
        }
        let start = match self.stored.values().next().map(|first| first.span) {
            None => trim_point,
            Some(first) if first.base_seq <= trim_point => first.base_seq,
            Some(first) => {
                let counted = first
                    .base_seq
                    .saturating_sub(self.unnumbered.count_before(&first));
                // A journal has a current trim point, so all records from there on have existed.
                if is_start_known
                    && !self
                        .unreferenced
                        .numbered
                        .iter()
                        .any(|named| named.base_seq == first.base_seq)
                {
                    check_gap(&(trim_point..counted.max(trim_point)), LOST_RECORDS_MAX)?;
                    counted.min(trim_point)
                } else {
                    counted
                }
            }
        };
        let mut rest = span(start..u64::MAX, 0..=u64::MAX, 0..=u64::MAX);
        let mut pieces = self.lay_out_stored(&mut rest);
        for piece in self.unnumbered.take_for(&rest) {
            pieces.push(place(piece, &mut rest));
        }
        pieces.retain(|piece| piece.span.end_seq() > trim_point || piece.span.count == 0);
        if let Some(Piece {
            source: PieceOrigin::Lost,
            span,
            ..
        }) = pieces.first_mut()
        {
            let trimmed = trim_point.saturating_sub(span.base_seq).min(span.count);
            span.base_seq += trimmed;
            span.count -= trimmed;
        }
        self.unreferenced.may_hold_lost_records = true;
        Ok(pieces)
    }

    /// Covers a span up to its last stored number.
    fn lay_out_stored(&mut self, rest: &mut Ref) -> Vec<Piece> {
        let mut pieces = Vec::new();
        for piece in std::mem::take(&mut self.stored).into_values() {
            let gap = span(
                rest.base_seq..piece.span.base_seq,
                rest.timestamp_floor..=piece.span.timestamp_floor,
                rest.first_arrival_ms..=piece.span.first_arrival_ms,
            );
            for mut filler in self.fill(gap) {
                if let (PieceOrigin::Lost, PieceOrigin::Journal(_)) =
                    (&filler.source, &piece.source)
                {
                    // With all times of the next record, a placeholder would later look like its replacement.
                    filler.span.last_timestamp = filler.span.timestamp_floor;
                }
                pieces.push(place(filler, rest));
            }
            pieces.push(place(piece, rest));
        }
        pieces
    }

    /// Fills a gap with the records that arrived in its time, then with placeholders.
    fn fill(&mut self, mut gap: Ref) -> Vec<Piece> {
        let mut pieces = Vec::new();
        if gap.end_seq() <= self.writer.needed_from {
            // With the earliest time, the placeholders of expired records have expired, too.
            gap.last_arrival_ms = gap.first_arrival_ms;
        } else if gap.count > 0 {
            for piece in self.unnumbered.take_for(&gap) {
                pieces.push(place(piece, &mut gap));
            }
        }
        if gap.count > 0 {
            pieces.push(Piece::new(PieceOrigin::Lost, gap));
        }
        pieces
    }

    /// Writes the chunks for a layout, and declares its guesses and losses to the writer.
    pub(super) async fn write(self, mut pieces: Vec<Piece>) -> Result<Vec<Ref>> {
        let Self {
            writer,
            unreferenced,
            mut numbered,
            ..
        } = self;
        numbered.retain(|id| !self.covered.contains(id));
        let erased = erased_copies::find(writer, unreferenced, &pieces, &self.bounds).await?;
        for piece in &mut pieces {
            if piece.is_guess && writer.stream.is_feed() {
                numbered.remove(&piece.chunk.id);
                *piece = Piece::new(PieceOrigin::Lost, piece.span);
            }
            let span = piece.span;
            let is_lost = matches!(piece.source, PieceOrigin::Lost);
            unreferenced.may_hold_lost_records |=
                (is_lost || piece.is_guess) && span.end_seq() > writer.needed_from;
            if piece.is_guess && !is_lost {
                let source = if piece.skipped == 0 {
                    piece.chunk
                } else {
                    span
                };
                writer.note_guess(&span, source.first_arrival_ms);
            }
        }
        let uploads = stream::iter(&pieces).map(|piece| upload(writer, piece, &erased));
        let uploads: Vec<_> = uploads.buffered(REQUESTS_AT_ONCE).try_collect().await?;
        let mut refs = Vec::new();
        for (piece, uploaded) in pieces.iter().zip(uploads) {
            unreferenced.may_hold_lost_records |=
                uploaded.has_placeholders() && !matches!(piece.source, PieceOrigin::Lost);
            refs.extend(writer.accept(uploaded));
        }
        for piece in self.rejected {
            if let PieceOrigin::Journal(slots) = piece.source {
                writer
                    .set_records_aside(piece.chunk, slots.to_vec())
                    .await?;
            }
        }
        declare_lost_erasures(writer, &erased, &self.unnumbered.revived);
        // A guess can put records below the trim point, where no read finds them.
        let served = pieces
            .iter()
            .filter(|piece| piece.span.base_seq >= writer.needed_from);
        unreferenced
            .placed
            .extend(self.unnumbered.into_placed(served));
        unreferenced.placed.extend(numbered);
        Ok(refs)
    }
}
