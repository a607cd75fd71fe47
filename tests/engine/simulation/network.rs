//! Requests on their way to the store, with latencies and faults.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt;
use leat::storage::format::manifest::Manifest;
use leat::storage::key;
use leat::store::{ETag, Error, Fetched, Operation, Result, Store};
use leat::types::time::Clock;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::coverage::{CommitLog, InboxCoverage};
use super::plan::{Plan, Role, millis};
use super::world::{Host, START_MS, Trace, time};
use super::{HOUR, MINUTE, SECOND, one_in, pick};
use crate::fault::Fault;
use crate::helpers::fake_store::latencies::EXPRESS;
use crate::helpers::fake_store::{Action, Bucket, Request, Response, Transport, timed};

/// Longest time after which a request takes effect. Leat cleans up after those that take less than a day.
pub(super) const LATE_MS_MAX: u64 = 20 * HOUR;
/// Longest additional time of a slow request or response.
const SLOW_MS_MAX: u64 = 30 * SECOND;

// These faults name their longest time. Each request draws a time of its own.
pub(super) const DELAY: Fault = Fault::Delay(Duration::from_millis(SLOW_MS_MAX));
pub(super) const ANSWER_LATE: Fault = Fault::AnswerLate(Duration::from_millis(SLOW_MS_MAX));
pub(super) const APPLY_LATE: Fault = Fault::ApplyLate(Duration::from_millis(LATE_MS_MAX));

type Execute = Box<dyn FnOnce(&Trace) + Send>;

pub(super) struct Network {
    pub(super) store: Arc<dyn Store>,
    /// Clock of the store.
    clock: Clock,
    /// Requests by their time of arrival.
    requests: Mutex<BTreeMap<u64, Vec<Execute>>>,
    pub(super) plan: Arc<Plan>,
    /// Lowest and highest error that the wall clock of any machine has had.
    skews_ms: Mutex<(i64, i64)>,
    pub(super) has_faults: AtomicBool,
    pub(super) trace: Trace,
    /// It stays empty unless the seed has pipelining.
    pub(super) commits: Arc<Mutex<CommitLog>>,
    pub(super) inbox: Mutex<InboxCoverage>,
}

impl Network {
    pub(super) fn new(plan: Arc<Plan>, trace: Trace) -> Self {
        let clock = Clock::manual(START_MS);
        let (requests, has_faults) = Default::default();
        let skews_ms = Mutex::new((plan.skew_ms, plan.skew_ms));
        Self {
            store: timed(&clock),
            clock,
            requests,
            plan,
            skews_ms,
            has_faults,
            trace,
            commits: Arc::default(),
            inbox: Mutex::default(),
        }
    }

    /// Executes the requests that arrive until this time.
    pub(super) fn execute_until(&self, now_ms: u64) {
        let set_clock = |ms| self.clock.advance_ms(START_MS + ms - self.clock.local_ms());
        let mut requests = self.requests.lock();
        while let Some(first) = requests
            .first_entry()
            .filter(|first| *first.key() <= now_ms)
        {
            set_clock(*first.key());
            first
                .remove()
                .into_iter()
                .for_each(|execute| execute(&self.trace));
        }
        set_clock(now_ms);
    }

    /// Sets the wall clock of a machine.
    pub(super) fn set_skew(&self, host: &Host, skew_ms: i64) {
        host.state.lock().skew_ms = skew_ms;
        let mut skews = self.skews_ms.lock();
        *skews = (skews.0.min(skew_ms), skews.1.max(skew_ms));
    }

    /// Largest difference between the wall clocks of two machines so far. What processes add to them does not count.
    pub(super) fn clock_spread_ms(&self) -> u64 {
        let (lowest, highest) = *self.skews_ms.lock();
        highest.abs_diff(lowest)
    }

    pub(super) fn next_arrival_ms(&self) -> Option<u64> {
        self.requests.lock().keys().next().copied()
    }
}

