//! Erased events in deliveries and among parked events.

use std::time::Duration;

use leat::api::ApiOptions;
use leat::store::{Operation, Store};
use serde_json::json;

use super::{Setup, column, wait};
use crate::{faulty::Fault, support::client::Client};

/// Erases a record of the stream `a` through another server.
async fn erase(leat: &Setup, position: u64) {
    let other = Client::embedded(leat.store.clone(), ApiOptions::default());
    other
        .post("/streams/a/erase")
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
        json!({"bodies": false}),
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
