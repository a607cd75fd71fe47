//! JSON responses (*pure*).

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::{HeaderName, HeaderValue, StatusCode, header};
use serde::Serialize;

/// Header with the id of a request, in requests and responses.
pub(crate) const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// Encodes a value as JSON.
pub(crate) fn to_json<T: Serialize>(value: &T) -> Vec<u8> {
    let mut json = Vec::with_capacity(128);
    write_json(value, &mut json);
    json
}

/// Encodes a value as JSON at the end of a text.
pub(crate) fn write_json<T: Serialize>(value: &T, out: &mut Vec<u8>) {
    serde_json::to_writer(out, value).expect("wire types have text keys only and cannot fail to serialize");
}

/// A JSON response.
pub(crate) fn json<T: Serialize>(status: StatusCode, value: &T) -> Response {
    json_bytes(status, to_json(value))
}

/// A JSON response from encoded JSON.
pub(crate) fn json_bytes(status: StatusCode, json: impl Into<Body>) -> Response {
    (status, [(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))], json.into())
        .into_response()
}

/// A value as JSON, for the log.
pub(crate) fn json_text(value: &impl Serialize) -> String {
    String::from_utf8_lossy(&to_json(value)).into_owned()
}
