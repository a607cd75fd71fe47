//! Whether a conflict proves that a commit has failed.
//!
//! If a proxy sends a PUT twice, the writer gets a failed precondition for a commit that has succeeded. It usually finds
//! its commit id in the document's ring. But if the ring no longer reaches back to the base, this case looks like that of a
//! writer whose cached base was merely old, which is common and must not fail. So the writer tries again, but neither
//! removes nor reuses what the first attempt has named. See `docs/design/commits.md`.

use crate::storage::Error;
use crate::storage::cas::header::{CasHeader, Document, Features, State};

/// What the current version of a document shows about a commit that has ended in a conflict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conflict {
    /// The ring has all commits since the base, and this commit is not among them.
    Confirmed,
    /// The commit may have succeeded, and left the ring since. Later versions may still name its objects and markers, or
    /// may have dropped and removed them.
    Unconfirmed,
}

impl Conflict {
    /// Judges the conflict of `next` over `base` by the version that was `found` afterwards.
    ///
    /// Fails with [`Error::Indefinite`] if `next` creates the very incarnation that was found. After any other result, a
    /// creation may therefore remove the entry that lists its incarnation.
    pub(crate) fn check<D: Document>(
        id: &D::Id,
        base: Option<&D>,
        next: &D,
        found: &D,
    ) -> Result<Self, Error> {
        let base = base.map(D::header);
        let found = found.header();
        if found.covers_since(base.map_or(0, |base| base.version)) {
            return Ok(Self::Confirmed);
        }
        let next = next.header();
        let is_creation = next.is_live() && base.is_none_or(|base| base.state == State::Tombstone);
        if is_creation && found.incarnation == next.incarnation {
            return Err(Self::indefinite(D::key(id)));
        }
        Ok(Self::Unconfirmed)
    }

    /// The error of a writer that cannot go on after an unconfirmed conflict of the document with this key.
    pub(crate) fn indefinite(key: String) -> Error {
        Error::Indefinite {
            key,
            why: "too many commits have followed",
            source: None,
        }
    }
}

/// The attempts to commit the same upload or marker, for a caller that sees their bases but not their conflicts.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    first_base_version: Option<u64>,
}

impl Attempts {
    /// Records an attempt to replace this version.
    pub(crate) fn note_base(&mut self, base: &CasHeader<impl Features>) {
        self.first_base_version.get_or_insert(base.version);
    }

    /// Whether the ring of the `current` version cannot rule out that one of the attempts has succeeded.
    pub(crate) fn may_have_committed(&self, current: &CasHeader<impl Features>) -> bool {
        self.first_base_version
            .is_some_and(|version| !current.covers_since(version))
    }
}
