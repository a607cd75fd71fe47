//! Short forms for lists, reads of events, and requests to the HTTP API.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use http::request;
use leat::api::{self, ApiOptions, router};
use leat::service::ServiceError as Error;
use leat::service::subscriptions::{Answer, Call, CallError, Webhooks};
use leat::types::name::{NamePart as _, StreamNamePart};
use leat::types::secret::SigningKey;
use leat::types::stream::ListRequest;
use leat::{EventRead, StoredEvent};
use serde_json::Value;
use tower::ServiceExt;

use crate::helpers::cluster::{Process, basin, target};

pub(crate) fn request(
    prefix: &str,
    start_after: &str,
    limit: usize,
) -> ListRequest<StreamNamePart> {
    ListRequest {
        prefix: StreamNamePart::parse(prefix, "prefix").expect("valid"),
        start_after: StreamNamePart::parse(start_after, "start_after").expect("valid"),
        limit,
    }
}

pub(crate) async fn read(
    process: &Process,
    stream: &str,
    read: impl Into<EventRead>,
    limit: usize,
) -> Result<Vec<StoredEvent>, Error> {
    let mut reader = process
        .service
        .events()
        .open_reader(&target(stream), read.into())
        .await?;
    let mut all = Vec::new();
    loop {
        let page = reader.read_page(limit).await?;
        all.extend(page.events);
        if !page.has_more {
            return Ok(all);
        }
    }
}

/// Sends a request with JSON. Yields the status and body of the response.
pub(crate) async fn send(router: &Router, request: request::Builder, json: &str) -> (u16, String) {
    let request = request
        .header("content-type", "application/json")
        .body(Body::from(json.to_owned()));
    let Ok(response) = router.clone().oneshot(request.expect("valid")).await;
    let status = response.status().as_u16();
    let body = axum::body::to_bytes(response.into_body(), usize::MAX)
        .await
        .expect("complete");
    (status, String::from_utf8_lossy(&body).into_owned())
}

/// Sends a request for a path that begins with the name of a stream.
pub(crate) async fn call_path(
    process: &Process,
    method: &str,
    path: &str,
    body: &Value,
) -> (u16, Value) {
    let router = router(process.service.clone(), ApiOptions::default());
    let request = http::Request::builder()
        .method(method)
        .uri(format!("/v1/streams/{path}"))
        .header("s2-basin", basin().as_str());
    let body = Some(body).filter(|body| !body.is_null());
    let body = body.map(Value::to_string).unwrap_or_default();
    let (status, text) = send(&router, request, &body).await;
    (status, serde_json::from_str(&text).unwrap_or_default())
}

/// Accepts every URL, and needs no network.
#[derive(Debug)]
pub(crate) struct NoCalls;

#[async_trait::async_trait]
impl Webhooks for NoCalls {
    async fn root_keys(&self) -> Vec<SigningKey> {
        Vec::new()
    }

    async fn check(&self, _url: &str) -> Result<(), String> {
        Ok(())
    }

    async fn call(&self, Call { url, .. }: Call<'_>) -> Result<Answer, CallError> {
        panic!("{url} was called")
    }
}

/// Sends a request that must succeed.
pub(crate) async fn call(process: &Process, method: &str, path: &str, json: &str) -> Value {
    process
        .service
        .subscriptions()
        .set_webhooks(Arc::new(NoCalls));
    let router = api::router(process.service.clone(), ApiOptions::default());
    let request = http::Request::builder()
        .method(method)
        .uri(path)
        .header("host", "localhost");
    let (status, body) = send(&router, request, json).await;
    assert!(status < 300, "{method} {path}: {body}");
    serde_json::from_str(&body).unwrap_or_default()
}
