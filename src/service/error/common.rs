//! The error that all parts of the service return, and its conversions from the errors of lower layers.
//!
//! Clients see the messages, so the conversions leave out keys, paths and addresses of the store. Those stay in the
//! error's source, which is only logged. A conversion must keep an indefinite outcome indefinite: every other variant
//! tells the client that a retry cannot write twice.

use std::sync::Arc;

use crate::service::error::cause::{Cause, Source};
use crate::service::error::denial::Denial;
use crate::storage::damage::lost_stream::LostStream;
use crate::storage::placement::is_lost;
use crate::types::encryption::Cipher;
use crate::types::event::Declined;
use crate::types::name::StreamName;
use crate::types::overload::Overload;
use crate::types::record::{Rejection, StreamPosition};
use crate::{engine, storage, store};

/// The result of an operation of the service.
pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation failed. Every variant except [`Error::Indefinite`] promises that nothing was written.
#[derive(Clone, Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Error {
    #[error("basin `{0}` does not exist")]
    BasinNotFound(String),
    #[error("stream `{0}` does not exist")]
    StreamNotFound(String),
    /// The basin is being deleted. Its name is free afterwards.
    #[error("basin `{0}` is being deleted")]
    BasinDeletionPending(String),
    /// The name is in use, and the request is not an idempotent retry.
    #[error("{kind} `{name}` already exists")]
    AlreadyExists {
        /// `basin` or `stream`.
        kind: &'static str,
        name: String,
    },
    /// Other changes came first until the deadline. Try again.
    #[error("`{0}` is being changed by other requests; try again")]
    TransactionConflict(String),
    /// The request is invalid. The message may quote it.
    #[error("{0}")]
    Invalid(String),
    /// The request is valid, but forbidden.
    #[error(transparent)]
    Denied(#[from] Denial),
    /// The request's positions belong to another history: the stream was deleted, restored or recovered since.
    #[error("{}", Declined::OtherHistory)]
    OtherHistory,
    /// The stream is encrypted, and the call has no valid key.
    #[error("the stream is encrypted with `{cipher}`, but {why}")]
    InvalidKey { cipher: Cipher, why: String },
    /// A record cannot be decrypted.
    #[error(
        "the record with `seq_num` {seq_num} cannot be decrypted: it was appended with another key, \
         or changed in the object store"
    )]
    DecryptionFailed { seq_num: u64 },
    /// The batch names another fencing token.
    #[error("the stream's fencing token is `{current}`")]
    FencingTokenMismatch { current: String },
    /// The batch expects another sequence number.
    #[error("the next sequence number is {next}")]
    SeqNumMismatch { next: u64 },
    /// The read starts at or after the tail and may not wait there.
    #[error("the read starts at or after the tail, {}", tail.seq_num)]
    BeyondTail { tail: StreamPosition },
    /// Too much is queued for this stream, or other writers came first until the deadline. Slow down and try again.
    #[error("{0}")]
    RateLimited(Overload),
    /// The work takes longer than one request may, and a retry continues it. No store request has failed.
    #[error("{0}")]
    Unfinished(String),
    /// The object store does not respond, or refuses requests. Nothing was committed. Try again later.
    #[error("{message}")]
    Unavailable {
        message: String,
        #[source]
        source: Cause,
    },
    /// The stored data cannot be used. Nothing was committed.
    #[error("{message}")]
    Storage {
        message: String,
        #[source]
        source: Cause,
    },
    /// Nobody can know whether the write happened. Read back before trying again.
    #[error("{message}")]
    Indefinite {
        message: String,
        #[source]
        source: Source,
    },
}

impl Error {
    /// Whether something may have been written, or may still be.
    pub fn is_indefinite(&self) -> bool {
        matches!(self, Self::Indefinite { .. })
    }

    /// Whether a later retry can succeed without a change of the request or a repair.
    pub fn is_outage(&self) -> bool {
        matches!(self, Self::Unavailable { .. } | Self::Unfinished(_))
    }

    /// Whether stored data cannot be used, so that a retry does not help.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(self, Self::Storage { .. })
    }

    /// Whether the operation only needs more time. No request to the object store has failed.
    pub(crate) fn is_unfinished(&self) -> bool {
        matches!(self, Self::Unfinished(_))
    }

    /// Whether the protection of a basin or bucket has refused the operation.
    pub fn is_protected(&self) -> bool {
        matches!(self, Self::Denied(Denial::Protected { .. }))
    }

    /// The error for a request that would change or fork a feed.
    pub(crate) fn read_only(feed: &StreamName) -> Self {
        Denial::ReadOnly(feed.clone()).into()
    }

    /// The error for a stream whose manifest has disappeared from the store.
    pub(crate) fn lost_stream(message: String, lost: LostStream) -> Self {
        let source = Cause::LostStream(Arc::new(lost));
        Self::Storage { message, source }
    }

    /// The error for a request that competes with other requests.
    pub(crate) fn contended(why: String) -> Self {
        Self::RateLimited(Overload::contention(why))
    }

    pub(crate) fn session_ended() -> Self {
        Self::Invalid("an earlier batch of the session failed".to_owned())
    }

    fn unavailable(message: &str, error: Arc<storage::Error>) -> Self {
        let source = Cause::Storage(error);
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
            E::Store(store) if store.is_from_read_only_server() => {
                return Denial::ReadOnlyServer.into();
            }
            E::Store(store::Error::Refused { .. }) => {
                return Self::unavailable("the object store refused a request", error);
            }
            E::Store(store) if store.is_shed() => {
                return Self::unavailable("the object store throttles requests; try again", error);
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
            source: Cause::Storage(error),
        }
    }
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        storage::Error::Store(error).into()
    }
}

/// Converts an error of the engine, which does not name its stream.
pub(crate) fn stream_error(name: &StreamName, error: engine::Error) -> Error {
    match error {
        engine::Error::NoStream => Error::StreamNotFound(name.to_string()),
        engine::Error::Rejected(rejection) => rejected(name, rejection),
        engine::Error::GuardFailed { next } => Error::SeqNumMismatch { next },
        engine::Error::BeyondTail(tail) => Error::BeyondTail { tail },
        engine::Error::Overloaded(why) => Error::RateLimited(why),
        engine::Error::Unreadable {
            seq_num,
            resume_at,
            source,
        } => {
            let message = format!(
                "the record with `seq_num` {seq_num} cannot be read, because stored data is damaged or missing; \
                 the stream can be read again from `seq_num` {resume_at}"
            );
            let source = Cause::Storage(source);
            Error::Storage { message, source }
        }
        engine::Error::Storage(source) => source.into(),
        error @ engine::Error::Missing(_) => Error::Storage {
            message: "stored data is missing; try again".to_owned(),
            source: Cause::Other(Arc::new(error)),
        },
        engine::Error::Indefinite { why, .. } => {
            let message = format!(
                "{why}: the change may or may not be stored; read back before trying again"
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
        // Either the stream that the caller knew was replaced, or it is a Durable Stream, which this API does not show.
        Rejection::StreamRecreated | Rejection::OtherEncryption | Rejection::Refused(_) => {
            Error::StreamNotFound(name.to_string())
        }
    }
}
