//! Writes the chunks and index pages of a repaired stream.
//!
//! Each lost record becomes a placeholder, which keeps later sequence numbers intact. [`Writer::finish`] declares these
//! losses and all guesses, and must be called before the step commits. All objects get new keys, so they are mere orphans
//! if the commit never happens. Uploads can run concurrently: each returns its losses as [`Uploaded`], and the caller passes
//! those to [`Writer::accept`] in the order of their records.

use std::ops::{Range, RangeInclusive};

use crate::cli::repair::effect::NextStep;
use crate::cli::repair::work::{Error, Result, Work};
use crate::cli::repair::{erasures::warn_of_guess, overlap::intersection};
use crate::storage::damage::damaged;
use crate::storage::format::feed::position::kept_from;
use crate::storage::format::index::{Page, Ref, Target};
use crate::storage::format::placeholder::{
    RebuiltChunk, add_range, metered_bytes, move_tail, placeholder, rebuild,
};
use crate::storage::format::record::RunWriter;
use crate::storage::format::salvage::{self, Slot};
use crate::storage::format::{manifest::Manifest, tail::InlineCommit};
use crate::storage::ranges::LOST_RECORDS_MAX;
use crate::storage::{self, key};
use crate::types::{display::records, id::ObjectId};

/// Number of placeholders from which a gap gets several chunks. It bounds the memory that they need.
pub(super) const PLACEHOLDERS_MAX: u64 = 100_000;
/// Start of the id of an index page that has guessed numbers, or placeholders for a gap.
const TENTATIVE: [u8; 4] = *b"gues";
/// Longest gap that a repair fills with such chunks. They take about 70 GB, so a longer gap points to a malformed number.
const GAP_RECORDS_MAX: u64 = 4_000_000_000;

/// Writes the objects of one stream, and counts its lost records.
pub(super) struct Writer<'a, 'w> {
    pub(super) work: &'a mut Work<'w>,
    /// The stream, for its keys and settings.
    pub(super) stream: &'a Manifest,
    /// Records that have got placeholders, in order.
    lost: Vec<Range<u64>>,
    /// Records whose numbers are a guess, in order.
    guessed: Vec<Range<u64>>,
    /// The guessed records, and the gaps that have got placeholders.
    tentative: Vec<Range<u64>>,
    /// For the guessed records that have got a later arrival time than they had, the time in between.
    delays_ms: Vec<Range<u64>>,
    /// The first record that a reader or a feed can still get. Nothing before it counts as lost or guessed.
    pub(super) needed_from: u64,
}

/// Chunks that are in the store, but whose losses the [`Writer`] does not know yet.
#[derive(Default)]
pub(super) struct Uploaded {
    pub(super) chunks: Vec<Ref>,
    /// Records that have got placeholders, in order.
    lost: Vec<Range<u64>>,
    /// The gap that has got chunks with placeholders only.
    gap: Option<Range<u64>>,
}

impl Uploaded {
    /// A chunk whose records are unchanged.
    pub(super) fn unchanged(chunk: Ref) -> Self {
        Self {
            chunks: vec![chunk],
            ..Self::default()
        }
    }

    pub(super) fn has_placeholders(&self) -> bool {
        !self.lost.is_empty()
    }

    fn append(&mut self, later: Self) {
        self.chunks.extend(later.chunks);
        self.lost.extend(later.lost);
        self.gap = later.gap.or(self.gap.take());
    }
}

/// What a [`Writer`] has declared.
pub(super) struct Declared {
    /// Number of the records that have got placeholders.
    pub(super) lost: u64,
    /// Whether a position may have got another record, so that the stream must begin another history (I-34).
    pub(super) has_guess: bool,
}

/// Whether a repair has written this index page for a guess. An interrupted repair leaves such pages behind, and the
/// next one must not take their numbers for stored ones.
pub(super) fn is_tentative(page: ObjectId) -> bool {
    page.as_bytes().starts_with(&TENTATIVE)
}

fn tentative_id() -> ObjectId {
    let mut bytes = ObjectId::fresh().as_bytes().to_vec();
    bytes.splice(..TENTATIVE.len(), TENTATIVE);
    ObjectId::from_slice(&bytes).expect("the length is unchanged")
}

/// Adds a commit to the inline tail.
pub(super) fn push_commit(next: &mut Manifest, commit: InlineCommit) {
    next.log.next_seq_num += commit.count;
    next.log.last_timestamp = commit.last_timestamp;
    next.log.last_arrival_ms = commit.arrival_ms;
    next.tail.0.push(commit);
}

