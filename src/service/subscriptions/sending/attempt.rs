//! One delivery attempt: reads the next events, and sends them or a wake to the receiver.
//!
//! The sender has committed a lease before. The attempt ends within that lease and within its timeout, which includes
//! reading the events. It changes nothing in the subscription, and only returns an outcome for the sender to commit.
//! After a crash in between, the lease expires and the events are sent again.
//!
//! A body stays in memory until the receiver responds. So that slow receivers cannot starve the others, an attempt
//! sends a smaller batch when memory is short, and waits only if a single event is too large.
//!
//! A timeout may be caused by a bad event or by an outage, and only a bad event should be parked. If parking is
//! enabled, the attempt tells them apart with a *probe*, which is an empty batch. The probe follows the failure, but
//! precedes every second retry of a lone event, unless it has only met a rate limit. Either order alone can block a
//! subscription for good: an event that crashes its receiver fails each later probe, and an earlier probe can crash
//! the receiver itself. See `docs/design/subscriptions.md`.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;

use crate::runtime::reserve::Loan;
use crate::service::durable::{Append, DurableRef};
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::history::Positions;
use crate::service::subscriptions::reading::delay::Delay;
use crate::service::subscriptions::reading::reader::SourceReader;
use crate::service::subscriptions::reading::source::TopicSource;
use crate::service::subscriptions::receivers::outcome::{
    AttemptOutcome, Refusal, Span, named_event,
};
use crate::service::subscriptions::receivers::payload::{self, Batch, Event, Label};
use crate::service::subscriptions::receivers::queues;
use crate::service::subscriptions::receivers::signing::sign_standard;
use crate::service::subscriptions::receivers::webhooks::{Answer, Call, CallError};
use crate::service::subscriptions::sending::lease::{AttemptLease, PROBE_TIMEOUT_MS, is_alone};
use crate::service::subscriptions::timers::{DueTimers, Steps, check_retention};
use crate::service::subscriptions::{ProcessState, wake_stream, wake_streams};
use crate::storage::format::subscription::{Delivery, LikelyCause, Phase, Subscription, Warnings};
use crate::types::{event::History, limits::BATCH_METERED_BYTES_MAX, time::Deadline};

/// Sizes of a batch, of which an attempt takes the first that it gets memory for.
const BATCH_BYTES: [u64; 2] = [BATCH_METERED_BYTES_MAX, 64 * 1_024];
/// Size of a batch while the memory budget is exhausted. Deliveries then go on even if slow receivers hold all memory.
const TINY_BATCH_BYTES: u64 = 4 * 1_024;
/// Size up to which a body may be sent without memory from the budget. The connection alone needs as much.
const TINY_BODY_BYTES: usize = 16 * 1_024;
/// Failures in a row, which take about an hour, after which an unclear one ends a resend. A receiver can fail each
/// probe although it runs, and a bad event would then block the subscription for good.
const RESEND_FAILURES_MAX: u32 = 64;
/// Retries after which the probe shifts between the even and the odd ones. Otherwise a receiver whose restart outlasts
/// exactly one retry could miss each probe.
const PROBE_SHIFT_RETRIES: u32 = 8;
const TOO_MANY_REQUESTS: u32 = 429;

/// Whether the next attempt is one of the retries that begin with the probe.
fn probes_first(doc: &Subscription) -> bool {
    let retry = doc.progress.failures;
    let has_turn = retry % 2 == (retry / PROBE_SHIFT_RETRIES) % 2;
    retry > 0
        && has_turn
        && is_alone(&doc.settings, &doc.progress)
        && !waits_only_for_rate_limit(doc)
}

/// Whether the next attempt retries a batch that has got status 429, and whose event is no suspect. A probe would use up
/// the request that the receiver allows next.
///
/// A suspect may have caused the 429 itself, by occupying the receiver, and only a probe can lead to its parking. A resend
/// stores no status, so the stored one belongs to another batch.
fn waits_only_for_rate_limit(doc: &Subscription) -> bool {
    let batches = &doc.progress.batches;
    let status = batches.failed.as_ref().and_then(|failed| failed.status);
    status == Some(TOO_MANY_REQUESTS) && !batches.has_suspects() && batches.to_resend().is_none()
}

