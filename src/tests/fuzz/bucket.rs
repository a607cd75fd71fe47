//! A store in memory that follows the clock of a case, remembers what was read, and ends loops of requests.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::store::{ETag, Error, Fetched, ListQuery, Listed, Object, Operation, Result, Store};
use crate::types::time::Clock;

/// Requests after which a case counts as an endless loop.
const REQUESTS_MAX: u64 = 20_000;

/// Simulated time passes only while tasks wait. Without this delay, long work would never reach its deadline.
const COMMIT_TIME: Duration = Duration::from_millis(50);

/// The content of a store, by key.
pub(super) type Objects = BTreeMap<String, Bytes>;

#[derive(Debug)]
pub(super) struct Bucket {
    pub(super) clock: Clock,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    objects: BTreeMap<String, Object>,
    read: BTreeSet<String>,
    requests: u64,
}

impl Bucket {
    pub(super) fn new(objects: Objects, clock: &Clock) -> Arc<Self> {
        let bucket = Self {
            clock: clock.clone(),
            state: Mutex::default(),
        };
        for (key, bytes) in objects {
            bucket.write(&key, bytes);
        }
        Arc::new(bucket)
    }

    pub(super) fn objects(&self) -> Objects {
        let state = self.state.lock();
        let objects = state.objects.iter();
        objects
            .map(|(key, object)| (key.clone(), object.bytes.clone()))
            .collect()
    }

    pub(super) fn was_read(&self, key: &str) -> bool {
        self.state.lock().read.contains(key)
    }

    fn request(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        state.requests += 1;
        assert!(state.requests <= REQUESTS_MAX, "the requests do not end");
        state
    }

    fn write(&self, key: &str, bytes: Bytes) -> ETag {
        let mut state = self.request();
        let etag = ETag::new(state.requests.to_string());
        let object = Object {
            bytes,
            etag: etag.clone(),
            last_modified_ms: self.clock.now_ms(),
            response_date_ms: None,
        };
        state.objects.insert(key.to_owned(), object);
        etag
    }

    fn write_over(&self, key: &str, bytes: Bytes, base: Option<&ETag>) -> Result<ETag> {
        if self.request().objects.get(key).map(|object| &object.etag) != base {
            let operation = base.map_or(Operation::Create, |_| Operation::Replace);
            return Err(Error::conflict(operation, key));
        }
        Ok(self.write(key, bytes))
    }
}

#[async_trait]
impl Store for Bucket {
    async fn get(&self, key: &str) -> Result<Option<Object>> {
        let mut state = self.request();
        state.read.insert(key.to_owned());
        Ok(state.objects.get(key).cloned())
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        Ok(match self.get(key).await? {
            None => Fetched::Absent,
            Some(object) if object.etag == *etag => Fetched::Unchanged,
            Some(object) => Fetched::Changed(object),
        })
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        Ok(self.get(key).await?.map(|Object { bytes, .. }| {
            let clip = |at: u64| usize::try_from(at).unwrap().min(bytes.len());
            bytes.slice(clip(range.start)..clip(range.end))
        }))
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        Ok(self.write(key, bytes))
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.write_over(key, bytes, None)
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        tokio::time::sleep(COMMIT_TIME).await;
        self.write_over(key, bytes, Some(etag))
    }

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        let found = self.get(from).await?;
        Ok(found.map(|object| self.write(to, object.bytes)).is_some())
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.request().objects.remove(key);
        Ok(())
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        let state = self.request();
        let listed = (state.objects.range(query.prefix.clone()..))
            .take_while(|(key, _)| key.starts_with(&query.prefix))
            .filter(|(key, _)| Some(*key) > query.start_after.as_ref())
            .map(|(key, object)| Listed {
                key: key.clone(),
                size: object.bytes.len() as u64,
                last_modified_ms: object.last_modified_ms,
            });
        Ok(listed.take(query.limit).collect())
    }
}
