//! The part of a sweep that concerns subscriptions.
//!
//! Deliveries are triggered by notifications and reminders, which a crash can lose. The sweep is their safety net: it
//! scans every subscription, and asks for a delivery wherever work is due soon. Later work is left to later sweeps, so
//! that an idle subscription costs only reads. A sweep never sends anything itself, because the sweeper may lack the
//! root token. It also ends the subscriptions whose feed or stream is gone, removes the entries of abandoned creations,
//! and reports the lag and the lost events.
//!
//! If a commit of the sweep loses to a sender, it is dropped. A subscription that fails is counted, and does not stop
//! the visits to the others. It is no failure if a client deletes the feed or stream during the sweep.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;

use crate::runtime::telemetry::{SUBSCRIPTION_LAG, SUBSCRIPTION_PARKED};
use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::copy_check::check_is_no_copy;
use crate::service::subscriptions::documents::Documents;
use crate::service::subscriptions::error::{Error, Result};
use crate::service::subscriptions::history::Positions;
use crate::service::subscriptions::lag::Lag;
use crate::service::subscriptions::overlooked_answers;
use crate::service::subscriptions::reading::source::TopicSource;
use crate::service::subscriptions::scan::scan;
use crate::service::subscriptions::sending::idle_scans;
use crate::service::subscriptions::swept_container::SweptContainer;
use crate::service::subscriptions::timers;
use crate::service::subscriptions::work::Work;
use crate::service::subscriptions::worst::WorstSubscriptions;
use crate::storage::format::subscription::{ENTRIES, Entry, Phase, Topic};
use crate::storage::key;
use crate::store::list_all;
use crate::types::{error::describe, name::ContainerName, time::Deadline};

/// Time for the subscriptions, however close the deadline of the sweep is.
const TIME_MIN: Duration = Duration::from_secs(5);
/// Age of an entry at which its creation counts as abandoned.
const ABANDONED_MS: u64 = 60_000;
/// Topics, and subscriptions of each, that are visited at the same time.
const VISITS_AT_ONCE: usize = 16;
/// Time after which a slow collection of a feed counts as a failure. A store that throttles can delay it for long.
const COLLECT_TIME_MAX: Duration = Duration::from_secs(120);

/// What a sweep has found in one or more subscriptions: their largest lag, and their totals.
#[derive(Clone, Copy, Default)]
struct SweepSummary {
    lag: Lag,
    parked_events: usize,
    /// The earliest time at which a sender has work.
    next_work_ms: Option<u64>,
    /// The store's time of the latest commit to a document before this sweep.
    committed_ms: u64,
    failures: u64,
}

impl SweepSummary {
    fn failure(error: &Error, what: &str) -> Self {
        // The subscriptions end with their basin, so the operator has nothing to do.
        if error.is_basin_being_deleted() {
            return Self::default();
        }
        tracing::error!(error = describe(error), "cannot sweep {what}");
        Self {
            failures: 1,
            ..Self::default()
        }
    }

    /// Like [`Self::failure`], but without a failure if the error only means that a client has just deleted the source.
    /// The next sweep ends its subscriptions.
    async fn failure_in(source: Option<&TopicSource>, error: &Error, what: &str) -> Self {
        match source {
            Some(source) if source.is_deletion(error).boxed().await => Self::default(),
            _ => Self::failure(error, what),
        }
    }

    async fn sum(visits: Vec<impl Future<Output = Self>>) -> Self {
        let found: Vec<_> = futures::stream::iter(visits)
            .buffer_unordered(VISITS_AT_ONCE)
            .collect()
            .await;
        Self {
            lag: Lag {
                ms: found.iter().map(|found| found.lag.ms).max().unwrap_or(0),
                lost_events: found.iter().map(|found| found.lag.lost_events).sum(),
            },
            parked_events: found.iter().map(|found| found.parked_events).sum(),
            next_work_ms: found.iter().filter_map(|found| found.next_work_ms).min(),
            committed_ms: found
                .iter()
                .map(|found| found.committed_ms)
                .max()
                .unwrap_or(0),
            failures: found.iter().map(|found| found.failures).sum(),
        }
    }
}

/// Ends subscriptions without their feed or stream, stores positions, reports the lag and the parked events, and asks for the
/// deliveries that are due within `lookahead`. Returns the number of failures.
pub(crate) async fn sweep_subscriptions(
    subscriptions: &Subscriptions,
    deadline: Option<Deadline>,
    lookahead: Duration,
) -> u64 {
    // The rest of the sweep needs time, too.
    let time = deadline.map_or(Duration::MAX, |deadline| {
        (deadline.remaining() / 2).max(TIME_MIN)
    });
    let late = |_| {
        SweepSummary::failure(&Error::invalid("the time is over"), "all subscriptions").failures
    };
    tokio::time::timeout(time, visit_subscriptions(subscriptions, lookahead))
        .await
        .unwrap_or_else(late)
}

