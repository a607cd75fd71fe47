//! Feeds: one ordered stream with the changes of all streams of a basin or bucket.
//!
//! The engine writes a marker before it changes a stream. A process that reads the feed first *collects*: it lists the
//! markers, reads their streams, and appends the changes to the feed. `docs/design/feeds.md` has the rules.
//!
//! | file | content |
//! |---|---|
//! | `collector` | runs the collections of one feed, shared by all requests of a process |
//! | `collection` | one collection: markers, streams, appends |
//! | `leads`, `journals` | the markers and entries that lead a collection to streams |
//! | `step`, `changes`, `merge` | the streams of one append, the events of each, and their order |
//! | `obstacles` | streams that cannot be read, and what the operator can do |
//! | `ledger` | what is collected already: checkpoint and later events |
//! | `cleanup` | saves positions and removes markers |
//! | `reading` | what a reader must do before it reports the end |
//! | `view`, `filter` | which events a caller gets |
//! | `enable`, `members` | enabling and removing; streams join and leave |
//! | `rebuild` | a new feed in the place of a lost one |
//! | `sweep` | the work of the sweeper |

mod changes;
mod cleanup;
mod collection;
mod collector;
mod enable;
mod filter;
mod journals;
mod leads;
mod ledger;
mod members;
mod merge;
mod obstacles;
mod reading;
mod rebuild;
mod step;
mod sweep;
mod view;

use std::sync::Arc;

pub(crate) use filter::{Notice, Scanned, Selection};
pub(crate) use reading::FeedReading;
pub(crate) use view::View;

use crate::engine::{self, Engine, ManifestVersion, Stream};
use crate::runtime::memory::Share;
use crate::service::error::Unfinished;
use crate::service::feed::{
    collector::Collector,
    ledger::Ledger,
    obstacles::{Obstacle, Obstacles},
};
use crate::service::{Error, Result, Service, stream_error};
use crate::storage::cas::document::load;
use crate::storage::cas::header::{DocumentHeader, State};
use crate::storage::feed_role::{FeedLink, FeedRef, Membership};
use crate::storage::format::{
    basin::BasinRecord, bucket::BucketRecord, identity::Identity, manifest::Manifest,
};
use crate::storage::key::StreamKind;
use crate::store::Store;
use crate::types::feed::FeedState;
use crate::types::id::Incarnation;
use crate::types::name::{ContainerName, StreamName};
use crate::types::record::ReadLimits;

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

    fn store(&self) -> Arc<dyn Store> {
        self.engine.store_of(self.stream.identity.container)
    }

    fn now_ms(&self) -> u64 {
        self.engine.clock().now_ms()
    }

    /// A limit of collecting. It shrinks with the limits of manifests, so that small tests reach it.
    fn limit(&self, usual: usize) -> usize {
        let refs_max = self.engine.options().manifest_limits.refs_max;
        (usual * refs_max * refs_max / (64 * 64)).clamp(2, usual)
    }

    /// Another stream of the same basin or bucket.
    fn sibling(&self, name: &StreamName) -> Arc<Stream> {
        self.engine.stream(&Identity { name: name.clone(), ..self.stream.identity })
    }

    /// The state of a stream in this feed.
    fn member<'a>(&self, manifest: &'a Manifest) -> Option<&'a Membership> {
        manifest.header.membership().filter(|member| member.feed.id == self.id())
    }

    /// The current version of the stream with the events.
    async fn refresh(&self) -> Result<Arc<ManifestVersion>> {
        self.stream.refresh().await.map_err(|error| self.error(error))?;
        self.known()
    }

    pub(super) fn known(&self) -> Result<Arc<ManifestVersion>> {
        let known = self.stream.known().filter(|known| has_events_of(&known.doc, &self.link.feed));
        known.ok_or_else(|| self.error(engine::Error::NoStream))
    }

    fn error(&self, error: engine::Error) -> Error {
        stream_error(&self.stream.identity.name, error)
    }
}

/// Whether a manifest is that of the stream with the events of a feed.
fn has_events_of(manifest: &Manifest, feed: &FeedRef) -> bool {
    manifest.is_feed() && manifest.header.feed_role().is_some_and(|role| role.feed() == feed)
}

fn kind_of(container: &ContainerName) -> StreamKind {
    match container {
        ContainerName::Basin(_) => StreamKind::S2,
        ContainerName::Bucket(_) => StreamKind::Durable,
    }
}

/// The error for work that takes longer than a request, and that a repetition continues.
fn unfinished(container: &ContainerName, what: &str) -> Error {
    let message =
        format!("the feed of {} `{}` is still {what}; try again", container.kind(), container.as_str());
    Error::Unavailable { message, source: Arc::new(Unfinished) }
}

/// A feed, as the record of its basin or bucket names it.
#[derive(Clone, Debug)]
struct Linked {
    link: FeedLink,
    /// Identity of the stream with the events.
    identity: Identity,
}

