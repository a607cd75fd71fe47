//! Saves collected positions in manifests, and removes markers (I-24, I-27).
//!
//! Every marker makes each collection load its stream, so markers must go once a stream is quiet. But a marker that
//! went too early would hide a change from the feed. The cleanup therefore first commits a manifest that has the
//! collected position and no longer names the marker. A marker's *base* is the manifest version that its writer meant
//! to replace, and the marker is deleted only after a later version does not name it.
//!
//! A writer may crash or freeze between its marker and its commit. The cleanup then commits an unchanged version, which
//! fences the late commit off. Nothing here adds events, so a later collection can redo any step that fails. See
//! "Cleaning up" in `docs/design/feeds.md`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::{FutureExt, StreamExt};

use crate::engine::{self, Attempt, FoundByHash, Stream};
use crate::service::error::{Result, stream_error};
use crate::service::feed::evidence::{ListedMarker, load_marker};
use crate::service::feed::{Feed, Feeds, STREAMS_AT_ONCE};
use crate::storage::cas::header::State;
use crate::storage::format::feed::marker::MarkerSubject;
use crate::storage::format::feed::position::end;
use crate::storage::format::manifest::Manifest;
use crate::storage::header_fields::feed_role::MarkerId;
use crate::storage::key::CatalogEntry;
use crate::types::error::describe;
use crate::types::id::{Incarnation, StreamHash};

/// How long a stream must be unchanged before it loses its marker. A busy stream thus needs no new marker for each
/// commit.
const QUIET_MS: u64 = 2_000;
/// Limits for the number and age of the positions in the feed's checkpoint. The rest is saved in the streams'
/// manifests.
const POSITIONS_MAX: usize = 10_000;
const POSITION_MS_MAX: u64 = 10 * 60 * 1_000;
/// Largest number of positions that are saved after one checkpoint. It exceeds what the events until the next
/// checkpoint can add.
const SAVED_MAX: usize = 5_000;

/// Number of the markers that a collection has listed, and its cleanups have not removed. Clones share it.
#[derive(Clone, Debug, Default)]
pub(super) struct MarkerCount(Arc<AtomicUsize>);

impl MarkerCount {
    pub(super) fn add(&self, markers: usize) {
        self.0.fetch_add(markers, Ordering::SeqCst);
    }

    fn remove_one(&self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }

    pub(super) fn is_zero(&self) -> bool {
        self.0.load(Ordering::SeqCst) == 0
    }
}

/// What a step of a collection leaves to do.
#[derive(Debug, Default)]
pub(super) struct PendingCleanup {
    /// Streams that the step has collected up to the cutoff, with their markers.
    pub(super) streams: Vec<(StreamHash, Vec<ListedMarker>)>,
    /// Journals that have ended and are collected.
    pub(super) journals: Vec<Incarnation>,
    pub(super) listed: MarkerCount,
}

/// Cleans up after the steps of a collection. A later collection finds again whatever fails or is interrupted.
pub(super) struct Cleanup {
    feeds: Feeds,
    feed: Arc<Feed>,
}

impl Cleanup {
    pub(super) fn new(feeds: &Feeds, feed: &Arc<Feed>) -> Self {
        Self {
            feeds: feeds.clone(),
            feed: feed.clone(),
        }
    }

    pub(super) async fn run(&self, pending: PendingCleanup) {
        let PendingCleanup {
            streams,
            journals,
            listed,
        } = pending;
        let feed = &*self.feed;
        let clear = |(hash, markers)| self.clear_markers(hash, markers, &listed).map(log_failure);
        futures::stream::iter(streams)
            .for_each_concurrent(STREAMS_AT_ONCE, clear)
            .await;
        for journal in journals {
            self.feeds
                .context
                .remove_unused(&MarkerSubject::Journal(journal).key(feed.id()))
                .await;
        }
        if feed.ledger.needs_checkpoint(feed) {
            log_failure(feed.ledger.write_checkpoint(feed).await.map(drop));
            self.save_oldest().await;
        }
    }

    /// Moves the oldest positions into the manifests of their streams, which keeps the checkpoint
    /// small.
    pub(super) async fn save_oldest(&self) {
        let feed = &*self.feed;
        let _one_at_a_time = feed.ledger.saving.lock().await;
        let mut all: Vec<_> = feed
            .ledger
            .collected()
            .positions
            .iter()
            .map(|(name, position)| (position.collected_ms, name.clone()))
            .collect();
        all.sort_unstable();
        let old =
            all.partition_point(|(at_ms, _)| at_ms.saturating_add(POSITION_MS_MAX) < feed.now_ms());
        let surplus = all.len().saturating_sub(feed.limit(POSITIONS_MAX));
        all.truncate(old.max(surplus).min(SAVED_MAX));
        let save = |(_, name)| async move {
            let stream = feed.sibling(&name);
            // Another process has often saved the position already. A GET shows that more cheaply than a PUT that
            // fails.
            if stream.refresh().await.is_ok() {
                log_failure(self.save(&stream).await);
            }
        };
        futures::stream::iter(all)
            .for_each_concurrent(STREAMS_AT_ONCE, save)
            .await;
    }

