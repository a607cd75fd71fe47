//! Delivers one subscription: commits an attempt, sends it, and commits its outcome.

use std::time::Duration;

use bytes::Bytes;
use tokio::sync::SemaphorePermit;

use crate::runtime::telemetry::SUBSCRIPTION_DELIVERIES;
use crate::service::durable::{Append, DurableRef};
use crate::service::subscriptions::documents::{Documents, Stored};
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::source::Source;
use crate::service::subscriptions::{OVERSIZED_BYTES_MAX, payload, wake_stream};
use crate::storage::cas::commit::Outcome;
use crate::storage::format::subscription::{
    Delivery, Entry, Phase, Subscription, retry_pause_ms, wake_stream_key,
};
use crate::types::{error::describe, id::Incarnation, limits::BATCH_METERED_BYTES_MAX, time::Deadline};

/// Time for the two commits of an attempt, after which other processes may repeat it.
const COMMITS_MS: u64 = 2_000;
/// Time after which a sender starts no further attempt without asking its scheduler.
const RUN_MAX: Duration = Duration::from_secs(1);
/// Events of no interest after which the position is stored. Sweeps store it, too.
const SKIPPED_MAX: u64 = 4_096;
/// Size of a batch while the process holds many large ones.
const SMALL_BATCH_BYTES: u64 = 64 * 1_024;
/// Size of the JSON above which such a batch needs a share of the memory for oversized ones.
const SMALL_BODY_BYTES: u64 = 2 * SMALL_BATCH_BYTES;

/// When a subscription needs its sender again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// After this time, or earlier when the feed changes.
    After(Duration),
    /// After this time only: the last attempt has failed.
    Retry(Duration),
    /// When the feed changes.
    OnEvent,
    /// When a client changes it: it is paused, or has ended.
    OnChange,
}

/// Outcome of an attempt.
enum Sent {
    /// The receiver has the events before `next`.
    Batch {
        next: u64,
        expired: u64,
    },
    /// The receiver has done the work of the wake.
    Done,
    /// The wake has arrived.
    Woken(Phase),
    Failed(String),
}

/// Sender of one incarnation of a subscription.
pub(super) struct Sender {
    source: Source,
    entry: Entry,
    /// A stored version without work, and its state after the events that were scanned since. Only a matching event or a client can
    /// give it work, so other events need no request.
    idle: Option<(Stored, Subscription)>,
    /// The wake stream, if it is known to be marked.
    marked: Option<Incarnation>,
    /// Errors of the store in a row.
    errors: u32,
}

impl Sender {
    pub(super) fn new(source: Source, entry: Entry) -> Self {
        Self { source, entry, idle: None, marked: None, errors: 0 }
    }

    /// Delivers what the feed has.
    pub(super) async fn run(&mut self) -> Next {
        let deadline = Deadline::after(RUN_MAX);
        loop {
            let next = match Box::pin(self.step()).await {
                Ok(next) => next,
                Err(Error::NotFound(_) | Error::NoFeed(_)) => Next::OnChange,
                Err(error) => {
                    self.log(&describe(&error));
                    self.errors = self.errors.saturating_add(1);
                    return Next::Retry(Duration::from_millis(retry_pause_ms(self.errors)));
                }
            };
            self.errors = 0;
            if next != Next::After(Duration::ZERO) || deadline.has_passed() {
                return next;
            }
        }
    }

    fn log(&self, error: &str) {
        let Entry { container, name, .. } = &self.entry;
        tracing::warn!(error, %container, subscription = %name, "a delivery failed and will be repeated");
    }

