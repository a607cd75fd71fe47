//! Finds the rate of requests that a throttling store accepts.
//!
//! S3 also refuses some requests for reasons that fewer requests would not change. So the share of refusals decides, and
//! not their number. Above a tolerated share, the limit becomes the rate that the store has just accepted. It then grows
//! slowly at first, because the store's limit is probably near, and ever faster until it is lifted, as in TCP CUBIC.

use std::time::{Duration, Instant};

use crate::runtime::priority::Priority;

/// Share of the clients' requests that the store may refuse without causing a limit. Retries hide that many.
const TOLERATED_FOR_CLIENTS: f64 = 0.2;
/// Share of background requests that the store may refuse. It is lower than that of clients, so that a sweeper or backup
/// slows down before the servers beside it do.
const TOLERATED_IN_BACKGROUND: f64 = 0.1;
/// Refusals beyond the tolerated share that set a limit. Fewer could be chance.
const EXCESS_TO_LIMIT: f64 = 20.0;
/// Such refusals that lower an existing limit. The store is known to throttle then, so fewer are enough.
const EXCESS_TO_LOWER: f64 = 5.0;
/// Time over which the accepted rate is averaged, in seconds.
const AVERAGED_SECS: f64 = 0.5;
/// Part of the accepted rate that becomes the limit.
const DECREASE: f64 = 0.9;
/// Lowest limit in requests per second. S3 accepts more than that for any key prefix.
const RATE_MIN: f64 = 100.0;
/// Age at which a limit has doubled. At twice that age, it has grown sixteenfold.
const DOUBLED_AFTER: Duration = Duration::from_secs(4);
/// Age at which a limit is lifted.
const LIFTED_AFTER: Duration = Duration::from_secs(10);
/// How far the schedule may lag, so that late timers do not lower the rate.
const LAG_MAX: Duration = Duration::from_millis(20);

/// What a response says about the load of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accepted,
    /// The store has responded with 503 or 429.
    Refused,
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    /// Requests per second at the time `since`.
    initial_rate: f64,
    since: Instant,
}

/// Decides when a process may send its next request.
#[derive(Debug)]
pub(crate) struct RequestSchedule {
    limit: Option<Limit>,
    next_turn: Instant,
    /// Accepted requests per second at `last_response`, as an exponential moving average.
    accepted_rate: f64,
    last_response: Instant,
    /// A leaky bucket: each refusal adds one, and each response takes the tolerated share away.
    excess_refusals: f64,
}

impl RequestSchedule {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            limit: None,
            next_turn: now,
            accepted_rate: 0.0,
            last_response: now,
            excess_refusals: 0.0,
        }
    }

    /// The limit in requests per second, if there is one.
    pub(crate) fn rate(&self, now: Instant) -> Option<f64> {
        let limit = self.limit?;
        let age = now.saturating_duration_since(limit.since);
        let growth = age.div_duration_f64(DOUBLED_AFTER).powi(2).exp2();
        (age < LIFTED_AFTER).then_some(limit.initial_rate * growth)
    }

    /// Time for which the next request must wait.
    pub(crate) fn delay(&self, now: Instant) -> Duration {
        self.next_turn.saturating_duration_since(now)
    }

    pub(crate) fn count_request(&mut self, now: Instant) {
        if let Some(rate) = self.rate(now) {
            self.next_turn =
                self.next_turn.max(now - LAG_MAX) + Duration::from_secs_f64(1.0 / rate);
        }
    }

    pub(crate) fn count_response(&mut self, verdict: Verdict, priority: Priority, now: Instant) {
        let elapsed = now.saturating_duration_since(self.last_response);
        self.last_response = now;
        self.accepted_rate *= (-elapsed.as_secs_f64() / AVERAGED_SECS).exp();
        match verdict {
            Verdict::Accepted => self.accepted_rate += 1.0 / AVERAGED_SECS,
            Verdict::Refused => self.excess_refusals += 1.0,
        }
        let tolerated = if priority.serves_client() {
            TOLERATED_FOR_CLIENTS
        } else {
            TOLERATED_IN_BACKGROUND
        };
        self.excess_refusals = (self.excess_refusals - tolerated).max(0.0);

        let excess_max = self.rate(now).map_or(EXCESS_TO_LIMIT, |_| EXCESS_TO_LOWER);
        if self.excess_refusals >= excess_max {
            self.excess_refusals = 0.0;
            let initial_rate = (self.accepted_rate * DECREASE).max(RATE_MIN);
            let earlier = self.limit.replace(Limit {
                initial_rate,
                since: now,
            });
            if earlier.is_none() {
                tracing::warn!(
                    requests_per_second = initial_rate.round(),
                    "the store throttles, so this process limits its requests"
                );
            }
        } else if self.limit.is_some() && self.rate(now).is_none() {
            self.limit = None;
            tracing::info!("the store no longer throttles");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::time::monotonic;

    /// Offers 3,000 requests a second. `accepts` gets the number of requests that were accepted in the current second.
    /// Returns the accepted and the refused requests per second.
    fn run(
        pace: &mut RequestSchedule,
        secs: u32,
        mut accepts: impl FnMut(u32) -> bool,
    ) -> (u32, u32) {
        let mut now = pace.last_response;
        let mut accepted = 0;
        let mut refused = 0;
        for _ in 0..secs {
            let accepted_before = accepted;
            for _ in 0..3_000 {
                now += Duration::from_secs(1) / 3_000;
                if !pace.delay(now).is_zero() {
                    continue;
                }
                pace.count_request(now);
                if accepts(accepted - accepted_before) {
                    accepted += 1;
                    pace.count_response(Verdict::Accepted, Priority::New, now);
                } else {
                    refused += 1;
                    pace.count_response(Verdict::Refused, Priority::New, now);
                }
            }
        }
        (accepted / secs, refused / secs)
    }

    #[test]
    fn requests_are_limited_while_the_store_refuses_many() {
        let mut pace = RequestSchedule::new(monotonic());
        assert_eq!(run(&mut pace, 10, |_| true), (3_000, 0));
        let (accepted, refused) = run(&mut pace, 60, |in_second| in_second < 500);
        assert!(
            accepted > 400 && refused < 50,
            "{accepted} accepted and {refused} refused"
        );
        run(&mut pace, 11, |_| true);
        assert!(pace.limit.is_none());
    }

    #[test]
    fn a_small_share_of_refusals_sets_no_limit() {
        let mut random = fastrand::Rng::with_seed(1);
        for percent in [1, 5, 10] {
            let mut pace = RequestSchedule::new(monotonic());
            let (accepted, refused) = run(&mut pace, 20, |_| random.u32(..100) >= percent);
            assert!(accepted + refused >= 2_999, "{percent} %");
        }
    }

    #[test]
    fn one_burst_of_refusals_lowers_the_limit_once() {
        let mut pace = RequestSchedule::new(monotonic());
        run(&mut pace, 10, |_| true);
        let now = pace.last_response;
        for _ in 0..500 {
            pace.count_response(Verdict::Refused, Priority::New, now);
        }
        assert!((2_690.0..2_710.0).contains(&pace.rate(now).unwrap()));
    }

    #[test]
    fn background_work_slows_down_before_clients_do() {
        for (priority, is_limited) in [(Priority::New, false), (Priority::Background, true)] {
            let now = monotonic();
            let mut pace = RequestSchedule::new(now);
            for _ in 0..100 {
                pace.count_response(Verdict::Refused, priority, now);
                for _ in 0..5 {
                    pace.count_response(Verdict::Accepted, priority, now);
                }
            }
            assert_eq!(pace.rate(now).is_some(), is_limited);
        }
    }
}
