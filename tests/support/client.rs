//! An HTTP client for tests, and the server that tests share.

use std::fmt::Write as _;
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use axum::{Router, body::Body};
use bytes::Bytes;
use http::HeaderMap;
use leat::api::{ApiOptions, HttpWebhooks, Receivers};
use leat::service::{Options, Service};
use leat::store::{Retrying, Store};
use leat::types::time::Clock;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::ResponseBuilderExt as _;
use serde_json::{Value, json};
use tower::ServiceExt as _;

use super::openapi;
use super::server::{Server, ServerOptions};

/// The timeout of a response.
pub const WITHIN: Duration = Duration::from_secs(20);

/// The shared server. Statics are never dropped, so a shell kills the server when this process ends.
struct Shared {
    url: String,
    _server: Mutex<Server>,
    _guard: Mutex<Child>,
}

fn shared() -> &'static Shared {
    static SHARED: OnceLock<Shared> = OnceLock::new();
    SHARED.get_or_init(|| {
        let server = ServerOptions::on("memory:").start();
        let mut guard = Command::new("sh");
        guard.args([
            "-c",
            "cat >/dev/null; kill -9 \"$1\"",
            "guard",
            &server.id().to_string(),
        ]);
        let guard = guard
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        Shared {
            url: server.url.clone(),
            _server: Mutex::new(server),
            _guard: Mutex::new(guard.expect("a shell")),
        }
    })
}

/// Waits until a condition holds. The time limit only ends a test that would hang.
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !holds().await {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    assert!(
        tokio::time::timeout(WITHIN * 3, wait).await.is_ok(),
        "waited in vain until {what}"
    );
}

