//! An S3 server in the test process: objects with conditional writes under the bucket policy, and bucket settings as they were sent.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, PoisonError};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{DefaultBodyLimit, State};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use percent_encoding::percent_decode_str;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use time::macros::format_description;

use super::bucket_policy;

/// Settings of a bucket that `leat setup` reads and writes.
const SETTINGS: [&str; 7] = [
    "lifecycle",
    "publicAccessBlock",
    "versioning",
    "encryption",
    "object-lock",
    "intelligent-tiering",
    "default-storage-class",
];

/// The refusal of a bucket that has Object Lock with a default retention.
const CHECKSUM_MISSING: &str = "<Error><Code>InvalidRequest</Code>\
    <Message>Object Lock needs the header Content-MD5 or x-amz-checksum-*</Message></Error>";

/// The most keys in one page of a listing, as on S3.
const PAGE_KEYS_MAX: usize = 1_000;

/// A precondition that the server ignores, as some S3-compatible servers do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ignored {
    Nothing,
    IfNoneMatch,
    IfMatch,
    /// `If-Match` matches only without quotes, as in Ceph, and always if there is no object, as in MinIO.
    QuotesAndMissingObjects,
}

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Object>,
    settings: HashMap<&'static str, Bytes>,
}

#[derive(Clone)]
struct Object {
    body: Bytes,
    etag: String,
    modified: OffsetDateTime,
}

impl Object {
    /// Like S3, gives the same ETag to the same content.
    fn new(body: Bytes) -> Self {
        let etag = format!("\"{}\"", &blake3::hash(&body).to_hex()[..32]);
        Self {
            body,
            etag,
            modified: OffsetDateTime::now_utc(),
        }
    }
}

/// Names and values of headers.
pub type Headers = &'static [(&'static str, &'static str)];

#[derive(Clone)]
struct Server {
    demanded: Headers,
    ignored: Ignored,
    buckets: Arc<Mutex<HashMap<String, Bucket>>>,
}

/// Starts a server on a free port of loopback. It runs until the test process ends. Returns `host:port`.
pub fn start(ignored: Ignored) -> String {
    start_with(ignored, &[])
}

/// Like [`start`], with a bucket policy that denies writes of objects without these headers.
pub fn start_demanding(headers: Headers) -> String {
    start_with(Ignored::Nothing, headers)
}

fn start_with(ignored: Ignored, demanded: Headers) -> String {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
    let address = listener.local_addr().expect("bound").to_string();
    listener
        .set_nonblocking(true)
        .expect("a listener can be set to non-blocking");
    let server = Server {
        demanded,
        ignored,
        buckets: Arc::default(),
    };
    let app = Router::new()
        .fallback(respond)
        .layer(DefaultBodyLimit::disable())
        .with_state(server);
    // A runtime of its own: the server outlives the runtime of the test that started it.
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        runtime.block_on(async move {
            let listener = tokio::net::TcpListener::from_std(listener).expect("a listener");
            axum::serve(listener, app).await
        })
    });
    address
}

