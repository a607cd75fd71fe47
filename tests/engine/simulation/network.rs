//! Requests on their way to the store, with latencies and faults.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use leat::storage::format::manifest::Manifest;
use leat::storage::key;
use leat::store::{ETag, Error, Fetched, ListQuery, Listed, Object, Operation, Result, Store};
use leat::types::time::Clock;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::coverage::CommitLog;
use super::plan::{Plan, Role, millis};
use super::world::{Host, START_MS, Trace, time};
use super::{HOUR, MINUTE, SECOND, one_in, pick};
use crate::fault::Fault;
use crate::helpers::faulty_store::latencies::EXPRESS;
use crate::helpers::timed_store::Timed;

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
}

impl Network {
    pub(super) fn new(plan: Arc<Plan>, trace: Trace) -> Self {
        let clock = Clock::manual(START_MS);
        let (requests, has_faults) = Default::default();
        let skews_ms = Mutex::new((plan.skew_ms, plan.skew_ms));
        Self {
            store: Timed::by(&clock),
            clock,
            requests,
            plan,
            skews_ms,
            has_faults,
            trace,
            commits: Arc::default(),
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

/// The store as one process sees it.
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
        Fault::Conflict | Fault::SentTwice => (arrival_ms, response_ms),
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
        let requests = plan.requests_per_fault / if key.contains(plan.weak_keys) { 5 } else { 1 };
        let fault = (!plan.faults.is_empty() && one_in(requests)).then(|| pick(&plan.faults));
        let is_conditional = matches!(operation, Operation::Create | Operation::Replace);
        fault.filter(|fault| is_conditional || !matches!(fault, Fault::Conflict | Fault::SentTwice))
    }

    /// Sends the conditional PUT of the manifest `next`, and notes in the [`CommitLog`] what becomes of it.
    async fn replace_manifest(
        &self,
        (key, etag): (&str, ETag),
        bytes: Bytes,
        next: Manifest,
    ) -> Result<ETag> {
        let commits = self.network.commits.clone();
        let index = commits.lock().sent(&etag, &next, self.host.now_ms());
        let freezes = self.host.state.lock().freezes;
        let request = move |store: Arc<dyn Store>, key: String| async move {
            let outcome = store.replace(&key, bytes, &etag).await;
            commits.lock().executed(index, &next, &outcome);
            outcome
        };
        let what = (Operation::Replace, key);
        let outcome = self.send(what, ETag::as_str, request).await;
        if let Some(index) = index {
            let mut commits = self.network.commits.lock();
            commits.shared[index].is_confirmed = outcome.is_ok();
            commits.shared[index].was_frozen = self.host.state.lock().freezes > freezes;
        }
        outcome
    }

    /// Sends a request. `describe` names its outcome in the trace.
    async fn send<T: Send + 'static, F: Future<Output = Result<T>>>(
        &self,
        (operation, key): (Operation, &str),
        describe: fn(&T) -> &str,
        request: impl FnOnce(Arc<dyn Store>, String) -> F + Send + 'static,
    ) -> Result<T> {
        let sent_ms = self.host.now_ms();
        let observe = self.clock.expect_date();
        let fault = self.choose_fault(operation, key, sent_ms);
        let (arrival_ms, response_ms) = delays_ms(operation, key, fault);
        let is_weak = key.contains(self.network.plan.weak_keys);
        let waits_ms = if is_weak {
            self.host.state.lock().congested_ms.saturating_sub(sent_ms)
        } else {
            0
        };
        let arrival_ms = waits_ms + arrival_ms;
        let response_ms = waits_ms + response_ms;
        let (respond, response) = oneshot::channel();
        let store = self.network.store.clone();
        let host = self.host.clone();
        let own_key = key.to_owned();
        let execute = move |trace: &Trace| {
            let is_executed = !matches!(fault, Some(Fault::Unavailable | Fault::Conflict));
            let outcome = is_executed.then(|| {
                request(store, own_key.clone())
                    .now_or_never()
                    .expect("in memory")
            });
            let line = fmt::from_fn(|f| {
                let outcome = outcome
                    .as_ref()
                    .map_or("-", |done| done.as_ref().map_or("412", describe));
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
        if matches!(
            fault,
            Some(Fault::Unavailable | Fault::DropAfterApply | APPLY_LATE)
        ) {
            return Err(Error::Indefinite {
                operation,
                key: key.to_owned(),
                source: "injected".into(),
            });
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
        let outcome = outcome.filter(|_| fault != Some(Fault::SentTwice));
        outcome.unwrap_or_else(|| {
            Err(Error::Conflict {
                operation,
                key: key.to_owned(),
            })
        })
    }
}

#[async_trait]
impl Store for Connection {
    async fn get(&self, key: &str) -> Result<Option<Object>> {
        let describe: fn(&Option<Object>) -> &str =
            |found| found.as_ref().map_or("404", |o| o.etag.as_str());
        self.send((Operation::Get, key), describe, |store, key| async move {
            store.get(&key).await
        })
        .await
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        let describe: fn(&Fetched) -> &str = |fetched| match fetched {
            Fetched::Changed(object) => object.etag.as_str(),
            Fetched::Unchanged => "304",
            Fetched::Absent => "404",
        };
        let what = (Operation::Get, key);
        let etag = etag.clone();
        self.send(what, describe, |store, key| async move {
            store.get_if_changed(&key, &etag).await
        })
        .await
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        let describe: fn(&Option<Bytes>) -> &str =
            |found| if found.is_some() { "ok" } else { "404" };
        let what = (Operation::GetRange, key);
        self.send(what, describe, |store, key| async move {
            store.get_range(&key, range).await
        })
        .await
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        crate::bucket_policy::assert_allows_put(key);
        let what = (Operation::Put, key);
        self.send(what, ETag::as_str, |store, key| async move {
            store.put(&key, bytes).await
        })
        .await
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        let what = (Operation::Create, key);
        self.send(what, ETag::as_str, |store, key| async move {
            store.create(&key, bytes).await
        })
        .await
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        let what = (Operation::Replace, key);
        let bytes = match self.host.state.lock().earlier_release {
            Some(release) => release.rewrite(bytes),
            None => bytes,
        };
        let etag = etag.clone();
        if self.network.plan.has_pipelining
            && let Ok(next) = Manifest::decode_any(&bytes)
        {
            return Box::pin(self.replace_manifest((key, etag), bytes, next)).await;
        }
        self.send(what, ETag::as_str, |store, key| async move {
            store.replace(&key, bytes, &etag).await
        })
        .await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        crate::bucket_policy::assert_allows_put(to);
        let describe: fn(&bool) -> &str = |is_found| if *is_found { "ok" } else { "404" };
        let what = (Operation::Copy, to);
        let from = from.to_owned();
        self.send(what, describe, |store, to| async move {
            store.copy(&from, &to).await
        })
        .await
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.send(
            (Operation::Delete, key),
            |_| "ok",
            |store, key| async move { store.delete(&key).await },
        )
        .await
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        let prefix = query.prefix.clone();
        self.send(
            (Operation::List, &prefix),
            |_| "ok",
            |store, _| async move { store.list(query).await },
        )
        .await
    }
}
