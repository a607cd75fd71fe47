//! Records, positions, and the requests and results of appends and reads.
//!
//! Limits count **metered bytes**, which the S2 API defines for a record as
//! `8 + 2 · (number of headers) + (bytes of header names and values) + (bytes of the body)`.
//!
//! A timestamp is a number that never decreases within a stream, by convention milliseconds since the Unix epoch.
//!
//! The types with field numbers are also the Protobuf messages of the S2 API, and the serializable ones its JSON.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::types::durable::{AppendConditions, Refused};
use crate::types::error::{Invalid, check_length};
use crate::types::id::Incarnation;
use crate::types::limits::{
    BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX, DURABLE_APPEND_BYTES_MAX,
    DURABLE_APPEND_RECORDS_MAX, FENCING_TOKEN_BYTES_MAX, RECORD_METERED_BYTES_MAX,
    WAITING_HEADERS_MAX,
};
use crate::types::query::{Guard, RecordLayout, Terms};

/// Header of a record. Names may repeat; their order is kept.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Header {
    /// Header name. Only a [`Command`] has an empty one.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// Header value.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
}

impl Header {
    /// The terms in the headers of a record, or `None` if it is a command.
    #[doc(hidden)]
    pub fn terms(headers: &[Self], source: RecordLayout) -> Option<Terms<'_>> {
        Terms::parse(
            headers.iter().map(|header| (&*header.name, &*header.value)),
            source,
        )
    }
}

/// A plain record to append, with headers and a body; a typed event is a [`DomainEvent`](crate::typed::DomainEvent).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Record {
    /// Timestamp chosen by the client. The stream's [`Timestamping`](crate::types::config::Timestamping) decides
    /// whether it is used.
    #[prost(uint64, optional, tag = "1")]
    pub timestamp: Option<u64>,
    /// Headers.
    #[prost(message, repeated, tag = "2")]
    pub headers: Vec<Header>,
    /// Body.
    #[prost(bytes = "bytes", tag = "3")]
    pub body: Bytes,
}

/// A plain record of a stream, with its sequence number and timestamp; typed calls return a
/// [`RecordedEvent`](crate::typed::RecordedEvent).
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct SequencedRecord {
    /// Sequence number. The first record of a stream has 0, each following record one more.
    #[prost(uint64, tag = "1")]
    pub seq_num: u64,
    /// Timestamp, at least that of the previous record.
    #[prost(uint64, tag = "2")]
    pub timestamp: u64,
    /// Headers.
    #[prost(message, repeated, tag = "3")]
    pub headers: Vec<Header>,
    /// Body.
    #[prost(bytes = "bytes", tag = "4")]
    pub body: Bytes,
}

/// Metered bytes of a record with these headers and this body.
#[must_use]
pub fn metered_bytes(headers: &[Header], body: &Bytes) -> u64 {
    let of_headers: usize = headers.iter().map(|h| h.name.len() + h.value.len()).sum();
    metered_size(headers.len(), of_headers + body.len())
}

/// Metered bytes of a record whose names, values and body have `content_bytes` together.
pub fn metered_size(header_count: usize, content_bytes: usize) -> u64 {
    (8 + 2 * header_count + content_bytes) as u64
}

/// Whether these records have so many headers that they must not stay decoded during a wait.
pub fn have_many_headers(records: &[SequencedRecord]) -> bool {
    count_headers(records) >= WAITING_HEADERS_MAX
}

/// The number of headers that these records have together.
pub fn count_headers(records: &[SequencedRecord]) -> usize {
    records.iter().map(|record| record.headers.len()).sum()
}

impl SequencedRecord {
    /// Metered bytes of this record.
    #[must_use]
    pub fn metered_bytes(&self) -> u64 {
        metered_bytes(&self.headers, &self.body)
    }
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

/// Fencing token of a stream, at most 36 bytes.
///
/// Writers that hold an outdated token cannot append: see [`AppendInput::fencing_token`]. A new stream has the empty
/// token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FencingToken(String);

impl FencingToken {
    /// Checks the length of the token.
    pub fn new(text: String) -> Result<Self, Invalid> {
        check_length("fencing token", text.len(), 0..=FENCING_TOKEN_BYTES_MAX)?;
        Ok(Self(text))
    }

    /// Token as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Command to the stream, sent as a record with one header whose name is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Sets the fencing token of the stream.
    Fence(FencingToken),
    /// Deletes all records below this sequence number.
    Trim(u64),
}

impl Record {
    /// A record with this body, and without headers.
    #[must_use]
    pub fn new(body: impl Into<Bytes>) -> Self {
        Self {
            body: body.into(),
            ..Self::default()
        }
    }

