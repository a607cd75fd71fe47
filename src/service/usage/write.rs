//! Appends what this process has counted to the stream `minutes`.
//!
//! A server writes at intervals, and a function in an invocation. After a definite failure, the counts are kept for the
//! next write. After an indefinite one they are dropped, because a retry could count them twice.
//!
//! The processes of a burst write at the same time. Their appends are unconditional, so that they can share a commit
//! through the stream's inbox.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::RwLock;

use crate::engine;
use crate::runtime::priority::{Priority, SharedPriority};
use crate::runtime::timeout::until;
use crate::service::context::Context;
use crate::service::lifecycle::container::Containers;
use crate::service::usage::streams::{UsageReader, append_usage, read_usage};
use crate::storage::format::usage::{CONTAINERS_MAX, Usage, UsageRecord, UsageStream};
use crate::types::error::describe;
use crate::types::id::random_below;
use crate::types::time::Deadline;

/// Greatest age of the counts in a record. Older ones are moved up to this age, so a query knows how far beyond its
/// period it must read. A process that has counted only store requests waits this long before it writes.
pub(crate) const LATE_SECS_MAX: u64 = 60 * 60;
/// After a failed write, a process pauses for this many times its duration. Thousands of functions thus back off when
/// they contend for the stream.
const WRITING_PART: u64 = 60;
/// Longest pause after a failed write. A write that spans the freeze of a function can seem to take hours.
const PAUSE_MS_MAX: u64 = 10 * 60 * 1_000;

/// Writes the usage of this process when that is due.
#[derive(Debug)]
pub struct UsageWriter {
    context: Arc<Context>,
    containers: Arc<Containers>,
    interval_ms: u64,
    next_ms: AtomicU64,
    /// Whether the write that is due has already waited for one read.
    is_postponed: AtomicBool,
    /// The number of writes so far. A write holds the lock until it ends.
    writes: RwLock<u64>,
    /// The priority of the latest regular write.
    regular_priority: Mutex<SharedPriority>,
}

impl UsageWriter {
    pub(super) fn new(
        context: Arc<Context>,
        containers: Arc<Containers>,
        interval: Duration,
    ) -> Self {
        let interval_ms = u64::try_from(interval.as_millis()).unwrap_or(u64::MAX);
        let next_ms = AtomicU64::new(context.now_ms().saturating_add(interval_ms));
        Self {
            context,
            containers,
            interval_ms,
            next_ms,
            is_postponed: AtomicBool::new(false),
            writes: RwLock::default(),
            regular_priority: Mutex::default(),
        }
    }

    /// Writes the usage of this process regularly, forever.
    pub(crate) async fn write_usage_regularly(self: &Arc<Self>) {
        // A random first pause keeps servers that started together from writing at the same time.
        let mut pause_ms = random_below(self.interval_ms);
        loop {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            let late_secs = self.late_secs();
            if self.context.engine.meter().is_worth_writing(late_secs) {
                // A shutdown cancels this loop, which must not drop the counts of a running write.
                let writer = self.clone();
                let write = async move { writer.write_usage().await };
                let priority = SharedPriority::new(Priority::Background);
                self.regular_priority.lock().clone_from(&priority);
                let _ = tokio::spawn(priority.scope(write)).await;
            } else {
                self.context.engine.meter().move_late(late_secs);
            }
            let next_ms = self.next_ms.load(Ordering::Relaxed);
            pause_ms = next_ms
                .saturating_sub(self.context.now_ms())
                .max(self.interval_ms);
        }
    }

    /// Writes the usage of this process beside the current request, if that is due. For functions, in which nothing runs
    /// between requests.
    pub(crate) fn write_usage_if_due(self: &Arc<Self>) {
        if self.is_due() {
            self.is_postponed.store(false, Ordering::Relaxed);
            let writer = self.clone();
            self.context
                .tasks
                .spawn(async move { writer.write_usage().await });
        }
    }