impl Linked {
    fn of(container: &DocumentHeader) -> Option<Self> {
        let mut link = container.feed_link()?.clone();
        let kind = kind_of(&link.feed.container);
        // A bucket returns from this state, a basin does not.
        if kind == StreamKind::S2 && container.state == State::Deleting {
            link.state = FeedState::Removing;
        }
        let identity = Identity { kind, container: container.incarnation, name: link.config.name.clone() };
        Some(Self { link, identity })
    }
}

impl Service {
    /// The active feed of a basin or bucket, by a request sent now.
    pub(crate) async fn open_feed(&self, container: &ContainerName) -> Result<Option<Arc<Feed>>> {
        let linked = self.load_link(container).await?;
        Ok(linked
            .filter(|linked| linked.link.state == FeedState::Active)
            .map(|linked| self.handle_of(linked)))
    }

    /// Whether a name is that of the feed of a basin or bucket, by a request sent now.
    pub(crate) async fn is_feed_name(&self, container: &ContainerName, name: &StreamName) -> Result<bool> {
        Ok(self.load_link(container).await?.is_some_and(|linked| linked.identity.name == *name))
    }

    /// A feed, by a request sent now. `None` if it has ended, so that its streams may leave it.
    async fn current_feed(&self, feed: &FeedRef) -> Result<Option<Arc<Feed>>> {
        let linked = self.load_link(&feed.container).await?;
        let Some(linked) = linked.filter(|linked| linked.link.feed == *feed) else { return Ok(None) };
        match linked.link.state {
            FeedState::Enabling => Err(unfinished(&feed.container, "being enabled")),
            FeedState::Active => Ok(Some(self.handle_of(linked))),
            FeedState::Removing => self.end_events(&linked).await.map(|()| None),
        }
    }

    async fn load_link(&self, container: &ContainerName) -> Result<Option<Linked>> {
        let header = match container {
            ContainerName::Basin(name) => {
                load::<BasinRecord>(self.store(), name).await?.map(|of| of.doc.header)
            }
            ContainerName::Bucket(name) => {
                load::<BucketRecord>(self.store(), name).await?.map(|of| of.doc.header)
            }
        };
        Ok(header.as_ref().and_then(Linked::of))
    }

    fn handle_of(&self, Linked { link, identity }: Linked) -> Arc<Feed> {
        let id = link.feed.id;
        let Ok(feed) = self.feeds.get_or_insert_with(&id, || {
            let (engine, stream) = (self.engine.clone(), self.engine.stream(&identity));
            let ((ledger, collector, obstacles), memory) = (Default::default(), self.feed_memory.clone());
            Ok::<_, std::convert::Infallible>(Arc::new(Feed {
                engine,
                link,
                stream,
                ledger,
                collector,
                obstacles,
                memory,
            }))
        });
        feed
    }

    /// Collects all changes that were acknowledged before this call. Yields the version of the feed that has them.
    pub(crate) async fn catch_up(&self, feed: &Arc<Feed>) -> Result<Arc<ManifestVersion>> {
        FeedReading::new(self, feed.clone()).collect(u64::MAX, ReadLimits::default()).await
    }

    /// Like [`Service::catch_up`], for a caller that can do with the stored events. Also yields why changes are missing.
    pub(crate) async fn try_catch_up(
        &self,
        feed: &Arc<Feed>,
    ) -> Result<(Arc<ManifestVersion>, Option<Error>)> {
        let caught_up = match feed.obstacles.blocking().filter(|_| feed.obstacles.is_blocked()) {
            Some(obstacle) => Err(Obstacle::reword(obstacle.error(), self.view.naming())),
            None => self.catch_up(feed).await,
        };
        match caught_up {
            Ok(version) => Ok((version, None)),
            Err(error) => Ok((feed.refresh().await?, Some(error))),
        }
    }

    /// Catches up if a stream is a feed. Otherwise yields `version`.
    pub(crate) async fn caught_up(&self, version: Arc<ManifestVersion>) -> Result<Arc<ManifestVersion>> {
        Ok(FeedReading::begin(self, version, u64::MAX).await?.0)
    }

    /// Tries to catch up if a stream is a feed. Also yields a message for each reason why it lacks changes.
    pub(crate) async fn with_problems(
        &self,
        version: Arc<ManifestVersion>,
    ) -> Result<(Arc<ManifestVersion>, Vec<String>)> {
        let Some(reading) = FeedReading::open(self, &version).await? else {
            return Ok((version, Vec::new()));
        };
        let (version, failure) = self.try_catch_up(&reading.feed).await?;
        let damaged = reading.feed.obstacles.damaged(PROBLEMS_MAX);
        let damaged = damaged.iter().map(|obstacle| obstacle.message(self.view.naming()));
        Ok((version, failure.iter().map(Error::to_string).chain(damaged).collect()))
    }
}