    /// Adds a header.
    #[must_use]
    pub fn with_header(mut self, name: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        self.headers.push(Header {
            name: name.into(),
            value: value.into(),
        });
        self
    }

    /// Metered bytes of this record.
    #[must_use]
    pub fn metered_bytes(&self) -> u64 {
        metered_bytes(&self.headers, &self.body)
    }

    /// Parses the command in this record; `None` for an ordinary record.
    pub fn command(&self) -> Result<Option<Command>, Invalid> {
        if self.headers.iter().all(|h| !h.name.is_empty()) {
            return Ok(None);
        }
        let [header] = self.headers.as_slice() else {
            return Err(Invalid(
                "a header with an empty name makes a command record, which has exactly one header"
                    .to_owned(),
            ));
        };
        match &*header.value {
            b"fence" => {
                let token = std::str::from_utf8(&self.body).map_err(|error| {
                    Invalid(format!("fence command: the token must be UTF-8: {error}"))
                })?;
                Ok(Some(Command::Fence(FencingToken::new(token.to_owned())?)))
            }
            b"trim" => {
                let seq_num = <[u8; 8]>::try_from(&*self.body).map_err(|_size| {
                    Invalid(format!(
                        "trim command: the body must be a sequence number of 8 bytes, big-endian, got {} bytes",
                        self.body.len()
                    ))
                })?;
                Ok(Some(Command::Trim(u64::from_be_bytes(seq_num))))
            }
            other => Err(Invalid(format!(
                "unknown command {:?}; known commands are `fence` and `trim`",
                String::from_utf8_lossy(other)
            ))),
        }
    }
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

/// Position in a stream.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, prost::Message)]
pub struct StreamPosition {
    /// Sequence number of the record at this position. At the tail, the next number to assign.
    #[prost(uint64, tag = "1")]
    pub seq_num: u64,
    /// Timestamp of the record at this position. At the tail, that of the last record.
    #[prost(uint64, tag = "2")]
    pub timestamp: u64,
}

/// The result of an append of plain records; appends of events return [`Appended`](crate::Appended).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct AppendAck {
    /// Position of the first record of the batch.
    pub start: StreamPosition,
    /// Sequence number after the last record of the batch, and the timestamp of the last record.
    pub end: StreamPosition,
    /// Tail of the stream after the commit. It is beyond `end` if the commit contained later batches.
    pub tail: StreamPosition,
    /// Incarnation of the stream.
    #[serde(skip)]
    pub incarnation: Incarnation,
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

    fn command(value: &'static [u8], body: &'static [u8]) -> Record {
        let header = Header {
            name: Bytes::new(),
            value: Bytes::from_static(value),
        };
        Record {
            timestamp: None,
            headers: vec![header],
            body: Bytes::from_static(body),
        }
    }

    #[test]
    fn a_record_with_one_nameless_header_is_a_command() {
        assert_eq!(Record::default().command(), Ok(None));
        assert_eq!(
            command(b"trim", &[0, 0, 0, 0, 0, 0, 1, 0]).command(),
            Ok(Some(Command::Trim(256)))
        );
        let fence = Command::Fence(FencingToken::new("t".to_owned()).expect("short"));
        assert_eq!(command(b"fence", b"t").command(), Ok(Some(fence)));
        for bad in [
            command(b"trim", b"short"),
            command(b"seal", b""),
            command(b"fence", &[0xff]),
        ] {
            assert!(bad.command().is_err(), "{bad:?}");
        }
        let mut beside = command(b"fence", b"");
        beside.headers.push(Header {
            name: Bytes::from_static(b"a"),
            value: Bytes::new(),
        });
        assert!(beside.command().is_err());
    }

    #[test]
    fn batches_beyond_the_limits_are_rejected() {
        let record = |len: usize| Record {
            body: Bytes::from(vec![0; len]),
            ..Record::default()
        };
        let input = |records| AppendInput::new(records, None, None);
        assert!(input(vec![]).is_err());
        assert!(input(vec![record(0); 1_000]).is_ok());
        assert!(input(vec![record(0); 1_001]).is_err());
        assert!(input(vec![record(1024 * 1024 - 8)]).is_ok());
        assert!(input(vec![record(1024 * 1024 - 7)]).is_err());
        assert!(input(vec![record(1024 * 512), record(1024 * 512)]).is_err());
        assert!(FencingToken::new("x".repeat(36)).is_ok());
        assert!(FencingToken::new("x".repeat(37)).is_err());
    }
}
