//! Errors of the Durable Streams API, and their mapping from service errors (*pure*).
//!
//! Clients decide by the status. The official producer treats every 409 as a gap in its own sequence and repeats its
//! appends forever, unless the response says that the expected number is the one it has sent.

use axum::response::{IntoResponse, Response};
use http::{HeaderName, HeaderValue, StatusCode, header};

use crate::api::durable::{header_names, position};
use crate::api::http::error::{Code, HttpError, advise_feed, error_body, see_log};
use crate::api::http::failure;
use crate::api::http::request::body::BodyError;
use crate::api::http::request::uri::BadQuery;
use crate::api::http::respond::json_bytes;
use crate::service::{DurableError, ServiceError};
use crate::types::durable::{Producer, Refusal};
use crate::types::error::Invalid;

/// Result of a handler.
pub(crate) type Result<T> = std::result::Result<T, Error>;

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error {
    status: StatusCode,
    code: &'static str,
    message: String,
    headers: Vec<(HeaderName, String)>,
}

impl Error {
    pub(crate) fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self {
            status,
            code,
            message: message.into(),
            headers: Vec::new(),
        }
    }

    pub(super) fn code_and_message(&self) -> (&str, &str) {
        (self.code, &self.message)
    }

    pub(crate) fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", message)
    }

    pub(crate) fn not_found(message: String) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not_found", message)
    }

    fn conflict(code: &'static str, message: String) -> Self {
        Self::new(StatusCode::CONFLICT, code, message)
    }

    fn unavailable(code: &'static str, message: String) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, code, message).header(header::RETRY_AFTER, 1)
    }

    /// 429, which clients retry.
    pub(super) fn rate_limited(message: String) -> Self {
        Self::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", message)
            .header(header::RETRY_AFTER, 1)
    }

    /// Converts the error of an append. If the stream is missing, the message says how to create it.
    pub(crate) fn of_append(error: DurableError) -> Self {
        match error {
            DurableError::BucketNotFound(ref name) => Self::not_found(format!(
                "{error}, and neither does the stream: create it with `PUT` first, which below `/ds` needs `PUT /ds/{name}` before it"
            )),
            DurableError::StreamNotFound(_) => {
                Self::not_found(format!("{error}: create it with `PUT` first"))
            }
            error => error.into(),
        }
    }

    fn header(mut self, name: HeaderName, value: impl std::fmt::Display) -> Self {
        self.headers.push((name, format!("{value}")));
        self
    }

    /// Tells a producer that a conflict is not a gap in its sequence.
    pub(crate) fn for_producer(self, producer: Option<&Producer>) -> Self {
        let is_gap = self
            .headers
            .iter()
            .any(|(name, _)| *name == header_names::PRODUCER_EXPECTED_SEQ);
        match producer {
            Some(producer) if self.status == StatusCode::CONFLICT && !is_gap => self
                .header(header_names::PRODUCER_EXPECTED_SEQ, producer.seq)
                .header(header_names::PRODUCER_RECEIVED_SEQ, producer.seq),
            _ => self,
        }
    }

    fn refused(message: String, why: &Refusal, tail: u64, is_closed: bool) -> Self {
        let error = match *why {
            Refusal::StaleEpoch { epoch } => {
                Self::new(StatusCode::FORBIDDEN, "stale_epoch", message)
                    .header(header_names::PRODUCER_EPOCH, epoch)
            }
            Refusal::EpochStartsAboveZero { .. } | Refusal::OtherContent { .. } => {
                Self::new(StatusCode::BAD_REQUEST, "bad_epoch", message)
            }
            Refusal::Malformed(_) => Self::bad_request(message),
            Refusal::ProducerSeqGap { expected, received } => Self::conflict("gap", message)
                .header(header_names::PRODUCER_EXPECTED_SEQ, expected)
                .header(header_names::PRODUCER_RECEIVED_SEQ, received),
            Refusal::ContentTypeMismatch { .. } => Self::conflict("content_type", message),
            Refusal::WriterSeqNotIncreasing { .. } => Self::conflict("stream_seq", message),
            Refusal::TooManyProducers => Self::conflict("too_many_producers", message),
            Refusal::Closed | Refusal::AlreadyClosed => Self::conflict("closed", message)
                .header(header_names::NEXT_OFFSET, position::offset(tail)),
            Refusal::Unusable(_) => Self::not_found(message),
            Refusal::Duplicate { .. } => Self::conflict("duplicate", message),
            Refusal::StateMismatch => {
                Self::new(StatusCode::PRECONDITION_FAILED, "other_state", message)
            }
        };
        if is_closed {
            error.header(header_names::CLOSED, "true")
        } else {
            error
        }
    }

    fn from_service(message: String, error: &ServiceError) -> Self {
        use ServiceError as E;
        failure::report_service_error(error);
        match error {
            E::BasinNotFound(_) | E::StreamNotFound(_) => Self::not_found(message),
            E::RateLimited(_) => Self::rate_limited(message),
            E::TransactionConflict(_) | E::BasinDeletionPending(_) => {
                Self::unavailable("busy", message)
            }
            E::AlreadyExists { .. } => Self::conflict("already_exists", message),
            E::Denied(_) => HttpError::new(Code::PermissionDenied, message).into(),
            // Durable Streams are not encrypted.
            E::Invalid(_)
            | E::OtherHistory
            | E::BeyondTail { .. }
            | E::InvalidKey { .. }
            | E::DecryptionFailed { .. } => Self::bad_request(message),
            E::FencingTokenMismatch { .. } | E::SeqNumMismatch { .. } => {
                Self::new(StatusCode::PRECONDITION_FAILED, "other_state", message)
            }
            E::Unfinished(_) => Self::unavailable("unavailable", message),
            E::Unavailable { .. } => Self::unavailable("unavailable", see_log(&message)),
            E::Storage { .. } | E::Indefinite { .. } => Self::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "storage",
                see_log(&message),
            ),
        }
    }
}

