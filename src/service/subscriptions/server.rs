//! Delivers subscriptions in the background of a server, after its commits.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;

use crate::service::subscriptions::scheduler::Scheduler;
use crate::service::subscriptions::{DeliveryQueue, Subscriptions};
use crate::storage::format::subscription::{ENTRIES, Entry, Topic};
use crate::store::list_all;
use crate::types::error::describe;

/// Shortest time between two searches for all subscriptions.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);

/// Feeds and streams for which this process was asked to deliver.
#[derive(Debug, Default)]
struct Requests {
    topics: Mutex<BTreeMap<String, Topic>>,
    arrived: Notify,
}

#[async_trait]
impl DeliveryQueue for Requests {
    async fn request(&self, topic: &Topic) {
        self.topics.lock().insert(topic.prefix(), topic.clone());
        self.arrived.notify_one();
    }
}

/// The schedulers of a server.
struct Schedulers {
    subscriptions: Subscriptions,
    signals: BTreeMap<String, mpsc::Sender<()>>,
    tasks: JoinSet<()>,
}

impl Schedulers {
    fn signal(&mut self, topic: Topic) {
        let key = topic.prefix();
        let sent = self.signals.get(&key).map(|signal| signal.try_send(()));
        if matches!(
            sent,
            None | Some(Err(mpsc::error::TrySendError::Closed(())))
        ) {
            let (signal, signals) = mpsc::channel(1);
            self.signals.insert(key, signal);
            self.tasks
                .spawn(Scheduler::new(self.subscriptions.clone(), topic).serve(signals));
        }
    }
}

/// Delivers subscriptions: at the start, after commits and sweeps of this process, and when leases and retries are due.
/// When `stop` becomes `true` or its sender is dropped, it completes the running attempts and ends. Call it once.
/// It begins after [`Subscriptions::set_webhooks`].
pub(crate) async fn run_deliveries(subscriptions: &Subscriptions, mut stop: watch::Receiver<bool>) {
    tokio::select! {
        biased;
        _ = subscriptions.shared.webhooks.wait() => {}
        _ = stop.wait_for(|stop| *stop) => return,
    }
    let requests = Arc::new(Requests::default());
    subscriptions.set_delivery_queue(requests.clone());
    let mut changes = subscriptions.context.engine.feed_changes();
    let mut appends = subscriptions.context.engine.followed_appends();

    let mut schedulers = Schedulers {
        subscriptions: subscriptions.clone(),
        signals: BTreeMap::new(),
        tasks: JoinSet::new(),
    };
    let unknown_change = Notify::new();
    let mut search = std::pin::pin!(search_subscriptions(subscriptions, &unknown_change));
    loop {
        tokio::select! {
            biased;
            () = &mut search => {}
            () = requests.arrived.notified() => {
                let topics = std::mem::take(&mut *requests.topics.lock());
                for topic in topics.into_values() {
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
        }
    }
    schedulers.signals.clear();
    while schedulers.tasks.join_next().await.is_some() {}
}

/// Asks for a delivery of all containers with subscriptions: now, and after each notification.
async fn search_subscriptions(subscriptions: &Subscriptions, again: &Notify) {
    loop {
        match list_all(subscriptions.context.store(), ENTRIES.to_owned()).await {
            Ok(listed) => {
                for entry in listed
                    .into_iter()
                    .filter_map(|listed| Entry::parse(&listed.key))
                {
                    subscriptions.request_delivery(&entry.topic()).await;
                }
            }
            Err(error) => tracing::warn!(
                error = describe(&error),
                "cannot list subscriptions; the next sweep tries again"
            ),
        }
        tokio::time::sleep(SEARCH_INTERVAL).await;
        again.notified().await;
    }
}
