//! What responses say about the time of the store, and the corrected time.
//!
//! Timestamps, retention and leases need processes to agree roughly on the time, and the store is the only clock that
//! they share. A response that contradicts the earlier ones is not believed at once, because it may come from a cache.
//! See `docs/design/failures.md`.
//!
//! A header `Date` has whole seconds, and was made at some moment between the request and its response. So a process only knows
//! a period in which the time of the store lies. Further responses narrow it.
//!
//! The **corrected time** depends on the true difference between the local clock and the store:
//!
//! | difference | corrected time |
//! |---|---|
//! | up to 2 s | the local time |
//! | 2 to 4 s | moves evenly from the local time to that of the store |
//! | 4 s or more | the time of the store |
//!
//! So the corrected times of two machines never differ by more than their clocks do. With a correction that began at once,
//! two clocks on either side of the limit would be seconds apart.

/// Difference to the store up to which the local time is not corrected.
pub(crate) const TOLERANCE_MS: i64 = 2_000;
/// The most that a time loses when it is truncated to whole seconds.
const ROUNDED_OFF_MS: u64 = 999;
/// Time in which a clock may gain or lose a millisecond.
const DRIFT_EVERY_MS: u64 = 10_000;
/// Time for which all responses must contradict the earlier ones to replace them.
const DISSENT_MS_MIN: u64 = 30_000;
/// Difference to the earlier responses from which on a shorter time is enough, and that time.
const FAR_MS: u64 = 60_000;
const FAR_DISSENT_MS_MIN: u64 = 2_000;

/// The two clocks of a machine at one moment.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    pub(crate) wall_ms: u64,
    pub(crate) steady_ms: u64,
}

impl Reading {
    /// Shortest time that may have passed since an earlier reading. The wall clock may have been set forward.
    fn shortest_ms_since(self, earlier: Self) -> u64 {
        let ms = self.steady_ms.saturating_sub(earlier.steady_ms);
        ms.saturating_sub(error_ms(ms))
    }

    /// Longest time that may have passed. The steady clock may have stopped, and the wall clock may have been set back.
    pub(crate) fn longest_ms_since(self, earlier: Self) -> u64 {
        let ms = self.steady_ms.saturating_sub(earlier.steady_ms);
        let ms = ms.max(self.wall_ms.saturating_sub(earlier.wall_ms));
        ms.saturating_add(error_ms(ms))
    }
}

/// Largest error of a measured duration, from rounding and drift.
fn error_ms(duration_ms: u64) -> u64 {
    1 + duration_ms / DRIFT_EVERY_MS
}

/// Bounds of a time that is not known exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period {
    /// The lower bound, in milliseconds since 1970.
    pub earliest_ms: u64,
    /// The upper bound, in milliseconds since 1970.
    pub latest_ms: u64,
}

impl Period {
    /// Bounds the store's time at `now`, given that it reported `store_ms` for a request that was sent at `sent`.
    pub(crate) fn reported(store_ms: u64, sent: Reading, now: Reading) -> Self {
        let latest_ms = store_ms
            .saturating_add(ROUNDED_OFF_MS)
            .saturating_add(now.longest_ms_since(sent));
        Self {
            earliest_ms: store_ms,
            latest_ms,
        }
    }

    /// The time in this period that is nearest to another one.
    pub(crate) fn nearest_ms(self, to_ms: u64) -> u64 {
        to_ms.max(self.earliest_ms).min(self.latest_ms)
    }

    /// Time between two periods; 0 if they overlap.
    fn distance_ms(self, other: Self) -> u64 {
        self.earliest_ms
            .max(other.earliest_ms)
            .saturating_sub(self.latest_ms.min(other.latest_ms))
    }

    /// The distance between the bounds.
    pub fn length_ms(self) -> u64 {
        self.latest_ms.saturating_sub(self.earliest_ms)
    }
}

/// The best lower and upper bound of some responses that agree, each with the moment for which it was found.
#[derive(Clone, Copy, Debug)]
struct Bounds {
    earliest: (u64, Reading),
    latest: (u64, Reading),
}

