//! Errors of the service.

mod cause;
mod denial;
pub(super) mod durable;

use std::sync::Arc;

pub(crate) use cause::Cause;
pub(crate) use denial::Denial;

use crate::storage::placement::is_lost;
use crate::types::encryption::Cipher;
use crate::types::event::Declined;
use crate::types::name::StreamName;
use crate::types::record::{Rejection, StreamPosition};
use crate::{engine, storage, store};

/// Result of a call.
pub type Result<T> = std::result::Result<T, Error>;

/// Source of an [`Error`].
pub type Source = Arc<dyn std::error::Error + Send + Sync>;

/// Why a call failed. Every variant except [`Error::Indefinite`] promises that nothing was written.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The basin does not exist.
    #[error("basin `{0}` does not exist")]
    BasinNotFound(String),
    /// The stream does not exist.
    #[error("stream `{0}` does not exist")]
    StreamNotFound(String),
    /// The basin is being deleted. Its name is free afterwards.
    #[error("basin `{0}` is being deleted")]
    BasinDeletionPending(String),
    /// The name is in use, and this is not a repeated request.
    #[error("{kind} `{name}` already exists")]
    AlreadyExists {
        /// `basin` or `stream`.
        kind: &'static str,
        /// Name of the resource.
        name: String,
    },
    /// Other changes came first until the deadline. Try again.
    #[error("`{0}` is being changed by other requests; try again")]
    TransactionConflict(String),
    /// The request is invalid, or a protection refuses it: see [`Error::is_protected`].
    #[error("{0}")]
    Invalid(String),
    /// The stream is encrypted, and the call has no valid key.
    #[error("the stream is encrypted with `{cipher}`, but {why}")]
    InvalidKey {
        /// Cipher of the stream.
        cipher: Cipher,
        /// What is wrong with the key.
        why: String,
    },
    /// A record cannot be decrypted.
    #[error(
        "the record with `seq_num` {seq_num} cannot be decrypted: it was appended with another key, \
         or changed in the object store"
    )]
    DecryptionFailed {
        /// Sequence number of the record.
        seq_num: u64,
    },
    /// The batch names another fencing token.
    #[error("the stream's fencing token is `{current}`")]
    FencingTokenMismatch {
        /// Current fencing token.
        current: String,
    },
    /// The batch expects another sequence number.
    #[error("the next sequence number is {next}")]
    SeqNumMismatch {
        /// Next sequence number of the stream.
        next: u64,
    },
    /// The read starts at or after the tail and may not wait there.
    #[error("the read starts at or after the tail, {}", tail.seq_num)]
    BeyondTail {
        /// Position of the tail.
        tail: StreamPosition,
    },
    /// Too much is queued for this stream, or other writers came first until the deadline. Slow down and try again.
    #[error("{0}")]
    RateLimited(String),
    /// The object store does not answer, or refuses requests. Nothing was committed. Try again later.
    #[error("{message}")]
    Unavailable {
        /// Description for clients, without keys, paths and addresses of the store.
        message: String,
        /// Error of the layer below, for the log.
        #[source]
        source: Source,
    },
    /// The stored data cannot be used. Nothing was committed.
    #[error("{message}")]
    Storage {
        /// Description for clients, without keys, paths and addresses of the store.
        message: String,
        /// Error of the layer below, for the log.
        #[source]
        source: Source,
    },
    /// Nobody can know whether the write happened. Read back before trying again.
    #[error("{message}")]
    Indefinite {
        /// Description for clients, without keys, paths and addresses of the store.
        message: String,
        /// Error of the layer below, for the log.
        #[source]
        source: Source,
    },
}

impl Error {
    /// Whether something may have been written, or may still be.
    #[must_use]
    pub fn is_indefinite(&self) -> bool {
        matches!(self, Self::Indefinite { .. })
    }

    /// Whether the call can succeed as soon as the object store answers again.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }

    /// Whether the call only needs more time. No request to the object store has failed.
    pub(crate) fn is_unfinished(&self) -> bool {
        matches!(self.typed_cause(), Some(Cause::Unfinished))
    }

    /// Whether the protection of a basin or bucket has refused the call.
    #[must_use]
    pub fn is_protected(&self) -> bool {
        matches!(self.denial(), Some(Denial::Protected { .. }))
    }

