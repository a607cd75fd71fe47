//! Reads the input of an import in parts of bounded size.
//!
//! Each line is assigned a stream and a sequence number: its own, or the next of a counter. The same input and options
//! always give the same numbers, which is what makes an import idempotent. An invalid line fails its whole part, but
//! earlier parts are already stored by then.

use std::collections::{BTreeMap, HashMap};
use std::io::{ErrorKind, Read};

use parking_lot::Mutex;

use crate::cli::transfer::at_line;
use crate::cli::transfer::dump::has_doubled_backslashes;
use crate::cli::transfer::flags::ImportConfig;
use crate::cli::transfer::given::{LOST, Line};
use crate::cli::transfer::order::{Disorder, NewestLine, NumberedLine};
use crate::cli::transfer::summary::{Note, Summary};
use crate::runtime::text_input::LineReader;
use crate::storage::format::placeholder::empty_trim;
use crate::types::erasure::ERASED;
use crate::types::error::check_length;
use crate::types::limits::{DURABLE_APPEND_BYTES_MAX, RECORD_METERED_BYTES_MAX, TERM_BYTES_MAX};
use crate::types::name::{ContainerName, StreamName};
use crate::types::query::{TAG, TYPE};
use crate::types::record::{Command, Header, Record};
use crate::types::{display::size, durable::ContentType, error::Invalid};

/// Header that keeps a line's timestamp if the record is stored with a different one.
pub(super) const ORIGINAL_TIMESTAMP: &str = "original-timestamp";
/// Memory for one part.
const PART_BYTES: usize = 16 * 1024 * 1024;
/// Room for the largest message with every byte escaped.
const LINE_BYTES_MAX: u64 = 7 * DURABLE_APPEND_BYTES_MAX as u64;
/// The largest sequence number that a line may have. It leaves room for all records that can ever be appended.
const SEQ_NUM_MAX: u64 = i64::MAX.unsigned_abs();

/// A record with its place in the input and in its stream.
pub(super) struct Entry {
    pub(super) line: u64,
    pub(super) seq_num: u64,
    /// Whether the line names its sequence number. Otherwise nothing says that the stream ever had it.
    pub(super) is_place_given: bool,
    /// Whether the entry before it in the input is for the same stream.
    pub(super) continues_run: bool,
    pub(super) kind: Kind,
    pub(super) content_type: Option<ContentType>,
    pub(super) record: Record,
    /// Why the line may not follow the earlier lines of the input, if it is new.
    pub(super) disorder: Option<Disorder>,
    /// What the import has done because the stream cannot have the timestamp of the line.
    pub(super) adjustment: Option<Adjustment>,
}

/// What has become of a timestamp that its record does not get.
#[derive(Clone, Copy)]
pub(super) enum Adjustment {
    /// It is in the header [`ORIGINAL_TIMESTAMP`].
    Kept,
    /// The record cannot take that header.
    Dropped,
}

/// What the record of an entry stands for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Record,
    /// A message of a Durable Stream.
    Message,
    /// An event, which queries are meant to find.
    Event,
    /// A command that an export of events has left out. The record is a command without an effect.
    Filler,
}

impl Entry {
    /// Whether the line is an event, or the record of an event, as an export without `--events` writes it.
    pub(super) fn has_event(&self) -> bool {
        let is_term = |header: &Header| header.name == TYPE || header.name == TAG;
        match self.kind {
            Kind::Event => true,
            Kind::Record => self.record.headers.iter().any(is_term),
            Kind::Message | Kind::Filler => false,
        }
    }

    /// The header with the timestamp of the line, if the record has room for it and lacks such a header. Commands, placeholders
    /// and what an erasure leaves must keep their exact form.
    pub(super) fn original_timestamp(&self) -> Option<Header> {
        let forbids = |Header { name, .. }: &Header| {
            name.is_empty() || name == ERASED || name == LOST || name == ORIGINAL_TIMESTAMP
        };
        if self.kind == Kind::Message || self.record.headers.iter().any(forbids) {
            return None;
        }
        let header = Header {
            name: ORIGINAL_TIMESTAMP.into(),
            value: self.record.timestamp?.to_string().into(),
        };
        let mut record = self.record.clone();
        record.headers.push(header.clone());
        (record.metered_bytes() <= RECORD_METERED_BYTES_MAX).then_some(header)
    }
}

/// Consecutive lines, by stream.
pub(super) type Part = BTreeMap<StreamName, Vec<Entry>>;

