//! Every position of a subscription belongs to one history, and its receiver learns of another one.

use leat::cli::repair::Repairer;
use leat::engine;
use leat::store::{Object, Store, list_all};
use leat::types::time::Clock;
use serde_json::{Value, json};

use super::restores::{restore, save};
use super::{Setup, assert_has, column, wait};
use crate::fake_store::{Faulty, timed};

async fn history_of(leat: &Setup, stream: &str) -> Value {
    let path = format!("/streams/{stream}/events");
    leat.client.get(&path).send().await.is(200).json()["history"].take()
}

/// The key and the content of the manifest of the stream `a`.
async fn manifest(leat: &Setup) -> (String, Object) {
    for listed in list_all(&*leat.store, "manifest/".to_owned())
        .await
        .unwrap()
    {
        let object = leat.store.get(&listed.key).await.unwrap().unwrap();
        let text = String::from_utf8_lossy(&object.bytes);
        if text.contains("the first") && !text.contains("$all") {
            return (listed.key, object);
        }
    }
    panic!("no manifest has the first record");
}

/// A new server, after the stream `a` has lost all but the first of four delivered records. Also returns the last batch.
async fn beyond_the_tail(url: &str) -> (Setup, Value) {
    let leat = Setup::following(&["the first"], json!({"url": url})).await;
    let (key, earlier) = manifest(&leat).await;
    leat.client
        .append_bodies("a", &["poison", "lost", "lost"])
        .await;
    wait(5).await;
    let last = leat.calls(url).await.pop().unwrap();
    assert_eq!(leat.show("s").await["position"], 4);
    (put_back(&leat, &key, earlier).await, last)
}

/// Stops a server, puts an earlier copy of a manifest back, and starts another server.
async fn put_back(leat: &Setup, key: &str, earlier: Object) -> Setup {
    leat.stop.send_replace(true);
    wait(10).await;
    let current = leat.store.get(key).await.unwrap().unwrap();
    let replaced = leat.store.replace(key, earlier.bytes, &current.etag);
    replaced.await.unwrap();
    Setup::on(leat.faults.clone())
}

async fn repair(leat: &Setup) -> String {
    let repairer = Repairer::new(
        leat.store.clone(),
        Clock::system(),
        engine::Options::default(),
    );
    let mut shown = String::new();
    for _ in 0..3 {
        let plan = repairer.plan(None, None).await.unwrap();
        if plan.is_empty() {
            return shown;
        }
        shown += &plan.to_string();
        let failures = repairer.apply(&plan).await;
        assert!(failures.is_empty(), "{failures:?}");
    }
    panic!("problems remain: {shown}");
}

#[apply(simulated_test!)]
async fn a_batch_and_its_subscription_have_the_history_of_reads() {
    let leat = Setup::following(&["1"], json!({"url": "ok"})).await;
    let of_feed = json!({"url": "feed", "position": 0});
    leat.of_basin("PUT", "all", of_feed).await.is(201);
    for (name, url, stream) in [("s", "ok", "a"), ("all", "feed", "$all")] {
        let history = history_of(&leat, stream).await;
        assert_eq!(leat.calls(url).await[0]["history"], history);
        assert_eq!(leat.show(name).await["history"], history);
    }
}

#[apply(simulated_test!)]
async fn the_id_of_an_intact_stream_or_feed_is_its_incarnation_as_in_earlier_releases() {
    let leat = Setup::following(&["1"], json!({"url": "ok"})).await;
    let batch = leat.calls("ok").await.remove(0);
    assert_eq!(batch["feed"], batch["events"][0]["incarnation"]);

    let of_feed = json!({"url": "feed", "position": 0});
    leat.of_basin("PUT", "all", of_feed).await.is(201);
    let feed = leat.client.get("/basins/test-basin/feed").send().await;
    let batch = leat.calls("feed").await.remove(0);
    assert_eq!(batch["feed"], feed.is(200).json()["incarnation"]);
}

