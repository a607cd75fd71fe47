//! The error that Rust programs see.
//!
//! It has the causes that a program can act on, whether it opens the store or connects to a server. Each backend converts
//! its own errors, which tell more causes apart.

use std::sync::Arc;

use crate::types::encryption::Cipher;
use crate::types::record::StreamPosition;

/// The cause of an [`Error`] in a lower layer, for the log.
pub type Source = Arc<dyn std::error::Error + Send + Sync>;

/// The result of an operation on a basin, a feed or an untyped stream; typed calls fail with an
/// [`EventError`](crate::typed::EventError).
pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation on a basin, a feed or an untyped stream failed; typed calls return an
/// [`EventError`](crate::typed::EventError).
///
/// Every variant except [`Error::Indefinite`] promises that nothing was written.
///
/// Only the change of a feed and the build of an event index, which take many commits, can have begun. A retry continues them.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The basin does not exist.
    #[error("basin `{0}` does not exist")]
    BasinNotFound(String),
    /// The stream does not exist.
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
        /// Name of the resource.
        name: String,
    },
    /// Other changes came first until the deadline. Try again.
    #[error("`{0}` is being changed by other requests; try again")]
    TransactionConflict(String),
    /// The request is invalid.
    #[error("{0}")]
    Invalid(String),
    /// The request is valid, but forbidden.
    #[error("{message}")]
    #[non_exhaustive]
    Denied {
        /// What has forbidden the request.
        reason: DenialReason,
        /// Description for people.
        message: String,
    },
    /// The stream is encrypted, and the call has no valid key.
    #[error("the stream is encrypted with `{cipher}`, but {why}")]
    InvalidKey {
        /// Cipher of the stream.
        cipher: Cipher,
        /// What is wrong with the key.
        why: String,
    },
    /// A record cannot be decrypted.
    #[error(
        "the record with `seq_num` {seq_num} cannot be decrypted: it was appended with another key, \
         or changed in the object store"
    )]
    DecryptionFailed {
        /// Sequence number of the record.
        seq_num: u64,
    },
    /// The batch names another fencing token.
    #[error("the stream's fencing token is `{current}`")]
    FencingTokenMismatch {
        /// Current fencing token.
        current: String,
    },
    /// The batch expects another sequence number.
    #[error("the next sequence number is {next}")]
    SeqNumMismatch {
        /// Next sequence number of the stream.
        next: u64,
    },
    /// The read starts at or after the tail and may not wait there.
    #[error("the read starts at or after the tail, {}", tail.seq_num)]
    BeyondTail {
        /// Position of the tail.
        tail: StreamPosition,
    },
    /// Too much is queued for this stream, or other writers came first until the deadline. Slow down and try again.
    #[error("{0}")]
    RateLimited(String),
    /// The object store does not answer, or refuses requests. Nothing was committed. Try again later.
    #[error("{message}")]
    Unavailable {
        /// Description for clients, without keys, paths and addresses of the store.
        message: String,
        /// Error of the layer below, for the log.
        #[source]
        source: Source,
    },
    /// The stored data cannot be used. Nothing was committed.
    #[error("{message}")]
    Storage {
        /// Description for clients, without keys, paths and addresses of the store.
        message: String,
        /// Error of the layer below, for the log.
        #[source]
        source: Source,
    },
    /// Nobody can know whether the write happened. Read back before trying again.
    #[error("{message}")]
    Indefinite {
        /// Description for clients, without keys, paths and addresses of the store.
        message: String,
        /// Error of the layer below, for the log.
        #[source]
        source: Source,
    },
}

/// What has forbidden a request: see [`Error::Denied`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DenialReason {
    /// The request would remove records from a basin or bucket that has deletion protection.
    Protected,
    /// The request would change or fork a feed.
    ReadOnlyFeed,
    /// The server runs with `--read-only`.
    ReadOnlyServer,
    /// The access token or link lacks a permission.
    Permission,
}

impl Error {
    #[doc(hidden)]
    #[must_use]
    pub fn denied(reason: DenialReason, message: String) -> Self {
        Self::Denied { reason, message }
    }

    /// Whether the protection of a basin or bucket has refused the operation.
    #[must_use]
    pub fn is_protected(&self) -> bool {
        matches!(self, Self::Denied { reason, .. } if *reason == DenialReason::Protected)
    }

    /// Whether the operation was refused because it would change or fork a feed.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        matches!(self, Self::Denied { reason, .. } if *reason == DenialReason::ReadOnlyFeed)
    }

    /// Whether something may have been written, or may still be.
    #[must_use]
    pub fn is_indefinite(&self) -> bool {
        matches!(self, Self::Indefinite { .. })
    }

    /// Whether a retry can succeed as soon as the object store responds again.
    #[must_use]
    pub fn is_outage(&self) -> bool {
        matches!(self, Self::Unavailable { .. })
    }
}