pub(super) struct Input<'a> {
    lines: LineReader<&'a mut dyn Read>,
    config: &'a ImportConfig,
    summary: &'a Mutex<Summary>,
    /// Number of the last line.
    line: u64,
    has_ended: bool,
    /// An event that waits until the positions of the commands before it are filled.
    waiting: Option<Line>,
    /// Whether the first record has a sequence number, and the stream that it names.
    first: Option<(bool, Option<StreamName>)>,
    /// Stream of the last entry.
    last: Option<StreamName>,
    /// The next sequence number and the newest line of each stream, unless the lines keep their own numbers.
    counted: HashMap<StreamName, (u64, NewestLine)>,
    /// With `--start-at`: the last numbered line of each stream in the input, to find gaps and disorder.
    replaced: HashMap<Option<StreamName>, NumberedLine>,
    /// Whether the last line goes back from the previous one in `replaced`.
    disorder: Option<Disorder>,
}

impl<'a> Input<'a> {
    pub(super) fn new(
        reader: &'a mut dyn Read,
        config: &'a ImportConfig,
        summary: &'a Mutex<Summary>,
    ) -> Self {
        Self {
            lines: LineReader::new(reader),
            config,
            summary,
            line: 0,
            has_ended: false,
            waiting: None,
            first: None,
            last: None,
            counted: HashMap::new(),
            replaced: HashMap::new(),
            disorder: None,
        }
    }

    /// The next part, which is empty at the end.
    pub(super) fn next_part(&mut self) -> Result<Part, Invalid> {
        let mut part = Part::new();
        let mut bytes = 0;
        let mut text = String::new();
        while bytes < PART_BYTES && (!self.has_ended || self.waiting.is_some()) {
            let parsed = self.next_entry(&mut text);
            if let Some((stream, entry)) = parsed.map_err(|why| at_line(self.line, why))? {
                bytes += text.len()
                    + 2 * size_of::<Entry>()
                    + entry.record.headers.capacity() * size_of::<Header>();
                part.entry(stream).or_default().push(entry);
            }
        }
        Ok(part)
    }

    /// The entry of the next line, or of a command before it; `None` if the line is blank or left out.
    fn next_entry(&mut self, text: &mut String) -> Result<Option<(StreamName, Entry)>, Invalid> {
        text.clear();
        let line = match self.waiting.take() {
            Some(waiting) => Some(waiting),
            None => self.next_line(text)?,
        };
        let Some(mut line) = line else {
            return Ok(None);
        };
        // Fillers take the positions of omitted command records. Renumbered lines need none.
        if line.commands_before == 0 || self.config.start_at.is_some() {
            return self.place(line).map(Some);
        }
        let (stream, mut entry) = self.place(filler(&line))?;
        entry.kind = Kind::Filler;
        line.commands_before -= 1;
        self.waiting = Some(line);
        Ok(Some((stream, entry)))
    }

    /// Reads a line; `None` if it is blank or left out.
    fn next_line(&mut self, text: &mut String) -> Result<Option<Line>, Invalid> {
        self.line += 1;
        let read = self.lines.read_line(LINE_BYTES_MAX);
        *text = read.map_err(|error| {
            Invalid(match error.kind() {
                ErrorKind::FileTooLarge => {
                    format!("a line must be shorter than {}", size(LINE_BYTES_MAX))
                }
                _ => format!("cannot read the input: {error}"),
            })
        })?;
        self.has_ended = !text.ends_with('\n');
        let json = text.trim_ascii_end().as_bytes();
        if json.is_empty() {
            return Ok(None);
        }
        let mut line = self.parse(json)?;
        self.disorder = None;
        if self.config.start_at.is_some()
            && let Some(own) = NumberedLine::of(self.line, &line)
            && let Some(last) = self.replaced.insert(line.stream.clone(), own)
            && last.seq_num.checked_add(1) != Some(own.seq_num - line.commands_before)
        {
            self.disorder = own.disorder_after(last);
            line.notes.push(if own.seq_num > last.seq_num {
                Note::Gap
            } else {
                Note::Backwards
            });
        }
        line.notes
            .iter()
            .for_each(|note| self.summary.lock().note(*note, self.line));
        match &self.config.stream_tag {
            Some(prefix) => self.tag(line, prefix),
            None => Ok(Some(line)),
        }
    }

    /// Parses a line, and notes what its backslashes say about the program that has written the input.
    fn parse(&self, json: &[u8]) -> Result<Line, Invalid> {
        let mut line = Line::parse(json, self.config.time_unit_ns).map_err(|Invalid(why)| {
            let advice = if has_doubled_backslashes(json) {
                "; its backslashes seem to be doubled, as by COPY of PostgreSQL: write the file with SELECT"
            } else {
                ""
            };
            Invalid(why + advice)
        })?;
        if !line.is_own && json.contains(&b'\\') {
            if has_doubled_backslashes(json) {
                line.notes.push(Note::Doubled);
            } else {
                self.summary.lock().has_own_backslashes = true;
            }
        }
        Ok(line)
    }

