//! A Lambda runtime API that passes events to functions and collects their responses.
//!
//! Like on AWS, events and buffered responses have at most 6 MB, the prelude of a streamed response has one value per header,
//! and an empty streamed body has no end. Unlike on AWS, a response may be late, because the machine may be busy:
//! `src/lambda/tests.rs` checks the times.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Router, body::Body};
use bytes::Bytes;
use futures::StreamExt;
use http_body_util::BodyExt;
use serde_json::Value;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;

/// Maximum size of an event and of a buffered response.
pub const BYTES_MAX: usize = 6 * 1024 * 1024;

/// Time after its deadline at which an invocation is given up.
const GRACE: Duration = Duration::from_secs(20);

/// A part of the response to an invocation.
#[derive(Debug, PartialEq, Eq)]
pub enum Piece {
    /// A complete buffered response.
    Whole(Bytes),
    /// A buffered response that is too large.
    TooLong(usize),
    /// The invocation failed.
    Failed(Bytes),
    /// A part of a streamed response.
    Chunk(Bytes),
    /// The end of a streamed response.
    End,
    /// The function closed the connection before the end.
    Cut,
    /// The response did not come, or did not end.
    TimedOut,
}

#[derive(Debug, Default)]
struct Shared {
    todo: Mutex<VecDeque<Event>>,
    arrived: Notify,
    waiting: Mutex<HashMap<String, mpsc::UnboundedSender<Piece>>>,
    /// Number of responses to invocations that were given up.
    gone: Mutex<usize>,
    /// Whether a function has asked for an event since it got the last one.
    is_idle: watch::Sender<bool>,
}

#[derive(Debug)]
struct Event {
    id: String,
    json: Bytes,
    deadline_ms: u64,
}

/// A running runtime API.
#[derive(Clone, Debug)]
pub struct Runtime {
    /// `127.0.0.1:port`.
    pub address: String,
    shared: Arc<Shared>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Runtime {
    /// Starts the API for as long as the test's runtime lives.
    pub async fn start() -> Self {
        let shared = Arc::<Shared>::default();
        let app = Router::new()
            .route("/2018-06-01/runtime/invocation/next", get(next))
            .route(
                "/2018-06-01/runtime/invocation/{id}/response",
                post(response),
            )
            .route("/2018-06-01/runtime/invocation/{id}/error", post(error))
            .route("/2020-01-01/extension/register", post(register))
            .route(
                "/2020-01-01/extension/event/next",
                get(std::future::pending::<()>),
            )
            .with_state(shared.clone());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        tokio::spawn(async move { axum::serve(listener, app).await });
        Self { address, shared }
    }

    /// Passes an event to a function, which has this time to respond.
    pub fn invoke(&self, event: &Value, within: Duration) -> Invocation {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
        let deadline_ms = (now + within).as_millis() as u64;
        static NEXT: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(1);
        let id = format!(
            "00000000-{}",
            NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed)
        );
        let json = Bytes::from(serde_json::to_vec(event).unwrap());
        assert!(json.len() <= BYTES_MAX, "the gateway refuses such an event");
        let (sender, pieces) = mpsc::unbounded_channel();
        lock(&self.shared.waiting).insert(id.clone(), sender);
        lock(&self.shared.todo).push_back(Event {
            id: id.clone(),
            json,
            deadline_ms,
        });
        self.shared.arrived.notify_one();
        let until = Instant::now() + within + GRACE;
        let method = event["httpMethod"]
            .as_str()
            .or(event["requestContext"]["http"]["method"].as_str());
        Invocation {
            id,
            shared: self.shared.clone(),
            pieces,
            until,
            rest: Bytes::new(),
            lacks_body: method != Some("HEAD"),
        }
    }

    /// Whether the only function has finished all invocations, so that AWS would freeze it.
    pub fn is_idle(&self) -> bool {
        let todo = lock(&self.shared.todo);
        todo.is_empty() && *self.shared.is_idle.borrow()
    }

    pub async fn wait_until_idle(&self) {
        let mut changes = self.shared.is_idle.subscribe();
        while !self.is_idle() {
            let changed = tokio::time::timeout(2 * GRACE, changes.changed()).await;
            changed.expect("the function asks for an event").unwrap();
        }
    }

    /// Number of responses that came too late.
    pub fn gone(&self) -> usize {
        *lock(&self.shared.gone)
    }
}

async fn next(State(shared): State<Arc<Shared>>) -> Response {
    loop {
        let arrived = shared.arrived.notified();
        let event = {
            let mut todo = lock(&shared.todo);
            shared.is_idle.send_replace(todo.is_empty());
            todo.pop_front()
        };
        let Some(Event {
            id,
            json,
            deadline_ms,
        }) = event
        else {
            arrived.await;
            continue;
        };
        if !lock(&shared.todo).is_empty() {
            shared.arrived.notify_one();
        }
        return [
            ("content-type", "application/json".to_owned()),
            ("lambda-runtime-invocation-id", format!("of-{id}")),
            ("lambda-runtime-aws-request-id", id),
            ("lambda-runtime-deadline-ms", deadline_ms.to_string()),
            ("lambda-runtime-trace-id", "Root=1-0;Sampled=0".to_owned()),
            (
                "lambda-runtime-invoked-function-arn",
                "arn:aws:lambda:us-east-1:0:function:leat".to_owned(),
            ),
        ]
        .into_response()
        .map(|_empty| Body::from(json));
    }
}

