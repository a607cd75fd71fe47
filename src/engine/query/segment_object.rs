//! Fetches one object of an event index: a segment, or the blocks of a divided one.

use std::sync::Arc;

use bytes::Bytes;
use metrics::counter;

use crate::engine::cache::SegmentLoadError;
use crate::engine::context::Context;
use crate::engine::error::Result;
use crate::engine::objects::hedge::hedged;
use crate::engine::objects::upload::discard;
use crate::engine::shared::Shared;
use crate::runtime::cpu;
use crate::runtime::telemetry::INDEX_SEGMENTS;
use crate::storage::format::events::segment::Segment;
use crate::storage::format::events::segment_blocks::{Block, Outline, StoredSegment};
use crate::storage::header_fields::event_index::{EventIndex, SegmentId};
use crate::types::id::ObjectId;

/// How long the absence of a segment is cached. A running build usually finishes within this time.
const ABSENT_MS: u64 = 2_000;

type Loaded<T> = std::result::Result<T, SegmentLoadError>;

/// An object of a segment. It borrows nothing, because a shared load can outlive the search that has begun it.
pub(super) struct SegmentObject {
    pub(super) shared: Arc<Shared>,
    pub(super) index: EventIndex,
    pub(super) id: SegmentId,
    pub(super) key: String,
}

impl SegmentObject {
    /// Like [`Self::load`], but sends no request if the segment was absent a moment ago.
    pub(super) async fn load_unless_absent(self, id_in_cache: ObjectId) -> Loaded<StoredSegment> {
        let Context { objects, clock, .. } = &self.shared.context;
        let absent_ms = objects.absent_ms(id_in_cache);
        if absent_ms.is_some_and(|at_ms| clock.local_ms().abs_diff(at_ms) < ABSENT_MS) {
            return Err(SegmentLoadError::Absent);
        }
        let why = match self.load(id_in_cache).await {
            Err(SegmentLoadError::Absent) if absent_ms.is_some() => SegmentLoadError::Lost,
            Err(why @ (SegmentLoadError::Absent | SegmentLoadError::Lost)) => why,
            loaded => return loaded,
        };
        objects.note_absent(id_in_cache, clock.local_ms());
        Err(why)
    }

    /// Fetches the segment, and keeps it in the cache.
    pub(super) async fn load(&self, id_in_cache: ObjectId) -> Loaded<StoredSegment> {
        let (segment, outline) = self.fetch().await?;
        let cache = &self.shared.objects;
        cache.keep_outline(id_in_cache, outline);
        cache.keep_segment(id_in_cache, segment.clone());
        Ok(segment)
    }

    /// Fetches and decodes the segment, without the cache. Deletes the segment if it is damaged.
    pub(super) async fn fetch(&self) -> Loaded<(StoredSegment, Option<Outline>)> {
        let Self { index, id, .. } = *self;
        let Some(bytes) = self.get().await? else {
            counter!(INDEX_SEGMENTS, "outcome" => "absent").increment(1);
            return Err(SegmentLoadError::Absent);
        };
        let decoded = cpu::run(bytes.len(), move || {
            StoredSegment::decode(&bytes, index, id)
        })
        .await;
        decoded.map_err(|why| self.discard_damaged(&why.to_string()))
    }

    /// The stored form of the segment.
    pub(super) async fn get(&self) -> Result<Option<Bytes>> {
        let Context { store, latency, .. } = &self.shared.context;
        let found = hedged(latency.hedge_after(), || store.get(&self.key)).await?;
        Ok(found.map(|object| object.bytes))
    }

    /// Removes a damaged segment, so that listings show that it must be built.
    pub(super) fn discard_damaged(&self, why: &str) -> SegmentLoadError {
        let key = self.key.clone();
        tracing::warn!(
            why,
            key,
            "a segment of an event index is damaged, and will be built again"
        );
        counter!(INDEX_SEGMENTS, "outcome" => "damaged").increment(1);
        discard(&self.shared, key);
        SegmentLoadError::Lost
    }

    /// Fetches one block, and keeps it in the cache.
    pub(super) async fn load_block(
        self,
        id_in_cache: ObjectId,
        block: Block,
    ) -> Loaded<Arc<Segment>> {
        let fetched = self.fetch_blocks(&[block]).await?;
        let block = fetched
            .and_then(|mut all| all.pop())
            .ok_or(SegmentLoadError::Lost)?;
        self.shared
            .objects
            .keep_segment_block(id_in_cache, block.clone());
        Ok(block)
    }

    /// Fetches consecutive blocks with one request. `None` if one is missing or damaged.
    pub(super) async fn fetch_blocks(&self, blocks: &[Block]) -> Result<Option<Vec<Arc<Segment>>>> {
        let (Some(first), Some(last)) = (blocks.first(), blocks.last()) else {
            return Ok(Some(Vec::new()));
        };
        let Context { store, latency, .. } = &self.shared.context;
        let range = first.bytes.start..last.bytes.end;
        // The usual hedging delay suits a manifest. Many blocks take longer to load.
        let read = || store.get_range(&self.key, range.clone());
        let Some(part) = hedged(latency.hedge_after() * 4, read).await? else {
            return Ok(None);
        };
        let id = self.id;
        let blocks = blocks.to_vec();
        let part_bytes = part.len();
        let decode = move || {
            blocks
                .iter()
                .map(|block| block.decode(id, &part, range.start).map(Arc::new))
                .collect()
        };
        Ok(cpu::run(part_bytes, decode).await)
    }
}
