//! A range of consecutive records that a repair has found, and the source from which they can be read.
//!
//! A repair puts a stream together from chunks in the store, from the backup and from journals. These sources overlap, so it
//! often needs only a part of one. For example, if the backup has the records 0 to 9 and a chunk has 5 to 14, the stream
//! gets two [`Piece`]s: all of the backup's, and the last five records of the chunk.
//!
//! A piece from a chunk holds no records, so the memory of a repair does not grow with the bytes of a stream. Pieces are
//! compared by the [`Digests`] of their records, and read only when the new chunks are written.

use std::{collections::HashMap, ops::Range, rc::Rc};

use futures::FutureExt;

use crate::cli::repair::overlap::{Digest, is_erased, skip};
use crate::cli::repair::work::Result;
use crate::cli::repair::writer::{Writer, span};
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::placeholder::is_placeholder;
use crate::storage::format::salvage::{Slot, fill_gaps, inline_records, is_whole};
use crate::storage::format::tail::InlineCommit;
use crate::types::id::ObjectId;

/// Digests that one step keeps for further comparisons. They take about 20 MB.
const CACHED_DIGESTS_MAX: usize = 500_000;

/// Where the records of a [`Piece`] are.
#[derive(Clone)]
pub(super) enum PieceOrigin {
    /// An intact chunk to which a surviving index page refers. It can keep its key.
    Indexed,
    /// An intact chunk to which no page refers. It is copied to a new key, because a server or sweeper may still delete it as garbage.
    Unreferenced,
    /// A chunk in which some blocks may still be readable.
    Damaged,
    /// An intact chunk of the store that the backup has, too. It may have content that was erased since the backup, so it is
    /// written again without that.
    Unerased,
    /// A chunk or the inline tail in the backup.
    Saved,
    /// Records of a journal.
    Journal(Rc<[Slot]>),
    /// Nowhere, so the records become placeholders.
    Lost,
}

/// Consecutive records of one source.
#[derive(Clone)]
pub(super) struct Piece {
    pub(super) source: PieceOrigin,
    /// The ref to all records of the source, of which this piece may be a part.
    pub(super) chunk: Ref,
    /// Number of the records of `chunk` that come before this piece.
    pub(super) skipped: u64,
    /// The sequence numbers and times of this piece's records. Its id names no object, and is the key in [`Digests`].
    pub(super) span: Ref,
    /// Whether the sequence numbers are guessed, because no index page, journal or backup has stored them, or these disagree.
    pub(super) is_guess: bool,
    /// Pieces for the same positions, which supply the records that are damaged in the backup.
    pub(super) fallbacks: Vec<Self>,
}

impl Piece {
    /// All records that a ref names.
    pub(super) fn new(source: PieceOrigin, chunk: Ref) -> Self {
        let id = ObjectId::fresh();
        Self {
            source,
            chunk,
            skipped: 0,
            span: Ref { id, ..chunk },
            is_guess: false,
            fallbacks: Vec::new(),
        }
    }

    /// The records of consecutive commits, the first of which has the sequence number `first`.
    pub(super) fn of_commits(first: u64, commits: &[InlineCommit]) -> Option<Self> {
        let slots = inline_records(commits);
        let (first_ms, oldest) = slots.iter().flatten().next()?;
        let newest = commits.last()?;
        let all = span(
            first..first + slots.len() as u64,
            oldest.timestamp..=newest.last_timestamp,
            *first_ms..=newest.arrival_ms,
        );
        Some(Self::new(PieceOrigin::Journal(slots.into()), all))
    }

    /// Whether this piece has all records of its source.
    pub(super) fn is_whole(&self) -> bool {
        self.span.count == self.chunk.count
    }

    /// Whether both pieces come from chunks with the same bytes.
    pub(super) fn has_same_chunk(&self, other: &Self) -> bool {
        let content = self.chunk.content();
        self.chunk.id == other.chunk.id || content.is_some() && content == other.chunk.content()
    }

    /// The sequence number that this piece implies for the first record in its chunk, even if that record is trimmed or
    /// skipped. Two pieces of one chunk agree about all positions if they agree about this one.
    pub(super) fn chunk_start(&self) -> u64 {
        let first = match self.chunk.target {
            Target::Chunk { first, .. } => first,
            Target::Page { .. } => 0,
        };
        self.span.base_seq.wrapping_sub(first + self.skipped)
    }

    /// Reads the records of this piece. A damaged record is `None`, and the result ends early if the last ones are lost.
    pub(super) async fn read(&self, writer: &Writer<'_, '_>) -> Result<Vec<Slot>> {
        let all = match &self.source {
            PieceOrigin::Indexed | PieceOrigin::Unreferenced | PieceOrigin::Damaged => {
                writer.remains(&self.chunk).await?
            }
            PieceOrigin::Unerased | PieceOrigin::Saved => self.read_saved(writer).await?,
            PieceOrigin::Journal(slots) => slots.to_vec(),
            PieceOrigin::Lost => Vec::new(),
        };
        let numbered = (0..self.skipped + self.span.count).zip(all);
        Ok(numbered
            .filter(|(index, _)| *index >= self.skipped)
            .map(|(_, slot)| slot)
            .collect())
    }

