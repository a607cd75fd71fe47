//! Accepts connections and serves HTTP on them, within limits.
//!
//! Each connection takes a permit, a task and a share of the memory budget. Without a free permit, clients wait in the
//! listen backlog. Slow or silent clients must not hold these for ever, so the handshake, each request head and idle
//! HTTP/1.1 connections have timeouts. At a shutdown, a connection finishes its running requests, but does not wait for
//! a client that has stopped responding.

use std::{future::Future, io, net::IpAddr, pin::pin, sync::Arc, time::Duration};

use axum::{Router, body::Body, response::IntoResponse};
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use http::{HeaderMap, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore, watch};
use tokio_rustls::TlsAcceptor;

use crate::api::Window;
use crate::runtime::backoff::Delays;
use crate::runtime::memory::{Budget, Share};
use crate::runtime::telemetry::{CONNECTIONS_FULL, repeats::RecentWarnings};
use crate::serve::activity::{Activity, Connections};
use crate::serve::limits::Limits;
use crate::serve::observed::{ObservedBody, ObservedSocket};
use crate::serve::refusals::{Refusals, TooManyRefusals};

/// Time limit for the first byte, or for the TLS handshake.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for an idle HTTP/1.1 connection. Common clients and proxies close idle connections after 60 s. The server
/// waits longer, because a request could arrive while it closes the connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);
/// Time limit for an idle connection of [`Peers::Proxy`]. It is unknown when the proxy closes one, so the server leaves that to it.
const PROXY_IDLE_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);
/// Time without progress after which the server closes a connection that it asked the client to end.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest request line and headers. The 512 bytes of a stream name can take 1,536 bytes in a path.
const HEADERS_BYTES_MAX: u32 = 64 * 1024;
/// Largest number of concurrent requests on an HTTP/2 connection.
const H2_STREAMS_MAX: u32 = 1_000;
/// Bytes that a client can send before the server reads them, for each HTTP/2 request: a whole unary body.
const H2_STREAM_WINDOW_BYTES: u32 = 2 * 1024 * 1024;
/// Bytes that a client can send before the server reads them, for each HTTP/2 connection.
const H2_CONNECTION_WINDOW_BYTES: u32 = 8 * 1024 * 1024;
/// Bytes that wait in the operating system to be sent, besides those on their way.
const UNSENT_BYTES_MAX: u32 = 128 * 1024;
/// Interval of pings on an idle HTTP/2 connection, and time limit for the response.
const H2_PING_INTERVAL: Duration = Duration::from_secs(20);
/// Interval at which the memory budget is checked.
const MEMORY_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delays after consecutive failures to accept a connection.
const ACCEPT_DELAYS: Delays = Delays::new(Duration::from_millis(10), Duration::from_secs(1));

/// Who connects to a server.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Peers {
    /// Anybody, so no header is trusted.
    Clients,
    /// Only a proxy, which appends the address of its client to `X-Forwarded-For`.
    Proxy,
}

impl Peers {
    /// The address of the client whose request has arrived from `peer`.
    fn client(self, peer: IpAddr, headers: &HeaderMap) -> IpAddr {
        match self {
            Self::Clients => peer,
            Self::Proxy => last_forwarded_address(headers).unwrap_or(peer),
        }
    }

    fn idle_timeout(self) -> Duration {
        match self {
            Self::Clients => IDLE_TIMEOUT,
            Self::Proxy => PROXY_IDLE_TIMEOUT,
        }
    }
}

/// The last address in `X-Forwarded-For`. The client can choose the earlier ones, which need not even be text.
fn last_forwarded_address(headers: &HeaderMap) -> Option<IpAddr> {
    let line = headers.get_all("x-forwarded-for").iter().next_back()?;
    let last = line.as_bytes().rsplit(|byte| *byte == b',').next()?;
    std::str::from_utf8(last).ok()?.trim().parse().ok()
}

/// Accepts connections and waits for their end.
pub(crate) struct Server {
    limits: Limits,
    connection: Connection,
    permits: Arc<Semaphore>,
    connections: Arc<Connections>,
    refusals: Arc<Refusals>,
}

