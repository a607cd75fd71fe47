//! Decides which chunks the sweeper merges and copies (*pure*).
//!
//! A merge costs requests, so it waits until it replaces enough chunks. Its result is an [`Edit`], which says "these
//! refs become those". An edit can be applied to a newer version, so a busy stream is compacted, too. It fails if
//! another process has replaced those refs or moved them into an index page.

use std::ops::Range;

use crate::storage::format::expiry::MERGED_CHUNKS_MIN;
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::maintenance::{Maintenance, PendingCopy};
use crate::storage::format::manifest::Manifest;
use crate::storage::key::DataClass;
use crate::types::limits::CHUNK_BYTES_MAX;

/// Chunks below this size are merged.
const SMALL_CHUNK_BYTES: u64 = CHUNK_BYTES_MAX as u64 / 4;
/// Copies that wait longer than this are reported.
const COPY_IS_LATE_MS: u64 = 24 * 60 * 60 * 1_000;

/// Selects neighbouring small chunks to merge, if there are enough of them or if they fill half a chunk.
///
/// Returns the ranges of `refs` that become one chunk each, and the number of references at the start that never need to
/// be considered again.
pub(crate) fn chunks_to_merge(refs: &[Ref]) -> (Vec<Range<usize>>, usize) {
    let mut ranges = Vec::new();
    let mut done = 0;
    let mut from = 0;
    let mut bytes = 0;
    for (at, chunk_ref) in refs.iter().enumerate() {
        let size = match chunk_ref.target {
            Target::Chunk { bytes, .. } => bytes,
            Target::Page { .. } => u64::MAX,
        };
        let is_small = size < SMALL_CHUNK_BYTES;
        if !is_small || bytes + size > CHUNK_BYTES_MAX as u64 {
            // The range before this chunk is complete.
            if at - from > 1 && is_worth_it(at - from, bytes) {
                ranges.push(from..at);
            }
            from = at;
            bytes = 0;
            done = at;
        }
        if is_small {
            bytes += size;
        } else {
            from = at + 1;
            done = at + 1;
        }
    }
    // The range at the end may still grow.
    if refs.len() - from > 1 && is_worth_it(refs.len() - from, bytes) {
        ranges.push(from..refs.len());
        if bytes >= CHUNK_BYTES_MAX as u64 / 2 {
            done = refs.len();
        }
    }
    (ranges, done)
}

fn is_worth_it(chunks: usize, bytes: u64) -> bool {
    chunks >= MERGED_CHUNKS_MIN || bytes >= CHUNK_BYTES_MAX as u64 / 2
}

/// Whether a chunk is in a data class whose lifetime is too short.
pub(crate) fn needs_copy(chunk_ref: &Ref, wanted: DataClass) -> bool {
    matches!(chunk_ref.target, Target::Chunk { class, .. } if class < wanted)
}

/// Replacement of consecutive references in one level of a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Edit {
    /// Level of the references.
    pub(crate) level: usize,
    /// The refs that the edit replaces.
    pub(crate) old: Vec<Ref>,
    pub(crate) new: Option<Ref>,
}

impl Edit {
    /// Applies the edit. Returns `false` and changes nothing if the manifest does not contain the old references. Appends
    /// since the edit was made do not matter, because they add references at the end.
    pub(crate) fn apply(&self, manifest: &mut Manifest) -> bool {
        let Some(refs) = manifest.levels.get_mut(self.level) else {
            return false;
        };
        let Some(first) = self.old.first() else {
            return false;
        };
        let at = refs.partition_point(|chunk_ref| chunk_ref.base_seq < first.base_seq);
        let end = at + self.old.len();
        if refs.get(at..end) != Some(&self.old[..]) {
            return false;
        }
        refs.splice(at..end, self.new);
        if let Some(Target::Chunk { class, .. }) = self.new.map(|new| new.target) {
            manifest.classes_used |= class.bit();
        }
        true
    }
}

/// Work done by a visit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Small chunks with records below this sequence number are merged.
    pub(crate) compacted_to: Option<u64>,
    /// Chunks with records below this sequence number are in the right data class.
    pub(crate) copied_to: Option<u64>,
    /// Time of the search for orphans, if the visit has completed one.
    pub(crate) collected_ms: Option<u64>,
    /// The visit has seen the trims up to this sequence number.
    pub(crate) trimmed_to: Option<u64>,
    /// Whether the visit reached a limit and left work to do.
    pub(crate) is_unfinished: bool,
}

impl Progress {
    /// Nothing counts as done, and the next visit is due at once.
    pub(crate) const UNFINISHED: Self = Self {
        compacted_to: None,
        copied_to: None,
        collected_ms: None,
        trimmed_to: None,
        is_unfinished: true,
    };

    /// Returns the maintenance state of the manifest after this work.
    pub(crate) fn update(&self, maintenance: Maintenance) -> Maintenance {
        let copy = maintenance.copy.and_then(|copy| {
            let from = copy.from.max(self.copied_to.unwrap_or(0));
            (from < copy.to).then_some(PendingCopy { from, ..copy })
        });
        Maintenance {
            compacted_to: maintenance.compacted_to.max(self.compacted_to.unwrap_or(0)),
            collected_ms: maintenance.collected_ms.max(self.collected_ms.unwrap_or(0)),
            trimmed_to: self.trimmed_to.unwrap_or(maintenance.trimmed_to),
            copy,
            ..maintenance
        }
    }
}

/// Whether a live stream has chunks that may need a longer data class.
pub(crate) fn has_pending_copies(manifest: &Manifest) -> bool {
    manifest.header.is_live()
        && manifest.maintenance.copy.is_some()
        && manifest.refs().next().is_some()
}

/// Whether chunks have waited too long to be copied to another data class.
pub(crate) fn has_late_copies(manifest: &Manifest, now_ms: u64) -> bool {
    let copy = manifest.maintenance.copy;
    copy.is_some_and(|copy| now_ms.saturating_sub(copy.since_ms) >= COPY_IS_LATE_MS)
}
