//! What commands leave for the shell: reports on stdout, errors on stderr, and exit codes.
//!
//! Exit codes: 0 success, 1 the command failed, found a problem or was interrupted, 2 wrong usage.

use std::io::{self, Write};
use std::process::ExitCode;

use crate::runtime::telemetry::{OutputFormat, output};

pub(crate) fn exit_code(is_successful: bool) -> ExitCode {
    if is_successful {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// Writes a report to stdout.
pub(crate) fn report<R: std::fmt::Display + serde::Serialize>(
    format: OutputFormat,
    report: &R,
) -> io::Result<()> {
    let text = match format {
        OutputFormat::Text => report.to_string(),
        OutputFormat::Json => serde_json::to_string(report)? + "\n",
    };
    Stdout.write_all(text.as_bytes())
}

/// Standard output. Ignores that the reader has closed the pipe, as `leat inspect | head` does.
pub(crate) struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match io::stdout()
            .write_all(bytes)
            .and_then(|()| io::stdout().flush())
        {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            _ => Ok(bytes.len()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

pub(crate) fn fail(line: &str) -> ExitCode {
    output::print_error(line);
    ExitCode::FAILURE
}
