//! Extractors for buckets, streams and snapshots in paths.
//!
//! Every handler of a stream or a snapshot uses one of them. So they also refuse misspelled headers, and the conditions
//! that the handler would ignore.

use std::borrow::Cow;

use axum::extract::FromRequestParts;
use http::{Method, Uri, request::Parts};

use crate::api::durable::error::{Error, Result};
use crate::api::http::request::foreign_names::{self, Write};
use crate::api::http::request::header_spelling;
use crate::api::http::request::uri::{echo, path_segment, percent_decode};
use crate::api::http::security::access::Access;
use crate::api::{durable::header_names, durable::position, state::Api};
use crate::service::Service;
use crate::service::durable::{DurableRef, MissingBucket};
use crate::types::access::Operation;
use crate::types::limits::BUCKET_STREAM_NAME_BYTES_MAX;
use crate::types::name::{BucketName, StreamName};
use crate::types::subscription::DEFAULT_BUCKET;

/// Prefix that the protocol reserves for its own services.
const RESERVED: &str = "__ds";
/// Prefix of the paths for clients without buckets.
const ANY_PATH: &str = "/v1/stream/";
/// Prefix of the paths with buckets.
const BUCKETS: &str = "/ds/";

/// The stream in the path.
pub(crate) struct StreamInPath(pub(crate) DurableRef);

/// Checks that the client may use these operations on a stream. Yields the stream with its stored name.
pub(crate) fn authorize<'a>(
    access: &'a Access,
    operations: &[Operation],
    stream: DurableRef,
) -> Result<(&'a Service, DurableRef)> {
    let (service, name) = access.stream(operations, &stream.bucket, &stream.name)?;
    Ok((service, DurableRef { name, ..stream }))
}

/// Like [`authorize`], for a request that reads, and whose query may filter a feed.
pub(crate) async fn authorize_read<'a>(
    access: &'a Access,
    operation: Operation,
    stream: DurableRef,
    uri: &Uri,
) -> Result<(Cow<'a, Service>, DurableRef)> {
    let (service, name) = access
        .reading(operation, &stream.bucket)
        .stream(&stream.name, uri)
        .await?;
    Ok((service, DurableRef { name, ..stream }))
}

/// The stream in the path of a snapshot, and the offset of the snapshot, if the path contains one.
pub(crate) struct SnapshotInPath(pub(crate) DurableRef, pub(crate) Option<u64>);

/// The bucket in the path.
pub(crate) struct BucketInPath(pub(crate) BucketName);

impl FromRequestParts<Api> for StreamInPath {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _api: &Api) -> Result<Self> {
        header_spelling::check(&parts.headers, &header_names::OF_REQUESTS)?;
        if parts.method == Method::PUT {
            foreign_names::check_headers(&parts.headers, Write::DurableCreation)?;
        } else if !parts.method.is_safe() {
            foreign_names::check_headers(&parts.headers, Write::Durable)?;
        }
        parse(parts.uri.path()).map(Self)
    }
}

impl FromRequestParts<Api> for SnapshotInPath {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _api: &Api) -> Result<Self> {
        header_spelling::check(&parts.headers, &header_names::OF_REQUESTS)?;
        if !parts.method.is_safe() {
            foreign_names::check_headers(&parts.headers, Write::Durable)?;
        }
        let path = parts.uri.path();
        let offset = path_segment(path, 4).map_err(Error::bad_request)?;
        let at = match offset.as_str() {
            "" => None,
            text => Some(position::parse(text).ok_or_else(|| {
                Error::bad_request(format!(
                    "the path of a snapshot must end with an offset, got `{}`",
                    echo(text)
                ))
            })?),
        };
        Ok(Self(with_bucket(path)?, at))
    }
}

impl FromRequestParts<Api> for BucketInPath {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _api: &Api) -> Result<Self> {
        let name = path_segment(parts.uri.path(), 1).map_err(Error::bad_request)?;
        Ok(Self(BucketName::try_from(name.as_str())?))
    }
}

