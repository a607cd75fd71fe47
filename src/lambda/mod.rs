//! Runs the API as an AWS Lambda function behind Function URLs, API Gateway and load balancers.
//!
//! Each invocation becomes an HTTP request (`event.rs`) for the same router that a server uses, and its response is
//! converted back (`answer.rs`). Three things differ from a server:
//!
//! - AWS ends an invocation at its deadline. So each request gets earlier deadlines, at which waits end and a handler
//!   without a response gets an error.
//! - AWS freezes the process when it asks for the next event. So a response waits only for what it promises, and the
//!   function finishes all other work before it asks, or until the time is up. A process that takes concurrent
//!   invocations keeps running, so it does not wait for background tasks.
//! - A response is either buffered, as JSON of limited size, or streamed, and gateways cannot report an error in a
//!   streamed body. So only live reads are streamed while they are produced. They report errors in their protocol.
//!   If a defect makes such a body fail, the process exits, which should cut the transfer.
//!
//! A timeout or a kill is a crash like any other: acknowledged appends are durable, and the next append or sweep makes
//! up for a missing announcement. See `docs/design/lambda.md`.
//!
//! A Lambda Web Function gets its requests on a socket instead, and is not frozen: see `web.rs`.

mod answer;
mod delivery;
mod delivery_message;
mod embedded_metrics;
mod empty_body;
mod event;
mod runtime;
#[cfg(test)]
mod sample_events;
mod scheduled;
mod shutdown;
mod web;

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use axum::body::{Body, BodyDataStream};
use axum::{Router, response::Response};
use bytes::Bytes;
use futures::future::{OptionFuture, join};
use futures::{FutureExt, StreamExt, stream};
use http::{HeaderMap, Request, response::Parts};
use http_body_util::BodyExt;
use lambda_runtime::{Diagnostic, MetadataPrelude};
use tokio::sync::Notify;
use tower::ServiceExt;

use crate::api::{
    self, DecodedPath, GatewayLimits, MalformedRequest, Renewal, RequestScope, Streamed, Throttle,
    sleep_until,
};
use crate::lambda::answer::{Answer, TooLong};
pub(crate) use crate::lambda::delivery::{Queue, run_deliveries};
pub(crate) use crate::lambda::embedded_metrics::EmbeddedMetrics;
use crate::lambda::empty_body::EmptyBody;
use crate::lambda::event::{Gateway, GatewayRequest};
use crate::lambda::runtime::{Chunks, Handled, Output, diagnostic};
pub(crate) use crate::lambda::scheduled::run_backups;
pub(crate) use crate::lambda::scheduled::run_sweeps;
pub(crate) use crate::lambda::web::WebFunction;
use crate::runtime::invocation_time::TIME_MAX;
use crate::runtime::telemetry::traces::Traces;
use crate::service::Service;
use crate::types::time::{Clock, Deadline};

/// Longest time reserved for finishing a response before the deadline.
const MARGIN_MAX: Duration = Duration::from_secs(1);
/// A short timeout reserves only this fraction of itself (one tenth), instead of [`MARGIN_MAX`].
const MARGIN_PART: u32 = 10;
/// Time limit for responses that are sent as a whole. API Gateway stops waiting after 29 or 30 s.
const WHOLE_TIME_MAX: Duration = Duration::from_secs(26);

/// Duration from which on a live read writes the usage while it runs. A shorter one may be the read of a command.
const LONG_READ: Duration = Duration::from_secs(1);
/// Time to write the usage when AWS ends the environment, which takes at most 500 ms.
const LAST_WRITE: Duration = Duration::from_millis(450);

/// Error that ends the process of a function.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The Lambda runtime API cannot be reached.
    #[error("the Lambda runtime API failed")]
    RuntimeApi(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// A response failed after its first part. The client notices this only if the process ends.
    #[error("a response failed while it was sent")]
    BrokenResponse,
}

/// How responses are sent to gateways that support both ways.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Responses {
    /// In parts, as they are produced: for a Function URL with `RESPONSE_STREAM` or a REST API with response transfer
    /// mode `STREAM`.
    Stream,
    /// As a whole, at most 6 MB.
    Buffer,
}

/// Settings of a function.
#[derive(Clone, Debug)]
pub struct Options {
    /// How responses are sent.
    pub(crate) responses: Responses,
    /// Largest number of concurrent requests in this process. AWS does not freeze a process with more than one.
    pub(crate) concurrency_max: u32,
    /// Metrics for CloudWatch.
    pub(crate) metrics: EmbeddedMetrics,
    /// Traces, if there is a collector for them.
    pub(crate) traces: Option<Traces>,
}

