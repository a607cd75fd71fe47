//! Subscriptions of the library, delivered by the real sender, mostly under a test clock.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use leat::reactions::{FailureKind, Handler, ReactionError, Subscription};
use leat::testing::TestClock;
use leat::typed::{EventDraft, EventError, RecordedEvent};
use leat::{Erase, Leat, Query, QueryItem};
use parking_lot::Mutex;

use crate::helpers::shop::{BASIN, Shop, ShopEvent, events_of, new_shop, paid, shop_in};
use crate::helpers::sides::{Side, on_both_sides};

/// A time in 2020, so that the real clock would make each timer overdue.
const START_MS: u64 = 1_600_000_000_000;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
const DAY: Duration = Duration::from_millis(DAY_MS);

type Received = Arc<Mutex<Vec<RecordedEvent<ShopEvent>>>>;

fn to_webhook(event_type: &str) -> Subscription {
    Subscription::to_url("https://shop.example/hook").query(QueryItem::of_type(event_type))
}

/// A shop with the subscription `work`.
async fn subscribed(subscription: Subscription) -> (TestClock, Shop) {
    let (clock, shop, _) = subscribed_on(Side::Embedded, subscription).await;
    (clock, shop)
}

/// A subscribed shop on one side, with its clock and an embedded handle, which a handler under a test clock needs.
async fn subscribed_on(side: Side, subscription: Subscription) -> (TestClock, Shop, Shop) {
    let clock = TestClock::at(START_MS);
    let leat = Leat::builder("memory:").test_clock(&clock).open().await;
    let leat = leat.expect("opened");
    let shop = side.shop_in(&leat).await;
    shop.subscribe("work", subscription)
        .await
        .expect("subscribed");
    (clock, shop, shop_in(&leat).await)
}

/// A handler that records each event, and then returns the outcome for its position and attempt.
fn recorder(
    shop: &Shop,
    outcome: fn(u64, u32) -> Result<(), ReactionError>,
) -> (Handler<ShopEvent>, Received) {
    let received = Received::default();
    let log = received.clone();
    let handler = Handler::new(shop).on("work", move |event, context| {
        let outcome = outcome(event.position, context.attempt.expect("named"));
        log.lock().push(event);
        std::future::ready(outcome)
    });
    (handler, received)
}

fn take_positions(received: &Received) -> Vec<u64> {
    received
        .lock()
        .drain(..)
        .map(|event| event.position)
        .collect()
}

#[tokio::test]
async fn each_timer_of_a_series_fires_at_its_own_time() {
    let (clock, shop) = subscribed(to_webhook("renewal-due").when_due()).await;
    let handler = Handler::new(&shop).on("work", async |event, context| {
        let now_ms = context.stream.now_ms();
        assert_eq!(event.due_at, Some(now_ms));
        context
            .stream
            .append([
                paid(1),
                ShopEvent::RenewalDue {
                    at: now_ms + 30 * DAY_MS,
                },
            ])
            .await?;
        Ok(())
    });
    assert_eq!(shop.now_ms(), START_MS);
    let at = shop.now_ms() + 30 * DAY_MS;
    shop.append([ShopEvent::RenewalDue { at }]).await.unwrap();
    let moment = Duration::from_millis(1);
    for (time, payments) in [(30 * DAY - moment, 0), (moment, 1), (335 * DAY, 12)] {
        clock.run_for(time, &handler).await.unwrap();
        assert_eq!(
            events_of(&shop, Query::tag("order:1")).await.len(),
            payments
        );
    }
}

#[apply(on_both_sides!)]
async fn a_bad_event_is_parked_and_an_outage_is_retried_after_its_pause(side: Side) {
    let (clock, shop, embedded) = subscribed_on(side, to_webhook("paid").park_after(1)).await;
    let (handler, received) = recorder(&embedded, |position, attempt| match (position, attempt) {
        (1, _) => Err(ReactionError::bad_event("refused address")),
        (3, 1) => Err(ReactionError::unavailable("busy").retry_after(Duration::from_secs(40))),
        _ => Ok(()),
    });
    shop.append((0..3).map(paid)).await.unwrap();
    let error = clock.deliver(&handler).await.unwrap_err();
    assert_eq!(
        (error.kind, &*error.message),
        (FailureKind::BadEvent, "refused address")
    );
    clock.deliver(&handler).await.unwrap();
    assert_eq!(take_positions(&received), [0, 1, 2]);

    shop.append((3..5).map(paid)).await.unwrap();
    let error = clock.run_for(DAY, &handler).await.unwrap_err();
    assert_eq!(error.kind, FailureKind::Unavailable);
    // Equal settings commit nothing, so they do not end the pause.
    shop.subscribe("work", to_webhook("paid")).await.unwrap();
    clock
        .run_for(Duration::from_secs(39), &handler)
        .await
        .unwrap();
    assert_eq!(take_positions(&received), [3]);
    clock.run_for(DAY, &handler).await.unwrap();
    assert_eq!(take_positions(&received), [3, 4]);
}

