//! Subscriptions while their feed cannot collect.

use leat::store::Operation;
use serde_json::{Value, json};

use super::wakes::{claim, done, report, with_work};
use super::{OF_BASIN, Setup, assert_has, wait};
use crate::fake_store::Fault;

fn block(leat: &Setup) {
    leat.faults
        .inject(Operation::GetRange, "data/", usize::MAX, Fault::Refused);
}

#[apply(simulated_test!)]
async fn subscriptions_are_managed_and_get_stored_events_while_the_feed_is_blocked() {
    let leat = Setup::new().await;
    leat.of_basin("PUT", "old", json!({"url": "old"}))
        .await
        .is(201);
    leat.client.append_bodies("large", &["stored"]).await;
    assert_eq!(leat.positions("old").await, json!([[0, 1]]));
    block(&leat);
    leat.client
        .append_bodies("large", &[&"x".repeat(100_000)])
        .await;

    let shown = leat.show("old").await;
    assert_has(
        &shown,
        json!({"status": "failed", "position": 2, "tail": 2}),
    );
    assert!(
        shown["last_error"]["message"]
            .as_str()
            .unwrap()
            .contains("stream `large`"),
        "{shown}"
    );
    leat.send("GET", OF_BASIN, Value::Null).await.is(200);
    assert_eq!(
        leat.send("GET", "/v1/subscriptions/failing", Value::Null)
            .await
            .json()["subscriptions"][0]["name"],
        "old"
    );
    leat.of_basin("PATCH", "old", json!({"position": 1}))
        .await
        .is(200);
    leat.of_basin("PUT", "old", json!({"url": "old"}))
        .await
        .is(200);
    leat.of_basin("PUT", "new", json!({"url": "new", "position": 0}))
        .await
        .is(201);
    wait(60).await;
    assert_eq!(
        [leat.positions("old").await, leat.positions("new").await],
        [json!([[1]]), json!([[0, 1]])]
    );
    // These need the true end.
    leat.of_basin("PUT", "at-end", json!({"url": "new"}))
        .await
        .refused(503, "unavailable", "stream `large`");
    leat.of_basin("PATCH", "old", json!({"position": 3}))
        .await
        .refused(503, "unavailable", "stream `large`");

    leat.faults.heal();
    wait(60).await;
    assert_eq!(leat.positions("old").await, json!([[2]]));
    assert_has(
        &leat.show("old").await,
        json!({"status": "active", "last_error": null}),
    );
}

#[apply(simulated_test!)]
async fn a_worker_finishes_stored_work_while_the_feed_is_blocked() {
    let leat = with_work().await;
    wait(1).await;
    block(&leat);
    leat.send("POST", "/v1/stream/chats/a", json!(["x".repeat(100_000)]))
        .await
        .is(204);
    let wake = claim(&leat).await.is(200).json();
    // The worker has also read the message that the feed lacks.
    report(&leat, "ack", &wake, done("chats/a", 3))
        .await
        .is(200);
    claim(&leat).await.is(503);
    leat.faults.heal();
    wait(5).await;
    // An acknowledgement counts up to the stored events, so that message is announced once more.
    let again = claim(&leat).await.is(200).json();
    assert_has(
        &again["streams"][0],
        json!({"acked_offset": "0000000000000002", "tail_offset": "0000000000000003"}),
    );
}
