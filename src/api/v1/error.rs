//! Errors in JSON, and their mapping from service errors (*pure*).
//!
//! Clients rely on the codes: a code that promises "no side effects" is used only if nothing was or will be stored.
//! Errors are JSON, whatever format the client accepts.

use std::collections::BTreeMap;

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use serde::Serialize;

pub(crate) use crate::api::http::error::{Code, HttpError};
use crate::api::http::error::{Reason, advise_feed, see_log};
use crate::api::http::failure;
use crate::api::http::request::body::BodyError;
use crate::api::http::request::uri::BadQuery;
use crate::api::http::respond::{json_bytes, to_json};
use crate::service::{Denial, DurableError, ServiceError};
use crate::types::event::Declined;
use crate::types::limits::ESCAPES_ADVICE;
use crate::types::record::StreamPosition;

/// Result of a handler.
pub(crate) type Result<T> = std::result::Result<T, Error>;

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Error {
    /// An error with a code and a message.
    Coded(HttpError),
    /// 412: the stream has this fencing token.
    FencingTokenMismatch(String),
    /// 412: the next record gets this sequence number.
    SeqNumMismatch(u64),
    /// 416: the read starts at or after this tail.
    BeyondTail(StreamPosition),
    /// 409 or 412: events cannot be appended or read for this reason.
    Declined(Declined),
}

/// The response to a request for the tail, and the body of a 416.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct TailResponse {
    pub(crate) tail: StreamPosition,
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum ConditionBody<'a> {
    FencingTokenMismatch(&'a str),
    SeqNumMismatch(u64),
}

#[derive(Serialize)]
struct DeclinedBody {
    code: &'static str,
    message: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<&'static str>,
    #[serde(flatten)]
    numbers: BTreeMap<&'static str, u64>,
}

impl From<Declined> for DeclinedBody {
    fn from(declined: Declined) -> Self {
        let (code, numbers) = declined.code_and_numbers();
        Self {
            code,
            message: declined.to_string(),
            reason: declined.reason(),
            numbers,
        }
    }
}

impl Error {
    /// An error with a code.
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        Self::Coded(HttpError::new(code, message))
    }

    /// A value outside its limits, or a contradiction.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(Code::Invalid, message)
    }

    /// The error for a body that could not be read. `malformed` is the code for a corrupt body.
    pub(crate) fn from_body(error: &BodyError, malformed: Code) -> Self {
        let code = match error {
            BodyError::TooLarge(_) if malformed == Code::BadJson => {
                return Self::invalid(format!("{error}; in JSON, {ESCAPES_ADVICE}"));
            }
            BodyError::TooLarge(_) => Code::Invalid,
            BodyError::TimedOut => Code::RequestTimeout,
            BodyError::OutOfMemory(_) => return Self::out_of_memory(),
            BodyError::Truncated(_) => Code::ClientHangup,
            BodyError::UnknownEncoding(_) => Code::BadHeader,
            BodyError::Corrupt { .. } => malformed,
        };
        Self::new(code, error.to_string())
    }

    /// Converts the error of an append. If the stream is missing, the message says how to create it.
    pub(crate) fn of_append(error: ServiceError) -> Self {
        let advice = "create it with `PUT /v1/streams/{stream}`, or set `create_stream_on_append` with `PATCH /v1/basins/{basin}`";
        match error {
            ServiceError::StreamNotFound(_) => {
                Self::new(Code::StreamNotFound, format!("{error}: {advice}"))
            }
            error => error.into(),
        }
    }

    /// Reports that the memory budget is full, and returns the error for it.
    pub(crate) fn out_of_memory() -> Self {
        Self::new(Code::RateLimited, failure::report_out_of_memory())
    }

    /// Status of the response.
    pub(crate) fn status(&self) -> StatusCode {
        match self {
            Self::Coded(error) => error.code.status(),
            Self::FencingTokenMismatch(_) | Self::SeqNumMismatch(_) => {
                StatusCode::PRECONDITION_FAILED
            }
            Self::BeyondTail(_) => StatusCode::RANGE_NOT_SATISFIABLE,
            Self::Declined(Declined::ConditionFailed { .. }) => StatusCode::PRECONDITION_FAILED,
            Self::Declined(_) => StatusCode::CONFLICT,
        }
    }

    /// JSON body of the response. A streamed response that fails ends with it.
    pub(crate) fn body(&self) -> Vec<u8> {
        match self {
            Self::Coded(error) => error.body(),
            Self::FencingTokenMismatch(current) => {
                to_json(&ConditionBody::FencingTokenMismatch(current))
            }
            Self::SeqNumMismatch(next) => to_json(&ConditionBody::SeqNumMismatch(*next)),
            Self::BeyondTail(tail) => to_json(&TailResponse { tail: *tail }),
            Self::Declined(declined) => to_json(&DeclinedBody::from(*declined)),
        }
    }
}

