//! An S3 bucket in place of the network, for tests in simulated time.
//!
//! It answers HTTP requests, so everything above the sockets is real: the limiter, the retries and the timeouts.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use http::{Method, request::Parts, response::Builder};
use http_body_util::BodyExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use time::{OffsetDateTime, format_description::well_known::Rfc2822};
use tokio::time::sleep;

use crate::store::simulated_pool::SimulatedPool;
use crate::store::{Fault, S3Options, Store, s3::s3_over};
use crate::types::id::random_below;
use crate::types::time::{monotonic, rfc3339, wall_ms};

/// A bucket with a rate limit accepts the requests of this time at once.
const BURST: Duration = Duration::from_millis(200);
/// Time after which a connection without a response breaks.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// What is wrong with the whole bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Outage {
    #[default]
    None,
    /// It answers this many requests with 503.
    RefusesNext(u32),
    /// It answers this percentage of the requests with 503, at random.
    RefusesPercent(u64),
    /// It answers the requests above this number per second with 503.
    AllowsRate(u32),
    /// Each request has this fault.
    Each(Fault),
    /// Each request whose [kind](StoreRequest::kind) starts with this text has this fault.
    EachOfKind(&'static str, Fault),
}

impl Outage {
    pub(crate) const DOWN: Self = Self::Each(Fault::Answer(500));
    pub(crate) const STALLS: Self = Self::Each(Fault::HangAfterApply);

    pub(crate) fn delays(time: Duration) -> Self {
        Self::Each(Fault::AnswerLate(time))
    }
}

/// Identifies a request in each run of an operation, although keys are random and concurrent requests change places.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoreRequest {
    /// The method and the first segment of the key, such as `PUT manifest` or `LIST catalog`. Below `meta/`, it has two segments.
    pub(crate) kind: String,
    /// Its number among the requests of this kind, from 1.
    pub(crate) number: usize,
}

/// What the bucket has received.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) requests: u32,
    pub(crate) refused: u32,
    pub(crate) connection_pools: u32,
    /// Requests on a closed connection, which are not among `requests`.
    pub(crate) resets: u32,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct SimulatedBucket(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    content: Arc<Mutex<Content>>,
    latencies: Latencies,
    outage: Outage,
    /// Idle time after which the bucket closes a connection. `None` if it never does.
    idle_timeout: Option<Duration>,
    /// The time until which the accepted requests have used up a limited rate.
    busy_until: Option<Instant>,
    traffic: Traffic,
    recording: Option<Recording>,
    /// The request that [`Fault::Held`] or [`Fault::Delay`] has held back.
    late_request: Option<(Parts, Bytes)>,
}

/// The shortest latencies. A request takes up to twice as long.
#[derive(Clone, Copy, Debug)]
struct Latencies {
    put_ms: u64,
    other_ms: u64,
}

impl Default for Latencies {
    fn default() -> Self {
        Self {
            put_ms: 35,
            other_ms: 15,
        }
    }
}

#[derive(Debug)]
struct Recording {
    requests: Vec<StoreRequest>,
    fault: Option<(StoreRequest, Fault)>,
}

#[derive(Clone, Debug, Default)]
struct Content {
    objects: BTreeMap<String, StoredObject>,
    writes: u64,
}

#[derive(Clone, Debug)]
struct StoredObject {
    bytes: Bytes,
    etag: String,
    written_ms: u64,
}

impl SimulatedBucket {
    /// The S3 store of one process, with a limiter of its own.
    pub(crate) fn store(&self) -> Arc<dyn Store> {
        self.store_below("")
    }

    /// Like [`Self::store`], for the keys below a prefix.
    pub(crate) fn store_below(&self, prefix: &str) -> Arc<dyn Store> {
        let options = S3Options::at("http://simulated.invalid", "key", "secret");
        s3_over(Arc::new(self.clone()), "bucket", prefix, None, &options).unwrap()
    }

    /// Removes the objects whose keys match.
    pub(crate) fn lose(&self, is_lost: impl Fn(&str) -> bool) {
        let state = self.0.lock();
        state.content.lock().objects.retain(|key, _| !is_lost(key));
    }

    pub(crate) fn set_outage(&self, outage: Outage) {
        self.0.lock().outage = outage;
    }

    /// Closes the connections that have been idle for this time. Call it before the bucket has a store.
    pub(crate) fn close_idle_connections(&self, idle_timeout: Duration) {
        self.0.lock().idle_timeout = Some(idle_timeout);
    }

    pub(super) fn count_reset(&self) {
        self.0.lock().traffic.resets += 1;
    }

    /// Sets the shortest latencies of PUTs and of all other requests.
    pub(crate) fn set_latencies(&self, put_ms: u64, other_ms: u64) {
        self.0.lock().latencies = Latencies { put_ms, other_ms };
    }

    /// A bucket that shares the objects of this one, but has another network, with its own faults and traffic.
    pub(crate) fn over_another_network(&self) -> Self {
        let state = self.0.lock();
        Self(Arc::new(Mutex::new(State {
            content: state.content.clone(),
            latencies: state.latencies,
            ..State::default()
        })))
    }

