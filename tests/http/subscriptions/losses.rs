//! What the operator learns when events are trimmed or expire before their delivery.

use base64::{Engine, prelude::BASE64_STANDARD};
use leat::store::Operation;
use metrics_exporter_prometheus::PrometheusBuilder;
use serde_json::{Value, json};

use super::timers::{HOUR, Timers};
use super::{Setup, assert_has, wait};
use crate::{captured_log::Log, fake_store::Fault};

const HOUR_MS: u64 = 60 * 60 * 1_000;
/// Time after which a trim takes effect.
const TRIM_DELAY_MS: u64 = 10_000;

/// A server whose stream `a` keeps its events for ever.
async fn lasting_stream() -> Setup {
    let leat = Setup::new().await;
    let config = json!({"retention_policy": {"infinite": {}}});
    leat.client.stream_with("a", config).await;
    leat
}

async fn append(leat: &Setup, event_type: &str, count: usize) {
    let events = json!({"events": vec![json!({"type": event_type}); count]});
    let request = leat.client.post("/streams/a/events");
    request.json(&events).send().await.is(200);
}

/// Trims the stream `a`, and waits until that takes effect.
async fn trim(leat: &Setup, first_kept: u64) {
    let [name, body] =
        [&b"trim"[..], &first_kept.to_be_bytes()].map(|part| BASE64_STANDARD.encode(part));
    let command = json!({"records": [{"headers": [["", name]], "body": body}]});
    let request = leat
        .client
        .post("/streams/a/records")
        .header("s2-format", "base64");
    request.json(&command).send().await.is(200);
    wait(TRIM_DELAY_MS / 1_000 + 1).await;
}

/// Settings that select the events of the type `paid` in the stream `a`.
fn of_payments(url: &str) -> Value {
    json!({"url": url, "stream": "a", "query": [{"types": ["paid"]}]})
}

/// Sweeps, and returns the warnings of that sweep about lost events.
async fn swept_losses(leat: &Setup) -> Vec<String> {
    let log = Log::capture();
    assert_eq!(leat.sweep().await, 0);
    let text = log.text();
    let losses = text
        .lines()
        .filter_map(|line| line.split_once("has lost events container=basin `test-basin` "));
    losses.map(|(_, fields)| fields.to_owned()).collect()
}

#[apply(simulated_test!)]
async fn after_a_trim_the_lag_is_that_of_the_oldest_event_that_still_waits() {
    for retention in [json!({"infinite": {}}), json!({"age": 7 * 24 * 3_600})] {
        let leat = Setup::new().await;
        let config = json!({"retention_policy": retention});
        leat.client.stream_with("a", config).await;
        leat.of_basin("PUT", "s", of_payments("fails"))
            .await
            .is(201);
        for event_type in ["paid", "viewed", "paid"] {
            append(&leat, event_type, 1).await;
            wait(3_600).await;
        }
        trim(&leat, 1).await;
        let lag_ms = leat.show("s").await["lag_ms"].as_u64().unwrap();
        let age_ms = HOUR_MS + TRIM_DELAY_MS;
        assert!((age_ms..age_ms + 5_000).contains(&lag_ms), "{lag_ms}");
        assert_eq!(swept_losses(&leat).await, ["subscription=s lost_events=1"]);
    }
}

#[apply(simulated_test!)]
async fn each_sweep_reports_lost_events_until_the_receiver_has_their_notice() {
    for (settings, is_paused) in [
        (json!({"url": "fails", "stream": "a"}), false),
        (json!({"url": "ok", "stream": "a"}), true),
        (json!({"url": "fails"}), false),
        (json!({"url": "ok"}), true),
    ] {
        let recorder = PrometheusBuilder::new().build_recorder();
        let _recording = metrics::set_default_local_recorder(&recorder);
        let leat = Setup::new().await;
        let config = json!({"retention_policy": {"age": 60}});
        leat.send("PUT", "/v1/basins/test-basin/feed", config.clone())
            .await
            .is(200);
        leat.client.stream_with("a", config).await;
        leat.of_basin("PUT", "s", settings).await.is(201);
        leat.change(json!({"paused": is_paused})).await;
        append(&leat, "paid", 3).await;
        assert!(swept_losses(&leat).await.is_empty());

        // Before the last of these sweeps, another one has removed the records.
        for _ in 0..3 {
            wait(1_200).await;
            assert_eq!(swept_losses(&leat).await, ["subscription=s lost_events=3"]);
        }

        let log = Log::capture();
        leat.change(json!({"paused": false, "url": "ok"})).await;
        wait(120).await;
        assert!(log.text().contains("subscription=s lost_events=3"));
        let metrics = recorder.handle().render();
        assert!(metrics.contains("leat_subscription_expired_events_total 3\n"));
        assert!(swept_losses(&leat).await.is_empty());
    }
}

