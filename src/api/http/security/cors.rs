//! Response headers that let web pages of allowed origins read responses (CORS).
//!
//! They do not keep other pages from sending requests. `browser.rs` refuses those.

use axum::response::Response;
use http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::api::http::security::browser::{Allowed, BrowserAccess};

const ANY: HeaderValue = HeaderValue::from_static("*");
/// Seconds for which browsers may cache the result of a preflight request: a day.
const MAX_AGE: HeaderValue = HeaderValue::from_static("86400");

/// The CORS policy. A server with a root token allows all origins, because browsers do not send tokens by themselves.
#[derive(Debug)]
pub(crate) struct Cors {
    access: BrowserAccess,
    /// Response headers that scripts may read.
    exposed: HeaderValue,
}

impl Cors {
    pub(crate) fn new(access: BrowserAccess, exposed: &[HeaderName]) -> Self {
        let names: Vec<_> = exposed.iter().map(HeaderName::as_str).collect();
        Self {
            access,
            exposed: HeaderValue::try_from(names.join(",")).expect("names are valid in a value"),
        }
    }

    /// The value of `access-control-allow-origin` for a request; `None` if its origin may not read the response.
    pub(crate) fn allowed_origin(&self, request: &HeaderMap) -> Option<HeaderValue> {
        match self.access.origins {
            // Allow all origins even if the request has no `origin` header, which a proxy may have removed.
            Allowed::All => Some(ANY),
            Allowed::LocalAnd(_) => request
                .get(header::ORIGIN)
                .filter(|origin| self.access.allows_origin(origin))
                .cloned(),
        }
    }

    /// Adds the headers with which the allowed origin can read a response.
    pub(crate) fn expose(&self, origin: Option<HeaderValue>, response: &mut HeaderMap) {
        // The list is longer than most responses, and of no use without an origin that may read them.
        if let Some(origin) = &origin {
            // Lets the client see whether it uses HTTP/2, where its long-polls need not share six connections.
            response.insert("timing-allow-origin", origin.clone());
            response.insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, self.exposed.clone());
        }
        self.allow(origin, response);
    }

    /// The response to a preflight request.
    pub(crate) fn preflight(&self, origin: Option<HeaderValue>, request: &HeaderMap) -> Response {
        let mut response = Response::default();
        let headers = response.headers_mut();
        self.allow(origin, headers);
        headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, ANY);
        headers.insert(header::ACCESS_CONTROL_MAX_AGE, MAX_AGE);
        // A wildcard would not include `authorization`.
        if let Some(names) = request.get(header::ACCESS_CONTROL_REQUEST_HEADERS) {
            headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
        }
        response
    }

    fn allow(&self, origin: Option<HeaderValue>, headers: &mut HeaderMap) {
        let vary = match self.access.origins {
            Allowed::All => const { HeaderValue::from_static("access-control-request-headers") },
            Allowed::LocalAnd(_) => {
                const { HeaderValue::from_static("origin, access-control-request-headers") }
            }
        };
        headers.append(header::VARY, vary);
        if let Some(origin) = origin {
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        }
    }
}
