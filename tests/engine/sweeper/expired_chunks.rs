//! Chunks that a lifecycle rule deletes while no sweeper runs.

use std::time::Duration;

use leat::runtime::progress::Progress;
use leat::store::Operation;
use leat::types::config::{RetentionPolicy, StreamConfigLayer};

use crate::helpers::cluster::{Cluster, Process, SMALL, basin, name};
use crate::helpers::fake_store::Fault;
use crate::helpers::objects::{assert_tidy, inspector};

const HOUR: RetentionPolicy = RetentionPolicy::Age(3_600);

async fn set_retention(process: &Process, retention: RetentionPolicy) {
    let config = StreamConfigLayer {
        retention_policy: Some(retention),
        ..StreamConfigLayer::default()
    };
    process
        .service
        .streams()
        .ensure_config(&basin(), &name("s"), config)
        .await
        .expect("configured");
}

/// A stream with a retention of an hour, whose chunks soon need index pages.
async fn stream() -> (Cluster, Process) {
    let mut cluster = Cluster::timed();
    cluster.options.manifest_limits = SMALL;
    let process = cluster.process_with_basin().await;
    set_retention(&process, HOUR).await;
    (cluster, process)
}

/// Appends chunks with one record each, and returns the key of the last.
async fn append_chunks(process: &Process, count: usize) -> String {
    for _ in 0..count {
        process
            .append("s", &[&"x".repeat(2_000)])
            .await
            .expect("appended");
    }
    let mut keys = process.faults.log().into_iter().map(|(_, key)| key);
    keys.rfind(|key| key.starts_with("data/")).expect("a chunk")
}

