//! The stream engine: appends by group commit, reads, live followers.
//!
//! A process has one [`Engine`], which holds caches and queues, but nothing durable. Several engines may serve the same
//! streams, and coordinate only through conditional writes. A crash loses only appends that were not acknowledged.
//!
//! The engine knows conditions and positions, but no protocol. [`Engine::stream`] yields the handle of a stream, through
//! which everything else is done.
//!
//! A module imports only those in lower rows. `tests/tidy` reads this table, and checks that.
//!
//! | Module | Content |
//! |---|---|
//! | `events` | what events add to a stream: conditions, ids, saved states and erasures |
//! | `stream` | the handle of a stream, its readers and followers, and the handles in memory |
//! | `append` | group commit: queue, writer, admission of batches, the next manifest |
//! | `inbox` | one commit for many processes: when to submit, to wait, and to commit for the others |
//! | `query` | the event index: its segments, and searches |
//! | `read` | the records of a version: locate, fetch, decode |
//! | `versions` | the one place that loads and commits a stream |
//! | `shared` | what the streams of a basin or bucket share |
//! | `journal` | one PUT for many streams |
//! | `places` | the two stores in which a manifest can be |
//! | `objects` | uploads and hedged reads of chunks and index pages |
//! | `context` | the store, clock, options and tasks that every part needs |
//! | `cache` | immutable objects in memory |
//! | `usage` | use of each basin and bucket |
//! | `arrival_clock` | the times by which a feed orders changes |
//! | `freshness` | which request may answer which call |
//! | `options` | settings |
//! | `deadline` | steps that end with a deadline |
//! | `error` | errors |

pub mod append;
mod arrival_clock;
mod cache;
mod context;
mod deadline;
mod error;
mod events;
mod freshness;
mod inbox;
mod journal;
mod objects;
mod options;
mod places;
mod query;
mod read;
mod shared;
mod stream;
mod usage;
mod versions;

use std::sync::Arc;

use futures::stream::BoxStream;
use tokio::sync::broadcast;
use tokio_util::task::TaskTracker;

pub(crate) use append::FirstBatch;
pub(crate) use append::Session;
pub use error::{Error, Result};
pub(crate) use events::erase::{Eraser, Task};
pub(crate) use events::index::StreamIndex;
pub(crate) use events::rewrite::{EarlierMarks, Rewrite};
pub(crate) use events::selection::Selection;
pub(crate) use events::states::States;
pub(crate) use events::stream_events::{EventAppend, EventOutcome, MatchPage, StreamEvents};
pub(crate) use journal::JournalChanges;
pub use journal::JournalSummary;
pub(crate) use objects::hedge::hedged;
pub use options::{JournalOptions, Options};
pub(crate) use query::{Effort, Limit, SegmentFault};
pub(crate) use read::held::{HeldRange, HeldRecord};
pub use read::records::Batch;
pub(crate) use read::retry::ReadRetries;
pub(crate) use read::waiting::wait_with_records;
pub use stream::Stream;
pub(crate) use stream::follow::Follow;
pub(crate) use stream::owner_hints::HintRequest;
pub(crate) use stream::reader::Reader;
pub(crate) use stream::registry::InUse;
pub(crate) use stream::settle::Settled;
pub(crate) use usage::meter::Meter;
pub(crate) use versions::Attempt;
pub use versions::{ManifestVersion, Updated};

use crate::engine::arrival_clock::ArrivalClock;
use crate::engine::cache::ObjectCache;
use crate::engine::context::Context;
use crate::engine::journal::Journals;
use crate::engine::objects::hedge::HedgedStore;
use crate::engine::places::Places;
use crate::engine::shared::Shared;
use crate::engine::stream::registry::Registry;
use crate::engine::stream::settle::Settler;
use crate::engine::stream::workers::Workers;
use crate::engine::usage::counted_store::CountedStore;
use crate::engine::usage::meter::ContainerMeter;
use crate::engine::versions::Versions;
use crate::runtime::reserve::{Loan, Reserve};
use crate::storage::cas::commit::PutLatency;
use crate::storage::format::identity::{INTERNAL, Identity};
use crate::storage::format::manifest::Manifest;
use crate::storage::{self, key};
use crate::store::{self, ReadOnlyStore, Store};
use crate::types::access::Mode;
use crate::types::id::{Incarnation, StreamHash};
use crate::types::overload;
use crate::types::owner_hint::OwnerHint;
use crate::types::time::Clock;

/// Capacity of the channels that announce commits. A receiver that lags further misses some.
const FEED_CHANGES_MAX: usize = 1_024;

/// What the store has under the hash of a stream.
#[derive(Debug)]
pub(crate) enum FoundByHash {
    /// A stream whose name is known. It need not exist.
    Stream(Arc<Stream>),
    /// A tombstone, which has no name.
    Tombstone,
    /// No manifest.
    Nothing,
}

