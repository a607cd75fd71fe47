//! The plan and the result of an untrim, as the command prints them.

use std::fmt;
use std::ops::Range;

use crate::backup::{Error, Mode, Result};
use crate::types::config::RetentionPolicy;
use crate::types::display::{count, duration, records};
use crate::types::error::describe;

/// Ranges of placeholders that the report names.
const GAPS_NAMED_MAX: usize = 100;

/// Where the records have come from that the store did not hold.
#[derive(Clone, Debug, Default)]
pub(super) struct Origins {
    pub(super) backup: u64,
    pub(super) feed: u64,
    /// How many of those from the feed are erased.
    pub(super) erased_in_feed: u64,
    /// The positions that no source has, newest first.
    pub(super) placeholders: Vec<Range<u64>>,
}

impl Origins {
    pub(super) fn append(&mut self, older: Self) {
        self.backup += older.backup;
        self.feed += older.feed;
        self.erased_in_feed += older.erased_in_feed;
        for range in older.placeholders {
            match self.placeholders.last_mut() {
                Some(newer) if newer.start == range.end => newer.start = range.start,
                _ => self.placeholders.push(range),
            }
        }
    }
}

/// Records that no source has.
#[derive(Clone, Debug)]
pub(super) struct Gap {
    pub(super) positions: Range<u64>,
    /// Whether placeholders would let other records return, and take the place of none that the backup may have.
    pub(super) may_be_filled: bool,
    pub(super) obstacle: Option<Obstacle>,
}

/// Why a source that has older records was not used.
#[derive(Clone, Debug)]
pub(super) enum Obstacle {
    /// A generation or the feed has them under an incarnation in which their positions may have named other records.
    EarlierIncarnation,
    /// The text completes the sentence "The backup has older records, but cannot be used, because".
    InBackup(String),
    /// The generations with these keys cannot be read.
    Unreadable(Vec<String>),
}

impl Gap {
    /// Completes the sentence "The stream lacks the records before position 7, because".
    fn explain(&self, report: &Untrimmed) -> String {
        let records = records(&self.positions);
        let replace = "To get them back, see \"Replace a stream\" in docs/operate/repair.md.";
        let mut why = match &self.obstacle {
            None if report.has_backup => {
                format!("neither the store, the backup nor a feed has {records}.")
            }
            None => format!("neither the store nor a feed has {records}."),
            Some(Obstacle::EarlierIncarnation) => format!(
                "it was restored or repaired, and an untrim takes no records from before that.\n\
                 An earlier incarnation of the stream may have {records}. {replace}"
            ),
            Some(Obstacle::InBackup(why)) => format!(
                "no usable source has {records}.\n\
                 The backup has older records, but cannot be used, because {why}. {replace}"
            ),
            Some(Obstacle::Unreadable(keys)) => format!(
                "no readable source has {records}.\n\
                 These generations of the backup cannot be read, and may have them:\n  {}\n\
                 Put their objects back, and run the command again. If they are gone for good, delete these documents \
                 from the backup, which also gives up what only they have of other streams.",
                keys.join("\n  ")
            ),
        };
        if !report.has_backup {
            why += "\nIf you have a backup, add --from BACKUP.";
        }
        if self.may_be_filled {
            why += "\n--fill-gaps puts placeholders there, and brings the older records back.";
        }
        why
    }
}

/// Why an untrim has ended before its position.
#[derive(Clone, Debug)]
pub(super) enum Stop {
    Gap(Gap),
    /// The retention would hide the next older record.
    Expired,
    NewerTrim,
    /// The stream was deleted, or has got another history or retention.
    Changed,
    /// An erasure has begun in spite of the marker.
    MissedErasure,
    /// The text completes the sentence "The stream lacks the records before position 7, because".
    Failed(String),
}

/// What the operator must attend to, however far the untrim has got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Problem {
    /// The store lacks the chunks with these positions, which are neither trimmed nor expired.
    MissingChunks(Vec<Range<u64>>),
    /// An index page cannot be read, with this error.
    Damaged(String),
    /// A feed with history lacks the records at these positions.
    AbsentFromFeed(Range<u64>),
    /// The last search for erasures has failed with this error.
    UnknownErasures(String),
    /// A step after the commits has failed. The first text completes "The command could not".
    Unfinished(&'static str, String),
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let repair = "Run `leat repair --from BACKUP`. If no backup has the records, first export their copies from \
                      the feed, because the repair puts placeholders there.";
        match self {
            Self::MissingChunks(lost) => {
                let named: Vec<_> = lost.iter().take(GAPS_NAMED_MAX).map(records).collect();
                let named = named.join(", ");
                let more = if lost.len() > GAPS_NAMED_MAX {
                    " and more"
                } else {
                    ""
                };
                write!(
                    f,
                    "Reads fail, because the store has lost {named}{more}.\n{repair}"
                )
            }
            Self::Damaged(error) => write!(
                f,
                "Reads fail, because the stream is damaged: {error}.\n{repair}"
            ),
            Self::AbsentFromFeed(positions) => write!(
                f,
                "The feed lacks {}, because it began this stream at position {}, so its views differ from the stream.\n\
                 Untrim all streams that need it, and then follow \"Rebuild a feed\" in docs/operate/repair.md.",
                records(positions),
                positions.end
            ),
            Self::UnknownErasures(error) => write!(
                f,
                "The command could not look for erasures: {error}.\n\
                 If one began in this stream together with the command, send its request again."
            ),
            Self::Unfinished(step, error) => {
                write!(f, "The command could not {step}: {error}.\nRun it again.")
            }
        }
    }
}

