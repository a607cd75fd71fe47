//! Responses of the Durable Streams API (*pure*).
//!
//! The protocol reports offsets and the state of a stream in headers, so a body holds nothing but messages.

use axum::body::Body;
use axum::response::Response;
use bytes::{BufMut, Bytes, BytesMut};
use http::{HeaderName, HeaderValue, StatusCode, header};

use crate::api::durable::header_names;
use crate::api::durable::position::{self, Reach};
use crate::api::http::respond::USUAL_HEADERS;
use crate::service::durable::StreamProperties;
use crate::types::durable::{ContentType, Lifetime};
use crate::types::{id::Incarnation, record::SequencedRecord, time::rfc3339};

/// Builder for a response.
pub(crate) struct ResponseBuilder(Response);

impl From<Response> for ResponseBuilder {
    fn from(response: Response) -> Self {
        Self(response)
    }
}

impl ResponseBuilder {
    /// Starts a response without a body.
    pub(crate) fn empty(status: StatusCode) -> Self {
        let mut response = Response::default();
        *response.status_mut() = status;
        response.headers_mut().reserve(USUAL_HEADERS);
        Self(response)
    }

    /// Starts a response with status 200 and a body.
    pub(crate) fn with_body(content_type: &ContentType, body: impl Into<Body>) -> Self {
        let mut builder = Self::empty(StatusCode::OK);
        *builder.0.body_mut() = body.into();
        builder.content_type(content_type)
    }

    /// Sets a header. A value that is not valid in a header is left out.
    pub(crate) fn header(mut self, name: HeaderName, value: impl AsRef<str>) -> Self {
        if let Ok(value) = HeaderValue::from_bytes(value.as_ref().as_bytes()) {
            self.0.headers_mut().insert(name, value);
        }
        self
    }

    /// Sets a header if a condition holds.
    pub(crate) fn header_if(self, condition: bool, name: HeaderName, value: &str) -> Self {
        if condition {
            self.header(name, value)
        } else {
            self
        }
    }

    pub(crate) fn content_type(self, content_type: &ContentType) -> Self {
        self.header(header::CONTENT_TYPE, content_type.as_str())
    }

    /// Sets the offset from which to continue.
    pub(crate) fn next_offset(self, next: u64) -> Self {
        self.header(header_names::NEXT_OFFSET, position::offset(next))
    }

    /// Says whether the response reaches the tail, and whether the stream ends there.
    pub(crate) fn reach(self, reach: Reach) -> Self {
        self.header_if(reach != Reach::Part, header_names::UP_TO_DATE, "true")
            .header_if(reach == Reach::End, header_names::CLOSED, "true")
    }

    /// Sets the incarnation to which the offsets of the response belong.
    pub(crate) fn incarnation(self, incarnation: Incarnation) -> Self {
        self.header(header_names::INCARNATION, incarnation.to_string())
    }

    /// Sets the last epoch and number that the producer has stored, if the request has a producer.
    pub(crate) fn producer(self, last: Option<(u64, u64)>) -> Self {
        let Some((epoch, seq)) = last else {
            return self;
        };
        self.header(header_names::PRODUCER_EPOCH, epoch.to_string())
            .header(header_names::PRODUCER_SEQ, seq.to_string())
    }

    /// Sets the lifetime of the stream, if it has one.
    pub(crate) fn lifetime(self, properties: &StreamProperties) -> Self {
        match properties.lifetime {
            Lifetime::Unlimited => self,
            Lifetime::IdleSecs(secs) => self.header(header_names::TTL, secs.to_string()),
            Lifetime::UntilMs(ms) => self.header(header_names::EXPIRES_AT, rfc3339(ms)),
        }
    }

    pub(crate) fn build(self) -> Response {
        self.0
    }
}

/// Joins messages into one body: a JSON array, or the concatenated bytes.
pub(crate) fn body(content_type: &ContentType, messages: &[SequencedRecord]) -> Bytes {
    if let [only] = messages
        && !content_type.is_json()
    {
        return only.body.clone();
    }
    let bytes: usize = messages.iter().map(|message| message.body.len() + 1).sum();
    let mut out = BytesMut::with_capacity(bytes + 2);
    let is_json = content_type.is_json();
    if is_json {
        out.put_u8(b'[');
    }
    for (index, message) in messages.iter().enumerate() {
        if is_json && index > 0 {
            out.put_u8(b',');
        }
        out.put_slice(&message.body);
    }
    if is_json {
        out.put_u8(b']');
    }
    out.freeze()
}
