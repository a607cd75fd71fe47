//! Refuses the fields and headers of other event stores, and names ours (*pure*).
//!
//! Unknown names are ignored. These must not be, because the request would succeed without its content or its condition.
//! Other servers keep adding conditions, so a name that only looks like a condition is refused, too.

use http::{HeaderMap, header};

use crate::api::http::request::uri::echo;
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
/// First words of the headers of the protocols that Leat serves. Other headers may belong to a proxy.
const PROTOCOL_WORDS: [&str; 4] = ["stream", "producer", "s2", "leat"];
/// Words that make a name that of a condition, as in `stream-record-match`.
const CONDITION_WORDS: [&str; 7] = [
    "match",
    "if",
    "expect",
    "expected",
    "condition",
    "precondition",
    "fencing",
];
/// Query parameters by which a read of Tonbo selects records.
const RECORD_SELECTORS: [&str; 4] = ["record", "tail_records", "max_records", "record_view"];

/// The kind of a write, which decides what the client should send instead of a refused name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    Records,
    Events,
    Deletion,
    /// The `PUT` of a Durable Stream.
    DurableCreation,
    /// Any other change of a Durable Stream.
    Durable,
    /// A request without content or conditional headers, such as a change of a configuration.
    Other,
}

impl Write {
    /// Advice on how this kind of write takes a condition.
    fn condition(self) -> &'static str {
        match self {
            Self::Records => {
                "use `match_seq_num` beside `records`; it is the number that the first record must get, 0 in a new stream"
            }
            Self::Events => "use `condition` beside `events`",
            Self::Deletion => "this deletion cannot have a condition",
            Self::Other => "this request takes no condition in its headers",
            Self::DurableCreation => {
                "use either `if-none-match: *`, or `if-match` with the `etag` of the stream"
            }
            Self::Durable => "use `if-match` with the `etag` of the stream",
        }
    }

    /// Advice on how this kind of write takes the type or id of an event.
    fn attributes(self) -> Option<&'static str> {
        match self {
            Self::Records => Some(
                "put it into the `headers` of the record, or append events at `/v1/streams/{stream}/events`",
            ),
            Self::Events => Some("use `type` and `id` in the event"),
            Self::Deletion | Self::Other => None,
            Self::DurableCreation | Self::Durable => Some("put it into the message"),
        }
    }

    /// Advice on how this kind of write is retried without a duplicate. A Durable Stream has none, because any sender of
    /// webhooks may post to it with an idempotency key.
    fn safe_retry(self) -> Option<&'static str> {
        match self {
            Self::Records => Some(
                "to retry without a duplicate, use `match_seq_num`, or append events with an `id` at `/v1/streams/{stream}/events`",
            ),
            Self::Events => Some("to retry without a duplicate, give the first event an `id`"),
            Self::Deletion | Self::Other | Self::DurableCreation | Self::Durable => None,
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
    /// The advice for an unknown field or query parameter of an append of records.
    pub(crate) fn in_append(name: &str) -> Option<Self> {
        Self::anywhere_in_append(name)
            .or_else(|| has_condition_word(name).then_some(Self::Condition(Write::Records)))
    }

    /// The advice for a name that is refused both beside the records and in a record.
    fn anywhere_in_append(name: &str) -> Option<Self> {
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

    /// The advice for an unknown field of a record.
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
        Self::anywhere_in_append(name)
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
            // In KurrentDB these values mean "any version", so ignoring them loses no condition.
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

fn has_condition_word(name: &str) -> bool {
    // Splitting at capitals finds the first word of a name such as `ifMatch`.
    name.split(|letter: char| !letter.is_ascii_lowercase())
        .any(|word| CONDITION_WORDS.contains(&word))
}

/// Whether a header belongs to one of the protocols, and is named like a condition. Leat knows no such header.
fn is_protocol_condition(name: &str) -> bool {
    name.split_once('-')
        .is_some_and(|(first, rest)| PROTOCOL_WORDS.contains(&first) && has_condition_word(rest))
}

/// Refuses the parameters in the query of a Durable Streams read that would select other messages at Tonbo.
pub(crate) fn check_durable_read(query: &str) -> Result<(), Invalid> {
    let advice = Advice::Content("select messages with `offset` and `max-bytes`");
    query
        .split('&')
        .filter_map(|pair| pair.split_once('='))
        .filter(|(name, _)| RECORD_SELECTORS.contains(name))
        .try_for_each(|(name, value)| advice.check("query parameter", name, value))
}

/// Refuses the headers of a write that carry a condition or an attribute which the write would ignore.
pub(crate) fn check_headers(headers: &HeaderMap, write: Write) -> Result<(), Invalid> {
    for (name, value) in headers {
        let advice = match name.as_str() {
            "es-expectedversion" | "kurrent-expectedversion" | "expected-version" => {
                Some(Advice::Condition(write))
            }
            "es-eventtype" | "kurrent-eventtype" | "es-eventid" | "kurrent-eventid" => {
                write.attributes().map(Advice::Content)
            }
            "idempotency-key" | "x-idempotency-key" => write.safe_retry().map(Advice::Content),
            "s2-encryption-key" if matches!(write, Write::DurableCreation | Write::Durable) => {
                Some(Advice::Content(
                    "a Durable Stream cannot be encrypted with a key, so encrypt its messages yourself",
                ))
            }
            // A deletion fails anyway if there is no stream.
            "if-match" if write == Write::Deletion && value == "*" => None,
            "if-match" if matches!(write, Write::DurableCreation | Write::Durable) => None,
            "if-none-match"
                if write == Write::DurableCreation
                    && value == "*"
                    && !headers.contains_key(header::IF_MATCH) =>
            {
                None
            }
            "if-match" | "if-none-match" | "if-unmodified-since" => Some(Advice::Condition(write)),
            other => is_protocol_condition(other).then_some(Advice::Condition(write)),
        };
        advice.map_or(Ok(()), |advice| {
            advice.check("header", name.as_str(), value.to_str().unwrap_or_default())
        })?;
    }
    Ok(())
}
