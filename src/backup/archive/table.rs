//! Reads and writes the rows of a generation, section by section.
//!
//! A store can have more streams than fit into memory, and few of them change between two backups. So the sorted rows
//! are split into sections, which are handled one at a time. A section is a list of immutable packs, in which later
//! rows override earlier ones. A new generation reuses its parent's packs and adds one with the changes. It rewrites
//! the section if that has too many packs, too many or too old outdated rows, or erased content (I-41).
//!
//! Packs are stored before the generation that names them is committed. A crash loses the sections since the last
//! checkpoint, whose packs pruning removes. A damaged section of the parent is treated as empty, and written anew.

use std::collections::BTreeMap;
use std::{ops::Bound, time::Duration};

use futures::future::try_join_all;

use crate::backup::archive::Archive;
use crate::backup::archive::erased_rows::ErasedRows;
use crate::backup::{Error, Result};
use crate::service::walk::Container;
use crate::storage::format::backup::{Generation, PackRef, Row, Section};
use crate::storage::format::manifest::Manifest;
use crate::storage::ranges::saturating_sum;
use crate::storage::{self, cas::document::Versioned};
use crate::store::ETag;
use crate::types::name::ContainerName;
use crate::types::{error::describe, time::Deadline};

/// The number of packs at which a section is rewritten as one pack.
const PACKS_MAX: usize = 32;
/// Time for which new generations use a pack whose rows were replaced or removed. It limits how long deleted data stays.
const REPLACED_MS_MAX: u64 = 30 * 24 * 60 * 60 * 1_000;
/// How often a run commits a checkpoint, even if it had little to write.
const CHECKPOINT_EVERY: Duration = Duration::from_secs(10);
/// Time after which a section ends, however small it is. Otherwise a function might never get to a checkpoint.
const SECTION_TIME_MAX: Duration = Duration::from_secs(120);

pub(in crate::backup) type Rows = BTreeMap<String, Row>;

pub(in crate::backup) async fn load_section(archive: &Archive, section: &Section) -> Result<Rows> {
    Ok(load_with_replaced(archive, section).await?.0)
}

/// Loads the rows of a section, and the replaced or removed rows that its packs still contain.
async fn load_with_replaced(archive: &Archive, section: &Section) -> Result<(Rows, Vec<Row>)> {
    let packs = try_join_all(section.packs.iter().map(|pack| archive.load_pack(pack))).await?;
    let mut rows = Rows::new();
    let mut replaced = Vec::new();
    for row in packs.into_iter().flatten() {
        // A row without a document stands for a removal.
        let earlier = if row.document.is_empty() {
            rows.remove(&row.key)
        } else {
            rows.insert(row.key.clone(), row)
        };
        replaced.extend(earlier);
    }
    Ok((rows, replaced))
}

/// Index of the section in which a key belongs.
pub(in crate::backup) fn section_of(sections: &[Section], key: &str) -> usize {
    sections
        .partition_point(|section| *section.last_key < *key)
        .min(sections.len().saturating_sub(1))
}

pub(in crate::backup) async fn load_row(
    archive: &Archive,
    generation: &Generation,
    key: &str,
) -> Result<Option<Row>> {
    let index = section_of(&generation.sections, key);
    let Some(section) = generation.sections.get(index) else {
        return Ok(None);
    };
    Ok(load_section(archive, section).await?.remove(key))
}

pub(in crate::backup) fn manifest_in(row: &Row) -> Result<Manifest> {
    row.manifest().map_err(|why| Error::damaged(&row.key, why))
}

/// The record in the row of a basin or bucket.
pub(in crate::backup) fn container_in(row: &Row, name: &ContainerName) -> Result<Container> {
    Container::decode(&row.document(), name).map_err(|why| Error::damaged(&row.key, why))
}

/// Reads the rows of an earlier generation. Keeps the last section that was needed in memory.
pub(in crate::backup) struct TableReader {
    archive: Archive,
    sections: Vec<Section>,
    /// Index of the section in memory.
    loaded: Option<usize>,
    rows: Rows,
    /// The replaced or removed rows that the packs of that section still contain.
    replaced: Vec<Row>,
    /// Whether a section could not be read.
    pub(in crate::backup) has_damage: bool,
}

