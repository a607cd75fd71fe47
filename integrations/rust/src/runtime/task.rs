//! Tasks for work whose caller may stop polling it.
//!
//! A future that nobody polls keeps its locks and permits. Tokio's locks are fair, so it even receives those that it was
//! waiting for, and all later requests wait behind it. Its timeouts cannot help, because they also need a poll. So work
//! that is put aside unfinished must run in a task.
//!
//! These tasks are aborted when their caller drops its future, so they do not outlive the invocation of a function. They
//! inherit the caller's tracing span and [operation](in_operation). See "Futures that nobody polls" in `docs/design/requests.md`.

use std::sync::{Arc, atomic::AtomicI8};

use futures::future::poll_immediate;
use tokio::{sync::Notify, task::futures::TaskLocalFuture};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

tokio::task_local! {
    /// The operation for which the running task works.
    pub static OPERATION: Arc<OperationState>;
}

/// What all tasks of one operation share, such as the read and the append of a command. Only a store in the same
/// process uses it, for the priority of its requests.
#[derive(Debug, Default)]
pub struct OperationState {
    /// The lower the rank, the more urgent the operation.
    pub rank: AtomicI8,
    /// Notified when the operation becomes more urgent.
    pub raised: Notify,
}

/// Makes a future a part of the current operation, even if it is spawned. Outside any operation, it is a new one.
pub fn in_operation<F: Future>(work: F) -> TaskLocalFuture<Arc<OperationState>, F> {
    OPERATION.scope(OPERATION.try_with(Clone::clone).unwrap_or_default(), work)
}

/// Runs `work`, which goes on even if the caller stops polling. Only work that has to wait costs a task.
pub fn keep_polling<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = T> + Send + 'static {
    // The box is made outside the returned future, which would otherwise be as large as `work`.
    let mut work = Box::pin(work);
    async move {
        if let Some(output) = poll_immediate(&mut work).await {
            return output;
        }
        spawned(work).await
    }
}

/// Starts `work` in a task at once, so that it also runs in parallel with the caller.
pub fn spawned<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = T> + Send + 'static {
    let work = in_operation(work.in_current_span());
    output_of(AbortOnDropHandle::new(tokio::spawn(work)))
}

/// Waits for a task, and passes its panic on to the caller.
pub(crate) async fn output_of<T>(task: AbortOnDropHandle<T>) -> T {
    match task.await {
        Ok(output) => output,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and drops the caller, too.
        Err(_cancelled) => std::future::pending().await,
    }
}
