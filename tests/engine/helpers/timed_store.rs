//! A store in memory with the clock of the test.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use leat::storage::key::{self, DataClass};
use leat::store::memory;
use leat::store::{ETag, Fetched, ListQuery, Listed, Object, Result, Store};
use leat::types::time::Clock;

/// Objects are packed in blocks of this size.
const BLOCK_BYTES: usize = 4_096;

/// A store in memory whose objects have the times of a clock. Its lifecycle rules delete chunks like those of a bucket.
///
/// Blocks of equal bytes take hardly any memory, so that a test can write a hundred gigabytes.
#[derive(Debug)]
pub(crate) struct Timed {
    inner: Arc<dyn Store>,
    clock: Clock,
    written: Mutex<HashMap<String, Written>>,
    /// Clock of a process, which the responses set.
    observer: Option<Clock>,
}

/// What is known of an object.
#[derive(Clone, Copy, Debug, Default)]
struct Written {
    at_ms: u64,
    bytes: u64,
}

impl Timed {
    pub(crate) fn by(clock: &Clock) -> Arc<dyn Store> {
        Arc::new(Self {
            inner: memory(),
            clock: clock.clone(),
            written: Mutex::default(),
            observer: None,
        })
    }

    /// The same, with responses that set the clock of a process.
    pub(crate) fn observed_by(clock: &Clock, observer: &Clock) -> Arc<dyn Store> {
        let observer = Some(observer.clone());
        Arc::new(Self {
            inner: memory(),
            clock: clock.clone(),
            written: Mutex::default(),
            observer,
        })
    }

    fn respond(&self) {
        if let Some(observer) = &self.observer {
            observer.observe_store_ms(self.clock.local_ms());
        }
    }

    fn note(&self, key: &str, bytes: u64) {
        let written = Written {
            at_ms: self.clock.local_ms(),
            bytes,
        };
        self.written
            .lock()
            .expect("no panic")
            .insert(key.to_owned(), written);
    }

    /// Whether a lifecycle rule has deleted this object.
    fn has_expired(&self, key: &str) -> bool {
        let class = DataClass::ALL
            .into_iter()
            .find(|class| key.starts_with(&key::class(*class)));
        let age_ms = self
            .clock
            .local_ms()
            .saturating_sub(self.written(key).at_ms);
        class
            .and_then(DataClass::days)
            .is_some_and(|days| age_ms > days * 86_400_000)
    }

    fn written(&self, key: &str) -> Written {
        self.written
            .lock()
            .expect("no panic")
            .get(key)
            .copied()
            .unwrap_or_default()
    }
}

#[async_trait]
impl Store for Timed {
    async fn get(&self, key: &str) -> Result<Option<Object>> {
        let found = self
            .inner
            .get(key)
            .await?
            .filter(|_| !self.has_expired(key));
        self.respond();
        let last_modified_ms = self.written(key).at_ms;
        Ok(found.map(|object| Object {
            last_modified_ms,
            bytes: unpack(&object.bytes),
            ..object
        }))
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        let found = self.inner.get_if_changed(key, etag).await;
        self.respond();
        Ok(match found? {
            Fetched::Changed(object) => Fetched::Changed(Object {
                bytes: unpack(&object.bytes),
                ..object
            }),
            other => other,
        })
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        let found = self
            .inner
            .get(key)
            .await?
            .filter(|_| !self.has_expired(key));
        Ok(found.map(|object| {
            let bytes = unpack(&object.bytes);
            let end = bytes.len().min(range.end as usize);
            bytes.slice(end.min(range.start as usize)..end)
        }))
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.note(key, bytes.len() as u64);
        self.inner.put(key, pack(&bytes)).await
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        let size = bytes.len() as u64;
        self.inner
            .create(key, pack(&bytes))
            .await
            .inspect(|_| self.note(key, size))
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        let size = bytes.len() as u64;
        self.inner
            .replace(key, pack(&bytes), etag)
            .await
            .inspect(|_| self.note(key, size))
    }

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        if self.has_expired(from) {
            return Ok(false);
        }
        self.note(to, self.written(from).bytes);
        self.inner.copy(from, to).await
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.inner.delete(key).await
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        let mut listed = self.inner.list(query).await?;
        listed.retain(|listed| !self.has_expired(&listed.key));
        let noted = |Listed { key, .. }| {
            let Written { at_ms, bytes } = self.written(&key);
            Listed {
                key,
                size: bytes,
                last_modified_ms: at_ms,
            }
        };
        Ok(listed.into_iter().map(noted).collect())
    }
}

/// Writes each block of equal bytes as 1 and this byte, and every other one after a 0.
fn pack(bytes: &[u8]) -> Bytes {
    let mut packed = Vec::new();
    for block in bytes.chunks(BLOCK_BYTES) {
        if block.len() == BLOCK_BYTES && block.iter().all(|byte| *byte == block[0]) {
            packed.extend([1, block[0]]);
        } else {
            packed.push(0);
            packed.extend_from_slice(block);
        }
    }
    packed.into()
}

fn unpack(mut packed: &[u8]) -> Bytes {
    let mut bytes = Vec::new();
    while let Some((is_equal, rest)) = packed.split_first() {
        let taken = if *is_equal == 1 {
            bytes.resize(bytes.len() + BLOCK_BYTES, rest[0]);
            1
        } else {
            let block = &rest[..rest.len().min(BLOCK_BYTES)];
            bytes.extend_from_slice(block);
            block.len()
        };
        packed = &rest[taken..];
    }
    bytes.into()
}