impl TableReader {
    pub(in crate::backup) fn new(archive: &Archive, sections: Vec<Section>) -> Self {
        Self {
            archive: archive.clone(),
            sections,
            loaded: None,
            rows: Rows::new(),
            replaced: Vec::new(),
            has_damage: false,
        }
    }

    pub(in crate::backup) async fn row(&mut self, key: &str) -> Result<Option<Row>> {
        let (_, rows) = self.section(section_of(&self.sections, key)).await?;
        Ok(rows.get(key).cloned())
    }

    /// The smallest row key above `key`.
    pub(in crate::backup) async fn key_after(&mut self, key: &str) -> Result<Option<String>> {
        let first = self
            .sections
            .partition_point(|section| *section.last_key <= *key);
        for index in first..self.sections.len() {
            let (_, rows) = self.section(index).await?;
            if let Some((next, _)) = rows
                .range::<str, _>((Bound::Excluded(key), Bound::Unbounded))
                .next()
            {
                return Ok(Some(next.clone()));
            }
        }
        Ok(None)
    }

    /// Packs and rows of a section. A damaged one has none, so that the run writes it again.
    async fn section(&mut self, index: usize) -> Result<(&[PackRef], &Rows)> {
        let Some(section) = self.sections.get(index) else {
            return Ok((&[], &self.rows));
        };
        if self.loaded != Some(index) {
            self.loaded = Some(index);
            self.rows.clear();
            match load_with_replaced(&self.archive, section).await {
                Err(error) if error.is_damage() => {
                    self.has_damage = true;
                    tracing::warn!(
                        error = describe(&error),
                        "a part of an earlier generation is damaged; going on without it"
                    );
                }
                rows => (self.rows, self.replaced) = rows?,
            }
        }
        if self.rows.is_empty() {
            return Ok((&[], &self.rows));
        }
        Ok((&section.packs, &self.rows))
    }
}

/// Writes a generation.
pub(in crate::backup) struct TableWriter {
    pub(in crate::backup) generation: Generation,
    /// Size of the packs that this writer has stored.
    pub(in crate::backup) written_bytes: u64,
    /// The rows that may have erased content. A pack with an outdated version of such a row is not reused (I-41).
    pub(in crate::backup) erased: ErasedRows,
    etag: ETag,
    parent: TableReader,
    /// Rows after the last section, and their size.
    rows: Vec<Row>,
    row_bytes: u64,
    checkpoint: Deadline,
    section_end: Deadline,
}

impl TableWriter {
    /// Continues a generation after its last section.
    pub(in crate::backup) fn new(stored: Versioned<Generation>, parent: TableReader) -> Self {
        let checkpoint = Deadline::after(CHECKPOINT_EVERY);
        let section_end = Deadline::after(SECTION_TIME_MAX);
        Self {
            generation: stored.doc,
            written_bytes: 0,
            erased: ErasedRows::default(),
            etag: stored.etag,
            parent,
            rows: Vec::new(),
            row_bytes: 0,
            checkpoint,
            section_end,
        }
    }

    /// Key of the last row; empty if there is none.
    pub(in crate::backup) fn last_key(&self) -> &str {
        let stored = self
            .generation
            .sections
            .last()
            .map(|section| &section.last_key);
        self.rows
            .last()
            .map(|row| &row.key)
            .or(stored)
            .map_or("", String::as_str)
    }

