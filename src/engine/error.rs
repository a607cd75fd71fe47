//! Errors of the engine.
//!
//! The main distinction is whether a write may have happened. Only [`Error::Indefinite`] allows that, so after any
//! other error a client can retry without a duplicate. A plain store error converts to a definite one, which is right
//! for reads and uploads, but would be wrong for a commit.

use std::sync::Arc;

use crate::storage;
use crate::types::id::ObjectId;
use crate::types::overload::{self, Overload};
use crate::types::record::{Rejection, StreamPosition};

/// Result of an engine call.
pub type Result<T> = std::result::Result<T, Error>;

/// Result of a step that can only fail in the storage layer.
pub(super) type StorageResult<T> = std::result::Result<T, storage::Error>;

/// Why a call failed. Nothing was written, except perhaps with [`Error::Indefinite`].
#[derive(Clone, Debug, thiserror::Error)]
pub enum Error {
    /// The stream does not exist, according to a store request that was sent after the call began.
    #[error("the stream does not exist")]
    NoStream,
    /// The stream's current state does not meet the conditions of the batch.
    #[error("the batch was rejected")]
    Rejected(Rejection),
    /// The commit could not rule out that an event since the search of the batch violates its guard (I-36).
    #[error("events were appended after the search")]
    GuardFailed {
        /// Next sequence number of the stream.
        next: u64,
    },
    /// The read starts at or after the tail and may not wait there.
    #[error("the read starts at or after the tail")]
    BeyondTail(StreamPosition),
    /// Too much is queued, or other writers came first until the deadline.
    #[error("{0}")]
    Overloaded(Overload),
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
    /// An overload that is caused by other clients.
    pub(crate) fn contended(why: &'static str) -> Self {
        Self::Overloaded(Overload::contention(why))
    }

    /// A commit has lost all its races.
    pub(super) const OTHERS_CAME_FIRST: Self = Self::Overloaded(overload::OTHERS_CAME_FIRST);

    /// Whether an object is damaged or missing. If it is missing, the manifest that named it may be old.
    #[must_use]
    pub(crate) fn is_damage(&self) -> bool {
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
