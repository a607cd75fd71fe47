//! Runs the reaction for one delivered event, however that event has arrived.
//!
//! The event is fetched and decoded only at its turn, so that a bad event does not fail those before it.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::StatusCode;

use crate::library::copies::{origin, restore_timestamp};
use crate::library::event_error::{EventError, EventResult};
use crate::library::matches::{AtEnd, Matches};
use crate::library::reactions::envelope::Envelope;
use crate::library::reactions::error::{FailureKind, ReactionError};
use crate::library::reactions::response::{Failure, Reply};
use crate::library::typed::{DomainEvent, EventStream, RecordedEvent};
use crate::types::event::{Declined, EventRead, History, StoredEvent};
use crate::types::sent_event::SentEvent;
use crate::types::time::Deadline;

/// After its time is over, a reaction has this long to report its own error, or a twentieth of its time if that is less.
const GRACE_MAX: Duration = Duration::from_millis(200);

/// A function of the application that gets a `T`.
pub(super) type Reaction<T, E> = Arc<
    dyn Fn(T, ReactionContext<E>) -> BoxFuture<'static, Result<(), ReactionError>> + Send + Sync,
>;

/// What a reaction gets beside its event.
#[derive(Debug)]
#[non_exhaustive]
pub struct ReactionContext<E> {
    /// The stream of the handler, for reads and commands. [`EventStream::for_stream`] leads from a feed to the other streams.
    pub stream: EventStream<E>,
    /// The name of the subscription.
    pub subscription: String,
    /// Counts the deliveries of this event from 1. It can be too low, so 1 does not prove that the event is new.
    pub attempt: Option<u32>,
    /// Whether the event was parked, and now comes after later ones.
    pub is_resent: bool,
    /// The history to which the event's position belongs. It changes when the stream is restored.
    ///
    /// So keep both out of the id of an effect, and use one that names the effect once, such as `refund:<payment>`.
    pub history: Option<History>,
    end: Deadline,
}

impl<E> ReactionContext<E> {
    /// The time until the handler must respond. A reaction that still runs then is cancelled, and its event has failed.
    ///
    /// Use it as the timeout of a request to another service, and report that timeout or a refused connection as
    /// [`ReactionError::unavailable`].
    #[must_use]
    pub fn time_left(&self) -> Duration {
        self.end.remaining()
    }
}

/// Events that were gone before their delivery. See [`Handler::on_missing`](crate::reactions::Handler::on_missing).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingEvents {
    /// The position of the last of these events.
    pub position: u64,
    /// The number of events. Nobody knows how many of them would have matched the query.
    pub count: u64,
    /// Whether the events were damaged. Otherwise they were trimmed or have expired.
    pub is_lost: bool,
}

/// The time for the reactions of one request or invocation.
#[derive(Clone, Copy)]
pub(super) struct TimeLimit {
    pub(super) half: Deadline,
    pub(super) end: Deadline,
    /// Reactions that still run are cancelled.
    pub(super) cut: Deadline,
}

impl TimeLimit {
    pub(super) fn new(time: Duration) -> Self {
        Self {
            half: Deadline::after(time / 2),
            end: Deadline::after(time),
            cut: Deadline::after(time + GRACE_MAX.min(time / 20)),
        }
    }
}

/// The events of one request or message.
pub(super) struct Batch {
    pub(super) envelope: Envelope,
    /// Counts the deliveries of the first event, if the sender reports that.
    pub(super) attempt: Option<u32>,
    pub(super) limit: TimeLimit,
}

impl Batch {
    fn attempt_at(&self, index: usize) -> Option<u32> {
        self.attempt
            .map(|attempt| if index == 0 { attempt } else { 1 })
    }

    /// Logs the error of the event with this index, and notes whether the time was over.
    fn failure(&self, index: usize, error: ReactionError) -> Failure {
        let event = self.envelope.events.get(index);
        tracing::error!(
            error = %error.describe(),
            subscription = self.envelope.subscription,
            position = event.map(|event| event.position),
            event_type = event.and_then(|event| event.event_type.as_deref()),
            attempt = self.attempt_at(index),
            "a reaction has failed"
        );
        let is_late = self.limit.end.has_passed();
        Failure { error, is_late }
    }

    /// The failure of an event whose reaction has not returned in time.
    pub(super) fn overdue(&self, index: usize) -> Failure {
        self.failure(index, "the reaction has not finished in time".into())
    }
}

/// The reactions of a handler, and their stream.
pub(super) struct Reactor<E> {
    pub(super) stream: EventStream<E>,
    pub(super) reactions: BTreeMap<String, Reaction<RecordedEvent<E>, E>>,
    pub(super) on_missing: Option<Reaction<MissingEvents, E>>,
}

impl<E> Clone for Reactor<E> {
    fn clone(&self) -> Self {
        Self {
            stream: self.stream.clone(),
            reactions: self.reactions.clone(),
            on_missing: self.on_missing.clone(),
        }
    }
}

