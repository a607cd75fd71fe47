//! Erased events in deliveries and among parked events.

use std::time::Duration;

use leat::{api::ApiOptions, store::Operation};
use serde_json::json;

use super::{Setup, column, wait};
use crate::{faulty::Fault, support::client::Client};

/// Erases a record of the stream `a` through another server.
async fn erase(leat: &Setup, position: u64) {
    let other = Client::embedded(leat.store.clone(), ApiOptions::default());
    other.post("/streams/a/erase").json(&json!({"positions": [position]})).send().await.is(200);
}

#[apply(simulated_test!)]
async fn the_next_attempt_sends_the_erased_event() {
    for (field, value) in [("prefix", ""), ("stream", "a")] {
        let leat = Setup::new().await;
        leat.client.append_bodies("a", &["poison"]).await;
        leat.of_basin("PUT", "s", json!({"url": "picky", "position": 0, field: value})).await.is(201);
        wait(30).await;
        assert!(json!(leat.calls("picky").await).to_string().contains("poison"));
        erase(&leat, 0).await;
        wait(600).await;
        assert!(json!(leat.calls("picky").await.last()).to_string().contains("leat-erased"));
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
    leat.faults.inject(Operation::Replace, "manifest/", 1, Fault::Delay(Duration::from_secs(2)));
    tokio::join!(leat.change(json!({"park": 1})), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        erase(&leat, 1).await;
    });
    leat.change(json!({"park": 2})).await;
    let parked = leat.show("s/parked").await["parked"].clone();
    assert_eq!(column(&column(&parked, "event"), "body"), json!(["", "", "poison"]));
    assert_eq!(parked[0]["reason"], json!(null));
}
