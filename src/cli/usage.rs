//! Why the program exits without running a command: wrong usage, `--help` or `--version`.

use std::io::{self, Write};
use std::process::ExitCode;

use clap::error::ContextKind;

use crate::cli::environment;

#[derive(Debug)]
pub(super) enum UsageError {
    /// Unknown or incomplete flags, `--help` or `--version`.
    CommandLine(Box<clap::Error>),
    /// All invalid values, one line each.
    Values(Vec<String>),
}

impl From<clap::Error> for UsageError {
    fn from(error: clap::Error) -> Self {
        match advice(&error) {
            Some(line) => Self::Values(vec![line]),
            None => Self::CommandLine(Box::new(error)),
        }
    }
}

impl UsageError {
    /// Prints the error. The exit code is 0 for `--help` and `--version`, and otherwise 2.
    pub(super) fn report(&self) -> ExitCode {
        // An error of stdout or stderr cannot be reported.
        let _ = self.print();
        match self {
            Self::CommandLine(error) if !error.use_stderr() => ExitCode::SUCCESS,
            Self::CommandLine(_) | Self::Values(_) => ExitCode::from(2),
        }
    }

    /// Prints help and version to stdout, errors to stderr.
    fn print(&self) -> io::Result<()> {
        match self {
            Self::CommandLine(error) => error.print(),
            Self::Values(lines) => {
                let mut stderr = io::stderr().lock();
                for line in lines {
                    writeln!(stderr, "error: {line}")?;
                }
                for line in environment::misspelled_variables() {
                    writeln!(stderr, "warning: {line}")?;
                }
                writeln!(stderr, "\nFor more information, try 'leat --help'.")
            }
        }
    }
}

/// Names the command for a word that people try. The parser only knows spellings, and would suggest `repair` for `read`.
fn advice(error: &clap::Error) -> Option<String> {
    let word = error
        .get(ContextKind::InvalidSubcommand)
        .or(error.get(ContextKind::InvalidArg))?
        .to_string();
    let advice = match word.as_str() {
        "read" | "get" | "cat" | "query" => {
            "`leat events read BASIN STREAM` prints events, and `leat export BASIN STREAM` records"
        }
        "tail" | "follow" => {
            "`leat events follow BASIN STREAM` prints events as they arrive, and `leat export BASIN STREAM --follow` records"
        }
        "append" | "write" | "put" | "migrate" => {
            "`leat events append BASIN STREAM` appends events, and `leat import BASIN STREAM` records"
        }
        "erase" => "`leat events erase BASIN STREAM` erases events",
        "timers" => "`leat events timers BASIN SUBSCRIPTION` prints the waiting timers",
        "list" | "ls" => "`leat inspect` lists basins, and `leat inspect BASIN` their streams",
        _ => return None,
    };
    Some(format!("there is no command `{word}`: {advice}"))
}
