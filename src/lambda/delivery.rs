//! The Lambda function that delivers subscriptions, and its queue.
//!
//! A function cannot poll in the background, so messages in SQS wake it. A message has no events, and only says that a
//! feed or stream may have work. It comes from S3 when a feed marker is written, from a request that has changed a
//! subscription or appended to a followed stream, or from a sweep. An invocation delivers for a limited time, and sends
//! itself a delayed message while a marker, a lease or a retry remains.
//!
//! Positions and leases are in the store, so duplicate messages and concurrent invocations are harmless. After a crash
//! or a failed invocation, SQS hands the messages out again. An error during a delivery does not fail the invocation: a
//! delayed message retries after an outage, and other errors wait for the next sweep, as a lost message does. See
//! `docs/design/subscriptions.md`.

use std::time::Duration;

use async_trait::async_trait;
use futures::FutureExt;
use futures::future::join_all;
use lambda_runtime::{Diagnostic, LambdaEvent};
use parking_lot::Mutex;

use crate::lambda::delivery_message::{Batch, Debouncer, Message, Polls, Reminders};
use crate::lambda::runtime::{diagnostic, run_json};
use crate::lambda::{EmbeddedMetrics, Error, scheduled::deadline};
use crate::service::Service;
use crate::service::subscriptions::{DeliveryQueue, Remaining, Topic, deliver_topic};
use crate::storage::format::subscription::{ENTRIES, Entry};
use crate::store::{BoxedError, list_all, send_message};
use crate::types::time::{Clock, Deadline};
use crate::types::{error::describe, id::Incarnation, name::ContainerName};

/// Time after which an invocation begins no further delivery attempt, so that other basins get their turn.
const TURN: Duration = Duration::from_secs(20);
/// Pause after the store has not answered.
const OUTAGE_PAUSE_SECS: u16 = 5;
/// Longest time for which an announcement delays the other messages of its batch.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// Retries of an announcement. Together they last ten minutes, after which a sweep has made it.
const ANNOUNCEMENT_RETRIES_MAX: u8 = 7;
/// Longest time for which a request or a sweep waits for the queue. It leaves time for the hedged request of [`send_message`].
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Basins and buckets that are loaded at the same time.
const LOADS_AT_ONCE: usize = 32;
/// Longest delay of a message in SQS.
const DELAY_SECS_MAX: u16 = 900;

/// How late a *reminder* may be, a delayed message that the function sends to itself. SQS delays are whole seconds, and
/// are rounded up.
const LATE_MS_MAX: u64 = 1_999;
/// Time until the first poll after a feed marker. By then, a stream without further changes is quiet enough to lose its
/// marker.
const FIRST_POLL: Duration = Duration::from_secs(2);

/// The messages by which this process has announced its appends.
static ANNOUNCED: Mutex<Debouncer> = Mutex::new(Debouncer::new());

/// URL of the queue in Amazon SQS, if there is one.
#[derive(Debug)]
pub(crate) struct Queue(pub(crate) Option<String>);

#[async_trait]
impl DeliveryQueue for Queue {
    async fn request(&self, topic: &Topic) {
        self.send(topic, Message::encode(topic, 0), 0).await;
    }

    async fn request_announcement(&self, topic: &Topic) {
        let body = Message::encode_announcement(topic, 0);
        self.send(topic, body, 0).await;
    }

    async fn request_after_append(&self, topic: &Topic) {
        let now_ms = Clock::system().local_ms();
        let Some(delay_secs) = ANNOUNCED.lock().delay_secs(topic, now_ms) else {
            return;
        };
        let body = Message::encode(topic, 0);
        if self.send(topic, body, delay_secs).await.is_some() {
            ANNOUNCED.lock().add(topic, now_ms, delay_secs);
        }
    }
}

