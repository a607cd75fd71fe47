//! The feed or stream that a subscription follows.

use std::sync::Arc;

use futures::FutureExt;

use crate::engine::{self, FoundByHash, ManifestVersion, Stream};
use crate::service::error::{Error as ServiceError, stream_error};
use crate::service::feed::Feed;
use crate::service::lifecycle::live_version;
use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::error::{Error, Result};
use crate::storage::format::subscription::Topic;
use crate::types::{id::Incarnation, name::StreamName};

/// The active feed of a container, or one incarnation of a stream.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) subscriptions: Subscriptions,
    pub(super) topic: Topic,
    pub(super) feed: Option<Arc<Feed>>,
    /// The stream with the events.
    pub(super) stream: Arc<Stream>,
    pub(super) id: Incarnation,
    /// Why the feed lacks acknowledged changes after [`Source::collected`].
    pub(super) failure: Option<ServiceError>,
}

impl Source {
    pub(super) async fn open(subscriptions: &Subscriptions, topic: &Topic) -> Result<Option<Self>> {
        let new = |stream, id, feed| Self {
            subscriptions: subscriptions.clone(),
            topic: topic.clone(),
            feed,
            stream,
            id,
            failure: None,
        };
        let Some(hash) = &topic.stream else {
            let feed = subscriptions.feeds.open_feed(&topic.container).await?;
            return Ok(feed.map(|feed| new(feed.stream().clone(), feed.id(), Some(feed))));
        };
        // The name is in the manifest that cannot be read.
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

    /// Makes all acknowledged changes known. Yields the tail.
    pub(super) async fn collect(&self) -> Result<u64> {
        let Some(feed) = &self.feed else {
            return self.refresh().await;
        };
        let version = self.subscriptions.feeds.catch_up(feed).boxed().await?;
        Ok(version.doc.log.next_seq_num)
    }

    /// Tries to add all acknowledged changes to a feed that was just opened, for a request that can do with the stored events.
    pub(super) async fn collected(self) -> Result<Self> {
        let Some(feed) = &self.feed else {
            return Ok(self);
        };
        let (_, failure) = self.subscriptions.feeds.try_catch_up(feed).boxed().await?;
        Ok(Self { failure, ..self })
    }

    /// Fails if the request needs the true end of the feed after all, and that is not known.
    pub(super) fn check_is_complete(&self) -> Result<()> {
        self.failure
            .clone()
            .map_or(Ok(()), |failure| Err(failure.into()))
    }

    /// Loads what other processes have collected. Yields the tail.
    pub(super) async fn refresh(&self) -> Result<u64> {
        let loaded = self.stream.refresh().await;
        loaded.map_err(|error| self.failed(error))?;
        self.tail()
    }

    /// The tail, as far as this process knows.
    pub(super) fn tail(&self) -> Result<u64> {
        Ok(self.version()?.doc.log.next_seq_num)
    }

    pub(super) fn version(&self) -> Result<Arc<ManifestVersion>> {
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

    /// Grows whenever events are erased. 0 if the feed or stream has ended.
    pub(super) fn collection_epoch(&self) -> u64 {
        self.version()
            .map_or(0, |version| version.doc.collection_epoch)
    }

    /// Seconds after which events expire.
    pub(super) fn retention_secs(&self) -> Result<Option<u64>> {
        Ok(self.version()?.doc.config.retention_policy.age_secs())
    }

    pub(super) fn failed(&self, error: engine::Error) -> Error {
        match error {
            engine::Error::NoStream if self.feed.is_some() => {
                Error::NoFeed(self.topic.container.clone())
            }
            error => stream_error(&self.stream.identity.name, error).into(),
        }
    }
}
