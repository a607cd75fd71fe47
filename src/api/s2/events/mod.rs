//! Handlers for events: append on a condition, read by query, save and drop states, index.

mod append_body;
pub(super) mod erase;
mod follow;
mod input;
mod output;
mod pages;
mod params;

pub(crate) use output::HISTORY;
pub(super) use output::REPEAT;

use std::time::Duration;

use axum::extract::{Request, State};
use axum::response::Response;
use http::{HeaderMap, StatusCode, request::Parts};

use crate::api::destructive::{Deletion, check_query_in};
use crate::api::http::foreign_names::Write;
use crate::api::http::forward::{Transfer, forward};
use crate::api::http::gateway::GatewayLimits;
use crate::api::http::memory::BodyMemory;
use crate::api::http::{access::Access, audit::Audit, respond::json_bytes, uri::Query};
use crate::api::s2::error::{Code, Error, Result};
use crate::api::s2::events::append_body::AppendBody;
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
use crate::types::event::EventPage;
use crate::types::limits::{REQUEST_BODY_BYTES_MAX, UNARY_WAIT_SECS_MAX};
use crate::types::name::{BasinName, StreamName};
use crate::types::state::Fold;
use crate::types::time::Deadline;

/// `POST /v1/streams/{stream}/events`
pub(crate) async fn append(
    State(api): State<Api>,
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    mut request: Request,
) -> Result<Response> {
    let (access, permitted) = access.for_writing();
    let transfer = Transfer::Complete(api.options.body_limits(REQUEST_BODY_BYTES_MAX));
    let forwarder = api.options.forwarder.as_ref();
    if let Some(response) = forward(forwarder, &access, &basin, &name, transfer, &mut request).await
    {
        return Ok(response);
    }
    let (Parts { uri, headers, .. }, body) = request.into_parts();
    let (service, stored) = access.stream(&[Operation::Append], &basin, &name)?;
    let stream = stream_ref(basin, stored, &headers)?;
    headers::check_foreign(&headers, Write::Events)?;
    params::check_none(&uri)?;
    headers::check_json_content_type(&headers)?;
    let body = body_bytes(&api, &headers, body, Code::BadJson).await?;
    let AppendBody {
        events,
        mut condition,
        room: _room,
    } = AppendBody::parse(body, &api).await?;
    if condition.is_some() {
        check_may_have_condition(&access, &stream.basin, &name)?;
    }
    permitted.limit_append(&events, condition.as_mut(), &stream.config)?;
    let ids_among = permitted.only_events();
    let append = service
        .events()
        .append_among(&stream, events, condition, ids_among);
    let outcome = Box::pin(append).await;
    Ok(output::appended(outcome.map_err(Error::of_append)??))
}

/// The outcome of a condition shows which events exist, so it needs the right to read them.
fn check_may_have_condition(access: &Access, basin: &BasinName, name: &StreamName) -> Result<()> {
    if access.stream(&[Operation::Read], basin, name).is_ok() {
        return Ok(());
    }
    let has_read_events = access
        .issuer()
        .is_some_and(|issuer| issuer.read_events.is_some());
    let remedy = if has_read_events {
        "`read_events` does not count for it, so use a token with `read`, `append` and `only_events`"
    } else {
        "use a token with `read` and `append`, or send no condition"
    };
    Err(Error::new(
        Code::PermissionDenied,
        format!(
            "an append with a `condition` also needs the operation `read`, which the access token does not permit: {remedy}"
        ),
    ))
}

/// `GET /v1/streams/{stream}/events`
pub(crate) async fn read(
    State(api): State<Api>,
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    parts: Parts,
) -> Result<Response> {
    let request = pages_request(access, basin, &name, &parts).await?;
    respond(api, request, &parts.headers).await
}

/// `POST /v1/streams/{stream}/events/query`: a read whose query may be too long for a URL.
pub(crate) async fn query(
    State(api): State<Api>,
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    request: Request,
) -> Result<Response> {
    let (parts, body) = request.into_parts();
    let mut request = pages_request(access, basin, &name, &parts).await?;
    headers::check_json_content_type(&parts.headers)?;
    let body = body_bytes(&api, &parts.headers, body, Code::BadJson).await?;
    request
        .params
        .select(cpu::run(body.len(), move || input::parse_read(&body)).await?)?;
    if let Some(memory) = parts.extensions.get::<BodyMemory>() {
        memory.release();
    }
    respond(api, request, &parts.headers).await
}

