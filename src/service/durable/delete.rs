//! Deletes Durable Streams, and ends those that have expired or whose creation was abandoned.
//!
//! The protocol treats a deleted stream differently while it has forks. So such a stream keeps its name, in the stage
//! `DeletedWithForks`, until its last fork ends.
//!
//! Another process may use or fork a stream between the decision to end it and the commit. The tombstone is therefore
//! written only if the reason still holds in the version that it replaces (I-16). A crash can leave a source with a
//! reference to a fork that has ended, so references are checked before they keep a stream alive. See
//! `docs/design/lifecycle.md`.

use futures::{StreamExt, TryStreamExt};

use crate::engine::{self, ManifestVersion, Stream, Updated};
use crate::service::context::Context;
use crate::service::durable::{DurableRef, DurableStreams, Precondition, durable_state, state_tag};
use crate::service::error::Error as ServiceError;
use crate::service::error::durable::{Error, Result, stream_error, unusable};
use crate::service::lifecycle::container::Containers;
use crate::service::lifecycle::protection::Removal;
use crate::service::lifecycle::{EntryState, Lifecycle};
use crate::storage::damage::stream_notes::note_deletion;
use crate::storage::format::durable_state::{DurableState, Stage, StreamId};
use crate::storage::format::{bucket::BucketRecord, manifest::Manifest};
use crate::storage::key::CatalogEntry;
use crate::store::Purpose;
use crate::types::durable::Unusable;
use crate::types::error::describe;

/// Forks that are checked at the same time.
const FORKS_AT_ONCE: usize = 16;

/// Deletes Durable Streams.
#[derive(Clone, Copy)]
pub struct Deletion<'a> {
    pub(super) context: &'a Context,
    pub(super) containers: &'a Containers,
    pub(super) lifecycle: &'a Lifecycle,
    pub(super) durable: &'a DurableStreams,
}

