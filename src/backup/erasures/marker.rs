//! The marker that an unfinished restore leaves in its target store.
//!
//! It names the generation, so that the command continues with the same one after a crash. A newer generation could be
//! a backup of the half-restored store. The marker also keeps erasures from beginning, since they would miss records
//! that are not back yet. It expires after a day, so a long restore renews it.
//!
//! Repairs from a backup and untrims write a marker, too, which names no generation.

use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::{Either, select};

use crate::backup::archive::selection::Selection;
use crate::backup::{Error, Result};
use crate::engine::Engine;
use crate::runtime::{concurrent::each, timeout::within};
use crate::service::Service;
use crate::service::walk::Container;
use crate::storage::format::backup::{Generation, RestoreMarker};
use crate::storage::key;
use crate::store::{self, Store, list_all};
use crate::types::name::ContainerName;

/// What the marker of a repair has in the place of a generation.
const REPAIR: &str = "repair";
/// Age at which a long restore or repair writes its marker again.
pub(in crate::backup) const RENEWED_MS: u64 = RestoreMarker::AGE_MS_MAX / 24;
/// How often a restore checks that age. The check needs no request, and a long timer would miss the time that a laptop sleeps.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// A handle on the marker for the restore of one [`Selection`].
pub(in crate::backup) struct Marker<'a> {
    target: &'a Engine,
    selection: &'a Selection,
    key: String,
    written_ms: Option<u64>,
}

/// An unfinished restore.
pub(in crate::backup) struct UnfinishedRestore {
    /// The key of its marker in the store.
    pub(in crate::backup) marker: String,
    /// The key of the generation that was being restored.
    pub(in crate::backup) generation: String,
    /// Whether running the command again continues this restore. False if the marker has expired, or if the basin or
    /// bucket was deleted since.
    pub(in crate::backup) may_continue: bool,
}

impl<'a> Marker<'a> {
    pub(in crate::backup) fn of(target: &'a Service, selection: &'a Selection) -> Self {
        let key = match selection {
            Selection::Store => key::RESTORE.to_owned(),
            Selection::Container(name) => RestoreMarker::key_of_container(name),
            Selection::Stream(container, _) => RestoreMarker::key_of_streams(container),
        };
        Self {
            target: target.engine(),
            selection,
            key,
            written_ms: None,
        }
    }

    /// The restore that was interrupted. A single stream appears with one commit, so its restore has nothing to continue.
    pub(in crate::backup) async fn load(&self) -> Result<Option<UnfinishedRestore>> {
        if matches!(self.selection, Selection::Stream(..)) {
            return Ok(None);
        }
        let store = &**self.target.store();
        let Some(object) = store.get(&self.key).await? else {
            return Ok(None);
        };
        let marker = RestoreMarker::decode(&object.bytes, object.last_modified_ms);
        let mut may_continue = marker.is_recent(self.target.clock().now_ms());
        if let Selection::Container(name) = self.selection {
            // A restore cannot continue if its container was deleted since, together with the restored streams.
            let current = Container::load(store, name).await?;
            may_continue &= current
                .is_some_and(|found| found.is_open() && found.created_at_ms() <= marker.written_ms);
        }
        Ok(Some(UnfinishedRestore {
            marker: self.key.clone(),
            generation: marker.generation,
            may_continue,
        }))
    }

    /// Writes the marker, unless this restore has done so a short time ago.
    pub(in crate::backup) async fn renew(&mut self, generation: &Generation) -> Result<()> {
        let now_ms = self.target.clock().now_ms();
        if self
            .written_ms
            .is_none_or(|written_ms| now_ms.abs_diff(written_ms) >= RENEWED_MS)
        {
            let marker = RestoreMarker {
                generation: generation.key(),
                written_ms: now_ms,
            };
            put_marker(&**self.target.store(), &self.key, &marker).await?;
            self.written_ms = Some(now_ms);
        }
        Ok(())
    }

