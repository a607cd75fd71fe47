//! A run of consecutive records that a repair has found, and where it can be read.
//!
//! Sources overlap, so a repair often needs only a part of an object. A [`Piece`] describes that part without holding
//! its records, so the memory of a repair does not grow with the bytes of a stream.

use std::{collections::HashMap, ops::Range, rc::Rc};

use crate::storage::format::index::{Ref, Target};
use crate::storage::format::placeholder::is_placeholder;
use crate::storage::format::salvage::{Slot, fill_gaps, is_whole};
use crate::storage::format::{record::decode_run, tail::InlineCommit};
use crate::tools::repair::overlap::{Digest, is_erased, skip};
use crate::tools::repair::work::Result;
use crate::tools::repair::writer::{Writer, span};
use crate::types::id::ObjectId;

/// Digests that one step keeps for further comparisons. They take about 20 MB.
const CACHED_DIGESTS_MAX: usize = 500_000;

/// Where the records of a [`Piece`] are.
#[derive(Clone)]
pub(super) enum Source {
    /// An intact chunk that an index page names. It can keep its key.
    Named,
    /// Another intact chunk. It needs a new key, because a server or sweeper may still remove it as unused.
    Loose,
    /// A chunk in which some blocks may still be readable.
    Damaged,
    /// An intact chunk that the backup has, too. The erasures since the backup must be applied to it.
    Unerased,
    /// The backup.
    Saved,
    /// Records of a journal.
    Journal(Rc<[Slot]>),
    /// Nowhere, so the records become placeholders.
    Lost,
}

#[derive(Clone)]
pub(super) struct Piece {
    pub(super) source: Source,
    /// The ref with which the source is read.
    pub(super) chunk: Ref,
    /// Number of the records of `chunk` that come before this piece.
    pub(super) skipped: u64,
    /// The numbers and times of the records. Its id identifies the piece.
    pub(super) span: Ref,
    /// Whether nothing has stored the sequence numbers.
    pub(super) is_guess: bool,
    /// Other pieces with stored numbers, which have records that a damaged backup lacks.
    pub(super) fallbacks: Vec<Self>,
}

impl Piece {
    /// All records that a ref names.
    pub(super) fn new(source: Source, chunk: Ref) -> Self {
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
        let mut slots = Vec::new();
        for commit in commits {
            let records = decode_run(&commit.run, commit.count);
            let mut records = records.into_iter().flatten();
            slots.extend((0..commit.count).map(|_| Some((commit.arrival_ms, records.next()?))));
        }
        let (first_ms, oldest) = slots.iter().flatten().next()?;
        let newest = commits.last()?;
        let all = span(
            first..first + slots.len() as u64,
            oldest.timestamp..=newest.last_timestamp,
            *first_ms..=newest.arrival_ms,
        );
        Some(Self::new(Source::Journal(slots.into()), all))
    }

    pub(super) fn is_whole(&self) -> bool {
        self.span.count == self.chunk.count
    }

    /// Whether both pieces come from chunks with the same bytes.
    pub(super) fn has_chunk_of(&self, other: &Self) -> bool {
        let content = self.chunk.content();
        self.chunk.id == other.chunk.id || content.is_some() && content == other.chunk.content()
    }

    /// The sequence number that the first record in the object would have.
    pub(super) fn origin(&self) -> u64 {
        let first = match self.chunk.target {
            Target::Chunk { first, .. } => first,
            Target::Page { .. } => 0,
        };
        self.span.base_seq.wrapping_sub(first + self.skipped)
    }

    /// Reads the records. Those beyond the last slot are lost.
    pub(super) async fn read(&self, writer: &Writer<'_, '_>) -> Result<Vec<Slot>> {
        let all = match &self.source {
            Source::Named | Source::Loose | Source::Damaged => writer.remains(&self.chunk).await?,
            Source::Unerased | Source::Saved => Box::pin(self.read_saved(writer)).await?,
            Source::Journal(slots) => slots.to_vec(),
            Source::Lost => Vec::new(),
        };
        let numbered = (0..self.skipped + self.span.count).zip(all);
        Ok(numbered
            .filter(|(index, _)| *index >= self.skipped)
            .map(|(_, slot)| slot)
            .collect())
    }

    /// Reads all records of a saved chunk or inline tail, from the backup or the store.
    async fn read_saved(&self, writer: &Writer<'_, '_>) -> Result<Vec<Slot>> {
        let chunk = &self.chunk;
        let mut slots = Vec::new();
        if let (Source::Saved, Some(saved)) = (&self.source, &writer.work.saved) {
            slots = saved.read(chunk.seq_nums()).await?;
        }
        if !is_whole(&slots, chunk)
            && !chunk.is_page()
            && let Some(version) = writer.work.saved_version()
        {
            let remains = writer.remains(chunk).await?;
            fill_gaps(&mut slots, version.erase(chunk.base_seq, remains));
        }
        for fallback in &self.fallbacks {
            let first = fallback.span.base_seq;
            let mut found = Box::pin(fallback.read(writer)).await?;
            if let Some(version) = writer.work.saved_version() {
                found = version.erase(first, found);
            }
            let mut found: HashMap<_, _> = (first..).zip(found).collect();
            let mut own = slots.into_iter();
            let best = |seq_num: u64| {
                let slot: Slot = own.next().flatten();
                let is_lost = slot.as_ref().is_none_or(|(_, record)| {
                    is_placeholder(writer.stream, record) && !is_erased(writer.stream, record)
                });
                found
                    .remove(&seq_num)
                    .flatten()
                    .filter(|_| is_lost)
                    .or(slot)
            };
            slots = chunk.seq_nums().map(best).collect();
        }
        Ok(slots)
    }

    /// The records with these sequence numbers, given the digests of all. It is [`Source::Lost`] if none is known.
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
            return Self::new(Source::Lost, lost);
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

/// Reads the digests of pieces, and remembers the recent ones.
#[derive(Default)]
pub(super) struct Digests {
    by_piece: HashMap<ObjectId, Rc<[Option<Digest>]>>,
    count: usize,
}

impl Digests {
    pub(super) async fn load(
        &mut self,
        writer: &Writer<'_, '_>,
        piece: &Piece,
    ) -> Result<Rc<[Option<Digest>]>> {
        if let Some(known) = self.by_piece.get(&piece.span.id) {
            return Ok(known.clone());
        }
        let slots = Box::pin(piece.read(writer)).await?;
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
