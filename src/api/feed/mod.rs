//! Handlers that enable, show and remove the feed of a basin or bucket.
//!
//! Enabling and removing visit every stream, which can outlast a request. The response then says that the change is not
//! finished, and a retry continues it. Only the retention of an existing feed can change, and removing a feed also
//! removes its events and subscriptions. See `docs/design/feeds.md`.

mod settings;

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, get};
use http::{StatusCode, request::Parts};

use crate::api::destructive::{Deletion, check_query};
use crate::api::feed::settings::{Feed, FeedSettings};
use crate::api::http::gateway::GatewayLimits;
use crate::api::http::respond::{json, json_text};
use crate::api::http::security::access::Access;
use crate::api::http::security::audit::Audit;
use crate::api::state::Api;
use crate::api::v1::error::{Code, Error, Result, from_durable};
use crate::api::v1::extract::{InPath, OptionalJson};
use crate::service::{DurableResult, ServiceError};
use crate::types::feed::{FeedConfig, FeedState};
use crate::types::name::{BasinName, BucketName, ContainerName};
use crate::types::{access::Operation, error::Invalid};

pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/basins/{basin}/feed", methods::<BasinName>())
        .route("/v1/buckets/{bucket}/feed", methods::<BucketName>())
}

/// Methods of `/v1/basins/{basin}/feed` or `/v1/buckets/{bucket}/feed`. `N` is the name in the path.
fn methods<N>() -> MethodRouter<Api>
where
    N: for<'a> TryFrom<&'a str, Error = Invalid> + Send + 'static,
    for<'a> &'a N: Into<ContainerName>,
{
    get(|access, InPath(name): InPath<N>| show(access, (&name).into()))
        .put(|api, access, InPath(name): InPath<N>, parts, body| {
            enable(api, access, (&name).into(), parts, body)
        })
        .delete(|api, access, InPath(name): InPath<N>, deletion| {
            remove(api, access, (&name).into(), deletion)
        })
}

/// `GET`: responds with the feed's settings and state.
async fn show(access: Access, name: ContainerName) -> Result<Response> {
    let service = access.basin(Operation::GetBasinConfig, name.clone())?;
    let info = service
        .feeds()
        .setup()
        .feed(&name)
        .await
        .map_err(from_durable)?
        .ok_or_else(|| not_found(&name))?;
    Ok(json(StatusCode::OK, &Feed::from(&info)))
}

/// `PUT`: enables the feed, or changes its retention. Omitted settings keep their values, so that a request without a
/// retention never shortens it.
async fn enable(
    State(api): State<Api>,
    access: Access,
    name: ContainerName,
    parts: Parts,
    OptionalJson(settings): OptionalJson<FeedSettings>,
) -> Result<Response> {
    let service = access.check_feed(Operation::ReconfigureBasin, &name, "")?;
    check_query(&parts.uri, &[])?;
    let current = service
        .feeds()
        .setup()
        .feed(&name)
        .await
        .map_err(from_durable)?;
    let kept = current
        .clone()
        .filter(|info| info.state != FeedState::Removing);
    let kept = kept.map(|info| info.config);
    let config = settings.over(kept.clone().unwrap_or_default())?;
    if let Some(kept) = kept.filter(|kept| {
        *kept
            != FeedConfig {
                retention_policy: kept.retention_policy,
                ..config.clone()
            }
    }) {
        return Err(other_settings(&kept));
    }
    let audit = Audit::container(&access, "configure-feed", name.clone());
    let call = audit.in_steps().run_change(
        Box::pin(service.feeds().setup().enable_feed(&name, &config)),
        |info| (current.as_ref() != Some(info)).then(|| json_text(&Feed::from(info))),
    );
    Ok(json(
        StatusCode::OK,
        &Feed::from(&in_time(&api, &parts, call).await?),
    ))
}

/// `DELETE`: removes the feed with its events.
async fn remove(
    State(api): State<Api>,
    access: Access,
    name: ContainerName,
    deletion: Deletion,
) -> Result<Response> {
    let service = access.check_feed(Operation::ReconfigureBasin, &name, "")?;
    deletion.check_is_bare()?;
    let info = service
        .feeds()
        .setup()
        .feed(&name)
        .await
        .map_err(from_durable)?
        .ok_or_else(|| not_found(&name))?;
    let audit =
        Audit::container(&access, "remove-feed", name.clone()).detail(info.config.name.to_string());
    in_time(
        &api,
        &deletion.parts,
        audit
            .in_steps()
            .run(Box::pin(service.feeds().setup().remove_feed(&name))),
    )
    .await?;
    Ok(StatusCode::NO_CONTENT.into_response())
}

/// Runs a call that goes through all streams, until a function runs out of time or the server shuts down.
async fn in_time<T>(
    api: &Api,
    request: &Parts,
    call: impl Future<Output = DurableResult<T>>,
) -> Result<T> {
    tokio::select! {
        biased;
        result = call => result.map_err(from_durable),
        () = api.end_of_wait(GatewayLimits::of(&request.extensions)) => {
            let why = "the change of the feed is not finished; repeat the request to continue";
            Err(ServiceError::Unfinished(why.to_owned()).into())
        }
    }
}

fn other_settings(config: &FeedConfig) -> Error {
    let FeedConfig { name, bodies, .. } = config;
    let history = config.has_history();
    let message = format!(
        "the feed `{name}` already exists with `bodies` {bodies} and `history` {history}, and only its retention can change: \
         `DELETE` on this path removes it with its events and subscriptions, and you can then enable it again"
    );
    Error::new(Code::ResourceAlreadyExists, message)
}

fn not_found(name: &ContainerName) -> Error {
    Error::new(
        Code::FeedNotFound,
        format!("{name} has no feed; `PUT` on this path enables one"),
    )
}
