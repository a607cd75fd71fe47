//! Trims that readers do not see yet (*pure*).
//!
//! Applications end a stream with its last records and a trim, often in one batch. Readers that follow the stream, or open a
//! read a moment later, must still get these records. So a trim takes effect some seconds after it was appended.
//!
//! The trim is committed at once, with the time at which it takes effect, so it survives a crash and needs no second
//! commit. Readers must therefore use `trimmed_to` instead of the field `trim_point`.

use crate::storage::format::manifest::{LogState, PendingTrim};

/// Time from the append of a trim until it takes effect.
pub const TRIM_DELAY_MS: u64 = 10_000;
/// Trims that are kept apart. Later ones are combined.
const PENDING_MAX: usize = 2;

impl LogState {
    /// Adds a trim that was appended at `now_ms`.
    pub(crate) fn trim_later(&mut self, to: u64, now_ms: u64) {
        if to <= self.last_trim() {
            return;
        }
        let trim = PendingTrim {
            to,
            at_ms: now_ms.saturating_add(TRIM_DELAY_MS),
        };
        if self.pending_trims.len() == PENDING_MAX {
            // Replace the newest pending trim. The older ones keep their times, so that frequent trims cannot postpone
            // each other forever.
            self.pending_trims.pop();
        }
        self.pending_trims.push(trim);
    }

    /// Sequence number of the first record that is not trimmed at this time.
    #[must_use]
    pub(crate) fn trimmed_to(&self, now_ms: u64) -> u64 {
        let effective = self
            .pending_trims
            .iter()
            .filter(|trim| trim.at_ms <= now_ms);
        effective
            .map(|trim| trim.to)
            .fold(self.trim_point, u64::max)
    }

    /// The trim point when all trims have taken effect.
    #[must_use]
    pub fn last_trim(&self) -> u64 {
        self.trimmed_to(u64::MAX)
    }

    /// Moves the trim point to where it is at this time.
    pub(crate) fn settle_trims(&mut self, now_ms: u64) {
        self.trim_point = self.trimmed_to(now_ms);
        self.pending_trims
            .retain(|trim| trim.at_ms > now_ms && trim.to > self.trim_point);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trim_takes_effect_after_its_delay() {
        let mut log = LogState {
            next_seq_num: 100,
            trim_point: 3,
            ..LogState::default()
        };
        log.trim_later(10, 1_000);
        log.trim_later(5, 2_000);
        assert_eq!(
            (
                log.trimmed_to(10_999),
                log.trimmed_to(11_000),
                log.last_trim()
            ),
            (3, 10, 10)
        );
        log.settle_trims(10_999);
        assert_eq!((log.trim_point, log.pending_trims.len()), (3, 1));
        log.settle_trims(11_000);
        assert_eq!((log.trim_point, log.pending_trims.len()), (10, 0));
    }

    #[test]
    fn frequent_trims_take_effect_and_need_little_space() {
        let mut log = LogState {
            next_seq_num: 10_000,
            ..LogState::default()
        };
        for second in 1..1_000u64 {
            let now_ms = second * 1_000;
            log.settle_trims(now_ms);
            log.trim_later(second, now_ms);
            assert!(log.pending_trims.len() <= PENDING_MAX);
            assert!(log.trimmed_to(now_ms) + 21 >= second, "{log:?}");
            assert!(log.trimmed_to(now_ms) + 10 <= second.max(10), "{log:?}");
        }
    }
}
