//! Listings of basins and streams, and results of creating them.
//!
//! A listing is paginated by name, and its pages are no snapshot. Streams are listed from catalog entries, so after a
//! crash a listed name may have no stream until the sweeper removes the entry.

use crate::types::encryption::Cipher;
use crate::types::limits::LIST_PAGE_NAMES_MAX;
use crate::types::name::{BasinName, BucketName, StreamName, StreamNamePart};

/// Basin in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BasinInfo {
    /// Basin name.
    pub name: BasinName,
    /// Time of creation.
    pub(crate) created_at_ms: u64,
    /// Time at which the deletion began, if the basin is being deleted.
    pub(crate) deleted_at_ms: Option<u64>,
}

/// Bucket in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ListedBucket {
    /// Bucket name.
    pub(crate) name: BucketName,
    /// Time of creation.
    pub(crate) created_at_ms: u64,
}

/// Stream in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamInfo {
    /// Stream name.
    pub name: StreamName,
    /// Time of creation.
    pub(crate) created_at_ms: u64,
    /// Cipher of its records.
    pub(crate) cipher: Option<Cipher>,
}

/// Result of a request that creates a basin or stream, or ensures that it exists with a given configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provision {
    /// Created.
    Created,
    /// The basin or stream existed, and its configuration was changed.
    Updated,
    /// The basin or stream existed with this configuration.
    Noop,
}

impl Provision {
    /// Value of the header `s2-provision-result`.
    #[must_use]
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Updated => "updated",
            Self::Noop => "noop",
        }
    }
}

/// Page of a listing, ordered by name (byte by byte).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<T> {
    /// Entries, at most [`ListRequest::limit`].
    pub items: Vec<T>,
    /// Whether there are more entries after this page.
    pub has_more: bool,
}

impl<T> Page<T> {
    /// The first `limit` of the entries that a listing has found. Any further one shows that more follow.
    pub(crate) fn of_first(mut items: Vec<T>, limit: usize) -> Self {
        let has_more = items.len() > limit;
        items.truncate(limit);
        Self { items, has_more }
    }
}

/// Request for one page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListRequest<N> {
    /// Return only names that start with this text.
    pub prefix: N,
    /// Return only names after this one. It need not exist.
    pub start_after: N,
    /// Maximum number of entries, 1 to 1,000.
    pub limit: usize,
}

impl ListRequest<StreamNamePart> {
    /// The largest page after a name, or from the start.
    pub(crate) fn after(name: Option<&StreamName>) -> Self {
        let start_after = name.map(StreamNamePart::from).unwrap_or_default();
        Self {
            prefix: StreamNamePart::default(),
            start_after,
            limit: LIST_PAGE_NAMES_MAX,
        }
    }
}
