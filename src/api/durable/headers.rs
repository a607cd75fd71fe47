//! Parses the request headers of the Durable Streams API (*pure*).
//!
//! Most of them are conditions or make a retry idempotent, so a malformed, repeated or incomplete one gets status 400
//! instead of being ignored. The exceptions are `stream-closed`, for which only `true` counts, and an invalid ETag,
//! which matches nothing.

use http::{HeaderMap, HeaderName, HeaderValue, header};

use crate::api::durable::error::{Error, Result};
use crate::api::durable::header_names::{
    CLOSED, EXPIRES_AT, FORK_OFFSET, LAST_EVENT_ID, PRODUCER_EPOCH, PRODUCER_ID, PRODUCER_SEQ, TTL,
    WRITER_SEQ,
};
use crate::api::durable::position::{self, Tags};
use crate::api::http::request::uri::{decimal, echo};
use crate::types::durable::{Closing, ContentType, Lifetime, Producer, WriterSeq};
use crate::types::{error::Invalid, time::rfc3339_ms};

/// Largest integer that JavaScript represents exactly.
const INTEGER_MAX: u64 = (1 << 53) - 1;

/// Returns the value of a header, which must not be repeated.
fn single<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a HeaderValue>> {
    let mut values = headers.get_all(name).iter();
    let value = values.next();
    if values.next().is_some() {
        return Err(Error::bad_request(format!(
            "header `{name}` must be given at most once"
        )));
    }
    Ok(value)
}

/// Returns the text of a header, which must not be repeated.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>> {
    let Some(value) = single(headers, name)? else {
        return Ok(None);
    };
    let text = value
        .to_str()
        .map_err(|_opaque| Error::bad_request(format!("header `{name}` must be visible ASCII")))?;
    Ok(Some(text.trim()))
}

fn invalid(name: &HeaderName, why: &Invalid) -> Error {
    Error::bad_request(format!("header `{name}`: {why}"))
}

/// The error for a value that breaks a rule.
fn rejected(name: &HeaderName, rule: &str, value: &str) -> Error {
    Error::bad_request(format!(
        "header `{name}` must {rule}, got `{}`",
        echo(value)
    ))
}

fn integer(headers: &HeaderMap, name: &HeaderName) -> Result<Option<u64>> {
    let Some(text) = text(headers, name)? else {
        return Ok(None);
    };
    let number = decimal::<u64>(text).filter(|number| *number <= INTEGER_MAX);
    let rule = || format!("be an integer from 0 to {INTEGER_MAX}");
    number
        .map(Some)
        .ok_or_else(|| rejected(name, &rule(), text))
}

/// Parses an integer that must not have leading zeros.
pub(crate) fn strict_integer(headers: &HeaderMap, name: &HeaderName) -> Result<Option<u64>> {
    let number = integer(headers, name)?;
    match text(headers, name)? {
        Some(text) if text.len() > 1 && text.starts_with('0') => {
            Err(rejected(name, "not have leading zeros", text))
        }
        _ => Ok(number),
    }
}

/// Parses `content-type`. An empty value counts as absent.
pub(crate) fn content_type(headers: &HeaderMap) -> Result<Option<ContentType>> {
    let text = text(headers, &header::CONTENT_TYPE)?.filter(|text| !text.is_empty());
    Ok(text.map(ContentType::new).transpose()?)
}

/// `stream-closed`. Every value except `true` is ignored.
pub(crate) fn closing(headers: &HeaderMap) -> Closing {
    let value = headers
        .get(CLOSED)
        .map(|value| value.as_bytes().trim_ascii());
    if value.is_some_and(|value| value.eq_ignore_ascii_case(b"true")) {
        Closing::Close
    } else {
        Closing::KeepOpen
    }
}

/// `stream-ttl` or `stream-expires-at`.
pub(crate) fn lifetime(headers: &HeaderMap) -> Result<Option<Lifetime>> {
    let idle = strict_integer(headers, &TTL)?;
    let until = text(headers, &EXPIRES_AT)?.map(|text| {
        let rule = "be a time in the format of RFC 3339";
        rfc3339_ms(text).ok_or_else(|| rejected(&EXPIRES_AT, rule, text))
    });
    match (idle, until.transpose()?) {
        (Some(_), Some(_)) => Err(Error::bad_request(format!(
            "headers `{TTL}` and `{EXPIRES_AT}` exclude each other; send only one"
        ))),
        (idle, until) => Ok(idle
            .map(Lifetime::IdleSecs)
            .or(until.map(Lifetime::UntilMs))),
    }
}

/// `producer-id`, `producer-epoch` and `producer-seq`: all or none.
pub(crate) fn producer(headers: &HeaderMap) -> Result<Option<Producer>> {
    let id = text(headers, &PRODUCER_ID)?;
    let epoch = integer(headers, &PRODUCER_EPOCH)?;
    let seq = integer(headers, &PRODUCER_SEQ)?;
    match (id, epoch, seq) {
        (None, None, None) => Ok(None),
        (Some(id), Some(epoch), Some(seq)) => Producer::new(id, epoch, seq)
            .map(Some)
            .map_err(|error| invalid(&PRODUCER_ID, &error)),
        _ => Err(Error::bad_request(format!(
            "headers `{PRODUCER_ID}`, `{PRODUCER_EPOCH}` and `{PRODUCER_SEQ}` belong together; send all or none"
        ))),
    }
}

