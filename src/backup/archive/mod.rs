//! Reads and writes the objects of a backup: generation documents, packs of rows, and chunks.
//!
//! Every read is validated, and a missing or corrupt object is reported as damage, which callers handle differently
//! from an outage. Generations change by conditional writes only, so of two processes that continue the same
//! generation, one fails. All chunks in flight share one memory budget.
//!
//! | file | content |
//! |---|---|
//! | `table`, `erased_rows` | the rows of a generation, which shares unchanged ones with its parent |
//! | `part` | reads what is left of a chunk or an inline tail |
//! | `scan` | reads many generations or packs at once |
//! | `selection` | the rows that a restore or repair is asked for |

mod erased_rows;
pub(super) mod part;
pub(super) mod scan;
pub(super) mod selection;
pub(super) mod table;

use std::sync::atomic::{AtomicU64, Ordering};
use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{TryStreamExt, future::ready};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::backup::{Error, Result};
use crate::runtime::concurrent::ITEMS_AT_ONCE;
use crate::runtime::cpu;
use crate::runtime::progress::Progress;
use crate::service::walk;
use crate::storage;
use crate::storage::format::backup::{self, GENERATIONS, Generation, Pack, PackRef, Row};
use crate::storage::format::{chunk::read_records, index::Ref};
use crate::storage::index_page::PageError;
use crate::storage::{cas::document::Versioned, frame::Damaged};
use crate::store::{self, ETag, Store};
use crate::types::error::describe;
use crate::types::id::{Incarnation, ObjectId};

/// Chunks of one stream that are copied at the same time.
pub(super) const CHUNKS_AT_ONCE: usize = 32;
const PACK_BYTES: u64 = 4 * 1024 * 1024;
/// Memory for the chunks of all streams.
const CHUNKS_BYTES_MAX: u32 = 48 * 1024 * 1024;
/// The least memory that a chunk reserves. It limits the number of concurrent requests for small chunks.
const CHUNK_BYTES_MIN: u32 = CHUNKS_BYTES_MAX / 64;
/// Stored size of the generation documents that are loaded at the same time.
const GENERATIONS_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Attempts to commit one version of a generation.
const SENDS_MAX: usize = 6;
const SEND_PAUSE: Duration = Duration::from_millis(500);

/// The object store of a backup.
#[derive(Clone, Debug)]
pub(super) struct Archive {
    pub(super) store: Arc<dyn Store>,
    pub(super) pack_bytes: u64,
    pub(super) shows_progress: bool,
    corrects_bits: bool,
    memory: Arc<Semaphore>,
    /// Size of the largest generation document that a listing has shown.
    generation_bytes: Arc<AtomicU64>,
}

/// A validated chunk, which holds its share of the memory budget until it is dropped.
pub(super) struct Chunk {
    pub(super) bytes: Bytes,
    _memory: OwnedSemaphorePermit,
}

impl Archive {
    pub(super) fn new(store: Arc<dyn Store>) -> Self {
        let memory = Arc::new(Semaphore::new(CHUNKS_BYTES_MAX as usize));
        Self {
            store,
            pack_bytes: PACK_BYTES,
            shows_progress: false,
            corrects_bits: true,
            memory,
            generation_bytes: Arc::default(),
        }
    }

    /// A handle on this backup that reports a flipped bit in a generation or pack as damage, instead of correcting it.
    pub(super) fn strict(&self) -> Self {
        Self {
            corrects_bits: false,
            ..self.clone()
        }
    }

    pub(super) fn progress(&self, show: impl FnOnce() -> Progress) -> Progress {
        if self.shows_progress {
            show()
        } else {
            Progress::default()
        }
    }

    /// Keys of all generations, oldest first.
    pub(super) async fn generations(&self) -> Result<Vec<String>> {
        let keys = walk::objects(&*self.store, GENERATIONS, None).map_ok(|listed| {
            self.generation_bytes
                .fetch_max(listed.size, Ordering::Relaxed);
            listed.key
        });
        Ok(keys
            .try_filter(|key| ready(backup::started_ms(key).is_some()))
            .try_collect()
            .await?)
    }

    /// How many of the generations that [`Self::generations`] has listed fit into memory together.
    pub(super) fn generations_at_once(&self) -> usize {
        let fitting = GENERATIONS_BYTES_MAX / self.generation_bytes.load(Ordering::Relaxed).max(1);
        usize::try_from(fitting)
            .unwrap_or(usize::MAX)
            .clamp(1, ITEMS_AT_ONCE)
    }

    /// Loads a generation; `None` if it was pruned.
    pub(super) async fn load(&self, key: &str) -> Result<Option<Versioned<Generation>>> {
        let Some(object) = self.store.get(key).await? else {
            return Ok(None);
        };
        let decode = if self.corrects_bits {
            backup::decode_corrected
        } else {
            backup::decode
        };
        let doc: Generation = decode(&object.bytes).map_err(|why| Error::damaged(key, why))?;
        check_key(key, &doc.key())?;
        Ok(Some(Versioned {
            doc,
            etag: object.etag,
        }))
    }