/// Numbers and times of some records, as a ref without an object.
pub(super) fn span(
    seq_nums: Range<u64>,
    timestamps: RangeInclusive<u64>,
    arrivals_ms: RangeInclusive<u64>,
) -> Ref {
    Ref {
        id: ObjectId::fresh(),
        target: Target::Page { level: 0, refs: 0 },
        base_seq: seq_nums.start,
        count: seq_nums.end - seq_nums.start,
        timestamp_floor: *timestamps.start(),
        last_timestamp: *timestamps.end().max(timestamps.start()),
        first_arrival_ms: *arrivals_ms.start(),
        last_arrival_ms: *arrivals_ms.end().max(arrivals_ms.start()),
        metered_bytes: 0,
    }
}

pub(super) fn check_gap(lost: &Range<u64>, placeholders_max: u64) -> Result<()> {
    if lost.end - lost.start > placeholders_max {
        return Err(Error::Impossible(format!(
            "it lacks {}, but a repair writes at most {placeholders_max} placeholders there; \
             restore the stream from a backup",
            records(lost)
        )));
    }
    Ok(())
}

/// The position after the last ref of a stream that begins with an expired record, or 0 if there is none.
fn end_of_expiring(stream: &Manifest, now_ms: u64) -> u64 {
    let age_secs = stream.config.retention_policy.age_secs();
    let before_ms = age_secs.map_or(0, |secs| now_ms.saturating_sub(secs.saturating_mul(1_000)));
    let expiring = stream
        .refs()
        .filter(|object| object.first_arrival_ms < before_ms);
    expiring.map(Ref::end_seq).max().unwrap_or(0)
}

impl<'a, 'w> Writer<'a, 'w> {
    pub(super) fn new(work: &'a mut Work<'w>, stream: &'a Manifest) -> Self {
        let mut first = stream.log.trimmed_to(work.now_ms());
        // A backup lacks only the records that were trimmed or had expired.
        if let Some(saved) = work.saved_version().map(|version| &version.manifest)
            && !saved
                .config
                .retention_policy
                .is_shorter_than(stream.config.retention_policy)
        {
            // If the stream is as new as the backup, its own trim point counts, because an untrim may have lowered it.
            let is_behind = stream.log.next_seq_num < saved.log.next_seq_num;
            let limit = if is_behind {
                u64::MAX
            } else {
                end_of_expiring(stream, work.now_ms())
            };
            first = first.max(saved.first_held().min(limit));
        }
        Self {
            needed_from: first.min(kept_from(stream)),
            work,
            stream,
            lost: Vec::new(),
            guessed: Vec::new(),
            tentative: Vec::new(),
            delays_ms: Vec::new(),
        }
    }

    pub(super) fn key(&self, object: &Ref) -> String {
        self.stream.key_of(object)
    }

    /// Reads what is left of the records in a chunk.
    pub(super) async fn remains(&self, chunk: &Ref) -> Result<Vec<Slot>> {
        let object = self.work.store().get(&self.key(chunk)).await?;
        let bytes = object.map(|object| object.bytes).unwrap_or_default();
        let slots = salvage::records(&bytes, chunk, self.stream.header.incarnation);
        let slots = slots.map_err(|why| storage::Error::damaged(self.key(chunk), why))?;
        Ok(salvage::bounded(slots, chunk))
    }

    /// Notes that the numbers of a span are a guess. `arrived_ms` is the first arrival time in its source.
    pub(super) fn note_guess(&mut self, span: &Ref, arrived_ms: u64) {
        add_range(&mut self.guessed, span.seq_nums());
        add_range(&mut self.tentative, span.seq_nums());
        if arrived_ms < span.first_arrival_ms {
            self.delays_ms.push(arrived_ms..span.first_arrival_ms);
        }
    }

