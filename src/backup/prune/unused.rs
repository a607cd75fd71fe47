//! Finds the packs and chunks that no generation needs, without reading the packs of every generation.
//!
//! A run names only its own objects and those of its parent (I-23). So if the parent of a generation stays, it is
//! enough to keep all that the generation's run has written. Only the packs of a generation without such a parent must
//! be read, which is usually just the oldest one.
//!
//! The newest generation is read as well. That shows whether it lacks an object, and which uploads its run has not
//! used. Such uploads of other runs stay until their generation is the oldest.

use std::collections::{BTreeMap, HashSet};

use futures::{StreamExt, TryStreamExt, future::ready};

use crate::backup::archive::Archive;
use crate::backup::archive::scan::{batches, chunks_in};
use crate::backup::{Error, Result};
use crate::runtime::concurrent::each_up_to;
use crate::runtime::progress::Progress;
use crate::service::walk;
use crate::storage::format::backup::{OBJECTS, PackRef, parse_object_key};
use crate::types::{error::describe, id::ObjectId};

/// The result of the mark phase of a pruning.
pub(super) struct Unused {
    /// The objects by run and id. The value is the object's size, or `None` while it is marked as used.
    pub(super) objects: BTreeMap<(ObjectId, ObjectId), Option<u64>>,
    /// Number of the generations that stay.
    pub(super) kept: u64,
    /// The key of an object that the newest generation needs, but that is not stored.
    pub(super) lost: Option<String>,
}

/// What a generation needs in addition to the objects that stay for its parent.
enum Needs {
    /// Any object that this run has written.
    Run(Option<ObjectId>),
    /// These packs, and the chunks that they name.
    Packs(Vec<PackRef>),
}

impl Unused {
    /// Lists the objects, and then loads the generations, except the `ignored` ones. `newest` is the key of the newest
    /// generation that was complete before this call.
    pub(super) async fn find(
        archive: &Archive,
        newest: Option<&String>,
        ignored: &[String],
    ) -> Result<Self> {
        let progress =
            archive.progress(|| Progress::show("Looking for unused objects", "generations"));
        let listed = walk::objects(&*archive.store, OBJECTS, None).try_filter_map(|object| {
            let id = parse_object_key(&object.key);
            ready(Ok(id.map(|id| (id, Some(object.size)))))
        });
        let objects = listed.try_collect().await?;
        let mut kept = archive.generations().await?;
        kept.retain(|key| !ignored.contains(key));
        // The listing must still show the newest generation. Otherwise a folder that is briefly unmounted would make all
        // objects look unused.
        if kept.last() < newest {
            return Err(overlaps());
        }
        let mut unused = Self {
            objects,
            kept: kept.len() as u64,
            lost: None,
        };
        let loads = each_up_to(&kept, archive.generations_at_once(), |key| {
            load_needs(archive, key, &kept, newest)
        });
        let needs: Vec<_> = loads.try_collect().await?;
        let mut kept_runs = HashSet::new();
        let mut marked_packs = HashSet::new();
        for (key, needs) in kept.iter().zip(needs).rev() {
            match needs {
                Needs::Run(run) => kept_runs.extend(run),
                Needs::Packs(mut packs) => {
                    packs.retain(|pack| marked_packs.insert(pack.key.clone()));
                    let marked = unused.mark(archive, &packs).await;
                    let absent = marked.map_err(|error| with_advice(key, error))?;
                    // A later generation has objects that the listing could not include.
                    if Some(key) == newest {
                        unused.lost = absent;
                    }
                }
            }
            progress.add(1);
        }
        unused
            .objects
            .retain(|(run, _), size| size.is_some() && !kept_runs.contains(run));
        Ok(unused)
    }

    /// Marks packs and their chunks as used. Returns the key of one that is not stored.
    async fn mark(&mut self, archive: &Archive, packs: &[PackRef]) -> Result<Option<String>> {
        let mut absent = None;
        let mut keep =
            |key: &str| match parse_object_key(key).and_then(|id| self.objects.get_mut(&id)) {
                Some(size) => *size = None,
                None => absent = Some(key.to_owned()),
            };
        for pack in packs {
            keep(&pack.key);
        }
        let batches = batches(packs.iter().filter(|pack| pack.names_chunks));
        for batch in batches {
            let mut reads = chunks_in(archive, batch);
            while let Some((_, rows)) = reads.next().await {
                for (_, key) in rows?.iter().flat_map(|row| &row.chunks) {
                    keep(key);
                }
            }
        }
        Ok(absent)
    }
}

/// Loads what one of the `kept` generations needs, or may need when it is complete.
async fn load_needs(
    archive: &Archive,
    key: &String,
    kept: &[String],
    newest: Option<&String>,
) -> Result<Needs> {
    let found = archive
        .load(key)
        .await
        .map_err(|error| with_advice(key, error))?;
    let generation = found.ok_or_else(overlaps)?.doc;
    let run = Needs::Run(ObjectId::parse(&generation.run));
    let parent = generation.parent.as_ref();
    let keeps_parent = parent.is_some_and(|parent| kept.binary_search(parent).is_ok());
    if !generation.is_complete() {
        // An unfinished run may still refer to any object that it has written, or that its parent names.
        return if keeps_parent || parent.is_none() {
            Ok(run)
        } else {
            Err(overlaps())
        };
    }
    if keeps_parent && Some(key) != newest {
        return Ok(run);
    }
    Ok(Needs::Packs(generation.packs().cloned().collect()))
}

/// Says what to do about damage in a generation.
pub(super) fn with_advice(key: &str, error: Error) -> Error {
    let advice =
        format!("to prune, run `leat backup --full`, and delete the object `{key}` of the backup");
    if error.is_damage() {
        Error::Refused(format!("{}; {advice}", describe(&error)))
    } else {
        error
    }
}

/// The error for a backup that has changed while it was pruned.
pub(super) fn overlaps() -> Error {
    Error::Refused(
        "another process is changing the backup: prune again after the next run".to_owned(),
    )
}
