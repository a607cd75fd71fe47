//! `set_up` on `$all` beside what exists already, and what `for_stream` shares.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::{Router, body::to_bytes, extract::Request, serve::ListenerExt};
use leat::store::Operation;
use leat::testing::given;
use leat::typed::EventModel;
use leat::{BasinConfig, Erase, FeedConfig, FeedState, Leat, Query, QueryItem, RetentionPolicy};
use serde_json::{Value, json};
use tokio::{net::TcpListener, time::timeout};
use tower::ServiceExt;

use crate::helpers::captured_log::Log;
use crate::helpers::cluster::Cluster;
use crate::helpers::feeds::feed_without_history;
use crate::helpers::read_models::Payments;
use crate::helpers::shop::{BASIN, Shop, events_of, paid, shop_in};
use crate::helpers::sides::{Side, on_both_sides};

const ROOT_TOKEN: &str = "a-token-only-for-this-test-0123456789";

async fn warnings_of_set_up(side: Side, leat: &Leat) -> String {
    let log = Log::capture();
    let feed: Shop = side.typed(leat, BASIN, "$all");
    feed.set_up().await.expect("set up");
    log.text()
}

async fn refusal_of_set_up(side: Side, leat: &Leat) -> String {
    let feed: Shop = side.typed(leat, BASIN, "$all");
    feed.set_up().await.expect_err("refused").to_string()
}

#[apply(on_both_sides!)]
async fn processes_set_up_one_feed_together_and_a_later_one_writes_nothing(side: Side) {
    let cluster = Cluster::new();
    let log = Log::capture();
    let calls = (0..4).map(async |seed| {
        let process = cluster.process();
        process.faults.interleave(seed);
        let feed: Shop = side.typed(&Leat::over(process.service), BASIN, "$all");
        feed.set_up().await
    });
    futures::future::try_join_all(calls).await.unwrap();
    assert_eq!(log.text(), "");

    let later = cluster.process();
    assert_eq!(
        warnings_of_set_up(side, &Leat::over(later.service)).await,
        ""
    );
    let writes = [Operation::Create, Operation::Replace].map(|kind| later.faults.count(kind, ""));
    assert_eq!(writes, [0, 0], "{:?}", later.faults.log());
}

#[apply(on_both_sides!)]
async fn an_interrupted_feed_is_finished_with_its_own_settings_and_a_warning_for_each(side: Side) {
    let cluster = Cluster::new();
    let first = cluster.process();
    let basin = Leat::over(first.service).basin(BASIN).unwrap();
    let mut defaults = BasinConfig::default();
    defaults.default_stream_config.retention_policy = Some(RetentionPolicy::Age(604_800));
    basin.ensure(defaults).await.unwrap();
    let config = FeedConfig {
        bodies: false,
        retention_policy: Some(RetentionPolicy::Age(3_600)),
        ..feed_without_history()
    };
    first.faults.hold(Operation::Create, "manifest/");
    timeout(Duration::from_secs(1), basin.enable_feed(&config))
        .await
        .unwrap_err();

    let leat = Leat::over(cluster.process().service);
    let basin = leat.basin(BASIN).unwrap();
    let info = async || basin.feed().await.unwrap().unwrap().info().clone();
    assert_eq!(info().await.state, FeedState::Enabling);
    for _ in 0..2 {
        let log = warnings_of_set_up(side, &leat).await;
        for part in [
            "3600 seconds",
            "without history",
            "without bodies",
            "on append",
            "604800 seconds",
        ] {
            assert!(log.contains(part), "{part}: {log}");
        }
        assert_eq!(info().await.state, FeedState::Active);
        assert_eq!(info().await.config, config);
    }
}

#[apply(on_both_sides!)]
async fn an_existing_feed_gets_its_index(side: Side) {
    let leat = Leat::over(Cluster::new().process().service);
    let shop = shop_in(&leat).await;
    let basin = leat.basin(BASIN).unwrap();
    basin.enable_feed(&feed_without_history()).await.unwrap();
    shop.append([paid(1)]).await.unwrap();
    let feed: Shop = side.typed(&leat, BASIN, "$all");
    feed.set_up().await.unwrap();
    assert_eq!(Payments::new().select(&feed).await.unwrap().len(), 1);
}

