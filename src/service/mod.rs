//! The service: operations on basins, buckets, streams and records, for every API.
//!
//! `s2` holds basins, streams and records; `durable` holds buckets and Durable Streams; `lifecycle` is the protocol by which
//! both create and end streams; `access_tokens` issues and revokes tokens; `usage` is what the metrics are made of; `details`
//! describes streams of both kinds; `protection` refuses removals; `feed` orders the changes of all streams of a basin or bucket.

mod access_tokens;
mod details;
pub mod durable;
mod error;
pub(crate) mod feed;
mod lifecycle;
mod protection;
mod readiness;
pub mod s2;
pub mod subscriptions;
mod transfer;
pub mod usage;

use std::{sync::Arc, time::Duration};

use quick_cache::sync::Cache;
use tokio_util::task::TaskTracker;

pub(crate) use error::stream_error;
pub use error::{Error, Result, Source};
pub(crate) use feed::{Feed, FeedReading};
pub(crate) use feed::{Notice, Scanned, Selection, View};
pub(crate) use lifecycle::end::EntryState;
pub(crate) use lifecycle::restore::Restoration;
pub(crate) use transfer::EmptyStream;

use crate::engine::{self, Engine, Stream};
use crate::runtime::memory::{Budget, Share};
use crate::service::readiness::Readiness;
use crate::service::usage::{Prices, UsageWriter};
use crate::storage::basin_catalog::BasinCatalog;
use crate::storage::format::{basin::BasinRecord, bucket::BucketRecord, catalog_marker::CatalogMarker};
use crate::store::Store;
use crate::types::access::Operation;
use crate::types::name::{BasinName, BucketName, ContainerName, StreamName};
use crate::types::time::{Clock, Deadline};
use crate::types::{config::StorageClass, id::Incarnation};

/// Basins whose incarnations are cached, and as many buckets.
const CONTAINERS_CACHED_MAX: usize = 4_096;

/// Feeds whose positions stay in memory.
const FEEDS_CACHED_MAX: usize = 256;
/// Longest time for finding out who writes a stream.
const WRITERS_TIMEOUT: Duration = Duration::from_millis(400);

/// Settings of the service.
#[derive(Clone, Debug)]
pub struct Options {
    /// Storage class of streams whose configuration names none.
    pub default_storage_class: StorageClass,
    /// Whether streams of class `express` are accepted.
    pub accepts_express: bool,
    /// Time between two writes of the usage of this process.
    pub usage_interval: Duration,
    /// Prices of the store.
    pub prices: Prices,
    /// Settings of the engine.
    pub engine: engine::Options,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            default_storage_class: StorageClass::default(),
            accepts_express: true,
            usage_interval: Duration::from_secs(60),
            prices: Prices::S3_STANDARD,
            engine: engine::Options::default(),
        }
    }
}

/// Who writes a stream, as far as this process knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Writers {
    /// URL of the server that has the stream in its journal, if it is another server.
    pub owner: Option<String>,
    /// Whether other servers write the stream, too: one has changed it in the last minute, or this server is busy, so that
    /// others probably get the same requests.
    pub are_several: bool,
}

/// Handle of the service. Clones share everything.
#[derive(Clone, Debug)]
pub struct Service {
    engine: Engine,
    default_storage_class: StorageClass,
    accepts_express: bool,
    /// Incarnations of open basins: see `Container::cache`.
    basins: Arc<Cache<BasinName, Incarnation>>,
    basin_catalog: Arc<BasinCatalog>,
    /// Incarnations of open buckets.
    buckets: Arc<Cache<BucketName, Incarnation>>,
    /// Feeds that were used recently.
    feeds: Arc<Cache<Incarnation, Arc<Feed>>>,
    /// Memory for large steps of their collections. As one consumer, they take at most half of the budget.
    feed_memory: Share,
    /// What this handle shows of feeds.
    view: View,
    /// Catalog markers that are known to exist.
    catalog_markers: Arc<Cache<CatalogMarker, ()>>,
    /// Streams that reads have created.
    creations_by_reads: Arc<s2::CreationRate>,
    /// Access tokens that were used recently.
    tokens: Arc<access_tokens::TokenCache>,
    /// Health checks of the store.
    readiness: Arc<Readiness>,
    subscriptions: Arc<subscriptions::Shared>,
    usage: Arc<UsageWriter>,
    prices: Prices,
    /// Deletions of basins and collections of feeds, which continue after their answer.
    tasks: TaskTracker,
}

