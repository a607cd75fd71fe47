//! Subscriptions of streams that are deleted when they are empty.

use leat::store::Operation;
use leat::types::time::Clock;
use serde_json::{Value, json};

use super::{Setup, wait};
use crate::fake_store::{Fault, Faulty, timed};

const HOUR: u64 = 3_600;
const ENTRIES: &str = "subscriptions/entries/";

/// A server without a feed, whose stream `a` has one record, and is deleted when that has expired.
async fn with_brief_stream() -> Setup {
    let leat = Setup::on(Faulty::over(timed(&Clock::system())));
    let brief =
        json!({"retention_policy": {"age": HOUR}, "delete_on_empty": {"min_age_secs": 300}});
    let config = json!({"create_stream_on_append": true, "default_stream_config": brief});
    leat.client.create_basin(config).await;
    leat.client.append_bodies("a", &["1"]).await;
    leat
}

fn settings() -> Value {
    json!({"url": "ok", "stream": "a"})
}

/// Sweeps once an hour, and returns whether the stream still exists.
async fn exists_after(leat: &Setup, hours: u64) -> bool {
    for _ in 0..hours {
        wait(HOUR).await;
        assert_eq!(leat.sweep().await, 0);
    }
    leat.client.get("/streams/a").send().await.status == 200
}

#[apply(simulated_test!)]
async fn an_empty_stream_is_visited_daily_until_its_last_subscription_is_gone() {
    let leat = with_brief_stream().await;
    for name in ["s", "other"] {
        leat.of_basin("PUT", name, settings()).await.is(201);
    }
    assert!(exists_after(&leat, 3).await);
    let commits = || leat.faults.count(Operation::Replace, "manifest/");
    let before = commits();
    assert!(exists_after(&leat, 72).await);
    assert!(commits() - before <= 3, "{}", commits() - before);

    leat.of_basin("DELETE", "other", Value::Null).await.is(204);
    assert!(exists_after(&leat, 26).await);
    leat.client.append_bodies("a", &["2"]).await;
    assert_eq!(leat.positions("ok").await, json!([[1]]));

    leat.of_basin("DELETE", "s", Value::Null).await.is(204);
    assert!(!exists_after(&leat, 26).await);
}

#[apply(simulated_test!)]
async fn appends_to_a_spared_stream_write_no_due_marker() {
    let leat = with_brief_stream().await;
    leat.of_basin("PUT", "s", settings()).await.is(201);
    assert!(exists_after(&leat, 3).await);
    // The first record needs a visit for its expiry, as in any stream with a retention.
    leat.client.append_bodies("a", &["2"]).await;
    let markers = leat.faults.count(Operation::Put, "due/");
    for _ in 0..5 {
        wait(600).await;
        leat.client.append_bodies("a", &["3"]).await;
    }
    assert_eq!(leat.faults.count(Operation::Put, "due/"), markers);
}

#[apply(simulated_test!)]
async fn an_empty_stream_is_deleted_although_the_end_of_its_subscription_has_left_its_flag() {
    let leat = with_brief_stream().await;
    leat.of_basin("PUT", "s", settings()).await.is(201);
    assert!(exists_after(&leat, 3).await);
    // Without deliveries, no round clears the flag.
    leat.stop.send_replace(true);
    wait(10).await;
    leat.faults
        .inject(Operation::Replace, "manifest/", usize::MAX, Fault::Refused);
    leat.of_basin("DELETE", "s", Value::Null).await.is(204);
    leat.faults.heal();
    assert!(exists_after(&leat, 2).await);
    assert!(!exists_after(&leat, 24).await);
}

#[apply(simulated_test!)]
async fn a_creation_fails_until_it_has_protected_its_stream() {
    let leat = with_brief_stream().await;
    leat.faults
        .inject(Operation::Replace, "manifest/", usize::MAX, Fault::Refused);
    let failed = leat.of_basin("PUT", "s", settings()).await;
    failed.refused(500, "storage", "repeat the request");
    leat.faults.heal();
    leat.of_basin("PUT", "s", settings()).await.is(200);
    assert!(exists_after(&leat, 3).await);
}

#[apply(simulated_test!)]
async fn a_creation_fails_if_the_sweeper_deletes_its_stream_meanwhile() {
    let leat = with_brief_stream().await;
    wait(2 * HOUR).await;
    leat.faults.hold(Operation::Put, ENTRIES);
    let sweep = async {
        leat.faults.seen(1, Operation::Put, ENTRIES).await;
        assert_eq!(leat.sweep().await, 0);
        leat.faults.release();
    };
    let (created, ()) = tokio::join!(leat.of_basin("PUT", "s", settings()), sweep);
    created.refused(404, "stream_not_found", "`a`");
}
