//! Lists generations, and checks that they can be restored.

use std::collections::{HashMap, HashSet};

use futures::{StreamExt, stream};

use crate::backup::archive::{Archive, CHUNKS_AT_ONCE};
use crate::backup::{Error, Generations, Result, Verified};
use crate::progress::Progress;
use crate::storage::format::backup::{self, PackRef, Subject, parse_object_key};
use crate::types::{error::describe, id::ObjectId, time::rfc3339};

pub(super) async fn list(archive: &Archive) -> Result<Generations> {
    let mut list = Generations::default();
    for key in archive.generations().await? {
        match archive.load(&key).await {
            Err(error) if error.is_damage() => list.problems.add(describe(&error)),
            found => list.generations.extend(found?.map(|found| (&found.doc).into())),
        }
    }
    Ok(list)
}

pub(super) async fn verify(archive: &Archive) -> Result<Verified> {
    let progress = archive.progress(|| Progress::show("Verifying", "objects"));
    let mut check = Check { archive, progress, report: Verified::default(), intact: HashSet::new() };
    let mut problems_of_packs = HashMap::new();
    for key in archive.generations().await?.iter().rev() {
        let mut problems = Vec::new();
        match archive.load(key).await {
            Ok(Some(found)) if found.doc.is_complete() => {
                for pack in found.doc.packs() {
                    if !problems_of_packs.contains_key(&pack.key) {
                        problems_of_packs.insert(pack.key.clone(), check.pack(pack).await?);
                    }
                    problems.extend(problems_of_packs.get(&pack.key).into_iter().flatten().cloned());
                }
            }
            Ok(_) => continue,
            Err(error) => problems.push(problem(error)?),
        }
        // The objects of a generation are pruned after it.
        if !problems.is_empty() && matches!(archive.load(key).await, Ok(None)) {
            continue;
        }
        check.report.generations += 1;
        problems.sort();
        problems.dedup();
        for problem in problems {
            let started = rfc3339(backup::started_ms(key).unwrap_or_default());
            check.report.problems.add(format!("generation {started}: {problem}"));
        }
    }
    Ok(check.report)
}

/// Describes damage, and passes other errors on.
fn problem(error: Error) -> Result<String> {
    if error.is_damage() { Ok(describe(&error)) } else { Err(error) }
}

struct Check<'a> {
    archive: &'a Archive,
    progress: Progress,
    report: Verified,
    /// Runs and ids of the chunks that were read.
    intact: HashSet<Option<(ObjectId, ObjectId)>>,
}

impl Check<'_> {
    /// Reads a pack and its chunks, and describes what is wrong.
    async fn pack(&mut self, pack: &PackRef) -> Result<Vec<String>> {
        let archive = self.archive;
        let rows = match archive.load_pack(pack).await {
            Ok(rows) => rows,
            Err(error) => return Ok(vec![problem(error)?]),
        };
        self.count(pack.bytes);
        let (mut chunks, mut problems) = (Vec::new(), Vec::new());
        for row in rows.iter().filter(|row| row.metered_bytes.is_some()) {
            let manifest = row.manifest().map_err(|why| Error::damaged(&pack.key, why))?;
            let new = row.chunks(&manifest).into_iter();
            let new = new.filter(|(_, key)| !self.intact.contains(&parse_object_key(key)));
            chunks.extend(new.map(|(r, key)| (row.key.clone(), manifest.header.incarnation, r, key)));
        }
        let reads = stream::iter(chunks).map(|(row, incarnation, r, key)| async move {
            let read = archive.load_chunk(&*archive.store, &key, r, incarnation).await;
            (row, key, read.map(|_| r.chunk_bytes()))
        });
        let mut reads = reads.buffered(CHUNKS_AT_ONCE);
        while let Some((row, key, read)) = reads.next().await {
            match read {
                Ok(bytes) => {
                    self.count(bytes);
                    self.intact.insert(parse_object_key(&key));
                }
                Err(error) => problems.push(format!("{}: {}", Subject::describe(&row), problem(error)?)),
            }
        }
        Ok(problems)
    }

    fn count(&mut self, bytes: u64) {
        self.report.objects += 1;
        self.report.bytes += bytes;
        self.progress.add(1);
        self.progress.add_bytes(bytes);
    }
}