async fn respond(
    State(server): State<Server>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let path = percent_decode_str(uri.path().trim_start_matches('/'))
        .decode_utf8_lossy()
        .into_owned();
    let (name, key) = path.split_once('/').unwrap_or((&path, ""));
    let query = uri.query().unwrap_or_default().as_bytes();
    let query: HashMap<String, String> = form_urlencoded::parse(query).into_owned().collect();
    let mut buckets = server
        .buckets
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    if key.is_empty() && method == Method::PUT && query.is_empty() {
        let namespace = headers.get("x-amz-bucket-namespace");
        if name.ends_with("-an") != namespace.is_some_and(|name| name == "account-regional") {
            return error(StatusCode::BAD_REQUEST, "InvalidBucketNamespace");
        }
        let bucket = buckets.entry(name.to_owned()).or_default();
        if headers.contains_key("x-amz-bucket-object-lock-enabled") {
            let lock = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>";
            let versions =
                "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
            bucket.settings.extend([
                ("object-lock", lock.into()),
                ("versioning", versions.into()),
            ]);
        }
        return StatusCode::OK.into_response();
    }
    let Some(bucket) = buckets.get_mut(name) else {
        return error(StatusCode::NOT_FOUND, "NoSuchBucket");
    };
    if !key.is_empty() {
        let is_sent =
            |(name, value): &(&str, &str)| headers.get(*name).is_some_and(|sent| sent == value);
        let lock = bucket.settings.get("object-lock");
        let has_retention =
            lock.is_some_and(|xml| String::from_utf8_lossy(xml).contains("<DefaultRetention>"));
        let has_checksum = headers.contains_key("x-amz-checksum-sha256");
        return match method {
            Method::PUT if has_retention && !has_checksum => {
                (StatusCode::BAD_REQUEST, CHECKSUM_MISSING).into_response()
            }
            // Like the S3-compatible servers that know no checksums.
            Method::PUT if has_checksum && !has_retention => {
                error(StatusCode::NOT_IMPLEMENTED, "NotImplemented")
            }
            Method::PUT if !server.demanded.iter().all(is_sent) => {
                error(StatusCode::FORBIDDEN, "AccessDenied")
            }
            Method::PUT => bucket.write(server.ignored, key, &headers, body),
            Method::DELETE => {
                bucket.objects.remove(key);
                StatusCode::NO_CONTENT.into_response()
            }
            _ => bucket.read(key, &headers),
        };
    }
    match SETTINGS
        .into_iter()
        .find(|setting| query.contains_key(*setting))
    {
        Some(setting) => bucket.setting(setting, &method, body),
        None => bucket.list(&query),
    }
}

impl Bucket {
    fn setting(&mut self, setting: &'static str, method: &Method, body: Bytes) -> Response {
        match *method {
            Method::PUT => {
                self.settings.insert(setting, body);
                StatusCode::OK.into_response()
            }
            Method::DELETE => {
                self.settings.remove(setting);
                StatusCode::NO_CONTENT.into_response()
            }
            _ => match self.settings.get(setting) {
                Some(document) => document.clone().into_response(),
                None if setting == "versioning" => "<VersioningConfiguration/>".into_response(),
                None => error(StatusCode::NOT_FOUND, "NoSuchConfiguration"),
            },
        }
    }

    fn list(&self, query: &HashMap<String, String>) -> Response {
        let text = |name: &str| query.get(name).map(String::as_str).unwrap_or_default();
        let after = text("start-after").max(text("continuation-token"));
        let keys_max = text("max-keys")
            .parse()
            .unwrap_or(PAGE_KEYS_MAX)
            .min(PAGE_KEYS_MAX);
        let mut found = self.objects.iter().filter(|(key, _)| {
            key.starts_with(text("prefix")) && (after.is_empty() || key.as_str() > after)
        });
        let mut contents = String::new();
        let mut last = "";
        for (
            key,
            Object {
                body,
                etag,
                modified,
            },
        ) in found.by_ref().take(keys_max)
        {
            let size = body.len();
            let modified = modified.format(&Rfc3339).expect("a date of this century");
            let etag = etag.trim_matches('"');
            write!(
                contents,
                "<Contents><Key>{key}</Key><LastModified>{modified}</LastModified><ETag>&quot;{etag}&quot;</ETag>\
                 <Size>{size}</Size></Contents>"
            )
            .expect("a String takes all text");
            last = key;
        }
        let next = match found.next() {
            Some(_) => format!("<NextContinuationToken>{last}</NextContinuationToken>"),
            None => String::new(),
        };
        let is_truncated = !next.is_empty();
        format!(
            "<ListBucketResult><IsTruncated>{is_truncated}</IsTruncated>{next}{contents}</ListBucketResult>"
        )
        .into_response()
    }

