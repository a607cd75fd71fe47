//! The input and the outcomes of a commit to a stream.
//!
//! A [`Change`] pairs the next version with the base from which it was derived. After a [`Conflict`],
//! the caller must derive the change again from the newer version. The [`Purpose`] decides whether the stream must
//! first be released from another server's journal, so a change to the records must never pass as maintenance.

use std::sync::Arc;

use crate::engine::places::Places;
use crate::storage::cas::conflict::Conflict;
use crate::storage::cas::document::Versioned;
use crate::storage::cas::header::State;
use crate::storage::format::draft::Draft;
use crate::storage::format::manifest::Manifest;
use crate::types::time::Deadline;

/// One version of a manifest, live or a tombstone.
pub type ManifestVersion = Versioned<Manifest>;

/// Outcome of one attempt to commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    /// The new version is committed.
    Committed,
    /// Another writer came first, and nothing was written. The known version now includes that writer's commit.
    Conflict,
}

/// Like [`Attempt`], for callers that remove or reuse their uploads after a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CommitOutcome {
    Committed,
    Conflict(Conflict),
}

impl CommitOutcome {
    pub(crate) fn attempt(self) -> Attempt {
        match self {
            Self::Committed => Attempt::Committed,
            Self::Conflict(_) => Attempt::Conflict,
        }
    }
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
    /// Version from which `next` was derived; `None` if the stream was never created.
    pub(crate) base: Option<&'a ManifestVersion>,
    /// The new version. The commit fills in its place, journal and due marker. A commit to a journal moves its inline
    /// tail out.
    pub(crate) next: &'a mut Draft,
    pub(crate) deadline: Deadline,
}

impl<'a> Change<'a> {
    /// The base, unless the stream is deleted or was never created.
    pub(super) fn live_base(&self) -> Option<&'a Manifest> {
        self.base
            .map(|base| &base.doc)
            .filter(|base| base.header.is_live())
    }

    /// The base, if the next version may keep its due marker. That includes a stream in the state `Deleting`. Otherwise each
    /// failed tombstone would leave a marker that is due at once, and make the sweeper try again.
    pub(super) fn base_unless_tombstone(&self) -> Option<&'a Manifest> {
        self.base
            .map(|base| &base.doc)
            .filter(|base| base.header.state != State::Tombstone)
    }

    /// Puts the next version in the express store, if it creates an express stream or appends to one.
    pub(super) fn choose_place(&mut self, places: &Places) {
        let appends_or_creates = self.purpose == Purpose::Append || self.live_base().is_none();
        if appends_or_creates && places.is_express(self.next) {
            self.next.set_express();
        }
    }
}
