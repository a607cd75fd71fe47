//! When a stream has last needed its feed marker (*pure*).
//!
//! A stream keeps one marker through many commits, which saves a PUT for each. Collectors drop the marker once it has
//! been unused for a while. This time only affects cost: the next change of a stream without a marker writes a new one.

use crate::storage::format::feed::position::last_change_ms;
use crate::storage::format::manifest::Manifest;
use crate::storage::header_fields::feed_role::Membership;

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
