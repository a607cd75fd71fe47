//! Delivers one subscription: commits an attempt, sends it, and commits its outcome.

use std::time::Duration;

use crate::runtime::telemetry::SUBSCRIPTION_DELIVERIES;
use crate::service::subscriptions::attempt::{Attempt, Due};
use crate::service::subscriptions::documents::{Documents, Stored};
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::history::Positions;
use crate::service::subscriptions::outcome::{Refusal, Sent, Span};
use crate::service::subscriptions::payload::Label;
use crate::service::subscriptions::scan::scan;
use crate::service::subscriptions::source::Source;
use crate::service::subscriptions::work::Work;
use crate::service::subscriptions::{COMMITS_MS, Subscriptions, queues};
use crate::storage::cas::commit::Outcome;
use crate::storage::format::subscription::{
    Entry, Failure, Phase, Settings, Subscription, retry_pause_ms,
};
use crate::types::{error::describe, time::Deadline};

/// Time after which a sender starts no further attempt without asking its scheduler.
const RUN_MAX: Duration = Duration::from_secs(1);
/// Time that a stopping server must have left to begin an attempt.
const LAST_CALL_MIN: Duration = Duration::from_secs(1);
/// Events of no interest after which the position is stored. Sweeps store it, too.
const SKIPPED_MAX: u64 = 4_096;
/// Retention below which the position is stored at once: skipped events that expired before a sweep would count as missed.
const SHORT_RETENTION_SECS: u64 = 24 * 60 * 60;
/// Pause in which the events of a busy stream gather for the next batch.
const BATCH_PAUSE: Duration = Duration::from_millis(250);
/// Bounds of the pause after which a process checks again whether it may send to a receiver.
const CHECK_PAUSE_MIN: Duration = Duration::from_secs(1);
const CHECK_PAUSE_MAX: Duration = Duration::from_secs(60);

/// When a subscription needs its sender again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// After this time, or earlier when the feed changes.
    After(Duration),
    /// After this time only: the last attempt has failed, or the next event is delayed.
    Retry(Duration),
    /// When the feed changes.
    OnEvent,
    /// When a client changes it: it is paused, or has ended.
    OnChange,
}

/// Why the next event may have to be parked.
#[derive(Clone, Copy)]
enum Verdict {
    /// An attempt has failed, and the event may be the cause.
    Failed,
    /// The receiver has said that the event with this position will never work.
    Refused(u64),
}

impl Verdict {
    /// Position of the event to park in this version of a subscription.
    fn position(self, doc: &Subscription) -> Option<u64> {
        let batches = &doc.progress.batches;
        match self {
            Self::Failed => batches.to_park(doc.settings.park_after?),
            Self::Refused(position) => {
                (batches.failing_event()?.first == position).then_some(position)
            }
        }
    }
}

/// Sender of one incarnation of a subscription.
pub(super) struct Sender {
    source: Source,
    entry: Entry,
    /// A stored version without work, and its state after the events that were scanned since. Only a matching event or a client can
    /// give it work, so other events need no request.
    idle: Option<(Stored, Subscription)>,
    /// Whether the last step has delivered all that was due in a followed stream.
    has_reached_tail: bool,
    /// Errors of the store in a row.
    errors: u32,
    /// The URL or queue that this process was found to be allowed to send to.
    allowed_receiver: Option<String>,
    /// Deadline of the function in which it runs.
    process_end: Option<Deadline>,
}

impl Sender {
    pub(super) fn new(source: Source, entry: Entry, process_end: Option<Deadline>) -> Self {
        Self {
            source,
            entry,
            idle: None,
            has_reached_tail: false,
            errors: 0,
            allowed_receiver: None,
            process_end,
        }
    }

