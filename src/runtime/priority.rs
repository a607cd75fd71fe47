//! The priority of a task's requests to a store that throttles.
//!
//! Only the top layers know whom a request serves, and only the limiter of the S3 store needs to know. So the priority
//! is a task-local value. It has no effect while the store is healthy. See `docs/design/throttling.md`.

use std::sync::{Arc, atomic::Ordering::SeqCst};

use tokio::task::futures::TaskLocalFuture;

use crate::runtime::beside::beside;
use crate::runtime::task::{OPERATION, OperationState, in_operation};

type Scoped<F> = TaskLocalFuture<Arc<OperationState>, F>;

/// Whom the store requests of a task serve, from the most urgent to the least. Its number is the rank of an
/// [`OperationState`], which is 0 at first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// A commit whose first PUT has decided nothing. If it failed now, its outcome would stay unknown.
    Deciding = -3,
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
    pub(crate) fn scope<F: Future>(self, work: F) -> Scoped<F> {
        SharedPriority::new(self).scope(work)
    }

    /// Runs a short step that holds a lock which clients need, or is part of a commit. With a low priority, it would make
    /// them wait (priority inversion), or miss its deadline.
    pub(crate) fn under_lock<F: Future>(step: F) -> Scoped<F> {
        if Self::of_task().serves_client() {
            in_operation(step)
        } else {
            Self::Blocking.scope(step)
        }
    }

    /// The priority of the running task, or the default if it has none.
    pub(crate) fn of_task() -> Self {
        let priority = OPERATION.try_with(|operation| Self::of(operation));
        priority.unwrap_or_default()
    }

    fn of(operation: &OperationState) -> Self {
        match operation.rank.load(SeqCst) {
            ..=-3 => Self::Deciding,
            -2 => Self::Admitted,
            -1 => Self::Blocking,
            0 => Self::New,
            1 => Self::Background,
            2.. => Self::Bulk,
        }
    }

    /// Makes an operation at least this urgent.
    fn give_to(self, operation: &OperationState) {
        if operation.rank.fetch_min(self as i8, SeqCst) > self as i8 {
            operation.raised.notify_waiters();
        }
    }

    /// Raises the current scope from [`Self::New`] to [`Self::Admitted`]. Without a scope, each request is new.
    pub(crate) fn admit_task() {
        if Self::of_task() == Self::New {
            let _ = OPERATION.try_with(|operation| Self::Admitted.give_to(operation));
        }
    }

    /// Completes when the current scope is more urgent than `former`.
    pub(crate) async fn rise_above(former: Self) {
        let Ok(current) = OPERATION.try_with(Clone::clone) else {
            return std::future::pending().await;
        };
        loop {
            let raised = current.raised.notified();
            if Self::of(&current) < former {
                return;
            }
            raised.await;
        }
    }

    /// Waits for the work of other scopes, and makes them at least as urgent as the current one (priority inheritance).
    pub(crate) async fn lend<F: Future>(to: &[SharedPriority], wait: F) -> F::Output {
        let keep_raising = async {
            loop {
                let own = Self::of_task();
                for other in to {
                    own.give_to(&other.0);
                }
                Self::rise_above(own).await;
            }
        };
        beside(wait, keep_raising).await
    }

    /// Whether the work is the operation of a client.
    pub(crate) fn serves_client(self) -> bool {
        matches!(self, Self::Deciding | Self::Admitted | Self::New)
    }

    /// Whether no client waits for the work, not even behind a lock.
    pub(crate) fn is_background(self) -> bool {
        self >= Self::Background
    }
}

/// The priority of one operation, which all its tasks share. It can only rise.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedPriority(Arc<OperationState>);

impl SharedPriority {
    /// A shared priority with its initial value.
    pub(crate) fn new(priority: Priority) -> Self {
        Self(Arc::new(OperationState {
            rank: (priority as i8).into(),
            ..OperationState::default()
        }))
    }

    /// Makes a future a part of this operation.
    pub(crate) fn scope<F: Future>(self, work: F) -> Scoped<F> {
        OPERATION.scope(self.0, work)
    }

    /// The present value, which others may have raised.
    pub(crate) fn get(&self) -> Priority {
        Priority::of(&self.0)
    }

    /// Whether a future or another handle still has this priority.
    pub(crate) fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

#[cfg(test)]
mod tests {
    use super::Priority::{Admitted, Background, Blocking, Bulk, Deciding, New};
    use super::*;

    #[test]
    fn an_operation_keeps_its_priority_and_is_new_at_first() {
        for priority in [Deciding, Admitted, Blocking, New, Background, Bulk] {
            assert_eq!(SharedPriority::new(priority).get(), priority);
        }
        assert_eq!(SharedPriority::default().get(), New);
    }
}
