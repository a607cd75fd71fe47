//! Converts HTTP responses to the JSON that Lambda gateways expect (*pure*).
//!
//! Gateways differ from HTTP in three ways. They support one value per header, so repeated headers are joined. They set
//! the headers of the connection themselves. They label a response without a content type as JSON, so each response gets
//! one.
//!
//! The responses of `lambda_http` are not used, because they replace bytes that are not UTF-8 in a body with a text type.

use std::collections::BTreeMap;

use base64::{Engine, prelude::BASE64_STANDARD};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header, response::Parts};
use serde::Serialize;

use crate::lambda::event::Gateway;

/// Content type of responses without one.
const DEFAULT_CONTENT_TYPE: HeaderValue = HeaderValue::from_static("application/octet-stream");

/// [`header`] has no constant for this name.
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

/// Longest response of a function, as JSON.
const BYTES_MAX: usize = 6 * 1024 * 1024;
/// Longest response behind a load balancer, as JSON.
const BALANCER_BYTES_MAX: usize = 1024 * 1024;
/// Longest form of one byte of text in JSON, such as `\u0000`.
const ESCAPED_BYTES_MAX: usize = 6;

/// Response that is sent as a whole.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Answer {
    status_code: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    status_description: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    headers: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    multi_value_headers: BTreeMap<String, [String; 1]>,
    is_base64_encoded: bool,
    body: String,
}

/// Error when a response is too long for the gateway.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct TooLong {
    pub(crate) bytes: usize,
    pub(crate) bytes_max: usize,
}

/// Longest response that the gateway accepts as a whole.
pub(crate) fn bytes_max(gateway: Gateway) -> usize {
    match gateway {
        Gateway::Balancer { .. } => BALANCER_BYTES_MAX,
        Gateway::FunctionUrl | Gateway::HttpApi | Gateway::RestApi => BYTES_MAX,
    }
}

/// Returns the headers for the gateway, with one value each.
pub(crate) fn headers(headers: &HeaderMap) -> HeaderMap {
    let mut joined = HeaderMap::new();
    for name in headers.keys().filter(|name| !is_set_by_gateway(name)) {
        let values: Vec<&str> = headers
            .get_all(name)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .collect();
        if !values.is_empty()
            && let Ok(value) = HeaderValue::from_bytes(values.join(", ").as_bytes())
        {
            joined.insert(name, value);
        }
    }
    joined
        .entry(header::CONTENT_TYPE)
        .or_insert(DEFAULT_CONTENT_TYPE);
    joined
}

fn is_set_by_gateway(name: &HeaderName) -> bool {
    [
        header::CONNECTION,
        header::CONTENT_LENGTH,
        header::PROXY_AUTHENTICATE,
        header::TE,
        header::TRAILER,
        header::TRANSFER_ENCODING,
        header::UPGRADE,
        KEEP_ALIVE,
    ]
    .contains(name)
}

/// Gives an error those headers of the response that it replaces which every response has, such as those for CORS. The
/// others describe the replaced body: its coding, its offsets, and how long it may be cached.
pub(crate) fn inherit_headers(replaced: &HeaderMap, error: &mut HeaderMap) {
    const COMMON: [&str; 5] = [
        "content-security-policy",
        "cross-origin-resource-policy",
        "vary",
        "x-content-type-options",
        "x-request-id",
    ];
    for (name, value) in replaced {
        if name.as_str().starts_with("access-control-") || COMMON.contains(&name.as_str()) {
            error.append(name, value.clone());
        }
    }
    error.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
}

/// Converts a complete response.
pub(crate) fn whole(gateway: Gateway, parts: &Parts, body: &[u8]) -> Result<Answer, TooLong> {
    let headers = headers(&parts.headers);
    let text = if body.is_empty() || is_text(&headers) {
        std::str::from_utf8(body).ok()
    } else {
        None
    };
    let mut answer = empty(gateway, parts.status, &headers);
    let head = serde_json::to_vec(&answer).map_or(0, |json| json.len());
    let bytes_max = bytes_max(gateway);
    let base64_bytes = head + body.len().div_ceil(3) * 4;
    match text {
        Some(text) if fits(text, bytes_max.saturating_sub(head)) => {
            text.clone_into(&mut answer.body);
        }
        // Text with many escaped characters can be longer than base64.
        _ if base64_bytes <= bytes_max => {
            answer.is_base64_encoded = true;
            answer.body = BASE64_STANDARD.encode(body);
        }
        _ => {
            return Err(TooLong {
                bytes: base64_bytes,
                bytes_max,
            });
        }
    }
    Ok(answer)
}

/// Whether the text has at most `bytes_max` bytes as JSON.
fn fits(text: &str, bytes_max: usize) -> bool {
    let escaped = || serde_json::to_string(text).map_or(usize::MAX, |json| json.len());
    text.len() * ESCAPED_BYTES_MAX <= bytes_max || escaped() <= bytes_max
}

fn empty(gateway: Gateway, status: StatusCode, headers: &HeaderMap) -> Answer {
    let pairs = headers
        .iter()
        .filter_map(|(name, value)| Some((name.to_string(), value.to_str().ok()?.to_owned())));
    let is_balancer = matches!(gateway, Gateway::Balancer { .. });
    let status_description = is_balancer.then(|| status.to_string());
    let mut answer = Answer {
        status_code: status.as_u16(),
        status_description,
        ..Answer::default()
    };
    match gateway {
        Gateway::Balancer {
            multi_value_headers: true,
        } => {
            answer.multi_value_headers = pairs.map(|(name, value)| (name, [value])).collect();
        }
        _ => answer.headers = pairs.collect(),
    }
    answer
}

