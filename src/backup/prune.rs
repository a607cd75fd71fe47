//! Removes old generations of a backup, and the objects that no remaining generation needs.
//!
//! Generations share packs and chunks, so this is a mark-and-sweep garbage collection, which runs beside backups
//! without a lock. The order makes it safe: remove generations, list objects, *then* load the remaining generations. So
//! the run that wrote each listed object is known, and every object that a later run can reuse is marked (I-23). If the
//! backup changes in a way that leaves doubt, pruning fails before it removes any pack or chunk.
//!
//! An old generation may hold the last copy of records that the store has lost. So it is removed only if a later
//! generation was compared with it, does not ask to keep it, and can be read (I-29).
//!
//! A crash leaves only unused objects, which the next pruning removes. See `docs/design/backup.md`.

use std::collections::{BTreeMap, HashMap, HashSet};

use futures::{StreamExt, TryStreamExt, future::ready, stream};

use crate::backup::archive::{Archive, CHUNKS_AT_ONCE};
use crate::backup::{Error, Mode, Pruned, Result, verify::Check};
use crate::runtime::progress::Progress;
use crate::service::walk;
use crate::storage::format::backup::{self, Generation, OBJECTS, object_key, parse_object_key};
use crate::types::{error::describe, id::ObjectId, time::rfc3339};

/// The stored objects by run and id. The value is the object's size, or `None` once it is marked as used.
type Objects = BTreeMap<(ObjectId, ObjectId), Option<u64>>;

/// Prunes by age. If that would leave only the newest generation, the clock may be wrong. Then ages count from the second newest
/// generation instead of from now.
pub(super) async fn prune_older_than(
    archive: &Archive,
    age_ms: u64,
    now_ms: u64,
    mode: Mode,
) -> Result<Pruned> {
    let all = load_all(archive).await?;
    let before_ms = now_ms.saturating_sub(age_ms);
    // The time from which ages count in the scope of a generation, unless that time is now.
    let counted_from_ms = |generation: &Generation| {
        let mut complete = all
            .iter()
            .rev()
            .filter(|other| other.is_complete() && other.scope == generation.scope);
        let second_newest_ms = complete.nth(1)?.began_ms();
        (age_ms > 0 && second_newest_ms < before_ms).then_some(second_newest_ms)
    };
    let cutoff_ms = |generation: &Generation| {
        counted_from_ms(generation).map_or(before_ms, |from_ms| from_ms.saturating_sub(age_ms))
    };
    let pruned = remove(archive, &all, old_generations(&all, cutoff_ms), mode).await?;
    Ok(Pruned {
        age_counted_from: all.iter().rev().find_map(counted_from_ms).map(rfc3339),
        ..pruned
    })
}

pub(super) async fn prune(archive: &Archive, before_ms: u64, mode: Mode) -> Result<Pruned> {
    let all = load_all(archive).await?;
    remove(archive, &all, old_generations(&all, |_| before_ms), mode).await
}

/// Removes the `old` ones of `all` generations, and then the unused objects.
async fn remove(
    archive: &Archive,
    all: &[Generation],
    mut old: Vec<&Generation>,
    mode: Mode,
) -> Result<Pruned> {
    check_successors(archive, all, &old).await?;
    // Unfinished generations are removed first, and the others oldest first. So after an interruption, no unfinished generation lacks
    // its parent, and each complete one still has its successor.
    old.sort_by_key(|generation| generation.is_complete());
    let old: Vec<_> = old.into_iter().map(Generation::key).collect();
    let newest = all
        .iter()
        .rfind(|generation| generation.is_complete())
        .map(Generation::key);
    if mode == Mode::Apply {
        for key in &old {
            archive.store.delete(key).await?;
        }
    }
    let progress = archive.progress(|| Progress::show("Looking for unused objects", "generations"));
    let listed = walk::objects(&*archive.store, OBJECTS, None);
    let listed = listed.try_filter_map(|object| {
        let id = parse_object_key(&object.key);
        ready(Ok(id.map(|id| (id, Some(object.size)))))
    });
    let mut unused: Objects = listed.try_collect().await?;
    let mut kept = archive.generations().await?;
    if mode == Mode::DryRun {
        kept.retain(|key| !old.contains(key));
    }
    // The listing must still show the newest generation. Otherwise a folder that is briefly unmounted would make all
    // objects look unused.
    if kept.last() < newest.as_ref() {
        return Err(overlaps());
    }
    let mut packs = HashSet::new();
    let mut lost = None;
    for key in kept.iter().rev() {
        let absent = keep_used(archive, key, &kept, &mut packs, &mut unused)
            .await
            .map_err(|error| with_advice(key, error))?;
        // Report missing objects only for the newest generation known at the start. A later one has objects that the
        // listing could not include.
        if lost.is_none() && Some(key) == newest.as_ref() {
            lost = absent;
        }
        progress.add(1);
    }
    drop(progress);
    unused.retain(|_, size| size.is_some());

    let objects = unused.len() as u64;
    let bytes = unused.values().flatten().sum();
    if mode == Mode::Apply {
        let progress = &archive.progress(|| Progress::show_of("Removing", objects, "objects"));
        let remove = |key: String| async move {
            archive.store.delete(&key).await?;
            progress.add(1);
            Ok::<_, Error>(())
        };
        stream::iter(unused.into_keys())
            .map(|(run, id)| Ok(object_key(&run.to_string(), id)))
            .try_for_each_concurrent(CHUNKS_AT_ONCE, remove)
            .await?;
    }
    if let Some(key) = lost {
        return Err(Error::Refused(format!(
            "the newest generation needs `{key}`, which is missing: run `leat backup --full`"
        )));
    }
    let generations = old.len() as u64;
    let kept = kept.len() as u64;
    Ok(Pruned {
        generations,
        kept,
        objects,
        bytes,
        age_counted_from: None,
        dry_run: mode == Mode::DryRun,
    })
}

