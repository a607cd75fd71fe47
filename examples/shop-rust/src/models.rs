//! What the shop knows about a show, a buyer and an order. Each model folds the events of a query into a state.

use leat::typed::EventModel;
use leat::{Query, QueryItem};
use serde::{Deserialize, Serialize};

use crate::events::{Price, Sale, ShopEvent, Show};

/// The show as it was scheduled.
pub fn show_of(show: &str) -> EventModel<Option<Show>, ShopEvent> {
    let query = QueryItem::of_type("scheduled").with_tag(format!("show:{show}"));
    EventModel::fold("show-1", query, None, |scheduled, event| {
        if let Ok(ShopEvent::Scheduled(show)) = event.data {
            *scheduled = Some(show);
        }
        Ok(())
    })
    .without_saved_state()
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Seats {
    pub free: u32,
    /// `None` until the show is scheduled.
    pub price: Option<Price>,
}

pub fn seats_of(show: &str) -> EventModel<Seats, ShopEvent> {
    let of_show = QueryItem::tag(format!("show:{show}"));
    let orders = of_show.clone().with_type("ordered");
    let supply = of_show.with_type("scheduled").with_type("cancelled");
    let query = Query::from(supply).or(orders.clone());
    EventModel::fold("seats-1", query, Seats::default(), |seats, event| {
        match event.data? {
            ShopEvent::Scheduled(show) => {
                seats.free = show.seats;
                seats.price = Some(show.price);
            }
            ShopEvent::Ordered(_) => seats.free = seats.free.saturating_sub(1),
            ShopEvent::Cancelled(_) => seats.free += 1,
            _ => {}
        }
        Ok(())
    })
    // Concurrent orders do not conflict as long as there are seats for all of them.
    .counting(orders, |seats| seats.free.into())
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Buyer {
    pub is_registered: bool,
    /// The tickets that the customer holds for one show.
    pub tickets: u32,
}

pub fn buyer_of(customer: &str, show: &str) -> EventModel<Buyer, ShopEvent> {
    let tickets = QueryItem::tag(format!("customer:{customer}"))
        .with_tag(format!("show:{show}"))
        .with_type("ordered")
        .with_type("cancelled");
    let query = Query::from(registration_of(customer)).or(tickets);
    EventModel::fold("buyer-1", query, Buyer::default(), |buyer, event| {
        match event.data {
            Ok(ShopEvent::Registered { .. }) => buyer.is_registered = true,
            Ok(ShopEvent::Ordered(_)) => buyer.tickets += 1,
            Ok(ShopEvent::Cancelled(_)) => buyer.tickets -= 1,
            // A customer whose registration was erased is no longer registered.
            Ok(_) | Err(_) => {}
        }
        Ok(())
    })
    // A buyer has so few events that looking for a saved state (a snapshot) would only cost a request.
    .without_saved_state()
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "status", rename_all = "kebab-case")]
pub enum Order {
    Unknown,
    Ordered(Sale),
    Paid(Sale),
    Mailed(Sale),
    Cancelled(Sale),
}

pub fn order_of(order: &str) -> EventModel<Order, ShopEvent> {
    let query = QueryItem::tag(format!("order:{order}"))
        .with_type("ordered")
        .with_type("paid")
        .with_type("mailed")
        .with_type("cancelled");
    EventModel::fold("order-1", query, Order::Unknown, |order, event| {
        match event.data? {
            ShopEvent::Ordered(sale) => *order = Order::Ordered(sale),
            ShopEvent::Paid(sale) => *order = Order::Paid(sale),
            ShopEvent::Mailed(sale) => *order = Order::Mailed(sale),
            ShopEvent::Cancelled(sale) => *order = Order::Cancelled(sale),
            _ => {}
        }
        Ok(())
    })
    .without_saved_state()
}

/// Whether an event matches the query. Erased events do not count.
pub fn exists(query: impl Into<Query>) -> EventModel<bool, ShopEvent> {
    EventModel::fold("exists-1", query, false, |exists, event| {
        *exists |= event.data.is_ok();
        Ok(())
    })
    .without_saved_state()
}

pub fn registration_of(customer: &str) -> QueryItem {
    QueryItem::of_type("registered").with_tag(format!("customer:{customer}"))
}
