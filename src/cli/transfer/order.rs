//! Finds the lines of an import that are out of order (*pure*).
//!
//! Only its place in the input says where a line without a number belongs, so it may not be older than an earlier line
//! of its stream. A line with a number may be older, because clocks differ. But if its number goes back as well, the input
//! lists the newest line first, and renumbering would store it backwards.
//!
//! These rules apply only to the lines that a stream does not have yet, so `timeline.rs` enforces them.

use crate::cli::transfer::given::Line;
use crate::types::time::rfc3339;

/// A line of the input, and its timestamp.
#[derive(Clone, Copy)]
pub(super) struct Dated {
    line: u64,
    ms: u64,
}

/// The earlier line that a line should have come before.
#[derive(Clone, Copy)]
pub(super) enum Disorder {
    /// The line has no number, and is older.
    Older(Dated),
    /// The line has a lower number, and is older.
    Backwards(Dated),
}

impl Disorder {
    /// What is wrong with the line that has this timestamp, and the first remedy.
    pub(super) fn describe(self, given: u64) -> String {
        let (Self::Older(Dated { line, ms }) | Self::Backwards(Dated { line, ms })) = self;
        let older = format!(
            "`timestamp` ({}) is older than that of line {line} ({})",
            rfc3339(given),
            rfc3339(ms)
        );
        match self {
            Self::Older(_) => format!("{older}: sort the lines in the order of time"),
            Self::Backwards(_) => format!(
                "{older}, and its number is lower, so the newest line comes first: sort the lines in ascending order"
            ),
        }
    }
}

/// The newest of the lines that go into one stream.
#[derive(Default)]
pub(super) struct NewestLine(Option<Dated>);

impl NewestLine {
    /// Adds the line with this number in the input.
    pub(super) fn add(&mut self, line: u64, seq_num: Option<u64>, ms: u64) -> Option<Disorder> {
        match self.0 {
            Some(newest) if ms < newest.ms => seq_num.is_none().then_some(Disorder::Older(newest)),
            _ => {
                self.0 = Some(Dated { line, ms });
                None
            }
        }
    }
}

/// A line with its sequence number in its original stream.
#[derive(Clone, Copy)]
pub(super) struct NumberedLine {
    pub(super) seq_num: u64,
    dated: Option<Dated>,
}

impl NumberedLine {
    pub(super) fn of(number: u64, line: &Line) -> Option<Self> {
        Some(Self {
            seq_num: line.seq_num?,
            dated: line.record.timestamp.map(|ms| Dated { line: number, ms }),
        })
    }

    /// Compares the line with the previous one of its original stream.
    pub(super) fn disorder_after(self, previous: Self) -> Option<Disorder> {
        let (own, earlier) = self.dated.zip(previous.dated)?;
        (self.seq_num < previous.seq_num && own.ms < earlier.ms)
            .then_some(Disorder::Backwards(earlier))
    }
}
