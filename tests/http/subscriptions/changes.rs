//! What a change of settings does to the position, and to a running call.

use serde_json::{Value, json};

use super::queries::append_types;
use super::{Setup, assert_has, wait};

fn query(types: &[&str]) -> Value {
    json!([{"types": types}])
}

/// A subscription for `paid`, which begins after an event of the type `refunded`.
async fn subscribed(mut settings: Value) -> Setup {
    let leat = Setup::new().await;
    append_types(&leat, &["refunded"]).await;
    settings["query"] = query(&["paid"]);
    leat.of_basin("PUT", "s", settings).await.is(201);
    leat
}

#[apply(simulated_test!)]
async fn a_new_query_begins_where_the_pause_has_begun() {
    for (settings, start) in [
        (json!({"url": "ok", "stream": "a"}), 2),
        (json!({"url": "ok"}), 3),
    ] {
        let leat = subscribed(settings).await;
        append_types(&leat, &["refunded"]).await;
        assert_eq!(leat.show("s").await["position"], start);
        assert_eq!(
            leat.change(json!({"paused": true})).await["position"],
            start
        );
        append_types(&leat, &["refunded", "paid"]).await;
        assert_eq!(leat.sweep().await, 0);
        for change in [
            json!({"paused": true}),
            json!({"query": query(&["paid", "other"])}),
        ] {
            assert_eq!(leat.change(change).await["position"], start);
        }
        let both = query(&["paid", "refunded"]);
        leat.of_basin("PATCH", "s", json!({"query": both, "skip": start + 1}))
            .await
            .refused(422, "invalid", "with the new `query`");
        leat.change(json!({"query": both, "paused": false})).await;
        assert_eq!(leat.positions("ok").await, json!([[start, start + 1]]));
    }
}

#[apply(simulated_test!)]
async fn a_new_query_gets_the_events_that_are_not_due_yet() {
    for (paused, seconds) in [(false, 0), (true, 600)] {
        let leat = subscribed(json!({"url": "ok", "stream": "a", "delay_ms": 60_000})).await;
        append_types(&leat, &["refunded"]).await;
        wait(70).await;
        append_types(&leat, &["refunded", "paid"]).await;
        // It stores a position after both events of the new type.
        assert_eq!(leat.sweep().await, 0);
        leat.change(json!({"paused": paused})).await;
        wait(seconds).await;
        leat.change(json!({"query": query(&["paid", "refunded"]), "paused": false}))
            .await;
        wait(70).await;
        assert_eq!(leat.positions("ok").await, json!([[2, 3]]));
    }
}

#[apply(simulated_test!)]
async fn a_new_query_goes_back_neither_before_the_start_nor_to_a_sent_or_skipped_event() {
    let leat = subscribed(json!({"url": "ok", "stream": "a", "delay_ms": 60_000})).await;
    let both = json!({"query": query(&["paid", "refunded"])});
    assert_eq!(leat.change(both.clone()).await["position"], 1);
    append_types(&leat, &["other", "paid"]).await;
    wait(70).await;
    assert_eq!(leat.positions("ok").await, json!([[2]]));
    leat.change(json!({"delay_ms": 600_000})).await;
    assert_eq!(leat.change(json!({"query": []})).await["position"], 3);
    leat.change(both).await;
    append_types(&leat, &["other", "paid"]).await;
    leat.change(json!({"skip": 4})).await;
    assert_eq!(leat.change(json!({"query": []})).await["position"], 5);
}

#[apply(simulated_test!)]
async fn after_any_change_the_next_call_begins_when_the_running_one_has_ended() {
    for (change, expected) in [
        (json!({"query": []}), json!([[1, 2, 3]])),
        (json!({"position": 0}), json!([[1, 3]])),
        (json!({"skip": 1}), json!([[3]])),
        (json!({"park": 1}), json!([[3]])),
        (json!({"timeout_ms": 1_000}), json!([])),
    ] {
        let leat = subscribed(json!({"url": "slow", "stream": "a"})).await;
        append_types(&leat, &["paid", "refunded", "paid"]).await;
        assert_eq!(leat.positions("slow").await, json!([[1, 3]]));
        let other = Setup::on(leat.faults.clone());
        other.change(change.clone()).await;
        wait(10).await;
        assert_eq!(other.positions("slow").await, json!([]), "{change}");
        assert_eq!(leat.positions("slow").await, expected, "{change}");
    }
}

#[apply(simulated_test!)]
async fn the_failure_of_a_former_receiver_does_not_count_for_the_new_one() {
    for url in [
        "410 slow",
        "503 3600 slow",
        "500 slow",
        "refuses 422 0 slow",
    ] {
        let settings = json!({"url": url, "pause_on_gone": true, "park_after": 1});
        let leat = Setup::following(&["1"], settings).await;
        assert_eq!(leat.positions(url).await, json!([[0]]));
        leat.change(json!({"url": "ok"})).await;
        wait(10).await;
        assert_eq!(leat.positions("ok").await, json!([[0]]), "{url}");
    }
}

#[apply(simulated_test!)]
async fn a_missing_setting_stays_and_null_gives_it_its_default() {
    let settings = json!({
        "query": query(&["paid"]), "batch_events": 5, "batch_bytes": 5_000, "timeout_ms": 5_000, "delay_ms": 5, "park_after": 5,
        "pause_on_gone": true,
    });
    let leat = Setup::following(&["1"], json!({"url": "ok"})).await;
    let defaults = leat.show("s").await;
    for name in settings.as_object().unwrap().keys() {
        leat.change(settings.clone()).await;
        let mut expected = settings.clone();
        expected[name] = defaults[name].clone();
        assert_has(&leat.change(json!({name: null})).await, expected);
    }
    leat.of_basin("PATCH", "s", json!({"url": null}))
        .await
        .refused(422, "invalid", "`url` cannot be null");
}
