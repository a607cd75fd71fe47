//! Feeds: all changes of a basin or bucket in one stream.
//!
//! A writer cannot commit to its stream and to the feed atomically, and a crash between two commits would lose an
//! event. So writers never append to the feed. It is derived from the streams, by any number of processes at once.
//! Their appends are conditional on the end of the feed, so each change gets exactly one position.
//!
//! The engine writes a marker before it changes a stream. A process that reads the feed first *collects*: it lists the
//! markers, reads their streams, and appends the changes to the feed. `docs/design/feeds.md` has the rules.
//!
//! A *step* is one such append. The *ledger* says how far each stream is collected, and a *checkpoint* is its stored
//! copy. The *record* of a basin or bucket is its stored document.
//!
//! Four words have another meaning here than in `docs/design/glossary.md`:
//!
//! - The *link* is the field of that record which names the feed.
//! - A *view* is the part of a feed that a caller may read.
//! - A *repeat* is a record that the feed shows a second time, after a restore or repair.
//! - The *owner* of a stream is its basin or bucket.
//!
//! | file | content |
//! |---|---|
//! | `collector` | runs the collections of one feed, shared by all requests of a process |
//! | `collection` | one collection: markers, streams, appends |
//! | `evidence`, `journals` | the markers and entries that lead a collection to streams |
//! | `step`, `changes`, `merge` | the streams of one append, the events of each, and their order |
//! | `obstacles` | streams that cannot be read, and what the operator can do |
//! | `rechecks` | finds out when an obstacle has ended, also without a reader |
//! | `ledger` | what is collected already: checkpoint and later events |
//! | `cleanup` | saves positions and removes markers |
//! | `reading`, `tail` | what a reader must do before it reports the end, and after a wait |
//! | `uncollected` | what a read-only server does in place of a collection |
//! | `view`, `filter` | which events a caller gets |
//! | `enable`, `own_stream` | enabling and removing; creates the stream with the events |
//! | `catalog_pages`, `members` | all streams join or leave; one stream does |
//! | `markers` | lists and writes markers |
//! | `rebuild` | a new feed in the place of a lost one |
//! | `refill`, `continuation` | its saved events, and where each stream continues them |
//! | `repeats` | the records that a feed shows a second time |
//! | `owner` | finds the feeds of a stream whose basin or bucket has lost its record |
//! | `sweep` | the work of the sweeper |

mod catalog_pages;
mod changes;
mod cleanup;
mod collection;
mod collector;
mod continuation;
mod enable;
mod evidence;
mod filter;
mod journals;
mod ledger;
mod markers;
mod members;
mod merge;
mod obstacles;
mod own_stream;
mod owner;
mod reading;
mod rebuild;
mod rechecks;
mod refill;
mod repeats;
mod step;
mod sweep;
mod tail;
mod uncollected;
mod view;

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use quick_cache::sync::Cache;

pub(crate) use continuation::UncollectedChanges;
pub(crate) use filter::{FilteredBatch, Notice, Selection};
pub(crate) use owner::Owner;
pub(crate) use reading::FeedReading;
pub(crate) use rebuild::Predecessor;
pub(crate) use rechecks::recheck_obstacles;
pub(crate) use refill::FormerFeed;
pub(crate) use tail::WaitKind;
pub(crate) use uncollected::watch_for_uncollected;
pub(crate) use view::View;

use crate::engine::{self, Attempt, Engine, FirstBatch, ManifestVersion, Stream, StreamIndex};
use crate::runtime::memory::Share;
use crate::service::context::Context;
use crate::service::error::{Error, Result, durable, stream_error};
use crate::service::feed::cleanup::Cleanup;
use crate::service::feed::collector::Collector;
use crate::service::feed::enable::FeedSetup;
use crate::service::feed::ledger::Ledger;
use crate::service::feed::markers::Markers;
use crate::service::feed::members::Members;
use crate::service::feed::obstacles::{Obstacles, Subject};
use crate::service::feed::rechecks::ObstructedFeeds;
use crate::service::feed::sweep::FeedSweep;
use crate::service::lifecycle::container::{ContainerRecord, Containers};
use crate::service::lifecycle::create::{NewStream, PendingStream};
use crate::service::lifecycle::{Lifecycle, current_version};
use crate::storage::cas::document::load;
use crate::storage::cas::header::State;
use crate::storage::format::feed::position::end;
use crate::storage::format::{
    basin::BasinRecord, bucket::BucketRecord, identity::Identity, manifest::Manifest,
};
use crate::storage::header::DocumentHeader;
use crate::storage::header_fields::feed_role::{FeedLink, FeedRef, Membership, Repeats};
use crate::storage::key::StreamKind;
use crate::store::Store;
use crate::types::feed::{FeedConfig, FeedState};
use crate::types::id::Incarnation;
use crate::types::name::{ContainerName, StreamName};
use crate::types::record::ReadLimits;
use crate::types::time::Deadline;

