//! Decides whether a stream has lost records that an earlier generation has.
//!
//! Only a deletion, a trim or the retention may take them away. A deletion shows in the lineage of the manifest (I-28). In all other
//! cases the records themselves are compared, apart from the chunks that both states share. So it does not matter what has
//! replaced them: a new stream of that name, a repair, or an old copy of the manifest.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use crate::backup::{Error, Result, archive::Archive};
use crate::storage::format::expiry::{Removable, is_empty_for_too_long};
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::record::{StampedRecord, decode_run};
use crate::storage::format::{backup::Row, manifest::Manifest, placeholder::placeholder};
use crate::types::id::ObjectId;

/// A stream as a generation has it.
pub(super) struct SavedStream<'a> {
    archive: &'a Archive,
    pub(super) manifest: Manifest,
    /// Its chunks with records, oldest first, and their keys.
    chunks: Vec<(Ref, String)>,
    /// The records that were read last, and their digests unless they are damaged.
    read: (Range<u64>, Vec<Option<u64>>),
}

impl<'a> SavedStream<'a> {
    pub(super) fn new(archive: &'a Archive, row: &Row) -> Result<Self> {
        let manifest = row.manifest().map_err(|why| Error::damaged(&row.key, why))?;
        let mut chunks = row.chunks(&manifest);
        chunks.truncate(manifest.levels.iter().map(Vec::len).sum());
        Ok(Self { archive, manifest, chunks, read: Default::default() })
    }

    /// Whether its time limits have removed all of it.
    pub(super) fn has_expired(&self, at_ms: u64) -> bool {
        let saved = &self.manifest;
        saved.log.durable.as_deref().is_some_and(|durable| durable.has_expired(at_ms))
            || is_empty_for_too_long(saved, at_ms)
            || saved.log.next_seq_num > 0 && Removable::new(saved, at_ms).is_all_of(saved)
    }

    /// The first record that has not expired at this time, and that a later state of the name lacks.
    pub(super) async fn first_lost(&mut self, later: &mut Self, at_ms: u64) -> Result<Option<u64>> {
        let mut left = self.manifest.clone();
        Removable::new(&left, at_ms).remove_saved(&mut left);
        let mut seq_num = left.log.last_trim();
        if has_own_trim_point(&later.manifest, &self.manifest) {
            seq_num = seq_num.max(later.manifest.log.last_trim());
        }
        let shared: HashMap<_, _> = later.chunks.iter().map(|(r, _)| (position(r), r.end_seq())).collect();
        while seq_num < self.manifest.log.next_seq_num {
            if !(later.manifest.log.last_trim()..later.manifest.log.next_seq_num).contains(&seq_num) {
                return Ok(Some(seq_num));
            }
            let same_until =
                self.chunk_of(seq_num).and_then(|(r, _)| Some(r.end_seq().min(*shared.get(&position(r))?)));
            if let Some(end) = same_until.filter(|end| *end > seq_num) {
                seq_num = end;
                continue;
            }
            let is_kept = match (self.digest(seq_num).await?, later.digest(seq_num).await?) {
                (Some(saved), found) => found == Some(saved),
                // An even earlier generation may have what this one has lost.
                (None, found) => {
                    let is_record = |found| found != digest(&placeholder(&later.manifest, 0));
                    found.is_some_and(is_record)
                        && !later.manifest.header.was_lost_since(&self.manifest.header)
                }
            };
            if !is_kept {
                return Ok(Some(seq_num));
            }
            seq_num += 1;
        }
        Ok(None)
    }

    fn chunk_of(&self, seq_num: u64) -> Option<&(Ref, String)> {
        self.chunks.get(self.chunks.partition_point(|(r, _)| r.end_seq() <= seq_num))
    }

    /// Digest of one of its records; `None` if that is damaged in the backup.
    async fn digest(&mut self, seq_num: u64) -> Result<Option<u64>> {
        if !self.read.0.contains(&seq_num) {
            self.read = match self.chunk_of(seq_num) {
                Some((r, key)) => {
                    let (slots, _memory) =
                        self.archive.salvage_chunk(key, (*r, self.manifest.header.incarnation)).await?;
                    let digests = slots.iter().map(|slot| slot.as_ref().map(|(_, record)| digest(record)));
                    (r.base_seq..r.end_seq(), digests.collect())
                }
                None => {
                    let runs = self.manifest.tail.0.iter().map_while(|of| decode_run(&of.run, of.count).ok());
                    let digests = runs.flatten().map(|record| Some(digest(&record))).collect();
                    (self.manifest.tail_base()..self.manifest.log.next_seq_num, digests)
                }
            };
        }
        let (seq_nums, digests) = &self.read;
        Ok(usize::try_from(seq_num - seq_nums.start).ok().and_then(|index| *digests.get(index)?))
    }
}

/// Whether the trim point of a later state is the work of users and of the retention. That of a rebuilt manifest is a guess.
fn has_own_trim_point(later: &Manifest, saved: &Manifest) -> bool {
    let is_rebuilt =
        later.header.incarnation == saved.header.incarnation && later.header.was_lost_since(&saved.header);
    later.created_at_ms == saved.created_at_ms && !is_rebuilt
}

/// A chunk, and the sequence number that its first record has or had.
fn position(r: &Ref) -> (ObjectId, u64) {
    let skipped = if let Target::Chunk { first, .. } = r.target { first } else { 0 };
    (r.id, r.base_seq.wrapping_sub(skipped))
}

/// Timestamps do not count, because a repair may have to estimate them.
fn digest(record: &StampedRecord) -> u64 {
    let mut hasher = DefaultHasher::new();
    record.headers.iter().for_each(|header| (&header.name, &header.value).hash(&mut hasher));
    record.body.hash(&mut hasher);
    hasher.finish()
}
