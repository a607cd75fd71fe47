//! Decides when the senders of one feed or stream run.
//!
//! All subscriptions of a topic need the same new events, so they share the work of finding them. In each *round*, the
//! [`Scheduler`] checks whether the list of subscriptions has changed, collects the feed or loads the stream, and
//! starts the senders that wait for events. Each sender has its own task, and says when it must run again.
//!
//! A server keeps its scheduler, and signals it after commits. A function creates one for each invocation, and learns
//! from [`Remaining`] when to come back. A scheduler has no durable state, and several may serve one topic at once,
//! because the leases are in the documents. See "Who runs when" in `docs/design/subscriptions.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use futures::future::join_all;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::runtime::beside::beside;
use crate::runtime::priority::Priority;
use crate::service::error::durable;
use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::documents::{Documents, Listing};
use crate::service::subscriptions::error::Result;
use crate::service::subscriptions::reading::source::TopicSource;
use crate::service::subscriptions::sending::decisions::Next;
use crate::service::subscriptions::sending::idle_scans;
use crate::service::subscriptions::sending::sender::Sender;
use crate::storage::format::subscription::{Entry, Topic, retry_pause_ms};
use crate::store::ETag;
use crate::types::time::{Deadline, monotonic};
use crate::types::{error::describe, id::Incarnation, name::ContainerName};

/// Shortest time between the starts of two rounds.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two rounds of a process that is not told about changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest time between two rounds that only look for delayed events.
const WATCH_INTERVAL_MIN: Duration = Duration::from_secs(60);
/// Time without work after which the scheduler of a server ends.
const IDLE_MAX: Duration = Duration::from_secs(600);
/// Time in which a server that shuts down still starts attempts.
const LAST_ATTEMPTS: Duration = Duration::from_secs(2);

/// Counts one round against the number of topics that a server loads at the same time.
pub(super) type RoundPermit = OwnedSemaphorePermit;

/// The scheduling state of one subscription.
struct Slot {
    entry: Entry,
    /// The sender between its runs, unless it must start afresh.
    sender: Option<Box<Sender>>,
    is_running: bool,
    /// What the sender has asked to wait for after its last run.
    next: Next,
    due: Option<Instant>,
}

impl Slot {
    fn waits_for_events(&self) -> bool {
        matches!(self.next, Next::After(_) | Next::OnEvent)
    }
}

struct SenderRun {
    subscription: Incarnation,
    sender: Box<Sender>,
    next: Next,
    /// [`Scheduler::listed`] and [`Scheduler::revised`] when the run began. They show whether a client has changed a
    /// subscription during the run.
    listed: Option<ETag>,
    revised: Option<ETag>,
}

/// What a round has found with its first requests.
enum RoundStart {
    /// The subscriptions have changed.
    Changed(Arc<Listing>),
    /// The subscriptions are the same, and this is the outcome of collecting their source.
    Collected(Result<u64>),
    /// The subscriptions are the same, and none of them waits for events.
    Inactive,
}

/// Scheduler of one feed or stream. Each sender has its own task, so a slow receiver delays no other.
pub(crate) struct Scheduler {
    subscriptions: Subscriptions,
    topic: Topic,
    source: Option<TopicSource>,
    /// [`Listing::changed`] of the listing from which the slots were made.
    listed: Option<ETag>,
    /// [`Listing::revised`] of the listing from which the slots were made.
    revised: Option<ETag>,
    slots: BTreeMap<Incarnation, Slot>,
    running: JoinSet<SenderRun>,
    next_round: Option<Instant>,
    /// Tail of the feed after the last round.
    tail: u64,
    /// Deadline of the function invocation, or `None` in a server.
    process_end: Option<Deadline>,
    /// Tells the senders that the scheduler only waits for them to end.
    ending: CancellationToken,
}

/// What is left after [`Subscriptions::deliver`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Remaining {
    /// Time until a retry is due or a lease ends.
    pub due: Option<Duration>,
    /// Whether streams can change without a notification.
    pub needs_poll: bool,
}

impl Remaining {
    /// Time until the next call, for a caller that polls at this interval.
    #[must_use]
    pub fn pause(self, poll_interval: Duration) -> Option<Duration> {
        self.due
            .into_iter()
            .chain(self.needs_poll.then_some(poll_interval))
            .min()
    }
}