/// Feeds whose positions stay in memory.
const FEEDS_CACHED_MAX: usize = 256;
/// Number of restored or repaired streams for which a feed caches which records it has shown before.
const REPEATS_CACHED_MAX: usize = 1_024;
/// Streams that are loaded or changed at the same time.
const STREAMS_AT_ONCE: usize = 64;
/// Damaged streams that the details of a feed name.
const PROBLEMS_MAX: usize = 10;

/// A feed that was active when this process opened it. It ends with its stream.
#[derive(Debug)]
pub(crate) struct Feed {
    engine: Engine,
    link: FeedLink,
    stream: Arc<Stream>,
    ledger: Ledger,
    collector: Collector,
    obstacles: Obstacles,
    /// For each restored or repaired stream, the records that the feed has shown before. The key is the incarnation
    /// under which the stream is shown now.
    repeats: Cache<Incarnation, Repeats>,
    /// Memory that all feeds of the process share.
    memory: Share,
}

impl Feed {
    pub(crate) fn id(&self) -> Incarnation {
        self.link.feed.id
    }

    pub(crate) fn container(&self) -> &ContainerName {
        &self.link.feed.container
    }

    /// The stream with the events.
    pub(crate) fn stream(&self) -> &Arc<Stream> {
        &self.stream
    }

    /// Whether the last collection has left a marker, so that a stream can change without writing another one.
    pub(crate) async fn has_markers(&self) -> bool {
        self.collector.has_markers().await
    }

    fn store(&self) -> Arc<dyn Store> {
        self.engine.store_of(self.stream.identity.container)
    }

    fn now_ms(&self) -> u64 {
        self.engine.clock().now_ms()
    }

    /// Scales a limit of the feed down for tests, so that little data reaches it. The factor is `(refs_max / 64)²`, so with
    /// the default manifest limits the result is `usual`.
    fn limit(&self, usual: usize) -> usize {
        let refs_max = self.engine.options().manifest_limits.refs_max;
        (usual * refs_max * refs_max / (64 * 64)).clamp(2, usual)
    }

    /// Another stream of the same basin or bucket.
    fn sibling(&self, name: &StreamName) -> Arc<Stream> {
        self.engine.stream(&Identity {
            name: name.clone(),
            ..self.stream.identity
        })
    }

    /// The state of a stream in this feed.
    fn member<'a>(&self, manifest: &'a Manifest) -> Option<&'a Membership> {
        manifest
            .header
            .membership()
            .filter(|member| member.feed.id == self.id())
    }

    /// The current version of the stream with the events.
    async fn refresh(&self) -> Result<Arc<ManifestVersion>> {
        current_version(&self.stream).await?;
        self.known()
    }

    pub(super) fn known(&self) -> Result<Arc<ManifestVersion>> {
        let known = self
            .stream
            .known()
            .filter(|known| has_events_of(&known.doc, &self.link.feed));
        known.ok_or_else(|| self.error(engine::Error::NoStream))
    }

    fn error(&self, error: engine::Error) -> Error {
        stream_error(&self.stream.identity.name, error)
    }
}

/// Whether a manifest is that of the stream with the events of a feed.
fn has_events_of(manifest: &Manifest, feed: &FeedRef) -> bool {
    manifest.is_feed()
        && manifest
            .header
            .feed_role()
            .is_some_and(|role| role.feed() == feed)
}

