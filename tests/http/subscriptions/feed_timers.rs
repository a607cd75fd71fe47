//! Subscriptions that send the timers of all streams, through the feed.

use std::time::Duration;

use leat::store::Operation;
use serde_json::{Value, json};

use super::restores::{restore, save};
use super::timers::{HOUR, Timers};
use super::{Setup, assert_has, column, wait};
use crate::fake_store::Fault;

const FEED: &str = "/v1/basins/test-basin/feed";

/// A server with the streams `a` and `b`, whose subscription `s` gets the timers of the feed that match one item.
async fn subscribed(url: &str, item: Value) -> Timers {
    let timers = Timers::new().await;
    let leat = &timers.leat;
    leat.client.stream_with("b", json!({})).await;
    let config = json!({"name": "log", "history": false, "retention_policy": {"infinite": {}}});
    leat.send("PUT", FEED, config).await.is(200);
    let settings = json!({"url": url, "stream": "log", "when": "due", "query": [item]});
    leat.of_basin("PUT", "s", settings).await.is(201);
    timers
}

async fn append_to_b(timers: &Timers, second: i64) {
    let body = json!({"events": [{"type": "t", "due_at": timers.ms(second)}]});
    let request = timers.leat.client.post("/streams/b/events");
    request.json(&body).send().await.is(200);
}

#[apply(simulated_test!)]
async fn the_timers_of_all_streams_are_listed_and_sent_by_their_times() {
    let timers = subscribed("ok", json!({"types": ["t"]})).await;
    timers.append("t", &[90, -10, 30]).await;
    timers.append("other", &[30]).await;
    append_to_b(&timers, 60).await;
    assert_eq!(timers.until(5, "ok").await, json!([[1]]));
    let listed = &timers.leat.show("s/timers").await["timers"];
    assert_eq!(column(listed, "position"), json!([2, 4, 0]));
    assert_eq!(column(listed, "stream"), json!(["a", "b", "a"]));

    timers.leat.client.delete("/streams/b").send().await.is(202);
    for (index, second) in [30, 60, 90].into_iter().enumerate() {
        assert_eq!(timers.until(second - 1, "ok").await, json!([]));
        let batches = json!(timers.leat.calls("ok").await);
        assert_eq!(column(&batches, "events"), json!([[listed[index]]]));
    }
    assert_eq!(timers.leat.sweep().await, 0);
}

/// A process on the same store that has not read the feed, and that delivers nothing, like a new function.
fn new_process(timers: &Timers) -> Setup {
    let leat = Setup::on(timers.leat.faults.clone());
    leat.stop.send_replace(true);
    leat
}

async fn listed_positions(leat: &Setup) -> Value {
    column(&leat.show("s/timers").await["timers"], "position")
}

#[apply(simulated_test!)]
async fn a_process_that_has_not_read_the_feed_lists_its_timers() {
    let timers = subscribed("ok", json!({"types": ["t"]})).await;
    timers.append("t", &[HOUR]).await;
    timers.stop_server().await;
    assert_eq!(listed_positions(&new_process(&timers)).await, json!([0]));
}

#[apply(simulated_test!)]
async fn a_process_that_has_not_read_the_feed_subscribes_to_its_timers() {
    let timers = subscribed("ok", json!({"types": ["t"]})).await;
    timers.stop_server().await;
    for status in [201, 200] {
        let leat = new_process(&timers);
        let settings = json!({"url": "ok", "when": "due"});
        leat.of_basin("PUT", "other", settings).await.is(status);
    }
}

#[apply(simulated_test!)]
async fn the_list_has_the_timers_that_no_delivery_has_collected() {
    let timers = subscribed("ok", json!({"types": ["t"]})).await;
    timers.leat.change(json!({"paused": true})).await;
    timers.stop_server().await;
    timers.append("t", &[HOUR]).await;
    assert_eq!(listed_positions(&timers.leat).await, json!([0]));
}

