//! The chunk with the records of a large group of batches.
//!
//! Records that do not fit into the manifest are uploaded before their commit. The chunk holds no sequence numbers: the
//! [`Ref`] in the manifest supplies them, and a lower bound for the timestamps. So the upload can begin during earlier
//! commits, and usually survives a lost race. A chunk that no commit names is removed here, or by the sweeper after a crash
//! or an indefinite commit.

use std::sync::{Arc, Weak};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared as SharedFuture};
use tokio::task::AbortHandle;

use crate::engine::Shared;
use crate::engine::append::admission::Admission;
use crate::engine::append::queue::QueuedBatch;
use crate::engine::append::window::UploadSpeed;
use crate::engine::error::Result;
use crate::engine::objects::upload::{UploadContext, discard, finish, put_chunk, start};
use crate::storage::format::chunk::ChunkWriter;
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::manifest::Manifest;
use crate::storage::key;
use crate::types::id::{ObjectId, StreamHash};
use crate::types::record::AppendInput;
use crate::types::time::monotonic;

/// The upload of a group's records, if it has begun. It survives a lost race if it still fits.
#[derive(Default)]
pub(super) struct GroupChunk(Option<Upload>);

/// A running or finished upload.
struct Upload {
    task: AbortHandle,
    result: SharedFuture<BoxFuture<'static, Result<Arc<UploadedChunk>>>>,
}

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
    pub(super) fn start<'a>(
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
                took: monotonic().saturating_duration_since(began),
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
        self.0 = Some(Upload {
            task: uploading.abort_handle(),
            result: finish(uploading).boxed().shared(),
        });
    }

    /// The speed of the upload, if it is known to have succeeded.
    pub(super) fn speed(&self) -> Option<UploadSpeed> {
        let uploaded = self.0.as_ref()?.result.peek()?.as_ref().ok()?;
        Some(uploaded.speed)
    }

    /// Gives up the uploaded chunk. Removes it unless it is named by the manifest that was, or may have been, just committed.
    /// No commit that names it may be under way.
    pub(super) fn discard(&mut self, shared: &Arc<Shared>, committed: Option<&Manifest>) {
        let Some(Upload { result: chunk, .. }) = self.0.take() else {
            return;
        };
        let newest = committed
            .and_then(|manifest| manifest.levels.first()?.last())
            .map(|chunk| chunk.id);
        if let Some(Ok(uploaded)) = chunk.peek()
            && newest == Some(uploaded.id)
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

    /// Cancels the upload if it is still running, so that the group's commit uploads again. If the cancelled PUT arrives
    /// nevertheless, the sweeper removes its chunk.
    pub(super) fn cancel_if_running(&mut self) {
        if let Some(upload) = self.0.take_if(|upload| !upload.task.is_finished()) {
            upload.task.abort();
        }
    }

    /// Leaves the uploaded chunk to the sweeper, because nobody knows whether a commit names it.
    pub(super) fn forget(&mut self) {
        self.0 = None;
    }

    /// A ref to the accepted records of `batches`, or `None` if they do not lie in the chunk in one piece with the same
    /// timestamps: then they must be uploaded again.
    pub(super) async fn reference(
        &mut self,
        batches: &[QueuedBatch],
        base: &Manifest,
        admission: &Admission,
        now_ms: u64,
    ) -> Result<Option<Ref>> {
        let Some(chunk) = self.0.as_ref().map(|upload| upload.result.clone()) else {
            return Ok(None);
        };
        // A failed upload is forgotten, so that the next attempt uploads again instead of repeating the error.
        let chunk = chunk.await.inspect_err(|_| self.forget())?;
        if !chunk.has_same_indexes(batches) {
            return Ok(None);
        }
        let metered = |(index, _): (usize, _)| {
            batches
                .get(index)
                .map_or(0, |batch| batch.input.metered_bytes())
        };
        let metered_bytes = admission.accepted().map(metered).sum();
        let reference = chunk.reference(base, admission, now_ms);
        Ok(reference.map(|reference| Ref {
            metered_bytes,
            ..reference
        }))
    }
}

impl UploadedChunk {
    /// Whether the batches are still at their indexes of the upload. If one has left the group since, the index of a later
    /// batch would select the records of another.
    fn has_same_indexes(&self, batches: &[QueuedBatch]) -> bool {
        let mut pairs = self.inputs.iter().zip(batches);
        pairs.all(|(input, batch)| std::ptr::eq(input.as_ptr(), Arc::as_ptr(&batch.input)))
    }

    /// A ref to the accepted records, without their metered size, if a commit over `base` can use this chunk.
    fn reference(&self, base: &Manifest, admission: &Admission, now_ms: u64) -> Option<Ref> {
        if !self.context.permits(base, now_ms) {
            return None;
        }
        let mut first = None;
        let mut count = 0;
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
            metered_bytes: 0,
        })
    }
}
