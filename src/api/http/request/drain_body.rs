//! Reads the part of a request body that the handler left unread.
//!
//! A request is often rejected before its body is read. Over HTTP/1.1 the server would then close a connection on
//! which data still arrives, and the operating system would reset it. A client that sends its whole body before it
//! reads the response would lose the response. HTTP/2 does not have this problem. Neither do clients that send
//! `expect: 100-continue`, unless the handler has begun to read.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, BodyDataStream, HttpBody};
use axum::extract::Request;
use futures::{StreamExt, stream};
use http::{StatusCode, Version, header};
use parking_lot::Mutex;

/// Largest number of bytes that are discarded. The conformance suite of Durable Streams sends 10 MiB, and expects its 413.
const BYTES_MAX: usize = 16 * 1024 * 1024;
/// Longest gap between two pieces of a body that is discarded.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest time for discarding a body. Afterwards the server closes the connection.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(5);

/// A request body that the handler and the middleware share, because the handler can drop its handle at any time.
pub(crate) struct SharedBody(Arc<Mutex<BodyState>>);

struct BodyState {
    data: BodyDataStream,
    /// Whether the client sends the body. If it sent `expect: 100-continue`, it waits until somebody reads.
    is_sent: bool,
}

impl SharedBody {
    /// Replaces the body of a request by a shared one; `None` if the body will not need draining.
    pub(crate) fn of(request: &mut Request) -> Option<Self> {
        if request.version() >= Version::HTTP_2 || request.body().is_end_stream() {
            return None;
        }
        let state = Arc::new(Mutex::new(BodyState {
            data: std::mem::take(request.body_mut()).into_data_stream(),
            is_sent: !request.headers().contains_key(header::EXPECT),
        }));
        let shared = state.clone();
        *request.body_mut() = Body::from_stream(stream::poll_fn(move |context| {
            let mut body = shared.lock();
            body.is_sent = true;
            body.data.poll_next_unpin(context)
        }));
        Some(Self(state))
    }

    /// Takes the part of the body that must be drained before a response with this status is sent.
    pub(crate) fn unread(self, status: StatusCode) -> Option<UnreadBody> {
        let mut body = self.0.lock();
        // After a timeout, waiting for the same body again is pointless.
        if !body.is_sent || body.data.is_end_stream() || status == StatusCode::REQUEST_TIMEOUT {
            return None;
        }
        let rest = std::mem::replace(&mut body.data, Body::empty().into_data_stream());
        Some(UnreadBody(rest))
    }
}

/// The rest of a request body that the client is still sending.
pub(crate) struct UnreadBody(BodyDataStream);

impl UnreadBody {
    /// Discards the body, and gives up if it is too long or too slow.
    pub(crate) async fn drain(self) {
        let _ = tokio::time::timeout(TOTAL_TIMEOUT, discard(self.0)).await;
    }
}

async fn discard(mut body: BodyDataStream) {
    let mut drained_bytes = 0;
    while !body.is_end_stream() && drained_bytes <= BYTES_MAX {
        match tokio::time::timeout(IDLE_TIMEOUT, body.next()).await {
            Ok(Some(Ok(data))) => drained_bytes += data.len(),
            Ok(Some(Err(_)) | None) | Err(_) => return,
        }
    }
}
