//! Finds the end of its own journal for the reads of a server.
//!
//! A read needs a request that was sent after it arrived, and that finds the end of the journal (I-7). Probes overlap, so that
//! a read does not first wait for one that came too early for it. Reads that arrive within a few milliseconds share one.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio_util::task::TaskTracker;

use crate::engine::versions::freshness::{Freshness, Ticket};
use crate::engine::versions::journal::log::Log;
use crate::types::time::monotonic;

/// Probes that may be under way, and that may begin within the duration of a PUT.
const PROBES_MAX: u8 = 8;

/// The probes of the journal of this process.
#[derive(Debug)]
pub(crate) struct Probes {
    log: Arc<Log>,
    tasks: TaskTracker,
    state: Mutex<State>,
    under_way: Semaphore,
    /// The newest probe that has ended, with any outcome.
    ended: Freshness,
    has_ended: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// Whether a probe is about to be sent.
    is_planned: bool,
    /// Time at which the last probe was sent.
    sent: Option<Instant>,
}

impl Probes {
    pub(super) fn new(log: Arc<Log>, tasks: TaskTracker) -> Self {
        let (state, ended, has_ended) = Default::default();
        Self { log, tasks, state, under_way: Semaphore::new(PROBES_MAX.into()), ended, has_ended }
    }

    /// Waits for any probe that is sent after a call arrived. It may have failed.
    pub(crate) async fn wait(self: &Arc<Self>, arrived: Ticket) {
        if !std::mem::replace(&mut self.state.lock().is_planned, true) {
            self.tasks.spawn(self.clone().run());
        }
        loop {
            let has_ended = self.has_ended.notified();
            if self.ended.is_known_since(arrived) {
                return;
            }
            has_ended.await;
        }
    }

    async fn run(self: Arc<Self>) {
        let latency = self.log.latency();
        let last =
            self.state.lock().sent.filter(|_| self.under_way.available_permits() < usize::from(PROBES_MAX));
        let earliest = last.map(|sent| sent + latency.estimate() / u32::from(PROBES_MAX));
        if let Some(pause) = earliest.and_then(|at| at.checked_duration_since(monotonic())) {
            tokio::time::sleep(pause).await;
        }
        let permit = self.under_way.acquire().await;
        *self.state.lock() = State { is_planned: false, sent: Some(monotonic()) };
        let sent = Ticket::take();
        // After a failure, the reads load the journal themselves, and report the reason.
        let _ = tokio::time::timeout(latency.hedge_after(), self.log.probe(sent)).await;
        drop(permit);
        self.ended.answer(sent);
        self.has_ended.notify_waiters();
    }
}
