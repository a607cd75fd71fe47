//! Receives invocations from the Lambda runtime API, and sends their responses.
//!
//! `lambda_runtime` asks for the invocations. It does not send the responses, because it would add a default content
//! type, and because work that follows a response must end before the request for the next event.
//!
//! If the runtime API cannot be reached, the process ends.

use std::sync::Arc;

use bytes::Bytes;
use futures::{FutureExt, StreamExt, future::BoxFuture, stream, stream::BoxStream};
use http::{Method, Request, header, request::Builder};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use lambda_runtime::layers::TracingLayer;
use lambda_runtime::{
    Diagnostic, LambdaEvent, LambdaInvocation, MetadataPrelude, Runtime, service_fn,
};
use lambda_runtime_api_client::{BoxError, PooledClient, body::Body, build_request};
use serde::{Serialize, de::DeserializeOwned};
use tower::{layer::layer_fn, util::ThenLayer};

use crate::lambda::answer::Answer;
use crate::runtime::telemetry::output;

/// Header of an invocation that its response must repeat.
const INVOCATION_ID: &str = "lambda-runtime-invocation-id";
/// Separates the status and headers of a streamed response from its body.
const PRELUDE_END: [u8; 8] = [0; 8];

/// Body that is sent in parts. It has no errors, because gateways do not pass them on.
pub(super) type Chunks = BoxStream<'static, Bytes>;

/// Response to an invocation.
pub(super) enum Output {
    Buffered(Answer),
    Streamed(MetadataPrelude, Chunks),
}

/// The outcome of an invocation, and the work that follows it.
pub(super) struct Handled {
    pub(super) outcome: Result<Output, Diagnostic>,
    /// Runs after the outcome was sent, and before the request for the next event, at which AWS freezes the process.
    pub(super) afterwards: BoxFuture<'static, ()>,
}

/// The error of one invocation.
pub(super) fn diagnostic(error_type: &str, error_message: String) -> Diagnostic {
    Diagnostic {
        error_type: error_type.to_owned(),
        error_message,
    }
}

/// Calls `handle` with the event and the deadline of each invocation, until the runtime API fails.
pub(super) async fn run<H, F>(handle: H) -> Result<(), BoxError>
where
    H: Fn(Bytes, u64) -> F + Clone + Send + 'static,
    F: Future<Output = Handled> + Send + 'static,
{
    let client = Arc::new(PooledClient::builder().build());
    let respond = service_fn(
        move |LambdaInvocation {
                  parts,
                  body,
                  context,
              }| {
            let client = client.clone();
            let handled = Box::pin(handle(body, context.deadline));
            async move {
                let Handled {
                    outcome,
                    afterwards,
                } = handled.await;
                let mut request = encode(&context.request_id, outcome)?;
                if let Some(id) = parts.headers.get(INVOCATION_ID) {
                    request.headers_mut().insert(INVOCATION_ID, id.clone());
                }
                send(&client, request).await?;
                afterwards.await;
                Ok::<(), BoxError>(())
            }
            .boxed()
        },
    );
    // A runtime can only be created with a handler. The layer replaces it, together with the code that sends responses.
    let runtime = Runtime::new(service_fn(|_: LambdaEvent<()>| {
        std::future::ready(Ok::<(), Diagnostic>(()))
    }));
    let runtime = runtime
        .layer(layer_fn(move |_handler| respond.clone()))
        .layer(TracingLayer::new())
        .layer(ThenLayer::new(flush_output));
    runtime.run_concurrent().await
}

/// Like [`run`], for a function whose events and results are plain JSON, and which takes one event at a time.
pub(super) async fn run_json<E, T, F>(handle: impl Fn(LambdaEvent<E>) -> F) -> Result<(), BoxError>
where
    E: DeserializeOwned,
    T: Serialize,
    F: Future<Output = Result<T, Diagnostic>>,
{
    Runtime::new(service_fn(handle))
        .layer(TracingLayer::new())
        .layer(ThenLayer::new(flush_output))
        .run()
        .await
}

/// Writes the queued log of an invocation before the request for the next event, at which AWS freezes the process.
async fn flush_output(outcome: Result<(), BoxError>) -> Result<(), BoxError> {
    output::flush().await;
    outcome
}

/// The request that tells the runtime API the outcome of an invocation.
fn encode(
    request_id: &str,
    outcome: Result<Output, Diagnostic>,
) -> Result<Request<Body>, BoxError> {
    let post = |kind: &str| -> Builder {
        build_request().method(Method::POST).uri(format!(
            "/2018-06-01/runtime/invocation/{request_id}/{kind}"
        ))
    };
    let request = match outcome {
        Ok(Output::Buffered(answer)) => post("response").body(serde_json::to_vec(&answer)?.into()),
        Ok(Output::Streamed(prelude, chunks)) => {
            let head = [
                serde_json::to_vec(&prelude)?.into(),
                Bytes::from_static(&PRELUDE_END),
            ];
            let frames = stream::iter(head)
                .chain(chunks)
                .map(|chunk| Ok::<_, !>(Frame::data(chunk)));
            post("response")
                .header("lambda-runtime-function-response-mode", "streaming")
                .header(
                    header::CONTENT_TYPE,
                    "application/vnd.awslambda.http-integration-response",
                )
                .body(Body::new(StreamBody::new(frames)))
        }
        Err(diagnostic) => {
            tracing::error!(error = diagnostic.error_message, "an invocation failed");
            post("error")
                .header("lambda-runtime-function-error-type", "unhandled")
                .body(serde_json::to_vec(&diagnostic)?.into())
        }
    };
    Ok(request?)
}

async fn send(client: &PooledClient, request: Request<Body>) -> Result<(), BoxError> {
    let response = client.call(request).await?;
    // AWS refuses a response after the deadline, for example. That does not affect the next invocation, so it is only
    // logged.
    if !response.status().is_success() {
        tracing::error!(status = %response.status(), "the Lambda runtime API refused a response");
    }
    // The connection is only used again if the body was read.
    let _ = response.into_body().collect().await;
    Ok(())
}
