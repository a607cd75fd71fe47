//! A clock that a test moves, and that delivers subscriptions on the way.
//!
//! The store has no background deliveries, so a test is deterministic. The clock stops at each time at which a timer, a
//! delayed event or a retry is due. So a reaction sees the time that it would see in production, and a timer that it
//! sets can become due in the same run.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use leat_events::library::{backend::DirectHandler, subscription::Subscriber};
use leat_events::reactions::{DeliveryError, Handler, ReactionError};
use leat_events::{Stream, typed::DomainEvent};

use crate::library::testing::receiver::{Respond, TestReceiver};
use crate::library::{Leat, embedded::StoredSubscription};
use crate::service::Service;
use crate::service::subscriptions::{Status, Topic, Webhooks, deliver_topic};
use crate::types::time::{Clock, Deadline, wall_ms};

/// Rounds of deliveries at one point in time after which the reactions count as an endless loop.
const ROUNDS_MAX: usize = 200;
/// Real time after which one round of deliveries begins no further request.
const ROUND_TIME: Duration = Duration::from_secs(20);

/// The time of a store in memory, for [`Builder::test_clock`](crate::Builder::test_clock). It stands still until the
/// test moves it. Clones share the time.
///
/// A feed has the appends of a test in their order. Only appends from before its [setup](crate::typed::EventStream::set_up),
/// or through a router, need the clock to [advance](Self::advance) between two streams.
///
/// ```
/// # use std::time::Duration;
/// # use leat::reactions::{Handler, Subscription};
/// # use leat::typed::{DomainEvent, EventDraft, EventStream};
/// # use leat::{Leat, QueryItem, testing::TestClock};
/// # #[derive(serde::Serialize, serde::Deserialize)]
/// # #[serde(rename_all = "kebab-case")]
/// # enum TrialEvent { Started, Ended }
/// # impl DomainEvent for TrialEvent { fn tags(&self) -> Vec<String> { Vec::new() } }
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// const DAY: Duration = Duration::from_secs(24 * 60 * 60);
///
/// let clock = TestClock::new();
/// let leat = Leat::builder("memory:").test_clock(&clock).open().await?;
/// let trials = EventStream::<TrialEvent>::new(&leat, "my-trials", "events")?;
/// trials.set_up().await?;
///
/// let started = Subscription::to_handler().query(QueryItem::of_type("started"));
/// trials.subscribe("ends", started.delay(30 * DAY)).await?;
/// let handler = Handler::new(&trials).on("ends", async |_event, context| {
///     context.stream.append_skipping_stored([EventDraft::new(TrialEvent::Ended).with_id("end")]).await?;
///     Ok(())
/// });
///
/// trials.append([TrialEvent::Started]).await?;
/// clock.run_for(29 * DAY, &handler).await?;
/// assert!(trials.last(QueryItem::of_type("ended")).await?.is_none());
/// clock.run_for(DAY, &handler).await?;
/// assert!(trials.last(QueryItem::of_type("ended")).await?.is_some());
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct TestClock {
    pub(in crate::library) clock: Clock,
    receiver: Arc<TestReceiver>,
}

impl TestClock {
    /// A clock that shows the present second.
    #[must_use]
    pub fn new() -> Self {
        Self::at(wall_ms() / 1_000 * 1_000)
    }

    /// A clock that shows this time, in milliseconds since 1970.
    #[must_use]
    pub fn at(now_ms: u64) -> Self {
        Self {
            clock: Clock::manual(now_ms),
            receiver: Arc::default(),
        }
    }

    /// The time in milliseconds since 1970.
    #[must_use]
    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Lets time pass without any delivery, as during an outage.
    pub fn advance(&self, time: Duration) {
        self.advance_to(self.time_after(time));
    }

    /// Delivers all that is due now to the handler, including what its reactions append. See [`run_for`](Self::run_for).
    pub async fn deliver<E: DomainEvent>(&self, handler: &Handler<E>) -> Result<(), DeliveryError> {
        self.run_for(Duration::ZERO, handler).await
    }

