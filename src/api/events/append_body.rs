//! Parses the body of an append within the memory budget.
//!
//! The budget counts the bytes of a body. But a tag or a name in the metadata can have eight bytes there, and needs twenty times
//! as much until its append is committed.

use std::time::Duration;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::sync::OwnedSemaphorePermit;

use crate::api::events::input::parse_append;
use crate::api::state::Api;
use crate::api::v1::error::{Code, Error, Result};
use crate::runtime::cpu;
use crate::runtime::memory::{Held, OutOfMemory};
use crate::types::capped::Capped;
use crate::types::event::{Condition, NewEvent};
use crate::types::limits::BATCH_RECORDS_MAX;
use crate::types::record::Header;
use crate::types::text::without_bom;

/// Memory of one header: its place in the event, in the record, and in the copy that is queued.
const HEADER_BYTES: usize = 3 * size_of::<Header>();
/// Headers that an append may have without further memory.
const UNCOUNTED_HEADERS_MAX: usize = 4_096;
/// Values up to which a body is parsed before it has room. Each processor may parse one, and counting first takes a second pass.
const UNCOUNTED_VALUES_MAX: usize = 32_768;
/// Longest wait for a turn. Each append before it may take the whole write timeout.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// A parsed append.
pub(super) struct AppendBody {
    pub(super) events: Vec<NewEvent>,
    pub(super) condition: Option<Condition>,
    /// Must be kept until the append is decided.
    pub(super) room: Room,
}

/// The right of an append to keep its headers in memory.
#[derive(Default)]
pub(super) struct Room {
    _held: Option<Held>,
    _turn: Option<OwnedSemaphorePermit>,
}

impl AppendBody {
    pub(super) async fn parse(json: Bytes, api: &Api) -> Result<Self> {
        if values_max(&json) > UNCOUNTED_VALUES_MAX {
            let copy = json.clone();
            let headers = cpu::run(json.len(), move || headers_max(&copy)).await;
            let room = match Room::try_take(headers, api) {
                Some(room) => room,
                None => Room::wait_for_turn(api).await?,
            };
            return Self::parse_in(room, json).await;
        }
        let parsed = Self::parse_in(Room::default(), json.clone()).await?;
        let headers = parsed
            .events
            .iter()
            .map(|event| event.tags.len() + event.metadata.len())
            .sum();
        if let Some(room) = Room::try_take(headers, api) {
            return Ok(Self { room, ..parsed });
        }
        // A waiting append holds only its body.
        drop(parsed);
        Self::parse_in(Room::wait_for_turn(api).await?, json).await
    }

    async fn parse_in(room: Room, json: Bytes) -> Result<Self> {
        let (events, condition) = cpu::run(json.len(), move || parse_append(&json)).await?;
        Ok(Self {
            events,
            condition,
            room,
        })
    }
}

impl Room {
    async fn wait_for_turn(api: &Api) -> Result<Self> {
        let turn = api.beyond_budget.clone().acquire_owned();
        let Ok(Ok(turn)) = tokio::time::timeout(TURN_TIMEOUT, turn).await else {
            return Err(Error::new(Code::RateLimited, OutOfMemory.to_string()));
        };
        Ok(Self {
            _held: None,
            _turn: Some(turn),
        })
    }

    /// `None` if an append with so many headers must wait.
    fn try_take(headers: usize, api: &Api) -> Option<Self> {
        if headers <= UNCOUNTED_HEADERS_MAX {
            return Some(Self::default());
        }
        let budget = api.service.memory();
        // The search for its id or condition needs some of the budget, too.
        if let Some(held) = budget.share().try_take(headers * HEADER_BYTES)
            && !budget.is_short()
        {
            return Some(Self {
                _held: Some(held),
                _turn: None,
            });
        }
        let turn = api.beyond_budget.clone().try_acquire_owned().ok()?;
        Some(Self {
            _held: None,
            _turn: Some(turn),
        })
    }
}

/// A bound for the elements of all lists and objects in some JSON, apart from the first of each inner one.
fn values_max(json: &[u8]) -> usize {
    1 + memchr::memchr_iter(b',', json).count()
}

/// A bound for the tags and names of metadata in the body of an append. Finding it needs no memory for them.
fn headers_max(json: &[u8]) -> usize {
    #[derive(Deserialize)]
    struct Append<'a> {
        #[serde(borrow)]
        events: Capped<Event<'a>, BATCH_RECORDS_MAX>,
    }

    #[derive(Deserialize)]
    struct Event<'a> {
        #[serde(borrow)]
        tags: Option<&'a RawValue>,
        metadata: Option<&'a RawValue>,
    }

    let append = without_bom(json).map(serde_json::from_slice);
    let Ok(Ok(Append { events })) = append else {
        // The parser may build all headers before it finds the mistake.
        return values_max(json);
    };
    let lists = events.kept.iter().flat_map(|it| [it.tags, it.metadata]);
    lists
        .flatten()
        .map(|list| values_max(list.get().as_bytes()))
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_and_metadata_count_as_headers_but_data_does_not() {
        let json = r#"{"events":[
            {"type":"a","tags":["x","y"],"metadata":{"k":"v"},"data":{"tags":[1,2,3,4]}},
            {"type":"b","tags":null}]}"#;
        assert_eq!(headers_max(json.as_bytes()), 3);
        assert_eq!(headers_max(format!("\u{feff}{json}").as_bytes()), 3);
    }

    #[test]
    fn headers_before_a_mistake_count() {
        assert_eq!(headers_max(br#"{"events":[{"tags":["x","y","z"]}"#), 3);
    }
}
