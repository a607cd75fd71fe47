//! Creates, shows, changes, deletes and restores subscriptions.

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};

use crate::service::context::Context;
use crate::service::durable;
use crate::service::durable::DurableStreams;
use crate::service::feed::Feeds;
use crate::service::subscriptions::documents::Documents;
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::source::Source;
use crate::service::subscriptions::{Subscriptions, durable_ref};
use crate::storage::cas::header::{DocumentHeader, State};
use crate::storage::format::subscription::{
    Delivery, Entry, Failure, NAMED_STREAMS_MAX, Progress, Settings, Subscription, SubscriptionKey,
};
use crate::storage::subscriptions::{entries, load_listed};
use crate::types::config::RetentionPolicy;
use crate::types::feed::FeedConfig;
use crate::types::stream::{Page, Provision};
use crate::types::{error::describe, id::Incarnation, name::ContainerName, subscription::SubscriptionName};

/// Subscriptions or streams that a request loads at the same time.
const LOADS_AT_ONCE: usize = 16;
/// Retention of a feed that nobody has asked for, but that a subscription needs.
const IMPLICIT_FEED_RETENTION: RetentionPolicy = RetentionPolicy::Age(7 * 24 * 60 * 60);

/// A subscription, compared with its feed.
#[derive(Debug)]
pub(crate) struct Status {
    pub(crate) doc: Subscription,
    pub(crate) tail: u64,
    pub(crate) lag_ms: u64,
}

impl Status {
    /// The status after a commit, which nothing may turn into an error.
    async fn committed(source: &Source, doc: Subscription, tail: u64) -> Self {
        Self::new(source, doc.clone()).await.unwrap_or(Self { doc, tail, lag_ms: 0 })
    }

    async fn new(source: &Source, mut doc: Subscription) -> Result<Self> {
        let (now_ms, mut scanned) = (source.subscriptions.context.now_ms(), doc.clone());
        // A feed that only needs more time has not failed.
        let blocked = source.failure.as_ref().filter(|error| !error.is_unfinished()).map(ToString::to_string);
        let (since_ms, problem) = match source.scan(&mut scanned).await {
            // The operator needs the subscription to move it past events that are damaged or refused.
            Err(error @ Error::Other(durable::Error::Other(_))) => (None, Some(format!("feed: {error}"))),
            // An earlier failure of the receiver comes first.
            since_ms => (since_ms?, blocked.filter(|_| scanned.progress.failures == 0)),
        };
        if let Some(message) = problem {
            scanned.progress.failures += 1;
            scanned.progress.last_error = Some(Failure { at_ms: now_ms, message });
        }
        if !doc.progress.is_paused {
            doc = scanned;
        }
        let tail = source.tail()?.max(doc.progress.position);
        Ok(Self { doc, tail, lag_ms: now_ms.saturating_sub(since_ms.unwrap_or(now_ms)) })
    }
}

/// Changes to a subscription.
#[derive(Debug, Default)]
pub(crate) struct Change {
    pub(crate) paused: Option<bool>,
    pub(crate) position: Option<u64>,
    pub(crate) url: Option<String>,
    pub(crate) batch_events: Option<u64>,
    pub(crate) timeout_ms: Option<u64>,
    /// Streams to name.
    pub(crate) add: Vec<String>,
    /// Stream to name no longer.
    pub(crate) remove: Option<String>,
}

impl Change {
    async fn apply(&self, source: &Source, mut doc: Subscription) -> Result<Subscription> {
        if !self.add.is_empty() || self.remove.is_some() {
            source.scan(&mut doc).await?;
            add_streams(&source.subscriptions, &mut doc, &self.add).await?;
        }
        let Subscription { settings, progress, .. } = &mut doc;
        if let Some(stream) = &self.remove {
            match progress.links.get_mut(stream) {
                Some(link) if settings.matches(stream) => link.is_named = false,
                _ => drop(progress.links.remove(stream)),
            }
        }
        if let Some(position) = self.position {
            move_to(source, &mut doc, position).await?;
        }
        let Subscription { settings, progress, .. } = &mut doc;
        if let Some(url) = &self.url {
            let refused = || Error::invalid("a subscription of type `pull-wake` has no `url`");
            settings.url.as_mut().ok_or_else(refused)?.clone_from(url);
        }
        if self.batch_events.or(self.timeout_ms).is_some() && settings.delivery() != Delivery::Events {
            return Err(Error::invalid("only a subscription of a basin has `batch_events` and `timeout_ms`"));
        }
        settings.batch_events = self.batch_events.unwrap_or(settings.batch_events);
        settings.timeout_ms = self.timeout_ms.unwrap_or(settings.timeout_ms);
        progress.is_paused = self.paused.unwrap_or(progress.is_paused);
        if let Some(wake) = progress.wake.as_mut().filter(|wake| wake.has_failed) {
            wake.due_ms = source.subscriptions.context.now_ms();
        }
        Ok(doc)
    }
}

