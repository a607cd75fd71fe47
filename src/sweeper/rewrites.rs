//! Selects the chunks to copy or to merge, and uploads their replacements.
//!
//! Small appends leave many small chunks, which make reads slow. And after a retention is extended, chunks must move to
//! a *data class* (a key prefix) that the bucket's lifecycle rules delete later. The replacements have fresh ids, and
//! count only when `compaction.rs` has committed them. The work of one visit is bounded, and damaged chunks stay as they
//! are.

use std::{collections::HashSet, time::Duration};

use futures::{StreamExt, TryStreamExt, future::BoxFuture, stream::FuturesUnordered};

use crate::storage;
use crate::storage::format::chunk::{ChunkWriter, read_records};
use crate::storage::format::expiry::{Removable, merged_from_ms};
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::manifest::Manifest;
use crate::storage::frame::Damaged;
use crate::storage::index_page::load_page;
use crate::store::{Purpose, Store};
use crate::sweeper::index_edit::Replacement;
use crate::sweeper::plan::{Progress, chunks_to_merge, needs_copy};
use crate::sweeper::{CONCURRENT_REQUESTS, Error, Result};
use crate::types::error::describe;
use crate::types::id::ObjectId;
use crate::types::time::Deadline;

/// Total size of the chunks that one visit merges.
const MERGED_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// Number of refs in changed lists after which a visit begins no further list. This bounds its copies, and also the
/// index pages that it must replace before a writer does.
const EDITED_REFS_MAX: usize = 2_000;
/// Time after which a visit begins no further upload, and commits what it has. While the store throttles, the uploads
/// would otherwise outlast the sweep of a function, and be thrown away each time.
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(60);
/// Age of the newest chunk up to which a writer counts as busy.
const BUSY_MS: u64 = 60_000;

/// The copies and merges of one visit.
pub(super) struct Rewrites<'a> {
    store: &'a dyn Store,
    version: &'a Manifest,
    now_ms: u64,
    /// Chunks that need a longer data class.
    pub(super) copies: Vec<Ref>,
    /// Adjacent chunks that become one.
    pub(super) merges: Vec<Vec<Ref>>,
    /// Chunks that the uploads have not found. They are lost only if the stream still names them.
    pub(super) missing: Vec<Ref>,
    /// How far the stream is when all replacements are committed.
    pub(super) progress: Progress,
    merged_bytes: u64,
    edited_refs: usize,
}

impl<'a> Rewrites<'a> {
    /// Selects the chunks of a version, oldest first. Loads only index pages.
    pub(super) async fn select(
        store: &'a dyn Store,
        version: &'a Manifest,
        now_ms: u64,
    ) -> Result<Self> {
        let mut rewrites = Self {
            store,
            version,
            now_ms,
            copies: Vec::new(),
            merges: Vec::new(),
            missing: Vec::new(),
            progress: Progress::default(),
            merged_bytes: 0,
            edited_refs: 0,
        };
        for refs in version.levels.iter().rev() {
            rewrites.select_below(refs).await?;
        }
        // The inline tail needs no copy: its records get the right data class when they are rolled into a chunk.
        if !rewrites.progress.is_unfinished {
            rewrites.progress.copied_to = version.maintenance.copy.map(|copy| copy.to);
        }
        Ok(rewrites)
    }

    /// Selects among the chunks that one list of refs leads to.
    fn select_below<'b>(&'b mut self, refs: &'b [Ref]) -> BoxFuture<'b, Result<()>> {
        Box::pin(async move {
            let removable = Removable::new(self.version, self.now_ms);
            let (_, kept) = refs.split_at(removable.count_leading(refs));
            if kept.first().is_some_and(|first| !first.is_page()) {
                self.select_chunks(kept);
                return Ok(());
            }
            for page_ref in kept {
                if !self.progress.is_unfinished && self.may_have_work(page_ref) {
                    let page = load_page(self.store, self.version, page_ref).await?;
                    self.select_below(&page.refs).await?;
                }
            }
            Ok(())
        })
    }

    /// Whether an index page may lead to chunks to copy or merge, as far as its ref shows.
    fn may_have_work(&self, page_ref: &Ref) -> bool {
        match self.version.maintenance.copy {
            Some(copy) => page_ref.end_seq() > copy.from && page_ref.base_seq < copy.to,
            None => {
                page_ref.end_seq() > self.version.maintenance.compacted_to
                    && page_ref.last_arrival_ms >= merged_from_ms(self.version, self.now_ms)
            }
        }
    }

