//! Exponential backoff between the attempts of an operation.
//!
//! [`Delays`] is the sequence of delays, for a caller that has its own rule for giving up. [`Backoff`] adds jitter and a
//! deadline. Writers that have lost a compare-and-swap race need the jitter, or they would collide again.

use std::time::Duration;

use crate::types::id::random_below;
use crate::types::time::Deadline;

/// The longest pause of a [`Backoff`].
const PAUSE_MAX: Duration = Duration::from_secs(1);
const MILLISECOND: Duration = Duration::from_millis(1);

/// Delays that double up to a maximum.
#[derive(Debug)]
pub struct Delays {
    next: Duration,
    max: Duration,
}

impl Delays {
    /// Delays that begin with `first`, and double up to `max`.
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { next: first, max }
    }

    /// Returns the next delay.
    pub fn advance(&mut self) -> Duration {
        let delay = self.next.min(self.max);
        self.next = delay * 2;
        delay
    }

    /// Returns a random number of whole milliseconds below the next delay, which is known as full jitter.
    pub(crate) fn advance_with_jitter(&mut self) -> Duration {
        Duration::from_millis(random_below(whole_ms(self.advance())))
    }
}

/// Exponential backoff with full jitter, until a deadline.
#[derive(Debug)]
pub struct Backoff {
    deadline: Deadline,
    delays: Delays,
    has_paused: bool,
}

impl Backoff {
    /// Creates a backoff whose first delay is at most twice the `unit`.
    pub fn new(unit: Duration, deadline: Deadline) -> Self {
        let unit = Duration::from_millis(whole_ms(unit).max(1));
        Self {
            deadline,
            delays: Delays::new(unit * 2, PAUSE_MAX),
            has_paused: false,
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
    pub async fn may_start_over(&mut self) -> bool {
        if self.has_paused && self.deadline.has_passed() {
            return false;
        }
        self.pause().await;
        true
    }

    /// Pauses, at most until the deadline.
    pub async fn pause(&mut self) {
        self.has_paused = true;
        let pause = MILLISECOND + self.delays.advance_with_jitter();
        tokio::time::sleep(pause.min(self.deadline.remaining())).await;
    }
}

fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