impl Subscriptions {
    /// Delivers the subscriptions of a basin or bucket, for a process that cannot run in the background. Starts no attempt
    /// after the deadline, and waits for the running ones, which can take 35 s. It must be called again
    /// if a lease, a retry or a stream that is being written remains.
    pub async fn deliver(
        &self,
        container: &ContainerName,
        deadline: Deadline,
    ) -> durable::Result<Remaining> {
        let listing = Documents(self).listing(container).await?;
        let topics: BTreeMap<_, _> = listing
            .entries
            .iter()
            .map(|entry| (entry.stream, entry.topic()))
            .collect();
        let deliveries = topics
            .values()
            .map(|topic| deliver_topic(self, topic, deadline, None));
        let mut all = Remaining::default();
        for remaining in join_all(deliveries).await {
            let Remaining { due, needs_poll } = remaining?;
            all = Remaining {
                due: all.due.into_iter().chain(due).min(),
                needs_poll: all.needs_poll || needs_poll,
            };
        }
        Ok(all)
    }
}

/// Like [`deliver`], for the subscriptions of one feed or stream. Running attempts end by `process_end`.
pub(crate) async fn deliver_topic(
    subscriptions: &Subscriptions,
    topic: &Topic,
    deadline: Deadline,
    process_end: Option<Deadline>,
) -> durable::Result<Remaining> {
    let mut scheduler = Scheduler::new(subscriptions.clone(), topic.clone());
    scheduler.process_end = process_end;
    let finished = scheduler.finish(deadline).boxed().await;
    scheduler.keep_idle_scans();
    finished?;
    let due = scheduler
        .next_sender()
        .map(|due| due.saturating_duration_since(monotonic()));
    let Some(
        source @ TopicSource {
            feed: Some(feed), ..
        },
    ) = scheduler.active_source()
    else {
        return Ok(Remaining {
            due,
            needs_poll: false,
        });
    };
    // S3 notifies the delivery function only of new feed markers. Appends to a stream that still has its marker write
    // none, so they need polling. So do events that another process has collected since the last round.
    let needs_poll = feed.has_markers().await || source.refresh().await? > scheduler.tail;
    Ok(Remaining { due, needs_poll })
}

impl Scheduler {
    pub(crate) fn new(subscriptions: Subscriptions, topic: Topic) -> Self {
        Self {
            subscriptions,
            topic,
            source: None,
            listed: None,
            revised: None,
            slots: BTreeMap::new(),
            running: JoinSet::new(),
            next_round: Some(monotonic()),
            tail: 0,
            process_end: None,
            ending: CancellationToken::new(),
        }
    }

    /// Makes a round now and after each signal, until the channel is closed. A permit is held until the next round ends.
    pub(super) async fn serve(
        mut self,
        mut permit: Option<RoundPermit>,
        mut signals: mpsc::Receiver<Option<RoundPermit>>,
    ) {
        let mut earliest_round = monotonic();
        let mut errors = 0_u32;
        loop {
            if self.next_round.take_if(|due| *due <= monotonic()).is_some() {
                earliest_round = monotonic() + ROUND_INTERVAL;
                let tail = self.tail;
                if let Err(error) = self.round().await {
                    tracing::warn!(error = describe(&error), container = %self.topic.container, "cannot deliver subscriptions");
                    errors = if self.tail > tail {
                        1
                    } else {
                        errors.saturating_add(1)
                    };
                    self.next_round =
                        Some(monotonic() + Duration::from_millis(retry_pause_ms(errors)));
                } else {
                    errors = 0;
                }
                drop(permit.take());
            }
            self.start_senders();
            self.next_round = self.next_round.or_else(|| self.next_watch());
            let due = self.next_sender().into_iter().chain(self.next_round).min();
            let is_idle = due.is_none() && self.running.is_empty();
            tokio::select! {
                biased;
                signal = signals.recv(), if self.next_round != Some(earliest_round) => match signal {
                    Some(given) => {
                        permit = given.or(permit);
                        self.next_round = Some(earliest_round);
                    }
                    None => break,
                },
                () = self.wait(due.unwrap_or_else(|| monotonic() + IDLE_MAX)) => if is_idle {
                    signals.close();
                },
            }
        }
        if self.subscriptions.handler.is_some() {
            // The other processes with this handler poll, so they find the remaining work by themselves.
            self.wait_for_senders().await;
        } else if self.finish(Deadline::after(LAST_ATTEMPTS)).await.is_err()
            || self.next_sender().is_some()
        {
            self.subscriptions.request_delivery(&self.topic).await;
        }
    }

