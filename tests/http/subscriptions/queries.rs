//! Subscriptions that select by the type and tags of records.

use leat::store::Store;
use serde_json::{Value, json};

use super::{Setup, assert_has};

/// Place of `min_writer` in a stored document.
pub(super) const MIN_WRITER_AT: usize = 6;

pub(super) async fn min_writer(leat: &Setup) -> u8 {
    let key = leat.keys("documents").await.remove(0);
    leat.store
        .get(&key)
        .await
        .expect("read")
        .expect("there")
        .bytes[MIN_WRITER_AT]
}

#[apply(simulated_test!)]
async fn a_query_selects_by_the_headers_of_records_and_not_by_the_type_of_the_change() {
    let leat = Setup::new().await;
    let query = json!([{"types": ["paid", "created"]}, {"tags": ["x", "y"], "stream": "a"}]);
    leat.of_basin("PUT", "s", json!({"url": "ok", "query": query}))
        .await
        .is(201);
    leat.of_basin(
        "PUT",
        "none",
        json!({"url": "none", "query": query, "types": ["deleted"]}),
    )
    .await
    .is(201);
    let records = json!({"records": [
        {"headers": [["type", "placed"], ["tag", "x"]]},
        {"headers": [["type", "paid"]]},
        {"headers": [["tag", "y"], ["tag", "x"]]},
    ]});
    for (stream, positions) in [("a", json!([[2, 3]])), ("b", json!([[6]]))] {
        leat.client.append(stream, records.clone()).await.is(200);
        assert_eq!(leat.positions("ok").await, positions);
    }
    assert_eq!(leat.positions("none").await, json!([]));
    assert_has(
        &leat.show("s").await,
        json!({"query": query, "position": 8, "lag_ms": 0}),
    );
    leat.of_basin("PUT", "s", json!({"url": "ok", "query": query}))
        .await
        .is(200);
    leat.of_basin("PUT", "s", json!({"url": "ok"}))
        .await
        .is(409);
}

#[apply(simulated_test!)]
async fn only_a_subscription_with_a_query_is_closed_to_earlier_releases() {
    let leat = Setup::new().await;
    let query = json!([{"tags": ["x"]}]);
    leat.of_basin("PUT", "s", json!({"url": "ok", "query": query}))
        .await
        .is(201);
    assert_eq!(min_writer(&leat).await, 7);
    let changed = leat
        .of_basin("PATCH", "s", json!({"paused": true}))
        .await
        .is(200)
        .json();
    assert_eq!((&changed["query"], min_writer(&leat).await), (&query, 7));
    leat.of_basin("DELETE", "s", Value::Null).await.is(204);
    leat.of_basin("PUT", "s", json!({"url": "ok", "query": []}))
        .await
        .is(201);
    assert_eq!(min_writer(&leat).await, 5);
}

#[apply(simulated_test!)]
async fn invalid_queries_and_queries_for_buckets_are_refused() {
    let leat = Setup::new().await;
    for query in [json!([{"tags": [""]}]), json!(vec![json!({}); 257])] {
        leat.of_basin("PUT", "s", json!({"url": "ok", "query": query}))
            .await
            .is(422);
    }
    leat.of_basin("PUT", "s", json!({"url": "ok", "query": [{"tag": "x"}]}))
        .await
        .is(400);
    let wakes = json!({"type": "webhook", "pattern": "a/*", "webhook": {"url": "ok"}, "query": [{"tags": ["x"]}]});
    leat.durable("PUT", "s", wakes).await.is(400);
    assert!(leat.keys("documents").await.is_empty());
}
