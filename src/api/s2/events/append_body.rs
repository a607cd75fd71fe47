//! Parses the body of an append within the memory budget.
//!
//! The budget counts the bytes of a body. But a tag or a name in the metadata can have eight bytes there, and needs twenty times
//! as much until its append is committed.

use bytes::Bytes;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::api::s2::error::Result;
use crate::api::s2::events::input::parse_append;
use crate::runtime::cpu;
use crate::runtime::memory::{Budget, Held};
use crate::types::event::{Condition, NewEvent};
use crate::types::record::Header;

/// Memory of one header: its place in the event, in the record, and in the copy that is queued.
const HEADER_BYTES: usize = 3 * size_of::<Header>();
/// Headers that an append may have without further memory.
const UNCOUNTED_HEADERS_MAX: usize = 4_096;

/// Lets one append at a time exceed the budget. Waiting for the budget could last for ever, because the bodies of the waiting
/// appends may hold all of it.
static BEYOND_BUDGET: Semaphore = Semaphore::const_new(1);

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
    _turn: Option<SemaphorePermit<'static>>,
}

impl AppendBody {
    pub(super) async fn parse(json: Bytes, budget: &Budget) -> Result<Self> {
        let parsed = Self::parse_uncounted(json.clone()).await?;
        let headers = parsed.events.iter().map(|event| event.tags.len() + event.metadata.len()).sum();
        if let Some(room) = Room::try_take(headers, budget) {
            return Ok(Self { room, ..parsed });
        }
        // A waiting append holds only its body.
        drop(parsed);
        let turn = BEYOND_BUDGET.acquire().await.expect("the semaphore is never closed");
        let room = Room { _held: None, _turn: Some(turn) };
        Ok(Self { room, ..Self::parse_uncounted(json).await? })
    }

    async fn parse_uncounted(json: Bytes) -> Result<Self> {
        let (events, condition) = cpu::run(json.len(), move || parse_append(&json)).await?;
        Ok(Self { events, condition, room: Room::default() })
    }
}

impl Room {
    /// `None` if an append with so many headers must wait.
    fn try_take(headers: usize, budget: &Budget) -> Option<Self> {
        if headers <= UNCOUNTED_HEADERS_MAX {
            return Some(Self::default());
        }
        // The search for its id or condition needs some of the budget, too.
        if let Some(held) = budget.share().try_take(headers * HEADER_BYTES)
            && !budget.is_short()
        {
            return Some(Self { _held: Some(held), _turn: None });
        }
        let turn = BEYOND_BUDGET.try_acquire().ok()?;
        Some(Self { _held: None, _turn: Some(turn) })
    }
}
