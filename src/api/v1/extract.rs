//! Extractors for names, request tokens, queries and JSON bodies.
//!
//! They replace the extractors of axum, so that a malformed request gets the error codes of the S2 API, and a misspelled
//! name or an unsupported condition is refused instead of ignored.

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Request};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Uri, header, request::Parts};
use serde::de::DeserializeOwned;

use crate::api::http::request::foreign_names::Write;
use crate::api::http::request::{body, uri};
use crate::api::v1::error::{Code, Error, Result};
use crate::api::v1::mistaken_settings::{Configuration, parse_configuration};
use crate::api::v1::object::parse;
use crate::api::{state::Api, v1::headers};
use crate::service::s2::StreamRef;
use crate::types::limits::{JSON_APPEND_BYTES_MAX, LIST_PAGE_NAMES_MAX, REQUEST_BODY_BYTES_MAX};
use crate::types::name::{BasinName, NamePart, RequestToken, StreamName};
use crate::types::{error::Invalid, stream::ListRequest};

/// Path segment with the name: `/v1/basins/{basin}`, `/v1/streams/{stream}/records`.
const NAME_SEGMENT: usize = 2;
/// Path segment with the stream in `/v1/basins/{basin}/streams/{stream}`.
const STREAM_SEGMENT: usize = 4;

/// The basin of a request: from the header `s2-basin`, else from the query parameter `basin`, else from the host.
pub(crate) struct BasinHeader(pub(crate) BasinName);

/// The name of a basin or stream in the path.
pub(crate) struct InPath<T>(pub(crate) T);

/// `s2-request-token`.
pub(crate) struct Token(pub(crate) Option<RequestToken>);

/// The query.
pub(crate) struct Query(pub(crate) uri::Query);

/// A JSON body.
pub(crate) struct Json<T>(pub(crate) T);

/// An optional JSON body.
pub(crate) struct OptionalJson<T>(pub(crate) T);

/// A JSON body with a [`Configuration`].
pub(crate) struct ConfigJson<T>(pub(crate) T);

/// An optional JSON body with a [`Configuration`].
pub(crate) struct OptionalConfigJson<T>(pub(crate) T);

impl FromRequestParts<Api> for BasinHeader {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _api: &Api) -> Result<Self> {
        headers::check_spelling(&parts.headers)?;
        if parts.headers.contains_key(headers::BASIN) {
            return headers::basin(&parts.headers).map(Self);
        }
        // `EventSource` cannot send headers.
        let query = uri::Query::new(parts.uri.query().unwrap_or_default());
        if let Some(name) = query.text("basin")? {
            return BasinName::try_from(&*name)
                .map(Self)
                .map_err(|Invalid(why)| {
                    Error::new(Code::BadQuery, format!("query parameter `basin`: {why}"))
                });
        }
        if let Some(name) = headers::basin_in_host(&parts.uri, &parts.headers) {
            // A request that is forwarded to another server loses its host, but keeps this header.
            let value = HeaderValue::from_str(name.as_str())
                .expect("the name of a basin is printable ASCII");
            parts.headers.insert(headers::BASIN, value);
        }
        headers::basin(&parts.headers).map(Self)
    }
}

impl<T> FromRequestParts<Api> for InPath<T>
where
    T: for<'a> TryFrom<&'a str, Error = Invalid>,
{
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _api: &Api) -> Result<Self> {
        name_in_path(&parts.uri, NAME_SEGMENT).map(Self)
    }
}

impl FromRequestParts<Api> for Token {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _api: &Api) -> Result<Self> {
        headers::check_spelling(&parts.headers)?;
        headers::request_token(&parts.headers).map(Self)
    }
}

impl FromRequestParts<Api> for Query {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _api: &Api) -> Result<Self> {
        Ok(Self(uri::Query::new(parts.uri.query().unwrap_or_default())))
    }
}

/// Reads the body of an append in JSON, which may be larger than other bodies.
pub(crate) async fn json_append_bytes(api: &Api, headers: &HeaderMap, body: Body) -> Result<Bytes> {
    let limits = api.options.body_limits(JSON_APPEND_BYTES_MAX);
    body::read(headers, body, limits)
        .await
        .map_err(|error| Error::from_body(&error, Code::BadJson))
}

/// Reads a body. `malformed` is the code for a corrupt one.
pub(crate) async fn body_bytes(
    api: &Api,
    headers: &HeaderMap,
    body: Body,
    malformed: Code,
) -> Result<Bytes> {
    let limits = api.options.body_limits(REQUEST_BODY_BYTES_MAX);
    body::read(headers, body, limits)
        .await
        .map_err(|error| Error::from_body(&error, malformed))
}

impl<T: DeserializeOwned> FromRequest<Api> for Json<T> {
    type Rejection = Error;

    async fn from_request(request: Request, api: &Api) -> Result<Self> {
        json_body(request, api, |json| parse(json)).await.map(Self)
    }
}

impl<T: DeserializeOwned + Default> FromRequest<Api> for OptionalJson<T> {
    type Rejection = Error;

    async fn from_request(request: Request, api: &Api) -> Result<Self> {
        optional_json_body(request, api, |json| parse(json))
            .await
            .map(Self)
    }
}

