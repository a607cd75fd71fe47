//! A proxy in front of an S3 server that injects faults: lost responses, late writes, errors.
//!
//! It records every request and every injected fault, so that a test can check that its fault took place.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub(crate) use super::fault::Fault;

/// Matches requests of every method.
pub const ANY: &str = "ANY";

#[derive(Debug)]
struct Rule {
    method: String,
    part: String,
    /// Every how many matching requests the fault is injected.
    every: usize,
    passed: usize,
    times: usize,
    fault: Fault,
}

#[derive(Debug)]
struct State {
    rules: Vec<Rule>,
    log: Vec<(Method, String)>,
    signers: BTreeSet<String>,
    /// Requests without a response so far.
    open: usize,
    met: Vec<Fault>,
    released: watch::Sender<bool>,
}

/// The proxy. Runs as long as the runtime that started it.
#[derive(Clone, Debug)]
pub struct FaultProxy {
    /// `127.0.0.1:port`.
    pub address: String,
    backend: String,
    state: Arc<Mutex<State>>,
}

type Answer = Result<Response<Full<Bytes>>, io::Error>;

impl FaultProxy {
    /// Starts a proxy on a free port of loopback, in front of the server at this `host:port`.
    pub async fn before(backend: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0")
            .await
            .expect("loopback has a free port");
        let address = listener.local_addr().expect("bound").to_string();
        let released = watch::Sender::new(true);
        let state = State {
            rules: Vec::new(),
            log: Vec::new(),
            signers: BTreeSet::new(),
            open: 0,
            met: Vec::new(),
            released,
        };
        let proxy = Self {
            address,
            backend: backend.to_owned(),
            state: Arc::new(Mutex::new(state)),
        };
        let accepting = proxy.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(accepting.clone().serve(client));
            }
        });
        proxy
    }

    /// Injects the fault into the next `times` requests of this method whose path or query contains `part`.
    pub fn inject(&self, method: &str, part: &str, times: usize, fault: Fault) {
        self.add(method, part, (1, times), fault);
    }

    /// Injects the fault into one of `every` such requests, until [`FaultProxy::heal`].
    pub fn inject_every(&self, every: usize, method: &str, part: &str, fault: Fault) {
        self.add(method, part, (every, usize::MAX), fault);
    }

    fn add(&self, method: &str, part: &str, (every, times): (usize, usize), fault: Fault) {
        // A panic in the task of a request would only close its connection.
        let is_supported = follows_execution(fault)
            || fault.error_response().is_some()
            || matches!(fault, Fault::Delay(_) | Fault::Held | Fault::Hang);
        assert!(is_supported, "the proxy cannot inject {fault:?}");
        let mut state = self.state();
        if fault == Fault::Held {
            state.released.send_replace(false);
        }
        let method = method.to_owned();
        let part = part.to_owned();
        state.rules.push(Rule {
            method,
            part,
            every,
            passed: 0,
            times,
            fault,
        });
    }

    /// Injects no more faults. Held requests stay held.
    pub fn heal(&self) {
        self.state().rules.clear();
    }

    /// Injects no more faults, and lets held requests continue.
    pub fn release(&self) {
        let mut state = self.state();
        state.rules.clear();
        state.released.send_replace(true);
    }

    /// Number of faults injected so far.
    pub fn met(&self) -> usize {
        self.state().met.len()
    }

    /// Every request so far: method, path and query.
    pub fn log(&self) -> Vec<(Method, String)> {
        self.state().log.clone()
    }

    /// Number of such requests so far, with or without a fault.
    pub fn seen(&self, method: &str, part: &str) -> usize {
        let log = &self.state().log;
        log.iter()
            .filter(|(m, target)| m.as_str() == method && target.contains(part))
            .count()
    }

    /// Number of requests that have no response yet.
    pub fn open(&self) -> usize {
        self.state().open
    }

    /// The ids of the access keys that signed the requests so far.
    pub fn signers(&self) -> Vec<String> {
        self.state().signers.iter().cloned().collect()
    }

    /// Waits until this many faults were injected.
    pub async fn has_met(&self, times: usize) {
        let waited = async {
            while self.met() < times {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
        };
        let waited = tokio::time::timeout(Duration::from_secs(20), waited).await;
        assert!(
            waited.is_ok(),
            "{} of {times} faults were injected",
            self.met()
        );
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn serve(self, client: TcpStream) {
        drop(client.set_nodelay(true));
        // One connection to the server for each connection of a client, as without the proxy.
        let backend = Arc::new(tokio::sync::Mutex::new(None));
        let service = service_fn(move |request| {
            let proxy = self.clone();
            let backend = backend.clone();
            // A task of its own: a request that was sent reaches the server even if the client has gone.
            let answered = tokio::spawn(async move {
                proxy.state().open += 1;
                let answer = proxy.clone().answer(request, backend).await;
                proxy.state().open -= 1;
                answer
            });
            async move { answered.await.map_err(io::Error::other)? }
        });
        // An error of the service closes the connection: the client sees a lost response.
        drop(
            hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(client), service)
                .await,
        );
    }

    async fn answer(self, request: Request<Incoming>, backend: Backend) -> Answer {
        let (head, body) = request.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        let request = Request::from_parts(head, Full::new(body));
        let Some(fault) = self.meets(&request) else {
            return self.forward(request, &backend).await;
        };
        if follows_execution(fault) {
            let status = self.forward(request.clone(), &backend).await?.status();
            self.applied(fault, status);
        }
        if let Some((status, code)) = fault.error_response() {
            return Ok(refusal(status, code));
        }
        match fault {
            Fault::Delay(by) => tokio::time::sleep(by).await,
            Fault::Held => {
                let mut released = self.state().released.subscribe();
                drop(released.wait_for(|released| *released).await);
            }
            Fault::Hang | Fault::HangAfterApply => return std::future::pending().await,
            Fault::DropAfterApply => return Err(io::Error::other("the answer is lost")),
            _ => unreachable!("no rule has {fault:?}"),
        }
        self.forward(request, &backend).await
    }

    /// Records the request and chooses its fault.
    fn meets(&self, request: &Request<Full<Bytes>>) -> Option<Fault> {
        let target = request
            .uri()
            .path_and_query()
            .map_or("/", |target| target.as_str())
            .to_owned();
        let mut state = self.state();
        let State {
            rules,
            log,
            signers,
            met,
            ..
        } = &mut *state;
        signers.insert(signer(request.headers()));
        let fault = rules.iter_mut().find_map(|rule| {
            let is_method = rule.method == ANY || rule.method == request.method().as_str();
            if rule.times == 0 || !is_method || !target.contains(&rule.part) {
                return None;
            }
            rule.passed += 1;
            if !rule.passed.is_multiple_of(rule.every) {
                return None;
            }
            rule.times -= 1;
            Some(rule.fault)
        });
        // A fault after the execution of the request counts once the server has executed it.
        if let Some(fault) = fault.filter(|fault| !follows_execution(*fault)) {
            met.push(fault);
        }
        log.push((request.method().clone(), target));
        fault
    }

    fn applied(&self, fault: Fault, status: StatusCode) {
        // A write that the server refused is not a lost success.
        if status.is_success() {
            self.state().met.push(fault);
        }
    }

    async fn forward(&self, request: Request<Full<Bytes>>, backend: &Backend) -> Answer {
        let mut kept = backend.lock().await;
        let mut sender = match kept.take() {
            Some(sender) if !sender.is_closed() => sender,
            _ => self.connect().await?,
        };
        let answer = sender
            .send_request(request)
            .await
            .map_err(io::Error::other)?;
        let (mut head, body) = answer.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        *kept = Some(sender);
        strip(&mut head.headers);
        Ok(Response::from_parts(head, Full::new(body)))
    }

    async fn connect(&self) -> io::Result<Sender> {
        let stream = TcpStream::connect(&self.backend).await?;
        stream.set_nodelay(true)?;
        let connection = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
        let (sender, connection) = connection.map_err(io::Error::other)?;
        tokio::spawn(connection);
        Ok(sender)
    }
}

