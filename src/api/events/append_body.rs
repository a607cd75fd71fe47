//! Parses the body of an append of events within the memory budget.
//!
//! A small body with very many tags or metadata entries takes many times its size once it is parsed. So the append
//! reserves memory for those headers, and a body with many values is counted before it is parsed. While an append waits
//! for memory, it holds only its raw body.

use bytes::Bytes;
use serde::Deserialize;

use crate::api::events::input::{AppendMode, parse_append};
use crate::api::state::Api;
use crate::api::v1::room::{Room, header_bound};
use crate::api::v1::{error::Result, object::parse};
use crate::runtime::cpu;
use crate::types::capped::{CappedList, Count};
use crate::types::event::NewEvent;
use crate::types::limits::{BATCH_RECORDS_MAX, EVENT_TAGS_MAX};
use crate::types::record::Header;

/// Memory of one header: its place in the event, in the record, and in the copy that is queued.
const HEADER_BYTES: usize = 3 * size_of::<Header>();
/// The number of JSON values up to which a body is parsed before its memory is reserved. That saves a counting pass,
/// and is bounded because each processor parses only one body at a time.
const UNCOUNTED_VALUES_MAX: usize = 32_768;

pub(super) struct AppendBody {
    pub(super) events: Vec<NewEvent>,
    pub(super) mode: AppendMode,
    /// The memory that is reserved for the events. Keep it until the append is decided.
    pub(super) room: Room,
}

impl AppendBody {
    pub(super) async fn parse(json: Bytes, api: &Api) -> Result<Self> {
        if values_max(&json) > UNCOUNTED_VALUES_MAX {
            let copy = json.clone();
            let headers = cpu::run(json.len(), move || headers_max(&copy)).await?;
            let room = Room::take(headers * HEADER_BYTES, api).await?;
            return Self::parse_in(room, json).await;
        }
        let parsed = Self::parse_in(Room::default(), json.clone()).await?;
        let headers: usize = parsed
            .events
            .iter()
            .map(|event| event.tags.len() + event.metadata.len())
            .sum();
        if let Some(room) = Room::try_take(headers * HEADER_BYTES, api) {
            return Ok(Self { room, ..parsed });
        }
        // Drop the parsed events before waiting, because the budget does not cover them yet.
        drop(parsed);
        Self::parse_in(Room::take(headers * HEADER_BYTES, api).await?, json).await
    }

    async fn parse_in(room: Room, json: Bytes) -> Result<Self> {
        let (events, mode) = cpu::run(json.len(), move || parse_append(&json)).await?;
        Ok(Self { events, mode, room })
    }
}

/// Estimates the number of values in some JSON by counting its commas, without parsing. Commas in strings make the result
/// too high. Lists and objects count only through the values in them.
fn values_max(json: &[u8]) -> usize {
    1 + memchr::memchr_iter(b',', json).count()
}

/// A bound for the tags and names of metadata in the body of an append. Finding it needs no memory for them.
fn headers_max(json: &[u8]) -> Result<usize> {
    #[derive(Deserialize)]
    struct Append {
        events: CappedList<Event, BATCH_RECORDS_MAX>,
    }

    #[derive(Deserialize)]
    struct Event {
        tags: Option<Count>,
        metadata: Option<Count>,
    }

    let headers = |event: Event| {
        // An event with too many tags is refused. The real parser only counts the excess ones, so they need no memory.
        let tags = event.tags.map_or(0, |Count(tags)| tags.min(EVENT_TAGS_MAX));
        tags + event.metadata.map_or(0, |Count(names)| names)
    };
    let counted = parse(json).map(|Append { events }| events.kept.into_iter().map(headers).sum());
    header_bound(counted, values_max(json))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_and_metadata_count_as_headers_but_data_does_not() {
        let json = r#"{"events":[
            {"type":"a","tags":["x","y,z"],"metadata":{"k":"v,w"},"data":{"tags":[1,2,3,4]}},
            {"type":"b","tags":null}]}"#;
        assert_eq!(headers_max(json.as_bytes()).unwrap(), 3);
        assert_eq!(
            headers_max(format!("\u{feff}{json}").as_bytes()).unwrap(),
            3
        );
    }

    #[test]
    fn tags_beyond_their_limit_need_no_room() {
        let json = serde_json::json!({"events": [{"tags": vec!["x"; 100_000]}]});
        assert_eq!(
            headers_max(json.to_string().as_bytes()).unwrap(),
            EVENT_TAGS_MAX
        );
    }

    #[test]
    fn headers_before_a_mistake_count() {
        assert_eq!(
            headers_max(br#"{"events":[{"tags":["x","y","z"]}"#).unwrap(),
            3
        );
    }
}
