//! Refuses the queries, times and streams that events cannot use.
//!
//! Each of these mistakes would otherwise give a plausible but wrong result. For example, a query matches nothing in an
//! encrypted stream, so an append condition would always pass.

use std::ops::Range;

use crate::engine::ManifestVersion;
use crate::service::error::{Error, Result};
use crate::types::error::Invalid;
use crate::types::event::EventRead;
use crate::types::name::StreamName;
use crate::types::query::Query;

/// The years 2002 to 2099, in seconds. In no unit does this range include a number that clients use for "no end", such
/// as the year 9999 in milliseconds, or a row of nines.
const USUAL_SECS: Range<u64> = 1_009_843_200..4_102_444_800;
/// Units that are mistaken for milliseconds: their number in a second, their name, and the remedy.
const OTHER_UNITS: [(u64, &str, &str); 3] = [
    (1, "seconds", "multiply it by 1,000"),
    (1_000_000, "microseconds", "divide it by 1,000"),
    (1_000_000_000, "nanoseconds", "divide it by 1,000,000"),
];

/// Refuses a time in the parameter `name` that is evidently not in milliseconds, and would select no event or all. Writers can choose their
/// timestamps, so any number is accepted if the stream's `last_timestamp` is not in milliseconds either.
pub(super) fn check_time(name: &str, time: u64, last_timestamp: Option<u64>) -> Result<()> {
    if last_timestamp.is_some_and(|last| !USUAL_SECS.contains(&(last / 1_000))) {
        return Ok(());
    }
    for (per_second, unit, remedy) in OTHER_UNITS {
        if USUAL_SECS.contains(&(time / per_second)) {
            return Err(Error::Invalid(format!(
                "`{name}` must be in milliseconds since 1970, but {time} looks like {unit}: {remedy}"
            )));
        }
    }
    Ok(())
}

pub(super) fn check_query(read: &EventRead) -> Result<()> {
    read.query
        .check()
        .map_err(|Invalid(why)| Error::Invalid(why))
}

pub(super) fn check_no_stream(query: &Query) -> std::result::Result<(), Invalid> {
    if query.names_stream() {
        return Err(Invalid(
            "only a query for a feed can name a `stream`: leave it out".to_owned(),
        ));
    }
    Ok(())
}

pub(super) fn check_queryable(version: &ManifestVersion, name: &StreamName) -> Result<()> {
    if version.doc.cipher.is_some() {
        Err(encrypted(name))
    } else {
        Ok(())
    }
}

pub(super) fn encrypted(name: &StreamName) -> Error {
    Error::Invalid(format!(
        "stream `{name}` is encrypted, which hides the types and tags of its records from queries and conditions: \
         use its records, or a basin without a cipher"
    ))
}