    /// Reads all records of a saved chunk or inline tail, without erased content. What the backup lacks comes from the
    /// same chunk in the store, and then from the fallbacks.
    async fn read_saved(&self, writer: &Writer<'_, '_>) -> Result<Vec<Slot>> {
        let chunk = &self.chunk;
        let mut slots = Vec::new();
        if let (PieceOrigin::Saved, Some(saved)) = (&self.source, &writer.work.saved) {
            slots = saved.read(chunk.seq_nums()).await?;
        }
        let is_inline_tail = chunk.is_page();
        if !is_whole(&slots, chunk)
            && !is_inline_tail
            && let Some(version) = writer.work.saved_version()
        {
            let remains = writer.remains(chunk).await?;
            fill_gaps(&mut slots, version.erase(chunk.base_seq, remains));
        }
        for fallback in &self.fallbacks {
            slots = fallback.fill_lost(writer, chunk.seq_nums(), slots).await?;
        }
        Ok(slots)
    }

    /// Puts the records of this piece in the place of the damaged records and placeholders among `slots`, which have the
    /// positions `seq_nums`.
    async fn fill_lost(
        &self,
        writer: &Writer<'_, '_>,
        seq_nums: Range<u64>,
        slots: Vec<Slot>,
    ) -> Result<Vec<Slot>> {
        let first = self.span.base_seq;
        let mut own = self.read(writer).boxed_local().await?;
        if let Some(version) = writer.work.saved_version() {
            own = version.erase(first, own);
        }
        let mut own: HashMap<_, _> = (first..).zip(own).collect();
        let mut slots = slots.into_iter();
        let mut filled = Vec::new();
        for seq_num in seq_nums {
            let slot: Slot = slots.next().flatten();
            let is_lost = slot.as_ref().is_none_or(|(_, record)| {
                is_placeholder(writer.stream, record) && !is_erased(writer.stream, record)
            });
            let replacement = own.remove(&seq_num).flatten().filter(|_| is_lost);
            filled.push(replacement.or(slot));
        }
        Ok(filled)
    }

    /// The part of this piece with these sequence numbers. Its times come from the `digests` of the whole piece. If none of
    /// its records is readable, its source is [`PieceOrigin::Lost`].
    fn part(&self, seq_nums: Range<u64>, digests: &[Option<Digest>]) -> Self {
        let skipped = seq_nums.start - self.span.base_seq;
        let own = seq_nums.clone().zip(skip(digests, skipped));
        let mut known = own.filter_map(|(_, digest)| *digest);
        let Some(first) = known.next() else {
            let (timestamp, at_ms) = match skipped {
                0 => (self.span.timestamp_floor, self.span.first_arrival_ms),
                _ => (self.span.last_timestamp, self.span.last_arrival_ms),
            };
            let lost = span(seq_nums, timestamp..=timestamp, at_ms..=at_ms);
            return Self::new(PieceOrigin::Lost, lost);
        };
        let last = known.last().unwrap_or(first);
        let (last_timestamp, last_ms) = if seq_nums.end == self.span.end_seq() {
            (self.span.last_timestamp, self.span.last_arrival_ms)
        } else {
            (last.timestamp, last.arrival_ms)
        };
        Self {
            skipped: self.skipped + skipped,
            span: span(
                seq_nums,
                first.timestamp..=last_timestamp,
                first.arrival_ms..=last_ms,
            ),
            ..self.clone()
        }
    }
}

/// A cache of the digests of pieces, so that a chunk is read once although it is compared with several others.
#[derive(Default)]
pub(super) struct Digests {
    by_piece: HashMap<ObjectId, Rc<[Option<Digest>]>>,
    count: usize,
}

impl Digests {
    /// The digest of each record of a piece, or `None` for a record that is damaged or a placeholder.
    pub(super) async fn load(
        &mut self,
        writer: &Writer<'_, '_>,
        piece: &Piece,
    ) -> Result<Rc<[Option<Digest>]>> {
        if let Some(known) = self.by_piece.get(&piece.span.id) {
            return Ok(known.clone());
        }
        let slots = piece.read(writer).await?;
        let digests = slots.iter().map(|slot| Digest::of(writer.stream, slot));
        let digests: Rc<[_]> = digests.collect();
        if self.count > CACHED_DIGESTS_MAX {
            *self = Self::default();
        }
        self.count += digests.len();
        self.by_piece.insert(piece.span.id, digests.clone());
        Ok(digests)
    }

    /// The part of a piece with these sequence numbers, which must lie within it.
    pub(super) async fn cut(
        &mut self,
        writer: &Writer<'_, '_>,
        piece: &Piece,
        seq_nums: Range<u64>,
    ) -> Result<Piece> {
        if seq_nums == piece.span.seq_nums() {
            return Ok(piece.clone());
        }
        Ok(piece.part(seq_nums, &self.load(writer, piece).await?))
    }
}
