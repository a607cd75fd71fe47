//! The server of the recovery tests, with its streams, its subscription and the work for its sweeper.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::{Router, body::Body};
use bytes::Bytes;
use futures::future::join_all;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::task::JoinHandle;
use tower::ServiceExt;

use crate::api::{ApiOptions, Auth};
use crate::engine::JournalOptions;
use crate::library::Leat;
use crate::process::{CheckedStores, Process, ProcessKind, Stores, stores::ExpressStore};
use crate::service::Options;
use crate::service::subscriptions::{Answer, Call, CallError, Webhooks};
use crate::store::SimulatedBucket;
use crate::sweeper::{self, Report, Sweeper};
use crate::types::{record::Record, secret::SigningKey, time::Clock};

pub(super) const BASIN: &str = "recovery";
/// A server that sweeps only when a test tells it to.
pub(super) const SERVER: ProcessKind = ProcessKind::Server {
    sweep_interval: None,
};
pub(super) const ORDERS_RECEIVER: &str = "https://mailer.invalid/";
pub(super) const FEED_RECEIVER: &str = "https://archive.invalid/";
/// A record of this size gets a chunk of its own.
pub(super) const LARGE_RECORD_BYTES: usize = 33_000;
/// Number of streams that the sweeper must purge. It must copy the chunks of as many others.
pub(super) const SWEPT_STREAMS: u64 = 24;
pub(super) const CHUNKS_PER_SWEPT_STREAM: u64 = 12;

#[derive(Clone)]
pub(super) struct Server {
    leat: Leat,
    router: Router,
    receiver: Arc<Receiver>,
}

impl Server {
    /// Starts a process with empty caches.
    pub(super) fn open(
        bucket: &SimulatedBucket,
        kind: ProcessKind,
        journal: Option<JournalOptions>,
        auth: Auth,
    ) -> Self {
        let receiver = Arc::<Receiver>::default();
        let mut options = Options::default();
        options.engine.journal = journal;
        options.deliveries.webhooks = Some(receiver.clone());
        let process = Process::start(kind, stores_in(bucket), options);
        let options = ApiOptions {
            auth,
            ..process.api_options()
        };
        let leat = Leat::new(process, None);
        let router = crate::api::router(leat.service().clone(), options);
        Self {
            leat,
            router,
            receiver,
        }
    }

    /// Creates the basin, and the streams `0`, `1` and so on with one record each.
    pub(super) async fn create_streams(&self, streams: u32) {
        self.set_up("POST", "basins", json!({"basin": BASIN})).await;
        for number in 0..streams {
            self.create(&number.to_string(), for_ever(), &[10]).await;
        }
    }

    /// Starts a server with the streams `0`, `1` and so on, and a subscription to the stream `orders`.
    pub(super) async fn start(
        bucket: &SimulatedBucket,
        journal: Option<JournalOptions>,
        streams: u32,
    ) -> Self {
        let server = Self::open(bucket, SERVER, journal, Auth::Open);
        server
            .set_up("POST", "basins", json!({"basin": BASIN}))
            .await;
        join_all((0..SWEPT_STREAMS).map(|number| server.leave_work_for_sweeper(number))).await;
        tokio::time::sleep(Duration::from_secs(30 * 60)).await;
        for number in 0..streams {
            server.create(&number.to_string(), for_a_day(), &[10]).await;
        }
        server.create("orders", for_ever(), &[]).await;
        let path = format!("basins/{BASIN}/subscriptions/mailer");
        let settings = json!({"url": ORDERS_RECEIVER, "stream": "orders", "format": "events"});
        server.set_up("PUT", &path, settings).await;
        server
    }

    /// Gives the basin a feed with a subscription.
    pub(super) async fn subscribe_to_feed(&self) {
        let basin = self.leat.basin(BASIN).unwrap();
        let config = crate::FeedConfig {
            history: Some(false),
            retention_policy: Some(crate::RetentionPolicy::default()),
            ..crate::FeedConfig::default()
        };
        basin.enable_feed(&config).await.unwrap();
        let path = format!("basins/{BASIN}/subscriptions/archive");
        self.set_up(
            "PUT",
            &path,
            json!({"url": FEED_RECEIVER, "format": "events", "position": 0}),
        )
        .await;
    }