type Sender = hyper::client::conn::http1::SendRequest<Full<Bytes>>;
type Backend = Arc<tokio::sync::Mutex<Option<Sender>>>;

/// Whether the server executes the request before the fault.
fn follows_execution(fault: Fault) -> bool {
    matches!(
        fault,
        Fault::DropAfterApply | Fault::AnswerAfterApply(_) | Fault::HangAfterApply
    )
}

/// The id of the access key that signed a request.
fn signer(headers: &HeaderMap) -> String {
    let signed = headers
        .get("authorization")
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default();
    let id = signed
        .split("Credential=")
        .nth(1)
        .and_then(|rest| rest.split('/').next());
    id.unwrap_or("nobody").to_owned()
}

/// Removes the headers that belong to one connection.
fn strip(headers: &mut HeaderMap) {
    for name in ["connection", "keep-alive", "transfer-encoding"] {
        headers.remove(name);
    }
}

/// An error response of S3.
fn refusal(status: u16, code: &str) -> Response<Full<Bytes>> {
    let body = format!(
        "<?xml version=\"1.0\"?><Error><Code>{code}</Code><Message>injected</Message></Error>"
    );
    let mut answer = Response::new(Full::new(Bytes::from(body)));
    *answer.status_mut() = StatusCode::from_u16(status).expect("a status");
    answer.headers_mut().insert(
        "content-type",
        http::HeaderValue::from_static("application/xml"),
    );
    answer
}
