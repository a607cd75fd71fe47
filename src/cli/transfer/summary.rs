//! The summary that `leat import` prints, also after a failure (*pure*).
//!
//! An import can succeed and still not do what its author meant, for example if timestamps were raised or binary data
//! arrived as text. Each such case is a [`Note`]. Notes are counted by kind, so the summary stays short for any input.

use std::{collections::BTreeMap, fmt};

use crate::types::display::{count, duration};
use crate::types::{name::ContainerName, subscription::SubscriptionName};

/// Something about a line that its author may not expect. The `Display` of [`Summary`] has the text of each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Note {
    Undated,
    /// The line has no timestamp, and the record before lies in the future.
    Raised,
    /// The record has another timestamp than its line, and keeps the given one in a header.
    Adjusted,
    /// Like [`Self::Adjusted`], but without the header.
    TimeDropped,
    Gone,
    Command,
    CommandLeftOut,
    Filled,
    Erased,
    /// The line is a placeholder, and the stream has a record in its place.
    Lost,
    /// Like [`Self::Lost`] in an encrypted stream, where an erasure leaves the same record as a repair.
    LostOrErased,
    OtherUnit,
    Exponent,
    DueExponent,
    UnawaitedTimer,
    FromOne,
    FromLater,
    Backwards,
    Gap,
    Quoted,
    /// A value looks like encoded bytes. Holds an example of the notation.
    Binary(&'static str),
    Doubled,
    Joined,
    /// The line is an event, so its stream has got infinite retention in place of the built-in one.
    Kept,
    /// The stream's retention will delete the record after this many seconds.
    Expires(u64),
}

#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(super) new_container: Option<ContainerName>,
    pub(super) new_streams: u64,
    pub(super) imported: u64,
    pub(super) present: u64,
    pub(super) indexed: u64,
    /// For each subscription, how many imported records match its filter, and so will reach its receiver.
    pub(super) deliveries: BTreeMap<SubscriptionName, u64>,
    /// Whether some line has a backslash that is not doubled. That shows that no dump tool has doubled them all, so the
    /// warning [`Note::Doubled`] is left out.
    pub(super) has_own_backslashes: bool,
    /// For each note, the number of affected lines and the number of the first one.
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
        for (name, records) in &self.deliveries {
            let records = count(*records, "imported record");
            writeln!(f, "Subscription `{name}` will get {records}.")?;
        }
        for (note, (lines, first)) in &self.notes {
            let [records, timestamps, streams] =
                ["record", "timestamp", "stream"].map(|noun| count(*lines, noun));
            match note {
                Note::Undated => write!(f, "Dated {records} without a timestamp to the present"),
                Note::Raised => write!(f, "Raised {timestamps} to that of the record before"),
                Note::Adjusted => write!(
                    f,
                    "Adjusted {timestamps}, and kept each original in the header `original-timestamp`"
                ),
                Note::TimeDropped => write!(
                    f,
                    "warning: adjusted {timestamps} of records that cannot keep the original in the header `original-timestamp`"
                ),
                Note::Gone => write!(
                    f,
                    "Skipped {records} at sequence numbers that are trimmed or expired"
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
                Note::Filled => write!(
                    f,
                    "Filled {} of former commands with commands that have no effect",
                    count(*lines, "position")
                ),
                Note::Erased => write!(f, "Skipped {records} that the store has erased"),
                Note::Lost => write!(
                    f,
                    "Skipped {} where the store has a record",
                    count(*lines, "placeholder")
                ),
                Note::LostOrErased => write!(
                    f,
                    "warning: skipped {} where the store has a record; in an encrypted stream, an erased record looks \
                     the same, so repeat any erasures that the store lacks",
                    count(*lines, "placeholder")
                ),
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
                Note::DueExponent => write!(
                    f,
                    "warning: found {} with an exponent; if a spreadsheet has rounded the number, the timer fires at a wrong time",
                    count(*lines, "due time")
                ),
                Note::UnawaitedTimer => write!(
                    f,
                    "No subscription with `when` \"due\" selects {} yet. A new one skips the timers that are due before its \
                     creation, unless you set its `clock` back",
                    count(*lines, "imported timer")
                ),
                Note::FromOne => write!(
                    f,
                    "warning: began {streams} at `seq_num` 1, as if record 0 were trimmed; if the numbers are versions \
                     that count from 1, delete these streams and import with --start-at 0"
                ),
                Note::FromLater => write!(
                    f,
                    "warning: began {streams} at a `seq_num` greater than 1, as if the records before were trimmed, so that \
                     conditions and commands that need all events fail; if this is a later part of a dump, delete these \
                     streams and begin with the first part; if none is missing, as after a compaction, delete \
                     these streams and import with --start-at 0"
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
                Note::Binary(example) => write!(
                    f,
                    "warning: found {records} with a text such as `{example}`, which is stored as it is written; \
                     if it stands for the bytes of a binary column, put them into `data_base64`"
                ),
                Note::Doubled if self.has_own_backslashes => continue,
                Note::Doubled => write!(
                    f,
                    "warning: found {records} whose backslashes may be doubled; if COPY of PostgreSQL has written the file, \
                     write it with SELECT and import it into new streams"
                ),
                Note::Joined => write!(
                    f,
                    "warning: joined {records} of other streams without their names; --stream-tag keeps them"
                ),
                Note::Kept => write!(
                    f,
                    "Gave {streams} infinite retention, because events do not expire by default"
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
