//! The sweeper: reclaims storage and merges small chunks.
//!
//! A sweep does not look at all streams. It visits the streams that have a **due marker**, an object under `due/` whose key
//! contains a time that has passed. The manifest of a stream names its due marker. A visit writes the next marker,
//! commits a manifest that names it, and then removes the old one. So a sweep can be interrupted at any time, and several
//! can run at once: work that is not finished remains due.
//!
//! | file | content |
//! |---|---|
//! | `work_list` | lists the due markers, and chooses their order |
//! | `turns` | limits the visits that need much memory |
//! | `due_stream` | the stream of a due marker, and commits to it |
//! | `visit` | visit of one stream: the order of its steps |
//! | `purge` | removes what a deleted stream or an interrupted creation has left |
//! | `catalog` | finds interrupted creations of streams that have no due marker |
//! | `plan` | decisions: what to remove, merge and copy, and when to visit again (*pure*) |
//! | `compaction` | drops old chunks, and commits copies and merges |
//! | `rewrites` | selects the chunks to copy or merge, and uploads their replacements |
//! | `index_edit` | builds the index pages for such a commit |
//! | `search` | searches for the orphans of an interrupted visit, or on request |
//! | `orphans` | finds the objects that no manifest refers to |
//! | `garbage` | lists and removes objects |
//! | `erasure` | finishes erasures, and removes their last bytes |
//! | `states` | removes saved states that are outdated, or that an erasure has touched |
//! | `report` | result of a sweep |

mod catalog;
mod compaction;
mod due_stream;
mod erasure;
mod event_index;
mod garbage;
mod index_edit;
mod orphans;
mod plan;
mod purge;
mod report;
mod rewrites;
mod search;
mod states;
mod turns;
mod visit;
mod work_list;

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::sync::Semaphore;

pub use report::Report;

use crate::engine::Settled;
use crate::runtime::priority::Priority;
use crate::runtime::telemetry::{
    SWEEP_FAILURES, SWEEP_LAG, SWEEP_LAST_SUCCESS, SWEEP_OBJECTS_REMOVED, SWEEPS,
};
use crate::runtime::timeout::{until, within};
use crate::service::{Service, s2::DeletionProgress};
use crate::storage;
use crate::storage::basin_catalog::Comparison;
use crate::storage::format::{
    catalog_marker::CatalogMarker, due_marker::DueMarker, identity::Identity, usage::UsageStream,
};
use crate::storage::index_page::PageError;
use crate::storage::key;
use crate::store::{BoundedStore, BulkStore, Listed, Purpose, Store, Trouble, watched};
use crate::sweeper::{due_stream::DueStream, erasure::ErasureVisit, garbage::GRACE_MS};
use crate::sweeper::{turns::Turns, visit::DoneBy, work_list::WorkList};
use crate::types::error::{ErrorWithCause, describe};
use crate::types::id::random_below;
use crate::types::time::{Clock, Deadline, monotonic};

/// Keys in one LIST request.
const LIST_KEYS: usize = 1_000;
/// Number of streams to visit at the same time.
const CONCURRENT_VISITS: usize = 128;
/// Number of visits that may use much memory at the same time. A merge holds up to 16 chunks.
const CONCURRENT_LARGE_VISITS: usize = 8;
/// Number of streams with index pages whose chunks are copied at the same time. Each needs up to about 5 MB for its refs
/// and keys. More would be no faster, because these can already use all requests that are not reserved for writes.
const CONCURRENT_LARGE_COPIES: usize = 24;
/// Number of objects that one visit reads or removes at the same time.
const CONCURRENT_REQUESTS: usize = 16;
/// Number of such requests of all visits together. Each needs one of the 1,024 file descriptors of a function,
/// which must also suffice for the handshakes and idle connections of two stores (`store/sockets.rs`).
pub(crate) const REQUESTS_MAX: usize = 512;
/// Retries of a visit that has failed while the store throttled. Its loads and commits have deadlines.
const THROTTLED_RETRIES_MAX: usize = 3;
/// Time after which a sweep that has only long visits left looks for further markers.
const LIST_AGAIN_AFTER: Duration = Duration::from_secs(10);
/// Longest time for which visits wait for the work on feeds and subscriptions. A visit after it need not collect a feed.
const FEEDS_WAIT_MAX: Duration = Duration::from_secs(10);
/// Visits may go on after the deadline for this part of a sweep's time. That is half the margin of a function.
const OVERTIME_PART: u32 = 20;
/// Shortest time for which visits may go on after the deadline.
const OVERTIME_MIN: Duration = Duration::from_secs(1);
/// Largest difference between local and store clock with which the sweeper removes data by its age.
const OFFSET_MS_MAX: u64 = 60_000;
/// Time between two searches for basins that are not listed, and for expired access tokens.
const DAILY_WORK_EVERY_MS: u64 = 24 * 60 * 60 * 1_000;
/// The time that two further sweeps are assumed to need if something outside this process schedules them.
const LOOKAHEAD_DEFAULT: Duration = Duration::from_hours(48);

