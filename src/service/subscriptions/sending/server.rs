//! Delivers subscriptions in the background of a server, after its commits.
//!
//! A server starts one [`Scheduler`] for each feed or followed stream that it changes, and looks at all subscriptions
//! when it starts. Servers cannot call each other. So one that stops replaces the object [`HANDED_OVER`], which the
//! others poll, and they continue its backlogs and retries. They do the same when the [heartbeat](liveness) of a
//! server has stopped, as after a crash.
//!
//! A store can have thousands of topics, so each round for all of them needs a [`RoundPermit`]. A topic with a new commit
//! needs none, and no call to a receiver holds one.
//!
//! A [`LocalHandler`] has a scheduler of its own, which polls, and so needs neither that object nor a sweep.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, mpsc, watch};
use tokio::task::JoinSet;

use crate::runtime::{beside::beside, priority::Priority};
use crate::service::subscriptions::liveness::{self, Heartbeats};
use crate::service::subscriptions::sending::scheduler::{RoundPermit, Scheduler};
use crate::service::subscriptions::{DeliveryQueue, LocalHandler, Subscriptions};
use crate::storage::format::subscription::{ENTRIES, Entry, HANDED_OVER, Topic};
use crate::store::{self, ETag, list_all};
use crate::types::{error::describe, id::random_hex};

/// Shortest time between two searches for all subscriptions.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// Time between two checks whether another server has stopped.
const TAKE_OVER_INTERVAL: Duration = Duration::from_secs(30);
const TAKE_OVER_FAILURE: &str = "cannot check whether another server has left deliveries";
/// Topics that a server loads at the same time while it makes a round for all of them.
const ROUNDS_AT_ONCE: usize = 64;
/// Pause after a panic in the scheduler of a local handler.
const RESTART_PAUSE: Duration = Duration::from_secs(1);

/// Feeds and streams for which this process was asked to deliver.
#[derive(Debug, Default)]
struct Requests {
    topics: Mutex<BTreeMap<String, Topic>>,
    /// Topics that need a scheduler, but no further round if they have one.
    watched: Mutex<BTreeMap<String, Topic>>,
    /// Topics whose rounds wait for a [`RoundPermit`].
    waiting: Mutex<BTreeMap<String, Topic>>,
    arrived: Notify,
}

#[async_trait]
impl DeliveryQueue for Requests {
    async fn request(&self, topic: &Topic) {
        self.topics.lock().insert(topic.prefix(), topic.clone());
        self.arrived.notify_one();
    }

    async fn request_among_all(&self, topic: &Topic) {
        self.waiting.lock().insert(topic.prefix(), topic.clone());
        self.arrived.notify_one();
    }

    fn watch(&self, topic: &Topic) {
        self.watched.lock().insert(topic.prefix(), topic.clone());
        self.arrived.notify_one();
    }
}

/// The running schedulers of a server, with the channel by which each is asked for a round.
struct Schedulers {
    subscriptions: Subscriptions,
    signals: BTreeMap<String, mpsc::Sender<Option<RoundPermit>>>,
    tasks: JoinSet<()>,
}

impl Schedulers {
    fn new(subscriptions: Subscriptions) -> Self {
        Self {
            subscriptions,
            signals: BTreeMap::new(),
            tasks: JoinSet::new(),
        }
    }

    /// Tells the other servers to check all subscriptions, if this one may leave work behind. Its running requests are
    /// still protected by their leases.
    fn hand_over(&mut self) {
        if self.tasks.is_empty() {
            return;
        }
        self.tasks
            .spawn(hand_over_deliveries(self.subscriptions.clone()));
    }

    fn signal(&mut self, topic: Topic) {
        self.signal_with(topic, None);
    }

    /// Asks for a round, which holds the permit until it ends.
    fn signal_with(&mut self, topic: Topic, permit: Option<RoundPermit>) {
        let key = topic.prefix();
        let permit = match self.signals.get(&key) {
            Some(signal) => match signal.try_send(permit) {
                Err(mpsc::error::TrySendError::Closed(permit)) => permit,
                Ok(()) | Err(mpsc::error::TrySendError::Full(_)) => return,
            },
            None => permit,
        };
        let (signal, signals) = mpsc::channel(1);
        self.signals.insert(key, signal);
        let scheduler = Scheduler::new(self.subscriptions.clone(), topic);
        self.tasks
            .spawn(Priority::Background.scope(scheduler.serve(permit, signals)));
    }
}