    fn select_chunks(&mut self, chunks: &[Ref]) {
        self.progress.is_unfinished |= self.edited_refs >= EDITED_REFS_MAX;
        if self.progress.is_unfinished {
            return;
        }
        let class = self.version.data_class();
        let copies_before = self.copies.len();
        self.copies
            .extend(chunks.iter().filter(|chunk| needs_copy(chunk, class)));
        // Copying comes before merging, because a lifecycle rule will delete the chunks that stay in their old data
        // class.
        if self.version.maintenance.copy.is_some() {
            self.progress.copied_to = chunks.last().map(Ref::end_seq);
            // Lists that are already copied do not count: a visit that fails later does not store its progress, and
            // the next one must get further.
            if self.copies.len() > copies_before {
                self.edited_refs += chunks.len();
            }
        } else if !self.may_be_rolled_soon(chunks) {
            let after_copies = chunks.rsplit(|chunk| needs_copy(chunk, class)).next();
            self.select_merges(after_copies.unwrap_or_default());
        }
    }

    /// Whether these are the newest chunks of a busy writer. It would move some of them into a page during their merge.
    fn may_be_rolled_soon(&self, chunks: &[Ref]) -> bool {
        let newest = self.version.levels.first().and_then(|refs| refs.last());
        chunks.last().is_some_and(|last| {
            newest == Some(last) && last.last_arrival_ms.saturating_add(BUSY_MS) > self.now_ms
        })
    }

    fn select_merges(&mut self, chunks: &[Ref]) {
        let from_ms = merged_from_ms(self.version, self.now_ms);
        let skipped = chunks.partition_point(|chunk| {
            chunk.end_seq() <= self.version.maintenance.compacted_to
                || chunk.first_arrival_ms < from_ms
        });
        let (_, rest) = chunks.split_at(skipped);
        let (ranges, considered) = chunks_to_merge(rest);
        if !ranges.is_empty() {
            self.edited_refs += chunks.len();
        }
        for group in ranges.into_iter().filter_map(|range| rest.get(range)) {
            if self.merged_bytes >= MERGED_BYTES_MAX {
                self.progress.is_unfinished = true;
                self.progress.compacted_to = group.first().map(|first| first.base_seq);
                return;
            }
            self.merged_bytes += group.iter().map(Ref::chunk_bytes).sum::<u64>();
            self.merges.push(group.to_vec());
        }
        let next = rest.get(considered).map(|chunk| chunk.base_seq);
        let end = next.or_else(|| rest.last().map(Ref::end_seq));
        self.progress.compacted_to = self.progress.compacted_to.max(end);
    }