    /// A healthy bucket with a copy of the objects and of the late request.
    pub(crate) fn copy(&self) -> Self {
        let state = self.0.lock();
        let content = state.content.lock().clone();
        Self(Arc::new(Mutex::new(State {
            content: Arc::new(Mutex::new(content)),
            late_request: state.late_request.clone(),
            ..State::default()
        })))
    }

    /// Records the requests from now on, and gives at most one of them a fault.
    pub(crate) fn start_recording(&self, fault: Option<(StoreRequest, Fault)>) {
        let requests = Vec::new();
        self.0.lock().recording = Some(Recording { requests, fault });
    }

    pub(crate) fn end_recording(&self) -> Vec<StoreRequest> {
        self.0.lock().recording.take().unwrap().requests
    }

    /// Executes the request that a fault has held back, if there is one.
    pub(crate) fn execute_late_request(&self) -> Option<HttpResponse> {
        let mut state = self.0.lock();
        let (request, body) = state.late_request.take()?;
        Some(state.content.lock().execute(&request, body))
    }

    /// The traffic since the last call.
    pub(crate) fn take_traffic(&self) -> Traffic {
        std::mem::take(&mut self.0.lock().traffic)
    }
}

impl HttpConnector for SimulatedBucket {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        let mut state = self.0.lock();
        state.traffic.connection_pools += 1;
        Ok(match state.idle_timeout {
            Some(idle_timeout) => HttpClient::new(SimulatedPool::new(self.clone(), idle_timeout)),
            None => HttpClient::new(self.clone()),
        })
    }
}

#[async_trait]
impl HttpService for SimulatedBucket {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let fault = self.0.lock().choose_fault(&head);
        let mut response = self.0.lock().respond(&head, body, fault);
        if let Some(Fault::Delay(time)) = fault {
            // The request is executed even if its caller gives up.
            let bucket = self.clone();
            let execution = tokio::spawn(async move {
                sleep(time).await;
                bucket.execute_late_request()
            });
            response = execution.await.unwrap();
        }
        let Latencies { put_ms, other_ms } = self.0.lock().latencies;
        let latency_ms = if head.method == Method::PUT {
            put_ms
        } else {
            other_ms
        };
        sleep(Duration::from_millis(latency_ms + random_below(latency_ms))).await;
        let Some(response) = response else {
            sleep(SILENCE_MAX).await;
            let cause = std::io::Error::other("timed out");
            return Err(HttpError::new(HttpErrorKind::Timeout, cause));
        };
        if let Some(Fault::AnswerLate(time)) = fault {
            sleep(time).await;
        }
        Ok(response)
    }
}

impl State {
    /// Counts and records a request, and returns its fault.
    fn choose_fault(&mut self, request: &Parts) -> Option<Fault> {
        self.traffic.requests += 1;
        let recording = self.recording.as_mut();
        let own_fault = recording.and_then(|recording| recording.add(request));
        own_fault.or_else(|| match self.outage {
            Outage::Each(fault) => Some(fault),
            Outage::EachOfKind(kind, fault) => kind_of(request).starts_with(kind).then_some(fault),
            _ => (!self.try_admit()).then_some(Fault::Unavailable),
        })
    }

    /// Handles a request, and returns its response if it gets one now.
    fn respond(
        &mut self,
        request: &Parts,
        body: Bytes,
        fault: Option<Fault>,
    ) -> Option<HttpResponse> {
        match fault {
            None | Some(Fault::AnswerLate(_)) => Some(self.content.lock().execute(request, body)),
            Some(Fault::HangAfterApply) => {
                self.content.lock().execute(request, body);
                None
            }
            Some(Fault::Held | Fault::Delay(_)) => {
                let former = self.late_request.replace((request.clone(), body));
                assert!(
                    former.is_none(),
                    "the bucket can hold back only one request"
                );
                None
            }
            Some(fault @ (Fault::Unavailable | Fault::Answer(_))) => {
                self.traffic.refused += u32::from(fault == Fault::Unavailable);
                let (status, code) = fault.error_response().unwrap();
                Some(error(status, code))
            }
            Some(fault) => panic!("the bucket cannot inject {fault:?}"),
        }
    }

    fn try_admit(&mut self) -> bool {
        match self.outage {
            Outage::RefusesNext(count @ 1..) => {
                self.outage = Outage::RefusesNext(count - 1);
                false
            }
            Outage::RefusesPercent(percent) => random_below(100) >= percent,
            Outage::AllowsRate(rate) => {
                let now = monotonic();
                let busy_until = self.busy_until.unwrap_or(now).max(now);
                if busy_until > now + BURST {
                    return false;
                }
                self.busy_until = Some(busy_until + Duration::from_secs(1) / rate);
                true
            }
            _ => true,
        }
    }
}

