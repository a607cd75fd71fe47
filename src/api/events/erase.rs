//! The HTTP handlers that erase the content of records, or preview an erasure.
//!
//! An erasure is final, so unknown parameters are refused and the request goes into the audit log. A preview shows
//! types and tags only to a token that may also read them. One request may not finish the work, and the client then
//! sends it again. See `docs/design/erasure.md`.

use axum::response::Response;
use http::{StatusCode, Uri};

use crate::api::destructive::{check_query, check_query_in};
use crate::api::events::input::GivenErase;
use crate::api::http::respond::json;
use crate::api::http::security::access::Access;
use crate::api::http::security::audit::Audit;
use crate::api::v1::erasure;
use crate::api::v1::error::Result;
use crate::api::v1::extract::{BasinHeader, InPath, Json, stream_name};
use crate::types::access::{Mode, Operation};
use crate::types::erasure::Erase;
use crate::types::name::{BucketName, ContainerName, StreamName};

/// `POST /v1/streams/{stream}/erase`
pub(super) async fn in_basin(
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    uri: Uri,
    Json(body): Json<GivenErase>,
) -> Result<Response> {
    check_query_in(&basin, &uri, &[])?;
    let (access, permitted) = access.for_writing();
    let mut request = Erase::try_from(body)?;
    permitted.limit_erasure(&mut request)?;
    erase(&access, (&basin).into(), &name, request).await
}

/// `POST /v1/buckets/{bucket}/streams/{stream}/erase`, for the feed of a bucket.
pub(super) async fn in_bucket(
    access: Access,
    InPath(bucket): InPath<BucketName>,
    uri: Uri,
    Json(body): Json<GivenErase>,
) -> Result<Response> {
    check_query(&uri, &[])?;
    erase(
        &access,
        (&bucket).into(),
        &stream_name(&uri)?,
        body.try_into()?,
    )
    .await
}

async fn erase(
    access: &Access,
    container: ContainerName,
    name: &StreamName,
    request: Erase,
) -> Result<Response> {
    let (service, stored) = access.eraser(&container, name)?;
    // Types and tags are content of the stream, which the permission to erase does not show.
    if request.is_dry_run
        && access
            .stream(&[Operation::Read], container.clone(), name)
            .is_ok()
    {
        let preview = Box::pin(service.erasures().preview(&container, &stored, &request)).await?;
        return Ok(json(StatusCode::OK, &preview));
    }
    let call = Box::pin(
        service
            .erasures()
            .erase_records(&container, &stored, &request),
    );
    if request.is_dry_run {
        return Ok(json(StatusCode::OK, &call.await?));
    }
    access.check_mode(Mode::Write)?;
    erasure::respond(
        Audit::container(access, "erase", container.clone()).of_stream(&stored),
        call,
    )
    .await
}