fn taken(shared: &Shared, id: &str) -> Option<mpsc::UnboundedSender<Piece>> {
    let found = lock(&shared.waiting).remove(id);
    *lock(&shared.gone) += usize::from(found.is_none());
    found
}

async fn response(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> StatusCode {
    let Some(sender) = taken(&shared, &id) else {
        return StatusCode::GONE;
    };
    assert_eq!(headers["lambda-runtime-invocation-id"], format!("of-{id}"));
    if headers
        .get("lambda-runtime-function-response-mode")
        .is_some_and(|mode| mode == "streaming")
    {
        assert_eq!(headers["transfer-encoding"], "chunked");
        if headers["content-type"] != "application/vnd.awslambda.http-integration-response" {
            drop(sender.send(Piece::Failed("a streamed answer of the wrong type".into())));
            return StatusCode::BAD_REQUEST;
        }
        let mut body = body.into_data_stream();
        while let Some(chunk) = body.next().await {
            let Ok(chunk) = chunk else {
                drop(sender.send(Piece::Cut));
                return StatusCode::BAD_REQUEST;
            };
            drop(sender.send(Piece::Chunk(chunk)));
        }
        drop(sender.send(Piece::End));
        return StatusCode::ACCEPTED;
    }
    let Ok(whole) = body.collect().await else {
        drop(sender.send(Piece::Cut));
        return StatusCode::BAD_REQUEST;
    };
    let whole = whole.to_bytes();
    if whole.len() > BYTES_MAX {
        drop(sender.send(Piece::TooLong(whole.len())));
        return StatusCode::PAYLOAD_TOO_LARGE;
    }
    drop(sender.send(Piece::Whole(whole)));
    StatusCode::ACCEPTED
}

async fn error(
    State(shared): State<Arc<Shared>>,
    Path(id): Path<String>,
    body: Bytes,
) -> StatusCode {
    let Some(sender) = taken(&shared, &id) else {
        return StatusCode::GONE;
    };
    drop(sender.send(Piece::Failed(body)));
    StatusCode::ACCEPTED
}

async fn register() -> Response {
    let known = r#"{"functionName":"leat","functionVersion":"1","handler":"bootstrap"}"#;
    ([("lambda-extension-identifier", "e-1")], known).into_response()
}

/// A running invocation.
#[derive(Debug)]
pub struct Invocation {
    id: String,
    shared: Arc<Shared>,
    pieces: mpsc::UnboundedReceiver<Piece>,
    until: Instant,
    /// The part of the body that came with the prelude.
    rest: Bytes,
    /// Whether the client expects a body, of which no byte has come yet.
    lacks_body: bool,
}

/// Status and headers of a response.
#[derive(Debug)]
pub struct Head {
    pub status: u16,
    pub headers: BTreeMap<String, String>,
}

impl Invocation {
    /// The next piece.
    pub async fn piece(&mut self) -> Piece {
        match tokio::time::timeout_at(self.until, self.pieces.recv()).await {
            Ok(Some(piece)) => piece,
            Ok(None) => Piece::Cut,
            Err(_) => {
                lock(&self.shared.waiting).remove(&self.id);
                Piece::TimedOut
            }
        }
    }

    /// The head of a streamed response.
    pub async fn head(&mut self) -> Head {
        self.head_from(&[]).await
    }

    /// The same after the first part. Reads the prelude as strictly as AWS.
    pub async fn head_from(&mut self, first: &[u8]) -> Head {
        let mut got = first.to_vec();
        let at = loop {
            if let Some(at) = got.windows(8).position(|eight| eight == [0; 8]) {
                break at;
            }
            match self.piece().await {
                Piece::Chunk(chunk) => got.extend_from_slice(&chunk),
                other => panic!("no prelude but {other:?}"),
            }
        };
        let prelude: Value = serde_json::from_slice(&got[..at]).expect("the prelude is JSON");
        self.rest = Bytes::copy_from_slice(&got[at + 8..]);
        let status = prelude["statusCode"].as_u64().unwrap() as u16;
        self.lacks_body &= self.rest.is_empty() && !matches!(status, 204 | 304);
        Head {
            status,
            headers: headers(&prelude["headers"]),
        }
    }

    /// The next part of a streamed body, `None` at its end, or an error for any other end.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Piece> {
        if !self.rest.is_empty() {
            return Ok(Some(std::mem::take(&mut self.rest)));
        }
        match self.piece().await {
            Piece::Chunk(chunk) => {
                self.lacks_body &= chunk.is_empty();
                Ok(Some(chunk))
            }
            Piece::End if self.lacks_body => Err(Piece::TimedOut),
            Piece::End => Ok(None),
            other => Err(other),
        }
    }
}

/// Headers as a gateway accepts them: one value each, with lower-case names.
pub fn headers(json: &Value) -> BTreeMap<String, String> {
    let headers = json.as_object().expect("headers are an object").iter();
    headers
        .map(|(name, value)| {
            assert_eq!(*name, name.to_lowercase());
            (
                name.clone(),
                value
                    .as_str()
                    .unwrap_or_else(|| panic!("{name} is {value}"))
                    .to_owned(),
            )
        })
        .collect()
}
