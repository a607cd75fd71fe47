//! Wrapper that limits the number of concurrent requests to a store.
//!
//! Without a limit, a burst of reads could use up the file descriptors of the process. The wait for a permit has no
//! timeout of its own, so a saturated store looks like a slow one to the caller.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::store::{ETag, Fetched, ListQuery, Listed, Object, Result, Store};

/// Store that sends a limited number of requests at a time. Further requests wait in order of arrival.
///
/// Each request to S3 needs a connection, and so a file descriptor. One read can fetch dozens of chunks at once, so
/// writes have a limit of their own. Otherwise a commit would wait behind those reads, and take that time for an outage.
#[derive(Debug)]
pub(crate) struct BoundedStore {
    inner: Arc<dyn Store>,
    /// Permits for the requests that store an object.
    writes: Arc<Semaphore>,
    others: Arc<Semaphore>,
}

impl BoundedStore {
    /// Wraps a store, and reserves a quarter of `requests_max` for writes.
    pub(crate) fn new(inner: Arc<dyn Store>, requests_max: usize) -> Self {
        let writes_max = requests_max / 4;
        Self {
            inner,
            writes: Arc::new(Semaphore::new(writes_max)),
            others: Arc::new(Semaphore::new(requests_max - writes_max)),
        }
    }

    /// Wraps another store, whose requests count against the same limits.
    pub(crate) fn share_with(&self, inner: Arc<dyn Store>) -> Self {
        Self {
            inner,
            writes: self.writes.clone(),
            others: self.others.clone(),
        }
    }
}

async fn send<T>(permits: &Semaphore, request: impl Future<Output = T>) -> T {
    // The semaphore is never closed, so this always holds a permit.
    let _permit = permits.acquire().await;
    request.await
}

#[async_trait]
impl Store for BoundedStore {
    async fn get(&self, key: &str) -> Result<Option<Object>> {
        send(&self.others, self.inner.get(key)).await
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        send(&self.others, self.inner.get_if_changed(key, etag)).await
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        send(&self.others, self.inner.get_range(key, range)).await
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        send(&self.writes, self.inner.put(key, bytes)).await
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        send(&self.writes, self.inner.create(key, bytes)).await
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        send(&self.writes, self.inner.replace(key, bytes, etag)).await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        send(&self.others, self.inner.copy(from, to)).await
    }

    async fn delete(&self, key: &str) -> Result<()> {
        send(&self.others, self.inner.delete(key)).await
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        send(&self.others, self.inner.list(query)).await
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::store::memory;

    #[tokio::test]
    async fn a_write_does_not_wait_behind_reads() {
        let store = BoundedStore::new(memory(), 4);
        let _running_reads = store.others.acquire_many(3).await.unwrap();
        assert!(store.get("key").now_or_never().is_none());
        store.create("key", Bytes::new()).await.unwrap();
    }
}