/// The header `Date` of a response that is made at this time.
pub(super) fn date_ms(at_ms: u64) -> u64 {
    (START_MS + at_ms) / SECOND * SECOND
}

/// The network as one process sees it. The seed chooses the faults and latencies of its requests.
pub(super) struct Connection {
    pub(super) network: Arc<Network>,
    pub(super) host: Arc<Host>,
    /// Clock of the process, which responses adjust.
    pub(super) clock: Clock,
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.host.name)
    }
}

/// Times from the sending of a request until it arrives, and until its response or error does.
fn delays_ms(operation: Operation, key: &str, fault: Option<Fault>) -> (u64, u64) {
    let latency_ms = EXPRESS.latency_ms(operation, key, || 1.0 - fastrand::f64());
    let response_ms = (latency_ms as i64).unsigned_abs().max(2);
    let arrival_ms = fastrand::u64(1..response_ms);
    let Some(fault) = fault else {
        return (arrival_ms, response_ms);
    };
    let slow_ms = fastrand::u64(..pick(&[300, 4 * SECOND, 4 * SECOND, SLOW_MS_MAX]));
    match fault {
        DELAY => (arrival_ms + slow_ms, response_ms + slow_ms),
        ANSWER_LATE => (arrival_ms, response_ms + slow_ms),
        Fault::Unavailable | Fault::DropAfterApply => {
            (arrival_ms, response_ms + pick(&[0, 0, slow_ms]))
        }
        APPLY_LATE => (
            fastrand::u64(1..pick(&[300, 10 * SECOND, 5 * MINUTE, LATE_MS_MAX])),
            response_ms,
        ),
        Fault::Conflict | Fault::SentTwice | Fault::Refused => (arrival_ms, response_ms),
        _ => panic!("the simulation cannot inject {fault:?}"),
    }
}

impl Connection {
    fn choose_fault(&self, operation: Operation, key: &str, now_ms: u64) -> Option<Fault> {
        let plan = &self.network.plan;
        if self.host.role == Role::Sweeper || !self.network.has_faults.load(Ordering::Relaxed) {
            return None;
        }
        let (prefix, until_ms) = self.host.state.lock().cut_off;
        if now_ms < until_ms && key.starts_with(prefix) {
            // A late write matters most if its repetitions fail, too.
            let is_late = plan.faults.contains(&APPLY_LATE) && one_in(4);
            return Some(if is_late {
                APPLY_LATE
            } else {
                Fault::Unavailable
            });
        }
        let is_read = matches!(
            operation,
            Operation::Get | Operation::GetRange | Operation::List
        );
        if !is_read && now_ms < self.host.state.lock().refused_ms {
            return Some(Fault::Refused);
        }
        let requests = plan.requests_per_fault / if key.contains(plan.weak_keys) { 5 } else { 1 };
        let fault = (!plan.faults.is_empty() && one_in(requests)).then(|| pick(&plan.faults));
        let is_conditional = matches!(operation, Operation::Create | Operation::Replace);
        fault.filter(|fault| is_conditional || !matches!(fault, Fault::Conflict | Fault::SentTwice))
    }

    /// Counts a request in the [`InboxCoverage`], if it uploads a submission.
    fn count_for_coverage(&self, operation: Operation, key: &str, fault: Option<Fault>) {
        let mut state = self.host.state.lock();
        state.manifest_requests += u32::from(key.contains("manifest/"));
        if operation == Operation::Put && key.contains("inbox/") && !key.ends_with("hint") {
            state.submission = Some(key.to_owned());
            let mut inbox = self.network.inbox.lock();
            inbox.submissions += 1;
            inbox.after_first_load += usize::from(state.manifest_requests == 1);
            inbox.refused += usize::from(fault == Some(Fault::Refused));
        }
    }

