//! Counts request bodies against the memory budget, from their arrival until the last holder of their bytes is done.
//!
//! A body never waits for memory while it holds some. Otherwise large bodies could all stop halfway. So a compressed body takes
//! the memory of the largest body for its handler as well, until its size is known.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http_body::{Frame, SizeHint};
use tokio::sync::Semaphore;

use crate::api::http::compression::content_encoding;
use crate::api::http::request::body::announced_length;
use crate::runtime::memory::{Budget, Held, OutOfMemory, Share};
use crate::runtime::request_memory::{HandlerMemory, WeakRequestMemory};

/// Longest time for which a body waits for memory.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Longest wait of a body that may keep others of its connection from arriving.
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(1);
/// Memory that a body of unknown length takes first. If it is longer, it needs that of the largest body.
const SHORT_BODY_BYTES: usize = 64 * 1024;

/// The room for waiting bodies in the window of an HTTP/2 connection, as an extension of its requests. If their unread data
/// filled the window, the bodies that hold the memory could not arrive.
#[derive(Clone)]
pub(crate) struct Window {
    room: Arc<Semaphore>,
    request_bytes: u32,
}

impl Window {
    /// The room in a window of this size, of which each request can fill a part.
    pub(crate) fn new(connection_bytes: u32, request_bytes: u32) -> Self {
        let room = connection_bytes.saturating_sub(request_bytes);
        Self {
            room: Arc::new(Semaphore::new(room as usize)),
            request_bytes,
        }
    }
}

/// The memory that a body can need.
#[derive(Clone, Copy)]
struct Size {
    sent: usize,
    decompressed: usize,
}

impl Size {
    fn total(self) -> usize {
        self.sent + self.decompressed
    }
}

/// Waits for the memory of a body. Without room in its window, the body soon gives up.
async fn wait(share: Share, window: Option<Window>, size: Size) -> Result<Held, OutOfMemory> {
    let mut memory = pin!(share.take_within(size.total(), TIMEOUT));
    let Some(window) = window else {
        return memory.await;
    };
    let unread = u32::try_from(size.sent)
        .unwrap_or(u32::MAX)
        .min(window.request_bytes);
    let room = tokio::time::timeout(BLOCKING_TIMEOUT, window.room.acquire_many(unread));
    let _room = tokio::select! {
        biased;
        held = &mut memory => return held,
        room = room => room.map_err(|_elapsed| OutOfMemory)?,
    };
    memory.await
}

/// Lets the body of a request take memory as it arrives; `None` if there is no body. The server passes the [`Share`]
/// of the connection as an extension of the request.
pub(crate) fn hold_body(budget: &Budget, request: &mut Request) -> Option<HandlerMemory> {
    if http_body::Body::is_end_stream(request.body()) {
        return None;
    }
    let share = request
        .extensions()
        .get::<Share>()
        .cloned()
        .unwrap_or_else(|| budget.share());
    let memory = HandlerMemory::new(share.try_take(0)?);
    let announced = announced_length(request.headers()).unwrap_or(0);
    let is_compressed = matches!(content_encoding(request.headers()), Ok(Some(_)));
    *request.body_mut() = Body::new(HeldBody {
        body: std::mem::take(request.body_mut()),
        share,
        window: request.extensions().get::<Window>().cloned(),
        memory: memory.downgrade(),
        waiting: None,
        announced,
        is_compressed,
        received: 0,
        covered: 0,
    });
    Some(memory)
}

/// A frame of a body that waits for memory.
type PendingFrame = (Frame<Bytes>, BoxFuture<'static, Result<Held, OutOfMemory>>);

struct HeldBody {
    body: Body,
    share: Share,
    window: Option<Window>,
    /// Gone once the response has begun. An append session reads on, but reserves memory for each input itself.
    memory: WeakRequestMemory,
    waiting: Option<PendingFrame>,
    /// Value of `content-length`, or 0.
    announced: usize,
    is_compressed: bool,
    received: usize,
    /// Length up to which the body needs no further memory.
    covered: usize,
}

impl HeldBody {
    /// The length for which the body takes memory, if its handler takes up to `bytes_max`.
    fn expected(&self, bytes_max: usize) -> usize {
        if http_body::Body::is_end_stream(&self.body) {
            return self.received;
        }
        let largest = bytes_max.max(self.received);
        if self.received <= self.announced {
            self.announced.min(largest)
        } else if self.received <= SHORT_BODY_BYTES {
            SHORT_BODY_BYTES
        } else {
            largest
        }
    }
}

impl http_body::Body for HeldBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let Some(counted) = self.memory.upgrade() else {
            return match self.waiting.take() {
                Some((frame, _)) => Poll::Ready(Some(Ok(frame))),
                None => Pin::new(&mut self.body).poll_frame(context),
            };
        };
        if self.waiting.is_none() {
            let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
            let bytes_max = counted.body_bytes_max();
            let decompressed = if self.is_compressed { bytes_max } else { 0 };
            let Some(Ok(frame)) = frame else {
                counted.shrink_body(self.received + decompressed);
                return Poll::Ready(frame);
            };
            let bytes = frame.data_ref().map_or(0, Bytes::len);
            self.received = self.received.saturating_add(bytes);
            // The frame that exceeds the largest body only leads to its refusal.
            let is_covered = self.received <= self.covered || self.covered >= bytes_max;
            if is_covered {
                return Poll::Ready(Some(Ok(frame)));
            }
            self.covered = self.expected(bytes_max);
            let needed = Size {
                sent: self.covered,
                decompressed,
            };
            counted.shrink_body(0);
            if let Some(held) = self.share.try_take(needed.total()) {
                counted.grow_body(held);
                return Poll::Ready(Some(Ok(frame)));
            }
            let memory = wait(self.share.clone(), self.window.clone(), needed).boxed();
            self.waiting = Some((frame, memory));
        }
        let Some((_, memory)) = &mut self.waiting else {
            return Poll::Pending;
        };
        let held = ready!(memory.as_mut().poll(context));
        let frame = self.waiting.take().map(|(frame, _)| frame);
        Poll::Ready(match held {
            Ok(held) => {
                counted.grow_body(held);
                frame.map(Ok)
            }
            Err(error) => Some(Err(axum::Error::new(error))),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.waiting.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_as_many_bodies_keep_waiting_as_leave_room_in_their_window() {
        let budget = Budget::new(100);
        let others = budget.share().take(100).await;
        let window = Window::new(8, 2);
        let size = Size {
            sent: 10,
            decompressed: 0,
        };
        let bodies = (0..5).map(|_| wait(budget.share(), Some(window.clone()), size));
        let release = async {
            tokio::time::sleep(2 * BLOCKING_TIMEOUT).await;
            drop(others);
        };
        let (outcomes, ()) = tokio::join!(join_all(bodies), release);
        let served: Vec<_> = outcomes.iter().map(Result::is_ok).collect();
        assert_eq!(served, [true, true, true, false, false]);
    }
}