impl Bounds {
    fn new(reported: Period, now: Reading) -> Self {
        Self {
            earliest: (reported.earliest_ms, now),
            latest: (reported.latest_ms, now),
        }
    }

    /// Adds a response, unless it contradicts the earlier ones.
    fn narrowed(self, reported: Period, now: Reading) -> Option<Self> {
        let known = self.at(now);
        let new = Self::new(reported, now);
        let earliest = if known.earliest_ms < reported.earliest_ms {
            new.earliest
        } else {
            self.earliest
        };
        let latest = if reported.latest_ms < known.latest_ms {
            new.latest
        } else {
            self.latest
        };
        (known.distance_ms(reported) == 0).then_some(Self { earliest, latest })
    }

    fn at(self, now: Reading) -> Period {
        Period {
            earliest_ms: self
                .earliest
                .0
                .saturating_add(now.shortest_ms_since(self.earliest.1)),
            latest_ms: self
                .latest
                .0
                .saturating_add(now.longest_ms_since(self.latest.1)),
        }
    }

    fn corrected(self, now: Reading) -> Period {
        let Period {
            earliest_ms,
            latest_ms,
        } = self.at(now);
        Period {
            earliest_ms: corrected_ms(now.wall_ms, earliest_ms),
            latest_ms: corrected_ms(now.wall_ms, latest_ms),
        }
    }
}

/// The latest responses, if they all contradict the earlier ones but agree with each other.
#[derive(Clone, Copy, Debug)]
struct Dissent {
    bounds: Bounds,
    since: Reading,
    responses: u32,
    /// Whether the contradiction is larger than a cache or the servers of one store would explain.
    is_far: bool,
}

impl Dissent {
    /// Whether these responses should replace the earlier ones, because they confirm the local clock or have persisted.
    fn prevails(self, now: Reading) -> bool {
        let confirms_local_clock = self.bounds.corrected(now)
            == Period {
                earliest_ms: now.wall_ms,
                latest_ms: now.wall_ms,
            };
        let (responses_min, ms_min) = if self.is_far {
            (2, FAR_DISSENT_MS_MIN)
        } else {
            (3, DISSENT_MS_MIN)
        };
        confirms_local_clock
            || self.responses >= responses_min && now.longest_ms_since(self.since) >= ms_min
    }
}

/// The time of the store, by the responses so far.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreTime {
    bounds: Bounds,
    dissent: Option<Dissent>,
    /// Moment of the last response.
    pub measured: Reading,
}

impl StoreTime {
    pub(crate) fn new(reported: Period, now: Reading) -> Self {
        Self {
            bounds: Bounds::new(reported, now),
            dissent: None,
            measured: now,
        }
    }

    /// Adds a response. A single one that contradicts the others may come from a cache, or from a server with a wrong clock.
    pub(crate) fn narrowed(self, reported: Period, now: Reading) -> Self {
        if let Some(bounds) = self.bounds.narrowed(reported, now) {
            return Self {
                bounds,
                dissent: None,
                measured: now,
            };
        }
        let continued = self.dissent.and_then(|earlier| {
            Some(Dissent {
                bounds: earlier.bounds.narrowed(reported, now)?,
                responses: earlier.responses.saturating_add(1),
                ..earlier
            })
        });
        let is_far = self.bounds.at(now).distance_ms(reported) > FAR_MS;
        let dissent = continued.unwrap_or(Dissent {
            bounds: Bounds::new(reported, now),
            since: now,
            responses: 1,
            is_far,
        });
        if dissent.prevails(now) {
            Self {
                bounds: dissent.bounds,
                dissent: None,
                measured: now,
            }
        } else {
            Self {
                dissent: Some(dissent),
                measured: now,
                ..self
            }
        }
    }

    /// Whether the last response was far from all others, so that another one must decide.
    pub(crate) fn is_disputed(self) -> bool {
        self.dissent.is_some_and(|dissent| dissent.is_far)
    }

