//! An instance gets only the events that it has subscribed to.

use leat::{Record, store::Operation, typed::EventDraft};
use serde_json::json;
use tokio::time::sleep;

use crate::helpers::captured_log::Log;
use crate::helpers::deployments::{DOCUMENTS, Instance, NEW, OLD, SECOND, TIMINGS, Timing, World};
use crate::helpers::shop::ShopEvent::Closed;
use crate::helpers::shop::paid;

#[apply(simulated_test!)]
async fn an_old_instance_stops_before_a_new_type_and_holds_up_no_other_instance() {
    for timing in TIMINGS {
        let world = World::new(timing).await;
        let old = world.start(OLD, None).await;
        let new = world.subscribed(NEW).await;
        world.append(&old.shop, [paid(0), Closed, paid(2)]).await;
        assert_eq!(world.begun_after(5).await, [0], "{timing:?}");
        let commits = old.faults.count(Operation::Replace, DOCUMENTS);
        assert!(world.begun_after(60).await.is_empty());
        assert_eq!(old.faults.count(Operation::Replace, DOCUMENTS), commits);
        world
            .assert_error_has("event 1 waits for another instance")
            .await;
        let status = world.status().await;
        assert_eq!((status.failures, status.parked_events), (1, 0));
        assert!(status.lag > 60 * SECOND);

        world.handler(&new, |_| false).start().await.unwrap();
        assert_eq!(world.begun_after(1).await, [1, 2], "{timing:?}");
        assert_eq!(world.status().await.last_error, None);
        new.leat.close().await;
        world.append(&old.shop, [paid(3)]).await;
        assert_eq!(world.begun_after(3).await, [3], "{timing:?}");
    }
}

#[apply(simulated_test!)]
async fn the_wait_after_a_change_over_http_ends_with_a_successful_subscribe() {
    for (types, expected) in [(NEW, vec![0, 1]), (OLD, vec![1])] {
        let world = World::new(Timing::Arrival).await;
        let shop = world.start(OLD, None).await.shop;
        world.patch(json!({"query": []})).await;
        world.append(&shop, [Closed, paid(1)]).await;
        let subscription = world.subscription(types);
        shop.subscribe("mails", subscription.clone())
            .await
            .unwrap_err();
        assert!(world.begun_after(5).await.is_empty());
        shop.subscribe("mails", subscription.change_query())
            .await
            .unwrap();
        assert_eq!(world.begun_after(3).await, expected);
        assert_eq!(world.status().await.failures, 0);
    }
}

#[apply(simulated_test!)]
async fn resent_expired_and_lost_events_reach_an_old_instance() {
    let world = World::new(Timing::Arrival).await;
    let old = world.subscribed(OLD).await;
    world.subscribed(NEW).await;
    world.append(&old.shop, [Closed, Closed]).await;
    world.patch(json!({"park": 0, "resend": "all"})).await;
    let placeholder = Record::new("").with_header("leat-lost", "true");
    let trim = Record::new(2_u64.to_be_bytes().to_vec()).with_header("", "trim");
    old.shop
        .untyped()
        .append([placeholder, trim])
        .await
        .unwrap();
    sleep(11 * SECOND).await;

    let begun = world.begun.clone();
    let handler = world
        .handler(&old, |_| false)
        .on_missing(move |missing, _| {
            begun.lock().push(missing.position);
            async { Ok(()) }
        });
    handler.start().await.unwrap();
    assert_eq!(world.begun_after(3).await, [0, 1, 2]);
}

#[apply(simulated_test!)]
async fn only_an_instance_that_has_subscribed_to_a_crashing_event_parks_it() {
    let world = World::new(Timing::Arrival).await;
    let old = world.start(OLD, None).await;
    world.subscribed(NEW).await;
    world.append(&old.shop, [Closed, paid(1)]).await;
    for (begun, parked_events) in [(0, 0), (0, 0), (1, 1)] {
        world.start(NEW, Some(0)).await;
        assert_eq!(world.begun_after(20).await, [begun]);
        assert_eq!(world.status().await.parked_events, parked_events);
        world.assert_error_has("lease").await;
    }
}

#[apply(simulated_test!)]
async fn without_a_successful_subscribe_a_handler_gets_all_events_and_warns_after_a_refusal() {
    for refusals in 0..2 {
        let log = Log::capture();
        let world = World::new(Timing::Arrival).await;
        world.subscribed(NEW).await;
        let old = Instance::open(&world.cluster).await;
        for _ in 0..refusals {
            old.shop
                .subscribe("mails", world.subscription(OLD))
                .await
                .unwrap_err();
        }
        world.handler(&old, |_| false).start().await.unwrap();
        world.append(&old.shop, [Closed]).await;
        assert_eq!(world.begun_after(2).await, [0]);
        assert_eq!(
            log.text().matches("`subscribe` was refused").count(),
            refusals
        );
    }
}

#[apply(simulated_test!)]
async fn the_status_shows_a_pause_and_fails_for_a_missing_subscription() {
    let world = World::new(Timing::Arrival).await;
    let shop = world.subscribed(OLD).await.shop;
    world.patch(json!({"paused": true})).await;
    assert!(world.status().await.is_paused);
    let error = shop.subscription_status("typo").await.unwrap_err();
    assert!(
        error.to_string().contains("`typo` does not exist"),
        "{error}"
    );
}

#[apply(simulated_test!)]
async fn a_trimmed_timer_shows_in_the_status_and_fails_nothing() {
    let world = World::new(Timing::Timer).await;
    let shop = world.start(OLD, None).await.shop;
    let timer = EventDraft::new(paid(0)).with_due_at(shop.now_ms() + 60_000);
    shop.append([timer, paid(1).into()]).await.unwrap();
    assert_eq!(world.begun_after(2).await, [1]);
    let trim = Record::new(1_u64.to_be_bytes().to_vec()).with_header("", "trim");
    shop.untyped().append([trim]).await.unwrap();
    assert!(world.begun_after(70).await.is_empty());
    let status = world.status().await;
    assert_eq!((status.expired_events, status.failures), (1, 0));
}
