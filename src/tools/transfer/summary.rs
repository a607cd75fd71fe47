//! What an import has done (*pure*).

use std::{collections::BTreeMap, fmt};

use crate::types::display::{count, duration};
use crate::types::name::ContainerName;

/// Something about a line that its author may not expect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Note {
    Undated,
    Raised,
    Lowered,
    Replaced,
    Uncapped,
    Gone,
    OtherTime,
    Command,
    CommandLeftOut,
    Erased,
    OtherUnit,
    Exponent,
    FromOne,
    Backwards,
    Gap,
    Quoted,
    Joined,
    /// With the retention in seconds.
    Expires(u64),
}

#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(super) new_container: Option<ContainerName>,
    pub(super) new_streams: u64,
    pub(super) imported: u64,
    pub(super) present: u64,
    pub(super) indexed: u64,
    /// Number of lines, and the first of them.
    notes: BTreeMap<Note, (u64, u64)>,
}

impl Summary {
    pub(super) fn note(&mut self, note: Note, line: u64) {
        let (lines, first) = self.notes.entry(note).or_insert((0, line));
        *lines += 1;
        *first = line.min(*first);
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(name) = &self.new_container {
            writeln!(f, "Created {name}.")?;
        }
        writeln!(
            f,
            "Imported {} and created {}.",
            count(self.imported, "record"),
            count(self.new_streams, "stream")
        )?;
        if self.present > 0 {
            writeln!(
                f,
                "Skipped {} that the store already has.",
                count(self.present, "record")
            )?;
        }
        if self.indexed > 0 {
            writeln!(
                f,
                "Completed the event index of {}.",
                count(self.indexed, "stream")
            )?;
        }
        for (note, (lines, first)) in &self.notes {
            let [records, timestamps, streams] =
                ["record", "timestamp", "stream"].map(|noun| count(*lines, noun));
            match note {
                Note::Undated => write!(f, "Dated {records} without a timestamp to the present"),
                Note::Raised => write!(f, "Raised {timestamps} to that of the record before"),
                Note::Lowered => write!(f, "Lowered {timestamps} from the future to the present"),
                Note::Replaced => write!(
                    f,
                    "Replaced {timestamps} in streams that use the arrival time"
                ),
                Note::Uncapped => {
                    write!(
                        f,
                        "Created {streams} as `uncapped`, to keep timestamps in the future"
                    )
                }
                Note::Gone => write!(
                    f,
                    "Skipped {records} at sequence numbers that are trimmed or expired"
                ),
                Note::OtherTime => write!(
                    f,
                    "Took {records} for stored ones that have another timestamp"
                ),
                Note::Command => {
                    write!(f, "Executed {} to trim or fence", count(*lines, "command"))
                }
                Note::CommandLeftOut => {
                    write!(
                        f,
                        "Left out {} to trim or fence a former stream",
                        count(*lines, "command")
                    )
                }
                Note::Erased => write!(f, "Skipped {records} that the store has erased"),
                Note::OtherUnit => {
                    write!(
                        f,
                        "warning: found {timestamps} before 1973 or after 2286; check --time-unit"
                    )
                }
                Note::Exponent => {
                    write!(
                        f,
                        "warning: found {timestamps} with an exponent, which may be rounded"
                    )
                }
                Note::FromOne => write!(
                    f,
                    "warning: began {streams} at `seq_num` 1, as if record 0 were trimmed; if the numbers are versions \
                     that count from 1, delete these streams and import with --start-at 0"
                ),
                Note::Backwards => write!(
                    f,
                    "warning: renumbered {records} whose `seq_num` repeats or goes back; check the order of the lines"
                ),
                Note::Gap => write!(
                    f,
                    "warning: renumbered {records} after a gap in `seq_num`; check that no line is missing"
                ),
                Note::Quoted => write!(
                    f,
                    "warning: found {} whose `data` is a string with JSON in it, and stays a string",
                    count(*lines, "event")
                ),
                Note::Joined => write!(
                    f,
                    "warning: joined {records} of other streams without their names; --stream-tag keeps them"
                ),
                Note::Expires(secs) => {
                    write!(f, "Retention will delete {records} in {}", duration(*secs))
                }
            }?;
            writeln!(f, " (first in line {first}).")?;
        }
        Ok(())
    }
}