/// Checks the access and the parameters of a read.
async fn pages_request(
    access: Access,
    basin: BasinName,
    name: &StreamName,
    Parts {
        uri,
        headers,
        extensions,
        ..
    }: &Parts,
) -> Result<PagesRequest> {
    let query = Query::new(uri.query().unwrap_or_default());
    // The filter would take `type` for a misspelling of its `types`.
    let filter = query.only(&FEED_FILTER);
    let (access, permitted) = access.for_reading();
    let (service, name) = access
        .filtered_reader(Operation::Read, (&basin).into(), name, &filter)
        .await?;
    Ok(PagesRequest {
        events: service.events().clone(),
        stream: stream_ref(basin, name, headers)?,
        params: Params::parse(&query)?,
        permitted,
        gateway: GatewayLimits::of(extensions),
        memory: extensions
            .get()
            .cloned()
            .unwrap_or_else(|| service.memory().share()),
    })
}

/// Responds with one page, or with server-sent events.
async fn respond(api: Api, mut request: PagesRequest, headers: &HeaderMap) -> Result<Response> {
    request.permitted.limit_read(&mut request.params.read)?;
    if headers::response_kind(headers) == ResponseKind::Events {
        request.params.follow(headers::last_position(headers)?)?;
        return Follow::start(api, request).await;
    }
    let mut pages = request.open().await?;
    let wait_max = Duration::from_secs(UNARY_WAIT_SECS_MAX.into());
    let until = Deadline::after(request.params.wait.unwrap_or_default().min(wait_max));
    let mut page = pages.next().await?;
    let since = request.params.read.since;
    let has_news =
        |page: &EventPage| !page.events.is_empty() || since.is_some() && page.mark != since;
    while !has_news(&page) && !until.has_passed() {
        let later = tokio::select! {
            biased;
            () = api.end_of_wait(request.gateway) => None,
            later = pages.next_until(until) => later?,
        };
        let Some(later) = later else { break };
        page = later;
    }
    Ok(json_bytes(
        StatusCode::OK,
        pages.encode(page, output::page_json).await?,
    ))
}

/// `PUT /v1/streams/{stream}/state`
pub(crate) async fn save_state(
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    State(api): State<Api>,
    request: Request,
) -> Result<StatusCode> {
    let (Parts { uri, headers, .. }, body) = request.into_parts();
    let (access, permitted) = access.for_writing();
    // A wrong state misleads other readers as a wrong event would.
    let (service, name) = access.stream(&[Operation::Read, Operation::Append], &basin, &name)?;
    params::check_none(&uri)?;
    headers::check_json_content_type(&headers)?;
    let body = body_bytes(&api, &headers, body, Code::BadJson).await?;
    // The memory of the body stands for the copy in the state until the response.
    let mut new = cpu::run(body.len(), move || input::parse_state(&body)).await?;
    permitted.limit_state(&mut new.name, &mut new.query)?;
    let fold = Fold {
        name: &new.name,
        query: &new.query,
    };
    let stream = StreamRef::new(basin, name);
    Box::pin(service.events().save_state(&stream, fold, new.state)).await??;
    Ok(StatusCode::NO_CONTENT)
}

/// `DELETE /v1/streams/{stream}/state`
pub(crate) async fn drop_states(
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    deletion: Deletion,
) -> Result<StatusCode> {
    // Like an index, this changes the cost of reads, but no event.
    let (service, name) = access.stream(&[Operation::ReconfigureStream], &basin, &name)?;
    headers::check_foreign(&deletion.parts.headers, Write::Deletion)?;
    check_query_in(&basin, &deletion.parts.uri, &[])?;
    deletion.check_no_body()?;
    let audit = Audit::stream(&access, Operation::ReconfigureStream, &basin, &name)
        .detail("drop states".to_owned());
    let stream = StreamRef::new(basin, name);
    audit
        .run(Box::pin(service.events().drop_states(&stream)))
        .await?;
    Ok(StatusCode::NO_CONTENT)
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
    let audit = Audit::stream(&access, Operation::ReconfigureStream, &basin, &name)
        .detail("index".to_owned());
    let stream = StreamRef::new(basin, name);
    Ok(output::index_status(
        audit.run(Box::pin(service.events().index(&stream))).await?,
    ))
}
