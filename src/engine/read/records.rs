//! Reads records of one version of a manifest: locates, fetches and decodes them.
//!
//! A read walks the index with three lower bounds: sequence number, arrival time (for retention) and timestamp. None of
//! them ever decreases along a stream, so whatever ends below a bound is skipped without a request.
//!
//! The chunks of one batch are fetched concurrently, and the inline tail follows them. Trims and retention are applied
//! here, so they take effect whether or not the sweeper has run.
//!
//! A read never skips a record silently. It ends its batch before an object that it cannot load, and the next read
//! begins with the error. For a missing object it retries on the current version, because a sweep or an erasure may
//! have replaced it. Damage is [`Error::Unreadable`], which says where the stream can be read again. See
//! `docs/design/requests.md`.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};

use crate::engine::error::{Error, Result};
use crate::engine::objects::upload::load_page;
use crate::engine::read::bounds::Bounds;
use crate::engine::read::chunk::{ChunkReader, wanted_blocks};
use crate::engine::read::retry::ReadRetries;
use crate::engine::shared::Shared;
use crate::engine::versions::{ManifestVersion, Versions};
use crate::storage;
use crate::storage::format::amount::Amount;
use crate::storage::format::chunk::Footer;
use crate::storage::format::encrypted_record::plain_metered_bytes;
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::record::PackedRecord;
use crate::storage::key;
use crate::types::config::RetentionPolicy;
use crate::types::id::{ObjectId, StreamHash};
use crate::types::limits::BATCH_RECORDS_MAX;
use crate::types::record::{BeyondTail, ReadLimits, ReadRequest, ReadStart, SequencedRecord};

/// Chunks fetched at the same time for one batch. The size of a batch bounds all of them together.
pub(super) const FETCHES_AT_ONCE: usize = 32;
/// Time that expired records remain readable, so that small differences between clocks never hide one too early.
const RETENTION_SLACK_MS: u64 = 5_000;
/// Reads that look for the end of damaged records.
const DAMAGED_READS_MAX: usize = 16;
/// Size up to which a sample loads a chunk whole, which saves a request.
const SAMPLE_WHOLE_BYTES_MAX: u64 = 256 * 1024;

const ONE_RECORD: ReadLimits = ReadLimits {
    count: Some(1),
    bytes: None,
    until: None,
};

/// Consecutive records and the position after them.
#[derive(Debug, Default)]
pub struct Batch {
    /// At most 1,000 records and 1 MiB metered.
    pub records: Vec<SequencedRecord>,
    /// Sequence number at which the next batch begins.
    pub next_seq_num: u64,
    /// Whether the read has reached one of its limits.
    pub(crate) is_last: bool,
}

/// Reads the records of a stream.
pub(crate) struct RecordLoader<'v> {
    versions: &'v Versions,
    shared: &'v Shared,
}

impl<'v> RecordLoader<'v> {
    pub(crate) fn of(versions: &'v Versions) -> Self {
        Self {
            versions,
            shared: &versions.shared,
        }
    }

    /// Sequence number at which a read begins, or [`Error::BeyondTail`].
    pub(crate) async fn resolve_start(
        &self,
        version: &Arc<ManifestVersion>,
        request: &ReadRequest,
    ) -> Result<u64> {
        let tail = version.doc.tail_position();
        let start = match request.start {
            _ if request.is_beyond(tail) => match request.beyond_tail {
                BeyondTail::Refuse => return Err(Error::BeyondTail(tail)),
                BeyondTail::Clamp => tail.seq_num,
            },
            ReadStart::SeqNum(seq_num) => seq_num,
            ReadStart::TailOffset(offset) => tail.seq_num.saturating_sub(offset),
            ReadStart::Timestamp(timestamp) => {
                let bounds = Bounds {
                    timestamp,
                    ..Bounds::default()
                };
                let found = self.read_from(version, bounds, ONE_RECORD).boxed().await?;
                found
                    .records
                    .first()
                    .map_or(tail.seq_num, |record| record.seq_num)
            }
        };
        if start == tail.seq_num && !request.may_follow() {
            return Err(Error::BeyondTail(tail));
        }
        Ok(start)
    }

