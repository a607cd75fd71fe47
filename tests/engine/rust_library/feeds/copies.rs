//! The times, positions and metadata of the events in a feed, and references in the place of copies.

use std::convert::Infallible;
use std::time::Duration;

use leat::reactions::{Handler, Subscription};
use leat::testing::TestClock;
use leat::typed::{EventDraft, EventModel};
use leat::{BasinConfig, Erase, FeedConfig, Leat, Query, QueryItem, Record};

use crate::helpers::captured_log::Log;
use crate::helpers::shop::{BASIN, Shop, ShopEvent, paid, shop_in};
use crate::helpers::sides::{Side, on_both_sides};

fn last_time(event_type: &str) -> EventModel<u64, ShopEvent> {
    EventModel::fold("time", QueryItem::of_type(event_type), 0, |time, event| {
        *time = event.timestamp;
        Ok(())
    })
}

async fn open(clock: &TestClock) -> Leat {
    let builder = Leat::builder("memory:").test_clock(clock);
    builder.open().await.expect("opened")
}

#[apply(on_both_sides!)]
async fn a_copy_has_the_time_and_position_of_its_original_whatever_its_own_headers_say(side: Side) {
    let clock = TestClock::new();
    let leat = open(&clock).await;
    let shop = shop_in(&leat).await;
    let then = clock.now_ms();
    shop.append([ShopEvent::Closed]).await.unwrap();
    let record = Record::new(r#"{"order":1}"#)
        .with_header("type", "paid")
        .with_header("tag", "order:1")
        .with_header("leat-type", "record")
        .with_header("leat-timestamp", "5")
        .with_header("leat-seq-num", "9");
    shop.untyped().append([record]).await.unwrap();
    clock.advance(Duration::from_secs(86_400));
    let feed: Shop = side.typed(&leat, BASIN, "$all");
    feed.set_up().await.unwrap();

    let order = || Query::tag("order:1");
    for _ in ["before its erasure", "after it"] {
        for (name, position) in [("$all", Some(1)), ("shop", None)] {
            let stream = feed.for_stream(name).unwrap();
            let typed = stream.last(order()).await.unwrap().unwrap();
            assert_eq!((typed.timestamp, typed.stream_position), (then, position));
            let stored = stream.untyped().last_event(order()).await.unwrap().unwrap();
            assert_eq!(
                (stored.timestamp, stored.stream_position()),
                (then, position)
            );
            let both = last_time("paid").and(last_time("closed"));
            assert_eq!(stream.state(&both).await.unwrap(), (then, then));
        }
        shop.erase(Erase::matching(order())).await.unwrap();
    }
}

#[apply(on_both_sides!)]
async fn commands_and_batches_can_pass_on_the_metadata_of_a_copy(side: Side) {
    let feed: Shop = side.typed(&open(&TestClock::new()).await, BASIN, "$all");
    feed.set_up().await.unwrap();
    let shop = feed.for_stream("shop").unwrap();
    let first = EventDraft::new(paid(1)).with_metadata("trace", "t");
    shop.append([first]).await.unwrap();
    let metadata = async |stream: &Shop| stream.last(Query::all()).await.unwrap().unwrap().metadata;
    let own = metadata(&shop).await;
    let mut draft = EventDraft::new(paid(2));
    for header in metadata(&feed).await {
        draft = draft.with_metadata(header.name, header.value);
    }
    let decide = |_: &u64| Ok::<_, Infallible>(vec![draft.clone()]);
    shop.decide_once("pay", &last_time("paid"), decide)
        .await
        .unwrap();
    assert_eq!(metadata(&shop).await, own);
    shop.append_skipping_stored([draft.with_id("a")])
        .await
        .unwrap();
    assert_eq!(metadata(&shop).await, own);
}

/// A feed without bodies, which has two events that need no data, and a payment.
async fn references(side: Side, clock: &TestClock, basin_name: &str) -> Shop {
    let leat = open(clock).await;
    let basin = leat.basin(basin_name).expect("valid");
    basin
        .ensure(BasinConfig::event_store())
        .await
        .expect("created");
    let config = FeedConfig {
        bodies: false,
        ..FeedConfig::default()
    };
    basin.enable_feed(&config).await.expect("enabled");
    let feed: Shop = side.typed(&leat, basin_name, "$all");
    feed.set_up().await.expect("indexed");
    let shop = feed.for_stream("shop").expect("valid");
    let events = [ShopEvent::Closed, ShopEvent::Closed, paid(1)];
    shop.append(events).await.expect("stored");
    feed
}

#[apply(on_both_sides!)]
async fn a_model_warns_once_of_references_and_an_error_names_them(side: Side) {
    let basin = format!("references-{side:?}").to_lowercase();
    let feed = references(side, &TestClock::new(), &basin).await;
    let log = Log::capture();
    let error = feed.last(QueryItem::of_type("paid")).await.unwrap_err();
    assert!(error.to_string().contains("only a reference"), "{error}");
    assert_eq!(log.text(), "");
    feed.state(&last_time("closed")).await.unwrap();
    assert_eq!(log.text().matches("only a reference").count(), 1);
}

#[apply(simulated_test!)]
async fn a_reaction_warns_once_of_references() {
    let clock = TestClock::new();
    let feed = references(Side::Embedded, &clock, "references-reaction").await;
    let closings = Subscription::to_handler().query(QueryItem::of_type("closed"));
    feed.subscribe("work", closings.start_at(0)).await.unwrap();
    let handler = Handler::new(&feed).on("work", async |event, _| {
        assert!(event.stream_position.is_some());
        Ok(())
    });
    let log = Log::capture();
    clock.deliver(&handler).await.unwrap();
    assert_eq!(log.text().matches("only a reference").count(), 1);
}
