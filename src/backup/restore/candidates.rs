//! Skips the generations from which a restore cannot take its selection.
//!
//! A stream that was deleted a month ago is missing from hundreds of newer generations. They share most of their packs,
//! so this search loads many generations at once, and reads each pack only once. A generation that cannot be read stays
//! a candidate, so that the restore reports it.

use std::collections::HashMap;

use futures::{StreamExt, TryStreamExt};

use crate::backup::Result;
use crate::backup::archive::Archive;
use crate::backup::archive::scan::batches;
use crate::backup::archive::selection::Selection;
use crate::backup::archive::table::section_of;
use crate::runtime::concurrent::each;
use crate::storage::format::backup::{Generation, PackRef};

/// Whether a generation was complete at `at_ms`, or began exactly then.
pub(super) fn is_in_time(generation: &Generation, at_ms: Option<u64>) -> bool {
    let ended_ms = generation
        .finished_ms
        .unwrap_or(u64::MAX)
        .max(generation.began_ms());
    at_ms.is_none_or(|at_ms| ended_ms <= at_ms || generation.began_ms() == at_ms)
}

/// What the document of a generation says about the selection.
enum Prospect {
    Excluded,
    Possible,
    /// The selected row would be in one of these packs.
    InPacks(Vec<PackRef>),
}

/// What a pack says about the selected row.
#[derive(Clone, Copy)]
enum Mention {
    Nothing,
    Row,
    Removal,
    Unreadable,
}

/// The generations that may have a selection, newest first.
pub(super) struct Candidates<'a> {
    archive: &'a Archive,
    selection: &'a Selection,
    at_ms: Option<u64>,
    /// Keys of the generations that were not loaded yet, oldest first.
    unread: &'a [String],
    /// Keys of the next candidates, oldest first.
    found: Vec<&'a String>,
    /// The packs that were read, by key.
    mentions: HashMap<String, Mention>,
}

impl<'a> Candidates<'a> {
    /// Searches the generations with these sorted keys. The newest one is usually right, so it is always a candidate.
    pub(super) fn new(
        archive: &'a Archive,
        keys: &'a [String],
        selection: &'a Selection,
        at_ms: Option<u64>,
    ) -> Self {
        let (unread, newest) = keys.split_at(keys.len().saturating_sub(1));
        Self {
            archive,
            selection,
            at_ms,
            unread,
            found: newest.iter().collect(),
            mentions: HashMap::new(),
        }
    }

    pub(super) async fn next(&mut self) -> Result<Option<&'a String>> {
        let at_once = self.archive.generations_at_once();
        while self.found.is_empty() && !self.unread.is_empty() {
            let (unread, keys) = self
                .unread
                .split_at(self.unread.len().saturating_sub(at_once));
            self.unread = unread;
            let prospects: Vec<_> = each(keys, |key| self.load_prospect(key))
                .try_collect()
                .await?;
            self.read_packs(&prospects).await?;
            for (key, prospect) in keys.iter().zip(&prospects) {
                if self.is_candidate(prospect) {
                    self.found.push(key);
                }
            }
        }
        Ok(self.found.pop())
    }

    async fn load_prospect(&self, key: &str) -> Result<Prospect> {
        let generation = match self.archive.load(key).await {
            Ok(Some(found)) => found.doc,
            Ok(None) => return Ok(Prospect::Excluded),
            Err(error) if error.is_damage() => return Ok(Prospect::Possible),
            Err(error) => return Err(error),
        };
        if !is_in_time(&generation, self.at_ms) || !self.selection.may_be_in(&generation) {
            return Ok(Prospect::Excluded);
        }
        let index = section_of(&generation.sections, &self.selection.key());
        Ok(match generation.sections.get(index) {
            Some(section) if *self.selection != Selection::Store => {
                Prospect::InPacks(section.packs.clone())
            }
            _ => Prospect::Possible,
        })
    }

    async fn read_packs(&mut self, prospects: &[Prospect]) -> Result<()> {
        let archive = self.archive;
        let row_key = &self.selection.key();
        let mut packs = Vec::<&PackRef>::new();
        for prospect in prospects.iter().rev() {
            if let Prospect::InPacks(of_section) = prospect {
                packs.extend(of_section);
            }
        }
        packs.retain(|pack| !self.mentions.contains_key(&pack.key));
        // The rows of a busy section can be new in each generation, so the search stops at a batch with the row.
        for batch in batches(packs.into_iter()) {
            let mut reads = each(batch, |pack| async move {
                (pack, mention_in(archive, pack, row_key).await)
            });
            let mut has_row = false;
            while let Some((pack, mention)) = reads.next().await {
                let mention = mention?;
                has_row |= matches!(mention, Mention::Row);
                self.mentions.insert(pack.key.clone(), mention);
            }
            if has_row {
                break;
            }
        }
        Ok(())
    }

    fn is_candidate(&self, prospect: &Prospect) -> bool {
        let Prospect::InPacks(packs) = prospect else {
            return matches!(prospect, Prospect::Possible);
        };
        let mut has_row = false;
        for pack in packs {
            match self.mentions.get(&pack.key) {
                Some(Mention::Nothing) => {}
                Some(Mention::Row) => has_row = true,
                Some(Mention::Removal) => has_row = false,
                Some(Mention::Unreadable) | None => return true,
            }
        }
        has_row
    }
}

async fn mention_in(archive: &Archive, pack: &PackRef, row_key: &str) -> Result<Mention> {
    let rows = match archive.load_pack(pack).await {
        Err(error) if error.is_damage() => return Ok(Mention::Unreadable),
        rows => rows?,
    };
    Ok(match rows.iter().rfind(|row| row.key == row_key) {
        None => Mention::Nothing,
        Some(row) if row.document.is_empty() => Mention::Removal,
        Some(_) => Mention::Row,
    })
}