impl Queue {
    /// Sends a message that asks for a delivery. After a failure, it logs the error and returns `None`.
    async fn send(&self, topic: &Topic, body: String, delay_secs: u16) -> Option<()> {
        let container = &topic.container;
        let Some(queue) = &self.0 else {
            tracing::warn!(
                %container,
                "no function delivers subscriptions: deploy with Subscriptions=enabled, which sets LEAT_DELIVERY_QUEUE"
            );
            return None;
        };
        let send = send_message(queue, body, delay_secs);
        let sent = tokio::time::timeout(REQUEST_TIMEOUT, send).await;
        if let Err(error) = sent.unwrap_or_else(|_| Err("SQS does not answer".into())) {
            let error = describe(&*error);
            tracing::error!(error, %container, "sending to LEAT_DELIVERY_QUEUE failed; the next sweep tries again");
            return None;
        }
        Some(())
    }
}

/// Delivers for each batch of messages.
pub(crate) async fn run_deliveries(
    service: Service,
    queue: String,
    metrics: &EmbeddedMetrics,
) -> Result<(), Error> {
    let function = &Delivery {
        clock: service.engine().clock().clone(),
        service,
        queue,
        reminders: Mutex::default(),
        polls: Mutex::default(),
        markers: Mutex::new(Debouncer::new()),
    };
    let handler = |event| async move {
        let outcome = function.handle(event).boxed().await;
        metrics.write_store_cost();
        outcome
    };
    run_json(handler).await.map_err(Error::RuntimeApi)
}

struct Delivery {
    service: Service,
    queue: String,
    clock: Clock,
    reminders: Mutex<Reminders>,
    polls: Mutex<Polls>,
    markers: Mutex<Debouncer>,
}

impl Delivery {
    /// Delivers for one batch of messages. After an error, SQS hands the whole batch out again.
    async fn handle(&self, event: LambdaEvent<Batch>) -> Result<(), Diagnostic> {
        let end = deadline(event.context.deadline);
        let turn = Deadline::after(TURN.min(end.remaining() / 2));
        let mut topics = Vec::new();
        let mut outcomes = Vec::new();
        for message in event.payload.messages() {
            let poll_min = if matches!(message, Message::Marker(_)) {
                FIRST_POLL
            } else {
                Duration::ZERO
            };
            match self.topic(message).await {
                Ok(Some(topic)) if topics.iter().all(|(other, _)| *other != topic) => {
                    topics.push((topic, poll_min));
                }
                outcome => outcomes.push(outcome.map(drop)),
            }
        }
        outcomes.extend(
            join_all(
                topics
                    .iter()
                    .map(|(topic, poll_min)| self.deliver(topic, turn, end, *poll_min)),
            )
            .await,
        );
        self.service.metering().writer().write_usage_if_due();
        // AWS freezes the process after the response.
        let _ = tokio::time::timeout(end.remaining(), self.service.wait_until_idle()).await;
        let outcome: Result<(), BoxedError> = outcomes.into_iter().collect();
        outcome.map_err(|error| diagnostic("DeliveryFailed", describe(&*error)))
    }

    /// The feed or stream to deliver for a message. Returns `None` if there is none, or if another message for it is
    /// due soon, so that the changes of a busy stream share one delivery.
    async fn topic(&self, message: Message) -> Result<Option<Topic>, BoxedError> {
        let is_open = |topic: &Topic| !self.reminders.lock().is_near(topic, self.clock.local_ms());
        let feed = match message {
            Message::Marker(feed) => feed,
            Message::Request { topic, due_ms } => {
                self.reminders.lock().remove(&topic, due_ms);
                return Ok(Some(topic).filter(is_open));
            }
            Message::Announcement { topic, retries } => {
                self.announce(&topic, retries).await?;
                return Ok(Some(topic));
            }
        };
        let Some(topic) = self
            .container_of(feed)
            .await?
            .map(Topic::feed)
            .filter(is_open)
        else {
            return Ok(None);
        };
        let now_ms = self.clock.local_ms();
        let Some(delay_secs) = self.markers.lock().delay_secs(&topic, now_ms) else {
            return Ok(None);
        };
        if delay_secs > 0 {
            send_message(&self.queue, Message::encode(&topic, 0), delay_secs).await?;
        }
        self.markers.lock().add(&topic, now_ms, delay_secs);
        Ok((delay_secs == 0).then_some(topic))
    }

