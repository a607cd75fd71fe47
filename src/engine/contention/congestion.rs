//! Congestion marks, which tell the writers of a stream to stop committing directly (*pure*).
//!
//! Closed epochs show that the inbox is in use. Until the first epoch is closed, new writers commit directly, and under a
//! sudden load their commits keep overtaking the commit that would close it. So if several commits have overtaken one of a
//! writer's attempts, that writer marks the id of its next commit. Writers that find a recent mark use the inbox.
//!
//! Earlier releases take a marked id for an unsigned one (`signature.rs`). One random id in 16 million looks marked, so only
//! latency and cost may depend on the mark.

use std::time::Duration;

use crate::storage::format::manifest::Manifest;
use crate::types::id::{CommitId, random};

/// The last bytes of a marked id. They take the place of a signature, so 72 bits stay random.
const MARK: [u8; 3] = [0xb2; 3];
/// Commits of others during one attempt that show congestion. If two single appends collide, the loser sees only one.
const OVERTAKING_COMMITS: u64 = 2;
/// The newest commits whose marks count. With only one, a single commit without a mark would hide the congestion again.
const MARKED_COMMITS: usize = 2;
/// Time after the arrival of a commit's records for which its mark counts, in durations of a PUT. A lost race, the commit
/// and another writer's load take about five.
const MARK_PUTS: u32 = 8;

/// Whether several commits have overtaken an attempt that began at the version `base`, and ended at the version `found`.
pub(super) fn shows_congestion(base: &Manifest, found: &Manifest) -> bool {
    found.header.version.saturating_sub(base.header.version) >= OVERTAKING_COMMITS
}

/// A fresh commit id with the mark.
pub(super) fn marked_commit_id() -> CommitId {
    let mut id = random();
    if let Some(end) = id.last_chunk_mut() {
        *end = MARK;
    }
    CommitId::from_bytes(id)
}

/// Whether a version has a recent mark. `put` is the duration of a PUT.
///
/// Only the inline tail has the time of each commit. So the mark of a commit that is too large for it does not count.
pub(crate) fn is_congested(known: &Manifest, now_ms: u64, put: Duration) -> bool {
    let ids = known.header.recent_commits().iter().rev();
    let commits = known.tail.0.iter().rev();
    ids.zip(commits).take(MARKED_COMMITS).any(|(id, commit)| {
        let age = Duration::from_millis(now_ms.abs_diff(commit.arrival_ms));
        id.as_bytes().ends_with(&MARK) && age < put * MARK_PUTS
    })
}
