//! Tells a busy writer from an occasional one (*pure*).
//!
//! A *busy* writer will soon have another group, so other processes can rely on it to commit the inbox. Its last group
//! had several callers, as on a loaded server, or its callers hardly pause. Every other writer is *occasional*, like a function
//! that gets requests at random times, and may never come back. A new writer begins as an occasional one.

use std::time::Duration;

/// Mean pause between two groups below which a writer is busy, in durations of a PUT.
const BUSY_PAUSE_PUTS: f64 = 0.75;
/// Longest pause that enters the mean, in durations of a PUT, so that a writer soon recovers from an idle hour. After such a
/// pause, the callers of the last group are gone.
const PAUSE_PUTS_MAX: u32 = 16;
/// Groups over which the pauses are averaged.
const MEAN_GROUPS: u32 = 8;

/// How many callers a writer has had while it committed a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Callers {
    One,
    Several,
}

impl Callers {
    /// The callers of a group with this many batches of its own process, behind which `queued` batches wait.
    pub(crate) fn of(batches: usize, queued: usize) -> Self {
        if batches > 1 || queued > 0 {
            Self::Several
        } else {
            Self::One
        }
    }
}

/// The pauses and the callers of a writer's recent groups.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// When the last group was answered.
    answered_ms: Option<u64>,
    /// Time between the last group and the current one; `None` for the first group.
    pause: Option<Duration>,
    /// Moving average of the pauses.
    mean_pause: Option<Duration>,
    /// Whether the last group had several callers, and no long pause has followed.
    had_several_callers: bool,
}

impl Pace {
    /// Notes that a group begins. `put` is the duration of a PUT.
    pub(super) fn begin(&mut self, now_ms: u64, put: Duration) {
        let Some(answered_ms) = self.answered_ms else {
            return;
        };
        let pause = Duration::from_millis(now_ms.saturating_sub(answered_ms));
        self.pause = Some(pause);
        let counted = pause.min(put * PAUSE_PUTS_MAX);
        self.had_several_callers &= counted == pause;
        let mean = self.mean_pause.unwrap_or(counted);
        self.mean_pause = Some((mean * (MEAN_GROUPS - 1) + counted) / MEAN_GROUPS);
    }

    /// Notes that a group has been answered.
    pub(super) fn end(&mut self, now_ms: u64, callers: Callers) {
        self.answered_ms = Some(now_ms);
        self.had_several_callers = callers == Callers::Several;
    }

    /// Whether the writer gets its appends one at a time, and with pauses between them.
    pub(super) fn is_occasional(&self, put: Duration) -> bool {
        !self.had_several_callers && self.mean_pause() >= put.mul_f64(BUSY_PAUSE_PUTS)
    }

    pub(super) fn had_several_callers(&self) -> bool {
        self.had_several_callers
    }

    /// Time for which the writer was idle before the current group.
    pub(super) fn pause(&self) -> Duration {
        self.pause.unwrap_or(Duration::MAX)
    }

    /// Mean time for which the writer was idle before its recent groups.
    pub(super) fn mean_pause(&self) -> Duration {
        self.mean_pause.unwrap_or(Duration::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUT: Duration = Duration::from_millis(40);

    /// Commits a group after a pause. Returns whether the writer was occasional meanwhile.
    fn commit(pace: &mut Pace, pause_ms: u64, callers: Callers) -> bool {
        let now_ms = pace.answered_ms.unwrap_or(0) + pause_ms;
        pace.begin(now_ms, PUT);
        let is_occasional = pace.is_occasional(PUT);
        pace.end(now_ms + 40, callers);
        is_occasional
    }

    #[test]
    fn a_writer_without_pauses_is_busy_from_its_second_group_and_soon_after_an_idle_hour() {
        let mut pace = Pace::default();
        assert!(commit(&mut pace, 1, Callers::One));
        assert!(!commit(&mut pace, 1, Callers::One));
        assert!(commit(&mut pace, 3_600_000, Callers::One));
        let occasional = (0..100).filter(|_| commit(&mut pace, 1, Callers::One));
        assert_eq!(occasional.count(), 7);
    }

    #[test]
    fn several_callers_make_a_writer_busy_for_its_next_group() {
        let mut pace = Pace::default();
        assert!(commit(&mut pace, 500, Callers::Several));
        assert!(!commit(&mut pace, 500, Callers::One));
        assert!(commit(&mut pace, 500, Callers::Several));
        assert!(commit(&mut pace, 700, Callers::One), "after a long pause");
    }
}