impl Server {
    pub(crate) fn new(
        peers: Peers,
        app: Router,
        tls: Option<TlsAcceptor>,
        limits: Limits,
        draining: watch::Receiver<bool>,
    ) -> Self {
        let refusals = Arc::new(Refusals::new());
        let connections_max = limits.connections_max;
        let head_timeout = limits.head_timeout;
        let memory = limits.memory.clone();
        Self {
            limits: limits.clone(),
            connection: Connection {
                peers,
                http: http(),
                app,
                tls,
                head_timeout,
                refusals: refusals.clone(),
                memory,
                draining,
            },
            refusals,
            permits: Arc::new(Semaphore::new(connections_max)),
            connections: Arc::new(Connections::new(limits)),
        }
    }

    pub(crate) fn open_connections(&self) -> usize {
        self.limits
            .connections_max
            .saturating_sub(self.permits.available_permits())
    }

    /// Logs how many requests had no valid token. Never completes.
    pub(crate) async fn log_refusals(&self) {
        self.refusals.log().await;
    }

    /// Closes connections whose clients do not read their responses while memory is short. Never completes.
    pub(crate) async fn release_memory(&self) {
        loop {
            tokio::time::sleep(MEMORY_CHECK_INTERVAL).await;
            if self.limits.memory.is_short() {
                self.connections.close_stalled();
            }
        }
    }

    /// Waits until all connections are closed.
    pub(crate) async fn closed(&self) {
        let all = u32::try_from(self.limits.connections_max).unwrap_or(u32::MAX);
        // An error means that the semaphore is closed, which never happens.
        let _ = self.permits.acquire_many(all).await;
    }

    /// Waits until a further connection may be opened, and reports each second of that wait. A shorter wait is usual
    /// while idle connections are being closed.
    async fn wait_for_permit(&self) -> Result<OwnedSemaphorePermit, AcquireError> {
        static WARNINGS: RecentWarnings = RecentWarnings::new();
        loop {
            let permit = Arc::clone(&self.permits).acquire_owned();
            if let Ok(permit) = tokio::time::timeout(Duration::from_secs(1), permit).await {
                return permit;
            }
            metrics::counter!(CONNECTIONS_FULL).increment(1);
            WARNINGS.limit("", || {
                tracing::warn!(
                    connections_max = self.limits.connections_max,
                    "all connections are in use, so new clients and health checks wait: add a server, or raise the limit of open files if it allows fewer than 10,000 connections"
                );
            });
        }
    }

    /// Accepts connections forever, with pauses while the operating system refuses them.
    pub(crate) async fn accept(&self, listener: &TcpListener) {
        let mut delays = ACCEPT_DELAYS;
        loop {
            let Ok(permit) = self.wait_for_permit().await else {
                return;
            };
            match listener.accept().await {
                Ok((stream, client)) => {
                    delays = ACCEPT_DELAYS;
                    let open = self.connections.add();
                    let connection = self.connection.clone();
                    tokio::spawn(async move {
                        connection.serve(stream, client.ip(), &open).await;
                        // Free the slot for another connection only after this one has closed.
                        drop((open, permit));
                    });
                }
                // The client disconnected while it was in the backlog.
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection");
                    tokio::time::sleep(delays.advance()).await;
                }
            }
        }
    }
}

/// HTTP/1.1 and HTTP/2 with the limits above.
fn http() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder
        .http1()
        // `Activity` limits the time for a head, and between two requests.
        .header_read_timeout(None)
        .max_buf_size(HEADERS_BYTES_MAX as usize)
        .http2()
        .timer(TokioTimer::new())
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_concurrent_streams(H2_STREAMS_MAX)
        // A proxy sends the requests of many clients over one connection. If they all leave while this process is paused, the
        // default of 20 would close the connection for the others. A reset request takes no more memory than a running one.
        .max_pending_accept_reset_streams(H2_STREAMS_MAX as usize)
        .initial_stream_window_size(H2_STREAM_WINDOW_BYTES)
        .initial_connection_window_size(H2_CONNECTION_WINDOW_BYTES)
        .keep_alive_interval(H2_PING_INTERVAL)
        .keep_alive_timeout(H2_PING_INTERVAL);
    builder
}

/// How the server ends a connection.
#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    /// After the requests that have begun.
    Graceful,
    /// At once if the client does not notice that, otherwise gracefully.
    AtOnceIfUnnoticed,
    AtOnce,
}

/// What every connection needs.
#[derive(Clone)]
struct Connection {
    peers: Peers,
    http: Builder<TokioExecutor>,
    app: Router,
    tls: Option<TlsAcceptor>,
    head_timeout: Duration,
    refusals: Arc<Refusals>,
    memory: Budget,
    /// Becomes `true` when the server shuts down.
    draining: watch::Receiver<bool>,
}

