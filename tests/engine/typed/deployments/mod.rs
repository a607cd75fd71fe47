//! Started handlers during rolling deployments, crashes, suspensions and outages.

mod leases;
mod queries;
mod random;

use std::sync::Arc;
use std::time::Duration;

use leat::reactions::{Handler, Subscription, SubscriptionStatus};
use leat::{Leat, Query, QueryItem};
use leat::{store::Operation, typed::EventDraft};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::sleep;

use super::started_handlers::{TOKEN, call};
use super::{Shop, ShopEvent, shop_in};
use crate::cluster::Cluster;
use crate::faulty::{Fault, Faulty};

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);
const SUSPENSION: Duration = Duration::from_secs(15);
const REACTION_TIME: Duration = Duration::from_millis(200);
const DOCUMENTS: &str = "subscriptions/documents/";
/// The types to which two releases subscribe.
const OLD: &[&str] = &["paid"];
const NEW: &[&str] = &["closed", "paid"];

/// When a subscription delivers its events.
#[derive(Clone, Copy, Debug)]
enum Timing {
    Arrival,
    Delay,
    Timer,
    OverdueTimer,
}

const TIMINGS: [Timing; 4] = [
    Timing::Arrival,
    Timing::Delay,
    Timing::Timer,
    Timing::OverdueTimer,
];

/// A store with the subscription `mails`, and a process without a handler that appends and observes.
struct World {
    cluster: Cluster,
    timing: Timing,
    park_after: u64,
    observer: Instance,
    /// The positions of all events whose reactions have begun.
    begun: Arc<Mutex<Vec<u64>>>,
}

struct Instance {
    leat: Leat,
    shop: Shop,
    faults: Faulty,
}

impl Instance {
    async fn open(cluster: &Cluster) -> Self {
        let process = cluster.process();
        let leat = Leat::over(process.service);
        Self {
            shop: shop_in(&leat).await,
            leat,
            faults: process.faults,
        }
    }

    /// The instance learns of its next commit of the subscription only after the end of any lease, as after a suspension.
    fn suspend_at_next_commit(&self) {
        let faults = self.faults.clone();
        let commits = faults.count(Operation::Replace, DOCUMENTS);
        faults.inject(
            Operation::Replace,
            DOCUMENTS,
            1,
            Fault::SentTwiceBeforeHeldGet,
        );
        tokio::spawn(async move {
            while faults.count(Operation::Replace, DOCUMENTS) == commits {
                sleep(SECOND).await;
            }
            sleep(SUSPENSION).await;
            faults.release();
        });
    }
}

impl World {
    async fn new(timing: Timing) -> Self {
        let mut cluster = Cluster::new();
        // A suspended process finds the response to its commit before it notices the timeout.
        cluster.options.write_timeout = SUSPENSION + TIMEOUT;
        Self {
            observer: Instance::open(&cluster).await,
            cluster,
            timing,
            park_after: 1,
            begun: Arc::default(),
        }
    }

    fn subscription(&self, types: &[&str]) -> Subscription {
        let query: Query = types.iter().copied().map(QueryItem::of_type).collect();
        let plain = Subscription::to_handler()
            .query(query)
            .timeout(TIMEOUT)
            .park_after(self.park_after);
        match self.timing {
            Timing::Arrival => plain,
            Timing::Delay => plain.delay(SECOND),
            Timing::Timer | Timing::OverdueTimer => plain.when_due(),
        }
    }

    /// An instance that has set the query to these types.
    async fn subscribed(&self, types: &[&str]) -> Instance {
        let instance = Instance::open(&self.cluster).await;
        let subscription = self.subscription(types).change_query();
        let subscribed = instance.shop.subscribe("mails", subscription).await;
        subscribed.expect("stored");
        instance
    }

    /// A handler that acknowledges every type. It crashes its instance at the positions that are `fatal`.
    fn handler(
        &self,
        instance: &Instance,
        fatal: impl Fn(u64) -> bool + Send + Sync + 'static,
    ) -> Handler<ShopEvent> {
        let begun = self.begun.clone();
        let faults = instance.faults.clone();
        Handler::new(&instance.shop).on("mails", move |event, _| {
            begun.lock().push(event.position);
            let mut time = REACTION_TIME;
            if fatal(event.position) {
                faults.die_after(0, Fault::Hang);
                time = Duration::MAX;
            }
            async move {
                sleep(time).await;
                Ok(())
            }
        })
    }

    async fn start(&self, types: &[&str], fatal: Option<u64>) -> Instance {
        let instance = self.subscribed(types).await;
        let handler = self.handler(&instance, move |position| fatal == Some(position));
        handler.start().await.expect("started");
        instance
    }

    /// Appends events that are due within two seconds.
    async fn append(&self, shop: &Shop, events: impl IntoIterator<Item = ShopEvent>) {
        let drafts = events.into_iter().map(EventDraft::new);
        let timed = drafts.map(|draft| match self.timing {
            Timing::Arrival | Timing::Delay => draft,
            Timing::Timer => draft.with_due_at(shop.now_ms() + 1_000),
            Timing::OverdueTimer => draft.with_due_at(shop.now_ms() - 86_400_000),
        });
        shop.append(timed).await.expect("appended");
    }

    /// Waits, and takes the positions of the reactions that have begun since the last call.
    async fn begun_after(&self, seconds: u32) -> Vec<u64> {
        sleep(seconds * SECOND).await;
        std::mem::take(&mut self.begun.lock())
    }

    async fn status(&self) -> SubscriptionStatus {
        let status = self.observer.shop.subscription_status("mails").await;
        status.expect("loaded")
    }

    async fn assert_error_has(&self, text: &str) {
        let error = self.status().await.last_error.unwrap_or_default();
        assert!(error.contains(text), "{:?}: {error}", self.timing);
    }

    async fn patch(&self, change: Value) {
        let router = self.observer.leat.router(TOKEN).expect("valid");
        let response = call(&router, "PATCH", "", change).await;
        assert_eq!(response["name"], "mails", "{response}");
    }
}