    fn write(&mut self, ignored: Ignored, key: &str, headers: &HeaderMap, body: Bytes) -> Response {
        let is_conditional =
            headers.contains_key("if-none-match") || headers.contains_key("if-match");
        if !is_conditional
            && key
                .split_once('/')
                .is_some_and(|(_prefix, key)| bucket_policy::protects(key))
        {
            return error(StatusCode::FORBIDDEN, "AccessDenied");
        }
        let current = self.objects.get(key);
        if headers.contains_key("if-none-match")
            && ignored != Ignored::IfNoneMatch
            && current.is_some()
        {
            return error(StatusCode::PRECONDITION_FAILED, "PreconditionFailed");
        }
        if let Some(expected) = headers
            .get("if-match")
            .filter(|_| ignored != Ignored::IfMatch)
        {
            let has_quirks = ignored == Ignored::QuotesAndMissingObjects;
            match current.map(|object| object.etag.trim_matches(|c| has_quirks && c == '"')) {
                None if has_quirks => {}
                None => return error(StatusCode::NOT_FOUND, "NoSuchKey"),
                Some(etag) if expected != etag => {
                    return error(StatusCode::PRECONDITION_FAILED, "PreconditionFailed");
                }
                Some(_) => {}
            }
        }
        let Some(source) = headers.get("x-amz-copy-source") else {
            let object = Object::new(body);
            let etag = object.etag.clone();
            self.objects.insert(key.to_owned(), object);
            return [("etag", etag)].into_response();
        };
        let source = percent_decode_str(source.to_str().expect("text")).decode_utf8_lossy();
        let source = source
            .trim_start_matches('/')
            .split_once('/')
            .expect("a bucket and a key")
            .1;
        let Some(source) = self.objects.get(source) else {
            return error(StatusCode::NOT_FOUND, "NoSuchKey");
        };
        let copy = Object::new(source.body.clone());
        let modified = copy
            .modified
            .format(&Rfc3339)
            .expect("a date of this century");
        let etag = copy.etag.clone();
        let _ = self.objects.insert(key.to_owned(), copy);
        format!(
            "<CopyObjectResult><ETag>{etag}</ETag><LastModified>{modified}</LastModified></CopyObjectResult>"
        )
        .into_response()
    }

    fn read(&self, key: &str, headers: &HeaderMap) -> Response {
        let Some(Object {
            body,
            etag,
            modified,
        }) = self.objects.get(key)
        else {
            return error(StatusCode::NOT_FOUND, "NoSuchKey");
        };
        let http_date = format_description!(
            "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
        );
        let modified = modified.format(http_date).expect("a date of this century");
        let about = [("etag", etag.clone()), ("last-modified", modified)]
            .map(|(name, value)| (HeaderName::from_static(name), value));
        if headers
            .get("if-none-match")
            .is_some_and(|known| known == etag.as_str())
        {
            return (StatusCode::NOT_MODIFIED, about).into_response();
        }
        let Some(range) = headers.get("range") else {
            return (about, body.clone()).into_response();
        };
        let range = range.to_str().expect("text").trim_start_matches("bytes=");
        let (first, last) = range.split_once('-').expect("a range");
        let first: usize = first.parse().expect("an offset");
        if first >= body.len() {
            return error(StatusCode::RANGE_NOT_SATISFIABLE, "InvalidRange");
        }
        let end = last
            .parse::<usize>()
            .map_or(body.len(), |last| body.len().min(last.saturating_add(1)));
        let range = format!("bytes {first}-{}/{}", end - 1, body.len());
        let part = body.slice(first..end);
        (
            StatusCode::PARTIAL_CONTENT,
            about,
            [("content-range", range)],
            part,
        )
            .into_response()
    }
}

fn error(status: StatusCode, code: &str) -> Response {
    (
        status,
        format!("<Error><Code>{code}</Code><Message>{code}</Message></Error>"),
    )
        .into_response()
}
