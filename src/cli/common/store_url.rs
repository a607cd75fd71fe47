//! Records the URL of a store when a server or delivery function starts, or warns that the store may be a copy.
//!
//! `service/subscriptions/copy_check.rs` decides from the recorded URL whether subscriptions are delivered.

use bytes::Bytes;

use crate::cli::config::Stores;
use crate::service::subscriptions::{check_is_no_copy, url_to_record};
use crate::storage::format::subscription::ENTRIES;
use crate::storage::key::STORE_URL;
use crate::store::{self, ListQuery, Store, StoreUrl};
use crate::types::error::describe;

/// Records the store's URL, or logs a warning if the store may be a copy. Call this before the process begins to
/// deliver. A failure does not keep the process from starting.
pub(crate) async fn record(store: &dyn Store, stores: &Stores) {
    match former_url(store, &stores.main).await {
        Ok(None) => {}
        Ok(Some(former)) => match check_is_no_copy(&former, &stores.main) {
            Err(error) => tracing::warn!("{error}"),
            Ok(()) => tracing::warn!(
                "this store comes from {former:?}, and its subscriptions call the same receivers as there. If it is a copy, stop this \
             process, and make the copy with `leat backup` and `leat restore`, which pause them. If it was moved, delete its object \
             `{STORE_URL}` to end this warning"
            ),
        },
        Err(error) => tracing::info!(
            error = describe(&error),
            "could not check whether this store is a copy"
        ),
    }
}

/// The URL that the store has recorded, if it names another location or endpoint than `url`, and the store has
/// subscriptions. Otherwise `url` becomes the recorded one.
async fn former_url(store: &dyn Store, url: &StoreUrl) -> store::Result<Option<String>> {
    let own = url_to_record(url);
    if let Some(noted) = store.get(STORE_URL).await? {
        let former = String::from_utf8_lossy(&noted.bytes).into_owned();
        if former == own {
            return Ok(None);
        }
        let is_same_folder = url.is_folder() && check_is_no_copy(&former, url).is_ok();
        let any = ListQuery {
            prefix: ENTRIES.to_owned(),
            start_after: None,
            limit: 1,
        };
        if !is_same_folder && !store.list(any).await?.is_empty() {
            return Ok(Some(former));
        }
    }
    store.put(STORE_URL, Bytes::from(own)).await?;
    Ok(None)
}
