//! What has failed below the service.
//!
//! Clients get only an error's message. Feeds and erasures also inspect the [`Cause`], to tell the operator whether to
//! wait, to repair or to recover.

use std::sync::Arc;

pub use leat_events::Source;

use crate::storage;
use crate::storage::damage::lost_stream::LostStream;

/// The lower-level error behind an outage, or behind stored data that cannot be used.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Cause {
    /// The manifest of a stream has disappeared from the store.
    #[error(transparent)]
    LostStream(Arc<LostStream>),
    /// A store request has failed, or an object cannot be decoded.
    #[error(transparent)]
    Storage(Arc<storage::Error>),
    /// An error that is only logged.
    #[error(transparent)]
    Other(Source),
}

impl Cause {
    pub(crate) fn into_source(self) -> Source {
        match self {
            Self::LostStream(lost) => lost,
            Self::Storage(error) => error,
            Self::Other(source) => source,
        }
    }
}
