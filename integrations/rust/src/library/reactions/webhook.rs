//! Handles one webhook request or direct call: runs its reactions, and responds with the first unfinished event.
//!
//! Leat keeps one position for a subscription, so a response can acknowledge only the events before the first unfinished
//! one. No reaction begins in the second half of the time, or while the store is being closed, so that the running
//! ones can finish.
//!
//! Each reaction has a task, which is cancelled when the time is over or the connection closes. After a crash or a lost
//! response, finished events come again. See `docs/design/handlers.md`.

use std::num::NonZeroU32;
use std::sync::{Arc, Once};
use std::time::Duration;

use http::{Request, StatusCode, request::Parts};
use http_body::Body;
use http_body_util::{BodyExt, Limited};
use tokio::{task::JoinSet, time::timeout};

use crate::library::gate::Pass;
use crate::library::reactions::call_order::{Admission, Sending};
use crate::library::reactions::envelope::Envelope;
use crate::library::reactions::reactor::{Batch, Reactor, TimeLimit};
use crate::library::reactions::response::{Failure, Reply, Stop};
use crate::library::reactions::schedule::Schedule;
use crate::library::reactions::signatures::Signature;
use crate::library::typed::DomainEvent;
use crate::runtime::invocation_time::without_reserve;
use crate::types::sent_event::SentEvent;
use crate::types::subscription::TIMEOUT_MS_MAX;

/// The largest `batch_bytes` of a subscription.
const BODY_BYTES_MAX: usize = 8 << 20;
/// A handler keeps this much of Leat's timeout for the network, in both directions.
const NETWORK_RESERVE: Duration = Duration::from_secs(1);
/// If a batch of this size has no key, the prefix is probably misspelt.
const KEYLESS_EVENTS_MIN: usize = 10;

/// How many reactions may run at once, and the prefix of the tags whose events keep their order.
#[derive(Clone, Debug)]
pub(super) struct Parallelism {
    pub(super) concurrency: usize,
    /// With `None`, the events of each stream keep their order.
    pub(super) key_prefix: Option<String>,
}

/// What the platform says about the time of a request.
#[derive(Clone, Copy)]
pub(super) struct RequestTime {
    /// The time since a gateway has got the request, which includes a cold start. It is zero if it is unknown.
    pub(super) age: Duration,
    /// The time for work in the invocation of a function.
    pub(super) left: Duration,
}

pub(super) type BodyError = Box<dyn std::error::Error + Send + Sync>;

pub(super) struct Webhook<'a, E> {
    pub(super) reactor: &'a Arc<Reactor<E>>,
    pub(super) parallelism: &'a Parallelism,
    /// Keeps the store open, and tells when it is being closed.
    pub(super) pass: &'a Pass,
}