#[apply(on_both_sides!)]
async fn the_name_alone_does_not_make_a_feed(side: Side) {
    let leat = Leat::over(Cluster::new().process().service);
    let shop = side.shop_in(&leat).await;
    let basin = leat.basin(BASIN).unwrap();
    let ordinary = shop.for_stream("$all").unwrap();
    ordinary.append([paid(1)]).await.unwrap();
    assert!(
        refusal_of_set_up(side, &leat)
            .await
            .contains("ordinary stream")
    );
    assert!(basin.feed().await.unwrap().is_none());
    let erasure = || Erase::matching(Query::tag("order:1"));
    assert_eq!(ordinary.erase(erasure()).await.unwrap().records, 1);

    let stream = basin.stream("$all").unwrap();
    stream.delete().await.unwrap();
    let config = FeedConfig {
        name: "changes".try_into().unwrap(),
        ..feed_without_history()
    };
    let feed = basin.enable_feed(&config).await.unwrap();
    feed.build_index().await.unwrap();
    assert!(
        refusal_of_set_up(side, &leat)
            .await
            .contains("named `changes`")
    );
    stream.tail().await.unwrap_err();
    let changes = shop.for_stream("changes").unwrap();
    let error = changes.erase(erasure()).await.unwrap_err();
    assert!(error.to_string().contains("copies_only"), "{error}");
}

#[apply(on_both_sides!)]
async fn the_feed_takes_the_name_of_a_deleted_stream(side: Side) {
    let leat = Leat::over(Cluster::new().process().service);
    let shop = shop_in(&leat).await;
    let all = shop.for_stream("$all").unwrap();
    all.append([paid(1)]).await.unwrap();
    shop.append([paid(2)]).await.unwrap();
    all.untyped().delete().await.unwrap();
    assert_eq!(warnings_of_set_up(side, &leat).await, "");
    assert_eq!(events_of(&all, QueryItem::of_type("paid")).await, [paid(2)]);
}

/// Serves the router, and returns its URL and the number of its connections.
async fn serve(router: Router) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    let connections = Arc::new(AtomicUsize::new(0));
    let counter = connections.clone();
    let listener = listener.tap_io(move |_| {
        counter.fetch_add(1, Ordering::Relaxed);
    });
    tokio::spawn(axum::serve(listener, router).into_future());
    (url, connections)
}

#[tokio::test]
async fn the_handles_of_many_streams_share_one_connection() {
    let leat = Leat::open("memory:").await.unwrap();
    let (url, connections) = serve(leat.local_router()).await;
    let feed = Shop::connect(&url, None, BASIN, "$all").unwrap();
    feed.for_stream("").unwrap_err();
    feed.set_up().await.unwrap();
    for order in 0..30 {
        let stream = feed.for_stream(&format!("order/{order}")).unwrap();
        assert_eq!(stream.append([paid(order)]).await.unwrap().first, 0);
    }
    assert_eq!(connections.load(Ordering::Relaxed), 1);
}

/// Connects to `$all` with a new token. With a `prefix`, that is the token of a tenant.
async fn connect(leat: &Leat, prefix: &str, ops: &[&str]) -> Shop {
    let router = leat.router(ROOT_TOKEN).expect("valid");
    let (url, _) = serve(router.clone()).await;
    let id = ops.concat();
    let scope = json!({"basins": {"exact": BASIN}, "streams": {"prefix": prefix}, "ops": ops});
    let body = json!({"id": id, "scope": scope, "auto_prefix_streams": !prefix.is_empty()});
    let request = Request::post("/v1/access-tokens")
        .header("authorization", format!("Bearer {ROOT_TOKEN}"))
        .header("content-type", "application/json")
        .body(body.to_string());
    let response = router
        .oneshot(request.expect("valid"))
        .await
        .expect("valid");
    let body = to_bytes(response.into_body(), usize::MAX)
        .await
        .expect("valid");
    let issued: Value = serde_json::from_slice(&body).expect("valid");
    Shop::connect(&url, issued["access_token"].as_str(), BASIN, "$all").expect("valid")
}

async fn warnings_with_token(feed: &Shop) -> String {
    let log = Log::capture();
    feed.set_up().await.expect("no failure");
    log.text()
}

