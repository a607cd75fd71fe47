//! Removes old generations, and the objects that no other one needs.
//!
//! The order is: remove generations, list objects, *then* load the remaining generations. So the run of every listed object is
//! known, and whatever a later run can use again is named by one of them (I-23).

use std::collections::{BTreeMap, HashSet};

use futures::{StreamExt, TryStreamExt, future::ready, stream};

use crate::backup::archive::{Archive, CHUNKS_AT_ONCE};
use crate::backup::{Error, Mode, Pruned, Result};
use crate::progress::Progress;
use crate::storage::format::backup::{OBJECTS, object_key, parse_object_key};
use crate::{types::id::ObjectId, walk};

/// Sizes of objects, by run and id.
type Objects = BTreeMap<(ObjectId, ObjectId), u64>;

pub(super) async fn prune(archive: &Archive, before_ms: u64, mode: Mode) -> Result<Pruned> {
    let old = old_generations(archive, before_ms).await?;
    if mode == Mode::Apply {
        for key in &old {
            archive.store.delete(key).await?;
        }
    }
    let progress = archive.progress(|| Progress::show("Looking for unused objects", "generations"));
    let listed = walk::objects(&*archive.store, OBJECTS, None);
    let listed = listed.try_filter_map(|it| ready(Ok(parse_object_key(&it.key).map(|id| (id, it.size)))));
    let mut unused: Objects = listed.try_collect().await?;
    let mut kept = archive.generations().await?;
    kept.retain(|key| mode == Mode::Apply || !old.contains(key));
    keep_used(archive, &kept, &mut unused, progress).await?;

    let (objects, bytes) = (unused.len() as u64, unused.values().sum());
    if mode == Mode::Apply {
        let progress = &archive.progress(|| Progress::show_of("Removing", objects, "objects"));
        let remove = |(run, id): (ObjectId, ObjectId)| async move {
            archive.store.delete(&object_key(&run.to_string(), id)).await.map(|()| progress.add(1))
        };
        stream::iter(unused.into_keys()).map(Ok).try_for_each_concurrent(CHUNKS_AT_ONCE, remove).await?;
    }
    let (generations, kept) = (old.len() as u64, kept.len() as u64);
    Ok(Pruned { generations, kept, objects, bytes, dry_run: mode == Mode::DryRun })
}

/// Keys of the generations that may be removed, newest first.
async fn old_generations(archive: &Archive, before_ms: u64) -> Result<Vec<String>> {
    // Scopes that have a newer generation which is complete, or complete and without damage.
    let (mut complete, mut intact) = (HashSet::new(), HashSet::new());
    let (mut parents, mut old) = (HashSet::new(), Vec::new());
    for key in archive.generations().await?.into_iter().rev() {
        let Some(generation) = archive.load(&key).await?.map(|found| found.doc) else { continue };
        let is_intact = generation.is_complete() && generation.damage.is_empty();
        let is_replaced = if is_intact { &intact } else { &complete }.contains(&generation.scope);
        if is_replaced && generation.started_ms < before_ms && !parents.contains(&key) {
            old.push(key);
        } else if generation.is_complete() {
            intact.extend(is_intact.then(|| generation.scope.clone()));
            complete.insert(generation.scope);
        } else {
            parents.extend(generation.parent);
        }
    }
    Ok(old)
}

/// Takes everything out of `unused` that these generations need, or may need when they are complete.
async fn keep_used(
    archive: &Archive,
    keys: &[String],
    unused: &mut Objects,
    progress: Progress,
) -> Result<()> {
    let overlaps = || {
        Error::Refused("another process is changing the backup: prune again after the next run".to_owned())
    };
    let mut packs = HashSet::new();
    for key in keys {
        let generation = archive.load(key).await?.ok_or_else(overlaps)?.doc;
        if !generation.is_complete() {
            if generation.parent.as_ref().is_some_and(|parent| !keys.contains(parent)) {
                return Err(overlaps());
            }
            let own = ObjectId::parse(&generation.run);
            unused.retain(|(run, _), _| Some(*run) != own);
        }
        let mut keep = |key: &str| parse_object_key(key).map(|id| unused.remove(&id));
        for pack in generation.packs() {
            keep(&pack.key);
            if !pack.names_chunks || !packs.insert(pack.key.clone()) {
                continue;
            }
            for row in archive.load_pack(pack).await?.iter().filter(|row| !row.runs.is_empty()) {
                for (_, key) in row.chunks(&row.manifest().map_err(|why| Error::damaged(&pack.key, why))?) {
                    keep(&key);
                }
            }
        }
        progress.add(1);
    }
    Ok(())
}
