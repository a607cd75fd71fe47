//! Delivers subscriptions in the background of a server, after its commits.
//!
//! A server starts one scheduler for each feed or followed stream that it changes, and looks at all subscriptions
//! when it starts.
//!
//! A store can have thousands of topics, so each round for all of them needs a permit. A topic with a new commit
//! needs none, and no call to a receiver holds one.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};

use crate::service::subscriptions::sending::{schedulers::Schedulers, takeover::request_all};
use crate::service::subscriptions::{DeliveryQueue, Subscriptions};
use crate::storage::format::subscription::Topic;
use crate::types::error::describe;

/// Shortest time between two searches for all subscriptions.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);
/// Topics that a server loads at the same time while it makes a round for all of them.
const ROUNDS_AT_ONCE: usize = 64;

/// Feeds and streams for which this process was asked to deliver.
#[derive(Debug, Default)]
struct Requests {
    topics: Mutex<BTreeMap<String, Topic>>,
    /// Topics that need a scheduler, but no further round if they have one.
    watched: Mutex<BTreeMap<String, Topic>>,
    /// Topics whose rounds wait for a permit.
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

impl Subscriptions {
    /// Delivers subscriptions: at the start, after commits and sweeps of this process, and when leases and retries are due.
    /// When `stop` becomes `true` or its sender is dropped, it completes the running attempts and ends. Call it once.
    /// It begins once the process can send webhooks.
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
