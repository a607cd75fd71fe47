//! Lets single appends and the small inputs of other sessions overtake the extra inputs of a write window.
//!
//! A full window (`window.rs`) is a backlog of several commits. Without the window, most of that backlog would still wait at
//! its client, so it must not delay other callers, or make them miss their deadlines.
//!
//! Waiting batches are not acknowledged, so they are concurrent, and only the batches of one caller have an order. Each
//! session is a caller. All single appends together count as one, because the appends of a producer depend on their order.

use std::collections::HashSet;

use crate::engine::append::queue::QueuedBatch;
use crate::types::id::SessionId;
use crate::types::machine::chunk_bytes_max;

/// Selects the batches for the next commit. It must see all waiting batches of the stream, oldest first.
#[derive(Default)]
pub(super) struct Overtaking {
    /// The callers with a batch that keeps its place, so that their later batches must keep theirs.
    waiting_callers: HashSet<Option<SessionId>>,
    selected_bytes: usize,
}

impl Overtaking {
    /// Notes a batch that keeps its place.
    pub(super) fn pass_over(&mut self, batch: &QueuedBatch) {
        self.waiting_callers.insert(batch.session_id());
    }

    /// Decides whether a batch overtakes those that were passed over.
    pub(super) fn select(&mut self, batch: &QueuedBatch) -> bool {
        let overtakes = batch.may_overtake()
            && self.selected_bytes + batch.encoded_bytes <= chunk_bytes_max()
            && !self.waiting_callers.contains(&batch.session_id())
            && !batch.deadline().has_passed();
        if overtakes {
            self.selected_bytes += batch.encoded_bytes;
        } else {
            self.pass_over(batch);
        }
        overtakes
    }
}
