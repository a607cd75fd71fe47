//! Reads the saved records of one stream for a repair or an untrim.
//!
//! A record is found in two ways. A chunk that the backup has under the same id or checksum is the very chunk that the
//! store has lost, in any history. Otherwise, as after a merge, records are found by their numbers, which count only
//! within one history. Later erasures are applied to every record before it leaves this file (I-38).

use std::collections::{HashMap, HashSet};
use std::ops::Range;

use futures::TryStreamExt;

use crate::backup::Result;
use crate::backup::archive::Archive;
use crate::backup::archive::part::Part;
use crate::runtime::concurrent::each;
use crate::storage::format::backup;
use crate::storage::format::erasures::rule::ChunkEraser;
use crate::storage::format::index::Ref;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::placeholder::is_placeholder;
use crate::storage::format::salvage::{Slot, fill_gaps, is_whole};
use crate::storage::format::{durable_state::Stage, identity::Identity};
use crate::types::{event::History, id::ObjectId};

/// A stream as one generation has it.
pub(crate) struct SavedVersion {
    /// Name of the generation.
    pub(crate) generation: String,
    /// The earliest time at which this version can have been saved.
    pub(crate) saved_ms: u64,
    /// It names all chunks directly, without index pages.
    pub(crate) manifest: Manifest,
    /// Why the later erasures cannot be applied. Records are then not read by their numbers.
    pub(crate) obstacle: Option<String>,
    /// Whether the store may still have content that the erasures remove from the saved records.
    pub(crate) has_unfinished_erasure: bool,
    pub(in crate::backup) keys: HashMap<ObjectId, String>,
    pub(in crate::backup) eraser: ChunkEraser,
}

impl SavedVersion {
    pub(crate) fn has_erasures(&self) -> bool {
        !self.eraser.rules.is_empty()
    }

    /// Forgets the chunks that are among the `known` ones, and adds the others to those. Generations share most chunks.
    pub(in crate::backup) fn drop_known_chunks(&mut self, known: &mut HashSet<(String, u64)>) {
        let mut own = HashMap::new();
        for chunks in &mut self.manifest.levels {
            chunks.retain(|chunk| {
                let key = self.keys.get(&chunk.id);
                let key = key.filter(|key| known.insert(((*key).clone(), chunk.base_seq)));
                own.extend(key.map(|key| (chunk.id, key.clone())));
                key.is_some()
            });
            chunks.shrink_to_fit();
        }
        self.keys = own;
    }

    /// Reads what is left of a part, without applying the later erasures.
    async fn load(&self, archive: &Archive, part: Part<'_>) -> Result<Vec<Slot>> {
        let read = archive.read_part(&*archive.store, &self.manifest, part);
        let (slots, _memory) = read.await?;
        Ok(slots)
    }

    /// Applies the later erasures to some records, which begin at the sequence number `first`.
    pub(crate) fn erase(&self, first: u64, mut slots: Vec<Slot>) -> Vec<Slot> {
        for (seq_num, slot) in (first..).zip(&mut slots) {
            if let Some((arrival_ms, record)) = slot
                && self.has_erasures()
                && let Some(left) = self.eraser.apply(&record.clone().at(seq_num), *arrival_ms)
            {
                record.headers = left.headers;
                record.body = left.body;
            }
        }
        slots
    }
}

/// The saved versions of one incarnation of a stream.
pub(crate) struct SavedStream {
    archive: Archive,
    /// Newest first.
    versions: Vec<SavedVersion>,
    history: History,
}

impl SavedStream {
    pub(in crate::backup) fn new(
        archive: &Archive,
        versions: Vec<SavedVersion>,
        history: Option<History>,
    ) -> Option<Self> {
        let newest = versions.first()?.manifest.header.history();
        Some(Self {
            archive: archive.clone(),
            versions,
            history: history.unwrap_or(newest),
        })
    }

    fn of_history(&self) -> impl Iterator<Item = &SavedVersion> {
        self.versions
            .iter()
            .filter(|version| version.manifest.header.history() == self.history)
    }

    /// The newest version whose numbers count.
    pub(crate) fn newest(&self) -> Option<&SavedVersion> {
        self.of_history().next()
    }

    /// The newest manifest of any history. Its settings count, but its numbers may not.
    pub(crate) fn newest_of_any_history(&self) -> Option<&Manifest> {
        self.versions.first().map(|version| &version.manifest)
    }

    /// The name that the stream had before a repair gave it the `current` one.
    pub(crate) fn former_identity(&self, current: &Identity) -> Option<&Identity> {
        let versions = self.versions.iter();
        versions
            .filter_map(|version| version.manifest.identity.as_ref())
            .find(|saved| saved.name != current.name)
    }

