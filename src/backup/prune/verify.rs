//! Lists the generations of a backup, and checks that they can be restored.
//!
//! The check reads every pack and chunk, but those that generations share only once. Damage goes into the report,
//! whereas an outage fails the call. Objects that a concurrent pruning has removed with their generation are no damage.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

use futures::StreamExt;

use crate::backup::archive::Archive;
use crate::backup::archive::scan::{RowChunks, batches, chunks_in};
use crate::backup::report::{Generations, Summary, Verified};
use crate::backup::{Error, Result};
use crate::runtime::concurrent::{each, each_up_to};
use crate::runtime::progress::Progress;
use crate::storage::format::backup::{self, Generation, PackRef, Subject, parse_object_key};
use crate::types::{error::describe, id::ObjectId, time::rfc3339};

pub(in crate::backup) async fn list(archive: &Archive) -> Result<Generations> {
    let mut list = Generations::default();
    let listed = archive.generations().await?;
    let mut loads = each_up_to(listed, archive.generations_at_once(), |key| async move {
        let found = archive.load(&key).await;
        found.map(|found| found.map(|found| Summary::from(&found.doc)))
    });
    while let Some(found) = loads.next().await {
        match found {
            Ok(summary) => list.generations.extend(summary),
            Err(error) => list.problems.add(problem(error)?),
        }
    }
    Ok(list)
}

pub(in crate::backup) async fn verify(archive: &Archive) -> Result<Verified> {
    let mut check = Check::new(archive);
    let strict = archive.strict();
    let mut keys = archive.generations().await?;
    keys.reverse();
    for keys in keys.chunks(archive.generations_at_once()) {
        let loaded: Vec<_> = each(keys, |key| strict.load(key)).collect().await;
        let mut complete: Vec<_> = loaded
            .iter()
            .flatten()
            .flatten()
            .map(|found| &found.doc)
            .collect();
        complete.retain(|generation| generation.is_complete());
        check.read(&complete).await?;
        let mut checked = Vec::new();
        for (key, found) in keys.iter().zip(loaded) {
            checked.push(match found {
                Ok(Some(found)) if found.doc.is_complete() => {
                    (key, found.doc.began_ms(), check.problems_of(&found.doc))
                }
                Ok(_) => continue,
                Err(error) => (
                    key,
                    backup::started_ms(key).unwrap_or_default(),
                    vec![problem(error)?],
                ),
            });
        }
        // Objects are pruned after their generation. So missing ones are no problem if the generation is gone by now.
        let remaining = each(checked, |(key, began_ms, problems)| async move {
            let is_pruned = !problems.is_empty() && matches!(archive.load(key).await, Ok(None));
            (!is_pruned).then_some((began_ms, problems))
        });
        let remaining: Vec<_> = remaining.collect().await;
        for (began_ms, problems) in remaining.into_iter().flatten() {
            check.report.generations += 1;
            for problem in problems {
                check
                    .report
                    .problems
                    .add(format!("generation {}: {problem}", rfc3339(began_ms)));
            }
        }
    }
    Ok(check.report)
}

/// Describes damage, and passes other errors on.
fn problem(error: Error) -> Result<String> {
    if error.is_damage() {
        Ok(describe(&error))
    } else {
        Err(error)
    }
}

/// Reads the objects of generations, each once.
pub(in crate::backup) struct Check {
    archive: Archive,
    progress: Progress,
    report: Verified,
    /// Runs and ids of the chunks that need not be read.
    intact: HashSet<Option<(ObjectId, ObjectId)>>,
    problems_of_packs: HashMap<String, Vec<String>>,
}

impl Check {
    pub(in crate::backup) fn new(archive: &Archive) -> Self {
        let progress = archive.progress(|| Progress::show("Verifying", "objects"));
        Self {
            archive: archive.strict(),
            progress,
            report: Verified::default(),
            intact: HashSet::new(),
            problems_of_packs: HashMap::new(),
        }
    }

