//! Finds the expired chunks that are gone, before a retention is extended.
//!
//! If no sweeper runs for days, a lifecycle rule of the bucket deletes expired chunks that the manifest still names. A
//! longer retention would make their records readable again, and reads would fail there. So the commit that extends the
//! retention also trims the leading chunks that are both [`Removable`] and missing. Any other missing chunk becomes
//! damage, because a trim would also destroy the stored records before it, which the caller wants to keep.

use futures::{StreamExt, TryStreamExt, stream};

use crate::engine::Stream;
use crate::service::context::Context;
use crate::service::error::{Result, stream_error};
use crate::storage;
use crate::storage::format::expiry::Removable;
use crate::storage::format::index::Ref;
use crate::storage::format::manifest::Manifest;
use crate::storage::index_page::{IndexWalk, PageError, load_page};
use crate::store::Store;

/// Chunks whose existence is checked at the same time.
const CHUNKS_AT_ONCE: usize = 32;
/// Groups into which each step of the search divides a list of index pages.
const PAGE_GROUPS: usize = 4;
/// Versions that are tried while other processes replace index pages.
const VERSIONS_MAX: usize = 3;

/// The records at the start of a stream that a longer retention cannot bring back.
#[derive(Debug, Default)]
pub(super) struct ExpiredChunks {
    /// Sequence number after the leading chunks that are gone, or 0 if there are none.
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
                due: version.doc.due_marker.clone(),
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
        self.end_seq == 0 || self.due == manifest.due_marker
    }

    /// Descends the index along one path, because an extension is urgent, and millions of chunks may be gone.
    ///
    /// Lifecycle rules delete by age, so index pages count as gone if both their first chunk and the chunk after them are
    /// gone. A chunk that survives in such a page is trimmed, too. Its records are older than those of a removable chunk, so
    /// any sweep would have removed them.
    async fn search(
        &mut self,
        store: &dyn Store,
        manifest: &Manifest,
        now_ms: u64,
    ) -> std::result::Result<(), PageError> {
        let removable = Removable::new(manifest, now_ms);
        let trimmed_to = manifest.log.trimmed_to(now_ms);
        let mut refs: Vec<_> = manifest.refs().copied().collect();
        loop {
            refs.retain(|object| {
                object.end_seq() > trimmed_to && may_be_removable(removable, object)
            });
            let group_len = if refs.iter().all(Ref::is_page) {
                refs.len().div_ceil(PAGE_GROUPS).max(1)
            } else {
                1
            };
            let checks: Vec<_> = refs
                .chunks(group_len)
                .map(|group| first_chunk_if_gone(store, manifest, group.to_vec(), now_ms))
                .collect();
            let mut checks = stream::iter(checks).buffered(CHUNKS_AT_ONCE);
            let mut last_group: &[Ref] = &[];
            for group in refs.chunks(group_len) {
                let Some(chunk) = checks.try_next().await?.flatten() else {
                    break;
                };
                self.end_seq = chunk.end_seq();
                last_group = group;
            }
            drop(checks);
            refs = match last_group {
                [page] if page.is_page() => load_page(store, manifest, page).await?.refs,
                [] | [_] => return Ok(()),
                pages => pages.to_vec(),
            };
        }
    }
}

/// The first untrimmed chunk of some refs, if it is missing and a lifecycle rule explains that.
async fn first_chunk_if_gone(
    store: &dyn Store,
    manifest: &Manifest,
    refs: Vec<Ref>,
    now_ms: u64,
) -> std::result::Result<Option<Ref>, PageError> {
    let trimmed_to = manifest.log.trimmed_to(now_ms);
    let is_trimmed = move |object: &Ref| object.end_seq() <= trimmed_to;
    let mut walk = IndexWalk::new(store, manifest, refs);
    let first = walk.next_skipping(is_trimmed).await?;
    let removable = Removable::new(manifest, now_ms);
    let Some(chunk) = first.filter(|chunk| removable.may_be_missing(chunk)) else {
        return Ok(None);
    };
    let first_byte = store
        .get_range(&manifest.key_of(&chunk), 0..1)
        .await
        .map_err(|error| PageError::Failed(storage::Error::Store(error)))?;
    Ok(first_byte.is_none().then_some(chunk))
}

/// Whether a chunk is removable, or an index page may lead to such a chunk.
fn may_be_removable(removable: Removable, object: &Ref) -> bool {
    removable.contains_all(object) || (object.is_page() && removable.contains_some(object))
}