    /// A version that was saved after a time, and in which the stream is not deleted.
    pub(crate) fn alive_after(&self, at_ms: u64) -> Option<&SavedVersion> {
        self.versions.iter().find(|version| {
            let log = &version.manifest.log;
            let durable = log.durable.as_deref();
            version.saved_ms.max(log.last_arrival_ms) > at_ms
                && durable.is_none_or(|durable| durable.stage == Stage::Ready)
        })
    }

    /// Reads the saved copies of the very chunk, snapshot or producer page that a ref names.
    pub(crate) async fn read_copy(&self, lost: &Ref) -> Result<Vec<Slot>> {
        let mut slots = Vec::new();
        for version in &self.versions {
            let is_copy = |saved: &Ref| {
                let has_place = (saved.base_seq, saved.last_arrival_ms)
                    == (lost.base_seq, lost.last_arrival_ms);
                has_place
                    && (saved.id == lost.id
                        || lost.content().is_some() && saved.content() == lost.content())
            };
            if !is_whole(&slots, lost)
                && let Some(saved) = backup::chunks(&version.manifest).find(is_copy)
                && let Some(key) = version.keys.get(&saved.id)
            {
                let copy = Ref {
                    id: saved.id,
                    ..*lost
                };
                let mut found = version.load(&self.archive, Part::Chunk(copy, key)).await?;
                if version
                    .manifest
                    .side_objects()
                    .all(|side| side.id != saved.id)
                {
                    found = version.erase(lost.base_seq, found);
                }
                fill_gaps(&mut slots, found);
            }
        }
        Ok(slots)
    }

    /// Reads records by their numbers. Where a version has damage or a placeholder, earlier ones are tried.
    pub(crate) async fn read(&self, seq_nums: Range<u64>) -> Result<Vec<Slot>> {
        let mut found = FoundRecords::new(seq_nums);
        for version in self
            .of_history()
            .filter(|version| version.obstacle.is_none())
        {
            found.fill_from(&self.archive, version).await?;
        }
        Ok(found.slots)
    }
}

/// The records of a range that the saved versions of one history have supplied so far.
pub(in crate::backup) struct FoundRecords {
    seq_nums: Range<u64>,
    /// They end early if the last records are not found.
    pub(in crate::backup) slots: Vec<Slot>,
}

impl FoundRecords {
    pub(in crate::backup) fn new(seq_nums: Range<u64>) -> Self {
        Self {
            seq_nums,
            slots: Vec::new(),
        }
    }

    /// Takes from a version the records that are still missing, or of which only placeholders were found.
    pub(in crate::backup) async fn fill_from(
        &mut self,
        archive: &Archive,
        version: &SavedVersion,
    ) -> Result<()> {
        let saved = &version.manifest;
        let mut parts = Part::all_with(saved, &version.keys, &self.seq_nums);
        parts.retain(|part| self.lacks_any(saved, &part.seq_nums(saved)));
        let loads = each(parts, |part| async move {
            let slots = version.load(archive, part).await?;
            Result::Ok((part.seq_nums(saved).start, slots))
        });
        for (first, slots) in loads.try_collect::<Vec<_>>().await? {
            self.add(version, first, slots);
        }
        Ok(())
    }

    /// Whether an earlier version could add to the records with these numbers.
    pub(in crate::backup) fn lacks_any(&self, stream: &Manifest, seq_nums: &Range<u64>) -> bool {
        let mut wanted =
            seq_nums.start.max(self.seq_nums.start)..seq_nums.end.min(self.seq_nums.end);
        wanted.any(|seq_num| self.lacks(stream, seq_num))
    }

    fn index_of(&self, seq_num: u64) -> Option<usize> {
        let index = usize::try_from(seq_num.checked_sub(self.seq_nums.start)?).ok()?;
        (seq_num < self.seq_nums.end).then_some(index)
    }

    fn lacks(&self, stream: &Manifest, seq_num: u64) -> bool {
        let found = self
            .index_of(seq_num)
            .and_then(|index| self.slots.get(index)?.as_ref());
        // In an encrypted stream, an erased record looks like a placeholder.
        found.is_none_or(|(_, record)| stream.cipher.is_none() && is_placeholder(stream, record))
    }

    fn add(&mut self, version: &SavedVersion, first: u64, slots: Vec<Slot>) {
        for (seq_num, slot) in (first..).zip(version.erase(first, slots)) {
            if let Some(index) = self.index_of(seq_num)
                && slot.is_some()
                && self.lacks(&version.manifest, seq_num)
            {
                self.slots.resize(self.slots.len().max(index + 1), None);
                if let Some(lacking) = self.slots.get_mut(index) {
                    *lacking = slot;
                }
            }
        }
    }
}
