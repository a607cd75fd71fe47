//! Lost responses and duplicate deliveries, for the Rust samples of the manual.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Method, StatusCode};
use leat::Leat;
use leat::reactions::{Handler, ReactionContext, ReactionError};
use leat::testing::TestClock;
use leat::typed::{CommandError, DomainEvent, EventStream, RecordedEvent};
use parking_lot::Mutex;
use tower::ServiceExt;

const ATTEMPTS_MAX: usize = 50;

type Reacted = Result<(), ReactionError>;

/// A connection to a server on which each append that stores events loses its response.
pub(crate) struct BadDay<E> {
    pub(crate) stream: EventStream<E>,
    gateway: Arc<Gateway>,
    deliveries: Arc<AtomicUsize>,
}

struct Gateway {
    server: Router,
    lost_responses: AtomicUsize,
    /// Whether the next request is refused. That ends the client's own retries, so its caller gets the unknown outcome.
    refuses_next: AtomicBool,
}

async fn pass(State(gateway): State<Arc<Gateway>>, request: Request) -> Response {
    if gateway.refuses_next.swap(false, Relaxed) {
        return StatusCode::FORBIDDEN.into_response();
    }
    let is_append = request.method() == Method::POST && request.uri().path().ends_with("/events");
    let Ok(response) = gateway.server.clone().oneshot(request).await;
    let is_repeat = response.headers().contains_key("leat-repeat");
    if !is_append || !response.status().is_success() || is_repeat {
        return response;
    }
    gateway.lost_responses.fetch_add(1, Relaxed);
    gateway.refuses_next.store(true, Relaxed);
    StatusCode::BAD_GATEWAY.into_response()
}

impl<E: DomainEvent> BadDay<E> {
    pub(crate) fn new(leat: &Leat, basin: &str, stream: &str) -> Self {
        let gateway = Arc::new(Gateway {
            server: leat.local_router(),
            lost_responses: AtomicUsize::new(0),
            refuses_next: AtomicBool::new(false),
        });
        let router = Router::new().fallback(pass).with_state(gateway.clone());
        Self {
            stream: EventStream::over_router(router, basin, stream).expect("valid"),
            gateway,
            deliveries: Arc::default(),
        }
    }

    /// The number of appends that have stored events.
    pub(crate) fn lost_responses(&self) -> usize {
        self.gateway.lost_responses.load(Relaxed)
    }

    /// The number of times that a reaction was called.
    pub(crate) fn deliveries(&self) -> usize {
        self.deliveries.load(Relaxed)
    }

    /// Lets a reaction use this connection. Its first success with each event is lost, too, so the event comes again.
    pub(crate) fn reaction<F>(
        &self,
        reaction: fn(RecordedEvent<E>, ReactionContext<E>) -> F,
    ) -> impl Fn(RecordedEvent<E>, ReactionContext<E>) -> BoxFuture<'static, Reacted> + use<E, F>
    where
        F: Future<Output = Reacted> + Send + 'static,
    {
        let stream = self.stream.clone();
        let deliveries = self.deliveries.clone();
        let succeeded = Arc::new(Mutex::new(BTreeSet::new()));
        move |event, mut context| {
            deliveries.fetch_add(1, Relaxed);
            context.stream = stream.clone();
            let position = event.position;
            let succeeded = succeeded.clone();
            let reacted = reaction(event, context);
            async move {
                reacted.await?;
                if succeeded.lock().insert(position) {
                    return Err(ReactionError::unavailable("the acknowledgement is lost"));
                }
                Ok(())
            }
            .boxed()
        }
    }
}

/// Retries a command until its outcome is known, and returns that outcome.
pub(crate) async fn retried<R>(
    command: impl AsyncFn() -> Result<(), CommandError<R>>,
) -> Result<(), R> {
    for _ in 0..ATTEMPTS_MAX {
        match command().await {
            Ok(()) => return Ok(()),
            Err(CommandError::Refused(refusal)) => return Err(refusal),
            Err(CommandError::Failed(error)) => assert!(error.is_indefinite(), "{error}"),
            Err(_) => panic!("an unknown kind of error"),
        }
    }
    panic!("each retry stores further events");
}

/// Lets time pass, and then continues until the handler has acknowledged all events that are due.
pub(crate) async fn deliver_through_failures<E: DomainEvent>(
    clock: &TestClock,
    time: Duration,
    handler: &Handler<E>,
) {
    const LONGEST_BACKOFF: Duration = Duration::from_secs(10 * 60);
    clock.advance(time);
    for _ in 0..ATTEMPTS_MAX {
        if clock.run_for(LONGEST_BACKOFF, handler).await.is_ok() {
            return;
        }
    }
    panic!("each delivery stores further events");
}

/// Asserts that the file of a test begins with a sample of `docs/events/library.md`.
pub(crate) fn assert_is_in_manual(file: &str) {
    let (_, code) = file.split_once("\n\n").expect("a comment");
    let (sample, _) = code.split_once("\n#[cfg(test)]").expect("tests");
    assert!(include_str!("../../../docs/events/library.md").contains(sample));
}