    /// Reports the lost and the guessed records, apart from trimmed ones.
    pub(super) async fn finish(&mut self) -> Result<Declared> {
        let readable = self.needed_from..u64::MAX;
        let needed = |ranges: &[Range<u64>]| -> Vec<_> {
            let ranges = ranges.iter().map(|range| intersection(range, &readable));
            ranges.filter(|range| !range.is_empty()).collect()
        };
        let mut lost = 0;
        for range in needed(&self.lost) {
            self.work.loses_records(format!(
                "{}: each lost record becomes a placeholder",
                records(&range)
            ));
            lost += range.end - range.start;
            self.work.effect.placeholders.push(range);
            self.work.advises(NextStep::AcceptPlaceholders);
        }
        if lost > 0 && self.stream.is_feed() {
            self.work.loses(
                "what those events were: the feed may collect them again at new positions, so readers and subscriptions can get them twice",
            );
        }
        let guessed = needed(&self.guessed);
        for range in &guessed {
            self.work.loses_records(format!(
                "the sequence numbers of {}: they are a guess",
                records(range)
            ));
        }
        let has_guess = !guessed.is_empty();
        if has_guess {
            self.work.effect.guessed.extend(guessed);
            self.work.loses(
                "guessed positions can hold other records than before, and appends that were refused",
            );
            self.work.advises(NextStep::ReviewGuesses);
            warn_of_guess(self.work, self.stream, &self.delays_ms).await?;
        }
        Ok(Declared { lost, has_guess })
    }

    /// Keeps records of a journal that have no place, as a chunk among the damaged objects.
    pub(super) async fn set_records_aside(&mut self, span: Ref, slots: Vec<Slot>) -> Result<()> {
        let RebuiltChunk { chunk, bytes, .. } = rebuild(self.stream, span, slots);
        let id = ObjectId::from_bytes(u128::from(span.base_seq).to_be_bytes());
        let key = self.key(&Ref { id, ..chunk });
        self.work.loses_records(format!(
            "the journal's version of {}: the store or the backup has other records there, so it is only kept in `{}{key}.*`",
            records(&span.seq_nums()),
            damaged::SET_ASIDE
        ));
        if self.work.may_commit()? {
            damaged::set_aside(self.work.store(), &key, bytes).await?;
        }
        Ok(())
    }

    /// Counts the losses of an upload, and returns its chunks.
    pub(super) fn accept(&mut self, uploaded: Uploaded) -> Vec<Ref> {
        for range in uploaded.lost {
            add_range(&mut self.lost, range);
        }
        if let Some(gap) = uploaded.gap {
            add_range(&mut self.tentative, gap);
        }
        uploaded.chunks
    }

    /// Writes one chunk with the numbers and times of `span`. Records beyond the slots are lost.
    pub(super) async fn upload_chunk(&self, span: Ref, slots: Vec<Slot>) -> Result<Uploaded> {
        let RebuiltChunk { chunk, bytes, lost } = rebuild(self.stream, span, slots);
        self.work.put(&self.key(&chunk), bytes).await?;
        Ok(Uploaded {
            lost,
            ..Uploaded::unchanged(chunk)
        })
    }

    /// Like [`Self::upload_chunk`], but a long run of placeholders at the end gets chunks of its own.
    pub(super) async fn upload(&self, all: Ref, mut slots: Vec<Slot>) -> Result<Uploaded> {
        while slots.pop_if(|slot| slot.is_none()).is_some() {}
        let count = slots.len() as u64;
        if all.count < count + PLACEHOLDERS_MAX {
            return self.upload_chunk(all, slots).await;
        }
        let mut uploaded = Uploaded::default();
        let mut rest = all;
        if let Some(Some((at_ms, last))) = slots.last() {
            let timestamp = last
                .timestamp
                .min(all.last_timestamp)
                .max(all.timestamp_floor);
            let at_ms = all.last_arrival_ms.min(*at_ms).max(all.first_arrival_ms);
            rest = span(
                all.base_seq + count..all.end_seq(),
                timestamp..=all.last_timestamp,
                at_ms..=all.last_arrival_ms,
            );
            let known = Ref {
                count,
                last_timestamp: timestamp,
                last_arrival_ms: at_ms,
                ..all
            };
            uploaded = self.upload_chunk(known, slots).await?;
        }
        uploaded.append(self.upload_gap(rest).await?);
        Ok(uploaded)
    }

