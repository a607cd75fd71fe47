//! Records, and the requests and results of appends and reads.
//!
//! The types with field numbers are also the Protobuf messages of the S2 API.

use crate::types::durable::{AppendConditions, Refused};
use crate::types::error::Invalid;
use crate::types::limits::{
    BATCH_HEADERS_MAX, BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX, DURABLE_APPEND_BYTES_MAX,
    DURABLE_APPEND_RECORDS_MAX, RECORD_METERED_BYTES_MAX, WAITING_HEADERS_MAX,
};
use crate::types::query::Guard;

pub use leat_events::types::record::{
    AppendAck, Command, FencingToken, Header, Record, SequencedRecord, StreamPosition,
    metered_bytes, metered_size,
};

/// Whether these records have so many headers that they must not stay decoded during a wait.
pub fn have_many_headers(records: &[SequencedRecord]) -> bool {
    count_headers(records) >= WAITING_HEADERS_MAX
}

/// The number of headers that these records have together.
pub fn count_headers(records: &[SequencedRecord]) -> usize {
    records.iter().map(|record| record.headers.len()).sum()
}

/// Checks the number of messages in an append to a Durable Stream.
pub fn check_message_count(count: usize) -> Result<(), Invalid> {
    if count > DURABLE_APPEND_RECORDS_MAX {
        return Err(Invalid(format!(
            "an append must hold at most {DURABLE_APPEND_RECORDS_MAX} messages, got {count}"
        )));
    }
    Ok(())
}

/// Checks the number of records in a batch. Wire formats call it before they decode the records.
pub fn check_record_count(count: usize) -> Result<(), Invalid> {
    if (1..=BATCH_RECORDS_MAX).contains(&count) {
        return Ok(());
    }
    Err(Invalid(format!(
        "a batch must hold 1 to {BATCH_RECORDS_MAX} records, got {count}"
    )))
}

/// Refuses a batch with so many headers that it must be too large. Decoding them would take much memory.
pub(crate) fn check_header_count(headers: usize) -> Result<(), Invalid> {
    if headers as u64 <= BATCH_HEADERS_MAX {
        return Ok(());
    }
    Err(Invalid(format!(
        "a batch must be at most {BATCH_METERED_BYTES_MAX} metered bytes, which {headers} headers exceed"
    )))
}

/// Batch of records to append, and the conditions for it.
///
/// Either all records are appended, with consecutive sequence numbers, or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendInput {
    records: Vec<Record>,
    metered_bytes: u64,
    is_encrypted: bool,
    is_for_feed: bool,
    /// Condition on the events of the stream.
    pub guard: Option<Box<Guard>>,
    /// Sequence number that the first record must get.
    pub match_seq_num: Option<u64>,
    /// Must be the current fencing token of the stream; `None` skips the check.
    pub fencing_token: Option<FencingToken>,
    /// Further conditions, for Durable Streams.
    pub conditions: Option<Box<AppendConditions>>,
}

impl AppendInput {
    /// An append of plain records without any condition.
    fn unchecked(records: Vec<Record>, metered_bytes: u64) -> Self {
        Self {
            records,
            metered_bytes,
            is_encrypted: false,
            is_for_feed: false,
            guard: None,
            match_seq_num: None,
            fencing_token: None,
            conditions: None,
        }
    }

    /// Creates an append to an S2 stream. Checks the number of records, their size, and the syntax of commands.
    pub fn new(
        records: Vec<Record>,
        match_seq_num: Option<u64>,
        fencing_token: Option<FencingToken>,
    ) -> Result<Self, Invalid> {
        check_record_count(records.len())?;
        let mut metered_bytes = 0;
        for (index, record) in records.iter().enumerate() {
            let metered = record.metered_bytes();
            if metered > RECORD_METERED_BYTES_MAX {
                return Err(Invalid(format!(
                    "record {index} must be at most {RECORD_METERED_BYTES_MAX} metered bytes, got {metered}"
                )));
            }
            record
                .command()
                .map_err(|Invalid(why)| Invalid(format!("record {index}: {why}")))?;
            metered_bytes += metered;
        }
        if metered_bytes > BATCH_METERED_BYTES_MAX {
            return Err(Invalid(format!(
                "a batch must be at most {BATCH_METERED_BYTES_MAX} metered bytes, got {metered_bytes}"
            )));
        }
        Ok(Self {
            match_seq_num,
            fencing_token,
            ..Self::unchecked(records, metered_bytes)
        })
    }

