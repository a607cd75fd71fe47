//! Stored objects: their keys, their formats, and the protocol for changing them.
//!
//! The layer below, `store`, only has bytes under keys. This layer gives them meaning. Its [`Error`] tells a caller
//! whether a failed change may still have happened, which is so only for [`Error::Indefinite`].
//!
//! | module | content |
//! |---|---|
//! | [`key`] | keys of all objects |
//! | [`mod@format`] | encoding and decoding of manifests, chunks, index pages and other objects |
//! | [`cas`] | documents that are changed by compare-and-swap |
//! | [`header`] | what the header of such a document says about protection, feeds, event indexes and erasures |
//! | [`frame`] | header and checksum of stored documents |
//! | [`placement`] | manifests in the express store |
//! | [`startup`] | opening a store |
//! | [`identified`] | tells a store that is not there from one that has lost objects |
//! | `basin_catalog` | adds missing entries to the list of basins |
//! | `erasures` | loads and saves the records of erasures |
//! | `feed_marking` | writes a stream's feed marker before the commit that names it |
//! | `index_page` | loads index pages, and walks over them |
//! | `ranges` | the ranges of stored numbers, which decoders check |
//! | `shared_error` | copies an error for each waiter of shared work |
//! | `subscriptions` | lists and loads subscriptions, and tells them of an erasure |
//! | `header_fields/` | the types of the fields that events, erasures and feeds add to that header |
//! | `damage/` | recognises, reads and replaces lost or damaged objects |

pub(crate) mod basin_catalog;
pub mod cas;
pub(crate) mod damage;
pub(crate) mod erasures;
pub(crate) mod feed_marking;
pub mod format;
pub mod frame;
pub mod header;
pub(crate) mod header_fields;
pub mod identified;
pub(crate) mod index_page;
pub mod key;
pub mod placement;
pub(crate) mod ranges;
mod shared_error;
pub mod startup;
pub(crate) mod subscriptions;

use crate::store;

/// Error while reading or changing a stored document.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A read failed, or the store refused a request. Nothing was written.
    #[error(transparent)]
    Store(store::Error),
    /// An object cannot be decoded.
    #[error("`{key}` cannot be read")]
    Damaged {
        /// Key of the object.
        key: String,
        /// Reason.
        #[source]
        source: frame::Damaged,
    },
    /// The document was written by a newer version of Leat. This version can only read it.
    #[error("`{key}` needs a writer of format {min_writer} or newer: update Leat")]
    NewerFormat {
        /// Key of the document.
        key: String,
        /// Lowest writer version that may write the document.
        min_writer: u8,
    },
    /// The change would break an invariant. Nothing was written.
    #[error("refusing to write `{key}`: {why}")]
    Invariant {
        /// Key of the document.
        key: String,
        /// The rule that the change would break.
        why: String,
    },
    /// The deadline passed before the change was sent. Nothing was written.
    #[error("the deadline passed before the change of `{key}` could be sent")]
    Expired {
        /// Key of the document.
        key: String,
    },
    /// It is unknown whether the change happened.
    #[error("it is unknown whether the change of `{key}` happened: {why}")]
    Indefinite {
        /// Key of the document.
        key: String,
        /// Reason.
        why: &'static str,
        /// Last error of the store.
        #[source]
        source: Option<Box<store::Error>>,
    },
}

impl Error {
    /// Creates an error for an object that cannot be decoded.
    pub(crate) fn damaged(key: impl Into<String>, source: frame::Damaged) -> Self {
        Self::Damaged {
            key: key.into(),
            source,
        }
    }

    /// Whether an object cannot be decoded. A later attempt would fail, too.
    #[must_use]
    pub(crate) fn is_damaged(&self) -> bool {
        matches!(self, Self::Damaged { .. })
    }

    /// Whether this process has given a request up, because the store throttles.
    pub(crate) fn is_unsent(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_unsent())
    }

    /// Whether the change may have happened.
    #[must_use]
    pub(crate) fn is_indefinite(&self) -> bool {
        match self {
            Self::Indefinite { .. } => true,
            Self::Store(_)
            | Self::Damaged { .. }
            | Self::NewerFormat { .. }
            | Self::Invariant { .. }
            | Self::Expired { .. } => false,
        }
    }
}
