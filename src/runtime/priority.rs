//! The priority of a task's requests to a store that throttles.
//!
//! Only the top layers know whom a request serves, and only the limiter of the S3 store needs to know. So the priority
//! is a task-local value. It has no effect while the store is healthy. See `docs/design/throttling.md`.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::task::futures::TaskLocalFuture;

/// The priority of one operation, which all its tasks share.
type SharedPriority = Arc<Mutex<Priority>>;

tokio::task_local! {
    static PRIORITY: SharedPriority;
}

/// Whom the store requests of a task serve, from the most urgent to the least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// A client's operation that has already had a turn. If it failed now, that turn would be wasted.
    Admitted,
    /// Background work while it holds a lock that clients need. It shares the queue of admitted operations.
    Blocking,
    /// A client's operation before its first turn. An overloaded process refuses these.
    #[default]
    New,
    /// Work for which no client waits, but which should not fall far behind.
    Background,
    /// The many requests of the sweeper that have no deadline and hold no lock, such as deletions.
    Bulk,
}

impl Priority {
    /// Gives this priority to the requests of a future, but not to those of the tasks that it spawns.
    pub(crate) fn scope<F: Future>(self, work: F) -> TaskLocalFuture<SharedPriority, F> {
        PRIORITY.scope(Arc::new(Mutex::new(self)), work)
    }

    /// Makes a future a part of the current operation, even if it is spawned. Outside any scope, it is a new operation.
    pub(crate) fn inherit<F: Future>(work: F) -> TaskLocalFuture<SharedPriority, F> {
        PRIORITY.scope(PRIORITY.try_with(Arc::clone).unwrap_or_default(), work)
    }

    /// Runs a short step that holds a lock which clients need, or is part of a commit. With a low priority, it would make
    /// them wait (priority inversion), or miss its deadline.
    pub(crate) fn under_lock<F: Future>(step: F) -> TaskLocalFuture<SharedPriority, F> {
        if Self::of_task().serves_client() {
            Self::inherit(step)
        } else {
            Self::Blocking.scope(step)
        }
    }

    pub(crate) fn of_task() -> Self {
        PRIORITY
            .try_with(|priority| *priority.lock())
            .unwrap_or_default()
    }

    /// Raises the current scope from [`Self::New`] to [`Self::Admitted`]. Without a scope, each request is new.
    pub(crate) fn admit_task() {
        if Self::of_task() == Self::New {
            let _ = PRIORITY.try_with(|priority| *priority.lock() = Self::Admitted);
        }
    }

    pub(crate) fn serves_client(self) -> bool {
        matches!(self, Self::Admitted | Self::New)
    }
}
