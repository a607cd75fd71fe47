//! The tail that a commit to a journal leaves for the next version of its stream.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::engine::versions::ManifestVersion;
use crate::storage::format::tail::Tail;

/// Commits in a tail from which on a copy costs more than keeping its memory.
const COMMITS_MIN: usize = 8;

/// Tail of the version before the newest one. Without it, each append would copy the whole tail.
///
/// The newest version shares its records, and `newest` counts the rest as overhead.
#[derive(Debug, Default)]
pub(super) struct SpareTail(Mutex<Tail>);

impl SpareTail {
    /// Copies a tail of the same stream, and uses up the spare one for that.
    pub(super) fn copy_of(&self, tail: &Tail) -> Tail {
        tail.clone_into_earlier(std::mem::take(&mut *self.0.lock()))
    }

    /// Keeps the tail of a version that a commit to a journal has replaced, unless somebody still reads it.
    pub(super) fn keep(&self, replaced: Arc<ManifestVersion>) {
        if replaced.doc.tail.0.len() >= COMMITS_MIN
            && let Some(replaced) = Arc::into_inner(replaced)
        {
            *self.0.lock() = replaced.doc.tail;
        }
    }

    /// Frees it, because the newest version will not share its records any more.
    pub(super) fn clear(&self) {
        *self.0.lock() = Tail::default();
    }
}