    /// Carries a LIST of an inbox, and counts what it shows in the [`InboxCoverage`].
    async fn carry_listing(&self, request: Request, bucket: &Bucket) -> Result<Response> {
        let earlier_submission = self.host.state.lock().submission.clone();
        let mut response = self.carry(request.clone(), bucket, |_| {}).await?;
        let state = self.host.state.lock();
        let mut coverage = self.network.inbox.lock();
        if state.hides_early_submissions && self.network.has_faults.load(Ordering::Relaxed) {
            let all = listed_keys(&response).count();
            response = request.hide_early_submissions(response);
            coverage.hidden_early += all - listed_keys(&response).count();
        }
        if state.submission != earlier_submission {
            let own = listed_keys(&response).filter(|key| Some(*key) == state.submission.as_ref());
            coverage.own_upload_listed += own.count();
        }
        Ok(response)
    }

    /// Carries a request for a manifest, and counts the polls during commits in the [`InboxCoverage`].
    async fn carry_for_manifest(&self, request: Request, bucket: &Bucket) -> Result<Response> {
        let commits = u32::from(request.operation() == Operation::Replace);
        self.host.state.lock().commits_under_way += commits;
        let _ends = CommitsUnderWay(&self.host, commits);
        let response = self.carry(request, bucket, |_| {}).await;
        let state = self.host.state.lock();
        let has_news = matches!(response, Ok(Response::Fetched(Fetched::Changed(_))));
        if has_news && state.commits_under_way > 0 && state.submission.is_some() {
            self.network.inbox.lock().news_during_commit += 1;
        }
        response
    }

    /// Carries the conditional PUT that replaces the manifest `base` by `next`, and notes in the [`CommitLog`] what becomes of it.
    async fn carry_commit(
        &self,
        request: Request,
        bucket: &Bucket,
        base: &ETag,
        next: Manifest,
    ) -> Result<Response> {
        let commits = self.network.commits.clone();
        let index = commits.lock().sent(base, &next, self.host.now_ms());
        let freezes = self.host.state.lock().freezes;
        let note = move |outcome: &Result<Response>| {
            let stored = match outcome {
                Ok(Response::Written(etag)) => Some(etag),
                _ => None,
            };
            commits.lock().executed(index, &next, stored);
        };
        let outcome = self.carry(request, bucket, note).await;
        if let Some(index) = index {
            let mut commits = self.network.commits.lock();
            commits.shared[index].is_confirmed = outcome.is_ok();
            commits.shared[index].was_frozen = self.host.state.lock().freezes > freezes;
        }
        outcome
    }

