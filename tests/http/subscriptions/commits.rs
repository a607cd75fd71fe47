//! Commits of a subscription that are slow or fail.

use std::time::Duration;

use leat::store::Operation;
use serde_json::json;

use super::wakes::{claim, done, report, with_work};
use super::{Setup, wait};
use crate::faulty::Fault;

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
async fn a_delivery_whose_outcome_was_not_stored_is_repeated() {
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
    assert_eq!(leat.positions("ok").await, json!([[0, 1]]));
    assert_eq!(leat.show("s").await["position"], 2);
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
