//! A read model of the payments of the shop, with its tables in memory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::TryStreamExt;
use leat::typed::{EventError, ReadModel, Step};
use leat::{Query, QueryItem};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::helpers::shop::{Shop, ShopEvent};

/// The data at each position, or `None` if it is erased.
pub(crate) type Rows = BTreeMap<u64, Option<ShopEvent>>;

#[derive(Debug, Default)]
pub(crate) struct Database {
    pub(crate) checkpoint: String,
    rows: Rows,
    /// The committed steps, such as `events 2`.
    steps: Vec<String>,
    pub(crate) lost_races: usize,
}

/// A read model. Its clones share the database.
#[derive(Clone, Debug)]
pub(crate) struct Payments {
    pub(crate) database: Arc<Mutex<Database>>,
    pub(crate) query: Query,
    /// The time that a commit needs to reach the database, and again for its response.
    latency: Duration,
    pub(crate) rebuilds_after_erasures: bool,
}

impl Payments {
    pub(crate) fn new() -> Self {
        Self {
            database: Arc::default(),
            query: QueryItem::of_type("paid").into(),
            latency: Duration::ZERO,
            rebuilds_after_erasures: false,
        }
    }

    pub(crate) fn with_latency(&self, latency: Duration) -> Self {
        Self {
            latency,
            ..self.clone()
        }
    }

    pub(crate) fn rows(&self) -> Rows {
        self.database.lock().rows.clone()
    }

    pub(crate) fn take_steps(&self) -> Vec<String> {
        std::mem::take(&mut self.database.lock().steps)
    }

    pub(crate) async fn select(&self, shop: &Shop) -> Result<Rows, EventError> {
        shop.select(self, || async { Ok(self.rows()) }).await
    }

    /// The rows that a plain read of the stream gives.
    pub(crate) async fn fresh_fold(&self, shop: &Shop) -> Rows {
        let events = shop.read(self.query()).await.expect("opened");
        let rows = events.map_ok(|event| (event.position, event.data.ok()));
        rows.try_collect().await.expect("read")
    }

    fn transact(&self, step: Step<ShopEvent>, from: &str, to: &str) {
        let mut database = self.database.lock();
        if database.checkpoint != from {
            database.lost_races += 1;
            return;
        }
        database.checkpoint = to.to_owned();
        match step {
            Step::Events(events) => {
                database.steps.push(format!("events {}", events.len()));
                for event in events {
                    let last = database.rows.keys().next_back();
                    assert!(last < Some(&event.position), "once, and in order");
                    database.rows.insert(event.position, event.data.ok());
                }
            }
            Step::Erased(_) if self.rebuilds_after_erasures => database.checkpoint.clear(),
            Step::Erased(events) => {
                assert!(!events.is_empty());
                database.steps.push(format!("erased {}", events.len()));
                for event in events {
                    assert!(event.data.is_err() && !event.tags.is_empty());
                    *database.rows.get_mut(&event.position).expect("applied") = None;
                }
            }
            Step::Rebuild => {
                database.steps.push("rebuild".to_owned());
                database.rows.clear();
            }
        }
    }
}

impl ReadModel for Payments {
    type Event = ShopEvent;
    type Error = EventError;

    fn query(&self) -> Query {
        self.query.clone()
    }

    async fn checkpoint(&self) -> Result<String, EventError> {
        Ok(self.database.lock().checkpoint.clone())
    }

    async fn commit(&self, step: Step<ShopEvent>, from: &str, to: &str) -> Result<(), EventError> {
        sleep(self.latency).await;
        self.transact(step, from, to);
        sleep(self.latency).await;
        Ok(())
    }
}
