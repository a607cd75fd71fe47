//! Deletes basins with all their streams.
//!
//! A basin can have more streams than one request can delete, and no commit spans them. So a deletion has steps:
//!
//! 1. Write a due marker, by which the sweeper finds an interrupted deletion.
//! 2. Commit the state `Deleting`, unless the basin is protected. From here on, the deletion is accepted.
//! 3. End every stream in the catalog.
//! 4. Commit the basin's tombstone, and remove its entry from the list of basins.
//!
//! A deletion can stop at any point, and continues with the next DELETE or sweep, in any process. Each step names the
//! basin's incarnation, so concurrent deletions do no harm, and a late one cannot touch a new basin of the same name.
//! See `docs/design/lifecycle.md`.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};

use crate::runtime::freeze::Stopwatch;
use crate::runtime::priority::Priority;
use crate::service::context::Context;
use crate::service::error::{Error, Result};
use crate::service::feed::Feeds;
use crate::service::lifecycle::catalog::list_catalog;
use crate::service::lifecycle::container::Containers;
use crate::service::lifecycle::protection::Removal;
use crate::service::lifecycle::{EntryState, Lifecycle};
use crate::storage::cas::{document::load, header::State};
use crate::storage::format::{basin::BasinRecord, due_marker::DueMarker};
use crate::storage::header_fields::feed_role::FeedRole;
use crate::storage::key::{self, CatalogEntry};
use crate::store::Purpose;
use crate::types::error::describe;
use crate::types::{id::Incarnation, name::BasinName, stream::ListRequest, time::Deadline};

/// Streams of one basin that are deleted at the same time.
const STREAMS_AT_ONCE: usize = 128;

/// How far the deletion of a basin is after [`Service::continue_basin_deletion`](crate::service::Service::continue_basin_deletion).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeletionProgress {
    /// The basin had ended before.
    AlreadyCompleted,
    /// This call has completed the deletion.
    Completed,
    /// The basin is in use. Its deletion may be about to begin.
    NotBegun,
}

/// Begins and continues the deletions of basins.
#[derive(Clone, Debug)]
pub struct BasinDeletion {
    context: Arc<Context>,
    containers: Arc<Containers>,
    lifecycle: Arc<Lifecycle>,
    feeds: Feeds,
}

impl BasinDeletion {
    pub(crate) fn new(lifecycle: &Arc<Lifecycle>, feeds: Feeds) -> Self {
        let context = lifecycle.context.clone();
        let containers = lifecycle.containers.clone();
        Self {
            context,
            containers,
            lifecycle: lifecycle.clone(),
            feeds,
        }
    }

    /// Accepts the deletion of a basin and continues it in the background.
    pub async fn delete_basin(&self, name: &BasinName) -> Result<()> {
        let incarnation = Purpose::Reclaim
            .scope(self.begin_basin_deletion(name))
            .await?;
        let deletion = self.clone();
        let name = name.clone();
        self.context
            .tasks
            .spawn(Priority::Background.scope(async move {
                deletion.try_finish_basin_deletion(&name, incarnation).await;
            }));
        Ok(())
    }

    /// Accepts the deletion of a basin and works on it until the deadline, for processes in which nothing may run after
    /// the answer.
    pub(crate) async fn delete_basin_within(
        &self,
        name: &BasinName,
        deadline: Deadline,
    ) -> Result<()> {
        let incarnation = Purpose::Reclaim
            .scope(self.begin_basin_deletion(name))
            .await?;
        let work = self.try_finish_basin_deletion(name, incarnation);
        if tokio::time::timeout(deadline.remaining(), work)
            .await
            .is_err()
        {
            tracing::info!(basin = %name, "deleting a basin takes longer; the next DELETE or sweep continues");
        }
        Ok(())
    }

    /// Sets a basin to `Deleting`, unless it is already.
    async fn begin_basin_deletion(&self, name: &BasinName) -> Result<Incarnation> {
        let not_found = || Error::BasinNotFound(name.to_string());
        let found = load::<BasinRecord>(self.context.store(), name)
            .await?
            .ok_or_else(not_found)?
            .doc;
        Removal::Container.check(&found, name)?;
        let incarnation = found.header.incarnation;
        match found.header.state {
            State::Deleting => {}
            State::Tombstone => return Err(not_found()),
            State::Live => {
                let marker = DueMarker::Basin {
                    name: name.clone(),
                    incarnation,
                };
                let key = marker.key(self.context.now_ms());
                let step = Stopwatch::start(self.context.engine.clock());
                self.context.store().put(&key, marker.encode()).await?;
                if step.is_overdue() {
                    return Err(crate::storage::Error::Expired { key }.into());
                }
                self.move_basin(name, incarnation, State::Live, State::Deleting)
                    .await?;
            }
        }
        self.containers.forget::<BasinRecord>(name);
        Ok(incarnation)
    }