/// Error of a sweep or a visit. No data is lost, and the next sweep tries again.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The local clock and that of the store differ too much.
    #[error(
        "the clocks of this machine and the store differ by {} s; a sweep needs a difference of at most {} s",
        offset_ms.unsigned_abs() / 1_000, OFFSET_MS_MAX / 1_000
    )]
    ClocksDisagree {
        /// Time of the store minus local time.
        offset_ms: i64,
    },
    /// The time of the store cannot be measured.
    #[error(
        "cannot measure the time of the store: `{}` is missing directly after it was written",
        key::CLOCK
    )]
    NoClock,
    /// Other processes changed the stream during every attempt.
    #[error("stream `{0}` changed too often during the visit")]
    Busy(String),
    /// A manifest refers to an object that does not exist.
    #[error("object `{0}` is missing")]
    Missing(String),
    /// Bug in the sweeper. Nothing was changed.
    #[error("internal error of the sweeper: {0}")]
    Invariant(String),
    /// A request to the store or a commit failed.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// A stream or basin could not be loaded, changed or ended.
    #[error(transparent)]
    Service(#[from] ErrorWithCause),
}

impl Error {
    /// Whether an object is damaged or missing. If it is missing, the manifest that named it may be old.
    fn is_damage(&self) -> bool {
        match self {
            Self::Missing(_) => true,
            Self::Storage(error) => error.is_damaged(),
            _ => false,
        }
    }
}

impl From<crate::store::Error> for Error {
    fn from(error: crate::store::Error) -> Self {
        Self::Storage(storage::Error::Store(error))
    }
}

impl From<PageError> for Error {
    fn from(error: PageError) -> Self {
        match error {
            PageError::Missing(key) => Self::Missing(key),
            PageError::Failed(error) => Self::Storage(error),
        }
    }
}

/// Result of a step of a sweep.
pub type Result<T> = std::result::Result<T, Error>;

/// Options of the sweeper.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Report what a sweep would do, and write nothing.
    pub dry_run: bool,
    /// Maximum number of visits in one sweep.
    pub visits_max: usize,
    /// Time between two searches for orphans in a stream.
    pub collect_every_ms: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            dry_run: false,
            visits_max: 1_000_000,
            collect_every_ms: 7 * 24 * 60 * 60 * 1_000,
        }
    }
}

/// Outcome of the work for one marker.
struct FinishedVisit {
    /// Key of the marker.
    marker: String,
    done_by: DoneBy,
    report: Report,
}

type RunningVisits<'a> = FuturesUnordered<BoxFuture<'a, FinishedVisit>>;

/// Sweeper of a store.
#[derive(Debug)]
pub struct Sweeper {
    store: Arc<BoundedStore>,
    service: Service,
    clock: Clock,
    options: Options,
    large_visits: Semaphore,
    large_copies: Semaphore,
    cleanups: Turns,
}

