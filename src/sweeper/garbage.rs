//! Finds and removes objects that no manifest refers to.
//!
//! Such an object is an orphan, or a writer has uploaded it and is about to commit it. Therefore the sweeper
//!
//! 1. lists the objects of the stream,
//! 2. raises the collection epoch of the stream by a commit, whatever others commit meanwhile,
//! 3. selects the listed objects that the manifest of exactly this commit does not refer to and that are older than the
//!    grace period,
//! 4. removes them.
//!
//! A writer does not commit objects that it uploaded under an earlier collection epoch; it uploads them again.
//!
//! So a racing writer either commits before step 2, and its object is kept, or can no longer commit that object (I-8,
//! I-12). This module has steps 1, 3 and 4, and its callers make the commit. After a crash, the next search finds the
//! remaining orphans.

use std::collections::HashSet;

use futures::{StreamExt, TryStreamExt};

use crate::storage::format::manifest::Manifest;
use crate::storage::format::segment_set::SegmentKeys;
use crate::storage::index_page::IndexWalk;
use crate::storage::key::{self, DataClass};
use crate::store::{Listed, Store, list_all};
use crate::sweeper::{CONCURRENT_REQUESTS, Result, report::Report};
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

/// Lists all chunks, index pages, segments and submissions of an incarnation. `manifest` is the current manifest of the stream name,
/// possibly of a later incarnation.
pub(crate) async fn list_incarnation(
    store: &dyn Store,
    manifest: &Manifest,
    incarnation: Incarnation,
) -> Result<Vec<Listed>> {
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
    // An interrupted process leaves its submission behind. If no commit has ever used the inbox, it is not listed, and
    // a lifecycle rule removes the submission.
    if manifest.inbox.epoch > 0 {
        prefixes.push(key::inbox(hash, incarnation));
        if manifest.has_used_express() {
            prefixes.push(key::express_inbox(hash, incarnation));
        }
    }
    let mut listed = Vec::new();
    for prefix in prefixes {
        listed.append(&mut list_all(store, prefix).await?);
    }
    Ok(listed)
}

/// Raises the collection epoch of the next version, so that writers commit no upload that was listed before.
pub(crate) fn end_uploads(next: &mut Manifest) {
    next.collection_epoch += 1;
    next.header.count_orphan_epoch();
}

/// Selects the listed objects that are older than the grace period and that this version of the manifest does not refer
/// to, neither directly nor through index pages. Segments count if they belong to a former event index.
pub(crate) async fn orphans(
    store: &dyn Store,
    manifest: &Manifest,
    listed: &[Listed],
    now_ms: u64,
) -> Result<Vec<UnusedObject>> {
    let is_old = |listed: &&Listed| listed.last_modified_ms.saturating_add(GRACE_MS) < now_ms;
    // If no object is old enough, the index pages need not be read.
    if !listed.iter().any(|listed| is_old(&listed)) {
        return Ok(Vec::new());
    }
    let mut used: HashSet<_> = manifest.side_objects().map(|object| object.id).collect();
    let mut walk = IndexWalk::new(store, manifest, manifest.levels.concat());
    while let Some(object) = walk.next().await? {
        used.insert(object.id);
    }
    let unused = listed.iter().filter(is_old).filter(|listed| {
        key::object_id(&listed.key).is_some_and(|id| !used.contains(&id))
            || SegmentKeys::is_of_former_index(manifest, &listed.key)
    });
    Ok(unused.cloned().map(UnusedObject::from).collect())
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