impl Connection {
    async fn serve(mut self, stream: TcpStream, client: IpAddr, activity: &Arc<Activity>) {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "cannot disable Nagle's algorithm");
        }
        limit_unsent(&stream);
        match self.tls.take() {
            None => {
                // Clients open connections in advance. A shutdown does not wait for one that has sent nothing.
                if self
                    .open(activity, async { stream.readable().await })
                    .await
                    .is_some()
                {
                    self.serve_http(stream, client, activity).await;
                }
            }
            Some(acceptor) => {
                if let Some(stream) = self.open(activity, acceptor.accept(stream)).await {
                    self.serve_http(stream, client, activity).await;
                }
            }
        }
    }

    /// Waits for `opening`. Returns `None` if it fails or takes too long, or if the connection must close.
    async fn open<T>(
        &mut self,
        activity: &Activity,
        opening: impl Future<Output = io::Result<T>>,
    ) -> Option<T> {
        tokio::select! {
            _ = self.draining.wait_for(|draining| *draining) => None,
            () = activity.must_close() => None,
            opened = tokio::time::timeout(OPEN_TIMEOUT, opening) => match opened {
                Ok(Ok(opened)) => Some(opened),
                Ok(Err(error)) => {
                    tracing::debug!(%error, "cannot open a connection");
                    None
                }
                Err(_) => None,
            },
        }
    }

    async fn serve_http(
        self,
        socket: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        client: IpAddr,
        activity: &Arc<Activity>,
    ) {
        let Self {
            peers,
            http,
            app,
            head_timeout,
            refusals,
            memory,
            mut draining,
            ..
        } = self;
        let socket = TokioIo::new(ObservedSocket {
            socket,
            activity: activity.clone(),
        });
        let service = service(
            app,
            peers,
            client,
            memory.share(),
            activity.clone(),
            refusals,
        );
        let mut connection = pin!(http.serve_connection(socket, service).into_owned());
        let mut late_head = pin!(activity.late_head(head_timeout));
        // Unlike `select!`, `FuturesUnordered` polls these futures only when they are woken, not for each request.
        let mut ends = FuturesUnordered::from_iter([
            drained(&mut draining).map(|()| End::Graceful).boxed(),
            activity
                .idle_for(peers.idle_timeout())
                .map(|()| End::AtOnce)
                .boxed(),
            activity
                .must_close()
                .map(|()| End::AtOnceIfUnnoticed)
                .boxed(),
        ]);
        let mut is_ending = false;
        loop {
            tokio::select! {
                biased;
                ended = &mut connection => {
                    if let Err(error) = ended {
                        tracing::debug!(error, "a connection ended with an error");
                    }
                    return;
                }
                () = &mut late_head => {
                    tracing::debug!("a request head took too long");
                    return;
                }
                Some(end) = ends.next() => {
                    if end == End::AtOnce || end == End::AtOnceIfUnnoticed && activity.may_end_at_once() {
                        return;
                    }
                    is_ending = true;
                    connection.as_mut().graceful_shutdown();
                }
                // A graceful HTTP/2 shutdown needs a reply from the client. Do not wait for a client that is frozen or
                // ignores it, unless a response is still being sent.
                () = tokio::time::sleep(CLOSE_TIMEOUT), if is_ending => {
                    if activity.has_ended(CLOSE_TIMEOUT) {
                        return;
                    }
                }
            }
        }
    }
}

/// Limits the data that the operating system holds for a client that does not read it.
fn limit_unsent(stream: &TcpStream) {
    #[cfg(target_os = "linux")]
    if let Err(error) = socket2::SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX) {
        tracing::debug!(%error, "cannot limit the unsent data of a connection");
    }
    #[cfg(not(target_os = "linux"))]
    let _ = (stream, UNSENT_BYTES_MAX);
}

/// The application as a service that records its running requests and delays refusals.
fn service(
    app: Router,
    peers: Peers,
    peer: IpAddr,
    memory: Share,
    activity: Arc<Activity>,
    refusals: Arc<Refusals>,
) -> impl Service<
    Request<Incoming>,
    Response = Response<ObservedBody<Body>>,
    Error = TooManyRefusals,
    Future: Send,
