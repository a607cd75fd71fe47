//! Decides whether a group of batches is committed directly or through the inbox of its stream (*pure*).
//!
//! One manifest takes 15 to 25 commits a second on S3 Standard, however many writers there are. Writers that seldom meet
//! do best if they commit directly and retry after a lost race, and a few that often meet if they take turns (`turns.rs`).
//! With more, one commit must carry the batches of many processes. [`Contention`] tells these cases apart by the recent
//! commits and epochs in the manifest. How it uses the inbox depends on whether its own writer is busy or occasional
//! (`pace.rs`). A wrong decision costs time and requests, but no correctness.
//!
//! The constants were chosen with `cargo test --test engine measure_contention -- --ignored --nocapture`, and with
//! `measure_few_writers` and `measure_tail_latency`.

use std::time::Duration;

use crate::engine::inbox::congestion::{marked_commit_id, shows_congestion};
use crate::engine::inbox::pace::{Callers, Pace};
use crate::engine::inbox::turns::{Roster, Turns};
use crate::storage::format::inbox::{ClosedEpoch, Inbox};
use crate::storage::format::manifest::Manifest;
use crate::storage::frame::Place;
use crate::types::id::CommitId;

/// Time for which a closed epoch says something about the next. Clocks may differ by two seconds.
const RECENT_MS: u64 = 2_500;
/// Time for which an epoch keeps occasional writers in the inbox. With more, they would keep each other there at rates at
/// which direct commits are faster and cheaper.
const CROWD_MS: u64 = 1_000;
/// Time for which lone submissions keep writers in the inbox after a meeting. Without a limit, the epochs of a lone writer
/// would keep that writer there for good.
const MEETING_MS: u64 = 10_000;
/// Time between two epochs that is too long for the first to have caused the second.
const PAUSE_MS_MIN: u64 = 2 * CROWD_MS;
/// Share of outdated manifests above which loading the manifest before a commit is cheaper: a lost PUT costs twelve times a GET.
const STALE_SHARE_MAX: u32 = SHARE_ONE / 12;
/// Groups over which that share is averaged.
const STALE_SHARE_GROUPS: u32 = 8;
/// A share of 100 %, in fixed-point notation.
const SHARE_ONE: u32 = 1 << 16;
/// Writers up to which each one makes a submission, even if it commits the inbox next.
const FEW_WRITERS: u64 = 3;
/// Shortest time for which a submission without hurry waits for a leader, in durations of a PUT.
const LEADER_WAIT_PUTS: u32 = 4;
/// Shortest time for which such a submission waits among several writers without a leader, in durations of a PUT.
const PEER_WAIT_PUTS: u32 = 3;
/// Each writer widens the range of the random wait by this much, in durations of a PUT. A commit of the inbox takes about two.
const SPREAD_PUTS_PER_WRITER: f64 = 2.4;
/// Longest pause between two groups into which no commit of another process fits, in durations of a PUT.
const GAPLESS_PAUSE_PUTS: f64 = 0.5;

/// What a group of batches does with the inbox.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InboxUse {
    /// The group is committed directly, and ignores the inbox.
    None,
    /// The group's commit also contains the submissions of other processes.
    Combine,
    /// The group becomes a submission, and waits until some process commits it.
    Submit,
}

/// What the writer of a stream has seen of writers in other processes.
#[derive(Debug, Default)]
pub(crate) struct Contention {
    /// The epoch that this process has closed last.
    closed: Option<u64>,
    /// The last epoch whose first submission was one of this process.
    first_in: Option<u64>,
    /// Whether the next commit takes submissions along, because others wait for that.
    combines_next: bool,
    /// Moving average of how often the known manifest was outdated, as a share of [`SHARE_ONE`].
    stale_share: Option<u32>,
    pub(super) pace: Pace,
    /// Whether the current group is that of an occasional writer.
    is_occasional: bool,
    /// Whether the current group may commit directly between the epochs of lone submissions.
    may_overtake: bool,
    /// Whether a commit of the current group must upload a chunk first.
    pub(super) needs_chunk: bool,
    /// Whether the current group is committed in a turn of this process.
    has_turn: bool,
    /// Whether a lost race has shown congestion, since the current group began or was submitted.
    has_met_congestion: bool,
    pub(crate) turns: Turns,
}

