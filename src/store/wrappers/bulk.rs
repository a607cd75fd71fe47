//! Wrapper whose requests yield to all others while the store throttles.
//!
//! Such a request may wait for minutes. So its caller must have no deadline, and hold no lock that a client needs.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;

use crate::runtime::priority::Priority::Bulk;
use crate::store::{ETag, Fetched, ListQuery, Listed, Object, Result, Store, delegate};

/// Store whose requests have the priority [`Bulk`], except for conditional writes, which are not retried.
#[derive(Debug)]
pub(crate) struct BulkStore(pub(crate) Arc<dyn Store>);

#[async_trait]
impl Store for BulkStore {
    delegate!(create, replace => self.0);

    async fn get(&self, key: &str) -> Result<Option<Object>> {
        Bulk.scope(self.0.get(key)).await
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        Bulk.scope(self.0.get_if_changed(key, etag)).await
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        Bulk.scope(self.0.get_range(key, range)).await
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        Bulk.scope(self.0.put(key, bytes)).await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        Bulk.scope(self.0.copy(from, to)).await
    }

    async fn delete(&self, key: &str) -> Result<()> {
        Bulk.scope(self.0.delete(key)).await
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        Bulk.scope(self.0.list(query)).await
    }
}
