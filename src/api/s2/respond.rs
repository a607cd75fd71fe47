//! Builds the successful responses of the S2 API.
//!
//! S2's clients depend on details beyond the body, such as the header `s2-provision-result` and the missing content
//! type of an empty response. They are kept here, so that all handlers agree on them.

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, request::Parts};
use serde::Serialize;

use crate::api::http::respond::{JSON, json, to_json, with_type};
use crate::api::s2::wire::proto::encode_ack;
use crate::api::v1::headers::{ResponseKind, response_kind};
use crate::types::record::AppendAck;
use crate::types::stream::Provision;

/// Header that says whether a request created or changed something. Some clients fail without it.
pub(crate) const PROVISION_RESULT: HeaderName = HeaderName::from_static("s2-provision-result");

/// Content type of a session.
pub(crate) const SESSION: &str = "s2s/proto";

/// Content type of a protobuf message.
pub(crate) const PROTO: HeaderValue = HeaderValue::from_static("application/protobuf");

pub(crate) fn proto(message: impl Into<Body>) -> Response {
    with_type(HeaderMap::new(), PROTO, message)
}

/// What an append keeps of its request in order to respond.
pub(super) struct AppendReply {
    kind: ResponseKind,
    /// The emptied headers of the request, whose memory the response reuses.
    spare: HeaderMap,
}

impl AppendReply {
    /// Frees the rest of a request. Call it before the wait for the commit, so that the next request reuses memory that is
    /// still in the processor's cache.
    pub(super) fn reusing(parts: Parts) -> Self {
        let kind = response_kind(&parts.headers);
        let mut spare = parts.headers;
        spare.clear();
        Self { kind, spare }
    }

    /// The response to a committed append, in the format that the request accepts.
    pub(super) fn acknowledge(self, ack: AppendAck) -> Response {
        match self.kind {
            ResponseKind::Proto => with_type(self.spare, PROTO, encode_ack(ack)),
            ResponseKind::Json | ResponseKind::Events => with_type(self.spare, JSON, to_json(&ack)),
        }
    }
}

/// The response to a `POST` that creates a basin or a stream.
pub(crate) fn created<T: Serialize>(result: Provision, value: &T) -> Response {
    provisioned(StatusCode::CREATED, result, value)
}

/// The response to a `PUT` that ensures that a basin or a stream exists.
pub(crate) fn ensured<T: Serialize>(result: Provision, value: &T) -> Response {
    let status = match result {
        Provision::Created => StatusCode::CREATED,
        Provision::Updated | Provision::Noop => StatusCode::OK,
    };
    provisioned(status, result, value)
}

fn provisioned<T: Serialize>(status: StatusCode, result: Provision, value: &T) -> Response {
    let mut response = json(status, value);
    response
        .headers_mut()
        .insert(PROVISION_RESULT, HeaderValue::from_static(result.as_str()));
    response
}

/// The response to a `DELETE`. It has a length of 0 and no content type, otherwise clients try to parse JSON.
pub(crate) fn accepted() -> Response {
    (
        StatusCode::ACCEPTED,
        [(header::CONTENT_LENGTH, HeaderValue::from_static("0"))],
        Body::empty(),
    )
        .into_response()
}

/// The response to the revocation of an access token.
pub(crate) fn no_content() -> Response {
    StatusCode::NO_CONTENT.into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_response_to_a_delete_has_a_length_and_no_content_type() {
        let response = accepted();
        assert_eq!(response.status(), 202);
        assert_eq!(response.headers()[header::CONTENT_LENGTH], "0");
        assert!(!response.headers().contains_key(header::CONTENT_TYPE));
    }

    #[test]
    fn a_put_answers_201_only_if_it_created_something() {
        for (result, status) in [
            (Provision::Created, 201),
            (Provision::Updated, 200),
            (Provision::Noop, 200),
        ] {
            let response = ensured(result, &"x");
            assert_eq!(response.status(), status);
            assert_eq!(response.headers()[PROVISION_RESULT], result.as_str());
        }
    }
}
