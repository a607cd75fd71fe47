//! The lifecycle of streams: one protocol for both APIs.
//!
//! | file | content |
//! |---|---|
//! | this one | ends streams, and creations that were interrupted |
//! | `create` | the steps of a creation: marker, catalog entry, container, manifest |
//! | `container`, `records` | basins and buckets: load, change, find their streams |
//! | `catalog` | pages of stream names |
//! | `absence` | checks that a missing or new stream does not hide lost events |
//! | `protection` | refuses removals in protected basins and buckets |
//!
//! A stream exists once its manifest is committed. An interrupted creation can leave behind what it wrote before. The due
//! marker or catalog marker, which is written first, leads the sweeper there.
//!
//! A stream ends with its tombstone. Then its catalog entry is removed, and the sweeper is told to remove its objects. In a
//! feed, the state `Deleting` takes the place of the tombstone until the last change is collected.

pub(super) mod absence;
pub(crate) mod catalog;
pub(crate) mod container;
pub(crate) mod create;
pub(crate) mod protection;
pub(crate) mod records;

use std::sync::Arc;

use futures::future::{BoxFuture, Shared};
use quick_cache::sync::Cache;
use tokio::sync::Semaphore;

use crate::engine::{self, Attempt, ManifestVersion, Stream, Updated};
use crate::service::context::Context;
use crate::service::error::{Error, Result, stream_error};
use crate::service::lifecycle::container::{CONTAINERS_CACHED_MAX, Containers};
use crate::storage::cas::header::State;
use crate::storage::damage::lost_stream::LostStream;
use crate::storage::damage::unusable_manifest::UnusableManifest;
use crate::storage::format::catalog_marker::CatalogMarker;
use crate::storage::format::feed::position::deletion;
use crate::storage::format::manifest::Manifest;
use crate::storage::key::{self, CatalogEntry};
use crate::store;
use crate::store::SharedWork;
use crate::types::config::StreamConfigLayer;
use crate::types::id::{Incarnation, StreamHash};

/// Streams that all deletions of basins in a process end at the same time. Each holds a manifest in memory, and needs
/// one of the 1,024 file descriptors of a function.
const BULK_DELETIONS_MAX: usize = 256;

/// What a catalog entry stands for.
pub(crate) enum EntryState {
    /// A live stream, perhaps of another incarnation.
    Live(Arc<ManifestVersion>),
    /// A creation that may still be under way.
    BeingCreated,
    /// Nothing: the incarnation has ended, or can never begin.
    Ended,
    /// A stream whose manifest was lost.
    Lost(LostStream),
}

/// Work on a stream that the calls with the same input share. If each did it, their commits would conflict.
type StreamWork<I> = SharedWork<(StreamHash, I), (), Error>;

/// The PUT of a new stream's note `has-events`. It begins when it is first polled, and clones share it.
pub(super) type PendingNote = Shared<BoxFuture<'static, ()>>;

/// Ends streams, and holds the state that creations share.
#[derive(Debug)]
pub(crate) struct Lifecycle {
    pub(super) context: Arc<Context>,
    pub(super) containers: Arc<Containers>,
    /// Catalog markers that are known to exist.
    catalog_markers: Cache<CatalogMarker, ()>,
    /// Streams that have not taken the name of a lost one, as far as this process has checked.
    without_lost_predecessor: Cache<Incarnation, ()>,
    /// Searches for lost manifests. Calls share one if they have seen the same incarnation and state under the stream's
    /// name.
    looks: StreamWork<Option<(Incarnation, State)>>,
    /// Creations of streams for their first events, by configuration.
    pub(super) creations: SharedWork<(StreamHash, StreamConfigLayer), Option<PendingNote>, Error>,
    /// Preparations of streams for their first events.
    pub(super) preparations: StreamWork<()>,
    /// One permit for each stream that the deletion of a basin is ending.
    pub(super) bulk_deletions: Semaphore,
}

impl Lifecycle {
    pub(crate) fn new(context: Arc<Context>, containers: Arc<Containers>) -> Self {
        Self {
            context,
            containers,
            catalog_markers: Cache::new(CONTAINERS_CACHED_MAX),
            without_lost_predecessor: Cache::new(CONTAINERS_CACHED_MAX),
            looks: SharedWork::default(),
            creations: SharedWork::taking_earlier_success(),
            preparations: SharedWork::default(),
            bulk_deletions: Semaphore::new(BULK_DELETIONS_MAX),
        }
    }

