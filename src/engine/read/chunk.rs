//! Loads parts of a chunk, from memory or from the store.
//!
//! The footer of a chunk says where its blocks lie, so a read needs one range GET for the footer and one for the
//! blocks. A small chunk is fetched whole instead. Parts are verified before they enter the cache, and a damaged block
//! fails only the reads that need it. [`Error::Missing`] usually means that the chunk was replaced (`retry.rs`).

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::engine::Shared;
use crate::engine::error::{Error, Result};
use crate::engine::objects::hedge::hedged;
use crate::storage;
use crate::storage::format::amount::Amount;
use crate::storage::format::chunk::{Block, Footer, open_block};
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::manifest::Manifest;
use crate::storage::frame::Damaged;
use crate::types::id::Incarnation;
use crate::types::limits::BATCH_METERED_BYTES_MAX;

/// Chunks up to this size are fetched whole, because a batch may need as much of a larger one.
const WHOLE_CHUNK_BYTES_MAX: u64 = BATCH_METERED_BYTES_MAX;

/// The blocks with the first records of a range at or after a timestamp, as many as `amount` may need.
pub(crate) fn wanted_blocks(
    footer: &Footer,
    records: Range<u64>,
    timestamp: u64,
    amount: Amount,
) -> Vec<(usize, Block)> {
    // The first block does not count, because the range may begin at its end.
    let mut wanted = Vec::new();
    let mut counted = Amount::default();
    for (index, block) in footer.blocks_of(records) {
        if block.last_timestamp < timestamp {
            continue;
        }
        if !wanted.is_empty() {
            counted = counted
                + Amount {
                    count: block.count,
                    bytes: block.len,
                };
        }
        wanted.push((index, *block));
        if counted.reaches(amount) {
            break;
        }
    }
    wanted
}

/// Reads parts of one chunk.
pub(crate) struct ChunkReader<'a> {
    shared: &'a Shared,
    manifest: &'a Manifest,
    chunk_ref: Ref,
    /// Index of the ref's first record within the chunk.
    pub(crate) first: u64,
    footer_at: u64,
    footer_crc: Option<u32>,
    bytes: u64,
    /// Incarnation that the footer must name.
    writer: Incarnation,
    /// Size up to which the chunk is fetched whole, together with its footer.
    whole_bytes_max: u64,
}

impl<'a> ChunkReader<'a> {
    /// A reader of the chunk that a ref names, or `None` if it names a page.
    pub(crate) fn of(shared: &'a Shared, manifest: &'a Manifest, chunk_ref: &Ref) -> Option<Self> {
        let Target::Chunk {
            first,
            footer_at,
            footer_crc,
            bytes,
            ..
        } = chunk_ref.target
        else {
            return None;
        };
        let writer = chunk_ref.target.written_by(manifest.header.incarnation);
        Some(Self {
            shared,
            manifest,
            chunk_ref: *chunk_ref,
            first,
            footer_at,
            footer_crc,
            bytes,
            writer,
            whole_bytes_max: WHOLE_CHUNK_BYTES_MAX,
        })
    }

    /// Fetches the chunk whole only up to this size, for a reader that needs few of its records.
    pub(crate) fn whole_up_to(self, whole_bytes_max: u64) -> Self {
        Self {
            whole_bytes_max,
            ..self
        }
    }

    /// Key of the chunk. A read from the cache does not need it.
    pub(crate) fn key(&self) -> String {
        self.manifest.key_of(&self.chunk_ref)
    }

    async fn get(&self, range: Range<u64>) -> Result<Bytes> {
        let Shared { store, latency, .. } = self.shared;
        let key = self.key();
        // A large part takes longer than a manifest.
        let read = || store.get_range(&key, range.clone());
        let bytes = hedged(latency.hedge_after() * 4, read)
            .await
            .map_err(storage::Error::Store)?
            .ok_or(Error::Missing(self.chunk_ref.id))?;
        if bytes.len() as u64 != range.end - range.start {
            return Err(self.damaged(Damaged::new("chunk", "it is shorter than its ref")));
        }
        Ok(bytes)
    }

    fn damaged(&self, source: Damaged) -> Error {
        storage::Error::damaged(self.key(), source).into()
    }