impl Recording {
    /// Records a request, and returns its fault.
    fn add(&mut self, request: &Parts) -> Option<Fault> {
        let kind = kind_of(request);
        let earlier = self.requests.iter().filter(|other| other.kind == kind);
        let number = earlier.count() + 1;
        self.requests.push(StoreRequest { kind, number });
        let (target, fault) = self.fault.as_ref()?;
        (self.requests.last() == Some(target)).then_some(*fault)
    }
}

impl Content {
    fn execute(&mut self, request: &Parts, body: Bytes) -> HttpResponse {
        let key = key_of(request.uri.path());
        match (&request.method, request.uri.query()) {
            (&Method::GET, Some(query)) => self.list(query),
            (&Method::PUT, _) => self.put(request, key, body),
            (&Method::DELETE, _) => {
                self.objects.remove(&key);
                finish(status(204), "")
            }
            _ => self.get(request, &key),
        }
    }

    fn get(&self, request: &Parts, key: &str) -> HttpResponse {
        let Some(object) = self.objects.get(key) else {
            return error(404, "NoSuchKey");
        };
        if header(request, "if-none-match") == Some(&object.etag) {
            return finish(status(304), "");
        }
        let found = status(200)
            .header("etag", &object.etag)
            .header("last-modified", http_date(object.written_ms));
        let Some(range) = header(request, "range") else {
            return finish(found, object.bytes.clone());
        };
        let size = object.bytes.len();
        let (first, last) = range.trim_start_matches("bytes=").split_once('-').unwrap();
        let first: usize = first.parse().unwrap();
        let last = last.parse().unwrap_or(usize::MAX).min(size - 1);
        let part = found
            .status(206)
            .header("content-range", format!("bytes {first}-{last}/{size}"));
        finish(part, object.bytes.slice(first..=last))
    }

    fn put(&mut self, request: &Parts, key: String, mut bytes: Bytes) -> HttpResponse {
        let current = self.objects.get(&key).map(|object| object.etag.as_str());
        let is_taken = header(request, "if-none-match").is_some() && current.is_some();
        let has_changed = header(request, "if-match").is_some_and(|etag| current != Some(etag));
        if is_taken || has_changed {
            return error(412, "PreconditionFailed");
        }
        self.writes += 1;
        let etag = format!("\"{}\"", self.writes);
        let mut result = String::new();
        if let Some(source) = header(request, "x-amz-copy-source") {
            let Some(source) = self.objects.get(&key_of(source)) else {
                return error(404, "NoSuchKey");
            };
            bytes = source.bytes.clone();
            result = format!("<CopyObjectResult><ETag>{etag}</ETag></CopyObjectResult>");
        }
        let response = finish(status(200).header("etag", &etag), result);
        let object = StoredObject {
            bytes,
            etag,
            written_ms: wall_ms(),
        };
        self.objects.insert(key, object);
        response
    }

    fn list(&self, query: &str) -> HttpResponse {
        let query: HashMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
        let parameter = |name: &str| query.get(name).map_or("", |value| &**value);
        let prefix = parameter("prefix");
        let page = self
            .objects
            .range(prefix.to_owned()..)
            .take_while(|(key, _)| key.starts_with(prefix))
            .filter(|(key, _)| key.as_str() > parameter("start-after"))
            .take(parameter("max-keys").parse().unwrap());
        let mut contents = String::new();
        for (key, object) in page {
            contents += &format!(
                "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>{}</LastModified></Contents>",
                object.bytes.len(),
                rfc3339(object.written_ms),
            );
        }
        let result = format!("<ListBucketResult>{contents}</ListBucketResult>");
        finish(status(200), result)
    }
}

/// See [`StoreRequest::kind`].
fn kind_of(request: &Parts) -> String {
    let query = request.uri.query().unwrap_or_default();
    let prefix = form_urlencoded::parse(query.as_bytes()).find(|(name, _)| name == "prefix");
    let (method, key) = match prefix {
        Some((_, prefix)) => ("LIST", prefix.into_owned()),
        None => (request.method.as_str(), key_of(request.uri.path())),
    };
    let segments = if key.starts_with("meta/") { 2 } else { 1 };
    let start: Vec<_> = key.split('/').take(segments).collect();
    format!("{method} {}", start.join("/"))
}

fn key_of(path: &str) -> String {
    let path = percent_decode_str(path).decode_utf8_lossy();
    let (_, key) = path.split_once("bucket/").unwrap_or_default();
    key.to_owned()
}

fn header<'a>(request: &'a Parts, name: &str) -> Option<&'a str> {
    request.headers.get(name)?.to_str().ok()
}

fn http_date(ms: u64) -> String {
    let time = OffsetDateTime::UNIX_EPOCH + Duration::from_millis(ms);
    time.format(&Rfc2822).unwrap()
}

fn status(code: u16) -> Builder {
    http::Response::builder().status(code)
}

fn error(code: u16, name: &str) -> HttpResponse {
    finish(status(code), format!("<Error><Code>{name}</Code></Error>"))
}

fn finish(head: Builder, body: impl Into<Bytes>) -> HttpResponse {
    let body: Bytes = body.into();
    let head = head.header("content-length", body.len());
    head.body(body.into()).unwrap()
}
