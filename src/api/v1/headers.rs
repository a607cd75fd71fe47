//! Request headers for basins, streams and formats (*pure*).
//!
//! A repeated header is rejected, because choosing one of two basins would be a guess.

use std::borrow::Cow;

use http::{HeaderMap, HeaderName, HeaderValue, Uri, header};

use crate::api::http::accept::{accepted_values, without_parameters};
use crate::api::http::request::foreign_names::{self, Write};
use crate::api::http::request::header_spelling;
use crate::api::http::request::uri::echo;
use crate::api::v1::error::{Code, Error, HttpError, Result};
use crate::api::v1::{config::StreamConfig, mistaken_settings::parse_configuration};
use crate::types::config::StreamConfigLayer;
use crate::types::encryption::EncryptionKey;
use crate::types::name::{BasinName, RequestToken};

/// Header with the name of the basin.
pub(crate) const BASIN: HeaderName = HeaderName::from_static("s2-basin");
const REQUEST_TOKEN: HeaderName = HeaderName::from_static("s2-request-token");
/// Header with the encoding of bytes in JSON.
pub(crate) const FORMAT: HeaderName = HeaderName::from_static("s2-format");
const STREAM_CONFIG: HeaderName = HeaderName::from_static("s2-stream-config");
const ENCRYPTION_KEY: HeaderName = HeaderName::from_static("s2-encryption-key");
/// Header by which a client continues server-sent events.
pub(crate) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// Format of an append, chosen by `content-type`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyKind {
    /// JSON. Also stands for unknown types, which are rejected later.
    Json,
    /// One protobuf message.
    Proto,
    /// Frames of a session.
    Session,
}

/// Format of a response, chosen by `accept`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ResponseKind {
    /// One JSON body.
    Json,
    /// One protobuf message.
    Proto,
    /// Server-sent events.
    Events,
}

/// The error for a header. `why` continues the sentence that begins with its name.
pub(crate) fn bad(name: &HeaderName, why: impl std::fmt::Display) -> Error {
    Error::new(Code::BadHeader, format!("header `{name}` {why}"))
}

fn single<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a HeaderValue>> {
    let mut values = headers.get_all(name).iter();
    let first = values.next();
    if values.next().is_some() {
        return Err(bad(name, "must be given at most once"));
    }
    Ok(first)
}

/// The value of a header, without surrounding spaces.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<Option<&'a str>> {
    single(headers, name)?
        .map(|value| {
            value
                .to_str()
                .map_err(|_opaque| bad(name, "must be printable ASCII"))
        })
        .transpose()
        .map(|text| text.map(str::trim))
}

/// Refuses a header whose name is almost one of this API.
pub(crate) fn check_spelling(headers: &HeaderMap) -> Result<()> {
    static KNOWN: [HeaderName; 6] = [
        BASIN,
        REQUEST_TOKEN,
        FORMAT,
        STREAM_CONFIG,
        ENCRYPTION_KEY,
        LAST_EVENT_ID,
    ];
    header_spelling::check(headers, &KNOWN)
        .map_err(|why| Error::new(Code::BadHeader, why.to_string()))
}

/// Refuses a header by which other event stores take a condition or a type.
pub(crate) fn check_foreign(headers: &HeaderMap, write: Write) -> Result<()> {
    foreign_names::check_headers(headers, write)
        .map_err(|why| Error::new(Code::BadHeader, why.to_string()))
}

/// `s2-basin`, which every request for streams and records needs.
pub(crate) fn basin(headers: &HeaderMap) -> Result<BasinName> {
    let name = text(headers, &BASIN)?
        .ok_or_else(|| bad(&BASIN, "is missing; it must contain the name of the basin"))?;
    BasinName::try_from(name).map_err(|why| bad(&BASIN, format!("is invalid: {why}")))
}

/// The basin in a host of the form `BASIN.b.DOMAIN`, as S2 has it. The label `b` is required, because the first label of
/// any other host, such as the id of a function, could pass for the name of a basin.
pub(crate) fn basin_in_host(uri: &Uri, headers: &HeaderMap) -> Option<BasinName> {
    // HTTP/2 has the host in the URI.
    let host = text(headers, &header::HOST).ok()?.or(uri.host())?;
    let host = host.to_ascii_lowercase();
    let (name, _domain) = host.split_once(".b.")?;
    BasinName::try_from(name).ok()
}

