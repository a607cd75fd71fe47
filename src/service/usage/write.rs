//! Appends what this process has counted to the stream `minutes`.
//!
//! A server writes at intervals, and a function in an invocation. After a definite failure, the counts are kept for the
//! next write. After an indefinite one they are dropped, because a retry could count them twice.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::RwLock;

use crate::engine;
use crate::service::context::Context;
use crate::service::lifecycle::container::Containers;
use crate::service::usage::streams::{append_usage, try_append_minute};
use crate::storage::format::usage::{CONTAINERS_MAX, Usage, UsageRecord, UsageStream};
use crate::types::error::describe;
use crate::types::id::random_below;
use crate::types::record::Rejection;

/// Greatest age of the counts in a record. Older ones are moved up to this age, so a query knows how far beyond its
/// period it must read. A process that has counted only store requests waits this long before it writes.
pub(crate) const LATE_SECS_MAX: u64 = 60 * 60;
/// After a write, a process pauses for at least this many times its duration. Thousands of functions thus back off when
/// they contend for the stream.
const WRITING_PART: u64 = 60;
/// Longest pause after a slow write. A write that spans the freeze of a function can seem to take hours.
const PAUSE_MS_MAX: u64 = 10 * 60 * 1_000;

/// What a write does if another process appends its usage first.
#[derive(Clone, Copy, Debug)]
enum OnConflict {
    Retry,
    KeepCounts,
}

/// Writes the usage of this process when that is due.
#[derive(Debug)]
pub(crate) struct UsageWriter {
    context: Arc<Context>,
    containers: Arc<Containers>,
    interval_ms: u64,
    next_ms: AtomicU64,
    /// Locked while usage is written. Readers share it, so that usage is either pending or in the stream.
    pub(super) writing: RwLock<()>,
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
            writing: RwLock::default(),
        }
    }

    /// Writes the usage of this process regularly, forever.
    pub(crate) async fn write_usage_regularly(&self) {
        // A random first pause keeps servers that started together from writing at the same time.
        let mut pause_ms = random_below(self.interval_ms);
        loop {
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            let late_secs = self.late_secs();
            if self.context.engine.meter().is_worth_writing(late_secs) {
                self.write_usage().await;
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
        self.spawn_if_due(OnConflict::Retry);
    }

    /// Like [`Self::write_usage_if_due`], but leaves the counts to the next write after a conflict. The API function
    /// takes no request while it writes, and its environments often write at the same time.
    pub(crate) fn try_write_usage_if_due(self: &Arc<Self>) {
        self.spawn_if_due(OnConflict::KeepCounts);
    }

    fn spawn_if_due(self: &Arc<Self>, on_conflict: OnConflict) {
        let is_due = self.context.now_ms() >= self.next_ms.load(Ordering::Relaxed);
        if is_due
            && self
                .context
                .engine
                .meter()
                .is_worth_writing(self.late_secs())
        {
            let writer = self.clone();
            self.context
                .tasks
                .spawn(async move { writer.write(on_conflict).await });
        }
    }

    fn late_secs(&self) -> u64 {
        (self.context.now_ms() / 1_000).saturating_sub(LATE_SECS_MAX)
    }

    /// Writes the usage of this process, if there is any. If that fails, it is written later.
    pub(crate) async fn write_usage(&self) {
        self.write(OnConflict::Retry).await;
    }

    async fn write(&self, on_conflict: OnConflict) {
        let _writing = self.writing.write().await;
        let meter = self.context.engine.meter();
        let began_ms = self.context.now_ms();
        if !meter.is_worth_writing(began_ms / 1_000) {
            return;
        }
        self.next_ms
            .store(began_ms.saturating_add(self.interval_ms), Ordering::Relaxed);
        let mut usage = meter.take();
        usage.move_late(self.late_secs());
        self.name_containers(&mut usage);
        usage.limit(CONTAINERS_MAX);
        let record = UsageRecord {
            usage,
            ..UsageRecord::default()
        };
        let appended = match on_conflict {
            OnConflict::Retry => {
                append_usage(&self.context, UsageStream::Minutes, &record, None).await
            }
            OnConflict::KeepCounts => Box::pin(try_append_minute(&self.context, &record)).await,
        };
        match appended {
            Ok(()) => {}
            Err(engine::Error::Rejected(Rejection::SeqNumMismatch { .. })) => {
                meter.put_back(record.usage);
            }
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

    /// Adds the names of the basins and buckets that this process knows.
    pub(crate) fn name_containers(&self, usage: &mut Usage) {
        for (name, incarnation) in self.containers.all_cached() {
            if let Some(container) = usage.0.get_mut(&incarnation) {
                container.name = Some(name);
            }
        }
    }
}
