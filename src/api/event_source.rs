//! Keeps a web page that follows with a link from giving up after a passing failure.
//!
//! `EventSource` never reconnects after an error status. The handlers wait out an outage (see `outage.rs`), but a request
//! can be refused before it reaches them: the token that has signed its link cannot be loaded, or the server shuts down.
//! Such a request gets status 200 and a body without records, after which the browser reconnects.
//!
//! The link may be forged, so that body is the same for all streams. Clients that send a token keep their status.

use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{Method, StatusCode, header};

use crate::api::http::gateway::{GatewayLimits, wait_deadline};
use crate::api::http::request::uri::Query;
use crate::api::http::security::auth;
use crate::api::outage::DURATION_MIN;
use crate::api::v1::error::{Code, Error};
use crate::api::v1::headers::{ResponseKind, response_kind};
use crate::api::v1::sse_end;

/// A request for server-sent events whose credential is a link.
#[derive(Clone, Copy, Debug)]
pub(super) enum EventSource {
    /// It follows records or events, whose protocol has an `error` event.
    V1,
    /// It follows a Durable Stream.
    Durable,
}

impl EventSource {
    /// Recognises such a request. `is_durable` says whether a path belongs to the Durable Streams API.
    pub(super) fn of(request: &Request, is_durable: fn(&str) -> bool) -> Option<Self> {
        let uri = request.uri();
        if request.method() != Method::GET || !auth::relies_on_link(uri, request.headers()) {
            return None;
        }
        if is_durable(uri.path()) {
            let live = Query::new(uri.query()?).text("live").ok()??;
            return (live == "sse").then_some(Self::Durable);
        }
        let (_stream, resource) = uri.path().strip_prefix("/v1/streams/")?.split_once('/')?;
        let wants_events = response_kind(request.headers()) == ResponseKind::Events;
        (wants_events && matches!(resource, "records" | "events")).then_some(Self::V1)
    }

    /// Replaces a response that asks for a retry by one after which a browser retries. Returns any other unchanged.
    pub(super) async fn adapt(
        self,
        response: Response,
        gateway: Option<GatewayLimits>,
    ) -> Response {
        let asks_for_retry = matches!(
            response.status(),
            StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
        );
        if !asks_for_retry {
            return response;
        }
        let why = "the server or its object store is unavailable; try again";
        let body = match self {
            Self::V1 => sse_end::error(&Error::new(Code::Unavailable, why)),
            Self::Durable => {
                let _ = tokio::time::timeout(DURATION_MIN, wait_deadline(gateway)).await;
                Bytes::from(format!(": {why}\n\n"))
            }
        };
        ([(header::CONTENT_TYPE, "text/event-stream")], body).into_response()
    }
}
