//! Servers and functions on one store in memory, without sockets.
//!
//! A response is produced only while its client reads it. So a test can pause a follower at an exact place.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Request;
use axum::middleware::map_request;
use leat::api::{ApiOptions, Auth, GatewayLimits, RootToken};

use leat::service::{Options, Service};
use leat::store::{Operation, Retrying, Store};
use leat::sweeper::{self, Report, Sweeper};
use leat::types::time::{Clock, Deadline};
use serde_json::json;
use tokio::sync::watch;

use crate::fake_store::{Fault, Faulty, timed};
use crate::support::client::{Call, Client};

const ROOT: &str = "0123456789abcdef";
/// Time after which a function ends a wait.
pub(crate) const TIME_LIMIT: Duration = Duration::from_secs(25);
/// A record of this size gets a chunk of its own.
pub(crate) const CHUNK_BYTES: usize = 512;
/// The part of a buffered response that Leat keeps free.
const RESERVED_BYTES: usize = 256 * 1024;
/// The rest of a buffered response, which a few records fill.
pub(crate) const BUFFER_BYTES: usize = 12 * CHUNK_BYTES;

/// How a process gets its requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Host {
    Server,
    StreamingFunction,
    BufferingFunction,
}

pub(crate) const HOSTS: [Host; 3] = [
    Host::Server,
    Host::StreamingFunction,
    Host::BufferingFunction,
];

/// A store with a basin, in which reads and appends create streams, and with the empty Durable Stream `s`.
pub(crate) struct Fleet {
    /// A client of a server that has no faults.
    pub(crate) writer: Client,
    /// Decides when links expire and sweeps are due.
    pub(crate) clock: Clock,
    pub(crate) store: Arc<dyn Store>,
}

/// A process with its own caches, and its own way to the store.
pub(crate) struct Node {
    pub(crate) client: Client,
    pub(crate) store: Faulty,
    service: Service,
    draining: watch::Sender<bool>,
}

impl Fleet {
    pub(crate) async fn start() -> Self {
        let clock = Clock::manual(Clock::system().now_ms());
        let store = timed(&clock);
        let writer = Node::start(Host::Server, &store, &clock).client;
        let config = json!({"create_stream_on_append": true, "create_stream_on_read": true});
        writer.create_basin(config).await;
        let fleet = Self {
            writer,
            clock,
            store,
        };
        fleet.durable("PUT").send().await.is(201);
        fleet
    }

    pub(crate) fn node(&self, host: Host) -> Node {
        Node::start(host, &self.store, &self.clock)
    }

    /// A request that writes to the Durable Stream.
    pub(crate) fn durable(&self, method: &str) -> Call {
        let call = self.writer.root(method, "/v1/stream/s");
        call.header("content-type", "text/plain")
    }

    /// Appends a line to the Durable Stream.
    pub(crate) async fn append_message(&self, text: &str) {
        self.durable("POST")
            .body(format!("{text}\n"))
            .send()
            .await
            .is(204);
    }

    /// Appends an event to the stream `s` of the basin.
    pub(crate) async fn append_event(&self, text: &str) {
        let events = json!({"events": [{"type": "t", "data": text}]});
        self.writer
            .post("/streams/s/events")
            .json(&events)
            .send()
            .await
            .is(200);
    }

    /// Issues a token that may read all streams.
    pub(crate) async fn issue_token(&self, id: &str) -> String {
        let all = json!({"prefix": ""});
        let token = json!({"id": id, "scope": {"basins": all, "streams": all, "ops": ["read"]}});
        let issued = self.writer.post("/access-tokens").json(&token).send().await;
        issued.is(201).json()["access_token"]
            .as_str()
            .unwrap()
            .to_owned()
    }

    /// Moves the clock on by a day, so that small chunks are due to be merged, and readers check their versions.
    pub(crate) fn skip_a_day(&self) {
        self.clock.advance_ms(26 * 3_600_000);
    }

    pub(crate) async fn sweep(&self) -> Report {
        let sweeper = Sweeper::new(self.node(Host::Server).service, sweeper::Options::default());
        Box::pin(sweeper.sweep(None)).await.unwrap()
    }
}

impl Node {
    fn start(host: Host, store: &Arc<dyn Store>, clock: &Clock) -> Self {
        let store = Faulty::over(store.clone());
        let mut options = Options::default();
        options.engine.manifest_limits.inline_bytes_max = CHUNK_BYTES;
        let retrying = Arc::new(Retrying::new(Arc::new(store.clone())));
        let service = Service::new(retrying, clock.clone(), options);
        let draining = watch::Sender::new(false);
        let options = ApiOptions {
            auth: Auth::Token(RootToken::new(ROOT).unwrap()),
            clock: clock.clone(),
            draining: draining.subscribe(),
            ..ApiOptions::default()
        };
        let limit = move |mut request: Request| async move {
            if host != Host::Server {
                request.extensions_mut().insert(limits_of(host));
            }
            request
        };
        let router = leat::api::router(service.clone(), options).layer(map_request(limit));
        Self {
            client: Client::of_router(router, "test-basin").with_token(ROOT),
            store,
            service,
            draining,
        }
    }

    /// Lets all reads of this process from the store fail, until the store is healed.
    pub(crate) fn lose_store(&self, fault: Fault) {
        for operation in [Operation::Get, Operation::GetRange, Operation::List] {
            self.store.inject(operation, "", usize::MAX, fault);
        }
    }

    pub(crate) fn drain(&self) {
        self.draining.send_replace(true);
    }
}

fn limits_of(host: Host) -> GatewayLimits {
    GatewayLimits {
        wait_deadline: Deadline::after(TIME_LIMIT),
        response_deadline: Deadline::after(TIME_LIMIT + Duration::from_secs(1)),
        buffered_bytes_max: (host == Host::BufferingFunction)
            .then_some(RESERVED_BYTES + BUFFER_BYTES),
        keeps_running: false,
    }
}