    /// One batch of records of this version, from `from` on. It stops before `metered_bytes_max` unless its first record
    /// alone is larger. It also stops before damaged records. If it would begin with them, it is [`Error::Unreadable`].
    pub(crate) async fn read_batch(
        &self,
        version: &Arc<ManifestVersion>,
        from: u64,
        limits: ReadLimits,
        metered_bytes_max: u64,
    ) -> Result<Batch> {
        let bounds = Bounds {
            seq_num: from,
            metered_bytes_max,
            ..Bounds::default()
        };
        self.read_from(version, bounds, limits).await
    }

    /// Like [`RecordLoader::read_batch`], but loads only the needed blocks of a large chunk. A whole chunk that the cache
    /// cannot keep would be downloaded twice.
    pub(crate) async fn read_sample(
        &self,
        version: &Arc<ManifestVersion>,
        from: u64,
        limits: ReadLimits,
        metered_bytes_max: u64,
    ) -> Result<Batch> {
        let bounds = Bounds {
            seq_num: from,
            metered_bytes_max,
            is_sample: true,
            ..Bounds::default()
        };
        self.read_from(version, bounds, limits).await
    }

    /// Reads one batch. If its first records are damaged, the error says where the stream can be read again.
    async fn read_from(
        &self,
        version: &Arc<ManifestVersion>,
        bounds: Bounds,
        limits: ReadLimits,
    ) -> Result<Batch> {
        let mut outcome = self.read_current(version, bounds, limits).await;
        if let Err(Error::Unreadable { resume_at, .. }) = &mut outcome {
            for _ in 0..DAMAGED_READS_MAX {
                let after = Bounds {
                    seq_num: *resume_at,
                    ..Bounds::default()
                };
                match self.read_current(version, after, ONE_RECORD).boxed().await {
                    Err(Error::Unreadable {
                        resume_at: next, ..
                    }) => *resume_at = next,
                    _ => break,
                }
            }
        }
        outcome
    }

    /// Reads, and starts over with the current version if an object is missing, because the sweeper may have replaced it.
    /// It is an error if the current version still names the object.
    async fn read_current(
        &self,
        version: &Arc<ManifestVersion>,
        mut bounds: Bounds,
        limits: ReadLimits,
    ) -> Result<Batch> {
        let mut version = version.clone();
        let mut retries = ReadRetries::default();
        loop {
            bounds.missing = retries.missing();
            match self.try_read(&version.doc, bounds, limits).await {
                Err(Error::Missing(id)) => {
                    version = retries.next_version(self.versions, &version, id).await?;
                }
                outcome => return outcome,
            }
        }
    }

    async fn try_read(
        &self,
        manifest: &Manifest,
        mut bounds: Bounds,
        limits: ReadLimits,
    ) -> Result<Batch> {
        bounds.seq_num = bounds
            .seq_num
            .max(manifest.log.trimmed_to(self.shared.clock.now_ms()));
        bounds.arrival_ms = bounds.arrival_ms.max(self.oldest_arrival_ms(manifest));
        let refs = self.locate(manifest, &bounds, 1).await?;
        let fetches: Vec<_> = refs
            .iter()
            .map(|chunk_ref| self.fetch(manifest, *chunk_ref, bounds))
            .collect();
        let fetched: Vec<_> = if fetches.is_empty() {
            // Skip `buffered`, which allocates even if there is nothing to fetch.
            Vec::new()
        } else {
            let fetches = futures::stream::iter(fetches);
            fetches.buffered(FETCHES_AT_ONCE).collect().await
        };
        let mut filler = Filler::new(manifest, bounds, limits);
        for (fetched, chunk_ref) in fetched.into_iter().zip(&refs) {
            let takes_more = match fetched {
                Ok(fetched) => filler.fill(fetched, chunk_ref),
                Err(error) if filler.batch.records.is_empty() => return Err(error),
                // The next read begins with the error.
                Err(_) => false,
            };
            if !takes_more {
                return Ok(filler.batch);
            }
        }
        if refs
            .last()
            .is_none_or(|chunk_ref| chunk_ref.end_seq() == manifest.tail_base())
        {
            filler.fill_inline(&manifest.hash)?;
        }
        Ok(filler.batch)
    }