impl Contention {
    /// How a group uses the inbox after `conflicts` lost races. Outside a turn, it is submitted after `conflicts_max`.
    pub(crate) fn inbox_use(
        &self,
        inbox: &Inbox,
        conflicts: u32,
        conflicts_max: u32,
        now_ms: u64,
    ) -> InboxUse {
        if self.has_turn {
            return if self.combines_next {
                InboxUse::Combine
            } else {
                InboxUse::None
            };
        }
        let leader = leader(inbox, now_ms);
        let is_leader = leader.is_some() && leader == self.closed;
        if (self.combines_next || is_leader) && conflicts < conflicts_max.max(1) {
            InboxUse::Combine
        } else if conflicts >= conflicts_max
            || leader.is_some()
            || self.expected_writers(inbox, now_ms) > 1
        {
            InboxUse::Submit
        } else {
            InboxUse::None
        }
    }

    /// Whether the current group must be submitted because others probably are. A direct commit is quicker than a commit
    /// of the inbox, so it would win their race, and the submitters would start over.
    ///
    /// An express stream loses its races quickly, and would cost twice as much in the inbox.
    pub(crate) fn must_not_overtake(&self, known: &Manifest, now_ms: u64) -> bool {
        let may_overtake = self.may_overtake || known.place == Place::Express;
        self.is_occasional && !may_overtake && expects_submissions(&known.inbox, now_ms)
    }

    /// About how many processes write through the inbox.
    ///
    /// Random arrivals leave gaps, after which a direct commit would overtake the next submissions. So an occasional writer
    /// also remembers the largest epoch of the last second.
    pub(super) fn expected_writers(&self, inbox: &Inbox, now_ms: u64) -> u64 {
        let estimate = writers(inbox, now_ms);
        if !self.is_occasional {
            return estimate;
        }
        let is_remembered = |epoch: &&ClosedEpoch| now_ms.abs_diff(epoch.closed_at_ms) < CROWD_MS;
        let remembered = inbox.closed.iter().filter(is_remembered);
        let sizes = remembered.map(|epoch| epoch.submissions.len() as u64);
        sizes.fold(estimate, u64::max)
    }

    /// Whether a submission of this process relies on no particular other process to commit it (`commit_timer.rs`).
    pub(super) fn hurries(&self, inbox: &Inbox, now_ms: u64) -> bool {
        self.is_occasional && leader(inbox, now_ms).is_none()
    }

    /// Shortest and longest time that a submission without hurry waits for a commit of another process, before its own
    /// process commits the whole inbox. `put` is the duration of a PUT.
    ///
    /// The process whose submission was first in the last epoch commits the next one at once. The others wait a random time.
    /// It grows with their number, so that few of them commit at the same time if the first process does not.
    pub(super) fn patience(
        &self,
        inbox: &Inbox,
        writers: u64,
        now_ms: u64,
        put: Duration,
    ) -> (Duration, Duration) {
        let last = inbox.closed.last().map(|last| last.epoch);
        let spread = put.mul_f64(SPREAD_PUTS_PER_WRITER * writers.max(1) as f64);
        if leader(inbox, now_ms).is_some() {
            (put * LEADER_WAIT_PUTS, spread)
        } else if last.is_some() && last == self.first_in {
            (Duration::ZERO, Duration::ZERO)
        } else if writers > 1 {
            (put * PEER_WAIT_PUTS, spread)
        } else {
            (Duration::ZERO, spread)
        }
    }

    /// Remembers that a group begins. `put` is the duration of a PUT.
    pub(crate) fn begin(&mut self, now_ms: u64, put: Duration) {
        self.pace.begin(now_ms, put);
        self.is_occasional = self.pace.is_occasional(put);
        self.may_overtake = false;
        self.needs_chunk = false;
        self.has_turn = false;
        self.has_met_congestion = false;
        self.turns.begin();
    }

    /// Lets the current group commit directly unless the inbox is crowded.
    pub(crate) fn allow_overtaking(&mut self) {
        self.may_overtake = true;
    }

    /// Notes that the current group needs a chunk. It may overtake, because a submission would upload its records twice.
    pub(crate) fn note_chunk(&mut self) {
        self.needs_chunk = true;
        self.allow_overtaking();
    }

