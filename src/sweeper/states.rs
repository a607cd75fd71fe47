//! Finds the saved states that a sweep removes.

use crate::engine::{States, Stream};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::state::StateKeys;
use crate::store::Listed;
use crate::sweeper::compaction::UnusedObject;

/// Time for which a state stays after it was saved.
const STATE_KEPT_MS: u64 = 180 * 24 * 60 * 60 * 1_000;

/// Whether trims or expiry can make states outdated, which must then go with their records.
pub(super) fn may_lose_events(version: &Manifest) -> bool {
    let forgets =
        version.log.trim_point > 0 || version.config.retention_policy.age_secs().is_some();
    forgets && version.header.event_index().is_some()
}

/// The states among the `listed` objects that are old, or belong to another edition than a version (I-44). No commit names a
/// state, so they can be removed at once.
pub(super) async fn outdated(
    stream: &Stream,
    version: &Manifest,
    listed: &[Listed],
    now_ms: u64,
) -> Vec<UnusedObject> {
    let keys = StateKeys::new(version);
    let mut states: Vec<_> = listed
        .iter()
        .filter(|listed| listed.key.starts_with(&keys.prefix))
        .collect();
    // If the edition is unknown, every state may have erased content.
    if !states.is_empty()
        && let Ok(Some(edition)) = Box::pin(States(stream).edition(version)).await
    {
        let current = keys.of_edition(edition);
        states.retain(|state| {
            let is_old = state.last_modified_ms.saturating_add(STATE_KEPT_MS) < now_ms;
            is_old || !state.key.starts_with(&current)
        });
    }
    states
        .into_iter()
        .cloned()
        .map(UnusedObject::from)
        .collect()
}
