//! Each test states the earlier events, a command, and its outcome.

use leat::NewEvent;
use leat::testing::given;
use leat::typed::EventDraft;

use crate::commands::{self, CommandResult, Refusal};
use crate::events::ShopEvent::{self, Cancelled, Ordered, Paid, Registered, Scheduled};
use crate::events::{Price, Sale, Shop, Show};

fn price() -> Price {
    Price {
        cents: 2_500,
        currency: "EUR".into(),
    }
}

fn hamlet(seats: u32) -> Show {
    Show {
        show: "hamlet".into(),
        seats,
        price: price(),
    }
}

fn sale(order: &str) -> Sale {
    Sale {
        order: order.into(),
        show: "hamlet".into(),
        customer: "ann".into(),
        price: price(),
    }
}

fn ann_registered() -> EventDraft<ShopEvent> {
    let email = "ann@example.com".into();
    EventDraft::new(Registered { email }).with_tag("customer:ann")
}

async fn ann_orders(shop: &Shop) -> CommandResult {
    commands::order(shop, "new", "hamlet", "ann").await
}

#[tokio::test]
async fn the_last_seat_is_sold_once() {
    given([Scheduled(hamlet(1)), Ordered(sale("o1"))])
        .and(ann_registered())
        .when(ann_orders)
        .await
        .then_refused(Refusal::SoldOut);
}

#[tokio::test]
async fn a_customer_gets_at_most_two_tickets() {
    given([
        Scheduled(hamlet(9)),
        Ordered(sale("o1")),
        Ordered(sale("o2")),
    ])
    .and(ann_registered())
    .when(ann_orders)
    .await
    .then_refused(Refusal::TooManyTickets);
}

#[tokio::test]
async fn a_cancelled_order_counts_for_neither_limit() {
    given([
        Scheduled(hamlet(2)),
        Ordered(sale("o1")),
        Ordered(sale("o2")),
        Cancelled(sale("o1")),
    ])
    .and(ann_registered())
    .when(ann_orders)
    .await
    .then([Ordered(sale("new"))]);
}

#[tokio::test]
async fn a_stranger_cannot_order() {
    given([Scheduled(hamlet(1))])
        .when(ann_orders)
        .await
        .then_refused(Refusal::NotRegistered);
}

#[tokio::test]
async fn scheduling_a_show_can_be_retried() {
    given([Scheduled(hamlet(1))])
        .when(async |shop| commands::schedule(shop, &hamlet(1)).await)
        .await
        .then([]);
}

#[tokio::test]
async fn a_show_is_scheduled_once() {
    given([Scheduled(hamlet(1))])
        .when(async |shop| commands::schedule(shop, &hamlet(2)).await)
        .await
        .then_refused(Refusal::AlreadyScheduled);
}

#[tokio::test]
async fn a_second_payment_changes_nothing() {
    given([Ordered(sale("o1")), Paid(sale("o1"))])
        .when(async |shop| commands::pay(shop, "o1").await)
        .await
        .then([]);
}

#[tokio::test]
async fn a_show_of_version_1_is_sold_with_either_form_of_its_price() {
    for data in [
        r#"{"show": "hamlet", "seats": 1, "cents": 2500}"#,
        r#"{"show": "hamlet", "seats": 1, "price": {"cents": 2500, "currency": "EUR"}}"#,
    ] {
        let old = NewEvent::new("scheduled", data).with_tag("show:hamlet");
        given([])
            .and(ann_registered())
            .when(async |shop| {
                shop.untyped().append_events([old], None).await.unwrap();
                ann_orders(shop).await
            })
            .await
            .then([Scheduled(hamlet(1)), Ordered(sale("new"))]);
    }
}
