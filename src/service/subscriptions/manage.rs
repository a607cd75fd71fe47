//! Creates, shows, changes, deletes and restores subscriptions.
//!
//! These are the operations behind the API and `leat restore`. They check a request against the followed feed or
//! stream, and leave the commits to [`Documents`]. A creation is idempotent: a retry with the same settings returns the
//! existing subscription. A damaged subscription can still be listed and deleted, so that an operator can replace it.

use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt};

use crate::engine::ManifestVersion;
use crate::service::context::Context;
use crate::service::durable::DurableStreams;
use crate::service::error::Error as ServiceError;
use crate::service::events::PageSize;
use crate::service::feed::Feeds;
use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::change::{Change, add_streams, check_named, resolve_position};
use crate::service::subscriptions::copy_check::{DELIVERER_ADVICE, lacks_deliverer};
use crate::service::subscriptions::documents::Documents;
use crate::service::subscriptions::empty_streams::spare_stream;
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::history::Positions;
use crate::service::subscriptions::overlooked_answers;
use crate::service::subscriptions::reading::delay::Delay;
use crate::service::subscriptions::reading::source::TopicSource;
use crate::service::subscriptions::status::Status;
use crate::service::subscriptions::timers;
use crate::storage::cas::header::State;
use crate::storage::format::basin::BasinRecord;
use crate::storage::format::subscription::{
    ENTRIES, Entry, Progress, Settings, Subscription, SubscriptionKey, Topic,
};
use crate::storage::header::DocumentHeader;
use crate::storage::header_fields::feed_role::is_parked;
use crate::storage::subscriptions::{entries, load_listed};
use crate::store::list_all;
use crate::types::config::RetentionPolicy;
use crate::types::event::History;
use crate::types::feed::{FeedConfig, FeedState};
use crate::types::name::{ContainerName, StreamName};
use crate::types::stream::{Page, Provision};
use crate::types::{id::Incarnation, subscription::SubscriptionName};

/// Largest number of subscriptions that a search for failing ones considers.
const SEARCHED_MAX: usize = 1_000;
/// Subscriptions that a request loads at the same time.
const LOADS_AT_ONCE: usize = 16;
/// Retention of a feed that nobody has asked for, but that a subscription needs.
const IMPLICIT_FEED_RETENTION: RetentionPolicy = RetentionPolicy::Age(7 * 24 * 60 * 60);
/// What the feed of an encrypted basin hides from a subscription, with the remedy.
const HIDDEN_TERMS: &str = "their types and tags from a `query`: select streams with `prefix`, or use a basin without a cipher";
const HIDDEN_DUE_TIMES: &str =
    "the due times of their events: use a basin without a cipher for timers";

/// The operations by which clients and commands manage subscriptions.
#[derive(Clone, Copy)]
pub(crate) struct Management<'a> {
    pub(super) context: &'a Context,
    pub(super) feeds: &'a Feeds,
    pub(super) durable: &'a DurableStreams,
    pub(super) subscriptions: &'a Subscriptions,
}

