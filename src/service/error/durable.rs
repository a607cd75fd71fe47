//! The errors of buckets and Durable Streams.
//!
//! The protocol has refusals that S2 lacks, and names positions as hexadecimal offsets. Failures of the store, including
//! indefinite ones, are the same for both kinds of streams, and are wrapped in [`Error::Other`].

use crate::engine;
use crate::service::error::cause::Cause;
use crate::service::error::common::{self, Error as ServiceError};
use crate::types::durable::{Refusal, Refused, Unusable};
use crate::types::{limits::FORK_REFS_BYTES_MAX, name::StreamName, record::Rejection};

/// The result of an operation on a bucket or a Durable Stream.
pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation failed. Every variant except [`Error::Other`] promises that nothing was written.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error("bucket `{0}` does not exist")]
    BucketNotFound(String),
    #[error("bucket `{0}` already exists")]
    BucketExists(String),
    /// Only an empty bucket can be deleted.
    #[error("bucket `{0}` has streams: delete them first")]
    BucketNotEmpty(String),
    #[error("stream `{0}` does not exist")]
    StreamNotFound(String),
    /// The stream was deleted, but still has forks.
    #[error("stream `{0}` is deleted")]
    DeletedWithForks(String),
    /// A stream with other properties has this name.
    #[error("stream `{name}` {how}")]
    Taken {
        name: String,
        /// Difference to the requested stream.
        how: &'static str,
    },
    /// The source of a fork was deleted.
    #[error("stream `{0}` is deleted and cannot be forked")]
    SourceDeleted(String),
    /// The source of a fork has another content type.
    #[error("a fork must have the content type of its source, `{0}`")]
    OtherTypeThanSource(String),
    /// The source's list of forks has reached its size limit.
    #[error(
        "stream `{0}` has too many forks: the limit is {FORK_REFS_BYTES_MAX} bytes, and each fork uses 48 bytes plus its name"
    )]
    TooManyForks(String),
    /// The requested messages were removed.
    #[error("messages before offset {start:016x} were deleted")]
    Trimmed {
        /// Offset of the first message that is kept.
        start: u64,
    },
    /// The stream has a newer snapshot.
    #[error("the stream has a newer snapshot, at offset {current:016x}")]
    OlderSnapshot { current: u64 },
    /// A snapshot cannot replace messages that do not exist yet.
    #[error("a snapshot cannot lie beyond the end of the stream, {tail:016x}")]
    SnapshotBeyondTail { tail: u64 },
    /// The offset lies beyond the end of the stream.
    #[error("the offset lies beyond the end of the stream, {tail:016x}")]
    BeyondTail { tail: u64 },
    /// The stream is not in an expected state.
    #[error(
        "the stream has changed or was created again: it is not in a state that `if-match`, `if-none-match` or `incarnation` allows"
    )]
    StateMismatch,
    /// The append violates a rule of the protocol. For example, the stream is closed, or a producer is out of sequence.
    #[error("{why}")]
    Refused {
        why: Refusal,
        tail: u64,
        is_closed: bool,
    },
    /// The request exceeds a limit.
    #[error("{0}")]
    TooLarge(String),
    #[error("{0}")]
    Invalid(String),
    /// An error that every kind of stream has.
    #[error(transparent)]
    Other(#[from] ServiceError),
}

impl Error {
    /// Whether something may have been written, or may still be.
    pub(crate) fn is_indefinite(&self) -> bool {
        matches!(self, Self::Other(error) if error.is_indefinite())
    }

    /// Whether a later retry can succeed without a change of the request or a repair.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self, Self::Other(error) if error.is_outage())
    }
}

impl From<crate::storage::Error> for Error {
    fn from(error: crate::storage::Error) -> Self {
        Self::Other(error.into())
    }
}

impl From<crate::store::Error> for Error {
    fn from(error: crate::store::Error) -> Self {
        Self::Other(error.into())
    }
}

/// Converts an error of the engine, which does not name its stream.
pub(crate) fn stream_error(name: &StreamName, error: engine::Error) -> Error {
    match error {
        engine::Error::NoStream => Error::StreamNotFound(name.to_string()),
        engine::Error::Rejected(Rejection::Refused(Refused {
            why,
            tail,
            is_closed,
            ..
        })) => match why {
            Refusal::Unusable(why) => unusable(name, why),
            Refusal::StateMismatch => Error::StateMismatch,
            why => Error::Refused {
                why,
                tail,
                is_closed,
            },
        },
        engine::Error::Unreadable {
            seq_num,
            resume_at,
            source,
        } => {
            let message = format!(
                "the message at offset {seq_num:016x} cannot be read, because stored data is damaged or missing; \
                 the stream can be read again from offset {resume_at:016x}"
            );
            let source = Cause::Storage(source);
            Error::Other(ServiceError::Storage { message, source })
        }
        error => Error::Other(common::stream_error(name, error)),
    }
}

pub(crate) fn unusable(name: &StreamName, why: Unusable) -> Error {
    match why {
        Unusable::BeingCreated | Unusable::Expired => Error::StreamNotFound(name.to_string()),
        Unusable::Deleted => Error::DeletedWithForks(name.to_string()),
    }
}
