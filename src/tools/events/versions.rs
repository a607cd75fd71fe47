//! Finds the schema version of the newest events of a type.
//!
//! `leat events append` uses it to catch a forgotten `--event-version`. The check is best effort: it reads only a
//! sample, and is skipped if the read fails.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::client::encode;
use crate::tools::events::client::{Client, Patience};
use crate::types::event_version::{SAMPLE_EVENTS, VERSION};

#[derive(Deserialize)]
struct Page {
    events: Vec<Event>,
}

#[derive(Deserialize)]
struct Event {
    #[serde(default)]
    metadata: BTreeMap<String, String>,
}

/// The highest version among the newest events of a type, or 1 if none has one. Returns `None` if the read fails, since
/// the token may permit only appends.
pub(super) async fn newest_version(client: &Client<'_>, event_type: &str) -> Option<u32> {
    let event_type = encode(event_type);
    let parameters = format!("&type={event_type}&backwards=true&limit={SAMPLE_EVENTS}");
    let read = client.call::<Page>("events", &parameters, None, Patience::Short);
    let events = read.await.ok()?.body.events;
    let version_of = |event: &Event| event.metadata.get(VERSION)?.parse().ok();
    Some(events.iter().filter_map(version_of).max().unwrap_or(1))
}