/// The events that an attempt may send, unless it resends a parked one.
pub(crate) enum DueEvents {
    /// The events from the subscription's position up to this position, exclusively.
    Before(u64),
    Timers(DueTimers),
}

impl DueEvents {
    /// Determines the events for an attempt, after a scan has found work. This may record the due times of new timers
    /// in `doc`, so the lease must be committed with that same document.
    pub(crate) async fn find(source: &TopicSource, doc: &mut Subscription) -> Result<Self> {
        if doc.progress.next_timer().is_some() {
            return Ok(Self::Timers(Steps::new(source, doc)?.due_timers().await?));
        }
        let end = if doc.progress.timers.is_some() {
            Steps::new(source, doc)?.arrivals_end().await?
        } else {
            Delay::new(source, &doc.settings).due_end().await?
        };
        // The scan has found the next event due. Include it even if the system clock has jumped back since.
        Ok(Self::Before(end.max(doc.progress.position + 1)))
    }

    /// The position at which a batch has drained the backlog of a followed stream with this tail. `None` for a feed, and
    /// for a batch that does not move the position.
    pub(crate) fn backlog_end(&self, doc: &Subscription, tail: u64) -> Option<u64> {
        match self {
            Self::Timers(_) => None,
            Self::Before(_) if doc.stream.is_none() => None,
            // Events that must still wait for the delay are no backlog.
            Self::Before(end) if doc.settings.delay_ms.is_some() => Some(tail.min(*end)),
            Self::Before(_) => Some(tail),
        }
    }
}

/// A running delivery attempt, whose lease is committed in `doc`.
pub(crate) struct DeliveryAttempt<'a> {
    source: &'a TopicSource,
    doc: &'a Subscription,
    due: &'a DueEvents,
    lease: &'a AttemptLease,
    /// When the attempt stops waiting for the receiver.
    end: Deadline,
    /// The middle of the attempt's time. A request that begins later has too little time to blame a timeout on its
    /// events.
    halfway: Deadline,
    /// The events that are being sent.
    span: Option<Span>,
    labels: Vec<Label>,
    /// The cause to report if the attempt times out now.
    timeout_cause: LikelyCause,
    /// Likely configuration mistakes that these events reveal: see [`Self::warnings_about`].
    warnings: Warnings,
}

/// How the receiver has responded to an empty batch.
#[derive(Clone, Copy)]
enum Probed {
    /// The receiver works, so the event is to blame for an unclear failure.
    Accepted,
    /// The receiver runs, but has failed the empty batch, for example with status 500.
    Rejected,
    Unavailable,
}

/// The body of a call, and the events in it.
struct Body {
    json: Bytes,
    span: Span,
    labels: Vec<Label>,
    warnings: Warnings,
}