    /// Creates an append of encrypted records. Its limits were checked, and its metered bytes counted, when the records
    /// were plain.
    #[must_use]
    pub fn encrypted(
        records: Vec<Record>,
        metered_bytes: u64,
        match_seq_num: Option<u64>,
        fencing_token: Option<FencingToken>,
    ) -> Self {
        Self {
            is_encrypted: true,
            match_seq_num,
            fencing_token,
            ..Self::unchecked(records, metered_bytes)
        }
    }

    /// Creates an append to a Durable Stream. It has other limits than an S2 append, and may have no records, for
    /// example to close the stream.
    pub fn with_conditions(
        records: Vec<Record>,
        conditions: AppendConditions,
    ) -> Result<Self, Invalid> {
        check_message_count(records.len())?;
        let bytes: usize = records.iter().map(|record| record.body.len()).sum();
        if bytes > DURABLE_APPEND_BYTES_MAX {
            return Err(Invalid(format!(
                "an append must hold at most {DURABLE_APPEND_BYTES_MAX} bytes, got {bytes}"
            )));
        }
        let metered_bytes = records.iter().map(Record::metered_bytes).sum();
        Ok(Self {
            conditions: Some(Box::new(conditions)),
            ..Self::unchecked(records, metered_bytes)
        })
    }

    /// Creates an append of one record to a stream of Leat itself. The limits of clients do not apply to it.
    #[must_use]
    pub fn internal(record: Record, match_seq_num: Option<u64>) -> Self {
        let metered_bytes = record.metered_bytes();
        Self {
            match_seq_num,
            ..Self::unchecked(vec![record], metered_bytes)
        }
    }

    /// Creates an append of events to a feed. A feed rejects appends that were made in any other way. The feed of a
    /// bucket needs `conditions`.
    pub fn for_feed(
        records: Vec<Record>,
        match_seq_num: u64,
        conditions: Option<Box<AppendConditions>>,
    ) -> Self {
        let metered_bytes = records.iter().map(Record::metered_bytes).sum();
        Self {
            is_for_feed: true,
            match_seq_num: Some(match_seq_num),
            conditions,
            ..Self::unchecked(records, metered_bytes)
        }
    }

    /// Makes the append depend on a guard, which the commit checks.
    pub fn with_guard(self, guard: Guard) -> Self {
        Self {
            guard: Some(Box::new(guard)),
            ..self
        }
    }

    /// Whether the batch has events for a feed.
    pub fn is_for_feed(&self) -> bool {
        self.is_for_feed
    }

    /// Records of the batch.
    #[must_use]
    pub fn records(&self) -> &[Record] {
        &self.records
    }

    /// Highest sequence number in the trim commands of the batch, if it has any.
    pub fn trim_point(&self) -> Option<u64> {
        let trim = |record: &Record| match record.command() {
            Ok(Some(Command::Trim(seq_num))) => Some(seq_num),
            _ => None,
        };
        self.records.iter().filter_map(trim).max()
    }

    /// Whether the records are encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Metered bytes of all records, as the client sent them.
    #[must_use]
    pub fn metered_bytes(&self) -> u64 {
        self.metered_bytes
    }
}

/// Why a batch was rejected. Valid only for the state it was checked against.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The batch names another fencing token.
    FencingTokenMismatch {
        /// Fencing token of the stream.
        current: String,
    },
    /// The batch expects another sequence number.
    SeqNumMismatch {
        /// Next sequence number of the stream.
        next: u64,
    },
    /// The records of the stream are encrypted, and those of the batch are not, or the other way round.
    OtherEncryption,
    /// The batch does not fit into the stream.
    TooManyRecords {
        /// Largest number of records.
        max: u64,
    },
    /// The stream requires client timestamps.
    TimestampMissing {
        /// Index of the record in the batch.
        record: usize,
    },
    /// An earlier batch of the session failed.
    SessionEnded,
    /// The stream was deleted and created again since the session began.
    StreamRecreated,
    /// The batch is meant for another kind of stream: for example, the stream is a feed.
    OtherKind,
    /// The durable state of the stream refuses the batch.
    Refused(Refused),
}

/// Start of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadStart {
    /// The record with this sequence number.
    SeqNum(u64),
    /// The first record with this timestamp or a later one.
    Timestamp(u64),
    /// This many records before the tail.
    TailOffset(u64),
}

