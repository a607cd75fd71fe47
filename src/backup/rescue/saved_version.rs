//! One saved version of a stream, with the erasures that came after it.

use std::collections::{HashMap, HashSet};

use crate::backup::Result;
use crate::backup::archive::Archive;
use crate::backup::archive::part::Part;
use crate::storage::format::erasures::rule::ChunkEraser;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::salvage::Slot;
use crate::types::id::ObjectId;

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
        let sides = self.manifest.side_objects();
        let mut own: HashMap<_, _> = sides
            .filter_map(|side| Some((side.id, self.keys.get(&side.id)?.clone())))
            .collect();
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
    pub(super) async fn load(&self, archive: &Archive, part: Part<'_>) -> Result<Vec<Slot>> {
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