/// What an untrim has done, or would do.
#[derive(Clone, Debug)]
pub struct Untrimmed {
    /// The basin and the name of the stream.
    pub(super) subject: String,
    pub(super) returned: Range<u64>,
    pub(super) former_trim_point: u64,
    pub(super) origins: Origins,
    pub(super) stop: Option<Stop>,
    pub(super) problems: Vec<Problem>,
    pub(super) retention: RetentionPolicy,
    pub(super) has_backup: bool,
    pub(super) has_events: bool,
    /// The paths in the API of the stream's subscriptions of timers.
    pub(super) timer_paths: Vec<String>,
    pub(super) mode: Mode,
}

impl Untrimmed {
    /// The positions that have become readable.
    #[must_use]
    pub fn returned(&self) -> Range<u64> {
        self.returned.start..self.returned.end.max(self.returned.start)
    }

    /// Whether all records from the requested position on are readable, and the operator need not look further.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.stop.is_none() && self.problems.is_empty()
    }

    /// Whether the command has ended before the requested position.
    pub(crate) fn has_stopped(&self) -> bool {
        self.stop.is_some()
    }

    /// Adds the problem that a `step` after the commits has found, or its failure.
    pub(super) fn note(&mut self, step: &'static str, outcome: Result<Option<Problem>>) {
        let failure = |error: Error| Some(Problem::Unfinished(step, describe(&error)));
        self.problems.extend(outcome.unwrap_or_else(failure));
    }

    /// Whether an erasure has begun meanwhile, whose request the operator must send again.
    #[must_use]
    pub fn has_missed_erasure(&self) -> bool {
        matches!(self.stop, Some(Stop::MissedErasure))
    }

    fn write_returned(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let returned = self.returned();
        let verb = match self.mode {
            Mode::Apply => "Brought back",
            Mode::DryRun => "To bring back",
        };
        writeln!(f, "{verb} in {}: {}", self.subject, records(&returned))?;
        let Origins {
            backup,
            feed,
            erased_in_feed,
            placeholders,
        } = &self.origins;
        let lost: u64 = placeholders.iter().map(|gap| gap.end - gap.start).sum();
        let held = (returned.end - returned.start).saturating_sub(backup + feed + lost);
        for (number, source) in [(held, "store"), (*backup, "backup"), (*feed, "feed")] {
            if number > 0 {
                writeln!(f, "  {} from the {source}", count(number, "record"))?;
            }
        }
        if *erased_in_feed > 0 {
            let erased = count(*erased_in_feed, "record");
            writeln!(
                f,
                "  erased in the feed, and so also in the stream: {erased}"
            )?;
        }
        for gap in placeholders.iter().rev().take(GAPS_NAMED_MAX) {
            let gap = records(gap);
            writeln!(f, "  LOST: {gap}: each lost record becomes a placeholder")?;
        }
        if placeholders.len() > GAPS_NAMED_MAX {
            writeln!(f, "  LOST: {} in all", count(lost, "record"))?;
        }
        if lost > 0 && !self.has_backup && self.mode == Mode::DryRun {
            writeln!(
                f,
                "If you have a backup, add --from BACKUP now, because a later run cannot replace the placeholders."
            )?;
        }
        if let Some(secs) = self.retention.age_secs() {
            let retention = duration(secs);
            writeln!(f, "They expire {retention} after their first arrival.")?;
        }
        if self.has_events {
            writeln!(f, "Saved states are dropped, and views are rebuilt.")?;
        }
        Ok(())
    }

    fn write_stop(&self, f: &mut fmt::Formatter<'_>, stop: &Stop) -> fmt::Result {
        let start = self.returned.start;
        let retention = self.retention.age_secs().map(duration).unwrap_or_default();
        let why = match stop {
            Stop::Gap(gap) => gap.explain(self),
            Stop::Expired => format!(
                "they are older than its retention of {retention}.\n\
                 Extend the retention, as with `leat retention`, and run the command again."
            ),
            Stop::NewerTrim => "it was trimmed again, or they have expired meanwhile.\n\
                 Stop whatever trims it, and run the command again."
                .to_owned(),
            Stop::Changed => {
                "it was deleted or repaired meanwhile, or has got another retention.\n\
                 Run the command again."
                    .to_owned()
            }
            Stop::MissedErasure => {
                return writeln!(
                    f,
                    "An erasure in the stream has begun meanwhile, so its records may be back.\n\
                     Send its request again, and then run this command again."
                );
            }
            Stop::Failed(why) => format!("{why}."),
        };
        writeln!(
            f,
            "The stream lacks the records before position {start}, because {why}"
        )
    }

    fn write_next_steps(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.timer_paths.is_empty() {
            writeln!(
                f,
                "Timers among these records fire only after you set `clock` to the time of the mistake, such as \
                 {{\"clock\":\"2026-11-30T12:00:00Z\"}}. Timers that were due since then come again:"
            )?;
        }
        for path in &self.timer_paths {
            writeln!(f, "  PATCH {path}")?;
        }
        writeln!(
            f,
            "Make a new backup now, because the last one may lack these records."
        )
    }
}

impl fmt::Display for Untrimmed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let has_returned = !self.returned().is_empty();
        if has_returned {
            self.write_returned(f)?;
        } else {
            writeln!(f, "Nothing to bring back in {}.", self.subject)?;
        }
        match &self.stop {
            Some(stop) => self.write_stop(f, stop)?,
            None if has_returned || !self.problems.is_empty() => {}
            None => writeln!(f, "It is readable from position {}.", self.returned.start)?,
        }
        for problem in &self.problems {
            writeln!(f, "{problem}")?;
        }
        if self.mode == Mode::DryRun || !has_returned && self.stop.is_some() {
            return Ok(());
        }
        if !has_returned {
            writeln!(f, "If an earlier run was interrupted, this is left to do:")?;
        }
        self.write_next_steps(f)
    }
}
