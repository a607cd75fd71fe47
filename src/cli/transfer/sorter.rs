//! Sorts the lines of an export by the arrival of their records, in a temporary file.
//!
//! `--ordered` needs the order that a feed would give, but streams are read one after the other. So nothing is written
//! until all are read, and the temporary folder needs room for the whole export.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;

use crate::types::id::StreamHash;

/// Holds lines until all streams are read. Its memory grows with the number of commits, not with their size.
pub(super) struct Sorter {
    file: BufWriter<File>,
    /// Bytes of the file, each with the arrival time and the stream by which a feed would order them.
    pieces: Vec<((u64, StreamHash), Range<u64>)>,
}

impl Sorter {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            file: BufWriter::new(tempfile::tempfile().map_err(|error| explain(&error))?),
            pieces: Vec::new(),
        })
    }

    /// Adds a line. The lines of a stream come one after the other, and keep their order whatever their times are.
    pub(super) fn add(&mut self, at_ms: u64, stream: StreamHash, line: &[u8]) -> io::Result<()> {
        let start = self.pieces.last().map_or(0, |(_, last)| last.end);
        let end = start + line.len() as u64;
        match self.pieces.last_mut() {
            Some(((last_ms, last_stream), last)) if *last_stream == stream && *last_ms >= at_ms => {
                last.end = end;
            }
            _ => self.pieces.push(((at_ms, stream), start..end)),
        }
        self.file.write_all(line).map_err(|error| explain(&error))
    }

    pub(super) fn write_sorted(mut self, out: &mut dyn Write) -> io::Result<()> {
        let mut file = self
            .file
            .into_inner()
            .map_err(|failed| explain(failed.error()))?;
        self.pieces.sort_unstable_by_key(|(order, _)| *order);
        for (_, bytes) in self.pieces {
            file.seek(SeekFrom::Start(bytes.start))?;
            io::copy(&mut (&file).take(bytes.end - bytes.start), out)?;
        }
        Ok(())
    }
}

fn explain(error: &io::Error) -> io::Error {
    io::Error::other(format!(
        "--ordered needs room for all lines in the temporary folder, which TMPDIR names: {error}"
    ))
}
