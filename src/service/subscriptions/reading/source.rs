//! The feed or stream that a subscription follows.
//!
//! A [`TopicSource`] gives both the same interface: a feed is brought up to date by a collection, and a stream by loading
//! its manifest. The methods that are not `async` use the cached version, which may be outdated. A source is bound to
//! one incarnation, so it never reads a later stream of the same name.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::FutureExt;

use crate::engine::{self, FoundByHash, ManifestVersion, Stream};
use crate::service::error::{Error as ServiceError, stream_error};
use crate::service::feed::Feed;
use crate::service::lifecycle::live_version;
use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::error::{Error, Result};
use crate::storage::format::{basin::BasinRecord, subscription::Topic};
use crate::types::id::Incarnation;
use crate::types::name::{ContainerName, StreamName};

/// The active feed of a container, or one incarnation of a stream.
#[derive(Clone)]
pub(crate) struct TopicSource {
    pub(crate) subscriptions: Subscriptions,
    pub(crate) topic: Topic,
    pub(crate) feed: Option<Arc<Feed>>,
    /// The stream with the events.
    pub(crate) stream: Arc<Stream>,
    pub(crate) id: Incarnation,
    /// Why the feed lacks acknowledged changes after [`TopicSource::collected`].
    pub(crate) failure: Option<ServiceError>,
    /// When the last successful load of the stream began. Clones share this time.
    loaded_at_ms: Arc<AtomicU64>,
}

impl TopicSource {
    /// Opens the feed or stream of a topic. A feed's manifest is not loaded, which spares each delivery a GET. So collect
    /// or refresh it before you use its [version](Source::version).
    pub(crate) async fn open(subscriptions: &Subscriptions, topic: &Topic) -> Result<Option<Self>> {
        let began_ms = subscriptions.context.now_ms();
        let new = |stream, id, feed| Self {
            subscriptions: subscriptions.clone(),
            topic: topic.clone(),
            feed,
            stream,
            id,
            failure: None,
            loaded_at_ms: Arc::new(AtomicU64::new(began_ms)),
        };
        let Some(hash) = &topic.stream else {
            let feed = subscriptions.feeds.open_feed(&topic.container).await?;
            return Ok(feed.map(|feed| new(feed.stream().clone(), feed.id(), Some(feed))));
        };
        // The stream's name is in the manifest that failed to load, so the error shows its hash instead.
        let unnamed = |error| {
            let name = StreamName::try_from(&*hash.to_string()).expect("a hash is a valid name");
            stream_error(&name, error)
        };
        let found = subscriptions.context.engine.find_stream(hash).await;
        let FoundByHash::Stream(stream) = found.map_err(unnamed)? else {
            return Ok(None);
        };
        let live = live_version(&stream).await?;
        Ok(live.map(|live| new(stream, live.doc.header.incarnation, None)))
    }

    /// Whether an error only means that a client has deleted this incarnation of the feed or stream since it was opened.
    pub(crate) async fn is_deletion(&self, error: &Error) -> bool {
        if !error.is_missing_source() {
            return false;
        }
        let current = Self::open(&self.subscriptions, &self.topic).await;
        current.is_ok_and(|current| current.is_none_or(|current| current.id != self.id))
    }

    /// Makes all acknowledged changes readable, by collecting the feed or loading the stream. Returns the tail.
    pub(crate) async fn collect(&self) -> Result<u64> {
        self.collect_within(Duration::ZERO).await
    }

    /// Like [`TopicSource::collect`], but waits about this much longer for a slow collection.
    pub(crate) async fn collect_within(&self, time: Duration) -> Result<u64> {
        let Some(feed) = &self.feed else {
            return self.refresh().await;
        };
        let version = self
            .subscriptions
            .feeds
            .catch_up_within(feed, time)
            .boxed()
            .await?;
        Ok(version.doc.log.next_seq_num)
    }