#[expect(
    clippy::result_large_err,
    reason = "a refusal is moved once for each call of a receiver"
)]
impl<'a> DeliveryAttempt<'a> {
    /// Makes the attempt, and returns its outcome with any warnings about its events. It ends by `process_end`, the deadline of a
    /// function or of a server that stops.
    pub(crate) async fn run(
        source: &'a TopicSource,
        doc: &'a Subscription,
        due: &'a DueEvents,
        lease: &'a AttemptLease,
        process_end: Option<Deadline>,
    ) -> (AttemptOutcome, Warnings) {
        let available = |time: Duration| {
            let time = time.min(lease.time_left());
            process_end.map_or(time, |end| time.min(end.remaining()))
        };
        let start = |timeout: Duration| Self {
            source,
            doc,
            due,
            lease,
            end: Deadline::after(timeout),
            halfway: Deadline::after(timeout / 2),
            span: None,
            labels: Vec::new(),
            timeout_cause: LikelyCause::Outage,
            warnings: Warnings::default(),
        };
        let probe = || {
            let timeout = available(Duration::from_millis(PROBE_TIMEOUT_MS));
            Box::pin(start(timeout).probe())
        };
        let may_probe = doc.settings.park_after.is_some() && doc.settings.queue.is_none();
        let earlier_probe = if may_probe && probes_first(doc) {
            Some(probe().await)
        } else {
            None
        };

        let limit = Duration::from_millis(doc.settings.timeout_ms);
        let timeout = available(limit);
        let collection_epoch = source.collection_epoch();
        let mut attempt = start(timeout);
        let sent = tokio::time::timeout(timeout, Box::pin(attempt.send())).await;
        let mut refusal = match sent {
            Ok(Ok(sent)) => return (sent, attempt.warnings),
            Ok(Err(refusal)) => refusal,
            Err(_elapsed) => {
                let message = format!("no answer within {} ms", timeout.as_millis());
                Refusal::new(attempt.timeout_cause, message)
            }
        };
        let had_all_time = timeout == limit && attempt.timeout_cause == LikelyCause::Unclear;
        refusal.collection_epoch = collection_epoch;
        let mut sent = refusal.into_outcome(attempt.span, &attempt.labels);
        match &mut sent {
            // A receiver that names the failed event is up, so no probe is needed. The event is blamed only if it had
            // the full timeout: it was the first of its batch, and no deadline shortened the request.
            AttemptOutcome::Stopped {
                done: None,
                refusal,
                ..
            } if refusal.cause == LikelyCause::Unclear && had_all_time => {
                refusal.cause = LikelyCause::Content;
            }
            AttemptOutcome::Failed(refusal, Some(span))
                if refusal.cause == LikelyCause::Unclear && may_probe && span.events == 1 =>
            {
                let probed = match earlier_probe {
                    // A timeout that a deadline has shortened says nothing about the event.
                    Some(_) if timeout < limit && attempt.time_left().is_zero() => {
                        Probed::Unavailable
                    }
                    Some(probed) => probed,
                    None => probe().await,
                };
                let may_retry_resend = doc.progress.failures < RESEND_FAILURES_MAX;
                refusal.cause = match probed {
                    Probed::Accepted => LikelyCause::Content,
                    Probed::Unavailable if span.is_resent && may_retry_resend => {
                        LikelyCause::Outage
                    }
                    Probed::Unavailable | Probed::Rejected => LikelyCause::Unclear,
                };
            }
            _ => {}
        }
        (sent, attempt.warnings)
    }

    /// Looks for likely configuration mistakes in the first `count` events: a timer that is sent before its due time,
    /// or an event that belongs to several message groups of a FIFO queue.
    fn warnings_about(&self, batch: &Batch, count: usize) -> Warnings {
        let now_ms = self.source.subscriptions.context.now_ms();
        let newest_first = || batch.events.iter().take(count).rev();
        let settings = &self.doc.settings;
        let has_chosen_when = settings.has_timers || settings.has_chosen_arrival();
        let is_early = |event: &&Event| {
            !has_chosen_when && event.timer().is_some_and(|timer| timer.due_ms() > now_ms)
        };
        let has_several_groups = |event: &&Event| queues::has_several_groups(self.doc, event);
        Warnings {
            early_timer: newest_first().find(is_early).map(Event::position),
            several_groups: newest_first().find(has_several_groups).map(Event::position),
        }
    }

    /// Sends an empty batch, to find out whether the receiver is up. If a deadline or the lease has left no time for
    /// that, the receiver counts as unavailable, so that no event is blamed.
    async fn probe(mut self) -> Probed {
        let Ok(origin) = Positions(self.source).origin(self.doc) else {
            return Probed::Unavailable;
        };
        let empty = Batch::empty(self.doc.progress.position, origin);
        self.span = Some(Span::of(&empty, 0));
        let (body, _) = empty.encode(self.doc, 0..0, u64::MAX);
        match tokio::time::timeout(self.time_left(), self.call(body.into())).await {
            Ok(Ok(_)) => Probed::Accepted,
            Ok(Err(refusal)) if refusal.cause.may_be_event() => Probed::Rejected,
            _ => Probed::Unavailable,
        }
    }