impl Sweeper {
    /// Creates a sweeper for the store of this service.
    #[must_use]
    pub fn new(service: Service, options: Options) -> Self {
        let store = Arc::new(BulkStore(service.engine().store().clone()));
        let clock = service.engine().clock().clone();
        Self {
            store: Arc::new(BoundedStore::new(store, REQUESTS_MAX)),
            service,
            clock,
            options,
            large_visits: Semaphore::new(CONCURRENT_LARGE_VISITS),
            large_copies: Semaphore::new(CONCURRENT_LARGE_COPIES),
            cleanups: Turns::default(),
        }
    }

    /// Makes one sweep: visits the streams that are due, until nothing is left to do.
    ///
    /// No visit starts after the deadline. Those that are running get a twentieth of the sweep's time, and at least a
    /// second. Then they are interrupted, and the next sweep continues them.
    ///
    /// If a visit fails, the error is logged, the sweep continues, and the next sweep repeats the visit.
    pub async fn sweep(&self, deadline: Option<Deadline>) -> Result<Report> {
        self.sweep_with(deadline, LOOKAHEAD_DEFAULT).await
    }

    /// Makes one sweep, which two more follow within `lookahead`. It leaves later work of subscriptions to those.
    async fn sweep_with(&self, deadline: Option<Deadline>, lookahead: Duration) -> Result<Report> {
        let sweep = Purpose::Reclaim.scope(self.visit_all_due(deadline, lookahead));
        let swept = Priority::Background.scope(sweep).await;
        if !self.options.dry_run {
            self.count_sweep(&swept);
        }
        swept
    }

    fn count_sweep(&self, swept: &Result<Report>) {
        let outcome = match swept {
            Ok(report) if report.is_successful() => {
                metrics::gauge!(SWEEP_LAST_SUCCESS).set((self.clock.now_ms() / 1_000) as f64);
                "succeeded"
            }
            Ok(_) => "incomplete",
            Err(_) => "failed",
        };
        metrics::counter!(SWEEPS, "outcome" => outcome).increment(1);
    }

    async fn visit_all_due(
        &self,
        deadline: Option<Deadline>,
        lookahead: Duration,
    ) -> Result<Report> {
        let started = monotonic();
        let cutoff = deadline.map(|deadline| {
            let time = deadline.remaining();
            Deadline::after(time + OVERTIME_MIN.max(time / OVERTIME_PART))
        });
        let now_ms = self.read_clock().await?;
        let mut report = Report {
            dry_run: self.options.dry_run,
            ..Report::default()
        };
        let mut work = WorkList::new(self.options.visits_max);
        work.refill(&*self.store, now_ms).await?;
        report.lag_seconds = now_ms.saturating_sub(work.oldest_ms.unwrap_or(now_ms)) / 1_000;
        let mut running = RunningVisits::new();
        if work.may_have_feeds && !self.options.dry_run {
            running.push(
                self.sweep_feeds_and_subscriptions(deadline, lookahead)
                    .boxed(),
            );
            if let Some(feeds) = within(FEEDS_WAIT_MAX, running.next()).await.flatten() {
                report.add(&feeds.report);
            }
        }
        let visits = self
            .process_all(&mut work, running, deadline, &mut report)
            .boxed();
        let finished = match cutoff {
            Some(cutoff) => until(cutoff, visits).await,
            None => Some(visits.await),
        };
        let is_interrupted = finished.transpose()?.is_none();
        report.more_is_due |= is_interrupted || work.has_next() || work.has_more;
        report.markers = work.found() as u64;
        if !self.options.dry_run && !report.more_is_due {
            self.do_daily_work(now_ms, deadline, cutoff, &mut report)
                .boxed()
                .await;
        }
        report.elapsed_ms = u64::try_from(started.elapsed().as_millis()).unwrap_or(u64::MAX);
        metrics::gauge!(SWEEP_LAG).set(report.lag_seconds as f64);
        metrics::counter!(SWEEP_OBJECTS_REMOVED).increment(report.objects_removed);
        metrics::counter!(SWEEP_FAILURES).increment(report.failures);
        Ok(report)
    }