#[apply(simulated_test!)]
async fn a_position_of_another_history_is_refused() {
    let leat = Setup::following(&["1"], json!({"url": "ok"})).await;
    let mut settings =
        json!({"url": "ok", "stream": "a", "position": 1, "history": "0000000000000000"});
    let refused = leat.of_basin("PUT", "new", settings.clone()).await;
    refused.refused(409, "other_history", "");
    let change = json!({"position": 0, "history": "0000000000000000"});
    let refused = leat.of_basin("PATCH", "s", change).await;
    refused.refused(409, "other_history", "");
    let refused = leat.of_basin("PATCH", "s", json!({"history": "7"})).await;
    refused.refused(422, "invalid", "16 hexadecimal digits");
    settings["history"] = history_of(&leat, "a").await;
    leat.of_basin("PUT", "new", settings).await.is(201);
}

#[apply(simulated_test!)]
async fn a_subscription_beyond_the_tail_fails_until_it_is_moved_into_another_history() {
    for is_repaired in [false, true] {
        let (leat, before) = beyond_the_tail("ok").await;
        wait(5).await;
        assert_has(
            &leat.show("s").await,
            json!({"status": "failed", "position": 4, "tail": 1}),
        );
        leat.client.append_bodies("a", &["new"; 4]).await;
        wait(100).await;
        assert_eq!(leat.positions("ok").await, json!([]));
        let shown = leat.show("s").await;
        assert!(
            shown["last_error"].to_string().contains("from 1 on"),
            "{shown}"
        );
        if is_repaired {
            let plan = repair(&leat).await;
            assert!(
                plan.contains("subscription `s`") && plan.contains("from 1 on"),
                "{plan}"
            );
            assert_eq!(leat.show("s").await["status"], "failed");
        }

        leat.change(json!({"position": 1})).await;
        wait(5).await;
        let after = leat.calls("ok").await.remove(0);
        assert_eq!(column(&after["events"], "position"), json!([1, 2, 3, 4]));
        assert_eq!(after["history"], history_of(&leat, "a").await);
        assert_ne!(after["history"], before["history"]);
        assert_ne!(after["feed"], before["feed"]);
    }
}

