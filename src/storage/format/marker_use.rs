//! When a stream has last needed its feed marker (*pure*).

use crate::storage::feed_role::Membership;
use crate::storage::format::{feed_position::last_change_ms, manifest::Manifest};

impl Manifest {
    /// Time of the last change that needed the marker of a member; `None` if it has no marker. Appends to a journal need none.
    pub(crate) fn marker_used_ms(&self, member: &Membership) -> Option<u64> {
        let marker = member.marker?;
        Some(if self.journal.is_some() {
            marker.at_ms
        } else {
            last_change_ms(self, member)
        })
    }
}
