//! The service: operations on basins, buckets, streams and records, for every API.
//!
//! The engine knows single streams. The service adds what surrounds them: names, configurations, feeds, subscriptions
//! and tokens. It knows nothing of HTTP, and all its state is a cache, so any process can serve any request.
//!
//! [`Service`] only holds the parts together. A caller takes a part and calls it, as in `service.records().append(…)`.
//! The parts return [`ServiceError`] or [`DurableError`]. A part uses only the modules in lower rows:
//!
//! | module | content |
//! |---|---|
//! | `walk` | visits all streams of a store, for backups and other commands |
//! | `subscriptions`, `details`, `owners`, `restore`, `transfer` | deliveries; descriptions of streams; which server writes a stream; backups; export and import |
//! | `events` | appends on a condition, reads by query, saved states, erasures |
//! | `s2`, `durable`, `usage` | basins, streams and records; buckets and Durable Streams; figures for metrics |
//! | `feed` | orders the changes of all streams of a basin or bucket |
//! | `lifecycle`, `access_tokens`, `readiness`, `read_back` | creates and ends streams of both kinds; tokens; health checks; the test for a copy of the store |
//! | `context` | the engine and the settings |
//! | `error` | errors |

mod access_tokens;
mod context;
mod details;
pub mod durable;
mod error;
pub mod events;
pub(crate) mod feed;
mod lifecycle;
mod owners;
mod read_back;
mod readiness;
mod restore;
pub mod s2;
pub mod subscriptions;
mod transfer;
pub mod usage;
pub(crate) mod walk;

use std::{sync::Arc, time::Duration};

use tokio_util::task::TaskTracker;

pub(crate) use crate::engine::HintRequest;
pub(crate) use crate::storage::header_fields::feed_role::is_parked;
pub use error::durable::{Error as DurableError, Result as DurableResult};
pub(crate) use error::stream_error;
pub use error::{Cause, Denial, Error as ServiceError, Result as ServiceResult, Source};
pub use events::erasure::Erasures;
pub(crate) use feed::{Notice, Selection, View, WaitKind};
pub(crate) use lifecycle::{EntryState, live_version};
pub use owners::Owners;
pub(crate) use owners::Writers;
pub(crate) use read_back::ReadBack;
pub(crate) use restore::{Restoration, RestoredContent};
pub(crate) use transfer::{EmptyStream, RecordSearch, append_messages, read_version};

use crate::engine::{self, Engine};
use crate::runtime::memory::Budget;
use crate::service::access_tokens::AccessTokens;
use crate::service::context::Context;
use crate::service::details::Details;
use crate::service::durable::DurableStreams;
use crate::service::events::Events;
use crate::service::feed::Feeds;
use crate::service::lifecycle::Lifecycle;
use crate::service::lifecycle::container::Containers;
use crate::service::readiness::Readiness;
use crate::service::restore::Restore;
use crate::service::s2::{BasinDeletion, Basins, CreationRate, StreamRecords, Streams};
use crate::service::subscriptions::{DeliveryOptions, Subscriptions};
use crate::service::transfer::Transfer;
use crate::service::usage::{Prices, Usage};
use crate::storage::format::identity::INTERNAL;
use crate::store::{Store, StoreUrl};
use crate::types::access::Mode;
use crate::types::config::StorageClass;
use crate::types::feed::FeedFilter;
use crate::types::time::Clock;

/// Settings of the service.
#[derive(Clone, Debug)]
pub struct Options {
    /// With [`Mode::Read`], every change fails with [`Denial::ReadOnlyServer`].
    pub mode: Mode,
    /// URL of the main store, for the checks whether it is a copy or keeps old versions. The store of a test has none.
    pub store_url: Option<StoreUrl>,
    /// URL of the express store, if there is one.
    pub express_url: Option<StoreUrl>,
    /// How the process takes part in the deliveries of subscriptions.
    pub deliveries: DeliveryOptions,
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
            mode: Mode::Write,
            store_url: None,
            express_url: None,
            deliveries: DeliveryOptions::default(),
            default_storage_class: StorageClass::default(),
            accepts_express: true,
            usage_interval: Duration::from_secs(60),
            prices: Prices::S3_STANDARD,
            engine: engine::Options::default(),
        }
    }
}