/// The error for work on a feed that takes longer than one request. A retry continues that work.
fn unfinished(container: &ContainerName, what: &str) -> Error {
    let message = format!(
        "the feed of {} `{}` is still {what}; try again",
        container.kind(),
        container.as_str()
    );
    Error::Unfinished(message)
}

fn being_restored(container: &ContainerName) -> Error {
    Error::Unfinished(format!(
        "the feed of {container} is being restored; if `leat restore` has stopped, run it again or remove the feed"
    ))
}

/// A feed, as the record of its basin or bucket names it.
#[derive(Clone, Debug)]
struct LinkedFeed {
    link: FeedLink,
    /// Identity of the stream with the events.
    identity: Identity,
}

impl LinkedFeed {
    fn of(container: &DocumentHeader) -> Option<Self> {
        let mut link = container.feed_link()?.clone();
        let kind = StreamKind::from(&link.feed.container);
        // A bucket can return from `Deleting` to `Live`. A basin cannot, so its feed ends.
        if kind == StreamKind::S2 && container.state == State::Deleting {
            link.state = FeedState::Removing;
        }
        let identity = Identity {
            kind,
            container: container.incarnation,
            name: link.config.name.clone(),
        };
        Some(Self { link, identity })
    }
}

/// The feeds of a store, as one caller may see them. Clones share the state of all feeds.
#[derive(Clone, Debug)]
pub struct Feeds {
    context: Arc<Context>,
    containers: Arc<Containers>,
    lifecycle: Arc<Lifecycle>,
    /// Feeds that were used recently.
    open: Arc<Cache<Incarnation, Arc<Feed>>>,
    /// The basins and buckets that markers have named. A delivery function never opens a feed without subscriptions,
    /// and would list its markers again for each of their notifications.
    containers_of_feeds: Arc<Cache<Incarnation, ContainerName>>,
    obstructed: Arc<ObstructedFeeds>,
    /// Memory for large collection steps. All feeds together count as one consumer of the memory budget, so that many busy
    /// feeds cannot crowd out the requests of clients.
    memory: Share,
    view: View,
}

impl Feeds {
    pub(crate) fn new(lifecycle: Arc<Lifecycle>) -> Self {
        let context = lifecycle.context.clone();
        let containers = lifecycle.containers.clone();
        let open = Arc::new(Cache::new(FEEDS_CACHED_MAX));
        let memory = context.engine.options().memory.share();
        Self {
            context,
            containers,
            lifecycle,
            open,
            containers_of_feeds: Arc::new(Cache::new(FEEDS_CACHED_MAX)),
            obstructed: Arc::default(),
            memory,
            view: View::All,
        }
    }

    /// A handle for a caller with other rights.
    pub(crate) fn with_view(&self, view: View) -> Self {
        Self {
            view,
            ..self.clone()
        }
    }

    pub(crate) fn view(&self) -> &View {
        &self.view
    }

    /// Replaces a lost or saved feed by a new one: see [`rebuild::rebuild_feed`].
    pub(crate) async fn rebuild(
        &self,
        container: &ContainerName,
        config: &FeedConfig,
        predecessor: Predecessor<'_>,
    ) -> durable::Result<FeedLink> {
        rebuild::rebuild_feed(self, container, config, predecessor).await
    }

    /// Gives the active feed of a basin an event index, unless it has one.
    pub(crate) async fn start_index(&self, container: &ContainerName) -> Result<()> {
        let (ContainerName::Basin(_), Some(feed)) = (container, self.open_feed(container).await?)
        else {
            return Ok(());
        };
        let started = async {
            feed.stream.refresh_live().await?;
            StreamIndex(&feed.stream).start().await
        };
        let started = started.boxed().await;
        started.map_err(|error| stream_error(&feed.stream.identity.name, error))
    }

