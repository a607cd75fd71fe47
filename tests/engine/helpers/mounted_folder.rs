//! A folder that can be unmounted. Then it looks empty, and refuses writes.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use leat::storage::{format::store_record::StoreRecord, identified::Identified, key};
use leat::store::{
    ETag, Error, Fetched, ListQuery, Listed, Object, Operation, Result, Store, WithExpress,
};
use leat::types::id::Incarnation;

const ID: Incarnation = Incarnation::from_bytes([1; Incarnation::BYTES]);

/// Whether a folder is mounted. Clones share that.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mount {
    is_away: Arc<AtomicBool>,
}

impl Mount {
    pub(crate) fn is_mounted(&self) -> bool {
        !self.is_away.load(Ordering::Relaxed)
    }

    pub(crate) fn set(&self, is_mounted: bool) {
        self.is_away.store(!is_mounted, Ordering::Relaxed);
    }

    /// The folder with the objects of this store, and a record of its own.
    pub(crate) fn of(&self, inner: Arc<dyn Store>) -> Arc<dyn Store> {
        Arc::new(Folder {
            mount: self.clone(),
            inner,
        })
    }
}

/// A store as the commands open it, if its express store is in a folder.
pub(crate) fn with_express(store: Arc<dyn Store>, mount: &Mount) -> Arc<dyn Store> {
    let express = Arc::new(Identified::new(mount.of(store.clone()), ID.to_string()));
    Arc::new(WithExpress::new(store, express, key::EXPRESS))
}

#[derive(Debug)]
struct Folder {
    mount: Mount,
    inner: Arc<dyn Store>,
}

impl Folder {
    fn to_write(&self, key: &str) -> Result<&dyn Store> {
        let refused = || Error::Refused {
            operation: Operation::Put,
            key: key.to_owned(),
            source: "read-only".into(),
        };
        self.mount
            .is_mounted()
            .then_some(&*self.inner)
            .ok_or_else(refused)
    }
}

#[async_trait]
impl Store for Folder {
    async fn get(&self, key: &str) -> Result<Option<Object>> {
        if !self.mount.is_mounted() {
            return Ok(None);
        }
        if key != key::STORE {
            return self.inner.get(key).await;
        }
        let bytes = StoreRecord::new(ID, 0, None).encode();
        let etag = ETag::new("record".to_owned());
        Ok(Some(Object {
            bytes,
            etag,
            last_modified_ms: 0,
            response_date_ms: None,
        }))
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        if self.mount.is_mounted() {
            self.inner.get_if_changed(key, etag).await
        } else {
            Ok(Fetched::Absent)
        }
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        if self.mount.is_mounted() {
            self.inner.get_range(key, range).await
        } else {
            Ok(None)
        }
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.to_write(key)?.put(key, bytes).await
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.to_write(key)?.create(key, bytes).await
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        self.to_write(key)?.replace(key, bytes, etag).await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        self.to_write(to)?.copy(from, to).await
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.to_write(key)?.delete(key).await
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        if self.mount.is_mounted() {
            self.inner.list(query).await
        } else {
            Ok(Vec::new())
        }
    }
}