impl Service {
    /// A service over this store.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, clock: Clock, options: Options) -> Self {
        Self {
            usage: Arc::new(UsageWriter::new(options.usage_interval, clock.now_ms())),
            prices: options.prices,
            creations_by_reads: Arc::new(s2::CreationRate::new(&clock)),
            feed_memory: options.engine.memory.share(),
            engine: Engine::new(store, clock, options.engine),
            default_storage_class: options.default_storage_class,
            accepts_express: options.accepts_express,
            basins: Arc::new(Cache::new(CONTAINERS_CACHED_MAX)),
            basin_catalog: Arc::default(),
            buckets: Arc::new(Cache::new(CONTAINERS_CACHED_MAX)),
            catalog_markers: Arc::new(Cache::new(CONTAINERS_CACHED_MAX)),
            feeds: Arc::new(Cache::new(FEEDS_CACHED_MAX)),
            view: View::All,
            tokens: Arc::default(),
            readiness: Arc::default(),
            subscriptions: Arc::default(),
            tasks: TaskTracker::new(),
        }
    }

    /// Completes when no deletion of a basin runs in the background.
    pub async fn finish(&self) {
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Completes when nothing runs in the background: no deletion, upload, poller or writer.
    pub async fn wait_until_idle(&self) {
        self.finish().await;
        self.engine.wait_until_idle().await;
    }

    /// Ends the journal of this process, so that other processes can use its streams at once.
    pub async fn close_journal(&self) {
        self.engine.close_journal().await;
    }

    /// Waits until this process opens another journal. Yields the URLs of the other servers that are writing one.
    pub async fn other_servers(&self) -> Result<Vec<String>> {
        self.engine.journal_opened().await;
        Ok(self.engine.find_servers().await?)
    }

    /// Finds out who writes a stream. Loads it only for an append, which needs it anyway.
    pub async fn writers(
        &self,
        operation: Operation,
        container: &ContainerName,
        name: &StreamName,
    ) -> Writers {
        let is_busy = self.engine.is_busy();
        let find = |stream: Arc<Stream>| async move {
            // A busy server knows the others, and does not need the owner.
            if operation == Operation::Append && !is_busy {
                stream.refresh_owner().await?;
            }
            Ok(Writers { owner: stream.owner_address(), are_several: is_busy || !stream.is_alone() })
        };
        let find = async {
            match container {
                ContainerName::Basin(basin) => {
                    self.call_stream::<BasinRecord, _, _>(basin, name, find).await.ok()?.done()
                }
                ContainerName::Bucket(bucket) => {
                    self.call_stream::<BucketRecord, _, _>(bucket, name, find).await.ok()?.done()
                }
            }
        };
        let found = tokio::time::timeout(WRITERS_TIMEOUT, find).await.ok().flatten();
        found.unwrap_or(Writers { owner: None, are_several: is_busy })
    }

    /// Memory budget for what clients make the process hold.
    #[must_use]
    pub fn memory(&self) -> &Budget {
        &self.engine.options().memory
    }

    /// Storage class of streams whose configuration names none.
    #[must_use]
    pub fn default_storage_class(&self) -> StorageClass {
        self.default_storage_class
    }

    /// Whether appends to streams of class `express` are faster than others.
    #[must_use]
    pub fn has_express_store(&self) -> bool {
        self.engine.options().has_express_store
    }

    /// Rejects a storage class that this server does not accept.
    fn check_class(&self, class: Option<StorageClass>) -> Result<()> {
        if class == Some(StorageClass::Express) && !self.accepts_express {
            let message = "storage_class `express` is not available here, because there is no express store: use `standard`";
            return Err(Error::Invalid(message.to_owned()));
        }
        Ok(())
    }

    pub(crate) fn engine(&self) -> &Engine {
        &self.engine
    }

    fn store(&self) -> &dyn Store {
        &**self.engine.store()
    }

    fn now_ms(&self) -> u64 {
        self.engine.clock().now_ms()
    }

    fn deadline(&self) -> Deadline {
        Deadline::after(self.engine.options().write_timeout)
    }
}
