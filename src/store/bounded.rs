//! Wrapper that limits the number of concurrent requests to a store.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Semaphore;

use crate::store::{ETag, Fetched, ListQuery, Listed, Object, Result, Store};

/// Store that sends a limited number of requests at a time. Further requests wait in order of arrival.
///
/// Each request to S3 needs a connection, and so a file descriptor. One read can fetch dozens of chunks at once.
#[derive(Debug)]
pub(crate) struct Bounded {
    inner: Arc<dyn Store>,
    requests: Semaphore,
}

impl Bounded {
    pub(crate) fn new(inner: Arc<dyn Store>, requests_max: usize) -> Self {
        Self {
            inner,
            requests: Semaphore::new(requests_max),
        }
    }

    async fn send<T>(&self, request: impl Future<Output = T>) -> T {
        // The semaphore is never closed, so this always holds a permit.
        let _permit = self.requests.acquire().await;
        request.await
    }
}

#[async_trait]
impl Store for Bounded {
    async fn get(&self, key: &str) -> Result<Option<Object>> {
        self.send(self.inner.get(key)).await
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        self.send(self.inner.get_if_changed(key, etag)).await
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        self.send(self.inner.get_range(key, range)).await
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.send(self.inner.put(key, bytes)).await
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.send(self.inner.create(key, bytes)).await
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        self.send(self.inner.replace(key, bytes, etag)).await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        self.send(self.inner.copy(from, to)).await
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.send(self.inner.delete(key)).await
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        self.send(self.inner.list(query)).await
    }
}
