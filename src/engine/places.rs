//! The two stores in which the manifest of a stream can be.
//!
//! Creations and appends of an express stream are committed in the fast express store, and other changes in the main
//! store. `storage/placement.rs` moves manifests between the two, and this file decides when.
//!
//! The express store can fail alone. So a request that is slow there checks whether the stream has moved back
//! meanwhile. And a copy of the manifest is saved in the main store now and then, which is what remains if the express
//! store loses its data. See `docs/design/express.md`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use parking_lot::Mutex;

use crate::engine::context::Context;
use crate::engine::error::StorageResult;
use crate::engine::objects::upload::discard;
use crate::engine::options::Options;
use crate::runtime::task::in_operation;
use crate::storage::cas::commit::PutLatency;
use crate::storage::cas::document::Versioned;
use crate::storage::format::manifest::Manifest;
use crate::storage::frame::Place;
use crate::storage::key;
use crate::storage::placement::Placement;
use crate::store::{self, Store};
use crate::types::config::{StorageClass, StreamConfig};
use crate::types::error::describe;
use crate::types::time::monotonic;

/// Shortest time between two copies of an express stream in the main store. Each costs a PUT.
const COPY_EVERY: Duration = Duration::from_secs(30);

/// The main store, and the express store if there is one.
#[derive(Clone, Debug)]
pub(crate) struct Places {
    inner: Arc<dyn Store>,
    has_express_store: bool,
    main_latency: Arc<PutLatency>,
    express_latency: Arc<PutLatency>,
}

impl Places {
    pub(crate) fn new(
        inner: Arc<dyn Store>,
        main_latency: Arc<PutLatency>,
        options: &Options,
    ) -> Self {
        let express_latency = Arc::new(PutLatency::new(PutLatency::EXPRESS));
        Self {
            inner,
            has_express_store: options.has_express_store,
            main_latency,
            express_latency,
        }
    }

    /// A copy that sends its requests through `inner`, for example to count them for one basin.
    pub(crate) fn through(&self, inner: Arc<dyn Store>) -> Self {
        Self {
            inner,
            ..self.clone()
        }
    }

    /// A store that finds each manifest, wherever it is.
    pub(crate) fn store(&self) -> Arc<dyn Store> {
        if self.has_express_store {
            Arc::new(self.placement())
        } else {
            self.inner.clone()
        }
    }

    fn placement(&self) -> Placement {
        Placement::new(self.inner.clone())
    }

    /// Store that appends to a stream with this configuration go to.
    pub(super) fn of_appends(&self, config: &StreamConfig) -> Place {
        let is_express = self.has_express_store && config.storage_class == StorageClass::Express;
        if is_express {
            Place::Express
        } else {
            Place::Main
        }
    }

    /// Whether a version should lie in the express store after a creation or an append. After any other change, the newest
    /// version is in the main store.
    pub(crate) fn is_express(&self, next: &Manifest) -> bool {
        next.header.is_live() && self.of_appends(&next.config) == Place::Express
    }

    /// Duration of conditional PUTs to one of the two stores.
    pub(super) fn latency(&self, place: Place) -> &Arc<PutLatency> {
        if place == Place::Express {
            &self.express_latency
        } else {
            &self.main_latency
        }
    }

    /// Prefix of the inbox of a stream.
    pub(crate) fn inbox(&self, manifest: &Manifest) -> String {
        let inbox = if self.of_appends(&manifest.config) == Place::Express {
            key::express_inbox
        } else {
            key::inbox
        };
        inbox(&manifest.hash, manifest.header.incarnation)
    }

    /// Runs `step`, but returns `None` if it is slow or fails in the express store, and the manifest has since moved to
    /// the main store. So an outage of the express store affects only the streams that are still there.
    pub(super) async fn unless_moved<T>(
        &self,
        version: Option<&Versioned<Manifest>>,
        step: impl Future<Output = StorageResult<T>>,
    ) -> StorageResult<Option<T>> {
        let mut step = std::pin::pin!(step);
        let Some(version) = version.filter(|version| version.doc.place == Place::Express) else {
            return step.await.map(Some);
        };
        let has_moved_after = |time| async move {
            tokio::time::sleep(time).await;
            let found = self.inner.get(&key::manifest(&version.doc.hash)).await;
            matches!(found, Ok(Some(object)) if Place::of(&object.bytes) == Place::Main)
        };
        let done = tokio::select! {
            biased;
            done = &mut step => done,
            true = Box::pin(has_moved_after(self.express_latency.hedge_after())) => return Ok(None),
        };
        if done.is_err() && has_moved_after(Duration::ZERO).boxed().await {
            Ok(None)
        } else {
            done.map(Some)
        }
    }

    /// Removes what earlier versions of a manifest have left in the express store: see
    /// [`Placement::remove_outdated`].
    pub(crate) async fn remove_outdated(
        &self,
        manifest: &Manifest,
        known: Option<&store::ETag>,
        now_ms: u64,
    ) -> store::Result<Option<u64>> {
        // `has_used_express` is not enough: a process may have crashed after writing to the express store, but before
        // the manifest recorded that.
        let may_be_express = manifest.has_used_express()
            || !manifest.header.is_live()
            || manifest.config.storage_class == StorageClass::Express;
        if !self.has_express_store || !may_be_express {
            return Ok(None);
        }
        match self
            .placement()
            .remove_outdated(&key::manifest(&manifest.hash), known, now_ms)
            .await
        {
            // An outage of the express store must not stop the visits to other streams.
            Err(error) if !manifest.has_used_express() => {
                tracing::warn!(
                    error = describe(&error),
                    "looking for remains in the express store failed"
                );
                Ok(None)
            }
            done => done,
        }
    }
}

/// Saves copies of an express stream in the main store. Holds the time of the last copy.
#[derive(Debug, Default)]
pub(super) struct CopySaver(Mutex<Option<Instant>>);

impl CopySaver {
    /// Saves a copy of a committed version, if records have moved into a chunk and the last copy is old.
    pub(super) fn save_if_due(
        &self,
        context: &Context,
        places: &Places,
        base: &Manifest,
        next: &Manifest,
    ) {
        let mut copied_at = self.0.lock();
        let is_recent = |at: Instant| monotonic().saturating_duration_since(at) < COPY_EVERY;
        if next.place != Place::Express
            || next.levels == base.levels
            || copied_at.is_some_and(is_recent)
        {
            return;
        }
        *copied_at = Some(monotonic());
        let placement = places.placement();
        let next = next.clone();
        context.tasks.spawn(in_operation(async move {
            if let Err(error) = placement.save_copy(&key::manifest(&next.hash), &next).await {
                tracing::warn!(
                    error = describe(&error),
                    "saving a copy of an express stream in the main store failed"
                );
            }
        }));
    }
}

/// Removes the snapshots and producer pages that `next` no longer names. For an express stream they are left to the
/// sweeper, because its copy in the main store may still name them.
pub(super) fn discard_replaced(context: &Context, base: &Manifest, next: &Manifest) {
    if base.place == Place::Express {
        return;
    }
    let kept: Vec<_> = next.side_objects().collect();
    for object in base.side_objects().filter(|object| !kept.contains(object)) {
        discard(context, base.key_of(&object));
    }
}
