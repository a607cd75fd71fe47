//! Reads a feed for a subscription.

use std::{collections::BTreeSet, sync::Arc};

use futures::{FutureExt, StreamExt, TryStreamExt};

use crate::engine::{self, ManifestVersion};
use crate::service::error::{Error as ServiceError, stream_error};
use crate::service::feed::Feed;
use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::error::{Error, Result};
use crate::storage::format::subscription::{Delivery, Settings, Subscription, wake_stream_key};
use crate::types::feed::{EventKind, FeedEvent};
use crate::types::id::Incarnation;
use crate::types::limits::BATCH_METERED_BYTES_MAX;
use crate::types::record::{ReadLimits, SequencedRecord};

/// Reads in one scan.
const PAGES_MAX: usize = 32;
/// Streams that are looked up at the same time.
const LOOKUPS_AT_ONCE: usize = 32;

/// Consecutive events of a feed.
pub(super) struct Page {
    /// Events before them that have expired.
    pub(super) expired: u64,
    pub(super) events: Vec<(FeedEvent, SequencedRecord)>,
    /// Position after them.
    pub(super) next: u64,
}

impl Page {
    fn first_selected(&self, settings: &Settings) -> Option<&SequencedRecord> {
        let selects = settings.selector();
        self.events.iter().find(|event| selects(event)).map(|(_, record)| record)
    }
}

/// The active feed of a container.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) subscriptions: Subscriptions,
    pub(super) feed: Arc<Feed>,
    pub(super) id: Incarnation,
    /// Why the feed lacks acknowledged changes after [`Source::collected`].
    pub(super) failure: Option<ServiceError>,
}

impl Source {
    /// Adds all acknowledged changes to the feed. Yields its tail.
    pub(super) async fn collect(&self) -> Result<u64> {
        Ok(self.subscriptions.feeds.catch_up(&self.feed).boxed().await?.doc.log.next_seq_num)
    }

    /// Tries to add all acknowledged changes to the feed, for a request that can do with the stored events.
    pub(super) async fn collected(self) -> Result<Self> {
        let (_, failure) = self.subscriptions.feeds.try_catch_up(&self.feed).boxed().await?;
        Ok(Self { failure, ..self })
    }

    /// Fails if the request needs the true end of the feed after all, and that is not known.
    pub(super) fn check_is_complete(&self) -> Result<()> {
        self.failure.clone().map_or(Ok(()), |failure| Err(failure.into()))
    }

    /// Loads what other processes have collected. Yields the tail.
    pub(super) async fn refresh(&self) -> Result<u64> {
        self.feed.stream().refresh().await.map_err(|error| self.failed(error))?;
        self.tail()
    }

    /// The tail, as far as this process knows.
    pub(super) fn tail(&self) -> Result<u64> {
        Ok(self.version()?.doc.log.next_seq_num)
    }

    fn version(&self) -> Result<Arc<ManifestVersion>> {
        self.feed.known().map_err(|_ended| self.failed(engine::Error::NoStream))
    }

    fn failed(&self, error: engine::Error) -> Error {
        match error {
            engine::Error::NoStream => Error::NoFeed(self.feed.container().clone()),
            error => stream_error(&self.feed.stream().identity.name, error).into(),
        }
    }

    /// Reads from a position before the tail.
    pub(super) async fn read(&self, from: u64, bytes_max: u64) -> Result<Page> {
        let version = self.version()?;
        let read = self.feed.stream().read_batch(&version, from, ReadLimits::default(), bytes_max).await;
        let batch = read.map_err(|error| self.failed(error))?;
        // What a repair has put in the place of lost events counts as expired, so a page ends before it.
        let parsed = batch.records.into_iter().map(|record| Some((FeedEvent::parse(&record)?, record)));
        let events: Vec<_> = parsed.skip_while(Option::is_none).map_while(|event| event).collect();
        let first = events.first().map_or(batch.next_seq_num, |(_, first)| first.seq_num);
        Ok(Page { expired: first.saturating_sub(from), next: first + events.len() as u64, events })
    }

    /// Advances a subscription towards the tail, as far as that needs no delivery. Yields the time since which work waits.
    pub(super) async fn scan(&self, doc: &mut Subscription) -> Result<Option<u64>> {
        let tail = self.tail()?;
        for _ in 0..PAGES_MAX {
            if doc.progress.position >= tail {
                break;
            }
            let _permit = self.subscriptions.shared.scans.acquire().await;
            let page = Box::pin(self.read(doc.progress.position, BATCH_METERED_BYTES_MAX)).await?;
            if doc.settings.delivery() != Delivery::Events {
                self.track(doc, &page).await?;
            } else if page.expired > 0 {
                // They are at least as old as the retention.
                let age_ms =
                    self.version()?.doc.config.retention_policy.age_secs().unwrap_or(0).saturating_mul(1_000);
                return Ok(Some(self.subscriptions.context.now_ms().saturating_sub(age_ms)));
            } else if let Some(record) = page.first_selected(&doc.settings) {
                doc.progress.position = record.seq_num;
                return Ok(Some(record.timestamp));
            } else {
                doc.progress.position = page.next;
            }
            // Nothing stores the scan of a paused subscription, which only needs its lag.
            let has_lag = doc.progress.is_paused && doc.progress.pending_since_ms().is_some();
            if has_lag || doc.progress.position < page.next {
                break;
            }
        }
        Ok(doc.progress.pending_since_ms())
    }

    /// Records the tails of the streams in a page. The position stops at a stream for which there is no room.
    async fn track(&self, doc: &mut Subscription, page: &Page) -> Result<()> {
        let Subscription { settings, progress, .. } = doc;
        let has_messages = |event: &FeedEvent| {
            matches!(event.kind, EventKind::Record | EventKind::Reference | EventKind::Lost)
        };
        let mut matches = BTreeSet::new();
        for (event, _) in &page.events {
            if has_messages(event) && settings.matches(event.stream.as_str()) {
                matches.insert(event.incarnation);
            }
        }
        let matches = self.without_wake_streams(matches).await?;
        progress.miss(page.expired, self.subscriptions.context.now_ms());
        for (event, record) in &page.events {
            let is_named = progress.links.get(event.stream.as_str()).is_some_and(|link| link.is_named);
            if event.kind == EventKind::Deleted {
                progress.reset(event.stream.as_str());
            } else if has_messages(event)
                && (is_named || matches.contains(&event.incarnation))
                && progress.add_messages(event, record.timestamp).is_none()
            {
                progress.position = record.seq_num;
                return Ok(());
            }
        }
        progress.position = page.next;
        Ok(())
    }

    /// Subscriptions that match wake streams could wake each other forever.
    async fn without_wake_streams(&self, streams: BTreeSet<Incarnation>) -> Result<BTreeSet<Incarnation>> {
        let lookups = futures::stream::iter(streams).map(|stream| async move {
            Ok(self
                .subscriptions
                .context
                .store()
                .get(&wake_stream_key(stream))
                .await?
                .is_none()
                .then_some(stream))
        });
        lookups
            .buffered(LOOKUPS_AT_ONCE)
            .try_filter_map(|stream| std::future::ready(Ok(stream)))
            .try_collect()
            .await
    }
}
