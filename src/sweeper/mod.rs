//! The sweeper: reclaims storage and merges small chunks.
//!
//! A sweep does not look at all streams. It visits the streams that have a **due marker**, an object under `due/` whose key
//! contains a time that has passed. The manifest of a stream names its due marker. A visit writes the next marker,
//! commits a manifest that names it, and then removes the old one. So a sweep can be interrupted at any time, and several
//! can run at once: work that is not finished remains due.
//!
//! | file | content |
//! |---|---|
//! | `sweep` | one sweep: the order of its work, its concurrency and its deadline |
//! | `work_list` | lists the due markers, and chooses their order |
//! | `marker_work` | what each kind of due marker stands for |
//! | `permits` | limits the visits that need much memory, or clean up the same stream |
//! | `due_stream` | the stream of a due marker, and commits to it |
//! | `visit` | visit of one stream: the order of its steps |
//! | `visit_work` | what those steps share |
//! | `purge` | removes what a deleted stream or an interrupted creation has left |
//! | `catalog` | finds interrupted creations of streams that have no due marker |
//! | `plan` | decisions: what to remove, merge and copy, and when to visit again (*pure*) |
//! | `compaction` | drops old chunks, and commits copies and merges |
//! | `rewrites` | selects the chunks to copy or merge, and uploads their replacements |
//! | `index_edit` | builds the index pages for such a commit |
//! | `search` | searches for the orphans of an interrupted visit, or on request |
//! | `orphans` | finds the objects that no manifest refers to |
//! | `leftovers` | removes earlier versions of a manifest, and abandoned submissions, from the express store |
//! | `garbage` | lists and removes objects |
//! | `report`, `error` | result of a sweep |
//! | `events/` | the steps of a visit that maintain erasures, the event index and saved states |

mod catalog;
mod compaction;
mod due_stream;
mod error;
mod events;
mod garbage;
mod index_edit;
mod leftovers;
mod marker_work;
mod orphans;
mod permits;
mod plan;
mod purge;
mod report;
mod rewrites;
mod search;
mod sweep;
mod visit;
mod visit_work;
mod work_list;

use std::{sync::Arc, time::Duration};

use tokio::sync::Semaphore;

pub use error::{Error, Result};
pub use report::Report;

use crate::runtime::priority::Priority;
use crate::runtime::telemetry::{SWEEP_LAST_SUCCESS, SWEEPS};
use crate::service::Service;
use crate::storage::format::{manifest::Manifest, manifest_limits::ManifestLimits};
use crate::store::{BoundedStore, BulkStore, Purpose};
use crate::sweeper::permits::{CleanupLocks, MemoryPermit};
use crate::sweeper::sweep::Sweep;
use crate::types::error::describe;
use crate::types::id::{Incarnation, random_below};
use crate::types::time::{Clock, Deadline};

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
/// which must also suffice for the handshakes and idle connections of two stores (`store/transport/sockets.rs`).
pub(crate) const REQUESTS_MAX: usize = 512;
/// The time that two further sweeps are assumed to need if something outside this process schedules them.
const LOOKAHEAD_DEFAULT: Duration = Duration::from_hours(48);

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

/// Sweeper of a store.
#[derive(Debug)]
pub struct Sweeper {
    store: Arc<BoundedStore>,
    service: Service,
    clock: Clock,
    options: Options,
    large_visits: Semaphore,
    large_copies: Semaphore,
    cleanups: CleanupLocks,
    /// Whether a lifecycle rule removes abandoned submissions from the main store.
    has_lifecycle_rules: bool,
}

impl Sweeper {
    /// Creates a sweeper for the store of this service.
    #[must_use]
    pub fn new(service: Service, options: Options) -> Self {
        let store = Arc::new(BulkStore(service.engine().store().clone()));
        let clock = service.engine().clock().clone();
        // Only a general purpose bucket gets lifecycle rules from `leat setup`. Elsewhere, the sweeper does their work on the inboxes.
        let url = service.store_url();
        let has_lifecycle_rules =
            url.is_none_or(|url| url.bucket().is_some() && !url.is_directory_bucket());
        Self {
            store: Arc::new(BoundedStore::new(store, REQUESTS_MAX)),
            service,
            clock,
            options,
            large_visits: Semaphore::new(CONCURRENT_LARGE_VISITS),
            large_copies: Semaphore::new(CONCURRENT_LARGE_COPIES),
            cleanups: CleanupLocks::default(),
            has_lifecycle_rules,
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
        let sweep = Purpose::Reclaim.scope(Sweep::new(self, deadline, lookahead).run());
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

    /// Makes one sweep in a process that does nothing else, and writes the usage of the process.
    pub(crate) async fn sweep_once(&self, deadline: Option<Deadline>) -> Result<Report> {
        let report = self.sweep(deadline).await;
        if !self.options.dry_run {
            self.service.metering().writer().write_usage().await;
        }
        report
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

    /// Makes a search for orphans due for every stream that has had chunks. The following sweeps, of any process, make
    /// these searches. This reads every manifest, and does nothing in a dry run.
    ///
    /// Returns the number of streams that were left out because of an error, which is logged.
    pub async fn request_orphan_searches(&self) -> Result<u64> {
        search::request_all(self).await
    }

    /// The prefixes that a search or a purge lists for an incarnation.
    fn prefixes(&self, manifest: &Manifest, incarnation: Incarnation) -> Vec<String> {
        let mut prefixes = garbage::prefixes(manifest, incarnation);
        if !self.has_lifecycle_rules {
            prefixes.extend(garbage::unused_inbox(manifest, incarnation));
        }
        prefixes
    }

    /// The inbox in the express store that [`Self::prefixes`] leaves out, if there is such a store.
    fn unused_express_inbox(
        &self,
        manifest: &Manifest,
        incarnation: Incarnation,
    ) -> Option<String> {
        garbage::unused_express_inbox(manifest, incarnation)
            .filter(|_| self.service.has_express_store())
    }

    fn manifest_limits(&self) -> &ManifestLimits {
        &self.service.engine().options().manifest_limits
    }

    /// Waits for the permit to use much memory, if the stream is long enough to need it.
    ///
    /// Returns `false` if its work must be postponed, which a dry run cannot do.
    async fn try_reserve_memory(&self, memory: &mut MemoryPermit<'_>, base: &Manifest) -> bool {
        while !memory.try_acquire_for(base).await {
            if !self.options.dry_run {
                return false;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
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
