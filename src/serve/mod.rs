//! The HTTP server: listens on a port, serves requests and shuts down gracefully.
//!
//! HTTP/1.1 and HTTP/2 share the port. With TLS, clients select the version by ALPN; without TLS, HTTP/2 needs prior
//! knowledge.
//!
//! At the first signal, the server rejects new requests and waits for running ones. A timeout or a second signal cuts
//! them off. That loses no acknowledged append, but their clients do not learn the outcome.

mod activity;
mod connection;
mod limits;
mod observed;
mod refusals;
mod tls;

use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use axum::Router;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::api::Auth;
pub(crate) use crate::serve::connection::Peers;
use crate::serve::connection::Server;
pub use crate::serve::limits::Limits;
pub(crate) use crate::serve::limits::raise_file_limit;
pub(crate) use crate::serve::tls::Certificate;
pub use crate::serve::tls::install_crypto;
use crate::types::{access::Mode, error::ErrorWithCause};

/// Time that a server has to answer a health check.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// Connections that may wait to be accepted. Beyond that, a client tries again after a second. The default is 128.
const BACKLOG: i32 = 4_096;

/// Listens on an address of the form `host:port`.
pub(crate) async fn listen(address: &str) -> Result<TcpListener, ErrorWithCause> {
    let with_backlog = |listener| {
        socket2::SockRef::from(&listener)
            .listen(BACKLOG)
            .map(|()| listener)
    };
    TcpListener::bind(address)
        .await
        .and_then(with_backlog)
        .map_err(|error| {
            let message =
                format!("cannot listen on {address} (choose another address with --listen)");
            ErrorWithCause::new(message, error)
        })
}

/// The address at which other machines may reach a server. For a wildcard address, that is the address of the interface
/// with the default route.
#[must_use]
pub(crate) fn reachable_address(listening: SocketAddr) -> Option<SocketAddr> {
    if !listening.ip().is_unspecified() {
        return Some(listening);
    }
    // Connecting a UDP socket selects the interface and sends nothing. The addresses are reserved for documentation.
    let elsewhere = if listening.is_ipv4() {
        "192.0.2.1:9"
    } else {
        "[2001:db8::1]:9"
    };
    let socket = UdpSocket::bind((listening.ip(), 0)).ok()?;
    socket.connect(elsewhere).ok()?;
    Some(SocketAddr::new(
        socket.local_addr().ok()?.ip(),
        listening.port(),
    ))
}

/// Asks a server on this machine whether it accepts requests.
pub(crate) async fn check_health(address: &str) -> Result<(), ErrorWithCause> {
    let address = address
        .replace("0.0.0.0:", "127.0.0.1:")
        .replace("[::]:", "[::1]:");
    let failed = |error: reqwest::Error| {
        let what = if error.is_connect() {
            format!("no server answers at {address}")
        } else {
            format!("the server at {address} is not healthy")
        };
        ErrorWithCause::new(what, error)
    };
    // Only a loopback address is asked, so the certificate does not matter.
    let client = reqwest::Client::builder()
        .no_proxy()
        .danger_accept_invalid_certs(true)
        .timeout(HEALTH_TIMEOUT);
    let client = client.build().map_err(failed)?;
    let mut outcome = Ok(());
    for scheme in ["http", "https"] {
        let response = client
            .get(format!("{scheme}://{address}/health"))
            .send()
            .await;
        outcome = response
            .and_then(reqwest::Response::error_for_status)
            .map(drop);
        if outcome.is_ok() {
            break;
        }
    }
    outcome.map_err(failed)
}

/// When and how a server shuts down.
#[derive(Debug)]
pub(crate) struct Shutdown {
    /// The number of signals so far. The first starts the shutdown, and the second ends the server without waiting for requests.
    pub(crate) signals: watch::Receiver<u32>,
    /// Set to true when the shutdown starts. From then on, the router rejects new requests.
    pub(crate) draining: watch::Sender<bool>,
    /// Time that running requests have to finish.
    pub(crate) drain_timeout: Duration,
}

/// How a server ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// All requests were answered.
    Drained,
    /// The time limit was reached with this number of open connections.
    TimedOut(usize),
    /// A second signal arrived with this number of open connections.
    Interrupted(usize),
}

