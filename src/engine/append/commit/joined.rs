//! Prepared groups that share the commit of an earlier group.
//!
//! A group has at most one chunk. If each group needed a commit of its own, a fast stream would commit without a pause, and
//! other processes would lose all their races for its manifest. So a commit also adds the chunks of the following prepared
//! groups (`batches/prepared.rs`) whose uploads have finished.
//!
//! A group joins only if that needs no request, and if it and all groups before it are accepted whole. So no batch can follow
//! a rejected batch of its session. Any other group waits for a commit of its own, which handles every case.
//!
//! Joined groups stay among the prepared ones until they are answered. After a lost race, they are therefore admitted again
//! like any other prepared group. The commit keeps the deadline of its first group, which is the earliest.

use std::sync::Arc;

use crate::engine::append::admission::Admission;
use crate::engine::append::batches::group::BatchGroup;
use crate::engine::append::batches::prepared::PreparedGroups;
use crate::engine::append::commit::admit::{Facts, admit, outcomes};
use crate::engine::error::Error;
use crate::engine::shared::Shared;
use crate::storage::format::draft::Draft;
use crate::storage::format::manifest::Manifest;

/// The oldest of the [`PreparedGroups`], whose chunks are in the version that is being committed.
pub(crate) struct JoinedGroups<'a> {
    prepared: &'a PreparedGroups,
    /// The admission of each joined group, oldest first.
    admissions: Vec<Admission>,
}

impl<'a> JoinedGroups<'a> {
    /// Adds as many prepared groups as possible to `next`, which ends with the batches of the `first` group.
    pub(crate) fn add(
        shared: &Arc<Shared>,
        prepared: &'a PreparedGroups,
        first: &BatchGroup,
        first_admission: &Admission,
        next: &mut Draft,
    ) -> Self {
        let mut admissions = Vec::new();
        // A submission may be only the start of its group, whose other batches must precede the prepared ones.
        if first.pending.is_none() && first_admission.accepts_all() {
            admissions = prepared.map_while(|group| add_group(shared, group, next));
        }
        Self {
            prepared,
            admissions,
        }
    }

    /// The number of batches in all joined groups.
    pub(crate) fn batches(&self) -> usize {
        self.admissions
            .iter()
            .map(|admission| admission.outcomes.len())
            .sum()
    }

    /// Answers the callers after this version was committed.
    pub(crate) fn acknowledge(self, committed: &Manifest) {
        let groups = self.prepared.take_oldest(self.admissions.len());
        for (mut group, admission) in groups.into_iter().zip(&self.admissions) {
            group.answer(outcomes(admission, Some(committed)));
        }
    }

    /// Leaves the chunks to the sweeper, because the manifest may name them. The next attempt uploads them again.
    pub(crate) fn forget_chunks(self) {
        self.prepared.forget_chunks(self.admissions.len());
    }

    /// Handles the failure of the commit. After an indefinite one, another attempt could store the batches twice. Any other
    /// error may hide an unconfirmed conflict, so the chunks are not used again either.
    pub(crate) fn fail_if_indefinite(self, error: &Error) {
        if !matches!(error, Error::Indefinite { .. }) {
            return self.forget_chunks();
        }
        for mut group in self.prepared.take_oldest(self.admissions.len()) {
            group.fail(error);
        }
    }
}

/// Admits a group to `next` and adds its chunk. Returns `None`, and leaves `next` unchanged, if the group cannot join.
fn add_group(shared: &Arc<Shared>, group: &BatchGroup, next: &mut Draft) -> Option<Admission> {
    let limits = &shared.options.manifest_limits;
    // A chunk cannot follow inline records, or enter a full index level. A roll would have to be made of `next`, which is
    // not committed (I-8).
    let has_room = next.tail.0.is_empty() && next.levels.first()?.len() < limits.refs_max;
    if !has_room || !group.chunk.has_succeeded() || group.deadline().has_passed() {
        return None;
    }
    let admission = admit(shared, next, Facts::without_requests(next, group)?, group);
    let durable = admission.log.durable.as_ref();
    let needs_producer_page =
        durable.is_some_and(|durable| durable.producers.overflow(limits.producer_bytes_max));
    if !admission.accepts_all() || needs_producer_page {
        return None;
    }
    let now_ms = shared.clock.now_ms();
    let chunk = group
        .chunk
        .finished_reference(&group.batches, next, &admission, now_ms)?;
    let next = next.edit();
    next.push_chunk(chunk);
    next.log = admission.log.clone();
    Some(admission)
}
