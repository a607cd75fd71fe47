//! Delivers subscriptions in the background of a server, after its commits.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use quick_cache::unsync::Cache;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinSet;

use crate::service::lifecycle::container::CONTAINERS_CACHED_MAX;
use crate::service::subscriptions::scheduler::Scheduler;
use crate::service::subscriptions::{DeliveryQueue, Subscriptions};
use crate::storage::format::subscription::{ENTRIES, Entry, container_key};
use crate::store::list_all;
use crate::types::{error::describe, id::Incarnation, name::ContainerName};

/// Shortest time between two searches for all subscriptions.
const SEARCH_INTERVAL: Duration = Duration::from_secs(5);

/// Containers for which this process was asked to deliver.
#[derive(Debug, Default)]
struct Requests {
    containers: Mutex<BTreeMap<String, ContainerName>>,
    arrived: Notify,
}

#[async_trait]
impl DeliveryQueue for Requests {
    async fn request(&self, container: &ContainerName) {
        self.containers.lock().insert(container_key(container), container.clone());
        self.arrived.notify_one();
    }
}

/// The schedulers of a server.
struct Schedulers {
    subscriptions: Subscriptions,
    signals: BTreeMap<String, mpsc::Sender<()>>,
    tasks: JoinSet<()>,
    names: Cache<Incarnation, ContainerName>,
}

impl Schedulers {
    fn signal(&mut self, container: ContainerName) {
        let key = container_key(&container);
        let sent = self.signals.get(&key).map(|signal| signal.try_send(()));
        if matches!(sent, None | Some(Err(mpsc::error::TrySendError::Closed(())))) {
            let (signal, signals) = mpsc::channel(1);
            self.signals.insert(key, signal);
            self.tasks.spawn(Scheduler::new(self.subscriptions.clone(), container).serve(signals));
        }
    }

    /// Name of a container that this process has used.
    fn name(&mut self, container: Incarnation) -> Option<ContainerName> {
        if let Some(name) = self.names.get(&container) {
            return Some(name.clone());
        }
        let (name, _) = self.subscriptions.containers.all_cached().find(|(_, id)| *id == container)?;
        self.names.insert(container, name.clone());
        Some(name)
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
    let (signals, tasks) = Default::default();
    let mut schedulers = Schedulers {
        subscriptions: subscriptions.clone(),
        signals,
        tasks,
        names: Cache::new(CONTAINERS_CACHED_MAX),
    };
    let unknown_change = Notify::new();
    let mut search = std::pin::pin!(search_subscriptions(subscriptions, &unknown_change));
    loop {
        tokio::select! {
            biased;
            () = &mut search => {}
            () = requests.arrived.notified() => {
                let containers = std::mem::take(&mut *requests.containers.lock());
                containers.into_values().for_each(|container| schedulers.signal(container));
            }
            Some(_) = schedulers.tasks.join_next() => schedulers.signals.retain(|_, signal| !signal.is_closed()),
            changed = changes.recv() => match changed.ok().and_then(|container| schedulers.name(container)) {
                Some(container) => schedulers.signal(container),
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
                for entry in listed.into_iter().filter_map(|listed| Entry::parse(&listed.key)) {
                    subscriptions.request_delivery(&entry.container).await;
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
