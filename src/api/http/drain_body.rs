//! Middleware that reads the part of a request body that the handler left unread.
//!
//! A request is often rejected before its body is read. Over HTTP/1.1 the server would then close a connection on
//! which data still arrives, and the operating system would reset it. A client that sends its whole body before it
//! reads the response would lose the response. HTTP/2 does not have this problem. Neither do clients that send
//! `expect: 100-continue`, unless the handler has begun to read.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody};
use axum::{extract::Request, response::Response};
use futures::{FutureExt, StreamExt, stream};
use http::{StatusCode, Version, header};
use parking_lot::Mutex;

use crate::api::http::next::{Next, answer};

/// Largest number of bytes that are discarded. The conformance suite of Durable Streams sends 10 MiB, and expects its 413.
const BYTES_MAX: usize = 16 * 1024 * 1024;
/// Longest gap between two pieces of a body that is discarded.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time for discarding a body. Afterwards the server closes the connection.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(5);

/// A body that the handler and this middleware share, because the handler can drop its copy at any time.
struct SharedBody {
    data: BodyDataStream,
    /// Whether the client sends the body. If it sent `expect: 100-continue`, it waits until somebody reads.
    is_sent: bool,
}

/// Runs a request, then drains its body.
pub(crate) fn drain_body(request: Request, next: impl Next) -> impl Future<Output = Response> {
    if request.version() >= Version::HTTP_2 || request.body().is_end_stream() {
        return next.run(request).left_future();
    }
    let (parts, body) = request.into_parts();
    let is_sent = !parts.headers.contains_key(header::EXPECT);
    let body = Arc::new(Mutex::new(SharedBody {
        data: body.into_data_stream(),
        is_sent,
    }));
    let shared = body.clone();
    let shared = Body::from_stream(stream::poll_fn(move |context| {
        let mut body = shared.lock();
        body.is_sent = true;
        body.data.poll_next_unpin(context)
    }));
    let drain_rest = move |response: Response| {
        let mut body = body.lock();
        // After a timeout, waiting for the same body again is pointless.
        if !body.is_sent
            || body.data.is_end_stream()
            || response.status() == StatusCode::REQUEST_TIMEOUT
        {
            return answer(response);
        }
        let rest = std::mem::replace(&mut body.data, Body::empty().into_data_stream());
        tokio::time::timeout(TOTAL_TIMEOUT, drain(rest))
            .map(|_| response)
            .boxed()
            .right_future()
    };
    next.run(Request::from_parts(parts, shared))
        .then(drain_rest)
        .right_future()
}

async fn drain(mut body: BodyDataStream) {
    let mut drained_bytes = 0;
    while !body.is_end_stream() && drained_bytes <= BYTES_MAX {
        match tokio::time::timeout(IDLE_TIMEOUT, body.next()).await {
            Ok(Some(Ok(data))) => drained_bytes += data.len(),
            Ok(Some(Err(_)) | None) | Err(_) => return,
        }
    }
}
