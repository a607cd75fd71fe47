//! Counts request bodies against the memory budget, from their arrival until the response.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::header;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;

use crate::api::http::next::Next;
use crate::runtime::memory::{Budget, Held, OutOfMemory, Share};
use crate::types::limits::DURABLE_APPEND_BYTES_MAX;

/// Longest time for which a body waits for memory.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Counts the body of a request. The server passes the share of the connection as an extension of the request.
pub(crate) fn hold_body(
    budget: &Budget,
    request: Request,
    next: impl Next,
) -> impl Future<Output = Response> {
    if http_body::Body::is_end_stream(request.body()) {
        return next.run(request).left_future();
    }
    let share = request
        .extensions()
        .get::<Share>()
        .cloned()
        .unwrap_or_else(|| budget.share());
    let held = Arc::new(Mutex::new(share.try_take(0)));
    let announced = request
        .headers()
        .get(header::CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok());
    let announced = announced
        .and_then(|length| length.parse().ok())
        .unwrap_or(0);
    // Handlers refuse larger bodies.
    let announced = DURABLE_APPEND_BYTES_MAX.min(announced);
    let request = request.map(|body| {
        Body::new(HeldBody {
            body,
            share,
            held: held.clone(),
            waiting: None,
            announced,
            ahead: 0,
        })
    });
    next.run(request)
        .map(move |response| {
            // Append sessions go on, and count their inputs themselves.
            *held.lock() = None;
            response
        })
        .right_future()
}

/// A frame of a body that waits for memory.
type Waiting = (Frame<Bytes>, BoxFuture<'static, Result<Held, OutOfMemory>>);

struct HeldBody {
    body: Body,
    share: Share,
    /// Memory of the frames so far. `None` after the response.
    held: Arc<Mutex<Option<Held>>>,
    waiting: Option<Waiting>,
    /// Announced size, until memory is taken for it.
    announced: usize,
    /// Bytes that have memory, but have not arrived.
    ahead: usize,
}

impl HeldBody {
    fn add(&self, more: Held) {
        if let Some(held) = &mut *self.held.lock() {
            held.add(more);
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
        if self.waiting.is_none() {
            let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
            let Some(Ok(frame)) = frame else {
                return Poll::Ready(frame);
            };
            let bytes = frame.data_ref().map_or(0, Bytes::len);
            // The first frame takes memory for the others, too. Otherwise large bodies could all stop halfway.
            let needed = std::mem::take(&mut self.announced).max(bytes.saturating_sub(self.ahead));
            self.ahead = (self.ahead + needed).saturating_sub(bytes);
            match self.share.try_take(needed) {
                Some(held) => {
                    self.add(held);
                    return Poll::Ready(Some(Ok(frame)));
                }
                None => {
                    let share = self.share.clone();
                    let memory = Box::pin(async move { share.take_within(needed, TIMEOUT).await });
                    self.waiting = Some((frame, memory));
                }
            }
        }
        let Some((_, memory)) = &mut self.waiting else {
            return Poll::Pending;
        };
        let held = ready!(memory.as_mut().poll(context));
        let frame = self.waiting.take().map(|(frame, _)| frame);
        Poll::Ready(match held {
            Ok(held) => {
                self.add(held);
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
