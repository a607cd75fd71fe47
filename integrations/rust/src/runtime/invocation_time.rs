//! How much time an application's own Lambda function has for a request or a batch of messages.
//!
//! The library's handlers must respond before AWS ends the invocation, or the events that they have finished would come
//! again.

use std::time::Duration;

use crate::types::time::wall_ms;

/// Longest time limit of a function. Also used if an emulator sends no deadline, or one in the past.
pub const TIME_MAX: Duration = Duration::from_secs(15 * 60);
/// A function keeps this much of its own time for the response.
const RESERVE: Duration = Duration::from_millis(500);
/// A request that seems older comes from a sample event.
pub(crate) const AGE_MS_MAX: u64 = 300_000;

/// Subtracts a reserve, which takes at most a tenth of the time.
pub(crate) fn without_reserve(time: Duration, reserve: Duration) -> Duration {
    time - reserve.min(time / 10)
}

/// The time for work in an invocation with this deadline. Emulators can send no deadline, or one far in the past.
pub(crate) fn time_until(deadline_ms: u64) -> Duration {
    let now_ms = wall_ms();
    if deadline_ms.saturating_add(AGE_MS_MAX) < now_ms {
        return TIME_MAX;
    }
    let left = Duration::from_millis(deadline_ms.saturating_sub(now_ms));
    without_reserve(left.min(TIME_MAX), RESERVE)
}
