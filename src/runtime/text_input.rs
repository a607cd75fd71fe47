//! Reads the text that users supply in files and on stdin.
//!
//! The text is UTF-8, unless its byte order mark says that it is UTF-16, which Windows PowerShell writes. Invalid bytes
//! are an error. A mark is removed from the start of each line, because concatenated files have one each.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

/// Reads a text of any size line by line.
pub(crate) struct LineReader<R>(BufReader<Utf8Reader<R>>);

impl<R: Read> LineReader<R> {
    pub(crate) fn new(input: R) -> Self {
        Self(BufReader::new(Utf8Reader {
            input: BufReader::new(input),
            decoder: UTF_8.new_decoder(),
            end: None,
        }))
    }

    /// Reads the next line with its line feed. Only the last line lacks that, and may be empty.
    ///
    /// A line of more than `bytes_max` is an error of the kind [`ErrorKind::FileTooLarge`].
    pub(crate) fn read_line(&mut self, bytes_max: u64) -> io::Result<String> {
        let mut line = Vec::new();
        let mut limited = (&mut self.0).take(bytes_max.saturating_add(1));
        if limited.read_until(b'\n', &mut line)? as u64 > bytes_max {
            return Err(ErrorKind::FileTooLarge.into());
        }
        let mut line = String::from_utf8(line).expect("the decoder writes UTF-8");
        let marks = line.len() - line.trim_start_matches('\u{feff}').len();
        line.drain(..marks);
        Ok(line)
    }
}

/// Reads a whole text. One of more than `bytes_max` is an error of the kind [`ErrorKind::FileTooLarge`].
pub(crate) fn read_text(input: impl Read, bytes_max: u64) -> io::Result<String> {
    let mut lines = LineReader::new(input);
    let mut text = String::new();
    loop {
        let line = lines.read_line(bytes_max - text.len() as u64);
        let line = line.map_err(|error| {
            let number = text.lines().count() + 1;
            io::Error::new(error.kind(), format!("line {number}: {error}"))
        })?;
        text.push_str(&line);
        if !line.ends_with('\n') {
            return Ok(text);
        }
    }
}

/// Converts its input to UTF-8. It yields the text before an invalid byte first, so that the error has the right line.
struct Utf8Reader<R> {
    input: BufReader<R>,
    decoder: Decoder,
    /// Why the decoder has stopped, if it has.
    end: Option<DecoderResult>,
}

impl<R: Read> Read for Utf8Reader<R> {
    fn read(&mut self, output: &mut [u8]) -> io::Result<usize> {
        while self.end.is_none() {
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            let (result, read, written) = self
                .decoder
                .decode_to_utf8_without_replacement(bytes, output, is_last);
            self.input.consume(read);
            if is_last || matches!(result, DecoderResult::Malformed(..)) {
                self.end = Some(result);
            }
            if written > 0 {
                return Ok(written);
            }
        }
        if self.end == Some(DecoderResult::InputEmpty) {
            return Ok(0);
        }
        let why = format!(
            "it is not valid {}: save it as text in UTF-8, without compression",
            self.decoder.encoding().name()
        );
        Err(io::Error::new(ErrorKind::InvalidData, why))
    }
}
