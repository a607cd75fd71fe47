//! Offers the library's readers as a [`futures::Stream`].
//!
//! A call loads blocks and manifests for the other calls on its stream, too, but only while it is polled. Combinators
//! such as `select` and `zip` leave a stream unpolled in the middle of an item, which would block those calls. So a load
//! that has to wait continues in a task of its own. Nothing is loaded before the program asks for it.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::stream::{BoxStream, StreamExt, try_unfold};

use crate::runtime::task::keep_polling;

/// An untyped read as a [`futures::Stream`]; typed events come from an [`EventReader`](crate::typed::EventReader).
///
/// It ends after its first error, and blocks no other call while it is not polled. Dropping it cancels the read.
#[must_use = "a stream does nothing unless it is polled"]
pub struct ReadStream<T, E>(BoxStream<'static, Result<T, E>>);

impl<T: Send + 'static, E: Send + 'static> ReadStream<T, E> {
    /// `next` takes the reader, and returns its next item and the reader, or `None` at the end.
    #[doc(hidden)]
    pub fn new<R, F>(reader: R, next: impl Fn(R) -> F + Send + 'static) -> Self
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