#[tokio::test]
async fn a_restricted_token_gets_a_warning_unless_it_finds_the_feed() {
    let leat = Leat::open("memory:").await.unwrap();
    let all = shop_in(&leat).await.for_stream("$all").unwrap();
    let reader = connect(&leat, "", &["read", "create-stream"]).await;
    let log = warnings_with_token(&reader).await;
    assert!(log.contains("get-basin-config"), "{log}");
    reader.read(Query::all()).await.unwrap_err();

    all.append([paid(1)]).await.unwrap();
    let operator = connect(&leat, "", &["get-basin-config", "reconfigure-basin"]).await;
    let error = operator.set_up().await.unwrap_err();
    assert!(error.to_string().contains("ordinary stream"), "{error}");

    all.untyped().delete().await.unwrap();
    all.set_up().await.unwrap();
    assert_eq!(warnings_with_token(&reader).await, "");
    let writer = connect(&leat, "", &["append", "create-stream"]).await;
    assert!(warnings_with_token(&writer).await.contains("may not check"));

    let basin = leat.basin(BASIN).unwrap();
    basin.ensure(BasinConfig::default()).await.unwrap();
    let tenant = connect(&leat, "tenant-1/", &["read", "get-basin-config"]).await;
    assert!(warnings_with_token(&tenant).await.contains("on append"));
}

#[tokio::test]
async fn a_token_that_may_not_index_the_feed_gets_a_warning() {
    let leat = Leat::open("memory:").await.unwrap();
    shop_in(&leat).await;
    let ops = ["read", "get-basin-config", "reconfigure-basin"];
    let operator = connect(&leat, "", &ops).await;
    let log = warnings_with_token(&operator).await;
    assert!(log.contains("no index"), "{log}");
}

#[tokio::test]
async fn a_tenant_cannot_read_the_feed() {
    let leat = Leat::open("memory:").await.unwrap();
    assert_eq!(warnings_of_set_up(Side::Embedded, &leat).await, "");
    let tenant = connect(&leat, "tenant-1/", &["read", "append"]).await;
    tenant.set_up().await.unwrap();
    let order = tenant.for_stream("order-1").unwrap();
    assert_eq!(events_of(&order, Query::all()).await, []);
    order.append([paid(1)]).await.unwrap();
    let stock = |tag: &str| EventModel::capacity(QueryItem::tag(tag), 1);
    for error in [
        tenant.read(Query::all()).await.unwrap_err(),
        tenant.state(&stock("order:1")).await.unwrap_err(),
        tenant
            .state(&stock("order:1").and(stock("order:2")))
            .await
            .unwrap_err(),
        tenant.catch_up(&Payments::new()).await.unwrap_err(),
    ] {
        assert!(error.to_string().contains("auto_prefix_streams"), "{error}");
    }
}

async fn pay_again(shop: &Shop) -> Result<u64, leat::typed::EventError> {
    Ok(shop.for_stream("order-1")?.append([paid(2)]).await?.first)
}

#[tokio::test]
async fn a_scenario_can_name_the_stream_of_its_aggregate() {
    let outcome = given([paid(1)]).in_stream("order-1").when(pay_again).await;
    assert_eq!(outcome.then([paid(2)]), 1);
}

#[tokio::test]
#[should_panic(expected = "has appended to the stream `order-1`")]
async fn a_scenario_does_not_overlook_an_append_to_another_stream() {
    given([paid(1)]).when(pay_again).await.then([]);
}

#[apply(simulated_test!)]
async fn the_default_configuration_of_a_feed_does_not_decide_about_existing_records() {
    let leat = Leat::over(Cluster::new().process().service);
    shop_in(&leat).await.append([paid(1)]).await.unwrap();
    let basin = leat.basin(BASIN).unwrap();
    let silent = FeedConfig::default();
    let error = basin.enable_feed(&silent).await.unwrap_err();
    assert!(error.to_string().contains("needs `history`"), "{error}");
    let with_history = FeedConfig {
        history: Some(true),
        ..FeedConfig::default()
    };
    basin.enable_feed(&with_history).await.unwrap();
    let existing = basin.enable_feed(&silent).await.unwrap();
    assert_eq!(existing.info().config.history, Some(true));
}
