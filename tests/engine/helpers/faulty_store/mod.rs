//! The store of the tests: it adds faults, latencies and the dates of responses to another store, and counts the requests.

mod dates;
pub(crate) mod latencies;
pub(crate) mod mount;

use std::ops::Range;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use leat::storage::key::EXPRESS;
use leat::store::{
    ETag, Error, Fetched, ListQuery, Listed, Object, Operation, Result, Store, memory,
};
use leat::types::time::Clock;

use self::dates::Dates;
use self::latencies::{Class, Latencies};
use self::mount::Mount;
pub(crate) use crate::fault::Fault;

/// The requests for which a fault is injected.
#[derive(Clone, Debug)]
pub(crate) struct Rule {
    operation: Operation,
    prefix: String,
    skip: usize,
    times: usize,
    fault: Fault,
}

/// A store with faults, which are chosen by operation and key. Clones share the faults and the counts.
#[derive(Clone, Debug)]
pub(crate) struct Faulty {
    inner: Arc<dyn Store>,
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
    /// A store without faults so far.
    pub(crate) fn over(inner: Arc<dyn Store>) -> Self {
        Self {
            inner,
            rules: Arc::default(),
            log: Arc::default(),
            listed_keys: Arc::default(),
            range_bytes: Arc::default(),
            transferred_bytes: Arc::default(),
            dying: Arc::default(),
            pauses: Arc::default(),
            released: Arc::default(),
            latencies: None,
            dates: None,
            mount: Mount::default(),
        }
    }

    /// Adds the latencies of a storage class. `distance` comes on top, for a process that is far away.
    pub(crate) fn with_latencies(self, class: Class, distance: Duration) -> Self {
        let latencies = Some(Arc::new(Latencies::new(class, distance)));
        Self { latencies, ..self }
    }