    /// Notes the number of batches in the current group, and their encoded size.
    pub(crate) fn note_size(&mut self, batches: usize, bytes: usize) {
        self.turns.note_size(batches, bytes);
    }

    /// Lets the current group wait in the inbox like that of a busy writer. It has an early append of a producer, which
    /// neither a turn nor hurry would store before its predecessor.
    pub(crate) fn await_predecessor(&mut self) {
        self.is_occasional = false;
        self.has_turn = false;
        self.turns.abstain();
    }

    /// Whether the current group follows the last one so closely that no whole commit of another process fits between them.
    pub(crate) fn follows_at_once(&self, put: Duration) -> bool {
        self.pace.pause() < put.mul_f64(GAPLESS_PAUSE_PUTS)
    }

    fn roster(&self, known: &Manifest, now_ms: u64) -> Roster {
        let witnessed = self.turns.witnessed_commits(known.header.version);
        let epochs = recent_epochs(&known.inbox, now_ms);
        Roster::read(known.header.recent_commits(), witnessed, epochs)
    }

    /// The number of processes that have recently competed for the stream, including this one.
    pub(super) fn count_writers(&self, known: &Manifest, now_ms: u64) -> usize {
        self.turns
            .signature()
            .map_or(1, |own| self.roster(known, now_ms).count_with(own.writer))
    }

    /// The number of writers whose turns come first, or `None` if this writer takes no turns.
    pub(super) fn writers_ahead(&self, known: &Manifest, now_ms: u64) -> Option<usize> {
        let own = self.turns.signature().filter(|own| own.wants_turns)?;
        let roster = self.roster(known, now_ms);
        // After such an epoch, writers that take no turns submit again, and rely on the others to commit the inbox.
        let is_inbox_needed = last_recent(&known.inbox, now_ms)
            .is_some_and(|last| (last.continues || last.writers > 1) && !roster.covers(last));
        if is_inbox_needed || self.must_not_overtake(known, now_ms) {
            return None;
        }
        roster.writers_ahead(own.writer)
    }

    /// Whether the current group is committed in a turn of this process. It then stays out of the inbox.
    pub(crate) fn has_turn(&self) -> bool {
        self.has_turn
    }

    pub(super) fn begin_turn(&mut self) {
        self.has_turn = true;
    }

    /// Ends the turn without a commit. The group is then routed like any other.
    pub(crate) fn cancel_turn(&mut self) {
        self.has_turn = false;
    }

    /// Ends the turn, and asks for no further ones for a while, because they do not suit this writer.
    pub(crate) fn give_up_turn(&mut self) {
        self.has_turn = false;
        self.turns.back_off();
    }

    /// Remembers that a group has been answered.
    pub(crate) fn end(&mut self, now_ms: u64, callers: Callers) {
        self.pace.end(now_ms, callers);
    }

    /// Whether this busy writer commits the inbox next, and needs no submission for that. Among few writers it still makes one,
    /// because they count each other by their submissions.
    pub(crate) fn goes_next(&self, inbox: &Inbox, now_ms: u64) -> bool {
        let is_next = |last: &ClosedEpoch| {
            !last.continues && last.writers > FEW_WRITERS && Some(last.epoch) == self.first_in
        };
        !self.is_occasional && last_recent(inbox, now_ms).is_some_and(is_next)
    }

    /// Whether a mark of congestion sends the current group to the inbox. A writer with several callers commits the inbox
    /// for the others when they ask, and a wait there would hold up all its callers.
    pub(crate) fn heeds_marks(&self) -> bool {
        !self.pace.had_several_callers()
    }

    /// Remembers whether a lost race showed congestion. `base` was the current version after the group was taken, and
    /// `found` was the current version when the attempt ended.
    pub(crate) fn lost(&mut self, base: &Manifest, found: &Manifest) {
        self.has_met_congestion |= shows_congestion(base, found);
    }

    /// A fresh commit id that tells other writers about congestion, or else about this writer. It is `None` if this writer has
    /// always been alone. A commit in a turn is always signed, because the next writer waits for it.
    pub(crate) fn commit_id(&self, now_ms: u64) -> Option<CommitId> {
        if self.has_met_congestion && !self.has_turn {
            return Some(marked_commit_id(now_ms));
        }
        self.turns.commit_id()
    }

