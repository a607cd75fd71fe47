//! Errors of the engine.
//!
//! The main distinction is whether a write may have happened. Only [`Error::Indefinite`] allows that, so after any
//! other error a client can retry without a duplicate. A plain store error converts to a definite one, which is right
//! for reads and uploads, but would be wrong for a commit.

use std::sync::Arc;

use crate::storage;
use crate::types::id::ObjectId;
use crate::types::record::{AppendAck, Rejection, StreamPosition};

/// Result of an engine call.
pub type Result<T> = std::result::Result<T, Error>;

/// Result of a step that can only fail in the storage layer.
pub(super) type StorageResult<T> = std::result::Result<T, storage::Error>;

/// What the writer of a stream answers to a queued batch.
pub(super) type AppendOutcome = std::result::Result<AppendAck, AppendFailure>;

/// Why a call failed. Nothing was written, except perhaps with [`Error::Indefinite`].
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The stream does not exist, according to a store request that was sent after the call began.
    #[error("the stream does not exist")]
    NoStream,
    /// The stream's current state does not meet the conditions of the batch.
    #[error("the batch was rejected")]
    Rejected(Rejection),
    /// The read starts at or after the tail and may not wait there.
    #[error("the read starts at or after the tail")]
    BeyondTail(StreamPosition),
    /// Too much is queued, or other writers came first until the deadline. The texts for a lack of memory and for a slow
    /// store come from `types::overload`.
    #[error("{0}")]
    Overloaded(&'static str),
    /// An object that a manifest names does not exist. The manifest may be old: load it again.
    #[error("object {0} does not exist")]
    Missing(ObjectId),
    /// Stored records are damaged or missing.
    #[error("the records from {seq_num} up to {resume_at} cannot be read")]
    Unreadable {
        /// Sequence number of the first unreadable record.
        seq_num: u64,
        /// Sequence number from which the stream can be read again.
        resume_at: u64,
        /// What is damaged.
        #[source]
        source: Arc<storage::Error>,
    },
    /// The storage layer failed.
    #[error(transparent)]
    Storage(Arc<storage::Error>),
    /// Nobody can know whether the batch was committed.
    #[error("{why}")]
    Indefinite {
        /// Why the outcome is unknown.
        why: &'static str,
        /// Error of the storage layer.
        #[source]
        source: Option<Arc<storage::Error>>,
    },
}

/// Why a queued batch was not acknowledged.
#[derive(Debug)]
pub(crate) enum AppendFailure {
    /// The commit could not rule out that an event since the search of the batch violates its guard (I-36).
    GuardFailed {
        /// Next sequence number of the stream.
        next: u64,
    },
    Other(Error),
}

impl AppendFailure {
    /// The public form of the failure. The public enums are exhaustive, and have no variant for guards.
    pub(super) fn into_error(self) -> Error {
        match self {
            Self::GuardFailed { next } => Error::Rejected(Rejection::SeqNumMismatch { next }),
            Self::Other(error) => error,
        }
    }
}

impl From<Error> for AppendFailure {
    fn from(error: Error) -> Self {
        Self::Other(error)
    }
}

impl From<Rejection> for Error {
    fn from(rejection: Rejection) -> Self {
        Self::Rejected(rejection)
    }
}

impl From<storage::Error> for Error {
    fn from(error: storage::Error) -> Self {
        if error.is_indefinite() {
            Self::Indefinite {
                why: "the outcome of the commit is unknown",
                source: Some(Arc::new(error)),
            }
        } else {
            Self::Storage(Arc::new(error))
        }
    }
}

impl From<crate::store::Error> for Error {
    /// Reports a store error as definite. Use it only for reads, and for uploads that no manifest names yet, which have
    /// no visible effect even if they succeeded.
    fn from(error: crate::store::Error) -> Self {
        Self::Storage(Arc::new(storage::Error::Store(error)))
    }
}

impl Error {
    /// Whether an object is damaged or missing. If it is missing, the manifest that named it may be old.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Missing(_) => true,
            Self::Storage(error) => error.is_damaged(),
            _ => false,
        }
    }

    /// A state that the code should rule out. Nothing was committed.
    pub(crate) fn invariant(what: &str, why: impl Into<String>) -> Self {
        storage::Error::Invariant {
            key: what.to_owned(),
            why: why.into(),
        }
        .into()
    }
}
