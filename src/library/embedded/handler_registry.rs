//! Remembers which subscriptions a program has set up and which it serves, and warns if the two differ.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use leat_events::library::{gate::Gate, subscription::SubscriptionId};
use parking_lot::Mutex;

use crate::library::Leat;
use crate::process::ProcessKind;
use crate::types::query::Query;

/// Time that a program has after `subscribe` to start its handler or to make its router.
const START_TIME: Duration = Duration::from_secs(10);

/// Where the events of a subscription go.
#[derive(Clone, Copy, Debug)]
pub(super) enum Destination {
    StartedHandler,
    UrlOrQueue,
}

/// The subscriptions and started handlers of an open store.
#[derive(Debug, Default)]
pub(in crate::library) struct HandlerRegistry {
    /// The subscriptions for which a handler was started.
    pub(super) started: Mutex<BTreeSet<SubscriptionId>>,
    pub(in crate::library) started_gate: Gate,
    /// The subscriptions that this program has set up.
    subscribed: Mutex<BTreeMap<SubscriptionId, Destination>>,
    /// The query of this program's last successful `subscribe` for each subscription, or `None` if no call has succeeded.
    queries: Mutex<BTreeMap<SubscriptionId, Option<Query>>>,
}

impl HandlerRegistry {
    /// Records a call of `subscribe`, with its query if it has succeeded.
    pub(super) fn note_subscribe(&self, id: SubscriptionId, accepted: Option<Query>) {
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

    /// Ends [`Leat::expect_delivery`] for a subscription that was deleted.
    pub(super) fn forget(&self, id: &SubscriptionId) {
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

impl Leat {
    /// Warns once unless this program soon delivers a subscription that it has set up. That is no error, because another
    /// process may deliver it.
    pub(super) fn expect_delivery(&self, id: SubscriptionId, destination: Destination) {
        if !matches!(self.kind(), ProcessKind::Server { .. }) {
            return;
        }
        let former = self
            .handlers()
            .subscribed
            .lock()
            .insert(id.clone(), destination);
        if former.is_some() {
            return;
        }
        let shared = Arc::downgrade(&self.0);
        tokio::spawn(async move {
            tokio::time::sleep(START_TIME).await;
            if let Some(leat) = shared.upgrade().map(Leat) {
                leat.handlers().warn_unless_delivered(&leat, &id);
            }
        });
    }
}
