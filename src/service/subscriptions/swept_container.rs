//! The requests that a sweep makes at most once for all subscriptions of a basin or bucket.
//!
//! An announcement makes every deliverer list all subscriptions of the container again. With one announcement for each
//! followed stream, the listed bytes would grow with the square of the streams. So the first visit that needs an
//! announcement makes it, and concurrent visits wait for it. No visit waits for the scans of other streams, so a slow
//! stream or the end of the sweep's time holds up no delivery.

use tokio::sync::OnceCell;

use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::documents::Documents;
use crate::service::subscriptions::error::Result;
use crate::service::subscriptions::reading::source::TopicSource;
use crate::types::{id::Incarnation, name::ContainerName};

/// What the visits of one sweep to the topics of a container share.
pub(super) struct SweptContainer<'a> {
    documents: Documents<'a>,
    name: &'a ContainerName,
    /// The incarnation of the basin that a check has found not to be lost.
    checked_basin: OnceCell<Incarnation>,
    last_revision_ms: OnceCell<u64>,
    announcement: OnceCell<()>,
}

impl<'a> SweptContainer<'a> {
    pub(super) fn new(subscriptions: &'a Subscriptions, name: &'a ContainerName) -> Self {
        Self {
            documents: Documents(subscriptions),
            name,
            checked_basin: OnceCell::new(),
            last_revision_ms: OnceCell::new(),
            announcement: OnceCell::new(),
        }
    }

    /// Like [`TopicSource::check_basin`], but one successful check counts for all streams of that incarnation of the basin.
    pub(super) async fn check_basin(&self, source: &TopicSource) -> Result<()> {
        if source.feed.is_some() {
            return Ok(());
        }
        let basin = source.stream.identity.container;
        let check = || async { source.check_basin().await.map(|()| basin) };
        if *self.checked_basin.get_or_try_init(check).await? == basin {
            return Ok(());
        }
        source.check_basin().await
    }

    /// Makes all processes list and load the subscriptions again, unless this sweep has done so.
    pub(super) async fn announce(&self) {
        let announce = || async {
            // All topics depend on this announcement, so it gets a second attempt. An attempt for each topic would make
            // the visits wait for a failing store one after another.
            if self.documents.invalidate_caches(self.name).await.is_err() {
                let _ = self.documents.invalidate_caches(self.name).await;
            }
        };
        self.announcement.get_or_init(announce).await;
    }

    /// Announces the container unless a revision was announced after `written_ms`, a time of the store. A document that
    /// was written then may hold a change whose own announcement was lost.
    pub(super) async fn announce_write(&self, written_ms: u64) {
        // A needless announcement is harmless, so a time that cannot be loaded counts as long ago.
        let load = || async {
            self.documents
                .last_revision_ms(self.name)
                .await
                .unwrap_or(0)
        };
        if *self.last_revision_ms.get_or_init(load).await <= written_ms {
            self.announce().await;
        }
    }
}
