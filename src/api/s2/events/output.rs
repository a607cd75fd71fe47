//! Pages of events, outcomes of appends and the state of an index in JSON (*pure*).

use std::collections::BTreeMap;

use axum::response::Response;
use base64::{Engine, engine::general_purpose::STANDARD};
use http::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;

use crate::api::http::respond::{json, to_json, write_json};
use crate::types::event::{Appended, Declined, EventPage, IndexStatus, StoredEvent};
use crate::types::limits::JSON_DEPTH_MAX;
use crate::types::record::Header;
use crate::types::text::json_depth;

#[derive(Serialize)]
struct Page<'a> {
    events: Vec<Event<'a>>,
    head: Option<u64>,
    next: Option<u64>,
    has_more: bool,
    oldest: u64,
    history: Option<String>,
}

#[derive(Serialize)]
struct Event<'a> {
    position: u64,
    timestamp: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    stream: Option<&'a str>,
    #[serde(rename = "type")]
    event_type: Option<&'a str>,
    tags: &'a [String],
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<&'a RawValue>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<&'a str, &'a str>,
    /// Headers that an object of strings cannot have: those that repeat a name, or are not UTF-8.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    metadata_base64: Vec<[String; 2]>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lost: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    erased: bool,
}

impl<'a> From<&'a EventPage> for Page<'a> {
    fn from(EventPage { events, head, next, has_more, oldest, history }: &'a EventPage) -> Self {
        Self {
            events: events.iter().map(Event::from).collect(),
            head: *head,
            next: *next,
            has_more: *has_more,
            oldest: *oldest,
            history: history.map(|history| history.to_string()),
        }
    }
}

impl<'a> From<&'a StoredEvent> for Event<'a> {
    fn from(event: &'a StoredEvent) -> Self {
        let (mut metadata, mut metadata_base64) = (BTreeMap::new(), Vec::new());
        for Header { name, value } in &event.metadata {
            match (str::from_utf8(name), str::from_utf8(value)) {
                (Ok(name), Ok(value)) if !metadata.contains_key(name) => {
                    metadata.insert(name, value);
                }
                _ => metadata_base64.push([STANDARD.encode(name), STANDARD.encode(value)]),
            }
        }
        let data = serde_json::from_slice::<&RawValue>(&event.data).ok();
        let data = data.filter(|data| json_depth(data) <= JSON_DEPTH_MAX);
        Self {
            position: event.position,
            timestamp: event.timestamp,
            stream: event.stream.as_deref(),
            event_type: event.event_type.as_deref(),
            tags: &event.tags,
            data,
            data_base64: (data.is_none() && !event.data.is_empty()).then(|| STANDARD.encode(&event.data)),
            id: event.id.as_deref(),
            metadata,
            metadata_base64,
            lost: event.is_lost,
            erased: event.is_erased,
        }
    }
}

/// A page as the body of a response.
pub(super) fn page_json(page: &EventPage) -> Vec<u8> {
    to_json(&Page::from(page))
}

/// A page as a server-sent event. Its id is `next`, which is `head` unless the read began beyond the end.
pub(super) fn page_event(page: &EventPage) -> Vec<u8> {
    let id = page.next.map(|next| format!("id: {next}\n")).unwrap_or_default();
    let mut event = format!("event: batch\n{id}data: ").into_bytes();
    let start = event.len();
    write_json(&Page::from(page), &mut event);
    // `data` can have line breaks between its values, which would end the field.
    event.iter_mut().skip(start).filter(|byte| matches!(**byte, b'\n' | b'\r')).for_each(|byte| *byte = b' ');
    event.extend(b"\n\n");
    event
}

/// The response to an append that was stored, now or earlier.
pub(super) fn appended(Appended { first, last, .. }: Appended) -> Response {
    #[derive(Serialize)]
    struct Body {
        first: u64,
        last: u64,
    }
    json(StatusCode::OK, &Body { first, last })
}

/// The response to an append that was declined.
pub(super) fn declined(declined: Declined) -> Response {
    #[derive(Serialize)]
    struct Body {
        code: &'static str,
        message: String,
        #[serde(flatten)]
        numbers: BTreeMap<&'static str, u64>,
    }
    let (status, code, numbers) = match declined {
        Declined::ConditionFailed { position } => {
            (StatusCode::PRECONDITION_FAILED, "condition_failed", [("position", position)].into())
        }
        Declined::IdInUse { position } => {
            (StatusCode::CONFLICT, "id_in_use", [("position", position)].into())
        }
        Declined::BeyondEnd { after, events } => {
            (StatusCode::CONFLICT, "beyond_end", [("after", after), ("events", events)].into())
        }
        Declined::OtherHistory => (StatusCode::CONFLICT, "other_history", BTreeMap::new()),
        Declined::EventsGone { oldest } => (StatusCode::CONFLICT, "events_gone", [("oldest", oldest)].into()),
    };
    json(status, &Body { code, message: declined.to_string(), numbers })
}

/// The response to a request for an index.
pub(super) fn index_status(
    IndexStatus { indexed_to, tail, is_complete, last_bare_reference }: IndexStatus,
) -> Response {
    #[derive(Serialize)]
    struct Body {
        indexed_to: u64,
        tail: u64,
        is_complete: bool,
        last_bare_reference: Option<u64>,
    }
    let status = if is_complete { StatusCode::OK } else { StatusCode::ACCEPTED };
    json(status, &Body { indexed_to, tail, is_complete, last_bare_reference })
}
