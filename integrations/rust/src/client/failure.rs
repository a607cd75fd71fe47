//! Why a request has failed, whether a retry can help, and whether the request may have had an effect.
//!
//! Gateways and Lambda stand between the client and Leat, and send errors of their own, even with the status 200. Only
//! the errors of Leat have a code. The rules are those of `integrations/typescript/src/http/retries.ts`.

use http::StatusCode;
use serde::Deserialize;

use crate::client::address::Address;
use crate::runtime::crypto::explain_connection_error;
use crate::types::error::Invalid;
use crate::types::event::{Declined, ERASED_REASON};

/// How many characters an error message quotes from a response that is not from Leat.
const QUOTED_CHARS_MAX: usize = 200;

/// A request without a successful response.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    message: String,
    /// `None` if no complete response has arrived.
    pub status: Option<StatusCode>,
    body: Box<ErrorBody>,
    /// Whether any attempt of the request may have an effect nevertheless.
    pub is_indefinite: bool,
}

/// The JSON of an error of Leat. It is empty for any other failure.
#[derive(Debug, Default, Deserialize)]
struct ErrorBody {
    code: String,
    message: String,
    reason: Option<String>,
    position: Option<u64>,
    index: Option<usize>,
    oldest: Option<u64>,
    after: Option<u64>,
    events: Option<u64>,
}

impl Failure {
    pub(super) fn of_transport(address: &Address, error: &reqwest::Error) -> Self {
        let why = address.with_route(explain_connection_error(error));
        let mut failure = Self::unanswered(address, &why);
        if error.is_connect() {
            failure.message = format!("cannot connect to {address}: {why}");
            failure.is_indefinite = false;
        }
        failure
    }

    pub(super) fn unanswered(address: &Address, why: &str) -> Self {
        Self {
            message: format!("no complete answer from {address}: {why}"),
            status: None,
            body: Box::default(),
            is_indefinite: true,
        }
    }

    pub(super) fn of_stalled_erasure(searched: u64) -> Self {
        Self {
            message: format!(
                "the erasure stays at {searched} searched positions: call `erase` again"
            ),
            status: Some(StatusCode::OK),
            body: Box::default(),
            is_indefinite: true,
        }
    }

    /// The failure for a response that is an error, or lacks the expected JSON. `token` is left out of the message.
    pub(super) fn of_response(
        address: &Address,
        status: StatusCode,
        text: &str,
        token: Option<&str>,
    ) -> Self {
        let mut body: Box<ErrorBody> = serde_json::from_str(text).unwrap_or_default();
        // The error of a gateway can have the same fields as that of Leat.
        body.message = redact(&body.message, token);
        let message = if status.is_redirection() {
            format!(
                "{address} has answered {status}, which this request cannot follow: use the address of Leat itself"
            )
        } else if body.code.is_empty() {
            let quote = quote(text, token);
            address.with_route(format!(
                "{address} has answered {status}, but not as Leat does: `{quote}`"
            ))
        } else {
            format!("{} ({} {})", body.message, status.as_u16(), body.code)
        };
        // A gateway can report with 499 that it has stopped waiting for Leat.
        let is_refused = (300..499).contains(&status.as_u16());
        Self {
            message,
            status: Some(status),
            is_indefinite: !is_refused && body.code != "server_draining",
            body,
        }
    }

    /// The code of Leat's error, or an empty text.
    pub(crate) fn code(&self) -> &str {
        &self.body.code
    }

    /// The message of Leat's error, or an empty text.
    pub(crate) fn reason(&self) -> &str {
        &self.body.message
    }

    /// The field `reason` of Leat's error, which tells apart errors with the same code.
    pub(crate) fn reason_code(&self) -> Option<&str> {
        self.body.reason.as_deref()
    }

    /// Whether the server has refused the request because it runs with `--read-only`.
    pub(super) fn is_from_read_only_server(&self) -> bool {
        self.reason_code() == Some("read_only")
    }