    /// Completes the list of basins and removes expired access tokens, unless some process has done so within a day. The
    /// stored time of the first task stands for both.
    async fn do_daily_work(
        &self,
        now_ms: u64,
        deadline: Option<Deadline>,
        cutoff: Option<Deadline>,
        report: &mut Report,
    ) {
        let since_ms = now_ms.saturating_sub(DAILY_WORK_EVERY_MS);
        match self.service.basins().complete_basin_catalog(since_ms).await {
            Ok(Comparison::NotDue) => {}
            Ok(Comparison::Made) => {
                let removal = self.service.tokens().sweep(deadline).boxed();
                let finished = match cutoff {
                    Some(cutoff) => until(cutoff, removal).await,
                    None => Some(removal.await),
                };
                if deadline.is_some_and(|deadline| deadline.has_passed()) {
                    tracing::warn!(
                        "the sweep ran out of time, so expired access tokens may remain; a listing of all tokens removes them"
                    );
                }
                if let Some(Err(error)) = finished {
                    report.failures += 1;
                    tracing::error!(error = %describe(&error), "the removal of expired access tokens failed");
                }
            }
            Err(error) => {
                report.failures += 1;
                tracing::error!(error = %describe(&error), "the search for basins that are not listed failed");
            }
        }
    }

    /// Makes one sweep in a process that does nothing else, and writes the usage of the process.
    pub async fn sweep_once(&self, deadline: Option<Deadline>) -> Result<Report> {
        let report = self.sweep(deadline).await;
        if !self.options.dry_run {
            self.service.metering().writer().write_usage().await;
        }
        report
    }

    /// Collects the feeds, and then checks the subscriptions, which read them.
    async fn sweep_feeds_and_subscriptions(
        &self,
        deadline: Option<Deadline>,
        lookahead: Duration,
    ) -> FinishedVisit {
        let swept = Box::pin(self.service.feeds().sweep().sweep_feeds(deadline)).await;
        let mut failures = swept.unwrap_or_else(|error| {
            tracing::error!(error = %describe(&error), "listing the feeds failed");
            1
        });
        failures += self
            .service
            .subscriptions()
            .sweep(deadline, lookahead)
            .boxed()
            .await;
        FinishedVisit {
            marker: key::ANY_FEED.to_owned(),
            done_by: DoneBy::ThisSweep,
            report: Report {
                failures,
                ..Report::default()
            },
        }
    }