    pub(in crate::backup) async fn push(&mut self, row: Row) -> Result<()> {
        if *row.key <= *self.last_key() {
            let why = format!("row {:?} cannot follow {:?}", row.key, self.last_key());
            return Err(storage::Error::Invariant {
                key: self.generation.key(),
                why,
            }
            .into());
        }
        let sections = &self.parent.sections;
        let target = self.parent.archive.pack_bytes;
        // Sections end where those of the parent do, unless they have become too small or too large.
        if section_of(sections, &row.key) != section_of(sections, self.last_key())
            && self.row_bytes > target / 4
        {
            self.close_section(self.rows.len()).await?;
        } else if self.row_bytes > 2 * target {
            let mut bytes = 0;
            let fitting = self.rows.iter().take_while(|row| {
                bytes += row.bytes();
                bytes < target
            });
            self.close_section(fitting.count() + 1).await?;
        }
        self.row_bytes += row.bytes();
        self.rows.push(row);
        if self.section_end.has_passed() {
            self.close_section(self.rows.len()).await
        } else {
            Ok(())
        }
    }

    pub(in crate::backup) async fn finish(&mut self, now_ms: u64) -> Result<()> {
        self.write_section(self.rows.len()).await?;
        self.generation.finished_ms = Some(now_ms);
        self.commit().await
    }

    /// Writes the first rows as a section. From time to time it commits the generation, so that an interrupted run continues there.
    async fn close_section(&mut self, count: usize) -> Result<()> {
        let before = self.written_bytes;
        self.write_section(count).await?;
        self.section_end = Deadline::after(SECTION_TIME_MAX);
        let was_much = self.written_bytes - before > self.parent.archive.pack_bytes / 4;
        if was_much || self.checkpoint.has_passed() {
            self.commit().await
        } else {
            Ok(())
        }
    }

    async fn commit(&mut self) -> Result<()> {
        self.etag = self
            .parent
            .archive
            .commit(&self.generation, Some(&self.etag))
            .await?;
        self.checkpoint = Deadline::after(CHECKPOINT_EVERY);
        Ok(())
    }

    /// Writes the first `count` buffered rows as a section: as changes to the parent's section if its packs can be
    /// reused, and otherwise in full.
    async fn write_section(&mut self, count: usize) -> Result<()> {
        let rows: Vec<_> = self.rows.drain(..count).collect();
        let Some(last_key) = rows.last().map(|row| row.key.clone()) else {
            return Ok(());
        };
        let bytes: u64 = rows.iter().map(Row::bytes).sum();
        self.row_bytes -= bytes;
        let sizes: Vec<_> = rows.iter().filter_map(|row| row.metered_bytes).collect();

        let (packs, old) = self
            .parent
            .section(section_of(&self.parent.sections, &last_key))
            .await?;
        let mut packs = packs.to_vec();
        let changes = changes(old, &rows);
        let has_erased = changes
            .iter()
            .filter_map(|row| self.parent.rows.get(&row.key))
            .chain(&self.parent.replaced)
            .any(|row| self.erased.contains(row));
        let stored = saturating_sum(
            packs
                .iter()
                .map(|pack| pack.row_bytes)
                .chain(changes.iter().map(Row::bytes)),
        );
        // The first pack of a section is its base, so the second one has its oldest changes.
        let is_old = |pack: &PackRef| {
            pack.written_ms.abs_diff(self.generation.began_ms()) >= REPLACED_MS_MAX
        };
        let is_outdated =
            packs.len() >= PACKS_MAX || stored > bytes * 3 / 2 || packs.get(1).is_some_and(is_old);
        let mut new = changes;
        if is_outdated || has_erased {
            packs.clear();
            new = rows;
        }
        if !new.is_empty() {
            let pack = self.parent.archive.put_pack(&self.generation, new).await?;
            self.written_bytes += pack.bytes;
            packs.push(pack);
        }
        let streams = sizes.len() as u64;
        let metered_bytes = saturating_sum(sizes.into_iter());
        self.generation.sections.push(Section {
            last_key,
            packs,
            streams,
            metered_bytes,
        });
        Ok(())
    }
}

/// The rows that turn `old` into `new`, which is sorted.
fn changes(old: &Rows, new: &[Row]) -> Vec<Row> {
    let removed = old
        .keys()
        .filter(|key| new.binary_search_by(|row| row.key.cmp(key)).is_err());
    let changed = new.iter().filter(|row| old.get(&row.key) != Some(row));
    removed
        .map(|key| Row::new(key.clone(), &[]))
        .chain(changed.cloned())
        .collect()
}
