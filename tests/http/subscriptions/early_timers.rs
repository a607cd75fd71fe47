//! Subscriptions without `when: "due"` that meet a timer before its due time.

use leat::types::time::rfc3339;
use serde_json::{Value, json};

use super::assert_has;
use super::timers::{DAY, Timers, flat};

/// A server with a feed, whose subscription `s` has these settings and a query for the type `t`.
async fn subscribed(mut settings: Value) -> (Timers, Value) {
    let timers = Timers::new().await;
    let config = json!({"history": false, "retention_policy": {"infinite": {}}});
    let feed = "/v1/basins/test-basin/feed";
    timers.leat.send("PUT", feed, config).await.is(200);
    settings["url"] = json!("ok");
    settings["query"] = json!([{"types": ["t"]}, {"tags": ["x"]}]);
    let created = timers.leat.of_basin("PUT", "s", settings.clone()).await;
    created.is(201);
    (timers, settings)
}

#[apply(simulated_test!)]
async fn a_subscription_without_when_fails_at_a_timer_of_its_types_until_that_is_due() {
    for settings in [
        json!({"stream": "a", "format": "events", "park_after": 1}),
        json!({"stream": "a", "delay_ms": 2_000}),
        json!({"format": "events"}),
        json!({}),
    ] {
        let (timers, settings) = subscribed(settings).await;
        let leat = &timers.leat;
        timers.append("t", &[-10, 600, -10]).await;
        assert_eq!(flat(timers.until(300, "ok").await), [0], "{settings}");
        let shown = leat.show("s").await;
        assert_has(
            &shown,
            json!({
                "status": "failed", "position": 1, "parked_events": 0, "when": "arrival", "stops_at_timers": true,
                "next_due_at": rfc3339(timers.ms(600)),
            }),
        );
        assert!(shown["lag_ms"].as_u64() > Some(290_000), "{shown}");
        let message = shown["last_error"]["message"].as_str().unwrap();
        for remedy in [
            r#"PATCH it with `when` "arrival""#,
            r#"`when` "due" and `position` 1"#,
        ] {
            assert!(message.contains(remedy), "{message}");
        }
        assert_eq!(leat.sweep().await, 1);
        assert_eq!(timers.until(599, "ok").await, json!([]));
        assert_eq!(flat(timers.until(601, "ok").await), [1, 2]);
        assert_has(
            &leat.show("s").await,
            json!({"status": "active", "warnings": null}),
        );
        assert_eq!(leat.sweep().await, 0);
    }
}

#[apply(simulated_test!)]
async fn a_change_or_a_retry_that_names_arrival_ends_the_stop_for_good() {
    for method in ["PATCH", "PUT"] {
        let (timers, without_when) = subscribed(json!({"stream": "a"})).await;
        let leat = &timers.leat;
        timers.append("t", &[DAY]).await;
        leat.of_basin("PUT", "s", without_when.clone())
            .await
            .is(200);
        assert_eq!(timers.until(5, "ok").await, json!([]));

        let mut body = if method == "PUT" {
            without_when.clone()
        } else {
            json!({})
        };
        body["when"] = json!("arrival");
        leat.of_basin(method, "s", body).await.is(200);
        assert_eq!(timers.until(10, "ok").await, json!([[0]]));

        leat.of_basin("PUT", "s", without_when).await.is(200);
        timers.append("t", &[DAY]).await;
        assert_eq!(timers.until(15, "ok").await, json!([[1]]));
        assert_has(
            &leat.show("s").await,
            json!({"status": "active", "stops_at_timers": null, "warnings": null}),
        );
    }
}

#[apply(simulated_test!)]
async fn a_subscription_that_is_created_with_arrival_gets_timers_at_once() {
    let (timers, _) = subscribed(json!({"stream": "a", "when": "arrival"})).await;
    timers.append("t", &[DAY]).await;
    assert_eq!(timers.until(5, "ok").await, json!([[0]]));
}

#[apply(simulated_test!)]
async fn only_the_types_of_the_current_query_stop_and_such_a_timer_can_be_skipped() {
    let (timers, _) = subscribed(json!({"stream": "a"})).await;
    let leat = &timers.leat;
    let timer = json!({"type": "other", "tags": ["x"], "due_at": timers.ms(DAY)});
    let append = leat.client.post("/streams/a/events");
    append
        .json(&json!({"events": [timer]}))
        .send()
        .await
        .is(200);
    assert_eq!(timers.until(5, "ok").await, json!([[0]]));

    leat.change(json!({"query": [{"types": ["other"]}]})).await;
    timers.append("other", &[DAY, -10]).await;
    assert_eq!(timers.until(10, "ok").await, json!([]));
    leat.change(json!({"skip": 1})).await;
    assert_eq!(timers.until(15, "ok").await, json!([[2]]));
}

#[apply(simulated_test!)]
async fn a_subscription_that_names_no_type_only_warns_that_it_has_sent_a_timer_early() {
    let timers = Timers::new().await;
    let leat = &timers.leat;
    let settings = json!({"url": "ok", "stream": "a"});
    leat.of_basin("PUT", "s", settings).await.is(201);
    timers.subscribe("timers", json!({"url": "due"})).await;
    timers.append("t", &[-10]).await;
    assert_eq!(timers.until(2, "ok").await, json!([[0]]));
    assert_eq!(leat.show("s").await["warnings"], Value::Null);
    timers.append("t", &[10, -10]).await;
    assert_eq!(timers.until(20, "ok").await, json!([[1, 2]]));
    let shown = leat.show("s").await;
    let warning = shown["warnings"][0].as_str().unwrap();
    assert!(warning.starts_with("event 1 is a timer"), "{warning}");
    assert_eq!(shown["status"], "active");
    assert_eq!(leat.show("timers").await["warnings"], Value::Null);
    let shown = leat.change(json!({"query": [{"types": ["other"]}]})).await;
    assert_eq!(shown["warnings"], Value::Null);
    leat.change(json!({"query": []})).await;
    timers.append("t", &[DAY]).await;
    assert_eq!(timers.until(25, "ok").await, json!([[3]]));
    assert!(leat.show("s").await["warnings"].is_array());
    let shown = leat.change(json!({"when": "arrival"})).await;
    assert_eq!(shown["warnings"], Value::Null);
}
