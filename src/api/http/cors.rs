//! Middleware that lets web pages of allowed origins read responses (CORS).

use axum::{extract::Request, response::Response};
use futures::FutureExt;
use http::{HeaderMap, HeaderName, HeaderValue, Method, header};

use crate::api::http::browser::{Allowed, BrowserAccess};
use crate::api::http::next::{Next, answer};

const ANY: HeaderValue = HeaderValue::from_static("*");
/// Seconds for which browsers may cache the result of a preflight request: a day.
const MAX_AGE: HeaderValue = HeaderValue::from_static("86400");

/// Who may read what. With a token all origins are allowed, because browsers do not send it by themselves.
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

    /// Answers a preflight request, or adds the headers to the response of another one.
    pub(crate) fn handle(
        &self,
        request: Request,
        next: impl Next,
    ) -> impl Future<Output = Response> {
        let origin = match self.access.origins {
            // Also without `origin`, which a proxy may have removed.
            Allowed::All => Some(ANY),
            Allowed::LocalAnd(_) => request
                .headers()
                .get(header::ORIGIN)
                .filter(|origin| self.access.allows_origin(origin))
                .cloned(),
        };
        if request.method() == Method::OPTIONS {
            return answer(self.preflight(origin, request.headers()));
        }
        let allow = move |mut response: Response| {
            // The list is longer than most responses, and of no use without an origin that may read them.
            if origin.is_some() {
                response
                    .headers_mut()
                    .insert(header::ACCESS_CONTROL_EXPOSE_HEADERS, self.exposed.clone());
            }
            self.allow(origin, response.headers_mut());
            response
        };
        next.run(request).map(allow).right_future()
    }

    fn preflight(&self, origin: Option<HeaderValue>, request: &HeaderMap) -> Response {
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
