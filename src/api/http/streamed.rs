//! Responses whose bodies are produced over time, such as live reads and sessions.
//!
//! The status is sent first, so a [`StreamedBody`] cannot fail: it must report an error within its own protocol. The
//! [`Streamed`] marker tells outer layers, such as the Lambda adapter, not to wait for the whole body.

use std::convert::Infallible;

use axum::response::{IntoResponse, Response};
use axum::{Extension, body::Body};
use bytes::Bytes;
use futures::stream;
use http::{HeaderName, HeaderValue, header};
use tracing::{Instrument, Span};

use crate::runtime::priority::Priority;

/// Response extension that marks a streamed body.
#[derive(Clone, Copy, Debug)]
pub struct Streamed;

/// A body that is produced over time.
pub(crate) trait StreamedBody: Send + Sized + 'static {
    /// Returns the next part of the body; `None` at its end.
    ///
    /// If the client stops reading, the next call never comes. So a future that the body keeps between two calls needs
    /// [`keep_polling`](crate::runtime::task::keep_polling), unless it can hold nothing that others wait for.
    fn next(&mut self) -> impl Future<Output = Option<Bytes>> + Send;

    /// Responds with this body. What it logs belongs to the current request.
    fn respond(self, content_type: &'static str) -> Response {
        let parts = stream::unfold((self, Span::current()), |(mut body, span)| async move {
            let part = Priority::New
                .scope(body.next())
                .instrument(span.clone())
                .await?;
            Some((Ok::<_, Infallible>(part), (body, span)))
        });
        // Proxies must neither buffer nor transform the body.
        let headers = [
            (header::CONTENT_TYPE, HeaderValue::from_static(content_type)),
            (
                header::CACHE_CONTROL,
                HeaderValue::from_static("no-cache, no-transform"),
            ),
            (
                HeaderName::from_static("x-accel-buffering"),
                HeaderValue::from_static("no"),
            ),
        ];
        (Extension(Streamed), headers, Body::from_stream(parts)).into_response()
    }
}
