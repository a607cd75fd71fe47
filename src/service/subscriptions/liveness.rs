//! Shows which servers are alive, so that the others can continue the deliveries of one that has crashed.
//!
//! Only the server that has committed an event knows that a timer or retry waits for it, and a crash tells nobody. So
//! each server that may deliver renews an empty object below [`SERVERS`], its *heartbeat*, and lists those of all
//! servers. Once a heartbeat has stopped, each other server makes a round for every topic.
//!
//! A heartbeat is no lease, and grants nothing. Servers only compare its time with that of their earlier listings, so
//! they need no clock for the takeover. If a slow store makes a live server look dead, the cost is one extra round.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior};

use crate::runtime::priority::Priority;
use crate::runtime::telemetry::repeats::RecentWarnings;
use crate::service::context::Context;
use crate::storage::format::subscription::SERVERS;
use crate::store::{self, Listed, Store, list_all};
use crate::types::{error::describe, id::random_hex};

/// Time between two renewals of a heartbeat, and between two listings of all heartbeats.
const INTERVAL: Duration = Duration::from_secs(10);
/// A heartbeat has stopped if this many listings in a row show no renewal.
const MISSED_RENEWALS: u32 = 2;
/// Age at which a stopped heartbeat is deleted. Until then, every other server has time to notice it.
const KEPT_MS: u64 = 60 * 60 * 1_000;
/// Time that a stopping server has for removing its heartbeat.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(2);
/// Old heartbeats that are deleted at the same time. A crash loop can leave thousands.
const REMOVALS_AT_ONCE: usize = 16;

static WARNINGS: RecentWarnings = RecentWarnings::new();

/// The times of renewals or listings. The first one is now.
pub(super) fn ticks() -> Interval {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// Logs a failure of a periodic request, at most once a minute.
pub(super) fn warn(message: &str, error: &store::Error) {
    WARNINGS.limit(message, || {
        tracing::warn!(error = describe(error), "{message}");
    });
}

/// Renews a new heartbeat until `stop` becomes `true` or its sender is dropped, and then removes it.
pub(super) async fn beat(store: &dyn Store, stop: watch::Receiver<bool>) {
    let key = format!("{SERVERS}{}", random_hex());
    let lifetime = async {
        let mut ticks = ticks();
        loop {
            // A stop does not cancel a renewal, which could then arrive after the removal.
            tokio::select! {
                biased;
                () = stopped(stop.clone()) => break,
                _ = ticks.tick() => {}
            }
            if let Err(error) = store.put(&key, Bytes::new()).await {
                warn("cannot renew the heartbeat of this server", &error);
            }
        }
        // A heartbeat that stays looks like a crash, which does no harm.
        let _ = store.delete(&key).await;
    };
    let too_late = async {
        stopped(stop.clone()).await;
        tokio::time::sleep(REMOVAL_TIMEOUT).await;
    };
    tokio::select! {
        biased;
        // Appends that pass a throttling store must not outrun the heartbeat that covers them.
        () = Priority::Admitted.scope(lifetime) => {}
        () = too_late => {}
    }
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    let _ = stop.wait_for(|stop| *stop).await;
}

#[derive(Clone, Copy, Debug)]
struct Heartbeat {
    /// The store's time of the last renewal.
    renewed_ms: u64,
    /// Listings that have shown this time again.
    missed_renewals: u32,
}

impl Heartbeat {
    fn has_stopped(self) -> bool {
        self.missed_renewals >= MISSED_RENEWALS
    }
}

/// The heartbeats of all servers by their keys, as one server has seen them so far.
#[derive(Debug, Default)]
pub(super) struct Heartbeats(BTreeMap<String, Heartbeat>);

impl Heartbeats {
    /// Lists the heartbeats, and compares them with these earlier ones.
    pub(super) async fn list_again(&self, store: &dyn Store) -> store::Result<Self> {
        let compare = |listed: Listed| {
            let renewed_ms = listed.last_modified_ms;
            let earlier = self.0.get(&listed.key);
            let missed_renewals = earlier
                .filter(|earlier| earlier.renewed_ms == renewed_ms)
                .map_or(0, |earlier| earlier.missed_renewals.saturating_add(1));
            let heartbeat = Heartbeat {
                renewed_ms,
                missed_renewals,
            };
            (listed.key, heartbeat)
        };
        let listed = list_all(store, SERVERS.to_owned()).await?;
        Ok(Self(listed.into_iter().map(compare).collect()))
    }

    /// Whether a heartbeat that was `earlier` running has stopped or is gone.
    pub(super) fn has_lost_one_of(&self, earlier: &Self) -> bool {
        let mut running = earlier.0.iter().filter(|(_, then)| !then.has_stopped());
        running.any(|(key, _)| self.0.get(key).is_none_or(|now| now.has_stopped()))
    }

    /// Deletes the heartbeats that have stopped long ago. The future may be dropped at any time.
    pub(super) async fn remove_old(&self, context: &Context) {
        let now_ms = context.now_ms();
        let mut old = Vec::new();
        for (key, heartbeat) in &self.0 {
            if heartbeat.has_stopped() && now_ms.saturating_sub(heartbeat.renewed_ms) > KEPT_MS {
                old.push(key.clone());
            }
        }
        let remove = |key: String| async move { context.remove_unused(&key).await };
        futures::stream::iter(old)
            .for_each_concurrent(REMOVALS_AT_ONCE, remove)
            .await;
    }
}
