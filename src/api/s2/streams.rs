//! The S2 API's handlers that list, create, configure and delete streams.
//!
//! A token can add a prefix to stream names. So the service must get the stored name that the access check returns, and
//! the response must show the client's name. A new configuration can shorten the retention, so changes refuse unknown
//! query parameters and are audited, like deletions.

use axum::{Extension, response::Response};
use http::{StatusCode, Uri};

use crate::api::destructive::{Deletion, check_query_in};
use crate::api::http::gateway::GatewayLimits;
use crate::api::http::request::foreign_names::Write;
use crate::api::http::respond::{json, json_text};
use crate::api::http::security::access::{Access, Visible};
use crate::api::http::security::audit::Audit;
use crate::api::s2::respond;
use crate::api::s2::wire::resources::{CreateStream, ListStreams, StreamInfo};
use crate::api::v1::config::{StreamConfig, StreamReconfiguration};
use crate::api::v1::extract::{
    BasinHeader, ConfigJson, InPath, OptionalConfigJson, Query, Token, list_request,
};
use crate::api::v1::headers::check_foreign;
use crate::api::v1::{erasure, error::Result};
use crate::types::access::Operation;
use crate::types::name::{BasinName, StreamName, StreamNamePart};
use crate::types::stream;

/// `GET /v1/streams`
pub(crate) async fn list(
    access: Access,
    gateway: Option<Extension<GatewayLimits>>,
    BasinHeader(basin): BasinHeader,
    Query(query): Query,
) -> Result<Response> {
    let service = access.basin(Operation::ListStreams, &basin)?;
    let mut request = list_request::<StreamNamePart>(&query)?;
    request.limit = gateway.map_or(request.limit, |gateway| {
        request.limit.min(gateway.list_entries_max())
    });
    let visible = Visible::streams(&access);
    let shown = |info: stream::StreamInfo| {
        Some(stream::StreamInfo {
            name: visible.stream(&info.name)?,
            ..info
        })
    };
    let page = visible
        .list(
            request,
            |request| service.streams().list_streams(&basin, request),
            shown,
        )
        .await?;
    Ok(json(StatusCode::OK, &ListStreams::from(page)))
}

/// `POST /v1/streams`. An idempotent retry also gets status 201.
pub(crate) async fn create(
    access: Access,
    BasinHeader(basin): BasinHeader,
    Token(token): Token,
    ConfigJson(body): ConfigJson<CreateStream>,
) -> Result<Response> {
    let (name, config) = body.try_into()?;
    let (service, stored) = access.stream(&[Operation::CreateStream], &basin, &name)?;
    let (info, result) = service
        .streams()
        .create_stream(&basin, &stored, config, token.as_ref())
        .await?;
    Ok(respond::created(
        result,
        &StreamInfo::from(stream::StreamInfo { name, ..info }),
    ))
}

/// `GET /v1/streams/{stream}`
pub(crate) async fn config(
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
) -> Result<Response> {
    let (service, name) = access.stream(&[Operation::GetStreamConfig], &basin, &name)?;
    let config = service.streams().stream_config(&basin, &name).await?;
    Ok(json(StatusCode::OK, &StreamConfig::from(config)))
}

/// `PUT /v1/streams/{stream}`. Unlike for basins, the body is the configuration itself.
pub(crate) async fn ensure(
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    uri: Uri,
    OptionalConfigJson(body): OptionalConfigJson<StreamConfig>,
) -> Result<Response> {
    let operations = [Operation::CreateStream, Operation::ReconfigureStream];
    let (service, stored) = access.stream(&operations, &basin, &name)?;
    check_query_in(&basin, &uri, &[])?;
    let audit = Audit::stream(&access, Operation::ReconfigureStream, &basin, &stored);
    let call = service
        .streams()
        .ensure_config(&basin, &stored, body.try_into()?);
    let ensured = audit.run_change(call, |(_, result, config)| {
        (*result == stream::Provision::Updated).then(|| json_text(&StreamConfig::from(*config)))
    });
    let (info, result, _) = ensured.await?;
    Ok(respond::ensured(
        result,
        &StreamInfo::from(stream::StreamInfo { name, ..info }),
    ))
}

/// `PATCH /v1/streams/{stream}`
pub(crate) async fn reconfigure(
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    uri: Uri,
    ConfigJson(body): ConfigJson<StreamReconfiguration>,
) -> Result<Response> {
    let (service, name) = access.stream(&[Operation::ReconfigureStream], &basin, &name)?;
    check_query_in(&basin, &uri, &[])?;
    let audit = Audit::stream(&access, Operation::ReconfigureStream, &basin, &name);
    let call = service
        .streams()
        .reconfigure_stream(&basin, &name, body.try_into()?);
    let config = audit
        .run_change(call, |config| Some(json_text(&StreamConfig::from(*config))))
        .await?;
    Ok(json(StatusCode::OK, &StreamConfig::from(config)))
}

/// `DELETE /v1/streams/{stream}`
pub(crate) async fn delete(
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    Query(query): Query,
    deletion: Deletion,
) -> Result<Response> {
    let (service, stored) = access.stream(&[Operation::DeleteStream], &basin, &name)?;
    check_foreign(&deletion.parts.headers, Write::Deletion)?;
    check_query_in(&basin, &deletion.parts.uri, &["erase"])?;
    deletion.check_no_body()?;
    if query.bool("erase")? == Some(true) {
        return delete_and_erase(&access, &basin, &name).await;
    }
    let audit = Audit::stream(&access, Operation::DeleteStream, &basin, &stored);
    audit
        .run(service.streams().delete_stream(&basin, &stored))
        .await?;
    Ok(respond::accepted())
}

/// `DELETE /v1/streams/{stream}?erase=true`
async fn delete_and_erase(
    access: &Access,
    basin: &BasinName,
    name: &StreamName,
) -> Result<Response> {
    access.stream(&[Operation::DeleteStream], basin, name)?;
    let (service, name) = access.eraser(&basin.into(), name)?;
    let call = Box::pin(service.erasures().erase_stream(basin, &name));
    erasure::respond(
        Audit::stream(access, Operation::DeleteStream, basin, &name),
        call,
    )
    .await
}
