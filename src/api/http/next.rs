//! The rest of the handling of a request, as middleware sees it.
//!
//! Middleware is chained by plain calls. A layer of axum makes several allocations for each request, and clones all layers
//! below it.

use axum::{extract::Request, response::Response};

/// The following middleware, and the handler.
pub(crate) trait Next: Send {
    type Future: Future<Output = Response> + Send;

    fn run(self, request: Request) -> Self::Future;
}

impl<F: FnOnce(Request) -> R + Send, R: Future<Output = Response> + Send> Next for F {
    type Future = R;

    fn run(self, request: Request) -> R {
        self(request)
    }
}
