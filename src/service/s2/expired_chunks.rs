//! Finds the expired chunks that are gone, before a retention is extended.
//!
//! If no sweeper runs for days, a lifecycle rule of the bucket deletes expired chunks that the manifest still names. A
//! longer retention would make their records readable again, and reads would fail there. So the commit that extends the
//! retention also trims the stream up to the last chunk that is both [`Removable`] and missing. The sweeper could have
//! removed all those records. Any other missing chunk is damage, and stays in the manifest.

use futures::future::try_join_all;

use crate::engine::Stream;
use crate::service::context::Context;
use crate::service::error::{Result, stream_error};
use crate::storage::format::expiry::Removable;
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::manifest::Manifest;
use crate::storage::index_page::{IndexWalk, PageError};
use crate::storage::{self, key::DataClass};
use crate::store::Store;

/// Chunks whose existence is checked at the same time.
const CHUNKS_AT_ONCE: usize = 32;
/// Versions that are tried while other processes replace index pages.
const VERSIONS_MAX: usize = 3;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// The records at the start of a stream that a longer retention cannot bring back.
#[derive(Debug, Default)]
pub(super) struct ExpiredChunks {
    /// Sequence number after the last missing chunk, or 0 if none is missing.
    pub(super) end_seq: u64,
    /// Due marker of the version that was searched.
    due: String,
}

impl ExpiredChunks {
    /// Searches a stream, of which `known` is a recent version. Sends no request unless a chunk has removable records.
    pub(super) async fn find(context: &Context, stream: &Stream, known: &Manifest) -> Result<Self> {
        let now_ms = context.now_ms();
        let removable = Removable::new(known, now_ms);
        let mut found = Self::default();
        if !known
            .refs()
            .any(|object| may_be_removable(removable, object))
        {
            return Ok(found);
        }
        let store = context.engine.store_of(stream.identity.container);
        let failed = |error| stream_error(&stream.identity.name, error);
        for _ in 0..VERSIONS_MAX {
            stream.reload().await.map_err(failed)?;
            let version = stream.known_live().map_err(failed)?;
            found = Self {
                end_seq: 0,
                due: version.doc.due.clone(),
            };
            match found.search(&*store, &version.doc, now_ms).await {
                Err(PageError::Missing(_)) => {}
                Err(PageError::Failed(error)) if !error.is_damaged() => return Err(error.into()),
                // A damaged page must not keep the other records from getting their longer retention.
                Ok(()) | Err(PageError::Failed(_)) => break,
            }
        }
        Ok(found)
    }

    /// Whether the records are removable in this version, too. Another retention has another due marker (I-14).
    pub(super) fn is_valid_for(&self, manifest: &Manifest) -> bool {
        self.end_seq == 0 || self.due == manifest.due
    }

    async fn search(
        &mut self,
        store: &dyn Store,
        manifest: &Manifest,
        now_ms: u64,
    ) -> std::result::Result<(), PageError> {
        let removable = Removable::new(manifest, now_ms);
        let mut walk = IndexWalk::new(store, manifest, manifest.refs().copied().collect());
        let mut has_found_chunk = false;
        loop {
            // Lifecycle rules delete in no particular order, so the search goes on after a chunk that exists.
            let skips = move |object: &Ref| {
                object.end_seq() <= manifest.log.trim_point
                    || !may_be_removable(removable, object)
                    || (has_found_chunk && !is_near_lifecycle_rule(object, now_ms))
            };
            let mut chunks = Vec::new();
            while chunks.len() < CHUNKS_AT_ONCE
                && let Some(object) = walk.next_skipping(skips).await?
            {
                if !object.is_page() {
                    chunks.push(object);
                }
            }
            if chunks.is_empty() {
                return Ok(());
            }
            let keys: Vec<_> = chunks.iter().map(|chunk| manifest.key_of(chunk)).collect();
            let requests: Vec<_> = keys.iter().map(|key| store.get_range(key, 0..1)).collect();
            let responses = try_join_all(requests)
                .await
                .map_err(|error| PageError::Failed(storage::Error::Store(error)))?;
            for (chunk, first_byte) in chunks.iter().zip(responses) {
                match first_byte {
                    Some(_) => has_found_chunk = true,
                    None => self.end_seq = chunk.end_seq(),
                }
            }
        }
    }
}

/// Whether a chunk is removable, or an index page may lead to such a chunk.
fn may_be_removable(removable: Removable, object: &Ref) -> bool {
    removable.contains_all(object) || (object.is_page() && removable.contains_some(object))
}

/// Whether a chunk, or one below an index page, may be old enough for a lifecycle rule. The margin is a day, because an
/// upload can be older than the arrival of its records.
fn is_near_lifecycle_rule(object: &Ref, now_ms: u64) -> bool {
    let class = match object.target {
        Target::Chunk { class, .. } => class,
        Target::Page { .. } => DataClass::Days4,
    };
    let age_days = now_ms.saturating_sub(object.first_arrival_ms) / DAY_MS;
    class.days().is_some_and(|days| age_days + 1 >= days)
}
