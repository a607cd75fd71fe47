//! Creates, changes and ends the documents of subscriptions, and their entries.
//!
//! A subscription needs two objects, which cannot be written atomically: its document, and an empty *entry* by which
//! listings find it. The entry is written before the document, and removed only after a commit that ends the
//! incarnation or makes its creation fail. So a crash can leave an entry without a subscription, which the sweeper
//! removes, but never a subscription that nobody finds.
//!
//! Processes cache listings and idle documents. Whoever changes a subscription *announces* that by replacing a small
//! object, whose ETag the schedulers compare in each round. If an announcement is lost, the next sweep that finds
//! undelivered work makes another. See `docs/design/subscriptions.md`.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;

use crate::engine::{Stream, Updated};
use crate::service::error::{Error as ServiceError, stream_error};
use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::reading::losses;
use crate::storage;
use crate::storage::cas::commit::{Commit, Outcome};
use crate::storage::cas::conflict::Conflict;
use crate::storage::cas::document::Versioned;
use crate::storage::cas::header::{Document, State};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::subscription::{
    Entry, Subscription, SubscriptionKey, Topic, changed_key, revised_key,
};
use crate::storage::header::DocumentHeader;
use crate::storage::key::ANY_FEED;
use crate::storage::subscriptions::entries;
use crate::store::{ETag, list_all};
use crate::types::id::{Incarnation, random_hex};
use crate::types::{error::describe, name::ContainerName};

/// How often a change is tried while its compare-and-swap loses to other writers.
const ATTEMPTS_MAX: usize = 16;

/// A stored version of a subscription, with the ETag that a commit over it needs.
pub(super) type SubscriptionVersion = Versioned<Subscription>;

/// The cached list of the subscriptions of a basin or bucket.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// ETags of the two announcement objects, read before the entries were listed. A new one under [`changed_key`]
    /// means "list again", and under [`revised_key`] also "reload the documents".
    pub(super) changed: Option<ETag>,
    pub(super) revised: Option<ETag>,
    pub(super) entries: Vec<Entry>,
}

/// Loads and commits the documents of subscriptions.
#[derive(Clone, Copy)]
pub(super) struct Documents<'a>(pub(super) &'a Subscriptions);

