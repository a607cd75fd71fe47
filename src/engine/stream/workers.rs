//! The background work that all streams of a process share.

use std::sync::Arc;

use tokio_util::task::TaskTracker;

use crate::engine::append::Scheduler;
use crate::engine::query::Indexer;
use crate::engine::stream::pollers::Pollers;

/// Runs the writers, the builds of event indexes and the pollers of a process.
#[derive(Debug)]
pub(crate) struct Workers {
    pub(crate) scheduler: Arc<Scheduler>,
    pub(crate) indexer: Arc<Indexer>,
    pub(crate) pollers: Arc<Pollers>,
}

impl Workers {
    pub(crate) fn new(tasks: TaskTracker) -> Arc<Self> {
        Arc::new(Self {
            scheduler: Arc::new(Scheduler::new(tasks)),
            indexer: Arc::default(),
            pollers: Arc::default(),
        })
    }
}
