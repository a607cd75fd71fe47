//! Side objects: snapshots and producer pages of Durable Streams, stored beside the records.
//!
//! A side object is a chunk with one record. It is uploaded first and named by a later commit, like every chunk (I-8).
//! A crash between the two leaves an orphan, which the sweeper removes.

use bytes::Bytes;

use crate::engine::error::{Error, Result};
use crate::engine::objects::upload::{UploadContext, put_chunk};
use crate::engine::versions::{Purpose, Start, Updated, Versions};
use crate::runtime::freeze::Stopwatch;
use crate::storage::cas::conflict::Attempts;
use crate::storage::format::chunk::ChunkWriter;
use crate::storage::format::index::Ref;
use crate::storage::format::manifest::Manifest;
use crate::types::overload;

/// Most attempts to upload one object. A sweep or a change of retention can invalidate an upload before its commit.
const UPLOADS_MAX: usize = 3;

/// Uploads an object, and commits the manifest that `change` makes to name it. `change` returns `None` if the stream
/// must stay as it is; the sweeper then removes the object.
pub(crate) async fn commit_side_object(
    versions: &Versions,
    bytes: &Bytes,
    mut change: impl FnMut(&Manifest, Ref) -> Option<Manifest>,
) -> Result<Updated> {
    for _ in 0..UPLOADS_MAX {
        let clock = &versions.shared.clock;
        let step = Stopwatch::start(clock);
        let base = versions.refresh_live().await?;
        if step.is_overdue() {
            continue;
        }
        let context = UploadContext::new(&base.doc, clock.now_ms());
        let object = put_side_object(versions, context, bytes).await?;
        let mut is_invalid = false;
        let mut attempts = Attempts::default();
        let updated = versions.update(Purpose::Other, Start::Current, |manifest| {
            // If an attempt has succeeded unnoticed, a later version may have replaced and removed the object.
            is_invalid = !context.permits(manifest, clock.now_ms())
                || attempts.may_have_committed(&manifest.header);
            if is_invalid {
                return None;
            }
            let mut next = change(manifest, object)?;
            next.classes_used |= context.class.bit();
            attempts.note_base(&manifest.header);
            Some(next)
        });
        let updated = updated.await?;
        if !is_invalid {
            return Ok(updated);
        }
    }
    Err(Error::contended(
        "the stream is being rewritten faster than an object can be added to it",
    ))
}

/// Uploads a side object, and returns the ref by which a later commit can name it.
pub(crate) async fn put_side_object(
    versions: &Versions,
    context: UploadContext,
    bytes: &Bytes,
) -> Result<Ref> {
    let now_ms = versions.shared.clock.now_ms();
    let mut writer = ChunkWriter::new(context.incarnation);
    writer.begin_commit(now_ms);
    writer.push(0, &[], bytes);
    let encoded = writer.finish();
    let put = put_chunk(&versions.shared, &versions.hash, context, &encoded);
    let (id, target) = tokio::time::timeout(versions.shared.options.write_timeout, put)
        .await
        .unwrap_or(Err(Error::Overloaded(overload::SLOW_UPLOAD)))?;
    Ok(Ref {
        id,
        target,
        base_seq: 0,
        count: 1,
        timestamp_floor: 0,
        last_timestamp: 0,
        first_arrival_ms: now_ms,
        last_arrival_ms: now_ms,
        metered_bytes: bytes.len() as u64,
    })
}
