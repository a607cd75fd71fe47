//! What clients have sent and received, in terms that both APIs share.

use std::collections::BTreeMap;
use std::fmt;

use leat::service::ServiceError as Error;
use leat::types::config::{RetentionPolicy, StorageClass};
use leat::types::error::describe;
use leat::types::id::Incarnation;
use leat::types::record::SequencedRecord;

use super::events::Answers;
use super::feed::Feeds;
use super::subscriptions::Deliveries;
use super::world::time;
use crate::helpers::erasure::secret;

/// Identifies a record: a serial number, followed by four digits for its size.
pub(super) type Mark = u32;
/// Mark of all command records.
pub(super) const COMMAND: Mark = 0;
/// Takes the place of a stream in calls that create and delete the bucket.
pub(super) const BUCKET: usize = usize::MAX;

/// Name of the metadata in which an event has its mark. A repeat has the data of another request, but a mark of its own.
pub(super) const ORIGIN: &str = "origin";

/// The body of a record, which is also a JSON value.
pub(super) fn body(mark: Mark) -> String {
    format!(
        "\"{}{}\"",
        secret(mark as usize),
        ".".repeat(mark as usize % 10_000)
    )
}

/// The marks in some bytes.
pub(super) fn marks_in(bytes: &[u8]) -> Vec<Mark> {
    let text = String::from_utf8_lossy(bytes);
    text.split("<secret ")
        .skip(1)
        .filter_map(|rest| rest.split_once('>')?.0.parse().ok())
        .collect()
}

pub(super) fn header_values<'a>(
    record: &'a SequencedRecord,
    name: &'a str,
) -> impl Iterator<Item = &'a [u8]> {
    record
        .headers
        .iter()
        .filter(move |header| header.name == name)
        .map(|header| &*header.value)
}

/// The mark of a record; `None` if it does not have the content that a client has sent.
pub(super) fn mark(record: &SequencedRecord) -> Option<Mark> {
    if record
        .headers
        .iter()
        .any(|header| matches!(&header.value[..], b"trim" | b"fence"))
    {
        return Some(COMMAND);
    }
    match header_values(record, ORIGIN).next() {
        Some(origin) => marks_in(origin).pop(),
        None => marks_in(&record.body)
            .pop()
            .filter(|mark| body(*mark) == record.body),
    }
}

/// A condition or an effect of an append.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Clause {
    AtTail(u64),
    InIncarnation(Incarnation),
    /// Needs the fencing token of this length.
    Token(usize),
    Fence(usize),
    Trim(u64),
    /// Follows this record in its session.
    After(Mark),
    Producer {
        id: usize,
        epoch: u64,
        seq: u64,
    },
    WriterSeq(u32),
    Close,
}

