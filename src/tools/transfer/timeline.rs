//! Predicts which timestamps of an import a stream would change, before their lines are stored.
//!
//! The timestamps of a stream never decrease. So one date that is too late would replace those of all lines after it,
//! for good. A [`Timeline`] simulates the stream's rule, and either refuses a line whose timestamp would change by more
//! than an hour, or keeps the original timestamp in a header.

use crate::tools::transfer::Failure;
use crate::tools::transfer::input::{Entry, Kind, ORIGINAL_TIMESTAMP};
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
    /// Refuses new lines whose timestamps the stream would change by more than an hour.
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
                && given.abs_diff(stamp) > CHANGE_MS_MAX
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

    /// Gives new lines timestamps that the stream can have, and moves the given ones to a header. Returns the numbers of these lines.
    pub(super) fn adjust(mut self, entries: &mut [Entry]) -> Vec<u64> {
        let mut given_times = entries.iter().filter_map(|entry| entry.record.timestamp);
        let first_usable = given_times.find(|given| !self.is_too_late(*given));
        let mut adjusted = Vec::new();
        let mut next = 0;
        for entry in entries {
            if entry.seq_num < next {
                continue;
            }
            next = entry.seq_num + 1;
            let given = entry.record.timestamp;
            // Lowering a future timestamp to the present is not enough. Timestamps never decrease, so the later lines
            // would lose theirs.
            let is_too_late = given.is_some_and(|given| self.is_too_late(given));
            self.last_ms = self.stamp(if is_too_late { first_usable } else { given });
            let Some(given) = given.filter(|given| *given != self.last_ms) else {
                continue;
            };
            entry.record.timestamp = Some(self.last_ms);
            entry.keep_original_timestamp(given);
            adjusted.push(entry.line);
        }
        adjusted
    }

    /// Why the stream would change the timestamp of the next line, and what the user can do.
    fn objection(&self, entry: &Entry, given: u64, latest_line: Option<u64>) -> String {
        let date = rfc3339(given);
        let last = rfc3339(self.last_ms);
        let why = if self.timestamping.mode == TimestampingMode::Arrival {
            format!(
                "`timestamp` ({date}) would be replaced, because the stream uses the arrival time: import into a stream with the timestamping mode `client-prefer`"
            )
        } else if given > self.last_ms {
            format!(
                "`timestamp` lies in the future ({date}), and would be lowered to the present: correct the input"
            )
        } else if let Some(line) = latest_line {
            format!(
                "`timestamp` ({date}) would be raised to that of line {line} ({last}): correct the input"
            )
        } else {
            format!(
                "`timestamp` ({date}) would be raised to that of the last stored record ({last}): import the lines in the \
                 order of time into a new stream"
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