/// Handles events until an error occurs or AWS ends the environment.
pub(crate) async fn run(app: Router, service: Service, options: Options) -> Result<(), Error> {
    shutdown::register_extension().await;
    let broken = Arc::new(Notify::new());
    let function = Function {
        app,
        clock: service.engine().clock().clone(),
        service,
        options,
        broken: broken.clone(),
    };
    let last = function.clone();
    let handle = move |event, deadline_ms| function.clone().handle(event, deadline_ms);
    tokio::select! {
        ended = runtime::run(handle) => ended.map_err(Error::RuntimeApi),
        () = broken.notified() => Err(Error::BrokenResponse),
        () = shutdown::terminated() => {
            last.options.metrics.write(last.clock.local_ms());
            let _ = tokio::time::timeout(LAST_WRITE, last.service.metering().writer().write_usage()).await;
            Ok(())
        }
    }
}

/// Time limits of a request, in the order in which they end.
#[derive(Clone, Copy, Debug)]
struct Deadlines {
    /// Live reads and long-polls end.
    wait: Deadline,
    /// Requests without a response get an error.
    response: Deadline,
    /// The function stops waiting for background work.
    background: Deadline,
}

impl Deadlines {
    fn until(deadline_ms: u64, now_ms: u64, time_max: Duration) -> Self {
        let left = match deadline_ms.saturating_sub(now_ms) {
            0 => time_max,
            left_ms => Duration::from_millis(left_ms).min(time_max),
        };
        Self::within(left)
    }

    fn within(left: Duration) -> Self {
        let margin = (left / MARGIN_PART).min(MARGIN_MAX);
        Self {
            wait: Deadline::after(left - margin),
            response: Deadline::after(left - margin / 2),
            background: Deadline::after(left - margin / 4),
        }
    }
}

#[derive(Clone)]
struct Function {
    app: Router,
    service: Service,
    clock: Clock,
    options: Options,
    /// Notified when the process must end.
    broken: Arc<Notify>,
}

/// What the work after a response must know of its request.
struct Invocation {
    deadlines: Deadlines,
    renewal: Option<Renewal>,
    is_read: bool,
}

impl Function {
    /// Handles an event. A panic fails only this invocation.
    async fn handle(self, event: Bytes, deadline_ms: u64) -> Handled {
        let mut invocation = Invocation {
            deadlines: Deadlines::until(deadline_ms, self.clock.local_ms(), WHOLE_TIME_MAX),
            renewal: None,
            is_read: false,
        };
        let respond = Box::pin(self.clone().respond(event, deadline_ms, &mut invocation));
        let outcome = AssertUnwindSafe(respond).catch_unwind().await;
        Handled {
            outcome: outcome.unwrap_or_else(|_| Err(diagnostic("Panic", "see the log".to_owned()))),
            afterwards: self.tidy_up(invocation).boxed(),
        }
    }

    async fn respond(
        self,
        event: Bytes,
        deadline_ms: u64,
        invocation: &mut Invocation,
    ) -> Result<Output, Diagnostic> {
        let GatewayRequest {
            gateway,
            headers,
            request,
        } = GatewayRequest::parse(&event)
            .map_err(|error| diagnostic("NotHttp", error.to_string()))?;
        drop(event);
        let can_stream = matches!(gateway, Gateway::FunctionUrl | Gateway::RestApi);
        let streams = can_stream && self.options.responses == Responses::Stream;
        let time_max = if streams { TIME_MAX } else { WHOLE_TIME_MAX };
        let deadlines = Deadlines::until(deadline_ms, self.clock.local_ms(), time_max);
        invocation.deadlines = deadlines;
        let limits = GatewayLimits {
            wait_deadline: deadlines.wait,
            response_deadline: deadlines.response,
            buffered_bytes_max: (!streams).then(|| answer::bytes_max(gateway)),
            keeps_running: self.keeps_running(),
        };
        let mut request = with_limits(request, headers, limits);
        if gateway == Gateway::HttpApi {
            request.extensions_mut().insert(DecodedPath);
        }
        if streams {
            request.extensions_mut().insert(Throttle::default());
        }
        invocation.is_read = api::is_read(&request);
        let empty = EmptyBody::for_request(&request);
        let too_large: TooLargeError = if invocation.is_read {
            api::response_too_large
        } else {
            api::write_response_too_large
        };
        let response = match self.app.clone().oneshot(request).await {
            Ok(response) => response,
            Err(never) => match never {},
        };
        let (mut parts, body) = response.into_parts();
        invocation.renewal = parts.extensions.remove();
        if streams && parts.extensions.get::<Streamed>().is_some() {
            return Ok(streamed(parts, self.live(body, deadlines), empty).await);
        }
        let whole = body.collect().await;
        let whole = whole.map_err(|error| {
            diagnostic("BrokenResponse", format!("the response failed: {error}"))
        })?;
        self.finish(deadlines).await;
        let bytes = whole.to_bytes();
        if !streams {
            let answer = fitting(gateway, &parts, &bytes, too_large).await;
            return Ok(Output::Buffered(answer));
        }
        Ok(streamed(parts, stream::iter([bytes]).boxed(), empty).await)
    }