    /// Loads a side object of this manifest: the snapshot or the producer page of a Durable Stream.
    pub(crate) async fn load_side_object(&self, manifest: &Manifest, object: Ref) -> Result<Bytes> {
        let fetched = self.fetch(manifest, object, Bounds::default()).await;
        match fetched.map(|fetched| fetched.records.into_iter().next()) {
            Ok(Some(record)) => Ok(record.body),
            Ok(None) => Err(Error::invariant("side object", "it has no record")),
            Err(Error::Unreadable { source, .. }) => Err(Error::Storage(source)),
            Err(error) => Err(error),
        }
    }

    /// Sequence number of the first record that is neither trimmed nor expired, or the tail.
    pub(crate) async fn oldest(
        &self,
        manifest: &Manifest,
        missing: Option<ObjectId>,
    ) -> Result<u64> {
        let trimmed_to = manifest.log.trimmed_to(self.shared.clock.now_ms());
        let first_ms = manifest.first_arrival_ms();
        if first_ms.is_none_or(|first_ms| first_ms >= self.oldest_arrival_ms(manifest)) {
            return Ok(trimmed_to);
        }
        let one = Amount { count: 1, bytes: 1 };
        let bounds = Bounds {
            missing,
            ..Bounds::default().loading(one)
        };
        let mut from = trimmed_to;
        loop {
            let rest = Bounds {
                seq_num: from,
                ..bounds
            };
            let batch = self.try_read(manifest, rest, ONE_RECORD).boxed().await?;
            match batch.records.first() {
                Some(first) => return Ok(first.seq_num),
                None if batch.next_seq_num > from => from = batch.next_seq_num,
                None => return Ok(from),
            }
        }
    }

    /// Arrival time before which records have expired.
    fn oldest_arrival_ms(&self, manifest: &Manifest) -> u64 {
        match manifest.config.retention_policy {
            RetentionPolicy::Infinite => 0,
            RetentionPolicy::Age(secs) => {
                let kept_ms = secs
                    .saturating_mul(1_000)
                    .saturating_add(RETENTION_SLACK_MS);
                self.shared.clock.now_ms().saturating_sub(kept_ms)
            }
        }
    }

