//! Warns if a store with subscriptions is used in another place than before.
//!
//! Nothing tells a copy from a store that was moved, and that one must keep delivering. So only the operator can decide.

use bytes::Bytes;

use crate::config::Stores;
use crate::storage::format::subscription::ENTRIES;
use crate::storage::key::PLACE;
use crate::store::{self, ListQuery, Store};
use crate::types::error::describe;

/// Call it before a process begins to deliver. A failure of the store does not keep the process from starting.
pub(super) async fn warn_if_copied(store: &dyn Store, stores: &Stores) {
    match former_place(store, stores.main.to_string()).await {
        Ok(None) => {}
        Ok(Some(former)) => tracing::warn!(
            "this store comes from {former:?}, and its subscriptions call the same receivers as there. If it is a copy, stop this \
             process, and make the copy with `leat backup` and `leat restore`, which pause them. If it was moved, delete its object \
             `{PLACE}` to end this warning"
        ),
        Err(error) => tracing::info!(
            error = describe(&error),
            "could not check whether this store is a copy"
        ),
    }
}

/// The other URL that the store has noted, if it has subscriptions. Otherwise it notes this one.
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
