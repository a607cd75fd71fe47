//! The steps that a read model gets, one rule at a time.

use std::assert_matches;
use std::time::Duration;

use leat::store::Operation;
use leat::typed::{EventError, ReadModel, Step};
use leat::{Declined, Erase, Error, Leat, NewEvent, Query, QueryItem, Record, Stream};
use tokio::time::{sleep, timeout};

use crate::helpers::captured_log::Log;
use crate::helpers::cluster::Cluster;
use crate::helpers::fake_store::Fault;
use crate::helpers::feeds::feed_without_history;
use crate::helpers::read_models::{Payments, Rows};
use crate::helpers::shop::{BASIN, Shop, ShopEvent, paid, shop_in};
use crate::helpers::sides::{Side, on_both_sides};

const SECOND: Duration = Duration::from_secs(1);

async fn shop_of(side: Side, cluster: &Cluster) -> Shop {
    side.shop_in(&Leat::over(cluster.process().service)).await
}

/// A stream with the payments of three orders, and tables that have them.
async fn three_payments(side: Side, cluster: &Cluster) -> (Shop, Payments) {
    let shop = shop_of(side, cluster).await;
    let payments = Payments::new();
    shop.append([0, 1, 2].map(paid)).await.expect("appended");
    assert_eq!(steps(&shop, &payments).await, ["rebuild", "events 3"]);
    (shop, payments)
}

/// Catches up, compares the tables with a fresh fold, and returns the steps since the last call.
async fn steps(shop: &Shop, payments: &Payments) -> Vec<String> {
    shop.catch_up(payments).await.expect("caught up");
    assert_eq!(payments.rows(), payments.fresh_fold(shop).await);
    payments.take_steps()
}

async fn erase_order(shop: &Shop, order: u64) {
    let erase = Erase::matching(Query::tag(format!("order:{order}")));
    shop.erase(erase).await.expect("erased");
}

/// A handle for the calls that need the store.
fn operator_of(cluster: &Cluster) -> Stream {
    Side::Embedded.untyped(&Leat::over(cluster.process().service), BASIN, "shop")
}

async fn trim(cluster: &Cluster, position: u64) {
    let trim = Record::new(position.to_be_bytes().to_vec()).with_header("", "trim");
    operator_of(cluster).append([trim]).await.expect("appended");
    sleep(11 * SECOND).await;
}

#[apply(on_both_sides!)]
async fn erasures_of_applied_events_come_before_the_next_events(side: Side) {
    let (shop, payments) = three_payments(side, &Cluster::new()).await;
    let mailed = ShopEvent::Mailed { order: 9 };
    shop.append([paid(1), paid(3), mailed]).await.unwrap();
    erase_order(&shop, 1).await;
    assert_eq!(steps(&shop, &payments).await, ["erased 1", "events 2"]);
    erase_order(&shop, 9).await;
    assert_eq!(steps(&shop, &payments).await, ["events 0"]);
    assert!(steps(&shop, &payments).await.is_empty());
}

#[apply(on_both_sides!)]
async fn a_large_erasure_continues_after_a_crash_and_misses_no_later_one(side: Side) {
    let (shop, payments) = three_payments(side, &Cluster::new()).await;
    for _ in 0..3 {
        shop.append(vec![paid(7); 700]).await.unwrap();
    }
    steps(&shop, &payments).await;
    erase_order(&shop, 7).await;
    let slow = payments.with_latency(10 * SECOND);
    timeout(15 * SECOND, shop.catch_up(&slow))
        .await
        .unwrap_err();
    assert_eq!(payments.take_steps(), ["erased 1000"]);

    erase_order(&shop, 0).await;
    shop.append([paid(8)]).await.unwrap();
    let rest = ["erased 1000", "erased 100", "erased 1", "events 1"];
    assert_eq!(steps(&shop, &payments).await, rest);
}

