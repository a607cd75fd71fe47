//! Subscriptions of the feed, and the order of their reactions.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use axum::{body::Body, extract::Request};
use leat::reactions::{Handler, ReactionError, Subscription};
use leat::testing::TestClock;
use leat::{Leat, QueryItem};
use parking_lot::Mutex;
use serde_json::json;
use tower::ServiceExt;

use crate::helpers::captured_log::Log;
use crate::helpers::shop::{BASIN, Shop, ShopEvent, events_of, paid};
use crate::helpers::sides::{Side, on_both_sides};

async fn new_feed(side: Side) -> (TestClock, Leat, Shop) {
    let clock = TestClock::new();
    let leat = Leat::builder("memory:").test_clock(&clock).open().await;
    let leat = leat.expect("opened");
    let feed: Shop = side.typed(&leat, BASIN, "$all");
    feed.set_up().await.expect("enabled");
    (clock, leat, feed)
}

fn to_webhook(item: QueryItem) -> Subscription {
    Subscription::to_url("https://example.com/").query(item)
}

#[apply(simulated_test!)]
async fn streams_run_at_once_and_each_keeps_its_order() {
    let (clock, _, feed) = new_feed(Side::Embedded).await;
    for (name, order) in [("a", 0), ("a", 1), ("b", 2), ("a", 3)] {
        feed.for_stream(name)
            .unwrap()
            .append([paid(order)])
            .await
            .unwrap();
    }
    let log = Log::capture();
    for (stream, name, expected) in [
        ("$all", "all", vec![0, 2, 1, 3]),
        ("a", "one", vec![0, 1, 3]),
    ] {
        let stream = feed.for_stream(stream).unwrap();
        let payments = to_webhook(QueryItem::of_type("paid")).start_at(0);
        stream.subscribe(name, payments).await.unwrap();
        let finished = Arc::new(Mutex::new(Vec::new()));
        let shared = finished.clone();
        let handler = Handler::new(&stream).on(name, move |event, _| {
            let finished = shared.clone();
            async move {
                let data = event.data?;
                if data == paid(1) {
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                finished.lock().push(data);
                Ok(())
            }
        });
        clock
            .deliver(&handler.in_parallel_by_stream(16))
            .await
            .unwrap();
        assert_eq!(
            *finished.lock(),
            Vec::from_iter(expected.into_iter().map(paid))
        );
        assert_eq!(log.text().contains("from one stream"), name == "one");
    }
}

#[apply(on_both_sides!)]
async fn another_stream_in_the_query_is_another_query(side: Side) {
    let (_, _, feed) = new_feed(side).await;
    let of = |name: &str| to_webhook(QueryItem::of_type("paid").with_stream(name));
    feed.subscribe("work", of("a")).await.unwrap();
    feed.subscribe("work", of("a")).await.unwrap();
    let error = feed.subscribe("work", of("b")).await.unwrap_err();
    assert!(error.to_string().contains("`change_query`"), "{error}");
    feed.subscribe("work", of("b").change_query())
        .await
        .unwrap();
    feed.subscribe("work", of("b")).await.unwrap();
}

#[apply(simulated_test!)]
async fn a_large_event_can_be_parked_and_resent() {
    let (clock, leat, feed) = new_feed(Side::Embedded).await;
    let notes = to_webhook(QueryItem::of_type("noted")).batch_bytes(65_536);
    feed.subscribe("work", notes).await.unwrap();
    let shop = feed.for_stream("shop").unwrap();
    let note = ShopEvent::Noted("x".repeat(70_000));
    shop.append([note]).await.unwrap();
    let then = clock.now_ms();
    clock.advance(Duration::from_secs(60));
    let handler = Handler::new(&feed).on("work", move |event, context| async move {
        assert_eq!(event.timestamp, then);
        if !context.is_resent {
            return Err(ReactionError::bad_event("not yet"));
        }
        assert_matches!(event.data?, ShopEvent::Noted(text) if text.len() == 70_000);
        context.stream.for_stream("shop")?.append([paid(1)]).await?;
        Ok(())
    });
    let error = clock.deliver(&handler).await.unwrap_err();
    assert!(error.to_string().contains("not yet"), "{error}");

    let resend = Request::patch(format!("/v1/basins/{BASIN}/subscriptions/work"));
    let resend = resend
        .header("host", "localhost")
        .header("content-type", "application/json")
        .body(Body::from(r#"{"resend":"all"}"#))
        .unwrap();
    let response = leat.local_router().oneshot(resend).await.unwrap();
    assert!(response.status().is_success(), "{response:?}");
    clock.deliver(&handler).await.unwrap();
    assert_eq!(
        events_of(&shop, QueryItem::of_type("paid")).await,
        [paid(1)]
    );
}

#[apply(simulated_test!)]
async fn the_handler_of_the_feed_refuses_a_reference_from_an_ordinary_stream() {
    let (_, _, feed) = new_feed(Side::Embedded).await;
    let shop = feed.for_stream("shop").unwrap();
    shop.append([paid(1)]).await.unwrap();
    let copy = feed
        .last(QueryItem::of_type("paid"))
        .await
        .unwrap()
        .unwrap();
    // A subscription of `shop` sends this for a large event that was appended together with the payment.
    let reference = json!({"position": copy.position, "timestamp": copy.timestamp, "type": "noted", "tags": [], "reference": true});
    let body = json!({"basin": BASIN, "subscription_id": "work", "events": [reference]});
    let batch =
        json!({"Records": [{"messageId": "0", "body": body.to_string(), "attributes": {}}]});

    let handler = Handler::new(&feed).on("work", async |_, _| Ok(()));
    let batch = serde_json::from_value(batch).unwrap();
    let response = handler.handle_sqs(batch, feed.now_ms() + 60_000).await;
    let error = response.unwrap_err();
    assert!(error.to_string().contains("`history`"), "{error}");
}
