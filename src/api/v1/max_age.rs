//! Parses `max_age_ms`, by which a read accepts a stale version of its stream (*pure*).
//!
//! By default reads are linearizable, which costs a request to the store. With this parameter a read may use a cached
//! version, and so miss what other processes have appended within that time.

use std::time::Duration;

use crate::api::http::request::uri::Query;
use crate::api::v1::error::Result;

/// Parses `max_age_ms`, which is 0 by default. It is capped at one hour, beyond which nothing more would be saved.
pub(crate) fn max_age(query: &Query) -> Result<Duration> {
    Ok(Duration::from_millis(
        query.u64("max_age_ms")?.unwrap_or(0).min(60 * 60 * 1_000),
    ))
}