impl Clause {
    /// A condition that always fails.
    pub(super) const NEVER: Self = Self::AtTail(u64::MAX - 1);
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Batch {
    pub(super) records: Vec<Mark>,
    pub(super) clauses: Vec<Clause>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Fork {
    pub(super) source: usize,
    /// The tail of the source if `None`.
    pub(super) at: Option<u64>,
    /// Messages that are copied after `at`.
    pub(super) beyond: u64,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Request {
    Create(Batch, Option<Fork>),
    Append(Batch),
    Snapshot(u64),
    Configure(StorageClass, RetentionPolicy),
    CheckTail,
    Read {
        from: u64,
        follow_ms: u64,
    },
    Delete,
    /// The part of the creation of a fork that concerns its source.
    CopyTo {
        fork: Incarnation,
        end: u64,
    },
}

/// What a response says about its stream.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Status {
    pub(super) incarnation: Option<Incarnation>,
    pub(super) start: Option<u64>,
    pub(super) tail: Option<u64>,
    pub(super) is_closed: Option<bool>,
    pub(super) snapshot: Option<Option<u64>>,
}

impl Status {
    pub(super) fn tail(tail: u64) -> Self {
        Self {
            tail: Some(tail),
            ..Self::default()
        }
    }

    pub(super) fn of(incarnation: Incarnation, tail: u64) -> Self {
        Self {
            incarnation: Some(incarnation),
            ..Self::tail(tail)
        }
    }
}

impl fmt::Debug for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [
            self.incarnation.map(|incarnation| incarnation.to_string()),
            self.start.map(|start| format!("start {start}")),
            self.tail.map(|tail| format!("tail {tail}")),
            self.is_closed
                .map(|is_closed| if is_closed { "closed" } else { "open" }.to_owned()),
            self.snapshot.flatten().map(|at| format!("snapshot {at}")),
        ];
        f.write_str(&parts.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Refusal {
    Exists,
    Position,
    Token(usize),
    Closed,
    Duplicate { epoch: u64, seq: u64 },
    StaleEpoch(u64),
    OtherContent,
    ProducerGap { expected: u64 },
    WriterSeq,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Response {
    Done(Status),
    Refused(Refusal, Status),
    Absent,
    DeletedWithForks,
    /// The call had no effect.
    Failed(String),
    /// The call may take effect at any time, or never.
    Unknown(String),
    /// An error that only damage explains. The history notes it as unknown.
    Damage(String),
}

impl Response {
    pub(super) fn done() -> Self {
        Self::Done(Status::default())
    }

    pub(super) fn status(&self) -> Status {
        match self {
            Self::Done(status) | Self::Refused(_, status) => *status,
            _ => Status::default(),
        }
    }
}

impl From<Error> for Response {
    fn from(error: Error) -> Self {
        match error {
            Error::BasinNotFound(_) | Error::StreamNotFound(_) => Self::Absent,
            Error::AlreadyExists { .. } => Self::Refused(Refusal::Exists, Status::default()),
            Error::SeqNumMismatch { next } => Self::Refused(Refusal::Position, Status::tail(next)),
            Error::FencingTokenMismatch { current } => {
                Self::Refused(Refusal::Token(current.len()), Status::default())
            }
            Error::Indefinite { .. } => Self::Unknown(describe(&error)),
            Error::BasinDeletionPending(_)
            | Error::TransactionConflict(_)
            | Error::RateLimited(_)
            | Error::Unfinished(_)
            | Error::Unavailable { .. } => Self::Failed(describe(&error)),
            _ if error.is_protected() => Self::Failed(describe(&error)),
            _ => Self::Damage(describe(&error)),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) stream: usize,
    pub(super) request: Request,
    pub(super) response: Response,
    pub(super) began_ms: u64,
    /// `u64::MAX` while the outcome is unknown.
    pub(super) ended_ms: u64,
}

impl Call {
    pub(super) fn is_unknown(&self) -> bool {
        matches!(self.response, Response::Unknown(_))
    }

    pub(super) fn may_delete(&self) -> bool {
        self.request == Request::Delete
            && matches!(self.response, Response::Done(_) | Response::Unknown(_))
    }

    /// Whether the call has taken effect in this incarnation, or may have.
    pub(super) fn may_affect(&self, incarnation: Incarnation) -> bool {
        let is_other = self
            .response
            .status()
            .incarnation
            .is_some_and(|own| own != incarnation);
        matches!(self.response, Response::Done(_) | Response::Unknown(_)) && !is_other
    }

    pub(super) fn batch(&self) -> Option<&Batch> {
        match &self.request {
            Request::Append(batch) | Request::Create(batch, _) => Some(batch),
            _ => None,
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            stream,
            request,
            response,
            began_ms,
            ..
        } = self;
        let name = if *stream == BUCKET {
            "bucket".to_owned()
        } else {
            format!("s{stream}")
        };
        write!(f, "{name} {request:?} of {}: {response:?}", time(*began_ms))
    }
}

/// A reader of an S2 stream has asked for the record `from`, and got `first`.
#[derive(Debug)]
pub(super) struct ReadStart {
    pub(super) call: usize,
    pub(super) incarnation: Incarnation,
    pub(super) from: u64,
    pub(super) first: u64,
    pub(super) at_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) calls: Vec<Call>,
    /// All records that were acknowledged or read.
    pub(super) records: BTreeMap<(Incarnation, u64), Mark>,
    pub(super) timestamps: BTreeMap<(Incarnation, u64), u64>,
    pub(super) read_starts: Vec<ReadStart>,
    pub(super) feeds: Feeds,
    pub(super) answers: Answers,
    pub(super) deliveries: Deliveries,
    /// Whether a loss or a restore has ended the time in which a position has only one record.
    pub(super) is_rewritten: bool,
}

impl History {
    pub(super) fn calls_of(&self, stream: usize) -> impl DoubleEndedIterator<Item = &Call> + Clone {
        self.calls.iter().filter(move |call| call.stream == stream)
    }

    /// Notes a record. A position never has two.
    pub(super) fn note_record(&mut self, position: (Incarnation, u64), mark: Mark) {
        let known = *self.records.entry(position).or_insert(mark);
        assert!(
            known == mark || self.is_rewritten,
            "two records at {position:?}: {known} and {mark}"
        );
    }

    pub(super) fn note_timestamp(&mut self, position: (Incarnation, u64), timestamp: u64) {
        let known = *self.timestamps.entry(position).or_insert(timestamp);
        assert!(
            known == timestamp || self.is_rewritten,
            "two timestamps at {position:?}"
        );
    }
}