    /// Tags a line with its former stream. A command is left out, because it would act on the records of all streams.
    fn tag(&self, mut line: Line, prefix: &str) -> Result<Option<Line>, Invalid> {
        if line.record.command()?.is_some() {
            self.summary.lock().note(Note::CommandLeftOut, self.line);
            return Ok(None);
        }
        let missing = || Invalid("`stream` is missing, and --stream-tag needs it".to_owned());
        let former = line.stream.as_ref().or(line.origin.as_ref());
        let tag = format!("{prefix}{}", former.ok_or_else(missing)?.as_str());
        check_length("the tag for `stream`", tag.len(), 1..=TERM_BYTES_MAX)?;
        let tag = Header {
            name: TAG.into(),
            value: tag.into(),
        };
        if !line.record.headers.contains(&tag) {
            line.record.headers.push(tag);
        }
        Ok(Some(Line {
            is_event: true,
            ..line
        }))
    }

    /// Finds the stream and the sequence number of a line.
    fn place(
        &mut self,
        Line {
            stream,
            origin,
            seq_num,
            content_type,
            record,
            is_event,
            ..
        }: Line,
    ) -> Result<(StreamName, Entry), Invalid> {
        let refuse = |why: &str| Err(Invalid(why.to_owned()));
        let ImportConfig {
            scope,
            start_at,
            stream_tag,
            ..
        } = self.config;
        let own = if start_at.is_none() { seq_num } else { None };
        let (is_numbered, first_stream) = self
            .first
            .get_or_insert_with(|| (own.is_some(), stream.clone()));
        if *is_numbered != own.is_some() {
            return refuse("either all lines or none must have a `seq_num`");
        }
        if scope.stream.is_some() && own.is_some() && *first_stream != stream {
            return refuse(
                "the input has several streams: name none in the command, or join them with --stream-tag or --start-at",
            );
        }
        if scope.stream.is_some() && stream_tag.is_none() && *first_stream != stream {
            self.summary.lock().note(Note::Joined, self.line);
        }
        if scope.stream.is_none() && origin.is_some() {
            return refuse(
                "this is an event of a feed, with its position there: name a stream for the copy of the feed, \
                 or export the streams themselves with --ordered",
            );
        }
        let Some(stream) = scope.stream.clone().or(stream) else {
            return refuse("`stream` is missing: add it, or name a stream in the command");
        };
        let mut disorder = self.disorder;
        let place = own.unwrap_or_else(|| {
            let (next, newest) = self
                .counted
                .entry(stream.clone())
                .or_insert_with(|| (start_at.unwrap_or(0), NewestLine::default()));
            let older = record
                .timestamp
                .and_then(|ms| newest.add(self.line, seq_num, ms));
            disorder = disorder.or(older);
            std::mem::replace(next, next.saturating_add(1))
        });
        if place > SEQ_NUM_MAX {
            return refuse("a sequence number must be below 2^63");
        }
        if matches!(record.command()?, Some(Command::Trim(1..))) && seq_num != Some(place) {
            return refuse(
                "a trim command must keep its `seq_num`, or it would delete other records: remove the line",
            );
        }
        let (bytes, bytes_max) = match scope.container {
            ContainerName::Basin(_) if content_type.is_some() => {
                return refuse(
                    "only Durable Streams have a `content_type`: add --bucket, or remove the field",
                );
            }
            ContainerName::Basin(_) => (record.metered_bytes(), RECORD_METERED_BYTES_MAX),
            ContainerName::Bucket(_) if is_event => {
                return refuse(
                    "Durable Streams have no `type` or `tags`: remove --bucket, or put the event into `body`",
                );
            }
            ContainerName::Bucket(_) => (record.body.len() as u64, DURABLE_APPEND_BYTES_MAX as u64),
        };
        if bytes > bytes_max {
            return refuse(&format!(
                "a record must have at most {bytes_max} bytes, got {bytes}"
            ));
        }
        let kind = match scope.container {
            ContainerName::Bucket(_) => Kind::Message,
            ContainerName::Basin(_) if is_event => Kind::Event,
            ContainerName::Basin(_) => Kind::Record,
        };
        let is_place_given = own.is_some();
        let continues_run = self
            .last
            .replace(stream.clone())
            .is_some_and(|last| last == stream);
        Ok((
            stream,
            Entry {
                line: self.line,
                seq_num: place,
                is_place_given,
                continues_run,
                kind,
                content_type,
                record,
                disorder,
                adjustment: None,
            },
        ))
    }
}

/// A no-op command that takes the first of the positions which commands had before an exported event.
fn filler(event: &Line) -> Line {
    let (headers, body) = empty_trim();
    Line {
        stream: event.stream.clone(),
        origin: event.origin.clone(),
        seq_num: event.seq_num.map(|own| own - event.commands_before),
        commands_before: 0,
        content_type: None,
        record: Record {
            timestamp: event.record.timestamp,
            headers,
            body,
        },
        is_event: true,
        is_own: event.is_own,
        notes: Vec::new(),
    }
}
