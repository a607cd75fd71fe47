//! Congestion marks, which tell the writers of a stream to stop committing directly (*pure*).
//!
//! Closed epochs show that the inbox is in use. Until the first epoch is closed, new writers commit directly, and under a
//! sudden load their commits keep overtaking the commit that would close it. So if several commits have overtaken one of a
//! writer's attempts, that writer marks the id of its next commit. Writers that find a recent mark use the inbox.
//!
//! The mark has a coarse time, which wraps around. One random id in about two million looks freshly marked, so only latency and
//! cost may depend on the mark.

use std::time::Duration;

use crate::storage::format::manifest::Manifest;
use crate::types::id::{CommitId, random};

/// The last byte of a marked id. With the two bytes of its time, it takes the place of a signature, so 72 bits stay random.
const MARK: u8 = 0xb2;
/// The unit of a mark's time, which therefore wraps around after 17 minutes.
const TICK_MS: u64 = 16;
/// Commits of others during one attempt that show congestion. If two single appends collide, the loser sees only one.
const OVERTAKING_COMMITS: u64 = 2;
/// The newest commits whose marks count. With only one, a single commit without a mark would hide the congestion again.
const MARKED_COMMITS: usize = 2;
/// Time for which a mark counts, in durations of a PUT. Its commit and another writer's load take about two.
const MARK_PUTS: u32 = 5;

/// Whether several commits have overtaken an attempt that began at the version `base`, and ended at the version `found`.
pub(super) fn shows_congestion(base: &Manifest, found: &Manifest) -> bool {
    found.header.version.saturating_sub(base.header.version) >= OVERTAKING_COMMITS
}

/// A fresh commit id with a mark of this time.
pub(super) fn marked_commit_id(now_ms: u64) -> CommitId {
    let [high, low] = ticks(now_ms).to_be_bytes();
    let mut id = random();
    if let Some(end) = id.last_chunk_mut() {
        *end = [high, low, MARK];
    }
    CommitId::from_bytes(id)
}

/// Whether a version has a recent mark. `put` is the duration of a PUT.
pub(crate) fn is_congested(known: &Manifest, now_ms: u64, put: Duration) -> bool {
    let newest_first = known.header.recent_commits().iter().rev();
    newest_first
        .take(MARKED_COMMITS)
        .filter_map(|id| age_of_mark(id, now_ms))
        .any(|age| age < put * MARK_PUTS)
}

/// The distance between `now_ms` and the time of an id's mark, or `None` if the id has no mark. The marking clock may be ahead.
fn age_of_mark(id: &CommitId, now_ms: u64) -> Option<Duration> {
    let [high, low, MARK] = *id.as_bytes().last_chunk()? else {
        return None;
    };
    let age = ticks(now_ms).wrapping_sub(u16::from_be_bytes([high, low]));
    let age_ms = u64::from(age.cast_signed().unsigned_abs()) * TICK_MS;
    Some(Duration::from_millis(age_ms))
}

/// The lowest bits of a time in ticks.
fn ticks(at_ms: u64) -> u16 {
    let [.., high, low] = (at_ms / TICK_MS).to_be_bytes();
    u16::from_be_bytes([high, low])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_has_its_own_age_also_when_its_time_wraps_around() {
        let wraps_at_ms = TICK_MS << 16;
        for at_ms in [160_000, wraps_at_ms - TICK_MS] {
            let id = marked_commit_id(at_ms);
            let age_ms = |now_ms| age_of_mark(&id, now_ms).unwrap().as_millis();
            assert_eq!(age_ms(at_ms), 0);
            assert_eq!(age_ms(at_ms + 8_000), 8_000);
            assert_eq!(age_ms(at_ms - 160), 160);
        }
        assert_eq!(age_of_mark(&CommitId::from_bytes([7; 12]), 0), None);
    }
}
