//! Reads the earlier generations with which a backup run compares the store, in order to detect lost records.
//!
//! Usually a run compares with its parent alone. It also compares with generations that have records which the parent lacks, or that
//! were made at the same time as the parent and so may have such records. If a generation cannot be read, its predecessors take its place.
//!
//! Those may lack its newest records. So the new generation keeps it, and a later run tries again (I-29).

use crate::backup::Result;
use crate::backup::archive::Archive;
use crate::backup::archive::table::TableReader;
use crate::storage::format::backup::{DAMAGE_MAX, Generation, Row, Section};

pub(in crate::backup) struct EarlierRow {
    pub(in crate::backup) row: Row,
    /// Key of the generation.
    pub(in crate::backup) generation: String,
    pub(in crate::backup) began_ms: u64,
    /// Whether the row is in the parent. Only then may a new generation name its objects (I-23).
    pub(in crate::backup) is_of_parent: bool,
    /// Whether a later generation keeps the generation of this row, and may have reported damage under its key.
    pub(in crate::backup) is_reported: bool,
}

/// Reads the rows of some generations in the order of their keys.
pub(in crate::backup) struct EarlierGenerations {
    archive: Archive,
    parent: Option<String>,
    /// Each generation with the reader of its rows, to which its sections were moved. The parent comes first.
    tables: Vec<(Generation, TableReader)>,
    /// Keys of all generations that this reader has tried to load, so that it loads none twice.
    requested: Vec<String>,
    /// Keys of the generations whose document or rows were found damaged or missing.
    unread: Vec<String>,
    pub(in crate::backup) sections_of_parent: Vec<Section>,
}

impl EarlierGenerations {
    /// Loads the predecessors of a generation.
    pub(in crate::backup) async fn of(archive: &Archive, generation: &Generation) -> Result<Self> {
        let mut earlier = Self {
            archive: archive.clone(),
            parent: generation.parent.clone(),
            tables: Vec::new(),
            requested: Vec::new(),
            unread: Vec::new(),
            sections_of_parent: Vec::new(),
        };
        earlier
            .add(generation.predecessors().cloned().collect())
            .await?;
        Ok(earlier)
    }

    async fn add(&mut self, keys: Vec<String>) -> Result<()> {
        for key in keys {
            if self.requested.contains(&key) {
                continue;
            }
            if let Some(found) = self.archive.load_readable(&key).await? {
                let mut generation = found.doc;
                // A loss stays reported until a run has checked it.
                generation.damage.append(&mut generation.unchecked);
                generation.damage.sort_by(|a, b| a.key.cmp(&b.key));
                let sections = std::mem::take(&mut generation.sections);
                if self.parent.as_ref() == Some(&key) {
                    self.sections_of_parent.clone_from(&sections);
                }
                self.tables
                    .push((generation, TableReader::new(&self.archive, sections)));
            } else {
                self.unread.push(key.clone());
            }
            self.requested.push(key);
        }
        Ok(())
    }

    /// Row keys of the basins and buckets in these generations.
    pub(in crate::backup) fn containers(&self) -> impl Iterator<Item = &String> {
        self.tables
            .iter()
            .flat_map(|(generation, _)| &generation.containers)
    }

    /// Whether the newest generation reports damage in a basin or bucket, or may do so.
    pub(in crate::backup) fn has_damage_in(&self, container: &str) -> bool {
        self.tables
            .first()
            .is_some_and(|(generation, _)| generation.has_damage_in(container))
    }

    /// Whether a section that was needed so far could not be read.
    pub(in crate::backup) fn has_unreadable_rows(&self) -> bool {
        self.tables.iter().any(|(_, table)| table.has_damage)
    }

    /// Time at which the newest generation began.
    pub(in crate::backup) fn began_ms(&self) -> Option<u64> {
        self.tables
            .first()
            .map(|(generation, _)| generation.began_ms())
    }

