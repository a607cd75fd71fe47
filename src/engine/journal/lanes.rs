//! The journals that this process writes at the same time.
//!
//! A *lane* is a slot for one open journal. A server has two for each store, and uses the second only at full load
//! (`demand.rs`). A slot is empty while its next journal is being opened, or after that has failed. Appends then commit
//! their manifests directly.

use std::sync::Arc;
use std::time::Instant;

use tokio::task::JoinHandle;

use crate::engine::journal::demand::{Demand, Lane};
use crate::engine::journal::writer::JournalWriter;
use crate::types::id::Incarnation;

/// The journals of this process in one store.
#[derive(Debug, Default)]
pub(super) struct Lanes {
    pub(super) demand: Demand,
    pub(super) first: Slot,
    pub(super) second: Slot,
    pub(super) is_closed: bool,
}

impl Lanes {
    pub(super) fn slot(&mut self, lane: Lane) -> &mut Slot {
        if lane.is_second {
            &mut self.second
        } else {
            &mut self.first
        }
    }

    pub(super) fn writer_of(&self, id: Incarnation) -> Option<Arc<JournalWriter>> {
        self.first
            .writer
            .iter()
            .chain(&self.second.writer)
            .find(|writer| writer.log.id == id)
            .cloned()
    }
}

/// The current journal of a lane.
#[derive(Debug, Default)]
pub(super) struct Slot {
    pub(super) writer: Option<Arc<JournalWriter>>,
    /// Task that opens the next journal.
    pub(super) opening: Option<JoinHandle<()>>,
    pub(super) opened: Option<Instant>,
}
