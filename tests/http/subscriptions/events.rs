//! Batches of the events of a basin.

use std::time::Duration;

use leat::types::time::Deadline;
use serde_json::json;

use super::{Setup, assert_has, wait};

#[apply(simulated_test!)]
async fn a_receiver_gets_the_selected_events_from_its_position_in_batches() {
    let leat = Setup::new().await;
    leat.client.append_bodies("order-1", &["a", "b", "c"]).await;
    let old = json!({"url": "old", "position": 0, "prefix": "order-", "types": ["record"], "batch_events": 2});
    leat.of_basin("PUT", "old", old).await.is(201);
    leat.of_basin("PUT", "new", json!({"url": "new"}))
        .await
        .is(201);
    assert_eq!(leat.positions("old").await, json!([[1, 2], [3]]));

    let records = json!({"records": [{"headers": [["aw==", "dg=="]], "body": "w6k="}, {"headers": [["aw==", "/w=="]]}]});
    leat.client
        .post("/streams/other/records")
        .header("s2-format", "base64")
        .json(&records)
        .send()
        .await
        .is(200);
    let batch = leat.calls("new").await.remove(0);
    assert_has(
        &batch,
        json!({"subscription_id": "new", "basin": "test-basin", "next_position": 7}),
    );
    assert_has(
        &batch["events"][0],
        json!({"position": 4, "type": "created", "stream": "other"}),
    );
    assert_has(
        &batch["events"][1],
        json!({"seq_num": 0, "headers": [["k", "v"]], "body": "é", "encoding": null}),
    );
    assert_has(
        &batch["events"][2],
        json!({"seq_num": 1, "headers": [["aw==", "/w=="]], "encoding": "base64"}),
    );
    assert_eq!(leat.positions("old").await, json!([]));
    assert_has(
        &leat.show("old").await,
        json!({"position": 7, "tail": 7, "lag_ms": 0, "status": "active"}),
    );
}

#[apply(simulated_test!)]
async fn a_failing_receiver_is_called_less_often_and_misses_nothing() {
    let leat = Setup::new().await;
    leat.of_basin("PUT", "s", json!({"url": "fails"}))
        .await
        .is(201);
    leat.client.append_bodies("a", &["1"]).await;
    wait(19).await;
    assert_eq!(
        leat.calls("fails").await.len(),
        5,
        "after 0, 1, 3, 7 and 15 s"
    );
    wait(600).await;
    assert!((11..=13).contains(&leat.calls("fails").await.len()));
    let shown = leat.show("s").await;
    assert_has(&shown, json!({"status": "failed", "position": 0}));
    assert_eq!(shown["last_error"]["message"], "status 500");
    assert!(shown["lag_ms"].as_u64() > Some(620_000) && shown["next_attempt_at"].is_string());

    leat.of_basin("PATCH", "s", json!({"url": "ok", "timeout_ms": 5_000}))
        .await
        .is(200);
    assert_eq!(
        leat.positions("ok").await,
        json!([[0], [1]]),
        "batches shrink after failures"
    );
    assert_has(
        &leat.show("s").await,
        json!({"status": "active", "failures": 0, "timeout_ms": 5000, "next_attempt_at": null}),
    );
}

#[apply(simulated_test!)]
async fn receivers_that_hang_with_large_batches_delay_no_other() {
    let leat = Setup::new().await;
    for name in 0..20 {
        leat.of_basin("PUT", &name.to_string(), json!({"url": "hangs"}))
            .await
            .is(201);
    }
    leat.of_basin("PUT", "fast", json!({"url": "ok", "types": ["record"]}))
        .await
        .is(201);
    for position in 1..3 {
        leat.client.append_bodies("a", &[&"x".repeat(70_000)]).await;
        assert_eq!(leat.positions("ok").await, json!([[position]]));
    }
    wait(30).await;
    assert_eq!(
        leat.show("0").await["last_error"]["message"],
        "no answer within 30000 ms"
    );
}

