//! Reads the body of an append of records within the memory budget.
//!
//! A body of many tiny headers takes many times its size once it is decoded. So the headers are counted first, and the
//! append waits for a [`Room`] of that size, which the request keeps until the append is decided.
//!
//! A JSON body may also name a retention by mistake. Such an append goes through [`append_checking_retention`].

use axum::body::Body;
use http::HeaderMap;

use crate::api::http::security::audit::Failure;
use crate::api::s2::wire::body_retention::BodyRetention;
use crate::api::s2::wire::records::{ParsedAppend, count_headers, parse_append};
use crate::api::s2::wire::{Format, proto::EncodedAppend};
use crate::api::state::Api;
use crate::api::v1::error::{Code, Error, Result};
use crate::api::v1::extract::{body_bytes, json_append_bytes};
use crate::api::v1::headers::check_json_content_type;
use crate::api::v1::room::{Room, UNCOUNTED_BYTES_MAX, header_bound};
use crate::runtime::cpu;
use crate::service::s2::StreamRef;
use crate::service::{Service, ServiceError};
use crate::types::record::{AppendAck, AppendInput, Header};

pub(super) async fn read_proto(api: &Api, headers: &HeaderMap, body: Body) -> Result<ParsedAppend> {
    let message = body_bytes(api, headers, body, Code::BadProto).await?;
    let length = message.len();
    let encoded = cpu::run(length, move || EncodedAppend::new(message)).await?;
    let room = Room::take(encoded.header_bytes(), api).await?;
    let input = cpu::run(length, move || encoded.decode()).await?;
    room.keep_with_body();
    Ok(ParsedAppend {
        input,
        retention: None,
    })
}

pub(super) async fn read_json(api: &Api, headers: &HeaderMap, body: Body) -> Result<ParsedAppend> {
    let format = Format::of_request(headers)?;
    check_json_content_type(headers)?;
    let json = json_append_bytes(api, headers, body).await?;
    // Each header is a JSON array, so the number of `[` is a cheap upper bound. Only a high bound needs an exact count.
    let mut headers_max = memchr::memchr_iter(b'[', &json).count();
    if headers_max * size_of::<Header>() > UNCOUNTED_BYTES_MAX {
        let copy = json.clone();
        let counted = cpu::run(json.len(), move || count_headers(&copy)).await;
        headers_max = header_bound(counted, headers_max)?;
    }
    let room = Room::take(headers_max * size_of::<Header>(), api).await?;
    let parsed = cpu::run(json.len(), move || parse_append(&json, format)).await?;
    room.keep_with_body();
    Ok(parsed)
}

/// Appends a batch whose body names a retention, unless that would create the stream with another retention.
pub(super) async fn append_checking_retention(
    service: &Service,
    stream: &StreamRef,
    input: AppendInput,
    retention: Box<BodyRetention>,
) -> std::result::Result<AppendAck, AppendError> {
    // If the value in the body is unclear, a retention in the header shows what the client wants.
    let wanted = retention.policy.or(stream.config.retention_policy);
    let appended = service.records().append_expecting(stream, input, wanted);
    let ack = appended.await.map_err(AppendError::Service)?;
    ack.ok_or(AppendError::OtherRetention(retention))
}

/// Why an append with a valid body has failed.
pub(super) enum AppendError {
    Service(ServiceError),
    /// The append would have created its stream without the retention in its body. Nothing was changed.
    OtherRetention(Box<BodyRetention>),
}

impl Failure for AppendError {
    fn service_error(&self) -> Option<&ServiceError> {
        match self {
            Self::Service(error) => Some(error),
            Self::OtherRetention(_) => None,
        }
    }
}

impl From<AppendError> for Error {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::Service(error) => Self::of_append(error),
            AppendError::OtherRetention(retention) => retention.refusal(),
        }
    }
}
