//! Decides when a process stops waiting for others and commits the inbox.
//!
//! No process is appointed to commit the inbox, because it might crash. Instead each submission has a random timeout, whose
//! range grows with the number of writers (`policy.rs`). That number is an estimate, which the timer corrects when a LIST or
//! a long silence contradicts it. If two timers expire together, one process loses the race for the manifest, and waits again.
//!
//! Busy writers wait for so long that usually one process commits for all. Occasional writers *hurry*: their timeouts are
//! so short that a few of them try to commit each epoch, and the fastest one wins.

use std::time::{Duration, Instant};

use crate::engine::inbox::policy::Contention;
use crate::engine::versions::Versions;
use crate::storage::format::inbox::Inbox;
use crate::types::id::random_below;
use crate::types::time::{Deadline, monotonic};

/// Time in which an epoch is usually closed, in durations of a PUT.
const EPOCH_PUTS_MAX: u32 = 8;
/// The estimated number of writers is divided by this whenever no epoch is closed for that time.
const SILENCE_DIVISOR: u64 = 16;
/// How many times more submissions than expected postpone a commit.
const CROWD_FACTOR: u64 = 2;
/// Shortest timeout after a lost race or an error, in durations of a PUT.
const RESTART_PUTS_MIN: f64 = 0.25;
/// Unexpected submissions that may be due to chance. They do not postpone a commit, which would cost another LIST.
const CHANCE_WRITERS: u64 = 6;
/// The number of hurrying writers that have no timeout at all, on average.
pub(super) const HURRIED_AT_ONCE: u32 = 2;
/// Mean time between the timeouts of the other hurrying writers, in durations of a PUT.
const HURRIED_STEP_PUTS: f64 = 0.5;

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
    /// When this process last saw an epoch close, or corrected `writers`. During a pause, it is the end of that pause.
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
        let mut patience = timer.patience(contention);
        if !timer.hurries {
            // The other busy writers are uploading their submissions, too.
            patience += versions.put_time();
        }
        timer.at += patience.min(timer.patience_max());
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
            self.writers /= SILENCE_DIVISOR;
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
        if submissions <= CROWD_FACTOR * self.writers + CHANCE_WRITERS {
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
        let shortest =
            self.versions.put_time().mul_f64(RESTART_PUTS_MIN) + Duration::from_millis(1);
        self.at = monotonic() + self.patience(contention).max(shortest);
    }

    /// Draws whether this process is among the hurrying writers that begin their next attempt without a timeout.
    pub(super) fn retries_at_once(&self, contention: &Contention) -> bool {
        self.hurries && self.patience(contention).is_zero()
    }

    /// Draws a new timeout that begins after a pause. The silence during that pause says nothing about the other writers.
    pub(super) fn restart_after(&mut self, pause: Duration, contention: &Contention) {
        self.quiet_since = monotonic() + pause;
        let patience = (pause + self.patience(contention)).min(self.patience_max());
        self.at = self.quiet_since.max(monotonic() + patience);
    }

    pub(super) fn is_paused(&self) -> bool {
        self.quiet_since > monotonic()
    }

    /// Half of the remaining time, because the commit needs some, too.
    fn patience_max(&self) -> Duration {
        self.deadline.remaining() / 2
    }

    /// Time for which to wait for others.
    fn patience(&self, contention: &Contention) -> Duration {
        let (shortest, random) = self.draw(contention);
        shortest + random
    }

    /// The shortest time to wait for others, and a random time on top. Together they take at most [`Self::patience_max`].
    fn draw(&self, contention: &Contention) -> (Duration, Duration) {
        let put = self.versions.put_time();
        let (shortest, random) = if self.hurries {
            let step = put.mul_f64(HURRIED_STEP_PUTS);
            // The commit of a large group takes twice as long, so it seldom wins among many, and each attempt costs a chunk.
            let steps = self.writers * if contention.needs_chunk { 2 } else { 1 };
            let random = random_time(step.mul_f64(steps as f64));
            (
                Duration::ZERO,
                random.saturating_sub(step * HURRIED_AT_ONCE),
            )
        } else {
            let Some(known) = self.versions.known() else {
                return Default::default();
            };
            let now_ms = self.versions.shared.clock.now_ms();
            let (shortest, spread) =
                contention.patience(&known.doc.inbox, self.writers, now_ms, put);
            (shortest, random_time(spread))
        };
        let longest = self.patience_max();
        let shortest = shortest.min(longest);
        (shortest, random.min(longest - shortest))
    }
}

/// A random time below `end`, or zero.
fn random_time(end: Duration) -> Duration {
    let micros = u64::try_from(end.as_micros()).unwrap_or(u64::MAX);
    Duration::from_micros(random_below(micros.max(1)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Engine, Options};
    use crate::storage::format::identity::Identity;
    use crate::storage::key::StreamKind;
    use crate::store::memory;
    use crate::types::id::Incarnation;
    use crate::types::time::Clock;

    #[tokio::test(start_paused = true)]
    async fn a_busy_writer_waits_at_most_half_of_its_remaining_time() {
        let engine = Engine::new(memory(), Clock::system(), Options::default());
        let stream = engine.stream(&Identity {
            kind: StreamKind::S2,
            container: Incarnation::fresh(),
            name: "s".try_into().unwrap(),
        });
        let versions = &stream.versions;
        let remaining = versions.put_time();
        let contention = Contention::default();
        let deadline = Deadline::after(remaining);
        let mut timer = CommitTimer::start(versions, &contention, &Inbox::default(), deadline);
        assert!(!timer.hurries);
        assert_eq!(timer.time_left(&contention, 0), remaining / 2);
    }
}