    /// Uploads the replacements, and adds them to `uploaded`. So the caller also knows them after a failure.
    pub(super) async fn upload(&mut self, uploaded: &mut Vec<Replacement>) -> Result<()> {
        let deadline = Deadline::after(UPLOAD_TIME_MAX);
        let tried = self.upload_copies(uploaded, deadline).await?;
        if tried < self.copies.len() {
            self.copies.truncate(tried);
            self.progress = Progress::UNFINISHED;
        }
        let copied: HashSet<_> = uploaded.iter().map(|copy| copy.new.base_seq).collect();
        self.missing.clone_from(&self.copies);
        self.missing
            .retain(|chunk| !copied.contains(&chunk.base_seq));
        for old in std::mem::take(&mut self.merges) {
            if deadline.has_passed() && !uploaded.is_empty() {
                self.progress = Progress::UNFINISHED;
                break;
            }
            match self.merge(&old).await {
                Ok(new) => uploaded.push(Replacement { old, new }),
                Err(Error::Missing(key)) => {
                    let chunk = old.iter().find(|chunk| self.version.key_of(chunk) == key);
                    self.missing.extend(chunk);
                }
                // Leave these chunks unmerged, so that damage does not stop the sweep of the rest of the stream.
                Err(error) if error.is_damage() => {
                    let stream = self
                        .version
                        .identity
                        .as_ref()
                        .map(|identity| identity.name.as_str());
                    tracing::error!(error = %describe(&error), stream, "chunks cannot be merged");
                }
                // A full disk is no failure of the visit. A later one merges these chunks.
                Err(Error::Storage(storage::Error::Store(error))) if error.is_out_of_space() => {
                    self.progress = Progress::default();
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        uploaded.sort_by_key(|replacement| replacement.new.base_seq);
        Ok(())
    }

    /// Returns how many chunks it has tried to copy. The deadline applies only after a success, so that missing chunks
    /// cannot keep each visit from the others.
    async fn upload_copies(
        &self,
        uploaded: &mut Vec<Replacement>,
        deadline: Deadline,
    ) -> Result<usize> {
        let mut running = FuturesUnordered::new();
        let mut tried = 0;
        loop {
            let is_late = deadline.has_passed() && !uploaded.is_empty();
            while running.len() < CONCURRENT_REQUESTS
                && !is_late
                && let Some(old) = self.copies.get(tried)
            {
                running.push(self.copy(*old));
                tried += 1;
            }
            match running.try_next().await? {
                Some(copy) => uploaded.extend(copy),
                None => return Ok(tried),
            }
        }
    }

    /// Copies a chunk to the data class of its stream. Returns `None` if the chunk is missing.
    async fn copy(&self, old: Ref) -> Result<Option<Replacement>> {
        let mut new = Ref {
            id: ObjectId::fresh(),
            ..old
        };
        if let Target::Chunk { class, .. } = &mut new.target {
            *class = self.version.data_class();
        }
        let key = self.version.key_of(&old);
        if !self.store.copy(&key, &self.version.key_of(&new)).await? {
            // Go on, because the other chunks must be copied before a lifecycle rule deletes them.
            return Ok(None);
        }
        let old = vec![old];
        Ok(Some(Replacement { old, new }))
    }

    /// Merges chunks into one. All records keep their sequence number, timestamp and arrival time.
    async fn merge(&self, refs: &[Ref]) -> Result<Ref> {
        let (Some(oldest), Some(newest)) = (refs.first(), refs.last()) else {
            return Err(Error::Invariant("there are no chunks to merge".to_owned()));
        };
        let incarnation = self.version.header.incarnation;
        let mut writer = ChunkWriter::new(incarnation);
        let loads: Vec<_> = refs.iter().map(|chunk| self.load_chunk(chunk)).collect();
        let mut objects = futures::stream::iter(loads).buffered(CONCURRENT_REQUESTS);
        let mut last_timestamp = 0;
        for chunk_ref in refs {
            let object = objects.try_next().await?;
            let object =
                object.ok_or_else(|| Error::Invariant("a chunk was not loaded".to_owned()))?;
            let mut is_sorted = true;
            let mut merged = read_records(&object, chunk_ref, incarnation, |arrival_ms, record| {
                is_sorted &= record.timestamp >= last_timestamp;
                last_timestamp = last_timestamp.max(record.timestamp);
                writer.continue_at(arrival_ms);
                writer.push(last_timestamp, &record.headers, &record.body);
            });
            if !is_sorted {
                merged = Err(Damaged::new(
                    "chunk",
                    "its timestamps lie before those of the previous chunk",
                ));
            }
            merged.map_err(|source| storage::Error::damaged(chunk_ref.id.to_string(), source))?;
        }
        let encoded = writer.finish();
        let new = Ref {
            id: ObjectId::fresh(),
            target: encoded.target(self.version.data_class()),
            count: newest.end_seq() - oldest.base_seq,
            last_timestamp: newest.last_timestamp,
            last_arrival_ms: newest.last_arrival_ms,
            metered_bytes: refs.iter().map(|chunk_ref| chunk_ref.metered_bytes).sum(),
            ..*oldest
        };
        let key = self.version.key_of(&new);
        Purpose::Ordinary
            .scope(self.store.put(&key, encoded.bytes))
            .await?;
        Ok(new)
    }

    async fn load_chunk(&self, chunk_ref: &Ref) -> Result<bytes::Bytes> {
        let key = self.version.key_of(chunk_ref);
        let object = self.store.get(&key).await?;
        Ok(object.ok_or(Error::Missing(key))?.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::library::Leat;
    use crate::storage::key;
    use crate::store::SmallDisk;
    use crate::types::config::{BasinConfig, StreamConfigLayer};
    use crate::types::record::Record;

    #[tokio::test]
    async fn a_merge_that_does_not_fit_on_the_disk_is_left_for_a_later_visit() {
        let disk = SmallDisk::new();
        let leat = Leat::open(disk.path().to_str().unwrap()).await.unwrap();
        let basin = leat.basin("full-disk").unwrap();
        basin.ensure(BasinConfig::default()).await.unwrap();
        let stream = basin.stream("s").unwrap();
        stream.ensure(StreamConfigLayer::default()).await.unwrap();
        for _ in 0..6 {
            stream
                .append([Record::new(vec![0; 900_000])])
                .await
                .unwrap();
        }
        let store = &**leat.service().engine().store();
        let listed = crate::store::list_all(store, key::MANIFESTS.to_owned())
            .await
            .unwrap();
        let manifest =
            Manifest::decode_any(&store.get(&listed[0].key).await.unwrap().unwrap().bytes).unwrap();
        let later_ms = manifest.log.last_arrival_ms + BUSY_MS;
        let merge = async || {
            let mut rewrites = Rewrites::select(store, &manifest, later_ms).await.unwrap();
            let mut uploaded = Vec::new();
            let upload = rewrites.upload(&mut uploaded);
            Purpose::Reclaim.scope(upload).await.unwrap();
            let merged: usize = uploaded.iter().map(|it| it.old.len()).sum();
            (merged, rewrites.progress)
        };
        assert_eq!(merge().await.0, 6);
        disk.fill();
        assert_eq!(merge().await, (0, Progress::default()));
    }
}