async fn visit_subscriptions(subscriptions: &Subscriptions, lookahead: Duration) -> u64 {
    let listed = match list_all(subscriptions.context.store(), ENTRIES.to_owned()).await {
        Ok(listed) => listed,
        Err(error) => return SweepSummary::failure(&error.into(), "the subscriptions").failures,
    };
    let mut entries: Vec<_> = listed
        .into_iter()
        .filter_map(|listed| Some((Entry::parse(&listed.key)?, listed.last_modified_ms)))
        .collect();
    entries.sort_by_cached_key(|(entry, _)| entry.topic().prefix());
    let followed_streams = &subscriptions.shared.followed_streams;
    followed_streams.replace(entries.iter().map(|(entry, _)| entry));
    let worst = &Mutex::new(WorstSubscriptions::default());
    let mut containers = HashMap::new();
    let mut visits = Vec::new();
    for entries in entries.chunk_by(|(entry, _), (next, _)| entry.topic() == next.topic()) {
        let Some((first @ Entry { container, .. }, _)) = entries.first() else {
            continue;
        };
        let new = || Arc::new(SweptContainer::new(subscriptions, container));
        let swept = containers
            .entry(Entry::prefix(container))
            .or_insert_with(new)
            .clone();
        visits.push(Box::pin(async move {
            let found = visit_topic(
                subscriptions,
                &swept,
                &first.topic(),
                entries,
                lookahead,
                worst,
            )
            .await;
            found.unwrap_or_else(|error| {
                let former = subscriptions.shared.worst.lock();
                for (entry, _) in entries {
                    worst.lock().carry_over(entry, &former);
                }
                SweepSummary::failure(&error, &format!("the subscriptions of {container}"))
            })
        }));
    }
    let found = SweepSummary::sum(visits).await;
    let worst = std::mem::take(&mut *worst.lock());
    worst.log();
    *subscriptions.shared.worst.lock() = worst;
    let subscription_lag_seconds = found.lag.ms / 1_000;
    metrics::gauge!(SUBSCRIPTION_LAG).set(subscription_lag_seconds as f64);
    metrics::gauge!(SUBSCRIPTION_PARKED).set(found.parked_events as f64);
    if !entries.is_empty() {
        tracing::info!(
            subscriptions = entries.len(),
            subscription_lag_seconds,
            parked_events = found.parked_events,
            lost_events = found.lag.lost_events,
            "swept subscriptions"
        );
    }
    found.failures
}

async fn visit_topic(
    subscriptions: &Subscriptions,
    swept: &SweptContainer<'_>,
    topic: &Topic,
    entries: &[(Entry, u64)],
    lookahead: Duration,
    worst: &Mutex<WorstSubscriptions>,
) -> Result<SweepSummary> {
    // An entry is written while its feed is active. So a feed that is missing after the listing has ended.
    let source = subscriptions.source(topic).await?;
    let container = &topic.container;
    let source = source.as_ref();
    let mut failures = 0;
    if let Some(source) = source {
        // A failed collection is counted, but the visits go on, so that the lag is still reported.
        if let Err(error) = source.collect_within(COLLECT_TIME_MAX).await {
            let what = format!("the feed of {container}");
            failures = SweepSummary::failure_in(Some(source), &error, &what)
                .await
                .failures;
            if failures == 0 {
                return Ok(SweepSummary::default());
            }
            source.refresh().await?;
        }
        // Subscriptions of a lost basin get no events, so they show no lag. Only this failure alerts the operator.
        if let Err(error) = swept.check_basin(source).await {
            let what = format!("the subscriptions of {container}");
            failures += SweepSummary::failure(&error, &what).failures;
        }
    } else {
        let record = match (&topic.stream, container) {
            (Some(hash), _) => key::manifest(hash),
            (None, ContainerName::Basin(name)) => key::basin(name),
            (None, ContainerName::Bucket(name)) => key::bucket(name),
        };
        // A deletion would have left a tombstone. A missing object was lost, and its subscriptions must survive until
        // the repair.
        if subscriptions.context.store().get(&record).await?.is_none() {
            let why = format!("object `{record}` is missing: run `leat repair`");
            return Err(Error::invalid(why));
        }
    }
    let mut visits = Vec::new();
    for (entry, written_ms) in entries {
        visits.push(async move {
            let found = visit(subscriptions, source, entry, *written_ms)
                .boxed()
                .await;
            match found {
                Ok(found) => {
                    worst.lock().add(entry, found.lag, found.parked_events);
                    found
                }
                Err(error) => {
                    let failed =
                        SweepSummary::failure_in(source, &error, &describe_entry(entry)).await;
                    if failed.failures > 0 {
                        let former = subscriptions.shared.worst.lock();
                        worst.lock().carry_over(entry, &former);
                    }
                    failed
                }
            }
        });
    }
    let found = SweepSummary::sum(visits).await;
    let lacks_mark = topic.stream.is_some()
        && source.is_some_and(|source| {
            source
                .version()
                .is_ok_and(|known| !known.doc.header.is_followed())
        });
    if lacks_mark {
        Documents(subscriptions).try_mark_stream(topic).await;
    }
    // Work that is not due yet counts, too: the process or queue message that waited for it may be gone.
    let now_ms = subscriptions.context.now_ms();
    let is_near = |at_ms: u64| Duration::from_millis(at_ms.saturating_sub(now_ms)) <= lookahead;
    if lacks_mark || found.next_work_ms.is_some_and(is_near) {
        swept.announce().await;
        subscriptions.request_delivery(topic).await;
    } else if found.next_work_ms.is_some() {
        swept.announce_write(found.committed_ms).await;
        if let Some(queue) = subscriptions.shared.queue.get() {
            queue.watch(topic);
        }
    } else if source.is_some() && entries.len() >= idle_scans::SUBSCRIPTIONS_MIN {
        swept.announce_write(found.committed_ms).await;
    }
    Ok(SweepSummary {
        failures: found.failures + failures,
        ..found
    })
}

