//! The transport whose faults and latencies a test names, and which counts the requests.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use leat::storage::key::EXPRESS;
use leat::store::{Fetched, Operation, Result, Store, memory};
use leat::types::time::Clock;

use super::dates::Dates;
use super::latencies::{Class, Latencies};
use super::mount::Mount;
use super::{Action, Bucket, FakeStore, Fault, Request, Response, Transport};

/// A store with faults, which are chosen by operation and key. Clones share the faults and the counts.
pub(crate) type Faulty = FakeStore<Script>;

/// The requests for which a fault is injected.
#[derive(Clone, Debug)]
struct Rule {
    operation: Operation,
    prefix: String,
    skip: usize,
    times: usize,
    fault: Fault,
}

/// The faults and latencies that a test has named, and the requests so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Script {
    rules: Arc<Mutex<Vec<Rule>>>,
    log: Arc<Mutex<Vec<(Operation, String)>>>,
    listed_keys: Arc<AtomicUsize>,
    range_bytes: Arc<AtomicU64>,
    transferred_bytes: Arc<AtomicUsize>,
    dying: Arc<Mutex<Option<(usize, Fault)>>>,
    /// Random state for pauses; 0 for none.
    pauses: Arc<AtomicU64>,
    released: Arc<tokio::sync::watch::Sender<bool>>,
    latencies: Option<Arc<Latencies>>,
    dates: Option<Arc<Dates>>,
    mount: Mount,
}

impl Faulty {
    /// The objects of another store, without faults so far.
    pub(crate) fn over(inner: Arc<dyn Store>) -> Self {
        Self::new(Bucket::of(inner), Script::default())
    }

    /// Adds the latencies of a storage class. `distance` comes on top, for a process that is far away.
    pub(crate) fn with_latencies(mut self, class: Class, distance: Duration) -> Self {
        self.transport.latencies = Some(Arc::new(Latencies::new(class, distance)));
        self
    }

