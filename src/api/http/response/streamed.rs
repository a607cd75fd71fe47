//! Responses whose bodies are produced over time, such as live reads and sessions.
//!
//! The status is sent first, so a [`StreamedBody`] cannot fail: it must report an error within its own protocol. The
//! [`Streamed`] marker tells outer layers, such as the Lambda adapter, not to wait for the whole body.

use axum::response::{IntoResponse, Response};
use axum::{Extension, body::Body};
use bytes::Bytes;
use futures::stream;
use http::{HeaderName, HeaderValue, header};
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, Span};

use crate::api::http::failure::RequestScope;
use crate::api::http::{error::HttpError, gateway::GatewayLimits};
use crate::runtime::priority::Priority;

/// Response extension that marks a streamed body.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Streamed;

/// A body that is produced over time.
pub(crate) trait StreamedBody: Send + Sized + 'static {
    /// Returns the next part of the body; `None` at its end.
    ///
    /// If the client stops reading, the next call never comes. So a future that the body keeps between two calls needs
    /// [`keep_polling`](crate::runtime::task::keep_polling), unless it can hold nothing that others wait for.
    fn next(&mut self) -> impl Future<Output = Option<Bytes>> + Send;

    /// Responds with this body. What it logs belongs to the current request.
    fn respond(self, content_type: &'static str) -> Response {
        let state = (self, Span::current(), RequestScope::current());
        let parts = stream::unfold(state, |(mut body, span, scope)| async move {
            let part = Priority::New
                .scope(scope.run(body.next()))
                .instrument(span.clone())
                .await?;
            Some((Ok::<_, !>(part), (body, span, scope)))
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

/// The body of a read, which can end with an error after any whole event.
pub(crate) trait LiveRead: StreamedBody {
    /// Returns the last part of the body: the rest of the current event, and the error in the form of the protocol. `None`
    /// if the body has ended already. A call of [`StreamedBody::next`] may have been dropped before.
    fn end_with(self, error: HttpError) -> Option<Bytes>;

    /// Responds with this body. Behind a gateway, the response has a [`Revocation`].
    fn respond_behind(
        self,
        gateway: Option<GatewayLimits>,
        content_type: &'static str,
    ) -> Response {
        if gateway.is_none() {
            return self.respond(content_type);
        }
        let revocation = Revocation::default();
        let body = UntilRevoked {
            body: Some(self),
            revocation: revocation.clone(),
        };
        (Extension(revocation), body.respond(content_type)).into_response()
    }
}

/// Response extension that ends a live read whose token or link has become invalid.
///
/// A server aborts such a response. A function cannot, because its gateway may pass an aborted body on as a complete one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Revocation(CancellationToken);

impl Revocation {
    /// Lets the body end with the error of its protocol.
    pub(crate) fn end_body(&self) {
        self.0.cancel();
    }
}

struct UntilRevoked<B> {
    /// `None` after the revocation.
    body: Option<B>,
    revocation: Revocation,
}

impl<B: LiveRead> StreamedBody for UntilRevoked<B> {
    async fn next(&mut self) -> Option<Bytes> {
        let body = self.body.as_mut()?;
        tokio::select! {
            biased;
            () = self.revocation.0.cancelled() => {}
            part = body.next() => return part,
        }
        self.body.take()?.end_with(HttpError::revoked())
    }
}
