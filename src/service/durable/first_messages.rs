//! The first content of a new Durable Stream or fork.
//!
//! It consists of the messages that a fork copies, followed by those of the request. A source can be too large for
//! memory, so it is copied in batches. If its messages disappear meanwhile, the copy fails with [`Error::Trimmed`]
//! instead of leaving a gap, which would shift the fork's offsets.

use std::sync::Arc;

use crate::engine::{Batch, ManifestVersion, Stream};
use crate::service::error::durable::{Error, Result, stream_error};
use crate::storage::format::record::{RunWriter, encoded_len};
use crate::storage::format::{durable_state::DurableState, tail::InlineCommit};
use crate::types::record::{ReadLimits, Record, SequencedRecord};
use crate::types::{durable::AppendConditions, id::Incarnation, limits::BATCH_METERED_BYTES_MAX};

pub(crate) struct Content {
    /// The stream's protocol state, such as its content type and lifetime, before the first append.
    pub(crate) durable: DurableState,
    /// Offset of the first message.
    pub(crate) start: u64,
    /// Copied messages that are in memory.
    pub(crate) copied: Vec<Record>,
    /// Source of the copied messages that are not in memory.
    pub(crate) source: Option<UncopiedMessages>,
    /// Messages of the request.
    pub(crate) own: Vec<Record>,
    /// Conditions of the first append.
    pub(crate) conditions: AppendConditions,
}

impl Content {
    /// Content without messages of its own.
    pub(crate) fn new(
        durable: DurableState,
        start: u64,
        copied: Vec<Record>,
        source: Option<UncopiedMessages>,
    ) -> Self {
        Self {
            durable,
            start,
            copied,
            source,
            own: Vec::new(),
            conditions: AppendConditions::default(),
        }
    }

    /// The whole content as one inline commit, if it fits and is in memory.
    pub(crate) fn inline(&self, now_ms: u64, bytes_max: usize) -> Option<InlineCommit> {
        let records = || self.copied.iter().chain(&self.own);
        let is_whole = self.source.is_none() && self.start == 0;
        if !is_whole || records().map(encoded_len).sum::<usize>() > bytes_max {
            return None;
        }
        let mut run = RunWriter::default();
        for record in records() {
            run.push(now_ms, &record.headers, &record.body);
        }
        let commit = InlineCommit {
            arrival_ms: now_ms,
            last_timestamp: now_ms,
            count: run.count(),
            metered_bytes: records().map(Record::metered_bytes).sum(),
            run: run.finish(),
        };
        (commit.bytes_max() <= bytes_max).then_some(commit)
    }
}

/// Messages of a source that are still to be copied.
pub(crate) struct UncopiedMessages {
    pub(crate) stream: Arc<Stream>,
    /// Version of the source that is copied.
    pub(crate) version: Arc<ManifestVersion>,
    /// Offset of the next message.
    pub(crate) next: u64,
    /// Offset after the last whole message.
    pub(crate) end: u64,
    /// First bytes of one more message, copied last.
    pub(crate) partial: Option<Record>,
}

impl UncopiedMessages {
    /// Has the store copy large chunks into the new stream, and removes what they contain from `ahead`, the messages that
    /// were already read. Returns whether the stream is still being created.
    pub(crate) async fn copy_chunks(
        &mut self,
        into: &Stream,
        incarnation: Incarnation,
        ahead: &mut Vec<Record>,
    ) -> Result<bool> {
        let copied = into
            .copy_chunks(incarnation, &self.stream, &self.version, self.end)
            .await;
        let copied = copied.map_err(|error| stream_error(&self.stream.identity.name, error))?;
        let Some(end) = copied else { return Ok(false) };
        let ahead_from = self.next - ahead.len() as u64;
        let contained = usize::try_from(end.saturating_sub(ahead_from)).unwrap_or(usize::MAX);
        ahead.drain(..contained.min(ahead.len()));
        self.next = self.next.max(end);
        Ok(true)
    }

    /// Metered bytes of the chunks that the manifest itself names and that are copied whole.
    pub(crate) fn chunk_bytes(&self) -> u64 {
        let refs = self.version.doc.levels.iter().flatten();
        refs.filter(|reference| reference.end_seq() <= self.end)
            .map(|reference| reference.metered_bytes)
            .sum()
    }

    /// The next messages, or none at the end.
    pub(crate) async fn next(&mut self) -> Result<Vec<Record>> {
        if self.next >= self.end {
            return Ok(self.partial.take().into_iter().collect());
        }
        let batch =
            read_exactly(&self.stream, &self.version, self.next, self.end - self.next).await?;
        self.next = batch.next_seq_num;
        let end = self.end;
        let copy = |record: SequencedRecord| Record {
            timestamp: None,
            // A header says that more messages of the same append follow. That is not true of the last copied message.
            headers: if record.seq_num + 1 == end {
                Vec::new()
            } else {
                record.headers
            },
            body: record.body,
        };
        Ok(batch.records.into_iter().map(copy).collect())
    }

    pub(crate) fn is_done(&self) -> bool {
        self.next >= self.end && self.partial.is_none()
    }
}

/// Reads up to `count` messages, beginning with exactly this one. It is an error if it was trimmed.
pub(crate) async fn read_exactly(
    stream: &Stream,
    version: &Arc<ManifestVersion>,
    from: u64,
    count: u64,
) -> Result<Batch> {
    let limits = ReadLimits {
        count: Some(count),
        ..ReadLimits::default()
    };
    let batch = stream
        .read_batch(version, from, limits, BATCH_METERED_BYTES_MAX)
        .await;
    let batch = batch.map_err(|error| stream_error(&stream.identity.name, error))?;
    match batch.records.first() {
        Some(first) if first.seq_num == from => Ok(batch),
        first => Err(Error::Trimmed {
            start: first.map_or(batch.next_seq_num, |first| first.seq_num),
        }),
    }
}
