//! `leat export` and `leat import`: records and events as JSON Lines.
//!
//! Both work directly on the store, beside running servers. An export has records only, without settings or
//! subscriptions, so it is no backup. An import is not atomic, but can safely run again.
//!
//! `export` reads the streams, `lines` and `line` format them, and `output` writes the file. For an import, `input` and
//! `given` parse the lines, `destination` opens the streams, `import` compares the lines that are stored already, and
//! `appender` appends the others. The manual is `docs/operate/export.md`.

mod appender;
pub(crate) mod command;
mod destination;
mod dump;
pub(crate) mod export;
pub(crate) mod flags;
mod given;
pub(crate) mod import;
mod input;
mod line;
mod lines;
mod order;
mod output;
mod repeat;
mod sorter;
mod stored;
mod subscribers;
mod summary;
mod timeline;
mod value;
mod versions;

use std::fmt::Display;

use crate::process::BoxError;
use crate::service::ServiceError;
use crate::types::display::printable;
use crate::types::error::{Invalid, describe};

/// Describes an error of the service, with advice for the command line.
fn explain(error: &ServiceError) -> String {
    match error {
        ServiceError::InvalidKey { .. } => {
            "it is encrypted: give its key with --key-file".to_owned()
        }
        ServiceError::SeqNumMismatch { .. } => {
            "another writer has appended to it meanwhile".to_owned()
        }
        error => describe(error),
    }
}

/// Why the line with this number cannot be imported.
struct Failure(u64, String);

/// An error about a line of the input.
fn at_line(number: u64, why: impl Display) -> Invalid {
    Invalid(printable(&format!("line {number}: {why}")))
}
