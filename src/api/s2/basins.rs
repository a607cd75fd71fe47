//! The S2 API's handlers that list, create, configure and delete basins.
//!
//! `PUT` replaces the whole configuration, whereas `PATCH` changes only the given fields. `DELETE` responds once the
//! deletion is accepted, and the streams are removed afterwards. A classic Lambda function cannot work after its
//! response, so it deletes what it can before, and leaves the rest to the sweeper.

use axum::{Extension, extract::State, response::Response};
use http::StatusCode;

use crate::api::destructive::Deletion;
use crate::api::http::gateway::GatewayLimits;
use crate::api::http::respond::{json, json_text};
use crate::api::http::security::access::{Access, Visible};
use crate::api::http::security::audit::Audit;
use crate::api::s2::wire::resources::{BasinInfo, CreateBasin, EnsureBasin, ListBasins};
use crate::api::s2::{locations, respond};
use crate::api::state::Api;
use crate::api::v1::config::{BasinConfig, BasinReconfiguration};
use crate::api::v1::error::Result;
use crate::api::v1::extract::{ConfigJson, InPath, OptionalConfigJson, Query, Token, list_request};
use crate::api::v1::object::Strict;
use crate::types::access::Operation;
use crate::types::name::{BasinName, BasinNamePart};
use crate::types::stream;

/// `GET /v1/basins`
pub(crate) async fn list(
    State(api): State<Api>,
    access: Access,
    Query(query): Query,
) -> Result<Response> {
    let service = access.account(Operation::ListBasins)?;
    let visible = Visible::basins(&access);
    let request = list_request::<BasinNamePart>(&query)?;
    let shown =
        |info: stream::BasinInfo| visible.shown(info.name.as_str()).is_some().then_some(info);
    let page = visible
        .list(
            request,
            |request| service.basins().list_basins(request),
            shown,
        )
        .await?;
    Ok(json(
        StatusCode::OK,
        &ListBasins::new(page, &api.options.location),
    ))
}

/// `POST /v1/basins`. An idempotent retry also gets status 201.
pub(crate) async fn create(
    State(api): State<Api>,
    access: Access,
    Token(token): Token,
    ConfigJson(body): ConfigJson<CreateBasin>,
) -> Result<Response> {
    body.location
        .as_deref()
        .map_or(Ok(()), |location| locations::check(&api, location))?;
    let (name, config) = body.try_into()?;
    let service = access.basin(Operation::CreateBasin, &name)?;
    let (info, result) = service
        .basins()
        .create_basin(&name, config, token.as_ref())
        .await?;
    Ok(respond::created(
        result,
        &BasinInfo::new(info, &api.options.location),
    ))
}

/// `GET /v1/basins/{basin}`
pub(crate) async fn config(access: Access, InPath(name): InPath<BasinName>) -> Result<Response> {
    let config = access
        .basin(Operation::GetBasinConfig, &name)?
        .basins()
        .basin_config(&name)
        .await?;
    Ok(json(StatusCode::OK, &BasinConfig::from(config)))
}

/// `PUT /v1/basins/{basin}`. The body contains the configuration in `config`.
pub(crate) async fn ensure(
    State(api): State<Api>,
    access: Access,
    InPath(name): InPath<BasinName>,
    OptionalConfigJson(Strict(body)): OptionalConfigJson<Strict<EnsureBasin>>,
) -> Result<Response> {
    body.location
        .as_deref()
        .map_or(Ok(()), |location| locations::check(&api, location))?;
    let service = access.basin(Operation::CreateBasin, &name)?;
    access.basin(Operation::ReconfigureBasin, &name)?;
    let config = body.try_into()?;
    let audit = Audit::container(&access, Operation::ReconfigureBasin.as_str(), &name);
    let ensured = audit.run_change(
        service.basins().ensure_basin(&name, config),
        |(_, result)| {
            (*result == stream::Provision::Updated).then(|| json_text(&BasinConfig::from(config)))
        },
    );
    let (info, result) = ensured.await?;
    Ok(respond::ensured(
        result,
        &BasinInfo::new(info, &api.options.location),
    ))
}

/// `PATCH /v1/basins/{basin}`
pub(crate) async fn reconfigure(
    access: Access,
    InPath(name): InPath<BasinName>,
    ConfigJson(body): ConfigJson<BasinReconfiguration>,
) -> Result<Response> {
    let service = access.basin(Operation::ReconfigureBasin, &name)?;
    let audit = Audit::container(&access, Operation::ReconfigureBasin.as_str(), &name);
    let call = service.basins().reconfigure_basin(&name, body.try_into()?);
    let config = audit
        .run_change(call, |config| Some(json_text(&BasinConfig::from(*config))))
        .await?;
    Ok(json(StatusCode::OK, &BasinConfig::from(config)))
}

/// `DELETE /v1/basins/{basin}`
pub(crate) async fn delete(
    access: Access,
    gateway: Option<Extension<GatewayLimits>>,
    InPath(name): InPath<BasinName>,
    deletion: Deletion,
) -> Result<Response> {
    let service = access.basin(Operation::DeleteBasin, &name)?;
    deletion.check_is_bare()?;
    let audit = Audit::container(&access, Operation::DeleteBasin.as_str(), &name);
    match gateway {
        Some(Extension(GatewayLimits {
            wait_deadline,
            keeps_running: false,
            ..
        })) => {
            audit
                .run(
                    service
                        .basin_deletion()
                        .delete_basin_within(&name, wait_deadline),
                )
                .await?;
        }
        _ => {
            audit
                .run(service.basin_deletion().delete_basin(&name))
                .await?;
        }
    }
    Ok(respond::accepted())
}