    /// Bounds of the corrected time. They are equal if the local clock is known to need no correction.
    pub(crate) fn corrected(self, now: Reading) -> Period {
        self.bounds.corrected(now)
    }
}

fn corrected_ms(local_ms: u64, store_ms: u64) -> u64 {
    let excess_ms = local_ms
        .abs_diff(store_ms)
        .saturating_sub(TOLERANCE_MS.unsigned_abs());
    let correction_ms = excess_ms.saturating_mul(2);
    store_ms.clamp(
        local_ms.saturating_sub(correction_ms),
        local_ms.saturating_add(correction_ms),
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const START_MS: u64 = 1_000_000_000;

    fn at(ms: u64) -> Reading {
        Reading {
            wall_ms: START_MS + ms,
            steady_ms: ms,
        }
    }

    /// The response to a request from `sent_ms` to `answered_ms`, which a store with this offset has executed in between.
    fn response(offset_ms: i64, [sent_ms, executed_ms, answered_ms]: [u64; 3]) -> Period {
        let date_ms = (START_MS + executed_ms).saturating_add_signed(offset_ms) / 1_000 * 1_000;
        Period::reported(date_ms, at(sent_ms), at(answered_ms))
    }

    #[test]
    fn further_responses_narrow_the_period_to_the_duration_of_a_request() {
        let mut known = StoreTime::new(response(60_345, [0, 5, 10]), at(10));
        assert!(known.corrected(at(10)).length_ms() > 1_000);
        for ms in (10..1_010).step_by(10) {
            known = known.narrowed(response(60_345, [ms, ms + 5, ms + 10]), at(ms + 10));
        }
        assert!(known.corrected(at(1_010)).length_ms() < 25, "{known:?}");
    }

    #[test]
    fn responses_that_contradict_the_earlier_ones_replace_them_only_if_they_persist() {
        // The offset of the first response, that of the others, which come every ten seconds, and how many of these it takes.
        for (first_ms, later_ms, needed) in [
            (0, 3_600_000, 2),
            (0, -3_600_000, 2),
            (0, -9_000, 4),
            (9_000, 0, 1),
            (3_600_000, 0, 1),
        ] {
            let mut known = StoreTime::new(response(first_ms, [0; 3]), at(0));
            for number in 1..=needed {
                let ms = number * 10_000;
                let reported = response(later_ms, [number * 10_000; 3]);
                known = known.narrowed(reported, at(ms));
                assert_eq!(
                    known.bounds.at(at(ms)).distance_ms(reported) == 0,
                    number == needed,
                    "{first_ms} {later_ms} {number}"
                );
            }
        }
    }

    proptest! {
        #[test]
        fn corrections_never_increase_the_difference_between_two_clocks(a in 0..12_000u64, b in 0..12_000u64) {
            prop_assert!(corrected_ms(a, 6_000).abs_diff(corrected_ms(b, 6_000)) <= a.abs_diff(b));
            prop_assert!(corrected_ms(a, 6_000).abs_diff(6_000) <= 2_000);
        }

        #[test]
        fn the_corrected_time_lies_within_its_bounds_however_late_the_responses_are(
            offset_ms in -6_000..6_000i64,
            steps in prop::collection::vec([0..3_000u64, 0..3_000, 0..3_000], 1..20),
        ) {
            let mut known = None::<StoreTime>;
            let mut now_ms = 0;
            for step in steps {
                let times = step.map(|ms| {
                    now_ms += ms;
                    now_ms
                });
                let reported = response(offset_ms, times);
                let now = at(now_ms);
                let next = known.map_or(StoreTime::new(reported, now), |known| known.narrowed(reported, now));
                let true_ms = corrected_ms(now.wall_ms, now.wall_ms.saturating_add_signed(offset_ms));
                prop_assert_eq!(next.corrected(now).nearest_ms(true_ms), true_ms);
                known = Some(next);
            }
        }
    }
}
