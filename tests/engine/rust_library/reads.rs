//! Reads of states, and of events as a `futures::Stream`.

use std::assert_matches;
use std::time::Duration;

use futures::{FutureExt, StreamExt, TryStreamExt};
use leat::store::Operation;
use leat::typed::{EventError, EventModel};
use leat::{
    Declined, EventRead, Leat, NewEvent, Query, QueryItem, Record, RetentionPolicy,
    StreamConfigLayer,
};

use crate::helpers::cluster::Cluster;
use crate::helpers::shop::{BASIN, ShopEvent, events_of, paid, shop_in};
use crate::helpers::sides::{Side, on_both_sides};

#[apply(simulated_test!)]
async fn a_reader_that_is_left_in_the_middle_of_a_load_blocks_no_other_call() {
    let cluster = Cluster::new();
    let writer = shop_in(&Leat::over(cluster.process().service)).await;
    for _ in 0..8 {
        writer
            .append(vec![ShopEvent::Noted("x".repeat(20_000)); 40])
            .await
            .unwrap();
    }
    let process = cluster.process();
    let shop = shop_in(&Leat::over(process.service)).await;
    let mut reader = shop.read(Query::all()).await.unwrap();
    process.faults.hold(Operation::GetRange, "");
    let mut received = 0;
    while let Ok(event) = tokio::time::timeout(Duration::from_millis(10), reader.try_next()).await {
        assert!(event.unwrap().is_some(), "a load should be held");
        received += 1;
    }
    process.faults.release();

    let other = tokio::time::timeout(Duration::from_secs(1), events_of(&shop, Query::all()));
    assert_eq!(other.await.expect("not blocked").len(), 320);
    let rest: Vec<_> = reader
        .map_ok(|event| event.position)
        .try_collect()
        .await
        .unwrap();
    assert_eq!(rest, Vec::from_iter(received..320));
}

#[apply(simulated_test!)]
async fn followers_get_new_events_and_end_when_the_store_is_closed() {
    let leat = Leat::open("memory:").await.unwrap();
    let shop = shop_in(&leat).await;
    let mut events = shop.follow(Query::tag("order:2")).await.unwrap();
    let mut records = shop.untyped().follow(0).await.unwrap().into_stream();
    assert!(events.next().now_or_never().is_none());
    shop.append([paid(1), paid(2)]).await.unwrap();
    assert_eq!(events.try_next().await.unwrap().unwrap().data, Ok(paid(2)));
    assert_eq!(
        records.try_next().await.unwrap().unwrap().body,
        r#"{"order":1}"#
    );
    leat.close().await;
    assert!(events.next().await.is_none());
    assert_eq!(records.count().await, 1);
}

#[apply(on_both_sides!)]
async fn the_condition_of_a_reader_does_not_pass_an_event_that_it_could_not_decode(side: Side) {
    let shop = side.new_shop().await;
    shop.append([paid(1)]).await.unwrap();
    let unknown = NewEvent::new("refunded", "").with_tag("order:1");
    shop.untyped().append_events([unknown], None).await.unwrap();
    let mut reader = shop.read(Query::tag("order:1")).await.unwrap();
    let items: Vec<_> = reader.by_ref().collect().await;
    assert_matches!(
        items[..],
        [Ok(_), Err(EventError::UndeclaredType { position: 1, .. })]
    );
    let appended = shop.append_if(reader.condition(), [paid(1)]).await;
    assert_matches!(
        appended,
        Err(EventError::Declined(Declined::ConditionFailed {
            position: 1
        }))
    );
}

