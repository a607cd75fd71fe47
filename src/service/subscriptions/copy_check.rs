//! Keeps the copy of a store from calling the receivers of the original.
//!
//! A copy that was made with other tools has the subscriptions of the original, with their URLs and credentials. Nothing
//! tells it from a store that was moved. So servers and delivery functions record the store's URL in the object
//! `meta/place`, and no process delivers while that names another bucket, prefix or folder. An operator confirms a
//! move by deleting the object.
//!
//! Folders are compared by their canonical paths. Endpoints do not count, because one store can have several of them. A
//! process that has passed the check never repeats it.
//!
//! The object also shows a function without a delivery queue that some other process has been set up to deliver.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use crate::service::subscriptions::error::{Error, Result};
use crate::storage::format::subscription::Settings;
use crate::storage::key::STORE_URL;
use crate::store::{self, Store, StoreUrl};

/// The remedy for a function without a delivery queue.
pub(super) const DELIVERER_ADVICE: &str =
    "deploy the stack with `Subscriptions=enabled`, which sets LEAT_DELIVERY_QUEUE";

/// What a process has to do with the recorded URL, apart from checking it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryRole {
    /// A server, a program that delivers, or a delivery function, which records the URL if it is missing.
    Deliverer,
    /// A function without a delivery queue, which accepts new subscriptions only if a URL is recorded.
    WithoutQueue,
}

/// What a process knows about the URL of its store.
#[derive(Debug, Default)]
pub(super) struct CopyCheckState {
    /// The URL at which this process uses the store. Without it, nothing is checked.
    url: OnceLock<StoreUrl>,
    role: OnceLock<DeliveryRole>,
    has_passed: AtomicBool,
}

/// Compares the URL at which a process uses its store with the recorded one.
#[derive(Clone, Copy)]
pub(crate) struct CopyCheck<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) state: &'a CopyCheckState,
}

impl CopyCheck<'_> {
    /// Sets the URL at which this process uses the store. Only the first call counts.
    pub(crate) fn set_url(self, url: &StoreUrl) {
        self.state.url.get_or_init(|| url.clone());
    }

    /// Sets the role of this process. Only the first call counts.
    pub(crate) fn set_role(self, role: DeliveryRole) {
        self.state.role.get_or_init(|| role);
    }

    /// Fails if a subscription with these settings must not be delivered, because the store may be a copy. A handler in
    /// the process belongs to whoever has opened the copy, so it always passes.
    pub(super) async fn check(self, settings: &Settings) -> Result<()> {
        let CopyCheckState {
            url,
            role,
            has_passed,
        } = self.state;
        let is_needed = !settings.is_for_handler() && !has_passed.load(Ordering::Relaxed);
        let Some(url) = url.get().filter(|_| is_needed) else {
            return Ok(());
        };
        match load(self.store).await? {
            Some(recorded) => check_is_no_copy(&recorded, url)?,
            None if role.get() == Some(&DeliveryRole::Deliverer) => {
                self.store
                    .put(STORE_URL, Bytes::from(url_to_record(url)))
                    .await?;
            }
            None => {}
        }
        has_passed.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Whether this is a function without a delivery queue.
    pub(super) fn is_without_queue(self) -> bool {
        self.state.role.get() == Some(&DeliveryRole::WithoutQueue)
    }

    /// Whether this is a function without a delivery queue, and no server or delivery function has used the store.
    pub(super) async fn lacks_deliverer(self) -> Result<bool> {
        Ok(self.is_without_queue() && load(self.store).await?.is_none())
    }
}

async fn load(store: &dyn Store) -> store::Result<Option<String>> {
    let found = store.get(STORE_URL).await?;
    Ok(found.map(|found| String::from_utf8_lossy(&found.bytes).into_owned()))
}

/// The text that is recorded for a store with this URL.
pub(crate) fn url_to_record(url: &StoreUrl) -> String {
    url.without_links().to_string()
}

/// Fails unless both URLs have the same bucket and prefix, or lead to the same folder.
pub(crate) fn check_is_no_copy(recorded: &str, url: &StoreUrl) -> Result<()> {
    let own = url_to_record(url);
    // Releases up to 0.2.0 have recorded the path of a folder as it was given.
    let is_same = |recorded: StoreUrl| match url.bucket() {
        Some(bucket) => recorded.bucket() == Some(bucket),
        None => url_to_record(&recorded) == own,
    };
    if recorded == own || recorded.parse().is_ok_and(is_same) {
        return Ok(());
    }
    let advice_for_folders = if url.is_folder() {
        ". Servers that share a folder need the same path to it"
    } else {
        ""
    };
    Err(Error::invalid(format!(
        "this store comes from {recorded:?}, so it may be a copy, and delivers no subscriptions. \
         If it was moved, delete its object `{STORE_URL}`. If it is a copy, first pause its subscriptions or give them other receivers\
         {advice_for_folders}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_bucket_and_the_prefix_or_the_folder_count() {
        for (recorded, url, is_same) in [
            ("s3://main/a", "s3://main/a/?sse=AES256", true),
            ("http://minio:9000/main/a", "s3://main/a", true),
            ("file:///data", "file:///mnt/data", false),
            ("file:///data/./a/", "file:///data/b/../a", true),
            ("s3://main/a", "s3://staging/a", false),
            ("s3://main/a", "s3://main/a/b", false),
            ("s3://main", "file:///data", false),
            ("file:///data", "s3://main", false),
            ("damaged", "s3://main", false),
        ] {
            let checked = check_is_no_copy(recorded, &url.parse().unwrap());
            assert_eq!(checked.is_ok(), is_same, "{recorded} and {url}");
        }
    }

    #[test]
    fn a_link_counts_as_the_folder_to_which_it_led_when_it_was_recorded() {
        let root = tempfile::tempdir().unwrap();
        let url = |name| StoreUrl::of_folder(root.path().join(name)).unwrap();
        let link = root.path().join("current");
        std::os::unix::fs::symlink("original", &link).unwrap();
        let recorded = url_to_record(&url("current"));
        check_is_no_copy(&recorded, &url("original")).unwrap();
        check_is_no_copy(&url("current").to_string(), &url("original")).unwrap();

        std::fs::remove_file(&link).unwrap();
        std::os::unix::fs::symlink("copy", &link).unwrap();
        let error = check_is_no_copy(&recorded, &url("current")).unwrap_err();
        assert!(error.to_string().contains("need the same path"), "{error}");
    }
}