/// The engine of one process over one store. Clones share everything.
#[derive(Clone, Debug)]
pub struct Engine {
    /// The store without a meter.
    store: Arc<dyn Store>,
    /// Resources for requests that belong to no basin or bucket.
    shared: Arc<Shared>,
    /// Resources of the basins and buckets in use.
    containers: Arc<InUse<Incarnation, Shared>>,
    streams: Arc<Registry>,
}

impl Engine {
    /// An engine over this store.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, clock: Clock, options: Options) -> Self {
        Self::with_mode(store, clock, options, Mode::Write)
    }

    /// Like [`Engine::new`]. With [`Mode::Read`], no write reaches the store, and no usage is counted.
    pub(crate) fn with_mode(
        store: Arc<dyn Store>,
        clock: Clock,
        options: Options,
        mode: Mode,
    ) -> Self {
        let (store, meter): (Arc<dyn Store>, _) = match mode {
            Mode::Read => (Arc::new(ReadOnlyStore(store)), Meter::off(clock.clone())),
            Mode::Write => (store, Meter::new(clock.clone())),
        };
        let objects = Arc::new(ObjectCache::new(options.cache_bytes_max));
        let meter = ContainerMeter {
            meter,
            container: INTERNAL,
        };
        let counted = Arc::new(CountedStore {
            inner: store.clone(),
            meter: meter.clone(),
        });
        let latency = Arc::new(PutLatency::new(PutLatency::STANDARD));
        let places = Places::new(counted, latency.clone(), &options);
        let tasks = TaskTracker::new();
        let journals = Arc::new(Journals::new(
            places.clone(),
            clock.clone(),
            objects.clone(),
            tasks.clone(),
            &options,
        ));
        let workers = Workers::new(tasks.clone());
        let streams = Arc::new(Registry::new(options.streams_bytes_max, workers));
        let shared = Arc::new(Shared {
            arrivals: Arc::new(ArrivalClock::new(clock.clone())),
            context: Context {
                store: places.store(),
                is_read_only: mode == Mode::Read,
                latency,
                objects,
                clock,
                options,
                reserve: Reserve::default(),
                large_step: Arc::default(),
                tasks,
            },
            places,
            meter,
            journals,
            stale_share: Arc::default(),
            feed_changes: broadcast::Sender::new(FEED_CHANGES_MAX),
            followed_appends: broadcast::Sender::new(FEED_CHANGES_MAX),
        });
        Self {
            store,
            shared,
            containers: Arc::default(),
            streams,
        }
    }

    /// The object store, for requests that belong to no basin or bucket.
    #[must_use]
    pub(crate) fn store(&self) -> &Arc<dyn Store> {
        &self.shared.store
    }

    /// The object store, for requests that belong to this basin or bucket.
    #[must_use]
    pub(crate) fn store_of(&self, container: Incarnation) -> Arc<dyn Store> {
        self.shared_of(container).store.clone()
    }

    /// Like [`Engine::store_of`], but hedges the reads of clients. Use it for listings and small objects.
    pub(crate) fn hedged_store_of(&self, container: Incarnation) -> Arc<dyn Store> {
        Arc::new(HedgedStore {
            inner: self.store_of(container),
            latency: self.shared.latency.clone(),
        })
    }

    /// Counts what this process does.
    #[must_use]
    pub(crate) fn meter(&self) -> &Meter {
        &self.shared.meter.meter
    }

    fn shared_of(&self, container: Incarnation) -> Arc<Shared> {
        if container == INTERNAL {
            return self.shared.clone();
        }
        self.containers.get(container, || {
            let meter = ContainerMeter {
                container,
                ..self.shared.meter.clone()
            };
            let counted = CountedStore {
                inner: self.store.clone(),
                meter: meter.clone(),
            };
            let places = self.shared.places.through(Arc::new(counted));
            let context = Context {
                store: places.store(),
                ..self.shared.context.clone()
            };
            Shared {
                context,
                places,
                meter,
                ..(*self.shared).clone()
            }
        })
    }

    /// The clock that shows store time.
    #[must_use]
    pub(crate) fn clock(&self) -> &Clock {
        &self.shared.clock
    }

    /// The arrival time of a change to a stream.
    pub(crate) async fn arrival_ms(
        &self,
        stream: &StreamHash,
    ) -> std::result::Result<u64, storage::Error> {
        self.shared.arrival_ms(stream, self.shared.deadline()).await
    }

    /// The cutoff for a collection of a feed that must include a change of `seen_ms`.
    pub(crate) async fn cutoff_ms(&self, seen_ms: u64) -> u64 {
        self.shared.arrivals.cutoff_ms(seen_ms).await
    }

    /// Duration of conditional PUTs.
    #[must_use]
    pub(crate) fn latency(&self) -> &PutLatency {
        &self.shared.latency
    }

    /// Settings.
    #[must_use]
    pub(crate) fn options(&self) -> &Options {
        &self.shared.options
    }

    /// Whether this engine refuses all writes.
    pub(crate) fn is_read_only(&self) -> bool {
        self.shared.is_read_only
    }

    /// Waits for the memory of a batch that the process reads for itself. Its holder must not wait for more.
    pub(crate) async fn hold_batch(&self, bytes: u64) -> Result<Loan> {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let longest = self.shared.options.write_timeout;
        let loan = self.shared.hold_load(bytes, longest).await;
        loan.map_err(|_out_of_memory| Error::Overloaded(overload::NO_MEMORY_FOR_READ))
    }

    /// Whether this process gets enough appends for a journal.
    #[must_use]
    pub(crate) fn is_busy(&self) -> bool {
        self.shared.journals.is_busy()
    }

    /// Ends the journal of this process, so that others can use its streams without a release.
    pub(crate) async fn close_journal(&self) {
        self.shared.journals.close().await;
    }

    /// Completes when this process has opened another journal.
    pub(crate) async fn journal_opened(&self) {
        self.shared.journals.opened().await;
    }

    /// URLs of the other servers that are writing a journal.
    pub async fn find_servers(&self) -> store::Result<Vec<String>> {
        journal::find_servers(&self.shared.journals, &*self.store).await
    }

    /// The requests for hints that the followers of this process need now.
    pub(crate) fn hint_requests(&self) -> Vec<HintRequest> {
        HintRequest::for_all(&self.streams.workers.pollers)
    }

    /// Yields hints about those of these streams that this process owns. Sends no request.
    pub(crate) fn watch_owned(&self, hashes: &[StreamHash]) -> BoxStream<'static, OwnerHint> {
        stream::owner_hints::watch_owned(hashes.iter().filter_map(|hash| self.recent_stream(hash)))
    }

    /// The journals that this process knows.
    pub(crate) fn journals(&self) -> &Journals {
        &self.shared.journals
    }

    /// The journals of all processes: a few requests for each.
    pub async fn list_journals(&self) -> Result<Vec<JournalSummary>> {
        journal::list_journals(&self.shared.journals, &*self.store).await
    }

    /// Ends a journal that is not in use, commits what it has to the manifests of its streams, and removes it later.
    pub(crate) async fn settle_journal(&self, id: Incarnation) -> Result<Settled> {
        let settler = Settler {
            shared: &self.shared,
            store: &*self.store,
            stream: &|identity| self.stream(identity),
        };
        settler.settle_journal(id).await
    }

    /// Completes when no upload, poller or writer runs in the background.
    pub async fn wait_until_idle(&self) {
        self.shared.tasks.close();
        self.shared.tasks.wait().await;
    }

    /// The handle of a stream, which need not exist. Sends no request.
    #[must_use]
    pub fn stream(&self, identity: &Identity) -> Arc<Stream> {
        self.streams
            .get(identity, || self.shared_of(identity.container))
    }

    /// The handle of the stream with this hash, if this process has used it recently. Sends no request.
    pub(crate) fn recent_stream(&self, hash: &StreamHash) -> Option<Arc<Stream>> {
        self.streams.find(hash)
    }

    /// Finds the stream with this hash in memory, or else in the store.
    pub(crate) async fn find_stream(&self, hash: &StreamHash) -> Result<FoundByHash> {
        if let Some(stream) = self.recent_stream(hash) {
            return Ok(FoundByHash::Stream(stream));
        }
        let key = key::manifest(hash);
        let Some(object) = self.store().get(&key).await? else {
            return Ok(FoundByHash::Nothing);
        };
        let manifest =
            Manifest::decode_any(&object.bytes).map_err(|why| storage::Error::damaged(key, why))?;
        Ok(manifest
            .identity
            .map_or(FoundByHash::Tombstone, |identity| {
                FoundByHash::Stream(self.stream(&identity))
            }))
    }

    /// Receives the incarnation of the basin or bucket whenever this process commits a change for a feed.
    pub(crate) fn feed_changes(&self) -> broadcast::Receiver<Incarnation> {
        self.shared.feed_changes.subscribe()
    }

    /// Receives the basin and the stream whenever this process appends to a stream that a subscription follows.
    pub(crate) fn followed_appends(&self) -> broadcast::Receiver<(Incarnation, StreamHash)> {
        self.shared.followed_appends.subscribe()
    }

    /// The current version of a stream, which does not stay in memory.
    pub async fn load_stream(&self, identity: &Identity) -> Result<Option<Arc<ManifestVersion>>> {
        Versions::new(
            self.shared_of(identity.container),
            identity.clone(),
            Box::new(|| ()),
        )
        .refresh()
        .await
    }
}
