//! The chunk with the records of a large group of batches.
//!
//! Records that do not fit into the manifest are uploaded before their commit. The chunk holds no sequence numbers: the
//! [`Ref`] in the manifest supplies them, and a lower bound for the timestamps. So the upload can begin during earlier
//! commits, and usually survives a lost race. A chunk that no commit names is removed here, or by the sweeper after a crash
//! or an indefinite commit.

use std::sync::{Arc, Weak};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared as SharedFuture};

use crate::engine::append::admission::Admission;
use crate::engine::append::batches::queue::QueuedBatch;
use crate::engine::append::tuning::window::UploadSpeed;
use crate::engine::error::Result;
use crate::engine::objects::upload::{UploadContext, discard, finish, put_chunk, start};
use crate::engine::shared::Shared;
use crate::storage::format::chunk::ChunkWriter;
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::manifest::Manifest;
use crate::storage::key;
use crate::types::id::{ObjectId, StreamHash};
use crate::types::record::AppendInput;
use crate::types::time::monotonic;

/// The upload of a group's records, if it has begun. It survives a lost race if it still fits.
#[derive(Default)]
pub(crate) struct GroupChunk(Option<Upload>);

/// A running or finished upload.
type Upload = SharedFuture<BoxFuture<'static, Result<Arc<UploadedChunk>>>>;

/// A chunk with the records of a group, or of some of its batches.
struct UploadedChunk {
    hash: StreamHash,
    context: UploadContext,
    id: ObjectId,
    target: Target,
    /// The batches that the group had at the upload. The pointers only identify them, and keep no records in memory.
    inputs: Vec<Weak<AppendInput>>,
    /// For each batch, the index of its first record in the chunk, if the chunk has it.
    first_records: Vec<Option<usize>>,
    /// Timestamps in the chunk, assigned as if the stream were empty.
    timestamps: Vec<u64>,
    arrival_ms: u64,
    speed: UploadSpeed,
}

impl GroupChunk {
    /// Starts to upload the batches that have timestamps, for a commit over `base` or a later version.
    pub(crate) fn start<'a>(
        &mut self,
        shared: &Arc<Shared>,
        base: &Manifest,
        arrival_ms: u64,
        batches: impl Iterator<Item = (&'a QueuedBatch, Option<&'a [u64]>)>,
    ) {
        self.discard(shared, None);
        let hash = base.hash;
        let context = UploadContext::new(base, shared.clock.now_ms());
        let mut writer = ChunkWriter::new(context.incarnation);
        writer.begin_commit(arrival_ms);
        let mut chunk_timestamps = Vec::new();
        let mut first_records = Vec::new();
        let mut inputs = Vec::new();
        for (batch, timestamps) in batches {
            inputs.push(Arc::downgrade(&batch.input));
            let Some(timestamps) = timestamps else {
                first_records.push(None);
                continue;
            };
            first_records.push(Some(chunk_timestamps.len()));
            for (record, timestamp) in batch.input.records().iter().zip(timestamps) {
                writer.push(*timestamp, &record.headers, &record.body);
                chunk_timestamps.push(*timestamp);
            }
        }
        let own = shared.clone();
        let encoded = writer.finish();
        let uploading = start(shared, async move {
            let began = monotonic();
            let (id, target) = put_chunk(&own, &hash, context, &encoded).await?;
            let speed = UploadSpeed {
                bytes: encoded.bytes.len(),
                began,
                ended: monotonic(),
            };
            Ok(Arc::new(UploadedChunk {
                hash,
                context,
                id,
                target,
                inputs,
                first_records,
                timestamps: chunk_timestamps,
                arrival_ms,
                speed,
            }))
        });
        self.0 = Some(finish(uploading).boxed().shared());
    }

    /// The chunk, if its upload has succeeded by now.
    fn uploaded(&self) -> Option<Arc<UploadedChunk>> {
        self.0.clone()?.now_or_never()?.ok()
    }

    pub(crate) fn has_succeeded(&self) -> bool {
        self.uploaded().is_some()
    }

    /// The speed of the upload, if it has succeeded.
    pub(crate) fn speed(&self) -> Option<UploadSpeed> {
        Some(self.uploaded()?.speed)
    }

    /// Gives up the uploaded chunk. Removes it unless it is named by the manifest that was, or may have been, just committed.
    /// No commit that names it may be under way.
    pub(crate) fn discard(&mut self, shared: &Arc<Shared>, committed: Option<&Manifest>) {
        let Some(chunk) = self.0.take() else {
            return;
        };
        if let Some(Ok(uploaded)) = chunk.peek()
            && let Some(manifest) = committed
            && manifest.refs().any(|named| named.id == uploaded.id)
        {
            return;
        }
        let own = shared.clone();
        shared.tasks.spawn(async move {
            if let Ok(UploadedChunk {
                hash, context, id, ..
            }) = chunk.await.as_deref()
            {
                discard(
                    &own,
                    key::chunk(context.class, hash, context.incarnation, *id),
                );
            }
        });
    }

    /// Leaves the uploaded chunk to the sweeper, because nobody knows whether a commit names it.
    pub(crate) fn forget(&mut self) {
        self.0 = None;
    }

    /// A ref to the accepted records of `batches`, or `None` if they do not lie in the chunk in one piece with the same
    /// timestamps: then they must be uploaded again.
    pub(crate) async fn reference(
        &mut self,
        batches: &[QueuedBatch],
        base: &Manifest,
        admission: &Admission,
        now_ms: u64,
    ) -> Result<Option<Ref>> {
        let Some(chunk) = self.0.clone() else {
            return Ok(None);
        };
        // A failed upload is forgotten, so that the next attempt uploads again instead of repeating the error.
        let chunk = chunk.await.inspect_err(|_| self.forget())?;
        Ok(chunk.reference(batches, base, admission, now_ms))
    }

    /// Like [`GroupChunk::reference`], but it is also `None` if the upload is still running or has failed.
    pub(crate) fn finished_reference(
        &self,
        batches: &[QueuedBatch],
        base: &Manifest,
        admission: &Admission,
        now_ms: u64,
    ) -> Option<Ref> {
        self.uploaded()?.reference(batches, base, admission, now_ms)
    }
}