/// Continues at the position of a client. Everything before it counts as acknowledged.
async fn move_to(source: &Source, doc: &mut Subscription, position: u64) -> Result<()> {
    doc.progress.move_to(resolve_position(source, position).await?);
    // The stored tails of the named streams lack the events that were skipped. So they begin at their ends again, and the
    // first event from the position on lowers the offset of its stream.
    let named: Vec<String> = std::mem::take(&mut doc.progress.links).into_keys().collect();
    add_streams(&source.subscriptions, doc, &named).await
}

/// Checks the position of a client. 0 stands for the oldest event that is kept.
async fn resolve_position(source: &Source, position: u64) -> Result<u64> {
    let tail = source.tail()?;
    if position == 0 && tail > 0 {
        return Ok(Box::pin(source.read(0, 1)).await?.expired);
    }
    if position > tail {
        source.check_is_complete()?;
        return Err(Error::invalid(format!(
            "`position` must be at most {tail}, the end of the feed, got {position}"
        )));
    }
    Ok(position)
}

/// Checks streams that a client wants to name, besides this many others.
fn check_named(bucket: &str, settings: &Settings, streams: &[String], others: usize) -> Result<()> {
    let count = others + streams.len();
    if count > NAMED_STREAMS_MAX {
        return Err(Error::invalid(format!(
            "a subscription can name {NAMED_STREAMS_MAX} streams, got {count}: use a pattern"
        )));
    }
    if settings.wake_bucket == bucket
        && settings.wake_stream.as_ref().is_some_and(|own| streams.contains(own))
    {
        return Err(Error::invalid(
            "`streams` must not contain the `wake_stream`: each wake would cause another",
        ));
    }
    Ok(())
}

/// Names streams. New ones begin at their tails.
async fn add_streams(
    subscriptions: &Subscriptions,
    doc: &mut Subscription,
    streams: &[String],
) -> Result<()> {
    let bucket = doc.container.as_str();
    let others = doc.progress.links.iter().filter(|(name, link)| link.is_named && !streams.contains(name));
    check_named(bucket, &doc.settings, streams, others.count())?;
    let targets: Vec<_> = streams.iter().filter_map(|name| durable_ref(bucket, name)).collect();
    let loads = futures::stream::iter(targets).map(|target| async move {
        match Box::pin(subscriptions.durable.durable_properties(&target)).await {
            Err(durable::Error::StreamNotFound(_) | durable::Error::DeletedWithForks(_)) => {
                Ok((target.name, 0))
            }
            properties => properties.map(|properties| (target.name, properties.tail)),
        }
    });
    for (name, tail) in loads.buffered(LOADS_AT_ONCE).try_collect::<Vec<_>>().await? {
        let full =
            || Error::invalid("the subscription tracks too many streams with pending work: acknowledge some");
        doc.progress.link(name.as_str(), tail).ok_or_else(full)?.is_named = true;
    }
    Ok(())
}