impl<E: DomainEvent> Webhook<'_, E> {
    /// The error is the response to a request that has begun no reaction.
    pub(super) async fn respond(
        &self,
        request: Request<impl Body<Error: Into<BodyError>>>,
        request_time: RequestTime,
    ) -> Result<Reply, Reply> {
        let (parts, body) = request.into_parts();
        let timeout_ms = count_in(&parts, "leat-timeout-ms").map_or(TIMEOUT_MS_MAX, u64::from);
        let sender_waits = without_reserve(Duration::from_millis(timeout_ms), NETWORK_RESERVE);
        let time = sender_waits.saturating_sub(request_time.age);
        let limit = TimeLimit::new(time.min(request_time.left));

        let stream = self.reactor.stream.untyped();
        let signature =
            Signature::new(header(&parts, "webhook-signature"), stream.backend.now_ms())?;
        let Ok(opened) = timeout(limit.end.remaining(), self.open(&signature, body)).await else {
            let text = "the request could not be checked in time";
            return Err(Reply::new(StatusCode::SERVICE_UNAVAILABLE, text));
        };
        let sending = Sending {
            signed_at_ms: signature.signed_at_ms,
            timeout_ms,
        };
        let batch = Batch {
            envelope: opened?,
            attempt: count_in(&parts, "leat-attempt"),
            limit,
        };
        let reply = self.handle(batch, Some(sending)).await?;
        self.reactor.prepare_for_freeze(limit).await;
        Ok(reply)
    }

    /// Like [`Self::respond`], for the unsigned body from a sender in this process.
    pub(super) async fn respond_directly(
        &self,
        body: &[u8],
        sender_waits: Duration,
        attempt: u32,
    ) -> Result<Reply, Reply> {
        let limit = TimeLimit::new(without_reserve(sender_waits, NETWORK_RESERVE));
        let batch = Batch {
            envelope: self.reactor.open(body)?,
            attempt: Some(attempt),
            limit,
        };
        self.handle(batch, None).await
    }

    /// Runs the reactions of a batch, after those of all earlier ones.
    async fn handle(&self, batch: Batch, sending: Option<Sending>) -> Result<Reply, Reply> {
        let Batch {
            envelope, limit, ..
        } = &batch;
        // Leat sends an empty batch to tell an unavailable receiver from a bad event.
        if envelope.events.is_empty() {
            return Ok(Reply::new(StatusCode::OK, ""));
        }
        let stream = self.reactor.stream.untyped();
        // The response must reach Leat in time. Without one, Leat would blame the events of this request.
        let admitted = stream
            .local
            .handlers
            .order
            .admit(envelope, sending, limit.half.remaining());
        let admission = admitted.await.map_err(|obstacle| {
            tracing::warn!(
                subscription = envelope.subscription,
                "no reaction has begun: {obstacle}"
            );
            Reply::new(StatusCode::SERVICE_UNAVAILABLE, obstacle)
        })?;
        let batch = Arc::new(batch);
        let schedule = self.run(&batch, &admission).await;
        Ok(conclude(&batch, &schedule))
    }

    /// Returns the batch in a body that Leat has signed for one of the reactions.
    async fn open(
        &self,
        signature: &Signature<'_>,
        body: impl Body<Error: Into<BodyError>>,
    ) -> Result<Envelope, Reply> {
        let stream = self.reactor.stream.untyped();
        let key = stream
            .local
            .handlers
            .keys
            .key_of(signature, &*stream.backend)
            .await?;
        let Ok(body) = Limited::new(body, BODY_BYTES_MAX).collect().await else {
            let text = "the body exceeds 8 MiB, or is incomplete";
            return Err(Reply::new(StatusCode::PAYLOAD_TOO_LARGE, text));
        };
        let body = body.to_bytes();
        signature.verify(key, &body)?;
        // Leat has signed this request, so no stranger can fill the log with it.
        let opened = self.reactor.open(&body);
        opened.inspect_err(|reply| tracing::warn!("{}", reply.text))
    }

    /// Runs reactions until all have ended and no other may begin, or until the time is over.
    async fn run(&self, batch: &Arc<Batch>, admission: &Admission) -> Schedule<Failure> {
        let mut schedule = self.schedule(&batch.envelope);
        let mut running = JoinSet::new();
        loop {
            while has_time_for_more(batch, &schedule, self.pass)
                && let Some(index) = schedule.begin()
            {
                let reactor = self.reactor.clone();
                let batch = batch.clone();
                // A reaction that blocks its thread cannot be cancelled, so later requests must wait for it.
                let admission = admission.clone();
                running.spawn(async move {
                    let outcome = reactor.react(&batch, index).await;
                    drop(admission);
                    (index, outcome)
                });
            }
            match timeout(batch.limit.cut.remaining(), running.join_next()).await {
                Ok(Some(Ok((index, Ok(()))))) => schedule.succeed(index),
                Ok(Some(Ok((index, Err(failure))))) => schedule.fail(index, failure),
                Ok(None | Some(Err(_))) | Err(_) => return schedule,
            }
        }
    }

    fn schedule(&self, envelope: &Envelope) -> Schedule<Failure> {
        static WARNING: Once = Once::new();
        let Parallelism {
            concurrency,
            key_prefix,
        } = self.parallelism;
        let Some(key_prefix) = key_prefix else {
            return schedule_by_stream(envelope, *concurrency);
        };
        let keys = envelope.events.iter().map(|event| event.keys(key_prefix));
        let lacks_keys = || keys.clone().flatten().all(|keys| keys.is_empty());
        if *concurrency > 1 && keys.len() >= KEYLESS_EVENTS_MIN && lacks_keys() {
            WARNING.call_once(|| {
                tracing::warn!(
                    subscription = envelope.subscription,
                    key_prefix,
                    "no event of a batch has a tag with the prefix of `in_parallel`, so they run one at a time"
                );
            });
        }
        Schedule::new(keys, *concurrency)
    }
}

fn schedule_by_stream(envelope: &Envelope, concurrency: usize) -> Schedule<Failure> {
    static WARNING: Once = Once::new();
    let keys = envelope.events.iter().map(SentEvent::stream_keys);
    if concurrency > 1 && keys.clone().flatten().any(|keys| keys.is_empty()) {
        WARNING.call_once(|| {
            tracing::warn!(
                subscription = envelope.subscription,
                "the events come from one stream, so `in_parallel_by_stream` runs them one at a time: use `in_parallel` with the prefix of a tag, such as `order:`"
            );
        });
    }
    Schedule::new(keys, concurrency)
}

/// Whether another reaction may begin. A request without an attempt uses all its time, because its batch may be sent
/// again as a whole: see [`Stop::keeps_progress`]. The first reaction also begins in a closing store, because a response
/// without progress is a failure.
fn has_time_for_more(batch: &Batch, schedule: &Schedule<Failure>, pass: &Pass) -> bool {
    if schedule.begun == 0 || batch.attempt.is_none() {
        !batch.limit.end.has_passed()
    } else {
        let is_closing = *pass.borrow();
        !is_closing && !batch.limit.half.has_passed()
    }
}

/// Builds the response from the first unfinished event.
fn conclude(batch: &Batch, schedule: &Schedule<Failure>) -> Reply {
    let Some(next) = batch.envelope.events.get(schedule.done) else {
        return Reply::new(StatusCode::OK, "");
    };
    let stop = Stop {
        position: next.position,
        has_progress: schedule.done > 0,
        keeps_progress: batch.attempt.is_some(),
    };
    if let Some(failure) = schedule.failure() {
        Reply::to_failure(failure, stop)
    } else if schedule.begun == 0 {
        // The response names no event, because Leat would count that as a failure of the event.
        Reply::new(
            StatusCode::GATEWAY_TIMEOUT,
            "the time was over before a reaction could begin",
        )
    } else if schedule.begun == schedule.done && stop.keeps_progress {
        Reply::to_progress(stop)
    } else {
        Reply::to_failure(&batch.overdue(schedule.done), stop)
    }
}

fn header<'a>(parts: &'a Parts, name: &str) -> Option<&'a str> {
    parts.headers.get(name)?.to_str().ok()
}

fn count_in(parts: &Parts, name: &str) -> Option<u32> {
    header(parts, name)?.parse().ok().map(NonZeroU32::get)
}
