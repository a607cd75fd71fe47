//! Reasons why a valid request is forbidden. The APIs respond to each of them with 403.

use crate::types::name::{ContainerName, StreamName};

/// Why a valid request is forbidden.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Denial {
    /// The request would remove records from a basin or bucket that has deletion protection.
    #[error("{container} is protected: {refusal} until the protection is lifted")]
    Protected {
        container: ContainerName,
        /// What cannot be done, such as "its streams cannot be deleted".
        refusal: String,
    },
    /// The request would change or fork the feed with this name.
    #[error(
        "stream `{0}` is a feed, which can only be read; change or remove it at `/feed` of its basin or bucket"
    )]
    ReadOnly(StreamName),
    /// The caller may not see all events of a feed.
    #[error(
        "this stream is a feed: the token or link must cover all streams, \
         or the read must have the query parameter `prefix` with a value that it covers"
    )]
    FeedNotCovered,
    /// The request would change something, and the server writes nothing.
    #[error(
        "this server runs with `--read-only`, and changes nothing: send the request to a server that may write"
    )]
    ReadOnlyServer,
}
