//! The stream engine: appends by group commit, reads, live followers.
//!
//! A process has one [`Engine`], which holds caches and queues, but nothing durable. Several engines may serve the same
//! streams, and coordinate only through conditional writes. A crash loses only appends that were not acknowledged.
//!
//! The engine knows conditions and positions, but no protocol. [`Engine::stream`] yields the handle of a stream, through
//! which everything else is done.
//!
//! | Module | Content |
//! |---|---|
//! | `events/` | what events add to a stream: conditions, ids, saved states and erasures |
//! | `stream/` | the handle of a stream, its readers and followers, and the handles in memory |
//! | `append/` | group commit: queue, writer, admission of batches, the next manifest |
//! | `contention/` | one commit for many processes: the inbox, and when to use it |
//! | `query/` | the event index: its segments, and searches |
//! | `read/` | the records of a version: locate, fetch, decode |
//! | `versions/` | the one place that loads and commits a stream |
//! | `journal/` | one PUT for many streams |
//! | `places` | the two stores in which a manifest can be |
//! | `objects/` | chunks and index pages: uploads and cache |
//! | `usage/` | use of each basin and bucket |
//! | `freshness` | which request may answer which call |
//!
//! Each module uses only those below it in this table.

pub mod append;
mod contention;
mod deadline;
mod error;
mod events;
mod freshness;
mod journal;
mod objects;
mod options;
mod places;
mod query;
mod read;
mod stream;
mod usage;
mod versions;

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use futures::stream::BoxStream;
use tokio::sync::broadcast;
use tokio_util::task::TaskTracker;

pub(crate) use append::FirstBatch;
pub use append::{Session, Submitted};
pub use error::{Error, Result};
pub(crate) use events::erase::{Eraser, Task};
pub(crate) use events::index::StreamIndex;
pub(crate) use events::rewrite::{EarlierMarks, Rewrite};
pub(crate) use events::selection::Selection;
pub(crate) use events::states::States;
pub(crate) use events::stream_events::{EventAppend, EventOutcome, MatchPage, StreamEvents};
pub(crate) use journal::JournalChanges;
pub use journal::{JournalOptions, JournalSummary};
pub(crate) use objects::hedge::hedged;
pub use options::Options;
pub(crate) use query::{Effort, Limit, SegmentFault};
pub(crate) use read::held::{HeldRange, HeldRecord};
pub use read::records::Batch;
pub(crate) use read::retry::ReadRetries;
pub(crate) use read::waiting::wait_with_records;
pub use stream::Stream;
pub(crate) use stream::follow::Follow;
pub(crate) use stream::owner_hints::HintRequest;
pub use stream::reader::Reader;
pub(crate) use stream::registry::InUse;
pub use stream::settle::Settled;
pub use usage::meter::Meter;
pub use versions::{Attempt, ManifestVersion, Updated};

use crate::engine::append::Scheduler;
use crate::engine::journal::Journals;
use crate::engine::objects::cache::ObjectCache;
use crate::engine::objects::hedge::HedgedStore;
use crate::engine::places::Places;
use crate::engine::query::Indexer;
use crate::engine::stream::pollers::Pollers;
use crate::engine::stream::registry::Registry;
use crate::engine::usage::counted_store::CountedStore;
use crate::engine::usage::meter::ContainerMeter;
use crate::engine::versions::{ArrivalClock, Versions};
use crate::runtime::memory::OutOfMemory;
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
use crate::types::time::{Clock, Deadline};

/// Capacity of the channels that announce commits. A receiver that lags further misses some.
const FEED_CHANGES_MAX: usize = 1_024;

/// Resources that the streams of a basin or bucket share. `store`, `places` and `meter` count usage for that container.
/// The other fields are shared by the whole process.
#[derive(Clone, Debug)]
pub(crate) struct Shared {
    store: Arc<dyn Store>,
    places: Places,
    meter: ContainerMeter,
    clock: Clock,
    arrivals: Arc<ArrivalClock>,
    options: Options,
    /// Whether `store` refuses all writes, so that reads must not begin any.
    is_read_only: bool,
    latency: Arc<PutLatency>,
    /// How often a known manifest was outdated: see `contention`.
    stale_share: Arc<AtomicU32>,
    objects: Arc<ObjectCache>,
    /// Memory for loads while the budget is used up.
    reserve: Reserve,
    journals: Arc<Journals>,
    scheduler: Arc<Scheduler>,
    indexer: Arc<Indexer>,
    pollers: Arc<Pollers>,
    /// The container of each commit that adds a change to a feed.
    feed_changes: broadcast::Sender<Incarnation>,
    /// The container and stream of each append that a subscription waits for.
    followed_appends: broadcast::Sender<(Incarnation, StreamHash)>,
    /// Uploads, pollers, and writers that outlived their callers.
    tasks: TaskTracker,
}