    /// Enables, describes and removes feeds.
    pub fn setup(&self) -> FeedSetup<'_> {
        FeedSetup {
            context: &self.context,
            containers: &self.containers,
            feeds: self,
        }
    }

    fn members(&self) -> Members<'_> {
        Members {
            context: &self.context,
            lifecycle: &self.lifecycle,
            feeds: self,
        }
    }

    pub(crate) fn sweep(&self) -> FeedSweep<'_> {
        FeedSweep {
            context: &self.context,
            feeds: self,
        }
    }

    pub(crate) fn markers(&self) -> Markers<'_> {
        Markers {
            context: &self.context,
        }
    }

    /// Collects the changes of a stream up to its cached version, and saves that position in its manifest. The stream then
    /// need not keep those records for the feed, and gets its tombstone if it is in the state `Deleting`. If the feed no
    /// longer exists, the stream leaves it. Sends no request for a stream outside a feed.
    pub(crate) fn settle_in_feed<'a>(&'a self, stream: &'a Stream) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some(known) = stream.known() else {
                return Ok(());
            };
            let Some(member) = known.doc.header.membership() else {
                return Ok(());
            };
            let stream_end = end(&known.doc);
            if member.saved >= stream_end {
                return Ok(());
            }

            let feed = match self.current_feed(&member.feed).await {
                Ok(feed) => feed,
                Err(error) => {
                    // Enabling the feed may have been interrupted.
                    let deadline = self.context.deadline();
                    let continued = self.setup().continue_feed(&member.feed, deadline).await;
                    if continued.is_err() {
                        return Err(error);
                    }
                    self.current_feed(&member.feed).await?
                }
            };
            let Some(feed) = feed else {
                // This fails if the document of the basin or bucket is merely lost. The stream must then stay in its
                // feed.
                Owner::load(self, &member.feed.container, &stream.identity).await?;
                return self.members().leave(stream, &member.feed).await;
            };

            let position = feed.ledger.position(&stream.identity.name);
            let is_collected = position.is_some_and(|position| {
                position.shown_as == member.shown_as && position.next >= stream_end
            });
            if !is_collected {
                feed.obstacles.retry_now(Subject::Stream(known.doc.hash));
                match self.catch_up(&feed).await {
                    // The feed was just removed, which the next attempt finds.
                    Ok(_) | Err(Error::StreamNotFound(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            Cleanup::new(self, &feed).save(stream).await
        })
    }

    /// Loads the record of a basin or bucket, and opens its feed if that is active.
    pub(crate) async fn open_feed(&self, container: &ContainerName) -> Result<Option<Arc<Feed>>> {
        let linked = self.load_link(container).await?;
        Ok(linked
            .filter(|linked| linked.link.state == FeedState::Active)
            .map(|linked| self.handle_of(linked)))
    }

    /// Whether `name` is the name of the feed of a basin or bucket. It loads their record, bypassing caches.
    pub(crate) async fn is_feed_name(
        &self,
        container: &ContainerName,
        name: &StreamName,
    ) -> Result<bool> {
        let linked = self.load_link(container).await?;
        Ok(linked.is_some_and(|linked| linked.identity.name == *name))
    }

    /// Opens a feed after loading the record of its container. Returns `None` if the feed has ended, so that its
    /// streams may leave it. Fails while it is being enabled.
    async fn current_feed(&self, feed: &FeedRef) -> Result<Option<Arc<Feed>>> {
        let linked = self.load_link(&feed.container).await?;
        let Some(linked) = linked.filter(|linked| linked.link.feed == *feed) else {
            return Ok(None);
        };
        match linked.link.state {
            FeedState::Enabling if linked.link.is_being_restored() => {
                Err(being_restored(&feed.container))
            }
            FeedState::Enabling => Err(unfinished(&feed.container, "being enabled")),
            FeedState::Active => Ok(Some(self.handle_of(linked))),
            FeedState::Removing => {
                self.members().end_events(&linked).await?;
                Ok(None)
            }
        }
    }

    async fn load_link(&self, container: &ContainerName) -> Result<Option<LinkedFeed>> {
        let header = self.load_header(container).await?;
        Ok(header.as_ref().and_then(LinkedFeed::of))
    }

    /// Loads the current header of a basin or bucket, which may be a tombstone.
    pub(crate) async fn load_header(
        &self,
        container: &ContainerName,
    ) -> Result<Option<DocumentHeader>> {
        let store = self.context.store();
        match container {
            ContainerName::Basin(name) => {
                let basin = load::<BasinRecord>(store, name).await?;
                Ok(basin.map(|basin| basin.doc.header))
            }
            ContainerName::Bucket(name) => {
                let bucket = load::<BucketRecord>(store, name).await?;
                Ok(bucket.map(|bucket| bucket.doc.header))
            }
        }
    }

    fn handle_of(&self, linked: LinkedFeed) -> Arc<Feed> {
        let id = linked.link.feed.id;
        let Ok(feed) = self.open.get_or_insert_with(&id, || {
            let kept = self.obstructed.get(id);
            let feed = kept.unwrap_or_else(|| Arc::new(self.new_handle(linked)));
            Ok::<_, !>(feed)
        });
        feed
    }

    fn new_handle(&self, LinkedFeed { link, identity }: LinkedFeed) -> Feed {
        Feed {
            engine: self.context.engine.clone(),
            link,
            stream: self.context.engine.stream(&identity),
            ledger: Ledger::default(),
            collector: Collector::default(),
            obstacles: Obstacles::default(),
            repeats: Cache::new(REPEATS_CACHED_MAX),
            memory: self.memory.clone(),
        }
    }

    /// Collects all changes that were acknowledged before this call. Returns the version of the feed that has them.
    pub(crate) async fn catch_up(&self, feed: &Arc<Feed>) -> Result<Arc<ManifestVersion>> {
        FeedReading::new(self, feed.clone())
            .collect(u64::MAX, ReadLimits::default())
            .await
    }

    /// Like [`Feeds::catch_up`], but waits about this long for a collection that only needs more time.
    pub(crate) async fn catch_up_within(
        &self,
        feed: &Arc<Feed>,
        time: Duration,
    ) -> Result<Arc<ManifestVersion>> {
        let deadline = Deadline::after(time);
        let mut reading = FeedReading::new(self, feed.clone());
        loop {
            let timeout = self.context.deadline();
            let collected = reading.collect(u64::MAX, ReadLimits::default()).await;
            let was_too_slow =
                timeout.has_passed() && collected.as_ref().is_err_and(Error::is_unfinished);
            if !was_too_slow || deadline.has_passed() {
                return collected;
            }
        }
    }

    /// Like [`Feeds::catch_up`], for a caller that can do with the stored events. Also returns why changes are missing.
    pub(crate) async fn try_catch_up(
        &self,
        feed: &Arc<Feed>,
    ) -> Result<(Arc<ManifestVersion>, Option<Error>)> {
        let caught_up = if let Some(obstacle) = feed.obstacles.blocking()
            && feed.obstacles.is_blocked()
        {
            Err(obstacle.error(self.view.naming()))
        } else {
            self.catch_up(feed).await
        };
        match caught_up {
            Ok(version) => Ok((version, None)),
            Err(error) => Ok((feed.refresh().await?, Some(error))),
        }
    }

    /// If `version` belongs to a feed, collects all acknowledged changes and returns the version with them. Otherwise
    /// returns `version`.
    pub(crate) async fn caught_up(
        &self,
        version: Arc<ManifestVersion>,
    ) -> Result<Arc<ManifestVersion>> {
        let (version, _reading) = FeedReading::begin(self, version, u64::MAX).await?;
        Ok(version)
    }

    /// Tries to catch up if a stream is a feed. Also returns a message for each reason why it lacks changes.
    pub(crate) async fn with_problems(
        &self,
        version: Arc<ManifestVersion>,
    ) -> Result<(Arc<ManifestVersion>, Vec<String>)> {
        let Some(reading) = FeedReading::open(self, &version).await? else {
            return Ok((version, Vec::new()));
        };
        let (version, failure) = self.try_catch_up(&reading.feed).await?;
        let mut problems: Vec<_> = failure.iter().map(Error::to_string).collect();
        for obstacle in reading.feed.obstacles.damaged(PROBLEMS_MAX) {
            problems.push(obstacle.message(self.view.naming()));
        }
        Ok((version, problems))
    }

    /// Finds the basin or bucket of the feed with this id, if the feed has markers or is known to this process. The feed
    /// need not be active.
    pub(crate) async fn container_of_feed(&self, id: Incarnation) -> Result<Option<ContainerName>> {
        if let Some(feed) = self.open.get(&id) {
            return Ok(Some(feed.container().clone()));
        }
        if let Some(container) = self.containers_of_feeds.get(&id) {
            return Ok(Some(container));
        }
        let markers = self.markers().first_markers(id).await?;
        let Some(feed) = self.markers().feed_of(&markers).await? else {
            return Ok(None);
        };
        self.containers_of_feeds.insert(id, feed.container.clone());
        Ok(Some(feed.container))
    }

    /// Tries once to create a stream; `fill` completes its empty manifest. Returns `None` if another writer came first, the marker or
    /// the catalog entry is in doubt, the container does not accept streams any more, or a feed still needed the earlier incarnation.
    pub(crate) async fn try_create<C: ContainerRecord>(
        &self,
        container: &C::Id,
        new: NewStream<'_>,
        fill: impl FnOnce(&mut Manifest) + Send,
    ) -> std::result::Result<Option<Manifest>, C::Error> {
        let fill = |first: &mut Manifest| {
            fill(first);
            FirstBatch::Absent
        };
        self.try_create_if::<C>(container, new, fill, ready(Ok(true)))
            .await
    }

    /// Like [`Feeds::try_create`], but also returns `None` unless `is_wanted` yields true. That check runs while the
    /// marker is written, which no client can see.
    pub(crate) async fn try_create_if<C: ContainerRecord>(
        &self,
        container: &C::Id,
        new: NewStream<'_>,
        fill: impl FnOnce(&mut Manifest) -> FirstBatch + Send,
        is_wanted: impl Future<Output = std::result::Result<bool, C::Error>> + Send,
    ) -> std::result::Result<Option<Manifest>, C::Error> {
        // A deleted predecessor keeps the name until its feed has collected it.
        if new
            .tombstone
            .is_some_and(|earlier| earlier.doc.header.state == State::Deleting)
        {
            if is_wanted.await? {
                self.settle_in_feed(new.stream).await?;
            }
            return Ok(None);
        }
        let prepared =
            PendingStream::prepare::<C>(&self.lifecycle, container, &new, fill, is_wanted);
        let Some((mut pending, header)) = prepared.boxed().await? else {
            return Ok(None);
        };
        let first = &mut pending.manifest;
        let may_commit = self.members().join_at_creation(&header, first).await;
        if !matches!(may_commit, Ok(true)) {
            pending.abandon().await;
            may_commit?;
            return Ok(None);
        }
        match pending.commit(new.tombstone).await? {
            Attempt::Committed => Ok(Some(pending.manifest)),
            Attempt::Conflict => Ok(None),
        }
    }

    /// Checks the container of a restored stream whose catalog entry exists, and adds the stream to its feed. Returns whether the
    /// stream may be committed.
    pub(crate) async fn try_admit<C: ContainerRecord, E: From<C::Error> + From<Error>>(
        &self,
        container: &C::Id,
        pending: &mut PendingStream<'_>,
    ) -> std::result::Result<bool, E> {
        let Some(header) = pending.check_container::<C>(container).await? else {
            return Ok(false);
        };
        Ok(self
            .members()
            .join_at_creation(&header, &mut pending.manifest)
            .await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::Service;
    use crate::store::{Metered, memory};
    use crate::types::time::Clock;
    use crate::{BasinConfig, Leat, NewEvent};

    #[tokio::test]
    async fn the_basin_of_a_feed_that_nobody_opens_is_looked_up_once() {
        let store = Arc::new(Metered::new(memory()));
        let service = || Service::new(store.clone(), Clock::system(), Default::default());
        let writer = service();
        let basin = Leat::over(writer.clone()).basin("some-basin").unwrap();
        basin.ensure(BasinConfig::event_store()).await.unwrap();
        basin.enable_feed(&FeedConfig::default()).await.unwrap();
        let stream = basin.stream("s").unwrap();
        let event = NewEvent::new("noted", "1");
        stream.append_events([event], None).await.unwrap();
        let container = ContainerName::Basin("some-basin".try_into().unwrap());
        let feed = writer.feeds().open_feed(&container).await.unwrap().unwrap();
        writer.wait_until_idle().await;

        let deliverer = service();
        for lists in [1, 0] {
            let before = store.counts().list;
            let found = deliverer.feeds().container_of_feed(feed.id()).await;
            assert_eq!(found.unwrap().as_ref(), Some(&container));
            assert_eq!(store.counts().list - before, lists);
        }
    }
}