    /// Whether the call was refused because it would change or fork a feed.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        matches!(self.denial(), Some(Denial::ReadOnly(_)))
    }

    /// Whether the call has named a history that its stream does not have.
    pub(crate) fn is_other_history(&self) -> bool {
        matches!(self, Self::Invalid(message) if *message == Declined::OtherHistory.to_string())
    }

    /// The error for which [`Error::is_other_history`] is true. This public type cannot get another variant.
    pub(crate) fn other_history() -> Self {
        Self::Invalid(Declined::OtherHistory.to_string())
    }

    pub(crate) fn session_ended() -> Self {
        Self::Invalid("an earlier batch of the session failed".to_owned())
    }

    fn unavailable(message: &str, source: Source) -> Self {
        Self::Unavailable {
            message: message.to_owned(),
            source,
        }
    }
}

impl From<storage::Error> for Error {
    fn from(error: storage::Error) -> Self {
        Self::from(Arc::new(error))
    }
}

impl From<Arc<storage::Error>> for Error {
    fn from(error: Arc<storage::Error>) -> Self {
        use storage::Error as E;
        let message = match &*error {
            E::Indefinite { .. } => {
                let message =
                    "it is unknown whether the change happened; read it back before trying again";
                return Self::Indefinite {
                    message: message.to_owned(),
                    source: error,
                };
            }
            E::Store(store) if is_lost(store) => {
                "the express store has lost the newest records of this stream: the operator can restore it with `leat recover`"
            }
            E::Store(store::Error::Refused { .. }) => {
                return Self::unavailable("the object store refused a request", error);
            }
            E::Store(_) => {
                return Self::unavailable("the object store does not answer; try again", error);
            }
            E::Expired { .. } => {
                let message = "the time limit passed before the change could be stored; try again";
                return Self::unavailable(message, error);
            }
            E::Damaged { source, .. } if source.is_in_express() => {
                let message = "the stream is in the express store: the operator must restart this server with `--express-store`";
                return Self::unavailable(message, error);
            }
            E::Damaged { .. } => "stored data is damaged",
            E::NewerFormat { .. } => "the data needs a newer version: update Leat on this server",
            E::Invariant { .. } => "the server refused to write inconsistent data",
        };
        Self::Storage {
            message: message.to_owned(),
            source: error,
        }
    }
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        storage::Error::Store(error).into()
    }
}

/// An engine error about this stream.
pub(crate) fn stream_error(name: &StreamName, error: engine::Error) -> Error {
    match error {
        engine::Error::NoStream => Error::StreamNotFound(name.to_string()),
        engine::Error::Rejected(rejection) => rejected(name, rejection),
        engine::Error::BeyondTail(tail) => Error::BeyondTail { tail },
        engine::Error::Overloaded(why) => Error::RateLimited(why.to_owned()),
        engine::Error::Unreadable {
            seq_num,
            resume_at,
            source,
        } => {
            let message = format!(
                "the record with `seq_num` {seq_num} cannot be read, because stored data is damaged or missing; \
                 the stream can be read again from `seq_num` {resume_at}"
            );
            Error::Storage { message, source }
        }
        engine::Error::Storage(source) => source.into(),
        error @ engine::Error::Missing(_) => Error::Storage {
            message: "stored data is missing; try again".to_owned(),
            source: Arc::new(error),
        },
        engine::Error::Indefinite { why, .. } => {
            let message = format!(
                "{why}: the batch may or may not be in the stream; read back before trying again"
            );
            Error::Indefinite {
                message,
                source: Arc::new(error),
            }
        }
    }
}

fn rejected(name: &StreamName, rejection: Rejection) -> Error {
    match rejection {
        Rejection::FencingTokenMismatch { current } => Error::FencingTokenMismatch { current },
        Rejection::SeqNumMismatch { next } => Error::SeqNumMismatch { next },
        Rejection::TooManyRecords { max } => Error::Invalid(format!(
            "a stream with this cipher can have at most {max} records: create another stream for more"
        )),
        Rejection::TimestampMissing { record } => Error::Invalid(format!(
            "record {record} has no `timestamp`, which the stream's timestamping mode `client-require` demands"
        )),
        Rejection::SessionEnded => Error::session_ended(),
        Rejection::OtherKind => Error::read_only(name),
        // Streams of the other kind, and their errors, belong to the other API.
        Rejection::StreamRecreated | Rejection::OtherEncryption | Rejection::Refused(_) => {
            Error::StreamNotFound(name.to_string())
        }
    }
}