    async fn send(&mut self) -> std::result::Result<AttemptOutcome, Refusal> {
        let doc = self.doc;
        let subscriptions = &self.source.subscriptions;
        if let Some(stream) = wake_stream(&doc.settings) {
            let failed =
                |error| Error::invalid(format!("cannot append to the wake stream: {error}"));
            self.append_wake_event(&stream).await.map_err(failed)?;
            return Ok(AttemptOutcome::Woken(Phase::Announced));
        }
        if doc.settings.delivery() != Delivery::Events {
            let token = subscriptions.webhook_keys().await?.token(doc);
            let answer = self.call(payload::wake(doc, &token)).await?;
            return Ok(if payload::is_done(&answer) {
                AttemptOutcome::Done
            } else {
                AttemptOutcome::Woken(Phase::Leased)
            });
        }
        if let Some(queue) = &doc.settings.queue {
            let url = queues::resolve(subscriptions, queue)?;
            let (_memory, bytes_max) = self.reserve();
            let batch = self.batch(bytes_max).await?;
            self.span = Some(Span::of(&batch, 1));
            self.labels.extend(batch.events.first().map(Event::label));
            let end = Deadline::after(self.time_left());
            let count = queues::send(url, doc, &batch, self.halfway, end)
                .boxed()
                .await?;
            self.warnings = self.warnings_about(&batch, count);
            return Ok(AttemptOutcome::Batch(Span::of(&batch, count)));
        }
        let (body, _memory) = self.fitting_body().boxed().await?;
        self.span = Some(body.span);
        self.labels = body.labels;
        self.warnings = body.warnings;
        self.call(body.json).await?;
        Ok(AttemptOutcome::Batch(body.span))
    }

    /// Passes a body to the local handler or the webhook. Returns the body of a successful answer.
    async fn call(&mut self, body: Bytes) -> std::result::Result<Bytes, Refusal> {
        let Some(handler) = &self.source.subscriptions.handler else {
            return self.post(body).await;
        };
        let timeout = self.begin_call()?;
        let attempt = self.doc.progress.attempt();
        let answer = handler.reactions.react(body, timeout, attempt).await;
        if self.is_success(&answer) {
            Ok(answer.body)
        } else {
            Err(Refusal::of_answer(answer, &[]))
        }
    }

    fn time_left(&self) -> Duration {
        self.end.remaining().min(self.lease.time_left())
    }

    /// Notes that the receiver gets the events now, and returns its timeout. If enough time is left, the events may be
    /// the cause of a timeout. Fails if none is left, as after a suspension of the process.
    fn begin_call(&mut self) -> Result<Duration> {
        let timeout = self.time_left();
        if timeout.is_zero() {
            return Err(Error::too_late());
        }
        if !self.halfway.has_passed() {
            self.timeout_cause = LikelyCause::Unclear;
        }
        Ok(timeout)
    }

