//! Commits groups through the inbox, together with those of other processes.

use crate::engine::append::admit::{Facts, admit, outcomes};
use crate::engine::append::commit::Committer;
use crate::engine::append::group::BatchGroup;
use crate::engine::append::route::Route;
use crate::engine::contention::{
    Contention, InboxReader, InboxUse, ListedSubmission, Submission, Waited,
};
use crate::engine::deadline::in_time;
use crate::engine::error::{Error, Result};
use crate::engine::versions::{Attempt, Versions};
use crate::storage::cas::commit::check_writer;
use crate::types::limits::COMBINED_BATCHES_MAX;

/// The route of a new group, if the known version shows that several processes use the inbox.
pub(super) async fn route_among_many(
    versions: &Versions,
    contention: &Contention,
    group: &BatchGroup,
) -> Result<Route> {
    let put = versions.latency().estimate();
    if !versions.is_known_within(put) {
        // They may have stopped since, and a submission needs a recent version anyway.
        in_time(group.deadline(), versions.refresh()).await?;
    }
    let route = Route::choose(versions, contention, 0);
    let now_ms = versions.shared.clock.now_ms();
    let goes_next = versions
        .known()
        .is_some_and(|known| contention.goes_next(&known.doc.inbox, now_ms));
    if !goes_next || !matches!(route, Route::Submit) {
        return Ok(route);
    }
    // It needs no submission of its own, but those of the others take this time to arrive.
    tokio::time::sleep(put.min(group.deadline().remaining() / 4)).await;
    Ok(Route::with(InboxUse::Combine, versions, contention))
}

/// Puts a group into the inbox, and waits until a commit has decided about it. Batches that were rejected remain in the group:
/// the caller checks them again, on the version that rejected them or a newer one.
pub(super) async fn submit(committer: &mut Committer<'_>, group: &mut BatchGroup) -> Result<()> {
    let versions = committer.versions;
    let shared = &committer.versions.shared;
    if group.deadline().has_passed() {
        return Err(Error::Overloaded(
            "other writers came first until the deadline",
        ));
    }
    committer.memory.contention.submitted();
    group.leave_taken(shared);
    // Under an old epoch the submission would count for a shorter time.
    if !versions.is_known_within(versions.latency().estimate()) || versions.known_live().is_err() {
        in_time(group.deadline(), versions.refresh()).await?;
    }
    let is_current = versions.is_known_since(group.ticket);
    let base = versions.known_live()?;
    check_writer(&base.doc, &versions.identity)?;
    if is_current {
        match in_time(group.deadline(), Facts::load(versions, &base.doc, group)).await {
            Ok(facts) => {
                let admission = admit(shared, &base.doc, facts, group);
                if !admission.accepts_any() {
                    group.answer(outcomes(&admission, None));
                    return Ok(());
                }
            }
            // Another process has just replaced the producer page. The commit will decide.
            Err(Error::Missing(_)) => {}
            Err(error) => return Err(error),
        }
    }
    group.answer_unfit(&base.doc);
    if group.is_empty() {
        return Ok(());
    }

    let later = group.split_for_submission();
    let batches = group.encode_submission(base.doc.header.incarnation);
    let mut submission = Submission::upload(
        versions,
        &committer.memory.contention,
        &base.doc,
        batches,
        group.deadline(),
    );
    group.pending = Some(submission.pending);
    let decided = wait_or_commit(committer, group, &mut submission).await;
    group.pending = None;
    group.leave_taken(shared);
    // The remaining batches have other indexes in the group now, so its uploaded chunk does not fit any more.
    group.chunk.discard(shared, None);
    group.add_later(later, decided.is_ok());
    submission.remove();
    decided
}

/// Waits for the outcome of a submission. If no other process commits the inbox in time, this one does.
async fn wait_or_commit(
    committer: &mut Committer<'_>,
    group: &mut BatchGroup,
    submission: &mut Submission<'_>,
) -> Result<()> {
    let versions = committer.versions;
    loop {
        let version = match submission.wait(&mut committer.memory.contention).await? {
            Waited::Decided(outcomes, version) => {
                group.decide(outcomes, &version.doc);
                return Ok(());
            }
            Waited::Passed => return Ok(()),
            Waited::MustCommit(version) => version,
        };
        if !has_listed(versions, group) {
            let listed = list(committer, group).await;
            if submission.postpone_if_unexpected(&committer.memory.contention, listed.len()) {
                continue;
            }
            take_along(versions, group, listed).await;
        }
        let route = Route::with(InboxUse::Combine, versions, &committer.memory.contention);
        match committer.try_commit(group, &route).await {
            Ok(Attempt::Committed) => return Ok(()),
            // The submissions are still open.
            Ok(Attempt::Conflict) if is_open(versions, version.doc.inbox.epoch) => {
                submission.lost_to_direct_commit(&version.doc);
            }
            Err(error @ Error::Indefinite { .. }) => return Err(error),
            // Nothing was committed here, but another process may still commit the submission.
            Ok(Attempt::Conflict) | Err(_) => {
                group.leave_taken(&versions.shared);
                submission.wait_again(&committer.memory.contention);
            }
        }
    }
}

/// Adds the submissions of other processes to a group, unless it has those of the open epoch.
pub(super) async fn combine(committer: &mut Committer<'_>, group: &mut BatchGroup) {
    if !has_listed(committer.versions, group) {
        let listed = list(committer, group).await;
        take_along(committer.versions, group, listed).await;
    }
}

fn has_listed(versions: &Versions, group: &BatchGroup) -> bool {
    group
        .listed_in
        .is_some_and(|epoch| is_open(versions, epoch))
}

/// Whether this epoch of the inbox is open in the known version.
fn is_open(versions: &Versions, epoch: u64) -> bool {
    versions
        .known()
        .is_some_and(|known| known.doc.inbox.epoch == epoch)
}

/// Lists the submissions that a group may take along.
async fn list(committer: &mut Committer<'_>, group: &BatchGroup) -> Vec<ListedSubmission> {
    let versions = committer.versions;
    let Ok(known) = versions.known_live() else {
        return Vec::new();
    };
    // The tail is uploaded beside the listing if it will be too long. The submissions are about as large as the last commit.
    let tail = &known.doc.tail;
    let inline_max = versions.shared.options.manifest_limits.inline_bytes_max;
    let expected = tail
        .0
        .last()
        .map_or(0, |last| last.run.len())
        .max(inline_max / 4);
    if tail.bytes() + expected > inline_max {
        committer
            .memory
            .roller
            .start_tail(&versions.shared, &known.doc);
    }
    let inbox = InboxReader {
        versions,
        deadline: group.deadline(),
    };
    inbox
        .list(&known.doc, group.pending.map(|own| own.id))
        .await
}

/// Adds as many of these submissions to a group as fit.
async fn take_along(versions: &Versions, group: &mut BatchGroup, listed: Vec<ListedSubmission>) {
    let Ok(known) = versions.known_live() else {
        return;
    };
    // Only the outcomes of submissions need room in the manifest.
    let own_batches = if group.pending.is_some() {
        group.own().len()
    } else {
        0
    };
    let room = COMBINED_BATCHES_MAX.saturating_sub(own_batches);
    let inbox = InboxReader {
        versions,
        deadline: group.deadline(),
    };
    let mut taken = inbox.load(known.doc.header.incarnation, listed, room).await;
    // The submissions would need a new arrival time, which a clock in doubt cannot give.
    if versions.shared.clock.is_in_doubt() {
        taken.clear();
    }
    group.add_taken(&versions.shared, taken);
    group.listed_in = Some(known.doc.inbox.epoch);
}
