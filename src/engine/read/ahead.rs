//! Read-ahead: loads the records that a replay will need next into the cache.
//!
//! A batch has at most 1,000 records, so a replay that fetched only its next batch would mostly wait for round trips.
//! Whenever a batch has to wait for the store, [`ReadAhead`] therefore loads a *window* of later records beside it.
//!
//! The window is a multiple of what the reader has consumed since its last wait. So a first batch loads nothing ahead, a
//! long replay soon gets the largest window, and the window shrinks if the cache evicts records before they are read.
//!
//! The loads end with their batch, so a stalled reader has neither requests nor memory for them. Their errors are
//! ignored, because the batch that needs an object requests it again.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use futures::future::{Either, join_all, poll_immediate, select};

use crate::engine::error::Result;
use crate::engine::read::bounds::Bounds;
use crate::engine::read::chunk::{ChunkReader, wanted_blocks};
use crate::engine::read::records::{Batch, FETCHES_AT_ONCE, RecordLoader};
use crate::engine::versions::Versions;
use crate::runtime::memory::Share;
use crate::runtime::timeout::within;
use crate::storage::format::{amount::Amount, index::Ref, manifest::Manifest};
use crate::store::{Trouble, watched};
use crate::types::record::{ReadLimits, SequencedRecord, have_many_headers};

/// The size of a window, as a multiple of the bytes that the reader has consumed since its last wait.
const GROWTH: u64 = 4;
const WINDOW_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// How long a batch that is ready waits for its window.
const WINDOW_WAIT_MAX: Duration = Duration::from_secs(1);
/// A window takes at most one of this many parts of the cache, and of the memory budget.
const MEMORY_PARTS: u64 = 8;
/// Size of the ranges in which a large chunk is fetched. Several connections transfer it faster than one.
const RANGE_BYTES: u64 = 1024 * 1024;

/// Sizes the windows of one reader.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    /// Metered bytes since the last batch that waited for the store, including that batch.
    consumed_bytes: AtomicU64,
    /// Metered bytes that the reader will still take at most.
    wanted_bytes: AtomicU64,
}

impl ReadAhead {
    pub(crate) fn up_to(wanted_bytes: u64) -> Self {
        Self {
            consumed_bytes: AtomicU64::new(0),
            wanted_bytes: AtomicU64::new(wanted_bytes),
        }
    }

    /// Runs `read`, which reads the first batch of `rest`. If that has to wait, loads a window of `rest` meanwhile.
    pub(crate) async fn read(
        &self,
        mut read: impl Future<Output = Result<Batch>> + Unpin,
        rest: Unread<'_>,
        memory: &Share,
    ) -> Result<Batch> {
        let batch = match watched(poll_immediate(&mut read)).await {
            (Some(batch), _) => batch?,
            (None, trouble) => {
                let bytes = self.take_window_bytes(rest);
                if bytes == 0 || trouble != Trouble::None {
                    read.await?
                } else {
                    Box::pin(rest.load_beside(read, bytes, memory)).await?
                }
            }
        };
        self.note_consumed(&batch.records);
        Ok(batch)
    }

    fn take_window_bytes(&self, rest: Unread<'_>) -> u64 {
        let options = &rest.versions.shared.options;
        let budget_bytes = options.memory.bytes_max() as u64;
        let consumed = self.consumed_bytes.swap(0, Relaxed);
        consumed
            .saturating_mul(GROWTH)
            .min(WINDOW_BYTES_MAX)
            .min(options.cache_bytes_max.min(budget_bytes) / MEMORY_PARTS)
            .min(self.wanted_bytes.load(Relaxed))
    }

    fn note_consumed(&self, records: &[SequencedRecord]) {
        let bytes = records.iter().map(SequencedRecord::metered_bytes).sum();
        let wanted = self.wanted_bytes.load(Relaxed).saturating_sub(bytes);
        self.wanted_bytes.store(wanted, Relaxed);
        // Such a batch would not wait for its window.
        if !have_many_headers(records) {
            self.consumed_bytes.fetch_add(bytes, Relaxed);
        }
    }
}

