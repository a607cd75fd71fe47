//! Queues the requests of a process while a store throttles.
//!
//! S3 answers 503 `SlowDown` when a bucket gets too many requests, and raises its limits only after some minutes. More
//! requests would make it worse. So [`RequestSchedule`] sets a rate, and the requests above it wait here by their [`Priority`].
//!
//! A task of its own hands out the turns, so a request whose future nobody polls wastes one turn, and blocks nothing. A
//! request that waits too long fails as [`Unsent`]. Otherwise each request of an overloaded process would be sent just
//! before its deadline, and none would succeed. See `docs/design/throttling.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use metrics::counter;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::runtime::priority::Priority;
use crate::runtime::telemetry::STORE_THROTTLED;
use crate::runtime::timeout::within;
use crate::store::transport::pace::{RequestSchedule, Verdict};
use crate::store::transport::trouble::Trouble;
use crate::types::id::random_below;
use crate::types::time::{Deadline, monotonic};

/// Longest wait of a client's first request. It leaves half of the client's time for the rest of its operation.
const ADMISSION_WAIT_MAX: Duration = Duration::from_secs(2);
/// Random part of that wait. Under a regular load, the same clients would otherwise lose each time.
const ADMISSION_JITTER_MS: u64 = 100;
/// Longest wait of other requests. They are already signed, and their credentials may end in a minute.
const WAIT_MAX: Duration = Duration::from_secs(30);

tokio::task_local! {
    static SEND_BY: Deadline;
}

/// Lets the requests of a step fail as [`Unsent`] if they still wait in the limiter at this deadline.
pub(crate) fn send_by<F: Future>(deadline: Deadline, step: F) -> impl Future<Output = F::Output> {
    SEND_BY.scope(deadline, step)
}

/// Error of a request that has never left the process.
#[derive(Debug, thiserror::Error)]
#[error("the request was not sent, because the store throttles and too many others were waiting")]
pub(crate) struct Unsent;

impl Unsent {
    /// Creates the error, and counts the request in the metrics.
    pub(crate) fn counted() -> Self {
        counter!(STORE_THROTTLED, "outcome" => "unsent").increment(1);
        Self
    }
}

/// Limiter of all requests of a process to one store.
#[derive(Debug)]
pub(crate) struct Limiter(Arc<Mutex<State>>);

/// Waiting requests by the end of their wait, and then by their arrival. In the order of arrival alone, a commit with
/// little time left would never reach the front of a full queue.
type Queue = BTreeMap<(Instant, u64), oneshot::Sender<()>>;

#[derive(Debug)]
struct State {
    pace: RequestSchedule,
    /// The queues that are not empty.
    queues: BTreeMap<Priority, Queue>,
    /// Number of requests that have joined a queue.
    arrivals: u64,
    /// Number of turns that waiting requests have got.
    turns: u64,
    /// The task that hands out turns, while any request waits.
    dispatcher: Option<JoinHandle<()>>,
}

impl Limiter {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(State {
            pace: RequestSchedule::new(monotonic()),
            queues: BTreeMap::new(),
            arrivals: 0,
            turns: 0,
            dispatcher: None,
        })))
    }

    /// Waits until the current task may send a request.
    pub(crate) async fn wait(&self) -> Result<(), Unsent> {
        if !self.0.lock().try_send_at_once() {
            Trouble::Throttled.note();
            self.wait_in_queue().await?;
            counter!(STORE_THROTTLED, "outcome" => "delayed").increment(1);
        }
        Priority::admit_task();
        Ok(())
    }

    async fn wait_in_queue(&self) -> Result<(), Unsent> {
        let time_left = SEND_BY.try_with(Deadline::remaining).unwrap_or(WAIT_MAX);
        let wait_max = time_left.min(WAIT_MAX);
        // Under overload, each turn comes at the end of the wait, so its task needs some more time to wake up. But it
        // must not send the request after a freeze.
        let wake_by = Deadline::after(wait_max * 3 / 2);
        let began = monotonic();
        loop {
            let priority = Priority::of_task();
            let mut wait = wait_max.saturating_sub(monotonic() - began);
            if priority == Priority::New {
                let jitter = Duration::from_millis(random_below(ADMISSION_JITTER_MS));
                wait = wait.min(ADMISSION_WAIT_MAX - jitter);
            }
            let turn = tokio::select! {
                biased;
                turn = self.enqueue(priority, wait) => turn,
                // Another request of the same operation has had a turn, or a client now waits for this one.
                () = Priority::rise_above(priority) => continue,
            };
            return turn
                .filter(|()| !wake_by.has_passed())
                .ok_or_else(Unsent::counted);
        }
    }

    /// Adds a request to its queue. The future yields `None` if its turn does not come in time.
    fn enqueue(&self, priority: Priority, wait_max: Duration) -> impl Future<Output = Option<()>> {
        let priority = match priority {
            Priority::Blocking => Priority::Admitted,
            other => other,
        };
        let (sender, turn) = oneshot::channel();
        let mut state = self.0.lock();
        state.arrivals += 1;
        let place = (monotonic() + wait_max, state.arrivals);
        state
            .queues
            .entry(priority)
            .or_default()
            .insert(place, sender);
        // A dispatcher also ends with its runtime, which the store can outlive.
        if state
            .dispatcher
            .as_ref()
            .is_none_or(JoinHandle::is_finished)
        {
            state.dispatcher = Some(tokio::spawn(dispatch(self.0.clone())));
        }
        within(wait_max, turn.map(drop))
    }

    /// Adjusts the rate to the response that the current task has got.
    pub(crate) fn count_response(&self, verdict: Verdict) {
        if verdict == Verdict::Refused {
            Trouble::Throttled.note();
            counter!(STORE_THROTTLED, "outcome" => "refused").increment(1);
        }
        let pace = &mut self.0.lock().pace;
        pace.count_response(verdict, Priority::of_task(), monotonic());
    }
}