    /// Refs of the chunks that the next `batches` batches may need. They end before an index page that cannot be loaded.
    pub(super) async fn locate(
        &self,
        manifest: &Manifest,
        bounds: &Bounds,
        batches: u64,
    ) -> Result<Vec<Ref>> {
        let mut found = LocatedChunks {
            refs: Vec::new(),
            counted: Amount::default(),
            wanted: bounds.amount.scaled(batches, 1),
        };
        for level in manifest.levels.iter().rev() {
            match self.collect(manifest, level, bounds, &mut found).await {
                Ok(()) => {}
                Err(error) if found.refs.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        Ok(found.refs)
    }

    /// Refs of all chunks from a sequence number on, up to an index page that cannot be loaded.
    pub(crate) async fn refs_from(&self, manifest: &Manifest, seq_num: u64) -> Result<Vec<Ref>> {
        let bounds = Bounds::from_seq_num(seq_num, u64::MAX, None);
        self.locate(manifest, &bounds, u32::MAX.into()).await
    }

    /// Adds the chunk refs under `refs` that lie within the bounds.
    fn collect<'a>(
        &'a self,
        manifest: &'a Manifest,
        refs: &'a [Ref],
        bounds: &'a Bounds,
        found: &'a mut LocatedChunks,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let from = refs.partition_point(|index_ref| bounds.skips(index_ref));
            for index_ref in refs.iter().skip(from) {
                if found.counted.reaches(found.wanted) {
                    break;
                }
                match index_ref.target {
                    Target::Chunk { .. } => found.push(*index_ref),
                    Target::Page { .. } => {
                        let page = load_page(self.shared, manifest, index_ref).await;
                        let page =
                            page.map_err(|error| bounds.error(index_ref.seq_nums(), error))?;
                        self.collect(manifest, &page.refs, bounds, found).await?;
                    }
                }
            }
            Ok(())
        })
    }

    /// Records of one chunk within the bounds, as many as a batch may need, up to the first damaged block.
    pub(super) async fn fetch(
        &self,
        manifest: &Manifest,
        chunk_ref: Ref,
        bounds: Bounds,
    ) -> Result<ChunkRecords> {
        let Some(mut chunk) = ChunkReader::of(self.shared, manifest, &chunk_ref) else {
            return Err(Error::invariant("index", "level 0 names a page"));
        };
        if bounds.is_sample {
            chunk = chunk.whole_up_to(SAMPLE_WHOLE_BYTES_MAX);
        }
        let first = chunk.first;
        let footer = chunk
            .footer()
            .await
            .map_err(|error| bounds.error(chunk_ref.seq_nums(), error))?;
        let end = first + chunk_ref.count;
        let mut from = first + bounds.seq_num.saturating_sub(chunk_ref.base_seq);
        if chunk_ref.first_arrival_ms < bounds.arrival_ms {
            from = from.max(footer.first_arrived_at(bounds.arrival_ms).min(end));
        }
        // Stored timestamps below the floor of the ref are read as the floor.
        let timestamp = if bounds.timestamp > chunk_ref.timestamp_floor {
            bounds.timestamp
        } else {
            0
        };
        let last = footer
            .first_arrived_at(bounds.until_ms.saturating_add(1))
            .max(from);
        let blocks = wanted_blocks(&footer, from..end.min(last + 1), timestamp, bounds.amount);
        let runs = chunk.blocks(&blocks).await;
        let seq_num_of = |index: u64| chunk_ref.base_seq + (index.clamp(first, end) - first);
        let mut records = Vec::new();
        let mut read_to = end;
        for ((_, block), run) in blocks.iter().zip(runs) {
            let decoded = run.and_then(|run| {
                PackedRecord::of_run(&run, 0, block.count)
                    .map_err(|error| storage::Error::damaged(chunk.key(), error).into())
            });
            let decoded = match decoded {
                Ok(decoded) => decoded,
                Err(error) if records.is_empty() => {
                    let is_missing = matches!(error, Error::Missing(_));
                    let until = if is_missing {
                        end
                    } else {
                        block.first + block.count
                    };
                    return Err(bounds.error(seq_num_of(block.first)..seq_num_of(until), error));
                }
                Err(_) => break,
            };
            read_to = block.first + block.count;
            for (place, mut record) in (block.first..).zip(decoded) {
                if (from..end).contains(&place) {
                    record.timestamp = record.timestamp.max(chunk_ref.timestamp_floor);
                    record.seq_num = seq_num_of(place);
                    records.push(record);
                }
            }
        }
        Ok(ChunkRecords {
            records,
            end_seq: seq_num_of(read_to),
            footer,
            first,
        })
    }
}

/// Records read from one ref.
pub(super) struct ChunkRecords {
    pub(super) records: Vec<PackedRecord>,
    /// Sequence number after the last record that was looked at.
    pub(super) end_seq: u64,
    pub(super) footer: Arc<Footer>,
    /// Index of the first record of the ref within its chunk.
    pub(super) first: u64,
}

/// Chunk refs, oldest first, until they hold the wanted amount.
struct LocatedChunks {
    refs: Vec<Ref>,
    /// The records of all refs but the first, which the read may skip almost entirely.
    counted: Amount,
    wanted: Amount,
}