impl Deletion<'_> {
    /// Deletes a stream, if a condition holds at the commit.
    pub async fn delete_durable(self, target: &DurableRef, condition: &Precondition) -> Result<()> {
        Purpose::Reclaim
            .scope(self.end_durable(target, condition))
            .await
    }

    async fn end_durable(self, target: &DurableRef, condition: &Precondition) -> Result<()> {
        Removal::Stream
            .check_now::<BucketRecord>(self.context.store(), &target.bucket)
            .await?;
        let name = &target.name;
        let mut backoff = self.context.backoff();
        loop {
            let (stream, found) = match self.durable.existing_stream(target).await {
                Err(error @ Error::StreamNotFound(_)) => {
                    self.unlist_ended(target).await?;
                    return Err(error);
                }
                Err(error @ Error::Other(ServiceError::Storage { .. }))
                    if *condition == Precondition::default() =>
                {
                    let (_, stream) = self
                        .containers
                        .open_stream::<BucketRecord>(&target.bucket, name)
                        .await?;
                    return if self.lifecycle.end_if_damaged(&stream).await? {
                        Ok(())
                    } else {
                        Err(error)
                    };
                }
                found => found?,
            };
            if found.doc.is_feed() {
                return Err(ServiceError::read_only(name).into());
            }
            let durable = durable_state(&found.doc)?;
            let has_ended = match durable.check_usable(self.context.now_ms()) {
                Ok(()) => {
                    let checked = state_tag(&found.doc);
                    condition.check(&checked)?;
                    let holds =
                        |now: &Manifest| condition.states.is_none() || state_tag(now) == checked;
                    // Another process can add a fork until the tombstone is written, so the commit checks again.
                    let has_no_new_fork = |now: &DurableState| {
                        now.forks.iter().all(|fork| durable.forks.contains(fork))
                    };
                    let may_end = |now: &Manifest, durable: &DurableState| {
                        holds(now) && has_no_new_fork(durable)
                    };
                    self.keep_for_forks(&stream, &found, holds).await?
                        || self.end_if(&stream, &found, may_end).await?
                }
                Err(why @ (Unusable::Deleted | Unusable::BeingCreated)) => {
                    return Err(unusable(name, why));
                }
                Err(Unusable::Expired) if self.end_unused(&stream, &found).await? => {
                    return Err(Error::StreamNotFound(name.to_string()));
                }
                // A concurrent use has renewed the stream's time to live, so try again.
                Err(Unusable::Expired) => false,
            };
            if has_ended {
                return Ok(());
            }
            if !backoff.may_retry().await {
                return Err(ServiceError::TransactionConflict(name.to_string()).into());
            }
        }
    }

    /// Removes the catalog entry of a stream that has ended, in case an earlier deletion was interrupted.
    async fn unlist_ended(self, target: &DurableRef) -> Result<()> {
        let Some(bucket) = self.containers.cached::<BucketRecord>(&target.bucket) else {
            return Ok(());
        };
        let stream = self
            .containers
            .stream_in::<BucketRecord>(bucket, &target.name);
        match stream.known().filter(|known| !known.doc.header.is_live()) {
            Some(tombstone) => Ok(self.lifecycle.unlist(&stream, &tombstone.doc).await?),
            None => Ok(()),
        }
    }

    /// Moves a stream that still has forks into stage `DeletedWithForks`, if `may_delete` agrees with its current state.
    /// Returns whether it is in that stage and has forks.
    async fn keep_for_forks(
        self,
        stream: &Stream,
        found: &ManifestVersion,
        may_delete: impl Fn(&Manifest) -> bool + Send + Sync,
    ) -> Result<bool> {
        let forks = &durable_state(&found.doc)?.forks;
        let ended = self.ended_forks(forks).await?;
        if ended.len() == forks.len() {
            return Ok(false);
        }
        let change = |manifest: &Manifest| {
            let durable = manifest.log.durable.as_deref()?;
            let forks: Vec<_> = durable
                .forks
                .iter()
                .filter(|fork| !ended.contains(fork))
                .cloned()
                .collect();
            let is_changed = manifest.header.incarnation == found.doc.header.incarnation
                && may_delete(manifest)
                && !forks.is_empty()
                && (durable.stage != Stage::DeletedWithForks || durable.forks != forks);
            let next = || DurableState {
                stage: Stage::DeletedWithForks,
                forks,
                ..durable.clone()
            };
            is_changed.then(|| manifest.with_durable(next()))
        };
        match stream.update(change).await {
            Ok(Updated::Changed(deleted)) => {
                note_deletion(self.context.store(), &deleted).await;
                Ok(true)
            }
            Ok(Updated::Unchanged(found)) => {
                let durable = durable_state(&found.doc)?;
                Ok(durable.stage == Stage::DeletedWithForks && !durable.forks.is_empty())
            }
            Err(engine::Error::NoStream) => Ok(false),
            Err(error) => Err(stream_error(&stream.identity.name, error)),
        }
    }

    /// Ends a live stream that nobody can use any more: it expired, its creation was interrupted, or it was deleted and its
    /// last fork has ended. Expiry and interruption must have happened at least `slack_ms` ago. Returns whether the stream
    /// has ended.
    pub(crate) async fn end_if_unusable(
        self,
        stream: &Stream,
        found: &ManifestVersion,
        slack_ms: u64,
    ) -> Result<bool> {
        let durable = durable_state(&found.doc)?;
        let before_ms = self.context.now_ms().saturating_sub(slack_ms);
        let is_unusable = match durable.stage {
            Stage::Creating => {
                durable
                    .last_used_ms
                    .saturating_add(self.durable.abandoned_after_ms())
                    < before_ms
            }
            Stage::Ready => durable.has_expired(before_ms),
            Stage::DeletedWithForks => !self.keep_for_forks(stream, found, |_| true).await?,
        };
        Ok(is_unusable && self.end_unused(stream, found).await?)
    }

    /// The forks that have ended, or were never created.
    pub(crate) async fn ended_forks(self, forks: &[StreamId]) -> Result<Vec<StreamId>> {
        let checks: Vec<_> = forks.iter().map(|fork| self.has_fork_ended(fork)).collect();
        let ended: Vec<bool> = futures::stream::iter(checks)
            .buffered(FORKS_AT_ONCE)
            .try_collect()
            .await?;
        let ended = forks.iter().zip(ended).filter(|(_, has_ended)| *has_ended);
        Ok(ended.map(|(fork, _)| fork.clone()).collect())
    }

    /// Whether a fork has ended. One that has expired ends now, and a creation that is still under way fails.
    async fn has_fork_ended(self, fork: &StreamId) -> Result<bool> {
        let StreamId {
            bucket,
            name,
            incarnation,
        } = fork;
        let stream = self.containers.stream_in::<BucketRecord>(*bucket, name);
        let entry = CatalogEntry::unknown(name.clone(), *incarnation);
        match self.lifecycle.resolve_entry(&stream, &entry, 0).await? {
            EntryState::Live(found) if found.doc.header.incarnation != *incarnation => Ok(true),
            EntryState::Live(found) => {
                let usable = durable_state(&found.doc)?.check_usable(self.context.now_ms());
                Ok(usable == Err(Unusable::Expired) && self.end_unused(&stream, &found).await?)
            }
            EntryState::Ended | EntryState::BeingCreated => Ok(true),
            EntryState::Lost(_) => Ok(false),
        }
    }

    /// Ends a stream that was found to be over, unless it was used since (I-16). Returns whether it has ended.
    pub(crate) async fn end_unused(self, stream: &Stream, found: &ManifestVersion) -> Result<bool> {
        let then = durable_state(&found.doc)?;
        let is_unused =
            |now: &DurableState| now.stage == then.stage && now.last_used_ms == then.last_used_ms;
        self.end_if(stream, found, |_, now| is_unused(now)).await
    }

    /// Ends a stream and removes it from its source's forks, if `may_end` agrees with its current state. Returns whether it
    /// has ended.
    async fn end_if(
        self,
        stream: &Stream,
        found: &ManifestVersion,
        may_end: impl Fn(&Manifest, &DurableState) -> bool + Send + Sync,
    ) -> Result<bool> {
        let incarnation = found.doc.header.incarnation;
        let may_end = |manifest: &Manifest| {
            let durable = manifest.log.durable.as_deref();
            durable.is_some_and(|durable| may_end(manifest, durable))
        };
        let ended = self.lifecycle.end_stream(stream, incarnation, may_end);
        if !ended.await? {
            let is_live = |known: &ManifestVersion| {
                known.doc.header.is_live() && known.doc.header.incarnation == incarnation
            };
            if stream.known().is_some_and(|known| is_live(&known)) {
                return Ok(false);
            }
        }
        if let Some(fork_source) = &durable_state(&found.doc)?.fork_source {
            let fork = StreamId {
                bucket: stream.identity.container,
                name: stream.identity.name.clone(),
                incarnation,
            };
            // The deletion is committed, so an error is only logged. The source drops the stale reference when it is
            // deleted or swept.
            if let Err(error) = self.durable.forks().remove_fork(fork_source, &fork).await {
                tracing::warn!(error = describe(&error), stream = %stream.identity.name, "cannot remove an ended fork from its source");
            }
        }
        Ok(true)
    }
}
