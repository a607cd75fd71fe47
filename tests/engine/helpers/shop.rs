//! The typed events of a ticket shop, and their stream.

use futures::TryStreamExt;
use leat::typed::{DomainEvent, EventStream};
use leat::{Leat, Query};
use serde::{Deserialize, Serialize};

pub(crate) const BASIN: &str = "ticket-shop";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum ShopEvent {
    Paid { order: u64 },
    Mailed { order: u64 },
    RenewalDue { at: u64 },
    Noted(String),
    Rated { stars: f64 },
    Closed,
}

impl DomainEvent for ShopEvent {
    fn tags(&self) -> Vec<String> {
        match self {
            Self::Paid { order } | Self::Mailed { order } => vec![format!("order:{order}")],
            _ => Vec::new(),
        }
    }

    fn due_at(&self) -> Option<u64> {
        match self {
            Self::RenewalDue { at } => Some(*at),
            _ => None,
        }
    }
}

pub(crate) type Shop = EventStream<ShopEvent>;

pub(crate) fn paid(order: u64) -> ShopEvent {
    ShopEvent::Paid { order }
}

pub(crate) async fn shop_in(leat: &Leat) -> Shop {
    let shop = Shop::new(leat, BASIN, "shop").expect("valid");
    shop.set_up().await.expect("created");
    shop
}

pub(crate) async fn new_shop() -> Shop {
    shop_in(&Leat::open("memory:").await.expect("opened")).await
}

pub(crate) async fn events_of(shop: &Shop, query: impl Into<Query>) -> Vec<ShopEvent> {
    let reader = shop.read(query).await.expect("opened");
    let events = reader.map_ok(|event| event.data.expect("not erased"));
    events.try_collect().await.expect("read")
}