    /// Loads the footer, and with it the whole of a small chunk.
    pub(crate) async fn footer(&self) -> Result<Arc<Footer>> {
        let cache = &self.shared.objects;
        if let Some(footer) = cache.footer(self.chunk_ref.id) {
            return Ok(footer);
        }
        Box::pin(cache.load_footer(self.chunk_ref.id, self.load_footer())).await
    }

    async fn load_footer(&self) -> Result<Arc<Footer>> {
        let is_small = self.bytes <= self.whole_bytes_max;
        let from = if is_small { 0 } else { self.footer_at };
        let object = self.get(from..self.bytes).await?;
        let at = usize::try_from(self.footer_at - from).map_err(|_large| {
            self.damaged(Damaged::new(
                "chunk",
                "it is larger than this machine can address",
            ))
        })?;
        let footer = Footer::decode(&object.slice(at..), self.writer, self.footer_crc);
        let footer = Arc::new(footer.map_err(|error| self.damaged(error))?);
        footer
            .check_covers(self.footer_at, self.first + self.chunk_ref.count)
            .map_err(|error| self.damaged(error))?;
        if is_small {
            for (index, block) in footer.blocks.iter().enumerate() {
                // A damaged block is an error only for those who need it.
                if let Ok(run) = self.open(&object, block, 0) {
                    self.shared
                        .objects
                        .keep_block(self.chunk_ref.id, index, &run);
                }
            }
        }
        Ok(footer)
    }

    /// Loads consecutive blocks, with one request for those that are not in memory. Each can be damaged on its own.
    ///
    /// Readers that need the same block at the same time share the request.
    pub(crate) async fn blocks(&self, wanted: &[(usize, Block)]) -> Vec<Result<Bytes>> {
        let cache = &self.shared.objects;
        let runs: Vec<_> = wanted
            .iter()
            .map(|(index, _)| cache.block(self.chunk_ref.id, *index).map(Ok))
            .collect();
        if runs.iter().all(Option::is_some) {
            return runs.into_iter().flatten().collect();
        }
        Box::pin(self.load_missing(wanted, runs)).await
    }

    /// Completes `runs`, which has `None` for each wanted block that was not in memory.
    async fn load_missing(
        &self,
        wanted: &[(usize, Block)],
        mut runs: Vec<Option<Result<Bytes>>>,
    ) -> Vec<Result<Bytes>> {
        let cache = &self.shared.objects;
        let missing: Vec<_> = wanted
            .iter()
            .zip(&runs)
            .filter(|(_, run)| run.is_none())
            .map(|(block, _)| *block)
            .collect();
        let (Some((index, first)), Some((_, last))) = (missing.first(), missing.last()) else {
            return runs.into_iter().flatten().collect();
        };
        let from = first.at;
        let end = last.at + last.len;
        let mut fetched = None;
        let load = async {
            let object = fetched.insert(self.get(from..end).await).clone()?;
            for (index, block) in missing.iter().skip(1) {
                if let Ok(run) = self.open(&object, block, from) {
                    cache.keep_block(self.chunk_ref.id, *index, &run);
                }
            }
            self.open(&object, first, from)
        };
        let mut first = Some(cache.load_block(self.chunk_ref.id, *index, load).await);
        for ((index, block), run) in wanted
            .iter()
            .zip(&mut runs)
            .filter(|(_, run)| run.is_none())
        {
            *run = Some(match (first.take(), &fetched) {
                (Some(first), _) => first,
                (None, Some(object)) => object
                    .clone()
                    .and_then(|object| self.open(&object, block, from)),
                (None, None) => match cache.block(self.chunk_ref.id, *index) {
                    Some(run) => Ok(run),
                    None => {
                        let load =
                            async { self.open(&self.get(block.range()).await?, block, block.at) };
                        cache.load_block(self.chunk_ref.id, *index, load).await
                    }
                },
            });
        }
        runs.into_iter().flatten().collect()
    }

    /// Checks one block of `object`, a part of the chunk that begins at byte `from`.
    fn open(&self, object: &Bytes, block: &Block, from: u64) -> Result<Bytes> {
        let range = block.range();
        let start = usize::try_from(range.start - from).ok();
        let end = usize::try_from(range.end - from)
            .ok()
            .filter(|end| *end <= object.len());
        let (Some(start), Some(end)) = (start, end) else {
            return Err(self.damaged(Damaged::new("chunk", "a block lies beyond its end")));
        };
        open_block(&object.slice(start..end)).map_err(|error| self.damaged(error))
    }
}
