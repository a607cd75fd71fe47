//! What a commit to a journal leaves for the next version of its stream.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::engine::versions::ManifestVersion;
use crate::storage::cas::header::State;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::tail::Tail;
use crate::types::id::CommitId;

/// Commits in a tail from which on a copy costs more than keeping its memory.
const TAIL_COMMITS_MIN: usize = 8;

/// Parts of which the next version is made. Without them, each append would copy the whole tail, and make a system call
/// for a random id.
#[derive(Debug, Default)]
pub(super) struct Spare(Mutex<Parts>);

#[derive(Debug, Default)]
struct Parts {
    /// Tail of the version before the newest one. Its records are shared, and `newest` counts the rest as overhead.
    tail: Tail,
    /// An id that the store has never seen. Set if the last append went into a journal.
    commit_id: Option<CommitId>,
}

impl Spare {
    /// Like [`Manifest::next`].
    pub(super) fn next(&self, base: &Manifest) -> Manifest {
        let Parts { tail, commit_id } = std::mem::take(&mut *self.0.lock());
        let commit_id = commit_id.unwrap_or_else(CommitId::fresh);
        let header = base.header.next_with(commit_id, base.header.incarnation, State::Live);
        base.with(header, base.tail.clone_into_earlier(tail))
    }

    /// Keeps the id of a version that went into a journal. The header of that version is never stored.
    pub(super) fn keep_id(&self, journaled: &Manifest) {
        self.0.lock().commit_id = Some(journaled.header.commit_id());
    }

    /// Keeps the tail of a version that a commit to a journal has replaced, unless somebody still reads it.
    pub(super) fn keep_tail(&self, replaced: Arc<ManifestVersion>) {
        let mut parts = self.0.lock();
        if parts.commit_id.is_some()
            && replaced.doc.tail.0.len() >= TAIL_COMMITS_MIN
            && let Some(replaced) = Arc::into_inner(replaced)
        {
            parts.tail = replaced.doc.tail;
        }
    }

    /// Frees the tail, because the newest version will not share its records any more.
    pub(super) fn drop_tail(&self) {
        self.0.lock().tail = Tail::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::format::identity::Identity;
    use crate::storage::key::{CatalogEntry, StreamKind};
    use crate::types::id::Incarnation;
    use crate::types::name::StreamName;

    #[test]
    fn a_kept_id_serves_one_version_only() {
        let (name, incarnation) = (StreamName::try_from("s").unwrap(), Incarnation::fresh());
        let identity = Identity { kind: StreamKind::S2, container: Incarnation::fresh(), name: name.clone() };
        let entry = CatalogEntry { name, created_at_ms: 0, incarnation, cipher: None };
        let (base, spare) = (Manifest::new(&identity, None, &entry, String::new()), Spare::default());
        let journaled = spare.next(&base);
        spare.keep_id(&journaled);
        assert_eq!(spare.next(&base), journaled);
        assert_ne!(spare.next(&base).header.commit_id(), journaled.header.commit_id());
    }
}