    /// Removes the markers of a stream that no commit needs any more.
    async fn clear_markers(
        &self,
        hash: StreamHash,
        markers: Vec<ListedMarker>,
        listed: &MarkerCount,
    ) -> Result<()> {
        let feed = &*self.feed;
        let by_hash = feed.engine.find_stream(&hash).await;
        let mut found = match by_hash.map_err(|error| feed.error(error))? {
            FoundByHash::Stream(stream) => Some(stream),
            FoundByHash::Tombstone | FoundByHash::Nothing => None,
        };
        for ListedMarker { id, is_abandoned } in markers {
            let key = MarkerSubject::Stream(hash, id).key(feed.id());
            if found.is_none() {
                let marker = load_marker(&*feed.store(), &key).await?;
                found = marker
                    .and_then(|marker| marker.stream)
                    .map(|identity| feed.engine.stream(&identity));
            }
            let Some(stream) = &found else { continue };
            if stream
                .known()
                .is_none_or(|known| known.doc.header.version <= id.base_version)
            {
                stream.reload().await.map_err(|error| feed.error(error))?;
            }
            if stream.known().is_some_and(|known| self.is_due(&known.doc)) {
                self.save(stream).await?;
            }
            let version = stream.known().map_or(0, |known| known.doc.header.version);
            if version == id.base_version && is_abandoned {
                self.prevent_commit(stream, version).await?;
            }
            if version < id.base_version {
                // The manifest was lost, so no commit over the base version of the marker can
                // succeed. Nobody will put that manifest back if the stream was deleted, or if its
                // name is in use again.
                if is_abandoned
                    && stream
                        .known()
                        .is_none_or(|known| !names_marker(feed, &known.doc, id))
                {
                    feed.store().delete(&key).await?;
                }
                continue;
            }
            let is_unused = |now: &Manifest| {
                now.header.version > id.base_version && !names_marker(feed, now, id)
            };
            if stream.known().is_some_and(|known| is_unused(&known.doc)) {
                feed.store().delete(&key).await?;
                listed.remove_one();
            }
        }
        Ok(())
    }

    /// Whether a stream is unlikely to need its marker again.
    fn is_due(&self, manifest: &Manifest) -> bool {
        let Some(used_ms) = self
            .feed
            .member(manifest)
            .and_then(|member| manifest.marker_used_ms(member))
        else {
            return false;
        };
        manifest.header.state == State::Deleting || self.feed.now_ms().abs_diff(used_ms) >= QUIET_MS
    }

    /// Replaces a version by one with the same content, so that no late commit over it succeeds.
    async fn prevent_commit(&self, stream: &Stream, version: u64) -> Result<()> {
        let name = &stream.identity.name;
        if stream.known_live().is_err() {
            let entry = CatalogEntry::unknown(name.clone(), Incarnation::fresh());
            self.feeds
                .lifecycle
                .resolve_entry(stream, &entry, 0)
                .await?;
            return Ok(());
        }
        let updated = stream
            .update_stored(|now| (now.header.version == version).then(|| now.next()))
            .await;
        updated.map(drop).map_err(|error| stream_error(name, error))
    }

    /// Saves the collected position of a stream in its manifest. If the feed has all its changes,
    /// the stream loses its marker, or gets its tombstone.
    pub(super) async fn save(&self, stream: &Stream) -> Result<()> {
        let feed = &*self.feed;
        let name = &stream.identity.name;
        let failed = |error| stream_error(name, error);
        let Some(position) = feed.ledger.position(name) else {
            return Ok(());
        };
        let member = |manifest: &Manifest| {
            feed.member(manifest)
                .filter(|member| member.shown_as == position.shown_as)
                .cloned()
        };
        let version = match stream.known().filter(|known| member(&known.doc).is_some()) {
            // The cached manifest may be older than the collected event. Only a fresh load can prove that the
            // incarnation has ended.
            None => stream
                .reload()
                .await
                .map_err(failed)?
                .filter(|found| member(&found.doc).is_some()),
            known => known,
        };
        let Some(version) = version else {
            feed.ledger.forget(name, position);
            return Ok(());
        };

        if version.doc.header.state == State::Deleting {
            if position.next < end(&version.doc) {
                return Ok(());
            }
            let members = self.feeds.members();
            if members.write_tombstone(stream, &version).await? == Attempt::Conflict {
                return Ok(());
            }
        } else {
            let saved = |now: &Manifest| {
                let mut member = member(now).filter(|member| member.saved < position.next)?;
                member.saved = position.next;
                if position.next >= end(now) {
                    member.marker = None;
                }
                Some(member)
            };
            match stream.update_membership(saved).await {
                Ok(_) => {}
                // The stream was deleted meanwhile. The ledger keeps its position, which collecting the deletion may
                // need.
                Err(engine::Error::NoStream) => return Ok(()),
                Err(error) => return Err(failed(error)),
            }
        }
        feed.ledger.forget(name, position);
        Ok(())
    }
}

/// Whether a manifest still relies on `marker` to lead collectors to its changes.
fn names_marker(feed: &Feed, manifest: &Manifest, marker: MarkerId) -> bool {
    feed.member(manifest)
        .is_some_and(|member| member.marker == Some(marker))
}

fn log_failure(outcome: Result<()>) {
    if let Err(error) = outcome {
        tracing::debug!(error = %describe(&error), "cleaning up a feed failed; a later collection repeats it");
    }
}
