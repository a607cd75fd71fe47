//! A request to the HTTP API, and the parts of its URL.

use std::time::Duration;

use bytes::Bytes;
use http::Method;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::json;

use crate::types::name::{BasinName, StreamName};
use crate::types::{query::Query, subscription::SubscriptionName};

/// Gateways take URLs of about 8 KiB, which also have the name of the stream.
const URL_QUERY_BYTES_MAX: usize = 6_000;

/// What each attempt of a request sends.
pub struct Request {
    pub(super) method: Method,
    /// The part of the URL after `/v1/`.
    pub(super) path: String,
    pub(super) json: Option<Bytes>,
    /// The time for one attempt, including its whole response.
    pub(super) timeout: Option<Duration>,
}

impl Request {
    /// A GET, or a POST if there is a body.
    pub fn new(path: String, json: Option<String>) -> Self {
        Self {
            method: json.as_ref().map_or(Method::GET, |_| Method::POST),
            path,
            json: json.map(Bytes::from),
            timeout: None,
        }
    }

    /// A `DELETE` of a path below `/v1/`.
    pub fn delete(path: String) -> Self {
        Self::new(path, None).with_method(Method::DELETE)
    }

    pub(super) fn with_method(self, method: Method) -> Self {
        Self { method, ..self }
    }

    pub(super) fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }
}

/// The path of a route of a stream, which each [`parameter`] can follow.
pub fn stream_path(basin: &BasinName, stream: &StreamName, route: &str) -> String {
    format!("streams/{}/{route}?basin={basin}", encode(stream.as_str()))
}

/// The path of a subscription below `/v1/`.
pub fn subscription_path(basin: &BasinName, name: &SubscriptionName) -> String {
    format!("basins/{basin}/subscriptions/{}", encode(name.as_str()))
}

/// Adds the query of a read to its `parameters`, unless it is too long for a URL. Returns the route and the body.
pub fn place_query(query: &Query, parameters: &mut String) -> (&'static str, Option<String>) {
    // Omit an empty query. For a token that is limited to a query, the server then uses that query.
    let given = (!query.items().is_empty()).then(|| json!(query));
    let in_url = parameter("query", given);
    if in_url.len() > URL_QUERY_BYTES_MAX {
        return ("events/query", Some(json!({"query": query}).to_string()));
    }
    parameters.push_str(&in_url);
    ("events", None)
}

/// Encodes a parameter as `&name=value`. Without a value, the result is empty.
pub fn parameter(name: &str, value: Option<impl ToString>) -> String {
    let encoded = value.map(|value| encode(&value.to_string()));
    encoded.map_or_else(String::new, |value| format!("&{name}={value}"))
}

/// Encodes a segment of a path, or the value of a parameter.
pub(crate) fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