impl From<DurableError> for Error {
    fn from(error: DurableError) -> Self {
        use DurableError as E;
        let message = error.to_string();
        match error {
            E::BucketNotFound(name) => {
                Self::not_found(format!("{message}: create it with `PUT /ds/{name}`"))
            }
            E::StreamNotFound(name) => Self::not_found(advise_feed(message, &name, "bucket")),
            E::BucketExists(_) => Self::conflict("bucket_exists", message),
            E::BucketNotEmpty(_) => Self::conflict("bucket_not_empty", message),
            E::DeletedWithForks(_) => Self::new(StatusCode::GONE, "deleted", message),
            E::Trimmed { .. } => Self::new(StatusCode::GONE, "trimmed", message),
            E::Taken { .. } => Self::conflict("taken", message),
            E::SourceDeleted(_) => Self::conflict("source_deleted", message),
            E::OtherTypeThanSource(_) => Self::conflict("content_type", message),
            E::TooManyForks(_) => Self::conflict("too_many_forks", message),
            E::OlderSnapshot { .. } => Self::conflict("older_snapshot", message),
            E::SnapshotBeyondTail { .. } => Self::conflict("beyond_tail", message),
            E::BeyondTail { .. } => Self::new(StatusCode::BAD_REQUEST, "beyond_tail", message),
            E::StateMismatch => Self::new(StatusCode::PRECONDITION_FAILED, "other_state", message),
            E::Refused {
                why,
                tail,
                is_closed,
            } => Self::refused(message, &why, tail, is_closed),
            E::TooLarge(_) => Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message),
            E::Invalid(_) => Self::bad_request(message),
            E::Other(error) => Self::from_service(message, &error),
        }
    }
}

impl From<BodyError> for Error {
    fn from(error: BodyError) -> Self {
        let message = error.to_string();
        match error {
            BodyError::TooLarge(_) => {
                Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", message)
            }
            BodyError::OutOfMemory(_) => {
                let message = failure::report_out_of_memory();
                Self::new(StatusCode::TOO_MANY_REQUESTS, "rate_limited", message)
            }
            BodyError::TimedOut => {
                Self::new(StatusCode::REQUEST_TIMEOUT, "request_timeout", message)
            }
            BodyError::Truncated(_) | BodyError::UnknownEncoding(_) | BodyError::Corrupt { .. } => {
                Self::bad_request(message)
            }
        }
    }
}

