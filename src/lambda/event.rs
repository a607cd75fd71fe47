//! Converts events of Lambda gateways to HTTP requests (*pure*).
//!
//! `lambda_http` does the conversion. Its URI is replaced, because it resolves `.` and `..` and adds the stage: a name
//! must select the same stream through every gateway. The gateways use different fields:
//!
//! | Gateway | Path | Query | Encoding of the path |
//! |---|---|---|---|
//! | Function URL | `rawPath` | `rawQueryString` | as sent |
//! | HTTP API (payload 2.0) | `rawPath`, with the stage unless it is `$default` | `rawQueryString` | decoded |
//! | HTTP API (payload 1.0) | `path`, with the stage unless it is `$default` | maps of decoded pairs | decoded |
//! | REST API | `path`, without the stage | maps of decoded pairs | as sent |
//! | Load balancer | `path` | maps of pairs as sent | as sent |
//!
//! A decoded path is ambiguous if a name contains `/`, `?`, `#` or `%`. Such requests are rejected if the ambiguity can
//! be detected, which is not always possible. These names need a gateway that does not decode paths. A `/` is left to the
//! router, which alone knows whether a path has too many segments.

use std::panic::{AssertUnwindSafe, catch_unwind};

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, Uri, header, uri::PathAndQuery};
use lambda_http::aws_lambda_events::alb::AlbTargetGroupRequest;
use lambda_http::aws_lambda_events::apigw::{ApiGatewayProxyRequest, ApiGatewayV2httpRequest};
use lambda_http::aws_lambda_events::query_map::QueryMap;
use lambda_http::{RequestExt, request::LambdaRequest};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::api::MalformedRequest;

/// Characters to encode in a segment of a decoded path: all that are not valid in a segment.
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b'+')
    .remove(b':');

/// Prefix of the paths of the API.
const API: &str = "/v1/";

/// The fields that tell who has sent an event. Even an invalid request needs a response in the format of its gateway.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Sender {
    version: Option<String>,
    raw_path: Option<IgnoredAny>,
    path: Option<IgnoredAny>,
    multi_value_headers: Option<IgnoredAny>,
    request_context: Option<Context>,
    /// Service that sent an event other than an HTTP request; see [`NotHttp`].
    source: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Context {
    domain_name: Option<String>,
    stage: Option<String>,
    /// A field that only payload format 2.0 has, which identifies that format.
    http: Option<IgnoredAny>,
    elb: Option<IgnoredAny>,
}

impl Context {
    /// What precedes every path at the address that AWS gives an API. Addresses in responses need it.
    fn stage_prefix(&self) -> Option<HeaderValue> {
        self.domain_name
            .as_ref()
            .filter(|domain| domain.contains(".execute-api."))?;
        let stage = self.stage.as_ref().filter(|stage| *stage != "$default")?;
        HeaderValue::try_from(format!("/{stage}")).ok()
    }
}

/// Service between the client and the function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gateway {
    /// Function URL, or an emulator of one.
    FunctionUrl,
    /// HTTP API of API Gateway.
    HttpApi,
    /// REST API of API Gateway.
    RestApi,
    /// Application Load Balancer.
    Balancer {
        /// Setting of the target group: headers have several values, in requests and responses.
        multi_value_headers: bool,
    },
}

/// A request and its gateway.
#[derive(Debug)]
pub(crate) struct GatewayRequest {
    pub(crate) gateway: Gateway,
    /// The valid headers. An invalid request is authenticated too, before it is rejected.
    pub(crate) headers: HeaderMap,
    pub(crate) request: Result<Request<Bytes>, MalformedRequest>,
}

/// Error for an event that is not an HTTP request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the event{} is not an HTTP request: invoke this function through a Function URL, API Gateway or a load balancer",
    of(.source_name)
)]
pub(crate) struct NotHttp {
    source_name: Option<String>,
}

fn of(source: &Option<String>) -> String {
    source
        .as_ref()
        .map(|source| format!(" of `{source}`"))
        .unwrap_or_default()
}

impl GatewayRequest {
    /// Converts the JSON of an event to a request.
    pub(crate) fn parse(json: &[u8]) -> Result<Self, NotHttp> {
        let sender: Sender = serde_json::from_slice(json).unwrap_or_default();
        let (Some(gateway), Some(context)) = (sender.gateway(), sender.request_context) else {
            return Err(NotHttp {
                source_name: sender.source,
            });
        };
        let event = Event::parse(json, &context);
        let headers = event
            .as_ref()
            .map(|event| event.headers.clone())
            .unwrap_or_default();
        let request = event.and_then(|event| event.into_request(gateway, &context));
        Ok(Self {
            gateway,
            headers,
            request,
        })
    }
}

