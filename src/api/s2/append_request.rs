//! Extractors that forward, authorize, check and parse an append of records.
//!
//! A request for a stream that another server owns never reaches its handler: that server's response takes the place of
//! the extractor's rejection. Any other append is checked in this order: rights, headers, query, body, rights for the records.

use axum::body::Body;
use axum::extract::{FromRequest, Request};
use axum::response::{IntoResponse, Response};
use http::{Version, request::Parts};

use crate::api::destructive::check_query_in;
use crate::api::http::compression::{Coding, accepted_coding};
use crate::api::http::forward::{Transfer, forward};
use crate::api::http::gateway::GatewayLimits;
use crate::api::http::request::foreign_names::{Advice, Write};
use crate::api::http::request::uri::Query;
use crate::api::http::security::access::{Access, content::check_records};
use crate::api::s2::append_body::{read_json, read_proto};
use crate::api::s2::forwarded_session::ForwardedSession;
use crate::api::s2::respond::AppendReply;
use crate::api::s2::wire::records::ParsedAppend;
use crate::api::state::Api;
use crate::api::v1::error::{Code, Error, Result};
use crate::api::v1::extract::{BasinHeader, InPath, stream_ref};
use crate::api::v1::headers::{self, BodyKind};
use crate::service::{Service, s2::StreamRef};
use crate::types::access::Operation;
use crate::types::limits::{JSON_APPEND_BYTES_MAX, REQUEST_BODY_BYTES_MAX};
use crate::types::name::{BasinName, StreamName};

/// A request for a stream that was not forwarded to another server. It is not authorized yet.
pub(super) struct LocalRequest {
    pub(super) access: Access,
    pub(super) basin: BasinName,
    pub(super) name: StreamName,
    pub(super) request: Request,
}

impl FromRequest<Api> for LocalRequest {
    type Rejection = Response;

    async fn from_request(request: Request, api: &Api) -> std::result::Result<Self, Response> {
        let (access, BasinHeader(basin), InPath(name), mut request) =
            <(Access, BasinHeader, InPath<StreamName>, Request)>::from_request(request, api)
                .await?;
        let forwarder = api.options.forwarder.as_ref();
        if let Some(transfer) = transfer_of(api, &request)
            && let Some(response) =
                forward(forwarder, &access, &basin, &name, transfer, &mut request).await
        {
            return Err(response);
        }
        Ok(Self {
            access,
            basin,
            name,
            request,
        })
    }
}

/// How the body of a request is forwarded. `None` for a session without HTTP/2, which this server refuses itself.
fn transfer_of(api: &Api, request: &Request) -> Option<Transfer> {
    let complete = |bytes_max| Some(Transfer::Complete(api.options.body_limits(bytes_max)));
    match headers::body_kind(request.headers()) {
        BodyKind::Session if request.version() < Version::HTTP_2 => None,
        BodyKind::Session => {
            let session = ForwardedSession::new(api.options.draining.clone());
            Some(Transfer::Session(Box::new(session)))
        }
        BodyKind::Proto => complete(REQUEST_BODY_BYTES_MAX),
        BodyKind::Json => complete(JSON_APPEND_BYTES_MAX),
    }
}

/// An append that this server handles, and that has passed all checks.
pub(super) struct AppendRequest {
    pub(super) service: Service,
    pub(super) access: Access,
    pub(super) stream: StreamRef,
    pub(super) content: AppendContent,
}

/// The body of an append, and what its response needs.
pub(super) enum AppendContent {
    Batch(ParsedAppend, AppendReply),
    /// The frames of a session, which are checked as they arrive, and the compression of its acknowledgements.
    Session(Body, Option<Coding>),
}

impl FromRequest<Api> for AppendRequest {
    type Rejection = Response;

    async fn from_request(request: Request, api: &Api) -> std::result::Result<Self, Response> {
        let local = LocalRequest::from_request(request, api).await?;
        Self::parse(api, local).await.map_err(Error::into_response)
    }
}

impl AppendRequest {
    async fn parse(api: &Api, local: LocalRequest) -> Result<Self> {
        let access = local.access;
        let (parts, body) = local.request.into_parts();
        let (service, name) = access.stream(&[Operation::Append], &local.basin, &local.name)?;
        let service = service.clone();
        let stream = stream_ref(local.basin, name, &parts.headers)?;
        headers::check_foreign(&parts.headers, Write::Records)?;
        parts.uri.query().map_or(Ok(()), check_no_condition)?;

        let batch = match headers::body_kind(&parts.headers) {
            BodyKind::Json => read_json(api, &parts.headers, body).await?,
            BodyKind::Proto => read_proto(api, &parts.headers, body).await?,
            BodyKind::Session => {
                check_session_support(&parts)?;
                let content = AppendContent::Session(body, accepted_coding(&parts.headers));
                return Ok(Self {
                    service,
                    access,
                    stream,
                    content,
                });
            }
        };
        if batch.input.trim_point().is_some() {
            // A trim deletes records, so a query parameter that would be ignored is refused.
            check_query_in(&stream.basin, &parts.uri, &[])?;
        }
        check_records(&access, &batch.input)?;
        let content = AppendContent::Batch(batch, AppendReply::reusing(parts));
        Ok(Self {
            service,
            access,
            stream,
            content,
        })
    }
}

/// Refuses an append session on Lambda or over HTTP/1, where a request cannot be answered while it is still being sent.
fn check_session_support(parts: &Parts) -> Result<()> {
    let why = if GatewayLimits::of(&parts.extensions).is_some() {
        "AWS Lambda does not support append sessions, because it passes on a request only when it is complete; use \
         single appends, or run `leat serve` on the same bucket"
    } else if parts.version < Version::HTTP_2 {
        "an append session needs HTTP/2, because it returns acknowledgements while the client is still sending; \
         connect with HTTP/2, or use single appends"
    } else {
        return Ok(());
    };
    Err(Error::new(Code::NotImplemented, why))
}

/// Refuses a condition in the query of an append, because ignoring it would make the append unconditional.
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