/// A handle on all parts of the service. Clones share their caches and background tasks.
#[derive(Clone, Debug)]
pub struct Service {
    parts: Arc<Parts>,
}

/// The parts of the service. Those that can read feeds have the rights of one caller: see [`View`].
#[derive(Debug)]
struct Parts {
    context: Arc<Context>,
    containers: Arc<Containers>,
    lifecycle: Arc<Lifecycle>,
    tokens: Arc<AccessTokens>,
    readiness: Arc<Readiness>,
    usage: Arc<Usage>,
    basins: Arc<Basins>,
    feeds: Feeds,
    streams: Streams,
    records: StreamRecords,
    events: Events,
    durable: DurableStreams,
    subscriptions: Subscriptions,
}

impl Service {
    /// A service over this store. A process uses `CheckedStores::service`, which adds the URLs for the safety checks.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, clock: Clock, options: Options) -> Self {
        let Options {
            mode,
            store_url,
            express_url,
            deliveries,
            default_storage_class,
            accepts_express,
            usage_interval,
            prices,
            engine,
        } = options;
        let creations_by_reads = Arc::new(CreationRate::new(&clock));
        let engine = Engine::with_mode(store, clock, engine, mode);
        let tasks = TaskTracker::new();
        let context = Arc::new(Context {
            store: engine.hedged_store_of(INTERNAL),
            engine,
            store_url,
            express_url,
            default_storage_class,
            accepts_express,
            tasks,
        });
        let containers = Arc::new(Containers::new(context.clone()));
        let lifecycle = Arc::new(Lifecycle::new(context.clone(), containers.clone()));
        let feeds = Feeds::new(lifecycle.clone());
        let streams = Streams::new(&lifecycle, feeds.clone());
        let durable = DurableStreams::new(&lifecycle, feeds.clone());
        let parts = Parts {
            tokens: Arc::new(AccessTokens::new(context.clone())),
            readiness: Arc::new(Readiness::new(context.clone())),
            usage: Arc::new(Usage::new(
                context.clone(),
                containers.clone(),
                usage_interval,
                prices,
            )),
            basins: Arc::new(Basins::new(context.clone(), containers.clone())),
            events: Events(streams.clone()),
            records: StreamRecords::new(streams.clone(), creations_by_reads),
            subscriptions: Subscriptions::new(
                &lifecycle,
                feeds.clone(),
                durable.clone(),
                deliveries,
            ),
            context,
            containers,
            lifecycle,
            feeds,
            streams,
            durable,
        };
        Self {
            parts: Arc::new(parts),
        }
    }

    /// A handle for a caller with other rights to read feeds. It shares all state with this one.
    pub(crate) fn with_view(&self, view: View) -> Self {
        let own = &*self.parts;
        let feeds = own.feeds.with_view(view);
        let streams = Streams::new(&own.lifecycle, feeds.clone());
        let durable = DurableStreams::new(&own.lifecycle, feeds.clone());
        let parts = Parts {
            context: own.context.clone(),
            containers: own.containers.clone(),
            lifecycle: own.lifecycle.clone(),
            tokens: own.tokens.clone(),
            readiness: own.readiness.clone(),
            usage: own.usage.clone(),
            basins: own.basins.clone(),
            events: Events(streams.clone()),
            records: own.records.with_streams(streams.clone()),
            subscriptions: own
                .subscriptions
                .with_readers(feeds.clone(), durable.clone()),
            feeds,
            streams,
            durable,
        };
        Self {
            parts: Arc::new(parts),
        }
    }

    /// A handle whose reads of a feed yield only the events that match. Other streams are read as usual.
    ///
    /// Positions stay those of the feed. A batch of an S2 read can contain a record that is no event, with the single header
    /// `leat-type`: `progress` has the sequence number of the last event that did not match, and `expired` that of the last
    /// one that is gone. A reader of a Durable Stream can yield no messages although it is not at the tail.
    #[must_use]
    pub fn with_feed_filter(&self, filter: FeedFilter) -> Self {
        self.with_view(View::Filtered(Selection::new(filter, "")))
    }

    /// Completes when no deletion of a basin runs in the background.
    pub async fn finish(&self) {
        self.parts.context.tasks.close();
        self.parts.context.tasks.wait().await;
    }

    /// Completes when nothing runs in the background: no deletion, upload, poller or writer.
    pub async fn wait_until_idle(&self) {
        self.finish().await;
        self.parts.context.engine.wait_until_idle().await;
    }

    /// Ends the journal of this process, so that other processes can use its streams at once.
    pub async fn close_journal(&self) {
        self.parts.context.engine.close_journal().await;
    }

    /// Memory budget for what clients make the process hold.
    #[must_use]
    pub fn memory(&self) -> &Budget {
        &self.parts.context.engine.options().memory
    }

    /// Storage class of streams whose configuration names none.
    #[must_use]
    pub(crate) fn default_storage_class(&self) -> StorageClass {
        self.parts.context.default_storage_class
    }

    /// Whether appends to streams of class `express` are faster than others.
    #[must_use]
    pub(crate) fn has_express_store(&self) -> bool {
        self.parts.context.engine.options().has_express_store
    }

    pub(crate) fn store_url(&self) -> Option<&StoreUrl> {
        self.parts.context.store_url.as_ref()
    }

    /// Whether this service refuses all changes.
    pub(crate) fn is_read_only(&self) -> bool {
        self.parts.context.engine.is_read_only()
    }

    /// The events of S2 streams: appends with conditions, and reads by query.
    #[must_use]
    pub fn events(&self) -> &Events {
        &self.parts.events
    }

    /// Erases records and their copies.
    #[must_use]
    pub fn erasures(&self) -> Erasures<'_> {
        Erasures {
            context: &self.parts.context,
            feeds: &self.parts.feeds,
            streams: &self.parts.streams,
        }
    }

    /// Appends and reads the records of S2 streams.
    pub fn records(&self) -> &StreamRecords {
        &self.parts.records
    }

    pub(crate) fn engine(&self) -> &Engine {
        &self.parts.context.engine
    }

    pub(crate) fn containers(&self) -> &Containers {
        &self.parts.containers
    }

    pub(crate) fn lifecycle(&self) -> &Lifecycle {
        &self.parts.lifecycle
    }

    /// Checks whether the store can be used.
    pub fn readiness(&self) -> &Arc<Readiness> {
        &self.parts.readiness
    }

    pub(crate) fn read_back(&self) -> ReadBack {
        ReadBack(self.parts.context.clone())
    }

    /// Creates, lists and configures basins.
    pub fn basins(&self) -> &Basins {
        &self.parts.basins
    }

    /// The feeds of basins and buckets.
    pub fn feeds(&self) -> &Feeds {
        &self.parts.feeds
    }

    /// Creates, lists, configures and deletes S2 streams.
    pub fn streams(&self) -> &Streams {
        &self.parts.streams
    }

    /// Buckets and Durable Streams.
    pub fn durable(&self) -> &DurableStreams {
        &self.parts.durable
    }

    /// Issues, finds and revokes access tokens.
    pub fn tokens(&self) -> &AccessTokens {
        &self.parts.tokens
    }

    /// Manages and delivers subscriptions.
    pub fn subscriptions(&self) -> &Subscriptions {
        &self.parts.subscriptions
    }

    /// The part that counts, stores and reports the usage of the store.
    pub fn metering(&self) -> &Usage {
        &self.parts.usage
    }

    /// Deletes basins.
    pub fn basin_deletion(&self) -> BasinDeletion {
        BasinDeletion::new(&self.parts.lifecycle, self.parts.feeds.clone())
    }

    /// Finds the servers that write streams.
    pub fn owners(&self) -> Owners<'_> {
        Owners {
            engine: self.engine(),
            containers: self.containers(),
        }
    }

    /// Describes streams.
    pub fn details(&self) -> Details<'_> {
        Details {
            context: &self.parts.context,
            feeds: &self.parts.feeds,
            streams: &self.parts.streams,
            durable: &self.parts.durable,
        }
    }

    pub(crate) fn restore(&self) -> Restore<'_> {
        Restore {
            context: &self.parts.context,
            containers: &self.parts.containers,
            lifecycle: &self.parts.lifecycle,
            feeds: &self.parts.feeds,
        }
    }

    pub(crate) fn transfer(&self) -> Transfer<'_> {
        Transfer {
            context: &self.parts.context,
            streams: &self.parts.streams,
            feeds: &self.parts.feeds,
        }
    }
}
