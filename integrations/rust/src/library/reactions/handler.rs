//! The handler that an application builds from its reactions, and starts, or calls with webhooks or messages of a queue.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, atomic::Ordering};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::FutureExt;
use http::{Request, Response, StatusCode};
use http_body::Body;

use crate::library::reactions::error::{DeliveryError, ReactionError};
use crate::library::reactions::reactor::{MissingEvents, ReactionContext, Reactor, TimeLimit};
use crate::library::reactions::sqs::{FailureReport, Invocation, SqsBatch, SqsResponse};
use crate::library::reactions::webhook::{BodyError, Parallelism, RequestTime, Webhook};
use crate::library::reactions::{response::Reply, state::HandlerState};
use crate::library::typed::{DomainEvent, EventError, EventStream, RecordedEvent};
use crate::library::{Stream, backend::DirectHandler, gate::Pass};
use crate::runtime::invocation_time::time_until;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Receives the deliveries of subscriptions, and runs one reaction for each event. See [the module](crate::reactions).
#[must_use]
pub struct Handler<E> {
    reactor: Arc<Reactor<E>>,
    parallelism: Parallelism,
    report: FailureReport,
    poll_interval: Duration,
}

impl<E: DomainEvent> Handler<E> {
    /// A handler for the subscriptions of a stream. It refuses deliveries until it has [a reaction](Self::on) for them.
    pub fn new(stream: &EventStream<E>) -> Self {
        Self {
            reactor: Arc::new(Reactor {
                stream: stream.clone(),
                reactions: BTreeMap::new(),
                on_missing: None,
            }),
            parallelism: Parallelism {
                concurrency: 1,
                key_prefix: None,
            },
            report: FailureReport::Error,
            poll_interval: POLL_INTERVAL,
        }
    }

