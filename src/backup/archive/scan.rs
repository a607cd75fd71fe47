//! Reads many generations or packs of a backup, concurrently and with bounded memory.
//!
//! Hourly backups leave thousands of generations. Each names thousands of packs, and all generations before it, so they
//! do not fit into memory together.

use std::collections::HashSet;

use futures::stream::{self, BoxStream, StreamExt};

use crate::backup::archive::Archive;
use crate::backup::{Error, Result};
use crate::runtime::concurrent::{each, each_up_to};
use crate::storage::cas::document::Versioned;
use crate::storage::format::backup::{Generation, PackRef};
use crate::storage::format::index::Ref;
use crate::types::id::Incarnation;

/// Size of the rows of the packs that are read together.
const BATCH_ROW_BYTES_MAX: u64 = 32 * 1024 * 1024;

/// The readable ones of the generations with these sorted keys, newest first. Most searches end early, so the
/// groups that are loaded together begin with one, and double. No request is under way while the consumer handles a generation.
pub(in crate::backup) fn newest_first<'a>(
    archive: &'a Archive,
    keys: &'a [String],
) -> BoxStream<'a, Result<Versioned<Generation>>> {
    let mut groups = Vec::new();
    let mut unread = keys;
    let mut size = 1;
    while !unread.is_empty() {
        let (older, group) = unread.split_at(unread.len().saturating_sub(size));
        groups.push(group);
        unread = older;
        size = archive.generations_at_once().min(2 * size);
    }
    stream::iter(groups)
        .then(move |group| {
            each(group.iter().rev(), move |key| archive.load_readable(key)).collect::<Vec<_>>()
        })
        .flat_map(|loaded| stream::iter(loaded.into_iter().filter_map(Result::transpose)))
        .boxed()
}

/// What decides which generations are still needed.
pub(in crate::backup) struct Outlines {
    /// All readable generations, oldest first, without their sections, containers and erasures, and with at most one
    /// entry of their damage. Only the first complete generation that supersedes another one names it.
    pub(in crate::backup) generations: Vec<Generation>,
    /// The keys and errors of the damaged generations, oldest first.
    pub(in crate::backup) damaged: Vec<(String, Error)>,
}

impl Outlines {
    pub(in crate::backup) async fn load(archive: &Archive) -> Result<Self> {
        let listed = archive.generations().await?;
        let mut loads = each_up_to(listed, archive.generations_at_once(), |key| async move {
            let found = archive.load(&key).await;
            (
                key,
                found.map(|found| found.map(|found| outline(found.doc))),
            )
        });
        let mut generations = Vec::new();
        let mut damaged = Vec::new();
        let mut superseded = HashSet::new();
        while let Some((key, found)) = loads.next().await {
            match found {
                Ok(Some(mut generation)) => {
                    let is_complete = generation.is_complete();
                    generation
                        .superseded
                        .retain(|key| is_complete && !superseded.contains(key));
                    generation.superseded.shrink_to_fit();
                    superseded.extend(generation.superseded.iter().cloned());
                    generations.push(generation);
                }
                Ok(None) => {}
                Err(error) if error.is_damage() => damaged.push((key, error)),
                Err(error) => return Err(error),
            }
        }
        Ok(Self {
            generations,
            damaged,
        })
    }
}

fn outline(generation: Generation) -> Generation {
    Generation {
        sections: Vec::new(),
        containers: Vec::new(),
        erasures: Default::default(),
        unchecked: Vec::new(),
        damage: generation.damage.iter().take(1).cloned().collect(),
        ..generation
    }
}

/// Divides packs into batches whose rows fit into memory together, and leaves out duplicates.
pub(in crate::backup) fn batches<'a>(
    packs: impl Iterator<Item = &'a PackRef>,
) -> Vec<Vec<&'a PackRef>> {
    let mut seen = HashSet::new();
    let mut batches = Vec::<Vec<_>>::new();
    let mut row_bytes = 0_u64;
    for pack in packs {
        if !seen.insert(&pack.key) {
            continue;
        }
        row_bytes = row_bytes.saturating_add(pack.row_bytes);
        match batches.last_mut() {
            Some(batch) if row_bytes <= BATCH_ROW_BYTES_MAX => batch.push(pack),
            _ => {
                batches.push(vec![pack]);
                row_bytes = pack.row_bytes;
            }
        }
    }
    batches
}

/// The chunks that a row names.
pub(in crate::backup) struct RowChunks {
    pub(in crate::backup) row_key: String,
    pub(in crate::backup) incarnation: Incarnation,
    /// Each chunk with its key in the backup.
    pub(in crate::backup) chunks: Vec<(Ref, String)>,
}

/// Reads a batch of packs, and yields the chunks that each of them names.
pub(in crate::backup) fn chunks_in<'a>(
    archive: &'a Archive,
    batch: Vec<&'a PackRef>,
) -> BoxStream<'a, (&'a PackRef, Result<Vec<RowChunks>>)> {
    each(batch, move |pack| async move {
        (pack, chunks_of(archive, pack).await)
    })
}

async fn chunks_of(archive: &Archive, pack: &PackRef) -> Result<Vec<RowChunks>> {
    let mut named = Vec::new();
    for row in archive.load_pack(pack).await? {
        if row.metered_bytes.is_none() && row.runs.is_empty() {
            continue;
        }
        let manifest = row
            .manifest()
            .map_err(|why| Error::damaged(&pack.key, why))?;
        named.push(RowChunks {
            chunks: row.chunks(&manifest),
            incarnation: manifest.header.incarnation,
            row_key: row.key,
        });
    }
    Ok(named)
}