/// The records that a reader has before it.
#[derive(Clone, Copy)]
pub(crate) struct Unread<'a> {
    pub(crate) versions: &'a Versions,
    pub(crate) manifest: &'a Manifest,
    pub(crate) from: u64,
    pub(crate) limits: ReadLimits,
}

impl Unread<'_> {
    /// Loads a window while `read` reads its first batch, if there is memory for that.
    async fn load_beside(
        self,
        read: impl Future<Output = Result<Batch>> + Unpin,
        window_bytes: u64,
        memory: &Share,
    ) -> Result<Batch> {
        // The last chunk of the window and the one after it can each add a batch.
        let bytes_max = window_bytes + 2 * Amount::BATCH.bytes;
        let Some(_held) = memory.try_take_spare(usize::try_from(bytes_max).unwrap_or(usize::MAX))
        else {
            return read.await;
        };
        match watched(select(read, Box::pin(self.load(window_bytes)))).await {
            // The budget does not count decoded headers, so a batch with many must not wait.
            (Either::Left((Ok(batch), load)), Trouble::None)
                if !have_many_headers(&batch.records) =>
            {
                // A chunk that never arrives must not fail the records before it.
                within(WINDOW_WAIT_MAX, load).await;
                Ok(batch)
            }
            (Either::Left((outcome, _)), _) => outcome,
            (Either::Right((_, read)), _) => read.await,
        }
    }

    /// Loads a window into the cache, except for the blocks that the read of its first batch fetches.
    pub(crate) async fn load(self, window_bytes: u64) -> Result<()> {
        let Self {
            manifest, limits, ..
        } = self;
        let window = Amount {
            count: limits.count.unwrap_or(u64::MAX),
            bytes: limits.bytes.unwrap_or(u64::MAX).min(window_bytes),
        };
        let records = RecordLoader::of(self.versions);
        let trimmed_to = manifest.log.trimmed_to(self.versions.shared.clock.now_ms());
        let bounds = Bounds::from_seq_num(self.from.max(trimmed_to), u64::MAX, None);
        let of_batch = records.locate(manifest, &bounds, 1).await?;
        let refs = records.locate(manifest, &bounds.loading(window), 2).await?;
        let until = limits.until.unwrap_or(u64::MAX);
        let wanted = refs.partition_point(|chunk_ref| chunk_ref.timestamp_floor < until);
        let mut planned = Amount::default();
        let mut loads = Vec::new();
        for chunk_ref in refs
            .iter()
            .take(wanted.min(of_batch.len() + FETCHES_AT_ONCE))
        {
            loads.push(self.load_chunk(chunk_ref, bounds.loading(window.less(planned)), &of_batch));
            // A batch also fetches the start of the chunk after its own, so the loads end one chunk after the window.
            if planned.reaches(window) {
                break;
            }
            planned = planned + Amount::of_ref(chunk_ref, bounds.seq_num);
        }
        join_all(loads).await;
        Ok(())
    }

    /// Loads the blocks of a chunk within the bounds, but at least those that one batch would fetch.
    async fn load_chunk(self, chunk_ref: &Ref, bounds: Bounds, of_batch: &[Ref]) {
        let Some(chunk) = ChunkReader::of(&self.versions.shared, self.manifest, chunk_ref) else {
            return;
        };
        let Ok(footer) = chunk.footer().await else {
            return;
        };
        let from = chunk.first + bounds.seq_num.saturating_sub(chunk_ref.base_seq);
        let end = chunk.first + chunk_ref.count;
        let first_blocks = wanted_blocks(&footer, from..end, 0, Amount::BATCH);
        let mut blocks = wanted_blocks(&footer, from..end, 0, bounds.amount);
        if of_batch.contains(chunk_ref) {
            blocks.drain(..first_blocks.len().min(blocks.len()));
        } else if blocks.len() < first_blocks.len() {
            blocks = first_blocks;
        }
        let mut loads = Vec::new();
        for range in blocks.chunk_by(|(_, a), (_, b)| a.at / RANGE_BYTES == b.at / RANGE_BYTES) {
            loads.push(chunk.blocks(range));
        }
        join_all(loads).await;
    }
}
