//! The S2 API's handlers for records: append, read and check the tail.
//!
//! Headers select the format: JSON, protobuf, server-sent events, or a session of frames. Appends and checks of the
//! tail may be forwarded to the server that owns the stream. Append sessions need HTTP/2, and do not work on Lambda.
//!
//! An append can contain a trim command, which deletes records, so such a request is checked like a deletion and
//! audited. A condition in the query or in a header is refused, since ignoring it would make the append unconditional.

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use http::{HeaderName, HeaderValue, StatusCode, Version, request::Parts};

use crate::api::destructive::check_query_in;
use crate::api::http::compression;
use crate::api::http::error::HttpError;
use crate::api::http::forward::{self, Transfer};
use crate::api::http::gateway::{GatewayLimits, wait_deadline};
use crate::api::http::request::foreign_names::{Advice, Write};
use crate::api::http::request::uri::Query;
use crate::api::http::respond::{json, json_bytes, to_json};
use crate::api::http::response::throttle::Throttle;
use crate::api::http::security::access::{Access, content};
use crate::api::outage::check_briefly;
use crate::api::s2::append_body::{self, AppendError, append_checking_retention};
use crate::api::s2::forwarded_session::ForwardedSession;
use crate::api::s2::read_session::{self, EventsRequest};
use crate::api::s2::respond::{self, AppendReply};
use crate::api::s2::trim_audit::TrimAudit;
use crate::api::s2::wire::proto;
use crate::api::s2::wire::records::{ParsedAppend, ReadBatch};
use crate::api::s2::wire::{Format, sse::EventId};
use crate::api::s2::{append_session, read_params::ReadParams};
use crate::api::state::{Api, drained};
use crate::api::v1::error::{Code, Error, Result, TailResponse};
use crate::api::v1::extract::{BasinHeader, InPath, stream_ref};
use crate::api::v1::headers::{self, BodyKind, ResponseKind};
use crate::runtime::memory::{Held, Share, keep_until_sent};
use crate::service::s2::{ReadSession, StreamRef};
use crate::service::{Service, WaitKind};
use crate::types::access::Operation;
use crate::types::limits::REQUEST_BODY_BYTES_MAX;
use crate::types::name::{BasinName, StreamName};
use crate::types::record::{self, ReadRequest};
use crate::types::time::monotonic;

/// Header with advice about a request that is valid, but probably not what the client wanted.
pub(crate) const HINT: HeaderName = HeaderName::from_static("leat-hint");

/// The hint for a 416. Its body is defined by the S2 API and contains the tail only.
const NO_START: HeaderValue = HeaderValue::from_static(
    "a read without seq_num, timestamp or tail_offset starts at the end of the stream; \
     add ?seq_num=0 to read from the beginning",
);

/// Forwards an append or a check of the tail if another server owns the stream, and returns that server's response.
async fn forward(
    api: &Api,
    access: &Access,
    basin: &BasinName,
    name: &StreamName,
    request: &mut Request,
) -> Option<Response> {
    let transfer = match headers::body_kind(request.headers()) {
        // An append session needs HTTP/2. The local handler reports that error.
        BodyKind::Session if request.version() < Version::HTTP_2 => return None,
        BodyKind::Session => {
            let session = ForwardedSession::new(api.options.draining.clone());
            Transfer::Session(Box::new(session))
        }
        BodyKind::Proto | BodyKind::Json => {
            Transfer::Complete(api.options.body_limits(REQUEST_BODY_BYTES_MAX))
        }
    };
    forward::forward(
        api.options.forwarder.as_ref(),
        access,
        basin,
        name,
        transfer,
        request,
    )
    .await
}

/// `GET /v1/streams/{stream}/records/tail`
pub(crate) async fn check_tail(
    State(api): State<Api>,
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    mut request: Request,
) -> Result<Response> {
    if let Some(response) = forward(&api, &access, &basin, &name, &mut request).await {
        return Ok(response);
    }
    let (service, name) = access
        .reading(Operation::CheckTail, &basin)
        .stream(&name, request.uri())
        .await?;
    let tail = service
        .records()
        .check_tail(&StreamRef::new(basin, name))
        .await?;
    Ok(json(StatusCode::OK, &TailResponse { tail }))
}