/// A unique name with this prefix.
pub fn unique(prefix: &str) -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("{prefix}-{:05}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// An HTTP/1.1 client.
pub fn http_1() -> reqwest::Client {
    leat::serve::install_crypto();
    reqwest::Client::builder()
        .no_proxy()
        .http1_only()
        .build()
        .expect("a client")
}

/// An HTTP/2 client without protocol negotiation.
pub fn http_2() -> reqwest::Client {
    leat::serve::install_crypto();
    reqwest::Client::builder()
        .no_proxy()
        .http2_prior_knowledge()
        .build()
        .expect("a client")
}

/// Percent-encodes all but letters and digits.
pub fn encode(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

/// The path of a stream's records.
pub fn records(stream: &str) -> String {
    format!("/streams/{}/records", encode(stream))
}

/// Sends requests to a server, with the `s2-basin` header of one basin.
#[derive(Clone, Debug)]
pub struct Client {
    http: reqwest::Client,
    /// Gets the requests instead of a socket.
    router: Option<Router>,
    token: Option<String>,
    /// `http://host:port`.
    pub url: String,
    /// `host:port`.
    pub address: String,
    /// The basin.
    pub basin: String,
}

impl Client {
    /// A client of the shared server with a new basin.
    pub async fn new() -> Self {
        Self::with(json!({})).await
    }

    /// A client of the shared server with a new basin of this configuration.
    pub async fn with(config: Value) -> Self {
        let client = Self::bare();
        client.create_basin(config).await;
        client
    }

    /// A client of the shared server with a new basin and a stream in it.
    pub async fn with_stream(name: &str) -> Self {
        let client = Self::new().await;
        client.stream(name).await;
        client
    }

    /// A client of this server with a new basin.
    pub async fn with_basin_on(server: &Server, basin: &str) -> Self {
        let client = Self::on(server, basin);
        client.create_basin(json!({})).await;
        client
    }

    /// A client of the shared server with a basin that does not exist.
    pub fn bare() -> Self {
        Self::at(&shared().url, &unique("basin"))
    }

    /// A client of this server. The basin is not created.
    pub fn on(server: &Server, basin: &str) -> Self {
        Self::at(&server.url, basin)
    }

    /// A client of the server with this URL. The basin is not created.
    pub fn at(url: &str, basin: &str) -> Self {
        let address = url.split('/').nth(2).unwrap_or_default().to_owned();
        Self {
            http: http_1(),
            router: None,
            token: None,
            url: url.to_owned(),
            address,
            basin: basin.to_owned(),
        }
    }

    /// A client that calls a router in this process, as if over HTTP/2. Without sockets, a test can run in simulated time.
    pub fn of_router(router: Router, basin: &str) -> Self {
        Self {
            router: Some(router),
            ..Self::at("http://localhost", basin)
        }
    }

    /// The same with a service of its own on this store.
    pub fn embedded(store: Arc<dyn Store>, options: ApiOptions) -> Self {
        let service = Service::new(
            Arc::new(Retrying::new(store)),
            Clock::system(),
            Options::default(),
        );
        Self::of_router(router_with_webhooks(service, options), "test-basin")
    }

    /// The same on a new store with a basin and the stream `s`, which has these records.
    pub async fn embedded_with(bodies: &[&str]) -> Self {
        let client = Self::embedded(leat::store::memory(), ApiOptions::default());
        client.create_basin(json!({})).await;
        client.stream("s").await;
        if !bodies.is_empty() {
            client.append_bodies("s", bodies).await;
        }
        client
    }

    /// The same with another HTTP client.
    pub fn over(&self, http: reqwest::Client) -> Self {
        Self {
            http,
            ..self.clone()
        }
    }

    /// The same with an access token or the root token.
    pub fn with_token(&self, token: &str) -> Self {
        Self {
            token: Some(token.to_owned()),
            ..self.clone()
        }
    }

    /// The same without a token.
    pub fn without_token(&self) -> Self {
        Self {
            token: None,
            ..self.clone()
        }
    }

    /// Creates the basin.
    pub async fn create_basin(&self, config: Value) {
        let body = json!({"basin": self.basin, "config": config});
        self.post("/basins").json(&body).send().await.is(201);
    }

    /// A request below `/v1`.
    pub fn call(&self, method: &str, path: &str) -> Call {
        self.root(method, &format!("/v1{path}"))
            .header("s2-basin", &self.basin)
    }

    /// A request without `s2-basin`, with any path.
    pub fn root(&self, method: &str, path: &str) -> Call {
        let method = method.parse().expect("a method");
        let mut request = self.http.request(method, format!("{}{path}", self.url));
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        Call(request, self.router.clone())
    }

    /// `GET`.
    pub fn get(&self, path: &str) -> Call {
        self.call("GET", path)
    }

    /// `POST`.
    pub fn post(&self, path: &str) -> Call {
        self.call("POST", path)
    }

    /// `PUT`.
    pub fn put(&self, path: &str) -> Call {
        self.call("PUT", path)
    }

    /// `PATCH`.
    pub fn patch(&self, path: &str) -> Call {
        self.call("PATCH", path)
    }

    /// `DELETE`.
    pub fn delete(&self, path: &str) -> Call {
        self.call("DELETE", path)
    }

    /// Creates a stream.
    pub async fn stream(&self, name: &str) {
        self.stream_with(name, json!({})).await;
    }

    /// Creates a stream with a configuration.
    pub async fn stream_with(&self, name: &str, config: Value) {
        let body = json!({"stream": name, "config": config});
        self.post("/streams").json(&body).send().await.is(201);
    }

    /// Appends this JSON.
    pub async fn append(&self, stream: &str, input: Value) -> Answer {
        self.post(&records(stream)).json(&input).send().await
    }

    /// Appends a record per body and returns the acknowledgement.
    pub async fn append_bodies(&self, stream: &str, bodies: &[&str]) -> Value {
        let records: Vec<_> = bodies.iter().map(|body| json!({"body": body})).collect();
        self.append(stream, json!({"records": records}))
            .await
            .is(200)
            .json()
    }

    /// The bodies of all records. Their sequence numbers are consecutive from 0.
    pub async fn read_all(&self, stream: &str) -> Vec<String> {
        let mut all = Vec::new();
        let tail = self.tail(stream).await;
        while (all.len() as u64) < tail {
            let page = self
                .read(stream, &format!("seq_num={}", all.len()))
                .await
                .is(200)
                .json();
            for (seq_num, body) in seq_nums(&page).into_iter().zip(bodies(&page)) {
                assert_eq!(seq_num, all.len() as u64, "a gap");
                all.push(body);
            }
        }
        all
    }

    /// Waits until the basin no longer exists.
    pub async fn basin_is_gone(&self) {
        let until = std::time::Instant::now() + WITHIN;
        loop {
            let page = self
                .get(&format!("/basins?prefix={}", self.basin))
                .send()
                .await
                .is(200)
                .json();
            if page["basins"] == json!([]) {
                return;
            }
            assert!(std::time::Instant::now() < until, "{page}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// A single read.
    pub async fn read(&self, stream: &str, query: &str) -> Answer {
        self.get(&format!("{}?{query}", records(stream)))
            .send()
            .await
    }

    /// The tail's sequence number.
    pub async fn tail(&self, stream: &str) -> u64 {
        let answer = self
            .get(&format!("{}/tail", records(stream)))
            .send()
            .await
            .is(200);
        answer.json()["tail"]["seq_num"].as_u64().expect("a number")
    }

    /// One request of each kind that reads from the store, for a stream with one record and the path of a Durable Stream.
    pub fn every_read(&self, stream: &str, durable: &str) -> [Call; 9] {
        [
            self.root("GET", durable),
            self.root("HEAD", durable),
            self.root("GET", &format!("{durable}?offset=now&live=long-poll")),
            self.get(&format!("{}?seq_num=0", records(stream))),
            self.get(&format!("{}?seq_num=1&wait=20", records(stream))),
            self.get(&format!("{}?seq_num=0", records(stream)))
                .header("content-type", "s2s/proto"),
            self.get(&format!("{}/tail", records(stream))),
            self.get(&format!("/streams/{stream}")),
            self.root("GET", "/ready"),
        ]
    }

    /// A read over SSE.
    pub async fn follow(&self, stream: &str, query: &str) -> Events {
        self.get(&format!("{}?{query}", records(stream)))
            .events()
            .await
    }
}

/// A request to send.
#[derive(Debug)]
pub struct Call(reqwest::RequestBuilder, Option<Router>);

impl Call {
    /// Adds a header.
    pub fn header(self, name: &str, value: &str) -> Self {
        Self(self.0.header(name, value.as_bytes()), self.1)
    }

    /// A JSON body and its type.
    pub fn json(self, body: &Value) -> Self {
        self.header("content-type", "application/json")
            .body(body.to_string())
    }

    /// A body without a type.
    pub fn body(self, body: impl Into<reqwest::Body>) -> Self {
        Self(self.0.body(body), self.1)
    }

    /// Sends the request and returns the complete response.
    pub async fn send(self) -> Answer {
        self.try_send().await.expect("an answer")
    }

    /// The same, or an error if the connection breaks. The response must be as documented.
    pub async fn try_send(self) -> reqwest::Result<Answer> {
        let (http, request) = self.0.timeout(Duration::from_secs(90)).build_split();
        let request = request?;
        let sent = request.try_clone();
        let response = Self(reqwest::RequestBuilder::from_parts(http, request), self.1)
            .open()
            .await?;
        // A streamed body cannot be cloned, and a redirect leads to the response of another request.
        let sent = sent.filter(|sent| sent.url() == response.url());
        let answer = Answer {
            status: response.status().as_u16(),
            version: response.version(),
            headers: response.headers().clone(),
            body: response.bytes().await?,
        };
        if let Some(sent) = sent {
            openapi::check(&sent, &answer);
        }
        Ok(answer)
    }

    /// Sends the request and returns the response before its body.
    pub async fn open(self) -> reqwest::Result<reqwest::Response> {
        let Some(router) = self.1 else {
            return self.0.send().await;
        };
        let request = self.0.version(http::Version::HTTP_2).build()?;
        let mut response = http::Response::builder()
            .url(request.url().clone())
            .body(())
            .expect("valid")
            .into_parts()
            .0;
        let Ok(answer) = router
            .oneshot(http::Request::try_from(request)?.map(Body::new))
            .await;
        let (parts, body) = answer.into_parts();
        (response.status, response.headers) = (parts.status, parts.headers);
        Ok(http::Response::from_parts(
            response,
            reqwest::Body::wrap_stream(body.into_data_stream()),
        )
        .into())
    }

    /// Sends the request and reads the response as server-sent events.
    pub async fn events(self) -> Events {
        let events = self.try_events().await.expect("an answer");
        events.unwrap_or_else(|answer| panic!("{} {}", answer.status, answer.text()))
    }

    /// The same, or the response if it is an error.
    pub async fn try_events(self) -> reqwest::Result<Result<Events, Answer>> {
        let response = self.header("accept", "text/event-stream").open().await?;
        let status = response.status().as_u16();
        let version = response.version();
        let headers = response.headers().clone();
        if status != 200 {
            return Ok(Err(Answer {
                status,
                version,
                headers,
                body: response.bytes().await?,
            }));
        }
        Ok(Ok(Events {
            headers,
            response,
            buffer: Vec::new(),
        }))
    }
}

/// A complete response.
#[derive(Clone, Debug)]
pub struct Answer {
    /// Status code.
    pub status: u16,
    /// HTTP version.
    pub version: http::Version,
    /// Headers.
    pub headers: HeaderMap,
    /// Body.
    pub body: Bytes,
}

impl Answer {
    /// Asserts the status.
    #[track_caller]
    pub fn is(self, status: u16) -> Self {
        assert_eq!(self.status, status, "{}", self.text());
        self
    }

    /// Asserts an error with this status and code, and this text in its message.
    #[track_caller]
    pub fn refused(self, status: u16, code: &str, part: &str) -> Self {
        assert_eq!(self.status, status, "{}", self.text());
        assert_eq!(self.header("content-type"), "application/json");
        let body = self.json();
        assert_eq!(body["code"], code, "{body}");
        let message = body["message"].as_str().expect("a message");
        assert!(message.contains(part), "no {part:?} in {message:?}");
        self
    }

    /// Whether clients can safely repeat the request at once, because it had no effect.
    pub fn is_retryable(&self) -> bool {
        let code = self.json()["code"].as_str().unwrap_or_default().to_owned();
        matches!(
            (self.status, code.as_str()),
            (409, "transaction_conflict") | (429, "rate_limited")
        )
    }

    /// The body as text.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// The body as JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|e| panic!("{e}: {}", self.text()))
    }

    /// A header, or an empty text.
    pub fn header(&self, name: &str) -> String {
        self.headers
            .get(name)
            .map(|value| value.to_str().expect("text").to_owned())
            .unwrap_or_default()
    }

    /// Sequence numbers of the records in a batch.
    #[track_caller]
    pub fn seq_nums(&self) -> Vec<u64> {
        assert_eq!(self.status, 200, "{}", self.text());
        seq_nums(&self.json())
    }

    /// Bodies of the records in a batch.
    #[track_caller]
    pub fn bodies(&self) -> Vec<String> {
        assert_eq!(self.status, 200, "{}", self.text());
        bodies(&self.json())
    }
}

/// Sequence numbers of the records in a batch.
pub fn seq_nums(batch: &Value) -> Vec<u64> {
    let records = batch["records"].as_array().expect("records");
    records
        .iter()
        .map(|record| record["seq_num"].as_u64().expect("a number"))
        .collect()
}

/// Bodies of the records in a batch.
pub fn bodies(batch: &Value) -> Vec<String> {
    let records = batch["records"].as_array().expect("records");
    records
        .iter()
        .map(|record| record["body"].as_str().unwrap_or_default().to_owned())
        .collect()
}

/// The server-sent events of a response.
#[derive(Debug)]
pub struct Events {
    /// Headers of the response.
    pub headers: HeaderMap,
    response: reqwest::Response,
    buffer: Vec<u8>,
}

/// One event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// Event type; empty for `[DONE]`.
    pub name: String,
    /// Event id, or an empty text.
    pub id: String,
    /// The data lines, joined.
    pub data: String,
}

impl Event {
    /// The position in the id, without the history or incarnation that each id must end with. Empty without an id.
    #[track_caller]
    pub fn position(&self) -> &str {
        if self.id.is_empty() {
            return "";
        }
        let (position, _) = self.id.rsplit_once(':').expect("the id has a suffix");
        position
    }

    /// The data as JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.data).unwrap_or_else(|e| panic!("{e}: {self:?}"))
    }
}

impl Events {
    /// The next event, or `None` at the end.
    pub async fn next(&mut self) -> Option<Event> {
        self.next_within(WITHIN).await
    }

    /// The same with another timeout.
    pub async fn next_within(&mut self, within: Duration) -> Option<Event> {
        match tokio::time::timeout(within, self.try_next()).await {
            Ok(event) => event.expect("the connection holds"),
            Err(_) => panic!("no event within {within:?}"),
        }
    }

    /// The same, or an error if the connection breaks.
    pub async fn try_next(&mut self) -> reqwest::Result<Option<Event>> {
        loop {
            if let Some(end) = self.buffer.windows(2).position(|pair| pair == b"\n\n") {
                let rest = self.buffer.split_off(end + 2);
                let text =
                    String::from_utf8(std::mem::replace(&mut self.buffer, rest)).expect("UTF-8");
                return Ok(Some(parse_event(&text)));
            }
            match self.response.chunk().await? {
                Some(bytes) => self.buffer.extend_from_slice(&bytes),
                None => {
                    assert!(self.buffer.is_empty(), "half an event: {:?}", self.buffer);
                    return Ok(None);
                }
            }
        }
    }

    /// The next event, without pings.
    pub async fn next_but_pings(&mut self) -> Option<Event> {
        loop {
            match self.next().await {
                Some(event) if event.name == "ping" => {}
                other => return other,
            }
        }
    }

    /// All remaining events.
    pub async fn rest(&mut self) -> Vec<Event> {
        let mut all = Vec::new();
        while let Some(event) = self.next().await {
            all.push(event);
        }
        all
    }
}

fn parse_event(text: &str) -> Event {
    let mut event = Event::default();
    // The format allows three line endings; the server must use `\n` only.
    assert!(!text.contains('\r'), "{text:?}");
    for line in text.lines().filter(|line| !line.is_empty()) {
        let (field, value) = line
            .split_once(':')
            .unwrap_or_else(|| panic!("a line {line:?}"));
        let value = value.trim_prefix(' ');
        match field {
            // A comment.
            "" => {}
            "event" => value.clone_into(&mut event.name),
            "id" => value.clone_into(&mut event.id),
            "data" => writeln!(event.data, "{value}").expect("text"),
            other => panic!("a field {other:?}"),
        }
    }
    event.data.pop();
    event
}

/// Sends bytes over a plain socket and returns all that comes back until the server closes.
pub fn raw(address: &str, request: &[u8]) -> String {
    let mut stream = std::net::TcpStream::connect(address).expect("it accepts");
    stream.set_read_timeout(Some(WITHIN)).expect("a timeout");
    stream.write_all(request).expect("it reads");
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).expect("an answer");
    String::from_utf8_lossy(&answer).into_owned()
}

/// The status code of a response to [`raw`].
pub fn raw_status(answer: &str) -> u16 {
    answer
        .split(' ')
        .nth(1)
        .and_then(|code| code.parse().ok())
        .unwrap_or_else(|| panic!("{answer:?}"))
}

/// The router of a service that signs and sends webhooks as a server does, to public addresses only.
pub fn router_with_webhooks(service: Service, options: ApiOptions) -> Router {
    let webhooks = HttpWebhooks::new(options.auth.clone(), Receivers::default());
    service.subscriptions().set_webhooks(Arc::new(webhooks));
    leat::api::router(service, options)
}
