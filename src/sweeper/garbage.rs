//! Lists the objects of an incarnation, and removes objects.
//!
//! A stream can have millions of objects, and many streams are visited at once. So every listing goes page by page.

use futures::{StreamExt, TryStreamExt};

use crate::storage::format::manifest::Manifest;
use crate::storage::key::{self, DataClass};
use crate::store::{ListQuery, Listed, Pages, Store};
use crate::sweeper::{CONCURRENT_REQUESTS, LIST_KEYS, Result, report::Report};
use crate::types::id::Incarnation;

/// Grace period: age that an object must have before it can be removed as an orphan.
pub(crate) const GRACE_MS: u64 = 60 * 60 * 1_000;

/// First writer version whose tombstones say whether the stream had index pages.
const INDEX_USED_SINCE: u8 = 5;

/// Object that no manifest refers to any more.
#[derive(Clone, Debug)]
pub(crate) struct UnusedObject {
    pub(crate) key: String,
    /// Size, or 0 for an index page that was not listed.
    pub(crate) bytes: u64,
}

impl From<Listed> for UnusedObject {
    fn from(listed: Listed) -> Self {
        Self {
            key: listed.key,
            bytes: listed.size,
        }
    }
}

/// The prefixes of all chunks, index pages, segments and submissions of an incarnation. `manifest` is the current manifest
/// of the stream name, possibly of a later incarnation.
pub(super) fn prefixes(manifest: &Manifest, incarnation: Incarnation) -> Vec<String> {
    let hash = &manifest.hash;
    // Uploads that were never committed are in the class of the current configuration.
    let current = if manifest.header.is_live() {
        manifest.data_class().bit()
    } else {
        0
    };
    // No manifest knows what an interrupted restore has uploaded.
    let is_own = manifest.header.is_live() && manifest.header.incarnation == incarnation;
    let is_restored = key::is_restored(incarnation) && !is_own;
    // A tombstone that is the first version of its key may stand in the place of a lost manifest.
    let may_replace_loss = !manifest.header.is_live() && manifest.header.version == 1;
    let is_unknown = is_restored || may_replace_loss;
    let used = if is_unknown {
        u32::MAX
    } else {
        manifest.classes_used | current
    };
    let classes = DataClass::ALL
        .into_iter()
        .filter(|class| used & class.bit() != 0);
    let mut prefixes: Vec<_> = classes
        .map(|class| key::chunks(class, hash, incarnation))
        .collect();
    // After the loss of a tombstone, a later incarnation does not know what the earlier one had.
    let is_earlier = manifest.header.incarnation != incarnation;
    if is_unknown
        || is_earlier
        || manifest.may_have_chunks()
        || manifest.header.min_writer < INDEX_USED_SINCE
    {
        prefixes.push(key::pages(hash, incarnation));
    }
    // An interrupted process leaves its submission behind. For an inbox that no commit has used, see `unused_inbox`.
    if manifest.inbox.epoch > 0 {
        prefixes.push(key::inbox(hash, incarnation));
        if manifest.has_used_express() {
            prefixes.push(key::express_inbox(hash, incarnation));
        }
    }
    prefixes
}

/// The inbox in the main store, if no commit has used an inbox, so that [`prefixes`] leaves it out.
///
/// It can have the submission of a process that has stopped. In an S3 bucket, a lifecycle rule removes that, which saves
/// a listing for every stream.
pub(super) fn unused_inbox(manifest: &Manifest, incarnation: Incarnation) -> Option<String> {
    (manifest.inbox.epoch == 0).then(|| key::inbox(&manifest.hash, incarnation))
}

/// Like [`unused_inbox`] for the express store, which has no lifecycle rule.
pub(super) fn unused_express_inbox(
    manifest: &Manifest,
    incarnation: Incarnation,
) -> Option<String> {
    let is_unused = manifest.inbox.epoch == 0 && manifest.has_used_express();
    is_unused.then(|| key::express_inbox(&manifest.hash, incarnation))
}

/// The listing of a prefix.
pub(super) fn pages(prefix: String) -> Pages {
    Pages::new(ListQuery {
        prefix,
        start_after: None,
        limit: LIST_KEYS,
    })
}

/// Whether any object lies below these prefixes.
pub(super) async fn has_objects(store: &dyn Store, prefixes: Vec<String>) -> Result<bool> {
    for prefix in prefixes {
        let query = ListQuery {
            prefix,
            start_after: None,
            limit: 1,
        };
        if !store.list(query).await?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Removes objects and adds them to the report.
pub(crate) async fn remove(
    store: &dyn Store,
    objects: &[UnusedObject],
    report: &mut Report,
) -> Result<()> {
    let keys: Vec<_> = objects.iter().map(|object| object.key.clone()).collect();
    let removals = futures::stream::iter(keys).map(|key| async move { store.delete(&key).await });
    removals
        .buffer_unordered(CONCURRENT_REQUESTS)
        .try_collect::<()>()
        .await?;
    count(objects, report);
    Ok(())
}

pub(crate) fn count(objects: &[UnusedObject], report: &mut Report) {
    report.objects_removed += objects.len() as u64;
    report.bytes_removed += objects.iter().map(|object| object.bytes).sum::<u64>();
}
