//! The status of a subscription: its position, its lag, and what keeps it from delivering.
//!
//! Senders do not store every scan, so the stored position can lag. The status therefore scans a copy of the document,
//! and commits nothing. Events that cannot be read appear as `last_error` instead of failing the request, because an
//! operator needs the status most when something is broken.

use futures::FutureExt;

use crate::service::error::durable;
use crate::service::subscriptions::copy_check::{
    DELIVERER_ADVICE, check_is_no_copy, is_without_queue,
};
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::lag::Lag;
use crate::service::subscriptions::reading::delay::Delay;
use crate::service::subscriptions::reading::source::TopicSource;
use crate::service::subscriptions::scan::scan;
use crate::service::subscriptions::{Subscriptions, timers, work::Work};
use crate::storage::format::subscription::{EXPIRED_LEASE, Entry, Failure, Subscription};
use crate::types::error::describe;

/// A subscription as clients see it, with the tail of its feed or stream and its lag.
#[derive(Debug)]
pub(crate) struct Status {
    pub(crate) doc: Subscription,
    pub(crate) tail: u64,
    pub(crate) lag_ms: u64,
    /// When the next event is due, if it must wait.
    pub(crate) due_ms: Option<u64>,
    /// When the search for the next timer continues, if none is known.
    pub(crate) search_ms: Option<u64>,
}

impl Status {
    /// A subscription whose document or stream is damaged. It appears as failed, without settings.
    pub(super) fn damaged(entry: &Entry, error: &Error, now_ms: u64) -> Self {
        tracing::error!(error = describe(error), subscription = %entry.name, "listing a damaged subscription");
        let mut doc = entry.tombstone(None);
        let message = match entry.stream {
            Some(_) => {
                "it or its stream is damaged: run `leat repair`, or delete it and create it again"
            }
            None => "it is damaged: delete it and create it again",
        };
        doc.progress.fail(message, now_ms);
        Self {
            doc,
            tail: 0,
            lag_ms: 0,
            due_ms: None,
            search_ms: None,
        }
    }

    /// The status after a creation or change. It falls back to the bare document, because an error would tell the
    /// client that the commit had failed.
    pub(super) async fn committed(source: &TopicSource, doc: Subscription, tail: u64) -> Self {
        Self::new(source, doc.clone()).await.unwrap_or(Self {
            doc,
            tail,
            lag_ms: 0,
            due_ms: None,
            search_ms: None,
        })
    }

    pub(super) async fn new(source: &TopicSource, mut doc: Subscription) -> Result<Self> {
        doc.progress
            .batches
            .forget_answer_before(source.collection_epoch());
        let now_ms = source.subscriptions.context.now_ms();
        let mut scanned = doc.clone();
        // A feed that only needs more time has not failed.
        let blocked = source
            .failure
            .as_ref()
            .filter(|error| !error.is_unfinished())
            .map(ToString::to_string);
        let basin = match source.check_basin().await {
            Err(error) if !error.is_invalid() && !error.is_damage() => return Err(error),
            checked => checked,
        };
        // The retention may have been shortened since the delay was set.
        let health = basin
            .and(Delay::new(source, &doc.settings).check())
            .and(timers::check_health(source, &doc));
        let blocked = blocked.or(health.err().map(|error| error.to_string()));
        let found = scan_with_lag(source, &mut scanned).await;
        let lag_ms = found.as_ref().map_or(0, |(_, lag)| lag.ms);
        let (work, problem) = match found.map(|(work, _)| work) {
            // Show a failed scan inside the status: the operator needs the position to move past the unreadable events.
            Err(error @ Error::Other(_)) if source.feed.is_none() => {
                (Work::None, Some(error.to_string()))
            }
            Err(error) if error.is_invalid() => (Work::None, Some(error.to_string())),
            Err(error @ Error::Other(durable::Error::Other(_))) => {
                (Work::None, Some(format!("feed: {error}")))
            }
            Err(error) => return Err(error),
            Ok(work @ Work::Stopped { .. }) => {
                let stop = timers::check_is_not_stopped(&scanned, work).err();
                (work, stop.map(|error| error.to_string()))
            }
            // If the receiver is failing, too, its error takes precedence.
            Ok(work) if scanned.progress.failures > 0 => (work, None),
            Ok(work) => (work, blocked),
        };
        // A copy calls no receiver, so its other errors are those of the original.
        let problem = match check_is_no_copy(&source.subscriptions, &doc.settings).await {
            Ok(()) => problem.or_else(|| queue_problem(&source.subscriptions, &scanned)),
            Err(error) if error.is_invalid() => Some(error.to_string()),
            Err(error) => return Err(error),
        };
        if let Some(message) = problem.or_else(|| handler_problem(&scanned, work, now_ms)) {
            scanned.progress.failures = scanned.progress.failures.saturating_add(1);
            scanned.progress.last_error = Some(Failure {
                at_ms: now_ms,
                message,
            });
        }
        let (due_ms, search_ms) = match work {
            Work::Delayed { due_ms } | Work::Stopped { due_ms } | Work::Scheduled { due_ms } => {
                (Some(due_ms), None)
            }
            Work::Search { at_ms } => (None, Some(at_ms)),
            Work::None | Work::Due { .. } => (None, None),
        };
        if !doc.progress.is_paused {
            doc = scanned;
        }
        // The scan has loaded the current version if the position seemed to lie beyond the tail.
        let tail = source.tail()?;
        Ok(Self {
            doc,
            tail,
            lag_ms,
            due_ms,
            search_ms,
        })
    }
}

async fn scan_with_lag(source: &TopicSource, doc: &mut Subscription) -> Result<(Work, Lag)> {
    let work = scan(source, doc).await?;
    Ok((work, Lag::measure(source, doc, work).boxed().await?))
}

/// Reports that this is a function without a delivery queue, which can tell no other process of its appends. A stored
/// failure of the receiver takes precedence.
fn queue_problem(subscriptions: &Subscriptions, doc: &Subscription) -> Option<String> {
    let is_delayed = is_without_queue(subscriptions)
        && !doc.settings.is_for_handler()
        && doc.progress.failures == 0;
    is_delayed.then(|| {
        format!(
            "this function has no delivery queue, so the events that it appends wait for a sweep of a server, if one is running: \
             {DELIVERER_ADVICE}"
        )
    })
}

/// What holds up the subscription of a local handler, although it is not stored as a failure.
fn handler_problem(doc: &Subscription, work: Work, now_ms: u64) -> Option<String> {
    let progress = &doc.progress;
    if !doc.settings.is_for_handler() {
        return None;
    }
    if progress.has_unreported_attempt(now_ms) {
        return Some(EXPIRED_LEASE.to_owned());
    }
    let position = progress.left_event.filter(|_| work.since_ms().is_some())?;
    let why = format!(
        "event {position} waits for another instance, because it is outside the query that a started handler's process gave to `subscribe`: \
         start an instance that subscribes with the stored query, or change that query back"
    );
    Some(match &progress.last_error {
        Some(error) if progress.failures > 0 => format!("{why}; before that, {}", error.message),
        _ => why,
    })
}
