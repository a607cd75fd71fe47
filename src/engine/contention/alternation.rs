//! Two processes that append to one stream without a pause take turns.
//!
//! The winner of a race knows the next version first, so that it would win again and again. Instead it waits for a commit of
//! the other process. Only waiting times depend on this.

use std::time::{Duration, Instant};

use crate::engine::versions::Versions;
use crate::runtime::freeze::Stopwatch;
use crate::storage::format::manifest::Manifest;
use crate::types::time::{Clock, monotonic};

/// Longest wait for the other process, in durations of a PUT.
const WAIT_PUTS: u32 = 3;
/// Longest wait after a commit that contained its submission, which it must find out first.
const WAIT_AFTER_SUBMISSION_PUTS: u32 = 5;
/// Turns that the other process may miss before it counts as gone: after it has taken one, and after many.
const MISSES_MIN: u8 = 2;
const MISSES_MAX: u8 = 4;
/// Two races within so many durations of a PUT show a busy writer, and not one that appends now and then.
const RACES_WITHIN_PUTS: u32 = 16;

/// What the writer of a stream knows about a busy writer in another process.
#[derive(Debug, Default)]
pub(crate) struct Alternation {
    /// Time since the last commit of this process, which may have been frozen since, and its revision.
    committed: Option<(Stopwatch, (u64, u64))>,
    /// Times of the last two races since the last wait, oldest first.
    races: [Option<Instant>; 2],
    /// Turns that the other process may still miss.
    misses_left: u8,
    /// Epoch of the inbox after the last commit.
    epoch: Option<u64>,
    /// Whether one other process has just needed the inbox, and so is probably busy, too.
    expects_other: bool,
    /// Whether the last process that was expected did not commit. Then only repeated races begin the alternation.
    was_expectation_wrong: bool,
}

impl Alternation {
    /// Remembers that another process has committed first.
    pub(crate) fn lost_race(&mut self) {
        let [_, last] = self.races;
        self.races = [last, Some(monotonic())];
    }

    /// Remembers a commit of this process, with so many submissions of others.
    pub(crate) fn committed(
        &mut self,
        clock: &Clock,
        base: &Manifest,
        next: &Manifest,
        submissions: usize,
    ) {
        self.committed = Some((Stopwatch::start(clock), next.revision()));
        let has_other_closed = self
            .epoch
            .replace(next.inbox.epoch)
            .is_some_and(|last| last + 1 == base.inbox.epoch);
        self.expects_other = (submissions == 1 || has_other_closed) && !self.was_expectation_wrong;
        if next.inbox.epoch == base.inbox.epoch + 1 {
            // It has the submission of a process that has lost its races.
            self.lost_race();
        }
    }

    /// Forgets the other process.
    pub(crate) fn end(&mut self) {
        *self = Self {
            was_expectation_wrong: self.was_expectation_wrong,
            ..Self::default()
        };
    }

    /// Waits for a commit of the other process, if it is its turn.
    pub(crate) async fn wait(&mut self, versions: &Versions) {
        let Some((committed, revision)) = self.committed.take() else {
            return;
        };
        let put = versions.latency().estimate();
        let is_within = |at, time| monotonic().saturating_duration_since(at) < time;
        let pause = committed.elapsed();
        if pause >= put * RACES_WITHIN_PUTS {
            self.end();
        } else if pause >= put / 2 {
            // The other process has had its turn. The turns go on, because finding a busy writer again takes many races.
            self.races = [None; 2];
            return;
        }
        if self
            .races
            .iter()
            .all(|race| race.is_some_and(|at| is_within(at, put * RACES_WITHIN_PUTS)))
        {
            self.races = [None; 2];
            self.misses_left = self.misses_left.max(1);
        }
        if self.misses_left == 0 && !self.expects_other {
            return;
        }
        let other_commit = async {
            while versions
                .refresh_live()
                .await
                .is_ok_and(|now| now.doc.revision() == revision)
            {
                tokio::time::sleep(Duration::from_millis(1).max(put / 16)).await;
            }
        };
        let puts = if self.expects_other {
            WAIT_AFTER_SUBMISSION_PUTS
        } else {
            WAIT_PUTS
        };
        let longest = (put * puts).min(versions.shared.options.write_timeout / 8);
        let has_missed = tokio::time::timeout(longest, Box::pin(other_commit))
            .await
            .is_err();
        self.misses_left = if has_missed {
            self.misses_left.saturating_sub(1)
        } else {
            (self.misses_left + 1).clamp(MISSES_MIN, MISSES_MAX)
        };
        self.was_expectation_wrong =
            has_missed && (self.expects_other || self.was_expectation_wrong);
    }
}
