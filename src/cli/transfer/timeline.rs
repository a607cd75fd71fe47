//! Predicts which timestamps of an import a stream would change, before their lines are stored.
//!
//! The timestamps of a stream never decrease. So one date that is too late would replace those of all lines after it,
//! for good. A [`Timeline`] simulates the stream's rule. Without `--adjust-times`, it refuses a line that is out of order
//! (see `order.rs`), or whose timestamp would change by more than an hour. It keeps each changed timestamp in a header.

use crate::cli::transfer::Failure;
use crate::cli::transfer::input::{Adjustment, Entry, Kind, ORIGINAL_TIMESTAMP};
use crate::types::config::{Timestamping, TimestampingMode};
use crate::types::time::rfc3339;

/// How far ahead a timestamp must be to count as in the future. Less is put down to clock skew.
pub(super) const FUTURE_MS_MIN: u64 = 60_000;
/// How far a stream may change a timestamp without `--adjust-times`. Clock skew and long transactions explain less.
pub(super) const CHANGE_MS_MAX: u64 = 60 * 60 * 1_000;

/// Simulates the timestamps that a stream assigns to the next lines.
#[derive(Clone, Copy)]
pub(super) struct Timeline {
    pub(super) timestamping: Timestamping,
    pub(super) now_ms: u64,
    /// Timestamp of the last record, or 0.
    pub(super) last_ms: u64,
}

impl Timeline {
    /// Refuses new lines that are out of order, or whose timestamps the stream would change by more than an hour.
    pub(super) fn check(mut self, entries: &[Entry]) -> Result<(), Failure> {
        // The line that has set the last timestamp, or `None` if a stored record has.
        let mut latest = None;
        let mut next = 0;
        for entry in entries {
            // The input may repeat lines.
            if entry.seq_num < next {
                continue;
            }
            next = entry.seq_num + 1;
            let stamp = self.stamp(entry.record.timestamp);
            if let Some(given) = entry.record.timestamp
                && (entry.disorder.is_some() || given.abs_diff(stamp) > CHANGE_MS_MAX)
            {
                return Err(Failure(entry.line, self.objection(entry, given, latest)));
            }
            if stamp > self.last_ms {
                self.last_ms = stamp;
                latest = Some(entry.line);
            }
        }
        Ok(())
    }

    /// Copies the timestamps that the stream will change to a header. With `moves_future`, a line that lies in the future gets
    /// the timestamp of a neighbour. Lowering it to the present would raise all later lines to the present, too.
    pub(super) fn adjust(mut self, entries: &mut [Entry], moves_future: bool) {
        let mut given_times = entries.iter().filter_map(|entry| entry.record.timestamp);
        let first_usable = given_times.find(|given| !self.is_too_late(*given));
        let uses_arrival = self.timestamping.mode == TimestampingMode::Arrival;
        let mut next = 0;
        for entry in entries {
            if entry.seq_num < next {
                continue;
            }
            next = entry.seq_num + 1;
            let given = entry.record.timestamp;
            let is_moved = moves_future && given.is_some_and(|given| self.is_too_late(given));
            self.last_ms = self.stamp(if is_moved { first_usable } else { given });
            if given.is_none_or(|given| given == self.last_ms && !uses_arrival) {
                continue;
            }
            if let Some(header) = entry.original_timestamp() {
                entry.record.headers.push(header);
                entry.adjustment = Some(Adjustment::Kept);
            }
            if is_moved {
                entry.record.timestamp = Some(self.last_ms);
                entry.adjustment.get_or_insert(Adjustment::Dropped);
            }
        }
    }

    /// Why the next line is refused, and what the user can do.
    fn objection(&self, entry: &Entry, given: u64, latest_line: Option<u64>) -> String {
        let date = rfc3339(given);
        let last = rfc3339(self.last_ms);
        let why = if let Some(disorder) = entry.disorder {
            disorder.describe(given)
        } else if self.timestamping.mode == TimestampingMode::Arrival {
            format!(
                "`timestamp` ({date}) would be replaced, because the stream uses the arrival time: import into a stream with the timestamping mode `client-prefer`"
            )
        } else if given > self.last_ms {
            format!(
                "`timestamp` lies in the future ({date}), and would be lowered to the present: correct the input"
            )
        } else if let Some(line) = latest_line {
            format!(
                "`timestamp` ({date}) would be raised to that of line {line} ({last}): sort the lines in the order of time"
            )
        } else {
            format!(
                "`timestamp` ({date}) would be raised to that of the last stored record ({last}): sort all lines in the \
                 order of time and import them into a new stream"
            )
        };
        // Durable Streams have no such setting.
        let other_remedy = if self.is_too_late(given) && entry.kind != Kind::Message {
            "; to import the export of an `uncapped` stream, first set `timestamping.uncapped` in the basin's \
             `default_stream_config`, or in the stream if it exists"
        } else {
            ""
        };
        format!(
            "{why}, or use --adjust-times, which keeps the given timestamps in the header `{ORIGINAL_TIMESTAMP}`{other_remedy}"
        )
    }

    fn is_too_late(&self, given: u64) -> bool {
        !self.timestamping.uncapped && given > self.now_ms + FUTURE_MS_MIN
    }

    /// The timestamp that the stream gives its next record.
    fn stamp(&self, given: Option<u64>) -> u64 {
        let wanted = match given {
            _ if self.timestamping.mode == TimestampingMode::Arrival => self.now_ms,
            Some(given) if self.timestamping.uncapped => given,
            Some(given) => given.min(self.now_ms),
            None => self.now_ms,
        };
        wanted.max(self.last_ms)
    }
}
