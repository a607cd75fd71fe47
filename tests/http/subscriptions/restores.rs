//! A restore attaches a subscription only to the stream that it has followed.

use leat::api::ApiOptions;
use leat::backup::{Backup, Copies, Expired, Mode, Selection};
use leat::service::{Options, Service};
use leat::types::{name::BasinName, time::Clock};
use serde_json::{Value, json};

use super::{Setup, wait};
use crate::support::client::Client;
use crate::timed::Timed;

async fn save(leat: &Setup) -> Backup {
    let backup = Backup::new(Timed::by(&Clock::system()));
    backup
        .save(&leat.service, None, Copies::Changes)
        .await
        .unwrap();
    backup
}

async fn replace_stream(leat: &Setup) {
    leat.client.delete("/streams/a").send().await.is(202);
    wait(1).await;
    leat.client.append_bodies("a", &["new"; 8]).await;
}

/// Restores the basin, and returns the number of its restored subscriptions.
async fn restore(backup: &Backup, target: &Service) -> u64 {
    let basin = Selection::Container((&BasinName::try_from("test-basin").unwrap()).into());
    let restore = backup.restore(target, basin, None).await.unwrap();
    let plan = restore.run(Expired::Keep, Mode::DryRun).await.unwrap();
    let report = restore.run(Expired::Keep, Mode::Apply).await.unwrap();
    assert_eq!(plan.subscriptions, report.subscriptions, "{plan}");
    report.subscriptions
}

#[apply(simulated_test!)]
async fn a_subscription_that_had_ended_with_its_stream_is_not_restored() {
    let leat = Setup::following(&["old"; 5], json!({"url": "ok"})).await;
    replace_stream(&leat).await;
    leat.of_basin("PUT", "later", json!({"url": "ok", "stream": "a"}))
        .await
        .is(201);
    let backup = save(&leat).await;

    let store = Timed::by(&Clock::system());
    assert_eq!(
        restore(
            &backup,
            &Service::new(store.clone(), Clock::system(), Options::default())
        )
        .await,
        1
    );
    let client = Client::embedded(store, ApiOptions::default());
    client
        .get("/basins/test-basin/subscriptions/s")
        .send()
        .await
        .is(404);
    client
        .get("/basins/test-basin/subscriptions/later")
        .send()
        .await
        .is(200);
}

#[apply(simulated_test!)]
async fn a_subscription_is_not_restored_for_a_stream_that_has_taken_the_name_since_the_backup() {
    let leat = Setup::following(&["old"; 5], json!({"url": "ok"})).await;
    wait(1).await;
    let backup = save(&leat).await;
    replace_stream(&leat).await;
    assert_eq!(restore(&backup, &leat.service).await, 0);
    leat.of_basin("GET", "s", Value::Null).await.is(404);
}
