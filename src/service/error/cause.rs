//! The causes of an error that the service and the APIs tell apart.
//!
//! The public [`Error`] keeps its cause as a [`Source`](super::Source) of any type, and cannot get
//! another field. Only this file recovers that type.

use std::sync::Arc;

use crate::service::error::Error;
use crate::storage::{self, lost_stream::LostStream};

/// What lies behind an [`Error::Unavailable`] or an [`Error::Storage`].
#[derive(Debug)]
pub(crate) enum Cause<'a> {
    /// The work takes longer than a request, and a repetition continues it.
    Unfinished,
    /// A stream has lost its manifest.
    LostStream,
    /// The object store has failed, or its data cannot be used.
    Storage(&'a storage::Error),
    /// Any other cause.
    Other,
}

/// The source that stands for [`Cause::Unfinished`].
#[derive(Debug, thiserror::Error)]
#[error("the work is not finished")]
struct Unfinished;

impl Error {
    /// An error with [`Cause::Unfinished`].
    pub(crate) fn unfinished(message: String) -> Self {
        let source = Arc::new(Unfinished);
        Self::Unavailable { message, source }
    }

    /// An error with [`Cause::LostStream`].
    pub(crate) fn lost_stream(message: String, lost: LostStream) -> Self {
        let source = Arc::new(lost);
        Self::Storage { message, source }
    }

    /// The cause of an [`Error::Unavailable`] or an [`Error::Storage`]; `None` for other variants.
    pub(crate) fn typed_cause(&self) -> Option<Cause<'_>> {
        let (Self::Unavailable { source, .. } | Self::Storage { source, .. }) = self else {
            return None;
        };
        let cause = if source.is::<Unfinished>() {
            Cause::Unfinished
        } else if source.is::<LostStream>() {
            Cause::LostStream
        } else if let Some(error) = source.downcast_ref() {
            Cause::Storage(error)
        } else {
            Cause::Other
        };
        Some(cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_work_is_an_outage_with_its_own_cause() {
        let error = Error::unfinished("try again".to_owned());
        assert!(error.is_outage());
        assert!(error.is_unfinished());
    }

    #[test]
    fn a_storage_error_is_the_cause_of_its_public_error() {
        let key = "manifest".to_owned();
        let error = Error::from(storage::Error::Expired { key });
        assert!(!error.is_unfinished());
        assert!(matches!(
            error.typed_cause(),
            Some(Cause::Storage(storage::Error::Expired { .. }))
        ));
    }

    #[test]
    fn the_message_does_not_decide_the_cause() {
        let error = Error::Unavailable {
            message: Unfinished.to_string(),
            source: Arc::new(std::fmt::Error),
        };
        assert!(matches!(error.typed_cause(), Some(Cause::Other)));
        assert!(Error::session_ended().typed_cause().is_none());
    }
}