    /// Tries to add all acknowledged changes to a feed that was just opened, for a request that can do with the stored events.
    pub(crate) async fn collected(self) -> Result<Self> {
        let Some(feed) = &self.feed else {
            return Ok(self);
        };
        let (_, failure) = self.subscriptions.feeds.try_catch_up(feed).boxed().await?;
        Ok(Self { failure, ..self })
    }

    /// Fails if [`TopicSource::collected`] could not add all changes, for a request that needs the true end of the feed
    /// after all.
    pub(crate) fn check_is_complete(&self) -> Result<()> {
        self.failure
            .clone()
            .map_or(Ok(()), |failure| Err(failure.into()))
    }

    /// Loads the current manifest, without collecting. Returns the tail.
    pub(crate) async fn refresh(&self) -> Result<u64> {
        let began_ms = self.subscriptions.context.now_ms();
        let loaded = self.stream.refresh().await;
        loaded.map_err(|error| self.failed(error))?;
        self.loaded_at_ms.store(began_ms, Ordering::Release);
        self.tail()
    }

    /// A time before which every acknowledged append to the followed stream lies below [`TopicSource::tail`].
    pub(crate) fn loaded_at_ms(&self) -> u64 {
        self.loaded_at_ms.load(Ordering::Acquire)
    }

    /// Whether the followed stream belongs to a basin whose stored document was lost, and whose name a new basin has
    /// taken.
    ///
    /// Appends under that name no longer reach the stream. Deliveries do not ask this, because it costs a request.
    pub(crate) async fn is_of_lost_basin(&self) -> Result<bool> {
        let (ContainerName::Basin(name), None) = (&self.topic.container, &self.feed) else {
            return Ok(false);
        };
        let containers = &self.subscriptions.containers;
        let current = containers.load_existing::<BasinRecord>(name).await?;
        Ok(current.is_some_and(|basin| basin.header.incarnation != self.stream.identity.container))
    }

    /// Whether this is the feed of a basin whose new streams are encrypted.
    pub(crate) async fn is_feed_of_encrypted_basin(&self) -> Result<bool> {
        let (ContainerName::Basin(name), Some(_)) = (&self.topic.container, &self.feed) else {
            return Ok(false);
        };
        let containers = &self.subscriptions.containers;
        let basin = containers.open_container::<BasinRecord>(name).await?;
        Ok(basin.config.stream_cipher.is_some())
    }

    /// Fails if the subscriptions of this source get no new events, because of [`TopicSource::is_of_lost_basin`].
    pub(crate) async fn check_basin(&self) -> Result<()> {
        if !self.is_of_lost_basin().boxed().await? {
            return Ok(());
        }
        Err(Error::invalid(format!(
            "the subscription follows the stream `{}` of a lost basin, whose name another basin has now, so new events do not reach it: \
             run `leat repair`, and subscribe again to follow the new stream",
            self.stream.identity.name
        )))
    }

    /// The tail, as far as this process knows.
    pub(crate) fn tail(&self) -> Result<u64> {
        Ok(self.version()?.doc.log.next_seq_num)
    }

    pub(crate) fn version(&self) -> Result<Arc<ManifestVersion>> {
        let known = match &self.feed {
            Some(feed) => feed.known().ok(),
            None => self
                .stream
                .known_live()
                .ok()
                .filter(|known| known.doc.header.incarnation == self.id),
        };
        known.ok_or_else(|| self.failed(engine::Error::NoStream))
    }

    /// A counter in the manifest that grows whenever events are erased. It is 0 if the feed or stream has ended.
    pub(crate) fn collection_epoch(&self) -> u64 {
        self.version()
            .map_or(0, |version| version.doc.collection_epoch)
    }

    /// Seconds after which events expire.
    pub(crate) fn retention_secs(&self) -> Result<Option<u64>> {
        Ok(self.version()?.doc.config.retention_policy.age_secs())
    }

    pub(crate) fn failed(&self, error: engine::Error) -> Error {
        match error {
            engine::Error::NoStream if self.feed.is_some() => {
                Error::NoFeed(self.topic.container.clone())
            }
            error => stream_error(&self.stream.identity.name, error).into(),
        }
    }
}
