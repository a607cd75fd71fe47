//! Removes old generations of a backup, and the objects that no remaining generation needs.
//!
//! Generations share packs and chunks, so this is a mark-and-sweep garbage collection, which runs beside backups
//! without a lock. The order makes it safe: remove generations, list objects, *then* load the remaining generations. So
//! the run that wrote each listed object is known, and every object that a later run can reuse is marked (I-23). If the
//! backup changes in a way that leaves doubt, pruning fails before it removes any pack or chunk.
//!
//! An old generation may hold the last copy of records that the store has lost. So it is removed only if a later
//! generation was compared with it, does not ask to keep it, and can be read (I-29). While the last run could not read a
//! generation, nothing is removed.
//!
//! A crash leaves only unused objects, which the next pruning removes. See `docs/design/backup.md`.

mod unused;
pub(super) mod verify;

use std::collections::{HashMap, HashSet};

use futures::{StreamExt, TryStreamExt, stream};

use crate::backup::archive::Archive;
use crate::backup::archive::scan::Outlines;
use crate::backup::prune::unused::{Unused, overlaps, with_advice};
use crate::backup::prune::verify::Check;
use crate::backup::report::Pruned;
use crate::backup::{Error, Mode, Result};
use crate::runtime::{concurrent::ITEMS_AT_ONCE, progress::Progress};
use crate::storage::format::backup::{self, Generation, object_key};
use crate::types::time::rfc3339;

/// Prunes by age. If that would leave only the newest generation, the clock may be wrong. Then ages count from the second newest
/// generation instead of from now.
pub(super) async fn prune_older_than(
    archive: &Archive,
    age_ms: u64,
    now_ms: u64,
    mode: Mode,
) -> Result<Pruned> {
    let all = load_outlines(archive).await?;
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
    let all = load_outlines(archive).await?;
    remove(archive, &all, old_generations(&all, |_| before_ms), mode).await
}

/// Removes the `old` ones of `all` generations, and then the unused objects.
async fn remove(
    archive: &Archive,
    all: &[Generation],
    mut old: Vec<&Generation>,
    mode: Mode,
) -> Result<Pruned> {
    check_all_were_read(all)?;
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
    let ignored: &[String] = if mode == Mode::DryRun { &old } else { &[] };
    let Unused {
        objects: unused,
        kept,
        lost,
    } = Unused::find(archive, newest.as_ref(), ignored).await?;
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
            .try_for_each_concurrent(ITEMS_AT_ONCE, remove)
            .await?;
    }
    if let Some(key) = lost {
        return Err(Error::Refused(format!(
            "the newest generation needs `{key}`, which is missing: run `leat backup --full`"
        )));
    }
    let generations = old.len() as u64;
    Ok(Pruned {
        generations,
        kept,
        objects,
        bytes,
        age_counted_from: None,
        dry_run: mode == Mode::DryRun,
    })
}

/// The [`Outlines`] of all generations, oldest first. Fails if one cannot be read, because that one may need any other.
async fn load_outlines(archive: &Archive) -> Result<Vec<Generation>> {
    let mut outlines = Outlines::load(archive).await?;
    match outlines.damaged.pop() {
        Some((key, error)) => Err(with_advice(&key, error)),
        None => Ok(outlines.generations),
    }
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
        let is_intact = generation.is_complete()
            && generation.damage.is_empty()
            && generation.unread.is_empty();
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

/// Fails if the last run could not read a generation that is still there. It may have the only copy of lost records.
fn check_all_were_read(all: &[Generation]) -> Result<()> {
    let unread: HashSet<_> = backup::newest(all)
        .into_iter()
        .flat_map(|newest| &newest.unread)
        .collect();
    match all
        .iter()
        .map(Generation::key)
        .find(|key| unread.contains(key))
    {
        Some(key) => Err(Error::Refused(format!(
            "nothing was pruned, because the last run could not read `{key}`: put its objects back and run \
             `leat backup`, or delete that object of the backup if they are gone for good, which also gives up the \
             other streams and the lost records that only this generation has"
        ))),
        None => Ok(()),
    }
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
        if let Some(oldest) = archive.load(&oldest.key()).await? {
            check.skip_chunks_of(&oldest.doc).await?;
        }
        if !next.is_empty() && first_problem(archive, &mut check, next).await?.is_none() {
            continue;
        }
        if let Some(problem) = first_problem(archive, &mut check, newest.collect()).await? {
            return Err(Error::Refused(format!(
                "nothing was pruned, because older generations may have what {problem}. Put that object back. If it is gone for \
                 good, run `leat backup --full`, and follow its advice. If the store has lost those records, too, restore \
                 them from an older generation first, or add --accept-losses"
            )));
        }
    }
    Ok(())
}

async fn first_problem(
    archive: &Archive,
    check: &mut Check,
    outlines: Vec<&Generation>,
) -> Result<Option<String>> {
    for outline in outlines {
        let generation = archive
            .load(&outline.key())
            .await?
            .ok_or_else(overlaps)?
            .doc;
        check.read(&[&generation]).await?;
        if let Some(problem) = check.problems_of(&generation).first() {
            return Ok(Some(format!(
                "generation {} has lost: {problem}",
                rfc3339(generation.began_ms())
            )));
        }
    }
    Ok(None)
}
