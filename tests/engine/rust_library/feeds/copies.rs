//! The times, positions and metadata of the events in a feed, and references in the place of copies.

use std::time::Duration;

use leat::reactions::{Handler, Subscription};
use leat::testing::TestClock;
use leat::typed::{DomainEvent, EventDraft, EventError, EventModel, EventStream};
use leat::{
    BasinConfig, Erase, FeedConfig, Leat, Model, NewEvent, Query, QueryItem, Record, StoredEvent,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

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
    let decide = |_: &u64| Ok::<_, !>(vec![draft.clone()]);
    shop.decide_once("pay", &last_time("paid"), decide)
        .await
        .unwrap();
    assert_eq!(metadata(&shop).await, own);
    shop.append_skipping_stored([draft.with_id("a")])
        .await
        .unwrap();
    assert_eq!(metadata(&shop).await, own);
}

/// The first three variants have no data. Serde can build each of the others from `null` or `{}`.
#[derive(Debug, Serialize, Deserialize)]
enum Entry {
    Unit,
    NoFields {},
    Wrapped(NoFields),
    Optional(Option<u64>),
    OptionalField {
        cents: Option<u64>,
    },
    DefaultField {
        #[serde(default)]
        cents: u64,
    },
    Any(Value),
    #[serde(skip)]
    Other,
}

#[derive(Debug, Serialize, Deserialize)]
struct NoFields {}

const WITHOUT_DATA: [&str; 3] = ["Unit", "NoFields", "Wrapped"];
const WITH_DATA: [&str; 4] = ["Optional", "OptionalField", "DefaultField", "Any"];

impl DomainEvent for Entry {
    const UNDECLARED: Option<fn(StoredEvent) -> Self> = Some(|_| Self::Other);

    fn tags(&self) -> Vec<String> {
        Vec::new()
    }
}

/// A feed without bodies, which has an event of each declared type.
async fn references(side: Side, clock: &TestClock) -> EventStream<Entry> {
    let leat = open(clock).await;
    let basin = leat.basin(BASIN).expect("valid");
    basin
        .ensure(BasinConfig::event_store())
        .await
        .expect("created");
    let config = FeedConfig {
        bodies: false,
        ..FeedConfig::default()
    };
    basin.enable_feed(&config).await.expect("enabled");
    let feed: EventStream<Entry> = side.typed(&leat, BASIN, "$all");
    feed.set_up().await.expect("indexed");
    let entries = feed.for_stream("entries").expect("valid");
    let events = [
        Entry::Unit,
        Entry::NoFields {},
        Entry::Wrapped(NoFields {}),
        Entry::Optional(Some(5)),
        Entry::OptionalField { cents: Some(5) },
        Entry::DefaultField { cents: 5 },
        Entry::Any(5.into()),
    ];
    entries.append(events).await.expect("stored");
    feed
}

fn count(item: QueryItem) -> EventModel<u64, Entry> {
    EventModel::fold("count", item, 0, |count, _| {
        *count += 1;
        Ok(())
    })
}

#[apply(on_both_sides!)]
async fn a_reference_fails_a_model_or_read_unless_its_variant_has_no_data(side: Side) {
    let feed = references(side, &TestClock::new()).await;
    let log = Log::capture();
    for name in WITHOUT_DATA {
        assert_eq!(
            feed.state(&count(QueryItem::of_type(name))).await.unwrap(),
            1
        );
    }
    for item in WITH_DATA.map(QueryItem::of_type) {
        for error in [
            feed.state(&count(item.clone())).await.unwrap_err(),
            feed.last(item.clone()).await.unwrap_err(),
        ] {
            assert!(matches!(error, EventError::BadEvent { .. }), "{error}");
            assert!(error.to_string().contains("only a reference"), "{error}");
        }
        assert_eq!(feed.state(&EventModel::capacity(item, 3)).await.unwrap(), 2);
    }
    let bytes = Model::new("bytes", QueryItem::of_type("Any"), 0, |bytes, event| {
        *bytes += event.data.len();
    });
    let error = feed.untyped().state(&bytes).await.unwrap_err();
    assert!(error.to_string().contains("only a reference"), "{error}");
    assert_eq!(log.text(), "");
}

#[apply(on_both_sides!)]
async fn the_variant_for_undeclared_types_gets_references_with_one_warning(side: Side) {
    let feed = references(side, &TestClock::new()).await;
    let stream = feed.for_stream("entries").unwrap();
    // A process warns once for each type.
    let foreign = vec![NewEvent::new(format!("Foreign{side:?}"), "5").with_tag("foreign"); 2];
    stream.untyped().append_events(foreign, None).await.unwrap();
    let log = Log::capture();
    assert_eq!(
        feed.state(&count(QueryItem::tag("foreign"))).await.unwrap(),
        2
    );
    assert_eq!(log.text().matches("only a reference").count(), 1);
}

#[apply(simulated_test!)]
async fn a_reference_fails_a_reaction_unless_its_variant_has_no_data() {
    let clock = TestClock::new();
    let feed = references(Side::Embedded, &clock).await;
    let query = Query::from_iter(["Unit", "OptionalField"].map(QueryItem::of_type));
    let subscription = Subscription::to_handler().query(query).start_at(0);
    feed.subscribe("work", subscription).await.unwrap();
    let handler = Handler::new(&feed).on("work", async |event, _| {
        assert_eq!(event.event_type, "Unit");
        assert_eq!(event.stream_position, Some(0));
        Ok(())
    });
    let error = clock.deliver(&handler).await.unwrap_err();
    assert!(error.message.contains("`OptionalField`"), "{error}");
    assert!(error.message.contains("only a reference"), "{error}");
}
