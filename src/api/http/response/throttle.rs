//! Ends a live read early enough for Lambda to deliver what it has sent.
//!
//! Lambda streams the first 6 MiB of a response at once, and the rest at 2 MiB a second. If the bytes are not through at the
//! function's deadline, AWS cuts the response before its last event, and resets the environment.
//!
//! A function cannot see how many bytes still wait in sockets. So it computes when Lambda will have sent them, and admits
//! a part only if that is before the read's wait deadline. A client that is slower than Lambda can still be cut off.

use std::time::{Duration, Instant};

use http::Extensions;

use crate::api::http::error::HttpError;
use crate::api::http::gateway::{GatewayLimits, response_ends};
use crate::types::time::monotonic;

/// The start of a response, which Lambda does not throttle.
const BURST_BYTES: u64 = 6 * 1024 * 1024;
/// The rate at which Lambda streams the rest.
const BYTES_PER_SEC: u32 = 2 * 1024 * 1024;
/// Lambda cuts a response at 200 MB. This leaves room for the last event.
const RESPONSE_BYTES_MAX: u64 = 199_000_000;

/// Request extension of a function that streams its response. A live read counts its parts in a copy.
///
/// Requests to a Web Function have none, because AWS documents no such limits for them.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Throttle {
    sent_bytes: u64,
    /// When Lambda will have sent all admitted parts. It is `None` before the first one.
    through_at: Option<Instant>,
}

impl Throttle {
    /// Returns the throttle of a request, if it has one.
    pub(crate) fn of(extensions: &Extensions) -> Option<Self> {
        extensions.get().copied()
    }

    /// Counts the next part of a response, if Lambda can send it before the wait deadline of `gateway`.
    ///
    /// Fails if the response must end without this part. The first part is always admitted, because no other response would
    /// have more time for it.
    pub(crate) fn admit(
        &mut self,
        part_bytes: usize,
        gateway: &GatewayLimits,
    ) -> Result<(), HttpError> {
        let total_bytes = self.sent_bytes + part_bytes as u64;
        let throttled_bytes = total_bytes.saturating_sub(self.sent_bytes.max(BURST_BYTES));
        let transfer = Duration::from_secs(throttled_bytes) / BYTES_PER_SEC;
        let now = monotonic();
        let through_at = self.through_at.map_or(now, |earlier| earlier.max(now)) + transfer;
        let is_late = through_at > now + gateway.wait_deadline.remaining();
        if self.sent_bytes > 0 && (is_late || total_bytes > RESPONSE_BYTES_MAX) {
            return Err(response_ends());
        }
        self.sent_bytes = total_bytes;
        self.through_at = Some(through_at);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::time::Deadline;

    const MIB: usize = 1024 * 1024;

    /// Offers parts to a response, with a pause after each. Returns how many it admits.
    async fn admitted(wait_secs: u64, pause_secs: u64, parts: &[usize]) -> usize {
        let deadline = Deadline::after(Duration::from_secs(wait_secs));
        let gateway = GatewayLimits {
            wait_deadline: deadline,
            response_deadline: deadline,
            buffered_bytes_max: None,
            keeps_running: false,
        };
        let mut throttle = Throttle::default();
        for (index, bytes) in parts.iter().enumerate() {
            if throttle.admit(*bytes, &gateway).is_err() {
                return index;
            }
            tokio::time::advance(Duration::from_secs(pause_secs)).await;
        }
        parts.len()
    }

    #[tokio::test(start_paused = true)]
    async fn only_bytes_beyond_the_burst_take_time() {
        assert_eq!(admitted(59, 0, &[MIB; 200]).await, 6 + 118);
        assert_eq!(admitted(59, 0, &[5 * MIB; 40]).await, 24);
    }

    #[tokio::test(start_paused = true)]
    async fn parts_of_less_than_a_millisecond_add_up() {
        let parts = [vec![122 * MIB], vec![1_024; 3_000]].concat();
        assert_eq!(admitted(59, 0, &parts).await, 1 + 2_048);
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_in_which_a_part_is_sent_counts_once() {
        let parts = [vec![8 * MIB], vec![2 * MIB; 100]].concat();
        assert_eq!(admitted(59, 1, &parts).await, 59);
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_saves_no_time_for_later_parts() {
        assert_eq!(admitted(59, 50, &[6 * MIB, 18 * MIB]).await, 2);
        assert_eq!(admitted(59, 50, &[6 * MIB, 19 * MIB]).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_part_without_time_is_left_out_unless_it_is_the_first() {
        assert_eq!(admitted(59, 0, &[1, 130 * MIB]).await, 1);
        assert_eq!(admitted(59, 0, &[130 * MIB, 1]).await, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_stays_below_the_size_at_which_lambda_cuts_it() {
        assert_eq!(admitted(899, 0, &[1_000_000; 300]).await, 199);
    }
}
