//! The purge: removes what an incarnation has left after its deletion, or after an interrupted creation.
//!
//! A purge removes the catalog entries and objects of a deleted incarnation, and schedules one more visit for late
//! uploads. If a creation was interrupted, a tombstone first keeps it from completing. If the manifest was lost instead,
//! the purge fails and keeps everything for a repair.
//!
//! The due marker goes last, so the incarnation is still due after a crash. See `docs/design/sweeper.md`.

use crate::service::EntryState;
use crate::storage::format::manifest::Manifest;
use crate::storage::key::{self, CatalogEntry};
use crate::sweeper::due_stream::{DueStream, VisitOutcome};
use crate::sweeper::garbage::{self, UnusedObject};
use crate::sweeper::{Result, Sweeper, report::Report};

/// Number of objects of a deleted stream after which a visit leaves its place to other streams.
const PURGED_OBJECTS_MAX: usize = 20_000;

/// The visit of a due marker whose incarnation is not live.
pub(super) struct Purge<'a> {
    sweeper: &'a Sweeper,
    due: &'a DueStream,
    report: &'a mut Report,
}

impl<'a> Purge<'a> {
    pub(super) fn new(sweeper: &'a Sweeper, due: &'a DueStream, report: &'a mut Report) -> Self {
        Self {
            sweeper,
            due,
            report,
        }
    }

    /// Removes all objects of a deleted incarnation. `current` is the tombstone or the manifest of a later incarnation.
    pub(super) async fn run(mut self, current: &Manifest) -> Result<VisitOutcome> {
        let Self { sweeper, due, .. } = self;
        let is_own_tombstone = current.header.incarnation == due.incarnation;
        let named = current.catalog_entry(&due.stream.identity.name);
        let entries = if is_own_tombstone && named.is_known() {
            vec![named]
        } else {
            due.catalog_entries().await?
        };
        if !is_own_tombstone && !entries.is_empty() {
            if !current.header.is_live() {
                // Fence off the interrupted creation, whose late write could still replace the tombstone of an earlier
                // incarnation.
                return self.end_interrupted_creation().await;
            }
            due.check_not_lost().await?;
        }
        if sweeper.options.dry_run {
            self.try_remove_objects(current).await?;
            return Ok(VisitOutcome::Finished);
        }
        for entry in entries {
            due.store
                .delete(&key::catalog_entry(due.stream.identity.container, &entry))
                .await?;
        }
        if !self.try_remove_objects(current).await? {
            let now_ms = sweeper.clock.now_ms();
            due.stream.schedule_visit(due.incarnation, now_ms).await?;
            due.store.delete(&due.key).await?;
            return Ok(VisitOutcome::Finished);
        }
        due.stream.remove_outdated_versions(current).await?;
        if !due.is_final {
            // Uploads that were running when the stream was deleted may arrive after this visit.
            due.stream.schedule_final_visit(due.incarnation).await?;
            // The marker that the tombstone names would only repeat this visit.
            if is_own_tombstone && current.due_marker != due.key {
                due.store.delete(&current.due_marker).await?;
            }
        }
        due.store.delete(&due.key).await?;
        Ok(VisitOutcome::Finished)
    }

    /// Handles a creation that was interrupted before it wrote the manifest. A tombstone prevents that it is completed later.
    pub(super) async fn end_interrupted_creation(self) -> Result<VisitOutcome> {
        let Self {
            sweeper,
            due,
            report,
        } = self;
        if sweeper.options.dry_run {
            due.check_not_lost().await?;
            report.streams_purged += 1;
            return Ok(VisitOutcome::Finished);
        }
        let listed = due.catalog_entries().await?.into_iter().next();
        // Without chunks, a lost manifest looks like an interrupted creation, unless a feed still waits for changes of
        // the stream. The creation may also have completed meanwhile.
        if listed.is_some()
            && sweeper
                .service
                .feeds()
                .markers()
                .is_awaited_by_feed(due.stream.identity.hash())
                .await
                .map_err(|error| due.failed(error))?
            && due.reload().await?.is_none()
        {
            return Err(due.failed(
                "its manifest was lost, and a feed waits for its changes: run `leat repair`",
            ));
        }
        let entry = listed.unwrap_or_else(|| {
            CatalogEntry::unknown(due.stream.identity.name.clone(), due.incarnation)
        });
        match sweeper
            .service
            .lifecycle()
            .resolve_entry(&due.stream, &entry, 0)
            .await
            .map_err(|error| due.failed(error))?
        {
            EntryState::Lost(lost) => Err(due.failed(lost)),
            EntryState::Live(_) | EntryState::BeingCreated | EntryState::Ended => {
                Ok(VisitOutcome::Changed)
            }
        }
    }

    /// Removes the objects page by page, or only counts them in a dry run. Returns `false` if another visit must continue.
    async fn try_remove_objects(&mut self, current: &Manifest) -> Result<bool> {
        let store = &*self.due.store;
        let mut removed = 0;
        let mut prefixes = self.sweeper.prefixes(current, self.due.incarnation);
        prefixes.extend(
            self.sweeper
                .unused_express_inbox(current, self.due.incarnation),
        );
        for prefix in prefixes {
            let mut pages = garbage::pages(prefix);
            while let Some(page) = pages.next(store).await? {
                let objects: Vec<_> = page.into_iter().map(UnusedObject::from).collect();
                if self.sweeper.options.dry_run {
                    garbage::count(&objects, self.report);
                    continue;
                }
                garbage::remove(store, &objects, self.report).await?;
                removed += objects.len();
                if removed >= PURGED_OBJECTS_MAX {
                    return Ok(false);
                }
            }
        }
        self.report.streams_purged += 1;
        Ok(true)
    }
}
