//! Finds the end of its own journal for the reads of a server.
//!
//! Even the owner of a journal cannot serve reads from memory alone, because another process may have released a stream
//! and appended to it. A *probe* is a GET of the next entry, whose absence rules that out for all attached streams. If
//! a probe fails, each read loads the journal itself.
//!
//! A read needs a request that was sent after it arrived, and that finds the end of the journal (I-7). Probes overlap, so that
//! a read does not first wait for one that came too early for it. Reads that arrive within a few milliseconds share one.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use crate::engine::freshness::{Freshness, Ticket};
use crate::engine::journal::log::Log;
use crate::types::time::monotonic;

/// Probes that may be under way.
const PROBES_MAX: u8 = 8;
/// Each running probe delays the next one by the duration of a PUT, divided by this number.
const PAUSES_PER_PUT: u32 = 64;
/// Entries that a probe reads. The owner of a journal seldom finds more than the one that it is writing.
const READS_MAX: usize = 3;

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
    /// Number of the last entry that this process has sent.
    entry: Option<u64>,
}

impl Probes {
    pub(super) fn new(log: Arc<Log>, tasks: TaskTracker) -> Self {
        let (state, ended, has_ended) = Default::default();
        Self {
            log,
            tasks,
            state,
            under_way: Semaphore::new(PROBES_MAX.into()),
            ended,
            has_ended,
        }
    }

    /// Remembers that this process sends an entry now.
    pub(super) fn note_entry(&self, number: u64) {
        self.state.lock().entry = Some(number);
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
        let others =
            PROBES_MAX - u8::try_from(self.under_way.available_permits()).unwrap_or(PROBES_MAX);
        let last = if others > 0 {
            self.state.lock().sent
        } else {
            None
        };
        let earliest =
            last.map(|sent| sent + latency.estimate() * u32::from(others) / PAUSES_PER_PUT);
        if let Some(pause) = earliest.and_then(|at| at.checked_duration_since(monotonic())) {
            tokio::time::sleep(pause).await;
        }
        let permit = self.under_way.acquire().await;
        {
            let mut state = self.state.lock();
            state.is_planned = false;
            state.sent = Some(monotonic());
        }
        let sent = Ticket::take();
        // After a failure, the reads load the journal themselves, and report the reason.
        let _ = timeout(latency.hedge_after(), self.probe(sent)).await;
        drop(permit);
        self.ended.answer(sent);
        self.has_ended.notify_waiters();
    }

    /// Reads up to the first missing entry. One that is being written may be there already, so the next is requested with it.
    async fn probe(&self, sent: Ticket) -> Option<()> {
        let first = self.log.next();
        let log = self.log.clone();
        let is_being_written = self.state.lock().entry == Some(first);
        let request = async move {
            timeout(log.latency().hedge_after(), log.entries.request(first + 1)).await
        };
        // While entry `first` is being written, request the next one in parallel. The request is a task, because
        // dropping it unfinished would close its connection.
        let mut second = is_being_written.then(|| self.tasks.spawn(request));
        for _ in 0..READS_MAX {
            let number = self.log.next();
            let found = if number == first + 1
                && let Some(request) = second.take()
            {
                request.await.ok()?.ok()?
            } else {
                self.log.entries.request(number).await
            };
            if self.log.take_answer(found.ok()?.as_ref(), sent) {
                break;
            }
        }
        Some(())
    }
}