/// `s2-request-token`, the idempotency key of a request that creates a basin or a stream.
pub(crate) fn request_token(headers: &HeaderMap) -> Result<Option<RequestToken>> {
    text(headers, &REQUEST_TOKEN)?
        .map(RequestToken::try_from)
        .transpose()
        .map_err(|why| bad(&REQUEST_TOKEN, format!("is invalid: {why}")))
}

/// `s2-stream-config`: the configuration if the request creates the stream. It is checked even if the stream exists.
pub(crate) fn stream_config(headers: &HeaderMap) -> Result<StreamConfigLayer> {
    let Some(value) = single(headers, &STREAM_CONFIG)? else {
        return Ok(StreamConfigLayer::default());
    };
    parse_configuration::<StreamConfig>(value.as_bytes())
        .and_then(TryInto::try_into)
        .map_err(|error| match error {
            Error::Coded(HttpError { message, .. }) => {
                bad(&STREAM_CONFIG, format!("is invalid: {message}"))
            }
            other => other,
        })
}

/// `s2-encryption-key`. It must not appear in messages or logs.
pub(crate) fn encryption_key(headers: &HeaderMap) -> Result<Option<EncryptionKey>> {
    text(headers, &ENCRYPTION_KEY)?
        .map(EncryptionKey::new)
        .transpose()
        .map_err(|why| bad(&ENCRYPTION_KEY, format!("is invalid: {why}")))
}

fn content_type(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    headers
        .get(header::CONTENT_TYPE)
        .map(|value| without_parameters(value.as_bytes()))
}

fn is_proto(mime: &str) -> bool {
    matches!(mime, "application/protobuf" | "application/x-protobuf")
}

/// Format of the body by `content-type`. On a read, it selects a session.
pub(crate) fn body_kind(headers: &HeaderMap) -> BodyKind {
    match content_type(headers).as_deref() {
        Some("s2s/proto") => BodyKind::Session,
        Some(mime) if is_proto(mime) => BodyKind::Proto,
        _ => BodyKind::Json,
    }
}

/// Checks that `content-type` is JSON.
pub(crate) fn check_json_content_type(headers: &HeaderMap) -> Result<()> {
    let mime = content_type(headers).unwrap_or_default();
    let subtype = mime.strip_prefix("application/").unwrap_or_default();
    if subtype == "json" || subtype.ends_with("+json") {
        return Ok(());
    }
    let got = if mime.is_empty() {
        "none".to_owned()
    } else {
        format!("`{}`", echo(&mime))
    };
    Err(Error::new(
        Code::BadJson,
        format!("a JSON body needs the header `content-type: application/json`, got {got}"),
    ))
}

