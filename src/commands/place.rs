//! Records the URL of a store when a server or delivery function starts, or warns that the store may be a copy.
//!
//! `service/subscriptions/place.rs` decides from the recorded URL whether subscriptions are delivered.

use bytes::Bytes;

use crate::config::Stores;
use crate::service::subscriptions::check_is_same_place;
use crate::storage::format::subscription::ENTRIES;
use crate::storage::key::PLACE;
use crate::store::{self, ListQuery, Store};
use crate::types::error::describe;

/// Records the store's URL, or logs a warning if the store may be a copy. Call this before the process begins to
/// deliver. A failure does not keep the process from starting.
pub(super) async fn record(store: &dyn Store, stores: &Stores) {
    match former_place(store, stores.main.to_string()).await {
        Ok(None) => {}
        Ok(Some(former)) => match check_is_same_place(&former, &stores.main) {
            Err(error) => tracing::warn!("{error}"),
            Ok(()) => tracing::warn!(
                "this store comes from {former:?}, and its subscriptions call the same receivers as there. If it is a copy, stop this \
             process, and make the copy with `leat backup` and `leat restore`, which pause them. If it was moved, delete its object \
             `{PLACE}` to end this warning"
            ),
        },
        Err(error) => tracing::info!(
            error = describe(&error),
            "could not check whether this store is a copy"
        ),
    }
}

/// The URL that the store has recorded, if it differs from `url` and the store has subscriptions. Otherwise `url`
/// becomes the recorded one.
async fn former_place(store: &dyn Store, url: String) -> store::Result<Option<String>> {
    if let Some(noted) = store.get(PLACE).await? {
        if noted.bytes == url {
            return Ok(None);
        }
        let any = ListQuery {
            prefix: ENTRIES.to_owned(),
            start_after: None,
            limit: 1,
        };
        if !store.list(any).await?.is_empty() {
            return Ok(Some(String::from_utf8_lossy(&noted.bytes).into_owned()));
        }
    }
    store.put(PLACE, Bytes::from(url)).await?;
    Ok(None)
}
