//! The response headers of a read-only server.
//!
//! Such a server cannot collect a feed, so the feed may lack changes. The protocols for records have no field to say
//! that, and so one layer adds a header to whichever response rests on such a feed. Other servers lack this layer.

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use http::{HeaderName, HeaderValue};

use crate::service::feed::watch_for_uncollected;

/// Header of each response that a handler of a read-only server has made.
const READ_ONLY: HeaderName = HeaderName::from_static("leat-read-only");
/// Header of a response for which a feed was read that may lack changes.
const UNCOLLECTED: HeaderName = HeaderName::from_static("leat-uncollected");
pub(super) const HEADERS: [HeaderName; 2] = [READ_ONLY, UNCOLLECTED];

/// Runs the handler of a request, and adds the [`HEADERS`] that apply.
pub(super) async fn add_headers(request: Request, handler: Next) -> Response {
    let (mut response, may_lack_changes) = watch_for_uncollected(handler.run(request)).await;
    let headers = response.headers_mut();
    headers.insert(READ_ONLY, HeaderValue::from_static("true"));
    if may_lack_changes {
        headers.insert(UNCOLLECTED, HeaderValue::from_static("true"));
    }
    response
}
