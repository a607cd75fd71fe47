//! Keeps delete-on-empty from deleting a stream that has a subscription.
//!
//! A subscription ends with its stream, so the events of the next stream of that name would go nowhere. The sweeper
//! therefore spares a stream whose manifest has the flag of [`Documents::mark_stream`].
//!
//! That flag is set after a subscription is stored, and cleared after the last one has ended, so a crash can leave it
//! wrong. The creation of a subscription for such a stream succeeds only once the flag is set ([`spare_stream`]). And the
//! sweeper's daily visit to an empty stream clears a flag that is left over ([`Subscriptions::clear_unused_flag`]).

use std::collections::HashSet;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::engine::Stream;
use crate::service::error::Error as ServiceError;
use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::documents::{Documents, set_followed};
use crate::service::subscriptions::error::Result;
use crate::service::subscriptions::reading::source::TopicSource;
use crate::storage::format::subscription::{ENTRIES, Entry};
use crate::store::list_all;
use crate::types::id::StreamHash;

/// The streams that had subscriptions when this process last listed all entries, as each sweep does.
#[derive(Debug, Default)]
pub(super) struct FollowedStreams(Mutex<HashSet<StreamHash>>);

impl FollowedStreams {
    /// Replaces the streams by those of a new listing.
    pub(super) fn replace<'a>(&self, entries: impl Iterator<Item = &'a Entry>) {
        *self.0.lock() = entries.filter_map(|entry| entry.stream).collect();
    }
}

/// Protects the stream of a subscription that was just stored, if that stream has delete-on-empty. Fails if the sweeper has
/// deleted the stream first, which has ended the subscription.
pub(super) async fn spare_stream(source: &TopicSource) -> Result<()> {
    if source.feed.is_some() || source.version()?.doc.config.delete_on_empty_min_age_secs == 0 {
        return Ok(());
    }
    let documents = Documents(&source.subscriptions);
    if let Err(error) = documents.mark_stream(&source.topic).await
        && !error.is_missing_stream()
    {
        let message = "the subscription is stored, but its stream is not protected from `delete_on_empty` yet: repeat the request";
        let error = ServiceError::Indefinite {
            message: message.to_owned(),
            source: Arc::new(error),
        };
        return Err(error.into());
    }
    source.tail().map(drop)
}

impl Subscriptions {
    /// Clears the flag of a stream if it has no subscription any more. This needs no request if the last sweep of this
    /// process has found one.
    pub(crate) async fn clear_unused_flag(&self, stream: &Stream) -> Result<()> {
        let hash = stream.identity.hash();
        if self.shared.followed_streams.0.lock().contains(&hash) {
            return Ok(());
        }
        // The keys of entries begin with the name of the basin, which a stream does not know.
        let has_entries = || async {
            let listed = list_all(self.context.store(), ENTRIES.to_owned()).await?;
            let keys = listed.iter().map(|listed| &listed.key);
            let entries: Vec<_> = keys.filter_map(|key| Entry::parse(key)).collect();
            self.shared.followed_streams.replace(entries.iter());
            Ok(entries.iter().any(|entry| entry.stream == Some(hash)))
        };
        set_followed(stream, has_entries).await
    }
}
