//! A version of a stream, a change to it, and what became of that.

use std::sync::Arc;

use crate::storage::cas::document::Versioned;
use crate::storage::format::draft::Draft;
use crate::storage::format::manifest::Manifest;
use crate::types::time::Deadline;

/// One version of a manifest, live or a tombstone.
pub type ManifestVersion = Versioned<Manifest>;

/// Outcome of one attempt to commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    /// The new version is committed.
    Committed,
    /// Another writer came first, and nothing was written. The known version is at least as new as its version.
    Conflict,
}

/// Outcome of an update.
#[derive(Debug)]
pub enum Updated {
    /// There was nothing to change.
    Unchanged(Arc<ManifestVersion>),
    /// The change is committed. The manifest as it was written.
    Changed(Box<Manifest>),
}

/// What a commit does to a stream. This decides where it may be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Adds records, and may create the stream with them.
    Append,
    /// Leaves the records and the state as they are, as the sweeper does. Another process may append meanwhile.
    Maintenance,
    /// Saves the position in a feed. The stream stays in its journal and in its store.
    Position,
    /// Anything else: creation, configuration, deletion.
    Other,
}

/// Version that an update tries first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    Known,
    Current,
}

/// A version to commit.
#[derive(Debug)]
pub(crate) struct Change<'a> {
    pub(crate) purpose: Purpose,
    /// Version that it was made from; `None` if the stream was never created.
    pub(crate) base: Option<&'a ManifestVersion>,
    /// The commit completes it with its place, journal and due marker. A commit to a journal takes its inline tail.
    pub(crate) next: &'a mut Draft,
    pub(crate) deadline: Deadline,
}