#[apply(simulated_test!)]
async fn a_blocked_feed_lists_the_timers_that_it_has() {
    let timers = subscribed("ok", json!({"types": ["t"]})).await;
    let leat = &timers.leat;
    timers.append("t", &[HOUR]).await;
    assert_eq!(leat.show("s").await["tail"], 1);
    timers.stop_server().await;
    leat.faults
        .inject(Operation::GetRange, "data/", usize::MAX, Fault::Refused);
    let large = "x".repeat(100_000);
    leat.client.append_bodies("b", &[&large]).await;
    let other = new_process(&timers);
    for process in [&other, leat] {
        assert_eq!(listed_positions(process).await, json!([0]));
    }
    assert_has(&other.show("s").await, json!({"status": "failed"}));
}

#[apply(simulated_test!)]
async fn a_function_sends_the_timers_of_the_stream_that_the_query_names() {
    let timers = subscribed("ok", json!({"stream": "b"})).await;
    timers.stop_server().await;
    timers.append("t", &[30]).await;
    append_to_b(&timers, 60).await;
    assert_eq!(timers.invoke_at(20).await, Some(Duration::from_secs(40)));
    assert_eq!(timers.invoke_at(60).await, None);
    assert_eq!(timers.leat.positions("ok").await, json!([[1]]));
}

#[apply(simulated_test!)]
async fn the_timers_of_a_restored_stream_come_once() {
    let timers = subscribed("ok", json!({"types": ["t"]})).await;
    let leat = &timers.leat;
    timers.append("t", &[10, HOUR]).await;
    assert_eq!(timers.until(10, "ok").await, json!([[0]]));
    let backup = save(leat).await;
    leat.client.delete("/streams/a").send().await.is(202);
    wait(60).await;
    restore(&backup, &leat.service).await;
    // The feed has both timers twice, the deletion and the creation.
    assert_eq!(leat.show("s").await["tail"], 6);
    let listed = &leat.show("s/timers").await["timers"];
    assert_eq!(column(listed, "position"), json!([1]));
    assert_eq!(timers.until(HOUR + 5, "ok").await, json!([[1]]));
}

#[apply(simulated_test!)]
async fn a_failed_timer_has_a_lag_and_can_be_parked_and_resent() {
    let timers = subscribed("500", json!({"types": ["t"]})).await;
    let leat = &timers.leat;
    wait(3_600).await;
    append_to_b(&timers, 10).await;
    leat.client.delete("/streams/b").send().await.is(202);
    wait(10).await;
    let lag_ms = leat.show("s").await["lag_ms"].as_u64().unwrap();
    assert!((9_000..12_000).contains(&lag_ms), "{lag_ms}");
    leat.change(json!({"park": 0})).await;
    leat.change(json!({"url": "ok", "resend": "all"})).await;
    assert_eq!(timers.until(2 * HOUR, "ok").await, json!([[0]]));
    assert_has(
        &leat.show("s").await,
        json!({"status": "active", "parked_events": 0}),
    );
}

#[apply(simulated_test!)]
async fn timers_need_a_feed_with_infinite_retention() {
    let leat = Timers::new().await.leat;
    let settings = json!({"url": "ok", "when": "due"});
    let subscribe = || leat.of_basin("PUT", "s", settings.clone());
    subscribe()
        .await
        .refused(404, "feed_not_found", "no active feed");
    leat.send(
        "PUT",
        FEED,
        json!({"history": false, "retention_policy": {"age": 604_800}}),
    )
    .await
    .is(200);
    subscribe()
        .await
        .refused(422, "invalid", "a feed with infinite retention");
}

#[apply(simulated_test!)]
async fn a_batch_does_not_pass_a_timer_that_is_collected_while_its_lease_is_committed() {
    let timers = subscribed("ok", json!({"types": ["t"]})).await;
    let leat = &timers.leat;
    wait(5).await;
    let slow = Fault::Delay(Duration::from_secs(3));
    leat.faults.inject(
        Operation::Replace,
        "subscriptions/documents/",
        usize::MAX,
        slow,
    );
    timers.append("t", &[-10]).await;
    assert!(leat.calls("ok").await.is_empty());
    append_to_b(&timers, 60).await;
    assert_eq!(leat.show("s").await["tail"], 2);
    leat.faults.heal();
    assert_eq!(timers.until(60, "ok").await, json!([[0], [1]]));
}
