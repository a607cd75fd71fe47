//! Continues the deliveries of servers that have stopped or crashed.
//!
//! Servers cannot call each other. So one that stops replaces the object [`HANDED_OVER`], which the others poll, and they
//! continue its backlogs and retries. They do the same when the [heartbeat](liveness) of a server has stopped, as after
//! a crash.

use std::time::Duration;

use tokio::sync::watch;

use crate::runtime::{beside::beside, priority::Priority};
use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::liveness::{self, Heartbeats};
use crate::storage::format::subscription::{ENTRIES, Entry, HANDED_OVER};
use crate::store::{self, ETag, list_all};
use crate::types::{error::describe, id::random_hex};

/// Time between two checks whether another server has stopped.
const TAKE_OVER_INTERVAL: Duration = Duration::from_secs(30);
const TAKE_OVER_FAILURE: &str = "cannot check whether another server has left deliveries";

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
    /// begins once the process can send webhooks.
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
    pub(super) async fn wait_for_webhooks(&self, stop: &mut watch::Receiver<bool>) -> Option<()> {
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

/// Asks for a delivery of each feed and stream with subscriptions.
pub(super) async fn request_all(subscriptions: &Subscriptions) -> store::Result<()> {
    for listed in list_all(subscriptions.context.store(), ENTRIES.to_owned()).await? {
        if let Some(entry) = Entry::parse(&listed.key)
            && let Some(queue) = subscriptions.shared.queue.get()
        {
            queue.request_among_all(&entry.topic()).await;
        }
    }
    Ok(())
}
