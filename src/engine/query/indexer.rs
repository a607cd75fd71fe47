//! Builds segments in the background: those that a commit completes or a search misses.
//!
//! An append must not wait for the event index. So a commit only tells the [`Indexer`] its new version, and one task
//! per index builds the segments that the new records complete. Commits that arrive meanwhile replace that task's
//! backlog. A second kind of task lists the index, to merge large segments and to rebuild lost ones.
//!
//! All of this is a best effort, kept only in memory. A failure is logged, and the sweeper or a later search makes up
//! for what a crash has left out. Until then, searches read more records. See `docs/design/events.md`.

use std::collections::hash_map::{Entry, HashMap};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;
use parking_lot::Mutex;

use crate::engine::deadline::in_time;
use crate::engine::error::Result;
use crate::engine::query::builder::Builder;
use crate::engine::query::segments::Segments;
use crate::engine::query::weight::weight_max;
use crate::engine::shared::Shared;
use crate::engine::versions::ManifestVersion;
use crate::runtime::freeze::Stopwatch;
use crate::runtime::priority::Priority;
use crate::storage::cas::document::load;
use crate::storage::format::events::segment_set::SegmentSet;
use crate::storage::format::manifest::Manifest;
use crate::storage::header_fields::event_index::{EventIndex, LEVEL_MAX, LEVEL_MIN};
use crate::types::error::describe;
use crate::types::id::ObjectId;
use crate::types::time::Deadline;

/// Pause after a failed build, for example beside a damaged chunk or on a read-only store.
const FAILURE_PAUSE_MS: u64 = 5 * 60 * 1_000;

/// The background builds of this process, by index id. An index has at most one task for its newest records, and one
/// that completes missing segments.
#[derive(Debug, Default)]
pub(crate) struct Indexer {
    newest: Mutex<HashMap<ObjectId, Backlog>>,
    /// For each index, the earliest time at which another task may complete it; `u64::MAX` while one runs.
    completing: Mutex<HashMap<ObjectId, u64>>,
}

/// Committed records that have no segments yet.
#[derive(Clone, Debug)]
struct Backlog {
    built_to: u64,
    version: Arc<ManifestVersion>,
    /// Time since the commit of the version.
    age: Stopwatch,
}

impl Indexer {
    /// Position from which on this process is still building segments, so that searches need not request them.
    pub(super) fn building_from(&self, index: EventIndex) -> Option<u64> {
        self.newest
            .lock()
            .get(&index.id)
            .map(|backlog| backlog.built_to)
    }

    /// Builds the segments that a commit has completed. `age` has run since before it was sent.
    pub(crate) fn committed(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        tail_before: u64,
        version: Arc<ManifestVersion>,
        age: Stopwatch,
    ) {
        let Some(index) = version.doc.header.event_index() else {
            return;
        };
        let built_to = tail_before;
        if !may_need_segment(index, &version.doc, built_to) {
            return;
        }
        match self.newest.lock().entry(index.id) {
            Entry::Occupied(mut running) => {
                let built_to = running.get().built_to;
                running.insert(Backlog {
                    built_to,
                    version,
                    age,
                });
                return;
            }
            Entry::Vacant(idle) => {
                idle.insert(Backlog {
                    built_to,
                    version,
                    age,
                });
            }
        }
        shared
            .tasks
            .spawn(build_newest(self.clone(), shared.clone(), index));
    }

    /// Starts a task that builds the missing segments from a position on, unless one is running or has failed recently.
    /// The task ends soon enough for a Lambda function. Later searches and the sweeper continue the work.
    pub(super) fn complete(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        version: &Arc<ManifestVersion>,
        from: u64,
    ) {
        if shared.is_read_only {
            return;
        }
        let Some(index) = version.doc.header.event_index() else {
            return;
        };
        let mut completing = self.completing.lock();
        let now_ms = shared.clock.local_ms();
        completing.retain(|_, next_ms| *next_ms > now_ms);
        let Entry::Vacant(idle) = completing.entry(index.id) else {
            return;
        };
        idle.insert(u64::MAX);
        drop(completing);
        let indexer = self.clone();
        let own = shared.clone();
        let version = version.clone();
        shared.tasks.spawn(async move {
            let has_failed = run(&own, complete(&own, &version.doc, from))
                .await
                .is_none();
            let next_ms = if has_failed {
                own.clock.local_ms() + FAILURE_PAUSE_MS
            } else {
                0
            };
            indexer.completing.lock().insert(index.id, next_ms);
        });
    }
}

