//! Writes the lines of an export, and counts them for its summary.
//!
//! The [`Summary`] tells the user what was left out, and which streams lack records. It offers a cursor to resume from
//! only if the export is complete, because resuming would otherwise skip the missing records.

use std::{fmt, io::Write};

use crate::cli::transfer::flags::ExportConfig;
use crate::cli::transfer::{BoxError, explain, line, sorter::Sorter};
use crate::runtime::progress::Progress;
use crate::service::ServiceError;
use crate::storage::format::manifest::Manifest;
use crate::types::display::printable;
use crate::types::due;
use crate::types::event::{History, StoredEvent};
use crate::types::query::Terms;
use crate::types::record::{Header, SequencedRecord};
use crate::types::{display::count, name::StreamName};

/// Incomplete streams that the summary names.
const PROBLEMS_SHOWN_MAX: usize = 100;

/// What an export has done.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    pub(super) streams: u64,
    lines: u64,
    has_events: bool,
    /// Commands that have no line, because they are no events.
    commands: u64,
    /// Events with a type, tag or id that is not UTF-8.
    not_text: u64,
    /// The last position that an export of one stream has dealt with.
    cursor: Option<(u64, History)>,
    pub(super) snapshots: u64,
    /// Listed names that have no manifest and no chunks.
    pub(super) absent: u64,
    /// A note that the feed was left out, or may be behind its streams.
    pub(super) feed: Option<&'static str>,
    incomplete: u64,
    problems: Vec<String>,
}

impl Summary {
    pub(super) fn new(config: &ExportConfig) -> Self {
        Self {
            has_events: config.writes_events,
            ..Self::default()
        }
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.incomplete == 0
    }

    pub(super) fn problem(&mut self, line: &str) {
        self.incomplete += 1;
        if self.problems.len() < PROBLEMS_SHOWN_MAX {
            self.problems.push(printable(line));
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let noun = if self.has_events { "event" } else { "record" };
        writeln!(
            f,
            "Exported {} of {}.",
            count(self.lines, noun),
            count(self.streams, "stream")
        )?;
        if self.commands > 0 {
            let commands = count(self.commands, "command");
            writeln!(f, "Left out {commands} to trim or fence.")?;
        }
        if self.not_text > 0 {
            let events = count(self.not_text, "event");
            writeln!(
                f,
                "warning: replaced bytes that are not UTF-8 in the type, tags or id of {events}; an export without --events keeps them."
            )?;
        }
        if self.snapshots > 0 {
            writeln!(
                f,
                "Left out {}. `leat backup` copies snapshots, too.",
                count(self.snapshots, "snapshot")
            )?;
        }
        if self.absent > 0 {
            let absent = count(self.absent, "listed name");
            let why = "Either a creation is not complete, or a manifest was lost: `leat inspect --verify` names them.";
            writeln!(f, "Found no stream for {absent}. {why}")?;
        }
        self.feed
            .iter()
            .try_for_each(|note| writeln!(f, "{note}"))?;
        if let Some((position, history)) = self.cursor.filter(|_| self.is_complete()) {
            writeln!(f, "To continue later, use --after {position}:{history}")?;
        }
        if !self.is_complete() {
            writeln!(
                f,
                "error: the export lacks records of {}:",
                count(self.incomplete, "stream")
            )?;
        }
        self.problems
            .iter()
            .try_for_each(|problem| writeln!(f, "  {problem}"))
    }
}

/// Why records of a stream are missing.
pub(super) enum Failure {
    /// Only this stream is affected, and the export continues with the others.
    Stream(String),
    /// The store or the output has failed.
    Fatal(BoxError),
}

impl From<ServiceError> for Failure {
    fn from(error: ServiceError) -> Self {
        match error {
            _ if error.is_outage() => Self::Fatal(error.into()),
            ServiceError::Storage { .. } => Self::Stream(format!("{error}; run `leat repair`")),
            _ => Self::Stream(explain(&error)),
        }
    }
}

pub(super) fn removed(at: u64) -> Failure {
    Failure::Stream(format!(
        "records from `seq_num` {at} on were trimmed or expired during the export"
    ))
}

/// Writes and counts the lines of one stream.
pub(super) struct Lines<'a> {
    pub(super) config: &'a ExportConfig,
    pub(super) name: &'a StreamName,
    pub(super) out: &'a mut dyn Write,
    /// In an ordered export, the sorter that gets the lines instead of `out`.
    pub(super) sorter: Option<&'a mut Sorter>,
    pub(super) summary: &'a mut Summary,
    pub(super) progress: &'a Progress,
    /// Commands that were left out since the last event.
    pub(super) commands: u64,
}

impl Lines<'_> {
    /// Writes those of the records that the export selects. Only a sorter needs the arrival times.
    pub(super) fn write(
        &mut self,
        manifest: &Manifest,
        records: Vec<SequencedRecord>,
        times: &[u64],
    ) -> Result<(), Failure> {
        let lines_before = self.summary.lines;
        let mut text = Vec::new();
        for (index, record) in records.into_iter().enumerate() {
            let seq_num = record.seq_num;
            let start = text.len();
            self.add(&mut text, manifest, record);
            let (_, line) = text.split_at(start);
            if line.is_empty() {
                continue;
            }
            if let Some(sorter) = &mut self.sorter {
                let at_ms = *times.get(index).ok_or_else(|| removed(seq_num))?;
                sorter
                    .add(at_ms, manifest.hash, line)
                    .map_err(|error| Failure::Fatal(error.into()))?;
            }
            self.summary.lines += 1;
        }
        if self.sorter.is_none() {
            self.out
                .write_all(&text)
                .map_err(|error| Failure::Fatal(error.into()))?;
        }
        self.progress.add(self.summary.lines - lines_before);
        self.progress.add_bytes(text.len() as u64);
        Ok(())
    }

    /// Notes that a later export can continue after this position.
    pub(super) fn reach(&mut self, manifest: &Manifest, position: u64) {
        if self.config.scope.stream.is_some() {
            self.summary.cursor = Some((position, manifest.header.history()));
        }
    }

    /// Adds the line of a record to the text, if it has one.
    fn add(&mut self, text: &mut Vec<u8>, manifest: &Manifest, mut record: SequencedRecord) {
        let terms = Header::terms(&record.headers, manifest.source());
        if let Some(query) = &self.config.query
            && !terms.as_ref().is_some_and(|terms| query.matches(terms))
        {
            self.reach(manifest, record.seq_num);
            return;
        }
        if !self.config.writes_events {
            self.reach(manifest, record.seq_num);
            let log = &manifest.log;
            let content_type = log.durable.as_ref().map(|durable| &durable.content_type);
            line::cancel_lost_trim(&mut record, log.last_trim());
            line::write(text, self.name, content_type, &record);
            return;
        }
        let Some(terms) = terms else {
            // The cursor stays before a command, so that the export with the next event counts it.
            self.commands += 1;
            self.summary.commands += 1;
            return;
        };
        self.reach(manifest, record.seq_num);
        self.summary.not_text += u64::from(!is_text(&terms));
        let mut event = StoredEvent::new(record, manifest.source());
        if self.config.scope.stream.is_none() {
            event.stream = Some(self.name.as_str().to_owned());
        }
        line::write_event(text, &event, std::mem::take(&mut self.commands));
    }
}

fn is_text(terms: &Terms<'_>) -> bool {
    let tags = terms.tags.iter().filter(|tag| !due::is_reserved(tag));
    let mut values = tags.chain(&terms.event_type).chain(&terms.id);
    values.all(|value| str::from_utf8(value).is_ok())
}