    /// Renews the marker while a step runs, which can take days on a slow line. A dry run has written no marker, and gets none.
    pub(in crate::backup) async fn renew_during<T>(
        &mut self,
        generation: &Generation,
        mut step: impl Future<Output = Result<T>> + Unpin,
    ) -> Result<T> {
        if self.written_ms.is_none() {
            return step.await;
        }
        loop {
            if let Some(done) = within(CHECK_EVERY, &mut step).await {
                return done;
            }
            match select(Box::pin(self.renew(generation)), &mut step).await {
                Either::Left((renewed, _)) => renewed?,
                // An abandoned write could bring the marker back after its removal.
                Either::Right((done, renewal)) => return renewal.await.and(done),
            }
        }
    }

    /// Keeps an interrupted restore of a deleted basin or bucket from continuing. The restore of one stream calls this before it
    /// brings the basin or bucket back with its former time of creation, because nothing would show the deletion afterwards.
    pub(in crate::backup) async fn expire_for_deleted_container(&self) -> Result<()> {
        let Selection::Stream(container, _) = self.selection else {
            return Ok(());
        };
        let store = &**self.target.store();
        let key = RestoreMarker::key_of_container(container);
        let Some(object) = store.get(&key).await? else {
            return Ok(());
        };
        let current = Container::load(store, container).await?;
        if current.is_some_and(|current| current.is_open()) {
            return Ok(());
        }
        let mut marker = RestoreMarker::decode(&object.bytes, object.last_modified_ms);
        marker.written_ms = 0;
        put_marker(store, &key, &marker).await
    }

    /// Ends the restore. The restore of a basin or bucket also completes the interrupted restores of its streams.
    pub(in crate::backup) async fn remove(&self) -> Result<()> {
        let store = &**self.target.store();
        if let Selection::Container(name) = self.selection {
            delete_marker(store, &RestoreMarker::key_of_streams(name)).await?;
        }
        delete_marker(store, &self.key).await
    }
}

/// Writes the marker of a repair or an untrim, which keeps further erasures from beginning in a basin or bucket.
pub(super) async fn write_repair_marker(target: &Engine, name: &ContainerName) -> Result<()> {
    let store = target.store();
    let now_ms = target.clock().now_ms();
    let key = RestoreMarker::key_of_streams(name);
    let found = store.get(&key).await?;
    // The marker of a running restore stays that restore's, so that the end of the repair does not remove it.
    let generation = found
        .map(|object| RestoreMarker::decode(&object.bytes, object.last_modified_ms))
        .filter(|marker| marker.is_recent(now_ms))
        .map_or_else(|| REPAIR.to_owned(), |marker| marker.generation);
    let marker = RestoreMarker {
        generation,
        written_ms: now_ms,
    };
    put_marker(&**store, &key, &marker).await
}

/// Removes the markers that repairs and untrims have written for one basin or bucket, or for all.
pub(crate) async fn remove_repair_markers(
    store: &dyn Store,
    only: Option<&ContainerName>,
) -> Result<()> {
    let mut markers = list_all(store, key::RESTORE.to_owned()).await?;
    markers
        .retain(|listed| only.is_none_or(|name| listed.key == RestoreMarker::key_of_streams(name)));
    let removals = each(markers, |listed| async move {
        if let Some(object) = store.get(&listed.key).await?
            && RestoreMarker::decode(&object.bytes, 0).generation == REPAIR
        {
            delete_marker(store, &listed.key).await?;
        }
        Ok::<_, Error>(())
    });
    removals.try_collect().await
}

async fn put_marker(store: &dyn Store, key: &str, marker: &RestoreMarker) -> Result<()> {
    let bytes = marker.encode();
    match store.put(key, bytes.clone()).await {
        Ok(_) => Ok(()),
        Err(error) => check_effect(store, key, Some(bytes), error).await,
    }
}

async fn delete_marker(store: &dyn Store, key: &str) -> Result<()> {
    match store.delete(key).await {
        Ok(()) => Ok(()),
        Err(error) => check_effect(store, key, None, error).await,
    }
}

/// Succeeds if a write has only lost its response, so that the store has the `expected` content.
///
/// A silent write of a marker is not sent again. The first attempt could arrive after the second one, and then bring the
/// marker back, or remove that of a later restore.
async fn check_effect(
    store: &dyn Store,
    key: &str,
    expected: Option<Bytes>,
    error: store::Error,
) -> Result<()> {
    if matches!(error, store::Error::Indefinite { .. })
        && let Ok(found) = store.get(key).await
        && found.map(|object| object.bytes) == expected
    {
        return Ok(());
    }
    Err(error.into())
}
