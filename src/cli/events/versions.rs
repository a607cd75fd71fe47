//! Finds the schema version of the newest events of a type.
//!
//! `leat events append` uses it to catch a forgotten `--event-version`. The check reads only a sample, and is
//! skipped if the server refuses the read.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::cli::events::client::{Client, Failure, Patience};
use crate::client::place_query;
use crate::types::event_version::VERSION;
use crate::types::limits::SAMPLE_EVENTS;
use crate::types::query::{Query, QueryItem};

#[derive(Deserialize)]
struct Page {
    events: Vec<Event>,
}

#[derive(Deserialize)]
struct Event {
    #[serde(default)]
    metadata: BTreeMap<String, String>,
}

/// The highest version among the newest events of a type, or 1 if they have no version. Returns `None` if the server
/// refuses the read, since the token may permit only appends.
pub(super) async fn newest_version(
    client: &Client<'_>,
    event_type: &str,
) -> Result<Option<u32>, Failure> {
    let query = Query::from(QueryItem::of_type(event_type));
    let mut parameters = format!("&backwards=true&limit={SAMPLE_EVENTS}");
    let (route, body) = place_query(&query, &mut parameters);
    let read = client.call::<Page>(route, &parameters, body.as_deref(), Patience::Short);
    let events = match read.await {
        Ok(response) => response.body.events,
        Err(failure) if failure.is_temporary => return Err(failure),
        Err(_) => return Ok(None),
    };
    let version_of = |event: &Event| event.metadata.get(VERSION)?.parse().ok();
    Ok(Some(
        events.iter().filter_map(version_of).max().unwrap_or(1),
    ))
}
