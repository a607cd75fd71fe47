//! Handlers for the subscriptions of the Durable Streams protocol.
//!
//! Such a subscription sends no records. It *wakes* a worker, by a webhook or an event in another stream, and the
//! worker reads the streams and acknowledges offsets while it holds a lease.
//!
//! The routes for acknowledgements bypass the check of access tokens ([`is_for_receivers`]), so their handlers must
//! verify the wake's own token. See `docs/design/workers.md`.

mod refusal;
mod requests;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::{delete, get, post, put};
use http::{HeaderMap, StatusCode, Uri, header};
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::api::destructive::Deletion;
use crate::api::durable::subscriptions::refusal::Result;
use crate::api::durable::subscriptions::requests::{Ack, AddStreams, Claim, Create, names_in};
use crate::api::http::error::{Code, HttpError};
use crate::api::http::request::body;
use crate::api::http::request::foreign_names::{self, Write};
use crate::api::http::request::uri::{origin, path_segment, percent_decode};
use crate::api::http::respond;
use crate::api::http::security::access::Access;
use crate::api::http::security::auth::bearer;
use crate::api::http::security::subscriptions::{audit, authorize, authorize_wakes, describe};
use crate::api::state::Api;
use crate::service::Service;
use crate::service::subscriptions::{
    Change, Error, Lease, Report, Status, Subscription, woken_streams,
};
use crate::types::error::{Invalid, check_length};
use crate::types::{access::Operation, limits::REQUEST_BODY_BYTES_MAX, stream::Provision};
use crate::types::{subscription::SubscriptionName, text::parse_json};

const KEYS: &str = "/v1/stream/__ds/jwks.json";
const SUBSCRIPTIONS: &str = "/v1/stream/__ds/subscriptions/";

pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/stream/__ds/jwks.json", get(keys))
        .route(
            "/v1/stream/__ds/subscriptions/{id}",
            put(create).get(show).delete(remove),
        )
        .route(
            "/v1/stream/__ds/subscriptions/{id}/streams",
            post(add_streams),
        )
        .route(
            "/v1/stream/__ds/subscriptions/{id}/streams/{*path}",
            delete(remove_stream),
        )
        .route("/v1/stream/__ds/subscriptions/{id}/claim", post(claim))
        .route("/v1/stream/__ds/subscriptions/{id}/callback", post(ack))
        .route("/v1/stream/__ds/subscriptions/{id}/ack", post(ack))
        .route("/v1/stream/__ds/subscriptions/{id}/release", post(release))
}

/// Whether a path needs no access token: the public keys, and the requests that have the token of a wake.
pub(crate) fn is_for_receivers(path: &str) -> bool {
    let action = path
        .strip_prefix(SUBSCRIPTIONS)
        .and_then(|rest| rest.split_once('/'));
    path == KEYS || matches!(action, Some((_, "callback" | "ack" | "release")))
}

fn name(uri: &Uri) -> Result<SubscriptionName> {
    Ok(path_segment(uri.path(), 4)
        .map_err(Invalid)?
        .as_str()
        .try_into()?)
}

async fn json_body<T: DeserializeOwned>(api: &Api, request: Request) -> Result<T> {
    let (parts, body) = request.into_parts();
    foreign_names::check_headers(&parts.headers, Write::Other)?;
    let limits = api.options.body_limits(REQUEST_BODY_BYTES_MAX);
    let bytes = body::read(&parts.headers, body, limits).await?;
    Ok(parse_json(&bytes).map_err(|why| Invalid(format!("body: {why}")))?)
}

/// Finds the subscription in a path, and checks that the client may do this operation on its bucket.
async fn find<'a>(
    api: &Api,
    access: &'a Access,
    operation: Operation,
    uri: &Uri,
) -> Result<(&'a Service, Subscription)> {
    let name = name(uri)?;
    let doc = api
        .service
        .durable_subscription(&name)
        .await?
        .ok_or(Error::NotFound(name))?;
    Ok((authorize_found(access, operation, &doc)?, doc))
}

/// Checks the access to a subscription that a client has named. A refusal must not tell it the bucket.
fn authorize_found<'a>(
    access: &'a Access,
    operation: Operation,
    doc: &Subscription,
) -> Result<&'a Service> {
    let (_, mode) = operation.group();
    access.check_mode(mode)?;
    authorize(access, operation, &doc.container).map_err(|_names_the_bucket| {
        let name = &doc.name;
        let operation = operation.as_str();
        let why = format!("this request needs `{operation}` for the bucket of subscription `{name}`, and the right to read all its streams");
        HttpError::new(Code::PermissionDenied, why).into()
    })
}

/// A subscription in a response, with the fields of the protocol.
fn present(code: StatusCode, status: &Status, origin: &str, key_id: &str) -> Response {
    let mut fields = describe(status);
    fields.extend(
        ["id", "subscription_id"].map(|field| (field.to_owned(), json!(status.doc.name.as_str()))),
    );
    if let Some(url) = &status.doc.settings.url {
        let signing =
            json!({"alg": "ed25519", "kid": key_id, "jwks_url": format!("{origin}{KEYS}")});
        fields.insert(
            "webhook".to_owned(),
            json!({"url": url, "signing": signing}),
        );
    }
    respond::json(code, &fields)
}

async fn keys(State(api): State<Api>) -> Result<Response> {
    let keys = api.service.webhook_keys().await?;
    let keys: Vec<_> = keys
        .published()
        .map(|key| json!({"kty": "OKP", "crv": "Ed25519", "alg": "EdDSA", "use": "sig", "kid": key.id, "x": key.key}))
        .collect();
    let headers = [
        (header::CONTENT_TYPE, "application/jwk-set+json"),
        (header::CACHE_CONTROL, "public, max-age=300"),
    ];
    Ok((headers, json!({"keys": keys}).to_string()).into_response())
}

