//! Finds objects in a bucket that do not belong to the store.
//!
//! S3 applies a new lifecycle rule to old objects, too, and blocks public access for a whole bucket. So `leat setup`
//! looks for the objects of others before it changes either. It recognises them by their keys, and reads only the first
//! page of each of the store's folders, because a store can have billions of objects.

use crate::cli::setup::client::{Client, Result};
use crate::storage::key;
use crate::store::is_key;
use crate::types::id::{Incarnation, ObjectId};

/// A character that sorts after all characters in the keys of a store.
const AFTER_KEYS: char = '~';

/// Searches the first page of the listing below `prefix` for a key that does not belong to the store.
pub(super) async fn foreign_below(client: &Client, prefix: &str) -> Result<Option<String>> {
    let page = client.list(prefix, None).await?;
    let mut keys = page.keys.into_iter();
    Ok(keys.find(|key| folder_of(&client.target.prefix, key).is_none()))
}

/// A key anywhere in the bucket that is not one of the store.
pub(super) async fn foreign_in_bucket(client: &Client) -> Result<Option<String>> {
    let store = &client.target.prefix;
    let record = format!("{store}{}", key::STORE);
    // Without a store, even a key such as `index/home.html` is foreign.
    let has_store = client.list(&record, None).await?.keys.contains(&record);
    let mut start_after = None;
    loop {
        let page = client.list("", start_after.as_deref()).await?;
        let mut next = page.last;
        for key in page.keys {
            match folder_of(store, &key) {
                Some(folder) if has_store => {
                    next = next.max(Some(format!("{store}{folder}{AFTER_KEYS}")));
                }
                _ => return Ok(Some(key)),
            }
        }
        if !page.is_truncated || next <= start_after {
            return Ok(None);
        }
        start_after = next;
    }
}

/// The folder of the store with this prefix that contains a key; `None` if the store cannot have written the key.
fn folder_of(store: &str, key: &str) -> Option<&'static str> {
    let key = key.strip_prefix(store).filter(|key| is_key(key))?;
    let is_own = match key.split('/').collect::<Vec<_>>().as_slice() {
        ["data", _class, partition, incarnation, id] => {
            is_of_stream(partition, incarnation) && ObjectId::parse(id).is_some()
        }
        ["inbox", partition, incarnation, "hint"] => is_of_stream(partition, incarnation),
        ["inbox", partition, incarnation, _epoch, _id] => {
            is_of_stream(partition, incarnation) && key::parse_submission(key).is_some()
        }
        ["data" | "inbox", ..] => false,
        _ => true,
    };
    let mut folders = key::FOLDERS.into_iter();
    folders.find(|folder| is_own && key.starts_with(folder))
}

fn is_of_stream(partition: &str, incarnation: &str) -> bool {
    partition.len() == 2
        && partition.bytes().all(|digit| digit.is_ascii_hexdigit())
        && Incarnation::parse(incarnation).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::key::{DataClass, StreamKind};

    #[test]
    fn the_keys_of_a_store_belong_to_no_store_around_it() {
        let incarnation = Incarnation::fresh();
        let hash = key::stream_hash(StreamKind::S2, incarnation, "orders");
        let inbox = key::inbox(&hash, incarnation);
        for key in [
            key::chunk(DataClass::Days4, &hash, incarnation, ObjectId::fresh()),
            key::submission(&inbox, 7, ObjectId::fresh()),
            key::hint(&inbox),
            key::manifest(&hash),
            key::STORE.to_owned(),
        ] {
            assert!(folder_of("", &key).is_some(), "{key}");
            for store in ["leat/", "inbox/", "inbox/ab/", "data/4d/"] {
                let key = format!("{store}{key}");
                assert!(folder_of(store, &key).is_some(), "{key}");
                assert_eq!(folder_of("", &key), None, "{key}");
            }
        }
    }

    #[test]
    fn files_of_others_are_foreign_in_the_folders_of_a_store() {
        let id = Incarnation::fresh();
        for key in [
            "inbox/mail.eml",
            "inbox/26/january/hint",
            &format!("inbox/ab/{id}/mail.eml"),
            &format!("inbox/ab/{id}/2026/mail.eml"),
            &format!("data/4d/ab/{id}/scan.nii"),
            "index/my page.html",
            "photos/cat.jpg",
        ] {
            assert_eq!(folder_of("", key), None, "{key}");
        }
    }
}
