//! Loads, lists and writes the segments of one event index.

use std::sync::Arc;

use bytes::Bytes;
use metrics::counter;

use crate::engine::Shared;
use crate::engine::deadline::in_time;
use crate::engine::error::{Error, Result};
use crate::engine::objects::hedge::hedged;
use crate::engine::objects::upload::discard;
use crate::runtime::cpu;
use crate::runtime::telemetry::INDEX_SEGMENTS;
use crate::storage::event_index::{EventIndex, SegmentId, Span};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::segment::{Filter, Segment};
use crate::storage::format::segment_set::{SegmentKeys, SegmentSet};
use crate::store::{ListQuery, Listed, Pages};
use crate::types::id::ObjectId;
use crate::types::limits::LIST_PAGE_NAMES_MAX;

/// Time for which a segment that was absent is not requested again. Its builder needs less.
const ABSENT_MS: u64 = 2_000;

/// Why a segment was not loaded.
#[derive(Debug)]
pub(crate) enum NotLoaded {
    /// It does not exist. Another process may be building it.
    Absent,
    /// It is damaged, or was already absent a while ago. Somebody must build it.
    Lost,
    Failed(Error),
}

impl From<Error> for NotLoaded {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// The segments of the index that a version names.
#[derive(Clone, Copy)]
pub(crate) struct Segments<'a> {
    pub(super) shared: &'a Arc<Shared>,
    pub(super) manifest: &'a Manifest,
    pub(crate) index: EventIndex,
}

impl<'a> Segments<'a> {
    /// `None` if the stream has no index.
    pub(crate) fn of(shared: &'a Arc<Shared>, manifest: &'a Manifest) -> Option<Self> {
        Some(Self { shared, manifest, index: manifest.header.event_index()? })
    }

    pub(crate) fn keys(&self) -> SegmentKeys {
        SegmentKeys::new(self.manifest, self.index)
    }

    /// Id of a segment in the cache.
    fn object_id(&self, SegmentId { span, shard }: SegmentId) -> ObjectId {
        let place = u128::from(span.start) << 24 | u128::from(span.level) << 16 | u128::from(shard);
        let index = u128::from_le_bytes(self.index.id.as_bytes().try_into().expect("an id has 16 bytes"));
        ObjectId::from_bytes((index ^ place).to_le_bytes())
    }

    /// The filter of a segment, if it is in memory.
    pub(super) fn filter(&self, id: SegmentId) -> Option<Arc<Filter>> {
        self.shared.objects.filter(self.object_id(id))
    }

    /// Loads a segment, from memory or from the store.
    pub(super) async fn load(&self, id: SegmentId) -> std::result::Result<Arc<Segment>, NotLoaded> {
        let (cache, object_id) = (&self.shared.objects, self.object_id(id));
        let load = async {
            let absent_ms = cache.absent_ms(object_id);
            if absent_ms.is_some_and(|at_ms| self.shared.clock.local_ms().abs_diff(at_ms) < ABSENT_MS) {
                return Err(NotLoaded::Absent);
            }
            let why = match Box::pin(self.fetch(id)).await {
                Err(NotLoaded::Absent) if absent_ms.is_some() => NotLoaded::Lost,
                Err(why @ (NotLoaded::Absent | NotLoaded::Lost)) => why,
                loaded => return loaded,
            };
            cache.note_absent(object_id, self.shared.clock.local_ms());
            Err(why)
        };
        cache.load_segment(object_id, load).await
    }

    /// A merge reads and writes hundreds of shards. They bypass the cache, where they would displace what readers need.
    fn is_shard(&self, id: SegmentId) -> bool {
        id.span.level > self.index.whole_level
    }

