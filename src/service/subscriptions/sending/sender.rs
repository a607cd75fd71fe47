//! Delivers one subscription: commits an attempt, sends it, and commits its outcome.
//!
//! Any number of processes may run a [`Sender`] for the same subscription. Each step loads the document, scans for a
//! due event, and commits a lease. Only the winner of that compare-and-swap sends the request. It then commits the
//! outcome, and parks the event if that has failed for good. This file has the requests, and [`decisions`] has the
//! choices between them.
//!
//! After a crash, the lease expires and another sender retries, so a receiver can get a batch twice. A sender that
//! finds a lease leaves its new events to the holder, which loads the feed or stream again after its outcome. An idle
//! sender keeps its last scan in memory, so it loads no document for events that its filter excludes. See
//! `docs/design/subscriptions.md`.

use std::time::Duration;

use futures::FutureExt;
use tokio_util::sync::CancellationToken;

use crate::runtime::telemetry::SUBSCRIPTION_DELIVERIES;
use crate::service::subscriptions::copy_check::check_is_no_copy;
use crate::service::subscriptions::documents::{Documents, SubscriptionVersion};
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::history::Positions;
use crate::service::subscriptions::parking::report_parked;
use crate::service::subscriptions::reading::source::TopicSource;
use crate::service::subscriptions::receivers::outcome::{AttemptOutcome, Refusal, Span};
use crate::service::subscriptions::receivers::payload::Label;
use crate::service::subscriptions::receivers::queues;
use crate::service::subscriptions::scan::scan;
use crate::service::subscriptions::sending::attempt::{DeliveryAttempt, DueEvents};
use crate::service::subscriptions::sending::decisions::{
    self, Backlog, CHECK_PAUSE_MIN, EmptyScan, IdleAction, Next, Verdict,
};
use crate::service::subscriptions::sending::handler_checks::HandlerChecks;
use crate::service::subscriptions::sending::idle_scans::IdleScan;
use crate::service::subscriptions::sending::lease::AttemptLease;
use crate::service::subscriptions::work::Work;
use crate::service::subscriptions::{Subscriptions, TIMEOUT_MS_MAX};
use crate::storage::cas::commit::Outcome;
use crate::storage::format::subscription::{
    Entry, Failure, Settings, Subscription, retry_pause_ms,
};
use crate::store::ETag;
use crate::types::{error::describe, time::Deadline};

/// Time after which a sender starts no further attempt without asking its scheduler.
const RUN_MAX: Duration = Duration::from_secs(1);
/// Pause of a sender that must wait until another one has retried an event after a crash.
const CRASH_RETRY_PAUSE: Duration = Duration::from_secs(1);
/// Pause before the retry of an outcome. It does not grow, so that the outcome is stored before another sender takes over.
const OUTCOME_PAUSE: Duration = Duration::from_secs(1);

/// Delivers one incarnation of a subscription. It holds only caches, so a new sender can take its place between runs.
pub(crate) struct Sender {
    source: TopicSource,
    entry: Entry,
    idle: Option<IdleScan>,
    backlog: Backlog,
    /// Number of consecutive steps that have failed with an error. It sets the backoff.
    errors: u32,
    /// The URL or queue that has passed [`check_receiver`] in this process.
    allowed_receiver: Option<String>,
    /// Deadline of the function invocation, or `None` in a server.
    process_end: Option<Deadline>,
    /// Is cancelled when the scheduler only waits for its senders to end.
    ending: CancellationToken,
    /// How long the commit of the last lease took.
    last_commit_ms: u64,
}

impl Sender {
    pub(crate) fn new(
        source: TopicSource,
        entry: Entry,
        idle: Option<IdleScan>,
        process_end: Option<Deadline>,
        ending: CancellationToken,
    ) -> Self {
        Self {
            source,
            entry,
            idle,
            backlog: Backlog::Unknown,
            errors: 0,
            allowed_receiver: None,
            process_end,
            ending,
            last_commit_ms: 0,
        }
    }