    /// Remembers a commit of this process.
    pub(crate) fn committed(&mut self, before: &Inbox, after: &Inbox) {
        self.combines_next = false;
        self.first_in = None;
        if after.epoch == before.epoch + 1 {
            self.closed = Some(before.epoch);
        }
    }

    /// Remembers the last epoch, if its first submission was one of this process.
    pub(crate) fn was_first_in(&mut self, epoch: u64) {
        self.first_in = Some(epoch);
    }

    /// Lets the next commit take submissions along.
    pub(crate) fn combine_next(&mut self) {
        self.combines_next = true;
    }

    /// Remembers that this process waits in the inbox itself, and so leaves the combining to others. Its next commit
    /// would close an epoch, which tells the others about the inbox without a mark.
    pub(crate) fn submitted(&mut self) {
        self.turns.competed();
        self.combines_next = false;
        self.has_met_congestion = false;
    }

    /// Whether to load the manifest before a commit, instead of trusting the known one. `usual` is the share of outdated
    /// manifests of all streams.
    pub(crate) fn refreshes_first(&self, usual: u32) -> bool {
        // The wait for a turn has just loaded the manifest.
        !self.has_turn && self.stale_share.unwrap_or(usual) > STALE_SHARE_MAX
    }

    /// Remembers whether the known manifest was outdated. Returns the new `usual` share. Only a stream's first
    /// observation changes that share, so that contention on one stream costs others nothing.
    pub(crate) fn observe(&mut self, was_stale: bool, usual: u32) -> u32 {
        let observed = if was_stale { SHARE_ONE } else { 0 };
        let moved = |share: u32| share - share / STALE_SHARE_GROUPS + observed / STALE_SHARE_GROUPS;
        let is_first = self.stale_share.is_none();
        self.stale_share = Some(moved(self.stale_share.unwrap_or(usual)));
        if is_first { moved(usual) } else { usual }
    }
}

/// Whether the last epoch is less than a second old, and writers have met in the last ten seconds.
///
/// Writers have met if an epoch has several submissions, or if it was closed long after the one before it. In the second
/// case, its writer has submitted because it lost races.
fn expects_submissions(inbox: &Inbox, now_ms: u64) -> bool {
    let age_ms = |epoch: &ClosedEpoch| now_ms.abs_diff(epoch.closed_at_ms);
    let shared = inbox.closed.iter().filter(|it| it.submissions.len() > 1);
    let after_pause = inbox.closed.array_windows().filter_map(|[before, epoch]| {
        (epoch.closed_at_ms.abs_diff(before.closed_at_ms) >= PAUSE_MS_MIN).then_some(epoch)
    });
    let mut meetings = shared.chain(after_pause);
    inbox
        .closed
        .last()
        .is_some_and(|last| age_ms(last) < CROWD_MS)
        && meetings.any(|epoch| age_ms(epoch) < MEETING_MS)
}

/// The closed epochs that say something about the open one, oldest first.
fn recent_epochs(inbox: &Inbox, now_ms: u64) -> &[ClosedEpoch] {
    let is_old = |epoch: &ClosedEpoch| now_ms.saturating_sub(epoch.closed_at_ms) >= RECENT_MS;
    inbox.closed.rsplit(is_old).next().unwrap_or_default()
}

fn last_recent(inbox: &Inbox, now_ms: u64) -> Option<&ClosedEpoch> {
    recent_epochs(inbox, now_ms).last()
}

/// The number of writers that the last epoch has estimated, if that epoch is recent.
pub(super) fn writers(inbox: &Inbox, now_ms: u64) -> u64 {
    last_recent(inbox, now_ms).map_or(0, |last| last.writers)
}

