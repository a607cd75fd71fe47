//! Fits the wait of a follower's long polls to the timeout of a gateway.
//!
//! A gateway ends a request that is quiet for too long, which looks like an outage. The follower then sends one request without
//! a wait, which tells the two apart, and lets the next ones wait for a shorter time.

use std::time::Duration;

use crate::types::time::Deadline;

/// Some gateways stop waiting after 29 seconds.
const WAIT_SECS: u64 = 20;
/// Time after which the follower tries the full wait again, because the restart of a server also cuts off a long poll.
const SHORTENED_TIME: Duration = Duration::from_secs(600);
/// A request that fails sooner has not reached the timeout of a gateway.
pub const GATEWAY_TIMEOUT_MIN: Duration = Duration::from_millis(800);
/// Pause after a long poll without events. A function that has little time does not wait at all.
const IDLE_PAUSE: Duration = Duration::from_millis(250);
/// Pause between two requests behind a gateway that allows no long poll.
const POLL_PAUSE: Duration = Duration::from_secs(1);

/// The time for which the next long poll may wait.
#[derive(Debug, Default)]
pub struct WaitLimit {
    /// A shorter wait in seconds, and until when it applies.
    shortened: Option<(u64, Deadline)>,
}

impl WaitLimit {
    /// The wait in seconds. `None` if not even one second fits, so that the follower must poll.
    pub fn secs(&self) -> Option<u64> {
        match self.shortened {
            Some((secs, until)) if !until.has_passed() => (secs > 0).then_some(secs),
            _ => Some(WAIT_SECS),
        }
    }

    /// The pause after a request that has brought no event.
    pub fn idle_pause(&self) -> Duration {
        self.secs().map_or(POLL_PAUSE, |_| IDLE_PAUSE)
    }

    /// Records that a long poll was cut off after this time. A quarter of that time is left for the latency.
    pub fn note_cut(&mut self, after: Duration) {
        let secs = (after * 3 / 4).as_secs().min(WAIT_SECS);
        self.shortened = Some((secs, Deadline::after(SHORTENED_TIME)));
    }
}