    /// Delivers until the subscription must wait, or [`RUN_MAX`] has passed. Errors are logged, and lead to a retry
    /// with backoff.
    pub(crate) async fn run(&mut self) -> Next {
        let deadline = Deadline::after(RUN_MAX);
        loop {
            let next = match self.step().boxed().await {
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
            if next != Next::AT_ONCE || deadline.has_passed() {
                return next;
            }
        }
    }

    /// For an idle subscription with a delay or timers, the shortest time after which a new event can be due.
    pub(crate) fn idle_delay(&self) -> Option<Duration> {
        let settings = &self.idle.as_ref()?.scanned.settings;
        settings.wait_ms_min().map(Duration::from_millis)
    }

    pub(crate) fn into_idle_scan(self) -> Option<IdleScan> {
        self.idle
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
        let message = if span.is_some_and(|span| refusal.parks_again(span)) {
            "a resent event has failed, and stays parked until you resend it again"
        } else {
            "a delivery failed and will be repeated"
        };
        tracing::warn!(
            error = refusal.message,
            container = %self.entry.container,
            subscription = %self.entry.name,
            position = event.map(|event| event.position),
            event_type = event.map(|event| event.event_type.as_str()),
            events = span.map(|span| span.events),
            "{message}"
        );
    }

    /// Loads the subscription, scans for work, and makes at most one attempt.
    async fn step(&mut self) -> Result<Next> {
        let backlog = std::mem::take(&mut self.backlog);
        let mut idle = self.idle.take();
        if let Some(kept) = &mut idle {
            match self.continue_scan(kept).await {
                Ok(Some(wait)) => {
                    self.idle = idle;
                    return Ok(wait);
                }
                Ok(None) => {}
                // The position in memory may be lost or of another history. Only the stored position can decide that.
                Err(error) if error.is_invalid() => idle = None,
                Err(error) => return Err(error),
            }
        }

        let subscriptions = self.source.subscriptions.clone();
        let mut permit = subscriptions.shared.loads.acquire().await;
        let base = self.load().await?;
        if base.doc.feed != self.source.id {
            return Ok(Next::OnChange);
        }
        let handler = subscriptions.handler.as_ref();
        if self.must_wait_for_change(&base.doc) {
            if handler.is_some() && !base.doc.settings.is_for_handler() {
                tracing::warn!(
                    container = %self.entry.container,
                    subscription = %self.entry.name,
                    "the started handler gets no events, because the subscription was changed to a URL or queue: subscribe with `to_handler` again"
                );
            }
            self.idle = Some(IdleScan::new(&base, base.doc.clone()));
            return Ok(Next::OnChange);
        }
        let now_ms = subscriptions.context.now_ms();
        if let Some(wait) = decisions::wait_before_scan(&base.doc.progress, now_ms) {
            return Ok(wait);
        }

        let mut doc = match idle {
            Some(idle) if idle.etag == base.etag => idle.scanned,
            _ => base.doc.clone(),
        };
        doc.progress.expire_lease(now_ms);
        let work = scan(&self.source, &mut doc).await?;
        if !decisions::has_work(&doc.progress, work) {
            return self.rest(&base, doc, work).await;
        }

        match check_is_no_copy(&subscriptions, &doc.settings)
            .boxed()
            .await
        {
            // A function would pay for each retry, and the next sweep asks for a delivery anyway.
            Err(error) if error.is_invalid() && self.process_end.is_some() => {
                self.log(&describe(&error));
                return Ok(Next::OnEvent);
            }
            checked => checked?,
        }
        if self.allowed_receiver.as_ref() != receiver(&doc.settings) {
            // Free the permit: the check's DNS lookup can take seconds, which must not delay other subscriptions.
            drop(permit);
            if let Err(why) = check_receiver(&subscriptions, &doc.settings).boxed().await {
                return self.leave_to_others(&base, &why).boxed().await;
            }
            self.allowed_receiver = receiver(&doc.settings).cloned();
            permit = subscriptions.shared.loads.acquire().await;
        }
        if handler.is_some_and(|handler| handler.is_stopping()) {
            return Ok(Next::OnEvent);
        }
        let calls_end = subscriptions.shared.calls_end.get();
        let shutdown_in = calls_end.map(|end| end.remaining());
        if let Some(wait) = decisions::wait_before_attempt(&doc.progress, backlog, shutdown_in) {
            return Ok(wait);
        }

        if let Some(handler) = handler {
            let checks = HandlerChecks {
                source: &self.source,
                handler,
                base: &base,
                scanned: &doc,
                work,
            };
            if let Some(next) = checks.run(now_ms).boxed().await? {
                return Ok(next);
            }
        }

        let is_crash_retry = handler.is_some() && doc.progress.batches.has_unreported_failure();
        let turn = is_crash_retry.then(|| subscriptions.shared.crash_retries.try_acquire());
        let Ok(_turn) = turn.transpose() else {
            return Ok(Next::Retry(CRASH_RETRY_PAUSE));
        };

        let due = DueEvents::find(&self.source, &mut doc).boxed().await?;
        let lease = AttemptLease::start(&subscriptions.context, &mut doc, self.last_commit_ms);
        let committed = Documents(&subscriptions).replace(&base, &mut doc).await;
        self.last_commit_ms = lease.age_ms();
        drop(permit);
        let timeout_ms = doc.settings.timeout_ms.min(TIMEOUT_MS_MAX);
        let has_time = lease.time_left() >= Duration::from_millis(timeout_ms / 2);
        match committed {
            Ok(Outcome::Committed(etag)) if has_time => {
                self.attempt(&doc, etag, &due, &lease).await?;
            }
            Ok(Outcome::Committed(_)) => {
                self.log("not called: the store is slow or the process was suspended, so too little of the lease was left");
                self.release(&doc, &lease).boxed().await?;
            }
            Ok(Outcome::Conflict(_)) => {}
            Err(error) => {
                // The lease may be stored, and its expiry would count against an event that no reaction has seen.
                if handler.is_some() && error.is_indefinite() {
                    self.release(&doc, &lease).boxed().await?;
                }
                return Err(error);
            }
        }
        Ok(Next::AT_ONCE)
    }

    /// Whether the subscription is paused, or has a kind of receiver that this sender does not serve.
    fn must_wait_for_change(&self, doc: &Subscription) -> bool {
        let has_handler = self.source.subscriptions.handler.is_some();
        doc.progress.is_paused || doc.settings.is_for_handler() != has_handler
    }

    /// Scans the events that have arrived since the last run. Returns how long to wait, if the sender can stay idle.
    async fn continue_scan(&self, idle: &mut IdleScan) -> Result<Option<Next>> {
        if self.must_wait_for_change(&idle.scanned) {
            // A position beyond the tail is a loss, which the load records.
            let is_within_source = idle.stored.position <= self.source.tail()?;
            return Ok(is_within_source.then_some(Next::OnChange));
        }
        let work = scan(&self.source, &mut idle.scanned).await?;
        if let Work::Due { .. } = work {
            return Ok(None);
        }
        Ok(self.empty_scan(idle, work)?.wait_without_loading())
    }

    fn empty_scan<'a>(&self, idle: &'a IdleScan, work: Work) -> Result<EmptyScan<'a>> {
        Ok(EmptyScan {
            stored: &idle.stored,
            scanned: &idle.scanned.progress,
            work,
            tail: self.source.tail()?,
            retention_secs: self.source.retention_secs()?,
            trim_point: self.source.version()?.doc.log.last_trim(),
            now_ms: self.source.subscriptions.context.now_ms(),
        })
    }

    /// Loads the current versions of the subscription and of its feed or stream.
    async fn load(&self) -> Result<SubscriptionVersion> {
        let documents = Documents(&self.source.subscriptions);
        // Reload the source, too. Another process may have added events while this sender held the lease, and relies on
        // the lease holder to deliver them.
        let (base, _) =
            futures::try_join!(documents.load_live(&self.entry), self.source.refresh())?;
        // Record a position beyond the tail even if the subscription is paused, because new appends would soon hide the
        // loss.
        Positions(&self.source).note_loss(&base).await?;
        Ok(base)
    }

    /// Ends the unused lease in `doc` without a failure, so that any sender can take a new one at once.
    async fn release(&self, doc: &Subscription, lease: &AttemptLease) -> Result<()> {
        let release = |mut current: Subscription| {
            if current.progress.wake == doc.progress.wake {
                let now_ms = self.source.subscriptions.context.now_ms();
                current.progress.retry_at(now_ms);
            }
            current
        };
        self.store_outcome(lease, None, release).await.map(drop)
    }

    /// Commits the outcome of a lease. It retries through an outage, because a finished batch would otherwise be sent
    /// again. So `record` must change nothing once the outcome is stored, or its wake is replaced.
    ///
    /// The first commit replaces `leased`, the version with the lease. Only a conflict or an error needs a load.
    async fn store_outcome(
        &self,
        lease: &AttemptLease,
        mut leased: Option<Box<SubscriptionVersion>>,
        record: impl Fn(Subscription) -> Subscription,
    ) -> Result<Subscription> {
        let documents = Documents(&self.source.subscriptions);
        let change = |current| std::future::ready(Ok(record(current)));
        let mut is_logged = false;
        loop {
            let error = match documents
                .change_from(leased.take(), &self.entry, &change)
                .await
            {
                Err(error) if error.is_transient() && self.may_retry(lease) => error,
                stored => return stored,
            };
            if !std::mem::replace(&mut is_logged, true) {
                tracing::warn!(
                    error = describe(&error),
                    container = %self.entry.container,
                    subscription = %self.entry.name,
                    "cannot store the outcome of a delivery; retrying"
                );
            }
            tokio::time::sleep(OUTCOME_PAUSE).await;
        }
    }

    /// Whether the process has time to retry an outcome. One that stops without a deadline has until the end of the lease.
    fn may_retry(&self, lease: &AttemptLease) -> bool {
        match self.deadline() {
            Some(end) => OUTCOME_PAUSE < end.remaining(),
            None => !self.ending.is_cancelled() || OUTCOME_PAUSE < lease.time_left(),
        }
    }

    /// The deadline of the function invocation, or of a server that stops.
    fn deadline(&self) -> Option<Deadline> {
        let server_end = self.source.subscriptions.shared.calls_end.get().copied();
        self.process_end.or(server_end)
    }

    /// Ends a step that has nothing to send, and stores the scan if that is worth a commit.
    async fn rest(
        &mut self,
        base: &SubscriptionVersion,
        scanned: Subscription,
        work: Work,
    ) -> Result<Next> {
        let mut idle = IdleScan::new(base, scanned);
        match self.empty_scan(&idle, work)?.action() {
            IdleAction::Keep(wait) => {
                self.idle = Some(idle);
                Ok(wait)
            }
            IdleAction::Commit => {
                idle.scanned.progress.end_wake();
                idle.scanned.progress.batches.end_search();
                let documents = Documents(&self.source.subscriptions);
                // After a conflict, the next step loads the newer version.
                documents.replace(base, &mut idle.scanned).await?;
                Ok(Next::AT_ONCE)
            }
        }
    }

    /// Stores why this process may not send to the receiver, for the status. It takes no lease, which would hold up the
    /// processes that may send.
    async fn leave_to_others(&self, base: &SubscriptionVersion, why: &Error) -> Result<Next> {
        let subscriptions = &self.source.subscriptions;
        let now_ms = subscriptions.context.now_ms();
        let message = format!("a process cannot send to the receiver: {why}");
        self.log(&message);
        let progress = &base.doc.progress;
        if let Some(wait) = decisions::wait_before_check(progress, &message, now_ms) {
            return Ok(wait);
        }
        let mut next = base.doc.clone();
        next.progress.failures = progress.failures.max(1);
        next.progress.last_error = Some(Failure {
            at_ms: now_ms,
            message,
        });
        // A conflict can be ignored, because the retry loads the newer version.
        Documents(subscriptions).replace(base, &mut next).await?;
        Ok(Next::Retry(CHECK_PAUSE_MIN))
    }

    /// Sends the committed wake of `doc`, and stores the outcome. `etag` is that of `doc`, unless it is already replaced.
    async fn attempt(
        &mut self,
        doc: &Subscription,
        etag: Option<ETag>,
        due: &DueEvents,
        lease: &AttemptLease,
    ) -> Result<()> {
        let backlog_end = due.backlog_end(doc, self.source.tail()?);
        let (sent, warnings) =
            DeliveryAttempt::run(&self.source, doc, due, lease, self.deadline()).await;
        let known_warnings = doc.progress.warnings.unwrap_or_default();
        for warning in warnings.new_since(known_warnings).messages() {
            tracing::warn!(container = %doc.container, subscription = %doc.name, "{warning}");
        }
        if let AttemptOutcome::Batch(span) = &sent
            && !span.is_resent
            && backlog_end.is_some_and(|end| span.next >= end)
        {
            self.backlog = Backlog::Drained;
        }
        let outcome = match &sent {
            AttemptOutcome::Failed(refusal, span) => {
                self.log_refusal(refusal, *span);
                "failed"
            }
            AttemptOutcome::Stopped { refusal, event, .. } => {
                if !refusal.is_final() {
                    self.log_refusal(refusal, Some(*event));
                }
                "failed"
            }
            AttemptOutcome::Batch(_) | AttemptOutcome::Done | AttemptOutcome::Woken(_) => {
                "delivered"
            }
        };
        metrics::counter!(SUBSCRIPTION_DELIVERIES, "outcome" => outcome).increment(1);
        let subscriptions = &self.source.subscriptions;
        let record = |current| {
            let now_ms = subscriptions.context.now_ms();
            let mut next = sent.record(doc, current, now_ms);
            // If the query has changed during the request, these warnings concern the former one, and are dropped.
            if next.settings.query == doc.settings.query {
                next.progress.warn(warnings);
            }
            next
        };
        let leased = etag.map(|etag| {
            Box::new(SubscriptionVersion {
                doc: doc.clone(),
                etag,
            })
        });
        let stored = self.store_outcome(lease, leased, record).await?;
        if !stored.settings.has_receiver_of(&doc.settings) {
            return Ok(());
        }
        let (verdict, refusal) = match sent {
            AttemptOutcome::Stopped { refusal, event, .. } if refusal.is_final() => {
                (Verdict::Refused(event.first), refusal)
            }
            AttemptOutcome::Stopped { refusal, .. } | AttemptOutcome::Failed(refusal, _)
                if refusal.cause.may_be_event() =>
            {
                (Verdict::Failed, refusal)
            }
            _ => return Ok(()),
        };
        self.park_if_due(&stored, verdict, refusal.event)
            .boxed()
            .await
    }

    /// Parks the next event if the receiver has refused it, or if it has failed often enough.
    async fn park_if_due(
        &self,
        doc: &Subscription,
        verdict: Verdict,
        failed: Option<Label>,
    ) -> Result<()> {
        let due = |current: &Subscription| {
            let park_after = current.settings.park_after;
            verdict.event_to_park(&doc.progress, &current.progress, park_after)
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
                    Ok(copy) => verdict.park(progress, position, *copy),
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
            report_parked(doc, position, failed);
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
    subscriptions
        .check_url(settings.url.as_deref(), settings)
        .await
}