    /// Processes markers, several at a time, until none is due or a limit is reached. It lists further markers while
    /// visits are running, so that a long visit keeps no other stream waiting.
    async fn process_all<'a>(
        &'a self,
        work: &mut WorkList,
        mut visits: RunningVisits<'a>,
        deadline: Option<Deadline>,
        report: &mut Report,
    ) -> Result<()> {
        let is_late = || deadline.is_some_and(|deadline| deadline.has_passed());
        let mut listed = Ok(());
        loop {
            while visits.len() < CONCURRENT_VISITS
                && !is_late()
                && let Some(marker) = work.take()
            {
                visits.push(self.process_and_report(marker).boxed());
            }
            if visits.is_empty() {
                return listed;
            }
            let finished = within(LIST_AGAIN_AFTER, visits.next()).await.flatten();
            if let Some(visit) = &finished {
                report.add(&visit.report);
                match visit.done_by {
                    DoneBy::ThisSweep => {}
                    DoneBy::OtherProcess => work.note_lost(&visit.marker),
                    DoneBy::Nobody => work.note_failed(&visit.marker),
                }
            }
            let may_find_more = work.has_more || finished.is_none() || visits.is_empty();
            if may_find_more && !work.has_next() && !work.is_at_limit() && listed.is_ok() {
                listed = self.refill_beside(work, &mut visits, report).await;
            }
        }
    }

    /// Lists the next markers, while the running visits go on.
    async fn refill_beside(
        &self,
        work: &mut WorkList,
        visits: &mut RunningVisits<'_>,
        report: &mut Report,
    ) -> Result<()> {
        let had_visits = !visits.is_empty();
        let mut failed = Vec::new();
        let mut refill = work.refill(&*self.store, self.clock.now_ms()).boxed();
        loop {
            tokio::select! {
                biased;
                listed = &mut refill => break listed?,
                Some(visit) = visits.next() => {
                    report.add(&visit.report);
                    if visit.done_by == DoneBy::Nobody {
                        failed.push(visit.marker);
                    }
                }
            }
        }
        drop(refill);
        for marker in &failed {
            work.note_failed(marker);
        }
        // The last visit may have left a marker that this listing has missed.
        if had_visits && visits.is_empty() && !work.has_next() {
            work.refill(&*self.store, self.clock.now_ms()).await?;
        }
        Ok(())
    }

    /// Processes a marker, and logs a failure.
    async fn process_and_report(&self, marker: Listed) -> FinishedVisit {
        let mut report = Report::default();
        let mut retries = 0;
        let processed = loop {
            match watched(self.process(&marker, &mut report)).await {
                (Err(_), Trouble::Throttled) if retries < THROTTLED_RETRIES_MAX => retries += 1,
                (processed, _) => break processed,
            }
        };
        let done_by = processed.unwrap_or_else(|error| {
            let has_progress = report.objects_removed + report.chunks_copied + report.chunks_merged > 0;
            report.failures += 1;
            tracing::error!(marker = %marker.key, error = %describe(&error), "a visit of the sweeper failed");
            if has_progress { DoneBy::ThisSweep } else { DoneBy::Nobody }
        });
        FinishedVisit {
            marker: marker.key,
            done_by,
            report,
        }
    }

    /// Sweeps regularly, forever. The pauses are random, so that several servers do not sweep at the same time.
    pub async fn run(&self, interval: Duration) {
        let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
        // Each of two pauses lasts up to one and a half intervals.
        let lookahead = interval.saturating_mul(3);
        loop {
            let pause_ms = interval_ms / 2 + random_below(interval_ms);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            match self.sweep_with(None, lookahead).await {
                Ok(report) => report.log(),
                Err(error) => tracing::error!(error = %describe(&error), "the sweep failed"),
            }
        }
    }

    /// Returns the time of the store. Fails if the local clock differs too much from it.
    async fn read_clock(&self) -> Result<u64> {
        // A dry run writes nothing, and uses the time measured when the store was opened.
        let mut offset_ms = self.clock.offset_ms();
        if !self.options.dry_run {
            let sent = self.clock.read();
            self.store.put(key::CLOCK, bytes::Bytes::new()).await?;
            let object = self.store.get(key::CLOCK).await?.ok_or(Error::NoClock)?;
            offset_ms = self.clock.smallest_offset_ms(sent, object.last_modified_ms);
            // Use the object's time only if responses have no `Date`. Other processes correct their clocks by that
            // header, and all should follow one source.
            if object.response_date_ms.is_none() {
                self.clock.observe_since(sent, object.last_modified_ms);
            }
        }
        if offset_ms.unsigned_abs() > OFFSET_MS_MAX {
            return Err(Error::ClocksDisagree { offset_ms });
        }
        Ok(self.clock.now_ms())
    }

    /// Processes a due marker: visits a stream, or continues the deletion of a basin.
    async fn process(&self, listed: &Listed, report: &mut Report) -> Result<DoneBy> {
        // If the marker is gone, another sweeper has processed it.
        let Some(object) = self.store.get(&listed.key).await? else {
            return Ok(DoneBy::OtherProcess);
        };
        if let Some(marker) = CatalogMarker::parse(&listed.key) {
            if !self.options.dry_run {
                catalog::check(self.service.engine(), marker, &object.bytes).await?;
            }
            return Ok(DoneBy::ThisSweep);
        }
        if key::is_due_erasure(&listed.key) {
            let visit = ErasureVisit {
                service: &self.service,
                turns: &self.cleanups,
                report,
            };
            let key = String::from_utf8_lossy(&object.bytes);
            if !self.options.dry_run {
                visit.run(listed, &key).boxed().await?;
            }
            return Ok(DoneBy::ThisSweep);
        }
        let marker = decode_marker(&listed.key, &object.bytes)?;
        match marker.clone() {
            DueMarker::Stream {
                kind,
                container,
                name,
                incarnation,
                is_final,
            } => {
                let store = Arc::new(BulkStore(self.service.engine().store_of(container)));
                let due = DueStream {
                    key: listed.key.clone(),
                    written_ms: listed.last_modified_ms,
                    stream: self.service.engine().stream(&Identity {
                        kind,
                        container,
                        name,
                    }),
                    store: Arc::new(self.store.share_with(store)),
                    incarnation,
                    is_final,
                };
                if UsageStream::Minutes.has(&due.stream.identity) && !self.options.dry_run {
                    self.service
                        .metering()
                        .sum_up()
                        .await
                        .map_err(|error| due.failed(error))?;
                }
                self.visit(&due, report).await
            }
            DueMarker::Journal { id } if self.options.dry_run => {
                tracing::debug!(journal = %id, "a journal is left out of the dry run");
                Ok(DoneBy::ThisSweep)
            }
            DueMarker::Journal { id } => {
                let settled = self.service.engine().settle_journal(id).await;
                let settled = settled.map_err(|error| {
                    ErrorWithCause::new(format!("cannot remove journal {id}"), error)
                })?;
                match settled {
                    Settled::Removed { entries } => report.objects_removed += entries,
                    Settled::Later { at_ms } => {
                        let key = marker.key(key::due_not_before(at_ms));
                        self.store.put(&key, marker.encode()).await?;
                    }
                }
                self.store.delete(&listed.key).await?;
                Ok(DoneBy::ThisSweep)
            }
            DueMarker::Basin { name, incarnation } => {
                if self.options.dry_run {
                    report.basins_deleted += 1;
                    return Ok(DoneBy::ThisSweep);
                }
                let progress = self
                    .service
                    .basin_deletion()
                    .continue_basin_deletion(&name, incarnation)
                    .await;
                let progress = progress.map_err(|error| {
                    ErrorWithCause::new(
                        format!("cannot complete the deletion of basin `{name}`"),
                        error,
                    )
                })?;
                let is_old = listed.last_modified_ms.saturating_add(GRACE_MS) < self.clock.now_ms();
                if progress != DeletionProgress::NotBegun || is_old {
                    self.store.delete(&listed.key).await?;
                }
                report.basins_deleted += u64::from(progress == DeletionProgress::Completed);
                Ok(DoneBy::ThisSweep)
            }
        }
    }
}