    /// Runs until no sender has anything to do at once.
    async fn finish(&mut self, deadline: Deadline) -> Result<()> {
        let mut outcome = if self.next_round.take().is_some() {
            self.round().await
        } else {
            Ok(())
        };
        let mut poll = monotonic() + POLL_INTERVAL;
        while !deadline.has_passed() {
            self.start_senders();
            if self.running.is_empty() {
                break;
            }
            self.wait(self.next_sender().map_or(poll, |due| due.min(poll)))
                .await;
            if poll <= monotonic() {
                outcome = self.round().await;
                poll = monotonic() + POLL_INTERVAL;
            }
        }
        if !self.running.is_empty() {
            // This process starts no more attempts while it waits for the running ones, so ask another to serve the
            // topic.
            self.subscriptions.request_delivery(&self.topic).await;
        }
        self.wait_for_senders().await;
        outcome
    }

    /// Ends the senders, and leaves their idle scans to the scheduler of the next invocation.
    fn keep_idle_scans(&mut self) {
        if self.slots.len() < idle_scans::SUBSCRIPTIONS_MIN {
            return;
        }
        let kept = &self.subscriptions.shared.idle_scans;
        let senders = self
            .slots
            .values_mut()
            .filter_map(|slot| slot.sender.take());
        for scan in senders.filter_map(|sender| sender.into_idle_scan()) {
            kept.keep(scan, self.revised.clone());
        }
    }

    async fn wait_for_senders(&mut self) {
        self.ending.cancel();
        while !self.running.is_empty() {
            self.wait(monotonic() + IDLE_MAX).await;
        }
    }

    /// Finds the subscriptions, collects, and makes their senders due.
    async fn round(&mut self) -> Result<()> {
        let collected = match self.start_round().boxed().await? {
            RoundStart::Changed(listing) => {
                self.list(&listing).await?;
                None
            }
            RoundStart::Collected(collected) => Some(collected),
            RoundStart::Inactive => None,
        };
        let Some(source) = self.active_source() else {
            return Ok(());
        };
        let collected = match collected {
            Some(collected) => collected,
            // The new listing has just opened the source, and opening a stream loads it.
            None if source.feed.is_none() => source.tail(),
            None => source.collect().await,
        };
        if let Err(error) = &collected
            && source.is_deletion(error).boxed().await
        {
            // The subscriptions end with their source. The next round drops their senders.
            self.listed = None;
            self.next_round = Some(monotonic() + ROUND_INTERVAL);
            return Ok(());
        }
        let tail = source.tail();
        let now = monotonic();
        // A collection that has failed may still have added events, so the senders run in any case.
        for slot in self.slots.values_mut() {
            if slot.waits_for_events() {
                slot.due = Some(now);
            }
        }
        match tail {
            Ok(tail) => self.tail = tail,
            // The feed may have been removed, so the next round must open it again.
            Err(_) => self.listed = None,
        }
        collected.map(drop)
    }

    /// Checks whether the subscriptions have changed, and meanwhile collects the active source. After a change, that
    /// collection is dropped: the new subscriptions may have another source, or need events from after its start.
    async fn start_round(&self) -> Result<RoundStart> {
        let listing = Documents(&self.subscriptions)
            .listing_since(&self.topic.container, self.listed.as_ref());
        let Some(source) = self.active_source() else {
            return Ok(listing
                .await?
                .map_or(RoundStart::Inactive, RoundStart::Changed));
        };
        let mut collected = None;
        let mut collect = source.collect().boxed();
        let listing = beside(listing, async { collected = Some((&mut collect).await) }).await?;
        Ok(match (listing, collected) {
            (Some(listing), _) => RoundStart::Changed(listing),
            (None, Some(collected)) => RoundStart::Collected(collected),
            (None, None) => RoundStart::Collected(collect.await),
        })
    }