    /// Makes at most one attempt.
    async fn step(&mut self) -> Result<Next> {
        let mut idle = self.idle.take();
        if let Some((base, scanned)) = &mut idle
            && self.source.scan(scanned).await?.is_none()
            && self.can_stay_idle(base, scanned)?
        {
            self.idle = idle;
            return Ok(Next::OnEvent);
        }
        let subscriptions = self.source.subscriptions.clone();
        let documents = Documents(&subscriptions);
        let permit = subscriptions.shared.loads.acquire().await;
        // A process that has collected during the last attempt has left its events to this one.
        let (base, _) = futures::try_join!(documents.load_live(&self.entry), self.source.refresh())?;
        if base.doc.feed != self.source.id || base.doc.progress.is_paused {
            return Ok(Next::OnChange);
        }
        let now_ms = subscriptions.context.now_ms();
        match &base.doc.progress.wake {
            Some(wake) if wake.phase() == Phase::Announced => return Ok(Next::OnEvent),
            Some(wake) if wake.due_ms > now_ms => {
                let pause = Duration::from_millis(wake.due_ms - now_ms);
                return Ok(if wake.has_failed { Next::Retry(pause) } else { Next::After(pause) });
            }
            _ => {}
        }
        let scanned = idle.filter(|(known, _)| known.etag == base.etag);
        let mut next = scanned.map_or_else(|| base.doc.clone(), |(_, scanned)| scanned);
        next.progress.expire_lease(now_ms);
        let has_work = self.source.scan(&mut next).await?.is_some();
        if has_work {
            let now_ms = subscriptions.context.now_ms();
            next.progress.start_attempt(now_ms, now_ms + next.settings.timeout_ms + COMMITS_MS);
        } else if self.can_stay_idle(&base, &next)? {
            self.idle = Some((base, next));
            return Ok(Next::OnEvent);
        } else {
            next.progress.end_wake();
        }
        if matches!(documents.replace(&base, &mut next).await?, Outcome::Committed(_)) && has_work {
            drop(permit);
            self.attempt(&next).await?;
        }
        Ok(Next::After(Duration::ZERO))
    }

    /// Whether a subscription without work needs neither a commit nor another scan.
    fn can_stay_idle(&self, base: &Stored, scanned: &Subscription) -> Result<bool> {
        let (stored, position) = (&base.doc.progress, scanned.progress.position);
        Ok(stored.wake.is_none()
            && position >= self.source.tail()?
            && position < stored.position + SKIPPED_MAX)
    }

    /// Sends the committed wake of `doc`, and stores the outcome.
    async fn attempt(&mut self, doc: &Subscription) -> Result<()> {
        let timeout_ms = doc.settings.timeout_ms;
        let sent =
            match tokio::time::timeout(Duration::from_millis(timeout_ms), Box::pin(self.send(doc))).await {
                Ok(sent) => sent.unwrap_or_else(|error| Sent::Failed(error.to_string())),
                Err(_elapsed) => Sent::Failed(format!("no answer within {timeout_ms} ms")),
            };
        let outcome = if let Sent::Failed(error) = &sent {
            self.log(error);
            "failed"
        } else {
            "delivered"
        };
        metrics::counter!(SUBSCRIPTION_DELIVERIES, "outcome" => outcome).increment(1);
        let subscriptions = &self.source.subscriptions;
        let record =
            |current| std::future::ready(Ok(sent.record(doc, current, subscriptions.context.now_ms())));
        Documents(subscriptions).change(&self.entry, record).await.map(drop)
    }

    async fn send(&mut self, doc: &Subscription) -> Result<Sent> {
        if let Some(stream) = wake_stream(&doc.settings) {
            let appended = self.append_wake_event(doc, &stream).await;
            let failed = |error| Sent::Failed(format!("cannot append to the wake stream: {error}"));
            return Ok(appended.map_or_else(failed, |()| Sent::Woken(Phase::Announced)));
        }
        let subscriptions = &self.source.subscriptions;
        let keys = subscriptions.webhook_keys().await?;
        let (body, sent, _memory) = match doc.settings.delivery() {
            Delivery::Events => Box::pin(self.fitting_batch(doc)).await?,
            _ => (payload::wake(doc, &keys.token(doc)), Sent::Woken(Phase::Leased), None),
        };
        let signature = keys.sign(&body, subscriptions.context.now_ms());
        Ok(match (subscriptions.webhooks()?.post(doc.settings.url(), &signature, body).await, sent) {
            (Err(why), _) => Sent::Failed(why),
            (Ok(answer), Sent::Woken(_)) if payload::is_done(&answer) => Sent::Done,
            (Ok(_), sent) => sent,
        })
    }