    /// Gives the responses a header `Date` with this time, except those of the express store.
    pub(crate) fn with_dates(
        mut self,
        observer: &Clock,
        store_ms: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Self {
        self.transport.dates = Some(Arc::new(Dates {
            observer: observer.clone(),
            store_ms: Box::new(store_ms),
        }));
        self
    }

    /// Puts the objects into a folder that the test can unmount.
    pub(super) fn with_mount(mut self, mount: &Mount) -> Self {
        self.transport.mount = mount.clone();
        self
    }

    /// Holds every such request until [`Faulty::release`].
    pub(crate) fn hold(&self, operation: Operation, prefix: &str) {
        self.transport.hold(operation, prefix);
    }

    /// Lets held requests continue, and injects no more faults.
    pub(crate) fn release(&self) {
        self.heal();
        self.transport.released.send_replace(true);
    }

    /// Number of requests that are held, or that nobody has polled since their release.
    pub(crate) fn held(&self) -> usize {
        self.transport.released.receiver_count()
    }

    /// Waits until there were this many such requests, held or not.
    pub(crate) async fn seen(&self, times: usize, operation: Operation, prefix: &str) {
        while self.count(operation, prefix) < times {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Number of such requests so far.
    pub(crate) fn count(&self, operation: Operation, prefix: &str) -> usize {
        self.log()
            .iter()
            .filter(|(op, key)| *op == operation && key.starts_with(prefix))
            .count()
    }

    /// Injects the fault into the next `times` requests of this operation for keys with this prefix.
    pub(crate) fn inject(&self, operation: Operation, prefix: &str, times: usize, fault: Fault) {
        self.inject_after((0, times), operation, prefix, fault);
    }

    /// Like [`Faulty::inject`], but lets `skip` such requests pass first.
    #[allow(
        clippy::too_many_arguments,
        reason = "each says what a request must be to meet the fault"
    )]
    pub(crate) fn inject_after(
        &self,
        (skip, times): (usize, usize),
        operation: Operation,
        prefix: &str,
        fault: Fault,
    ) {
        self.transport.rules.lock().expect("no panic").push(Rule {
            operation,
            prefix: prefix.to_owned(),
            skip,
            times,
            fault,
        });
    }

    /// After `skip` more requests, injects the fault into one, and executes no later request.
    pub(crate) fn die_after(&self, skip: usize, fault: Fault) {
        *self.transport.dying.lock().expect("no panic") = Some((skip, fault));
    }

    /// Yields to other tasks before and after requests, at random. The seed determines the order.
    pub(crate) fn interleave(&self, seed: u64) {
        self.transport.pauses.store(seed | 1, Ordering::Relaxed);
    }

    /// Injects no more faults.
    pub(crate) fn heal(&self) {
        self.transport.rules.lock().expect("no panic").clear();
    }

    /// Every request so far.
    pub(crate) fn log(&self) -> Vec<(Operation, String)> {
        self.transport.log.lock().expect("no panic").clone()
    }

    /// Number of keys that lists have returned so far.
    pub(crate) fn listed_keys(&self) -> usize {
        self.transport.listed_keys.load(Ordering::Relaxed)
    }

    /// Bytes that were requested as parts of objects so far.
    pub(crate) fn range_bytes(&self) -> u64 {
        self.transport.range_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of all objects, parts and listed keys that were sent or received so far.
    pub(crate) fn transferred_bytes(&self) -> u64 {
        self.transport.transferred_bytes.load(Ordering::Relaxed) as u64 + self.range_bytes()
    }
}

impl Transport for Script {
    /// The request meets its fault in the middle of its latency.
    async fn send(&self, request: Request, bucket: &Bucket) -> Result<Response> {
        request.assert_is_allowed();
        self.count_request(&request);
        if let (Action::Put(bytes), Some(latencies)) = (&request.action, &self.latencies) {
            latencies.upload(bytes).await;
        }
        let bucket = if self.mount.is_mounted() {
            bucket.clone()
        } else {
            // An unmounted folder looks empty.
            Bucket::of(memory())
        };
        let show_date = match &self.dates {
            Some(dates) => Some(dates.begin_request().await),
            None => None,
        };
        let operation = request.operation();
        let key = request.key.clone();
        let execution = self.execute(request, bucket);
        let response = match &self.latencies {
            Some(latencies) => latencies.around(operation, &key, execution).await?,
            None => execution.await?,
        };
        if let (Response::Object(Some(object)), Some(latencies)) = (&response, &self.latencies) {
            latencies.download(&object.bytes).await;
        }
        if let Some(show_date) = show_date
            && !key.starts_with(EXPRESS)
        {
            show_date();
        }
        self.count_response(&response);
        Ok(response)
    }
}

impl Script {
    async fn execute(&self, request: Request, bucket: Bucket) -> Result<Response> {
        let Some(fault) = self.meets(request.operation(), &request.key) else {
            self.pause().await;
            let response = bucket.execute(request).await;
            self.pause().await;
            return response;
        };
        let error = request.error_of(fault);
        let failure = || Err(error.expect("this fault fails its request"));
        let key = request.key.clone();
        let execution = async move { bucket.execute(request).await };
        match fault {
            Fault::Unavailable | Fault::Refused | Fault::Conflict => failure(),
            Fault::DropAfterApply => {
                let _ = execution.await;
                failure()
            }
            Fault::SentTwice => {
                execution.await?;
                failure()
            }
            Fault::SentTwiceBeforeHeldGet => {
                execution.await?;
                self.hold(Operation::Get, &key);
                failure()
            }
            Fault::ApplyLate(by) => {
                tokio::spawn(async move {
                    tokio::time::sleep(by).await;
                    let _ = execution.await;
                });
                failure()
            }
            Fault::Delay(by) => {
                tokio::time::sleep(by).await;
                execution.await
            }
            Fault::AnswerLate(by) => {
                let response = execution.await;
                tokio::time::sleep(by).await;
                response
            }
            Fault::Hang => std::future::pending().await,
            Fault::Panic(after) => {
                tokio::time::sleep(after).await;
                panic!("injected")
            }
            Fault::Held => {
                let mut released = self.released.subscribe();
                let _ = released.wait_for(|is_released| *is_released).await;
                drop(released);
                execution.await
            }
            _ => panic!("this store cannot inject {fault:?}"),
        }
    }

    fn meets(&self, operation: Operation, key: &str) -> Option<Fault> {
        self.log
            .lock()
            .expect("no panic")
            .push((operation, key.to_owned()));
        match &mut *self.dying.lock().expect("no panic") {
            Some((0, fault)) => return Some(std::mem::replace(fault, Fault::Hang)),
            Some((skip, _)) => *skip -= 1,
            None => {}
        }
        let is_read = matches!(
            operation,
            Operation::Get | Operation::GetRange | Operation::List
        );
        if !is_read && !self.mount.is_mounted() {
            return Some(Fault::Refused);
        }
        let mut rules = self.rules.lock().expect("no panic");
        let rule = rules
            .iter_mut()
            .find(|r| r.operation == operation && r.times > 0 && key.starts_with(&r.prefix))?;
        if rule.skip > 0 {
            rule.skip -= 1;
            return None;
        }
        rule.times -= 1;
        Some(rule.fault)
    }

    fn hold(&self, operation: Operation, prefix: &str) {
        self.released.send_replace(false);
        self.rules.lock().expect("no panic").push(Rule {
            operation,
            prefix: prefix.to_owned(),
            skip: 0,
            times: usize::MAX,
            fault: Fault::Held,
        });
    }

    async fn pause(&self) {
        let next = |seed: u64| {
            seed.wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407)
        };
        let seed = self.pauses.load(Ordering::Relaxed);
        if seed > 0 {
            self.pauses.store(next(seed).max(1), Ordering::Relaxed);
            for _ in 0..(seed >> 33) % 6 {
                tokio::task::yield_now().await;
            }
        }
    }

    fn count_request(&self, request: &Request) {
        match &request.action {
            Action::GetRange(range) => {
                let bytes = range.end.saturating_sub(range.start);
                self.range_bytes.fetch_add(bytes, Ordering::Relaxed);
            }
            Action::Put(bytes) | Action::Create(bytes) | Action::Replace(bytes, _) => {
                self.count_bytes(bytes.len());
            }
            _ => {}
        }
    }

    fn count_response(&self, response: &Response) {
        match response {
            Response::Object(Some(object)) | Response::Fetched(Fetched::Changed(object)) => {
                self.count_bytes(object.bytes.len());
            }
            Response::Listed(listed) => {
                self.listed_keys.fetch_add(listed.len(), Ordering::Relaxed);
                self.count_bytes(listed.iter().map(|listed| listed.key.len()).sum());
            }
            _ => {}
        }
    }

    fn count_bytes(&self, bytes: usize) {
        self.transferred_bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}
