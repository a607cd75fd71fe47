//! Chooses the response to a webhook request, which tells Leat where to continue and whether to blame an event.

use http::{Response, StatusCode, header};

use crate::library::reactions::error::{FailureKind, ReactionError};

/// The response of a handler.
#[derive(Debug)]
pub(super) struct Reply {
    status: StatusCode,
    pub(super) text: String,
    headers: Vec<(&'static str, u64)>,
}

/// A reaction that has not succeeded.
pub(super) struct Failure {
    pub(super) error: ReactionError,
    /// Whether the time of the request was over, which may be the cause of the error.
    pub(super) is_late: bool,
}

/// The first unfinished event of a request.
#[derive(Clone, Copy)]
pub(super) struct Stop {
    pub(super) position: u64,
    /// Whether events before this one are done.
    pub(super) has_progress: bool,
    /// Whether `leat-next` is likely to reach the sender. A proxy that has dropped `leat-attempt` may drop it, too, and
    /// the sender then sends the whole batch again.
    pub(super) keeps_progress: bool,
}

impl Reply {
    pub(super) fn new(status: StatusCode, text: impl Into<String>) -> Self {
        Self {
            status,
            text: text.into(),
            headers: Vec::new(),
        }
    }

    pub(super) fn into_response(self) -> Response<String> {
        let mut response = Response::builder()
            .status(self.status)
            .header(header::CONTENT_TYPE, "text/plain; charset=utf-8")
            .header(header::X_CONTENT_TYPE_OPTIONS, "nosniff");
        for (name, value) in self.headers {
            response = response.header(name, value);
        }
        response.body(self.text).expect("the headers are valid")
    }

    /// Asks for the remaining events in another request. That is no failure, but a 2xx would stand for the whole batch
    /// if a proxy dropped the header.
    pub(super) fn to_progress(Stop { position, .. }: Stop) -> Self {
        let text = format!(
            "the events before position {position} are done, and the others need another request"
        );
        Self {
            headers: vec![("leat-next", position)],
            ..Self::new(StatusCode::PAYLOAD_TOO_LARGE, text)
        }
    }

    pub(super) fn to_failure(Failure { error, is_late }: &Failure, stop: Stop) -> Self {
        let mut headers = vec![("leat-next", stop.position)];
        let status = match error.kind {
            // A 504 brings a smaller batch. That helps an event that had too little time, and a sender that repeats all.
            FailureKind::Unavailable if stop.has_progress && (*is_late || !stop.keeps_progress) => {
                StatusCode::GATEWAY_TIMEOUT
            }
            FailureKind::Unavailable => {
                if let Some(pause) = error.retry_after.filter(|pause| !pause.is_zero()) {
                    let seconds = u64::try_from(pause.as_millis().div_ceil(1_000));
                    headers.push(("retry-after", seconds.unwrap_or(u64::MAX)));
                }
                StatusCode::SERVICE_UNAVAILABLE
            }
            _ if *is_late => StatusCode::GATEWAY_TIMEOUT,
            FailureKind::BadEvent => {
                headers.push(("leat-refused", stop.position));
                StatusCode::UNPROCESSABLE_ENTITY
            }
            FailureKind::Other => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self {
            status,
            text: error.describe(),
            headers,
        }
    }
}
