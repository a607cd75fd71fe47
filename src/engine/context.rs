//! What every part of the engine needs: the store, the clock, the options, and a place for background tasks.

use std::sync::Arc;
use std::time::Duration;

use tokio_util::task::TaskTracker;

use crate::engine::cache::ObjectCache;
use crate::engine::options::Options;
use crate::runtime::memory::OutOfMemory;
use crate::runtime::reserve::{Loan, Reserve};
use crate::storage::cas::commit::PutLatency;
use crate::store::Store;
use crate::types::time::{Clock, Deadline};

/// The surroundings of the engine's work for one basin or bucket. Only `store` differs between them.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    /// Counts its requests as the usage of that basin or bucket.
    pub(super) store: Arc<dyn Store>,
    /// Whether `store` refuses all writes, so that reads must not begin any.
    pub(super) is_read_only: bool,
    pub(super) latency: Arc<PutLatency>,
    pub(super) objects: Arc<ObjectCache>,
    pub(super) clock: Clock,
    pub(super) options: Options,
    /// Memory for loads while the budget is used up.
    pub(super) reserve: Reserve,
    /// Held by the one step of any build of an event index that may need much memory.
    pub(super) large_step: Arc<tokio::sync::Mutex<()>>,
    /// Uploads, pollers, and writers that outlived their callers.
    pub(super) tasks: TaskTracker,
}

impl Context {
    /// Deadline of a write that begins now.
    pub(super) fn deadline(&self) -> Deadline {
        Deadline::after(self.options.write_timeout)
    }

    /// Reserves memory for a load, from the budget or else from the reserve. The holder must not wait for more memory,
    /// or loads could deadlock.
    pub(super) async fn hold_load(
        &self,
        bytes: usize,
        longest: Duration,
    ) -> Result<Loan, OutOfMemory> {
        let share = self.options.memory.share();
        self.reserve.take_within(&share, bytes, longest).await
    }
}
