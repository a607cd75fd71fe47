//! Parses the body of an append within the memory budget.
//!
//! The budget counts the bytes of a body. But a tag or a name in the metadata can have eight bytes there, and needs twenty times
//! as much until its append is committed.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::OwnedSemaphorePermit;

use crate::api::events::input::parse_append;
use crate::api::state::Api;
use crate::api::v1::error::{Code, Error, Result};
use crate::runtime::cpu;
use crate::runtime::memory::{Held, OutOfMemory};
use crate::types::event::{Condition, NewEvent};
use crate::types::record::Header;

/// Memory of one header: its place in the event, in the record, and in the copy that is queued.
const HEADER_BYTES: usize = 3 * size_of::<Header>();
/// Headers that an append may have without further memory.
const UNCOUNTED_HEADERS_MAX: usize = 4_096;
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
        let parsed = Self::parse_uncounted(json.clone()).await?;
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
        let Ok(Ok(turn)) =
            tokio::time::timeout(TURN_TIMEOUT, api.beyond_budget.clone().acquire_owned()).await
        else {
            return Err(Error::new(Code::RateLimited, OutOfMemory.to_string()));
        };
        let room = Room {
            _held: None,
            _turn: Some(turn),
        };
        Ok(Self {
            room,
            ..Self::parse_uncounted(json).await?
        })
    }

    async fn parse_uncounted(json: Bytes) -> Result<Self> {
        let (events, condition) = cpu::run(json.len(), move || parse_append(&json)).await?;
        Ok(Self {
            events,
            condition,
            room: Room::default(),
        })
    }
}

impl Room {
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
