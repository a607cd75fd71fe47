//! JSON responses (*pure*).
//!
//! A response reserves room for the headers that the middleware adds, so that their table seldom grows.

use axum::body::Body;
use axum::response::Response;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use serde::Serialize;

/// Header with the id of a request, in requests and responses.
pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Content type of JSON.
pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Headers that a response has room for, including those of the middleware.
pub(crate) const USUAL_HEADERS: usize = 12;

/// Encodes a value as JSON.
pub(crate) fn to_json<T: Serialize>(value: &T) -> Vec<u8> {
    let mut json = Vec::with_capacity(256);
    write_json(value, &mut json);
    json
}

/// Encodes a value as JSON at the end of a text.
pub(crate) fn write_json<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    serde_json::to_writer(out, value)
        .expect("wire types have text keys only and cannot fail to serialize");
}

/// A JSON response.
pub(crate) fn json<T: Serialize>(status: StatusCode, value: &T) -> Response {
    json_bytes(status, to_json(value))
}

/// A JSON response from encoded JSON.
pub(crate) fn json_bytes(status: StatusCode, json: impl Into<Body>) -> Response {
    let mut response = with_type(HeaderMap::new(), JSON, json);
    *response.status_mut() = status;
    response
}

/// A response with this content type, whose headers use the memory of `spare`.
pub(crate) fn with_type(
    mut spare: HeaderMap,
    content_type: HeaderValue,
    body: impl Into<Body>,
) -> Response {
    spare.clear();
    spare.reserve(USUAL_HEADERS);
    spare.insert(header::CONTENT_TYPE, content_type);
    let mut response = Response::new(body.into());
    *response.headers_mut() = spare;
    response
}

/// A value as JSON, for the log.
pub(crate) fn json_text(value: &impl Serialize) -> String {
    String::from_utf8_lossy_owned(to_json(value))
}