impl From<HttpError> for Error {
    fn from(error: HttpError) -> Self {
        Self::Coded(error)
    }
}

impl From<Declined> for Error {
    fn from(declined: Declined) -> Self {
        Self::Declined(declined)
    }
}

impl From<BadQuery> for Error {
    fn from(error: BadQuery) -> Self {
        Self::new(Code::BadQuery, error.to_string())
    }
}

impl From<ServiceError> for Error {
    fn from(error: ServiceError) -> Self {
        use ServiceError as E;
        failure::report_service_error(&error);
        let message = error.to_string();
        match error {
            E::BasinNotFound(name) => Self::new(
                Code::BasinNotFound,
                format!("{message}: create it with `PUT /v1/basins/{name}`"),
            ),
            E::StreamNotFound(name) => {
                Self::new(Code::StreamNotFound, advise_feed(message, &name, "basin"))
            }
            E::BasinDeletionPending(_) => Self::new(Code::BasinDeletionPending, message),
            E::AlreadyExists { .. } => Self::new(Code::ResourceAlreadyExists, message),
            E::TransactionConflict(_) => Self::new(Code::TransactionConflict, message),
            E::Denied(denial) => HttpError {
                reason: match denial {
                    Denial::Protected { .. } => Some(Reason::Protected),
                    Denial::ReadOnly(_) => Some(Reason::ReadOnlyFeed),
                    Denial::ReadOnlyServer => Some(Reason::ReadOnly),
                    Denial::FeedNotCovered => None,
                },
                ..HttpError::new(Code::PermissionDenied, message)
            }
            .into(),
            E::OtherHistory => Declined::OtherHistory.into(),
            E::Invalid(_) => Self::new(Code::Invalid, message),
            E::InvalidKey { .. } => Self::new(
                Code::BadHeader,
                format!("header `s2-encryption-key`: {message}"),
            ),
            E::DecryptionFailed { .. } => Self::new(Code::DecryptionFailed, message),
            E::FencingTokenMismatch { current } => Self::FencingTokenMismatch(current),
            E::SeqNumMismatch { next } => Self::SeqNumMismatch(next),
            E::BeyondTail { tail } => Self::BeyondTail(tail),
            E::RateLimited(_) => Self::new(Code::RateLimited, message),
            E::Unfinished(_) => Self::new(Code::Unavailable, message),
            E::Unavailable { .. } => Self::new(Code::Unavailable, see_log(&message)),
            // The code `storage` promises nothing about side effects, so it fits definite and indefinite failures.
            E::Storage { .. } | E::Indefinite { .. } => Self::new(Code::Storage, see_log(&message)),
        }
    }
}