impl Documents<'_> {
    pub(super) async fn load(self, key: &SubscriptionKey) -> Result<Option<SubscriptionVersion>> {
        Ok(self.load_with_time(key).await?.map(|(found, _)| found))
    }

    /// Loads a document in any state, with the store's time of its last commit.
    pub(super) async fn load_with_time(
        self,
        id: &SubscriptionKey,
    ) -> Result<Option<(SubscriptionVersion, u64)>> {
        let key = Subscription::key(id);
        let Some(object) = self
            .0
            .context
            .store()
            .get(&key)
            .await
            .map_err(storage::Error::Store)?
        else {
            return Ok(None);
        };
        let doc = Subscription::decode(&object.bytes, id)
            .map_err(|why| storage::Error::damaged(key, why))?;
        let etag = object.etag;
        Ok(Some((Versioned { doc, etag }, object.last_modified_ms)))
    }

    /// Loads the incarnation that `entry` lists. Fails with [`Error::NotFound`] if that has ended or does not exist
    /// yet.
    pub(super) async fn load_live(self, entry: &Entry) -> Result<SubscriptionVersion> {
        let found = self
            .load(&entry.document())
            .await?
            .filter(|found| found.doc.is_live_as(entry));
        found.ok_or_else(|| Error::NotFound(entry.name.clone()))
    }

    async fn commit(
        self,
        base: Option<&SubscriptionVersion>,
        next: &Subscription,
    ) -> Result<Outcome<Subscription>> {
        let commit = Commit {
            id: &next.entry().document(),
            base,
            next,
            limits: &(),
            deadline: self.0.context.deadline(),
        };
        Ok(commit
            .send(self.0.context.store(), self.0.context.engine.latency())
            .boxed()
            .await?)
    }

    /// Tries once to commit `next`, a changed copy of `base`. It sets the header of `next` for that.
    pub(super) async fn replace(
        self,
        base: &SubscriptionVersion,
        next: &mut Subscription,
    ) -> Result<Outcome<Subscription>> {
        next.header = base
            .doc
            .header
            .next(base.doc.header.incarnation, State::Live);
        let outcome = self.commit(Some(base), next).await?;
        if let Outcome::Committed(_) = outcome {
            losses::report_commit(&base.doc, next);
        }
        Ok(outcome)
    }

    /// Loads a subscription, applies `change`, and commits the result if it differs. After a conflict, `change` runs
    /// again.
    pub(super) async fn change<F: Future<Output = Result<Subscription>>>(
        self,
        entry: &Entry,
        change: impl Fn(Subscription) -> F,
    ) -> Result<Subscription> {
        self.change_from(None, entry, change).await
    }

    /// Like [`Self::change`], but first tries the `known` version, which saves the load unless that is outdated.
    pub(super) async fn change_from<F: Future<Output = Result<Subscription>>>(
        self,
        mut known: Option<Box<SubscriptionVersion>>,
        entry: &Entry,
        change: impl Fn(Subscription) -> F,
    ) -> Result<Subscription> {
        for _ in 0..ATTEMPTS_MAX {
            let base = match known.take() {
                Some(known) => *known,
                None => self.load_live(entry).await?,
            };
            let mut next = change(base.doc.clone()).await?;
            if next == base.doc
                || matches!(self.replace(&base, &mut next).await?, Outcome::Committed(_))
            {
                return Ok(next);
            }
        }
        Err(busy(entry))
    }

    /// Stores a subscription under a new incarnation, unless its name is in use. Returns the subscription that has the name then.
    ///
    /// A subscription gives up its name once its source has ended, or belongs to a lost basin.
    pub(super) async fn create(self, new: &mut Subscription) -> Result<Subscription> {
        let store = self.0.context.store();
        if new.stream.is_some() {
            // Sweeps look for subscriptions only if this object exists. For a subscription of a feed, enabling the feed
            // has written it.
            store.put(ANY_FEED, Bytes::new()).await?;
        }
        for _ in 0..ATTEMPTS_MAX {
            // Load before writing the entry. Whoever removes the entry commits the document first, which then makes
            // this compare-and-swap fail. So no subscription exists without its entry.
            let base = self.load(&new.entry().document()).await?;
            if let Some(Versioned { doc, .. }) =
                base.as_ref().filter(|base| base.doc.header.is_live())
            {
                if let Some(source) = self.0.source_of(doc).await? {
                    if !source.is_of_lost_basin().boxed().await? {
                        return Ok(doc.clone());
                    }
                    tracing::warn!(
                        container = %doc.container,
                        subscription = %doc.name,
                        position = doc.progress.position,
                        "replacing a subscription that follows a stream of a lost basin; its waiting events are not sent"
                    );
                }
                self.end(&doc.entry()).await?;
                continue;
            }
            let tombstone = base.as_ref().map(|base| &base.doc.header);
            new.header =
                DocumentHeader::of_new_incarnation(tombstone, Incarnation::fresh(), State::Live);
            store.put(&new.entry().key(), Bytes::new()).await?;
            match self.commit(base.as_ref(), new).await? {
                Outcome::Committed(_) => return Ok(new.clone()),
                Outcome::Conflict(found) => {
                    let base = base.as_ref().map(|base| &base.doc);
                    Conflict::check(&new.entry().document(), base, &*new, &found.doc)?;
                    store.delete(&new.entry().key()).await?;
                }
            }
        }
        Err(busy(&new.entry()))
    }

    /// Ends an incarnation, even if its document is damaged.
    pub(super) async fn end(self, entry: &Entry) -> Result<()> {
        let store = self.0.context.store();
        let id = entry.document();
        let key = Subscription::key(&id);
        for _ in 0..ATTEMPTS_MAX {
            let found = store.get(&key).await?.map(|object| {
                let doc = Subscription::decode(&object.bytes, &id).unwrap_or_else(|_damaged| {
                    Subscription {
                        header: DocumentHeader::first(entry.incarnation, State::Live).restored(),
                        ..entry.tombstone(None)
                    }
                });
                Versioned {
                    doc,
                    etag: object.etag,
                }
            });
            if self.end_version(entry, found.as_ref()).await?.is_some() {
                return Ok(());
            }
        }
        Err(busy(entry))
    }

    /// Ends an incarnation or its creation, and removes its entry. `None` if `found` is not the current version any more.
    pub(super) async fn end_version(
        self,
        entry: &Entry,
        found: Option<&SubscriptionVersion>,
    ) -> Result<Option<()>> {
        let header = found.map(|found| &found.doc.header);
        // The incarnation has ended if the key has its tombstone, or a live document of another incarnation.
        let has_ended = header
            .is_some_and(|header| header.is_live() != (header.incarnation == entry.incarnation));
        if !has_ended
            && let Outcome::Conflict(_) = self.commit(found, &entry.tombstone(header)).await?
        {
            return Ok(None);
        }
        // The incarnation has ended, so the call must not fail any more. The sweeper removes an entry that is left.
        self.0.context.remove_unused(&entry.key()).await;
        Ok(Some(()))
    }

    /// The entries of a container as of its last announcement. One GET, unless there was another announcement.
    pub(super) async fn listing(self, container: &ContainerName) -> Result<Arc<Listing>> {
        Ok(self
            .listing_since(container, None)
            .await?
            .unwrap_or_default())
    }

    /// Like [`Self::listing`], but `None` if [`Listing::changed`] is still `known`. So a scheduler needs no LIST after
    /// the cache has dropped its container.
    pub(super) async fn listing_since(
        self,
        container: &ContainerName,
        known: Option<&ETag>,
    ) -> Result<Option<Arc<Listing>>> {
        let key = changed_key(container);
        let changed = self
            .0
            .context
            .store()
            .get(&key)
            .await?
            .map(|object| object.etag);
        if changed.as_ref() == known {
            return Ok(None);
        }
        let Some(changed) = changed else {
            return Ok(Some(Arc::default()));
        };
        let shared = &self.0.shared;
        let cached = || {
            let listing = shared.listings.get(&key)?;
            (listing.changed.as_ref() == Some(&changed)).then_some(listing)
        };
        let list = || {
            let subscriptions = self.0.clone();
            let container = container.clone();
            let changed = changed.clone();
            async move { Documents(&subscriptions).list(&container, changed).await }.boxed()
        };
        let announcement = (key.clone(), changed.clone());
        shared
            .listing_loads
            .run(announcement, cached, list)
            .await
            .map(Some)
    }

    /// Lists and caches the entries of a container, after the announcement `changed` was read.
    async fn list(self, container: &ContainerName, changed: ETag) -> Result<Arc<Listing>> {
        let store = self.0.context.store();
        let revised = store
            .get(&revised_key(container))
            .await?
            .map(|object| object.etag);
        let listing = Arc::new(Listing {
            changed: Some(changed),
            revised,
            entries: entries(store, container).await?,
        });
        self.0
            .shared
            .listings
            .insert(changed_key(container), listing.clone());
        Ok(listing)
    }

    /// Sets or clears the flag in a stream's manifest that makes its writers ask for a delivery after each append, and keeps
    /// delete-on-empty from deleting it.
    ///
    /// The flag must be set while the stream has subscriptions. A process lists them again after each change of the
    /// flag, so the last of several racing processes leaves it right.
    pub(super) async fn mark_stream(self, topic: &Topic) -> Result<()> {
        if topic.stream.is_none() {
            return Ok(());
        }
        let Some(source) = self.0.source(topic).await? else {
            return Ok(());
        };
        let has_entries = || async {
            let listed = list_all(self.0.context.store(), topic.prefix()).await?;
            Ok(!listed.is_empty())
        };
        set_followed(&source.stream, has_entries).await
    }

    /// Like [`Self::mark_stream`], but only logs a failure.
    pub(super) async fn try_mark_stream(self, topic: &Topic) {
        if let Err(error) = self.mark_stream(topic).await {
            tracing::warn!(
                error = describe(&error),
                "cannot mark a followed stream; the next sweep tries again"
            );
        }
    }

    /// Makes all processes list the subscriptions of a container again, and asks for a delivery.
    pub(super) async fn announce(self, topic: &Topic) {
        self.try_mark_stream(topic).await;
        let _ = self.touch(&changed_key(&topic.container)).await;
        self.0.request_delivery(topic).await;
    }

    /// Makes all processes list and load the subscriptions of a container again, and asks for a delivery.
    pub(super) async fn announce_revision(self, topic: &Topic) {
        let invalidated = self.invalidate_caches(&topic.container).await;
        self.try_mark_stream(topic).await;
        match (invalidated, self.0.shared.queue.get()) {
            (_, None) => {}
            (Ok(()), Some(queue)) => queue.request(topic).await,
            (Err(_), Some(queue)) => queue.request_announcement(topic).await,
        }
    }

    /// Makes all processes list and load the subscriptions of a container again, in their next rounds. A failure is
    /// already logged.
    pub(super) async fn invalidate_caches(self, container: &ContainerName) -> Result<()> {
        let revised = self.touch(&revised_key(container)).await;
        let changed = self.touch(&changed_key(container)).await;
        revised.and(changed)
    }

    /// The store's time of the last revision that was announced completely, or 0 if that is unknown.
    pub(super) async fn last_revision_ms(self, container: &ContainerName) -> Result<u64> {
        let mut earliest_ms = u64::MAX;
        for key in [revised_key(container), changed_key(container)] {
            let found = self.0.context.store().get(&key).await?;
            earliest_ms = earliest_ms.min(found.map_or(0, |object| object.last_modified_ms));
        }
        Ok(earliest_ms)
    }

    /// Overwrites an announcement object with random bytes, so that its ETag changes. A failure is already logged.
    async fn touch(self, key: &str) -> Result<()> {
        if let Err(error) = self.0.context.store().put(key, random_hex().into()).await {
            tracing::warn!(
                error = describe(&error),
                key,
                "a change of a subscription may take effect with the next sweep only"
            );
            return Err(error.into());
        }
        Ok(())
    }
}

/// Sets the flag of [`Documents::mark_stream`] to the result of `has_entries`, which it calls again after each change.
pub(super) async fn set_followed<F: Future<Output = Result<bool>>>(
    stream: &Stream,
    has_entries: impl Fn() -> F,
) -> Result<()> {
    for _ in 0..ATTEMPTS_MAX {
        let has_entries = has_entries().await?;
        let mark = |now: &Manifest| {
            if now.header.is_followed() == has_entries {
                return None;
            }
            let mut next = now.next();
            next.header.toggle_followed();
            Some(next)
        };
        let updated = stream.update_keeping_place(mark).boxed().await;
        let updated = updated.map_err(|error| stream_error(&stream.identity.name, error))?;
        if let Updated::Unchanged(_) = updated {
            break;
        }
    }
    Ok(())
}

fn busy(entry: &Entry) -> Error {
    ServiceError::TransactionConflict(entry.name.to_string()).into()
}