/// `POST /v1/streams/{stream}/records`
///
/// Checks the request, decodes its batch, and responds once `Records::append` has committed the batch. An append
/// session gets its response at once, and acknowledges each batch in it.
pub(crate) async fn append(
    State(api): State<Api>,
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    mut request: Request,
) -> Result<Response> {
    if let Some(response) = forward(&api, &access, &basin, &name, &mut request).await {
        return Ok(response);
    }
    let (parts, body) = request.into_parts();
    let (service, name) = access.stream(&[Operation::Append], &basin, &name)?;
    let stream = stream_ref(basin, name, &parts.headers)?;
    headers::check_foreign(&parts.headers, Write::Records)?;
    parts.uri.query().map_or(Ok(()), check_no_condition)?;

    let ParsedAppend { input, retention } = match headers::body_kind(&parts.headers) {
        BodyKind::Json => append_body::read_json(&api, &parts.headers, body).await?,
        BodyKind::Proto => append_body::read_proto(&api, &parts.headers, body).await?,
        BodyKind::Session => {
            check_session_support(&parts)?;
            let session = Box::pin(service.records().append_session(&stream))
                .await
                .map_err(Error::of_append)?;
            let coding = compression::accepted_coding(&parts.headers);
            let audit = TrimAudit::line(&access, &stream);
            return Ok(append_session::respond(
                &api, session, access, audit, body, coding,
            ));
        }
    };
    if input.trim_point().is_some() {
        // A trim deletes records, so a query parameter that would be ignored is refused.
        check_query_in(&stream.basin, &parts.uri, &[])?;
    }
    // This frees the request before the wait for the commit.
    let reply = AppendReply::reusing(parts);
    content::check_records(&access, &input)?;

    let audit = TrimAudit::begin(&access, &stream, &input);
    let appended = match retention {
        None => service
            .records()
            .append(&stream, input)
            .await
            .map_err(AppendError::Service),
        // A retention in the body is a mistake, which must not create a stream with another retention.
        Some(retention) => {
            Box::pin(append_checking_retention(
                service, &stream, input, retention,
            ))
            .await
        }
    };
    audit.end(&appended);
    Ok(reply.acknowledge(appended?))
}

/// Refuses an append session on Lambda or over HTTP/1, where a request cannot be answered while it is still being sent.
fn check_session_support(parts: &Parts) -> Result<()> {
    if GatewayLimits::of(&parts.extensions).is_some() {
        return Err(needs_server());
    }
    if parts.version < Version::HTTP_2 {
        return Err(needs_http_2());
    }
    Ok(())
}

/// Refuses a condition in the query of an append.
fn check_no_condition(query: &str) -> Result<()> {
    Query::new(query).pairs().try_for_each(|(name, value)| {
        let own = (name == "match_seq_num").then_some(Advice::Condition(Write::Records));
        let checked = own
            .or_else(|| Advice::in_append(&name))
            .map(|advice| advice.check("query parameter", &name, value));
        checked
            .unwrap_or(Ok(()))
            .map_err(|why| Error::new(Code::BadQuery, why.to_string()))
    })
}

/// `GET /v1/streams/{stream}/records`
pub(crate) async fn read(
    State(api): State<Api>,
    access: Access,
    BasinHeader(basin): BasinHeader,
    InPath(name): InPath<StreamName>,
    parts: Parts,
) -> Result<Response> {
    let (service, name) = access
        .reading(Operation::Read, &basin)
        .stream(&name, &parts.uri)
        .await?;
    let stream = stream_ref(basin, name, &parts.headers)?;
    let params = ReadParams::parse(&Query::new(parts.uri.query().unwrap_or_default()))?;
    match read_stream(&api, &service, &stream, params, &parts).await {
        Err(error @ Error::BeyondTail(_)) if !params.has_start() => {
            Ok(([(HINT, NO_START)], error).into_response())
        }
        result => result,
    }
}