    async fn list(&mut self, listing: &Listing) -> Result<()> {
        let handler = self.subscriptions.handler.as_ref();
        if let Some(handler) = handler
            && self.topic.stream.is_some()
        {
            let current = handler.find_stream(&self.subscriptions.containers).await?;
            self.topic.stream = current.or(self.topic.stream);
        }
        let is_own = |entry: &&Entry| {
            entry.stream == self.topic.stream
                && handler.is_none_or(|handler| handler.names.contains(&entry.name))
        };
        let mut entries: Vec<_> = listing.entries.iter().filter(is_own).cloned().collect();
        self.source = if entries.is_empty() {
            // A crash while the last subscription was deleted can leave the stream's manifest flagged as followed.
            let documents = Documents(&self.subscriptions);
            match documents.mark_stream(&self.topic).await {
                Err(error) if !error.is_missing_stream() => return Err(error),
                _ => None,
            }
        } else {
            self.subscriptions.source(&self.topic).await?
        };
        let mut former = std::mem::take(&mut self.slots);
        if self.source.is_none() {
            entries.clear();
        }
        if let Some(handler) = handler {
            handler.warn_of_missing(&entries);
        }
        for entry in entries {
            let slot = match former.remove(&entry.incarnation) {
                // Keep the sender unless a client has changed a document. One that waits for `OnChange` always starts
                // afresh: it may have looked for a document that was still being created.
                Some(slot) if listing.revised == self.revised && slot.next != Next::OnChange => {
                    slot
                }
                slot => {
                    let is_running = slot.is_some_and(|slot| slot.is_running);
                    Slot {
                        entry,
                        sender: None,
                        is_running,
                        next: Next::OnEvent,
                        due: None,
                    }
                }
            };
            self.slots.insert(slot.entry.incarnation, slot);
        }
        self.listed = listing.changed.clone();
        self.revised = listing.revised.clone();
        Ok(())
    }

    /// The feed or stream, unless all its subscriptions are paused or have ended.
    fn active_source(&self) -> Option<&TopicSource> {
        let source = self.source.as_ref()?;
        let is_awaited = self.slots.values().any(|slot| slot.next != Next::OnChange);
        is_awaited.then_some(source)
    }

    /// When a server next polls for delayed events and timers that another server has committed. That server may crash
    /// before they are due, and one round within each delay finds them in time.
    ///
    /// A local handler polls for all events, because the process that has committed them may lack that handler.
    fn next_watch(&self) -> Option<Instant> {
        if let Some(handler) = &self.subscriptions.handler {
            return Some(monotonic() + handler.poll_interval);
        }
        let waiting = self.slots.values().filter(|slot| slot.waits_for_events());
        let senders = waiting.filter_map(|slot| slot.sender.as_ref());
        let delay = senders.filter_map(|sender| sender.idle_delay()).min()?;
        Some(monotonic() + delay.max(WATCH_INTERVAL_MIN))
    }

    fn next_sender(&self) -> Option<Instant> {
        self.slots
            .values()
            .filter(|slot| !slot.is_running)
            .filter_map(|slot| slot.due)
            .min()
    }

    fn start_senders(&mut self) {
        while let Some(run) = self.running.try_join_next() {
            self.note(run);
        }
        let Some(source) = &self.source else {
            return;
        };
        let now = monotonic();
        let process_end = self.process_end;
        for (&subscription, slot) in &mut self.slots {
            if !slot.is_running && slot.due.take_if(|due| *due <= now).is_some() {
                slot.is_running = true;
                slot.next = Next::OnEvent;
                let new = || {
                    let kept = &self.subscriptions.shared.idle_scans;
                    let idle = kept.take(subscription, source.id, self.revised.as_ref());
                    Box::new(Sender::new(
                        source.clone(),
                        slot.entry.clone(),
                        // The sender that has kept the scan had no handler, so it has not looked for work of one.
                        idle.filter(|_| self.subscriptions.handler.is_none()),
                        process_end,
                        self.ending.clone(),
                    ))
                };
                let mut sender = slot.sender.take().unwrap_or_else(new);
                let listed = self.listed.clone();
                let revised = self.revised.clone();
                self.running.spawn(async move {
                    SenderRun {
                        next: Priority::Background.scope(sender.run()).await,
                        subscription,
                        sender,
                        listed,
                        revised,
                    }
                });
            }
        }
    }

    /// Waits until this time, or until a sender ends its run.
    async fn wait(&mut self, until: Instant) {
        tokio::select! {
            biased;
            Some(run) = self.running.join_next() => self.note(run),
            () = tokio::time::sleep_until(until.into()) => {}
        }
    }

    fn note(&mut self, run: std::result::Result<SenderRun, tokio::task::JoinError>) {
        let SenderRun {
            subscription,
            sender,
            next,
            listed,
            revised,
        } = match run {
            Ok(run) => run,
            // The panic ends this scheduler, and a server starts a new one with the next change.
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_cancelled) => return,
        };
        let Some(slot) = self.slots.get_mut(&subscription) else {
            return;
        };
        slot.is_running = false;
        // Keep the sender and its cached scan only if no client has made a change during the run that it may have
        // missed.
        if revised == self.revised && (listed == self.listed || next != Next::OnChange) {
            slot.sender = Some(sender);
            slot.next = next;
        }
        if let Next::After(pause) | Next::Retry(pause) = next {
            slot.due.get_or_insert(monotonic() + pause);
        }
    }
}
