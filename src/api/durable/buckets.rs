//! Handlers for the buckets of Durable Streams, and for the list of their streams.
//!
//! A bucket here is a group of streams, not an S3 bucket, and has the permissions of a basin. A listing shows only the
//! names that the token may see. It leaves out expired streams and names damaged ones separately, so a page can be
//! short although more follow: only `has_more` marks the end.

use axum::response::Response;
use http::{StatusCode, request::Parts};
use serde::Serialize;

use crate::api::destructive::Deletion;
use crate::api::durable::error::{Error, Result};
use crate::api::durable::{position, respond::ResponseBuilder, stream_path::BucketInPath};
use crate::api::http::gateway::GatewayLimits;
use crate::api::http::request::uri::Query;
use crate::api::http::respond::json;
use crate::api::http::security::access::{Access, Visible};
use crate::api::http::security::audit::Audit;
use crate::service::durable::StreamPage;
use crate::types::access::Operation;
use crate::types::name::NamePart;
use crate::types::{limits::LIST_PAGE_NAMES_MAX, name::StreamNamePart, stream::ListRequest};

#[derive(Serialize)]
struct InfoBody<'a> {
    bucket_id: &'a str,
    streams: u64,
}

#[derive(Serialize)]
struct ListBody<'a> {
    bucket_id: &'a str,
    prefix: &'a str,
    stream_count: usize,
    streams: Vec<StreamBody>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    damaged_streams: Vec<&'a str>,
    next_cursor: Option<String>,
    has_more: bool,
}

#[derive(Serialize)]
struct StreamBody {
    stream_id: String,
    status: &'static str,
    content_type: String,
    /// Number of messages.
    tail_offset: u64,
    /// The number of messages, written as an offset.
    next_offset: String,
    created_at_ms: u64,
    last_write_at_ms: u64,
}

/// `PUT /ds/{bucket}`
pub(crate) async fn create(access: Access, BucketInPath(bucket): BucketInPath) -> Result<Response> {
    let service = access.basin(Operation::CreateBasin, &bucket)?;
    service.durable().buckets().create_bucket(&bucket).await?;
    let body = InfoBody {
        bucket_id: bucket.as_str(),
        streams: 0,
    };
    Ok(json(StatusCode::CREATED, &body))
}

/// `GET /ds/{bucket}`
pub(crate) async fn info(access: Access, BucketInPath(bucket): BucketInPath) -> Result<Response> {
    let service = access.basin(Operation::GetBasinConfig, &bucket)?;
    let body = InfoBody {
        bucket_id: bucket.as_str(),
        streams: service.durable().buckets().bucket(&bucket).await?.streams,
    };
    Ok(json(StatusCode::OK, &body))
}

/// `DELETE /ds/{bucket}`
pub(crate) async fn delete(
    access: Access,
    BucketInPath(bucket): BucketInPath,
    deletion: Deletion,
) -> Result<Response> {
    let service = access.basin(Operation::DeleteBasin, &bucket)?;
    deletion.check_is_bare()?;
    Audit::container(&access, "delete-bucket", &bucket)
        .run(service.durable().buckets().delete_bucket(&bucket))
        .await?;
    Ok(ResponseBuilder::empty(StatusCode::NO_CONTENT).build())
}

/// `GET /ds/{bucket}/streams`
pub(crate) async fn list(
    access: Access,
    BucketInPath(bucket): BucketInPath,
    Parts {
        uri, extensions, ..
    }: Parts,
) -> Result<Response> {
    let query = Query::new(uri.query().unwrap_or_default());
    let part = |name| -> Result<_> {
        let text = query.text(name)?.unwrap_or_default();
        Ok(StreamNamePart::parse(&text, name)?)
    };
    let asked = query.u64("limit")?.unwrap_or(LIST_PAGE_NAMES_MAX as u64);
    let limit = usize::try_from(asked)
        .ok()
        .filter(|limit| (1..=LIST_PAGE_NAMES_MAX).contains(limit));
    let limit = limit.ok_or_else(|| {
        Error::bad_request(format!(
            "query parameter `limit` must be from 1 to {LIST_PAGE_NAMES_MAX}, got {asked}"
        ))
    })?;
    let limit = limit
        .min(GatewayLimits::of(&extensions).map_or(limit, |gateway| gateway.list_entries_max()));
    let request = ListRequest {
        prefix: part("prefix")?,
        start_after: part("after")?,
        limit,
    };
    let prefix = request.prefix.clone();
    let service = access.basin(Operation::ListStreams, &bucket)?;
    let visible = Visible::streams(&access);
    let (page, damaged) = match visible.narrow(request) {
        Some(request) => {
            let buckets = service.durable().buckets();
            buckets.list_durable_and_damaged(&bucket, request).await?
        }
        None => (
            StreamPage {
                items: Vec::new(),
                next_after: None,
            },
            Vec::new(),
        ),
    };
    let next_after = page
        .next_after
        .as_ref()
        .and_then(|name| visible.stream(name));
    let streams: Vec<_> = page
        .items
        .into_iter()
        .filter_map(|item| Some((visible.stream(&item.name)?, item)))
        .map(|(name, item)| StreamBody {
            stream_id: name.to_string(),
            status: if item.properties.is_closed {
                "closed"
            } else {
                "open"
            },
            content_type: item.properties.content_type.as_str().to_owned(),
            tail_offset: item.properties.tail,
            next_offset: position::offset(item.properties.tail),
            created_at_ms: item.properties.created_at_ms,
            last_write_at_ms: item.properties.last_write_at_ms,
        })
        .collect();
    let body = ListBody {
        bucket_id: bucket.as_str(),
        prefix: prefix.as_str(),
        stream_count: streams.len(),
        next_cursor: next_after.as_ref().map(ToString::to_string),
        streams,
        damaged_streams: damaged
            .iter()
            .filter_map(|name| visible.shown(name.as_str()))
            .collect(),
        has_more: next_after.is_some(),
    };
    Ok(json(StatusCode::OK, &body))
}
