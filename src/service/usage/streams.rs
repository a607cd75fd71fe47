//! The streams in which Leat keeps usage: create, append, read.
//!
//! They are ordinary streams of the engine, in an internal container that clients cannot name. The first append creates
//! each. A scan logs and skips damaged records, so that damage leaves a gap in the metrics instead of making them fail.

use std::sync::Arc;

use crate::engine::{self, Attempt, ManifestVersion, Stream};
use crate::service::context::Context;
use crate::storage;
use crate::storage::format::expiry::next_visit_ms;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::usage::{UsageRecord, UsageStream};
use crate::storage::key::{self, CatalogEntry};
use crate::types::config::{RetentionPolicy, StreamConfig};
use crate::types::id::Incarnation;
use crate::types::limits::BATCH_METERED_BYTES_MAX;
use crate::types::record::{
    AppendInput, BeyondTail, ReadLimits, ReadRequest, ReadStart, Record, SequencedRecord,
};

const DAY_SECS: u64 = 24 * 60 * 60;

/// The retention of a usage stream. A query covers up to 90 days. The hours are kept longer, because they also say what
/// a basin contains.
fn retention(stream: UsageStream) -> RetentionPolicy {
    match stream {
        UsageStream::Minutes => RetentionPolicy::Age(92 * DAY_SECS),
        UsageStream::Hours => RetentionPolicy::Age(365 * DAY_SECS),
    }
}

/// A usage stream as it was at one moment.
pub(crate) struct UsageReader {
    stream: Arc<Stream>,
    pub(crate) version: Arc<ManifestVersion>,
}

/// Position of a usage record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordAt {
    pub(crate) seq_num: u64,
    /// Timestamp in seconds since the Unix epoch.
    pub(crate) secs: u64,
}

/// Appends a usage record, and creates the stream if necessary. With `expected`, the append is conditional on that
/// sequence number, and uses that timestamp.
pub(crate) async fn append_usage(
    context: &Context,
    to: UsageStream,
    record: &UsageRecord,
    expected: Option<RecordAt>,
) -> engine::Result<()> {
    let timestamp = expected.map(|at| at.secs * 1_000);
    let record = Record {
        timestamp,
        headers: Vec::new(),
        body: record.encode(),
    };
    let input = AppendInput::internal(record, expected.map(|at| at.seq_num));
    let stream = context.engine.stream(&to.identity());
    let input = Arc::new(input);
    match stream.append(input.clone(), None).await {
        Err(engine::Error::NoStream) => {
            create_usage_stream(context, &stream, to).await?;
            stream.append(input, None).await.map(drop)
        }
        outcome => outcome.map(drop),
    }
}

/// Creates a usage stream, unless another process does.
async fn create_usage_stream(
    context: &Context,
    stream: &Stream,
    which: UsageStream,
) -> engine::Result<()> {
    let tombstone = stream
        .refresh()
        .await?
        .filter(|found| !found.doc.header.is_live());
    let name = stream.identity.name.clone();
    let created_at_ms = context.now_ms();
    let entry = CatalogEntry {
        name,
        created_at_ms,
        incarnation: Incarnation::fresh(),
        cipher: None,
    };
    let earlier = tombstone.as_ref().map(|tombstone| &tombstone.doc);
    let mut manifest = Manifest::new(&stream.identity, earlier, &entry, String::new());
    manifest.config = StreamConfig {
        retention_policy: retention(which),
        ..StreamConfig::default()
    };
    let visit_at_ms = key::visit_not_before(next_visit_ms(&manifest, created_at_ms));
    manifest.due_marker = stream
        .schedule_visit(entry.incarnation, visit_at_ms)
        .await?;
    if stream
        .commit(tombstone.as_deref(), &manifest, context.deadline())
        .await?
        == Attempt::Conflict
    {
        context.remove_unused(&manifest.due_marker).await;
    }
    Ok(())
}

/// Opens a usage stream for reading. Returns `None` if nothing was written to it yet.
pub(crate) async fn read_usage(
    context: &Context,
    from: UsageStream,
) -> engine::Result<Option<UsageReader>> {
    let stream = context.engine.stream(&from.identity());
    let version = stream
        .refresh()
        .await?
        .filter(|found| found.doc.header.is_live());
    Ok(version.map(|version| UsageReader { stream, version }))
}

impl UsageReader {
    /// Sequence number of the next record.
    pub(crate) fn end(&self) -> u64 {
        self.version.doc.log.next_seq_num
    }

    /// Position of the first record at this time or later.
    pub(crate) async fn first_since(&self, secs: u64) -> engine::Result<u64> {
        let request = ReadRequest {
            start: ReadStart::Timestamp(secs * 1_000),
            beyond_tail: BeyondTail::Clamp,
            limits: ReadLimits::default(),
            wait_secs: None,
        };
        self.stream.resolve_start(&self.version, &request).await
    }

    /// The record with this sequence number, or the first one after it that has not expired.
    pub(crate) async fn record(
        &self,
        from: u64,
    ) -> engine::Result<Option<(RecordAt, UsageRecord)>> {
        if from >= self.end() {
            return Ok(None);
        }
        let one = ReadLimits {
            count: Some(1),
            ..ReadLimits::default()
        };
        let batch = self
            .stream
            .read_batch(&self.version, from, one, BATCH_METERED_BYTES_MAX)
            .await?;
        batch.records.first().map(decode).transpose()
    }

    /// Passes the records from a sequence number on to `each`, up to the limits. Returns the sequence number after the last
    /// one. Leaves out records whose chunks are damaged.
    pub(crate) async fn scan(
        &self,
        from: u64,
        mut limits: ReadLimits,
        mut each: impl FnMut(RecordAt, UsageRecord),
    ) -> engine::Result<u64> {
        let mut next = from;
        while next < self.end() && !limits.is_zero() {
            let batch = self
                .stream
                .read_batch(&self.version, next, limits, BATCH_METERED_BYTES_MAX)
                .await;
            let batch = match batch {
                Err(engine::Error::Unreadable {
                    seq_num,
                    resume_at,
                    source,
                }) if resume_at > next => {
                    tracing::error!(seq_num, resume_at, error = %source, "usage records cannot be read");
                    next = resume_at;
                    continue;
                }
                batch => batch?,
            };
            if batch.records.is_empty() {
                break;
            }
            for record in batch
                .records
                .iter()
                .filter(|record| !record.body.is_empty())
            {
                let (at, record) = decode(record)?;
                each(at, record);
            }
            next = batch.next_seq_num;
            limits = limits.after(&batch.records);
            if batch.is_last {
                break;
            }
        }
        Ok(next)
    }
}

/// Decodes a usage record. It fails for the placeholder of a repair, and for a record that a newer release has written.
fn decode(record: &SequencedRecord) -> engine::Result<(RecordAt, UsageRecord)> {
    let at = RecordAt {
        seq_num: record.seq_num,
        secs: record.timestamp / 1_000,
    };
    let decoded = UsageRecord::decode(&record.body);
    let decoded = decoded
        .map_err(|error| storage::Error::damaged(format!("usage record {}", at.seq_num), error));
    match decoded {
        // An empty record is the placeholder that `leat repair` writes for a lost one.
        Err(error) if record.body.is_empty() => Err(engine::Error::Unreadable {
            seq_num: at.seq_num,
            resume_at: at.seq_num + 1,
            source: error.into(),
        }),
        decoded => Ok((at, decoded?)),
    }
}