/// Says what to do about damage in a generation.
fn with_advice(key: &str, error: Error) -> Error {
    let advice =
        format!("to prune, run `leat backup --full`, and delete the object `{key}` of the backup");
    if error.is_damage() {
        Error::Refused(format!("{}; {advice}", describe(&error)))
    } else {
        error
    }
}

/// The error for a backup that has changed while it was pruned.
fn overlaps() -> Error {
    Error::Refused(
        "another process is changing the backup: prune again after the next run".to_owned(),
    )
}

/// All generations, oldest first. Fails if one cannot be read, because that one may need any other.
async fn load_all(archive: &Archive) -> Result<Vec<Generation>> {
    let mut all = Vec::new();
    for key in archive.generations().await?.iter().rev() {
        let found = archive
            .load(key)
            .await
            .map_err(|error| with_advice(key, error))?;
        all.extend(found.map(|found| found.doc));
    }
    all.reverse();
    Ok(all)
}

/// The generations that began before their cutoff and may be removed, oldest first.
fn old_generations(all: &[Generation], cutoff_ms: impl Fn(&Generation) -> u64) -> Vec<&Generation> {
    // Scopes that have a newer generation which is complete, or complete and without damage.
    let mut complete = HashSet::new();
    let mut intact = HashSet::new();
    let mut needed = backup::needed(all);
    let mut old = Vec::new();
    let mut dates_ms = HashMap::new();
    for generation in all.iter().rev() {
        // A generation with a date in the future is at least as old as the generations after it.
        let date_ms = dates_ms.entry(&generation.scope).or_insert(u64::MAX);
        *date_ms = generation.began_ms().min(*date_ms);
        let is_intact = generation.is_complete() && generation.damage.is_empty();
        let is_replaced = if is_intact {
            intact.contains(&generation.scope)
        } else {
            complete.contains(&generation.scope)
        };
        if is_replaced && *date_ms < cutoff_ms(generation) && !needed.contains(&generation.key()) {
            old.push(generation);
        } else if generation.is_complete() {
            if is_intact {
                intact.insert(&generation.scope);
            }
            complete.insert(&generation.scope);
        } else {
            needed.extend(generation.predecessors().cloned());
        }
    }
    old.reverse();
    old
}

/// Fails unless the generations that take the place of the `old` ones can be read: those that follow them, or else the newest.
///
/// Chunks that these share with the oldest generation are not read, because removing that generation does not make them worse. So each
/// chunk is usually read once in its life. Shared packs are read, because they may be needed for more rows than before.
async fn check_successors(
    archive: &Archive,
    all: &[Generation],
    old: &[&Generation],
) -> Result<()> {
    let needed = backup::needed(all);
    let mut old: Vec<_> = old
        .iter()
        .filter(|generation| generation.is_complete())
        .collect();
    while let Some(&oldest) = old.first() {
        let keys: HashSet<_> = old
            .extract_if(.., |generation| generation.scope == oldest.scope)
            .map(|generation| generation.key())
            .collect();
        let stays = |generation: &&Generation| {
            generation.scope == oldest.scope
                && generation.is_complete()
                && !keys.contains(&generation.key())
        };
        let next: Vec<_> = all
            .iter()
            .filter(stays)
            .filter(|generation| generation.predecessors().any(|key| keys.contains(key)))
            .collect();
        let newest = all
            .iter()
            .filter(stays)
            .filter(|generation| needed.contains(&generation.key()));
        let mut check = Check::new(archive);
        check.skip_chunks_of(oldest).await?;
        if !next.is_empty() && first_problem(&mut check, next).await?.is_none() {
            continue;
        }
        if let Some(problem) = first_problem(&mut check, newest.collect()).await? {
            return Err(Error::Refused(format!(
                "nothing was pruned, because older generations may have what {problem}. Run `leat backup --full`. If the store \
                 has lost that, too, restore it from an older generation first, or add --accept-losses"
            )));
        }
    }
    Ok(())
}

async fn first_problem(check: &mut Check, generations: Vec<&Generation>) -> Result<Option<String>> {
    for generation in generations {
        if let Some(problem) = check.generation(generation).await?.first() {
            return Ok(Some(format!(
                "generation {} has lost: {problem}",
                rfc3339(generation.began_ms())
            )));
        }
    }
    Ok(None)
}

/// Marks the objects as used that the generation with this key needs, or may need when it is complete. `packs` has the keys of the
/// packs that earlier calls have read. Returns the key of a needed object that is not stored.
async fn keep_used(
    archive: &Archive,
    key: &str,
    kept: &[String],
    packs: &mut HashSet<String>,
    objects: &mut Objects,
) -> Result<Option<String>> {
    let generation = archive.load(key).await?.ok_or_else(overlaps)?.doc;
    if !generation.is_complete() {
        if generation
            .parent
            .as_ref()
            .is_some_and(|parent| !kept.contains(parent))
        {
            return Err(overlaps());
        }
        // An unfinished run may still refer to any object that it has written, so all of them are kept.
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
        let rows = archive.load_pack(pack).await?;
        for row in rows.iter().filter(|row| !row.runs.is_empty()) {
            let manifest = row
                .manifest()
                .map_err(|why| Error::damaged(&pack.key, why))?;
            for (_, key) in row.chunks(&manifest) {
                keep(&key);
            }
        }
    }
    Ok(absent)
}