/// Reads in the format that the headers ask for.
async fn read_stream(
    api: &Api,
    service: &Service,
    stream: &StreamRef,
    params: ReadParams,
    Parts {
        headers,
        extensions,
        ..
    }: &Parts,
) -> Result<Response> {
    let gateway = GatewayLimits::of(extensions);
    let throttle = Throttle::of(extensions);
    let memory = extensions.get();
    if headers::body_kind(headers) == BodyKind::Session {
        let session =
            service
                .records()
                .read_session_within(stream, params.session(None)?, params.max_age);
        let session = session.await?.with_memory(memory);
        return Ok(read_session::frames(
            api,
            gateway,
            throttle,
            session,
            compression::accepted_coding(headers),
        ));
    }
    match headers::response_kind(headers) {
        ResponseKind::Events => {
            let format = Format::of_request(headers)?;
            let resumed = EventId::of_request(headers)?;
            let api = api.clone();
            let service = service.clone();
            let memory = memory.cloned();
            let events = EventsRequest {
                api,
                service,
                gateway,
                throttle,
                memory,
                format,
                resumed,
                max_age: params.max_age,
            };
            events.respond(stream, params.session(resumed)?).await
        }
        ResponseKind::Proto => {
            let bytes_max = gateway.and_then(|gateway| gateway.proto_batch_bytes_max());
            let (batch, held) =
                read_once(api, service, memory, gateway, stream, params, bytes_max).await?;
            Ok(respond::proto(keep_until_sent(
                held,
                proto::encode_batch(&batch),
            )))
        }
        ResponseKind::Json => {
            let format = Format::of_request(headers)?;
            let bytes_max = gateway.and_then(|gateway| gateway.json_batch_bytes_max());
            let (batch, held) =
                read_once(api, service, memory, gateway, stream, params, bytes_max).await?;
            Ok(json_bytes(
                StatusCode::OK,
                keep_until_sent(
                    held,
                    to_json(&ReadBatch {
                        format,
                        batch: &batch,
                    }),
                ),
            ))
        }
    }
}

/// Reads one batch of a stream, and also returns its memory.
async fn read_once(
    api: &Api,
    service: &Service,
    memory: Option<&Share>,
    gateway: Option<GatewayLimits>,
    stream: &StreamRef,
    params: ReadParams,
    batch_bytes_max: Option<u64>,
) -> Result<(record::ReadBatch, Option<Held>)> {
    let request = params.unary()?;
    let session = service
        .records()
        .read_session_within(stream, request, params.max_age)
        .await?
        .with_memory(memory);
    first_batch(api, session, &request, gateway, batch_bytes_max).await
}

/// Returns the first batch of a session and its memory. A read that waits for records ends with an error when the server
/// shuts down, and without records at the wait deadline of the gateway.
pub(crate) async fn first_batch(
    api: &Api,
    mut session: ReadSession,
    request: &ReadRequest,
    gateway: Option<GatewayLimits>,
    batch_bytes_max: Option<u64>,
) -> Result<(record::ReadBatch, Option<Held>)> {
    let may_wait = request.wait_secs.is_some_and(|secs| secs > 0);
    if let Some(bytes_max) = batch_bytes_max {
        session = session.in_batches_of(bytes_max);
    }
    if !may_wait {
        return Ok((session.read_first_batch().await?, session.take_held()));
    }
    let began = monotonic();
    let mut draining = api.options.draining.clone();
    let batch = tokio::select! {
        biased;
        batch = session.read_first_batch() => batch?,
        () = drained(&mut draining) => return Err(HttpError::draining().into()),
        () = wait_deadline(gateway) => {
            let waited = monotonic().saturating_duration_since(began);
            check_briefly(session.confirm_tail(WaitKind::CutShort(waited))).await??;
            session.take_progress()
        }
    };
    Ok((batch, session.take_held()))
}

fn needs_server() -> Error {
    Error::new(
        Code::NotImplemented,
        "AWS Lambda does not support append sessions, because it passes on a request only when it is complete; use \
         single appends, or run `leat serve` on the same bucket",
    )
}

fn needs_http_2() -> Error {
    Error::new(
        Code::NotImplemented,
        "an append session needs HTTP/2, because it returns acknowledgements while the client is still sending; \
         connect with HTTP/2, or use single appends",
    )
}
