//! The HTTP API: all routes, and the middleware around them.
//!
//! | module | content |
//! |---|---|
//! | `events` | appends on a condition, reads by query, saved states, erasures |
//! | `subscriptions`, `feed`, `protection`, `links` | the routes of these features |
//! | `s2`, `durable` | the protocols of S2 and of Durable Streams |
//! | `console`, `index` | pages for people |
//! | `v1` | errors, headers and bodies of all routes with JSON errors |
//! | `outage`, `event_source` | server-sent events during a passing failure |
//! | `read_only` | the headers of a read-only server |
//! | `middleware` | the steps before and after every handler |
//! | `http` | authorization and whatever else all routes share |
//!
//! The same router serves sockets and AWS Lambda.
//!
//! The middleware checks no token for the paths in [`is_public`], so their handlers must reveal no stored data, or verify a
//! credential themselves.

mod console;
mod destructive;
mod durable;
mod event_source;
mod events;
mod feed;
mod http;
mod index;
mod links;
mod middleware;
mod outage;
mod protection;
mod read_only;
mod s2;
mod state;
mod subscriptions;
mod usage;
mod v1;

use ::http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, header};
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};

pub(crate) use crate::api::http::compression::{Coding, accepted_coding, compress};
use crate::api::http::error::{Code, HttpError, RETRY_AFTER_MS};
pub(crate) use crate::api::http::failure::RequestScope;
use crate::api::http::failure::{self, FailureCause};
pub use crate::api::http::forward::Forwarder;
pub(crate) use crate::api::http::forward::HintClient;
use crate::api::http::forward::{HINTS_PATH, READ_BACK_PATH};
use crate::api::http::gateway;
pub(crate) use crate::api::http::gateway::DecodedPath;
pub use crate::api::http::gateway::GatewayLimits;
pub(crate) use crate::api::http::gateway::{MalformedRequest, sleep_until};
pub(crate) use crate::api::http::request::memory::Window;
use crate::api::http::request::uri::echo;
use crate::api::http::respond::REQUEST_ID;
pub(crate) use crate::api::http::response::streamed::Streamed;
pub(crate) use crate::api::http::response::throttle::Throttle;
use crate::api::http::security::access::Access;
pub use crate::api::http::security::auth::Auth;
pub(crate) use crate::api::http::security::auth::{Renewal, is_read};
pub(crate) use crate::api::http::security::browser::Allowed;
pub use crate::api::http::security::browser::BrowserAccess;
pub(crate) use crate::api::http::security::browser::TrustedProxy;
use crate::api::http::security::namespace::NAMESPACE;
pub use crate::api::http::security::root_token::RootToken;
pub(crate) use crate::api::http::security::root_token::{TokenSource, TokenText, Tokens};
use crate::api::middleware::RouteRules;
use crate::api::state::Api;
pub use crate::api::state::ApiOptions;
pub(crate) use crate::api::subscriptions::requests::check_subscription;
pub(crate) use crate::api::subscriptions::webhooks::Loopback;
pub use crate::api::subscriptions::webhooks::{HttpWebhooks, Receivers};
use crate::runtime::telemetry::exporter;
use crate::service::Service;
use crate::types::{access::Operation, name::BucketName};

/// Creates the router with all routes.
pub fn router(service: Service, options: ApiOptions) -> Router {
    let api = Api::new(service, options);
    let mut routes = events::routes()
        .merge(subscriptions::routes())
        .merge(feed::routes())
        .merge(protection::routes())
        .merge(s2::routes())
        .merge(durable::routes())
        .route("/health", get(health))
        .route("/ready", get(ready))
        .route("/ping", get(ping))
        .route("/metrics", get(metrics))
        .route("/v1/links", post(links::create))
        .route("/console/{file}", get(console::file))
        .fallback(no_route)
        .method_not_allowed_fallback(unsupported_method);
    for path in index::PATHS {
        routes = routes.route(path, get(index::show));
    }
    if let Some(forwarder) = api.options.forwarder.clone() {
        let owner = forwarder.clone();
        let hints = move |State(api): State<Api>, request: Request| {
            owner.send_hints(api.service.clone(), request)
        };
        let read_back = move |State(api): State<Api>, headers: HeaderMap| {
            forwarder.read_back(api.service.clone(), headers)
        };
        routes = routes
            .route(HINTS_PATH, post(hints))
            .route(READ_BACK_PATH, get(read_back));
    }
    with_middleware(routes, api)
}

fn with_middleware(mut routes: Router<Api>, api: Api) -> Router {
    let mut exposed_headers = [
        &[REQUEST_ID, RETRY_AFTER_MS][..],
        &s2::EXPOSED_HEADERS,
        &[events::REPEAT],
        &durable::EXPOSED_HEADERS,
        &[events::HISTORY, NAMESPACE],
    ]
    .concat();
    if api.service.is_read_only() {
        routes = routes.layer(axum::middleware::from_fn(read_only::add_headers));
        exposed_headers.extend(read_only::HEADERS);
    }
    let rules = RouteRules {
        exposed_headers,
        is_public,
        is_durable: durable::has_path,
        add_durable_headers: durable::add_headers,
    };
    middleware::wrap(routes, rules, api)
}

/// Whether requests for a path need no token.
fn is_public(path: &str) -> bool {
    matches!(
        path,
        "/health" | "/ready" | "/ping" | HINTS_PATH | READ_BACK_PATH
    ) || path.starts_with(console::FILES)
        || durable::is_for_receivers(path)
        || index::PATHS.contains(&path)
}