#[apply(simulated_test!)]
async fn copies_of_a_large_event_wait_for_memory_and_small_events_do_not() {
    let leat = Setup::new().await;
    let slow = json!({"url": "slow", "prefix": "large", "types": ["record"]});
    for name in 0..140 {
        leat.of_basin("PUT", &name.to_string(), slow.clone())
            .await
            .is(201);
    }
    leat.of_basin(
        "PUT",
        "fast",
        json!({"url": "ok", "prefix": "small", "types": ["record"]}),
    )
    .await
    .is(201);
    leat.client
        .append_bodies("large", &[&"x".repeat(1_000_000)])
        .await;
    wait(3).await;
    assert_eq!(
        leat.calls("slow").await.len(),
        134 + 4,
        "half of the budget, and the reserve"
    );
    leat.client.append_bodies("small", &["1"]).await;
    assert_eq!(leat.positions("ok").await, json!([[3]]));
    wait(30).await;
    assert_eq!(leat.calls("slow").await.len(), 2);
}

#[apply(simulated_test!)]
async fn a_large_event_is_delivered_while_clients_hold_the_budget() {
    let leat = Setup::new().await;
    let slow = json!({"url": "slow", "types": ["record"]});
    leat.of_basin("PUT", "s", slow).await.is(201);
    leat.client.append_bodies("a", &["small"]).await;
    assert_eq!(leat.positions("slow").await, json!([[1]]));
    leat.client
        .append_bodies("a", &[&"x".repeat(900_000)])
        .await;
    let budget = leat.service.memory();
    let _clients = budget.share().take(budget.bytes_max() - 10_000).await;
    wait(15).await;
    assert_eq!(leat.positions("slow").await, json!([[2]]));
}

#[apply(simulated_test!)]
async fn a_late_answer_does_not_undo_a_move_and_a_pause_holds() {
    let leat = Setup::new().await;
    leat.of_basin("PUT", "s", json!({"url": "slow"}))
        .await
        .is(201);
    leat.client.append_bodies("a", &["1", "2"]).await;
    assert_eq!(leat.positions("slow").await, json!([[0, 1, 2]]));
    leat.of_basin("PATCH", "s", json!({"paused": true, "position": 1}))
        .await
        .is(200);
    leat.client.append_bodies("a", &["3"]).await;
    wait(100).await;
    assert_eq!(leat.sweep().await, 0);
    assert_eq!(leat.positions("slow").await, json!([]));
    assert_has(
        &leat.show("s").await,
        json!({"status": "paused", "position": 1}),
    );
    leat.of_basin("PATCH", "s", json!({"paused": false}))
        .await
        .is(200);
    assert_eq!(leat.positions("slow").await, json!([[1, 2, 3]]));
}

#[apply(simulated_test!)]
async fn expired_events_are_reported_but_not_to_a_subscription_that_has_passed_them() {
    let leat = Setup::new().await;
    leat.of_basin("PUT", "late", json!({"url": "late", "types": ["record"]}))
        .await
        .is(201);
    leat.of_basin("PUT", "idle", json!({"url": "idle", "prefix": "z"}))
        .await
        .is(201);
    leat.of_basin("PATCH", "late", json!({"paused": true}))
        .await
        .is(200);
    leat.client.append_bodies("a", &["1", "2"]).await;
    assert_eq!(leat.sweep().await, 0);
    wait(30 * 24 * 3_600).await;
    leat.of_basin("PATCH", "late", json!({"paused": false}))
        .await
        .is(200);
    assert_eq!(
        leat.calls("late").await[0]["events"],
        json!([{"position": 2, "type": "expired", "count": 3}])
    );
    assert_has(
        &leat.show("late").await,
        json!({"expired_events": 3, "position": 3}),
    );
    leat.client.append_bodies("a", &["3"]).await;
    assert_eq!(
        (leat.positions("late").await, leat.positions("idle").await),
        (json!([[3]]), json!([]))
    );
    leat.of_basin("PATCH", "late", json!({"position": 0}))
        .await
        .is(200);
    assert_eq!(leat.positions("late").await, json!([[3]]));
}