/// Creates, shows, changes, deletes and restores subscriptions.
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
        settings: Settings,
        position: Option<u64>,
    ) -> Result<(Status, Provision)> {
        check_named(container.as_str(), &settings, &settings.streams, 0)?;
        self.check_receiver(settings.url.as_deref()).await?;
        let check_is_same = |found: &Subscription| match found.container == *container
            && found.settings.is_repeated_by(&settings)
        {
            true => Ok(()),
            false => Err(Error::Taken(name.clone())),
        };
        if let ContainerName::Bucket(bucket) = container
            && self.subscriptions.source(container).await?.is_none()
        {
            self.durable_subscription(name).await?.as_ref().map_or(Ok(()), check_is_same)?;
            self.durable.buckets().ensure_bucket(bucket).await?;
            let begun = self.feeds.setup().feed(container).await?.map(|feed| feed.config);
            let config = begun.unwrap_or_else(|| FeedConfig {
                bodies: false,
                retention_policy: Some(IMPLICIT_FEED_RETENTION),
                ..FeedConfig::default()
            });
            Box::pin(self.feeds.setup().enable_feed(container, &config)).await?;
        }
        let source = self.required_source(container).await?.collected().await?;
        let tail = source.tail()?;
        // A new subscription that began at the end of the stored events would get changes from before its creation.
        if position.is_none()
            && source.failure.is_some()
            && !self.subscription(container, name).await.is_ok_and(|found| found.feed == source.id)
        {
            source.check_is_complete()?;
        }
        let mut new = Subscription {
            header: DocumentHeader::first(Incarnation::fresh(), State::Live),
            container: container.clone(),
            name: name.clone(),
            feed: source.id,
            created_at_ms: self.context.now_ms(),
            settings: settings.clone(),
            progress: Progress {
                position: resolve_position(&source, position.unwrap_or(tail)).await?,
                ..Progress::default()
            },
        };
        add_streams(self.subscriptions, &mut new, &settings.streams).await?;
        let stored = Documents(self.subscriptions).create(&mut new).await?;
        check_is_same(&stored)?;
        let provision = if stored == new { Provision::Created } else { Provision::Noop };
        Documents(self.subscriptions).announce(container).await;
        Ok((Status::committed(&source, stored, tail).await, provision))
    }

    async fn check_receiver(self, url: Option<&str>) -> Result<()> {
        let Some(url) = url else { return Ok(()) };
        self.subscriptions.webhooks()?.check(url).await.map_err(Error::UrlRejected)
    }

    async fn required_source(self, container: &ContainerName) -> Result<Source> {
        if let Some(source) = self.subscriptions.source(container).await? {
            return Ok(source);
        }
        // Fails if the container is missing.
        self.feeds.setup().feed(container).await?;
        Err(Error::NoFeed(container.clone()))
    }

    /// Finds a subscription of any bucket.
    pub(crate) async fn durable_subscription(self, name: &SubscriptionName) -> Result<Option<Subscription>> {
        let found = Documents(self.subscriptions).load(&SubscriptionKey::durable(name)).await?;
        let Some(found) = found.filter(|found| found.doc.header.is_live()) else { return Ok(None) };
        Ok(self.subscriptions.subscribed_feed(&found.doc).await?.map(|_| found.doc))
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

    /// Compares a subscription with its feed.
    pub(crate) async fn subscription_status(self, doc: Subscription) -> Result<Status> {
        Status::new(&self.subscriptions.collected_feed(&doc).await?, doc).await
    }

    /// Lists subscriptions by name. Those with a damaged document appear as failed, without settings.
    pub(crate) async fn list_subscriptions(
        self,
        container: &ContainerName,
        after: &str,
        limit: usize,
    ) -> Result<Page<Status>> {
        let mut page = Page { items: Vec::new(), has_more: false };
        let mut source = match self.required_source(container).await {
            Err(Error::NoFeed(_)) => return Ok(page),
            source => source?,
        };
        let mut entries = entries(self.context.store(), container).await?;
        entries.retain(|entry| entry.name.as_str() > after);
        if !entries.is_empty() {
            source = source.collected().await?;
        }
        let source = &source;
        let loads = futures::stream::iter(entries).map(|entry: Entry| async move {
            match load_listed(self.context.store(), &entry, source.id).await {
                Ok(Some(doc)) => Status::new(source, doc).await.map(Some),
                Ok(None) => Ok(None),
                Err(error) if error.is_damaged() => {
                    tracing::error!(error = describe(&error), subscription = %entry.name, "listing a damaged subscription");
let (mut doc, message) = (entry.tombstone(None), "it is damaged: delete it and create it again");
doc.progress.fail(message, self.context.now_ms());
Ok(Some(Status { doc, tail: 0, lag_ms: 0 }))
                }
                Err(error) => Err(error.into()),
            }
        });
        let found = loads.buffered(LOADS_AT_ONCE).try_filter_map(|status| std::future::ready(Ok(status)));
        page.items = found.take(limit + 1).try_collect().await?;
        page.has_more = page.items.len() > limit;
        page.items.truncate(limit);
        Ok(page)
    }

    /// Changes this incarnation of a subscription.
    pub(crate) async fn change_subscription(self, doc: &Subscription, change: &Change) -> Result<Status> {
        self.check_receiver(change.url.as_deref()).await?;
        let source = self.subscriptions.collected_feed(doc).await?;
        let tail = source.tail()?;
        let changed =
            Documents(self.subscriptions).change(&doc.entry(), |doc| change.apply(&source, doc)).await?;
        Documents(self.subscriptions).announce_revision(&doc.container).await;
        Ok(Status::committed(&source, changed, tail).await)
    }

    /// Deletes a subscription if it exists.
    pub(crate) async fn unsubscribe(self, container: &ContainerName, name: &SubscriptionName) -> Result<()> {
        let ending = match self.subscription(container, name).await {
            Ok(doc) => vec![doc.entry()],
            Err(Error::NotFound(_)) => return Ok(()),
            Err(error) if error.is_damage() => entries(self.context.store(), container).await?,
            Err(error) => return Err(error),
        };
        for entry in ending {
            if entry.name == *name {
                Documents(self.subscriptions).end(&entry).await?;
            }
        }
        Documents(self.subscriptions).announce(container).await;
        Ok(())
    }

    /// Creates a paused subscription from a backup, at its saved position or another one. Returns whether the container has a
    /// subscription of its name afterwards: another bucket may use the name.
    pub(crate) async fn restore_subscription(
        self,
        container: &ContainerName,
        saved: &Bytes,
        position: Option<u64>,
    ) -> durable::Result<bool> {
        let mut new =
            Subscription::decode_any(saved).map_err(|e| crate::storage::Error::damaged("backup", e))?;
        let source = self.required_source(container).await?;
        if new.settings.wake_bucket == new.container.as_str() {
            new.settings.wake_bucket = container.as_str().to_owned();
        }
        (new.container, new.feed) = (container.clone(), source.id);
        new.progress.end_wake();
        new.progress.is_paused = true;
        position.into_iter().for_each(|position| new.progress.move_to(position));
        new.progress.position = new.progress.position.min(source.refresh().await?);
        Ok(Documents(self.subscriptions).create(&mut new).await?.container == *container)
    }
}
