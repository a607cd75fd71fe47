//! The API for events: routes, and the handlers that append, read and index.
//!
//! The handlers check the token and parse the request, and `service/events` decides. A token can be limited to the
//! events of a query, so each append and read must pass through its `PermittedEvents`. A condition needs the right to
//! read, because its outcome reveals which events exist.
//!
//! A read responds with one page, after a long poll if the client asks for one, or with server-sent events. An append
//! may be forwarded to the server that owns its stream. See `docs/design/events.md`.

mod after;
mod append_body;
mod erase;
mod follow;
mod input;
mod last_position;
mod output;
mod pages;
mod params;
mod several;
mod states;

pub(super) use output::{HISTORY, REPEAT};

use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::{get, post, put};
use futures::FutureExt;
use http::{HeaderMap, StatusCode, request::Parts};

use crate::api::events::append_body::AppendBody;
use crate::api::events::follow::Follow;
use crate::api::events::input::{AppendMode, ReadBody};
use crate::api::events::last_position::last_position;
use crate::api::events::pages::PagesRequest;
use crate::api::events::params::{FEED_FILTER, Params, READ};
use crate::api::http::forward::{Transfer, forward};
use crate::api::http::gateway::GatewayLimits;
use crate::api::http::request::foreign_names::Write;
use crate::api::http::request::head::Head;
use crate::api::http::request::uri::Query;
use crate::api::http::respond::json_bytes;
use crate::api::http::response::throttle::Throttle;
use crate::api::http::security::access::Access;
use crate::api::http::security::audit::Audit;
use crate::api::outage::check_briefly;
use crate::api::state::Api;
use crate::api::v1::error::{Code, Error, Result};
use crate::api::v1::extract::{BasinHeader, InPath, body_bytes, json_append_bytes, stream_ref};
use crate::api::v1::headers::{self, ResponseKind};
use crate::runtime::cpu;
use crate::runtime::request_memory::RequestMemory;
use crate::service::WaitKind;
use crate::service::s2::StreamRef;
use crate::types::access::Operation;
use crate::types::event::EventPage;
use crate::types::limits::{JSON_APPEND_BYTES_MAX, UNARY_WAIT_SECS_MAX};
use crate::types::name::{BasinName, StreamName};
use crate::types::time::Deadline;

/// Routes of events, saved states and erasures.
pub(super) fn routes() -> Router<Api> {
    Router::new()
        .route("/v1/streams/{stream}/events", get(read).post(append))
        .route("/v1/streams/{stream}/events/query", post(query))
        .route(
            "/v1/streams/{stream}/state",
            put(states::save).delete(states::drop_all),
        )
        .route("/v1/streams/{stream}/index", put(index))
        .route("/v1/streams/{stream}/erase", post(erase::in_basin))
        .route(
            "/v1/buckets/{bucket}/streams/{stream}/erase",
            post(erase::in_bucket),
        )
}

/// `POST /v1/streams/{stream}/events`
async fn append(
    State(api): State<Api>,
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    mut request: Request,
) -> Result<Response> {
    let (access, permitted) = access.for_writing();
    let transfer = Transfer::Complete(api.options.body_limits(JSON_APPEND_BYTES_MAX));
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
    let body = json_append_bytes(&api, &headers, body).await?;
    let AppendBody { events, mode, room } = AppendBody::parse(body, &api).await?;
    room.keep_with_body();
    let ids_among = permitted.only_events();
    let AppendMode::Whole(mut condition) = mode else {
        permitted.limit_append(&events, None, &stream.config)?;
        let append = service
            .events()
            .append_new_among(&stream, events, ids_among);
        let outcome = append.boxed().await;
        return Ok(output::appended_batch(&outcome.map_err(Error::of_append)??));
    };
    if condition.is_some() {
        check_may_have_condition(&access, &stream.basin, &name)?;
    }
    permitted.limit_append(&events, condition.as_mut(), &stream.config)?;
    let append = service
        .events()
        .append_among(&stream, events, condition, ids_among);
    let outcome = append.boxed().await;
    Ok(output::appended(outcome.map_err(Error::of_append)??))
}

/// Fails unless the token may read the stream, because the outcome of a condition shows which events exist.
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
async fn read(
    State(api): State<Api>,
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    Head(parts): Head,
) -> Result<Response> {
    let request = pages_request(access, basin, &name, &parts).await?;
    respond(api, request, &parts.headers).await
}

/// `POST /v1/streams/{stream}/events/query`: a read whose query may be too long for a URL, or several reads.
async fn query(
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
    let body = cpu::run(body.len(), move || input::parse_read(&body)).await?;
    // The body is dropped, and the read must not wait for memory while it holds some.
    if let Some(memory) = RequestMemory::current() {
        memory.shrink_body(0);
    }
    match body {
        ReadBody::One(query) => {
            request.params.select(query)?;
            respond(api, request, &parts.headers).await
        }
        ReadBody::Several(reads) => several::respond(request, reads, &parts).boxed().await,
    }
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
    let query = Query::new(uri.query().unwrap_or_default()).knowing(&READ);
    // The filter would take `type` for a misspelling of its `types`.
    let filter = query.only(&FEED_FILTER);
    let (access, permitted) = access.for_reading();
    let (service, name) = access
        .reading(Operation::Read, &basin)
        .filtered_stream(name, &filter)
        .await?;
    Ok(PagesRequest {
        events: service.events().clone(),
        stream: stream_ref(basin, name, headers)?,
        params: Params::parse(&query)?,
        permitted,
        gateway: GatewayLimits::of(extensions),
        throttle: Throttle::of(extensions),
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
        request.params.follow(last_position(headers)?)?;
        return Follow::start(api, request).boxed().await;
    }
    let mut pages = request.open().await?;
    let wait_max = Duration::from_secs(UNARY_WAIT_SECS_MAX.into());
    let wait = request.params.wait.unwrap_or_default().min(wait_max);
    let until = Deadline::after(wait);
    let kind = WaitKind::LongPoll(wait);
    let mut page = pages.next().await?;
    let since = request.params.read.since;
    let has_news =
        |page: &EventPage| !page.events.is_empty() || since.is_some() && page.mark != since;
    while !has_news(&page) && !until.has_passed() {
        let later = tokio::select! {
            biased;
            () = api.end_of_wait(request.gateway) => {
                let kind = WaitKind::CutShort(wait.saturating_sub(until.remaining()));
                check_briefly(pages.confirm_tail(kind)).boxed().await??;
                None
            }
            later = Box::pin(pages.next_of_long_poll(kind, until)) => later?,
        };
        let Some(later) = later else { break };
        page = later;
    }
    Ok(json_bytes(
        StatusCode::OK,
        pages.encode(page, output::page_json).await?,
    ))
}

/// `PUT /v1/streams/{stream}/index`
async fn index(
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
        audit
            .in_steps()
            .run(Box::pin(service.events().build_index(&stream)))
            .await?,
    ))
}
