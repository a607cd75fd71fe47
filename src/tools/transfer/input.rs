//! Reads the input of an import in parts of bounded size.

use std::collections::{BTreeMap, HashMap};
use std::io::{BufRead, Read};

use crate::config::tools::transfer::ImportConfig;
use crate::tools::transfer::{at_line, line::Line};
use crate::types::limits::{DURABLE_APPEND_BYTES_MAX, RECORD_METERED_BYTES_MAX};
use crate::types::name::{ContainerName, StreamName};
use crate::types::record::{Command, Header, Record};
use crate::types::{display::size, durable::ContentType, error::Invalid, text::without_bom};

/// Memory for one part. In a larger one, streams whose lines alternate share more appends.
const PART_BYTES: usize = 16 * 1024 * 1024;
/// Room for the largest message with every byte escaped.
const LINE_BYTES_MAX: u64 = 7 * DURABLE_APPEND_BYTES_MAX as u64;
/// Leaves room for all records that can ever be appended.
const SEQ_NUM_MAX: u64 = i64::MAX.unsigned_abs();

/// A record with its place in the input and in its stream.
pub(super) struct Entry {
    pub(super) line: u64,
    pub(super) seq_num: u64,
    /// Whether the line names its sequence number. Otherwise nothing says that the stream ever had it.
    pub(super) is_place_given: bool,
    pub(super) content_type: Option<ContentType>,
    pub(super) record: Record,
}

/// Consecutive lines, by stream.
pub(super) type Part = BTreeMap<StreamName, Vec<Entry>>;

pub(super) struct Input<'a> {
    reader: &'a mut dyn BufRead,
    config: &'a ImportConfig,
    /// Number of the last line.
    line: u64,
    has_ended: bool,
    /// Whether the first record has a sequence number, and the stream that it names.
    first: Option<(bool, Option<StreamName>)>,
    /// Next sequence numbers, unless the lines have their own.
    counted: HashMap<StreamName, u64>,
}

impl<'a> Input<'a> {
    pub(super) fn new(reader: &'a mut dyn BufRead, config: &'a ImportConfig) -> Self {
        Self { reader, config, line: 0, has_ended: false, first: None, counted: HashMap::new() }
    }

    /// The next part, which is empty at the end.
    pub(super) fn next_part(&mut self) -> Result<Part, Invalid> {
        let (mut part, mut bytes, mut text) = (Part::new(), 0, Vec::new());
        while bytes < PART_BYTES && !self.has_ended {
            let parsed =
                self.next_line(&mut text).and_then(|line| line.map(|line| self.place(line)).transpose());
            if let Some((stream, entry)) = parsed.map_err(|why| at_line(self.line, why))? {
                bytes += text.len()
                    + 2 * size_of::<Entry>()
                    + entry.record.headers.capacity() * size_of::<Header>();
                part.entry(stream).or_default().push(entry);
            }
        }
        Ok(part)
    }

    /// Reads a line; `None` if it is blank.
    fn next_line(&mut self, text: &mut Vec<u8>) -> Result<Option<Line>, Invalid> {
        text.clear();
        self.line += 1;
        let read = (&mut *self.reader).take(LINE_BYTES_MAX).read_until(b'\n', text);
        if read.map_err(|error| Invalid(format!("cannot read the input: {error}")))? as u64 == LINE_BYTES_MAX
        {
            return Err(Invalid(format!("a line must be shorter than {}", size(LINE_BYTES_MAX))));
        }
        self.has_ended = !text.ends_with(b"\n");
        // Files that were joined have a byte order mark in the middle.
        let json = without_bom(text)?.trim_ascii_end();
        (!json.is_empty()).then(|| Line::parse(json)).transpose()
    }

    /// Finds the stream and the sequence number of a line.
    fn place(
        &mut self,
        Line { stream, seq_num, content_type, record }: Line,
    ) -> Result<(StreamName, Entry), Invalid> {
        let refuse = |why: &str| Err(Invalid(why.to_owned()));
        let ImportConfig { scope, start_at, .. } = self.config;
        let own = seq_num.filter(|_| start_at.is_none());
        let (is_numbered, first_stream) = self.first.get_or_insert_with(|| (own.is_some(), stream.clone()));
        if *is_numbered != own.is_some() {
            return refuse("either all lines or none must have a `seq_num`");
        }
        if scope.stream.is_some() && own.is_some() && *first_stream != stream {
            return refuse(
                "the input has several streams: name none in the command, or join them with --start-at",
            );
        }
        let Some(stream) = scope.stream.clone().or(stream) else {
            return refuse("`stream` is missing: add it, or name a stream in the command");
        };
        let place = own.unwrap_or_else(|| {
            let next = self.counted.entry(stream.clone()).or_insert(start_at.unwrap_or(0));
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
            ContainerName::Bucket(_) => (record.body.len() as u64, DURABLE_APPEND_BYTES_MAX as u64),
        };
        if bytes > bytes_max {
            return refuse(&format!("a record must have at most {bytes_max} bytes, got {bytes}"));
        }
        let is_place_given = own.is_some();
        Ok((stream, Entry { line: self.line, seq_num: place, is_place_given, content_type, record }))
    }
}
