//! Commits of a subscription that are slow or fail.

use std::time::Duration;

use leat::store::Operation;
use serde_json::json;

use super::wakes::{claim, done, report, with_work};
use super::{Setup, wait};
use crate::fake_store::Fault;

const DOCUMENTS: &str = "subscriptions/documents/";

#[apply(simulated_test!)]
async fn nothing_is_sent_before_its_commit_or_after_a_conflict() {
    let leat = Setup::new().await;
    leat.of_basin("PUT", "s", json!({"url": "ok"}))
        .await
        .is(201);
    wait(1).await;
    leat.faults.inject(
        Operation::Replace,
        DOCUMENTS,
        1,
        Fault::Delay(Duration::from_secs(1)),
    );
    leat.client.append_bodies("a", &["1"]).await;
    leat.faults.seen(1, Operation::Replace, DOCUMENTS).await;
    leat.of_basin("PATCH", "s", json!({"paused": true}))
        .await
        .is(200);
    wait(10).await;
    assert_eq!(leat.positions("ok").await, json!([]));
    leat.of_basin("PATCH", "s", json!({"paused": false}))
        .await
        .is(200);
    assert_eq!(leat.positions("ok").await, json!([[0, 1]]));
}

#[apply(simulated_test!)]
async fn an_outcome_is_stored_after_an_outage_without_a_second_delivery() {
    let leat = Setup::new().await;
    leat.of_basin("PUT", "s", json!({"url": "ok"}))
        .await
        .is(201);
    wait(1).await;
    leat.faults.inject_after(
        (1, usize::MAX),
        Operation::Replace,
        DOCUMENTS,
        Fault::Unavailable,
    );
    leat.client.append_bodies("a", &["1"]).await;
    wait(120).await;
    assert_eq!(leat.positions("ok").await, json!([[0, 1]]));
    leat.faults.heal();
    wait(120).await;
    assert_eq!(leat.positions("ok").await, json!([]));
    assert_eq!(leat.show("s").await["position"], 2);
}

#[apply(simulated_test!)]
async fn a_server_that_stops_during_an_outage_leaves_its_batch_to_another() {
    let leat = Setup::following(&["1"], json!({"url": "slow"})).await;
    assert_eq!(leat.positions("slow").await, json!([[0]]));
    leat.faults.inject(
        Operation::Replace,
        DOCUMENTS,
        usize::MAX,
        Fault::Unavailable,
    );
    wait(60).await;
    leat.stop.send_replace(true);
    wait(10).await;
    assert!(leat.stop.is_closed());
    leat.faults.heal();
    let other = Setup::on(leat.faults.clone());
    assert_eq!(other.positions("slow").await, json!([[0]]));
}

#[apply(simulated_test!)]
async fn a_lease_that_its_commit_has_used_up_sends_nothing_and_the_next_one_is_longer() {
    let leat = Setup::following(&["1"], json!({"url": "ok", "timeout_ms": 1_000})).await;
    assert_eq!(leat.positions("ok").await, json!([[0]]));
    let slow = Fault::Delay(Duration::from_millis(3_500));
    leat.faults
        .inject(Operation::Replace, DOCUMENTS, usize::MAX, slow);
    leat.client.append_bodies("a", &["2"]).await;
    wait(5).await;
    assert_eq!(leat.positions("ok").await, json!([]));
    wait(20).await;
    assert_eq!(leat.positions("ok").await, json!([[1]]));
    assert_eq!(leat.show("s").await["last_error"], json!(null));
}

#[apply(simulated_test!)]
async fn a_probe_ends_within_its_lease_so_that_no_other_server_replaces_the_failure() {
    let settings = json!({"url": "hangs", "timeout_ms": 5_000, "park_after": 1});
    let leat = Setup::following(&["1"], settings).await;
    wait(1).await;
    let _other = Setup::on(leat.faults.clone());
    wait(18).await;
    assert_eq!(leat.show("s").await["failures"], 2);
}

#[apply(simulated_test!)]
async fn a_slow_report_does_not_end_the_next_wake() {
    let leat = with_work().await;
    wait(1).await;
    let first = claim(&leat).await.is(200).json();
    wait(1).await;
    let commits = leat.faults.count(Operation::Replace, DOCUMENTS);
    leat.faults.inject(
        Operation::Replace,
        DOCUMENTS,
        1,
        Fault::Delay(Duration::from_secs(1)),
    );
    let meanwhile = async {
        leat.faults
            .seen(commits + 1, Operation::Replace, DOCUMENTS)
            .await;
        report(&leat, "release", &first, json!({})).await.is(204);
        claim(&leat).await.is(200).json()
    };
    let (slow, second) = tokio::join!(report(&leat, "ack", &first, done("chats/a", 2)), meanwhile);
    slow.refused(409, "fenced", "ended");
    report(&leat, "ack", &second, done("chats/a", 2))
        .await
        .is(200);
}
