//! Visits one stream: enforces its retention, compacts or deletes it, and schedules the next visit.
//!
//! A visit loads the stream that a due marker names, and lets its feed catch up, if it has one. If that incarnation has
//! ended or has no manifest, a [`Purge`] takes over. A live stream gets these steps; [`Visit::maintain`] has steps 2 to 5:
//!
//! 1. End the stream if it was empty for too long and has no subscription, or is a Durable Stream that has expired.
//! 2. Drop the chunks whose records are trimmed or expired. Then merge small chunks, and copy those that a lifecycle rule
//!    of the bucket would delete too early because the retention has grown.
//! 3. List its objects if a search for orphans is due, and maintain its saved states and event index. Remove its
//!    earlier versions from the express store.
//! 4. Write the next due marker, and commit a manifest that names it. This commit drops trimmed and expired inline
//!    records. If there are orphans, it also raises the collection epoch.
//! 5. Remove the orphans (I-12), detach the stream from a journal that has ended, and at last remove the old marker.
//!
//! Writers and other sweepers run meanwhile. Each commit of steps 2 and 4 requires that the manifest still names the
//! same due marker, which a change of the retention or the collection epoch replaces (I-14). Otherwise the visit leaves
//! the rest to the new marker. The old marker goes last, so the stream is still due after a crash. See
//! `docs/design/sweeper.md`.

use std::sync::Arc;

use futures::FutureExt;

use crate::engine::ManifestVersion;
use crate::storage::cas::header::State;
use crate::storage::format::expiry::{
    Removable, SLACK_MS, is_deleted_as_empty, is_empty_for_too_long, next_visit_ms,
};
use crate::storage::format::feed::position::kept_from;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::spare_chunks;
use crate::storage::key;
use crate::sweeper::compaction::Compaction;
use crate::sweeper::due_stream::{ATTEMPTS_MAX, DueStream, VisitOutcome, is_unchanged};
use crate::sweeper::events::index::{IndexWork, may_have_segments};
use crate::sweeper::events::upkeep::EventUpkeep;
use crate::sweeper::garbage::GRACE_MS;
use crate::sweeper::leftovers::Leftovers;
use crate::sweeper::orphans::{Orphans, end_uploads};
use crate::sweeper::permits::MemoryPermit;
use crate::sweeper::plan::{Progress, has_pending_copies};
use crate::sweeper::purge::Purge;
use crate::sweeper::search::Search;
use crate::sweeper::visit_work::VisitWork;
use crate::sweeper::{Error, Result, Sweeper, report::Report};
use crate::types::error::describe;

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
    /// The stream should have ended, but another process has changed it first.
    Changed,
    /// The stream lives on.
    NotOver,
}

/// How a visit goes on after its compaction.
enum Compacted<'a> {
    /// The visit takes its remaining steps.
    Done(VisitWork<'a>),
    /// The visit commits this progress, and leaves the remaining steps to the next one.
    Postponed(Progress),
    /// Another process has changed the stream, so the visit must start over.
    Outdated,
}

/// The results of a visit's steps, from which its last commit is made.
struct StepResults<'a> {
    progress: Progress,
    index: &'a IndexWork,
    leftovers: &'a Leftovers,
    /// Whether the commit must raise the collection epoch, so that writers commit no upload that the visit has listed.
    has_orphans: bool,
}

