//! Reads the records of a stream part by part: each of its chunks, and then its inline tail.
//!
//! Damage fails no read. It costs only the affected records, and the caller decides what takes their place.

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use crate::backup::archive::{Archive, read};
use crate::backup::{Error, Result};
use crate::runtime::cpu;
use crate::storage::format::salvage::{self, Slot};
use crate::storage::format::{index::Ref, manifest::Manifest};
use crate::store::Store;
use crate::types::id::ObjectId;

/// Consecutive records that are stored together.
#[derive(Clone, Copy)]
pub(in crate::backup) enum Part<'a> {
    /// A chunk with its key.
    Chunk(Ref, &'a str),
    InlineTail,
}

impl<'a> Part<'a> {
    /// The parts of a saved stream that have any of the `wanted` records, oldest first. `keys` locates its chunks.
    pub(in crate::backup) fn all_with(
        saved: &Manifest,
        keys: &'a HashMap<ObjectId, String>,
        wanted: &Range<u64>,
    ) -> Vec<Self> {
        // A saved manifest names all its chunks directly.
        let chunks = saved.levels.first().map_or(&[][..], Vec::as_slice);
        let skipped = chunks.partition_point(|chunk| chunk.end_seq() <= wanted.start);
        let mut parts: Vec<_> = chunks
            .iter()
            .skip(skipped)
            .take_while(|chunk| chunk.base_seq < wanted.end)
            .filter_map(|chunk| Some(Self::Chunk(*chunk, keys.get(&chunk.id)?)))
            .collect();
        if saved.tail_base() < wanted.end {
            parts.push(Self::InlineTail);
        }
        parts
    }

    pub(in crate::backup) fn seq_nums(self, stream: &Manifest) -> Range<u64> {
        match self {
            Self::Chunk(chunk, _) => chunk.seq_nums(),
            Self::InlineTail => stream.tail_base()..stream.log.next_seq_num,
        }
    }
}

impl Archive {
    /// Reads what is left of a part, from the backup or from its store. The result ends early if the last records are
    /// lost. Those of a chunk count against the memory budget until the permit is dropped.
    pub(in crate::backup) async fn read_part(
        &self,
        from: &dyn Store,
        stream: &Manifest,
        part: Part<'_>,
    ) -> Result<(Vec<Slot>, Option<OwnedSemaphorePermit>)> {
        let Part::Chunk(chunk, key) = part else {
            return Ok((salvage::inline_records(&stream.tail.0), None));
        };
        let memory = self.reserve(&chunk).await;
        let bytes = match read(from, key, chunk.chunk_bytes()).await {
            Err(error) if error.is_damage() => Bytes::new(),
            bytes => bytes?,
        };
        let incarnation = stream.header.incarnation;
        let salvaged = cpu::run(bytes.len(), move || {
            salvage::records(&bytes, &chunk, incarnation)
        });
        let slots = salvaged.await.map_err(|why| Error::damaged(key, why))?;
        Ok((salvage::bounded(slots, &chunk), Some(memory)))
    }
}
