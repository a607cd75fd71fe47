//! Reads the stored records that an import compares with its lines.
//!
//! A stream can raise a timestamp to that of the record before, or replace it by the arrival time. So each record comes
//! with these two times, from which `repeat.rs` decides whether a different timestamp is explained.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::cli::transfer::input::Entry;
use crate::engine::{ManifestVersion, Stream};
use crate::service::{Service, ServiceError, s2::ReadSession};
use crate::types::encryption::EncryptionKey;
use crate::types::record::SequencedRecord;

/// A stored record, and the times that the stream may have given it in place of its own.
pub(super) struct StoredRecord {
    pub(super) record: SequencedRecord,
    /// The timestamp of the record before. It is 0 for record 0, and `None` if the record before is gone.
    pub(super) previous_ms: Option<u64>,
    /// The arrival time. It is only loaded if some line has another timestamp than its record.
    pub(super) arrival_ms: Option<u64>,
}

/// What a stream has at the sequence number of a line.
pub(super) enum Found {
    Record(StoredRecord),
    /// The sequence number is trimmed or expired. Holds the timestamp of the next record, or else of the last one.
    Gone {
        until_ms: u64,
    },
}

/// The records at the sequence numbers of consecutive lines.
pub(super) struct StoredRecords<'a> {
    service: &'a Service,
    stream: Arc<Stream>,
    version: Arc<ManifestVersion>,
    session: ReadSession,
    lines: &'a [Entry],
    /// Records that were read, and not taken yet.
    waiting: VecDeque<StoredRecord>,
    /// Sequence number after the last record that was read, and the timestamp of that record.
    reached: (u64, u64),
}

impl<'a> StoredRecords<'a> {
    pub(super) fn open(
        service: &'a Service,
        stream: Arc<Stream>,
        version: Arc<ManifestVersion>,
        lines: &'a [Entry],
        key: Option<&EncryptionKey>,
    ) -> Result<Self, ServiceError> {
        let first = lines.first().map_or(0, |first| first.seq_num);
        let from = first.saturating_sub(1);
        let session = crate::service::read_version(stream.clone(), version.clone(), from, key)?;
        Ok(Self {
            service,
            stream,
            version,
            session,
            lines,
            waiting: VecDeque::new(),
            reached: (0, 0),
        })
    }

    /// Takes the record at a sequence number, which must be greater than that of the call before.
    pub(super) async fn take(&mut self, seq_num: u64) -> Result<Found, ServiceError> {
        loop {
            if self.waiting.is_empty() {
                self.read_batch().await?;
            }
            let Some(next) = self.waiting.pop_front() else {
                let until_ms = self.version.doc.tail_position().timestamp;
                return Ok(Found::Gone { until_ms });
            };
            if next.record.seq_num == seq_num {
                return Ok(Found::Record(next));
            }
            if next.record.seq_num > seq_num {
                let until_ms = next.record.timestamp;
                self.waiting.push_front(next);
                return Ok(Found::Gone { until_ms });
            }
        }
    }

    async fn read_batch(&mut self) -> Result<(), ServiceError> {
        let records = self.session.read_first_batch().await?.records;
        let mut arrivals = Vec::new();
        if records.iter().any(|record| self.has_other_time(record)) {
            let transfer = self.service.transfer();
            let load =
                transfer.arrival_times(&self.stream.identity, self.version.clone(), &records);
            arrivals = load.await?;
        }
        let mut arrivals = arrivals.into_iter();
        for record in records {
            let reached = (record.seq_num + 1, record.timestamp);
            let (expected, previous_ms) = std::mem::replace(&mut self.reached, reached);
            self.waiting.push_back(StoredRecord {
                previous_ms: (expected == record.seq_num).then_some(previous_ms),
                arrival_ms: arrivals.next(),
                record,
            });
        }
        Ok(())
    }

    fn has_other_time(&self, record: &SequencedRecord) -> bool {
        let index = self
            .lines
            .binary_search_by_key(&record.seq_num, |line| line.seq_num);
        let line = index.ok().and_then(|index| self.lines.get(index));
        line.and_then(|line| line.record.timestamp)
            .is_some_and(|given| given != record.timestamp)
    }
}