    /// Excludes the chunks of `generation` from later checks, as far as its packs can be read.
    pub(in crate::backup) async fn skip_chunks_of(
        &mut self,
        generation: &Generation,
    ) -> Result<()> {
        let batches = batches(generation.packs().filter(|pack| pack.names_chunks));
        for batch in batches {
            let mut reads = chunks_in(&self.archive, batch);
            while let Some((_, rows)) = reads.next().await {
                let rows = match rows {
                    Err(error) if error.is_damage() => continue,
                    rows => rows?,
                };
                let chunks = rows.iter().flat_map(|row| &row.chunks);
                self.intact
                    .extend(chunks.map(|(_, key)| parse_object_key(key)));
            }
        }
        Ok(())
    }

    /// Reads the objects of these generations that were not read yet.
    pub(in crate::backup) async fn read(&mut self, generations: &[&Generation]) -> Result<()> {
        let batches = batches(
            generations
                .iter()
                .flat_map(|generation| generation.packs())
                .filter(|pack| !self.problems_of_packs.contains_key(&pack.key)),
        );
        for batch in batches {
            self.read_packs(batch).await?;
        }
        Ok(())
    }

    /// Describes what [`Self::read`] has found wrong with the objects of a generation.
    pub(in crate::backup) fn problems_of(&self, generation: &Generation) -> Vec<String> {
        let of_packs = generation
            .packs()
            .filter_map(|pack| self.problems_of_packs.get(&pack.key));
        let distinct: BTreeSet<_> = of_packs.flatten().cloned().collect();
        distinct.into_iter().collect()
    }

    /// Reads packs and their chunks, and notes the problems of each pack.
    async fn read_packs(&mut self, batch: Vec<&PackRef>) -> Result<()> {
        let archive = self.archive.clone();
        let mut readable = Vec::new();
        let mut reads = chunks_in(&archive, batch);
        while let Some((pack, rows)) = reads.next().await {
            match rows {
                Ok(rows) => {
                    self.count(pack.bytes);
                    readable.push((pack, rows));
                }
                Err(error) => {
                    self.problems_of_packs
                        .insert(pack.key.clone(), vec![problem(error)?]);
                }
            }
        }
        let rows: Vec<_> = readable.iter().flat_map(|(_, rows)| rows).collect();
        let damaged = self.read_chunks(rows).await?;
        for (pack, rows) in readable {
            let mut problems = Vec::new();
            for row in rows {
                for problem in row.chunks.iter().filter_map(|(_, key)| damaged.get(key)) {
                    problems.push(format!("{}: {problem}", Subject::describe(&row.row_key)));
                }
            }
            self.problems_of_packs.insert(pack.key.clone(), problems);
        }
        Ok(())
    }

    /// Reads the chunks of rows, and describes the damaged ones by their keys.
    async fn read_chunks(&mut self, rows: Vec<&RowChunks>) -> Result<HashMap<String, String>> {
        let archive = &self.archive.clone();
        let mut unread = BTreeMap::new();
        for row in rows {
            for (chunk, key) in &row.chunks {
                if !self.intact.contains(&parse_object_key(key)) {
                    unread.entry(key).or_insert((chunk, row.incarnation));
                }
            }
        }
        let mut reads = each(unread, |(key, (chunk, incarnation))| async move {
            let read = archive
                .load_chunk(&*archive.store, key, *chunk, incarnation)
                .await;
            (key, read.map(|_| chunk.chunk_bytes()))
        });
        let mut damaged = HashMap::new();
        while let Some((key, read)) = reads.next().await {
            match read {
                Ok(bytes) => {
                    self.count(bytes);
                    self.intact.insert(parse_object_key(key));
                }
                Err(error) => {
                    damaged.insert(key.clone(), problem(error)?);
                }
            }
        }
        Ok(damaged)
    }

    fn count(&mut self, bytes: u64) {
        self.report.objects += 1;
        self.report.bytes = self.report.bytes.saturating_add(bytes);
        self.progress.add(1);
        self.progress.add_bytes(bytes);
    }
}