    /// Lets time pass, and delivers each event to the handler when it becomes due. The handler needs one reaction for
    /// each subscription of its stream, whatever receiver that has.
    ///
    /// If a reaction fails, the clock stops there, and this returns the error. Leat then parks the event, or retries it
    /// once a further call has let its backoff pass.
    pub async fn run_for<E: DomainEvent>(
        &self,
        time: Duration,
        handler: &Handler<E>,
    ) -> Result<(), DeliveryError> {
        let own_handler = handler.clone();
        let respond: Arc<Respond> = Arc::new(move |request| {
            let handler = own_handler.clone();
            async move { handler.handle_webhook(request, None).await }.boxed()
        });
        self.receiver.connect(&respond);
        let stream = handler.stream();
        self.run_until(self.time_after(time), stream, &handler.subscriptions())
            .boxed()
            .await
            .map_err(|error| DeliveryError::of(&error))
    }

    async fn run_until(
        &self,
        end_ms: u64,
        stream: &Stream,
        names: &[String],
    ) -> Result<(), ReactionError> {
        let service = Leat::of_stream(stream, "TestClock")?.service();
        if !service.engine().clock().is_clone_of(&self.clock) {
            return Err(ReactionError::from(
                "the store of the handler was not opened with this `test_clock`",
            ));
        }
        let statuses = statuses_of(stream, names).await?;
        let first = statuses.first().ok_or("the handler has no reaction")?;
        let topic = first.doc.topic();
        loop {
            self.deliver_due(service, &topic).await?;
            if self.now_ms() >= end_ms {
                return Ok(());
            }
            let statuses = statuses_of(stream, names).await?;
            let stops = statuses
                .iter()
                .flat_map(times_of)
                .filter(|ms| *ms > self.now_ms());
            self.advance_to(stops.fold(end_ms, u64::min));
        }
    }

    /// Delivers until a round sends nothing. A round takes a whole backlog, so only new events cause a further one.
    async fn deliver_due(&self, service: &Service, topic: &Topic) -> Result<(), ReactionError> {
        for _ in 0..ROUNDS_MAX {
            deliver_topic(
                service.subscriptions(),
                topic,
                Deadline::after(ROUND_TIME),
                None,
            )
            .await?;
            if self.receiver.take_requests()? == 0 {
                return Ok(());
            }
        }
        Err(format!(
            "the reactions have triggered each other {ROUNDS_MAX} times without any time passing"
        )
        .into())
    }

    fn time_after(&self, time: Duration) -> u64 {
        let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        self.now_ms().saturating_add(millis)
    }

    fn advance_to(&self, time_ms: u64) {
        self.clock.advance_ms(time_ms.saturating_sub(self.now_ms()));
    }

    pub(in crate::library) fn webhooks(&self) -> Arc<dyn Webhooks> {
        self.receiver.clone()
    }
}

impl Default for TestClock {
    fn default() -> Self {
        Self::new()
    }
}

async fn statuses_of(stream: &Stream, names: &[String]) -> Result<Vec<Status>, ReactionError> {
    let leat = Leat::of_stream(stream, "TestClock")?;
    let mut statuses = Vec::new();
    for name in names {
        let subscriber = Subscriber::new(stream, name)?;
        let status = StoredSubscription::new(leat, &subscriber).status().await?;
        statuses.push(status.ok_or_else(|| {
            format!("the subscription `{name}` does not exist: call `subscribe` first")
        })?);
    }
    Ok(statuses)
}

/// The times at which a subscription has work: an event, a further search for timers, or a retry.
fn times_of(status: &Status) -> impl Iterator<Item = u64> {
    let retry_ms = status.doc.progress.wake.as_ref().map(|wake| wake.due_ms);
    [status.due_ms, status.search_ms, retry_ms]
        .into_iter()
        .flatten()
}