    fn keeps_running(&self) -> bool {
        self.options.concurrency_max > 1
    }

    /// Does what must happen before the response ends: announces appends, and writes metrics and traces.
    async fn finish(&self, deadlines: Deadlines) {
        let announce = self.service.subscriptions().announce_appends();
        if tokio::time::timeout(deadlines.background.remaining(), announce)
            .await
            .is_err()
        {
            tracing::warn!("no time was left to announce an append; the next append or sweep does");
        }
        self.options.metrics.write_if_due(self.clock.local_ms());
        if let Some(traces) = &self.options.traces
            && !self.keeps_running()
        {
            traces
                .flush_unless_slow(&self.clock, deadlines.background)
                .await;
        }
    }

    /// Does the work that a response does not promise. A freeze or a kill may interrupt it at any point.
    async fn tidy_up(
        self,
        Invocation {
            deadlines,
            renewal,
            is_read,
        }: Invocation,
    ) {
        // The write begins only now, because it would take the warm connection from the request.
        let usage = self.service.metering().writer();
        if is_read {
            usage.write_usage_after_read();
        } else {
            usage.write_usage_if_due();
        }
        let renew = OptionFuture::from(renewal.map(Renewal::run));
        let background = async {
            if !self.keeps_running() {
                self.service.wait_until_idle().await;
                // Background tasks can commit appends, and keep the spans of their request open.
                self.finish(deadlines).await;
            }
        };
        tokio::select! {
            biased;
            () = sleep_until(deadlines.background) => tracing::warn!("background work did not finish before the deadline of the function"),
            _ = join(renew, background) => {}
        }
    }

    /// Returns the body of a live read, and finishes the response at its end.
    ///
    /// A body that fails never ends, so that the client does not take it for a complete one.
    fn live(self, body: Body, deadlines: Deadlines) -> Chunks {
        let body = body.into_data_stream();
        let long_from = Deadline::after(LONG_READ);
        stream::unfold((self, Some(body)), move |(function, body)| async move {
            let mut body: BodyDataStream = body?;
            match AssertUnwindSafe(body.next()).catch_unwind().await {
                Ok(Some(Ok(chunk))) => {
                    if long_from.has_passed() {
                        function.service.metering().writer().write_usage_if_due();
                    }
                    function
                        .options
                        .metrics
                        .write_if_due(function.clock.local_ms());
                    Some((chunk, (function, Some(body))))
                }
                Ok(None) => {
                    // Drop the body first: it owns the task that polls the stream, and spans for the traces.
                    drop(body);
                    function.finish(deadlines).await;
                    None
                }
                Ok(Some(Err(_))) | Err(_) => {
                    function.broken.notify_one();
                    std::future::pending().await
                }
            }
        })
        .boxed()
    }
}

/// Adds the time limits. The router authenticates an invalid request before it rejects it.
fn with_limits(
    request: Result<Request<Bytes>, MalformedRequest>,
    headers: HeaderMap,
    limits: GatewayLimits,
) -> Request<Body> {
    let mut request = request.map_or_else(
        |malformed| {
            let mut request = Request::new(Body::empty());
            *request.headers_mut() = headers;
            request.extensions_mut().insert(malformed);
            request
        },
        |request| request.map(Body::from),
    );
    request.extensions_mut().insert(limits);
    request
}

/// Builds the error that replaces a response, from the size of that response and the limit of its gateway.
type TooLargeError = fn(usize, usize) -> Response;

/// Converts a response, or returns an error response if it is too long.
async fn fitting(gateway: Gateway, parts: &Parts, body: &[u8], too_large: TooLargeError) -> Answer {
    match answer::whole(gateway, parts, body) {
        Ok(answer) => answer,
        Err(TooLong { bytes, bytes_max }) => {
            let scope: RequestScope = parts.extensions.get().cloned().unwrap_or_default();
            let (mut error, body) = scope.call(|| too_large(bytes, bytes_max)).into_parts();
            answer::inherit_headers(&parts.headers, &mut error.headers);
            let body = body
                .collect()
                .await
                .map(|body| body.to_bytes())
                .unwrap_or_default();
            answer::whole(gateway, &error, &body).expect("an error response is short")
        }
    }
}

/// Converts a response as soon as it is known whether its body is empty.
async fn streamed(mut parts: Parts, chunks: Chunks, empty: EmptyBody) -> Output {
    let mut chunks = chunks
        .filter(|chunk| std::future::ready(!chunk.is_empty()))
        .fuse();
    let first = chunks
        .next()
        .await
        .unwrap_or_else(|| empty.replace(&mut parts));
    let headers = answer::headers(&parts.headers);
    let prelude = MetadataPrelude {
        status_code: parts.status,
        headers,
        cookies: Vec::new(),
    };
    Output::Streamed(prelude, stream::iter([first]).chain(chunks).boxed())
}

#[cfg(test)]
mod tests;
