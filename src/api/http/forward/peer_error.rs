//! The reasons for which a server does not use another server.

use crate::service::ServiceError;

/// Why another server cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    #[error("it cannot be reached")]
    Unreachable(#[source] reqwest::Error),
    #[error(
        "it is no server of this store with release 0.1.12 or later, the same root token and this URL in --advertise"
    )]
    NotAServer,
    #[error("it uses another store: one of the two stores is a copy of the other")]
    OtherStore,
    #[error("this server cannot write to the store")]
    OwnStore(#[source] ServiceError),
    #[error("it cannot use the store")]
    NotReady(#[source] reqwest::Error),
}
