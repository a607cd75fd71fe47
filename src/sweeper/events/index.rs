//! Builds the missing segments of an event index, and removes unused ones.
//!
//! Writers build segments only as a best effort, so each visit spends a limited time on those that are missing. A
//! segment that a larger one has replaced stays for the grace period, because running searches may still want it. No
//! result depends on this work: without a segment, a search reads the records (I-35).

use std::time::Duration;

use crate::engine::{self, Stream, StreamIndex};
use crate::storage::format::expiry::MERGED_SEGMENTS_MS;
use crate::storage::format::manifest::Manifest;
use crate::sweeper::garbage::{GRACE_MS, UnusedObject};
use crate::types::error::describe;
use crate::types::id::ObjectId;
use crate::types::time::Deadline;

/// Time for which one visit builds segments. The next sweep continues.
const BUILD_TIME_MAX: Duration = Duration::from_secs(20);

/// What a visit has found out about an index.
#[derive(Debug, Default)]
pub(crate) struct IndexWork {
    /// Id of the index, if it has every segment that can be built.
    pub(crate) completed: Option<ObjectId>,
    /// Whether the visit ran out of time before all segments were built.
    pub(crate) is_unfinished: bool,
    /// Segments that can be removed.
    pub(crate) unused: Vec<UnusedObject>,
    /// Whether some segments were replaced too recently to be removed, so that another visit is needed soon.
    pub(crate) has_merged: bool,
}

/// Whether a stream has reached the size of its first segment. Otherwise its index has nothing to build or remove.
pub(crate) fn may_have_segments(manifest: &Manifest) -> bool {
    // Large records get fine segments, which outlast the chunks of those records.
    let may_have_dropped_chunks = manifest.first_held() > 0 && manifest.classes_used != 0;
    manifest.header.event_index().is_some_and(|index| {
        index.covered_end(manifest.log.next_seq_num) > 0
            || manifest.metered_bytes() > index.sizes().scanned_bytes_max
            || may_have_dropped_chunks
    })
}

impl IndexWork {
    /// Builds missing segments for at most [`BUILD_TIME_MAX`], and finds the unused ones.
    pub(crate) async fn run(stream: &Stream, base: &Manifest, now_ms: u64) -> engine::Result<Self> {
        if !may_have_segments(base) {
            return Ok(Self {
                completed: base.header.event_index().map(|index| index.id),
                ..Self::default()
            });
        }
        let completed = match StreamIndex(stream)
            .complete(Deadline::after(BUILD_TIME_MAX))
            .await
        {
            Ok(None) | Err(engine::Error::NoStream) => return Ok(Self::default()),
            Ok(Some(completed)) => completed,
            Err(error) => return Err(error),
        };
        let is_unfinished = match completed.outcome {
            Ok(is_complete) => !is_complete,
            // No retry is needed. A repair of unreadable records renews the index. If another sweeper has replaced the
            // chunk, the segment is built when a search finds it missing.
            Err(error @ (engine::Error::Unreadable { .. } | engine::Error::Missing(_))) => {
                tracing::warn!(error = describe(&error), stream = %stream.identity.name, "records cannot be indexed");
                false
            }
            Err(error) => return Err(error),
        };
        let (old, new): (Vec<_>, Vec<_>) = completed
            .unused
            .into_iter()
            .partition(|(_, since_ms)| since_ms.saturating_add(GRACE_MS) < now_ms);
        let index = completed.version.doc.header.event_index();
        Ok(Self {
            completed: if is_unfinished {
                None
            } else {
                index.map(|index| index.id)
            },
            is_unfinished,
            unused: old.into_iter().map(|(listed, _)| listed.into()).collect(),
            has_merged: !new.is_empty(),
        })
    }

    /// When a visit can remove the segments that were replaced too recently for this one, if there are any.
    pub(crate) fn next_visit_ms(&self, now_ms: u64) -> Option<u64> {
        self.has_merged.then(|| now_ms + MERGED_SEGMENTS_MS)
    }

    /// Notes in the next version that its index is complete, if it is.
    pub(crate) fn update(&self, next: &mut Manifest) {
        if let Some(mut index) = next
            .header
            .event_index()
            .filter(|index| Some(index.id) == self.completed)
        {
            index.is_incomplete = false;
            next.header.set_event_index(Some(index));
        }
    }
}