    /// Adds the reaction to the events of a subscription. It can get an event more than once, and is cancelled when
    /// [its time](ReactionContext::time_left) is over. An erased timer is skipped.
    ///
    /// A reaction that blocks its thread cannot be cancelled, so move synchronous calls into `spawn_blocking`.
    ///
    /// A closure gives each reaction its own clone of a service: `move |event, context| mail(event, context, mailer.clone())`.
    /// An `async` closure cannot capture one, and the compiler then says that it "does not implement `Fn`".
    ///
    /// # Panics
    ///
    /// If the subscription has a reaction already.
    #[track_caller]
    pub fn on<F>(
        mut self,
        subscription: &str,
        reaction: impl Fn(RecordedEvent<E>, ReactionContext<E>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), ReactionError>> + Send + 'static,
    {
        let reactions = &mut Arc::make_mut(&mut self.reactor).reactions;
        let reaction = Arc::new(move |event, context| reaction(event, context).boxed());
        let former = reactions.insert(subscription.to_owned(), reaction);
        assert!(
            former.is_none(),
            "the subscription `{subscription}` has two reactions: give each a subscription of its own"
        );
        self
    }

    /// Sets the function that is told about events that were lost, trimmed or have expired before their delivery. If it
    /// succeeds, the subscription goes on. Without it, such events fail.
    ///
    /// Timers that are removed while they wait for their due time appear only in the log and in the
    /// [status](EventStream::subscription_status).
    pub fn on_missing<F>(
        mut self,
        report: impl Fn(MissingEvents, ReactionContext<E>) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), ReactionError>> + Send + 'static,
    {
        let report = Arc::new(move |missing, context| report(missing, context).boxed());
        Arc::make_mut(&mut self.reactor).on_missing = Some(report);
        self
    }

    /// Runs up to `concurrency` reactions of a subscription at once. Each tag that begins with
    /// `key_prefix`, such as `order:`, is a key. Events that share a key keep their order, and so do all without one.
    ///
    /// For a queue, use [`Subscription::group_by_tag`](crate::reactions::Subscription::group_by_tag) instead.
    ///
    /// # Panics
    ///
    /// If `concurrency` is 0.
    #[track_caller]
    pub fn in_parallel(self, concurrency: usize, key_prefix: impl Into<String>) -> Self {
        self.with_parallelism(concurrency, Some(key_prefix.into()))
    }

    /// Like [`in_parallel`](Self::in_parallel), for a handler of the feed: the events of each stream keep their order.
    ///
    /// # Panics
    ///
    /// If `concurrency` is 0.
    #[track_caller]
    pub fn in_parallel_by_stream(self, concurrency: usize) -> Self {
        self.with_parallelism(concurrency, None)
    }

    #[track_caller]
    fn with_parallelism(mut self, concurrency: usize, key_prefix: Option<String>) -> Self {
        assert!(concurrency > 0, "`concurrency` must be at least 1");
        self.parallelism = Parallelism {
            concurrency,
            key_prefix,
        };
        self
    }

    /// Lets [`handle_sqs`](Self::handle_sqs) list the failed messages in its response, so that only those come again.
    /// **A trigger without `ReportBatchItemFailures` ignores that list, and deletes them.**
    pub fn report_batch_item_failures(mut self) -> Self {
        self.report = FailureReport::BatchItems;
        self
    }

    /// Sets how often a [started](Self::start) handler polls for the events of other processes, and for the work of an
    /// instance that has stopped: every 250 ms to one hour. The default is one second.
    ///
    /// An idle poll costs two GETs. The appends of this process, and timers that it knows, do not wait for a poll.
    pub fn poll_every(mut self, interval: Duration) -> Self {
        self.poll_interval = interval;
        self
    }

    /// Runs the reactions in the background until `Leat::close`, also if the handler is dropped.
    ///
    /// Any number of instances may start the same handler. Each batch goes to the instance that gets the subscription's
    /// lease. Under a `leat::testing::TestClock`, only the clock runs reactions.
    ///
    /// The handler stops before the first event outside the query of the last successful
    /// [`subscribe`](EventStream::subscribe) on its `Leat`. That event waits for another instance.
    ///
    /// # Errors
    ///
    /// Each reaction needs a subscription with [`Subscription::to_handler`](crate::reactions::Subscription::to_handler), for
    /// which this program has started no other handler. A Lambda function cannot start a handler, because it is frozen
    /// between invocations. A [connected](EventStream::connect) stream cannot either, and needs
    /// [webhooks](Self::handle_webhook).
    pub async fn start(&self) -> Result<(), EventError> {
        let store = self.stream().backend.store("Handler::start")?;
        store
            .start_handler(Box::new(self.clone()), self.poll_interval)
            .await
    }

    /// Runs the reactions for the request of a webhook, in any framework that uses the crate `http`. It accepts only
    /// requests that Leat has signed within the last five minutes. Send the response unchanged, with its headers.
    /// Its status is 401 if the signature is missing or invalid, and 403 if the subscription has no reaction here.
    ///
    /// In a Lambda function, `deadline_ms` is the `deadline` in Lambda's context. Elsewhere it is `None`.
    pub async fn handle_webhook(
        &self,
        request: Request<impl Body<Error: Into<BodyError>>>,
        deadline_ms: Option<u64>,
    ) -> Response<String> {
        self.note_route();
        let time = RequestTime {
            age: Duration::ZERO,
            left: deadline_ms.map_or(Duration::MAX, time_until),
        };
        self.respond(request, time).await
    }

    /// Tells the store that this program receives webhooks.
    pub(super) fn note_route(&self) {
        self.state().has_route.store(true, Ordering::Relaxed);
    }

    pub(super) async fn respond(
        &self,
        request: Request<impl Body<Error: Into<BodyError>>>,
        time: RequestTime,
    ) -> Response<String> {
        let Some(pass) = self.state().route_gate.enter() else {
            let reply = Reply::new(StatusCode::SERVICE_UNAVAILABLE, "the store was closed");
            return reply.into_response();
        };
        let (Ok(reply) | Err(reply)) = self.webhook(&pass).respond(request, time).await;
        reply.into_response()
    }

    fn webhook<'a>(&'a self, pass: &'a Pass) -> Webhook<'a, E> {
        Webhook {
            reactor: &self.reactor,
            parallelism: &self.parallelism,
            pass,
        }
    }

    fn state(&self) -> &HandlerState {
        &self.stream().local.handlers
    }

    /// Runs the reactions for the messages of a queue, one at a time. `deadline_ms` is the `deadline` in Lambda's
    /// context. Return the result from the function, so that the queue delivers failed messages again.
    ///
    /// ```no_run
    /// # use leat_events::{reactions::Handler, typed::DomainEvent};
    /// use lambda_runtime::{Error, LambdaEvent, service_fn};
    /// # use leat_events::reactions::SqsBatch;
    ///
    /// # async fn run<E: DomainEvent>(handler: &Handler<E>) -> Result<(), Error> {
    /// lambda_runtime::run(service_fn(|event: LambdaEvent<SqsBatch>| async move {
    ///     Ok::<_, Error>(handler.handle_sqs(event.payload, event.context.deadline).await?)
    /// }))
    /// .await
    /// # }
    /// ```
    pub async fn handle_sqs(
        &self,
        batch: SqsBatch,
        deadline_ms: u64,
    ) -> Result<SqsResponse, DeliveryError> {
        let limit = TimeLimit::new(time_until(deadline_ms));
        let response = Invocation::new(&self.reactor, limit)
            .handle(batch, self.report)
            .await;
        self.reactor.prepare_for_freeze(limit).await;
        response
    }
}

#[doc(hidden)]
#[async_trait]
impl<E: DomainEvent> DirectHandler for Handler<E> {
    fn stream(&self) -> &Stream {
        self.reactor.stream.untyped()
    }

    fn subscriptions(&self) -> Vec<String> {
        self.reactor.reactions.keys().cloned().collect()
    }

    async fn respond_directly(
        &self,
        body: Bytes,
        timeout: Duration,
        attempt: u32,
        pass: &Pass,
    ) -> Response<String> {
        let webhook = self.webhook(pass);
        let (Ok(reply) | Err(reply)) = webhook.respond_directly(&body, timeout, attempt).await;
        reply.into_response()
    }
}

impl<E> Clone for Handler<E> {
    fn clone(&self) -> Self {
        Self {
            reactor: self.reactor.clone(),
            parallelism: self.parallelism.clone(),
            report: self.report,
            poll_interval: self.poll_interval,
        }
    }
}

impl<E> fmt::Debug for Handler<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handler")
            .field("stream", &self.reactor.stream)
            .field("subscriptions", &self.reactor.reactions.keys())
            .finish_non_exhaustive()
    }
}