    /// Loads a generation; `None` if it was pruned or is damaged.
    pub(super) async fn load_readable(&self, key: &str) -> Result<Option<Versioned<Generation>>> {
        match self.load(key).await {
            Err(error) if error.is_damage() => {
                tracing::warn!(error = describe(&error), "skipping a generation");
                Ok(None)
            }
            loaded => loaded,
        }
    }

    /// Writes a generation on condition that its stored version is `base`, or that it does not exist if `base` is
    /// `None`. After a lost response, it reads the object to learn the outcome.
    pub(super) async fn commit(
        &self,
        generation: &Generation,
        base: Option<&ETag>,
    ) -> Result<ETag> {
        let key = generation.key();
        let bytes = generation.encode();
        let mut last_error = None;
        for _ in 0..SENDS_MAX {
            let sent =
                store::write_despite_throttling(&*self.store, &key, bytes.clone(), base).await;
            match sent {
                Ok(_) | Err(store::Error::Refused { .. }) => return Ok(sent?),
                Err(error) => last_error = Some(Box::new(error)),
            }
            // The stored object shows whether the write has taken effect.
            match self.store.get(&key).await {
                Ok(Some(found)) if found.bytes == bytes => return Ok(found.etag),
                Ok(found) if found.as_ref().map(|found| &found.etag) != base => {
                    let why = "another process has continued or pruned this generation: run the backup again";
                    return Err(Error::Refused(why.to_owned()));
                }
                Ok(_) | Err(_) => tokio::time::sleep(SEND_PAUSE).await,
            }
        }
        Err(storage::Error::Indefinite {
            key,
            why: "the store gave no clear answer",
            source: last_error,
        }
        .into())
    }

    pub(super) async fn load_pack(&self, pack: &PackRef) -> Result<Vec<Row>> {
        let bytes = read(&*self.store, &pack.key, pack.bytes).await?;
        let decode = if self.corrects_bits {
            backup::decode_corrected::<Pack>
        } else {
            backup::decode
        };
        let found = cpu::run(bytes.len(), move || decode(&bytes)).await;
        let found = found.map_err(|why| Error::damaged(&pack.key, why))?;
        check_key(&pack.key, &found.key)?;
        Ok(found.rows)
    }

    pub(super) async fn put_pack(
        &self,
        generation: &Generation,
        rows: Vec<Row>,
    ) -> Result<PackRef> {
        let key = backup::object_key(&generation.run, ObjectId::fresh());
        let row_bytes = rows.iter().map(Row::bytes).sum();
        let names_chunks = rows.iter().any(|row| !row.runs.is_empty());
        let pack = Pack {
            key: key.clone(),
            rows,
        };
        let encoded = cpu::run(usize::MAX, move || pack.encode()).await;
        let bytes = encoded.len() as u64;
        self.store.put(&key, encoded).await?;
        Ok(PackRef {
            key,
            bytes,
            row_bytes,
            written_ms: generation.began_ms(),
            names_chunks,
        })
    }

    pub(super) async fn has_chunk(&self, key: &str) -> Result<bool> {
        let _connection = self.memory.acquire_many(CHUNK_BYTES_MIN).await;
        Ok(store::exists(&*self.store, key).await?)
    }

    /// Loads a chunk of an incarnation from the backup or from its store, and checks all its records.
    pub(super) async fn load_chunk(
        &self,
        from: &dyn Store,
        key: &str,
        chunk: Ref,
        incarnation: Incarnation,
    ) -> Result<Chunk> {
        let memory = self.reserve(&chunk).await;
        let bytes = read(from, key, chunk.chunk_bytes()).await?;
        let checked = cpu::run(bytes.len(), move || {
            read_records(&bytes, &chunk, incarnation, |_, _| ()).map(|()| bytes)
        });
        Ok(Chunk {
            bytes: checked.await.map_err(|why| Error::damaged(key, why))?,
            _memory: memory,
        })
    }

    /// Waits until the memory for a chunk is free.
    async fn reserve(&self, chunk: &Ref) -> OwnedSemaphorePermit {
        let size = u32::try_from(chunk.chunk_bytes()).unwrap_or(u32::MAX);
        let memory = self
            .memory
            .clone()
            .acquire_many_owned(size.clamp(CHUNK_BYTES_MIN, CHUNKS_BYTES_MAX));
        memory.await.expect("the semaphore is never closed")
    }
}

/// Reads a whole object with a range request, so that a store with timeouts can allow for its size. The commands limit
/// only the time without progress.
async fn read(store: &dyn Store, key: &str, bytes: u64) -> Result<Bytes> {
    store
        .get_range(key, 0..bytes)
        .await?
        .ok_or_else(|| missing(key))
}

pub(super) fn missing(key: &str) -> Error {
    Error::damaged(key, Damaged::new("object", "it is missing"))
}

impl From<PageError> for Error {
    fn from(error: PageError) -> Self {
        match error {
            PageError::Missing(key) => missing(&key),
            PageError::Failed(error) => error.into(),
        }
    }
}

/// Fails unless an object was found under its `own` key, which it contains. This detects misplaced objects.
fn check_key(key: &str, own: &str) -> Result<()> {
    if key == own {
        Ok(())
    } else {
        Err(Error::damaged(
            key,
            Damaged::new("backup", "it is another object"),
        ))
    }
}
