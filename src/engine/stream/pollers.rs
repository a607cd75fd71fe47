//! The running pollers of a process: their streams, and the rate that the idle express streams share.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

use crate::engine::freshness::Ticket;
use crate::engine::stream::Stream;
use crate::storage::frame::Place;

/// GETs in the express store that cost no more than one GET in the main store.
const EXPRESS_GETS_PER_GET: u32 = 13;
/// Polls a second up to which a process shortens the interval of its idle express streams. Each poll takes CPU time.
const EXPRESS_POLLS_MAX: u32 = 500;

/// The streams that this process polls.
#[derive(Debug, Default)]
pub(crate) struct Pollers {
    streams: Mutex<BTreeMap<Ticket, Weak<Stream>>>,
    /// Counts the polled streams whose manifest is in the express store.
    express: TaskTracker,
}

impl Pollers {
    pub(super) fn streams(&self) -> Vec<Arc<Stream>> {
        self.streams
            .lock()
            .values()
            .filter_map(Weak::upgrade)
            .collect()
    }
}

/// Keeps a stream among the [`Pollers`] until it is dropped.
pub(super) struct Registration {
    pollers: Arc<Pollers>,
    key: Ticket,
    express: Option<TaskTrackerToken>,
}

impl Registration {
    pub(super) fn new(stream: &Arc<Stream>) -> Self {
        let pollers = stream.workers.pollers.clone();
        let key = Ticket::take();
        pollers.streams.lock().insert(key, Arc::downgrade(stream));
        Self {
            pollers,
            key,
            express: None,
        }
    }

    /// Notes in which store the stream's manifest is now, and returns the longest poll interval for that store.
    pub(super) fn update_idle_interval(&mut self, stream: &Stream) -> Duration {
        let usual = stream.shared().options.poll_idle;
        let is_express = stream
            .known()
            .is_some_and(|known| known.doc.place == Place::Express);
        self.express = is_express.then(|| self.pollers.express.token());
        if !is_express {
            return usual;
        }
        let streams = u32::try_from(self.pollers.express.len()).unwrap_or(u32::MAX);
        let fair = Duration::from_secs(1) * streams / EXPRESS_POLLS_MAX;
        fair.clamp(usual / EXPRESS_GETS_PER_GET, usual)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.pollers.streams.lock().remove(&self.key);
    }
}