    /// Deletes an incarnation of a stream and removes it from the catalog, if `may_end` accepts the version that the
    /// tombstone replaces. Returns whether this call has deleted it, and not another process.
    pub(crate) async fn end_stream(
        &self,
        stream: &Stream,
        incarnation: Incarnation,
        may_end: impl Fn(&Manifest) -> bool + Send + Sync,
    ) -> Result<bool> {
        let due = stream.schedule_removal(incarnation).await?;
        let mut replaced = String::new();
        let end = |manifest: &Manifest| {
            replaced.clone_from(&manifest.due_marker);
            let ends = manifest.header.incarnation == incarnation && may_end(manifest);
            ends.then(|| deletion(manifest, due.clone()))
        };
        match stream.update_known(end).await {
            Ok(Updated::Changed(tombstone)) => {
                self.context.remove_unused(&replaced).await;
                self.unlist(stream, &tombstone).await?;
                Ok(true)
            }
            Ok(Updated::Unchanged(found)) => {
                // If the incarnation has ended, an unconfirmed conflict may hide that this call has ended it. Then no other
                // marker leads the sweeper to its objects in time.
                if found.doc.header.incarnation == incarnation {
                    self.context.remove_unused(&due).await;
                }
                Ok(false)
            }
            Err(engine::Error::NoStream) => Ok(false),
            Err(error) => Err(stream_error(&stream.identity.name, error)),
        }
    }

    /// Deletes a stream if it cannot be loaded because its manifest or its journal is damaged. Returns whether it has
    /// deleted the stream.
    pub(crate) async fn end_if_damaged(&self, stream: &Stream) -> Result<bool> {
        let store = self.context.engine.store_of(stream.identity.container);
        let now_ms = self.context.now_ms();
        let Ok(found) = UnusableManifest::load(&*store, &stream.identity).await else {
            return Ok(false);
        };
        if !stream.reload().await.is_err_and(|error| error.is_damage()) {
            return Ok(false);
        }
        if found.is_complete() {
            return Ok(false);
        }
        found.end_journals(now_ms).await?;
        found.delete(now_ms).await?;
        Ok(true)
    }

    /// Removes the catalog entry of a stream that has ended.
    pub(crate) async fn unlist(&self, stream: &Stream, tombstone: &Manifest) -> Result<()> {
        let name = &stream.identity.name;
        self.remove_entry(stream, Some(tombstone))
            .await
            .map_err(|source| Error::Indefinite {
                message: format!(
                    "stream `{name}` is deleted, but may still be listed: delete it once more"
                ),
                source: Arc::new(source),
            })
    }

    /// Removes the catalog entry of a tombstone, if there is one. This comes before every commit over a tombstone (I-20).
    pub(crate) async fn remove_entry(
        &self,
        stream: &Stream,
        tombstone: Option<&Manifest>,
    ) -> store::Result<()> {
        let Some(tombstone) = tombstone else {
            return Ok(());
        };
        let entry = tombstone.catalog_entry(&stream.identity.name);
        self.context
            .store()
            .delete(&key::catalog_entry(stream.identity.container, &entry))
            .await
    }

    /// Finds out what a catalog entry stands for. A creation that is older than `abandoned_after_ms` is ended: a
    /// tombstone over nothing, or over that of an earlier incarnation, keeps it from succeeding later (I-10).
    pub(crate) async fn resolve_entry(
        &self,
        stream: &Stream,
        entry: &CatalogEntry,
        abandoned_after_ms: u64,
    ) -> Result<EntryState> {
        let deadline = self.context.deadline();
        loop {
            let tombstone = match current_version(stream).await? {
                Some(live) if live.doc.header.is_live() => return Ok(EntryState::Live(live)),
                // A creation never commits over a version in state `Deleting`, so that state needs no tombstone to
                // fence one off.
                Some(dead)
                    if dead.doc.header.incarnation == entry.incarnation
                        || dead.doc.header.state == State::Deleting =>
                {
                    return Ok(EntryState::Ended);
                }
                found => found,
            };
            if abandoned_after_ms > 0
                && self.context.now_ms().saturating_sub(entry.created_at_ms) <= abandoned_after_ms
            {
                return Ok(EntryState::BeingCreated);
            }
            let store = self.context.engine.store_of(stream.identity.container);
            if let Some(lost) =
                LostStream::find(&*store, &stream.identity, entry.incarnation).await?
            {
                return Ok(EntryState::Lost(lost));
            }
            let due = stream.schedule_removal(entry.incarnation).await?;
            let earlier = tombstone.as_ref().map(|tombstone| &tombstone.doc);
            self.remove_entry(stream, earlier).await?;
            let fence = Manifest::tombstone_of_creation(&stream.identity, earlier, entry, due);
            match stream
                .commit(tombstone.as_deref(), &fence, deadline)
                .await?
            {
                Attempt::Committed => return Ok(EntryState::Ended),
                Attempt::Conflict if deadline.has_passed() => {
                    return Err(Error::TransactionConflict(entry.name.to_string()));
                }
                Attempt::Conflict => {}
            }
        }
    }
}

/// The current version of a stream, which may be a tombstone.
pub(crate) async fn current_version(stream: &Stream) -> Result<Option<Arc<ManifestVersion>>> {
    let found = stream.refresh().await;
    found.map_err(|error| stream_error(&stream.identity.name, error))
}

/// The current version of a stream, if it exists.
pub(crate) async fn live_version(stream: &Stream) -> Result<Option<Arc<ManifestVersion>>> {
    let found = current_version(stream).await?;
    Ok(found.filter(|found| found.doc.header.is_live()))
}
