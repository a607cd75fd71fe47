//! The priority of a task's requests to a store that throttles.
//!
//! Only the top layers know whom a request serves, and only the limiter of the S3 store needs to know. So the priority
//! is a task-local value. It has no effect while the store is healthy. See `docs/design/throttling.md`.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::futures::TaskLocalFuture;

use crate::runtime::beside::beside;

tokio::task_local! {
    static PRIORITY: SharedPriority;
}

/// Whom the store requests of a task serve, from the most urgent to the least.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// A commit whose first PUT has decided nothing. If it failed now, its outcome would stay unknown.
    Deciding,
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
    pub fn scope<F: Future>(self, work: F) -> TaskLocalFuture<SharedPriority, F> {
        SharedPriority::new(self).scope(work)
    }

    /// Makes a future a part of the current operation, even if it is spawned. Outside any scope, it is a new operation.
    pub fn inherit<F: Future>(work: F) -> TaskLocalFuture<SharedPriority, F> {
        PRIORITY.scope(PRIORITY.try_with(Clone::clone).unwrap_or_default(), work)
    }

    /// Runs a short step that holds a lock which clients need, or is part of a commit. With a low priority, it would make
    /// them wait (priority inversion), or miss its deadline.
    pub fn under_lock<F: Future>(step: F) -> TaskLocalFuture<SharedPriority, F> {
        if Self::of_task().serves_client() {
            Self::inherit(step)
        } else {
            Self::Blocking.scope(step)
        }
    }

    /// The priority of the running task, or the default if it has none.
    pub fn of_task() -> Self {
        PRIORITY.try_with(SharedPriority::get).unwrap_or_default()
    }

    /// Raises the current scope from [`Self::New`] to [`Self::Admitted`]. Without a scope, each request is new.
    pub fn admit_task() {
        if Self::of_task() == Self::New {
            let _ = PRIORITY.try_with(|priority| priority.raise(Self::Admitted));
        }
    }

    /// Completes when the current scope is more urgent than `former`.
    pub async fn rise_above(former: Self) {
        let Ok(current) = PRIORITY.try_with(Clone::clone) else {
            return std::future::pending().await;
        };
        loop {
            let raised = current.0.raised.notified();
            if current.get() < former {
                return;
            }
            raised.await;
        }
    }

    /// Waits for the work of other scopes, and makes them at least as urgent as the current one (priority inheritance).
    pub async fn lend<F: Future>(to: &[SharedPriority], wait: F) -> F::Output {
        let keep_raising = async {
            loop {
                let own = Self::of_task();
                for other in to {
                    other.raise(own);
                }
                Self::rise_above(own).await;
            }
        };
        beside(wait, keep_raising).await
    }

    /// Whether the work is the operation of a client.
    pub fn serves_client(self) -> bool {
        matches!(self, Self::Deciding | Self::Admitted | Self::New)
    }

    /// Whether no client waits for the work, not even behind a lock.
    pub fn is_background(self) -> bool {
        self >= Self::Background
    }
}

/// The priority of one operation, which all its tasks share. It can only rise.
#[derive(Clone, Debug, Default)]
pub struct SharedPriority(Arc<PriorityCell>);

#[derive(Debug, Default)]
struct PriorityCell {
    value: Mutex<Priority>,
    raised: Notify,
}

impl SharedPriority {
    /// A shared priority with its initial value.
    pub fn new(priority: Priority) -> Self {
        Self(Arc::new(PriorityCell {
            value: Mutex::new(priority),
            raised: Notify::new(),
        }))
    }

    /// Makes a future a part of this operation.
    pub fn scope<F: Future>(self, work: F) -> TaskLocalFuture<Self, F> {
        PRIORITY.scope(self, work)
    }

    /// The present value, which others may have raised.
    pub fn get(&self) -> Priority {
        *self.0.value.lock()
    }

    /// Whether a future or another handle still has this priority.
    pub fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    fn raise(&self, priority: Priority) {
        let mut value = self.0.value.lock();
        if priority < *value {
            *value = priority;
            self.0.raised.notify_waiters();
        }
    }
}