impl Management<'_> {
    /// Creates a subscription unless it exists. A bucket and its feed are created if they are missing.
    pub(crate) async fn subscribe(
        self,
        container: &ContainerName,
        name: &SubscriptionName,
        mut settings: Settings,
        position: Option<u64>,
        history: Option<History>,
    ) -> Result<(Status, Provision)> {
        check_named(container.as_str(), &settings, &settings.streams, 0)?;
        self.check_will_be_delivered(container, name, &settings)
            .boxed()
            .await?;
        self.subscriptions
            .check_url(settings.url.as_deref(), &settings)
            .await?;
        let check_is_same = |found: &Subscription, settings: &Settings| {
            if found.container == *container && found.settings.is_repeated_by(settings) {
                Ok(())
            } else {
                Err(Error::Taken(name.clone()))
            }
        };
        if let ContainerName::Bucket(bucket) = container
            && self.active_feed(container).await?.is_none()
        {
            if let Some(found) = self.durable_subscription(name).await? {
                check_is_same(&found, &settings)?;
            }
            self.durable.buckets().ensure_bucket(bucket).await?;
            let config = match self.feeds.setup().feed(container).await? {
                Some(begun) if begun.state != FeedState::Removing => begun.config,
                _ => FeedConfig {
                    bodies: false,
                    history: Some(false),
                    retention_policy: Some(IMPLICIT_FEED_RETENTION),
                    ..FeedConfig::default()
                },
            };
            self.feeds
                .setup()
                .enable_feed(container, &config)
                .boxed()
                .await?;
        }
        let source = self.named_source(container, &settings).await?;
        if source.feed.is_some() {
            settings.stream = None;
        }
        self.check_feed_shows(&source, name, &settings)
            .boxed()
            .await?;
        let source = source.collected().await?;
        Delay::new(&source, &settings).check()?;
        Positions(&source).check_given(history)?;
        let tail = source.tail()?;
        // If collecting the feed has failed, its tail is too low, and a subscription that began there would get changes
        // from before its creation. Only a retry for an existing subscription may go on.
        if position.is_none()
            && source.failure.is_some()
            && !self
                .subscription(container, name)
                .await
                .is_ok_and(|found| found.feed == source.id)
        {
            source.check_is_complete()?;
        }
        let mut new = Subscription {
            header: DocumentHeader::first(Incarnation::fresh(), State::Live),
            container: container.clone(),
            name: name.clone(),
            feed: source.id,
            stream: source.topic.stream,
            created_at_ms: self.context.now_ms(),
            settings: settings.clone(),
            progress: Progress {
                position: resolve_position(&source, position.unwrap_or(tail)).await?,
                ..Progress::default()
            },
        };
        new.set_history(Positions(&source).history()?);
        if settings.has_timers {
            timers::check_retention(&source)?;
            let oldest = resolve_position(&source, 0).await?;
            timers::start(&source, &mut new, oldest).await?;
        }
        add_streams(self.subscriptions, &mut new, &settings.streams).await?;
        // If this fails, the next sweep tries again, and reports the cause.
        let _ = overlooked_answers::remove(self.subscriptions, &mut new)
            .boxed()
            .await;
        let stored = Documents(self.subscriptions).create(&mut new).await?;
        check_is_same(&stored, &settings)?;
        spare_stream(&source).boxed().await?;
        if stored.settings.has_chosen_arrival == Some(false) && settings.has_chosen_arrival() {
            let change = Change::choosing_arrival();
            let status = self.change_subscription(&stored, &change).boxed().await?;
            return Ok((status, Provision::Noop));
        }
        let provision = if stored == new {
            Provision::Created
        } else {
            Provision::Noop
        };
        Documents(self.subscriptions).announce(&source.topic).await;
        Ok((Status::committed(&source, stored, tail).await, provision))
    }

    /// Refuses a new subscription that no process would deliver. A retry for an existing one passes.
    pub(crate) async fn check_will_be_delivered(
        self,
        container: &ContainerName,
        name: &SubscriptionName,
        settings: &Settings,
    ) -> Result<()> {
        if settings.is_for_handler() || !lacks_deliverer(self.subscriptions).await? {
            return Ok(());
        }
        match self.subscription(container, name).await {
            Ok(found) if !self.has_ended(&found).await? => Ok(()),
            Ok(_) | Err(Error::NotFound(_)) => Err(Error::invalid(format!(
                "nothing would deliver this subscription, because this function has no delivery queue: {DELIVERER_ADVICE}"
            ))),
            Err(error) => Err(error),
        }
    }

    /// Refuses a new subscription that selects by what the feed of an encrypted basin hides. A retry for an existing one
    /// passes.
    async fn check_feed_shows(
        self,
        source: &TopicSource,
        name: &SubscriptionName,
        settings: &Settings,
    ) -> Result<()> {
        let hidden = if settings.has_timers {
            HIDDEN_DUE_TIMES
        } else if settings.to_query().names_type_or_tag() {
            HIDDEN_TERMS
        } else {
            return Ok(());
        };
        if !source.is_feed_of_encrypted_basin().await? {
            return Ok(());
        }
        match self.subscription(&source.topic.container, name).await {
            Ok(found) if !self.has_ended(&found).await? => Ok(()),
            Ok(_) | Err(Error::NotFound(_)) => Err(hidden_by_cipher(source, hidden)),
            Err(error) => Err(error),
        }
    }

    /// The stream that must get an event index before a subscription with these settings is created, if any.
    pub(crate) async fn stream_to_index(
        self,
        container: &ContainerName,
        name: &SubscriptionName,
        settings: &Settings,
    ) -> Result<Option<StreamName>> {
        if !settings.has_timers {
            return Ok(None);
        }
        let source = self.named_source(container, settings).await?;
        self.check_feed_shows(&source, name, settings)
            .boxed()
            .await?;
        timers::stream_to_index(&source.collected().await?, settings).await
    }

    /// Opens the feed or stream that stored or saved settings follow. Fails if a feed has taken the name of their
    /// stream, because its positions name other events.
    async fn required_source(
        self,
        container: &ContainerName,
        settings: &Settings,
    ) -> Result<TopicSource> {
        let source = self.named_source(container, settings).await?;
        match &settings.stream {
            Some(name) if source.feed.is_some() => Err(Error::invalid(format!(
                "stream `{name}` is the feed now, and not the stream that the subscription has followed: subscribe again"
            ))),
            _ => Ok(source),
        }
    }

    /// Opens the stream that these settings name, or the feed if they name it or no stream. Fails if it is missing, or
    /// cannot be followed with these settings.
    async fn named_source(
        self,
        container: &ContainerName,
        settings: &Settings,
    ) -> Result<TopicSource> {
        let (ContainerName::Basin(basin), Some(name)) = (container, &settings.stream) else {
            return self.required_feed(container).await;
        };
        let name = StreamName::try_from(name.as_str())
            .map_err(|why| Error::invalid(format!("`stream`: {why}")))?;
        let containers = &self.subscriptions.containers;
        let (_, stream) = containers.open_stream::<BasinRecord>(basin, &name).await?;
        let topic = Topic {
            container: container.clone(),
            stream: Some(stream.identity.hash()),
        };
        let source = self
            .subscriptions
            .source(&topic)
            .await?
            .ok_or_else(|| ServiceError::StreamNotFound(name.to_string()))?;
        let why = match &source.version()?.doc {
            found if found.is_feed() => return self.required_feed(container).boxed().await,
            _ if settings.selects_in_feed() => {
                "is not the feed, so this subscription follows one stream: leave out `prefix`, `types` and any `stream` in the `query`"
            }
            found if found.cipher.is_some() && settings.has_timers => {
                "is encrypted, which hides the due times of its events"
            }
            found if found.cipher.is_some() && !settings.query.is_empty() => {
                "is encrypted, which hides types and tags from a `query`"
            }
            found if found.cipher.is_some() && settings.has_event_format => {
                "is encrypted, which hides its events from a handler: only a subscription over HTTP without `format` can follow it"
            }
            _ if is_parked(container, &name) => "has the parked events, and cannot be followed",
            _ => return Ok(source),
        };
        Err(Error::invalid(format!("stream `{name}` {why}")))
    }

    async fn active_feed(self, container: &ContainerName) -> Result<Option<TopicSource>> {
        let topic = Topic::feed(container.clone());
        self.subscriptions.source(&topic).await
    }

    async fn required_feed(self, container: &ContainerName) -> Result<TopicSource> {
        if let Some(source) = self.active_feed(container).await? {
            return Ok(source);
        }
        // A missing basin or bucket gets its own error instead of `NoFeed`.
        self.feeds.setup().feed(container).await?;
        Err(Error::NoFeed(container.clone()))
    }

    /// Finds a subscription of Durable Streams by its name alone, which is unique across all buckets.
    pub(crate) async fn durable_subscription(
        self,
        name: &SubscriptionName,
    ) -> Result<Option<Subscription>> {
        let found = Documents(self.subscriptions)
            .load(&SubscriptionKey::durable(name))
            .await?;
        let Some(found) = found.filter(|found| found.doc.header.is_live()) else {
            return Ok(None);
        };
        let source = self.subscriptions.source_of(&found.doc).await?;
        Ok(source.map(|_| found.doc))
    }

    /// Loads a subscription of this container. Its feed may have ended.
    pub(crate) async fn subscription(
        self,
        container: &ContainerName,
        name: &SubscriptionName,
    ) -> Result<Subscription> {
        let found = Documents(self.subscriptions)
            .load(&SubscriptionKey::new(container, name))
            .await?
            .map(|found| found.doc);
        found
            .filter(|doc| doc.header.is_live() && doc.container == *container)
            .ok_or_else(|| Error::NotFound(name.clone()))
    }

    /// Whether the feed or stream of a subscription is gone, or belongs to a lost basin.
    pub(crate) async fn has_ended(self, doc: &Subscription) -> Result<bool> {
        match self.subscriptions.source_of(doc).await? {
            Some(source) => source.is_of_lost_basin().await,
            None => Ok(true),
        }
    }

    /// The manifest of the feed or stream that these settings would follow now.
    pub(crate) async fn followed_version(
        self,
        container: &ContainerName,
        settings: &Settings,
    ) -> Result<Arc<ManifestVersion>> {
        self.required_source(container, settings).await?.version()
    }

    pub(crate) async fn subscription_status(self, doc: Subscription) -> Result<Status> {
        Status::new(&self.subscriptions.collected_source(&doc).await?, doc).await
    }

    /// Lists a page of the waiting timers of a subscription by their due times. `cursor` is from the previous page.
    pub(crate) async fn list_timers(
        self,
        mut doc: Subscription,
        cursor: Option<&str>,
        size: PageSize,
    ) -> Result<timers::TimerPage> {
        let source = self.subscriptions.collected_source(&doc).await?;
        let positions = Positions(&source);
        let history = positions.history()?;
        positions.check(&mut doc).await?;
        let page = timers::list(&source, doc, history, cursor, size)
            .boxed()
            .await?;
        // A repair during the search may have given the positions to other events.
        positions.check_given(Some(history))?;
        Ok(page)
    }

    /// Lists subscriptions by name. Those with a damaged document appear as failed, without settings.
    pub(crate) async fn list_subscriptions(
        self,
        container: &ContainerName,
        after: &str,
        limit: usize,
    ) -> Result<Page<Status>> {
        let feed = match self.required_feed(container).await {
            Err(Error::NoFeed(_)) => None,
            feed => Some(feed?),
        };
        let mut entries = entries(self.context.store(), container).await?;
        entries.retain(|entry| {
            entry.name.as_str() > after && (entry.stream.is_some() || feed.is_some())
        });
        let needs_feed = entries.iter().any(|entry| entry.stream.is_none());
        let feed = &match feed {
            Some(feed) if needs_feed => Some(feed.collected().await?),
            _ => None,
        };
        let loads = futures::stream::iter(entries).map(|entry: Entry| async move {
            match self.listed_status(&entry, feed.clone()).boxed().await {
                Err(error) if error.is_damage() => {
                    Ok(Some(Status::damaged(&entry, &error, self.context.now_ms())))
                }
                status => status,
            }
        });
        let found = loads
            .buffered(LOADS_AT_ONCE)
            .try_filter_map(|status| std::future::ready(Ok(status)));
        let items = found.take(limit + 1).try_collect().await?;
        Ok(Page::of_first(items, limit))
    }

    async fn listed_status(
        self,
        entry: &Entry,
        feed: Option<TopicSource>,
    ) -> Result<Option<Status>> {
        let feed_id = feed.as_ref().map(|feed| feed.id);
        let Some(doc) = load_listed(self.context.store(), entry, feed_id).await? else {
            return Ok(None);
        };
        let source = if doc.stream.is_some() {
            self.subscriptions.source_of(&doc).await?
        } else {
            feed
        };
        let Some(source) = source else {
            return Ok(None);
        };
        Status::new(&source, doc).await.map(Some)
    }

    /// Finds the subscriptions of all visible containers that count as failed.
    pub(crate) async fn failing_subscriptions(
        self,
        is_visible: impl Fn(&ContainerName) -> bool,
    ) -> Result<Page<Entry>> {
        let listed = list_all(self.context.store(), ENTRIES.to_owned()).await?;
        let mut entries: Vec<_> = listed
            .iter()
            .filter_map(|listed| Entry::parse(&listed.key))
            .filter(|entry| is_visible(&entry.container))
            .collect();
        let has_more = entries.len() > SEARCHED_MAX;
        entries.truncate(SEARCHED_MAX);
        entries.dedup_by(|entry, previous| entry.container == previous.container);
        let loads = futures::stream::iter(entries).map(|first: Entry| async move {
            let listed = match self
                .list_subscriptions(&first.container, "", SEARCHED_MAX)
                .boxed()
                .await
            {
                Err(error) if error.is_missing_container() => Vec::new(),
                Err(error) if error.is_damage() => return Ok(vec![first]),
                page => page?.items,
            };
            let failing = listed
                .iter()
                .map(|status| &status.doc)
                .filter(|doc| doc.progress.failures > 0 && !doc.progress.is_paused);
            Ok::<_, Error>(failing.map(Subscription::entry).collect())
        });
        let found: Vec<_> = loads.buffered(LOADS_AT_ONCE).try_collect().await?;
        Ok(Page {
            items: found.into_iter().flatten().collect(),
            has_more,
        })
    }

    /// Changes this incarnation of a subscription.
    pub(crate) async fn change_subscription(
        self,
        doc: &Subscription,
        change: &Change,
    ) -> Result<Status> {
        self.subscriptions
            .check_url(change.url.as_deref(), &doc.settings)
            .await?;
        let source = self.subscriptions.collected_source(doc).await?;
        if let Some(query) = &change.query {
            let mut settings = doc.settings.clone();
            settings.set_query(query);
            // Refuses a query on an encrypted stream, whose types and tags cannot be read, and one that needs a feed.
            self.required_source(&doc.container, &settings).await?;
            if *query != doc.settings.to_query()
                && query.names_type_or_tag()
                && source.is_feed_of_encrypted_basin().boxed().await?
            {
                return Err(hidden_by_cipher(&source, HIDDEN_TERMS));
            }
        }
        Positions(&source).check_given(change.history)?;
        let tail = source.tail()?;
        let changed = Documents(self.subscriptions)
            .change(&doc.entry(), |doc| change.apply(&source, doc))
            .await;
        // A change with an unknown outcome may be stored, and idle senders would not notice it.
        if changed.as_ref().err().is_none_or(Error::is_indefinite) {
            Documents(self.subscriptions)
                .announce_revision(&source.topic)
                .await;
        }
        Ok(Status::committed(&source, changed?, tail).await)
    }

    /// Deletes a subscription if it exists.
    pub(crate) async fn unsubscribe(
        self,
        container: &ContainerName,
        name: &SubscriptionName,
    ) -> Result<()> {
        let ending = match self.subscription(container, name).await {
            Ok(doc) => vec![doc.entry()],
            Err(Error::NotFound(_)) => return Ok(()),
            Err(error) if error.is_damage() => entries(self.context.store(), container).await?,
            Err(error) => return Err(error),
        };
        let mut is_deleted = false;
        for entry in &ending {
            if entry.name != *name {
                continue;
            }
            match Documents(self.subscriptions).end(entry).await {
                Ok(()) => is_deleted = true,
                // A damaged document can have several entries, and ending the first one has replaced it.
                Err(error) if is_deleted => {
                    tracing::warn!(%error, "a deleted subscription leaves an entry to the sweeper");
                }
                Err(error) => return Err(error),
            }
            Documents(self.subscriptions).announce(&entry.topic()).await;
        }
        Ok(())
    }

    /// Creates a paused subscription from a backup, at its saved position or at `position`. Fails with [`Error::Taken`]
    /// if a subscription of another bucket has the name now.
    pub(crate) async fn restore_subscription(
        self,
        container: &ContainerName,
        saved: &Bytes,
        position: Option<u64>,
    ) -> Result<()> {
        let mut new = Subscription::decode_any(saved)
            .map_err(|error| crate::storage::Error::damaged("backup", error))?;
        let source = self.required_source(container, &new.settings).await?;
        let tail = source.refresh().await?;
        if new.settings.wake_bucket == new.container.as_str() {
            new.settings.wake_bucket = container.as_str().to_owned();
        }
        new.container = container.clone();
        new.stream = source.topic.stream;
        // In the same feed or stream, the saved history is kept, so that a repair since the backup is still noticed.
        // Otherwise the subscription adopts the current history.
        if new.feed != source.id || position.is_some() {
            new.feed = source.id;
            // Go back to the loss: the receiver has not seen the records that have those positions now.
            if let Some(lost_from) = new.progress.lost_from.take() {
                new.progress.position = lost_from;
            }
            new.set_history(Positions(&source).history()?);
        }
        new.progress.end_wake();
        new.progress.scanned_from = None;
        // The stored body of the receiver's last response may quote an event that the restore has erased.
        new.progress.batches.forget_answer();
        new.progress.is_paused = true;
        if let Some(position) = position {
            new.progress.move_to(position);
        }
        new.progress.position = new.progress.position.min(tail);
        if new.settings.has_timers {
            timers::build_index(&source).await;
        }
        let stored = Documents(self.subscriptions).create(&mut new).await?;
        if stored.container != *container {
            return Err(Error::Taken(new.name));
        }
        spare_stream(&source).boxed().await
    }
}

fn hidden_by_cipher(source: &TopicSource, hidden: &str) -> Error {
    Error::invalid(format!(
        "{} encrypts its streams, so its feed hides {hidden}",
        source.topic.container
    ))
}
