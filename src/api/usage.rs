//! Middleware that counts requests for metrics.

use axum::extract::Request;
use axum::response::Response;
use futures::FutureExt;
use http::header;

use crate::api::http::access::Access;
use crate::api::http::next::Next;

/// Content types of responses that are streamed: server-sent events, and sessions of the S2 API.
const STREAMED: [&[u8]; 2] = [b"text/event-stream", b"s2s/proto"];

/// Counts the operation of a successful request. The engine counts appends.
pub(crate) fn count_request(request: Request, next: impl Next) -> impl Future<Output = Response> {
    let access = request.extensions().get::<Access>().cloned();
    next.run(request).map(move |response| {
        let has_failed = response.status().is_client_error() || response.status().is_server_error();
        if !has_failed && let Some(access) = access {
            let content_type = response
                .headers()
                .get(header::CONTENT_TYPE)
                .map_or(&b""[..], |value| value.as_bytes());
            access.count(
                STREAMED
                    .iter()
                    .any(|streamed| content_type.starts_with(streamed)),
            );
        }
        response
    })
}