    async fn leave_work_for_sweeper(&self, number: u64) {
        let chunks: Vec<_> = (0..CHUNKS_PER_SWEPT_STREAM)
            .map(|_| LARGE_RECORD_BYTES)
            .collect();

        self.create(&format!("extended-{number}"), for_a_day(), &chunks)
            .await;
        self.set_up("PATCH", &format!("streams/extended-{number}"), for_ever())
            .await;

        let deleted = format!("deleted-{number}");
        self.create(&deleted, for_ever(), &chunks).await;
        self.stream(&deleted).delete().await.unwrap();
    }

    async fn create(&self, name: &str, config: Value, record_sizes: &[usize]) {
        self.set_up("PUT", &format!("streams/{name}"), config).await;
        for &bytes in record_sizes {
            let record = Record::new(vec![b'x'; bytes]);
            self.stream(name).append([record]).await.unwrap();
        }
    }

    fn stream(&self, name: &str) -> crate::Stream {
        self.leat.basin(BASIN).unwrap().stream(name).unwrap()
    }

    pub(super) async fn set_up(&self, method: &str, path: &str, body: Value) {
        let (status, body) = self.request(method, path, body.to_string()).await;
        assert!(status < 300, "{method} {path}: {status} {body:?}");
    }

    /// Sends a request for a path below `/v1/`. Returns the status and body of the response.
    pub(super) async fn request(&self, method: &str, path: &str, body: String) -> (u16, Bytes) {
        let request = http::Request::builder()
            .method(method)
            .uri(format!("/v1/{path}"))
            .header("s2-basin", BASIN)
            .header("content-type", "application/json")
            .body(Body::from(body));
        let response = self.respond(request.unwrap()).await;
        let status = response.status().as_u16();
        let body = axum::body::to_bytes(response.into_body(), usize::MAX).await;
        (status, body.unwrap())
    }

    pub(super) async fn respond(&self, request: http::Request<Body>) -> http::Response<Body> {
        let Ok(response) = self.router.clone().oneshot(request).await;
        response
    }

    /// The number of records in a stream.
    pub(super) async fn length(&self, stream: &str) -> u64 {
        let path = format!("streams/{stream}/records/tail");
        let (_, body) = self.request("GET", &path, String::new()).await;
        let body: Value = serde_json::from_slice(&body).unwrap();
        body["tail"]["seq_num"].as_u64().unwrap()
    }

    pub(super) fn start_sweep(&self) -> JoinHandle<sweeper::Result<Report>> {
        let sweeper = Sweeper::new(self.leat.service().clone(), sweeper::Options::default());
        tokio::spawn(async move { Box::pin(sweeper.sweep(None)).await })
    }

    pub(super) fn delivered(&self, url: &str) -> u64 {
        self.receiver.delivered(url)
    }
}

pub(super) fn stores_in(bucket: &SimulatedBucket) -> CheckedStores {
    CheckedStores {
        urls: Stores {
            main: "s3://bucket".parse().unwrap(),
            express: ExpressStore::Main,
        },
        combined: bucket.store(),
        clock: Clock::system(),
    }
}

fn for_a_day() -> Value {
    json!({"retention_policy": {"age": 86_400}})
}

fn for_ever() -> Value {
    json!({"retention_policy": {"infinite": {}}})
}

#[derive(Debug, Default)]
pub(super) struct Receiver {
    next_positions: Mutex<HashMap<String, u64>>,
}

impl Receiver {
    /// The number of events that a URL has got without a gap.
    pub(super) fn delivered(&self, url: &str) -> u64 {
        self.next_positions.lock().get(url).copied().unwrap_or(0)
    }
}

#[async_trait]
impl Webhooks for Receiver {
    async fn root_keys(&self) -> Vec<SigningKey> {
        vec![Auth::Open.signing_key()]
    }

    async fn check(&self, _url: &str) -> Result<(), String> {
        Ok(())
    }

    async fn call(&self, Call { url, body, .. }: Call<'_>) -> Result<Answer, CallError> {
        let batch: Value = serde_json::from_slice(&body).unwrap();
        let mut positions = self.next_positions.lock();
        let next_position = positions.entry(url.to_owned()).or_default();
        for event in batch["events"].as_array().unwrap() {
            if event["position"] == *next_position {
                *next_position += 1;
            }
        }
        Ok(Answer::new(200, Bytes::new()))
    }
}
