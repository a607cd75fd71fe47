//! Decides when a journal is worth its cost, and when a second one is (*pure*).
//!
//! A journal saves PUTs only if several streams share each entry. Otherwise it just adds latency, and makes reads by
//! other processes dearer. [`Demand`] counts appends and streams per second, and decides whether a journal is opened,
//! whether streams are attached, whether entries wait for their interval, and whether there is a second journal. A stream
//! that is attached stays so at any load. A wrong decision affects only cost and latency.

use std::collections::HashSet;

use crate::storage::frame::Place;
use crate::types::id::StreamHash;

/// Period in which appends are counted.
const PERIOD_MS: u64 = 1_000;
/// Time without appends after which a server counts as quiet.
const QUIET_AFTER_MS: u64 = 10 * PERIOD_MS;
/// Multiple of `appends_min` that counts as a burst, which gets a journal before the period has ended.
const BURST_FACTOR: u64 = 10;
/// Multiple of `appends_min` that gets a second journal, if it lasts for `CROWDED_PERIODS` periods.
const CROWDED_FACTOR: u64 = 300;
const CROWDED_PERIODS: u8 = 3;
/// Time for which the second journal outlasts that load, because each stream that changes its journal costs a PUT.
const CROWDED_FOR_MS: u64 = 60 * PERIOD_MS;

/// One of the journals that a process can write at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Lane {
    pub(crate) place: Place,
    /// The second journal takes half of the streams of a crowded server. Each entry is then prepared in half the time, and a client
    /// that appends without a pause less often arrives just after the entry for its stream has left.
    pub(super) is_second: bool,
}

/// Appends of this process in the last seconds.
#[derive(Debug, Default)]
pub(crate) struct Demand {
    since_ms: u64,
    appends: u64,
    streams: HashSet<StreamHash>,
    is_high: bool,
    /// Consecutive periods whose load was above [`CROWDED_FACTOR`] times `appends_min`.
    crowded: u8,
    crowded_until_ms: u64,
}

impl Demand {
    /// Counts an append. Returns whether there are so many appends, to so many streams, that a journal saves requests.
    pub(crate) fn count(
        &mut self,
        hash: &StreamHash,
        now_ms: u64,
        appends_min: u64,
        streams_min: usize,
    ) -> bool {
        let elapsed_ms = now_ms.saturating_sub(self.since_ms);
        if elapsed_ms >= PERIOD_MS {
            let appends = self.appends * PERIOD_MS / elapsed_ms;
            let is_crowded = appends > appends_min.saturating_mul(CROWDED_FACTOR);
            self.crowded = if is_crowded {
                self.crowded.saturating_add(1)
            } else {
                0
            };
            if self.crowded >= CROWDED_PERIODS {
                self.crowded_until_ms = now_ms + CROWDED_FOR_MS;
            }
            // Hysteresis: a busy server counts as quiet only below half the threshold.
            let appends_min = if self.is_high {
                appends_min / 2
            } else {
                appends_min
            };
            self.is_high = appends >= appends_min && self.streams.len() >= streams_min;
            self.since_ms = now_ms;
            self.appends = 0;
            self.streams.clear();
        }
        self.appends += 1;
        if self.streams.len() < streams_min {
            self.streams.insert(*hash);
        }
        self.is_high |= self.appends > appends_min.saturating_mul(BURST_FACTOR)
            && self.streams.len() >= streams_min;
        self.is_high || appends_min == 0
    }

    /// Whether there were enough appends for a journal in the last seconds.
    pub(crate) fn is_high(&self, now_ms: u64) -> bool {
        self.is_high && now_ms.saturating_sub(self.since_ms) < QUIET_AFTER_MS
    }

    /// Whether there were enough appends for two journals in the last minute.
    pub(crate) fn is_crowded(&self, now_ms: u64) -> bool {
        now_ms < self.crowded_until_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a journal pays after three seconds of appends.
    fn is_high(appends_per_second: u64, streams: u8) -> bool {
        let mut demand = Demand::default();
        let mut is_high = false;
        for (n, stream) in (0..3 * appends_per_second).zip((0..streams).cycle()) {
            let now_ms = 1_000_000 + n * 1_000 / appends_per_second;
            is_high = demand.count(&StreamHash::from_bytes([stream; 20]), now_ms, 10, 4);
        }
        is_high
    }

    #[test]
    fn a_server_without_appends_is_quiet_after_some_seconds() {
        let mut demand = Demand::default();
        for now_ms in (1_000_000..1_002_500).step_by(20) {
            demand.count(
                &StreamHash::from_bytes([(now_ms % 7) as u8; 20]),
                now_ms,
                10,
                4,
            );
        }
        assert!(demand.is_high(1_005_000) && !demand.is_high(1_015_000));
    }

    #[test]
    fn a_journal_pays_for_many_appends_to_several_streams() {
        assert!(is_high(20, 10));
        assert!(!is_high(5, 5), "few appends");
        assert!(!is_high(100, 2), "few streams");
    }
}
