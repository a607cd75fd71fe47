//! Lists the generations of a backup, and checks that they can be restored.
//!
//! The check reads every pack and chunk, but those that generations share only once. Damage goes into the report,
//! whereas an outage fails the call. Objects that a concurrent pruning has removed with their generation are no damage.

use std::collections::{BTreeSet, HashMap, HashSet};

use futures::{StreamExt, stream};

use crate::backup::archive::{Archive, CHUNKS_AT_ONCE};
use crate::backup::{Error, Generations, Result, Verified};
use crate::runtime::progress::Progress;
use crate::storage::format::backup::{self, Generation, PackRef, Subject, parse_object_key};
use crate::types::{error::describe, id::ObjectId, time::rfc3339};

pub(super) async fn list(archive: &Archive) -> Result<Generations> {
    let mut list = Generations::default();
    for key in archive.generations().await? {
        match archive.load(&key).await {
            Err(error) if error.is_damage() => list.problems.add(describe(&error)),
            found => list
                .generations
                .extend(found?.map(|found| (&found.doc).into())),
        }
    }
    Ok(list)
}

pub(super) async fn verify(archive: &Archive) -> Result<Verified> {
    let mut check = Check::new(archive);
    for key in archive.generations().await?.iter().rev() {
        let (began_ms, problems) = match check.archive.load(key).await {
            Ok(Some(found)) if found.doc.is_complete() => {
                (found.doc.began_ms(), check.generation(&found.doc).await?)
            }
            Ok(_) => continue,
            Err(error) => (
                backup::started_ms(key).unwrap_or_default(),
                vec![problem(error)?],
            ),
        };
        // Objects are pruned after their generation. So missing ones are no problem if the generation is gone by now.
        if !problems.is_empty() && matches!(archive.load(key).await, Ok(None)) {
            continue;
        }
        check.report.generations += 1;
        for problem in problems {
            check
                .report
                .problems
                .add(format!("generation {}: {problem}", rfc3339(began_ms)));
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
pub(super) struct Check {
    archive: Archive,
    progress: Progress,
    report: Verified,
    /// Runs and ids of the chunks that need not be read.
    intact: HashSet<Option<(ObjectId, ObjectId)>>,
    problems_of_packs: HashMap<String, Vec<String>>,
}

impl Check {
    pub(super) fn new(archive: &Archive) -> Self {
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
    pub(super) async fn skip_chunks_of(&mut self, generation: &Generation) -> Result<()> {
        for pack in generation.packs().filter(|pack| pack.names_chunks) {
            let rows = match self.archive.load_pack(pack).await {
                Err(error) if error.is_damage() => continue,
                rows => rows?,
            };
            for row in rows {
                let chunks = row
                    .manifest()
                    .map(|manifest| row.chunks(&manifest))
                    .unwrap_or_default();
                self.intact
                    .extend(chunks.iter().map(|(_, key)| parse_object_key(key)));
            }
        }
        Ok(())
    }

    /// Describes what is wrong with the objects of a generation.
    pub(super) async fn generation(&mut self, generation: &Generation) -> Result<Vec<String>> {
        let mut problems = BTreeSet::new();
        for pack in generation.packs() {
            if !self.problems_of_packs.contains_key(&pack.key) {
                let found = self.pack(pack).await?;
                self.problems_of_packs.insert(pack.key.clone(), found);
            }
            if let Some(found) = self.problems_of_packs.get(&pack.key) {
                problems.extend(found.iter().cloned());
            }
        }
        Ok(problems.into_iter().collect())
    }

    /// Reads a pack and its chunks, and describes what is wrong.
    async fn pack(&mut self, pack: &PackRef) -> Result<Vec<String>> {
        let archive = &self.archive.clone();
        let rows = match archive.load_pack(pack).await {
            Ok(rows) => rows,
            Err(error) => return Ok(vec![problem(error)?]),
        };
        self.count(pack.bytes);
        let mut chunks = Vec::new();
        let mut problems = Vec::new();
        for row in rows.iter().filter(|row| row.metered_bytes.is_some()) {
            let manifest = row
                .manifest()
                .map_err(|why| Error::damaged(&pack.key, why))?;
            for (chunk, key) in row.chunks(&manifest) {
                if !self.intact.contains(&parse_object_key(&key)) {
                    chunks.push((row.key.clone(), manifest.header.incarnation, chunk, key));
                }
            }
        }
        let reads = stream::iter(chunks).map(|(row, incarnation, chunk, key)| async move {
            let read = archive
                .load_chunk(&*archive.store, &key, chunk, incarnation)
                .await;
            (row, key, read.map(|_| chunk.chunk_bytes()))
        });
        let mut reads = reads.buffered(CHUNKS_AT_ONCE);
        while let Some((row, key, read)) = reads.next().await {
            match read {
                Ok(bytes) => {
                    self.count(bytes);
                    self.intact.insert(parse_object_key(&key));
                }
                Err(error) => {
                    problems.push(format!("{}: {}", Subject::describe(&row), problem(error)?));
                }
            }
        }
        Ok(problems)
    }

    fn count(&mut self, bytes: u64) {
        self.report.objects += 1;
        self.report.bytes = self.report.bytes.saturating_add(bytes);
        self.progress.add(1);
        self.progress.add_bytes(bytes);
    }
}
