//! What all handlers of an open store share: which subscriptions they serve, and how they stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::library::reactions::{call_order::CallOrder, gate::Gate, signatures::KeyCache};
use crate::library::subscription::{Destination, SubscriptionId};
use crate::library::{DELIVERY_TIMEOUT_MIN, Leat, Process};
use crate::types::query::Query;

/// Time that a program has after `subscribe` to start its handler or to make its router.
const START_TIME: Duration = Duration::from_secs(10);

/// The state lies in the store's handle, because a program may create a handler for each request.
#[derive(Debug, Default)]
pub(in crate::library) struct HandlerState {
    pub(super) keys: KeyCache,
    pub(super) order: CallOrder,
    /// The subscriptions for which a handler was started.
    pub(super) started: Mutex<BTreeSet<SubscriptionId>>,
    pub(super) started_gate: Gate,
    /// Whether the program has made a route for webhooks.
    pub(super) has_route: AtomicBool,
    pub(super) route_gate: Gate,
    /// The subscriptions that this program has set up.
    subscribed: Mutex<BTreeMap<SubscriptionId, Destination>>,
    /// The query of this program's last successful `subscribe` for each subscription, or `None` if no call has succeeded.
    queries: Mutex<BTreeMap<SubscriptionId, Option<Query>>>,
}

impl HandlerState {
    /// Ends all reactions while the store is still open, so that the running ones can record their results.
    pub(in crate::library) async fn finish(&self, leat: &Leat) {
        tokio::join!(self.started_gate.close(), self.finish_routes(leat));
    }

    async fn finish_routes(&self, leat: &Leat) {
        if self.has_route.load(Ordering::Relaxed) {
            // The last deliveries of this process may go to its own route.
            let _ = tokio::time::timeout(DELIVERY_TIMEOUT_MIN, leat.finish_deliveries()).await;
        }
        self.route_gate.close().await;
    }

    /// Records a call of `subscribe`, with its query if it has succeeded.
    pub(in crate::library) fn note_subscribe(&self, id: SubscriptionId, accepted: Option<Query>) {
        let mut queries = self.queries.lock();
        let known = queries.entry(id).or_default();
        *known = accepted.or(known.take());
    }

    pub(super) fn subscribed_query(&self, id: &SubscriptionId) -> Option<Query> {
        self.queries.lock().get(id)?.clone()
    }

    /// Warns if a handler starts although each `subscribe` has failed, as it does in an old release that restarts.
    pub(super) fn warn_if_refused(&self, id: &SubscriptionId) {
        if self.queries.lock().get(id) == Some(&None) {
            let (basin, subscription) = id;
            tracing::warn!(
                %basin,
                %subscription,
                "`subscribe` was refused or has failed, so the started handler gets all events of the stored query: \
                 its reaction must return `ReactionError::unavailable` for a type that it does not expect"
            );
        }
    }

    /// Warns once unless this program soon delivers a subscription that it has set up. That is no error, because another
    /// process may deliver it.
    pub(in crate::library) fn expect_delivery(
        &self,
        leat: &Leat,
        id: SubscriptionId,
        destination: Destination,
    ) {
        if !matches!(leat.0.process, Process::Server { .. }) {
            return;
        }
        let former = self.subscribed.lock().insert(id.clone(), destination);
        if former.is_some() {
            return;
        }
        let shared = Arc::downgrade(&leat.0);
        tokio::spawn(async move {
            tokio::time::sleep(START_TIME).await;
            if let Some(leat) = shared.upgrade().map(Leat) {
                leat.0.local.handlers.warn_unless_delivered(&leat, &id);
            }
        });
    }

    /// Ends [`Self::expect_delivery`] for a subscription that was deleted.
    pub(in crate::library) fn forget(&self, id: &SubscriptionId) {
        self.subscribed.lock().remove(id);
    }

    fn warn_unless_delivered(&self, leat: &Leat, id: &SubscriptionId) {
        let Ok(service) = leat.open_service() else {
            return;
        };
        let destination = self.subscribed.lock().get(id).copied();
        let remedy = match destination {
            Some(Destination::StartedHandler) if !self.started.lock().contains(id) => {
                "its events wait until this or another program calls `Handler::start`"
            }
            Some(Destination::UrlOrQueue) if !service.subscriptions().asks_for_deliveries() => {
                "its events wait for the sweep of a server, if the store has one; \
                 use `Subscription::to_handler` with `Handler::start`, or else `Leat::router` or `Builder::delivery_queue`"
            }
            _ => return,
        };
        let (basin, subscription) = id;
        tracing::warn!(%basin, %subscription, "this program does not deliver the subscription: {remedy}");
    }
}