    /// Announces a change of a subscription for the request that has failed to do so. If the store still fails, delayed
    /// messages retry with exponential backoff.
    async fn announce(&self, topic: &Topic, retries: u8) -> Result<(), BoxedError> {
        let subscriptions = self.service.subscriptions();
        let announce = subscriptions.announce_change(&topic.container);
        let announced = tokio::time::timeout(ANNOUNCEMENT_TIMEOUT, announce).await;
        if !matches!(announced, Ok(Ok(()))) && retries < ANNOUNCEMENT_RETRIES_MAX {
            let body = Message::encode_announcement(topic, retries + 1);
            send_message(&self.queue, body, OUTAGE_PAUSE_SECS << retries).await?;
        }
        Ok(())
    }

    async fn container_of(&self, id: Incarnation) -> Result<Option<ContainerName>, BoxedError> {
        if let Some(container) = self.service.feeds().container_of_feed(id).await? {
            return Ok(Some(container));
        }
        // The markers name the feed's basin or bucket, but a reader may have removed them already. So search those that
        // have subscriptions.
        let listed = list_all(&**self.service.engine().store(), ENTRIES.to_owned()).await?;
        let mut containers: Vec<_> = listed
            .iter()
            .filter_map(|listed| Some(Entry::parse(&listed.key)?.container))
            .collect();
        containers.dedup();
        for part in containers.chunks(LOADS_AT_ONCE) {
            let feeds = join_all(
                part.iter()
                    .map(|container| self.service.feeds().open_feed(container)),
            )
            .await;
            if let Some(feed) = feeds
                .into_iter()
                .flatten()
                .flatten()
                .find(|feed| feed.id() == id)
            {
                return Ok(Some(feed.container().clone()));
            }
        }
        Ok(None)
    }

    async fn deliver(
        &self,
        topic: &Topic,
        turn: Deadline,
        end: Deadline,
        poll_min: Duration,
    ) -> Result<(), BoxedError> {
        let container = &topic.container;
        let remaining =
            deliver_topic(self.service.subscriptions(), topic, turn, Some(end)).await.unwrap_or_else(|error| {
                tracing::error!(error = describe(&error), %container, "delivering subscriptions failed");
                // Retry only after an outage. Other errors would recur, and are left to the next sweep.
                let pause = Duration::from_secs(OUTAGE_PAUSE_SECS.into());
                Remaining { due: error.is_outage().then_some(pause), needs_poll: false }
            });
        let pause = if remaining.needs_poll {
            let feed = self
                .service
                .feeds()
                .open_feed(container)
                .await
                .ok()
                .flatten();
            let tail = feed
                .and_then(|feed| feed.stream().known())
                .map(|known| known.doc.log.next_seq_num);
            remaining.pause(self.polls.lock().next_pause(topic, tail).max(poll_min))
        } else {
            self.polls.lock().end(topic);
            remaining.due
        };
        match pause {
            Some(pause) => self.remind(topic, pause).await,
            None => Ok(()),
        }
    }

    /// Makes sure that a message for this feed or stream arrives, at the latest after this time.
    async fn remind(&self, topic: &Topic, after: Duration) -> Result<(), BoxedError> {
        let secs = u16::try_from(after.as_millis().div_ceil(1_000))
            .unwrap_or(u16::MAX)
            .clamp(1, DELAY_SECS_MAX);
        let now_ms = self.clock.local_ms();
        let due_ms = now_ms + u64::from(secs) * 1_000;
        if !self
            .reminders
            .lock()
            .covers(topic, now_ms, due_ms + LATE_MS_MAX)
        {
            send_message(&self.queue, Message::encode(topic, due_ms), secs).await?;
            self.reminders.lock().add(topic, now_ms, due_ms);
        }
        Ok(())
    }
}