async fn dispatch(state: Arc<Mutex<State>>) {
    loop {
        let Some(delay) = state.lock().give_due_turns() else {
            return;
        };
        tokio::time::sleep(delay).await;
    }
}

impl State {
    /// Counts a request as sent, unless it must wait.
    fn try_send_at_once(&mut self) -> bool {
        let now = monotonic();
        let is_free = self.queues.is_empty() && self.pace.delay(now).is_zero();
        if is_free {
            self.pace.count_request(now);
        }
        is_free
    }

    /// Wakes the requests that may be sent now. Returns the time until the next turn, or `None` if no request is left.
    fn give_due_turns(&mut self) -> Option<Duration> {
        let now = monotonic();
        while self.pace.delay(now).is_zero() {
            let Some(request) = self.take_next() else {
                self.dispatcher = None;
                return None;
            };
            // A request that was given up needs no turn.
            if request.send(()).is_ok() {
                self.pace.count_request(now);
                self.turns += 1;
            }
        }
        Some(self.pace.delay(now))
    }

    /// Takes the first request of the priority for which this turn is reserved, or else of the highest one.
    fn take_next(&mut self) -> Option<oneshot::Sender<()>> {
        let highest = *self.queues.keys().next()?;
        let reserved =
            reserved_for(self.turns).filter(|priority| self.queues.contains_key(priority));
        let priority = reserved.unwrap_or(highest);
        let queue = self.queues.get_mut(&priority)?;
        let request = queue.pop_first().map(|(_, request)| request);
        if queue.is_empty() {
            self.queues.remove(&priority);
        }
        request
    }
}

/// The priority that gets a turn even if higher ones wait, so that no work starves.
fn reserved_for(turn: u64) -> Option<Priority> {
    match turn % 20 {
        0 | 10 => Some(Priority::Background),
        2 | 12 => Some(Priority::New),
        17 => Some(Priority::Bulk),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    /// A limiter that allows 100 requests a second, and has no turn to spare.
    fn throttled() -> Limiter {
        let limiter = Limiter::new();
        for _ in 0..100 {
            limiter.count_response(Verdict::Refused);
        }
        while limiter.0.lock().try_send_at_once() {}
        limiter
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_nobody_polls_blocks_no_other() {
        let limiter = throttled();
        let mut put_aside = Box::pin(limiter.wait());
        assert!(futures::poll!(&mut put_aside).is_pending());
        let began = monotonic();
        limiter.wait().await.unwrap();
        assert!(monotonic() - began < Duration::from_millis(50));

        tokio::time::sleep(WAIT_MAX * 2).await;
        assert!(put_aside.await.is_err(), "its turn is too old");
    }

    /// A write of several steps wraps the error of a later step, because an earlier one has taken effect.
    #[test]
    fn an_error_that_wraps_an_unsent_request_is_not_unsent() {
        use crate::store::{Error, Operation::Replace};
        let unsent = Error::indefinite(Replace, "key", Unsent);
        assert!(unsent.is_unsent());
        assert!(!Error::indefinite(Replace, "key", unsent).is_unsent());
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_with_little_time_left_passes_the_others() {
        let limiter = throttled();
        let others = join_all((0..25).map(|_| limiter.wait()));
        let hurried = send_by(Deadline::after(Duration::from_millis(200)), limiter.wait());
        let began = monotonic();
        let (_, waited) = futures::join!(others, hurried.map(|_| monotonic() - began));
        assert!(waited < Duration::from_millis(50));
    }

    #[tokio::test(start_paused = true)]
    async fn a_queued_request_moves_ahead_when_a_client_waits_for_it() {
        let limiter = throttled();
        let others = join_all((0..100).map(|_| Priority::Bulk.scope(limiter.wait())));
        let shared = [crate::runtime::priority::SharedPriority::new(
            Priority::Bulk,
        )];
        let awaited = async {
            tokio::time::sleep(Duration::from_millis(10)).await;
            let began = monotonic();
            let request = shared[0].clone().scope(limiter.wait());
            Priority::lend(&shared, request).await.unwrap();
            monotonic() - began
        };
        let (_, waited) = futures::join!(others, awaited);
        assert!(waited < Duration::from_millis(50), "{waited:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn clients_go_first_and_all_other_work_keeps_a_share() {
        use Priority::{Admitted, Background, Bulk, New};
        let limiter = throttled();
        let order = Mutex::new(Vec::new());
        let request = async |priority: Priority| {
            if priority.scope(limiter.wait()).await.is_ok() {
                order.lock().push(priority);
            }
        };
        let priorities = [Bulk, Background, New, Admitted];
        join_all(priorities.repeat(100).into_iter().map(request)).await;
        let order = order.into_inner();
        let turns = |priority| {
            order[..100]
                .iter()
                .filter(|sent| **sent == priority)
                .count()
        };
        assert_eq!(priorities.map(turns), [5, 10, 10, 75]);
    }

    #[tokio::test(start_paused = true)]
    async fn an_overloaded_process_finishes_the_operations_that_it_begins() {
        let limiter = throttled();
        let operation = async |_| {
            let mut sent = 0;
            while sent < 5 && limiter.wait().await.is_ok() {
                sent += 1;
            }
            sent
        };
        let sent = join_all((0..500).map(|number| Priority::New.scope(operation(number)))).await;
        assert!(sent.contains(&0) && sent.contains(&5));
        assert!(sent.iter().all(|sent| matches!(sent, 0 | 5)), "{sent:?}");
    }
}
