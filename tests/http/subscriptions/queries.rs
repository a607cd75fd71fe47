//! Subscriptions that select by the type and tags of records.

use serde_json::{Value, json};

use super::{Setup, assert_has, wait};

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
async fn a_subscription_keeps_its_query_when_it_is_paused() {
    let leat = Setup::new().await;
    let query = json!([{"tags": ["x"]}]);
    leat.of_basin("PUT", "s", json!({"url": "ok", "query": query}))
        .await
        .is(201);
    let changed = leat
        .of_basin("PATCH", "s", json!({"paused": true}))
        .await
        .is(200)
        .json();
    assert_eq!(changed["query"], query);
    leat.of_basin("DELETE", "s", Value::Null).await.is(204);
    leat.of_basin("PUT", "s", json!({"url": "ok", "query": []}))
        .await
        .is(201);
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

/// Appends an event of each type to the stream `a`. A receiver takes the type `poison` for a bad event.
pub(super) async fn append_types(leat: &Setup, types: &[&str]) {
    let record = |name: &&str| json!({"headers": [["type", name]], "body": name});
    let records: Vec<_> = types.iter().map(record).collect();
    let input = json!({"records": records});
    leat.client.append("a", input).await.is(200);
}

#[apply(simulated_test!)]
async fn a_new_query_keeps_the_position_and_the_parked_events() {
    let leat = Setup::new().await;
    append_types(&leat, &["poison", "paid"]).await;
    let query = json!([{"types": ["poison", "paid"]}]);
    let settings = json!({"url": "refuses", "stream": "a", "position": 0, "query": query});
    leat.of_basin("PUT", "s", settings).await.is(201);
    wait(10).await;
    append_types(&leat, &["received"]).await;
    assert_eq!(leat.positions("refuses").await, json!([[0, 1], [1]]));
    assert_has(&leat.show("s").await, json!({"position": 3}));

    let query = json!([{"types": ["received"]}]);
    let changed = leat.change(json!({"query": query, "url": "ok"})).await;
    assert_has(
        &changed,
        json!({"query": query, "position": 3, "parked_events": 1}),
    );
    append_types(&leat, &["paid", "received"]).await;
    assert_eq!(leat.positions("ok").await, json!([[4]]));
    leat.change(json!({"resend": "all"})).await;
    assert_eq!(leat.positions("ok").await, json!([[0]]));

    leat.change(json!({"query": [], "position": 1})).await;
    assert_eq!(leat.positions("ok").await, json!([[1, 2, 3, 4]]));
}

#[apply(simulated_test!)]
async fn a_call_with_the_former_query_passes_over_no_event_of_the_new_one() {
    let leat = Setup::new().await;
    append_types(&leat, &["paid", "received", "paid"]).await;
    let settings =
        json!({"url": "slow", "stream": "a", "position": 0, "query": [{"types": ["paid"]}]});
    leat.of_basin("PUT", "s", settings).await.is(201);
    assert_eq!(leat.positions("slow").await, json!([[0, 2]]));

    let change = json!({"query": [{"types": ["paid", "received"]}]});
    assert_has(&leat.change(change.clone()).await, json!({"position": 0}));
    wait(15).await;
    // The same query again is no change, so it repeats nothing.
    leat.change(change).await;
    wait(30).await;
    assert_eq!(leat.positions("slow").await, json!([[0, 1, 2]]));
    assert_has(&leat.show("s").await, json!({"position": 3}));
}

#[apply(simulated_test!)]
async fn a_subscription_of_a_feed_changes_its_query() {
    let leat = Setup::new().await;
    leat.of_basin("PUT", "s", json!({"url": "ok"}))
        .await
        .is(201);
    let query = json!([{"types": ["paid"], "stream": "a"}]);
    leat.change(json!({"query": query})).await;
    append_types(&leat, &["placed", "paid"]).await;
    assert_eq!(leat.positions("ok").await, json!([[2]]));
}

#[apply(simulated_test!)]
async fn a_new_query_is_checked_like_the_first_one() {
    let leat = Setup::following(&["first"], json!({"url": "ok"})).await;
    for (query, part) in [
        (json!([{"tags": [""]}]), "tag"),
        (json!([{"stream": "a"}]), "follows one stream"),
    ] {
        let refused = leat.of_basin("PATCH", "s", json!({"query": query})).await;
        refused.refused(422, "invalid", part);
    }
    assert_eq!(leat.show("s").await.get("query"), None);
}

#[apply(simulated_test!)]
async fn the_feed_of_an_encrypted_basin_takes_no_new_query_for_types_or_tags_and_no_timers() {
    let leat = Setup::new().await;
    let paid = json!({"url": "ok", "query": [{"types": ["paid"]}]});
    leat.of_basin("PUT", "s", paid.clone()).await.is(201);
    let cipher = json!({"stream_cipher": "aegis-256"});
    let basin = "/v1/basins/test-basin";
    leat.send("PATCH", basin, cipher).await.is(200);

    let tagged = json!([{"stream": "a"}, {"tags": ["x"]}]);
    for (method, name, body) in [
        ("PUT", "new", paid.clone()),
        (
            "PUT",
            "new",
            json!({"url": "ok", "stream": "$all", "query": tagged}),
        ),
        ("PUT", "new", json!({"url": "ok", "when": "due"})),
        ("PATCH", "s", json!({"query": tagged})),
    ] {
        let refused = leat.of_basin(method, name, body).await;
        refused.refused(422, "invalid", "encrypts its streams");
    }

    leat.of_basin("PUT", "s", paid.clone()).await.is(200);
    leat.change(json!({"query": paid["query"], "batch_events": 5}))
        .await;
    let by_stream = json!({"url": "ok", "query": [{"stream": "a"}]});
    leat.of_basin("PUT", "new", by_stream).await.is(201);
    leat.change(json!({"query": []})).await;
}
