//! Handlers for events: append on a condition, read by query, index.

pub(super) mod erase;
mod follow;
mod input;
mod output;
mod pages;
mod params;

use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use http::{StatusCode, request::Parts};

use crate::api::http::foreign_names::Write;
use crate::api::http::forward::{Transfer, forward};
use crate::api::http::gateway::GatewayLimits;
use crate::api::http::{access::Access, audit::Audit, respond::json_bytes, uri::Query};
use crate::api::s2::error::{Code, Error, Result};
use crate::api::s2::events::follow::Follow;
use crate::api::s2::events::pages::PagesRequest;
use crate::api::s2::events::params::{FEED_FILTER, Params};
use crate::api::s2::extract::{BasinHeader, InPath, body_bytes};
use crate::api::s2::headers::{self, ResponseKind};
use crate::api::s2::records::stream_ref;
use crate::api::state::Api;
use crate::runtime::cpu;
use crate::service::s2::StreamRef;
use crate::types::access::Operation;
use crate::types::limits::{REQUEST_BODY_BYTES_MAX, UNARY_WAIT_SECS_MAX};
use crate::types::name::StreamName;
use crate::types::time::Deadline;

/// `POST /v1/streams/{stream}/events`
pub(crate) async fn append(
    State(api): State<Api>,
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    mut request: Request,
) -> Result<Response> {
    let transfer = Transfer::Complete(api.options.body_limits(REQUEST_BODY_BYTES_MAX));
    let forwarder = api.options.forwarder.as_ref();
    if let Some(response) = forward(forwarder, &access, (&basin, &name), transfer, &mut request).await {
        return Ok(response);
    }
    let (Parts { uri, headers, .. }, body) = request.into_parts();
    let (service, stored) = access.stream(&[Operation::Append], &basin, &name)?;
    let stream = stream_ref(basin, stored, &headers)?;
    headers::check_foreign(&headers, Write::Events)?;
    params::check_none(&uri)?;
    headers::check_json_content_type(&headers)?;
    let body = body_bytes(&api, &headers, body, Code::BadJson).await?;
    let (events, condition) = cpu::run(body.len(), move || input::parse_append(&body)).await?;
    if condition.is_some() {
        // Its outcome shows which events exist.
        access.stream(&[Operation::Read], &stream.basin, &name)?;
    }
    let outcome = Box::pin(service.events().append(&stream, events, condition)).await;
    Ok(outcome.map_err(Error::of_append)?.map_or_else(output::declined, output::appended))
}

/// `GET /v1/streams/{stream}/events`
pub(crate) async fn read(
    State(api): State<Api>,
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    Parts { uri, headers, extensions, .. }: Parts,
) -> Result<Response> {
    let query = Query::new(uri.query().unwrap_or_default());
    // The filter would take `type` for a misspelling of its `types`.
    let filter = query.only(&FEED_FILTER);
    let (service, name) = access.filtered_reader(Operation::Read, (&basin).into(), &name, &filter).await?;
    let (stream, mut params) = (stream_ref(basin, name, &headers)?, Params::parse(&query)?);
    let is_streamed = headers::response_kind(&headers) == ResponseKind::Events;
    if is_streamed {
        params.follow(headers::last_position(&headers)?)?;
    }
    let (gateway, wait) = (GatewayLimits::of(&extensions), params.wait);
    let memory = extensions.get().cloned().unwrap_or_else(|| service.memory().share());
    let request = PagesRequest { events: service.events().clone(), stream, params, gateway, memory };
    if is_streamed {
        return Follow::start(api, request).await;
    }
    let mut pages = request.open().await?;
    let until =
        Deadline::after(wait.unwrap_or_default().min(Duration::from_secs(UNARY_WAIT_SECS_MAX.into())));
    let mut page = pages.next().await?;
    while page.events.is_empty() && !until.has_passed() {
        let later = tokio::select! {
            biased;
            () = api.end_of_wait(gateway) => None,
            later = pages.next_until(until) => later?,
        };
        let Some(later) = later else { break };
        page = later;
    }
    Ok(json_bytes(StatusCode::OK, pages.encode(page, output::page_json).await?))
}

/// `PUT /v1/streams/{stream}/index`
pub(crate) async fn index(
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    State(api): State<Api>,
    request: Request,
) -> Result<Response> {
    let (Parts { uri, headers, .. }, body) = request.into_parts();
    let (service, name) = access.stream(&[Operation::ReconfigureStream], &basin, &name)?;
    params::check_none(&uri)?;
    input::check_no_settings(&body_bytes(&api, &headers, body, Code::BadJson).await?)?;
    let audit =
        Audit::stream(&access, Operation::ReconfigureStream, &basin, &name).detail("index".to_owned());
    let stream = StreamRef::new(basin, name);
    Ok(output::index_status(audit.run(Box::pin(service.events().index(&stream))).await?))
}
