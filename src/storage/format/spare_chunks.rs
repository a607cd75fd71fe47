//! Whether records that leave a stream may stay behind in a spare chunk (*pure*).
//!
//! A writer uploads an inline tail that is half full, so that its next commit can swap the chunk in. If that process
//! gets no further append, the upload stays as a *spare chunk*: an orphan with copies of committed records. Only a
//! listing finds it. So the removal of such records makes a search for orphans due, unless a search has followed their
//! arrival. A stream whose records were never worth a chunk needs none. See `docs/design/sweeper.md`.

use crate::storage::format::expiry::{Removable, SLACK_MS};
use crate::storage::format::{manifest::Manifest, manifest_limits::ManifestLimits};

/// Makes a search for orphans due in `next`, if a spare chunk may have records that only `base` holds.
pub(crate) fn note_removal(base: &Manifest, next: &mut Manifest, limits: &ManifestLimits) {
    if next.first_held() == base.first_held() {
        return;
    }
    // Once a tail has shrunk, nothing shows that it was uploaded. So its remaining records count, too.
    let shrinks_large_tail =
        next.tail_base() > base.tail_base() && limits.is_worth_a_chunk(base.tail.bytes());
    // The writer of an express stream also leaves the snapshots that it replaces.
    let may_have_old_snapshot = base.has_used_express() && base.side_objects().next().is_some();
    let uploaded_until_ms = if may_have_old_snapshot {
        let uploads_ms = base.side_objects().map(|object| object.last_arrival_ms);
        uploads_ms.fold(base.log.last_arrival_ms, u64::max)
    } else if shrinks_large_tail {
        base.log.last_arrival_ms
    } else if base.refs().next().is_some() {
        next.first_arrival_ms().unwrap_or(base.log.last_arrival_ms)
    } else {
        return;
    };
    if uploaded_until_ms.saturating_add(SLACK_MS) > next.maintenance.collected_ms {
        next.maintenance.request_search();
    }
}

/// Whether a search for orphans is due, once the inline records that are removable at this time are gone.
pub(crate) fn needs_search(version: &Manifest, at_ms: u64, limits: &ManifestLimits) -> bool {
    let mut rest = version.clone();
    Removable::new(version, at_ms).remove_inline(&mut rest);
    note_removal(version, &mut rest, limits);
    rest.maintenance.is_search_requested()
}
