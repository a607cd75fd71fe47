//! A process on the store of a case, with its HTTP API and a receiver for its webhooks.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use axum::{Router, extract::Request, http::Version};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use tower::ServiceExt;

use crate::api::{self, ApiOptions};
use crate::engine;
use crate::service::subscriptions::{Answer, Call, CallError, Remaining, Webhooks};
use crate::service::{DurableResult, Options, Service};
use crate::storage::format::manifest_limits::ManifestLimits;
use crate::tests::fuzz::bucket::Bucket;
use crate::types::{name::ContainerName, secret::SigningKey, time::Deadline};

pub(super) const BASIN: &str = "test-basin";
/// Time after which a client leaves a response that does not end, such as server-sent events.
const PATIENCE: Duration = Duration::from_millis(300);

/// Settings with which a few appends need chunks, index pages and producer pages.
pub(super) fn small_options() -> engine::Options {
    let manifest_limits = ManifestLimits {
        inline_bytes_max: 1_024,
        refs_max: 4,
        page_refs_max: 4,
        producer_bytes_max: 60,
        copied_bytes_min: 1_024,
    };
    engine::Options {
        manifest_limits,
        ..engine::Options::default()
    }
}

pub(super) struct Process {
    pub(super) bucket: Arc<Bucket>,
    pub(super) service: Service,
    router: OnceCell<Router>,
}

impl Process {
    pub(super) fn new(bucket: &Arc<Bucket>, engine: engine::Options) -> Self {
        let options = Options {
            engine,
            ..Options::default()
        };
        let service = Service::new(bucket.clone(), bucket.clock.clone(), options);
        service
            .subscriptions()
            .set_webhooks(Arc::new(Receiver::default()));
        Self {
            bucket: bucket.clone(),
            service,
            router: OnceCell::new(),
        }
    }

    /// Sends a request of the form `METHOD path | name: value | body`, in which headers and body are optional. `LARGE`
    /// stands for a text that needs a chunk. Returns the body of the response, as an error unless it is a success.
    pub(super) async fn send(&self, line: &str) -> Result<Bytes, Bytes> {
        match line.rsplit_once(" | ") {
            Some((head, body)) if body.starts_with(['{', '[']) => {
                self.send_body(head, body.replace("LARGE", &"x".repeat(1_100)).into())
                    .await
            }
            _ => self.send_body(line, Body::empty()).await,
        }
    }

    pub(super) async fn send_body(&self, head: &str, body: Body) -> Result<Bytes, Bytes> {
        let mut parts = head.split(" | ");
        let (method, path) = parts.next().unwrap().split_once(' ').unwrap();
        let mut headers = BTreeMap::from([
            ("host", "localhost"),
            ("s2-basin", BASIN),
            ("content-type", "application/json"),
        ]);
        headers.extend(parts.map(|header| header.split_once(": ").unwrap()));
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .version(Version::HTTP_2);
        for (name, value) in headers {
            request = request.header(name, value);
        }
        let request = request.body(body).map_err(|invalid| invalid.to_string())?;

        let router = self.router.get_or_init(|| {
            let options = ApiOptions {
                clock: self.bucket.clock.clone(),
                long_poll: PATIENCE,
                ..ApiOptions::default()
            };
            api::router(self.service.clone(), options)
        });
        let (head, body) = router.clone().oneshot(request).await.unwrap().into_parts();
        // A live read does not end by itself.
        let parts = body
            .into_data_stream()
            .take_until(tokio::time::sleep(PATIENCE));
        let parts: Vec<Bytes> = parts
            .try_collect()
            .await
            .map_err(|error| error.to_string())?;
        let body = Bytes::from(parts.concat());
        if head.status.is_success() {
            Ok(body)
        } else {
            Err(body)
        }
    }

    /// Sends each line as a request that must succeed.
    pub(super) async fn prepare(&self, script: &str) {
        for line in script.trim().lines() {
            self.send(line.trim()).await.expect(line);
        }
    }

    pub(super) async fn deliver(&self, container: &ContainerName) -> DurableResult<Remaining> {
        let deadline = Deadline::after(Duration::from_secs(2));
        Box::pin(self.service.subscriptions().deliver(container, deadline)).await
    }
}

/// Takes the place of every URL, and refuses each second batch.
#[derive(Debug, Default)]
struct Receiver {
    calls: AtomicU64,
}

#[async_trait]
impl Webhooks for Receiver {
    async fn root_keys(&self) -> Vec<SigningKey> {
        Vec::new()
    }

    async fn check(&self, _url: &str) -> Result<(), String> {
        Ok(())
    }

    async fn call(&self, _call: Call<'_>) -> Result<Answer, CallError> {
        let is_accepted = self.calls.fetch_add(1, Ordering::Relaxed).is_multiple_of(2);
        Ok(Answer::new(
            if is_accepted { 200 } else { 400 },
            Bytes::new(),
        ))
    }
}
