//! Reads a feed or a stream for a subscription.

use std::ops::Range;
use std::sync::Arc;

use futures::FutureExt;

use crate::engine::{self, FoundByHash, Limit, ManifestVersion, Stream};
use crate::service::error::{Error as ServiceError, stream_error};
use crate::service::feed::Feed;
use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::payload::Event;
use crate::storage::feed_role::is_parked;
use crate::storage::format::subscription::{Settings, Subscription, Topic};
use crate::types::display::duration;
use crate::types::feed::{EventForm, EventKind, FeedEvent};
use crate::types::id::Incarnation;
use crate::types::limits::BATCH_RECORDS_MAX;
use crate::types::record::{ReadLimits, Record, SequencedRecord};
use crate::types::{event::Direction, name::StreamName, query::Pattern};

/// Events of a feed, or the records of a stream in the same form.
pub(super) struct Page {
    /// Events before them that have expired.
    pub(super) expired: u64,
    pub(super) events: Vec<(FeedEvent, SequencedRecord)>,
    /// Position after them.
    pub(super) next: u64,
}

impl Page {
    /// The events as a receiver gets them, if the page begins at this position.
    pub(super) fn into_events(self, from: u64) -> impl Iterator<Item = Event> {
        let expired = (self.expired > 0).then(|| Event::Expired {
            position: from + self.expired - 1,
            count: self.expired,
        });
        expired.into_iter().chain(
            self.events
                .into_iter()
                .map(|(event, record)| Event::Change(event, record)),
        )
    }
}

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
            stream_error(
                &StreamName::try_from(&*hash.to_string()).expect("a hash is a valid name"),
                error,
            )
        };
        let FoundByHash::Stream(stream) = subscriptions
            .context
            .engine
            .find_stream(hash)
            .await
            .map_err(unnamed)?
        else {
            return Ok(None);
        };
        let found = stream
            .refresh()
            .await
            .map_err(|error| stream_error(&stream.identity.name, error))?;
        Ok(found
            .filter(|found| found.doc.header.is_live())
            .map(|live| new(stream, live.doc.header.incarnation, None)))
    }

    /// Makes all acknowledged changes known. Yields the tail.
    pub(super) async fn collect(&self) -> Result<u64> {
        let Some(feed) = &self.feed else {
            return self.refresh().await;
        };
        Ok(self
            .subscriptions
            .feeds
            .catch_up(feed)
            .boxed()
            .await?
            .doc
            .log
            .next_seq_num)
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
        self.stream
            .refresh()
            .await
            .map_err(|error| self.failed(error))?;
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

    /// Reads the events that these settings select, from a position before the tail.
    pub(super) async fn read(
        &self,
        settings: &Settings,
        from: u64,
        bytes_max: u64,
    ) -> Result<Page> {
        self.read_range(settings, from..u64::MAX, bytes_max).await
    }

    /// Like [`Source::read`], up to the [`Source::due_end`].
    pub(super) async fn read_range(
        &self,
        settings: &Settings,
        range: Range<u64>,
        bytes_max: u64,
    ) -> Result<Page> {
        if self.feed.is_none() {
            return Box::pin(self.read_stream(settings, range, bytes_max)).await;
        }
        // Subscriptions of a feed have no delay.
        let mut page = Box::pin(self.read_feed(range.start, bytes_max)).await?;
        let selects = settings.selector();
        // An earlier release may have added the parked events to the feed.
        page.events
            .retain(|event| selects(event) && !is_parked(&self.topic.container, &event.0.stream));
        Ok(page)
    }

    /// The event at the position of a subscription, or the expired ones there.
    pub(super) async fn next_event(&self, doc: &Subscription) -> Result<Option<Event>> {
        let from = doc.progress.position;
        if from >= self.tail()? {
            return Ok(None);
        }
        Ok(self
            .read(&doc.settings, from, 1)
            .await?
            .into_events(from)
            .next())
    }

    /// Position of the first event that must still wait for the delay of these settings (I-46). Without a delay, there is no such end.
    pub(super) async fn due_end(&self, settings: &Settings) -> Result<u64> {
        let Some(delay_ms) = settings.delay_ms else {
            return Ok(u64::MAX);
        };
        let version = self.version()?;
        let latest_ms = self.subscriptions.context.now_ms().saturating_sub(delay_ms);
        Box::pin(self.stream.first_arrived_after(&version.doc, latest_ms))
            .await
            .map_err(|error| self.failed(error))
    }

    /// Refuses a delay that the events of the stream would not outlast.
    pub(super) fn check_delay(&self, settings: &Settings) -> Result<()> {
        match (settings.delay_ms, self.retention_secs()?) {
            (Some(delay_ms), Some(secs)) if delay_ms / 1_000 >= secs => {
                Err(Error::invalid(format!(
                    "`delay_ms` must be shorter than the retention of the stream, which deletes events after {}, got {delay_ms}",
                    duration(secs)
                )))
            }
            _ => Ok(()),
        }
    }

    async fn read_stream(
        &self,
        settings: &Settings,
        range: Range<u64>,
        bytes: u64,
    ) -> Result<Page> {
        let version = self.version()?;
        let query = settings.to_query();
        let tail = version.doc.log.next_seq_num;
        let from = range.start;
        let end = range.end.min(tail);
        // The count decides how much a search loads. A page of one byte has only the first match.
        let count = if bytes == 1 { 1 } else { BATCH_RECORDS_MAX };
        let limit = Limit { count, bytes };
        let read = engine::Events(&self.stream).read(
            &version,
            Pattern::Query(&query),
            Direction::Forwards,
            from..end,
            limit,
        );
        let engine::Page {
            records,
            rest,
            oldest,
        } = read.await.map_err(|error| self.failed(error))?;
        let kind = if version.doc.cipher.is_some() {
            EventKind::Reference
        } else {
            EventKind::Record
        };
        let to_event = |record: SequencedRecord| {
            let SequencedRecord {
                seq_num, timestamp, ..
            } = &record;
            let stream = self.stream.identity.name.clone();
            let event = FeedEvent {
                kind,
                stream,
                incarnation: self.id,
                seq_num: *seq_num,
                next_seq_num: seq_num + 1,
                timestamp: *timestamp,
            };
            let Record { headers, body, .. } = event.encode(
                EventForm::Headers,
                (kind == EventKind::Record).then_some(&record),
            );
            (
                event,
                SequencedRecord {
                    headers,
                    body,
                    ..record
                },
            )
        };
        let oldest = oldest.min(tail);
        Ok(Page {
            expired: oldest.saturating_sub(from),
            events: records.into_iter().map(to_event).collect(),
            next: if rest.is_empty() {
                end.max(oldest)
            } else {
                rest.start
            },
        })
    }

    async fn read_feed(&self, from: u64, bytes_max: u64) -> Result<Page> {
        let memory = self.subscriptions.context.engine.hold_batch(bytes_max);
        let _memory = memory.await.map_err(|error| self.failed(error))?;
        let version = self.version()?;
        let read = self
            .stream
            .read_batch(&version, from, ReadLimits::default(), bytes_max)
            .await;
        let batch = read.map_err(|error| self.failed(error))?;
        // What a repair has put in the place of lost events counts as expired, so a page ends before it.
        let parsed = batch
            .records
            .into_iter()
            .map(|record| Some((FeedEvent::parse(&record)?, record)));
        let events: Vec<_> = parsed
            .skip_while(Option::is_none)
            .map_while(|event| event)
            .collect();
        let first = events
            .first()
            .map_or(batch.next_seq_num, |(_, first)| first.seq_num);
        Ok(Page {
            expired: first.saturating_sub(from),
            next: first + events.len() as u64,
            events,
        })
    }
}
