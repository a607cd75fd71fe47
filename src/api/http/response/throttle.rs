//! Ends a live read early enough for Lambda to deliver what it has sent.
//!
//! Lambda streams the first 6 MiB of a response at once, and the rest at 2 MiB a second. If the bytes are not through at the
//! function's deadline, AWS cuts the response before its last event, and resets the environment.
//!
//! A function cannot see how many bytes still wait in sockets. So each byte beyond the first 6 MiB moves the read's wait
//! deadline forward by the time that Lambda needs for it, which is enough even if none of them has left yet.

use std::time::Duration;

use http::Extensions;

use crate::api::http::error::HttpError;
use crate::api::http::gateway::{GatewayLimits, response_ends};
use crate::types::time::Deadline;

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
}

impl Throttle {
    /// Returns the throttle of a request, if it has one.
    pub(crate) fn of(extensions: &Extensions) -> Option<Self> {
        extensions.get().copied()
    }

    /// Counts the next part of a response, and takes the time for its transfer off the wait deadline of `gateway`.
    ///
    /// Fails if the response must end without this part. The first part is always admitted, because no other response would
    /// have more time for it.
    pub(crate) fn admit(
        &mut self,
        part_bytes: usize,
        gateway: &mut GatewayLimits,
    ) -> Result<(), HttpError> {
        let total_bytes = self.sent_bytes + part_bytes as u64;
        let throttled_bytes = total_bytes.saturating_sub(self.sent_bytes.max(BURST_BYTES));
        let transfer = Duration::from_secs(throttled_bytes) / BYTES_PER_SEC;
        let left = gateway.wait_deadline.remaining();
        if self.sent_bytes > 0 && (transfer > left || total_bytes > RESPONSE_BYTES_MAX) {
            return Err(response_ends());
        }
        self.sent_bytes = total_bytes;
        gateway.wait_deadline = Deadline::after(left.saturating_sub(transfer));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1024 * 1024;

    /// Offers parts to a response. Returns how many it admits, and the time for which it may then still wait.
    fn offer(wait_secs: u64, parts: &[usize]) -> (usize, Duration) {
        let deadline = Deadline::after(Duration::from_secs(wait_secs));
        let mut gateway = GatewayLimits {
            wait_deadline: deadline,
            response_deadline: deadline,
            buffered_bytes_max: None,
            keeps_running: false,
        };
        let mut throttle = Throttle::default();
        let admitted = parts
            .iter()
            .take_while(|bytes| throttle.admit(**bytes, &mut gateway).is_ok())
            .count();
        (admitted, gateway.wait_deadline.remaining())
    }

    #[tokio::test(start_paused = true)]
    async fn only_bytes_beyond_the_burst_shorten_a_wait() {
        assert_eq!(offer(59, &[MIB; 6]), (6, Duration::from_secs(59)));
        assert_eq!(offer(59, &[5 * MIB; 2]), (2, Duration::from_secs(57)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_part_without_time_is_left_out_unless_it_is_the_first() {
        assert_eq!(offer(59, &[1, 130 * MIB]), (1, Duration::from_secs(59)));
        assert_eq!(offer(59, &[130 * MIB, 1]), (1, Duration::ZERO));
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_stays_below_the_size_at_which_lambda_cuts_it() {
        assert_eq!(offer(899, &[1_000_000; 300]).0, 199);
    }
}