    /// The next batch for which the process has memory, and the permit to hold during its call.
    async fn fitting_batch(&self, doc: &Subscription) -> Result<(Bytes, Sent, Option<SemaphorePermit<'_>>)> {
        let shared = &self.source.subscriptions.shared;
        let large = shared.large_batches.try_acquire().ok();
        let bytes_max = if large.is_some() { BATCH_METERED_BYTES_MAX } else { SMALL_BATCH_BYTES };
        let (body, sent) = self.batch(doc, bytes_max).await?;
        let bytes = body.len() as u64;
        if large.is_some() || bytes <= SMALL_BODY_BYTES {
            return Ok((body, sent, large.filter(|_| bytes > SMALL_BATCH_BYTES)));
        }
        let permits = u32::try_from(bytes).unwrap_or(OVERSIZED_BYTES_MAX);
        if let Ok(memory) = shared.oversized_bytes.try_acquire_many(permits) {
            return Ok((body, sent, Some(memory)));
        }
        drop(body);
        // The receiver needs time, too.
        let wait_max = Duration::from_millis(doc.settings.timeout_ms / 2);
        let waited = tokio::time::timeout(wait_max, shared.oversized_bytes.acquire_many(permits)).await;
        let Ok(Ok(memory)) = waited else {
            return Err(Error::invalid("not called: slow receivers hold all memory for large events"));
        };
        let (body, sent) = self.batch(doc, bytes_max).await?;
        Ok((body, sent, Some(memory)))
    }

    /// The next batch, and the outcome if it arrives.
    async fn batch(&self, doc: &Subscription, bytes_max: u64) -> Result<(Bytes, Sent)> {
        let mut page = self.source.read(doc.progress.position, bytes_max).await?;
        page.events.retain(doc.settings.selector());
        // The batch may have been too large or too slow for the receiver.
        let count = (doc.settings.batch_events >> doc.progress.failures.min(10)).max(1) - page.expired.min(1);
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let next = page.events.get(count).map_or(page.next, |(_, record)| record.seq_num);
        page.events.truncate(count);
        Ok((
            payload::batch(doc, page.expired, &page.events, next),
            Sent::Batch { next, expired: page.expired },
        ))
    }

    async fn append_wake_event(&mut self, doc: &Subscription, stream: &DurableRef) -> Result<()> {
        let subscriptions = &self.source.subscriptions;
        let properties = subscriptions.durable.durable_properties(stream).await?;
        if !properties.content_type.is_json() {
            return Err(Error::invalid("its content type must be `application/json`"));
        }
        if self.marked != Some(properties.incarnation) {
            subscriptions.context.store().put(&wake_stream_key(properties.incarnation), Bytes::new()).await?;
            self.marked = Some(properties.incarnation);
        }
        let body = payload::wake_event(doc, subscriptions.context.now_ms());
        let append = Append { content_type: Some(properties.content_type), body, ..Append::default() };
        subscriptions.durable.append(stream, append).await?;
        Ok(())
    }
}

impl Sent {
    /// Applies the outcome of the attempt in `sent` to the current version, unless its wake has ended.
    fn record(&self, sent: &Subscription, mut current: Subscription, now_ms: u64) -> Subscription {
        let progress = &mut current.progress;
        if !sent
            .progress
            .wake
            .as_ref()
            .is_some_and(|wake| progress.is_in_wake(sent.progress.generation, &wake.id))
        {
            return current;
        }
        match self {
            Self::Batch { next, expired } => {
                progress.position = *next;
                progress.miss(*expired, now_ms);
                progress.end_wake();
            }
            Self::Done => progress.complete_wake(),
            Self::Woken(phase) if progress.phase() == Some(Phase::Sending) => {
                progress.enter(*phase, now_ms + sent.settings.lease_ms);
            }
            Self::Failed(why) if progress.wake == sent.progress.wake => progress.fail(why, now_ms),
            // A worker or a later attempt has taken over.
            Self::Woken(_) | Self::Failed(_) => {}
        }
        current
    }
}