/// Parses `stream-seq`, a text that must increase with each append.
pub(crate) fn writer_seq(headers: &HeaderMap) -> Result<Option<WriterSeq>> {
    let value = single(headers, &WRITER_SEQ)?.map(|value| WriterSeq::new(value.as_bytes()));
    value
        .transpose()
        .map_err(|error| invalid(&WRITER_SEQ, &error))
}

/// The ETags in `if-match` or `if-none-match`.
pub(crate) fn tags(headers: &HeaderMap, name: &HeaderName) -> Option<Tags> {
    let mut values = headers.get_all(name).iter().peekable();
    values.peek()?;
    let values: Vec<_> = values
        .map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned())
        .collect();
    Some(Tags::parse(&values.join(",")))
}

/// `last-event-id`: where to continue, and whether the stream ends there. An unknown id is rejected, because starting from
/// the beginning would repeat messages.
pub(crate) fn last_event(headers: &HeaderMap) -> Result<Option<position::LastEvent>> {
    let Some(text) = text(headers, &LAST_EVENT_ID)?.filter(|text| !text.is_empty()) else {
        return Ok(None);
    };
    let seen = position::parse_event_id(text);
    seen.map(Some)
        .ok_or_else(|| rejected(&LAST_EVENT_ID, "be the id of an event of this stream", text))
}

/// Parses `stream-fork-offset`, the first message that a fork does not copy.
pub(crate) fn fork_offset(headers: &HeaderMap) -> Result<Option<u64>> {
    let Some(text) = text(headers, &FORK_OFFSET)? else {
        return Ok(None);
    };
    position::parse(text)
        .map(Some)
        .ok_or_else(|| rejected(&FORK_OFFSET, "be an offset", text))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(pairs: &[(&HeaderName, &str)]) -> HeaderMap {
        pairs
            .iter()
            .map(|(name, value)| {
                (
                    (*name).clone(),
                    HeaderValue::from_bytes(value.as_bytes()).expect("valid"),
                )
            })
            .collect()
    }

    #[test]
    fn a_lifetime_is_a_ttl_or_an_expiry_time() {
        assert_eq!(lifetime(&of(&[])), Ok(None));
        assert_eq!(
            lifetime(&of(&[(&TTL, "0")])),
            Ok(Some(Lifetime::IdleSecs(0)))
        );
        assert_eq!(
            lifetime(&of(&[(&TTL, "3600")])),
            Ok(Some(Lifetime::IdleSecs(3_600)))
        );
        let at = [(&EXPIRES_AT, "1970-01-01T00:00:01.5Z")];
        assert_eq!(lifetime(&of(&at)), Ok(Some(Lifetime::UntilMs(1_500))));
        for bad in ["00060", "+60", "60.5", "1e3", "abc", "-1", ""] {
            assert!(lifetime(&of(&[(&TTL, bad)])).is_err(), "{bad}");
        }
        for bad in ["", "soon", "2030-01-01", "2030-13-01T00:00:00Z"] {
            assert!(lifetime(&of(&[(&EXPIRES_AT, bad)])).is_err(), "{bad}");
        }
        assert!(lifetime(&of(&[(&TTL, "1"), at[0]])).is_err());
    }

    #[test]
    fn a_producer_needs_all_three_headers() {
        let id = (&PRODUCER_ID, "p");
        let epoch = (&PRODUCER_EPOCH, "1");
        let seq = (&PRODUCER_SEQ, "9007199254740991");
        assert_eq!(producer(&of(&[])), Ok(None));
        let whole = Producer::new("p", 1, INTEGER_MAX).expect("valid");
        assert_eq!(producer(&of(&[id, epoch, seq])), Ok(Some(whole)));
        for part in [
            &[id][..],
            &[epoch],
            &[id, epoch],
            &[epoch, seq],
            &[(&PRODUCER_ID, ""), epoch, seq],
        ] {
            assert!(producer(&of(part)).is_err(), "{part:?}");
        }
        for bad in ["-1", "1.0", "9007199254740992", "x", ""] {
            assert!(
                producer(&of(&[id, epoch, (&PRODUCER_SEQ, bad)])).is_err(),
                "{bad}"
            );
        }
    }

    #[test]
    fn a_repeated_stream_seq_and_an_unknown_event_id_are_rejected() {
        let seq = (&WRITER_SEQ, "a");
        assert!(writer_seq(&of(&[seq])).expect("valid").is_some());
        let mut twice = of(&[seq]);
        twice.append(WRITER_SEQ, HeaderValue::from_static("b"));
        assert!(writer_seq(&twice).is_err());
        let seen = |id| last_event(&of(&[(&LAST_EVENT_ID, id)]));
        let end = seen("000000000000002a:c").expect("valid").expect("present");
        assert_eq!((end.next, end.is_end), (42, true));
        assert_eq!(seen(""), Ok(None));
        for bad in [
            "abc",
            "-1",
            "now",
            "18446744073709551615",
            "5,1,1",
            "000000000000002a:o",
        ] {
            assert!(seen(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn only_the_value_true_closes_a_stream() {
        for (value, expected) in [
            ("true", Closing::Close),
            ("TRUE", Closing::Close),
            ("1", Closing::KeepOpen),
            ("", Closing::KeepOpen),
        ] {
            assert_eq!(closing(&of(&[(&CLOSED, value)])), expected, "{value}");
        }
    }
}