impl Sender {
    fn gateway(&self) -> Option<Gateway> {
        let context = self.request_context.as_ref()?;
        self.raw_path.or(self.path)?;
        Some(if context.http.is_some() {
            match context.domain_name.as_deref() {
                Some(domain) if !is_function_url(domain) => Gateway::HttpApi,
                _ => Gateway::FunctionUrl,
            }
        } else if context.elb.is_some() {
            Gateway::Balancer {
                multi_value_headers: self.multi_value_headers.is_some(),
            }
        } else if self.version.as_deref() == Some("1.0") {
            Gateway::HttpApi
        } else {
            Gateway::RestApi
        })
    }
}

/// An HTTP event. Its body and raw query are kept from `lambda_http`, which panics if they are invalid.
struct Event {
    head: LambdaRequest,
    headers: HeaderMap,
    raw_query: Option<String>,
    body: Result<Bytes, MalformedRequest>,
}

impl Event {
    fn parse(json: &[u8], context: &Context) -> Result<Self, MalformedRequest> {
        if context.http.is_some() {
            let mut event: ApiGatewayV2httpRequest = deserialize(json)?;
            let headers = event.headers.clone();
            let body = decode(event.body.take(), event.is_base64_encoded, &headers);
            let raw_query = event.raw_query_string.take();
            Ok(Self {
                head: LambdaRequest::ApiGatewayV2(event),
                headers,
                raw_query,
                body,
            })
        } else if context.elb.is_some() {
            let mut event: AlbTargetGroupRequest = deserialize(json)?;
            let headers = merge(&mut event.headers, &event.multi_value_headers);
            let body = decode(event.body.take(), event.is_base64_encoded, &headers);
            // Keep the parameters percent-encoded, because decoding would replace invalid UTF-8.
            let all = std::mem::take(&mut event.multi_value_query_string_parameters);
            let last = std::mem::take(&mut event.query_string_parameters);
            let raw_query = Some(query(
                if all.is_empty() { &last } else { &all },
                str::to_owned,
            ));
            Ok(Self {
                head: LambdaRequest::Alb(event),
                headers,
                raw_query,
                body,
            })
        } else {
            let mut event: ApiGatewayProxyRequest = deserialize(json)?;
            let headers = merge(&mut event.headers, &event.multi_value_headers);
            let body = decode(event.body.take(), event.is_base64_encoded, &headers);
            Ok(Self {
                head: LambdaRequest::ApiGatewayV1(event),
                headers,
                raw_query: None,
                body,
            })
        }
    }

    fn into_request(
        self,
        gateway: Gateway,
        context: &Context,
    ) -> Result<Request<Bytes>, MalformedRequest> {
        let stage = context.stage.as_deref();
        let converted = catch_unwind(AssertUnwindSafe(|| lambda_http::Request::from(self.head)));
        let request = converted.map_err(|_panic| {
            MalformedRequest::Path("the scheme, host, path and query do not form a URL".to_owned())
        })?;
        let path = request.raw_http_path();
        let path = match gateway {
            Gateway::FunctionUrl | Gateway::Balancer { .. } => path.to_owned(),
            Gateway::RestApi => without_stage(path, stage).to_owned(),
            Gateway::HttpApi => encode_again(without_stage(path, stage))?,
        };
        let query = self
            .raw_query
            .unwrap_or_else(|| query(&request.query_string_parameters(), encode));
        let (mut parts, _) = request.into_parts();
        // A Function URL passes on a `+` as a bare space, which a URI cannot contain.
        parts.uri = uri(&path, &query.replace(' ', "%20"))?;
        if let Some(prefix) = context.stage_prefix() {
            parts.headers.entry("x-forwarded-prefix").or_insert(prefix);
        }
        // These two headers describe the connection between the client and the gateway.
        parts.headers.remove(header::CONTENT_LENGTH);
        parts.headers.remove(header::TRANSFER_ENCODING);
        Ok(Request::from_parts(parts, self.body?))
    }
}

/// Parses an event. An error names the invalid field but not its value, which may be a token.
fn deserialize<T: DeserializeOwned>(json: &[u8]) -> Result<T, MalformedRequest> {
    serde_path_to_error::deserialize(&mut serde_json::Deserializer::from_slice(json)).map_err(
        |error| {
            let field = error.path().to_string();
            let why = format!(
                "`{}` in the event of the gateway is invalid or incomplete",
                field.escape_debug()
            );
            match field.split(['.', '[']).next() {
                Some("headers" | "multiValueHeaders" | "cookies") => MalformedRequest::Header(why),
                Some("queryStringParameters" | "multiValueQueryStringParameters") => {
                    MalformedRequest::Query(why)
                }
                Some("body") => MalformedRequest::Body(why),
                _ => MalformedRequest::Path(why),
            }
        },
    )
}