/// Format of the response: the first supported type in `accept`, otherwise JSON.
pub(crate) fn response_kind(headers: &HeaderMap) -> ResponseKind {
    for accepted in accepted_values(headers, &header::ACCEPT) {
        match &*accepted {
            "text/event-stream" => return ResponseKind::Events,
            "application/json" => return ResponseKind::Json,
            mime if is_proto(mime) => return ResponseKind::Proto,
            _ => {}
        }
    }
    ResponseKind::Json
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::types::config::RetentionPolicy;

    fn of(name: HeaderName, value: &str) -> HeaderMap {
        HeaderMap::from_iter([(name, HeaderValue::from_bytes(value.as_bytes()).unwrap())])
    }

    fn is_bad_header<T: std::fmt::Debug>(result: Result<T>, part: &str) {
        let Err(Error::Coded(HttpError {
            code: Code::BadHeader,
            message,
            ..
        })) = result
        else {
            panic!("{part}: {result:?}")
        };
        assert!(message.contains(part), "{part}: {message}");
    }

    #[test]
    fn the_basin_header_must_be_valid_and_not_repeated() {
        assert_eq!(
            basin(&of(BASIN, " orders-eu ")).unwrap().as_str(),
            "orders-eu"
        );
        is_bad_header(basin(&HeaderMap::new()), "`s2-basin` is missing");
        for bad in ["", "short", "Orders-eu", "orders-eü"] {
            is_bad_header(basin(&of(BASIN, bad)), "s2-basin");
        }
        let mut twice = of(BASIN, "orders-eu");
        twice.append(BASIN, HeaderValue::from_static("orders-us"));
        is_bad_header(basin(&twice), "at most once");
    }

    #[test]
    fn request_tokens_and_encryption_keys_are_checked() {
        assert_eq!(request_token(&HeaderMap::new()), Ok(None));
        assert!(
            request_token(&of(REQUEST_TOKEN, &"t".repeat(36)))
                .unwrap()
                .is_some()
        );
        for bad in ["", &"t".repeat(37)] {
            is_bad_header(request_token(&of(REQUEST_TOKEN, bad)), "s2-request-token");
        }
        for good in ["x", " x ", &"k".repeat(44)] {
            assert!(encryption_key(&of(ENCRYPTION_KEY, good)).unwrap().is_some());
        }
        for bad in ["", "  ", &"k".repeat(45)] {
            is_bad_header(encryption_key(&of(ENCRYPTION_KEY, bad)), "1 to 44");
        }
        let Err(Error::Coded(HttpError { message, .. })) =
            encryption_key(&of(ENCRYPTION_KEY, &"secret".repeat(9)))
        else {
            panic!("accepted")
        };
        assert!(!message.contains("secret"), "{message}");
    }

    #[test]
    fn the_stream_config_header_is_any_valid_json() {
        assert_eq!(
            stream_config(&HeaderMap::new()),
            Ok(StreamConfigLayer::default())
        );
        let spaced =
            stream_config(&of(STREAM_CONFIG, r#"{ "retention_policy": {"age": 5} }"#)).unwrap();
        assert_eq!(spaced.retention_policy, Some(RetentionPolicy::Age(5)));
        for bad in [
            "",
            "{",
            "[]",
            r#"{"retention_policy":{"age":0}}"#,
            r#"{"storage_class":"é"}"#,
        ] {
            is_bad_header(stream_config(&of(STREAM_CONFIG, bad)), "s2-stream-config");
        }
    }

    #[test]
    fn content_type_selects_the_body_format_and_accept_the_response_format() {
        for (mime, kind) in [
            ("s2s/proto", BodyKind::Session),
            ("application/protobuf", BodyKind::Proto),
            ("Application/X-Protobuf; x=y", BodyKind::Proto),
            ("application/json", BodyKind::Json),
            ("text/plain", BodyKind::Json),
        ] {
            assert_eq!(body_kind(&of(header::CONTENT_TYPE, mime)), kind, "{mime}");
        }
        for (accept, kind) in [
            ("", ResponseKind::Json),
            ("*/*", ResponseKind::Json),
            ("text/event-stream", ResponseKind::Events),
            (
                "text/html, text/event-stream;q=0.9, application/protobuf",
                ResponseKind::Events,
            ),
            ("application/x-protobuf", ResponseKind::Proto),
            ("application/json, application/protobuf", ResponseKind::Json),
            (
                "text/event-stream; q=0.0, application/protobuf;q=0.1",
                ResponseKind::Proto,
            ),
        ] {
            assert_eq!(response_kind(&of(header::ACCEPT, accept)), kind, "{accept}");
        }
        for good in [
            "application/json",
            "application/json; charset=utf-8",
            "application/problem+json",
        ] {
            assert_eq!(
                check_json_content_type(&of(header::CONTENT_TYPE, good)),
                Ok(()),
                "{good}"
            );
        }
        for bad in [
            "",
            "text/plain",
            "text/json",
            "application/x-www-form-urlencoded",
            "json",
        ] {
            let error = check_json_content_type(&of(header::CONTENT_TYPE, bad)).expect_err(bad);
            assert_matches!(
                error,
                Error::Coded(HttpError {
                    code: Code::BadJson,
                    ..
                })
            );
        }
    }
}