    /// Delivers what the feed has.
    pub(super) async fn run(&mut self) -> Next {
        let deadline = Deadline::after(RUN_MAX);
        loop {
            let next = match Box::pin(self.step()).await {
                Ok(next) => next,
                Err(Error::NotFound(_) | Error::NoFeed(_)) => Next::OnChange,
                Err(error) if error.is_missing_stream() => Next::OnChange,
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

    /// How soon a new event can be due, if the subscription is idle and lets events wait.
    pub(super) fn idle_delay(&self) -> Option<Duration> {
        let (_, scanned) = self.idle.as_ref()?;
        if scanned.settings.has_timers {
            return Some(Duration::ZERO);
        }
        scanned.settings.delay_ms.map(Duration::from_millis)
    }

    fn log(&self, error: &str) {
        let Entry {
            container, name, ..
        } = &self.entry;
        tracing::warn!(error, %container, subscription = %name, "a delivery failed and will be repeated");
    }

    /// Logs a failed attempt with the number of its failed events, and the first of them.
    fn log_refusal(&self, refusal: &Refusal, span: Option<Span>) {
        let event = refusal.event.as_ref();
        tracing::warn!(
            error = refusal.message,
            container = %self.entry.container,
            subscription = %self.entry.name,
            position = event.map(|event| event.position),
            event_type = event.map(|event| event.event_type.as_str()),
            events = span.map(|span| span.events),
            "a delivery failed and will be repeated"
        );
    }

    /// Makes at most one attempt.
    async fn step(&mut self) -> Result<Next> {
        let mut idle = self.idle.take();
        let had_reached_tail = std::mem::take(&mut self.has_reached_tail);
        if let Some((base, scanned)) = &mut idle
            && let work = scan(&self.source, scanned).await?
            && let Some(next) = self.idle_until(scanned, work)?
            // A timer that is due needs the current tail, because another process may have appended an earlier one.
            && next != Next::After(Duration::ZERO)
            && self.needs_no_commit(base, scanned)?
        {
            self.idle = idle;
            return Ok(next);
        }
        let subscriptions = self.source.subscriptions.clone();
        let documents = Documents(&subscriptions);
        let mut permit = subscriptions.shared.loads.acquire().await;
        // A process that has collected during the last attempt has left its events to this one.
        let (base, _) =
            futures::try_join!(documents.load_live(&self.entry), self.source.refresh())?;
        // This comes before the check for a pause, because appends go on meanwhile.
        Positions(&self.source).note_loss(&base).await?;
        if base.doc.feed != self.source.id || base.doc.progress.is_paused {
            return Ok(Next::OnChange);
        }
        let now_ms = subscriptions.context.now_ms();
        match &base.doc.progress.wake {
            Some(wake) if wake.phase() == Phase::Announced => return Ok(Next::OnEvent),
            Some(wake) if wake.due_ms > now_ms => {
                let pause = Duration::from_millis(wake.due_ms - now_ms);
                return Ok(if wake.has_failed {
                    Next::Retry(pause)
                } else {
                    Next::After(pause)
                });
            }
            _ => {}
        }
        let scanned = idle.filter(|(known, _)| known.etag == base.etag);
        let mut next = scanned.map_or_else(|| base.doc.clone(), |(_, scanned)| scanned);
        next.progress.expire_lease(now_ms);
        let work = scan(&self.source, &mut next).await?;
        let has_work = work.since_ms().is_some() || next.progress.batches.to_resend().is_some();
        if has_work && self.allowed_receiver.as_ref() != receiver(&next.settings) {
            // Resolving a name can take seconds, which must not delay other subscriptions.
            drop(permit);
            if let Err(why) = Box::pin(check_receiver(&subscriptions, &next.settings)).await {
                return Box::pin(self.leave_to_others(&base, &why)).await;
            }
            self.allowed_receiver = receiver(&next.settings).cloned();
            permit = subscriptions.shared.loads.acquire().await;
        }
        if !has_work {
            return self.rest(base, next, work).await;
        }
        let server_end = subscriptions.shared.calls_end.get();
        if server_end.is_some_and(|end| end.remaining() < LAST_CALL_MIN) {
            return Ok(Next::OnEvent);
        }
        if had_reached_tail && next.progress.next_timer().is_none() {
            return Ok(Next::After(BATCH_PAUSE));
        }
        let due = Box::pin(Due::find(&self.source, &mut next)).await?;
        let now_ms = subscriptions.context.now_ms();
        next.progress
            .start_attempt(now_ms, now_ms + next.settings.timeout_ms + COMMITS_MS);
        if let Outcome::Committed(_) = documents.replace(&base, &mut next).await? {
            drop(permit);
            self.attempt(&next, &due).await?;
        }
        Ok(Next::After(Duration::ZERO))
    }

    /// When to scan again, if nothing is due and a new event can change that.
    fn idle_until(&self, scanned: &Subscription, work: Work) -> Result<Option<Next>> {
        let now_ms = self.source.subscriptions.context.now_ms();
        Ok(match work {
            Work::None if scanned.progress.position >= self.source.tail()? => Some(Next::OnEvent),
            Work::Delayed { due_ms: at_ms } | Work::Search { at_ms }
                if scanned.settings.has_timers =>
            {
                Some(Next::After(Duration::from_millis(
                    at_ms.saturating_sub(now_ms),
                )))
            }
            _ => None,
        })
    }

    /// Ends a step that has nothing to send. It stores the scan if that is worth a commit.
    async fn rest(&mut self, base: Stored, mut scanned: Subscription, work: Work) -> Result<Next> {
        let subscriptions = &self.source.subscriptions;
        if self.needs_no_commit(&base, &scanned)? {
            if let Some(next) = self.idle_until(&scanned, work)? {
                self.idle = Some((base, scanned));
                return Ok(next);
            }
            if let Work::Delayed { due_ms } = work {
                let pause =
                    Duration::from_millis(due_ms.saturating_sub(subscriptions.context.now_ms()));
                return Ok(Next::Retry(pause.max(BATCH_PAUSE)));
            }
        }
        scanned.progress.end_wake();
        scanned.progress.batches.end_search();
        // After a conflict, the next step loads the newer version.
        Documents(subscriptions)
            .replace(&base, &mut scanned)
            .await?;
        Ok(Next::After(Duration::ZERO))
    }

    /// Shows in the status why this process does not send. It commits no attempt, because other processes would wait for that.
    async fn leave_to_others(&self, base: &Stored, why: &Error) -> Result<Next> {
        let subscriptions = &self.source.subscriptions;
        let now_ms = subscriptions.context.now_ms();
        let message = format!("a process cannot send to the receiver: {why}");
        self.log(&message);
        let progress = &base.doc.progress;
        let shown = progress
            .last_error
            .as_ref()
            .filter(|error| progress.failures > 0 && error.message == message);
        if let Some(shown) = shown {
            // So the pause doubles, also in a function, which has a new sender for each message.
            let pause = Duration::from_millis(now_ms.saturating_sub(shown.at_ms));
            return Ok(Next::Retry(pause.clamp(CHECK_PAUSE_MIN, CHECK_PAUSE_MAX)));
        }
        let mut next = base.doc.clone();
        next.progress.failures = progress.failures.max(1);
        next.progress.last_error = Some(Failure {
            at_ms: now_ms,
            message,
        });
        // After a conflict, another process is at work.
        Documents(subscriptions).replace(base, &mut next).await?;
        Ok(Next::Retry(CHECK_PAUSE_MIN))
    }

    /// Whether a subscription without work can keep its stored version after a scan.
    fn needs_no_commit(&self, base: &Stored, scanned: &Subscription) -> Result<bool> {
        let stored = &base.doc.progress;
        let position = scanned.progress.position;
        let expires_soon = self
            .source
            .retention_secs()?
            .is_some_and(|secs| secs < SHORT_RETENTION_SECS);
        Ok(stored.wake.is_none()
            && !scanned.progress.has_searched_since(stored)
            && position < stored.position + if expires_soon { 1 } else { SKIPPED_MAX })
    }

    /// Sends the committed wake of `doc`, and stores the outcome.
    async fn attempt(&mut self, doc: &Subscription, due: &Due) -> Result<()> {
        let tail = match due {
            Due::Before(end) if !doc.settings.has_timers => self.source.tail()?.min(*end),
            _ => self.source.tail()?,
        };
        let server_end = self.source.subscriptions.shared.calls_end.get().copied();
        let end = self.process_end.or(server_end);
        let (sent, warnings) = Attempt::run(&self.source, doc, due, end).await;
        let known_warnings = doc.progress.warnings.unwrap_or_default();
        for warning in warnings.new_since(known_warnings).messages() {
            tracing::warn!(container = %doc.container, subscription = %doc.name, "{warning}");
        }
        self.has_reached_tail = doc.stream.is_some()
            && matches!(due, Due::Before(_))
            && matches!(sent, Sent::Batch(span) if span.next >= tail && !span.is_resent);
        let outcome = match &sent {
            Sent::Failed(refusal, span) => {
                self.log_refusal(refusal, *span);
                "failed"
            }
            Sent::Stopped { refusal, event, .. } => {
                if !refusal.is_final() {
                    self.log_refusal(refusal, Some(*event));
                }
                "failed"
            }
            Sent::Batch(_) | Sent::Done | Sent::Woken(_) => "delivered",
        };
        metrics::counter!(SUBSCRIPTION_DELIVERIES, "outcome" => outcome).increment(1);
        let subscriptions = &self.source.subscriptions;
        let record = |current| {
            let now_ms = subscriptions.context.now_ms();
            let mut next = sent.record(doc, current, now_ms);
            // A new query has cleared the warnings about the events of the former one.
            if next.settings.query == doc.settings.query {
                next.progress.warn(warnings);
            }
            std::future::ready(Ok(next))
        };
        let stored = Documents(subscriptions).change(&self.entry, record).await?;
        if !stored.settings.has_receiver_of(&doc.settings) {
            return Ok(());
        }
        let (verdict, refusal) = match sent {
            Sent::Stopped { refusal, event, .. } if refusal.is_final() => {
                (Verdict::Refused(event.first), refusal)
            }
            Sent::Stopped { refusal, .. } | Sent::Failed(refusal, _)
                if refusal.cause.may_be_event() =>
            {
                (Verdict::Failed, refusal)
            }
            _ => return Ok(()),
        };
        Box::pin(self.park_if_due(&stored, verdict, refusal.event)).await
    }

    /// Parks the next event if the receiver has refused it, or if it has failed often enough.
    async fn park_if_due(
        &self,
        doc: &Subscription,
        verdict: Verdict,
        failed: Option<Label>,
    ) -> Result<()> {
        let due = |current: &Subscription| {
            let position = verdict.position(current)?;
            // Expired events have the position of the last of them, which can lie ahead.
            let is_next = current.progress.position == doc.progress.position
                && current.progress.next_timer() == doc.progress.next_timer()
                && position >= doc.progress.next_position();
            is_next.then_some(position)
        };
        let Some(position) = due(doc) else {
            return Ok(());
        };
        let subscriptions = &self.source.subscriptions;
        let parking = subscriptions.parking();
        let copied = match parking.copy(&self.source, doc, position).await {
            Err(error) if !error.is_invalid() => return Err(error),
            copied => copied,
        };
        let park = |mut current: Subscription| {
            if due(&current) == Some(position) {
                let progress = &mut current.progress;
                match &copied {
                    Ok(copy) => {
                        progress.batches.parked.insert(position, *copy);
                        if let Verdict::Failed = verdict {
                            progress.batches.count_parked_in_a_row();
                        }
                        progress.pass(position);
                    }
                    Err(why) => {
                        progress.last_error = Some(Failure {
                            at_ms: subscriptions.context.now_ms(),
                            message: format!("event {position} cannot be parked: {why}"),
                        });
                    }
                }
            }
            std::future::ready(Ok(current))
        };
        let stored = Documents(subscriptions).change(&self.entry, park).await?;
        if stored.progress.batches.parked.get(&position) == Some(&copied?) {
            let parked = failed.filter(|event| event.position == position);
            let event_type = parked.map(|event| event.event_type);
            tracing::warn!(position, event_type, container = %doc.container, subscription = %doc.name, "an event was parked");
            metrics::counter!(SUBSCRIPTION_DELIVERIES, "outcome" => "parked").increment(1);
        }
        Ok(())
    }
}

/// The URL or queue of a subscription, unless it wakes through a stream.
fn receiver(settings: &Settings) -> Option<&String> {
    settings.url.as_ref().or(settings.queue.as_ref())
}

/// Checks that this process may send to the receiver. Processes can differ in their allowed hosts and queues.
async fn check_receiver(subscriptions: &Subscriptions, settings: &Settings) -> Result<()> {
    if let Some(queue) = &settings.queue {
        queues::resolve(subscriptions, queue)?;
    }
    subscriptions.check_url(settings.url.as_deref()).await
}
