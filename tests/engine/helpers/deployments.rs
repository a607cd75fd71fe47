//! Instances of an application whose handlers share the subscription `mails`.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::to_bytes;
use http::Request;
use leat::reactions::{Handler, Subscription, SubscriptionStatus};
use leat::{Leat, Query, QueryItem};
use leat::{store::Operation, typed::EventDraft};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::sleep;
use tower::ServiceExt;

use crate::helpers::cluster::Cluster;
use crate::helpers::fake_store::{Fault, Faulty};
use crate::helpers::shop::{BASIN, Shop, ShopEvent, shop_in};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const SUSPENSION: Duration = Duration::from_secs(15);
const REACTION_TIME: Duration = Duration::from_millis(200);
pub(crate) const DOCUMENTS: &str = "subscriptions/documents/";
pub(crate) const TOKEN: &str = "a-root-token-for-the-console-of-a-test-0123456789";
/// The types to which two releases subscribe.
pub(crate) const OLD: &[&str] = &["paid"];
pub(crate) const NEW: &[&str] = &["closed", "paid"];

/// When a subscription delivers its events.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Timing {
    Arrival,
    Delay,
    Timer,
    OverdueTimer,
}

pub(crate) const TIMINGS: [Timing; 4] = [
    Timing::Arrival,
    Timing::Delay,
    Timing::Timer,
    Timing::OverdueTimer,
];

/// A store with the subscription `mails`, and a process without a handler that appends and observes.
pub(crate) struct World {
    pub(crate) cluster: Cluster,
    pub(crate) timing: Timing,
    pub(crate) park_after: u64,
    pub(crate) observer: Instance,
    /// The positions of all events whose reactions have begun.
    pub(crate) begun: Arc<Mutex<Vec<u64>>>,
}

pub(crate) struct Instance {
    pub(crate) leat: Leat,
    pub(crate) shop: Shop,
    pub(crate) faults: Faulty,
}

impl Instance {
    pub(crate) async fn open(cluster: &Cluster) -> Self {
        let process = cluster.process();
        let leat = Leat::over(process.service);
        Self {
            shop: shop_in(&leat).await,
            leat,
            faults: process.faults,
        }
    }

    /// The instance learns of its next commit of the subscription only after the end of any lease, as after a suspension.
    pub(crate) fn suspend_at_next_commit(&self) {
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
    pub(crate) async fn new(timing: Timing) -> Self {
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

    pub(crate) fn subscription(&self, types: &[&str]) -> Subscription {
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
    pub(crate) async fn subscribed(&self, types: &[&str]) -> Instance {
        let instance = Instance::open(&self.cluster).await;
        let subscription = self.subscription(types).change_query();
        let subscribed = instance.shop.subscribe("mails", subscription).await;
        subscribed.expect("stored");
        instance
    }

    /// A handler that acknowledges every type. It crashes its instance at the positions that are `fatal`.
    pub(crate) fn handler(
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

    pub(crate) async fn start(&self, types: &[&str], fatal: Option<u64>) -> Instance {
        let instance = self.subscribed(types).await;
        let handler = self.handler(&instance, move |position| fatal == Some(position));
        handler.start().await.expect("started");
        instance
    }

    /// Appends events that are due within two seconds.
    pub(crate) async fn append(&self, shop: &Shop, events: impl IntoIterator<Item = ShopEvent>) {
        let drafts = events.into_iter().map(EventDraft::new);
        let timed = drafts.map(|draft| match self.timing {
            Timing::Arrival | Timing::Delay => draft,
            Timing::Timer => draft.with_due_at(shop.now_ms() + 1_000),
            Timing::OverdueTimer => draft.with_due_at(shop.now_ms() - 86_400_000),
        });
        shop.append(timed).await.expect("appended");
    }

    /// Waits, and takes the positions of the reactions that have begun since the last call.
    pub(crate) async fn begun_after(&self, seconds: u32) -> Vec<u64> {
        sleep(seconds * SECOND).await;
        std::mem::take(&mut self.begun.lock())
    }

    pub(crate) async fn status(&self) -> SubscriptionStatus {
        let status = self.observer.shop.subscription_status("mails").await;
        status.expect("loaded")
    }

    pub(crate) async fn assert_error_has(&self, text: &str) {
        let error = self.status().await.last_error.unwrap_or_default();
        assert!(error.contains(text), "{:?}: {error}", self.timing);
    }

    pub(crate) async fn patch(&self, change: Value) {
        let router = self.observer.leat.router(TOKEN).expect("valid");
        let response = call(&router, "PATCH", "", change).await;
        assert_eq!(response["name"], "mails", "{response}");
    }
}

/// Sends a request about the subscription `mails`, as the console does.
pub(crate) async fn call(router: &Router, method: &str, suffix: &str, body: Value) -> Value {
    let request = Request::builder()
        .method(method)
        .uri(format!("/v1/basins/{BASIN}/subscriptions/mails{suffix}"))
        .header("host", "localhost")
        .header("authorization", format!("Bearer {TOKEN}"))
        .header("content-type", "application/json")
        .body(body.to_string());
    let response = router.clone().oneshot(request.expect("valid")).await;
    let body = to_bytes(response.expect("infallible").into_body(), usize::MAX).await;
    serde_json::from_slice(&body.expect("complete")).expect("JSON")
}
