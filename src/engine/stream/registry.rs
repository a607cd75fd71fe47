//! The handles of the streams that are in memory.
//!
//! A handle has the cached manifest and the append queue of its stream. Two handles for one stream would race for every
//! commit, so the [`Registry`] keeps a weak reference to each handle in use. A bounded cache also keeps recent ones
//! alive. An eviction loses nothing durable: the next request loads the manifest again.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quick_cache::Weighter;

use crate::engine::cache::{BoundedCache, bounded_cache};
use crate::engine::shared::Shared;
use crate::engine::stream::Stream;
use crate::engine::stream::workers::Workers;
use crate::storage::format::identity::Identity;
use crate::types::id::StreamHash;

/// Memory of a handle without the records and refs of its manifest.
const HANDLE_BYTES: u64 = 4 * 1024;
/// Smallest size of an [`InUse`] map at which dead weak references are removed.
const UNUSED_CHECKED_MIN: usize = 1_024;

/// Part of the memory for streams that were used repeatedly.
const PROTECTED_SHARE: f64 = 0.97;

/// Finds the one handle of each stream, and keeps recently used ones within a limit of memory.
#[derive(Debug)]
pub(crate) struct Registry {
    pub(crate) workers: Arc<Workers>,
    recent: Arc<BoundedCache<StreamHash, CachedStream, ByBytes>>,
    /// All handles in use, also those that do not fit into `recent`, so that a process never has two writers for one stream.
    all: InUse<StreamHash, Stream>,
}

#[derive(Clone, Debug)]
struct CachedStream {
    stream: Arc<Stream>,
    bytes: u64,
}

impl CachedStream {
    fn weigh(stream: Arc<Stream>) -> Self {
        Self {
            bytes: HANDLE_BYTES + stream.versions.memory_bytes(),
            stream,
        }
    }
}

#[derive(Clone, Debug)]
struct ByBytes;

impl Weighter<StreamHash, CachedStream> for ByBytes {
    fn weight(&self, _hash: &StreamHash, recent: &CachedStream) -> u64 {
        recent.bytes
    }
}

impl Registry {
    pub(crate) fn new(bytes_max: u64, workers: Arc<Workers>) -> Self {
        Self {
            workers,
            recent: Arc::new(bounded_cache(
                bytes_max,
                HANDLE_BYTES,
                PROTECTED_SHARE,
                ByBytes,
            )),
            all: InUse::default(),
        }
    }

    /// The handle of a stream, if it was used recently.
    pub(crate) fn find(&self, hash: &StreamHash) -> Option<Arc<Stream>> {
        self.recent.get(hash).map(|found| found.stream)
    }

    /// The handle of a stream. A new one gets the resources from `shared`.
    pub(crate) fn get(
        &self,
        identity: &Identity,
        shared: impl FnOnce() -> Arc<Shared>,
    ) -> Arc<Stream> {
        let hash = identity.hash();
        if let Some(found) = self.recent.get(&hash) {
            return found.stream;
        }
        let recent = Arc::downgrade(&self.recent);
        let on_resize = move || {
            if let Some(recent) = recent.upgrade()
                && let Some(found) = recent.peek(&hash)
            {
                // If the stream was evicted meanwhile, its size is measured at its next use.
                let _ = recent.replace(hash, CachedStream::weigh(found.stream), true);
            }
        };
        let stream = self.all.get(hash, || {
            Stream::new(
                shared(),
                self.workers.clone(),
                identity.clone(),
                Box::new(on_resize),
            )
        });
        self.recent
            .insert(hash, CachedStream::weigh(stream.clone()));
        stream
    }
}

/// One value for each key, for as long as somebody holds it.
#[derive(Debug)]
pub(crate) struct InUse<K, V>(Mutex<WeakValues<K, V>>);

#[derive(Debug)]
struct WeakValues<K, V> {
    values: HashMap<K, Weak<V>>,
    /// Size of the map after the last removal of dead references. The next removal waits until it has doubled.
    kept: usize,
}

impl<K, V> Default for InUse<K, V> {
    fn default() -> Self {
        Self(Mutex::new(WeakValues {
            values: HashMap::new(),
            kept: 0,
        }))
    }
}

impl<K: Eq + Hash, V> InUse<K, V> {
    pub(crate) fn get(&self, key: K, create: impl FnOnce() -> V) -> Arc<V> {
        let WeakValues { values, kept } = &mut *self.0.lock();
        if let Some(value) = values.get(&key).and_then(Weak::upgrade) {
            return value;
        }
        if values.len() >= UNUSED_CHECKED_MIN.max(*kept * 2) {
            values.retain(|_, weak| weak.strong_count() > 0);
            *kept = values.len();
        }
        let value = Arc::new(create());
        values.insert(key, Arc::downgrade(&value));
        value
    }
}
