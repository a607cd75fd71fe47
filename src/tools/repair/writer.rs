//! Writes the chunks and index pages of a repaired stream.
//!
//! Each lost record becomes a placeholder, which keeps later sequence numbers intact. [`Writer::finish`] declares these
//! losses, and must be called before the step commits. All objects get new keys, so they are mere orphans if the commit
//! never happens.

use std::ops::{Range, RangeInclusive};

use crate::storage::format::index::{Page, Ref, Target};
use crate::storage::format::placeholder::{
    RebuiltChunk, add_range, metered_bytes, move_tail, placeholder, rebuild,
};
use crate::storage::format::record::RunWriter;
use crate::storage::format::salvage::{self, Slot};
use crate::storage::format::{manifest::Manifest, tail::InlineCommit};
use crate::storage::ranges::LOST_RECORDS_MAX;
use crate::storage::{self, key};
use crate::tools::repair::work::{Error, Result, Work};
use crate::types::{display::records, id::ObjectId};

/// Maximum number of placeholders in one chunk.
const PLACEHOLDERS_MAX: u32 = 100_000;
/// Longest gap that a repair fills with such chunks. They take about 70 GB, so a longer gap points to a malformed number.
const GAP_RECORDS_MAX: u64 = 4_000_000_000;

/// Writes the objects of one stream, and counts its lost records.
pub(super) struct Writer<'a, 'w> {
    pub(super) work: &'a mut Work<'w>,
    /// The stream, for its keys and settings.
    pub(super) stream: &'a Manifest,
    /// Records that have got placeholders, in order.
    lost: Vec<Range<u64>>,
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

fn check_gap(lost: &Range<u64>, placeholders_max: u64) -> Result<()> {
    if lost.end - lost.start > placeholders_max {
        return Err(Error::Impossible(format!(
            "it lacks {}, but a repair writes at most {placeholders_max} placeholders there; \
             restore the stream from a backup",
            records(lost)
        )));
    }
    Ok(())
}

impl<'a, 'w> Writer<'a, 'w> {
    pub(super) fn new(work: &'a mut Work<'w>, stream: &'a Manifest) -> Self {
        Self {
            work,
            stream,
            lost: Vec::new(),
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
        Ok(slots.map_err(|why| storage::Error::damaged(self.key(chunk), why))?)
    }

    /// Reports the lost records, apart from trimmed ones. Returns their number.
    pub(super) fn finish(self) -> u64 {
        let readable = self
            .lost
            .iter()
            .map(|lost| lost.start.max(self.stream.log.trim_point)..lost.end);
        let mut count = 0;
        for lost in readable.filter(|lost| !lost.is_empty()) {
            self.work.loses(format!(
                "{}: each lost record becomes a placeholder",
                records(&lost)
            ));
            count += lost.end - lost.start;
        }
        count
    }

    /// Writes a chunk with the numbers and times of `span`. Records beyond the slots are lost.
    pub(super) async fn chunk(&mut self, span: Ref, slots: Vec<Slot>) -> Result<Ref> {
        let RebuiltChunk { chunk, bytes, lost } = rebuild(self.stream, span, slots);
        for range in lost {
            add_range(&mut self.lost, range);
        }
        self.work.put(&self.key(&chunk), bytes).await?;
        Ok(chunk)
    }

    /// Writes chunks with placeholders only.
    pub(super) async fn lost_chunks(&mut self, mut rest: Ref) -> Result<Vec<Ref>> {
        check_gap(&rest.seq_nums(), GAP_RECORDS_MAX)?;
        let mut chunks = Vec::new();
        while rest.count > 0 {
            let count = rest.count.min(PLACEHOLDERS_MAX.into());
            let chunk = self.chunk(Ref { count, ..rest }, Vec::new()).await?;
            rest = span(
                chunk.end_seq()..rest.end_seq(),
                rest.last_timestamp..=rest.last_timestamp,
                rest.last_arrival_ms..=rest.last_arrival_ms,
            );
            chunks.push(chunk);
        }
        Ok(chunks)
    }

    /// A commit with placeholders only. A long gap stays in one piece, too: its parts would be equal, so a later repair
    /// would take them for copies, and renumber the records behind them.
    pub(super) fn lost_commit(
        &mut self,
        lost: Range<u64>,
        last_timestamp: u64,
        arrival_ms: u64,
    ) -> Result<InlineCommit> {
        check_gap(&lost, LOST_RECORDS_MAX)?;
        add_range(&mut self.lost, lost.clone());
        let record = placeholder(self.stream, last_timestamp);
        let mut run = RunWriter::default();
        for _ in lost {
            run.push(last_timestamp, &record.headers, &record.body);
        }
        let count = run.count();
        let metered_bytes = run.count() * metered_bytes(self.stream, &record);
        Ok(InlineCommit {
            arrival_ms,
            last_timestamp,
            count,
            metered_bytes,
            run: run.finish(),
        })
    }

    /// Writes one index page with refs of this level.
    pub(super) async fn page(&self, level: u8, refs: Vec<Ref>) -> Result<Ref> {
        let page_ref = Ref::over(ObjectId::fresh(), level, &refs)
            .expect("a ref has records, so something replaces it");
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
            let (chunk, bytes) = move_tail(next)
                .map_err(|why| storage::Error::damaged(key::manifest(&next.hash), why))?;
            self.work.put(&self.key(&chunk), bytes).await?;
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