#[apply(simulated_test!)]
async fn the_feed_shows_the_records_that_take_the_positions_of_lost_ones() {
    let (leat, _) = beyond_the_tail("ok").await;
    repair(&leat).await;
    let settings = json!({"url": "feed", "types": ["record"], "position": 0});
    leat.of_basin("PUT", "all", settings).await.is(201);
    leat.client.append_bodies("a", &["new"]).await;
    wait(5).await;
    assert!(
        Value::from(leat.calls("feed").await)
            .to_string()
            .contains(r#""body":"new""#)
    );
}

#[apply(simulated_test!)]
async fn a_parked_event_stays_in_its_history_and_is_not_replaced_by_one_of_the_next() {
    let (leat, before) = beyond_the_tail("refuses").await;
    leat.change(json!({"position": 1})).await;
    leat.client.append_bodies("a", &["new poison"]).await;
    wait(5).await;
    let shown = leat.show("s").await;
    assert_has(&shown, json!({"status": "failed", "position": 1}));
    assert!(
        shown["last_error"]
            .to_string()
            .contains("another event is parked as 1"),
        "{shown}"
    );
    assert_eq!(
        leat.show("s/parked").await["parked"][0]["parked_in"],
        before["history"]
    );

    leat.change(json!({"url": "ok", "resend": "all"})).await;
    wait(5).await;
    let calls = Value::from(leat.calls("ok").await);
    assert_eq!(
        column(&calls, "parked_in"),
        json!([before["history"], null])
    );
    assert_eq!(calls[0]["events"][0]["body"], "poison");
    assert_eq!(calls[1]["events"][0]["body"], "new poison");
}

#[apply(simulated_test!)]
async fn a_repair_finds_the_stream_whose_lost_records_only_the_feed_has() {
    let leat = Setup::new().await;
    leat.client.append_bodies("a", &["the first"]).await;
    let (key, earlier) = manifest(&leat).await;
    leat.client.append_bodies("a", &["lost"; 3]).await;
    history_of(&leat, "$all").await;
    assert_eq!(repair(&leat).await, "");

    let leat = put_back(&leat, &key, earlier).await;
    let plan = repair(&leat).await;
    assert!(plan.contains("the feed has later changes"), "{plan}");
    leat.client.append_bodies("a", &["new"]).await;
    let settings = json!({"url": "feed", "types": ["record"], "position": 0});
    leat.of_basin("PUT", "all", settings).await.is(201);
    wait(5).await;
    let calls = Value::from(leat.calls("feed").await).to_string();
    assert!(calls.contains(r#""body":"new""#), "{calls}");
}

#[apply(simulated_test!)]
async fn a_paused_subscription_notices_a_loss_before_appends_hide_it() {
    let leat = Setup::following(&["the first"], json!({"url": "ok"})).await;
    let (key, earlier) = manifest(&leat).await;
    leat.client.append_bodies("a", &["lost"; 3]).await;
    wait(5).await;
    leat.change(json!({"paused": true})).await;

    let leat = put_back(&leat, &key, earlier).await;
    wait(5).await;
    leat.client.append_bodies("a", &["new"; 4]).await;
    leat.change(json!({"paused": false})).await;
    wait(5).await;
    assert_has(
        &leat.show("s").await,
        json!({"status": "failed", "position": 4}),
    );
}

#[apply(simulated_test!)]
async fn a_restore_does_not_hide_the_loss_that_a_subscription_had_found() {
    let (leat, _) = beyond_the_tail("ok").await;
    wait(5).await;
    leat.client.append_bodies("a", &["new"; 4]).await;
    let backup = save(&leat).await;

    let other = Setup::on(Faulty::over(timed(&Clock::system())));
    assert_eq!(restore(&backup, &other.service).await, 1);
    assert_has(
        &other.show("s").await,
        json!({"status": "paused", "position": 1}),
    );
}

#[apply(simulated_test!)]
async fn a_restored_subscription_fails_if_a_repair_has_ended_its_history_since_the_backup() {
    let leat = Setup::following(&["the first"], json!({"url": "ok"})).await;
    let (key, earlier) = manifest(&leat).await;
    leat.client.append_bodies("a", &["lost"; 3]).await;
    wait(5).await;
    let backup = save(&leat).await;

    let leat = put_back(&leat, &key, earlier).await;
    repair(&leat).await;
    leat.client.append_bodies("a", &["new"; 4]).await;
    leat.of_basin("DELETE", "s", Value::Null).await.is(204);
    assert_eq!(restore(&backup, &leat.service).await, 1);
    let resumed = leat.change(json!({"paused": false})).await;
    assert_has(&resumed, json!({"status": "failed", "position": 4}));
}

#[apply(simulated_test!)]
async fn a_parked_event_is_not_replaced_by_another_one_with_its_timestamp() {
    // Timestamps never decrease, so each of these records gets that of the first.
    let append = async |leat: &Setup, body: &str| {
        let records = json!({"records": [{"body": body, "timestamp": 0}]});
        let call = leat.client.post("/streams/a/records").json(&records);
        call.send().await.is(200);
        wait(5).await;
    };
    let leat = Setup::following(&["the first"], json!({"url": "refuses"})).await;
    let (key, earlier) = manifest(&leat).await;
    append(&leat, "old poison").await;

    let leat = put_back(&leat, &key, earlier).await;
    leat.change(json!({"position": 1})).await;
    append(&leat, "new poison").await;
    let listed = leat.show("s/parked").await;
    assert_eq!(listed["parked"][0]["event"]["body"], "old poison");
    assert_eq!(leat.show("s").await["status"], "failed");
}
