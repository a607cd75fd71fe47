//! The faults that tests inject into requests.
//!
//! All injectors share this vocabulary, so the test binaries in the top-level folder `tests` include this file, too.
//! `tests/README.md` lists the injectors. One that cannot produce a fault panics, so that no test passes without its fault.
#![allow(dead_code, reason = "each test binary uses a part")]

use std::time::Duration;

/// What happens to one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// The request is not executed, and the error does not say so, like a 503.
    Unavailable,
    /// The request is refused, like a 403.
    Refused,
    /// The request is not executed, and gets a conflict, like a 409.
    Conflict,
    /// The request is not executed, and the response has this HTTP status.
    Answer(u16),
    /// The request is not executed, and the response has this HTTP status and this error code of S3.
    Refuse(u16, &'static str),
    /// The request is not executed, and the response has the status 200 and this body.
    AnswerBody(&'static str),
    /// The request is not executed, and there is no response.
    Hang,

    /// The request is executed, and its connection breaks.
    DropAfterApply,
    /// The request is executed, and the response has this HTTP status.
    AnswerAfterApply(u16),
    /// The request is executed, and its response lacks the last byte.
    TruncateAfterApply,
    /// The request is executed, and there is no response.
    HangAfterApply,
    /// A proxy sends the request twice and returns the second response, which is a conflict with the first.
    SentTwice,
    /// Like `SentTwice`, and later GETs of that key are `Held`.
    SentTwiceBeforeHeldGet,

    /// The request is executed and answered after this time.
    Delay(Duration),
    /// The request is executed at once, and its response arrives after this time.
    AnswerLate(Duration),
    /// The connection breaks at once, and the request is executed after this time.
    ApplyLate(Duration),
    /// The request waits until the test releases it.
    Held,

    /// The task that sends the request panics after this time.
    Panic(Duration),
}

impl Fault {
    /// The HTTP status and the error code of S3, if this fault replaces the response by an error.
    pub(crate) fn error_response(self) -> Option<(u16, &'static str)> {
        let status = match self {
            Self::Refuse(status, code) => return Some((status, code)),
            Self::Answer(status) | Self::AnswerAfterApply(status) => status,
            Self::Unavailable => 503,
            Self::Refused => 403,
            Self::Conflict => 409,
            _ => return None,
        };
        let code = match status {
            403 => "AccessDenied",
            409 => "ConditionalRequestConflict",
            501 => "NotImplemented",
            503 => "SlowDown",
            _ => "InternalError",
        };
        Some((status, code))
    }
}
