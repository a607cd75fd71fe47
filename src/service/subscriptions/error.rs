//! Errors of subscriptions.
//!
//! The API turns them into responses. Senders and sweeps use the predicates of `Error` to tell a
//! subscription that has ended or needs an operator from a failure that a retry can fix.

use crate::service::error::Error as ServiceError;
use crate::service::error::durable;
use crate::types::{name::ContainerName, subscription::SubscriptionName};
use crate::{storage, store};

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// Why a call failed. Every variant except [`Error::Other`] promises that the subscription was not changed.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("subscription `{0}` does not exist")]
    NotFound(SubscriptionName),
    #[error("{0} has no active feed, which a subscription without `stream` needs")]
    NoFeed(ContainerName),
    #[error("subscription `{0}` already exists with other settings")]
    Taken(SubscriptionName),
    #[error("the URL of the receiver is not allowed: {0}")]
    UrlRejected(String),
    #[error("the bearer token must be the token of a wake of this subscription")]
    InvalidToken,
    #[error("this wake has ended: it is done, its lease is over, or the subscription was changed")]
    Fenced,
    #[error("another worker has the lease")]
    Claimed { worker: String, generation: u64 },
    #[error("the subscription has no pending work, or is paused")]
    NoWork,
    #[error("the feed or stream has another `history`")]
    OtherHistory,
    #[error(transparent)]
    Other(#[from] durable::Error),
}

impl Error {
    pub(crate) fn invalid(why: impl Into<String>) -> Self {
        Self::Other(durable::Error::Invalid(why.into()))
    }

    /// The error of an attempt whose time was over before the receiver got anything.
    pub(super) fn too_late() -> Self {
        Self::invalid("not called: the time of the attempt was over before its request began")
    }

    pub(crate) fn is_missing_stream(&self) -> bool {
        matches!(
            self,
            Self::Other(durable::Error::Other(ServiceError::StreamNotFound(_)))
        )
    }

    /// Whether the followed feed or stream was not found.
    pub(super) fn is_missing_source(&self) -> bool {
        matches!(self, Self::NoFeed(_)) || self.is_missing_stream() || self.is_missing_container()
    }

    pub(super) fn is_basin_being_deleted(&self) -> bool {
        matches!(
            self,
            Self::Other(durable::Error::Other(ServiceError::BasinDeletionPending(_)))
        )
    }

    pub(crate) fn is_missing_container(&self) -> bool {
        use ServiceError::{BasinDeletionPending, BasinNotFound};
        use durable::Error::{BucketNotFound, Other};
        matches!(
            self,
            Self::Other(BucketNotFound(_) | Other(BasinNotFound(_) | BasinDeletionPending(_)))
        )
    }

    /// Whether a retry cannot succeed until a client changes something.
    pub(super) fn is_invalid(&self) -> bool {
        matches!(self, Self::Other(durable::Error::Invalid(_)))
    }

    /// Whether a commit may have taken effect, or still may.
    pub(super) fn is_indefinite(&self) -> bool {
        matches!(self, Self::Other(durable::Error::Other(error)) if error.is_indefinite())
    }

    /// Whether the store has failed or other writers came first, so that a retry can succeed.
    pub(super) fn is_transient(&self) -> bool {
        use ServiceError::{Indefinite, RateLimited, TransactionConflict, Unavailable};
        matches!(
            self,
            Self::Other(durable::Error::Other(
                Unavailable { .. } | Indefinite { .. } | RateLimited(_) | TransactionConflict(_)
            ))
        )
    }

    /// Whether stored data cannot be used.
    pub(super) fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Other(durable::Error::Other(ServiceError::Storage { .. }))
        )
    }
}

impl From<Error> for durable::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Other(error) => error,
            error => Self::Invalid(error.to_string()),
        }
    }
}

impl From<ServiceError> for Error {
    fn from(error: ServiceError) -> Self {
        Self::Other(error.into())
    }
}

impl From<storage::Error> for Error {
    fn from(error: storage::Error) -> Self {
        Self::Other(error.into())
    }
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        Self::Other(error.into())
    }
}