impl<E: DomainEvent> Reactor<E> {
    /// Parses a body, and checks that it comes from a subscription with a reaction. All subscriptions of a store share
    /// the signing keys, so another one could be pointed at this receiver.
    pub(super) fn open(&self, body: &[u8]) -> Result<Envelope, Reply> {
        // The error of the parser could quote personal data.
        let Ok(envelope) = serde_json::from_slice::<Envelope>(body) else {
            let text = "the body is not a batch from a subscription with the format `events`";
            return Err(Reply::new(StatusCode::BAD_REQUEST, text));
        };
        let Envelope {
            basin,
            subscription,
            ..
        } = &envelope;
        let own_basin = self.stream.untyped().target.basin.as_str();
        if basin != own_basin || !self.reactions.contains_key(subscription) {
            let text = format!(
                "this handler has no reaction for the subscription `{subscription}` of the basin `{basin}`"
            );
            return Err(Reply::new(StatusCode::FORBIDDEN, text));
        }
        Ok(envelope)
    }

    /// Lets the backend finish its background work before a Lambda function is frozen.
    pub(super) async fn prepare_for_freeze(&self, limit: TimeLimit) {
        let backend = &self.stream.untyped().backend;
        backend.prepare_for_freeze(limit.cut).await;
    }

    /// Runs the reaction for the event with this index, and logs its failure. A panic is a failure, too.
    pub(super) async fn react(&self, batch: &Batch, index: usize) -> Result<(), Failure> {
        let outcome = AssertUnwindSafe(self.run(batch, index).boxed())
            .catch_unwind()
            .await;
        let mut error = match outcome {
            // A reaction that returns after the end may have given up, so its event must come again.
            Ok(Ok(())) if batch.limit.end.has_passed() => return Err(batch.overdue(index)),
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error,
            Err(panic) => ReactionError::of_panic(&*panic),
        };
        // A store that is being closed refuses the calls of every reaction.
        if self.stream.untyped().backend.is_closed() {
            error.kind = FailureKind::Unavailable;
        }
        Err(batch.failure(index, error))
    }

    async fn run(&self, batch: &Batch, index: usize) -> Result<(), ReactionError> {
        let envelope = &batch.envelope;
        let sent = envelope
            .events
            .get(index)
            .expect("the index is in the batch");
        let context = ReactionContext {
            stream: self.stream.clone(),
            subscription: envelope.subscription.clone(),
            attempt: batch.attempt_at(index),
            is_resent: envelope.is_resent,
            history: envelope.history(),
            end: batch.limit.end,
        };
        let resolved = self.resolve(sent).await?;
        // The process may have been suspended since this task was spawned, and another one may have taken over.
        if batch.limit.end.has_passed() {
            return Err(ReactionError::unavailable(
                "the time was over before the reaction could begin",
            ));
        }
        let stored = match resolved {
            Some(stored) if !stored.is_lost => stored,
            placeholder => {
                let missing = MissingEvents {
                    position: sent.position,
                    count: sent.expired.unwrap_or(1),
                    is_lost: placeholder.is_some(),
                };
                return self.report(missing, context).await;
            }
        };
        // A timer can wait for years, so its erasure is to be expected.
        if stored.is_erased && envelope.has_timers() {
            return Ok(());
        }
        let event = self.stream.codec.decode(stored)?;
        let reaction = self.reactions.get(&envelope.subscription);
        reaction.expect("`open` has checked the name")(event, context).await
    }

    /// The whole event, which is read from the stream if it was too large to send. `None` if it has expired.
    async fn resolve(&self, sent: &SentEvent) -> EventResult<Option<StoredEvent>> {
        let mut received = sent.to_stored();
        restore_timestamp(&mut received);
        if !sent.is_reference {
            return Ok(sent.expired.is_none().then_some(received));
        }
        let read = EventRead::default()
            .after(sent.position.checked_sub(1))
            .before(sent.position.saturating_add(1));
        let mut matches = match Matches::open(self.stream.untyped(), read, AtEnd::Stop).await {
            Err(EventError::Declined(Declined::EventsGone { .. })) => return Ok(None),
            opened => opened?,
        };
        match matches.next_with_command().await? {
            // The placeholder of a repair need not have the timestamp of its event.
            Some(event) if event.is_lost || origin(&event) == origin(&received) => Ok(Some(event)),
            None if matches.oldest() > sent.position => Ok(None),
            // A message can outlast its stream, and the position then belongs to another event.
            _ => Err(Declined::OtherHistory.into()),
        }
    }

    async fn report(
        &self,
        missing: MissingEvents,
        context: ReactionContext<E>,
    ) -> Result<(), ReactionError> {
        if let Some(on_missing) = &self.on_missing {
            return on_missing(missing, context).await;
        }
        let MissingEvents {
            position,
            count,
            is_lost,
        } = missing;
        let fact = if is_lost {
            format!("the event at position {position} is lost")
        } else {
            format!(
                "{count} events up to position {position} were trimmed or have expired before their delivery"
            )
        };
        Err(format!("{fact}: to go on without such events, use `Handler::on_missing`").into())
    }
}