/// Decodes a due marker. The marker of a journal is read from its key alone, so that damaged content cannot keep the
/// journal's records in the store.
fn decode_marker(key: &str, bytes: &bytes::Bytes) -> Result<DueMarker> {
    match key::due_journal_id(key) {
        Some(id) => Ok(DueMarker::Journal { id }),
        None => Ok(DueMarker::decode(bytes).map_err(|why| storage::Error::damaged(key, why))?),
    }
}

#[cfg(test)]
mod tests {
    use metrics_exporter_prometheus::PrometheusBuilder;

    use super::*;
    use crate::service;

    #[tokio::test(start_paused = true)]
    async fn each_sweep_is_counted_and_only_a_successful_one_sets_the_time() {
        let recorder = PrometheusBuilder::new().build_recorder();
        let _recording = metrics::set_default_local_recorder(&recorder);
        let sweep = async |clock| {
            let service = Service::new(crate::store::memory(), clock, service::Options::default());
            let _ = Sweeper::new(service, Options::default())
                .sweep(None)
                .boxed()
                .await;
            recorder.handle().render()
        };

        let wrong_clock = Clock::manual(1_000_000_000_000);
        let text = sweep(wrong_clock).await;
        assert!(
            text.contains(r#"leat_sweeps_total{outcome="failed"} 1"#),
            "{text}"
        );
        assert!(!text.contains(SWEEP_LAST_SUCCESS), "{text}");

        let text = sweep(Clock::system()).await;
        assert!(
            text.contains(r#"leat_sweeps_total{outcome="succeeded"} 1"#),
            "{text}"
        );
        assert!(text.contains(SWEEP_LAST_SUCCESS), "{text}");
    }
}
