//! Reserves memory for the decoded headers of an append.
//!
//! The budget counts the bytes of a body. But a header can have five bytes there, and needs over ten times as much
//! until its append is committed.
//!
//! An append already holds the memory of its body, so appends that waited for more could block each other. If the
//! budget is short, they instead take turns to exceed it. One that gets no turn in time is rate limited.

use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;

use crate::api::state::Api;
use crate::api::v1::error::{Error, Result};
use crate::runtime::memory::Held;
use crate::runtime::request_memory::RequestMemory;
use crate::types::{error::Invalid, record::check_header_count};

/// Memory that an append may use for its headers without a reservation.
pub(crate) const UNCOUNTED_BYTES_MAX: usize = 768 * 1024;
/// Longest wait for a turn to exceed the budget. Each append ahead in the queue may take the whole write timeout.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// The number of headers for which an append needs room. Fails if no valid batch has that many, so that they are never decoded.
///
/// A body whose headers could not be `counted` is malformed. It keeps its `rough` bound, because the real parser, which has
/// the better message, may allocate all headers before it reaches the error.
pub(crate) fn header_bound(counted: Result<usize>, rough: usize) -> Result<usize> {
    let headers = *counted.as_ref().unwrap_or(&rough);
    match check_header_count(headers) {
        Ok(()) => Ok(headers),
        Err(Invalid(why)) => Err(counted.err().unwrap_or_else(|| Error::invalid(why))),
    }
}

/// The right of an append to keep its headers in memory. It must be kept until the append is decided.
#[derive(Default)]
pub(crate) struct Room {
    held: Option<Held>,
    turn: Option<OwnedSemaphorePermit>,
}

impl Room {
    /// Keeps the room for as long as the body of the current request counts, which is until its batch is decided.
    pub(crate) fn keep_with_body(self) {
        let is_reserved = self.held.is_some() || self.turn.is_some();
        if is_reserved && let Some(memory) = RequestMemory::current() {
            memory.keep(self);
        }
    }

    /// Takes the memory from the budget, or else waits for its turn to exceed that.
    pub(crate) async fn take(bytes: usize, api: &Api) -> Result<Self> {
        if let Some(room) = Self::try_take(bytes, api) {
            return Ok(room);
        }
        let turn = api.beyond_budget.clone().acquire_owned();
        let Ok(Ok(turn)) = tokio::time::timeout(TURN_TIMEOUT, turn).await else {
            return Err(Error::out_of_memory());
        };
        Ok(Self {
            held: None,
            turn: Some(turn),
        })
    }

    /// Reserves the memory without waiting. Returns `None` if the append would have to wait.
    pub(crate) fn try_take(bytes: usize, api: &Api) -> Option<Self> {
        if bytes <= UNCOUNTED_BYTES_MAX {
            return Some(Self::default());
        }
        let budget = api.service.memory();
        // Do not use up the budget: the append's search for its id or condition needs memory, too.
        if let Some(held) = budget.share().try_take(bytes)
            && !budget.is_short()
        {
            return Some(Self {
                held: Some(held),
                turn: None,
            });
        }
        let turn = api.beyond_budget.clone().try_acquire_owned().ok()?;
        Some(Self {
            held: None,
            turn: Some(turn),
        })
    }
}