    /// Whether the server has responded with this HTTP status.
    pub fn has_status(&self, status: u16) -> bool {
        self.status.is_some_and(|own| own == status)
    }

    /// Whether the same request may succeed later.
    pub fn is_temporary(&self) -> bool {
        match self.status.map(|status| status.as_u16()) {
            Some(501) => false,
            // Lambda Web Functions send a 409 without a code while an endpoint is not active.
            Some(409) => matches!(self.code(), "" | "transaction_conflict"),
            None | Some(200..300 | 408 | 429 | 499..) => true,
            Some(_) => false,
        }
    }

    /// The position of the erased event that has the id of an append, if an attempt of that append had an unknown
    /// outcome. A random id then proves that the attempt has succeeded. The user's own id can be from an earlier append.
    pub fn stored_before_erasure(&self) -> Option<u64> {
        match self.declined()? {
            Declined::IdOfErasedEvent { position } if self.is_indefinite => Some(position),
            _ => None,
        }
    }

    /// Why Leat has declined the last attempt, if the reason is a condition, an id or a position.
    pub(crate) fn declined(&self) -> Option<Declined> {
        let body = &self.body;
        Some(match self.code() {
            "condition_failed" => Declined::ConditionFailed {
                position: body.position?,
            },
            "id_in_use" => match body.index {
                Some(index) => Declined::IdInUseInBatch {
                    index,
                    position: body.position,
                },
                None if self.reason_code() == Some(ERASED_REASON) => Declined::IdOfErasedEvent {
                    position: body.position?,
                },
                None => Declined::IdInUse {
                    position: body.position?,
                },
            },
            "beyond_end" => Declined::BeyondEnd {
                after: body.after?,
                events: body.events?,
            },
            "events_gone" => Declined::EventsGone {
                oldest: body.oldest?,
            },
            "other_history" => Declined::OtherHistory,
            "other_edition" => Declined::OtherEdition,
            "unknown_mark" => Declined::UnknownMark,
            _ => return None,
        })
    }
}

/// A request that the client cannot send fails as if Leat had refused it.
impl From<Invalid> for Failure {
    fn from(Invalid(message): Invalid) -> Self {
        Self {
            message: message.clone(),
            status: Some(StatusCode::UNPROCESSABLE_ENTITY),
            body: Box::new(ErrorBody {
                code: "invalid".to_owned(),
                message,
                ..ErrorBody::default()
            }),
            is_indefinite: false,
        }
    }
}

/// The title of a web page, or the beginning of another text.
fn quote(text: &str, token: Option<&str>) -> String {
    // A page of events that was cut short has personal data, which an erasure could not remove from a log.
    let beginnings = [r#"{"events":[{"#, r#"{"state":{"#, r#"{"pages":["#];
    if let Some(beginning) = beginnings.iter().find(|known| text.starts_with(**known)) {
        return format!("{beginning}…");
    }
    let title = text
        .split_once("<title>")
        .and_then(|(_, rest)| rest.split_once("</title>"));
    let text = title.map_or(text, |(title, _)| title).trim();
    redact(text, token).chars().take(QUOTED_CHARS_MAX).collect()
}

/// Replaces the token, because some gateways echo a header that they refuse.
fn redact(text: &str, token: Option<&str>) -> String {
    match token {
        Some(token) if !token.is_empty() => text.replace(token, "$LEAT_TOKEN"),
        _ => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_that_a_gateway_echoes_is_redacted() {
        let address = Address::parse("http://127.0.0.1").unwrap();
        for text in [
            "bad header secret/1",
            r#"{"code":"Unauthorized","message":"bad header secret\/1"}"#,
        ] {
            let failure =
                Failure::of_response(&address, StatusCode::UNAUTHORIZED, text, Some("secret/1"));
            assert!(failure.to_string().contains("bad header $LEAT_TOKEN"));
            assert!(!format!("{failure:?}").contains("secret"));
        }
    }
}
