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
use crate::{types::error::describe, types::id::ObjectId, walk};

/// The stored objects by run and id, with their sizes as long as they seem unused.
type Objects = BTreeMap<(ObjectId, ObjectId), Option<u64>>;

pub(super) async fn prune(archive: &Archive, before_ms: u64, mode: Mode) -> Result<Pruned> {
    let (old, newest) = old_generations(archive, before_ms).await?;
    if mode == Mode::Apply {
        for key in &old {
            archive.store.delete(key).await?;
        }
    }
    let progress = archive.progress(|| Progress::show("Looking for unused objects", "generations"));
    let listed = walk::objects(&*archive.store, OBJECTS, None);
    let listed =
        listed.try_filter_map(|it| ready(Ok(parse_object_key(&it.key).map(|id| (id, Some(it.size))))));
    let mut unused: Objects = listed.try_collect().await?;
    let mut kept = archive.generations().await?;
    kept.retain(|key| mode == Mode::Apply || !old.contains(key));
    let (mut packs, mut lost) = (HashSet::new(), None);
    for key in kept.iter().rev() {
        let absent =
            keep_used(archive, key, &kept, &mut packs, &mut unused).await.map_err(|error| at(key, error))?;
        // A generation that was completed later has objects that were not listed.
        lost = lost.or(absent.filter(|_| Some(key) == newest.as_ref()));
        progress.add(1);
    }
    drop(progress);
    unused.retain(|_, size| size.is_some());

    let (objects, bytes) = (unused.len() as u64, unused.values().flatten().sum());
    if mode == Mode::Apply {
        let progress = &archive.progress(|| Progress::show_of("Removing", objects, "objects"));
        let remove = |(run, id): (ObjectId, ObjectId)| async move {
            archive.store.delete(&object_key(&run.to_string(), id)).await.map(|()| progress.add(1))
        };
        stream::iter(unused.into_keys()).map(Ok).try_for_each_concurrent(CHUNKS_AT_ONCE, remove).await?;
    }
    if let Some(key) = lost {
        return Err(Error::Refused(format!(
            "the newest generation needs `{key}`, which is missing: run `leat backup --full`"
        )));
    }
    let (generations, kept) = (old.len() as u64, kept.len() as u64);
    Ok(Pruned { generations, kept, objects, bytes, dry_run: mode == Mode::DryRun })
}

/// Says what to do about damage in a generation.
fn at(key: &str, error: Error) -> Error {
    let advice = format!("to prune, run `leat backup --full`, and delete the object `{key}` of the backup");
    if error.is_damage() { Error::Refused(format!("{}; {advice}", describe(&error))) } else { error }
}

/// Keys of the generations that may be removed, newest first, and of the newest complete one.
async fn old_generations(archive: &Archive, before_ms: u64) -> Result<(Vec<String>, Option<String>)> {
    // Scopes that have a newer generation which is complete, or complete and without damage.
    let (mut complete, mut intact) = (HashSet::new(), HashSet::new());
    let (mut parents, mut old, mut newest) = (HashSet::new(), Vec::new(), None);
    for key in archive.generations().await?.into_iter().rev() {
        let Some(generation) =
            archive.load(&key).await.map_err(|error| at(&key, error))?.map(|found| found.doc)
        else {
            continue;
        };
        let is_intact = generation.is_complete() && generation.damage.is_empty();
        let is_replaced = if is_intact { &intact } else { &complete }.contains(&generation.scope);
        if is_replaced && generation.started_ms < before_ms && !parents.contains(&key) {
            old.push(key);
        } else if generation.is_complete() {
            intact.extend(is_intact.then(|| generation.scope.clone()));
            complete.insert(generation.scope);
            newest.get_or_insert(key);
        } else {
            parents.extend(generation.parent);
        }
    }
    Ok((old, newest))
}

/// Marks what one of the `kept` generations needs, or may need when it is complete, apart from the `packs` of earlier calls.
/// Returns the key of such an object that is not stored.
async fn keep_used(
    archive: &Archive,
    key: &str,
    kept: &[String],
    packs: &mut HashSet<String>,
    objects: &mut Objects,
) -> Result<Option<String>> {
    let overlaps = || {
        Error::Refused("another process is changing the backup: prune again after the next run".to_owned())
    };
    let generation = archive.load(key).await?.ok_or_else(overlaps)?.doc;
    if !generation.is_complete() {
        if generation.parent.as_ref().is_some_and(|parent| !kept.contains(parent)) {
            return Err(overlaps());
        }
        let own = ObjectId::parse(&generation.run);
        objects.retain(|(run, _), _| Some(*run) != own);
    }
    let mut absent = None;
    let mut keep = |key: &str| match parse_object_key(key).and_then(|id| objects.get_mut(&id)) {
        Some(size) => *size = None,
        None => absent = Some(key.to_owned()),
    };
    for pack in generation.packs() {
        keep(&pack.key);
        if !pack.names_chunks || !packs.insert(pack.key.clone()) {
            continue;
        }
        for row in archive.load_pack(pack).await?.iter().filter(|row| !row.runs.is_empty()) {
            let manifest = row.manifest().map_err(|why| Error::damaged(&pack.key, why))?;
            row.chunks(&manifest).iter().for_each(|(_, key)| keep(key));
        }
    }
    Ok(absent)
}
