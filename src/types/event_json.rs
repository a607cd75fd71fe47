//! The one form of an event in JSON, which reads, subscriptions and exports share (*pure*).
//!
//! Records hold arbitrary bytes, which JSON cannot. So a body that is not exactly one JSON value goes into
//! `data_base64`, and metadata that does not fit an object of strings into `metadata_base64`. JSON data is written as
//! it was stored, so line-based formats must pass the result to [`join_lines`].

use std::collections::BTreeMap;

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use crate::types::event::StoredEvent;
use crate::types::record::Header;
use crate::types::text::as_json;

/// serde_json refuses a [`RawValue`] in which an object begins with this name, and lists keep their events as such values.
const RESERVED_NAME: &str = "$serde_json::private::RawValue";

#[derive(Serialize)]
pub(crate) struct EventJson<'a> {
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
    #[serde(skip_serializing_if = "Option::is_none")]
    due_at: Option<u64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    metadata: BTreeMap<&'a str, &'a str>,
    /// Headers that an object of strings cannot have: those that repeat a name, have the [`RESERVED_NAME`], or are not UTF-8.
    #[serde(skip_serializing_if = "Vec::is_empty", serialize_with = "in_base64")]
    metadata_base64: Vec<&'a Header>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    lost: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    erased: bool,
}

impl<'a> From<&'a StoredEvent> for EventJson<'a> {
    fn from(event: &'a StoredEvent) -> Self {
        Self::with_metadata(event, &event.metadata)
    }
}

impl<'a> EventJson<'a> {
    /// An event with these headers in the place of its own metadata.
    pub(crate) fn with_metadata(
        event: &'a StoredEvent,
        headers: impl IntoIterator<Item = &'a Header>,
    ) -> Self {
        let mut metadata = BTreeMap::new();
        let mut metadata_base64 = Vec::new();
        for header in headers {
            match (str::from_utf8(&header.name), str::from_utf8(&header.value)) {
                (Ok(name), Ok(value)) if name != RESERVED_NAME && !metadata.contains_key(name) => {
                    metadata.insert(name, value);
                }
                _ => metadata_base64.push(header),
            }
        }
        let data = as_json(&event.data);
        Self {
            position: event.position,
            timestamp: event.timestamp,
            stream: event.stream.as_deref(),
            event_type: event.event_type.as_deref(),
            tags: &event.tags,
            data,
            data_base64: (data.is_none() && !event.data.is_empty())
                .then(|| STANDARD.encode(&event.data)),
            id: event.id.as_deref(),
            due_at: event.due_at,
            metadata,
            metadata_base64,
            lost: event.is_lost,
            erased: event.is_erased,
        }
    }
}

fn in_base64<S: Serializer>(headers: &[&Header], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(headers.iter().copied().map(HeaderJson::Base64))
}

/// A header as a pair of name and value. It is encoded only while it is written, because a record can have very many.
#[derive(Debug)]
pub(crate) enum HeaderJson<'a> {
    Text(&'a Header),
    Base64(&'a Header),
}

impl Serialize for HeaderJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let pair = match self {
            Self::Text(Header { name, value }) => {
                [name, value].map(|part| String::from_utf8_lossy(part))
            }
            Self::Base64(Header { name, value }) => {
                [name, value].map(|part| STANDARD.encode(part).into())
            }
        };
        pair.serialize(serializer)
    }
}

/// Puts JSON on one line. The `data` of an event is written as it was stored, and can have line breaks between its values.
pub(crate) fn join_lines(json: &mut [u8]) {
    for byte in json {
        if matches!(*byte, b'\n' | b'\r') {
            *byte = b' ';
        }
    }
}
