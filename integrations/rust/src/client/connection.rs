//! Sends requests to a server or function, and retries them with exponential backoff.
//!
//! Each attempt sends the same bytes, so a request that is retried must be idempotent. An attempt that fails may still
//! take effect, even later. So the [`Failure`] of a request is indefinite if that of any attempt was.
//!
//! Each running request has a connection of its own, because the client uses only HTTP/1.1. With HTTP/2, all would share one:
//! if that went silent, every retry would fail, and long polls would use up the requests that a gateway allows on it.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use http::{HeaderMap, Method, StatusCode, header};
use reqwest::{Url, redirect};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

use crate::client::{address::Address, failure::Failure, request::Request};
use crate::runtime::backoff::Backoff;
use crate::runtime::{crypto::install_tls_provider, freeze::RenewableClient};
use crate::types::error::Invalid;
use crate::types::event::History;
use crate::types::time::{Clock, Deadline, http_date_ms, monotonic};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a server may stay silent. This is far longer than a long poll.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The time for one attempt, without the wait of a long poll.
pub(super) const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
/// How long an idle connection is kept. Connections often go silent together, so the retry of an attempt that has timed
/// out must not get one that was idle all that time.
const IDLE_TIMEOUT: Duration = ATTEMPT_TIMEOUT;
pub(super) const RETRY_UNIT: Duration = Duration::from_millis(100);
const REDIRECTS_MAX: usize = 5;

/// The pooled connections to one address, with the token for its requests.
pub struct Connection {
    transport: Transport,
    address: Address,
    token: Option<String>,
    redirects: Redirects,
    has_connected: AtomicBool,
    /// Follows the dates of the responses, so that timers do not depend on the clock of this machine.
    pub(super) clock: Clock,
}

enum Transport {
    /// The pool is replaced after a freeze, during which its connections may have ended without notice.
    Network(RenewableClient<reqwest::Client, reqwest::Error>),
    /// A router in this process, because a test in simulated time cannot wait for a socket.
    #[cfg(feature = "axum")]
    Router(axum::Router),
}

impl Transport {
    /// `clock` tells whether the process was frozen.
    fn network(address: Address, clock: Clock) -> reqwest::Result<Self> {
        install_tls_provider();
        let build = move || {
            let mut builder = reqwest::Client::builder()
                .http1_only()
                .redirect(redirect::Policy::none())
                .connect_timeout(CONNECT_TIMEOUT)
                .read_timeout(READ_TIMEOUT)
                .pool_idle_timeout(IDLE_TIMEOUT)
                .user_agent(concat!("leat/", env!("CARGO_PKG_VERSION")));
            if address.is_loopback {
                builder = builder.no_proxy();
            }
            if !address.has_tls() {
                // Plain HTTP needs no root certificates, and loading them fails on a system that has none.
                builder = builder.tls_certs_only([]);
            }
            builder.build()
        };
        RenewableClient::new(clock, build).map(Self::Network)
    }
}

/// Which redirects a connection follows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Redirects {
    /// A redirect is a failure.
    None,
    /// Redirects that keep the method and the scheme, and take no token to another origin.
    Safe,
}

/// A successful response, both parsed and as raw JSON.
pub struct Response<T> {
    /// The parsed body.
    pub body: T,
    /// The body as the server has sent it.
    pub json: Box<RawValue>,
    headers: HeaderMap,
}

impl<T> Response<T> {
    /// Whether an earlier request has stored the events of this append.
    pub fn is_repeat(&self) -> bool {
        self.headers.contains_key("leat-repeat")
    }

    /// Whether the token puts a prefix before the names of streams.
    pub(super) fn is_for_tenant(&self) -> bool {
        self.headers.contains_key("leat-namespace")
    }

