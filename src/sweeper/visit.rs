//! Visits one stream: deletes, trims or compacts it, and reschedules it.
//!
//! A visit loads the stream that a due marker names. If that incarnation has ended or has no manifest, a [`Purge`] takes
//! over. A live stream gets these steps:
//!
//! 1. End the stream if it has expired, or was empty for too long.
//! 2. Compact it: first drop its old chunks, then copy or merge others.
//! 3. List its objects if a search for orphans is due, and maintain its saved states and event index. Remove its
//!    earlier versions from the express store.
//! 4. Write the next due marker, and commit a manifest that names it. If there are orphans, this commit also raises the
//!    collection epoch.
//! 5. Remove the orphans (I-12), and at last the old marker.
//!
//! Writers and other sweepers run meanwhile. Each commit of steps 2 and 4 requires that the manifest still names the
//! same due marker, which a change of the retention or the collection epoch replaces (I-14). Otherwise the visit leaves
//! the rest to the new marker. The old marker goes last, so the stream is still due after a crash. See
//! `docs/design/sweeper.md`.

use std::sync::Arc;

use crate::engine::{ManifestVersion, StreamIndex};
use crate::storage::cas::header::State;
use crate::storage::format::expiry::{
    MERGED_SEGMENTS_MS, Removable, SLACK_MS, is_empty_for_too_long, next_visit_ms,
};
use crate::storage::format::feed::position::kept_from;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::spare_chunks;
use crate::storage::frame::Place;
use crate::storage::key;
use crate::storage::placement::OUTDATED_MS;
use crate::sweeper::compaction::Compaction;
use crate::sweeper::due_stream::{ATTEMPTS_MAX, Attempt, DueStream, is_unchanged};
use crate::sweeper::events::index::{IndexWork, may_have_segments};
use crate::sweeper::events::states::{self, Goal, ListedStates, StateTests};
use crate::sweeper::garbage::{self, GRACE_MS};
use crate::sweeper::orphans::{Candidates, end_uploads};
use crate::sweeper::permits::MemoryPermit;
use crate::sweeper::plan::{Progress, has_pending_copies};
use crate::sweeper::purge::Purge;
use crate::sweeper::search::Search;
use crate::sweeper::{Error, Result, Sweeper, report::Report};
use crate::types::error::describe;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// Time between two searches for orphans in a stream without chunks.
const COLLECT_WITHOUT_CHUNKS_MS: u64 = 180 * DAY_MS;
/// Shortest time until a visit for versions in the express store, so that it can remove several.
const LEFTOVERS_MS_MIN: u64 = 60 * 60 * 1_000;

/// Who has done the work of a marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DoneBy {
    ThisSweep,
    /// Another process has removed or replaced the marker.
    OtherProcess,
    /// The visit has failed before it removed, copied or merged anything.
    Nobody,
}

/// Outcome of the check whether a stream must end.
enum Ending {
    /// The stream has ended now, or would have without a dry run.
    Ended,
    /// The stream was due, but another process has changed it first.
    Changed,
    NotDue,
}

/// The visit of the stream that a due marker names.
pub(super) struct Visit<'a> {
    pub(super) sweeper: &'a Sweeper,
    pub(super) due: &'a DueStream,
}

