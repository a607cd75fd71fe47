//! Keeps the copy of a store from calling the receivers of the original.
//!
//! A copy that was made with other tools has the subscriptions of the original, with their URLs and credentials. Nothing
//! tells it from a store that was moved. So servers and delivery functions record the store's URL in the object
//! `meta/place`, and no process delivers while that names another bucket, prefix or folder. An operator confirms a
//! move by deleting the object.
//!
//! Folders are compared by their canonical paths. Another endpoint only causes a warning, because one store can have
//! several of them. A process that has passed the check never repeats it.
//!
//! The object also shows a function without a delivery queue that some other process has been set up to deliver.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::error::{Error, Result};
use crate::storage::format::subscription::{ENTRIES, Settings};
use crate::storage::key::STORE_URL;
use crate::store::{self, ListQuery, Store, StoreUrl};
use crate::types::error::describe;

/// The remedy for a function without a delivery queue.
pub(super) const DELIVERER_ADVICE: &str =
    "deploy the stack with `Subscriptions=enabled`, which sets LEAT_DELIVERY_QUEUE";

/// What a process has to do with the recorded URL, apart from checking it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryRole {
    /// A long-running process or a delivery function. Once it can send webhooks, it records the URL if that is missing.
    Deliverer,
    /// A function without a delivery queue, which accepts new subscriptions only if a URL is recorded.
    WithoutQueue,
}

/// What the recorded URL names, compared with the URL at which a process uses the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin {
    SameUrl,
    /// The recorded URL leads to the folder of this process, by a path that is not canonical.
    SameFolder,
    /// The recorded URL has the bucket and prefix of this process, but another endpoint.
    OtherEndpoint,
    /// Another bucket, prefix or folder.
    OtherPlace,
}

impl Origin {
    fn of(recorded: &str, url: &StoreUrl) -> Self {
        let own = canonical(url);
        if recorded == own {
            return Self::SameUrl;
        }
        match recorded.parse::<StoreUrl>() {
            Ok(recorded) if url.bucket().is_some() && recorded.bucket() == url.bucket() => {
                Self::OtherEndpoint
            }
            // Releases up to 0.2.0 have recorded the path of a folder as it was given.
            Ok(recorded) if canonical(&recorded) == own => Self::SameFolder,
            _ => Self::OtherPlace,
        }
    }
}

/// Fails if a subscription with these settings must not be delivered, because the store may be a copy. A handler in
/// the process belongs to whoever has opened the copy, so it always passes.
pub(super) async fn check_is_no_copy(
    subscriptions: &Subscriptions,
    settings: &Settings,
) -> Result<()> {
    let Subscriptions {
        context, shared, ..
    } = subscriptions;
    let store = context.store();
    // A read-only server may serve a replica, whose original delivers the subscriptions.
    let is_exempt = settings.is_for_handler() || context.engine.is_read_only();
    let is_needed = !is_exempt && !shared.is_no_copy.load(Ordering::Relaxed);
    let Some(url) = context.store_url.as_ref().filter(|_| is_needed) else {
        return Ok(());
    };
    match load(store).await? {
        Some(recorded) if Origin::of(&recorded, url) == Origin::OtherPlace => {
            return Err(may_be_copy(&recorded, url));
        }
        None if shared.role == Some(DeliveryRole::Deliverer) && shared.webhooks.initialized() => {
            save(store, url).await?;
        }
        _ => {}
    }
    shared.is_no_copy.store(true, Ordering::Relaxed);
    Ok(())
}

/// Whether this is a function without a delivery queue.
pub(super) fn is_without_queue(subscriptions: &Subscriptions) -> bool {
    subscriptions.shared.role == Some(DeliveryRole::WithoutQueue)
}

/// Whether this is a function without a delivery queue, and no server or delivery function has used the store.
pub(super) async fn lacks_deliverer(subscriptions: &Subscriptions) -> Result<bool> {
    Ok(is_without_queue(subscriptions) && load(subscriptions.context.store()).await?.is_none())
}

/// Records the store's URL, or logs a warning if the store has subscriptions and may be a copy. A server or delivery
/// function calls this before it begins to deliver. A failure does not keep it from starting.
pub(crate) async fn record_store_url(store: &dyn Store, url: &StoreUrl) {
    if let Err(error) = record_or_warn(store, url).await {
        let error = describe(&error);
        tracing::info!(error, "could not check whether this store is a copy");
    }
}

