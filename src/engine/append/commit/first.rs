//! Commits the first batch of a stream together with its creation.
//!
//! An append that creates its stream saves a commit if the first manifest already contains the batch. That works only for a
//! batch that fits into the inline tail, because a first manifest must name no object (I-5). If the creation loses its race,
//! the batch is not stored, and its acknowledgement must be discarded.

use std::sync::Arc;

use crate::engine::append::batches::group::BatchGroup;
use crate::engine::append::batches::queue::QueuedBatch;
use crate::engine::append::commit::admit::{Facts, admit, outcomes};
use crate::engine::append::commit::count_commit;
use crate::engine::freshness::Ticket;
use crate::engine::shared::Shared;
use crate::engine::versions::due_markers::KeptMarkers;
use crate::engine::versions::{Attempt, Change, ManifestVersion, Purpose, Versions};
use crate::storage::{self, format::draft::Draft, format::manifest::Manifest};
use crate::types::record::{AppendAck, AppendInput};
use crate::types::time::Deadline;

/// What has become of the batch of an append that creates its stream.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FirstBatch {
    /// The first manifest has the batch. The acknowledgement is valid once that manifest is committed.
    Added(AppendAck),
    /// The stream accepts the batch, but it needs a chunk, and so a second commit (I-5).
    Follows,
    /// There is no batch, or the stream rejects it.
    Absent,
}

/// Adds a batch to the first manifest of a stream, unless it is rejected or needs a chunk.
pub(crate) fn add_first_batch(
    shared: &Shared,
    first: &mut Manifest,
    input: Arc<AppendInput>,
) -> FirstBatch {
    let group = BatchGroup::new(
        vec![QueuedBatch::without_caller(input, None)],
        first.created_at_ms,
        Ticket::take(),
    );
    let admission = admit(shared, first, Facts::of_new_stream(first), &group);
    let Some(commit) = group.inline(&admission, shared.options.manifest_limits.inline_bytes_max)
    else {
        return FirstBatch::Follows;
    };
    if commit.count == 0 {
        return FirstBatch::Absent;
    }
    first.tail.0.push(commit);
    first.log = admission.log.clone();
    match outcomes(&admission, Some(first)).pop() {
        Some(Ok(ack)) => FirstBatch::Added(ack),
        _ => FirstBatch::Absent,
    }
}

/// Commits the first manifest of a stream. With a batch from [`add_first_batch`], that is also an append.
pub(crate) async fn commit_first(
    versions: &Versions,
    tombstone: Option<&ManifestVersion>,
    first: &Manifest,
    deadline: Deadline,
) -> Result<Attempt, storage::Error> {
    let has_batch = first.log.durable.is_none() && !first.tail.0.is_empty();
    let purpose = if has_batch {
        Purpose::Append
    } else {
        Purpose::Other
    };
    let change = Change {
        purpose,
        base: tombstone,
        next: &mut Draft::from(first.clone()),
        deadline,
    };
    let lock = versions.lock(deadline).await?;
    // A creation has no planned visit that it could advance, so it keeps no marker.
    let outcome = lock.commit(change, &mut KeptMarkers::default()).await?;
    let attempt = outcome.attempt();
    if has_batch && attempt == Attempt::Committed {
        count_commit(&versions.shared, first, 1, first.tail.count());
    }
    Ok(attempt)
}