    /// Carries a request to the bucket and its response back. If the request is executed, `on_execution` gets the
    /// outcome at that time, even if the sender never does.
    async fn carry(
        &self,
        request: Request,
        bucket: &Bucket,
        on_execution: impl FnOnce(&Result<Response>) + Send + 'static,
    ) -> Result<Response> {
        let operation = request.operation();
        let key = request.key.clone();
        let sent_ms = self.host.now_ms();
        let observe = self.clock.expect_date();
        let fault = self.choose_fault(operation, &key, sent_ms);
        self.count_for_coverage(operation, &key, fault);
        let error = fault.and_then(|fault| request.error_of(fault));
        let (arrival_ms, response_ms) = delays_ms(operation, &key, fault);
        let is_weak = key.contains(self.network.plan.weak_keys);
        let waits_ms = if is_weak {
            self.host.state.lock().congested_ms.saturating_sub(sent_ms)
        } else {
            0
        };
        let arrival_ms = waits_ms + arrival_ms;
        let response_ms = waits_ms + response_ms;
        let (respond, response) = oneshot::channel();
        let bucket = bucket.clone();
        let host = self.host.clone();
        let own_key = key.clone();
        let execute = move |trace: &Trace| {
            let is_executed = !matches!(
                fault,
                Some(Fault::Unavailable | Fault::Conflict | Fault::Refused)
            );
            let execution = || bucket.execute(request).now_or_never().expect("in memory");
            let outcome = is_executed.then(execution);
            if let Some(outcome) = &outcome {
                on_execution(outcome);
            }
            let line = fmt::from_fn(|f| {
                let outcome = outcome.as_ref().map_or("-", describe);
                write!(
                    f,
                    "{operation} {own_key}: {outcome} (sent {}, {response_ms} ms)",
                    time(sent_ms)
                )?;
                fault.map_or(Ok(()), |fault| write!(f, " {fault:?}"))
            });
            trace.line(sent_ms + arrival_ms, format_args!("{}   {line}", host.name));
            let _ = respond.send(outcome);
        };
        self.network
            .requests
            .lock()
            .entry(sent_ms + arrival_ms)
            .or_default()
            .push(Box::new(execute));
        tokio::time::sleep(millis(response_ms)).await;
        let now_ms = self.host.now_ms();
        let held_ms = self.host.state.lock().held_ms;
        if is_weak && now_ms < held_ms {
            tokio::time::sleep(millis(held_ms - now_ms + fastrand::u64(..20))).await;
        }
        if let Some(error @ Error::Indefinite { .. }) = error {
            return Err(error);
        }
        if response.is_empty() {
            self.host.is_ahead.notify_one();
        }
        let outcome = response.await.expect("the request has arrived");
        // Changes the order of tasks that are ready at the same time.
        while one_in(8) {
            tokio::task::yield_now().await;
        }
        // The express store has another clock.
        if !key.starts_with(key::EXPRESS) {
            observe(date_ms(sent_ms + arrival_ms));
        }
        match error {
            Some(error) => Err(error),
            None => outcome.expect("a request without an error is executed"),
        }
    }
}

impl Transport for Connection {
    async fn send(&self, mut request: Request, bucket: &Bucket) -> Result<Response> {
        request.assert_is_allowed();
        if let Action::Replace(bytes, base) = &mut request.action {
            if let Some(release) = self.host.state.lock().earlier_release {
                *bytes = release.rewrite(bytes.clone());
            }
            if self.network.plan.has_pipelining
                && let Ok(next) = Manifest::decode_any(bytes)
            {
                let base = base.clone();
                return Box::pin(self.carry_commit(request, bucket, &base, next)).await;
            }
        }
        if request.operation() == Operation::List && request.key.contains("inbox/") {
            return Box::pin(self.carry_listing(request, bucket)).await;
        }
        if request.key.contains("manifest/") {
            return Box::pin(self.carry_for_manifest(request, bucket)).await;
        }
        self.carry(request, bucket, |_| {}).await
    }
}

/// Ends this many commits of a host when it is dropped, also if their requests are cancelled.
struct CommitsUnderWay<'a>(&'a Host, u32);

impl Drop for CommitsUnderWay<'_> {
    fn drop(&mut self) {
        self.0.state.lock().commits_under_way -= self.1;
    }
}

fn listed_keys(response: &Response) -> impl Iterator<Item = &String> {
    let Response::Listed(listed) = response else {
        panic!("a LIST got {response:?}");
    };
    listed.iter().map(|object| &object.key)
}

/// Names the outcome of a request in the trace.
fn describe(outcome: &Result<Response>) -> &str {
    match outcome {
        Err(_) => "412",
        Ok(Response::Written(etag)) => etag.as_str(),
        Ok(Response::Object(Some(object)) | Response::Fetched(Fetched::Changed(object))) => {
            object.etag.as_str()
        }
        Ok(Response::Fetched(Fetched::Unchanged)) => "304",
        Ok(
            Response::Object(None)
            | Response::Fetched(Fetched::Absent)
            | Response::Part(None)
            | Response::Copied(false),
        ) => "404",
        Ok(
            Response::Part(Some(_))
            | Response::Copied(true)
            | Response::Deleted
            | Response::Listed(_),
        ) => "ok",
    }
}
