//! Exponential backoff between attempts that lost a compare-and-swap race.
//!
//! Writers that retried at once would collide again. So each delay is random, and its upper bound doubles with every
//! attempt, up to one second. No delay extends beyond the caller's deadline.

use std::time::Duration;

use crate::types::id::random_below;
use crate::types::time::Deadline;

const PAUSE_MS_MAX: u64 = 1_000;

/// Exponential backoff with full jitter, until a deadline.
#[derive(Debug)]
pub struct Backoff {
    deadline: Deadline,
    unit: Duration,
    attempts: u32,
}

impl Backoff {
    /// Creates a backoff whose first delay is at most twice the `unit`.
    #[must_use]
    pub fn new(unit: Duration, deadline: Deadline) -> Self {
        Self {
            deadline,
            unit,
            attempts: 0,
        }
    }

    /// Pauses before the next attempt; false, without a pause, once the deadline has passed.
    pub async fn may_retry(&mut self) -> bool {
        if self.deadline.has_passed() {
            return false;
        }
        self.pause().await;
        true
    }

    /// Like [`Self::may_retry`], but allows the first retry even after the deadline. One silent write can outlast the deadline,
    /// and must not fail an operation that can start over.
    pub(crate) async fn may_start_over(&mut self) -> bool {
        if self.attempts > 0 && self.deadline.has_passed() {
            return false;
        }
        self.pause().await;
        true
    }

    /// Pauses, at most until the deadline.
    pub async fn pause(&mut self) {
        self.attempts += 1;
        let unit_ms = u64::try_from(self.unit.as_millis())
            .unwrap_or(u64::MAX)
            .max(1);
        let longest_ms = unit_ms
            .saturating_mul(1 << self.attempts.min(10))
            .min(PAUSE_MS_MAX);
        let pause = Duration::from_millis(1 + random_below(longest_ms));
        tokio::time::sleep(pause.min(self.deadline.remaining())).await;
    }
}