    /// Moves an incarnation of a basin to its next state, unless another process has done so.
    async fn move_basin(
        &self,
        name: &BasinName,
        incarnation: Incarnation,
        from: State,
        to: State,
    ) -> Result<()> {
        let now_ms = self.context.now_ms();
        let change = |current: Option<&BasinRecord>| {
            let basin = current.filter(|basin| {
                basin.header.incarnation == incarnation && basin.header.state == from
            });
            basin.map_or(Ok(()), |basin| Removal::Container.check(basin, name))?;
            Ok(basin.map(|basin| BasinRecord {
                deleted_at_ms: Some(basin.deleted_at_ms.unwrap_or(now_ms)),
                ..basin.next(to)
            }))
        };
        match self.containers.change_container(name, change).await {
            Ok(_) | Err(Error::BasinDeletionPending(_) | Error::BasinNotFound(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn try_finish_basin_deletion(&self, name: &BasinName, incarnation: Incarnation) {
        if let Err(error) = Purpose::Reclaim
            .scope(self.finish_basin_deletion(name, incarnation))
            .await
        {
            tracing::warn!(error = describe(&error), basin = %name, "deleting a basin failed; the next DELETE or sweep continues");
        }
    }

    /// Continues the deletion of a basin, if it was accepted.
    pub(crate) async fn continue_basin_deletion(
        &self,
        name: &BasinName,
        incarnation: Incarnation,
    ) -> Result<DeletionProgress> {
        let found = load::<BasinRecord>(self.context.store(), name)
            .await?
            .map(|found| found.doc.header);
        match found {
            Some(found) if found.incarnation != incarnation || found.state == State::Tombstone => {
                self.unlist_basin(name, incarnation).await?;
                Ok(DeletionProgress::AlreadyCompleted)
            }
            Some(found) if found.state == State::Deleting => {
                self.finish_basin_deletion(name, incarnation).await?;
                Ok(DeletionProgress::Completed)
            }
            _ => Ok(DeletionProgress::NotBegun),
        }
    }

    /// Ends every stream of a basin in state `Deleting`, then the basin.
    async fn finish_basin_deletion(
        &self,
        name: &BasinName,
        incarnation: Incarnation,
    ) -> Result<()> {
        let mut first = None;
        loop {
            // Every page begins at the start: ended streams are not listed any more.
            let entries = list_catalog(&self.context, incarnation, &ListRequest::after(None))
                .await?
                .items;
            if entries.is_empty() {
                break;
            }
            // An entry that cannot be removed would keep this loop running.
            if first.as_ref() == entries.first() {
                return Err(Error::TransactionConflict(name.to_string()));
            }
            first = entries.first().cloned();
            futures::stream::iter(entries)
                .map(Ok)
                .try_for_each_concurrent(STREAMS_AT_ONCE, |entry| {
                    self.end_entry(incarnation, entry)
                })
                .await?;
        }
        self.move_basin(name, incarnation, State::Deleting, State::Tombstone)
            .await?;
        self.unlist_basin(name, incarnation).await
    }

    /// Removes an incarnation that has ended from the list of basins.
    async fn unlist_basin(&self, name: &BasinName, incarnation: Incarnation) -> Result<()> {
        let key = key::basin_entry(name, incarnation);
        Ok(self.context.store().delete(&key).await?)
    }

    /// Ends the stream of a catalog entry, or the creation that wrote the entry.
    async fn end_entry(&self, basin: Incarnation, entry: CatalogEntry) -> Result<()> {
        let _permit = self.lifecycle.bulk_deletions.acquire().await;
        let stream = self.containers.stream_in::<BasinRecord>(basin, &entry.name);
        let deadline = self.context.deadline();
        loop {
            let state = self.lifecycle.resolve_entry(&stream, &entry, 0).await;
            if matches!(state, Err(Error::Storage { .. }))
                && self.lifecycle.end_if_damaged(&stream).await?
            {
                break;
            }
            match state? {
                EntryState::Ended | EntryState::BeingCreated => break,
                _ if deadline.has_passed() => {
                    return Err(Error::TransactionConflict(entry.name.to_string()));
                }
                EntryState::Live(found) => {
                    if let Some(FeedRole::Events { feed, .. }) = found.doc.header.feed_role() {
                        self.feeds.markers().mark_feed(feed).await?;
                    }
                    self.lifecycle
                        .end_stream(&stream, found.doc.header.incarnation, |_| true)
                        .await?;
                }
                EntryState::Lost(lost) => lost.remove(self.context.store()).await?,
            }
        }
        let key = key::catalog_entry(basin, &entry);
        Ok(self.context.store().delete(&key).await?)
    }
}
