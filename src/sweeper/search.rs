//! Searches for orphans between the regular visits of a stream.
//!
//! Once a commit has dropped an object, only a listing can find it, and the next regular search may be a year away. So a
//! visit first writes a *search marker*, and deletes it when it has left nothing behind. An operator can ask for such
//! markers, too. No manifest names them.
//!
//! A search takes the steps of `orphans.rs`. Its marker goes last, so an interrupted search is repeated.

use futures::StreamExt;

use crate::storage::format::manifest::Manifest;
use crate::storage::{self, key};
use crate::store::{Purpose, Store};
use crate::sweeper::due_stream::{DueStream, VisitOutcome};
use crate::sweeper::orphans::{Candidates, end_uploads};
use crate::sweeper::permits::MemoryPermit;
use crate::sweeper::{CONCURRENT_VISITS, Result, Sweeper, garbage, report::Report};
use crate::types::error::describe;

/// The search for orphans that a search marker asks for.
pub(super) struct Search<'a> {
    pub(super) sweeper: &'a Sweeper,
    pub(super) due: &'a DueStream,
}

impl Search<'_> {
    /// Removes the orphans of a live stream, and then the search marker.
    pub(super) async fn run(self, base: &Manifest, report: &mut Report) -> Result<VisitOutcome> {
        let Self { sweeper, due } = self;
        // The permit comes first, so that no erasure waits for a search that is only waiting itself.
        let mut memory = MemoryPermit::new(&sweeper.large_visits);
        if !sweeper.try_reserve_memory(&mut memory, base).await {
            report.more_is_due = true;
            return Ok(VisitOutcome::Finished);
        }
        let Some(_lock) = sweeper.cleanups.take(&base.hash).await else {
            report.more_is_due = true;
            return Ok(VisitOutcome::Finished);
        };
        let now_ms = sweeper.clock.now_ms();
        let prefixes = sweeper.prefixes(base, due.incarnation);
        let candidates = Candidates::list(&*due.store, base, prefixes, now_ms).await?;
        if sweeper.options.dry_run {
            candidates.count(report);
            report.streams_visited += 1;
            return Ok(VisitOutcome::Finished);
        }
        if !candidates.objects.is_empty() {
            // A new collection epoch needs a new due marker (I-14). The time of the next visit stays.
            let at_ms = key::visit_time_ms(&base.due_marker)
                .unwrap_or(0)
                .max(now_ms);
            let next_due = due.stream.schedule_visit_of(base, at_ms).await?;
            let raise_epoch = |now: &Manifest| {
                let mut next = now.next();
                end_uploads(&mut next);
                next
            };
            let Some(committed) = due.name_marker(base, &next_due, raise_epoch).await? else {
                return Ok(VisitOutcome::Changed);
            };
            due.store.delete(&base.due_marker).await?;
            candidates
                .remove_orphans(&*due.store, &committed, report)
                .await?;
        }
        if candidates.is_partial {
            due.stream.schedule_search(due.incarnation, now_ms).await?;
        }
        due.store.delete(&due.key).await?;
        report.streams_visited += 1;
        Ok(VisitOutcome::Finished)
    }
}

/// Writes a search marker for every stream that has had chunks. Returns the number of streams for which that has failed.
pub(super) async fn request_all(sweeper: &Sweeper) -> Result<u64> {
    if sweeper.options.dry_run {
        return Ok(0);
    }
    let mut pages = garbage::pages(key::MANIFESTS.to_owned());
    let mut failures = 0;
    while let Some(page) = pages.next(&*sweeper.store).await? {
        let mut requests = futures::stream::iter(page)
            .map(|listed| Purpose::Reclaim.scope(request(sweeper, listed.key)))
            .buffer_unordered(CONCURRENT_VISITS);
        while let Some(requested) = requests.next().await {
            if let Err(error) = requested {
                tracing::error!(error = %describe(&error), "cannot request a search for orphans");
                failures += 1;
            }
        }
    }
    Ok(failures)
}

async fn request(sweeper: &Sweeper, manifest_key: String) -> Result<()> {
    let Some(object) = sweeper.store.get(&manifest_key).await? else {
        return Ok(());
    };
    let manifest = Manifest::decode_any(&object.bytes)
        .map_err(|why| storage::Error::damaged(manifest_key, why))?;
    if let Some(identity) = &manifest.identity
        && manifest.may_have_chunks()
    {
        let stream = sweeper.service.engine().stream(identity);
        stream
            .schedule_search(manifest.header.incarnation, sweeper.clock.now_ms())
            .await?;
    }
    Ok(())
}