/// Advances the clock of the cluster, and that of an inspector.
async fn wait_days(cluster: &Cluster, days: u64) {
    let ms = days * 86_400_000;
    cluster.clock.advance_ms(ms);
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

async fn problems(cluster: &Cluster) -> usize {
    let verification = inspector(&cluster.process())
        .verify(None, None, Progress::default())
        .await;
    verification.expect("verified").problems.len()
}

async fn intact_records(cluster: &Cluster) -> u64 {
    let verification = inspector(&cluster.process())
        .verify(None, None, Progress::default())
        .await;
    verification.expect("verified").records
}

#[apply(simulated_test!)]
async fn a_longer_retention_brings_back_only_the_records_that_are_still_stored() {
    let (cluster, process) = stream().await;
    append_chunks(&process, 41).await;
    wait_days(&cluster, 3).await;
    append_chunks(&process, 10).await;
    wait_days(&cluster, 2).await;
    assert_eq!(problems(&cluster).await, 0);

    set_retention(&process, RetentionPolicy::Infinite).await;
    assert_eq!(cluster.process().bodies("s").await.len(), 10);
    assert_eq!(problems(&cluster).await, 0);
    assert_eq!(process.sweep().await.expect("swept").failures, 0);
    wait_days(&cluster, 5).await;
    assert_eq!(cluster.process().bodies("s").await.len(), 10);
    // The writer has uploaded an index page that it never committed.
    wait_days(&cluster, 400).await;
    process.sweep().await.expect("swept");
    assert_tidy(&cluster).await;
}

#[apply(simulated_test!)]
async fn a_longer_retention_keeps_the_stored_records_before_a_gap() {
    let (cluster, process) = stream().await;
    let chunk = append_chunks(&process, 20).await;
    append_chunks(&process, 2).await;
    wait_days(&cluster, 1).await;
    cluster.store.delete(&chunk).await.expect("deleted");
    set_retention(&process, RetentionPolicy::Infinite).await;
    assert_eq!(process.sweep().await.expect("swept").failures, 1);
    assert_eq!(intact_records(&cluster).await, 21);
    assert_eq!(problems(&cluster).await, 1);
}

#[apply(simulated_test!)]
async fn undoing_a_shorter_retention_keeps_the_history_that_no_lifecycle_rule_covers() {
    let (cluster, process) = stream().await;
    set_retention(&process, RetentionPolicy::Infinite).await;
    append_chunks(&process, 10).await;
    set_retention(&process, HOUR).await;
    append_chunks(&process, 1).await;
    wait_days(&cluster, 5).await;
    set_retention(&process, RetentionPolicy::Infinite).await;
    assert_eq!(process.sweep().await.expect("swept").failures, 1);
    assert_eq!(intact_records(&cluster).await, 10);
    assert_eq!(problems(&cluster).await, 1);
}

#[apply(simulated_test!)]
async fn a_missing_chunk_that_no_lifecycle_rule_covers_remains_damage() {
    let (cluster, process) = stream().await;
    set_retention(&process, RetentionPolicy::Infinite).await;
    let chunk = append_chunks(&process, 1).await;
    set_retention(&process, HOUR).await;
    wait_days(&cluster, 1).await;
    cluster.store.delete(&chunk).await.expect("deleted");
    set_retention(&process, RetentionPolicy::Infinite).await;
    assert!(cluster.process().read_all("s", 0).await.is_err());
}

#[apply(simulated_test!)]
async fn a_longer_retention_checks_few_chunks_of_a_long_log() {
    for (gone, stored) in [(1, 200), (64, 140), (101, 100), (200, 1)] {
        let mut cluster = Cluster::timed();
        cluster.options.manifest_limits = SMALL;
        cluster.options.manifest_limits.page_refs_max = 16;
        let process = cluster.process_with_basin().await;
        set_retention(&process, HOUR).await;
        append_chunks(&process, gone).await;
        wait_days(&cluster, 2).await;
        append_chunks(&process, stored).await;
        wait_days(&cluster, 3).await;
        let operator = cluster.process();
        set_retention(&operator, RetentionPolicy::Infinite).await;
        let checks = operator.faults.count(Operation::GetRange, "data/");
        assert!(checks <= 36, "{checks} checks for {gone} missing chunks");
        assert_eq!(cluster.process().bodies("s").await.len(), stored);
    }
}

#[apply(simulated_test!)]
async fn a_missing_chunk_that_has_not_expired_remains_damage() {
    let (cluster, process) = stream().await;
    append_chunks(&process, 3).await;
    wait_days(&cluster, 5).await;
    let chunk = append_chunks(&process, 1).await;
    cluster.store.delete(&chunk).await.expect("deleted");
    assert_eq!(problems(&cluster).await, 1);
    set_retention(&process, RetentionPolicy::Infinite).await;
    assert_eq!(problems(&cluster).await, 1);
    assert!(cluster.process().read_all("s", 0).await.is_err());
}

#[apply(simulated_test!)]
async fn chunks_that_were_copied_for_another_extension_are_not_taken_for_expired() {
    let (cluster, process) = stream().await;
    append_chunks(&process, 3).await;
    wait_days(&cluster, 1).await;
    let slow = cluster.process();
    slow.faults
        .inject(Operation::GetRange, "data/", 3, Fault::Held);
    let overtake = async {
        slow.faults.seen(3, Operation::GetRange, "data/").await;
        set_retention(&process, RetentionPolicy::default()).await;
        assert_eq!(process.sweep().await.expect("swept").chunks_copied, 3);
        slow.faults.release();
    };
    tokio::join!(set_retention(&slow, RetentionPolicy::Infinite), overtake);
    assert_eq!(cluster.process().bodies("s").await.len(), 3);
    let config = process
        .service
        .streams()
        .stream_config(&basin(), &name("s"))
        .await;
    assert_eq!(
        config.expect("found").retention_policy,
        RetentionPolicy::Infinite
    );
}

#[apply(simulated_test!)]
async fn a_survivor_among_missing_chunks_costs_no_unexpired_record() {
    let (cluster, process) = stream().await;
    let survivor = append_chunks(&process, 2).await;
    let stored = cluster.store.get(&survivor).await.expect("readable");
    append_chunks(&process, 40).await;
    wait_days(&cluster, 5).await;
    let written = cluster
        .store
        .put(&survivor, stored.expect("there").bytes)
        .await;
    written.expect("written");
    append_chunks(&process, 10).await;
    set_retention(&process, RetentionPolicy::Infinite).await;
    assert_eq!(cluster.process().bodies("s").await.len(), 10);
    assert_eq!(problems(&cluster).await, 0);
}