#[apply(on_both_sides!)]
async fn a_read_between_two_times_fails_if_it_could_miss_an_event(side: Side) {
    let leat = Leat::over(Cluster::new().process().service);
    let shop = side.shop_in(&leat).await;
    let mut times = Vec::new();
    for order in 0..4 {
        shop.append([paid(order)]).await.unwrap();
        times.push(shop.last(Query::all()).await.unwrap().unwrap().timestamp);
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let positions = async |read: EventRead| {
        let events = shop.read(read).await?.map_ok(|event| event.position);
        events.try_collect::<Vec<_>>().await
    };
    let from = |time| EventRead::default().from_time(time);
    let period = from(times[1]).until(times[3]);
    assert_eq!(positions(period.clone()).await.unwrap(), [1, 2]);
    assert_eq!(positions(period.clone().backwards()).await.unwrap(), [2, 1]);
    assert_eq!(positions(from(times[1] + 1)).await.unwrap(), [2, 3]);
    let refused = shop.follow(period.clone()).await.unwrap_err();
    assert!(refused.to_string().contains("`from_time`"), "{refused}");

    let trim = Record::new(1_u64.to_be_bytes().to_vec()).with_header("", "trim");
    let operator = Side::Embedded.untyped(&leat, BASIN, "shop");
    operator.append([trim]).await.unwrap();
    tokio::time::sleep(Duration::from_secs(11)).await;
    assert_eq!(positions(from(times[2])).await.unwrap(), [2, 3]);
    let advice = positions(period.clone()).await.unwrap_err().to_string();
    assert!(advice.contains("`from_time` needs `after(0)`"), "{advice}");
    assert_eq!(positions(period.clone().after(0)).await.unwrap(), [1, 2]);
    assert_matches!(
        positions(period).await,
        Err(EventError::Declined(Declined::EventsGone { oldest: 1 }))
    );
}

#[apply(on_both_sides!)]
async fn trimmed_and_lost_events_are_errors_with_their_own_variants(side: Side) {
    let leat = Leat::over(Cluster::new().process().service);
    let shop = side.shop_in(&leat).await;
    let operator = Side::Embedded.untyped(&leat, BASIN, "shop");
    shop.append([paid(1), paid(2)]).await.unwrap();
    let trim = Record::new(1_u64.to_be_bytes().to_vec()).with_header("", "trim");
    operator.append([trim]).await.unwrap();
    tokio::time::sleep(Duration::from_secs(11)).await;

    for error in [
        shop.read(Query::all()).await.unwrap_err(),
        shop.last(Query::tag("order:1")).await.unwrap_err(),
    ] {
        assert_matches!(
            error,
            EventError::Declined(Declined::EventsGone { oldest: 1 })
        );
    }
    assert!(shop.last(Query::tag("order:2")).await.unwrap().is_some());
    assert!(shop.read(EventRead::default().after(0)).await.is_ok());
    assert_eq!(
        events_of(&shop.clone().reading_from_oldest(), Query::all()).await,
        [paid(2)]
    );
    let seats = EventModel::capacity(QueryItem::of_type("paid"), 9);
    assert_matches!(
        shop.state(&seats).await,
        Err(EventError::Trimmed { oldest: 1, .. })
    );

    let placeholder = Record::new("").with_header("leat-lost", "true");
    operator.append([placeholder]).await.unwrap();
    let state = shop.state(&seats.beginning_at_oldest()).await;
    for error in [
        state.unwrap_err(),
        shop.last(Query::tag("order:2")).await.unwrap_err(),
    ] {
        assert_matches!(error, EventError::Lost { position: 3, .. });
    }
}

#[apply(simulated_test!)]
async fn a_model_without_a_saved_state_needs_only_the_manifest() {
    let process = Cluster::new().process();
    let shop = shop_in(&Leat::over(process.service.clone())).await;
    for order in 0..6 {
        shop.append(vec![paid(order); 500]).await.unwrap();
    }
    process.service.wait_until_idle().await;
    events_of(&shop, Query::all()).await;
    let requests_for = async |model| {
        let before = process.faults.log().len();
        assert_eq!(shop.state(&model).await.unwrap(), 1);
        process.faults.log().split_off(before)
    };
    let seats = || EventModel::capacity(QueryItem::tag("order:1"), 501);
    let with_state = requests_for(seats()).await;
    assert!(with_state.len() >= 3, "{with_state:?}");
    // With this setting, the model does not find the first one in the cache.
    let without = requests_for(seats().beginning_at_oldest().without_saved_state()).await;
    assert_eq!(without, with_state[..1]);
}

#[apply(on_both_sides!)]
async fn a_long_read_ends_where_the_stream_ended_when_it_began(side: Side) {
    let shop = side.new_shop().await;
    for _ in 0..2 {
        shop.append(vec![paid(1); 550]).await.unwrap();
    }
    let forwards = shop.read(Query::all()).await.unwrap();
    let backwards = shop
        .read(EventRead::default().after(999).backwards())
        .await
        .unwrap();
    shop.append([paid(2)]).await.unwrap();
    for (reader, expected) in [
        (forwards, Vec::from_iter(0..1_100)),
        (backwards, (1_000..1_100).rev().collect()),
    ] {
        let positions: Vec<u64> = reader
            .map_ok(|event| event.position)
            .try_collect()
            .await
            .unwrap();
        assert_eq!(positions, expected);
    }
    let error = shop
        .read(EventRead::default().after(2_000))
        .await
        .unwrap_err();
    assert_matches!(
        error,
        EventError::Declined(Declined::BeyondEnd { events: 1_101, .. })
    );

    let long_query: Query = (2..90)
        .map(|order| QueryItem::tag(format!("order:{order:0>100}")))
        .collect();
    assert_eq!(
        events_of(&shop, long_query.or(QueryItem::tag("order:2"))).await,
        [paid(2)]
    );
}

#[apply(on_both_sides!)]
async fn data_and_the_results_of_appends_are_exact(side: Side) {
    let leat = Leat::open("memory:").await.unwrap();
    let shop = shop_in(&leat).await;
    let stream = side.untyped(&leat, BASIN, "shop");
    let all: [&'static [u8]; 6] = [
        b"",
        b"null",
        b" 1",
        b"\xff",
        b"100000000000000000001",
        "{\"ü\":\n1.10}".as_bytes(),
    ];
    for data in all {
        stream
            .append_events([NewEvent::new("raw", data).with_tag("a+b &ü%")], None)
            .await
            .unwrap();
        let read = stream.last_event(Query::tag("a+b &ü%")).await.unwrap();
        assert_eq!(read, shop.untyped().last_event(Query::all()).await.unwrap());
        assert_eq!(read.unwrap().data, data);
    }

    let timer = |due_at| {
        [NewEvent::new("due", "")
            .with_id("timer")
            .with_due_at(due_at)]
    };
    stream.append_events(timer(0), None).await.unwrap();
    for secs in [90, 120, 3_600, 172_800] {
        let config = StreamConfigLayer {
            retention_policy: Some(RetentionPolicy::Age(secs)),
            ..StreamConfigLayer::default()
        };
        shop.untyped().ensure(config).await.unwrap();
        let again = stream
            .append_events(timer(shop.now_ms()), None)
            .await
            .unwrap();
        assert!(again.is_repeat && again.has_other_due_time && again.history.is_some());
        assert_eq!(again.retention_secs, Some(secs));
    }
}