fn decode(
    body: Option<String>,
    is_base64: bool,
    headers: &HeaderMap,
) -> Result<Bytes, MalformedRequest> {
    let text = body.unwrap_or_default();
    if !is_base64 {
        check_unaltered(&text, headers)?;
        return Ok(text.into());
    }
    let invalid = |error| {
        MalformedRequest::Body(format!(
            "the gateway sent a body with invalid base64: {error}"
        ))
    };
    BASE64_STANDARD
        .decode(text)
        .map(Bytes::from)
        .map_err(invalid)
}

/// Fails if the gateway has replaced bytes of a body. It passes text as a JSON string, which can only hold UTF-8.
///
/// A client can send U+FFFD itself, and a gateway can change the length by decompressing. So only both together count.
fn check_unaltered(text: &str, headers: &HeaderMap) -> Result<(), MalformedRequest> {
    let sent = headers
        .get(header::CONTENT_LENGTH)
        .and_then(|length| length.to_str().ok()?.parse::<usize>().ok());
    match sent {
        Some(sent) if sent != text.len() && text.contains(char::REPLACEMENT_CHARACTER) => {
            Err(MalformedRequest::Body(format!(
                "the gateway has replaced bytes of the body that are not UTF-8, so {} bytes have arrived instead of \
                 {sent}: send text as uncompressed UTF-8 with whole characters, and other bytes with a binary content \
                 type such as `application/octet-stream`",
                text.len()
            )))
        }
        _ => Ok(()),
    }
}

/// Completes the map that has the last value of each header, because `lambda_http` prefers it. Returns the result.
fn merge(last_values: &mut HeaderMap, all_values: &HeaderMap) -> HeaderMap {
    last_values.extend(all_values.clone());
    last_values.clone()
}

/// Writes parameters as a query, ordered by name.
fn query(parameters: &QueryMap, encode: fn(&str) -> String) -> String {
    let mut pairs: Vec<_> = parameters.iter().collect();
    pairs.sort_by_key(|(name, _)| *name);
    let pairs: Vec<_> = pairs
        .iter()
        .map(|(name, value)| format!("{}={}", encode(name), encode(value)))
        .collect();
    pairs.join("&")
}

fn encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Whether the domain is that of a Function URL, or of an emulator on this machine.
fn is_function_url(domain: &str) -> bool {
    let host = domain
        .rsplit_once(':')
        .filter(|(_, port)| port.bytes().all(|b| b.is_ascii_digit()));
    let host = host.map_or(domain, |(host, _)| host);
    domain.contains(".lambda-url.")
        || matches!(host, "localhost" | "127.0.0.1" | "[::1]" | "0.0.0.0")
}

/// Removes the stage from the start of a path. A path that already starts like one of the API is returned unchanged,
/// unless another one follows.
fn without_stage<'a>(path: &'a str, stage: Option<&str>) -> &'a str {
    let rest = stage.and_then(|stage| path.strip_prefix('/')?.strip_prefix(stage));
    match rest {
        Some(rest)
            if rest.starts_with(API) || (rest.starts_with('/') && !path.starts_with(API)) =>
        {
            rest
        }
        _ => path,
    }
}

/// Encodes a decoded path, or returns an error if it is ambiguous.
fn encode_again(path: &str) -> Result<String, MalformedRequest> {
    if path.contains(['?', '#', '%', char::REPLACEMENT_CHARACTER]) {
        return Err(MalformedRequest::ambiguous_name());
    }
    let encoded = path
        .split('/')
        .map(|segment| utf8_percent_encode(segment, SEGMENT).to_string());
    Ok(encoded.collect::<Vec<_>>().join("/"))
}

fn uri(path: &str, query: &str) -> Result<Uri, MalformedRequest> {
    let invalid = |why: &str| format!("it cannot be part of a URI: {why}");
    let parse = |text: &str| PathAndQuery::try_from(text).map_err(|error| error.to_string());
    if !path.starts_with('/') || path.contains(['?', '#']) {
        return Err(MalformedRequest::Path(invalid(
            "a path starts with `/` and does not contain `?` or `#`",
        )));
    }
    let bare = parse(path).map_err(|why| MalformedRequest::Path(invalid(&why)))?;
    if query.contains('#') {
        return Err(MalformedRequest::Query(invalid(
            "a query does not contain `#`",
        )));
    }
    let whole = match query {
        "" => bare,
        query => parse(&format!("{path}?{query}"))
            .map_err(|why| MalformedRequest::Query(invalid(&why)))?,
    };
    Ok(Uri::from(whole))
}

#[cfg(test)]
mod tests;
