//! Decides when a process stops waiting for others and commits the inbox.
//!
//! No process is appointed to commit the inbox, because it might crash. Instead each submission has a random timeout, whose
//! range grows with the number of writers (`policy.rs`). That number is an estimate, which the timer corrects when a LIST or
//! a long silence contradicts it. If two timers expire together, one process loses the race for the manifest, and waits again.
//!
//! Busy writers wait for so long that usually one process commits for all. Occasional writers *hurry*: their timeouts are
//! so short that a few of them try to commit each epoch, and the fastest one wins.

use std::time::{Duration, Instant};

use crate::engine::contention::policy::Contention;
use crate::engine::versions::Versions;
use crate::storage::format::inbox::Inbox;
use crate::types::id::random_below;
use crate::types::time::{Deadline, monotonic};

/// Time in which an epoch is usually closed, in durations of a PUT.
const EPOCH_PUTS_MAX: u32 = 8;
/// Unexpected submissions that may be due to chance. They do not postpone a commit, which would cost another LIST.
const CHANCE_WRITERS: u64 = 6;
/// Mean time between the timeouts of writers that hurry, in durations of a PUT. With less, epochs follow each other so
/// closely that submissions expire.
const HURRIED_STEP_PUTS: f64 = 0.7;

/// The time at which the process of a submission commits all submissions, unless another process has done so.
pub(super) struct CommitTimer<'a> {
    versions: &'a Versions,
    deadline: Deadline,
    at: Instant,
    /// About how many processes wait.
    pub(super) writers: u64,
    /// Whether this process relies on no particular other one to commit.
    pub(super) hurries: bool,
    epoch: u64,
    /// When this process last saw an epoch close, or corrected `writers`.
    quiet_since: Instant,
}

impl<'a> CommitTimer<'a> {
    /// Starts the timer of a submission into this inbox.
    pub(super) fn start(
        versions: &'a Versions,
        contention: &Contention,
        inbox: &Inbox,
        deadline: Deadline,
    ) -> Self {
        let now_ms = versions.shared.clock.now_ms();
        let now = monotonic();
        let mut timer = Self {
            versions,
            deadline,
            at: now,
            writers: contention.expected_writers(inbox, now_ms),
            hurries: contention.hurries(inbox, now_ms),
            epoch: inbox.epoch,
            quiet_since: now,
        };
        timer.at += timer.patience(contention);
        if !timer.hurries {
            // The other busy writers are uploading their submissions, too.
            timer.at += versions.put_time();
        }
        timer
    }

    /// Time until this process commits, if no other one does. `epoch` is the open one.
    pub(super) fn time_left(&mut self, contention: &Contention, epoch: u64) -> Duration {
        let now = monotonic();
        if epoch != self.epoch {
            self.epoch = epoch;
            self.quiet_since = now;
        } else if now.saturating_duration_since(self.quiet_since)
            > self.versions.put_time() * EPOCH_PUTS_MAX
        {
            // Nobody commits the inbox, so there are fewer writers than it seemed.
            self.writers /= 16;
            self.quiet_since = now;
            self.at = self.at.min(now + self.draw(contention).1);
        }
        self.at.saturating_duration_since(now)
    }

    /// Postpones the commit if the inbox has far more submissions than expected, because most of their processes must
    /// leave it to others. Returns whether it does.
    pub(super) fn postpone_if_crowded(
        &mut self,
        contention: &Contention,
        submissions: u64,
    ) -> bool {
        if submissions <= 2 * self.writers + CHANCE_WRITERS {
            return false;
        }
        self.writers = submissions;
        self.quiet_since = monotonic();
        self.at = self.quiet_since + self.patience(contention);
        true
    }

    /// Draws a new timeout, after the commit of another process or an error. It is never zero, so that errors cause no
    /// busy loop.
    pub(super) fn restart(&mut self, contention: &Contention) {
        let shortest = self.versions.put_time() / 4 + Duration::from_millis(1);
        self.at = monotonic() + self.patience(contention).max(shortest);
    }

    /// Time for which to wait for others.
    fn patience(&self, contention: &Contention) -> Duration {
        let (shortest, random) = self.draw(contention);
        shortest + random
    }

    /// The shortest time to wait for others, and a random time on top. Together they take at most half of the remaining
    /// time, because the commit needs some, too.
    fn draw(&self, contention: &Contention) -> (Duration, Duration) {
        let put = self.versions.put_time();
        let (shortest, random) = if self.hurries {
            // On average, one of the writers starts at once, and another after each step.
            let step = put.mul_f64(HURRIED_STEP_PUTS);
            let random = random_time(step.mul_f64(self.writers as f64));
            (Duration::ZERO, random.saturating_sub(step))
        } else {
            let Some(known) = self.versions.known() else {
                return Default::default();
            };
            let now_ms = self.versions.shared.clock.now_ms();
            let (shortest, spread) =
                contention.patience(&known.doc.inbox, self.writers, now_ms, put * 2);
            (shortest, random_time(spread))
        };
        let longest = self.deadline.remaining() / 2;
        let shortest = shortest.min(longest);
        (shortest, random.min(longest - shortest))
    }
}

/// A random time below `end`, or zero.
fn random_time(end: Duration) -> Duration {
    let micros = u64::try_from(end.as_micros()).unwrap_or(u64::MAX);
    Duration::from_micros(random_below(micros.max(1)))
}
