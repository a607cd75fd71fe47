//! Converts the errors of the service into those that Rust programs see.

use std::sync::Arc;

use leat_events::typed::EventError;
use leat_events::{Declined, DenialReason, Error};

use crate::service::{Denial, DurableError, ServiceError, subscriptions};

/// The source of an [`Error::Unavailable`] for which no store request has failed.
#[derive(Debug, thiserror::Error)]
#[error("the work is not finished")]
struct UnfinishedWork;

impl From<ServiceError> for Error {
    fn from(error: ServiceError) -> Self {
        use ServiceError as E;
        match error {
            E::BasinNotFound(name) => Self::BasinNotFound(name),
            E::StreamNotFound(name) => Self::StreamNotFound(name),
            E::BasinDeletionPending(name) => Self::BasinDeletionPending(name),
            E::AlreadyExists { kind, name } => Self::AlreadyExists { kind, name },
            E::TransactionConflict(name) => Self::TransactionConflict(name),
            E::InvalidKey { cipher, why } => Self::InvalidKey { cipher, why },
            E::DecryptionFailed { seq_num } => Self::DecryptionFailed { seq_num },
            E::FencingTokenMismatch { current } => Self::FencingTokenMismatch { current },
            E::SeqNumMismatch { next } => Self::SeqNumMismatch { next },
            E::BeyondTail { tail } => Self::BeyondTail { tail },
            E::RateLimited(why) => Self::RateLimited(why.to_string()),
            E::Indefinite { message, source } => Self::Indefinite { message, source },
            E::Invalid(why) => Self::Invalid(why),
            E::Denied(denial) => {
                let reason = match denial {
                    Denial::Protected { .. } => DenialReason::Protected,
                    Denial::ReadOnly(_) => DenialReason::ReadOnlyFeed,
                    Denial::ReadOnlyServer => DenialReason::ReadOnlyServer,
                    Denial::FeedNotCovered => DenialReason::Permission,
                };
                Self::denied(reason, denial.to_string())
            }
            E::OtherHistory => Self::Invalid(error.to_string()),
            E::Unfinished(message) => Self::Unavailable {
                message,
                source: Arc::new(UnfinishedWork),
            },
            E::Unavailable { message, source } => Self::Unavailable {
                message,
                source: source.into_source(),
            },
            E::Storage { message, source } => Self::Storage {
                message,
                source: source.into_source(),
            },
        }
    }
}

impl From<ServiceError> for EventError {
    fn from(error: ServiceError) -> Self {
        match error {
            ServiceError::OtherHistory => Declined::OtherHistory.into(),
            error => Self::Store(error.into()),
        }
    }
}

impl From<subscriptions::Error> for EventError {
    fn from(error: subscriptions::Error) -> Self {
        match error {
            subscriptions::Error::OtherHistory => Declined::OtherHistory.into(),
            subscriptions::Error::UrlRejected(_) => Self::Store(Error::Invalid(format!(
                "{error} (reactions in this program need no URL with `Subscription::to_handler`; the library allows private hosts with `Builder::deliver_locally` or `Builder::allow_receivers`)"
            ))),
            error => of_basin(error.into()).into(),
        }
    }
}

/// Converts the error of an operation that serves both basins and buckets into the error type for basins.
pub(super) fn of_basin(error: DurableError) -> Error {
    match error {
        DurableError::Other(error) => error.into(),
        error => Error::Invalid(error.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::storage;

    #[test]
    fn unfinished_work_is_an_outage_with_its_message() {
        let error = Error::from(ServiceError::Unfinished("try again".to_owned()));
        assert!(error.is_outage());
        assert_eq!(error.to_string(), "try again");
    }

    #[test]
    fn a_storage_error_stays_the_source_of_its_public_error() {
        let key = "manifest".to_owned();
        let error = Error::from(ServiceError::from(storage::Error::Expired { key }));
        let Error::Unavailable { source, .. } = error else {
            panic!("{error:?}");
        };
        assert_matches!(source.downcast_ref(), Some(storage::Error::Expired { .. }));
    }

    #[test]
    fn only_a_denial_is_one_whatever_an_invalid_request_quotes() {
        let denial = Denial::ReadOnly("changes".try_into().unwrap());
        assert!(!Error::from(ServiceError::Invalid(denial.to_string())).is_read_only());
        assert!(Error::from(ServiceError::Denied(denial)).is_read_only());
    }

    #[test]
    fn another_history_is_an_invalid_request_with_its_message() {
        let expected = ServiceError::OtherHistory.to_string();
        let error = Error::from(ServiceError::OtherHistory);
        assert_matches!(error, Error::Invalid(message) if message == expected);
    }
}
