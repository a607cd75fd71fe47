//! Timers that a finite retention hides until an operator corrects it.

use serde_json::{Value, json};

use super::timers::{HOUR, Timers, flat};
use super::{assert_has, column, wait};

async fn set_retention(timers: &Timers, policy: Value) {
    let change = timers.leat.client.patch("/streams/a");
    let config = json!({"retention_policy": policy});
    change.json(&config).send().await.is(200);
}

/// Checks that a subscription whose first two timers are hidden fails without a loss, and sends them after the correction.
async fn check_waits_for_correction(timers: &Timers) {
    let leat = &timers.leat;
    timers.append("t", &[4 * HOUR]).await;
    assert_eq!(timers.until(2 * HOUR + 600, "ok").await, json!([]));
    let shown = leat.show("s").await;
    assert_has(&shown, json!({"status": "failed", "expired_events": 0}));
    assert!(
        shown["last_error"]
            .to_string()
            .contains("infinite retention"),
        "{shown}"
    );
    let listed = &leat.show("s/timers").await["timers"];
    assert_eq!(column(listed, "position"), json!([2]));
    let new_query = leat.of_basin("PATCH", "s", json!({"query": [{"types": ["t"]}]}));
    new_query
        .await
        .refused(422, "invalid", "infinite retention");

    set_retention(timers, json!({"infinite": {}})).await;
    assert_eq!(timers.until(2 * HOUR + 700, "ok").await, json!([[0]]));
    assert_eq!(flat(timers.until(4 * HOUR, "ok").await), [1, 2]);
    assert_has(
        &leat.show("s").await,
        json!({"status": "active", "expired_events": 0, "last_error": null}),
    );
}

#[apply(simulated_test!)]
async fn the_clock_does_not_pass_a_hidden_timer() {
    let timers = Timers::subscribed("ok").await;
    timers.append("t", &[2 * HOUR + 300, 3 * HOUR]).await;
    wait(5).await;
    // The sweep stores the position behind both timers.
    assert_eq!(timers.leat.sweep().await, 0);
    wait(7_200).await;
    set_retention(&timers, json!({"age": HOUR})).await;
    check_waits_for_correction(&timers).await;
}

#[apply(simulated_test!)]
async fn the_position_does_not_pass_a_hidden_timer() {
    let timers = Timers::subscribed("ok").await;
    timers.leat.change(json!({"paused": true})).await;
    timers.append("t", &[2 * HOUR + 300, 3 * HOUR]).await;
    wait(7_200).await;
    set_retention(&timers, json!({"age": HOUR})).await;
    timers.leat.change(json!({"paused": false})).await;
    check_waits_for_correction(&timers).await;
}

#[apply(simulated_test!)]
async fn timers_still_come_while_only_finished_ones_are_hidden() {
    let timers = Timers::subscribed("ok").await;
    timers.append("t", &[10]).await;
    assert_eq!(timers.until(2 * HOUR, "ok").await, json!([[0]]));
    set_retention(&timers, json!({"age": HOUR})).await;
    timers.append("t", &[2 * HOUR + 60]).await;
    assert_eq!(timers.until(2 * HOUR + 60, "ok").await, json!([[1]]));
}
