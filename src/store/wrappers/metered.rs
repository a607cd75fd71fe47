//! Wrapper that counts and times the requests to a store.
//!
//! The provider bills these requests, so the metrics include those that fail or are cancelled.

use std::ops::{Range, Sub};
use std::sync::Arc;
use std::time::Instant;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use tracing::Span;

use crate::runtime::telemetry::{self, frequent, traces};
use crate::store::{ETag, Error, Fetched, ListQuery, Listed, Object, Operation, Result, Store};
use crate::types::time::monotonic;

/// Outcome of a conditional GET that finds the known version. Nearly every read of a stream sends such a GET.
const UNCHANGED: &str = "unchanged";

/// Number of requests by operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// GET of whole objects, with or without a condition.
    pub get: u64,
    /// GET of parts of objects.
    pub get_range: u64,
    /// PUT without a condition.
    pub put: u64,
    /// PUT of objects that must not exist.
    pub create: u64,
    /// PUT of objects that must be unchanged.
    pub replace: u64,
    /// COPY.
    pub copy: u64,
    /// DELETE.
    pub delete: u64,
    /// LIST, per page.
    pub list: u64,
}

impl Counts {
    /// Number of all requests.
    #[must_use]
    pub fn total(&self) -> u64 {
        self.get + self.get_range + self.list + self.writes()
    }

    /// Number of requests that change the store.
    #[must_use]
    pub fn writes(&self) -> u64 {
        self.put + self.create + self.replace + self.copy + self.delete
    }

    fn of(&mut self, operation: Operation) -> &mut u64 {
        match operation {
            Operation::Get => &mut self.get,
            Operation::GetRange => &mut self.get_range,
            Operation::Put => &mut self.put,
            Operation::Create => &mut self.create,
            Operation::Replace => &mut self.replace,
            Operation::Copy => &mut self.copy,
            Operation::Delete => &mut self.delete,
            Operation::List => &mut self.list,
        }
    }
}

impl Sub for Counts {
    type Output = Self;

    /// Requests since `earlier`.
    fn sub(self, earlier: Self) -> Self {
        Self {
            get: self.get.saturating_sub(earlier.get),
            get_range: self.get_range.saturating_sub(earlier.get_range),
            put: self.put.saturating_sub(earlier.put),
            create: self.create.saturating_sub(earlier.create),
            replace: self.replace.saturating_sub(earlier.replace),
            copy: self.copy.saturating_sub(earlier.copy),
            delete: self.delete.saturating_sub(earlier.delete),
            list: self.list.saturating_sub(earlier.list),
        }
    }
}

/// Store that counts the requests to another store, for metrics and tests.
///
/// Retries inside a backend are not counted. Clones share their counts.
#[derive(Clone, Debug)]
pub struct Metered {
    inner: Arc<dyn Store>,
    counts: Arc<Mutex<Counts>>,
}

impl Metered {
    /// Wraps a store.
    #[must_use]
    pub fn new(inner: Arc<dyn Store>) -> Self {
        Self {
            inner,
            counts: Arc::default(),
        }
    }

    /// Requests started so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        *self.counts.lock()
    }

    fn start(&self, operation: Operation) -> Request {
        *self.counts.lock().of(operation) += 1;
        let span = traces::store_request(operation.as_str());
        Request {
            operation,
            started_at: monotonic(),
            outcome: "indefinite",
            span,
        }
    }
}

/// Running request. Its metrics are recorded on drop, so that cancelled requests are included.
struct Request {
    operation: Operation,
    started_at: Instant,
    outcome: &'static str,
    span: Span,
}

impl Request {
    fn finish<T>(
        mut self,
        result: Result<T>,
        outcome: impl FnOnce(&T) -> &'static str,
    ) -> Result<T> {
        self.outcome = match &result {
            Ok(value) => outcome(value),
            Err(Error::Conflict { .. }) => "conflict",
            Err(Error::Refused { .. }) => "refused",
            Err(Error::Indefinite { .. }) => "indefinite",
        };
        result
    }
}

impl Drop for Request {
    fn drop(&mut self) {
        self.span.record("outcome", self.outcome);
        let elapsed = self.started_at.elapsed();
        if self.outcome == UNCHANGED {
            frequent::UNCHANGED_GETS.with(|counter| counter.increment(1));
            frequent::GET_DURATIONS.with(|histogram| histogram.record(elapsed));
            return;
        }
        let operation = self.operation.as_str();
        metrics::counter!(telemetry::STORE_REQUESTS, "operation" => operation, "outcome" => self.outcome)
            .increment(1);
        metrics::histogram!(telemetry::STORE_REQUEST_DURATION, "operation" => operation)
            .record(elapsed);
    }
}

fn ok<T>(_: &T) -> &'static str {
    "ok"
}

fn ok_or_absent<T>(found: &Option<T>) -> &'static str {
    if found.is_some() { "ok" } else { "absent" }
}

#[async_trait]
impl Store for Metered {
    async fn get(&self, key: &str) -> Result<Option<Object>> {
        let request = self.start(Operation::Get);
        request.finish(self.inner.get(key).await, ok_or_absent)
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        let request = self.start(Operation::Get);
        request.finish(
            self.inner.get_if_changed(key, etag).await,
            |fetched| match fetched {
                Fetched::Unchanged => UNCHANGED,
                Fetched::Changed(_) => "ok",
                Fetched::Absent => "absent",
            },
        )
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        let request = self.start(Operation::GetRange);
        request.finish(self.inner.get_range(key, range).await, ok_or_absent)
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        let request = self.start(Operation::Put);
        request.finish(self.inner.put(key, bytes).await, ok)
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        let request = self.start(Operation::Create);
        request.finish(self.inner.create(key, bytes).await, ok)
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        let request = self.start(Operation::Replace);
        request.finish(self.inner.replace(key, bytes, etag).await, ok)
    }

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        let request = self.start(Operation::Copy);
        request.finish(self.inner.copy(from, to).await, |found| {
            if *found { "ok" } else { "absent" }
        })
    }

    async fn delete(&self, key: &str) -> Result<()> {
        let request = self.start(Operation::Delete);
        request.finish(self.inner.delete(key).await, ok)
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        let request = self.start(Operation::List);
        request.finish(self.inner.list(query).await, ok)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::store::memory;

    #[tokio::test]
    async fn successful_and_failed_requests_are_counted_by_operation() {
        let store = Metered::new(memory());
        let etag = store.create("a", Bytes::from_static(b"1")).await.unwrap();
        let before = store.counts();
        assert!(store.create("a", Bytes::from_static(b"2")).await.is_err());
        assert!(store.get("b").await.unwrap().is_none());
        assert_matches!(
            store.get_if_changed("a", &etag).await.unwrap(),
            Fetched::Unchanged
        );
        let since = store.clone().counts() - before;
        assert_eq!(
            since,
            Counts {
                create: 1,
                get: 2,
                ..Counts::default()
            }
        );
        assert_eq!(since.total(), 3);
    }
}
