//! Handlers for the protection of basins and buckets.
//!
//! It is a resource of its own, so that a client that replaces the configuration of a basin cannot lift it.

use axum::{Router, response::Response, routing::get};
use http::StatusCode;
use serde::Serialize;

use crate::api::http::{access::Access, audit::Audit, respond::json};
use crate::api::state::Api;
use crate::api::v1::error::{Result, from_durable};
use crate::api::v1::extract::{InPath, Json};
use crate::service::Service;
use crate::types::name::{BasinName, BucketName, ContainerName};
use crate::types::{access::Operation, config::Protection, display::duration};

/// Routes of the protection.
pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route(
            "/v1/basins/{basin}/protection",
            get(of_basin).put(set_for_basin),
        )
        .route(
            "/v1/buckets/{bucket}/protection",
            get(of_bucket).put(set_for_bucket),
        )
}

/// `GET /v1/basins/{basin}/protection`
async fn of_basin(access: Access, InPath(name): InPath<BasinName>) -> Result<Response> {
    let service = access.basin(Operation::GetBasinConfig, &name)?;
    Ok(json(
        StatusCode::OK,
        &service.basins().basin_protection(&name).await?,
    ))
}

/// `GET /v1/buckets/{bucket}/protection`
async fn of_bucket(access: Access, InPath(name): InPath<BucketName>) -> Result<Response> {
    let service = access.basin(Operation::GetBasinConfig, &name)?;
    Ok(json(
        StatusCode::OK,
        &service
            .durable()
            .buckets()
            .bucket_protection(&name)
            .await
            .map_err(from_durable)?,
    ))
}

/// `PUT /v1/basins/{basin}/protection`
async fn set_for_basin(
    access: Access,
    InPath(name): InPath<BasinName>,
    Json(wanted): Json<Protection>,
) -> Result<Response> {
    let (service, audit) = authorize(&access, (&name).into(), wanted)?;
    audit
        .run(service.basins().set_basin_protection(&name, wanted))
        .await?;
    Ok(answer(service, (&name).into(), wanted).await)
}

/// `PUT /v1/buckets/{bucket}/protection`
async fn set_for_bucket(
    access: Access,
    InPath(name): InPath<BucketName>,
    Json(wanted): Json<Protection>,
) -> Result<Response> {
    let (service, audit) = authorize(&access, (&name).into(), wanted)?;
    audit
        .run(
            service
                .durable()
                .buckets()
                .set_bucket_protection(&name, wanted),
        )
        .await
        .map_err(from_durable)?;
    Ok(answer(service, (&name).into(), wanted).await)
}

/// The response to a change that has succeeded.
async fn answer(service: &Service, name: ContainerName, protection: Protection) -> Response {
    #[derive(Serialize)]
    struct Body {
        #[serde(flatten)]
        protection: Protection,
        #[serde(skip_serializing_if = "Option::is_none")]
        warning: Option<String>,
    }
    let unknown = |_| {
        Some("a protection does not stop a retention, and that could not be checked".to_owned())
    };
    let warning = if protection.protected {
        Box::pin(warning(service, &name))
            .await
            .unwrap_or_else(unknown)
    } else {
        None
    };
    json(
        StatusCode::OK,
        &Body {
            protection,
            warning,
        },
    )
}

/// Says what the default retention and that of the feed delete in spite of a protection.
async fn warning(service: &Service, name: &ContainerName) -> Result<Option<String>> {
    let (streams, remedy) = match name {
        ContainerName::Basin(basin) => {
            let default = service.basin_config(basin).await?.default_stream_config;
            let retention = default
                .resolve(service.default_storage_class())
                .retention_policy;
            (
                Some(retention),
                format!("run `leat retention {basin} infinite`"),
            )
        }
        ContainerName::Bucket(_) => (None, "give the feed an infinite retention".to_owned()),
    };
    let feed = service
        .feed(name)
        .await
        .map_err(from_durable)?
        .and_then(|feed| feed.config.retention_policy);
    let losses = [
        ("streams delete their records by default", streams),
        ("the feed deletes its events", feed),
    ];
    let losses: Vec<_> = losses
        .into_iter()
        .filter_map(|(what, retention)| {
            Some(format!("{what} after {}", duration(retention?.age_secs()?)))
        })
        .collect();
    Ok((!losses.is_empty()).then(|| {
        format!(
            "in spite of the protection, {}: to keep them, {remedy}",
            losses.join(", and ")
        )
    }))
}

/// Only a client that may delete a container may lift its protection, or allow erasures.
fn authorize(
    access: &Access,
    name: ContainerName,
    wanted: Protection,
) -> Result<(&Service, Audit)> {
    let service = access.basin(Operation::ReconfigureBasin, name.clone())?;
    if !wanted.protected || wanted.allows_erasure {
        access.basin(Operation::DeleteBasin, name.clone())?;
    }
    let action = if wanted.protected {
        "protect"
    } else {
        "lift-protection"
    };
    let audit = Audit::container(access, action, name);
    Ok((
        service,
        if wanted.allows_erasure {
            audit.detail("allows erasure".to_owned())
        } else {
            audit
        },
    ))
}
