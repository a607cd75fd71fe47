//! Parses the header `last-event-id`, with which a follower of events resumes (*pure*).
//!
//! The value is `position[:history[:mark]]`, as `output.rs` writes it. A malformed one is an error, since ignoring it
//! would send events twice. Without the history, the server cannot tell whether the stream was restored meanwhile.

use http::HeaderMap;

use crate::api::events::after::After;
use crate::api::http::request::uri::echo;
use crate::api::v1::error::Result;
use crate::api::v1::headers::{LAST_EVENT_ID, bad, text};
use crate::types::event::History;
use crate::types::mark::Mark;

/// The id of the last server-sent event in a read of events.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastPosition {
    pub(super) after: After,
    /// The history to which the position belongs. A bare position has none.
    pub(super) history: Option<History>,
    /// The mark up to which the client knows the erasures. Only a read with `since` has one.
    pub(super) mark: Option<Mark>,
}

/// Parses the header, if the request has one.
pub(super) fn last_position(headers: &HeaderMap) -> Result<Option<LastPosition>> {
    let Some(id) = text(headers, &LAST_EVENT_ID)?.filter(|id| !id.is_empty()) else {
        return Ok(None);
    };
    let mut parts = id.splitn(3, ':');
    let mut parse = || {
        Some(LastPosition {
            after: After::parse(parts.next()?)?,
            history: parts.next().map(str::parse).transpose().ok()?,
            mark: parts.next().map(str::parse).transpose().ok()?,
        })
    };
    let why = || {
        format!(
            "must be the id of a server-sent event, or a position, got `{}`",
            echo(id)
        )
    };
    parse().map(Some).ok_or_else(|| bad(&LAST_EVENT_ID, why()))
}
