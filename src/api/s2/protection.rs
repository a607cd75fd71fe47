//! Handlers for the protection of basins and buckets.
//!
//! It is a resource of its own, so that a client that replaces the configuration of a basin cannot lift it.

use axum::response::Response;
use http::StatusCode;

use crate::api::http::{access::Access, audit::Audit, respond::json};
use crate::api::s2::extract::{InPath, Json};
use crate::api::s2::{details::from_durable, error::Result};
use crate::service::Service;
use crate::types::name::{BasinName, BucketName, ContainerName};
use crate::types::{access::Operation, config::Protection};

/// `GET /v1/basins/{basin}/protection`
pub(crate) async fn of_basin(access: Access, InPath(name): InPath<BasinName>) -> Result<Response> {
    let service = access.basin(Operation::GetBasinConfig, &name)?;
    Ok(json(StatusCode::OK, &service.basins().basin_protection(&name).await?))
}

/// `GET /v1/buckets/{bucket}/protection`
pub(crate) async fn of_bucket(access: Access, InPath(name): InPath<BucketName>) -> Result<Response> {
    let service = access.basin(Operation::GetBasinConfig, &name)?;
    Ok(json(
        StatusCode::OK,
        &service.durable().buckets().bucket_protection(&name).await.map_err(from_durable)?,
    ))
}

/// `PUT /v1/basins/{basin}/protection`
pub(crate) async fn set_for_basin(
    access: Access,
    InPath(name): InPath<BasinName>,
    Json(wanted): Json<Protection>,
) -> Result<Response> {
    let (service, audit) = authorize(&access, (&name).into(), wanted)?;
    audit.run(service.basins().set_basin_protection(&name, wanted)).await?;
    Ok(json(StatusCode::OK, &wanted))
}

/// `PUT /v1/buckets/{bucket}/protection`
pub(crate) async fn set_for_bucket(
    access: Access,
    InPath(name): InPath<BucketName>,
    Json(wanted): Json<Protection>,
) -> Result<Response> {
    let (service, audit) = authorize(&access, (&name).into(), wanted)?;
    audit
        .run(service.durable().buckets().set_bucket_protection(&name, wanted))
        .await
        .map_err(from_durable)?;
    Ok(json(StatusCode::OK, &wanted))
}

/// Only a client that may delete a container may lift its protection, or allow erasures.
fn authorize(access: &Access, name: ContainerName, wanted: Protection) -> Result<(&Service, Audit)> {
    let service = access.basin(Operation::ReconfigureBasin, name.clone())?;
    if !wanted.protected || wanted.allows_erasure {
        access.basin(Operation::DeleteBasin, name.clone())?;
    }
    let action = if wanted.protected { "protect" } else { "lift-protection" };
    let audit = Audit::container(access, action, name);
    Ok((service, if wanted.allows_erasure { audit.detail("allows erasure".to_owned()) } else { audit }))
}