    /// Signs a body, and sends it to the webhook.
    async fn post(&mut self, body: Bytes) -> std::result::Result<Bytes, Refusal> {
        let settings = &self.doc.settings;
        let subscriptions = &self.source.subscriptions;
        let secrets = subscriptions.secrets().await?;
        let mut headers = Vec::new();
        let open = |field, sealed| {
            secrets.open(sealed).ok_or_else(|| {
                Error::invalid(format!(
                    "not called: set `{field}` again, because another store has encrypted the value"
                ))
            })
        };
        for (name, sealed) in &settings.headers {
            let value = String::from_utf8_lossy(&open("headers", sealed)?).into_owned();
            headers.push((name.clone(), value));
        }
        let hidden: Vec<_> = headers.iter().map(|(_, value)| value.clone()).collect();
        let signature = match &settings.secret {
            None => {
                let keys = subscriptions.webhook_keys().await?;
                keys.sign(&body, subscriptions.context.now_ms())
            }
            Some(sealed) => {
                let secret = open("secret", sealed)?;
                let now_ms = subscriptions.context.now_ms();
                let (signature, signed) = sign_standard(self.doc, &secret, &body, now_ms);
                headers.extend(signed);
                signature
            }
        };
        let timeout = self.begin_call()?;
        let call = Call {
            url: settings.url(),
            signature,
            headers,
            body,
            needs_answer: self.span.is_none(),
            timeout,
            attempt: self.span.map(|_| self.doc.progress.attempt()),
        };
        match subscriptions.webhooks()?.call(call).await {
            Ok(answer) if self.is_success(&answer) => Ok(answer.body),
            Ok(answer) => Err(Refusal::of_answer(answer, &hidden)),
            Err(CallError::NotSent(why)) => Err(Refusal::new(LikelyCause::Outage, why)),
            Err(CallError::NoAnswer(why)) => Err(Refusal::new(LikelyCause::Unclear, why)),
        }
    }

    /// Whether a response acknowledges the whole request: its status is 2xx, it has no `leat-refused`, and
    /// `leat-next`, if present, is the position after the batch.
    fn is_success(&self, answer: &Answer) -> bool {
        let is_finished = match (&answer.next, self.span) {
            (Some(next), Some(span)) => {
                *next == span.next.to_string() && named_event(next, &self.labels).is_none()
            }
            _ => true,
        };
        (200..300).contains(&answer.status) && answer.refused.is_none() && is_finished
    }

    /// Reserves memory for the events of a batch and their JSON, without waiting. Returns the loan, if any, and the
    /// size that the batch may have.
    fn reserve(&self) -> (Option<Loan>, u64) {
        let ProcessState {
            memory, reserve, ..
        } = &*self.source.subscriptions.shared;
        for bytes_max in BATCH_BYTES {
            let needed = usize::try_from(2 * bytes_max).unwrap_or(usize::MAX);
            if let Some(loan) = reserve.try_take(memory, needed) {
                return (Some(loan), bytes_max);
            }
        }
        (None, TINY_BATCH_BYTES)
    }

    /// Builds a body for which the process has memory. The caller holds the returned loan until the request has ended.
    async fn fitting_body(&self) -> Result<(Body, Option<Loan>)> {
        let ProcessState {
            memory, reserve, ..
        } = &*self.source.subscriptions.shared;
        let (mut loan, bytes_max) = self.reserve();
        let body = self.body(bytes_max).await?;
        let bytes = body.json.len();
        if let Some(loan) = &mut loan
            && bytes as u64 <= 2 * bytes_max
        {
            loan.shrink(bytes);
        } else if bytes > TINY_BODY_BYTES {
            // A batch always includes its first event, which can exceed the reservation.
            drop(loan);
            loan = reserve.try_take(memory, bytes);
        }
        if loan.is_some() || bytes <= TINY_BODY_BYTES {
            return Ok((body, loan));
        }
        drop(body);
        let waited = reserve.take_within(memory, bytes, self.halfway.remaining());
        let loan = waited.await.map_err(|_out_of_memory| {
            Error::invalid("not called: slow receivers hold all memory for large events")
        })?;
        self.source.refresh().await?;
        let body = self.body(bytes_max).await?;
        Ok((body, Some(loan)))
    }

    async fn body(&self, bytes_max: u64) -> Result<Body> {
        let batch = self.batch(bytes_max).await?;
        let json_bytes_max = self.doc.settings.batch_bytes.unwrap_or(u64::MAX);
        let (json, count) = batch.encode(self.doc, 0..batch.events.len(), json_bytes_max);
        let sent = batch.events.iter().take(count);
        Ok(Body {
            json: json.into(),
            span: Span::of(&batch, count),
            labels: sent.map(Event::label).collect(),
            warnings: self.warnings_about(&batch, count),
        })
    }