    /// Gives the responses a header `Date` with this time, except those of the express store.
    pub(crate) fn with_dates(
        self,
        observer: &Clock,
        store_ms: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Self {
        let dates = Some(Arc::new(Dates {
            observer: observer.clone(),
            store_ms: Box::new(store_ms),
        }));
        Self { dates, ..self }
    }

    pub(crate) fn into_store(self) -> Arc<dyn Store> {
        Arc::new(self)
    }

    /// Holds every such request until [`Faulty::release`].
    pub(crate) fn hold(&self, operation: Operation, prefix: &str) {
        self.released.send_replace(false);
        self.inject(operation, prefix, usize::MAX, Fault::Held);
    }

    /// Lets held requests continue, and injects no more faults.
    pub(crate) fn release(&self) {
        self.heal();
        self.released.send_replace(true);
    }

    /// Number of requests that are held, or that nobody has polled since their release.
    pub(crate) fn held(&self) -> usize {
        self.released.receiver_count()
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

    /// The same, after `skip` such requests have passed.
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
        self.rules.lock().expect("no panic").push(Rule {
            operation,
            prefix: prefix.to_owned(),
            skip,
            times,
            fault,
        });
    }

    /// After `skip` more requests, injects the fault into one, and executes no later request.
    pub(crate) fn die_after(&self, skip: usize, fault: Fault) {
        *self.dying.lock().expect("no panic") = Some((skip, fault));
    }

    /// Yields to other tasks before and after requests, at random. The seed determines the order.
    pub(crate) fn interleave(&self, seed: u64) {
        self.pauses.store(seed | 1, Ordering::Relaxed);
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

    /// Injects no more faults.
    pub(crate) fn heal(&self) {
        self.rules.lock().expect("no panic").clear();
    }

    /// Every request so far.
    pub(crate) fn log(&self) -> Vec<(Operation, String)> {
        self.log.lock().expect("no panic").clone()
    }

    /// Number of keys that lists have returned so far.
    pub(crate) fn listed_keys(&self) -> usize {
        self.listed_keys.load(Ordering::Relaxed)
    }

    /// Bytes that were requested as parts of objects so far.
    pub(crate) fn range_bytes(&self) -> u64 {
        self.range_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of all objects, parts and listed keys that were sent or received so far.
    pub(crate) fn transferred_bytes(&self) -> u64 {
        self.transferred_bytes.load(Ordering::Relaxed) as u64 + self.range_bytes()
    }

    fn count_bytes(&self, bytes: usize) {
        self.transferred_bytes.fetch_add(bytes, Ordering::Relaxed);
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

    /// The store that executes a request. An unmounted folder looks empty.
    fn target(&self) -> Arc<dyn Store> {
        if self.mount.is_mounted() {
            self.inner.clone()
        } else {
            memory()
        }
    }

    /// Sends a request, which meets its fault in the middle of its latency.
    async fn run<T: Send + 'static>(
        &self,
        operation: Operation,
        key: &str,
        request: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let show_date = match &self.dates {
            Some(dates) => Some(dates.begin_request().await),
            None => None,
        };
        let execution = self.execute(operation, key, request);
        let response = match &self.latencies {
            Some(latencies) => latencies.around(operation, key, execution).await?,
            None => execution.await?,
        };
        if let Some(show_date) = show_date
            && !key.starts_with(EXPRESS)
        {
            show_date();
        }
        Ok(response)
    }

    async fn execute<T: Send + 'static>(
        &self,
        operation: Operation,
        key: &str,
        request: impl Future<Output = Result<T>> + Send + 'static,
    ) -> Result<T> {
        let unclear = || Error::Indefinite {
            operation,
            key: key.to_owned(),
            source: "injected".into(),
        };
        match self.meets(operation, key) {
            None => {
                self.pause().await;
                let answer = request.await;
                self.pause().await;
                answer
            }
            Some(Fault::DropAfterApply) => {
                let _ = request.await;
                Err(unclear())
            }
            Some(Fault::Unavailable) => Err(unclear()),
            Some(Fault::Refused) => Err(Error::Refused {
                operation,
                key: key.to_owned(),
                source: "injected".into(),
            }),
            Some(Fault::Conflict) => Err(Error::Conflict {
                operation,
                key: key.to_owned(),
            }),
            Some(fault @ (Fault::SentTwice | Fault::SentTwiceBeforeHeldGet)) => {
                request.await?;
                if fault == Fault::SentTwiceBeforeHeldGet {
                    self.hold(Operation::Get, key);
                }
                Err(Error::Conflict {
                    operation,
                    key: key.to_owned(),
                })
            }
            Some(Fault::ApplyLate(by)) => {
                tokio::spawn(async move {
                    tokio::time::sleep(by).await;
                    let _ = request.await;
                });
                Err(unclear())
            }
            Some(Fault::Delay(by)) => {
                tokio::time::sleep(by).await;
                request.await
            }
            Some(Fault::AnswerLate(by)) => {
                let answer = request.await;
                tokio::time::sleep(by).await;
                answer
            }
            Some(Fault::Hang) => std::future::pending().await,
            Some(Fault::Panic(after)) => {
                tokio::time::sleep(after).await;
                panic!("injected")
            }
            Some(Fault::Held) => {
                let _ = self
                    .released
                    .subscribe()
                    .wait_for(|released| *released)
                    .await;
                request.await
            }
            Some(fault) => panic!("this store cannot inject {fault:?}"),
        }
    }
}

#[async_trait]
impl Store for Faulty {
    async fn get(&self, key: &str) -> Result<Option<Object>> {
        let inner = self.target();
        let k = key.to_owned();
        let found = self
            .run(Operation::Get, key, async move { inner.get(&k).await })
            .await?;
        self.count_bytes(found.as_ref().map_or(0, |object| object.bytes.len()));
        Ok(found)
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        let inner = self.target();
        let k = key.to_owned();
        let etag = etag.clone();
        let request = async move { inner.get_if_changed(&k, &etag).await };
        let fetched = self.run(Operation::Get, key, request).await?;
        if let Fetched::Changed(object) = &fetched {
            self.count_bytes(object.bytes.len());
        }
        Ok(fetched)
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        let inner = self.target();
        let k = key.to_owned();
        self.range_bytes
            .fetch_add(range.end.saturating_sub(range.start), Ordering::Relaxed);
        self.run(Operation::GetRange, key, async move {
            inner.get_range(&k, range).await
        })
        .await
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.count_bytes(bytes.len());
        crate::bucket_policy::assert_allows_put(key);
        if let Some(latencies) = &self.latencies {
            latencies.upload(&bytes).await;
        }
        let inner = self.target();
        let k = key.to_owned();
        self.run(
            Operation::Put,
            key,
            async move { inner.put(&k, bytes).await },
        )
        .await
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.count_bytes(bytes.len());
        let inner = self.target();
        let k = key.to_owned();
        self.run(Operation::Create, key, async move {
            inner.create(&k, bytes).await
        })
        .await
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        self.count_bytes(bytes.len());
        let inner = self.target();
        let k = key.to_owned();
        let etag = etag.clone();
        self.run(Operation::Replace, key, async move {
            inner.replace(&k, bytes, &etag).await
        })
        .await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        crate::bucket_policy::assert_allows_put(to);
        let inner = self.target();
        let source = from.to_owned();
        let target = to.to_owned();
        self.run(Operation::Copy, to, async move {
            inner.copy(&source, &target).await
        })
        .await
    }

    async fn delete(&self, key: &str) -> Result<()> {
        let inner = self.target();
        let k = key.to_owned();
        self.run(
            Operation::Delete,
            key,
            async move { inner.delete(&k).await },
        )
        .await
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        let inner = self.target();
        let prefix = query.prefix.clone();
        let listed = self
            .run(
                Operation::List,
                &prefix,
                async move { inner.list(query).await },
            )
            .await?;
        self.listed_keys.fetch_add(listed.len(), Ordering::Relaxed);
        self.count_bytes(listed.iter().map(|listed| listed.key.len()).sum());
        Ok(listed)
    }
}