impl Shared {
    /// Deadline of a write that begins now.
    fn deadline(&self) -> Deadline {
        Deadline::after(self.options.write_timeout)
    }

    /// Reserves memory for a load, from the budget or else from the reserve. The holder must not wait for more memory,
    /// or loads could deadlock.
    async fn hold_load(
        &self,
        bytes: usize,
        longest: Duration,
    ) -> std::result::Result<Loan, OutOfMemory> {
        let share = self.options.memory.share();
        self.reserve.take_within(&share, bytes, longest).await
    }

    /// The arrival time of a change to a stream.
    async fn arrival_ms(
        &self,
        stream: &StreamHash,
        deadline: Deadline,
    ) -> std::result::Result<u64, storage::Error> {
        self.arrivals
            .measure(&*self.store, deadline)
            .await
            .map_err(storage::Error::Store)?;
        Ok(self.arrivals.take(Some(stream)))
    }

    /// Measures the store's time again if the clock has jumped. Call it after loading a stream: expiry is decided by
    /// the clock, and responses of an express store do not correct it.
    async fn measure_after_jump(
        &self,
        longest: Duration,
    ) -> std::result::Result<(), storage::Error> {
        if self.options.has_express_store && self.clock.has_jumped() {
            let measured = Box::pin(
                self.arrivals
                    .measure(&*self.store, Deadline::after(longest)),
            )
            .await;
            measured.map_err(storage::Error::Store)?;
        }
        Ok(())
    }
}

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
        let streams = Arc::new(Registry::new(options.streams_bytes_max));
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
        let shared = Arc::new(Shared {
            store: places.store(),
            places,
            meter,
            arrivals: Arc::new(ArrivalClock::new(clock.clone())),
            clock,
            options,
            is_read_only: mode == Mode::Read,
            latency,
            stale_share: Arc::default(),
            objects,
            reserve: Reserve::default(),
            journals,
            indexer: Arc::default(),
            pollers: Arc::default(),
            scheduler: Arc::new(Scheduler::new(tasks.clone())),
            feed_changes: broadcast::Sender::new(FEED_CHANGES_MAX),
            followed_appends: broadcast::Sender::new(FEED_CHANGES_MAX),
            tasks,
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
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.shared.store
    }

    /// The object store, for requests that belong to this basin or bucket.
    #[must_use]
    pub fn store_of(&self, container: Incarnation) -> Arc<dyn Store> {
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
    pub fn meter(&self) -> &Meter {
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
            Shared {
                store: places.store(),
                places,
                meter,
                ..(*self.shared).clone()
            }
        })
    }

    /// The clock that shows store time.
    #[must_use]
    pub fn clock(&self) -> &Clock {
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
    pub fn latency(&self) -> &PutLatency {
        &self.shared.latency
    }

    /// Settings.
    #[must_use]
    pub fn options(&self) -> &Options {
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
    pub fn is_busy(&self) -> bool {
        self.shared.journals.is_busy()
    }

    /// Ends the journal of this process, so that others can use its streams without a release.
    pub async fn close_journal(&self) {
        self.shared.journals.close().await;
    }

    /// Completes when this process has opened another journal.
    pub async fn journal_opened(&self) {
        self.shared.journals.opened().await;
    }

    /// URLs of the other servers that are writing a journal.
    pub async fn find_servers(&self) -> store::Result<Vec<String>> {
        journal::find_servers(&self.shared.journals, &*self.store).await
    }

    /// The requests for hints that the followers of this process need now.
    pub(crate) fn hint_requests(&self) -> Vec<HintRequest> {
        HintRequest::for_all(&self.shared.pollers)
    }

    /// Yields hints about those of these streams that this process owns. Sends no request.
    pub(crate) fn watch_owned(&self, hashes: &[StreamHash]) -> BoxStream<'static, OwnerHint> {
        stream::owner_hints::watch_owned(hashes.iter().filter_map(|hash| self.recent_stream(hash)))
    }

    /// The journals of all processes: a few requests for each.
    pub async fn list_journals(&self) -> Result<Vec<JournalSummary>> {
        journal::list_journals(&self.shared.journals, &*self.store).await
    }

    /// Ends a journal that is not in use, commits what it has to the manifests of its streams, and removes it later.
    pub async fn settle_journal(&self, id: Incarnation) -> Result<Settled> {
        stream::settle::settle_journal(self, id).await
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
