//! Sizes of manifests and their index (*pure*).
//!
//! Every commit rewrites the whole manifest, so these limits bound its cost (I-6). Writers move records into chunks and
//! refs into index pages to stay within them, and a commit with too many of either is refused. Tests lower the limits,
//! so that a few records already need a deep index.

use crate::types::limits::{
    COPIED_BYTES_MIN, DURABLE_STATE_BYTES_MAX, INBOX_BYTES_MAX, INLINE_BYTES_MAX,
    INLINE_PRODUCERS_BYTES_MAX, MANIFEST_FIXED_BYTES_MAX, MANIFEST_REFS_MAX, PAGE_REFS_MAX,
};

/// Sizes of manifests and their index. Tests use smaller ones.
#[derive(Clone, Copy, Debug)]
pub struct ManifestLimits {
    /// Bytes in the inline tail.
    pub inline_bytes_max: usize,
    /// Refs per index level in a manifest.
    pub refs_max: usize,
    /// Refs per index page.
    pub page_refs_max: usize,
    /// Bytes of producers in a manifest.
    pub producer_bytes_max: usize,
    /// Smallest chunk that a fork copies within the store.
    pub copied_bytes_min: u64,
}

impl Default for ManifestLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

impl ManifestLimits {
    /// Sizes in production.
    pub const DEFAULT: Self = Self {
        inline_bytes_max: INLINE_BYTES_MAX,
        refs_max: MANIFEST_REFS_MAX,
        page_refs_max: PAGE_REFS_MAX,
        producer_bytes_max: INLINE_PRODUCERS_BYTES_MAX,
        copied_bytes_min: COPIED_BYTES_MIN,
    };

    /// Whether an inline tail of this size is uploaded as a chunk before it is full.
    pub(crate) fn is_worth_a_chunk(&self, tail_bytes: usize) -> bool {
        tail_bytes >= self.inline_bytes_max / 2
    }

    /// Largest encoded size of a manifest (I-6).
    #[must_use]
    pub(crate) fn manifest_bytes_max(&self, has_durable_state: bool, has_outcomes: bool) -> usize {
        self.inline_bytes_max
            + MANIFEST_FIXED_BYTES_MAX
            + if has_durable_state {
                DURABLE_STATE_BYTES_MAX
            } else {
                0
            }
            + if has_outcomes { INBOX_BYTES_MAX } else { 0 }
    }
}