async fn record_or_warn(store: &dyn Store, url: &StoreUrl) -> store::Result<()> {
    let Some(recorded) = load(store).await? else {
        return save(store, url).await;
    };
    let warning = match Origin::of(&recorded, url) {
        Origin::SameUrl => return Ok(()),
        Origin::SameFolder => return save(store, url).await,
        Origin::OtherEndpoint => format!(
            "this store comes from {recorded:?}, and its subscriptions call the same receivers as there. If it is a copy, \
             stop this process, and make the copy with `leat backup` and `leat restore`, which pause them. If it was \
             moved, delete its object `{STORE_URL}` to end this warning"
        ),
        Origin::OtherPlace => may_be_copy(&recorded, url).to_string(),
    };
    let any_subscription = ListQuery {
        prefix: ENTRIES.to_owned(),
        start_after: None,
        limit: 1,
    };
    if store.list(any_subscription).await?.is_empty() {
        return save(store, url).await;
    }
    tracing::warn!("{warning}");
    Ok(())
}

async fn load(store: &dyn Store) -> store::Result<Option<String>> {
    let found = store.get(STORE_URL).await?;
    Ok(found.map(|found| String::from_utf8_lossy(&found.bytes).into_owned()))
}

async fn save(store: &dyn Store, url: &StoreUrl) -> store::Result<()> {
    store.put(STORE_URL, Bytes::from(canonical(url))).await?;
    Ok(())
}

/// The text that is recorded for a store with this URL.
fn canonical(url: &StoreUrl) -> String {
    url.without_links().to_string()
}

fn may_be_copy(recorded: &str, url: &StoreUrl) -> Error {
    let advice_for_folders = if url.is_folder() {
        ". Servers that share a folder need the same path to it"
    } else {
        ""
    };
    Error::invalid(format!(
        "this store comes from {recorded:?}, so it may be a copy, and delivers no subscriptions. \
         If it was moved, delete its object `{STORE_URL}`. If it is a copy, first pause its subscriptions or give them other receivers\
         {advice_for_folders}"
    ))
}

#[cfg(test)]
mod tests {
    use super::Origin::{OtherEndpoint, OtherPlace, SameFolder, SameUrl};
    use super::*;

    #[test]
    fn only_the_bucket_and_the_prefix_or_the_folder_count() {
        for (recorded, url, expected) in [
            ("s3://main/a", "s3://main/a/?sse=AES256", SameUrl),
            ("http://minio:9000/main/a", "s3://main/a", OtherEndpoint),
            ("file:///data", "file:///mnt/data", OtherPlace),
            ("file:///data/./a/", "file:///data/b/../a", SameFolder),
            ("s3://main/a", "s3://staging/a", OtherPlace),
            ("s3://main/a", "s3://main/a/b", OtherPlace),
            ("s3://main", "file:///data", OtherPlace),
            ("file:///data", "s3://main", OtherPlace),
            ("damaged", "s3://main", OtherPlace),
        ] {
            let origin = Origin::of(recorded, &url.parse().unwrap());
            assert_eq!(origin, expected, "{recorded} and {url}");
        }
    }

    #[test]
    fn a_link_counts_as_the_folder_to_which_it_led_when_it_was_recorded() {
        let root = tempfile::tempdir().unwrap();
        let url = |name| StoreUrl::of_folder(root.path().join(name)).unwrap();
        let link = root.path().join("current");
        std::os::unix::fs::symlink("original", &link).unwrap();
        let recorded = canonical(&url("current"));
        assert_eq!(Origin::of(&recorded, &url("original")), SameUrl);
        let as_given = url("current").to_string();
        assert_eq!(Origin::of(&as_given, &url("original")), SameFolder);

        std::fs::remove_file(&link).unwrap();
        std::os::unix::fs::symlink("copy", &link).unwrap();
        assert_eq!(Origin::of(&recorded, &url("current")), OtherPlace);
        let error = may_be_copy(&recorded, &url("current"));
        assert!(error.to_string().contains("need the same path"), "{error}");
    }
}