#[apply(simulated_test!)]
async fn a_select_needs_one_request_and_an_outage_keeps_the_tables() {
    let cluster = Cluster::new();
    let (writer, payments) = three_payments(Side::Embedded, &cluster).await;
    let process = cluster.process();
    let shop = shop_in(&Leat::over(process.service.clone())).await;
    writer.append([paid(3)]).await.unwrap();
    for _ in 0..2 {
        let before = process.faults.log().len();
        assert_eq!(payments.select(&shop).await.unwrap().len(), 4);
        assert_eq!(process.faults.log().len(), before + 1);
    }
    process
        .faults
        .inject(Operation::Get, "", 99, Fault::Refused);
    assert!(payments.select(&shop).await.unwrap_err().is_unavailable());
    assert_eq!(payments.rows().len(), 4);
}

#[apply(on_both_sides!)]
async fn a_catch_up_ends_beside_faster_appends_and_erasures(side: Side) {
    let (shop, payments) = three_payments(side, &Cluster::new()).await;
    for _ in 0..3 {
        shop.append((0..1_000).map(paid)).await.unwrap();
    }
    let write = async {
        for order in 0..20 {
            erase_order(&shop, order).await;
            shop.append(vec![paid(5_000); 800]).await.unwrap();
            sleep(10 * SECOND).await;
        }
    };
    let slow = payments.with_latency(10 * SECOND);
    tokio::select! {
        biased;
        caught_up = shop.catch_up(&slow) => caught_up.unwrap(),
        () = write => panic!("the catch-up has not ended"),
    }
    assert!(payments.rows().len() >= 3_003);
}

#[apply(on_both_sides!)]
async fn a_select_returns_nothing_from_tables_that_were_emptied_meanwhile(side: Side) {
    let (shop, payments) = &three_payments(side, &Cluster::new()).await;
    for (rebuilds, expected) in [(3, Some(3)), (4, None)] {
        let mut rebuilds = 0..rebuilds;
        let selected = shop.select(payments, || {
            let is_rebuilt = rebuilds.next().is_some();
            async move {
                if is_rebuilt {
                    *payments.database.lock() = Default::default();
                }
                let count = payments.rows().len();
                shop.catch_up(payments).await?;
                Ok(count)
            }
        });
        assert_eq!(selected.await.ok(), expected);
    }
}

#[apply(on_both_sides!)]
async fn a_select_returns_nothing_that_a_slow_instance_has_from_a_deleted_stream(side: Side) {
    let cluster = Cluster::new();
    let shop = shop_of(side, &cluster).await;
    let payments = Payments::new();
    assert_eq!(steps(&shop, &payments).await, ["rebuild"]);
    shop.append([paid(1)]).await.unwrap();
    let slow = payments.with_latency(10 * SECOND);
    let select = async {
        sleep(SECOND).await;
        operator_of(&cluster).delete().await.unwrap();
        let read = || async {
            sleep(15 * SECOND).await;
            Ok(payments.rows())
        };
        shop.select(&payments, read).await.unwrap()
    };
    let (_, rows) = tokio::join!(shop.catch_up(&slow), select);
    assert_eq!(rows, Rows::new());
    assert_eq!(payments.take_steps(), ["events 1", "rebuild"]);
}

#[apply(on_both_sides!)]
async fn a_follower_gets_all_three_steps_and_ends_when_the_store_is_closed(side: Side) {
    let cluster = Cluster::new();
    let (writer, payments) = three_payments(side, &cluster).await;
    let leat = Leat::over(cluster.process().service);
    let shop = side.shop_in(&leat).await;
    let followed = payments.clone();
    let follower = tokio::spawn(async move { shop.keep_current(&followed).await });
    let next_steps = async || {
        sleep(5 * SECOND).await;
        payments.take_steps()
    };
    assert!(next_steps().await.is_empty());
    erase_order(&writer, 1).await;
    assert_eq!(next_steps().await.last().unwrap(), "erased 1");
    operator_of(&cluster).delete().await.unwrap();
    assert_eq!(next_steps().await, ["rebuild"]);
    for order in [4, 5] {
        writer.append([paid(order)]).await.unwrap();
        assert_eq!(next_steps().await, ["events 1"]);
    }
    if side == Side::Embedded {
        leat.close().await;
        timeout(SECOND, follower).await.unwrap().unwrap().unwrap();
    }
}

