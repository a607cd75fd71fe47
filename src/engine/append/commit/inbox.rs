//! What the inbox adds to a commit.
//!
//! Among many writers, a group can contain submissions: batches that this process or others have uploaded into the inbox
//! of the stream (`writer/submit.rs`). Any process may commit a submission, but only once. So a commit takes only the
//! submissions that its base still accepts, and stores their outcomes in the same version as their records (I-17).
//!
//! None of this concerns a stream with one writer.

use crate::engine::append::admission::Admission;
use crate::engine::append::batches::group::BatchGroup;
use crate::engine::append::tuning::route::Route;
use crate::engine::inbox::{Callers, Contention};
use crate::engine::versions::Versions;
use crate::storage::format::draft::Draft;
use crate::storage::format::manifest::Manifest;

/// Checks a commit against the inbox of its stream, and stores the outcomes of its submissions.
pub(super) struct InboxStep<'a> {
    pub(super) versions: &'a Versions,
    pub(super) contention: &'a Contention,
}

impl InboxStep<'_> {
    /// Leaves out the submissions of other processes that `base` no longer accepts. Returns whether the attempt goes on.
    ///
    /// The attempt ends if `base` no longer accepts the group's own submission, or if the group should be submitted after all. A
    /// new process has chosen its route before it knew the stream, and its direct commit would overtake the inbox.
    pub(super) fn try_begin(&self, group: &mut BatchGroup, route: &Route, base: &Manifest) -> bool {
        let overtakes_inbox = matches!(route, Route::Direct(_))
            && !group.bypasses_inbox
            && matches!(
                Route::choose(self.versions, self.contention, 0),
                Route::Submit
            );
        !overtakes_inbox && group.keep_open(&self.versions.shared, base)
    }

    /// Whether a group needs a commit although all its batches are rejected, because submissions wait for that outcome.
    pub(super) fn needs_commit(group: &BatchGroup) -> bool {
        group.has_submissions()
    }

    /// Closes the open epoch with the outcomes of the group's submissions. A group without any drops old outcomes instead.
    pub(super) fn store_outcomes(
        &self,
        next: &mut Draft,
        group: &BatchGroup,
        admission: &Admission,
        callers: Callers,
    ) {
        let now_ms = self.versions.shared.clock.now_ms();
        if group.has_submissions() {
            // A writer that takes turns does not list the inbox again unless it is asked to.
            let continues = callers == Callers::Several && !self.contention.has_turn();
            let decided = group.decided(admission);
            next.edit().inbox.close(now_ms, continues, decided);
        } else if next.inbox.has_old_outcomes(now_ms) {
            next.edit().inbox.drop_old_outcomes(now_ms);
        }
    }
}