impl<T: Configuration> FromRequest<Api> for ConfigJson<T> {
    type Rejection = Error;

    async fn from_request(request: Request, api: &Api) -> Result<Self> {
        json_body(request, api, parse_configuration).await.map(Self)
    }
}

impl<T: Configuration + Default> FromRequest<Api> for OptionalConfigJson<T> {
    type Rejection = Error;

    async fn from_request(request: Request, api: &Api) -> Result<Self> {
        optional_json_body(request, api, parse_configuration)
            .await
            .map(Self)
    }
}

async fn json_body<T>(request: Request, api: &Api, parse: fn(&[u8]) -> Result<T>) -> Result<T> {
    let (parts, body) = request.into_parts();
    headers::check_foreign(&parts.headers, Write::Other)?;
    headers::check_json_content_type(&parts.headers)?;
    parse(&body_bytes(api, &parts.headers, body, Code::BadJson).await?)
}

async fn optional_json_body<T: Default>(
    request: Request,
    api: &Api,
    parse: fn(&[u8]) -> Result<T>,
) -> Result<T> {
    let (parts, body) = request.into_parts();
    headers::check_foreign(&parts.headers, Write::Other)?;
    let json = body_bytes(api, &parts.headers, body, Code::BadJson).await?;
    if json.is_empty() {
        return Ok(T::default());
    }
    // `curl -T` sends a file without a content type.
    if parts.headers.contains_key(header::CONTENT_TYPE) {
        headers::check_json_content_type(&parts.headers)?;
    }
    parse(&json)
}

/// The name in `/v1/basins/{basin}/streams/{stream}`, or below a bucket.
pub(crate) fn stream_name(uri: &Uri) -> Result<StreamName> {
    name_in_path(uri, STREAM_SEGMENT)
}

/// Decodes and checks the name in a segment of the path. The extractor of axum accepts names that must be rejected.
fn name_in_path<T>(uri: &Uri, segment: usize) -> Result<T>
where
    T: for<'a> TryFrom<&'a str, Error = Invalid>,
{
    let bad = |why: String| Error::new(Code::BadPath, why);
    let name = uri::path_segment(uri.path(), segment)
        .map_err(|why| bad(format!("the name in the path cannot be decoded: {why}")))?;
    T::try_from(name.as_str()).map_err(|Invalid(why)| bad(why))
}

/// The stream of a request, with the configuration and the key in its headers.
pub(crate) fn stream_ref(
    basin: BasinName,
    name: StreamName,
    headers: &HeaderMap,
) -> Result<StreamRef> {
    let key = headers::encryption_key(headers)?;
    Ok(StreamRef {
        basin,
        name,
        config: headers::stream_config(headers)?,
        key,
    })
}

/// Parses a part of a name in the query; empty by default.
fn name_part<N: NamePart>(query: &uri::Query, name: &'static str) -> Result<N> {
    let text = query.text(name)?.unwrap_or_default();
    N::parse(&text, name).map_err(|Invalid(why)| Error::new(Code::BadQuery, why))
}

/// Parses the query of a list of basins or streams.
pub(crate) fn list_request<N: NamePart>(query: &uri::Query) -> Result<ListRequest<N>> {
    let asked = query
        .u64("limit")?
        .and_then(|limit| usize::try_from(limit).ok());
    Ok(ListRequest {
        prefix: name_part(query, "prefix")?,
        start_after: name_part(query, "start_after")?,
        limit: asked
            .filter(|limit| (1..=LIST_PAGE_NAMES_MAX).contains(limit))
            .unwrap_or(LIST_PAGE_NAMES_MAX),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::v1::error::HttpError;
    use crate::types::name::{BasinNamePart, StreamNamePart};

    fn stream_list(query: &str) -> Result<ListRequest<StreamNamePart>> {
        list_request(&uri::Query::new(query))
    }

    #[test]
    fn a_limit_outside_1_to_1000_becomes_1000() {
        for (query, limit) in [
            ("", 1000),
            ("limit=0", 1000),
            ("limit=1", 1),
            ("limit=1000", 1000),
            ("limit=1001", 1000),
            ("limit=18446744073709551615", 1000),
        ] {
            assert_eq!(stream_list(query).unwrap().limit, limit, "{query}");
        }
    }

    #[test]
    fn the_prefix_and_start_of_a_list_are_checked() {
        let request = stream_list("prefix=a%2F&start_after=a%2Fb+c&other=1").unwrap();
        assert_eq!(
            (request.prefix.as_str(), request.start_after.as_str()),
            ("a/", "a/b c")
        );
        for (query, part) in [
            ("prefix=A", "`prefix`"),
            ("start_after=-a", "`start_after`"),
            ("prefix=%ff", "`prefix`"),
            ("limit=x", "`limit`"),
            ("limit=-1", "`limit`"),
        ] {
            let Err(Error::Coded(HttpError {
                code: Code::BadQuery,
                message,
                ..
            })) = list_request::<BasinNamePart>(&uri::Query::new(query))
            else {
                panic!("{query}")
            };
            assert!(message.contains(part), "{query}: {message}");
        }
        assert!(stream_list("prefix=%00").is_err());
    }
}
