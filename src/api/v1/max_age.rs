//! The parameter by which a read accepts an older version (*pure*).

use std::time::Duration;

use crate::api::http::uri::Query;
use crate::api::v1::error::Result;

/// Parses `max_age_ms`. A longer age than an hour would save nothing more.
pub(crate) fn max_age(query: &Query) -> Result<Duration> {
    Ok(Duration::from_millis(
        query.u64("max_age_ms")?.unwrap_or(0).min(60 * 60 * 1_000),
    ))
}