impl Subscriptions {
    /// Delivers subscriptions: at the start, after commits and sweeps of this process, and when leases and retries are due.
    /// When `stop` becomes `true` or its sender is dropped, it completes the running attempts and ends. Call it once.
    /// It begins after [`Subscriptions::set_webhooks`].
    pub async fn run_deliveries(self, mut stop: watch::Receiver<bool>) {
        let subscriptions = &self;
        if self.wait_for_webhooks(&mut stop).await.is_none() {
            return;
        }
        let requests = Arc::new(Requests::default());
        subscriptions.shared.queue.get_or_init(|| requests.clone());
        let mut changes = subscriptions.context.engine.feed_changes();
        let mut appends = subscriptions.context.engine.followed_appends();

        let mut schedulers = Schedulers::new(subscriptions.clone());
        let unknown_change = Notify::new();
        let mut search = Box::pin(search_subscriptions(subscriptions, &unknown_change));
        let permits = Arc::new(Semaphore::new(ROUNDS_AT_ONCE));
        let mut is_draining = false;
        loop {
            let has_waiting = !requests.waiting.lock().is_empty();
            tokio::select! {
                biased;
                () = &mut search => {}
                () = requests.arrived.notified() => {
                    let topics = std::mem::take(&mut *requests.topics.lock());
                    let mut watched = std::mem::take(&mut *requests.watched.lock());
                    watched.retain(|key, _| !schedulers.signals.contains_key(key));
                    for topic in topics.into_values().chain(watched.into_values()) {
                        schedulers.signal(topic);
                    }
                }
                Some(_) = schedulers.tasks.join_next() => schedulers.signals.retain(|_, signal| !signal.is_closed()),
                changed = changes.recv() => match changed.ok().and_then(|container| subscriptions.topic_of(container, None)) {
                    Some(topic) => schedulers.signal(topic),
                    None => unknown_change.notify_one(),
                },
                append = appends.recv() => match append.ok().and_then(|(basin, stream)| subscriptions.topic_of(basin, Some(stream))) {
                    Some(topic) => schedulers.signal(topic),
                    None => unknown_change.notify_one(),
                },
                _ = stop.wait_for(|stop| *stop) => break,
                // Hand over as soon as the shutdown begins, because the process may be killed before this loop ends.
                _ = subscriptions.shared.calls_end.wait(), if !is_draining => {
                    is_draining = true;
                    schedulers.hand_over();
                }
                Ok(permit) = permits.clone().acquire_owned(), if has_waiting => {
                    let next = requests.waiting.lock().pop_first();
                    if let Some((_, topic)) = next {
                        schedulers.signal_with(topic, Some(permit));
                    }
                }
            }
        }
        // Nothing polls the search from here on, and the last attempts may need the permit of its request.
        drop(search);
        schedulers.signals.clear();
        schedulers.hand_over();
        while schedulers.tasks.join_next().await.is_some() {}
    }
}

/// Delivers the subscriptions of a local handler until it is stopped, and then completes the running attempts.
pub(crate) async fn run_handler(
    mut subscriptions: Subscriptions,
    topic: Topic,
    handler: LocalHandler,
) {
    let handler = Arc::new(handler);
    let mut stop = handler.stop.clone();
    let mut appends = subscriptions.context.engine.followed_appends();
    let mut changes = subscriptions.context.engine.feed_changes();
    subscriptions.handler = Some(handler.clone());
    let mut schedulers = Schedulers::new(subscriptions);
    schedulers.signal(topic.clone());
    loop {
        let needs_round = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => break,
            append = appends.recv() => append.map_or(true, |(basin, stream)| handler.stream_in(basin) == stream),
            changed = changes.recv(), if topic.stream.is_none() => {
                let changed = changed.ok().and_then(|basin| schedulers.subscriptions.topic_of(basin, None));
                changed.is_none_or(|changed| changed == topic)
            }
            Some(_) = schedulers.tasks.join_next() => true,
        };
        // A scheduler that polls ends only with a panic. The signal then starts another one.
        if schedulers.tasks.is_empty() {
            tokio::time::sleep(RESTART_PAUSE).await;
        }
        if needs_round {
            schedulers.signal(topic.clone());
        }
    }
    schedulers.signals.clear();
    while schedulers.tasks.join_next().await.is_some() {}
}