impl Visit<'_> {
    /// Visits the stream of a due marker. Removes the marker when there is another one or none is needed.
    pub(super) async fn run(&self, report: &mut Report) -> Result<DoneBy> {
        let mut missing = None;
        for _ in 0..ATTEMPTS_MAX {
            match self.try_visit(report).await {
                Ok(Attempt::Finished) => return Ok(DoneBy::ThisSweep),
                Ok(Attempt::Overtaken) => return Ok(DoneBy::OtherProcess),
                Ok(Attempt::Changed) => {}
                // Another sweeper may have removed the object. Then the manifest no longer refers to it.
                Err(Error::Missing(key)) => missing = Some(key),
                Err(error) => return Err(error),
            }
        }
        Err(missing.map_or_else(
            || Error::Busy(self.due.stream.identity.name.to_string()),
            Error::Missing,
        ))
    }

    async fn try_visit(&self, report: &mut Report) -> Result<Attempt> {
        let due = self.due;
        let mut found = due.reload().await?;
        // Copies do not wait for a feed, which may be far behind. The visit after them collects it.
        if let Some(version) = &found
            && version.doc.header.feed_role().is_some()
            && !has_pending_copies(&version.doc)
            && !self.sweeper.options.dry_run
        {
            match Box::pin(
                self.sweeper
                    .service
                    .feeds()
                    .sweep()
                    .release_from_feed(&due.stream, &version.doc),
            )
            .await
            {
                Err(error) if !version.doc.header.is_live() => return Err(due.failed(error)),
                // The rest of the visit does not need the feed. Records that the feed has not collected are kept.
                Err(error) => {
                    tracing::warn!(error = describe(&error), stream = %due.stream.identity.name, "collecting a feed failed");
                }
                Ok(()) => {}
            }
            found = due.stream.known();
        }
        match found {
            Some(found) if found.doc.header.state == State::Deleting => {
                Ok(if self.sweeper.options.dry_run {
                    Attempt::Finished
                } else {
                    Attempt::Changed
                })
            }
            None => {
                Purge::new(self.sweeper, due, report)
                    .end_interrupted_creation()
                    .await
            }
            Some(found)
                if found.doc.header.incarnation == due.incarnation
                    && found.doc.header.is_live() =>
            {
                if key::is_due_search(&due.key) && found.doc.has_marker() {
                    let search = Search {
                        sweeper: self.sweeper,
                        due,
                    };
                    return Box::pin(search.run(&found.doc, report)).await;
                }
                let was_named = found.doc.due == due.key;
                let attempt = self.visit_live(found, report).await?;
                let is_replaced = due.stream.known().is_some_and(|now| now.doc.due != due.key);
                if attempt == Attempt::Changed && was_named && is_replaced {
                    return Ok(Attempt::Overtaken);
                }
                Ok(attempt)
            }
            Some(found) => Purge::new(self.sweeper, due, report).run(&found.doc).await,
        }
    }

    async fn visit_live(
        &self,
        found: Arc<ManifestVersion>,
        report: &mut Report,
    ) -> Result<Attempt> {
        let now_ms = self.sweeper.clock.now_ms();
        // If the marker named by the manifest is missing, it was removed before the commit that names it arrived. Then
        // this marker replaces it. A stream without a marker gets one, because an upload may have followed this one.
        if found.doc.has_marker()
            && found.doc.due != self.due.key
            && self.due.store.get(&found.doc.due).await?.is_some()
        {
            self.remove_replaced_marker(now_ms).await?;
            return Ok(Attempt::Finished);
        }
        match self.end_if_over(&found, report).await? {
            // Another due marker leads to the objects of a stream that has ended.
            Ending::Ended => return Ok(Attempt::Finished),
            Ending::Changed => return Ok(Attempt::Changed),
            Ending::NotDue => {}
        }
        let attempt = Box::pin(self.visit_used(found, report)).await?;
        report.streams_visited += u64::from(attempt == Attempt::Finished);
        Ok(attempt)
    }

    /// Ends a stream that has expired or was empty for long enough.
    async fn end_if_over(&self, found: &ManifestVersion, report: &mut Report) -> Result<Ending> {
        let due = self.due;
        let now_ms = self.sweeper.clock.now_ms();
        let is_empty = is_empty_for_too_long(&found.doc, now_ms);
        let ending = if self.sweeper.options.dry_run {
            if is_empty {
                Ending::Ended
            } else {
                Ending::NotDue
            }
        } else if is_empty {
            let may_end = |now: &Manifest| is_empty_for_too_long(now, now_ms);
            let ended = self
                .sweeper
                .service
                .lifecycle()
                .end_stream(&due.stream, due.incarnation, may_end)
                .await;
            let has_ended = ended.map_err(|error| due.failed(error))?;
            if has_ended {
                Ending::Ended
            } else {
                Ending::Changed
            }
        } else if found.doc.log.durable.is_some() {
            let ended = self
                .sweeper
                .service
                .durable()
                .deletion()
                .end_if_unusable(&due.stream, found, SLACK_MS)
                .await;
            let has_ended = ended.map_err(|error| due.failed(error))?;
            if has_ended {
                Ending::Ended
            } else {
                Ending::NotDue
            }
        } else {
            Ending::NotDue
        };
        if let Ending::Ended = ending {
            report.streams_deleted += 1;
        }
        Ok(ending)
    }

    /// Removes a marker that the manifest does not name, unless it is so new that a running commit may name it.
    async fn remove_replaced_marker(&self, now_ms: u64) -> Result<()> {
        let due = self.due;
        let is_old = due.written_ms.saturating_add(GRACE_MS) < now_ms;
        if is_old && !self.sweeper.options.dry_run {
            if !due.is_final {
                // A very late commit may still end this incarnation, so visit it once more.
                due.stream.schedule_final_visit(due.incarnation).await?;
            }
            due.store.delete(&due.key).await?;
        }
        Ok(())
    }

    /// Compacts a stream, removes its old records and orphans, and schedules the next visit.
    async fn visit_used(
        &self,
        found: Arc<ManifestVersion>,
        report: &mut Report,
    ) -> Result<Attempt> {
        let due = self.due;
        let base = &found.doc;
        let mut memory = MemoryPermit::new(&self.sweeper.large_visits);
        let is_urgent = has_pending_copies(base) && !self.sweeper.options.dry_run;
        if is_urgent {
            // A wait after the copies would take the place of another stream that has chunks to copy.
            memory.stop_waiting();
        } else if !self.sweeper.admit(&mut memory, base).await {
            return self.postpone(base, Progress::UNFINISHED).await;
        }
        let started_ms = self.sweeper.clock.now_ms();
        let compaction = Compaction {
            sweeper: self.sweeper,
            due,
            base,
            started_ms,
            report,
        };
        let Some(mut progress) = Box::pin(compaction.run(&mut memory)).await? else {
            return Ok(Attempt::Changed);
        };
        let awaits_feed = kept_from(base) < base.log.next_seq_num;
        if is_urgent && awaits_feed {
            return self.postpone(base, progress).await;
        }
        // A trim that has arrived since needs another visit.
        progress.trimmed_to = Some(Removable::new(base, started_ms).trimmed_to());
        let builds_index = may_have_segments(base) && !self.sweeper.options.dry_run;
        if !self.sweeper.admit(&mut memory, base).await
            || builds_index && !memory.try_acquire().await
        {
            return self.postpone(base, progress).await;
        }
        let mut newest = due.stream.known().unwrap_or_else(|| found.clone());
        if !is_unchanged(base, &newest.doc) {
            return Ok(Attempt::Changed);
        }
        let mut candidates = Candidates::default();
        if self.is_collection_due(base, started_ms)
            || spare_chunks::needs_search(&newest.doc, started_ms, self.sweeper.manifest_limits())
        {
            let prefixes = garbage::prefixes(base, due.incarnation);
            candidates = Candidates::list(&*due.store, &newest.doc, prefixes, started_ms).await?;
            progress.collected_ms = (!candidates.is_partial).then_some(started_ms);
            progress.is_unfinished |= candidates.is_partial;
            newest = due.reload().await?.unwrap_or(newest);
        }
        let mut states = ListedStates::new(
            &due.stream,
            &newest.doc,
            candidates.states.take(),
            started_ms,
        );
        if progress.collected_ms.is_some() || states::may_lose_events(base) {
            while let Some(outdated) = states.next_outdated(&*due.store).await? {
                if self.sweeper.options.dry_run {
                    garbage::count(&outdated, report);
                } else {
                    garbage::remove(&*due.store, &outdated, report).await?;
                }
            }
        }
        if self.sweeper.options.dry_run {
            candidates.count(report);
            return Ok(Attempt::Finished);
        }
        if progress.collected_ms.is_some() {
            let tests = StateTests {
                stream: &due.stream,
                store: &*due.store,
                version: newest.clone(),
                now_ms: started_ms,
                report,
            };
            let goal = Goal::of_collection(started_ms);
            if !Box::pin(tests.run(&states, goal)).await? {
                progress.collected_ms = None;
                progress.is_unfinished = true;
            }
        }
        StreamIndex(&due.stream).ensure_note(base).await?;
        let index = Box::pin(IndexWork::run(&due.stream, base, started_ms))
            .await
            .map_err(|error| due.failed(error))?;
        garbage::remove(&*due.store, &index.unused, report).await?;
        // An outage of the express store fails the visit only after its commit, so that it cannot hold up the retention.
        let leftovers = due.stream.remove_versions_before(&newest).await;
        progress.leftovers_ms = *leftovers.as_ref().unwrap_or(&Some(started_ms));
        // The next commit notes the search as done, before its orphans are removed. So they need search markers.
        if let Some(at_ms) = candidates.young_until_ms
            && progress.collected_ms.is_some()
        {
            let at_ms = key::due_not_before(at_ms);
            due.stream.schedule_search(due.incarnation, at_ms).await?;
        }
        let mut search = None;
        if !candidates.objects.is_empty() {
            search = Some(due.schedule_search(started_ms).await?);
        }
        let next = self.schedule_next_visit(base, progress, &index, search.is_some());
        let Some(committed) = next.await? else {
            return Ok(Attempt::Changed);
        };
        if let Some(search) = search {
            candidates
                .remove_orphans(&*due.store, &committed, report)
                .await?;
            due.store.delete(&search).await?;
        }
        leftovers?;
        if !committed.is_self_contained() {
            due.stream
                .leave_ended_journal()
                .await
                .map_err(|error| due.failed(error))?;
        }
        self.finish(base).await
    }

    /// Ends a visit early, and leaves the rest to one that is due at once, behind the streams that are waiting.
    async fn postpone(&self, base: &Manifest, mut progress: Progress) -> Result<Attempt> {
        progress.is_unfinished = true;
        let index = IndexWork::default();
        let next = self.schedule_next_visit(base, progress, &index, false);
        match next.await? {
            Some(_) => self.finish(base).await,
            None => Ok(Attempt::Changed),
        }
    }

    /// Removes the marker of a visit that has committed the next one.
    async fn finish(&self, base: &Manifest) -> Result<Attempt> {
        let due = self.due;
        if base.due == due.key {
            due.store.delete(&due.key).await?;
        } else {
            // The process that wrote this marker may still commit a version that names it.
            self.remove_replaced_marker(self.sweeper.clock.now_ms())
                .await?;
        }
        Ok(Attempt::Finished)
    }

    /// Whether the regular search for orphans is due. A stream without chunks seldom has any.
    fn is_collection_due(&self, manifest: &Manifest, now_ms: u64) -> bool {
        let since_ms = manifest
            .maintenance
            .collected_ms
            .max(manifest.created_at_ms);
        let wait_ms = if let Some(age_secs) = manifest.config.retention_policy.age_secs()
            && manifest.refs().any(|object| object.is_page())
        {
            // Writers leave the index pages that they replace. Those of a week could outweigh a short retention.
            let retention_ms = age_secs.saturating_mul(1_000);
            self.sweeper
                .options
                .collect_every_ms
                .min(retention_ms.max(DAY_MS))
        } else if manifest.may_have_chunks() {
            self.sweeper.options.collect_every_ms
        } else {
            COLLECT_WITHOUT_CHUNKS_MS
        };
        now_ms.saturating_sub(since_ms) >= wait_ms
    }

    /// Writes the next due marker, then commits a manifest that names it. Returns that manifest, or `None` if `base` is
    /// outdated.
    ///
    /// If `ends_uploads` is set, writers must repeat all running uploads, so that they commit none that was listed before.
    async fn schedule_next_visit(
        &self,
        base: &Manifest,
        progress: Progress,
        index: &IndexWork,
        ends_uploads: bool,
    ) -> Result<Option<Box<Manifest>>> {
        let due = self.due;
        let now_ms = self.sweeper.clock.now_ms();
        let visited = |now: &Manifest| {
            let mut next = Manifest {
                maintenance: progress.update(now.maintenance),
                ..now.next()
            };
            index.update(&mut next);
            next.log.settle_trims(now_ms);
            Removable::new(now, now_ms).remove_inline(&mut next);
            spare_chunks::note_removal(now, &mut next, self.sweeper.manifest_limits());
            next
        };
        let newest = due.stream.known();
        let newest = newest.as_ref().map_or(base, |newest| &newest.doc);
        if !is_unchanged(base, newest) {
            return Ok(None);
        }
        let planned = visited(newest);
        let mut at_ms = if progress.is_unfinished || index.is_unfinished {
            now_ms
        } else {
            next_visit_ms(&planned, now_ms)
        };
        if index.has_merged {
            at_ms = at_ms.min(now_ms + MERGED_SEGMENTS_MS);
        }
        if newest.place == Place::Express {
            // This commit moves the manifest to the main store. Come back to remove the version that it leaves in the
            // express store.
            at_ms = at_ms.min(now_ms + OUTDATED_MS + SLACK_MS);
        }
        // While the stream has all its records, its earlier versions can wait for the visit that removes some.
        if let Some(leftovers_ms) = progress.leftovers_ms
            && planned.first_held() > 0
        {
            at_ms = at_ms.min(leftovers_ms.max(now_ms + LEFTOVERS_MS_MIN));
        }
        // Round up to the next slot, so that the visit is not too early. If work remains, the next sweep continues it.
        let at_ms = if at_ms > now_ms {
            key::due_not_before(at_ms)
        } else {
            at_ms
        };
        let next_due = due.stream.schedule_visit_of(&planned, at_ms).await?;
        let change = |now: &Manifest| {
            let mut next = visited(now);
            next.maintenance.visited_to = next.log.next_seq_num;
            if ends_uploads {
                end_uploads(&mut next);
            }
            next
        };
        due.name_marker(base, &next_due, change).await
    }
}
