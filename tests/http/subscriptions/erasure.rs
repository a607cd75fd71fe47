//! Erased events in deliveries and among parked events, and the answers of receivers that may quote them.

use std::time::Duration;

use leat::api::ApiOptions;
use leat::backup::{Backup, Copies, Expired, Mode, Selection};
use leat::store::{Operation, Store, list_all};
use leat::types::time::{Clock, rfc3339_ms};
use serde_json::{Value, json};

use super::restores::save;
use super::{QUOTED, Setup, column, wait};
use crate::fake_store::{Fault, Faulty, timed};
use crate::support::client::Client;

const PACK_HEADER_BYTES: usize = 12;
const WITHOUT_ANSWER: &str = "the receiver answered with status 400";

/// Erases a record of the stream `a` through another server.
async fn erase(leat: &Setup, position: u64) {
    erase_in(leat, "a", position).await;
}

async fn erase_in(leat: &Setup, stream: &str, position: u64) {
    let other = Client::embedded(leat.store.clone(), ApiOptions::default());
    other
        .post(&format!("/streams/{stream}/erase"))
        .json(&json!({"positions": [position]}))
        .send()
        .await
        .is(200);
}

#[apply(simulated_test!)]
async fn the_next_attempt_sends_the_erased_event() {
    for (field, value) in [("prefix", ""), ("stream", "a")] {
        let leat = Setup::new().await;
        leat.client.append_bodies("a", &["poison"]).await;
        leat.of_basin(
            "PUT",
            "s",
            json!({"url": "picky", "position": 0, field: value}),
        )
        .await
        .is(201);
        wait(30).await;
        assert!(
            json!(leat.calls("picky").await)
                .to_string()
                .contains("poison")
        );
        erase(&leat, 0).await;
        wait(600).await;
        assert!(
            json!(leat.calls("picky").await.last())
                .to_string()
                .contains("leat-erased")
        );
        assert_eq!(leat.show("s").await["status"], "active");
    }
}

#[apply(simulated_test!)]
async fn a_parked_event_is_erased_even_while_it_is_being_parked() {
    let leat = Setup::following(&["poison", "poison", "poison"], json!({"url": "picky"})).await;
    wait(30).await;
    leat.change(json!({"park": 0})).await;
    erase(&leat, 0).await;
    wait(30).await;
    leat.faults.inject(
        Operation::Replace,
        "manifest/",
        1,
        Fault::Delay(Duration::from_secs(2)),
    );
    tokio::join!(leat.change(json!({"park": 1})), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        erase(&leat, 1).await;
    });
    leat.change(json!({"park": 2})).await;
    let parked = leat.show("s/parked").await["parked"].clone();
    assert_eq!(
        column(&column(&parked, "event"), "body"),
        json!(["", "", "poison"])
    );
    assert_eq!(parked[0]["reason"], json!(null));
}

#[apply(simulated_test!)]
async fn an_answer_that_quotes_an_erased_event_is_neither_shown_nor_parked_nor_kept() {
    for (field, value) in [("prefix", ""), ("stream", "a")] {
        for is_swept in [false, true] {
            let leat = Setup::new().await;
            leat.client.append_bodies("a", &["poison"]).await;
            leat.of_basin(
                "PUT",
                "s",
                json!({"url": "quotes", "position": 0, field: value}),
            )
            .await
            .is(201);
            wait(30).await;
            let paused = leat.change(json!({"paused": true})).await;
            assert_eq!(paused["failed_batch"]["answer"], "unknown address: poison");
            erase(&leat, 0).await;
            assert_eq!(leat.show("s").await["failed_batch"]["answer"], "");
            if is_swept {
                leat.sweep().await;
                let stored = leat
                    .store
                    .get(&leat.keys("documents").await[0])
                    .await
                    .unwrap()
                    .unwrap();
                assert!(!String::from_utf8_lossy(&stored.bytes).contains("poison"));
            }
            leat.change(json!({"park": paused["failing_position"]}))
                .await;
            assert_eq!(
                leat.show("s/parked").await["parked"][0]["reason"],
                "the receiver answered with status 400"
            );
        }
    }
}

#[apply(simulated_test!)]
async fn a_reference_in_a_feed_is_parked_without_the_answer() {
    let leat = Setup::new().await;
    leat.send("DELETE", "/v1/basins/test-basin/feed", json!(null))
        .await
        .is(204);
    leat.send(
        "PUT",
        "/v1/basins/test-basin/feed",
        json!({"bodies": false, "history": false, "retention_policy": {"infinite": {}}}),
    )
    .await
    .is(200);
    let settings = json!({"url": "400", "types": ["reference"], "park_after": 1});
    leat.of_basin("PUT", "s", settings).await.is(201);
    leat.client.append_bodies("a", &["poison"]).await;
    wait(30).await;
    assert_eq!(
        leat.show("s/parked").await["parked"][0]["reason"],
        "the receiver answered with status 400"
    );
}

/// Keys of the objects that have the text which the receiver `looks up` quotes.
async fn holders(leat: &Setup) -> Vec<String> {
    let mut keys = Vec::new();
    for listed in list_all(&*leat.store, String::new()).await.unwrap() {
        let object = leat.store.get(&listed.key).await.unwrap().unwrap();
        if String::from_utf8_lossy(&object.bytes).contains(QUOTED) {
            keys.push(listed.key);
        }
    }
    keys
}

async fn parked_reasons(leat: &Setup) -> Value {
    column(&leat.show("s/parked").await["parked"], "reason")
}

async fn sweep_for_days(leat: &Setup) {
    for _ in 0..3 {
        wait(27 * 60 * 60).await;
        assert_eq!(leat.sweep().await, 0);
    }
}