/// Parses the path of a stream, with either prefix.
pub(crate) fn parse(path: &str) -> Result<DurableRef> {
    match (path.strip_prefix(ANY_PATH), path.strip_prefix(BUCKETS)) {
        (Some(rest), _) => any_path(&percent_decode(rest).map_err(Error::bad_request)?),
        (None, Some(rest)) if rest.split('/').count() == 2 => with_bucket(path),
        (None, _) => Err(Error::bad_request(format!(
            "`{}` is not the path of a stream",
            echo(path)
        ))),
    }
}

/// Parses a path without a fixed structure. The first part is the bucket if it is a valid bucket name. Otherwise the whole
/// path is a stream name in the default bucket.
pub(super) fn any_path(path: &str) -> Result<DurableRef> {
    if path.split('/').next() == Some(RESERVED) {
        return Err(Error::bad_request(format!(
            "paths under `{RESERVED}` are reserved for subscriptions"
        )));
    }
    let split = path.split_once('/').filter(|(_, rest)| !rest.is_empty());
    let split = split.and_then(|(first, rest)| Some((BucketName::try_from(first).ok()?, rest)));
    let (bucket, name) = match split {
        Some((bucket, rest)) => (bucket, StreamName::try_from(rest)?),
        None => (
            BucketName::try_from(DEFAULT_BUCKET)?,
            StreamName::try_from(path)?,
        ),
    };
    Ok(DurableRef {
        bucket,
        name,
        missing_bucket: MissingBucket::Create,
    })
}

fn with_bucket(path: &str) -> Result<DurableRef> {
    let bucket = BucketName::try_from(&*path_segment(path, 1).map_err(Error::bad_request)?)?;
    let name = path_segment(path, 2).map_err(Error::bad_request)?;
    if name.contains('/') || name.contains("..") || name == "streams" {
        return Err(Error::bad_request(format!(
            "stream name must not contain `/` or `..`, and must not be `streams`, got `{}`",
            echo(&name)
        )));
    }
    let bytes = bucket.as_str().len() + 1 + name.len();
    if bytes > BUCKET_STREAM_NAME_BYTES_MAX {
        return Err(Error::bad_request(format!(
            "bucket and stream name must be at most {BUCKET_STREAM_NAME_BYTES_MAX} bytes long together, got {bytes}"
        )));
    }
    Ok(DurableRef {
        bucket,
        name: StreamName::try_from(&*name)?,
        missing_bucket: MissingBucket::Refuse,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(path: &str) -> Option<(String, String)> {
        let DurableRef { bucket, name, .. } = parse(path).ok()?;
        Some((bucket.to_string(), name.to_string()))
    }

    #[test]
    fn a_path_contains_a_bucket_and_a_stream() {
        let table = [
            ("/v1/stream/x", ("_default", "x")),
            ("/v1/stream/abcd/b/c", ("abcd", "b/c")),
            ("/v1/stream/abcd/b%2Fc", ("abcd", "b/c")),
            (
                "/v1/stream/yjs/a/docs/.updates",
                ("_default", "yjs/a/docs/.updates"),
            ),
            ("/v1/stream/abcd/", ("_default", "abcd/")),
            ("/v1/stream/streams/a%20b", ("streams", "a b")),
            ("/ds/abcd/x", ("abcd", "x")),
            ("/ds/_default/%C3%A9", ("_default", "é")),
        ];
        for (path, (bucket, name)) in table {
            assert_eq!(
                names(path),
                Some((bucket.to_owned(), name.to_owned())),
                "{path}"
            );
        }
        let long = format!("/ds/abcd/{}", "x".repeat(118));
        for bad in [
            "/v1/stream/",
            "/v1/stream/a%00",
            "/v1/stream/%zz",
            "/v1/stream/__ds/jwks.json",
            "/ds/abc/x",
            "/ds/abcd/",
            "/ds/abcd/streams",
            "/ds/abcd/a%2Fb",
            "/ds/abcd/a..b",
            "/ds/abcd/a/b",
            "/elsewhere/x",
            &long,
        ] {
            assert_eq!(names(bad), None, "{bad}");
        }
    }
}
