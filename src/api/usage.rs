//! Counts successful requests for the usage figures (`docs/design/usage.md`).
//!
//! A handler names its operation when it asks [`Access`] for the service, so the count follows the response.

use axum::response::Response;
use http::header;

use crate::api::http::security::access::Access;

/// Content types of responses that are streamed: server-sent events, and sessions of the S2 API.
const STREAMED: [&[u8]; 2] = [b"text/event-stream", b"s2s/proto"];

/// Counts the operation of a successful request. The engine counts appends.
pub(crate) fn count_request(access: &Access, response: &Response) {
    if response.status().is_client_error() || response.status().is_server_error() {
        return;
    }
    let content_type = response
        .headers()
        .get(header::CONTENT_TYPE)
        .map_or(&b""[..], |value| value.as_bytes());
    let is_streamed = STREAMED
        .iter()
        .any(|streamed| content_type.starts_with(streamed));
    access.count(is_streamed);
}