#[apply(simulated_test!)]
async fn any_erasure_in_the_basin_removes_the_earlier_answers_from_parked_events() {
    let with_answer = format!("{WITHOUT_ANSWER}: unknown address: {QUOTED}");
    for (field, value, erased_stream) in [
        ("stream", "a", "a"),
        ("stream", "a", "customers"),
        ("prefix", "a", "customers"),
    ] {
        let leat = Setup::new().await;
        leat.client.append_bodies("customers", &["ann"]).await;
        leat.client.append_bodies("a", &["ann", "poison"]).await;
        let settings = json!({"url": "looks up", "position": 0, "park_after": 1, field: value});
        leat.of_basin("PUT", "s", settings).await.is(201);
        wait(30).await;
        assert_eq!(parked_reasons(&leat).await, json!([with_answer]));
        let earlier_backup = save(&leat).await;
        let collect = leat.client.get("/streams/$all/records/tail");
        collect.send().await.is(200);

        let erased = leat.client.post(&format!("/streams/{erased_stream}/erase"));
        let erased = erased.json(&json!({"positions": [0]})).send().await;
        assert_eq!(erased.is(200).json()["copies"], 1, "only that of the feed");
        let parked = leat.show("s/parked").await["parked"][0].take();
        assert_eq!(parked["reason"], WITHOUT_ANSWER);
        assert_eq!(parked["event"]["body"], "poison");
        sweep_for_days(&leat).await;
        assert_eq!(holders(&leat).await, [""; 0]);

        // The removed answer is no loss, and a restore applies the erasures that later generations know.
        let later = earlier_backup.save(&leat.service, None, Copies::Changes);
        assert_eq!(later.await.unwrap().generation.damage.count, 0);
        let first = earlier_backup.list().await.unwrap().generations.into_iter();
        let first = first.filter_map(|generation| generation.finished_at).min();
        let at_ms = rfc3339_ms(&first.unwrap());
        let new = Setup::on(Faulty::over(timed(&Clock::system())));
        let selection = Selection::Store;
        let older = earlier_backup.restore(&new.service, selection, at_ms).await;
        older
            .unwrap()
            .run(Expired::Keep, Mode::Apply)
            .await
            .unwrap();
        assert_eq!(parked_reasons(&new).await, json!([WITHOUT_ANSWER]));
        assert_eq!(holders(&new).await, [""; 0]);
    }
}

#[apply(simulated_test!)]
async fn an_answer_from_after_an_erasure_outlasts_its_cleanup() {
    let settings = json!({"url": "quotes", "park_after": 1});
    let leat = Setup::following(&["ann", "poison"], settings).await;
    wait(30).await;
    erase(&leat, 0).await;
    leat.client.append_bodies("a", &["good", "poison"]).await;
    wait(30).await;
    sweep_for_days(&leat).await;
    let with_answer = format!("{WITHOUT_ANSWER}: unknown address: poison");
    assert_eq!(
        parked_reasons(&leat).await,
        json!([WITHOUT_ANSWER, with_answer])
    );
}

#[apply(simulated_test!)]
async fn an_erasure_in_another_stream_removes_the_answer_of_a_failed_or_running_call() {
    // The slow receiver answers after the erasure.
    for (url, seconds) in [("looks up", 30), ("looks up slow", 2)] {
        let leat = Setup::following(&["poison"], json!({"url": url})).await;
        leat.client.append_bodies("customers", &["ann"]).await;
        wait(seconds).await;
        leat.change(json!({"paused": true})).await;
        erase_in(&leat, "customers", 0).await;
        wait(30).await;
        let failed = leat.show("s").await["failed_batch"].take();
        assert_eq!(
            (&failed["status"], &failed["answer"]),
            (&json!(400), &json!(""))
        );
        assert_eq!(holders(&leat).await, [""; 0]);
    }
}

#[apply(simulated_test!)]
async fn an_answer_is_not_parked_if_an_erasure_overtakes_the_parking() {
    let leat = Setup::following(&["poison", "poison"], json!({"url": "looks up"})).await;
    leat.client.append_bodies("customers", &["ann"]).await;
    wait(30).await;
    leat.change(json!({"park": 0})).await;
    wait(30).await;
    leat.change(json!({"paused": true})).await;
    // The append of the copy waits, so that the erasure fences it.
    let delay = Fault::Delay(Duration::from_secs(2));
    leat.faults
        .inject(Operation::Replace, "manifest/", 1, delay);
    tokio::join!(leat.change(json!({"park": 1})), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        erase_in(&leat, "customers", 0).await;
    });
    assert_eq!(
        parked_reasons(&leat).await,
        json!([WITHOUT_ANSWER, WITHOUT_ANSWER])
    );
    sweep_for_days(&leat).await;
    assert_eq!(holders(&leat).await, [""; 0]);
}

#[apply(simulated_test!)]
async fn a_backup_has_no_answer_of_a_failed_call() {
    let leat = Setup::following(&["poison"], json!({"url": "looks up"})).await;
    wait(30).await;
    let store = timed(&Clock::system());
    let backup = Backup::new(store.clone());
    let copies = Copies::Changes;
    backup.save(&leat.service, None, copies).await.unwrap();
    let mut saved = String::new();
    for listed in list_all(&*store, String::new()).await.unwrap() {
        let object = store.get(&listed.key).await.unwrap().unwrap();
        let compressed = object.bytes.get(PACK_HEADER_BYTES..).unwrap_or_default();
        let pack = zstd::stream::decode_all(compressed).unwrap_or_default();
        saved += &String::from_utf8_lossy(&pack);
    }
    assert!(saved.contains(WITHOUT_ANSWER) && !saved.contains(QUOTED));
}