/// Returns the error that replaces a response which is too large for its gateway.
#[must_use]
pub(crate) fn response_too_large(bytes: usize, bytes_max: usize) -> Response {
    gateway::response_too_large(bytes, bytes_max).into_response()
}

/// Like [`response_too_large`], for a write. Its handler has run, so the code must not promise that nothing was stored.
pub(crate) fn write_response_too_large(bytes: usize, bytes_max: usize) -> Response {
    let cause = gateway::response_too_large(bytes, bytes_max).message;
    let message = format!("the change may have been stored, but {cause}");
    failure::report(FailureCause::Internal, &message);
    HttpError::new(Code::Storage, message).into_response()
}

/// `GET /health`: whether the process accepts requests. Sends no request to the store, so that an outage of the store does
/// not lead to restarts of the servers.
async fn health(State(api): State<Api>, headers: HeaderMap) -> Response {
    if *api.options.draining.borrow() {
        return (StatusCode::SERVICE_UNAVAILABLE, "draining").into_response();
    }
    let mut response = "OK".into_response();
    if let Some(forwarder) = &api.options.forwarder {
        forwarder.prove(&api.service, &headers, &mut response);
    }
    response
}

/// `GET /ready`: whether the process accepts requests and the store answers.
async fn ready(State(api): State<Api>, headers: HeaderMap) -> Response {
    if *api.options.draining.borrow() {
        return health(State(api), headers).await;
    }
    let checked = match &api.options.forwarder {
        Some(forwarder) if forwarder.is_probe(&headers) => api.service.check_stores_now().await,
        _ => api.service.check_store().await,
    };
    match checked {
        Ok(()) => "OK".into_response(),
        Err(error) => {
            let retry_after = [(header::RETRY_AFTER, HeaderValue::from_static("1"))];
            (
                StatusCode::SERVICE_UNAVAILABLE,
                retry_after,
                error.to_string(),
            )
                .into_response()
        }
    }
}

/// `GET /ping`: whether the process runs.
async fn ping() -> &'static str {
    "OK"
}

/// `GET /metrics`, in the text format of Prometheus.
async fn metrics(State(api): State<Api>, access: Access) -> Result<Response, HttpError> {
    let service = access.account(Operation::AccountMetrics)?;
    let handle = api
        .options
        .metrics
        .as_ref()
        .ok_or_else(|| HttpError::new(Code::NotFound, "this server does not record metrics"))?;
    let content_type = [(
        header::CONTENT_TYPE,
        "text/plain; version=0.0.4; charset=utf-8",
    )];
    let text = exporter::scrape(handle, || service.subscriptions().set_worst_gauges());
    Ok((content_type, text).into_response())
}

/// Answers a request whose path has no route.
async fn no_route(decoded: Option<Extension<DecodedPath>>, uri: Uri) -> HttpError {
    // This gateway decodes paths, so the usual advice to write a slash as `%2F` would not help.
    if decoded.is_some() && may_have_slash_in_name(uri.path()) {
        return MalformedRequest::ambiguous_name().into();
    }
    unknown_path(&uri)
}

/// Whether a path without a route continues after a name that may contain `/`.
fn may_have_slash_in_name(path: &str) -> bool {
    let segments: Vec<_> = path.split('/').skip(1).collect();
    matches!(
        segments.as_slice(),
        ["v1", "streams" | "access-tokens", _, _, ..]
            | ["v1", "metrics", _, _, _, ..]
            | ["v1", "basins" | "buckets", _, "streams", _, _, ..]
    )
}

fn unknown_path(uri: &Uri) -> HttpError {
    let segments: Vec<_> = uri.path().split('/').skip(1).collect();
    let advice = match segments.as_slice() {
        ["v1", "basins", _, "streams", ..] => &format!(
            "use `/v1/{}`, name the basin in the header `s2-basin`, and write a `/` in a name as `%2F`",
            echo(uri.path().splitn(5, '/').last().unwrap_or_default())
        ),
        _ if may_have_slash_in_name(uri.path()) => "write a `/` in a name as `%2F`",
        [
            "basins" | "streams" | "access-tokens" | "locations" | "metrics",
            ..,
        ] => &format!(
            "the S2 API is below `/v1`, so use `/v1{}`",
            echo(uri.path())
        ),
        ["ds", _, _, "append-batch" | "attrs" | "retention", ..] => {
            "Leat lacks this extension of Tonbo; see the differences in docs/streams/durable-streams.md"
        }
        ["ds", _, _, _, ..] => {
            "for a stream with a `/` in its name, use `/v1/stream/{bucket}/{stream}`"
        }
        [first, ..] if BucketName::try_from(*first).is_ok() => &format!(
            "`GET /` shows what this server offers; for a bucket or a Durable Stream, use `/ds{}`",
            echo(uri.path())
        ),
        _ => "`GET /` shows what this server offers",
    };
    HttpError::new(
        Code::NotFound,
        format!("the path `{}` does not exist; {advice}", echo(uri.path())),
    )
}

async fn unsupported_method(method: Method) -> HttpError {
    let method = echo(method.as_str());
    HttpError::new(
        Code::MethodNotAllowed,
        format!("this path does not support the method `{method}`"),
    )
}

#[cfg(test)]
mod tests;