> {
    let app = TowerToHyperService::new(app);
    let window = Window::new(H2_CONNECTION_WINDOW_BYTES, H2_STREAM_WINDOW_BYTES);
    service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(memory.clone());
        if request.version() == http::Version::HTTP_2 {
            request.extensions_mut().insert(window.clone());
        }
        let mut running = Some(activity.begin(request.version()));
        let client = peers.client(peer, request.headers());
        let response = has_short_head(&request).then(|| app.call(request));
        let activity = activity.clone();
        let refusals = refusals.clone();
        async move {
            let Ok(response) = match response {
                Some(response) => response.await,
                None => Ok(head_too_long()),
            };
            if response.status() == StatusCode::UNAUTHORIZED {
                // Count the connection as idle during the delay, so that it can be closed to make room for others.
                running = None;
                refusals.delay(client).await?;
            } else if response.status().is_success() {
                activity.succeeded();
            }
            Ok(response.map(|body| ObservedBody::new(body, activity, running)))
        }
    })
}

/// Whether the target and the headers of a request keep their limit. Over HTTP/1.1, hyper checks only a head that is incomplete after a
/// read, so whether a longer one passes would depend on how its bytes arrive.
fn has_short_head(request: &Request<Incoming>) -> bool {
    let target = request.uri().path_and_query();
    let mut bytes = target.map_or(0, |target| target.as_str().len());
    for (name, value) in request.headers() {
        bytes += name.as_str().len() + value.len();
    }
    bytes <= HEADERS_BYTES_MAX as usize
}

fn head_too_long() -> Response<Body> {
    let close = [(header::CONNECTION, "close")];
    (StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, close).into_response()
}

/// Completes when the server shuts down; never if the sender is gone.
async fn drained(draining: &mut watch::Receiver<bool>) {
    if draining.wait_for(|draining| *draining).await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::types::time::monotonic;

    /// The socket is so small that responses are written in parts.
    #[tokio::test(start_paused = true)]
    async fn a_connection_ends_when_it_was_idle_for_long_but_not_during_a_request() {
        let slow = get(async || tokio::time::sleep(IDLE_TIMEOUT * 3).map(|()| "done").await);
        let server = Server::new(
            Peers::Clients,
            Router::new().route("/", slow),
            None,
            Limits::default(),
            watch::channel(false).1,
        );
        for requests in 0..3 {
            let (mut client, socket) = tokio::io::duplex(16);
            let open = server.connections.add();
            let serve = server
                .connection
                .clone()
                .serve_http(socket, [127, 0, 0, 1].into(), &open);
            let idle = async {
                for _ in 0..requests {
                    tokio::time::sleep(IDLE_TIMEOUT - Duration::from_secs(1)).await;
                    client
                        .write_all(b"GET / HTTP/1.1\r\nhost: x\r\n\r\n")
                        .await
                        .unwrap();
                    let mut response = Vec::new();
                    while !response.ends_with(b"\r\n\r\ndone") {
                        response.push(client.read_u8().await.unwrap());
                    }
                    assert!(response.starts_with(b"HTTP/1.1 200 OK\r\n"));
                }
                let began = monotonic();
                assert_eq!(client.read(&mut [0]).await.unwrap(), 0);
                monotonic() - began
            };
            assert_eq!(
                tokio::join!(serve, idle).1,
                IDLE_TIMEOUT,
                "after {requests} requests"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_refusals_are_delayed_but_other_responses_to_that_client_are_not() {
        let app = Router::new()
            .route("/right", get(async || ()))
            .fallback(async || StatusCode::UNAUTHORIZED);
        let server = Server::new(
            Peers::Clients,
            app.clone(),
            None,
            Limits::default(),
            watch::channel(false).1,
        );
        let delay_ms = async |path: &str| {
            let (mut client, socket) = tokio::io::duplex(1_024);
            let open = server.connections.add();
            let address = [127, 0, 0, 1].into();
            let memory = server.limits.memory.share();
            let service = service(
                app.clone(),
                Peers::Clients,
                address,
                memory,
                Arc::clone(&open),
                server.refusals.clone(),
            );
            let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
            client.write_all(request.as_bytes()).await.unwrap();
            let began = monotonic();
            hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(socket), service)
                .await
                .unwrap();
            assert!(client.read_to_end(&mut Vec::new()).await.unwrap() > 0);
            (monotonic() - began).as_millis()
        };
        let wrong = futures::future::join_all((0..25).map(|_| delay_ms("/wrong")));
        let right = async {
            tokio::time::sleep(Duration::from_millis(200)).await;
            delay_ms("/right").await
        };
        let (wrong, right) = tokio::join!(wrong, right);
        assert_eq!((wrong.into_iter().max(), right), (Some(1_500), 0));
    }
}
