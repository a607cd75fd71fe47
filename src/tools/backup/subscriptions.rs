//! Restores the subscriptions of a basin or bucket.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::service::subscriptions::Error as SubscriptionError;
use crate::storage::format::{backup::Row, subscription::Subscription};
use crate::storage::subscriptions::{entries, load_listed};
use crate::tools::backup::restorer::Restorer;
use crate::tools::backup::{Error, Mode, Restored, Result};
use crate::types::{id::Incarnation, name::ContainerName};

/// Documents of subscriptions that wait for their feed or their streams.
pub(super) struct SavedSubscriptions {
    container: ContainerName,
    documents: BTreeMap<String, Bytes>,
}

fn followed_stream(document: &Bytes) -> Option<String> {
    Subscription::decode_any(document).ok()?.settings.stream
}

impl SavedSubscriptions {
    /// Those in the row of a basin or bucket that follow its feed.
    pub(super) fn of_feed(container: &ContainerName, row: &Row) -> Self {
        Self::select(container, row, |stream| stream.is_none())
    }

    /// Those that follow one stream.
    pub(super) fn of_streams(container: &ContainerName, row: &Row) -> Self {
        Self::select(container, row, |stream| stream.is_some())
    }

    fn select(container: &ContainerName, row: &Row, is_wanted: fn(Option<String>) -> bool) -> Self {
        let all = row.subscriptions.iter().map(|(name, saved)| (name.clone(), Bytes::copy_from_slice(saved)));
        Self {
            container: container.clone(),
            documents: all.filter(|(_, saved)| is_wanted(followed_stream(saved))).collect(),
        }
    }

    /// Leaves out those that follow another stream.
    pub(super) fn keep_only(&mut self, stream: &str) {
        self.documents.retain(|_, saved| followed_stream(saved).is_some_and(|followed| followed == stream));
    }

    /// Creates those that the store lacks, paused, at their saved position or another one.
    pub(super) async fn restore(
        &self,
        restorer: &Restorer,
        feed: Option<Incarnation>,
        position: Option<u64>,
        report: &mut Restored,
    ) -> Result<()> {
        if self.documents.is_empty() {
            return Ok(());
        }
        let (container, store) = (&self.container, &**restorer.target.engine().store());
        let (manage, mut existing) = (restorer.target.subscriptions().manage(), BTreeSet::new());
        let failed = |error: SubscriptionError| Error::Creation(error.into());
        for entry in entries(store, container).await? {
            let name = entry.name.to_string();
            if !self.documents.contains_key(&name) {
                continue;
            }
            let exists = match load_listed(store, &entry, feed).await {
                Err(error) if error.is_damaged() => {
                    report
                        .problems
                        .add(format!("{container}: subscription {name:?} is damaged in the store"));
                    true
                }
                Ok(Some(doc)) if doc.stream.is_some() => {
                    !Box::pin(manage.has_ended(&doc)).await.map_err(failed)?
                }
                found => found?.is_some(),
            };
            existing.extend(exists.then_some(name));
        }
        for (name, saved) in self.documents.iter().filter(|(name, _)| !existing.contains(*name)) {
            let created = Box::pin(manage.restore_subscription(container, saved, position));
            match if restorer.mode == Mode::DryRun { Ok(()) } else { created.await } {
                Ok(()) => report.subscriptions += 1,
                Err(SubscriptionError::Taken(_)) => report
                    .problems
                    .add(format!("{container}: another bucket has the name of its subscription {name:?}")),
                // It has ended with its stream, or the report names that stream.
                Err(error) if error.is_missing_stream() => {}
                Err(error) => return Err(failed(error)),
            }
        }
        Ok(())
    }
}