/// Serves requests until a signal arrives, then shuts down.
///
/// The order matters: new requests are rejected before the listener closes, so that load balancers send them elsewhere.
pub(crate) async fn run(
    peers: Peers,
    listener: TcpListener,
    app: Router,
    tls: Option<TlsAcceptor>,
    limits: Limits,
    mut shutdown: Shutdown,
) -> Ended {
    let server = Server::new(peers, app, tls, limits, shutdown.draining.subscribe());
    tokio::select! {
        () = server.accept(&listener) => {}
        () = server.log_refusals() => {}
        () = server.release_memory() => {}
        _ = shutdown.signals.wait_for(|count| *count >= 1) => {}
    }
    shutdown.draining.send_replace(true);
    drop(listener);
    tracing::info!(
        open_connections = server.open_connections(),
        "shutting down"
    );

    tokio::select! {
        () = server.closed() => Ended::Drained,
        () = tokio::time::sleep(shutdown.drain_timeout) => Ended::TimedOut(server.open_connections()),
        Ok(_) = shutdown.signals.wait_for(|count| *count >= 2) => Ended::Interrupted(server.open_connections()),
    }
}

/// Returns the text that a server prints when it is ready: address, store, access, a first request and the console. `token` is
/// how a shell gets the root token. A read-only server says that it is one, and suggests a read.
pub(crate) fn banner(mode: Mode, url: &str, store: &str, auth: &Auth, token: &str) -> String {
    let (limit, body) = match mode {
        Mode::Read => (", read-only", ""),
        Mode::Write => (
            "",
            r#" -H 'content-type: application/json' -d '{"basin":"demo-basin"}'"#,
        ),
    };
    let (clients, token) = match auth {
        Auth::Open => ("everyone who can reach this address", String::new()),
        Auth::Token(_) => (
            "clients with the root token",
            format!(" -H \"authorization: Bearer {token}\""),
        ),
    };
    // The certificate of a test server is rarely trusted.
    let insecure = if url.starts_with("https:") { "-k " } else { "" };
    let reachable = url
        .replace("//0.0.0.0:", "//127.0.0.1:")
        .replace("//[::]:", "//[::1]:");
    // Scripts find the lines by their numbers, so a line that may be absent comes last.
    let build = if cfg!(debug_assertions) {
        "build:  debug, which is slow; for real loads and for measuring, use `cargo run --release --package leat-server`\n"
    } else {
        ""
    };
    format!(
        "leat {version} is ready at {url}\n\
         data:   {store}\n\
         access: {clients}{limit}\n\
         try:    curl {insecure}{reachable}/v1/basins{token}{body}\n\
         open:   {reachable} in a browser, for the console\n\
         {build}",
        version = env!("CARGO_PKG_VERSION"),
    )
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use axum::extract::State;
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::sync::Notify;
    use tokio::task::JoinHandle;

    use super::*;
    use crate::api::RootToken;

    /// Ends a test that would wait for ever.
    const HANGS_AFTER: Duration = Duration::from_secs(20);
    const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";

    /// A server with one route, which reports each request and waits before it answers.
    struct Fixture {
        address: SocketAddr,
        signals: watch::Sender<u32>,
        draining: watch::Receiver<bool>,
        entered: Arc<Notify>,
        answer: Arc<Notify>,
        server: JoinHandle<Ended>,
    }

    async fn start(drain_timeout: Duration) -> Fixture {
        start_with(Limits::default(), drain_timeout).await
    }

    async fn start_with(limits: Limits, drain_timeout: Duration) -> Fixture {
        let listener = listen("127.0.0.1:0").await.expect("loopback");
        let address = listener.local_addr().expect("bound");
        let (signals, received) = watch::channel(0);
        let (sender, draining) = watch::channel(false);
        let entered = Arc::new(Notify::new());
        let answer = Arc::new(Notify::new());
        let app = Router::new()
            .route("/", get(handler))
            .route("/ready", get(async || "ready"));
        let app = app.with_state((Arc::clone(&entered), Arc::clone(&answer)));
        let shutdown = Shutdown {
            signals: received,
            draining: sender,
            drain_timeout,
        };
        let server = tokio::spawn(run(Peers::Clients, listener, app, None, limits, shutdown));
        Fixture {
            address,
            signals,
            draining,
            entered,
            answer,
            server,
        }
    }

    async fn handler(State((entered, answer)): State<(Arc<Notify>, Arc<Notify>)>) -> &'static str {
        entered.notify_one();
        answer.notified().await;
        "done"
    }

    impl Fixture {
        /// Sends a request and waits until the handler has received it.
        async fn request(&self) -> TcpStream {
            let mut stream = TcpStream::connect(self.address).await.expect("it accepts");
            stream.write_all(REQUEST).await.expect("it reads");
            self.entered.notified().await;
            stream
        }

        fn stop(&self) {
            self.signals.send_modify(|count| *count += 1);
        }
    }

    #[tokio::test]
    async fn running_requests_finish_after_the_listener_has_closed() {
        let mut fixture = start(Duration::from_secs(60)).await;
        let mut stream = fixture.request().await;
        fixture.stop();
        fixture
            .draining
            .wait_for(|draining| *draining)
            .await
            .expect("the server holds the sender");
        assert!(!fixture.server.is_finished());
        // The listener closes right after the flag is set.
        while TcpStream::connect(fixture.address).await.is_ok() {
            tokio::task::yield_now().await;
        }
        fixture.answer.notify_one();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("an answer");
        assert!(
            answer.starts_with("HTTP/1.1 200") && answer.ends_with("done"),
            "{answer}"
        );
        assert_eq!(fixture.server.await.expect("no panic"), Ended::Drained);
    }

    #[tokio::test]
    async fn the_shutdown_ends_at_its_time_limit() {
        let fixture = start(Duration::from_millis(50)).await;
        let _stream = fixture.request().await;
        fixture.stop();
        assert_eq!(fixture.server.await.expect("no panic"), Ended::TimedOut(1));
    }

    #[tokio::test]
    async fn a_second_signal_ends_the_server_at_once() {
        let fixture = start(Duration::from_secs(600)).await;
        let _stream = fixture.request().await;
        fixture.stop();
        fixture.stop();
        assert_eq!(
            fixture.server.await.expect("no panic"),
            Ended::Interrupted(1)
        );
    }

    #[tokio::test]
    async fn the_shutdown_does_not_wait_for_a_connection_without_a_request() {
        let fixture = start(Duration::from_secs(600)).await;
        let _idle = TcpStream::connect(fixture.address)
            .await
            .expect("it accepts");
        let _busy = fixture.request().await;
        fixture.answer.notify_one();
        fixture.stop();
        assert_eq!(fixture.server.await.expect("no panic"), Ended::Drained);
    }

    #[tokio::test]
    async fn the_shutdown_does_not_wait_for_a_frozen_http_2_client_without_a_request() {
        let fixture = start(Duration::from_secs(600)).await;
        let mut stream = TcpStream::connect(fixture.address)
            .await
            .expect("it accepts");
        let settings = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        // The headers of `GET http://x/ready`.
        let request = b"\0\0\x0d\x01\x05\0\0\0\x01\x82\x86\x04\x06/ready\x41\x01x";
        stream
            .write_all(&[&settings[..], &request[..]].concat())
            .await
            .expect("it reads");
        let mut received = Vec::new();
        while !received.windows(5).any(|bytes| bytes == b"ready") {
            assert!(
                stream.read_buf(&mut received).await.expect("an answer") > 0,
                "{received:?}"
            );
        }
        fixture.stop();
        let ended = tokio::time::timeout(HANGS_AFTER, fixture.server).await;
        assert_eq!(ended.expect("it ends").expect("no panic"), Ended::Drained);
    }

    /// Sends `GET /ready` on a new connection.
    async fn is_ready(address: SocketAddr) -> bool {
        let ask = async {
            let mut stream = TcpStream::connect(address).await?;
            stream
                .write_all(b"GET /ready HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
                .await?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await?;
            Ok::<_, std::io::Error>(answer.ends_with("ready"))
        };
        matches!(tokio::time::timeout(HANGS_AFTER, ask).await, Ok(Ok(true)))
    }

    #[tokio::test]
    async fn connections_without_a_complete_request_do_not_keep_new_clients_out() {
        let limits = Limits {
            connections_max: 32,
            head_timeout: 10 * HANGS_AFTER,
            ..Limits::default()
        };
        let fixture = start_with(limits, Duration::ZERO).await;
        let mut busy = fixture.request().await;
        let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        let incomplete: [&[u8]; 5] = [
            b"",
            b"P",
            b"GET /ready HTTP/1.1\r\nhost: x",
            &preface[..20],
            preface,
        ];
        for sent in incomplete {
            let mut idle = Vec::new();
            // So many that the time limit for the first byte would make room too late.
            for _ in 0..100 {
                let mut stream = TcpStream::connect(fixture.address)
                    .await
                    .expect("the backlog has space");
                stream.write_all(sent).await.expect("the socket has space");
                idle.push(stream);
            }
            assert!(
                is_ready(fixture.address).await,
                "{}",
                String::from_utf8_lossy(sent)
            );
        }
        fixture.answer.notify_one();
        let mut answer = String::new();
        busy.read_to_string(&mut answer)
            .await
            .expect("the running request was not interrupted");
        assert!(answer.ends_with("done"), "{answer}");
    }

    #[tokio::test]
    async fn idle_http_2_connections_make_room_for_new_clients() {
        install_crypto();
        let limits = Limits {
            connections_max: 32,
            head_timeout: 10 * HANGS_AFTER,
            ..Limits::default()
        };
        let fixture = start_with(limits, Duration::ZERO).await;
        // They answer the pings of the server.
        let clients = [(); 50].map(|()| {
            reqwest::Client::builder()
                .no_proxy()
                .http2_prior_knowledge()
                .build()
                .expect("a client")
        });
        for client in &clients {
            let answer = client
                .get(format!("http://{}/ready", fixture.address))
                .send();
            let answer = tokio::time::timeout(HANGS_AFTER, answer)
                .await
                .expect("it accepts");
            assert_eq!(answer.expect("an answer").status(), 200);
        }
        assert!(is_ready(fixture.address).await);
    }

    #[tokio::test]
    async fn a_begun_request_head_must_arrive_in_time_while_an_idle_connection_may_wait() {
        let limits = Limits {
            head_timeout: Duration::from_millis(100),
            ..Limits::default()
        };
        let fixture = start_with(limits, Duration::ZERO).await;
        let mut stream = TcpStream::connect(fixture.address)
            .await
            .expect("it accepts");
        let mut answer = [0; 1_000];
        for _ in 0..2 {
            stream
                .write_all(b"GET /ready HTTP/1.1\r\nhost: x\r\n\r\n")
                .await
                .expect("it is open");
            assert!(stream.read(&mut answer).await.expect("an answer") > 0);
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        stream.write_all(b"GET").await.expect("it is open");
        let ended = tokio::time::timeout(HANGS_AFTER, stream.read(&mut answer)).await;
        assert_eq!(
            ended.expect("the server closes the connection").ok(),
            Some(0)
        );
    }

    #[test]
    fn only_the_banner_of_a_debug_build_names_the_fast_build() {
        let text = banner(
            Mode::Write,
            "http://127.0.0.1:4437",
            "memory:",
            &Auth::Open,
            "",
        );
        let last = text.lines().last().expect("several lines");
        let has_hint = last.starts_with("build:  debug") && last.contains("cargo run --release");
        assert_eq!(has_hint, cfg!(debug_assertions), "{text}");
    }

    #[test]
    fn the_banner_names_the_console() {
        let text = banner(
            Mode::Write,
            "http://0.0.0.0:4437",
            "memory:",
            &Auth::Open,
            "",
        );
        assert!(
            text.contains("http://127.0.0.1:4437 in a browser, for the console"),
            "{text}"
        );
    }

    #[test]
    fn the_banner_suggests_a_request_that_works() {
        let text = banner(
            Mode::Write,
            "https://0.0.0.0:4437",
            "memory:",
            &Auth::Open,
            "",
        );
        let lines: Vec<_> = text.lines().collect();
        assert!(lines[0].ends_with(" https://0.0.0.0:4437"), "{text}");
        assert_eq!(
            lines[1..3],
            [
                "data:   memory:",
                "access: everyone who can reach this address"
            ]
        );
        assert!(
            lines[3].starts_with("try:    curl -k https://127.0.0.1:4437/v1/basins -H "),
            "{text}"
        );
        let token = RootToken::new("0123456789abcdef").expect("valid");
        let text = banner(
            Mode::Write,
            "http://[::]:80",
            "memory:",
            &Auth::Token(token),
            "$(cat 'a')",
        );
        assert!(
            text.contains("clients with the root token") && text.contains("Bearer $(cat 'a')\""),
            "{text}"
        );
        assert!(text.contains("curl http://[::1]:80/"), "{text}");
    }
}