/// Whether the records from `built_to` on complete a span of level 0, or a shorter span whose records may be too large
/// to scan.
fn may_need_segment(index: EventIndex, manifest: &Manifest, built_to: u64) -> bool {
    let tail = manifest.log.next_seq_num;
    let newest = index.covered_end(tail)..tail;
    let completes_fine_span = index.span(LEVEL_MIN, built_to).end <= tail;
    newest.start > built_to
        || completes_fine_span && weight_max(manifest, &newest) > index.sizes().scanned_bytes_max
}

/// Builds whole segments until the backlog is empty.
async fn build_newest(indexer: Arc<Indexer>, shared: Arc<Shared>, index: EventIndex) {
    let mut built = None;
    while let Some(Backlog {
        built_to,
        version,
        age,
    }) = next_backlog(&indexer, index, built)
    {
        let segments = Segments {
            shared: &shared,
            manifest: &version.doc,
            index,
        };
        let tail = version.doc.log.next_seq_num;
        let mut builder = Builder::new(segments, SegmentSet::new(index), age, shared.deadline());
        run(&shared, builder.build_newest(built_to)).await;
        if index.span(index.whole_level + 1, built_to).end <= tail {
            indexer.complete(&shared, &version, built_to);
        }
        built = Some(tail);
    }
}

/// Remembers how far segments were built, and returns what is left. If nothing is, the task must end.
fn next_backlog(indexer: &Indexer, index: EventIndex, built_to: Option<u64>) -> Option<Backlog> {
    let mut all = indexer.newest.lock();
    let backlog = all.get_mut(&index.id)?;
    backlog.built_to = built_to.unwrap_or(backlog.built_to);
    if backlog.version.doc.log.next_seq_num > backlog.built_to {
        return Some(backlog.clone());
    }
    all.remove(&index.id);
    None
}

async fn complete(shared: &Arc<Shared>, manifest: &Manifest, from: u64) -> Result<bool> {
    let (Some(segments), Some(identity)) = (Segments::of(shared, manifest), &manifest.identity)
    else {
        return Ok(true);
    };
    let Some(first) = segments
        .cover(LEVEL_MAX, from..manifest.log.next_seq_num)
        .await
        .first()
        .copied()
    else {
        return Ok(true);
    };
    let age = Stopwatch::start(&shared.clock);
    let deadline = Deadline::after(shared.options.write_timeout / 2);
    // Check that the index still exists, because `manifest` may be stale. Nothing would remove new segments of a stream
    // that was deleted and swept.
    let stored = load::<Manifest>(&*shared.store, identity).await?;
    if stored
        .and_then(|stored| stored.doc.header.event_index())
        .is_none_or(|index| index.id != segments.index.id)
    {
        return Ok(true);
    }
    Builder::new(segments, segments.list_from(first).await?, age, deadline)
        .build_from(first.start)
        .await
}

/// Runs a build with a timeout. Returns `None` after an error or a panic, so that the calling task goes on.
async fn run(shared: &Shared, build: impl Future<Output = Result<bool>>) -> Option<bool> {
    let build = in_time(Deadline::after(shared.options.write_timeout * 2), build);
    let build = Priority::Background.scope(build);
    let built = AssertUnwindSafe(build).catch_unwind().await.ok()?;
    if let Err(error) = &built {
        tracing::warn!(
            error = describe(error),
            "building a segment of an event index failed; searches read its records"
        );
    }
    built.ok()
}