#[apply(on_both_sides!)]
async fn a_bad_event_stops_later_events_but_no_erasure(side: Side) {
    let cluster = Cluster::new();
    let (shop, payments) = three_payments(side, &cluster).await;
    shop.append([paid(3)]).await.unwrap();
    let bad = NewEvent::new("paid", "{}").with_tag("order:4");
    shop.untyped().append_events([bad], None).await.unwrap();
    shop.append([paid(5)]).await.unwrap();
    for step in ["events 1", "erased 1"] {
        let error = shop.catch_up(&payments).await.unwrap_err();
        assert_matches!(error, EventError::BadEvent { position: 4, .. });
        assert_eq!(payments.take_steps(), [step]);
        erase_order(&shop, 0).await;
    }
    erase_order(&shop, 4).await;
    assert_eq!(steps(&shop, &payments).await, ["events 2"]);

    let placeholder = Record::new("").with_header("leat-lost", "true");
    operator_of(&cluster).append([placeholder]).await.unwrap();
    let error = shop.catch_up(&payments).await.unwrap_err();
    assert_matches!(error, EventError::Lost { position: 6, .. });
}

#[apply(on_both_sides!)]
async fn a_trim_empties_the_tables_unless_the_handle_reads_from_the_oldest_event(side: Side) {
    let cluster = Cluster::new();
    let (shop, payments) = three_payments(side, &cluster).await;
    let lenient = shop.clone().reading_from_oldest();
    shop.erase(Erase::positions([1, 2])).await.unwrap();
    trim(&cluster, 2).await;
    let kept = Rows::from([(0, Some(paid(0))), (1, Some(paid(1))), (2, None)]);
    let log = Log::capture();
    assert_eq!(payments.select(&lenient).await.unwrap(), kept);
    assert!(log.text().contains("before a read model could remove them"));

    assert_matches!(
        shop.catch_up(&payments).await,
        Err(EventError::Declined(Declined::EventsGone { oldest: 2 }))
    );
    let message = shop.catch_up(&payments).await.unwrap_err().to_string();
    assert!(
        message.contains("`reading_from_oldest`") && !message.contains("`after`"),
        "{message}"
    );
    assert_eq!(payments.rows(), Rows::new());

    steps(&lenient, &payments).await;
    let missed = shop.append([paid(4), paid(5)]).await.unwrap();
    trim(&cluster, missed.last).await;
    assert_eq!(steps(&lenient, &payments).await, ["rebuild", "events 1"]);
}

#[apply(on_both_sides!)]
async fn a_long_search_for_erased_events_commits_its_progress(side: Side) {
    let (shop, payments) = three_payments(side, &Cluster::new()).await;
    shop.append((3..300).map(paid)).await.unwrap();
    steps(&shop, &payments).await;
    let scattered: Vec<_> = (0..300).step_by(3).collect();
    shop.erase(Erase::positions(scattered)).await.unwrap();
    assert_eq!(steps(&shop, &payments).await, ["erased 64", "erased 36"]);
}

#[apply(on_both_sides!)]
async fn a_deleted_basin_empties_the_tables(side: Side) {
    let cluster = Cluster::new();
    let (shop, payments) = three_payments(side, &cluster).await;
    let service = cluster.process().service;
    let basin = BASIN.try_into().unwrap();
    service.basin_deletion().delete_basin(&basin).await.unwrap();
    service.finish().await;
    let error = shop.catch_up(&payments).await.unwrap_err();
    assert_matches!(error, EventError::Store(Error::BasinNotFound(_)));
    assert_eq!(payments.rows(), Rows::new());
}

#[apply(on_both_sides!)]
async fn a_feed_reports_erasures_once_it_has_an_index(side: Side) {
    let leat = Leat::over(Cluster::new().process().service);
    let shop = side.shop_in(&leat).await;
    let basin = leat.basin(BASIN).unwrap();
    basin.enable_feed(&feed_without_history()).await.unwrap();
    shop.append([paid(1), paid(2)]).await.unwrap();
    let feed = side.typed::<ShopEvent>(&leat, BASIN, "$all");
    let payments = Payments::new();
    let error = feed.catch_up(&payments).await.unwrap_err();
    assert!(error.to_string().contains("build_index"), "{error}");

    feed.untyped().build_index().await.unwrap();
    assert_eq!(steps(&feed, &payments).await, ["rebuild", "events 2"]);
    erase_order(&shop, 1).await;
    shop.append([paid(3)]).await.unwrap();
    assert_eq!(steps(&feed, &payments).await, ["erased 1", "events 1"]);
}