/// Tells the other servers to check all subscriptions.
pub(crate) async fn hand_over_deliveries(subscriptions: Subscriptions) {
    let store = subscriptions.context.store();
    // The process is about to end, so this request cannot wait behind others.
    let put = Priority::Admitted.scope(store.put(HANDED_OVER, random_hex().into()));
    if let Err(error) = put.await {
        tracing::warn!(
            error = describe(&error),
            "cannot hand over the subscriptions; other servers take them over as after a crash"
        );
    }
}

impl Subscriptions {
    /// Shows the other processes that this server is alive, until `stop` becomes `true` or its sender is dropped. It
    /// begins after [`Subscriptions::set_webhooks`].
    pub async fn run_heartbeat(self, mut stop: watch::Receiver<bool>) {
        if self.wait_for_webhooks(&mut stop).await.is_some() {
            liveness::beat(self.context.store(), stop).await;
        }
    }

    /// Continues the backlogs, retries, delays and timers of servers that have stopped or crashed. It never ends.
    pub async fn take_over_deliveries(self) {
        self.shared.webhooks.wait().await;
        tokio::join!(watch_handovers(&self), watch_heartbeats(&self));
    }

    /// Waits until this process may deliver. Returns `None` if it stops first.
    async fn wait_for_webhooks(&self, stop: &mut watch::Receiver<bool>) -> Option<()> {
        tokio::select! {
            biased;
            _ = self.shared.webhooks.wait() => Some(()),
            _ = stop.wait_for(|stop| *stop) => None,
        }
    }
}

async fn watch_handovers(subscriptions: &Subscriptions) {
    let mut known = None;
    loop {
        tokio::time::sleep(TAKE_OVER_INTERVAL).await;
        match take_over(subscriptions, known.as_ref()).await {
            Ok(current) => known = current,
            Err(error) => liveness::warn(TAKE_OVER_FAILURE, &error),
        }
    }
}

async fn watch_heartbeats(subscriptions: &Subscriptions) {
    let mut known = Heartbeats::default();
    let mut ticks = liveness::ticks();
    loop {
        // Removals must not delay the next listing, or a crash would go unnoticed meanwhile.
        beside(ticks.tick(), known.remove_old(&subscriptions.context)).await;
        match take_over_from_crashed(subscriptions, &known).await {
            Ok(current) => known = current,
            Err(error) => liveness::warn(TAKE_OVER_FAILURE, &error),
        }
    }
}

/// Asks for all deliveries if one of the `known` heartbeats has stopped. Returns the current heartbeats.
async fn take_over_from_crashed(
    subscriptions: &Subscriptions,
    known: &Heartbeats,
) -> store::Result<Heartbeats> {
    let current = known.list_again(subscriptions.context.store()).await?;
    if current.has_lost_one_of(known) {
        request_all(subscriptions).await?;
    }
    Ok(current)
}

/// Asks for all deliveries if a server has stopped since the `known` version of [`HANDED_OVER`]. Returns the current
/// version.
async fn take_over(
    subscriptions: &Subscriptions,
    known: Option<&ETag>,
) -> store::Result<Option<ETag>> {
    let found = subscriptions.context.store().get(HANDED_OVER).await?;
    let current = found.map(|object| object.etag);
    if current.as_ref() != known {
        request_all(subscriptions).await?;
    }
    Ok(current)
}

/// Asks for all deliveries: now, and after each notification.
async fn search_subscriptions(subscriptions: &Subscriptions, again: &Notify) {
    loop {
        if let Err(error) = request_all(subscriptions).await {
            tracing::warn!(
                error = describe(&error),
                "cannot list subscriptions; the next sweep tries again"
            );
        }
        tokio::time::sleep(SEARCH_INTERVAL).await;
        again.notified().await;
    }
}

/// Asks for a delivery of each feed and stream with subscriptions.
async fn request_all(subscriptions: &Subscriptions) -> store::Result<()> {
    for listed in list_all(subscriptions.context.store(), ENTRIES.to_owned()).await? {
        if let Some(entry) = Entry::parse(&listed.key)
            && let Some(queue) = subscriptions.shared.queue.get()
        {
            queue.request_among_all(&entry.topic()).await;
        }
    }
    Ok(())
}
