//! Creates streams.
//!
//! The order is: marker, catalog entry, container, manifest. The marker comes first, so that the sweeper finds what an
//! interrupted creation leaves behind. The container is checked after the entry exists, so that a deletion of the
//! container either finds the entry or is found by this check (I-10).

use bytes::Bytes;
use futures::future::join;

use crate::engine::{Attempt, ManifestVersion, Stream};
use crate::runtime::freeze::Stopwatch;
use crate::service::Service;
use crate::service::lifecycle::container::Container;
use crate::storage::cas::header::State;
use crate::storage::format::{
    basin::BasinRecord, catalog_marker::CatalogMarker, expiry::next_visit_ms, manifest::Manifest,
};
use crate::storage::key::{self, CatalogEntry};
use crate::store;
use crate::types::encryption::Cipher;
use crate::types::id::Incarnation;

/// Longest time until the sweeper's first visit, which also finds creations that were interrupted.
const FIRST_VISIT_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;
/// Time until an additional first visit, if the next one would be later than that.
const EXTRA_VISIT_MS: u64 = 24 * 60 * 60 * 1_000;
/// Time until the sweeper finds out whether a creation with an unknown outcome was successful.
const UNKNOWN_VISIT_MS: u64 = 60 * 60 * 1_000;

/// A stream to create.
pub(crate) struct NewStream<'a> {
    /// Handle of the stream.
    pub(crate) stream: &'a Stream,
    /// Tombstone of an earlier incarnation, if there was one.
    pub(crate) tombstone: Option<&'a ManifestVersion>,
    /// Incarnation of the new stream.
    pub(crate) incarnation: Incarnation,
    /// Cipher for its records.
    pub(crate) cipher: Option<Cipher>,
}

impl<'a> NewStream<'a> {
    /// A new incarnation of an S2 stream.
    pub(crate) fn in_basin(
        basin: &BasinRecord,
        stream: &'a Stream,
        tombstone: Option<&'a ManifestVersion>,
    ) -> Self {
        Self { stream, tombstone, incarnation: Incarnation::fresh(), cipher: basin.config.stream_cipher }
    }
}

impl Service {
    /// Tries once to create a stream; `fill` completes its empty manifest. Yields `None` if another writer came first, the marker or
    /// the catalog entry is in doubt, the container does not accept streams any more, or a feed still needed the earlier incarnation.
    pub(crate) async fn try_create<C: Container>(
        &self,
        container: &C::Id,
        new: NewStream<'_>,
        fill: impl FnOnce(&mut Manifest) + Send,
    ) -> Result<Option<Manifest>, C::Error> {
        let NewStream { stream, tombstone, incarnation, cipher } = new;
        if tombstone.is_some_and(|earlier| earlier.doc.header.state == State::Deleting) {
            self.settle_in_feed(stream).await?;
            return Ok(None);
        }
        let (identity, now_ms) = (&stream.identity, self.engine.arrival_ms(&stream.identity.hash()).await?);
        let entry = CatalogEntry { name: identity.name.clone(), created_at_ms: now_ms, incarnation, cipher };
        let tombstone_doc = tombstone.map(|tombstone| &tombstone.doc);
        let mut manifest = Manifest::new(identity, tombstone_doc, &entry, String::new());
        fill(&mut manifest);
        stream.choose_place(&mut manifest);
        let step = Stopwatch::start(self.engine.clock());
        manifest.due = self.mark_creation(stream, &manifest).await.map_err(crate::service::Error::from)?;
        if step.is_overdue() {
            return Ok(None);
        }
        let entry_key = key::catalog_entry(identity.container, &entry);
        let is_accepted = async {
            let store = self.engine.store_of(identity.container);
            let (added, removed) =
                join(store.create(&entry_key, Bytes::new()), self.remove_entry(stream, tombstone_doc)).await;
            // The entry is sent once. A copy that arrives after the stream was deleted would pass for a lost manifest (I-20). So
            // without a clear answer, the creation starts over with another incarnation.
            if let Err(store::Error::Indefinite { .. } | store::Error::Conflict { .. }) = added {
                return Ok(false);
            }
            added.and(removed).map_err(crate::service::Error::from)?;
            let Some(header) = C::accepts_streams(self, container, identity.container).await? else {
                return Ok(false);
            };
            Ok::<_, C::Error>(self.join_at_creation(&header, &mut manifest).await?)
        };
        match is_accepted.await {
            Ok(true) => {}
            refused => {
                self.remove_unused(&entry_key).await;
                return refused.map(|_| None);
            }
        }
        match stream.create(tombstone, &manifest, self.deadline()).await {
            Ok(Attempt::Committed) => Ok(Some(manifest)),
            // The stream may exist, so its entry must stay.
            Err(error) if error.is_indefinite() => {
                let visit = stream.schedule_visit(incarnation, now_ms + UNKNOWN_VISIT_MS).await;
                if let Err(error) = visit {
                    tracing::debug!(%error, "cannot ask the sweeper to check a creation soon");
                }
                Err(error.into())
            }
            failed => {
                self.remove_unused(&entry_key).await;
                Ok(failed.map(|_| None)?)
            }
        }
    }

    /// Makes sure that a marker leads the sweeper to a new stream (I-13). Returns what its manifest must name.
    async fn mark_creation(&self, stream: &Stream, manifest: &Manifest) -> store::Result<String> {
        let now_ms = manifest.created_at_ms;
        if manifest.needs_marker() {
            let at_ms = match next_visit_ms(manifest, now_ms) {
                at_ms if at_ms > now_ms + FIRST_VISIT_MS_MAX => now_ms + EXTRA_VISIT_MS,
                at_ms => at_ms,
            };
            return stream.schedule_visit(manifest.header.incarnation, key::due_not_before(at_ms)).await;
        }
        let marker = CatalogMarker::of(stream.identity.container, now_ms);
        // Creations do not wait for each other: in an outage, each would wait for all before it.
        if self.catalog_markers.get(&marker).is_none() {
            let (store, key) = (self.engine.store_of(marker.basin), marker.key());
            if store.get(&key).await?.is_none() {
                store.put(&key, Bytes::new()).await?;
            }
            self.catalog_markers.insert(marker, ());
        }
        Ok(key::NEVER_DUE.to_owned())
    }
}
