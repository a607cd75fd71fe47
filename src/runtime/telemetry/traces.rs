//! OpenTelemetry traces, with spans for requests and their store requests.
//!
//! Without an endpoint, these spans are disabled and cost nothing. A commit can contain appends of several requests. It
//! belongs to the trace of the one that has begun it.
//!
//! Spans are exported in batches, in the background. A collector that fails causes a warning and loses spans, but fails
//! no request. A process must call [`Traces::flush`] before it ends or is frozen.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use opentelemetry::propagation::{Extractor, TextMapPropagator};
use opentelemetry::trace::TracerProvider;
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::SdkTracerProvider;
use tokio::runtime::Handle;
use tracing::{Id, Level, Span, Subscriber, dispatcher, field::Empty};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::{Layer, Registry, filter::Targets, registry::LookupSpan};

use crate::runtime::freeze::RenewableClient;
use crate::runtime::proxy::describe_route;
use crate::types::error::describe;
use crate::types::time::{Clock, Deadline};

/// Target of the spans. The log does not contain them.
pub(super) const TARGET: &str = "leat::traces";
/// Time limit for sending spans to the collector.
const TIMEOUT: Duration = Duration::from_secs(3);
/// A collector that keeps a function waiting for this time is slow.
const SLOW_MS: u64 = 1_000;
/// Time for which a function does not wait for a slow collector again.
const SLOW_PAUSE_MS: u64 = 60_000;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Sends finished spans to a collector.
#[derive(Clone, Debug)]
pub(crate) struct Traces {
    provider: SdkTracerProvider,
    /// Until when the collector counts as slow.
    slow_until_ms: Arc<AtomicU64>,
}

impl Traces {
    /// Starts to send spans to the collector with this URL. Must be called in a Tokio runtime.
    pub(super) fn start(endpoint: &str) -> Result<Self, BoxError> {
        let http = RenewableClient::new(Clock::system(), || {
            // With HTTP/2, all exports would share one connection, even if that has gone silent.
            reqwest::Client::builder()
                .http1_only()
                .timeout(TIMEOUT)
                .build()
        })?;
        let exporter = SpanExporter::builder()
            .with_http()
            .with_http_client(Client {
                http,
                runtime: Handle::current(),
            })
            .with_endpoint(format!("{}/v1/traces", endpoint.trim_end_matches('/')))
            .with_timeout(TIMEOUT)
            .build()?;
        // OpenTelemetry's environment variables can override the service name.
        let resource = Resource::builder_empty()
            .with_service_name("leat")
            .with_detector(Box::new(EnvResourceDetector::new()))
            .build();
        let provider = SdkTracerProvider::builder()
            .with_resource(resource)
            .with_batch_exporter(exporter)
            .build();
        Ok(Self {
            provider,
            slow_until_ms: Arc::default(),
        })
    }

    pub(super) fn layer<S: Subscriber + for<'a> LookupSpan<'a>>(&self) -> impl Layer<S> + use<S> {
        let layer = tracing_opentelemetry::layer().with_tracer(self.provider.tracer("leat"));
        let layer = layer
            .with_location(false)
            .with_threads(false)
            .with_target(false);
        layer.with_filter(Targets::new().with_target(TARGET, Level::INFO))
    }

    /// Waits until all finished spans are sent, for a limited time.
    pub(crate) async fn flush(&self) {
        let provider = self.provider.clone();
        // Errors were logged when they occurred.
        let sent = tokio::task::spawn_blocking(move || {
            let _ = provider.force_flush();
        });
        let _ = tokio::time::timeout(TIMEOUT, sent).await;
    }

    /// Like [`Self::flush`], for each invocation of a function. A slow collector delays only one invocation a minute, and
    /// the spans of the others stay queued.
    pub(crate) async fn flush_unless_slow(&self, clock: &Clock, deadline: Deadline) {
        let began_ms = clock.local_ms();
        if began_ms < self.slow_until_ms.load(Ordering::Relaxed) {
            return;
        }
        let _ = tokio::time::timeout(deadline.remaining(), self.flush()).await;
        let now_ms = clock.local_ms();
        if now_ms.saturating_sub(began_ms) >= SLOW_MS {
            self.slow_until_ms
                .store(now_ms + SLOW_PAUSE_MS, Ordering::Relaxed);
        }
    }
}

/// HTTP client of the exporter, which runs in a thread without a Tokio runtime.
#[derive(Debug)]
struct Client {
    http: RenewableClient<reqwest::Client, reqwest::Error>,
    runtime: Handle,
}

#[async_trait]
impl HttpClient for Client {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let http = self.http.current()?;
        let url = request.uri().to_string();
        let request = request.try_into()?;
        let sent = self.runtime.spawn(async move {
            let response = http.execute(request).await?;
            let mut answer = Response::new(Bytes::new());
            *answer.status_mut() = response.status();
            *answer.body_mut() = response.bytes().await?;
            Ok::<_, reqwest::Error>(answer)
        });
        let answer = sent.await?;
        // The exporter itself does not log.
        match &answer {
            Ok(answer) if answer.status().is_success() => {}
            Ok(answer) => {
                tracing::warn!(status = %answer.status(), proxy = describe_route(&url), "the collector refuses traces");
            }
            Err(error) => {
                let error = describe(error);
                tracing::warn!(
                    error,
                    proxy = describe_route(&url),
                    "traces cannot be sent to the collector"
                );
            }
        }
        Ok(answer?)
    }
}

/// The headers of a request that name the span of its client.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Parent<'a> {
    /// `traceparent`.
    pub(crate) parent: Option<&'a str>,
    /// `tracestate`.
    pub(crate) state: Option<&'a str>,
}

impl Extractor for Parent<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        match key {
            "traceparent" => self.parent,
            "tracestate" => self.state,
            _ => None,
        }
    }

    fn keys(&self) -> Vec<&str> {
        vec!["traceparent", "tracestate"]
    }
}

/// Starts the span of an HTTP request, which continues the trace of its client.
#[must_use]
pub(crate) fn request(method: &str, route: &str, client: Parent<'_>) -> Span {
    let span = tracing::info_span!(
        target: TARGET,
        "request",
        otel.name = format!("{method} {route}"),
        otel.kind = "server",
        otel.status_code = Empty,
        http.request.method = method,
        http.route = route,
        http.response.status_code = Empty,
    );
    if !span.is_disabled() && client.parent.is_some() {
        // This only fails if the span is in use.
        let _ = span.set_parent(TraceContextPropagator::new().extract(&client));
    }
    span
}

/// Adds the status of the response to the span of a request.
pub(crate) fn record_status(span: &Span, code: u16) {
    span.record("http.response.status_code", code);
    if code >= 500 {
        span.record("otel.status_code", "ERROR");
    }
}

/// The span of the running HTTP request. A span of the log can lie in between.
fn current() -> Option<Id> {
    dispatcher::get_default(|subscriber| {
        let current = subscriber.current_span();
        let current = subscriber.downcast_ref::<Registry>()?.span(current.id()?)?;
        current
            .scope()
            .find(|span| span.metadata().target() == TARGET)
            .map(|span| span.id())
    })
}

/// Starts the span of a store request, if it belongs to an HTTP request.
#[must_use]
pub(crate) fn store_request(operation: &'static str) -> Span {
    if !tracing::span_enabled!(target: TARGET, Level::INFO) {
        return Span::none();
    }
    let Some(parent) = current() else {
        return Span::none();
    };
    tracing::info_span!(
        target: TARGET,
        parent: parent,
        "store request",
        otel.name = format!("store {operation}"),
        otel.kind = "client",
        operation,
        outcome = Empty,
    )
}
