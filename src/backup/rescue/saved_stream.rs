//! Reads the saved records of one stream for a repair.
//!
//! A record is found in two ways. A chunk that the backup has under the same id or checksum is the very chunk that the
//! store has lost, in any history. Otherwise, as after a merge, records are found by their numbers, which count only
//! within one history. Later erasures are applied to every record before it leaves this file (I-38).

use std::{collections::HashMap, ops::Range};

use crate::backup::Result;
use crate::backup::archive::Archive;
use crate::storage::format::backup;
use crate::storage::format::erasures::rule::ChunkEraser;
use crate::storage::format::index::Ref;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::placeholder::is_placeholder;
use crate::storage::format::record::decode_run;
use crate::storage::format::salvage::{Slot, bounded, fill_gaps, is_whole};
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

    /// Reads what is left of a chunk, without applying the later erasures.
    pub(in crate::backup) async fn load(
        &self,
        archive: &Archive,
        chunk: &Ref,
    ) -> Result<Vec<Slot>> {
        let Some(key) = self.keys.get(&chunk.id) else {
            return Ok(Vec::new());
        };
        let incarnation = self.manifest.header.incarnation;
        let (slots, _memory) = archive
            .salvage_chunk(&*archive.store, key, *chunk, incarnation)
            .await?;
        Ok(bounded(slots, chunk))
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
            {
                let mut found = version
                    .load(
                        &self.archive,
                        &Ref {
                            id: saved.id,
                            ..*lost
                        },
                    )
                    .await?;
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
        let mut found = Found {
            seq_nums,
            slots: Vec::new(),
        };
        for version in self
            .of_history()
            .filter(|version| version.obstacle.is_none())
        {
            let saved = &version.manifest;
            for chunk in saved.refs() {
                let mut wanted = chunk.base_seq.max(found.seq_nums.start)
                    ..chunk.end_seq().min(found.seq_nums.end);
                if wanted.any(|at| found.lacks(saved, at)) {
                    found.add(
                        version,
                        chunk.base_seq,
                        version.load(&self.archive, chunk).await?,
                    );
                }
            }
            let mut first = saved.tail_base();
            for commit in &saved.tail.0 {
                if first < found.seq_nums.end {
                    let records = decode_run(&commit.run, commit.count).into_iter().flatten();
                    found.add(
                        version,
                        first,
                        records
                            .map(|record| Some((commit.arrival_ms, record)))
                            .collect(),
                    );
                }
                first += commit.count;
            }
        }
        Ok(found.slots)
    }
}

/// The records that a read has found so far.
struct Found {
    seq_nums: Range<u64>,
    slots: Vec<Slot>,
}

impl Found {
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