    /// Writes chunks with placeholders only. Each is shorter than the one before, because a later repair would take
    /// equal chunks for copies, and renumber the records behind them.
    pub(super) async fn upload_gap(&self, mut rest: Ref) -> Result<Uploaded> {
        check_gap(&rest.seq_nums(), GAP_RECORDS_MAX)?;
        let mut uploaded = Uploaded {
            gap: Some(rest.seq_nums()),
            ..Uploaded::default()
        };
        let mut count = PLACEHOLDERS_MAX;
        while rest.count > 0 {
            // The sum of all these counts exceeds the longest gap.
            count = rest.count.min(count - 1);
            uploaded.append(self.upload_chunk(Ref { count, ..rest }, Vec::new()).await?);
            rest = span(
                rest.base_seq + count..rest.end_seq(),
                rest.last_timestamp..=rest.last_timestamp,
                rest.last_arrival_ms..=rest.last_arrival_ms,
            );
        }
        Ok(uploaded)
    }

    /// Appends placeholders to a manifest, up to the sequence number `end`.
    pub(super) async fn append_lost(
        &mut self,
        next: &mut Manifest,
        end: u64,
        arrival_ms: u64,
    ) -> Result<()> {
        let lost = next.log.next_seq_num..end;
        if lost.is_empty() {
            return Ok(());
        }
        check_gap(&lost, LOST_RECORDS_MAX)?;
        let last_timestamp = next.log.last_timestamp;
        let count = end - lost.start;
        if count >= PLACEHOLDERS_MAX {
            let gap = span(
                lost,
                last_timestamp..=last_timestamp,
                arrival_ms..=arrival_ms,
            );
            let uploaded = self.upload_gap(gap).await?;
            let chunks = self.accept(uploaded);
            return self.append_chunks(next, chunks).await;
        }
        add_range(&mut self.lost, lost.clone());
        let record = placeholder(self.stream, last_timestamp);
        let mut run = RunWriter::default();
        for _ in lost {
            run.push(last_timestamp, &record.headers, &record.body);
        }
        let commit = InlineCommit {
            arrival_ms,
            last_timestamp,
            count,
            metered_bytes: count * metered_bytes(self.stream, &record),
            run: run.finish(),
        };
        push_commit(next, commit);
        Ok(())
    }

    /// Appends chunks to a manifest, after its inline tail.
    pub(super) async fn append_chunks(&self, next: &mut Manifest, chunks: Vec<Ref>) -> Result<()> {
        if !next.tail.0.is_empty() {
            self.move_tail(next).await?;
        }
        for chunk in chunks {
            next.push_chunk(chunk);
            next.log.next_seq_num = chunk.end_seq();
            next.log.last_timestamp = chunk.last_timestamp;
            next.log.last_arrival_ms = chunk.last_arrival_ms;
        }
        Ok(())
    }

    async fn move_tail(&self, next: &mut Manifest) -> Result<()> {
        let (chunk, bytes) = move_tail(next)
            .map_err(|why| storage::Error::damaged(key::manifest(&next.hash), why))?;
        self.work.put(&self.key(&chunk), bytes).await
    }

    /// Writes one index page with refs of this level.
    pub(super) async fn page(&self, level: u8, refs: Vec<Ref>) -> Result<Ref> {
        let mut page_ref = Ref::over(ObjectId::fresh(), level, &refs)
            .expect("a ref has records, so something replaces it");
        let is_in_page = |range| !intersection(range, &page_ref.seq_nums()).is_empty();
        if self.tentative.iter().any(is_in_page) {
            page_ref.id = tentative_id();
        }
        let page = Page {
            incarnation: self.stream.header.incarnation,
            level,
            refs,
        };
        self.work.put(&self.key(&page_ref), page.encode()).await?;
        Ok(page_ref)
    }

    /// Writes as many index pages as refs of this level need.
    pub(super) async fn pages(&self, level: u8, refs: &[Ref]) -> Result<Vec<Ref>> {
        let mut pages = Vec::new();
        for refs in refs.chunks(self.work.engine.options().manifest_limits.page_refs_max) {
            pages.push(self.page(level, refs.to_vec()).await?);
        }
        Ok(pages)
    }

    /// Moves records and refs into objects, until the manifest is within its limits (I-6).
    pub(super) async fn shrink(&self, next: &mut Manifest) -> Result<()> {
        let limits = self.work.engine.options().manifest_limits;
        if next.tail.bytes() > limits.inline_bytes_max {
            self.move_tail(next).await?;
        }
        let mut level = 0u8;
        while let Some(refs) = next
            .levels
            .get_mut(usize::from(level))
            .filter(|refs| refs.len() > limits.refs_max)
        {
            let pages = self.pages(level, &std::mem::take(refs)).await?;
            level += 1;
            for page in pages {
                next.push_ref(level.into(), page);
            }
        }
        Ok(())
    }
}