/// Whether the headers describe text that is not compressed.
fn is_text(headers: &HeaderMap) -> bool {
    let Some(kind) = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok())
    else {
        return false;
    };
    let kind = kind
        .split(';')
        .next()
        .unwrap_or_default()
        .trim()
        .to_ascii_lowercase();
    let is_text =
        kind.starts_with("text/") || kind == "application/json" || kind.ends_with("+json");
    is_text && !headers.contains_key(header::CONTENT_ENCODING)
}

#[cfg(test)]
mod tests {
    use http::Response;

    use super::*;

    fn parts(status: u16, headers: &[(&str, &str)]) -> Parts {
        let mut response = Response::builder().status(status);
        for (name, value) in headers {
            response = response.header(*name, *value);
        }
        response.body(()).unwrap().into_parts().0
    }

    fn json(gateway: Gateway, parts: &Parts, body: &[u8]) -> serde_json::Value {
        serde_json::to_value(whole(gateway, parts, body).unwrap()).unwrap()
    }

    #[test]
    fn repeated_headers_are_joined_and_connection_headers_removed() {
        let parts = parts(
            200,
            &[
                ("vary", "origin"),
                ("vary", "accept"),
                ("connection", "close"),
                ("transfer-encoding", "chunked"),
                ("content-length", "3"),
                ("content-type", "text/plain"),
            ],
        );
        let answer = json(Gateway::FunctionUrl, &parts, b"abc");
        let expected = serde_json::json!({
            "statusCode": 200,
            "headers": { "vary": "origin, accept", "content-type": "text/plain" },
            "isBase64Encoded": false,
            "body": "abc",
        });
        assert_eq!(answer, expected);
    }

    #[test]
    fn text_is_sent_as_text_and_other_bodies_as_base64() {
        let table: [(&str, &[u8], bool); 7] = [
            ("application/json", "{\"é\":1}".as_bytes(), false),
            ("application/problem+json; charset=utf-8", b"{}", false),
            ("text/event-stream", b"data: x\n\n", false),
            ("text/plain", b"\xff\xfe", true),
            ("application/protobuf", b"plain", true),
            ("s2s/proto", &[0, 0, 1], true),
            ("", b"", false),
        ];
        for (kind, body, is_base64) in table {
            let headers: &[(&str, &str)] = if kind.is_empty() {
                &[]
            } else {
                &[("content-type", kind)]
            };
            let answer = json(Gateway::HttpApi, &parts(200, headers), body);
            assert_eq!(answer["isBase64Encoded"], is_base64, "{kind}");
            let sent = answer["body"].as_str().unwrap();
            let sent = if is_base64 {
                BASE64_STANDARD.decode(sent).unwrap()
            } else {
                sent.as_bytes().to_vec()
            };
            assert_eq!(sent, body, "{kind}");
        }
        let compressed = parts(
            200,
            &[("content-type", "text/plain"), ("content-encoding", "gzip")],
        );
        assert_eq!(
            json(Gateway::RestApi, &compressed, b"x")["isBase64Encoded"],
            true
        );
    }

    #[test]
    fn a_response_without_a_content_type_is_not_labelled_as_json() {
        let answer = json(
            Gateway::FunctionUrl,
            &parts(202, &[("content-length", "0")]),
            b"",
        );
        assert_eq!(
            answer["headers"],
            serde_json::json!({ "content-type": "application/octet-stream" })
        );
        assert_eq!(
            (&answer["body"], &answer["isBase64Encoded"]),
            (&"".into(), &false.into())
        );
    }

    #[test]
    fn a_load_balancer_gets_the_header_format_of_its_target_group() {
        for multi_value_headers in [false, true] {
            let answer = json(
                Gateway::Balancer {
                    multi_value_headers,
                },
                &parts(404, &[]),
                b"",
            );
            assert_eq!(answer["statusDescription"], "404 Not Found");
            assert_eq!(answer.get("headers").is_none(), multi_value_headers);
            assert_eq!(
                answer.get("multiValueHeaders").is_some(),
                multi_value_headers
            );
        }
    }

    #[test]
    fn responses_up_to_the_limit_of_the_gateway_are_accepted() {
        let text = parts(200, &[("content-type", "application/json")]);
        let bytes = parts(200, &[("content-type", "application/protobuf")]);
        for (gateway, bytes_max) in [
            (Gateway::FunctionUrl, BYTES_MAX),
            (
                Gateway::Balancer {
                    multi_value_headers: false,
                },
                BALANCER_BYTES_MAX,
            ),
        ] {
            for len in [bytes_max / 8, bytes_max / 2, bytes_max * 3 / 4 - 1_000] {
                for (parts, body) in [
                    (&text, vec![b'a'; len]),
                    (&text, vec![b'"'; len]),
                    (&text, vec![1; len]),
                    (&bytes, vec![0xff; len]),
                ] {
                    let sent = serde_json::to_vec(&whole(gateway, parts, &body).unwrap()).unwrap();
                    assert!(sent.len() <= bytes_max, "{len}");
                }
            }
            assert!(whole(gateway, &text, &vec![b'a'; bytes_max - 1_000]).is_ok());
            for (parts, body) in [
                (&text, vec![b'"'; bytes_max]),
                (&bytes, vec![0; bytes_max * 3 / 4]),
            ] {
                let TooLong {
                    bytes,
                    bytes_max: told,
                } = whole(gateway, parts, &body).unwrap_err();
                assert!(bytes > told && told == bytes_max, "{bytes}");
            }
        }
    }
}