impl UploadedChunk {
    /// Whether the batches are still at their indexes of the upload. If one has left the group since, the index of a later
    /// batch would select the records of another.
    fn has_same_indexes(&self, batches: &[QueuedBatch]) -> bool {
        let mut pairs = self.inputs.iter().zip(batches);
        pairs.all(|(input, batch)| std::ptr::eq(input.as_ptr(), Arc::as_ptr(&batch.input)))
    }

    /// A ref to the accepted records of `batches`, if a commit over `base` can use this chunk.
    fn reference(
        &self,
        batches: &[QueuedBatch],
        base: &Manifest,
        admission: &Admission,
        now_ms: u64,
    ) -> Option<Ref> {
        if !self.has_same_indexes(batches) || !self.context.permits(base, now_ms) {
            return None;
        }
        let mut first = None;
        let mut count = 0;
        let mut metered_bytes = 0;
        let timestamp_floor = base.log.last_timestamp;
        for (index, admitted) in admission.accepted() {
            let at = self.first_records.get(index).copied().flatten()?;
            let expected_at = *first.get_or_insert(at) + count;
            if at != expected_at {
                return None;
            }
            let stored = self.timestamps.get(at..at + admitted.timestamps.len())?;
            let is_same =
                |(stored, wanted): (&u64, &u64)| (*stored).max(timestamp_floor) == *wanted;
            if !stored.iter().zip(&admitted.timestamps).all(is_same) {
                return None;
            }
            count += admitted.timestamps.len();
            metered_bytes += batches.get(index)?.input.metered_bytes();
        }
        // Appends to Durable Streams may have no records, but a ref must have some.
        if count == 0 {
            return None;
        }
        let mut target = self.target;
        let Target::Chunk { first: index, .. } = &mut target else {
            return None;
        };
        *index = first? as u64;
        let arrival_ms = self.arrival_ms.max(base.log.last_arrival_ms);
        Some(Ref {
            id: self.id,
            target,
            base_seq: base.log.next_seq_num,
            count: count as u64,
            timestamp_floor,
            last_timestamp: admission.log.last_timestamp,
            first_arrival_ms: arrival_ms,
            last_arrival_ms: arrival_ms,
            metered_bytes,
        })
    }
}