    /// Reads the batch to send: a parked event that a client has asked to resend, or else the next events.
    async fn batch(&self, bytes_max: u64) -> Result<Batch> {
        let Subscription {
            progress,
            container,
            ..
        } = self.doc;
        if let Some((position, copy)) = progress.batches.to_resend() {
            let parking = self.source.subscriptions.parking();
            let event = parking.load(container, position, copy).boxed().await?;
            return Ok(Batch {
                events: vec![event],
                next: progress.position,
                clock: None,
                is_resent: true,
                origin: Positions(self.source).origin(self.doc)?,
                parked_in: copy.history.map(History),
            });
        }
        let mut batch = match self.due {
            DueEvents::Before(end) => self.batch_before(*end, bytes_max).await?,
            DueEvents::Timers(timers) => self.batch_of_timers(timers, bytes_max).boxed().await?,
        };
        if let Some(handler) = &self.source.subscriptions.handler
            && let Some(query) = handler.differing_query(self.doc)
            && let Some(index) = batch
                .events
                .iter()
                .position(|event| event.is_outside(&query))
        {
            batch.truncate(index);
        }
        Ok(batch)
    }

    async fn batch_before(&self, end: u64, bytes_max: u64) -> Result<Batch> {
        let Subscription {
            settings, progress, ..
        } = self.doc;
        // The retention can change between the scan and this read, and during the read.
        let earlier_retention = progress
            .timers
            .as_ref()
            .map(|_| check_retention(self.source));
        let mut page = SourceReader(self.source)
            .read_range(settings, progress.position..end, bytes_max)
            .await?;
        if let Some(earlier) = earlier_retention.filter(|_| page.expired > 0) {
            earlier.and(check_retention(self.source))?;
        }
        if let Some(timers) = &progress.timers {
            page.events
                .retain(|(_, record)| timers.is_sent_on_arrival(record));
        }
        let mut batch = Batch {
            next: page.next,
            clock: None,
            events: page.into_events(progress.position).collect(),
            is_resent: false,
            // Checked after the read, to notice a repair since the scan that has given these positions to other
            // records.
            origin: Positions(self.source).origin(self.doc)?,
            parked_in: None,
        };
        let count = usize::try_from(progress.batches.events_max(settings.batch_events))
            .unwrap_or(usize::MAX);
        let now_ms = self.source.subscriptions.context.now_ms();
        let stop = batch.events.iter().position(|event| match event {
            Event::Change(_, record) => settings.stops_until_ms(record, now_ms).is_some(),
            Event::Expired { .. } => false,
        });
        batch.truncate(stop.map_or(count, |stop| stop.min(count)));
        Ok(batch)
    }

    async fn batch_of_timers(&self, timers: &DueTimers, bytes_max: u64) -> Result<Batch> {
        let deadline = Deadline::after(self.halfway.remaining() / 2);
        let (events, clock) = timers.load(self.source, bytes_max, deadline).await?;
        let origin = Positions(self.source).origin(self.doc)?;
        Ok(Batch {
            events,
            clock: Some(clock),
            ..Batch::empty(self.doc.progress.position, origin)
        })
    }

    async fn append_wake_event(&self, stream: &DurableRef) -> Result<()> {
        let subscriptions = &self.source.subscriptions;
        let properties = subscriptions.durable.durable_properties(stream).await?;
        if !properties.content_type.is_json() {
            return Err(Error::invalid(
                "its content type must be `application/json`",
            ));
        }
        let store = subscriptions.context.store();
        wake_streams::mark(store, properties.incarnation, &self.doc.entry()).await?;
        let body = payload::wake_event(self.doc, subscriptions.context.now_ms());
        let append = Append {
            content_type: Some(properties.content_type),
            body,
            ..Append::default()
        };
        subscriptions.durable.append(stream, append).await?;
        Ok(())
    }
}
