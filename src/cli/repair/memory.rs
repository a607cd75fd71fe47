//! Limits the memory of the steps that run at the same time.
//!
//! A repair is quick only if many requests are in flight, but a stream can have one small chunk or a million large ones.
//! So concurrency is limited by bytes. There are two budgets, because a step holds its own share while it waits for those
//! of its chunks: with one budget, the steps could take all of it and wait for ever.

use tokio::sync::{Semaphore, SemaphorePermit};

use crate::storage::format::{index::Ref, salvage::Slot};

/// The size of each budget.
const BUDGET_BYTES: u32 = 64 * 1024 * 1024;
/// Requests for chunks, index pages and listings that all steps together have in flight.
pub(super) const REQUESTS_AT_ONCE: usize = 128;
const REQUEST_BYTES_MIN: u32 = BUDGET_BYTES / 128;
/// A step never holds all records of a large stream. It needs about this much for those that it compares.
const STEP_BYTES_MAX: u32 = BUDGET_BYTES / 4;

/// A part of a budget, which returns when this is dropped.
pub(super) type Share<'a> = SemaphorePermit<'a>;

pub(super) struct Memory {
    objects: Semaphore,
    steps: Semaphore,
}

impl Memory {
    pub(super) fn new() -> Self {
        Self {
            objects: Semaphore::new(BUDGET_BYTES as usize),
            steps: Semaphore::new(BUDGET_BYTES as usize),
        }
    }

    /// Waits until an object of this size may be read.
    pub(super) async fn for_object(&self, bytes: u64) -> Share<'_> {
        take(
            &self.objects,
            bytes.max(REQUEST_BYTES_MIN.into()),
            BUDGET_BYTES,
        )
        .await
    }

    /// Waits until the records of a chunk may be decoded and written again.
    pub(super) async fn for_records(&self, chunk: &Ref) -> Share<'_> {
        let content = chunk.chunk_bytes().max(chunk.metered_bytes);
        let slots = chunk.count.saturating_mul(size_of::<Slot>() as u64);
        self.for_object(content.saturating_mul(2).saturating_add(slots))
            .await
    }

    /// Waits until a step may work on this many bytes of its stream.
    pub(super) async fn for_step(&self, bytes: u64) -> Share<'_> {
        take(&self.steps, bytes, STEP_BYTES_MAX).await
    }
}

async fn take(budget: &Semaphore, bytes: u64, bytes_max: u32) -> Share<'_> {
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(bytes_max);
    let share = budget.acquire_many(bytes).await;
    share.expect("the semaphore is never closed")
}