    /// The history to which the positions of an append belong.
    pub(super) fn history(&self) -> Option<History> {
        self.header("leat-history")?.parse().ok()
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

/// A complete response with any status.
struct RawResponse {
    status: StatusCode,
    headers: HeaderMap,
    text: String,
}

impl Connection {
    /// Prepares the client, without any request.
    pub fn new(
        address: Address,
        token: Option<String>,
        redirects: Redirects,
    ) -> reqwest::Result<Self> {
        let transport = Transport::network(address.clone(), Clock::system())?;
        Ok(Self {
            token,
            redirects,
            ..Self::over(transport, address)
        })
    }

    /// A connection whose requests go to a router in this process.
    #[cfg(feature = "axum")]
    pub(crate) fn to_router(router: axum::Router) -> Self {
        let address = Address::parse("http://localhost").expect("this is an address");
        Self::over(Transport::Router(router), address)
    }

    fn over(transport: Transport, address: Address) -> Self {
        Self {
            transport,
            address,
            token: None,
            redirects: Redirects::Safe,
            has_connected: AtomicBool::new(false),
            clock: Clock::system(),
        }
    }

    /// Whether a connection has ever succeeded. Until then, a failure suggests a wrong address or certificate.
    pub fn has_connected(&self) -> bool {
        self.has_connected.load(Ordering::Relaxed)
    }

    /// Sends a request, and retries it for `retry_time` after its first failure. `should_retry` gets each failure with
    /// the duration of its attempt.
    pub async fn send<T: DeserializeOwned>(
        &self,
        request: &Request,
        retry_time: Duration,
        mut should_retry: impl FnMut(&Failure, Duration) -> bool,
    ) -> Result<Response<T>, Failure> {
        let mut backoff = None;
        let mut is_indefinite = false;
        loop {
            let began = monotonic();
            let mut failure = match self.send_once(request).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            // Once an attempt was indefinite, the outcome stays indefinite, even if a retry is refused.
            is_indefinite |= failure.is_indefinite;
            failure.is_indefinite = is_indefinite;
            let duration = monotonic().saturating_duration_since(began);
            let backoff = backoff
                .get_or_insert_with(|| Backoff::new(RETRY_UNIT, Deadline::after(retry_time)));
            if !should_retry(&failure, duration) || !backoff.may_retry().await {
                return Err(failure);
            }
        }
    }

    /// Makes one attempt. `T` must need a field that only Leat's response has, or be `()` for the status 204.
    pub(super) async fn send_once<T: DeserializeOwned>(
        &self,
        request: &Request,
    ) -> Result<Response<T>, Failure> {
        let note_date = self.clock.expect_date();
        let timeout = request.timeout.unwrap_or(Duration::MAX);
        let exchange = Box::pin(self.follow_redirects(request));
        let Ok(exchanged) = tokio::time::timeout(timeout, exchange).await else {
            let why = self.address.with_route("operation timed out".to_owned());
            return Err(Failure::unanswered(&self.address, &why));
        };
        let response: Response<T> = self.parse(exchanged?)?;
        // A response from a cache has an old date.
        if response.header("age").is_none()
            && let Some(date_ms) = response.header("date").and_then(http_date_ms)
        {
            note_date(date_ms);
        }
        Ok(response)
    }

    fn parse<T: DeserializeOwned>(&self, raw: RawResponse) -> Result<Response<T>, Failure> {
        let RawResponse {
            status,
            headers,
            text,
        } = raw;
        let text = if status == StatusCode::NO_CONTENT {
            "null"
        } else {
            text.as_str()
        };
        // Status 200 is not enough: a function that ends early can send it with a truncated body, or with an error of
        // its platform.
        if status.is_success()
            && let Ok(body) = serde_json::from_str(text)
            && let Ok(json) = serde_json::from_str(text)
        {
            return Ok(Response {
                body,
                json,
                headers,
            });
        }
        let token = self.token.as_deref();
        Err(Failure::of_response(&self.address, status, text, token))
    }

    async fn follow_redirects(&self, request: &Request) -> Result<RawResponse, Failure> {
        let url = Url::parse(&format!("{}/v1/{}", self.address, request.path));
        let mut url = url.map_err(|why| Invalid(format!("the request has no valid URL: {why}")))?;
        for _ in 0..REDIRECTS_MAX {
            let response = self.exchange(&url, request).await?;
            match self.redirect_target(&url, &request.method, &response) {
                Some(target) => url = target,
                None => return Ok(response),
            }
        }
        self.exchange(&url, request).await
    }

    /// Where a response redirects its request, if the connection may follow.
    fn redirect_target(&self, url: &Url, method: &Method, response: &RawResponse) -> Option<Url> {
        let keeps_method = match response.status.as_u16() {
            301 | 302 => method != Method::POST,
            303 => method == Method::GET,
            307 | 308 => true,
            _ => return None,
        };
        let location = response.headers.get(header::LOCATION)?.to_str().ok()?;
        let target = url.join(location).ok()?;
        let reveals_token = self.token.is_some() && target.origin() != url.origin();
        let is_safe = keeps_method && target.scheme() == url.scheme() && !reveals_token;
        (is_safe && self.redirects == Redirects::Safe).then_some(target)
    }

    async fn exchange(&self, url: &Url, request: &Request) -> Result<RawResponse, Failure> {
        match &self.transport {
            Transport::Network(pool) => {
                let exchanged = self.exchange_over_network(pool, url, request).await;
                exchanged.map_err(|error| Failure::of_transport(&self.address, &error))
            }
            #[cfg(feature = "axum")]
            Transport::Router(router) => {
                let exchanged = exchange_with_router(router.clone(), url, request).await;
                exchanged.map_err(|error| Failure::unanswered(&self.address, &error.to_string()))
            }
        }
    }

    async fn exchange_over_network(
        &self,
        pool: &RenewableClient<reqwest::Client, reqwest::Error>,
        url: &Url,
        request: &Request,
    ) -> reqwest::Result<RawResponse> {
        let client = pool.current()?;
        let mut builder = client.request(request.method.clone(), url.clone());
        if let Some(token) = &self.token {
            builder = builder.bearer_auth(token);
        }
        if let Some(json) = &request.json {
            builder = builder
                .header(header::CONTENT_TYPE, "application/json")
                .body(json.clone());
        }
        let sent = builder.send().await;
        if !sent.as_ref().is_err_and(reqwest::Error::is_connect) {
            self.has_connected.store(true, Ordering::Relaxed);
        }
        let response = sent?;
        let status = response.status();
        let headers = response.headers().clone();
        let text = response.text().await?;
        Ok(RawResponse {
            status,
            headers,
            text,
        })
    }
}

#[cfg(feature = "axum")]
async fn exchange_with_router(
    router: axum::Router,
    url: &Url,
    request: &Request,
) -> Result<RawResponse, axum::Error> {
    use crate::runtime::task::spawned;
    use tower::ServiceExt;

    let request = http::Request::builder()
        .method(request.method.clone())
        .uri(url.as_str())
        .header(header::HOST, url.authority())
        .header(header::CONTENT_TYPE, "application/json")
        .body(axum::body::Body::from(
            request.json.clone().unwrap_or_default(),
        ))
        .map_err(axum::Error::new)?;
    let Ok(response) = spawned(router.oneshot(request)).await;
    let (parts, body) = response.into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await?;
    Ok(RawResponse {
        status: parts.status,
        headers: parts.headers,
        text: String::from_utf8_lossy(&body).into_owned(),
    })
}

/// Leaves out the token.
impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("address", &self.address)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use axum::{Json, Router, extract::ConnectInfo};
    use tokio::net::TcpListener;

    use super::*;

    /// A connection to a server that responds with the port from which a request comes.
    async fn connect(clock: &Clock) -> Connection {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let router = Router::new()
            .fallback(async |ConnectInfo(peer): ConnectInfo<SocketAddr>| Json(peer.port()));
        let service = router.into_make_service_with_connect_info::<SocketAddr>();
        tokio::spawn(axum::serve(listener, service).into_future());
        let address = Address::parse(&url).unwrap();
        let transport = Transport::network(address.clone(), clock.clone()).unwrap();
        Connection::over(transport, address)
    }

    async fn port_of_next_request(connection: &Connection) -> u16 {
        let request = Request::new("port".to_owned(), None);
        connection.send_once(&request).await.unwrap().body
    }

    #[tokio::test]
    async fn a_freeze_ends_the_idle_connections() {
        let clock = Clock::manual(0);
        let connection = connect(&clock).await;
        let port = port_of_next_request(&connection).await;
        assert_eq!(port_of_next_request(&connection).await, port);
        clock.step_ms(3_600_000);
        assert_ne!(port_of_next_request(&connection).await, port);
    }

    #[tokio::test]
    async fn no_retry_gets_a_connection_that_was_idle_during_a_whole_attempt() {
        let connection = connect(&Clock::manual(0)).await;
        let port = port_of_next_request(&connection).await;
        assert_eq!(port_of_next_request(&connection).await, port);
        tokio::time::pause();
        tokio::time::advance(ATTEMPT_TIMEOUT + RETRY_UNIT).await;
        tokio::time::resume();
        assert_ne!(port_of_next_request(&connection).await, port);
    }
}
