//! Refuses the fields and headers of other event stores, and names ours (*pure*).
//!
//! Unknown names are ignored. These must not be, because the request would succeed without its content or its condition.

use http::{HeaderMap, header};

use crate::api::http::uri::echo;
use crate::types::{error::Invalid, spelling::is_one_of};

/// Names of the condition of an append.
const CONDITIONS: [&str; 9] = [
    "expected_version",
    "expected_revision",
    "expected_stream_version",
    "expected_stream_revision",
    "expected_state",
    "expected_seq_num",
    "current_version",
    "stream_state",
    "condition",
];
/// Names of the body of a record.
const BODIES: [&str; 4] = ["data", "data_base64", "event_data", "payload"];
/// Names of what a record has in its headers.
const ATTRIBUTES: [&str; 6] = ["type", "event_type", "tags", "id", "event_id", "metadata"];

/// What a request does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Records,
    Events,
    Deletion,
    /// Any change of a Durable Stream.
    Durable,
}

impl Write {
    /// How it takes a condition.
    fn condition(self) -> &'static str {
        match self {
            Self::Records => {
                "use `match_seq_num` beside `records`; it is the number that the first record must get, 0 in a new stream"
            }
            Self::Events => "use `condition` beside `events`",
            Self::Deletion => "this deletion cannot have a condition",
            Self::Durable => "use `if-match` with the `etag` of the stream",
        }
    }

    /// How it takes the type or id of an event.
    fn attributes(self) -> Option<&'static str> {
        match self {
            Self::Records => Some(
                "put it into the `headers` of the record, or append events at `/v1/streams/{stream}/events`",
            ),
            Self::Events => Some("use `type` and `id` in the event"),
            Self::Deletion => None,
            Self::Durable => Some("put it into the message"),
        }
    }
}

/// What to use instead of a name of another event store.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Advice {
    Condition(Write),
    Content(&'static str),
}

impl Advice {
    /// For a field or query parameter of an append of records.
    pub(crate) fn in_append(name: &str) -> Option<Self> {
        match name {
            "events" => Some(Self::Content(
                "use `records`, or append events at `/v1/streams/{stream}/events`",
            )),
            _ if is_one_of(name, &["dry_run"]) => {
                Some(Self::Content("an append or trim has no dry run"))
            }
            _ => is_one_of(name, &CONDITIONS).then_some(Self::Condition(Write::Records)),
        }
    }

    /// For a field of a record.
    pub(crate) fn in_record(name: &str) -> Option<Self> {
        if is_one_of(name, &BODIES) {
            return Some(Self::Content(
                "use `body`, which is a string, or append events at `/v1/streams/{stream}/events`",
            ));
        }
        if is_one_of(name, &ATTRIBUTES)
            && let Some(advice) = Write::Records.attributes()
        {
            return Some(Self::Content(advice));
        }
        Self::in_append(name)
    }

    /// Fails unless the value asks for nothing, so that it is right to ignore it. `kind` and `name` describe its place.
    pub(crate) fn check(self, kind: &str, name: &str, value: &str) -> Result<(), Invalid> {
        let advice = match self {
            _ if value == "null" => return Ok(()),
            Self::Content(_)
                if matches!(value, "[]" | "{}" | "\"\"") && !is_one_of(name, &BODIES) =>
            {
                return Ok(());
            }
            // KurrentDB has these for any version.
            Self::Condition(_) if matches!(value.trim_matches('"'), "-2" | "any" | "Any") => {
                return Ok(());
            }
            Self::Condition(write) => write.condition(),
            Self::Content(advice) => advice,
        };
        Err(Invalid(format!(
            "{kind} `{}` has no effect here: {advice}",
            echo(name)
        )))
    }
}

/// Checks the headers of a request.
pub(crate) fn check_headers(headers: &HeaderMap, write: Write) -> Result<(), Invalid> {
    for (name, value) in headers {
        let is_standard =
            write != Write::Durable && (name == header::IF_MATCH || name == header::IF_NONE_MATCH);
        let advice = match name.as_str() {
            "es-expectedversion" | "kurrent-expectedversion" | "expected-version" => {
                Some(Advice::Condition(write))
            }
            "es-eventtype" | "kurrent-eventtype" | "es-eventid" | "kurrent-eventid" => {
                write.attributes().map(Advice::Content)
            }
            // A deletion fails anyway if there is no stream.
            "if-match" if write == Write::Deletion && value == "*" => None,
            _ => is_standard.then_some(Advice::Condition(write)),
        };
        advice.map_or(Ok(()), |advice| {
            advice.check("header", name.as_str(), value.to_str().unwrap_or_default())
        })?;
    }
    Ok(())
}