impl LocatedChunks {
    fn push(&mut self, chunk_ref: Ref) {
        if !self.refs.is_empty() {
            self.counted = self.counted + Amount::of_ref(&chunk_ref, 0);
        }
        self.refs.push(chunk_ref);
    }
}

/// Fills a batch up to the limits of the read and those of a batch.
struct Filler<'a> {
    manifest: &'a Manifest,
    bounds: Bounds,
    limits: ReadLimits,
    metered_bytes: u64,
    batch: Batch,
}

impl<'a> Filler<'a> {
    fn new(manifest: &'a Manifest, bounds: Bounds, limits: ReadLimits) -> Self {
        let batch = Batch {
            next_seq_num: bounds.seq_num,
            ..Batch::default()
        };
        Self {
            manifest,
            bounds,
            limits,
            metered_bytes: 0,
            batch,
        }
    }

    /// Adds the records of a ref. Returns whether more may follow.
    fn fill(&mut self, fetched: ChunkRecords, chunk_ref: &Ref) -> bool {
        for record in fetched.records {
            if !self.push(record) {
                return false;
            }
        }
        self.batch.next_seq_num = self.batch.next_seq_num.max(fetched.end_seq);
        fetched.end_seq == chunk_ref.end_seq()
    }

    /// Adds records of the inline tail.
    fn fill_inline(&mut self, hash: &StreamHash) -> Result<()> {
        let manifest = self.manifest;
        let mut seq_num = manifest.tail_base();
        for commit in &manifest.tail.0 {
            let end = seq_num + commit.count;
            let is_skipped = end <= self.bounds.seq_num
                || commit.arrival_ms < self.bounds.arrival_ms
                || commit.last_timestamp < self.bounds.timestamp;
            if !is_skipped {
                let records = PackedRecord::of_run(&commit.run, seq_num, commit.count)
                    .map_err(|error| storage::Error::damaged(key::manifest(hash), error))?;
                for record in records {
                    if !self.push(record) {
                        return Ok(());
                    }
                }
            }
            seq_num = end;
        }
        self.batch.next_seq_num = self.batch.next_seq_num.max(seq_num);
        Ok(())
    }

    /// Adds a record, skips it, or stops before it. Returns whether more may follow.
    fn push(&mut self, record: PackedRecord) -> bool {
        let after = record.seq_num + 1;
        if record.seq_num < self.bounds.seq_num || record.timestamp < self.bounds.timestamp {
            self.batch.next_seq_num = self.batch.next_seq_num.max(after);
            return true;
        }
        let metered = self.metered_bytes + self.metered_bytes_of(&record);
        let count = self.batch.records.len() + 1;
        let ReadLimits {
            count: count_max,
            bytes,
            until,
        } = self.limits;
        if until.is_some_and(|until| record.timestamp >= until)
            || bytes.is_some_and(|bytes| metered > bytes)
            || count_max.is_some_and(|max| count as u64 > max)
        {
            self.batch.is_last = true;
            return false;
        }
        // The first record always fits: a message of a Durable Stream may be larger than a batch.
        let bytes_max = if count == 1 {
            u64::MAX
        } else {
            self.bounds.metered_bytes_max
        };
        if count > BATCH_RECORDS_MAX || metered > bytes_max {
            return false;
        }
        self.metered_bytes = metered;
        self.batch.records.push(record.unpack());
        self.batch.next_seq_num = after;
        self.batch.is_last = count_max == Some(count as u64) || bytes == Some(metered);
        !self.batch.is_last
    }

    /// Metered bytes of a record as its client has sent it.
    fn metered_bytes_of(&self, record: &PackedRecord) -> u64 {
        self.manifest
            .cipher
            .and_then(|_| plain_metered_bytes(record.header_count(), &record.body))
            .unwrap_or(record.metered_bytes())
    }
}