impl From<HttpError> for Error {
    fn from(HttpError { code, message, .. }: HttpError) -> Self {
        let name = match code {
            Code::PermissionDenied => "permission_denied",
            Code::Unavailable => "unavailable",
            _ => "bad_request",
        };
        let status = if code == Code::Invalid {
            StatusCode::BAD_REQUEST
        } else {
            code.status()
        };
        Self::new(status, name, message)
    }
}

impl From<BadQuery> for Error {
    fn from(error: BadQuery) -> Self {
        Self::bad_request(error.to_string())
    }
}

impl From<Invalid> for Error {
    fn from(Invalid(why): Invalid) -> Self {
        Self::bad_request(why)
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let Self {
            status,
            code,
            message,
            headers,
        } = self;
        let mut response = json_bytes(status, error_body(code, &message));
        response
            .headers_mut()
            .insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        for (name, value) in headers {
            if let Ok(value) = HeaderValue::try_from(value) {
                response.headers_mut().insert(name, value);
            }
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(why: Refusal, is_closed: bool) -> Error {
        DurableError::Refused {
            why,
            tail: 42,
            is_closed,
        }
        .into()
    }

    fn header<'a>(error: &'a Error, name: &HeaderName) -> Option<&'a str> {
        error
            .headers
            .iter()
            .find(|(own, _)| own == name)
            .map(|(_, value)| value.as_str())
    }

    #[test]
    fn a_rejected_append_has_its_status_and_headers() {
        let gap = refused(
            Refusal::ProducerSeqGap {
                expected: 3,
                received: 5,
            },
            false,
        );
        assert_eq!(gap.status, 409);
        assert_eq!(
            header(&gap, &header_names::PRODUCER_EXPECTED_SEQ),
            Some("3")
        );
        assert_eq!(
            header(&gap, &header_names::PRODUCER_RECEIVED_SEQ),
            Some("5")
        );
        let stale = refused(Refusal::StaleEpoch { epoch: 7 }, false);
        assert_eq!(
            (
                stale.status.as_u16(),
                header(&stale, &header_names::PRODUCER_EPOCH)
            ),
            (403, Some("7"))
        );
        let closed = refused(Refusal::Closed, true);
        assert_eq!(
            (
                closed.status.as_u16(),
                header(&closed, &header_names::CLOSED)
            ),
            (409, Some("true"))
        );
        assert_eq!(
            header(&closed, &header_names::NEXT_OFFSET),
            Some("000000000000002a")
        );
        for (why, status) in [
            (Refusal::EpochStartsAboveZero { seq: 1 }, 400),
            (Refusal::OtherContent { seq: 1 }, 400),
            (Refusal::Malformed("no".to_owned()), 400),
            (
                Refusal::ContentTypeMismatch {
                    current: "a/b".to_owned(),
                },
                409,
            ),
            (
                Refusal::WriterSeqNotIncreasing {
                    last: "b".to_owned(),
                },
                409,
            ),
            (Refusal::StateMismatch, 412),
        ] {
            assert_eq!(refused(why.clone(), false).status, status, "{why:?}");
        }
    }

    #[test]
    fn a_producer_can_distinguish_a_conflict_from_a_gap() {
        let producer = Producer::new("p", 0, 9).expect("valid");
        let conflict = refused(Refusal::Closed, true).for_producer(Some(&producer));
        assert_eq!(
            header(&conflict, &header_names::PRODUCER_EXPECTED_SEQ),
            Some("9")
        );
        assert_eq!(
            header(&conflict, &header_names::PRODUCER_RECEIVED_SEQ),
            Some("9")
        );
        let gap = refused(
            Refusal::ProducerSeqGap {
                expected: 3,
                received: 9,
            },
            false,
        )
        .for_producer(Some(&producer));
        assert_eq!(
            header(&gap, &header_names::PRODUCER_EXPECTED_SEQ),
            Some("3")
        );
        assert_eq!(
            header(
                &refused(Refusal::Closed, true).for_producer(None),
                &header_names::PRODUCER_EXPECTED_SEQ
            ),
            None
        );
    }
}
