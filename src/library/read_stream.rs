//! Offers the library's readers as a [`futures::Stream`].
//!
//! A call loads blocks and manifests for the other calls on its stream, too, but only while it is polled. Combinators
//! such as `select` and `zip` leave a stream unpolled in the middle of an item, which would block those calls. So a load
//! that has to wait continues in a task of its own. Nothing is loaded before the program asks for it.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::poll_immediate;
use futures::stream::{BoxStream, StreamExt, try_unfold};
use tokio_util::task::AbortOnDropHandle;

/// An untyped read as a [`futures::Stream`]; typed events come from an [`EventReader`](crate::typed::EventReader).
///
/// It ends after its first error, and blocks no other call while it is not polled. Dropping it cancels the read.
#[must_use = "a stream does nothing unless it is polled"]
pub struct ReadStream<T, E>(BoxStream<'static, Result<T, E>>);

impl<T: Send + 'static, E: Send + 'static> ReadStream<T, E> {
    /// `next` takes the reader, and returns its next item and the reader, or `None` at the end.
    pub(super) fn new<R, F>(reader: R, next: impl Fn(R) -> F + Send + 'static) -> Self
    where
        R: Send + 'static,
        F: Future<Output = Result<Option<(T, R)>, E>> + Send + 'static,
    {
        Self(try_unfold(reader, move |reader| keep_polling(next(reader))).boxed())
    }
}

impl<T, E> futures::Stream for ReadStream<T, E> {
    type Item = Result<T, E>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_next_unpin(context)
    }
}

impl<T, E> fmt::Debug for ReadStream<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadStream").finish_non_exhaustive()
    }
}

/// Runs `work`, which goes on even if the caller stops polling. Dropping the future cancels the work.
async fn keep_polling<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    let mut work = Box::pin(work);
    if let Some(output) = poll_immediate(&mut work).await {
        return output;
    }
    output_of(AbortOnDropHandle::new(tokio::spawn(work))).await
}

/// Waits for a task, and passes its panic on to the caller.
pub(super) async fn output_of<T>(task: AbortOnDropHandle<T>) -> T {
    match task.await {
        Ok(output) => output,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down, and drops the caller, too.
        Err(_cancelled) => std::future::pending().await,
    }
}