    /// Like [`Self::write_usage_if_due`], but a write that has just fallen due waits for the next call of either method.
    ///
    /// The append of a command follows its read within milliseconds. If the function were still writing then, Lambda would
    /// give the append to another environment, which would have to load everything again.
    pub(crate) fn write_usage_after_read(self: &Arc<Self>) {
        if self.is_due() && self.is_postponed.swap(true, Ordering::Relaxed) {
            self.write_usage_if_due();
        }
    }

    fn is_due(&self) -> bool {
        let meter = self.context.engine.meter();
        self.context.now_ms() >= self.next_ms.load(Ordering::Relaxed)
            && meter.is_worth_writing(self.late_secs())
    }

    /// Waits for the lock, and raises a regular write that holds it to the caller's priority.
    async fn wait_for_lock<F: Future>(&self, lock: F) -> F::Output {
        let holder = [self.regular_priority.lock().clone()];
        Priority::lend(&holder, lock).await
    }

    fn late_secs(&self) -> u64 {
        (self.context.now_ms() / 1_000).saturating_sub(LATE_SECS_MAX)
    }

    /// Writes the usage of this process, if there is any. If that fails, it is written later.
    pub async fn write_usage(&self) {
        let mut writes = self.wait_for_lock(self.writes.write()).await;
        let meter = self.context.engine.meter();
        let began_ms = self.context.now_ms();
        if !meter.is_worth_writing(began_ms / 1_000) {
            return;
        }
        self.next_ms
            .store(began_ms.saturating_add(self.interval_ms), Ordering::Relaxed);
        *writes += 1;
        let mut usage = meter.take();
        usage.move_late(self.late_secs());
        self.name_containers(&mut usage);
        usage.limit(CONTAINERS_MAX);
        let record = UsageRecord {
            usage,
            ..UsageRecord::default()
        };
        match append_usage(&self.context, UsageStream::Minutes, &record, None).await {
            Ok(()) => return,
            Err(error @ engine::Error::Indefinite { .. }) => {
                tracing::warn!(error = %describe(&error), "some usage of this process may be missing in metrics");
            }
            Err(error) => {
                tracing::warn!(error = %describe(&error), "cannot write the usage of this process yet");
                meter.put_back(record.usage);
            }
        }
        let now_ms = self.context.now_ms();
        let pause_ms = now_ms.saturating_sub(began_ms).saturating_mul(WRITING_PART);
        self.next_ms.fetch_max(
            now_ms.saturating_add(pause_ms.min(PAUSE_MS_MAX)),
            Ordering::Relaxed,
        );
    }

    /// Returns the stream `minutes`, and the counts of this process that are not in that version.
    ///
    /// The counts are copied after the stream is loaded, so none appears twice. Those of a concurrent write could be in
    /// neither, so this waits for the write and tries again. If the write is slow, the result may lack its counts, like
    /// the unwritten ones of other processes. A write never waits for the store requests of this call.
    pub(super) async fn written_and_pending(&self) -> engine::Result<(Option<UsageReader>, Usage)> {
        let deadline = Deadline::after(self.context.engine.options().write_timeout / 2);
        loop {
            let before = until(deadline, self.wait_for_lock(self.writes.read()))
                .await
                .map(|writes| *writes);
            let written = read_usage(&self.context, UsageStream::Minutes).await?;
            let mut pending = self.context.engine.meter().pending();
            let after = self.writes.try_read().ok().map(|writes| *writes);
            if before == after || deadline.has_passed() {
                self.name_containers(&mut pending);
                return Ok((written, pending));
            }
        }
    }

    /// Adds the names of the basins and buckets that this process knows.
    fn name_containers(&self, usage: &mut Usage) {
        for (name, incarnation) in self.containers.all_cached() {
            if let Some(container) = usage.0.get_mut(&incarnation) {
                container.name = Some(name);
            }
        }
    }
}