/// An error of a bucket or a Durable Stream, in JSON.
pub(crate) fn from_durable(error: DurableError) -> Error {
    let code = match &error {
        DurableError::BucketNotFound(_) => Code::BasinNotFound,
        DurableError::StreamNotFound(_) | DurableError::DeletedWithForks(_) => Code::StreamNotFound,
        _ => Code::Invalid,
    };
    match error {
        DurableError::Other(error) => error.into(),
        error => Error::new(code, error.to_string()),
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        match self {
            Self::Coded(error) => error.into_response(),
            _ => json_bytes(self.status(), self.body()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::service;
    use crate::types::encryption::Cipher;

    #[test]
    fn a_denial_is_403_and_a_request_that_quotes_one_is_422() {
        let denial = Denial::FeedNotCovered;
        let quoted = Error::from(ServiceError::Invalid(denial.to_string()));
        assert_eq!(quoted.status(), StatusCode::UNPROCESSABLE_ENTITY);
        let denied = Error::from(ServiceError::from(denial));
        assert_eq!(denied.status(), StatusCode::FORBIDDEN);
    }

    #[test]
    fn another_history_is_declined_and_a_request_that_quotes_that_is_422() {
        let message = ServiceError::OtherHistory.to_string();
        let quoted = Error::from(ServiceError::Invalid(message));
        assert_eq!(quoted.status(), StatusCode::UNPROCESSABLE_ENTITY);
        let declined = Error::from(ServiceError::OtherHistory);
        assert_matches!(declined, Error::Declined(Declined::OtherHistory));
    }

    #[test]
    fn every_service_error_has_its_status_and_body() {
        use ServiceError as E;
        let source = || -> service::Source { std::sync::Arc::new(std::io::Error::other("lost")) };
        let tail = StreamPosition {
            seq_num: 3,
            timestamp: u64::MAX,
        };
        let table = [
            (
                E::BasinNotFound("b".into()),
                404,
                r#""code":"basin_not_found""#,
            ),
            (
                E::StreamNotFound("s".into()),
                404,
                r#""code":"stream_not_found""#,
            ),
            (
                E::BasinDeletionPending("b".into()),
                409,
                r#""code":"basin_deletion_pending""#,
            ),
            (
                E::AlreadyExists {
                    kind: "stream",
                    name: "s".into(),
                },
                409,
                r#""code":"resource_already_exists","message":"stream `s` already exists""#,
            ),
            (
                E::TransactionConflict("b".into()),
                409,
                r#""code":"transaction_conflict""#,
            ),
            (
                E::Invalid("why".into()),
                422,
                r#"{"code":"invalid","message":"why"}"#,
            ),
            (
                E::InvalidKey {
                    cipher: Cipher::Aegis256,
                    why: "why".into(),
                },
                400,
                "header `s2-encryption-key`: the stream is encrypted with `aegis-256`, but why",
            ),
            (
                E::DecryptionFailed { seq_num: 7 },
                400,
                r#""code":"decryption_failed""#,
            ),
            (
                E::FencingTokenMismatch {
                    current: "t".into(),
                },
                412,
                r#"{"fencing_token_mismatch":"t"}"#,
            ),
            (
                E::SeqNumMismatch { next: u64::MAX },
                412,
                r#"{"seq_num_mismatch":18446744073709551615}"#,
            ),
            (
                E::BeyondTail { tail },
                416,
                r#"{"tail":{"seq_num":3,"timestamp":18446744073709551615}}"#,
            ),
            (E::contended("slow".into()), 429, r#""code":"rate_limited""#),
            (
                E::Unavailable {
                    message: "m".into(),
                    source: service::Cause::Other(source()),
                },
                503,
                r#""code":"unavailable""#,
            ),
            (
                E::Storage {
                    message: "m".into(),
                    source: service::Cause::Other(source()),
                },
                500,
                r#""code":"storage""#,
            ),
            (
                E::Indefinite {
                    message: "m".into(),
                    source: source(),
                },
                500,
                r#""code":"storage""#,
            ),
        ];
        for (error, status, part) in table {
            let response = Error::from(error);
            assert_eq!(response.status().as_u16(), status, "{part}");
            let body = String::from_utf8(response.body()).unwrap();
            assert!(body.contains(part), "{body}");
        }
    }
}
