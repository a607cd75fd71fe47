//! Handlers that describe streams of both APIs, list buckets, and read Durable Streams as records.
//!
//! The S2 API does not define them. The web console uses them, and they only read.
//!
//! Details can name other streams, such as forks. Those names are shown only if the token may see them.

use axum::{extract::State, response::Response};
use http::{StatusCode, Uri, request::Parts};

use crate::api::http::gateway::GatewayLimits;
use crate::api::http::respond::{json, json_bytes, to_json};
use crate::api::http::security::access::{Access, Visible};
use crate::api::s2::wire::details::{Details, ListBuckets};
use crate::api::s2::wire::records::ReadBatch;
use crate::api::s2::{read_params::ReadParams, records::first_batch, wire::Format};
use crate::api::state::Api;
use crate::api::v1::error::{Result, from_durable};
use crate::api::v1::extract::{InPath, Query, list_request, stream_name};
use crate::runtime::memory::keep_until_sent;
use crate::service::durable::{DurableRef, MissingBucket};
use crate::types::access::Operation;
use crate::types::name::{BasinName, BucketName, StreamName, StreamNamePart};
use crate::types::stream::ListedBucket;

/// What a client must be permitted to see the details of a stream.
const DESCRIBE: [Operation; 2] = [Operation::GetStreamConfig, Operation::CheckTail];

/// `GET /v1/basins/{basin}/streams/{stream}`
pub(crate) async fn stream(
    access: Access,
    InPath(basin): InPath<BasinName>,
    uri: Uri,
) -> Result<Response> {
    let name = stream_name(&uri)?;
    let (service, stored) = access.stream(&DESCRIBE, &basin, &name)?;
    let details = service.details().describe_stream(&basin, &stored).await?;
    Ok(json(
        StatusCode::OK,
        &Details::new(&name, details, |_| None),
    ))
}

/// `GET /v1/buckets`
pub(crate) async fn buckets(access: Access, Query(query): Query) -> Result<Response> {
    let service = access.account(Operation::ListBasins)?;
    let visible = Visible::basins(&access);
    let request = list_request::<StreamNamePart>(&query)?;
    let shown = |bucket: ListedBucket| {
        visible
            .shown(bucket.name.as_str())
            .is_some()
            .then_some(bucket)
    };
    let page = visible
        .list(
            request,
            |request| service.durable().buckets().list_buckets(request),
            shown,
        )
        .await?;
    Ok(json(StatusCode::OK, &ListBuckets::from(page)))
}

/// `GET /v1/buckets/{bucket}/streams/{stream}`
pub(crate) async fn durable_stream(
    access: Access,
    InPath(bucket): InPath<BucketName>,
    uri: Uri,
) -> Result<Response> {
    let name = stream_name(&uri)?;
    let (service, stored) = access.stream(&DESCRIBE, &bucket, &name)?;
    let details = service
        .details()
        .describe_durable(&target(bucket, stored))
        .await
        .map_err(from_durable)?;
    let visible = Visible::streams(&access);
    Ok(json(
        StatusCode::OK,
        &Details::new(&name, details, |other| visible.stream(other)),
    ))
}

/// `GET /v1/buckets/{bucket}/streams/{stream}/records`, with the parameters of a single read of an S2 stream.
pub(crate) async fn records(
    State(api): State<Api>,
    access: Access,
    InPath(bucket): InPath<BucketName>,
    Query(query): Query,
    Parts {
        uri,
        headers,
        extensions,
        ..
    }: Parts,
) -> Result<Response> {
    let (service, name) = access
        .reading(Operation::Read, &bucket)
        .stream(&stream_name(&uri)?, &uri)
        .await?;
    let target = target(bucket, name);
    let request = ReadParams::parse(&query)?.unary()?;
    let format = Format::of_request(&headers)?;
    let gateway = GatewayLimits::of(&extensions);
    let session = service
        .details()
        .durable_records(&target, request)
        .await
        .map_err(from_durable)?;
    let session = session.with_memory(extensions.get());
    let bytes_max = gateway.and_then(|gateway| gateway.json_batch_bytes_max());
    let (batch, held) = first_batch(&api, session, &request, gateway, bytes_max).await?;
    let body = to_json(&ReadBatch {
        format,
        batch: &batch,
    });
    Ok(json_bytes(StatusCode::OK, keep_until_sent(held, body)))
}

fn target(bucket: BucketName, name: StreamName) -> DurableRef {
    DurableRef {
        bucket,
        name,
        missing_bucket: MissingBucket::Refuse,
    }
}