/// The last epoch, if the process that has closed it will take submissions again.
fn leader(inbox: &Inbox, now_ms: u64) -> Option<u64> {
    last_recent(inbox, now_ms)
        .filter(|last| last.continues)
        .map(|last| last.epoch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::id::ObjectId;

    const NOW: u64 = 1_000_000;

    /// An inbox whose last epoch had this many submissions.
    fn inbox(submissions: usize, continues: bool) -> Inbox {
        let mut inbox = Inbox::default();
        inbox.close(
            NOW,
            continues,
            (0..submissions)
                .map(|_| (ObjectId::fresh(), vec![None]))
                .collect(),
        );
        inbox
    }

    #[test]
    fn groups_use_the_inbox_while_several_processes_do() {
        let contention = Contention::default();
        let inbox_use = |inbox: &Inbox, conflicts| contention.inbox_use(inbox, conflicts, 2, NOW);
        assert_eq!(inbox_use(&Inbox::default(), 1), InboxUse::None);
        assert_eq!(inbox_use(&Inbox::default(), 2), InboxUse::Submit);
        assert_eq!(inbox_use(&inbox(1, false), 0), InboxUse::None);
        assert_eq!(inbox_use(&inbox(2, false), 0), InboxUse::Submit);
        assert_eq!(
            contention.inbox_use(&inbox(9, true), 0, 2, NOW + RECENT_MS),
            InboxUse::None,
            "long ago"
        );
    }

    #[test]
    fn an_occasional_writer_stays_in_the_inbox_during_a_gap_between_arrivals() {
        let mut after_gap = inbox(2, false);
        after_gap.close(NOW, false, vec![(ObjectId::fresh(), vec![None])]);
        let mut contention = Contention::default();
        assert_eq!(contention.inbox_use(&after_gap, 0, 2, NOW), InboxUse::None);

        contention.begin(NOW, Duration::from_millis(40));
        let inbox_use = |now_ms| contention.inbox_use(&after_gap, 0, 2, now_ms);
        assert_eq!(inbox_use(NOW), InboxUse::Submit);
        assert_eq!(inbox_use(NOW + CROWD_MS), InboxUse::None);
        assert!(contention.hurries(&after_gap, NOW));
        assert!(
            !contention.hurries(&inbox(2, true), NOW),
            "a leader commits"
        );
    }

    #[test]
    fn submissions_are_expected_after_each_epoch_for_ten_seconds_after_a_meeting() {
        let close_alone = |inbox: &mut Inbox, at_ms| {
            inbox.close(at_ms, false, vec![(ObjectId::fresh(), vec![None])]);
        };
        let mut after_pause = Inbox::default();
        close_alone(&mut after_pause, NOW - PAUSE_MS_MIN);
        close_alone(&mut after_pause, NOW);
        for mut inbox in [inbox(2, false), after_pause] {
            // A lone writer that submits just in time closes its epochs over a second apart.
            for at_ms in (NOW..NOW + 2 * MEETING_MS).step_by(1_100) {
                close_alone(&mut inbox, at_ms);
                assert_eq!(expects_submissions(&inbox, at_ms), at_ms < NOW + MEETING_MS);
                assert!(!expects_submissions(&inbox, at_ms + CROWD_MS));
            }
        }
    }

    #[test]
    fn an_epoch_from_a_clock_that_is_ahead_does_not_keep_an_occasional_writer_in_the_inbox() {
        let mut after_gap = inbox(2, false);
        let now_ms = NOW - 2 * CROWD_MS;
        after_gap.close(now_ms, false, vec![(ObjectId::fresh(), vec![None])]);
        let mut contention = Contention::default();
        contention.begin(now_ms, Duration::from_millis(40));
        assert_eq!(
            contention.inbox_use(&after_gap, 0, 2, now_ms),
            InboxUse::None
        );
    }

    #[test]
    fn a_process_that_continues_takes_the_submissions_of_all_others() {
        let mut leader = Contention::default();
        let other = Contention::default();
        let after = inbox(1, true);
        leader.committed(&Inbox::default(), &after);
        let inbox_use =
            |contention: &Contention, conflicts| contention.inbox_use(&after, conflicts, 2, NOW);
        assert_eq!(inbox_use(&leader, 1), InboxUse::Combine);
        assert_eq!(inbox_use(&leader, 2), InboxUse::Submit, "others are faster");
        assert_eq!(inbox_use(&other, 0), InboxUse::Submit);
    }

    #[test]
    fn an_outdated_manifest_makes_a_process_look_first_for_a_while() {
        let mut contention = Contention::default();
        assert!(!contention.refreshes_first(0) && contention.refreshes_first(SHARE_ONE));
        let usual = contention.observe(true, 0);
        assert!(
            contention.refreshes_first(0),
            "also if other streams are never outdated"
        );
        assert_eq!(
            contention.observe(true, usual),
            usual,
            "other streams do not suffer"
        );
        for _ in 0..9 {
            contention.observe(false, usual);
        }
        assert!(!contention.refreshes_first(SHARE_ONE));
    }
}
