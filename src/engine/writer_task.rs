//! The writer of a stream as a future that others poll, until it needs a task of its own.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::{FutureExt, future::BoxFuture};
use tokio::runtime::Handle;
use tokio_util::task::TaskTracker;

/// A writer that continues as a task when it is dropped. Until then, a journal polls it, or else the caller that found the queue
/// without one: a lone append wakes no other task.
pub(crate) struct WriterTask {
    writer: Option<BoxFuture<'static, ()>>,
    tasks: TaskTracker,
}

impl WriterTask {
    pub(crate) fn new(writer: BoxFuture<'static, ()>, tasks: TaskTracker) -> Self {
        Self { writer: Some(writer), tasks }
    }

    /// Runs the writer until it has to wait. Nothing wakes it afterwards, until it is polled again or dropped.
    pub(crate) fn advance(&mut self) {
        // Otherwise many writers would use up the budget of the calling task.
        let writer = tokio::task::unconstrained(self);
        // A panic ends this writer only.
        let _ended = AssertUnwindSafe(writer).catch_unwind().now_or_never();
    }
}

impl fmt::Debug for WriterTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriterTask").finish_non_exhaustive()
    }
}

impl Future for WriterTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        // A writer that panics is not put back.
        let Some(mut writer) = self.writer.take() else { return Poll::Ready(()) };
        let polled = writer.as_mut().poll(context);
        self.writer = polled.is_pending().then_some(writer);
        polled
    }
}

impl Drop for WriterTask {
    fn drop(&mut self) {
        if let Some(writer) = self.writer.take()
            && let Ok(runtime) = Handle::try_current()
        {
            self.tasks.spawn_on(writer, &runtime);
        }
    }
}
