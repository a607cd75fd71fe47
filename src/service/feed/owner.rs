//! Finds the feeds that may have copies of a stream's records.
//!
//! The *owner* of a stream here is its basin or bucket, whose stored document is also called its *record*.
//!
//! Only that record names the feed. To take its absence for "no feed" would let an erasure miss copies, or a stream
//! leave a feed that a repair brings back. So [`Owner::load`] fails until the record is repaired.

use std::sync::Arc;

use futures::future::try_join_all;

use crate::service::context::Context;
use crate::service::error::{Cause, Error, Result};
use crate::service::feed::Feeds;
use crate::service::lifecycle::catalog::list_catalog;
use crate::storage::cas::document::load;
use crate::storage::damage::lost_container::LostContainer;
use crate::storage::format::{identity::Identity, manifest::Manifest};
use crate::types::name::{ContainerName, StreamName};
use crate::types::stream::ListRequest;

/// Manifests that a search for feeds loads at the same time.
const MANIFESTS_AT_ONCE: usize = 64;

/// The basin or bucket of a stream.
pub(crate) struct Owner {
    stream: Identity,
    /// The feed that the record of the basin or bucket names.
    pub(crate) linked_feed: Option<StreamName>,
    /// Whether a repair has renamed the basin or bucket. Its record then does not name the feed that it had before.
    is_renamed: bool,
}

impl Owner {
    /// Loads the basin or bucket of `stream`, under `known_name` or the name that a repair gives it. Fails while its
    /// record is lost, because that does not mean that the feed has ended.
    pub(crate) async fn load(
        feeds: &Feeds,
        known_name: &ContainerName,
        stream: &Identity,
    ) -> Result<Self> {
        let lost = LostContainer(stream.container);
        let new_name = lost.new_name(stream.kind);
        for name in [known_name, &new_name] {
            if let Some(header) = feeds.load_header(name).await?
                && header.incarnation == stream.container
            {
                return Ok(Self {
                    stream: stream.clone(),
                    linked_feed: header.feed_link().map(|link| link.config.name.clone()),
                    is_renamed: *name == new_name,
                });
            }
        }
        // No document has this incarnation, so it was deleted or lost. A deletion empties the catalog first (I-10), so
        // any remaining stream means a loss.
        let request = ListRequest {
            limit: 1,
            ..ListRequest::after(None)
        };
        let streams = list_catalog(&feeds.context, stream.container, &request).await?;
        if streams.items.is_empty() {
            return Ok(Self {
                stream: stream.clone(),
                linked_feed: None,
                is_renamed: false,
            });
        }
        Err(Error::Storage {
            message: format!("the record of {known_name} was lost"),
            source: Cause::Other(Arc::new(lost)),
        })
    }

    /// The names of the container's feeds. If a repair has renamed the container, this loads every manifest in it to
    /// find the earlier feed.
    pub(crate) async fn feeds(self, context: &Context) -> Result<Vec<StreamName>> {
        let mut feeds = Vec::from_iter(self.linked_feed.clone());
        let mut request = ListRequest::after(None);
        let mut has_more = self.is_renamed;
        while has_more {
            let page = list_catalog(context, self.stream.container, &request).await?;
            for entries in page.items.chunks(MANIFESTS_AT_ONCE) {
                let tests = entries
                    .iter()
                    .map(|entry| self.unlinked_feed(context, &entry.name));
                feeds.extend(try_join_all(tests).await?.into_iter().flatten());
            }
            request = ListRequest::after(page.items.last().map(|entry| &entry.name));
            has_more = page.has_more;
        }
        Ok(feeds)
    }

    async fn unlinked_feed(
        &self,
        context: &Context,
        name: &StreamName,
    ) -> Result<Option<StreamName>> {
        let identity = Identity {
            name: name.clone(),
            ..self.stream.clone()
        };
        let found = load::<Manifest>(context.store(), &identity).await?;
        let is_feed = found.is_some_and(|found| found.doc.is_feed());
        let is_linked = self.linked_feed.as_ref() == Some(name);
        Ok((is_feed && !is_linked).then_some(identity.name))
    }
}