#[apply(simulated_test!)]
async fn a_trim_of_excluded_events_is_no_loss_although_no_scan_has_stored_them() {
    for extra in [
        json!({}),
        json!({"delay_ms": 1_000}),
        json!({"when": "due"}),
    ] {
        let leat = lasting_stream().await;
        let mut settings = of_payments("ok");
        let fields = settings.as_object_mut().unwrap();
        fields.extend(extra.as_object().unwrap().clone());
        leat.of_basin("PUT", "s", settings).await.is(201);
        leat.stop.send_replace(true);
        wait(5).await;
        append(&leat, "viewed", 50).await;
        trim(&leat, 50).await;
        assert!(swept_losses(&leat).await.is_empty());
        wait(2 * 24 * 3_600).await;
        assert!(swept_losses(&leat).await.is_empty());

        let restarted = Setup::on(leat.faults.clone());
        assert!(restarted.calls("ok").await.is_empty());
        assert_has(
            &restarted.show("s").await,
            json!({"expired_events": 0, "lag_ms": 0, "position": 51}),
        );
    }
}

#[apply(simulated_test!)]
async fn a_trim_of_excluded_events_is_no_loss_although_a_sweep_removes_them_without_a_scan() {
    let leat = lasting_stream().await;
    leat.of_basin("PUT", "s", of_payments("ok")).await.is(201);
    append(&leat, "viewed", 50).await;
    trim(&leat, 50).await;
    wait(2 * 24 * 3_600).await;
    // The same happens if the trim comes between the sweep's scan and its visit to the stream.
    leat.faults
        .inject(Operation::List, "subscriptions/entries/", 1, Fault::Refused);
    assert_eq!(leat.sweep().await, 1);

    assert!(swept_losses(&leat).await.is_empty());
    assert!(leat.calls("ok").await.is_empty());
    assert_has(
        &leat.show("s").await,
        json!({"expired_events": 0, "position": 51}),
    );
}

#[apply(simulated_test!)]
async fn a_trim_of_one_selected_event_is_a_loss_although_the_receiver_works() {
    let leat = lasting_stream().await;
    leat.of_basin("PUT", "s", of_payments("ok")).await.is(201);
    leat.stop.send_replace(true);
    wait(5).await;
    append(&leat, "viewed", 50).await;
    append(&leat, "paid", 1).await;
    trim(&leat, 51).await;

    let log = Log::capture();
    let restarted = Setup::on(leat.faults.clone());
    assert_eq!(
        restarted.calls("ok").await[0]["events"],
        json!([{"position": 50, "type": "expired", "count": 51}])
    );
    assert!(log.text().contains("subscription=s lost_events=51"));
}

#[apply(simulated_test!)]
async fn a_trim_of_timers_that_were_sent_is_no_loss_while_others_wait() {
    let timers = Timers::subscribed("ok").await;
    timers.append("t", &[10, 20, HOUR]).await;
    assert_eq!(timers.until(20, "ok").await, json!([[0], [1]]));
    let log = Log::capture();
    trim(&timers.leat, 2).await;
    assert_eq!(timers.until(HOUR, "ok").await, json!([[2]]));
    assert_eq!(timers.leat.show("s").await["expired_events"], 0);
    assert_eq!(log.text(), "");
}

#[apply(simulated_test!)]
async fn each_sweep_reports_waiting_timers_that_were_trimmed_during_a_pause() {
    let timers = Timers::subscribed("ok").await;
    timers.append("t", &[HOUR, HOUR, HOUR]).await;
    let leat = &timers.leat;
    leat.sweep().await;
    let paused = leat.change(json!({"paused": true})).await;
    assert_eq!(paused["position"], 3);
    assert!(swept_losses(leat).await.is_empty());
    trim(leat, 2).await;
    for _ in 0..2 {
        assert_eq!(swept_losses(leat).await, ["subscription=s lost_events=2"]);
    }

    leat.change(json!({"paused": false})).await;
    assert_eq!(timers.until(HOUR, "ok").await, json!([[2]]));
    assert!(swept_losses(leat).await.is_empty());
}

#[apply(simulated_test!)]
async fn a_large_trim_is_a_loss_only_if_it_may_have_removed_a_waiting_event() {
    let timers = Timers::new().await;
    let leat = &timers.leat;
    leat.of_basin("PUT", "s", of_payments("ok")).await.is(201);
    leat.change(json!({"paused": true})).await;
    for _ in 0..34 {
        append(leat, "viewed", 1_000).await;
    }
    timers.append("trimmed", &[HOUR]).await;
    let more_than_an_agenda: Vec<_> = (HOUR..HOUR + 300).collect();
    timers.append("many", &more_than_an_agenda).await;
    for (name, types) in [
        ("harmless", json!(["many"])),
        ("lost", json!(["trimmed"])),
        ("too-long", json!(["many", "viewed"])),
    ] {
        timers
            .subscribe(name, json!({"url": "ok", "query": [{"types": types}]}))
            .await;
    }
    trim(leat, 34_001).await;
    for (name, lost) in [("harmless", 0), ("lost", 34_001), ("too-long", 34_001)] {
        assert_eq!(leat.show(name).await["expired_events"], lost, "{name}");
    }
    leat.change(json!({"paused": false})).await;
    assert!(leat.calls("ok").await.is_empty());
}
