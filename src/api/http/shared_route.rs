//! Keeps middleware from copying all layers below it for each request.
//!
//! axum clones the inner service in every layer, with all its layers and their states. So the work would grow with the square
//! of their number.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::{extract::Request, response::Response, routing::Route};
use tower::Service;
use tower::layer::{LayerFn, layer_fn};

/// A route whose clones share it.
#[derive(Clone, Debug)]
pub(crate) struct SharedRoute(Arc<Route>);

/// A layer over a shared route.
pub(crate) fn shared<L>(layer: L) -> (L, LayerFn<fn(Route) -> SharedRoute>) {
    let share: fn(Route) -> SharedRoute = |route| SharedRoute(Arc::new(route));
    (layer, layer_fn(share))
}

impl Service<Request> for SharedRoute {
    type Response = Response;
    type Error = Infallible;
    type Future = <Route as Service<Request>>::Future;

    /// A route is always ready.
    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        Route::clone(&self.0).call(request)
    }
}