    /// Loads a segment for a merge. It asks the store even if the segment was absent a moment ago.
    pub(super) async fn load_again(&self, id: SegmentId) -> Result<Option<Arc<Segment>>> {
        let loaded = match self.is_shard(id) {
            true => self.fetch(id).await.map(|(segment, _)| Arc::new(segment)),
            false => self.shared.objects.load_segment(self.object_id(id), self.fetch(id)).await,
        };
        match loaded {
            Ok(segment) => Ok(Some(segment)),
            Err(NotLoaded::Absent | NotLoaded::Lost) => Ok(None),
            Err(NotLoaded::Failed(error)) => Err(error),
        }
    }

    /// Requests a segment. A damaged one is removed, so that listings show that it must be built.
    async fn fetch(&self, id: SegmentId) -> std::result::Result<(Segment, Filter), NotLoaded> {
        let (key, index) = (self.keys().key(id), self.index);
        let Some(bytes) = self.get(&key).await? else {
            counter!(INDEX_SEGMENTS, "outcome" => "absent").increment(1);
            return Err(NotLoaded::Absent);
        };
        cpu::run(bytes.len(), move || Segment::decode(&bytes, index, id)).await.map_err(|why| {
            tracing::warn!(%why, key, "a segment of an event index is damaged, and will be built again");
            counter!(INDEX_SEGMENTS, "outcome" => "damaged").increment(1);
            discard(self.shared, key);
            NotLoaded::Lost
        })
    }

    /// The stored form of a segment.
    pub(super) async fn get(&self, key: &str) -> Result<Option<Bytes>> {
        let Shared { store, latency, .. } = &**self.shared;
        Ok(hedged(latency.hedge_after(), || store.get(key)).await?.map(|object| object.bytes))
    }

    /// Writes a segment. This process uses a whole one at once.
    pub(super) async fn put(&self, id: SegmentId, bytes: Bytes) -> Result<Arc<Segment>> {
        let (index, stored) = (self.index, bytes.clone());
        let decoded = cpu::run(bytes.len(), move || Segment::decode(&bytes, index, id)).await;
        let (segment, filter) = decoded.map_err(|why| Error::invariant("segment", why.to_string()))?;
        let (segment, key) = (Arc::new(segment), self.keys().key(id));
        if !self.is_shard(id) {
            self.shared.objects.keep_segment(self.object_id(id), segment.clone());
        }
        in_time(self.shared.deadline(), async { Ok(self.shared.store.put(&key, stored).await?) }).await?;
        self.shared.objects.keep_filter(self.object_id(id), filter);
        counter!(INDEX_SEGMENTS, "outcome" => "written").increment(1);
        Ok(segment)
    }

    /// Lists all segments.
    pub(crate) async fn list_all(&self) -> Result<(SegmentSet, Vec<Listed>)> {
        let (mut set, mut listed) = (SegmentSet::new(self.index), Vec::new());
        self.list_into(&mut set, (self.keys().prefix, None), |page| listed.extend(page)).await?;
        Ok((set, listed))
    }

    /// Lists the segments that can be part of the cover from `first` to the tail, or that are needed to build it.
    pub(super) async fn list_from(&self, first: Span) -> Result<SegmentSet> {
        let (mut set, keys, index) = (SegmentSet::new(self.index), self.keys(), self.index);
        let large = index.span(index.whole_level, first.start);
        let small = index.span(0, index.span(index.whole_level, self.manifest.log.next_seq_num).start);
        for span in [large, small] {
            self.list_into(&mut set, (keys.folder(span), Some(keys.before(span))), drop).await?;
        }
        Ok(set)
    }

    async fn list_into(
        &self,
        set: &mut SegmentSet,
        (prefix, start_after): (String, Option<String>),
        mut each: impl FnMut(Vec<Listed>),
    ) -> Result<()> {
        let (keys, mut pages) =
            (self.keys(), Pages::new(ListQuery { prefix, start_after, limit: LIST_PAGE_NAMES_MAX }));
        while let Some(page) = pages.next(&*self.shared.store).await? {
            for listed in &page {
                keys.parse(&listed.key).into_iter().for_each(|id| set.insert(id, listed.last_modified_ms));
            }
            each(page);
        }
        Ok(())
    }
}