impl StepResults<'_> {
    /// The time of the next visit, if the commit replaces the version `newest` by `planned`.
    fn next_visit_ms(&self, newest: &Manifest, planned: &Manifest, now_ms: u64) -> u64 {
        let for_records = if self.progress.is_unfinished {
            now_ms
        } else {
            next_visit_ms(planned, now_ms)
        };
        let for_extras = [
            self.index.next_visit_ms(now_ms),
            self.leftovers.next_visit_ms(newest, planned, now_ms),
        ];
        let at_ms = for_extras.into_iter().flatten().fold(for_records, u64::min);
        // Round up to the next slot, so that the visit is not too early. If work remains, the next sweep continues it.
        if at_ms > now_ms {
            key::visit_not_before(at_ms)
        } else {
            at_ms
        }
    }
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
                Ok(VisitOutcome::Finished) => return Ok(DoneBy::ThisSweep),
                Ok(VisitOutcome::Overtaken) => return Ok(DoneBy::OtherProcess),
                Ok(VisitOutcome::Changed) => {}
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

    /// Makes one attempt: loads the stream, and chooses the work that its state needs.
    async fn try_visit(&self, report: &mut Report) -> Result<VisitOutcome> {
        let due = self.due;
        let found = due.reload().await?;
        match self.release_from_feed(found).await? {
            // A deleted stream gets its tombstone only when its feed has collected it, so try that again.
            Some(found) if found.doc.header.state == State::Deleting => {
                Ok(if self.sweeper.options.dry_run {
                    VisitOutcome::Finished
                } else {
                    VisitOutcome::Changed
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
                // A search marker asks only for a search for orphans.
                if key::is_due_search(&due.key) && found.doc.has_marker() {
                    let search = Search {
                        sweeper: self.sweeper,
                        due,
                    };
                    return search.run(&found.doc, report).boxed().await;
                }
                let was_named = found.doc.due_marker == due.key;
                let attempt = self.visit_live(found, report).await?;
                let is_replaced = due
                    .stream
                    .known()
                    .is_some_and(|now| now.doc.due_marker != due.key);
                if attempt == VisitOutcome::Changed && was_named && is_replaced {
                    return Ok(VisitOutcome::Overtaken);
                }
                Ok(attempt)
            }
            // The incarnation of the marker has ended. Its name may be in use again.
            Some(found) => Purge::new(self.sweeper, due, report).run(&found.doc).await,
        }
    }

    /// Lets the stream's feed collect its changes, so that the visit may remove them. Returns the version to visit.
    async fn release_from_feed(
        &self,
        found: Option<Arc<ManifestVersion>>,
    ) -> Result<Option<Arc<ManifestVersion>>> {
        let due = self.due;
        // Chunks that must be copied cannot wait for a feed, which may be far behind. The next visit lets it collect.
        let Some(version) = found.as_ref().filter(|version| {
            version.doc.header.feed_role().is_some()
                && !has_pending_copies(&version.doc)
                && !self.sweeper.options.dry_run
        }) else {
            return Ok(found);
        };
        let feeds = self.sweeper.service.feeds();
        match feeds
            .sweep()
            .release_from_feed(&due.stream, &version.doc)
            .boxed()
            .await
        {
            Err(error) if !version.doc.header.is_live() => return Err(due.failed(error)),
            // The rest of the visit does not need the feed. Records that the feed has not collected are kept.
            Err(error) => {
                tracing::warn!(error = describe(&error), stream = %due.stream.identity.name, "collecting a feed failed");
            }
            Ok(()) => {}
        }
        Ok(due.stream.known())
    }

    /// Ends or maintains a live stream, unless another due marker is responsible for it.
    async fn visit_live(
        &self,
        found: Arc<ManifestVersion>,
        report: &mut Report,
    ) -> Result<VisitOutcome> {
        let now_ms = self.sweeper.clock.now_ms();
        // This marker is spare if the manifest names another one that exists. If that one is missing, it was removed before
        // the commit that names it arrived, and this marker takes its place. A manifest that names no marker gets one,
        // because a writer may have uploaded a chunk after it wrote this marker.
        if found.doc.has_marker()
            && found.doc.due_marker != self.due.key
            && self.due.store.get(&found.doc.due_marker).await?.is_some()
        {
            self.remove_spare_marker(now_ms).await?;
            return Ok(VisitOutcome::Finished);
        }
        match self.end_if_over(&found, report).await? {
            // Another due marker leads to the objects of a stream that has ended.
            Ending::Ended => return Ok(VisitOutcome::Finished),
            Ending::Changed => return Ok(VisitOutcome::Changed),
            Ending::NotOver => {}
        }
        let attempt = self.maintain(found, report).boxed().await?;
        report.streams_visited += u64::from(attempt == VisitOutcome::Finished);
        Ok(attempt)
    }

    /// Ends a stream that was empty for as long as `delete_on_empty` says and has no subscription, or a Durable Stream that
    /// nobody can use any more, for example because it has expired.
    async fn end_if_over(&self, found: &ManifestVersion, report: &mut Report) -> Result<Ending> {
        let due = self.due;
        let now_ms = self.sweeper.clock.now_ms();
        let is_empty = is_empty_for_too_long(&found.doc, now_ms);
        let is_followed = found.doc.header.is_followed();
        let ending = if self.sweeper.options.dry_run {
            if is_empty && !is_followed {
                Ending::Ended
            } else {
                Ending::NotOver
            }
        } else if is_empty && is_followed {
            self.check_subscriptions().boxed().await?
        } else if is_empty {
            let may_end = |now: &Manifest| is_deleted_as_empty(now, now_ms);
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
                Ending::NotOver
            }
        } else {
            Ending::NotOver
        };
        if let Ending::Ended = ending {
            report.streams_deleted += 1;
        }
        Ok(ending)
    }

    /// Spares an empty stream whose manifest says that it has a subscription. If that is no longer true, it corrects the
    /// manifest, and the visit starts over.
    async fn check_subscriptions(&self) -> Result<Ending> {
        let due = self.due;
        let subscriptions = self.sweeper.service.subscriptions();
        match subscriptions.clear_unused_flag(&due.stream).await {
            Err(error) if !error.is_missing_stream() => Err(due.failed(error)),
            _ => Ok(match due.stream.known() {
                Some(known) if known.doc.header.is_followed() => Ending::NotOver,
                _ => Ending::Changed,
            }),
        }
    }

    /// Removes a marker that the manifest does not name, unless it is so new that a running commit may name it.
    async fn remove_spare_marker(&self, now_ms: u64) -> Result<()> {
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

    /// Enforces the retention of a stream that lives on, compacts it, removes its orphans, and schedules the next visit.
    async fn maintain(
        &self,
        found: Arc<ManifestVersion>,
        report: &mut Report,
    ) -> Result<VisitOutcome> {
        let base = &found.doc;
        let mut memory = MemoryPermit::new(&self.sweeper.large_visits);
        // Retention, part 1: drop the chunks whose records are trimmed or expired. Then copy or merge others.
        let mut work = match self.expire_and_compact(&found, &mut memory, report).await? {
            Compacted::Done(work) => work,
            Compacted::Postponed(progress) => return self.postpone(base, progress).await,
            Compacted::Outdated => return Ok(VisitOutcome::Changed),
        };
        let mut orphans = Orphans::list_if_due(self.sweeper, &mut work).await?;
        let events = EventUpkeep::new(self.sweeper, report);
        let index = events.run(&mut work, orphans.take_states()).await?;
        if self.sweeper.options.dry_run {
            orphans.count(report);
            return Ok(VisitOutcome::Finished);
        }
        let express_leftovers = Leftovers::remove(self.sweeper, &work).await;
        orphans.schedule_searches(&work).await?;
        // Retention, part 2: the commit drops the trimmed and expired records that are stored in the manifest itself.
        let results = StepResults {
            progress: work.progress,
            index: &index,
            leftovers: &express_leftovers,
            has_orphans: orphans.has_any(),
        };
        let Some(committed) = self.commit_visit(base, &results).await? else {
            return Ok(VisitOutcome::Changed);
        };
        // Only now that the commit has raised the collection epoch can no writer commit one of the orphans (I-12).
        orphans.remove(&committed, report).await?;
        express_leftovers.into_result()?;
        self.leave_ended_journal(&committed).await?;
        self.finish(base).await
    }

    /// Drops trimmed and expired chunks, and copies or merges others. Then acquires the memory for the remaining steps.
    async fn expire_and_compact<'a>(
        &'a self,
        found: &'a Arc<ManifestVersion>,
        memory: &mut MemoryPermit<'_>,
        report: &mut Report,
    ) -> Result<Compacted<'a>> {
        let due = self.due;
        let base = &found.doc;
        let must_copy = has_pending_copies(base) && !self.sweeper.options.dry_run;
        if must_copy {
            // Copies have permits of their own. Waiting for the memory permit after them would delay the copies of other streams.
            memory.stop_waiting();
        } else if !self.sweeper.try_reserve_memory(memory, base).await {
            return Ok(Compacted::Postponed(Progress::UNFINISHED));
        }
        let started_ms = self.sweeper.clock.now_ms();
        let compaction = Compaction {
            sweeper: self.sweeper,
            due,
            base,
            started_ms,
            report,
        };
        let Some(mut progress) = compaction.run(memory).boxed().await? else {
            return Ok(Compacted::Outdated);
        };
        let awaits_feed = kept_from(base) < base.log.next_seq_num;
        if must_copy && awaits_feed {
            // This visit has skipped `release_from_feed`, so the next one must remove what the feed still holds back.
            return Ok(Compacted::Postponed(progress));
        }
        // Record only the trims that `base` has, so that a later trim gets another visit.
        progress.trimmed_to = Some(Removable::new(base, started_ms).trimmed_to());
        // A visit with copies has not reserved memory yet, and an index needs the permit for a stream of any length.
        let builds_index = may_have_segments(base) && !self.sweeper.options.dry_run;
        if !self.sweeper.try_reserve_memory(memory, base).await
            || builds_index && !memory.try_acquire().await
        {
            return Ok(Compacted::Postponed(progress));
        }
        let newest = due.stream.known().unwrap_or_else(|| found.clone());
        if !is_unchanged(base, &newest.doc) {
            return Ok(Compacted::Outdated);
        }
        Ok(Compacted::Done(VisitWork {
            due,
            base,
            newest,
            started_ms,
            progress,
        }))
    }

    /// Ends a visit early, and leaves the rest to one that is due at once, behind the streams that are waiting.
    async fn postpone(&self, base: &Manifest, mut progress: Progress) -> Result<VisitOutcome> {
        progress.is_unfinished = true;
        let results = StepResults {
            progress,
            index: &IndexWork::default(),
            leftovers: &Leftovers::default(),
            has_orphans: false,
        };
        match self.commit_visit(base, &results).await? {
            Some(_) => self.finish(base).await,
            None => Ok(VisitOutcome::Changed),
        }
    }

    /// Writes the next due marker. Then commits a manifest that names it, records the results of the visit, and lacks the
    /// inline records that are trimmed or expired. Returns that manifest, or `None` if `base` is outdated.
    async fn commit_visit(
        &self,
        base: &Manifest,
        results: &StepResults<'_>,
    ) -> Result<Option<Box<Manifest>>> {
        let due = self.due;
        let now_ms = self.sweeper.clock.now_ms();
        let visited = |now: &Manifest| {
            let mut next = Manifest {
                maintenance: results.progress.update(now.maintenance),
                ..now.next()
            };
            results.index.update(&mut next);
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
        let at_ms = results.next_visit_ms(newest, &planned, now_ms);
        let next_due = due.stream.schedule_visit_of(&planned, at_ms).await?;
        let change = |now: &Manifest| {
            let mut next = visited(now);
            next.maintenance.visited_to = next.log.next_seq_num;
            if results.has_orphans {
                // This raises the collection epoch (I-12).
                end_uploads(&mut next);
            }
            next
        };
        due.name_marker(base, &next_due, change).await
    }

    /// Detaches the stream from its journal if that has ended, so that readers need only the manifest.
    async fn leave_ended_journal(&self, committed: &Manifest) -> Result<()> {
        if committed.is_self_contained() {
            return Ok(());
        }
        let left = self.due.stream.leave_ended_journal().await;
        left.map_err(|error| self.due.failed(error))
    }

    /// Removes the old due marker, after the visit has committed a manifest that names the next one.
    async fn finish(&self, base: &Manifest) -> Result<VisitOutcome> {
        let due = self.due;
        if base.due_marker == due.key {
            due.store.delete(&due.key).await?;
        } else {
            // The process that wrote this marker may still commit a version that names it.
            self.remove_spare_marker(self.sweeper.clock.now_ms())
                .await?;
        }
        Ok(VisitOutcome::Finished)
    }
}