async fn visit(
    subscriptions: &Subscriptions,
    source: Option<&TopicSource>,
    entry: &Entry,
    written_ms: u64,
) -> Result<SweepSummary> {
    let documents = Documents(subscriptions);
    let Some(source) = source else {
        documents.end(entry).await?;
        return Ok(SweepSummary::default());
    };
    let (found, committed_ms) = documents.load_with_time(&entry.document()).await?.unzip();
    let base = match found {
        Some(base) if base.doc.is_live_as(entry) && base.doc.feed == source.id => base,
        found => {
            if written_ms + ABANDONED_MS < subscriptions.context.now_ms() {
                documents.end_version(entry, found.as_ref()).await?;
            }
            return Ok(SweepSummary::default());
        }
    };
    Positions(source).note_loss(&base).await?;
    let mut next = base.doc.clone();
    next.progress
        .batches
        .forget_answer_before(source.collection_epoch());
    let what = describe_entry(entry);
    let mut failures = 0;
    if let Err(error) = overlooked_answers::remove(subscriptions, &mut next)
        .boxed()
        .await
    {
        failures += SweepSummary::failure_in(Some(source), &error, &what)
            .await
            .failures;
    }
    let parked_events = next.progress.batches.parked.len();
    if next.progress.is_paused {
        if next != base.doc {
            documents.replace(&base, &mut next).await?;
        }
        return Ok(SweepSummary {
            lag: Lag::of_paused(source, &next).boxed().await?,
            parked_events,
            failures,
            ..SweepSummary::default()
        });
    }
    let mut scanned = next.clone();
    let work = scan(source, &mut scanned).await?;
    if timers::may_store_scan(&scanned.progress, &next.progress) {
        next.clone_from(&scanned);
    }
    // No worker has claimed this wake in time. One may have read the notification and crashed, so send it again.
    if next.progress.wake.as_ref().is_some_and(|wake| {
        wake.phase() == Phase::Announced && wake.due_ms < subscriptions.context.now_ms()
    }) {
        next.progress.enter(Phase::Sending, 0);
    }
    if next != base.doc {
        // A conflict can be ignored: a sender or client has committed a newer version.
        documents.replace(&base, &mut next).await?;
    }
    let is_unfinished = match work {
        Work::Search { .. } => true,
        // A scan stops at a delayed event, which no later event can overtake.
        Work::Delayed { .. } | Work::Stopped { .. } => false,
        _ => scanned.progress.position < source.tail()?,
    };
    let next_work_ms = match next.progress.phase() {
        Some(Phase::Announced) => None,
        None if !is_unfinished && next.progress.batches.to_resend().is_none() => work.start_ms(),
        _ => Some(0),
    };
    // These problems need an operator, and some cause no lag. So they are reported as failures.
    let health = check_is_no_copy(subscriptions, &scanned.settings)
        .await
        .and(timers::check_health(source, &scanned))
        .and(timers::check_is_not_stopped(&scanned, work));
    if let Err(error) = health {
        failures += SweepSummary::failure_in(Some(source), &error, &what)
            .await
            .failures;
    }
    Ok(SweepSummary {
        lag: Lag::measure(source, &scanned, work).boxed().await?,
        parked_events,
        next_work_ms,
        committed_ms: committed_ms.unwrap_or(0),
        failures,
    })
}

fn describe_entry(entry: &Entry) -> String {
    format!("subscription `{}` of {}", entry.name, entry.container)
}
