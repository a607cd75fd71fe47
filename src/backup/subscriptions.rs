//! Restores the subscriptions of a basin or bucket.
//!
//! Subscriptions come back paused, so that a restored copy of a store does not call production receivers. A saved
//! position is valid only in the feed or stream that it was saved with. So a subscription starts over in a rebuilt
//! feed, and is left out if another stream has taken the name of the one that it followed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::backup::archive::missing;
use crate::backup::restorer::Restorer;
use crate::backup::table::load_row;
use crate::backup::{Error, Mode, Restored, Result};
use crate::service::subscriptions::Error as SubscriptionError;
use crate::storage::format::backup::{Row, Subject};
use crate::storage::format::{manifest::Manifest, subscription::Subscription};
use crate::storage::subscriptions::{entries, load_listed};
use crate::types::id::Incarnation;
use crate::types::name::{ContainerName, StreamName};

/// Documents of subscriptions that wait for their feed or their streams.
pub(super) struct SavedSubscriptions {
    container: ContainerName,
    documents: BTreeMap<String, Bytes>,
}

/// The start of a feed that replaces the saved one.
#[derive(Clone, Copy)]
pub(super) struct FeedStart {
    pub(super) first: u64,
    /// The position in the saved feed before which events had expired, and so were not restored.
    pub(super) kept_from: u64,
}

impl FeedStart {
    /// The position at which a saved subscription starts in the new feed. If it had not yet delivered some events that
    /// are gone, that is just before the feed's first event, so that its receiver is told about the gap.
    fn position_for(self, document: &Bytes) -> u64 {
        match Subscription::decode_any(document) {
            Ok(saved) if saved.progress.position < self.kept_from => self.first.saturating_sub(1),
            _ => self.first,
        }
    }
}

fn followed_stream(document: &Bytes) -> Option<String> {
    Subscription::decode_any(document).ok()?.settings.stream
}

impl SavedSubscriptions {
    /// The subscriptions in the row of a basin or bucket that follow its feed.
    pub(super) fn of_feed(container: &ContainerName, row: &Row) -> Self {
        Self::select(container, row, |stream| stream.is_none())
    }

    /// The subscriptions in the row of a basin or bucket that each follow one stream.
    pub(super) fn of_streams(container: &ContainerName, row: &Row) -> Self {
        Self::select(container, row, |stream| stream.is_some())
    }

    fn select(container: &ContainerName, row: &Row, is_wanted: fn(Option<String>) -> bool) -> Self {
        let all = row
            .subscriptions
            .iter()
            .map(|(name, saved)| (name.clone(), Bytes::copy_from_slice(saved)));
        Self {
            container: container.clone(),
            documents: all
                .filter(|(_, saved)| is_wanted(followed_stream(saved)))
                .collect(),
        }
    }

    /// Leaves out the subscriptions that follow another stream.
    pub(super) fn keep_only(&mut self, stream: &str) {
        self.documents
            .retain(|_, saved| followed_stream(saved).is_some_and(|followed| followed == stream));
    }

    /// Creates the subscriptions that the store lacks. They are paused, at the `start` of another feed or else at their saved position.
    pub(super) async fn restore(
        &self,
        restorer: &Restorer,
        feed: Option<Incarnation>,
        start: Option<FeedStart>,
        report: &mut Restored,
    ) -> Result<()> {
        if self.documents.is_empty() {
            return Ok(());
        }
        let container = &self.container;
        let store = &**restorer.target.engine().store();
        let manage = restorer.target.subscriptions().manage();
        let mut existing = BTreeSet::new();
        let failed = |error: SubscriptionError| Error::Creation(error.into());
        for entry in entries(store, container).await? {
            let name = entry.name.to_string();
            if !self.documents.contains_key(&name) {
                continue;
            }
            let exists = match load_listed(store, &entry, feed).await {
                Err(error) if error.is_damaged() => {
                    report.problems.add(format!(
                        "{container}: subscription {name:?} is damaged in the store"
                    ));
                    true
                }
                Ok(Some(doc)) if doc.stream.is_some() => {
                    !Box::pin(manage.has_ended(&doc)).await.map_err(failed)?
                }
                found => found?.is_some(),
            };
            if exists {
                existing.insert(name);
            }
        }
        for (name, saved) in &self.documents {
            if existing.contains(name)
                || Box::pin(self.has_lost_its_stream(restorer, saved)).await?
            {
                continue;
            }
            let position = start.map(|start| start.position_for(saved));
            let created = match restorer.mode {
                Mode::DryRun => Ok(()),
                Mode::Apply => {
                    Box::pin(manage.restore_subscription(container, saved, position)).await
                }
            };
            match created {
                Ok(()) => report.subscriptions += 1,
                Err(SubscriptionError::Taken(_)) => report.problems.add(format!(
                    "{container}: another bucket has the name of its subscription {name:?}"
                )),
                // The subscription has ended with its stream, or the report already names that stream.
                Err(error) if error.is_missing_stream() => {}
                Err(error) => return Err(failed(error)),
            }
        }
        Ok(())
    }

    /// Whether a subscription follows a stream that is neither in the store nor being restored. Its position means nothing in
    /// another stream of that name.
    async fn has_lost_its_stream(&self, restorer: &Restorer, saved: &Bytes) -> Result<bool> {
        // A damaged document is reported later, when the subscription is created from it.
        let Ok(doc) = Subscription::decode_any(saved) else {
            return Ok(false);
        };
        let Some(Ok(name)) = doc.settings.stream.as_deref().map(StreamName::try_from) else {
            return Ok(false);
        };
        let manage = restorer.target.subscriptions().manage();
        let current = match manage
            .followed_version(&self.container, &doc.settings)
            .await
        {
            Ok(current) if current.doc.header.incarnation == doc.feed => return Ok(false),
            Ok(current) => Some(current),
            Err(error) if error.is_missing_stream() || error.is_missing_container() => None,
            // The real restore reports this error, after it has restored the streams.
            Err(_) if restorer.mode == Mode::DryRun => None,
            Err(error) => return Err(Error::Creation(error.into())),
        };
        let key = Subject::Stream(self.container.clone(), name).key();
        let Some(stream) = saved_stream(restorer, &key).await? else {
            return Ok(true);
        };
        // A restored stream has another incarnation, but keeps its time of creation.
        let is_replaced =
            current.is_some_and(|current| current.doc.created_at_ms != stream.created_at_ms);
        Ok(stream.header.incarnation != doc.feed || is_replaced)
    }
}

/// The manifest in a row of the generation that is being restored.
async fn saved_stream(restorer: &Restorer, key: &str) -> Result<Option<Manifest>> {
    let generation = restorer.archive.load(&restorer.generation).await?;
    let generation = generation.ok_or_else(|| missing(&restorer.generation))?;
    match load_row(&restorer.archive, &generation.doc, key).await {
        // The report names the damage already.
        Err(error) if error.is_damage() => Ok(None),
        row => Ok(row?.and_then(|row| row.manifest().ok())),
    }
}
