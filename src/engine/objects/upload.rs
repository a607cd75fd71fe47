//! Uploads of immutable objects that a later commit will name.
//!
//! Between its upload and its commit, an object looks like an orphan, and the sweeper may remove it. So the writer
//! takes an [`UploadContext`] before the upload, and checks it against the version on which it commits. If the
//! incarnation, the collection epoch or the data class has changed, or an hour has passed, it must upload again (I-8).
//!
//! Only a confirmed PUT counts as uploaded. A failure or a crash leaves at most an orphan.

use std::sync::Arc;

use futures::FutureExt;
use tokio::task::JoinHandle;
use tracing::Instrument;

use crate::engine::context::Context;
use crate::engine::error::{Error, Result};
use crate::engine::objects::hedge::hedged;
use crate::runtime::task::in_operation;
use crate::runtime::telemetry::count_cache;
use crate::storage::format::chunk::Encoded;
use crate::storage::format::index::{Page, Ref, Target};
use crate::storage::format::manifest::Manifest;
use crate::storage::index_page::StoredPage;
use crate::storage::key::{self, DataClass};
use crate::types::id::{Incarnation, ObjectId, StreamHash};
use crate::types::limits::{BATCH_METERED_BYTES_MAX, UPLOAD_AGE_MS_MAX};
use crate::types::overload;

pub(crate) type UploadTask<T> = JoinHandle<Result<T>>;

/// Waits for an upload. A panic in it is a failed upload.
pub(crate) async fn finish<T>(uploading: UploadTask<T>) -> Result<T> {
    uploading.await.unwrap_or_else(|error| {
        Err(Error::invariant(
            "an upload",
            format!("it ended without a result: {error}"),
        ))
    })
}

/// Starts an upload with a timeout, so that a store that never responds cannot block the writer of a stream.
pub(crate) fn start<T: Send + 'static>(
    context: &Context,
    upload: impl Future<Output = Result<T>> + Send + 'static,
) -> UploadTask<T> {
    let upload = tokio::time::timeout(context.options.write_timeout, upload);
    let upload = async move {
        upload
            .await
            .unwrap_or(Err(Error::Overloaded(overload::SLOW_UPLOAD)))
    };
    let upload = in_operation(upload);
    context.tasks.spawn(upload.in_current_span())
}

/// Removes an uploaded object that no manifest names and none will. If that fails, the sweeper removes it.
pub(crate) fn discard(context: &Context, key: String) {
    let store = context.store.clone();
    context.tasks.spawn(in_operation(async move {
        if let Err(error) = store.delete(&key).await {
            tracing::debug!(%error, "removing an unused upload failed; the sweeper will repeat it");
        }
    }));
}

/// State of a stream under which an upload began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UploadContext {
    pub(crate) incarnation: Incarnation,
    collection_epoch: u64,
    pub(crate) class: DataClass,
    began_at_ms: u64,
    is_feed: bool,
    has_event_index: bool,
}

impl UploadContext {
    pub(crate) fn new(manifest: &Manifest, now_ms: u64) -> Self {
        Self {
            incarnation: manifest.header.incarnation,
            collection_epoch: manifest.collection_epoch,
            class: manifest.data_class(),
            began_at_ms: now_ms,
            is_feed: manifest.is_feed(),
            has_event_index: manifest.header.event_index().is_some(),
        }
    }

    /// Whether a successor of this manifest may name the uploaded object (I-8).
    pub(crate) fn permits(&self, manifest: &Manifest, now_ms: u64) -> bool {
        let is_same = *self == Self::new(manifest, self.began_at_ms);
        is_same && now_ms.saturating_sub(self.began_at_ms) <= UPLOAD_AGE_MS_MAX
    }
}

/// Uploads a chunk under a fresh id.
pub(crate) async fn put_chunk(
    context: &Context,
    hash: &StreamHash,
    upload: UploadContext,
    encoded: &Encoded,
) -> Result<(ObjectId, Target)> {
    let id = ObjectId::fresh();
    let key = key::chunk(upload.class, hash, upload.incarnation, id);
    context.store.put(&key, encoded.bytes.clone()).await?;
    // Cache a chunk that this process is about to read. Append conditions and the next segment of an event index need
    // the newest records. A feed is appended to by its reader, which would need several requests in a row for a large
    // chunk.
    if upload.has_event_index
        || upload.is_feed && encoded.bytes.len() as u64 > BATCH_METERED_BYTES_MAX
    {
        context.objects.keep_chunk(id, upload.incarnation, encoded);
    }
    Ok((id, encoded.target(upload.class)))
}

/// Uploads an index page under a fresh id and yields the ref that names it.
pub(crate) async fn put_page(context: &Context, hash: &StreamHash, page: Page) -> Result<Ref> {
    let id = ObjectId::fresh();
    context
        .store
        .put(&key::page(hash, page.incarnation, id), page.encode())
        .await?;
    let page_ref = Ref::over(id, page.level, &page.refs);
    let page_ref = page_ref.ok_or_else(|| Error::invariant("index page", "it has no refs"))?;
    context.objects.keep_page(id, Arc::new(page));
    Ok(page_ref)
}

/// Loads an index page that a version leads to, from memory or from the store.
pub(crate) async fn load_page(
    context: &Context,
    version: &Manifest,
    page: &Ref,
) -> Result<Arc<Page>> {
    load_page_of(context, &version.hash, version.header.incarnation, page).await
}

/// Like [`load_page`], for a task that has no manifest.
pub(crate) async fn load_page_of(
    context: &Context,
    hash: &StreamHash,
    incarnation: Incarnation,
    page: &Ref,
) -> Result<Arc<Page>> {
    let cache = &context.objects;
    let cached = cache.page(page.id);
    count_cache("page", cached.is_some());
    if let Some(cached) = cached {
        return Ok(cached);
    }
    let load = || {
        let context = context.clone();
        let hash = *hash;
        let page = *page;
        async move {
            let fetch = || StoredPage::fetch(&*context.store, &hash, incarnation, &page);
            let stored = hedged(context.latency.hedge_after(), fetch).await?;
            let loaded = Arc::new(stored.decode()?.ok_or(Error::Missing(page.id))?);
            context.objects.keep_page(page.id, loaded.clone());
            Ok(loaded)
        }
        .boxed()
    };
    let cached = || cache.page(page.id);
    cache.page_loads.run(page.id, cached, load).await
}
