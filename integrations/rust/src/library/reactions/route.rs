//! The webhook of a handler as a route for axum.
//!
//! Under `lambda_http`, the extensions of a request have the deadline of the invocation and the time of its arrival.

use std::time::Duration;

use axum::extract::Request;
use axum::routing::{MethodRouter, post};
use http::Extensions;
use lambda_http::request::RequestContext;

use crate::library::reactions::{handler::Handler, webhook::RequestTime};
use crate::library::typed::DomainEvent;
use crate::runtime::invocation_time::{AGE_MS_MAX, time_until};
use crate::types::time::wall_ms;

impl<E: DomainEvent> Handler<E> {
    /// [The webhook](Self::handle_webhook) as a route for axum 0.8. In the crate `leat-events`, it needs the feature `axum`.
    ///
    /// Under `lambda_http`, it also keeps the deadline of the invocation.
    pub fn route<S: Clone + Send + Sync + 'static>(&self) -> MethodRouter<S> {
        self.note_route();
        let handler = self.clone();
        post(move |request: Request| async move {
            let time = RequestTime {
                age: age_of(request.extensions()),
                left: time_left_in(request.extensions()),
            };
            handler.respond(request, time).await
        })
    }
}

fn time_left_in(extensions: &Extensions) -> Duration {
    let context = extensions.get::<lambda_http::Context>();
    context.map_or(Duration::MAX, |context| time_until(context.deadline))
}

fn age_of(extensions: &Extensions) -> Duration {
    let arrival_ms = match extensions.get() {
        Some(RequestContext::ApiGatewayV1(context)) => context.request_time_epoch,
        Some(RequestContext::ApiGatewayV2(context)) => context.time_epoch,
        _ => 0,
    };
    match wall_ms().saturating_sub(arrival_ms.unsigned_abs()) {
        age_ms @ ..=AGE_MS_MAX => Duration::from_millis(age_ms),
        _ => Duration::ZERO,
    }
}