    /// The distinct rows with this key in the earlier generations, the parent's first.
    pub(in crate::backup) async fn rows(&mut self, key: &str) -> Result<Vec<EarlierRow>> {
        let mut rows = Vec::<EarlierRow>::new();
        for found in self.all_rows(key).await? {
            match rows.iter_mut().find(|other| other.row == found.row) {
                Some(same) => same.is_reported |= found.is_reported && !same.is_of_parent,
                None => rows.push(found),
            }
        }
        Ok(rows)
    }

    /// The row with this key in each generation.
    pub(in crate::backup) async fn all_rows(&mut self, key: &str) -> Result<Vec<EarlierRow>> {
        let mut rows = Vec::new();
        let mut index = 0;
        while let Some((generation, table)) = self.tables.get_mut(index) {
            if let Some(row) = table.row(key).await? {
                let began_ms = generation.began_ms();
                let generation = generation.key();
                let is_of_parent = self.parent.as_ref() == Some(&generation);
                let is_reported = self.tables.iter().any(|(later, _)| {
                    later.kept.contains(&generation) && later.may_have_damage(key)
                });
                rows.push(EarlierRow {
                    row,
                    generation,
                    began_ms,
                    is_of_parent,
                    is_reported,
                });
            }
            self.replace_if_damaged(index).await?;
            index += 1;
        }
        Ok(rows)
    }

    /// The smallest row key above `key` in any of the generations.
    pub(in crate::backup) async fn key_after(&mut self, key: &str) -> Result<Option<String>> {
        let mut first = None;
        let mut index = 0;
        while let Some((_, table)) = self.tables.get_mut(index) {
            let next = table.key_after(key).await?;
            first = next.into_iter().chain(first).min();
            self.replace_if_damaged(index).await?;
            index += 1;
        }
        Ok(first)
    }

    /// Adds the predecessors of a generation that has turned out to be damaged.
    async fn replace_if_damaged(&mut self, index: usize) -> Result<()> {
        if let Some((generation, table)) = self.tables.get(index)
            && table.has_damage
            && !self.unread.contains(&generation.key())
        {
            self.unread.push(generation.key());
            let predecessors = generation.predecessors().cloned().collect();
            self.add(predecessors).await?;
        }
        Ok(())
    }

    /// Lists the generations that could not be read so far in the `new` one, whose checkpoints must not forget them.
    pub(in crate::backup) fn note_unread(&self, new: &mut Generation) {
        for key in &self.unread {
            if !new.unread.contains(key) {
                new.unread.push(key.clone());
            }
        }
    }

    /// Lets the `new` generation keep those that its run could not read, and the losses that were reported for them.
    pub(in crate::backup) async fn keep_unread(&self, new: &mut Generation) -> Result<()> {
        self.note_unread(new);
        if new.unread.is_empty() {
            return Ok(());
        }
        // A generation whose document is gone was pruned or given up. A folder that is not mounted lists none at all.
        let listed = self.archive.generations().await?;
        if listed.contains(&new.key()) {
            new.unread.retain(|key| listed.contains(key));
        }
        new.unread.sort();
        for key in &new.unread {
            if new.predecessors().any(|other| other == key) && !new.kept.contains(key) {
                new.kept.push(key.clone());
            }
        }
        let mut unchecked = Vec::new();
        for (earlier, _) in &self.tables {
            let is_unread_parent =
                new.parent == Some(earlier.key()) && new.unread.contains(&earlier.key());
            if is_unread_parent || earlier.kept.iter().any(|key| new.unread.contains(key)) {
                unchecked.extend(earlier.damage.iter().cloned());
            }
        }
        unchecked.retain(|earlier| new.damage.iter().all(|own| own.key != earlier.key));
        unchecked.sort_by(|a, b| a.key.cmp(&b.key));
        unchecked.dedup_by(|a, b| a.key == b.key);
        unchecked.truncate(DAMAGE_MAX + 1);
        new.unchecked = unchecked;
        Ok(())
    }
}