async fn assert_refused(
    shop: &Shop,
    model: &impl ReadModel<Event = ShopEvent, Error = EventError>,
    cause: &str,
) {
    let error = shop.catch_up(model).await.expect_err("refused");
    assert!(matches!(error, EventError::BadCheckpoint { .. }), "{error}");
    assert!(error.to_string().contains(cause), "{error}");
}

#[apply(simulated_test!)]
async fn a_foreign_or_malformed_checkpoint_is_refused_and_the_empty_one_rebuilds() {
    let cluster = Cluster::new();
    let (shop, mut payments) = three_payments(Side::Embedded, &cluster).await;
    let other = Shop::new(&Leat::over(cluster.process().service), BASIN, "other").unwrap();
    assert_refused(&other, &payments, "another stream or query").await;
    payments.query = Query::tag("order:1").or(QueryItem::tag("order:2"));
    assert_refused(&shop, &payments, "another stream or query").await;
    payments.database.lock().checkpoint.pop();
    assert_refused(&shop, &payments, "malformed").await;

    payments.database.lock().checkpoint.clear();
    assert_eq!(steps(&shop, &payments).await, ["rebuild", "events 2"]);
    payments.query = Query::tag("order:2").or(QueryItem::tag("order:1"));
    assert!(steps(&shop, &payments).await.is_empty());
}

/// A checkpoint of empty tables for [`Payments`], as release 0.1.9 writes it.
const FROZEN: &str = "1:65a850a711a6ed45:00000000000000b1";

#[apply(simulated_test!)]
async fn stored_checkpoints_stay_readable() {
    let (shop, payments) = three_payments(Side::Embedded, &Cluster::new()).await;
    let current = payments.checkpoint().await.unwrap();
    let (_, mark) = current.rsplit_once(':').unwrap();
    for (progress, step) in [
        (String::new(), "events 3"),
        (format!(":0:{mark}"), "events 2"),
        (format!(":1:{mark}:1:{mark}"), "events 1"),
    ] {
        let payments = Payments::new();
        payments.database.lock().checkpoint = format!("{FROZEN}{progress}");
        shop.catch_up(&payments).await.unwrap();
        assert_eq!(payments.take_steps(), [step]);
    }
}

#[apply(simulated_test!)]
async fn a_commit_that_stores_no_checkpoint_is_an_error() {
    struct NeverCommits(&'static str);

    impl ReadModel for NeverCommits {
        type Event = ShopEvent;
        type Error = EventError;

        fn query(&self) -> Query {
            Payments::new().query
        }

        async fn checkpoint(&self) -> Result<String, EventError> {
            Ok(self.0.to_owned())
        }

        async fn commit(&self, _: Step<ShopEvent>, _: &str, _: &str) -> Result<(), EventError> {
            Ok(())
        }
    }

    let (shop, _) = three_payments(Side::Embedded, &Cluster::new()).await;
    for stored in ["", FROZEN] {
        assert_refused(&shop, &NeverCommits(stored), "unchanged after a commit").await;
    }
}

#[apply(on_both_sides!)]
async fn a_catch_up_fails_if_its_tables_are_emptied_again_and_again(side: Side) {
    let (shop, payments) = three_payments(side, &Cluster::new()).await;
    shop.append([paid(3)]).await.unwrap();
    let empty_full_tables = async {
        for _ in 0..1_000 {
            sleep(SECOND).await;
            if !payments.rows().is_empty() {
                payments.database.lock().checkpoint.clear();
            }
        }
    };
    let slow = payments.with_latency(10 * SECOND);
    let (caught_up, ()) = tokio::join!(shop.catch_up(&slow), empty_full_tables);
    let error = caught_up.unwrap_err();
    assert!(error.is_unavailable() && error.to_string().contains("more than 3 times"));
}