async fn create(State(api): State<Api>, access: Access, request: Request) -> Result<Response> {
    let name = name(request.uri())?;
    let origin = origin(request.uri(), request.headers(), api.options.scheme);
    let body: Create = json_body(&api, request).await?;
    let (bucket, settings) = body.check(format!("{origin}{SUBSCRIPTIONS}{name}/callback"))?;
    let service = authorize(&access, Operation::ReconfigureBasin, &bucket)?;
    authorize_wakes(&access, &settings)?;
    let key_id = service.subscriptions().webhook_keys().await?.current_id();
    let manage = service.subscriptions().manage();
    let create = Box::pin(manage.subscribe(&bucket, &name, settings, None, None));
    let (status, provision) = audit(&access, "create-subscription", &bucket, &name)
        .run(create)
        .await?;
    let code = if provision == Provision::Created {
        StatusCode::CREATED
    } else {
        StatusCode::OK
    };
    Ok(present(code, &status, &origin, &key_id))
}

async fn show(
    State(api): State<Api>,
    access: Access,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response> {
    let (service, doc) = find(&api, &access, Operation::GetBasinConfig, &uri).await?;
    let manage = service.subscriptions().manage();
    let status = manage.subscription_status(doc).await?;
    let keys = service.subscriptions().webhook_keys().await?;
    let origin = origin(&uri, &headers, api.options.scheme);
    Ok(present(
        StatusCode::OK,
        &status,
        &origin,
        &keys.current_id(),
    ))
}

async fn remove(
    State(api): State<Api>,
    access: Access,
    uri: Uri,
    deletion: Deletion,
) -> Result<StatusCode> {
    deletion.check_is_bare()?;
    if let Some(doc) = api.service.durable_subscription(&name(&uri)?).await? {
        let service = authorize_found(&access, Operation::ReconfigureBasin, &doc)?;
        let manage = service.subscriptions().manage();
        audit(&access, "delete-subscription", &doc.container, &doc.name)
            .run(manage.unsubscribe(&doc.container, &doc.name))
            .await?;
    }
    Ok(StatusCode::NO_CONTENT)
}

async fn add_streams(
    State(api): State<Api>,
    access: Access,
    uri: Uri,
    request: Request,
) -> Result<StatusCode> {
    let AddStreams { streams } = json_body(&api, request).await?;
    let (service, doc) = find(&api, &access, Operation::ReconfigureBasin, &uri).await?;
    let addition = Change {
        add: names_in(&doc.container, &streams.0)?,
        ..Change::default()
    };
    change(service, &access, &doc, &addition).await
}

async fn remove_stream(
    State(api): State<Api>,
    access: Access,
    uri: Uri,
    deletion: Deletion,
) -> Result<StatusCode> {
    deletion.check_is_bare()?;
    let path =
        percent_decode(uri.path().splitn(8, '/').last().unwrap_or_default()).map_err(Invalid)?;
    let (service, doc) = find(&api, &access, Operation::ReconfigureBasin, &uri).await?;
    let removal = Change {
        remove: names_in(&doc.container, &[path.into_owned()])?.pop(),
        ..Change::default()
    };
    change(service, &access, &doc, &removal).await
}

async fn change(
    service: &Service,
    access: &Access,
    doc: &Subscription,
    change: &Change,
) -> Result<StatusCode> {
    authorize_wakes(access, &doc.settings)?;
    let audit = audit(access, "change-subscription", &doc.container, &doc.name);
    let manage = service.subscriptions().manage();
    let changed = Box::pin(manage.change_subscription(doc, change));
    audit.run(changed).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn claim(
    State(api): State<Api>,
    access: Access,
    uri: Uri,
    request: Request,
) -> Result<Response> {
    let Claim { worker } = json_body(&api, request).await?;
    check_length("`worker`", worker.len(), 1..=256)?;
    let (service, doc) = find(&api, &access, Operation::Read, &uri).await?;
    authorize_wakes(&access, &doc.settings)?;
    let workers = service.subscriptions().workers();
    let (doc, token) = workers.claim_wake(&doc, &worker).await?;
    let claimed = json!({
        "wake_id": doc.progress.wake.as_ref().map(|wake| &wake.id),
        "generation": doc.progress.generation,
        "token": token,
        "streams": woken_streams(&doc),
        "lease_ttl_ms": doc.settings.lease_ms,
    });
    Ok(respond::json(StatusCode::OK, &claimed))
}

/// Checks the token of a wake, and only then reads the body.
async fn report(api: &Api, request: Request) -> Result<Report> {
    let keys = api.service.webhook_keys().await?;
    let ticket = keys.verify(
        &name(request.uri())?,
        bearer(request.headers()).unwrap_or_default(),
    )?;
    json_body::<Ack>(api, request).await?.check(ticket)
}

async fn ack(State(api): State<Api>, request: Request) -> Result<Response> {
    let report = report(&api, request).await?;
    let progress = api.service.report_wake(&report).await?.progress;
    let next_wake =
        progress.wake.is_none() && !progress.is_paused && progress.pending_since_ms().is_some();
    let body = json!({"ok": true, "next_wake": next_wake});
    Ok(respond::json(StatusCode::OK, &body))
}

async fn release(State(api): State<Api>, request: Request) -> Result<StatusCode> {
    let mut report = report(&api, request).await?;
    report.lease = Lease::End;
    api.service.report_wake(&report).await?;
    Ok(StatusCode::NO_CONTENT)
}