/// Handling of a read that starts beyond the tail.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BeyondTail {
    /// Fail with an error that contains the tail.
    #[default]
    Refuse,
    /// Start at the tail.
    Clamp,
}

/// Limits of a read. It ends at the first one it reaches; `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadLimits {
    /// Number of records.
    pub count: Option<u64>,
    /// Metered bytes.
    pub bytes: Option<u64>,
    /// Timestamp; the read returns only records with a lower one.
    pub until: Option<u64>,
}

impl ReadLimits {
    /// Whether the limits allow no record at all.
    #[must_use]
    pub fn is_zero(&self) -> bool {
        self.count == Some(0) || self.bytes == Some(0)
    }

    /// Whether there is no limit.
    #[must_use]
    pub fn is_unbounded(&self) -> bool {
        self.count.is_none() && self.bytes.is_none() && self.until.is_none()
    }

    /// Remaining limits after the read has returned `batch`.
    #[must_use]
    pub fn after(self, batch: &[SequencedRecord]) -> Self {
        let metered: u64 = batch.iter().map(SequencedRecord::metered_bytes).sum();
        Self {
            count: self.count.map(|n| n.saturating_sub(batch.len() as u64)),
            bytes: self.bytes.map(|n| n.saturating_sub(metered)),
            until: self.until,
        }
    }
}

/// Read request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadRequest {
    /// Where to start.
    pub start: ReadStart,
    /// Whether a start beyond the tail is an error.
    pub beyond_tail: BeyondTail,
    /// Where to end.
    pub limits: ReadLimits,
    /// How long to wait at the tail for new records. `None` waits forever if the read has no limits, otherwise not at
    /// all.
    pub wait_secs: Option<u32>,
}

impl ReadRequest {
    /// Reads from a sequence number to the tail.
    #[must_use]
    pub fn until_tail(seq_num: u64) -> Self {
        Self {
            wait_secs: Some(0),
            ..Self::following(seq_num)
        }
    }

    /// Reads from a sequence number, and then waits for new records without end.
    #[must_use]
    pub fn following(seq_num: u64) -> Self {
        Self {
            start: ReadStart::SeqNum(seq_num),
            beyond_tail: BeyondTail::Refuse,
            limits: ReadLimits::default(),
            wait_secs: None,
        }
    }

    /// Whether the read may start at the tail, where there is no record yet.
    #[must_use]
    pub fn may_follow(&self) -> bool {
        self.limits.is_unbounded() || self.wait_secs.is_some_and(|secs| secs > 0)
    }

    /// Whether the read asks for a start beyond this tail.
    pub fn is_beyond(&self, tail: StreamPosition) -> bool {
        match self.start {
            ReadStart::SeqNum(seq_num) => seq_num > tail.seq_num,
            ReadStart::Timestamp(timestamp) => timestamp > tail.timestamp,
            ReadStart::TailOffset(_) => false,
        }
    }

    /// Whether the start is derived from this tail, and so moves when records are appended.
    pub fn is_relative_to(&self, tail: StreamPosition) -> bool {
        let is_clamped = self.beyond_tail == BeyondTail::Clamp && self.is_beyond(tail);
        is_clamped || matches!(self.start, ReadStart::TailOffset(_))
    }
}

/// Records returned by one step of a read: at most 1,000, and at most 1 MiB metered.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ReadBatch {
    /// Records in the order of their sequence numbers.
    #[prost(message, repeated, tag = "1")]
    pub records: Vec<SequencedRecord>,
    /// Tail of the stream, if the batch reaches it or is empty.
    #[prost(message, optional, tag = "2")]
    pub tail: Option<StreamPosition>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_beyond_the_limits_are_rejected() {
        let record = |len: usize| Record {
            body: vec![0; len].into(),
            ..Record::default()
        };
        let input = |records| AppendInput::new(records, None, None);
        assert!(input(vec![]).is_err());
        assert!(input(vec![record(0); 1_000]).is_ok());
        assert!(input(vec![record(0); 1_001]).is_err());
        assert!(input(vec![record(1024 * 1024 - 8)]).is_ok());
        assert!(input(vec![record(1024 * 1024 - 7)]).is_err());
        assert!(input(vec![record(1024 * 512), record(1024 * 512)]).is_err());
    }
}
