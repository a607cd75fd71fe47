//! What the steps of a visit share after its compaction.

use std::sync::Arc;

use crate::engine::ManifestVersion;
use crate::storage::format::manifest::Manifest;
use crate::sweeper::due_stream::DueStream;
use crate::sweeper::plan::Progress;

/// The work of one visit on a live stream. Each step adds to its progress, which the last commit records.
pub(super) struct VisitWork<'a> {
    pub(super) due: &'a DueStream,
    /// The version with which the visit began.
    pub(super) base: &'a Manifest,
    /// The version after the compaction. A search for orphans loads it again after its listing.
    pub(super) newest: Arc<ManifestVersion>,
    /// The time at which the compaction began. The later steps measure the age of objects at this time, too.
    pub(super) started_ms: u64,
    pub(super) progress: Progress,
}
