//! Errors of the sweeper.

use crate::storage::index_page::PageError;
use crate::storage::{self, key};
use crate::types::error::ErrorWithCause;

/// Largest difference between local and store clock with which the sweeper removes data by its age.
pub(super) const OFFSET_MS_MAX: u64 = 60_000;

/// Error of a sweep or a visit. No data is lost, and the next sweep tries again.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The local clock and that of the store differ too much.
    #[error(
        "the clocks of this machine and the store differ by {} s; a sweep needs a difference of at most {} s",
        offset_ms.unsigned_abs() / 1_000, OFFSET_MS_MAX / 1_000
    )]
    ClocksDisagree {
        /// Time of the store minus local time.
        offset_ms: i64,
    },
    /// The time of the store cannot be measured.
    #[error(
        "cannot measure the time of the store: `{}` is missing directly after it was written",
        key::CLOCK
    )]
    NoClock,
    /// Other processes changed the stream during every attempt.
    #[error("stream `{0}` changed too often during the visit")]
    Busy(String),
    /// A manifest refers to an object that does not exist.
    #[error("object `{0}` is missing")]
    Missing(String),
    /// Bug in the sweeper. Nothing was changed.
    #[error("internal error of the sweeper: {0}")]
    Invariant(String),
    /// A request to the store or a commit failed.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// A stream or basin could not be loaded, changed or ended.
    #[error(transparent)]
    Service(#[from] ErrorWithCause),
}

impl Error {
    /// Whether an object is damaged or missing. If it is missing, the manifest that named it may be old.
    pub(super) fn is_damage(&self) -> bool {
        match self {
            Self::Missing(_) => true,
            Self::Storage(error) => error.is_damaged(),
            _ => false,
        }
    }
}

impl From<crate::store::Error> for Error {
    fn from(error: crate::store::Error) -> Self {
        Self::Storage(storage::Error::Store(error))
    }
}

impl From<PageError> for Error {
    fn from(error: PageError) -> Self {
        match error {
            PageError::Missing(key) => Self::Missing(key),
            PageError::Failed(error) => Self::Storage(error),
        }
    }
}

/// Result of a step of a sweep.
pub type Result<T> = std::result::Result<T, Error>;