#[tokio::test]
async fn a_reaction_gets_what_a_read_returns_also_for_large_and_erased_events() {
    let (clock, shop) = subscribed(
        Subscription::to_queue("work.fifo")
            .group_by_tag("order:")
            .batch_bytes(4_096),
    )
    .await;
    let (handler, received) = recorder(&shop, |_, _| Ok(()));
    let events = [
        ShopEvent::Noted("x".repeat(9_000)),
        paid(1),
        paid(2),
        ShopEvent::Closed,
    ];
    let mut expected = Vec::new();
    for (index, event) in events.into_iter().enumerate() {
        let draft = EventDraft::new(event).with_id(index.to_string());
        shop.append([draft
            .with_metadata("text", "ü")
            .with_metadata("binary", vec![255])])
            .await
            .unwrap();
        shop.erase(Erase::matching(Query::tag("order:2")))
            .await
            .unwrap();
        expected.extend(shop.last(Query::all()).await.unwrap());
    }
    clock.deliver(&handler).await.unwrap();
    assert_eq!(*received.lock(), expected);
}

#[tokio::test]
async fn a_program_that_delivers_to_itself_ends_the_backoff_when_it_subscribes() {
    let leat = Leat::builder("memory:")
        .deliver_locally()
        .open()
        .await
        .unwrap();
    let shop = shop_in(&leat).await;
    let (handler, received) = recorder(&shop, |_, _| {
        Err(ReactionError::unavailable("busy").retry_after(DAY))
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let webhook = Subscription::to_url(format!("http://{}/", listener.local_addr().unwrap()));
    let app = axum::Router::new().route("/", handler.route());
    tokio::spawn(axum::serve(listener, app).into_future());
    shop.append([paid(1)]).await.unwrap();
    let retried = async {
        while received.lock().len() < 2 {
            shop.subscribe("work", webhook.clone().start_at(0))
                .await
                .unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(50), retried)
        .await
        .expect("a second attempt");
}

#[tokio::test]
async fn an_erased_timer_is_skipped() {
    let (clock, shop) = subscribed(to_webhook("renewal-due").when_due()).await;
    let (handler, received) = recorder(&shop, |_, _| Ok(()));
    let at = shop.now_ms() + DAY_MS;
    shop.append(vec![ShopEvent::RenewalDue { at }; 2])
        .await
        .unwrap();
    shop.erase(Erase::positions([0])).await.unwrap();
    clock.advance(2 * DAY);
    clock.deliver(&handler).await.unwrap();
    assert_eq!(take_positions(&received), [1]);
}

#[apply(on_both_sides!)]
async fn a_change_that_could_lose_events_or_send_them_early_must_be_explicit(side: Side) {
    let (clock, shop, embedded) = subscribed_on(side, to_webhook("paid").delay(DAY)).await;
    let (handler, received) = recorder(&embedded, |_, _| Ok(()));
    for (changed, expected) in [
        (to_webhook("paid"), "has a delay"),
        (to_webhook("mailed").delay(DAY), "`change_query`"),
        (to_webhook("paid").when_due(), "`when_due`"),
        (
            Subscription::to_url("https://shop.example/hook")
                .delay(DAY)
                .change_query(),
            "`Query::all()`",
        ),
    ] {
        let error = shop.subscribe("work", changed).await.unwrap_err();
        assert!(
            matches!(&error, EventError::OtherSubscription { message, .. } if message.contains(expected)),
            "{error}"
        );
    }
    let changed = to_webhook("mailed").change_query().delay(Duration::ZERO);
    shop.subscribe("work", changed).await.unwrap();
    shop.append([paid(1), ShopEvent::Mailed { order: 1 }])
        .await
        .unwrap();
    clock.deliver(&handler).await.unwrap();
    assert_eq!(take_positions(&received), [1]);

    shop.unsubscribe("work").await.unwrap();
    assert!(
        clock
            .deliver(&handler)
            .await
            .unwrap_err()
            .message
            .contains("does not exist")
    );
    let racing = (1..4).map(|failures| {
        shop.subscribe("work", to_webhook("paid").start_at(0).park_after(failures))
    });
    assert!(join_all(racing).await.iter().all(Result::is_ok));
    clock.deliver(&handler).await.unwrap();
    assert_eq!(take_positions(&received), [0]);
}

#[apply(on_both_sides!)]
async fn a_timer_comes_early_only_if_the_subscription_has_asked_for_that(side: Side) {
    let renewals = || to_webhook("renewal-due");
    let (clock, shop, embedded) = subscribed_on(side, renewals()).await;
    let (handler, received) = recorder(&embedded, |_, _| Ok(()));
    let timer = ShopEvent::RenewalDue {
        at: START_MS + DAY_MS,
    };
    for (subscription, expected) in [
        (renewals(), vec![]),
        (renewals().on_arrival(), vec![0, 1]),
        (renewals(), vec![2]),
    ] {
        shop.subscribe("work", subscription).await.unwrap();
        shop.append([timer.clone()]).await.unwrap();
        clock.deliver(&handler).await.unwrap();
        assert_eq!(take_positions(&received), expected);
    }
}

#[apply(on_both_sides!)]
async fn a_subscription_can_ask_for_early_timers_together_with_its_new_query(side: Side) {
    let of_tag = to_webhook("paid").query(Query::tag("order:1"));
    let (clock, shop, embedded) = subscribed_on(side, of_tag).await;
    let (handler, received) = recorder(&embedded, |_, _| Ok(()));
    let renewals = to_webhook("renewal-due").change_query().on_arrival();
    shop.subscribe("work", renewals).await.unwrap();
    let timer = ShopEvent::RenewalDue {
        at: START_MS + DAY_MS,
    };
    shop.append([timer]).await.unwrap();
    clock.deliver(&handler).await.unwrap();
    assert_eq!(take_positions(&received), [0]);
}

#[apply(on_both_sides!)]
async fn a_subscription_belongs_to_one_stream_and_ends_with_it(side: Side) {
    let leat = Leat::builder("memory:")
        .test_clock(&TestClock::new())
        .open()
        .await
        .unwrap();
    let shop = side.shop_in(&leat).await;
    shop.subscribe("work", to_webhook("paid")).await.unwrap();
    let other = side.typed::<ShopEvent>(&leat, BASIN, "other");
    other.set_up().await.unwrap();
    assert_matches!(
        other.unsubscribe("work").await,
        Err(EventError::OtherSubscription { .. })
    );
    Side::Embedded
        .untyped(&leat, BASIN, "shop")
        .delete()
        .await
        .unwrap();
    other.subscribe("work", to_webhook("mailed")).await.unwrap();
}

#[tokio::test]
async fn reactions_that_trigger_each_other_fail_the_test_but_a_backlog_does_not() {
    let (clock, shop) = subscribed(to_webhook("paid").batch_events(1)).await;
    shop.append((0..250).map(paid)).await.unwrap();
    let (handler, received) = recorder(&shop, |_, _| Ok(()));
    clock.deliver(&handler).await.unwrap();
    assert_eq!(received.lock().len(), 250);

    let looping = Handler::new(&shop).on("work", async |event, context| {
        context.stream.append([event.data?]).await?;
        Ok(())
    });
    shop.append([paid(1)]).await.unwrap();
    let error = clock.deliver(&looping).await.unwrap_err();
    assert!(error.message.contains("triggered each other"), "{error}");
}

#[tokio::test]
async fn receivers_and_clocks_that_the_builder_must_allow_are_refused_with_its_option() {
    let shop = new_shop().await;
    let local = || Subscription::to_url("http://127.0.0.1:1/hook");
    for refused in [local(), Subscription::to_queue("mails")] {
        let error = shop.subscribe("work", refused).await.unwrap_err();
        assert!(error.to_string().contains("allow_receivers"), "{error}");
    }
    let in_memory = || Leat::builder("memory:");
    let leat = in_memory()
        .allow_receivers(["127.0.0.1"])
        .open()
        .await
        .unwrap();
    shop_in(&leat)
        .await
        .subscribe("work", local())
        .await
        .unwrap();
    let leat = in_memory().deliver_locally().open().await.unwrap();
    assert!(
        leat.router(&"t".repeat(40))
            .unwrap_err()
            .to_string()
            .contains("deliver_locally")
    );

    let folder = tempfile::tempdir().unwrap();
    for (builder, expected) in [
        (
            Leat::builder(folder.path().to_str().unwrap()).test_clock(&TestClock::new()),
            "needs the store `memory:`",
        ),
        (in_memory().delivery_queue("deliveries"), "URL or ARN"),
        (
            in_memory().allow_receivers(["http://mailer"]),
            "a host must look like",
        ),
    ] {
        let error = builder.open().await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_connected_handler_gets_large_events_and_timers_through_its_webhook() {
    let leat = Leat::open("memory:").await.unwrap();
    let shop = Side::Connected.shop_in(&leat).await;
    let (handler, received) = recorder(&shop, |position, _| match position {
        0 => Err(ReactionError::bad_event("refused address")),
        _ => Ok(()),
    });
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let webhook = Subscription::to_url(format!("http://{}/", listener.local_addr().unwrap()));
    let app = axum::Router::new().route("/", handler.route());
    tokio::spawn(axum::serve(listener, app).into_future());
    let embedded = shop_in(&leat).await;
    embedded
        .subscribe("work", Subscription::to_handler().when_due())
        .await
        .unwrap();
    shop.subscribe("work", webhook.when_due().batch_bytes(4_096))
        .await
        .unwrap();

    let events = [
        paid(1),
        ShopEvent::Noted("x".repeat(9_000)),
        ShopEvent::RenewalDue { at: shop.now_ms() },
    ];
    shop.append(events.clone()).await.unwrap();
    let delivered = async {
        while !received.lock().iter().any(|event| event.position == 2) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(50), delivered)
        .await
        .expect("delivered");
    let data: Vec<_> = received
        .lock()
        .drain(..)
        .map(|event| event.data.unwrap())
        .collect();
    assert_eq!(data, events);
    assert_eq!(
        shop.subscription_status("work")
            .await
            .unwrap()
            .parked_events,
        1
    );
}