#[apply(simulated_test!)]
async fn idle_subscriptions_send_no_requests_also_for_other_events_or_subscriptions() {
    let leat = Setup::new().await;
    for name in 0..50 {
        leat.of_basin(
            "PUT",
            &name.to_string(),
            json!({"url": "ok", "prefix": "z"}),
        )
        .await
        .is(201);
    }
    leat.client.stream("a").await;
    wait(60).await;
    let before = leat.store.counts().total();
    leat.client.append_bodies("a", &["1"]).await;
    wait(60).await;
    leat.of_basin("PUT", "new", json!({"url": "new"}))
        .await
        .is(201);
    wait(60).await;
    let after = leat.store.counts().total();
    assert!(after - before < 50, "{} requests", after - before);
    wait(24 * 3_600).await;
    assert_eq!(leat.store.counts().total(), after);
    leat.client.stream("z").await;
    assert_eq!(leat.calls("ok").await.len(), 50);
}

#[apply(simulated_test!)]
async fn a_server_delivers_its_last_commit_and_a_function_continues_until_nothing_is_left() {
    let leat = Setup::new().await;
    leat.of_basin("PUT", "s", json!({"url": "ok"}))
        .await
        .is(201);
    leat.client.append_bodies("a", &["1"]).await;
    leat.stop.send_replace(true);
    leat.stop.closed().await;
    leat.client.append_bodies("a", &["2"]).await;
    assert_eq!(leat.positions("ok").await, json!([[0, 1]]));

    let basin = "test-basin".try_into().unwrap();
    let end = Deadline::after(Duration::from_secs(10));
    while let Some(pause) = leat
        .service
        .subscriptions()
        .deliver(&basin, end)
        .await
        .unwrap()
        .pause(Duration::from_secs(1))
    {
        assert!(!end.has_passed(), "the function would run forever");
        tokio::time::sleep(pause).await;
    }
    assert_eq!(leat.positions("ok").await, json!([[2]]));
}

#[apply(simulated_test!)]
async fn slow_polls_of_a_function_do_not_postpone_a_retry() {
    let leat = Setup::new().await;
    leat.of_basin("PUT", "s", json!({"url": "fails"}))
        .await
        .is(201);
    leat.stop.send_replace(true);
    leat.stop.closed().await;
    leat.client.append_bodies("a", &["1"]).await;
    let basin = "test-basin".try_into().unwrap();
    let end = Deadline::after(Duration::from_secs(10));
    let remaining = leat
        .service
        .subscriptions()
        .deliver(&basin, end)
        .await
        .unwrap();
    assert!(remaining.needs_poll, "the stream has a marker");
    let pause = remaining.pause(Duration::from_secs(32)).unwrap();
    assert!(pause < Duration::from_secs(2), "{pause:?}");
    tokio::time::sleep(pause).await;
    leat.service
        .subscriptions()
        .deliver(&basin, end)
        .await
        .unwrap();
    assert_eq!(leat.calls("fails").await.len(), 2);
}

#[apply(simulated_test!)]
async fn skipped_events_that_expire_before_the_next_sweep_are_not_reported() {
    let leat = Setup::new().await;
    leat.send(
        "PUT",
        "/v1/basins/test-basin/feed",
        json!({"retention_policy": {"age": 300}}),
    )
    .await
    .is(200);
    leat.of_basin("PUT", "s", json!({"url": "ok", "prefix": "z"}))
        .await
        .is(201);
    leat.client.append_bodies("a", &["1"]).await;
    wait(480).await;
    assert_eq!(leat.sweep().await, 0);
    leat.client.stream("z").await;
    assert_eq!(leat.positions("ok").await, json!([[2]]));
}
