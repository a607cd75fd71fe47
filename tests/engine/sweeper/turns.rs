//! How the tasks of a sweep share its time, memory and requests.
//!
//! A test makes a task long by holding its requests, and looks at the store in simulated time.

use futures::FutureExt;
use leat::NewEvent;
use leat::store::Operation;
use leat::sweeper::{self, Report};
use leat::types::config::BasinConfig;
use tokio::time::sleep;

use crate::helpers::cluster::{Cluster, Process, SMALL, basin, name, target};
use crate::helpers::fake_store::Fault;
use crate::helpers::feeds::{weekly_feed, with_feed};
use crate::helpers::journals::{eager, streams, with_journal};
use crate::helpers::objects::{count, keys, manifests};
use crate::helpers::sweeps::{
    CHUNK_BYTES, DAY, HOUR, SECOND, add_stream_to_copy, cluster, command, create, fill, keep_for,
    kept_for, sweep_for,
};

/// Sweeps while `checks` runs, and then releases the held requests.
async fn sweep_during(sweeper: &Process, checks: impl Future<Output = ()>) -> Report {
    let sweep = sweeper.sweep_as(sweeper::Options::default()).boxed();
    let (report, ()) = tokio::join!(biased; sweep, async {
        Box::pin(checks).await;
        sweeper.faults.release();
    });
    let report = report.expect("swept");
    assert!(report.failures == 0 && !report.more_is_due, "{report}");
    report
}

/// A store whose streams are due for a merge of 32 chunks each.
async fn with_merges(streams: usize) -> (Cluster, Process) {
    let cluster = cluster();
    let process = cluster.process_with_basin().await;
    for number in 0..streams {
        let stream = format!("merged-{number}");
        create(&process, &stream, kept_for(300 * DAY.as_secs())).await;
        fill(&process, &stream, 32, CHUNK_BYTES).await;
    }
    sleep(2 * DAY).await;
    (cluster, process)
}

/// Adds streams whose chunks must be copied.
async fn add_copies(cluster: &Cluster, streams: usize, chunks: usize) {
    let process = cluster.process_with_basin().await;
    for number in 0..streams {
        add_stream_to_copy(&process, &format!("copied-{number}"), chunks).await;
    }
}

/// A store whose streams have index pages from their fifth chunk on.
fn with_small_pages() -> Cluster {
    let mut cluster = cluster();
    cluster.options.manifest_limits = SMALL;
    cluster
}

#[apply(simulated_test!)]
async fn a_ninth_merge_is_postponed_after_twenty_seconds_and_made_later() {
    let (cluster, _) = with_merges(9).await;
    let markers = keys(&cluster, "due/").await;
    let replaced = async || markers.difference(&keys(&cluster, "due/").await).count();
    let sweeper = cluster.process();
    sweeper.faults.hold(Operation::Put, "data/");
    let checks = async {
        sleep(19 * SECOND).await;
        assert_eq!(replaced().await, 0);
        sleep(2 * SECOND).await;
        assert_eq!(replaced().await, 1);
        assert_eq!(sweeper.faults.count(Operation::Put, "data/"), 8);
    };
    assert_eq!(sweep_during(&sweeper, checks).await.chunks_merged, 9 * 32);
}

#[apply(simulated_test!)]
async fn a_visit_with_copies_does_not_wait_behind_merges_to_build_its_event_index() {
    let (cluster, process) = with_merges(8).await;
    create(&process, "s", kept_for(DAY.as_secs())).await;
    let event = NewEvent::new("logged", "1".repeat(CHUNK_BYTES));
    let appended = process
        .service
        .events()
        .append_events(&target("s"), vec![event], None)
        .await;
    appended.expect("appended").expect("accepted");
    let sweeper = cluster.process();
    sweeper.faults.hold(Operation::Put, "data/");
    let checks = async {
        sleep(SECOND).await;
        keep_for(&process, "s", 30).await;
        sleep(10 * SECOND).await;
        let streams = manifests(&cluster).await;
        assert!(streams.iter().all(|it| it.maintenance.copy.is_none()));
    };
    assert_eq!(sweep_during(&sweeper, checks).await.chunks_copied, 1);
}

#[apply(simulated_test!)]
async fn only_24_streams_with_index_pages_are_copied_at_a_time() {
    let cluster = with_small_pages();
    add_copies(&cluster, 30, 8).await;
    add_stream_to_copy(&cluster.process(), "short", 2).await;
    sleep(DAY + HOUR).await;
    let sweeper = cluster.process();
    sweeper.faults.hold(Operation::Get, "index/");
    let checks = async {
        sleep(SECOND).await;
        assert_eq!(count(&cluster, "data/32d/").await, 2);
        assert_eq!(sweeper.faults.count(Operation::Get, "index/"), 24);
        sleep(20 * SECOND).await;
    };
    let report = sweep_during(&sweeper, checks).await;
    assert_eq!(report.copies_late, 6, "the postponed streams are reported");
    assert_eq!(report.chunks_copied, 30 * 8 + 2);
}

#[apply(simulated_test!)]
async fn visits_send_at_most_128_writes_and_384_other_requests_at_a_time() {
    let cases = [
        (with_small_pages(), Operation::Put, "index/", 128),
        (cluster(), Operation::Copy, "data/", 384),
    ];
    for (cluster, operation, prefix, requests_max) in cases {
        add_copies(&cluster, 26, 28).await;
        let sweeper = cluster.process();
        sweeper.faults.hold(operation, prefix);
        let checks = async {
            sleep(SECOND).await;
            assert_eq!(sweeper.faults.count(operation, prefix), requests_max);
        };
        assert_eq!(sweep_during(&sweeper, checks).await.chunks_copied, 26 * 28);
    }
}

#[apply(simulated_test!)]
async fn a_deleted_stream_is_swept_although_copies_could_fill_all_visits() {
    let cluster = cluster();
    let process = cluster.process_with_basin().await;
    create(&process, "deleted", kept_for(30 * DAY.as_secs())).await;
    fill(&process, "deleted", 2, CHUNK_BYTES).await;
    add_copies(&cluster, 130, 1).await;
    let deleted = process
        .service
        .streams()
        .delete_stream(&basin(), &name("deleted"))
        .await;
    deleted.expect("deleted");
    assert_eq!(count(&cluster, "data/32d/").await, 2);
    let sweeper = cluster.process();
    sweeper.faults.hold(Operation::Copy, "data/");
    let checks = async {
        sleep(SECOND).await;
        assert_eq!(count(&cluster, "data/32d/").await, 0);
    };
    assert_eq!(sweep_during(&sweeper, checks).await.chunks_copied, 130);
}

#[apply(simulated_test!)]
async fn streams_are_swept_beside_the_deletion_of_another_basin() {
    let cluster = cluster();
    let process = cluster.process_with_basin().await;
    let other = "other-basin".try_into().expect("valid");
    let deleter = cluster.process();
    let created = deleter
        .service
        .basins()
        .ensure_basin(&other, BasinConfig::default())
        .await;
    created.expect("created");
    deleter.faults.hold(Operation::List, "catalog/");
    deleter
        .service
        .basin_deletion()
        .delete_basin(&other)
        .await
        .expect("accepted");
    let sweeper = cluster.process();
    sweeper
        .faults
        .inject(Operation::List, "catalog/", 1, Fault::Held);
    let checks = async {
        sleep(SECOND).await;
        assert_eq!(sweeper.faults.count(Operation::List, "catalog/"), 1);
        assert_sweep_goes_on(&cluster, &process).await;
    };
    assert_eq!(sweep_during(&sweeper, checks).await.basins_deleted, 1);
}

#[apply(simulated_test!)]
async fn streams_are_swept_beside_the_settlement_of_a_journal() {
    let mut cluster = cluster();
    cluster.options.journal = Some(eager());
    let server = with_journal(&cluster, &streams(1)).await;
    cluster.options.journal = None;
    fill(&server, "s0", 5, 20).await;
    server.service.close_journal().await;
    sleep(2 * DAY).await;
    let sweeper = cluster.process();
    sweeper.faults.hold(Operation::Delete, "journal/");
    let has_journal = async || {
        let markers = keys(&cluster, "due/").await;
        markers.iter().any(|key| key.contains("journal"))
    };
    let checks = async {
        sleep(SECOND).await;
        assert!(sweeper.faults.count(Operation::Delete, "journal/") > 0);
        assert_sweep_goes_on(&cluster, &cluster.process()).await;
        assert!(has_journal().await);
    };
    sweep_during(&sweeper, checks).await;
    assert!(!has_journal().await);
}

/// Checks that a running sweep copies a new stream, and removes it after its deletion.
async fn assert_sweep_goes_on(cluster: &Cluster, process: &Process) {
    add_stream_to_copy(process, "new", 2).await;
    sleep(21 * SECOND).await;
    assert_eq!(count(cluster, "data/32d/").await, 2);
    let deleted = process
        .service
        .streams()
        .delete_stream(&basin(), &name("new"))
        .await;
    deleted.expect("deleted");
    sleep(21 * SECOND).await;
    assert_eq!(count(cluster, "data/32d/").await, 0);
}

#[apply(simulated_test!)]
async fn copies_wait_at_most_ten_seconds_for_feeds_and_subscriptions() {
    for prefix in ["feed-markers/", "subscriptions/"] {
        let cluster = cluster();
        let process = with_feed(&cluster, &weekly_feed()).await;
        add_stream_to_copy(&process, "s", 3).await;
        command(&process, "s", "trim", 1_u64.to_be_bytes().to_vec()).await;
        sleep(HOUR).await;
        assert_eq!(count(&cluster, "data/4d/").await, 3);
        let sweeper = cluster.process();
        sweeper.faults.hold(Operation::List, prefix);
        let checks = async {
            sleep(11 * SECOND).await;
            assert!(sweeper.faults.count(Operation::List, prefix) > 0);
            assert_eq!(count(&cluster, "data/4d/").await, 0, "{prefix}");
        };
        sweep_during(&sweeper, checks).await;
        // The same sweep removes the trimmed chunk, once the feed has its record.
        assert_eq!(count(&cluster, "data/32d/").await, 2, "{prefix}");
    }
}

#[apply(simulated_test!)]
async fn the_removal_of_tokens_ends_with_the_time_of_the_sweep() {
    let cluster = cluster();
    let sweeper = cluster.process();
    sweeper.faults.hold(Operation::List, "tokens/");
    let sweep = Box::pin(sweep_for(&sweeper, 2 * SECOND));
    tokio::time::timeout(4 * SECOND, sweep)
        .await
        .expect("ended");
    assert!(sweeper.faults.count(Operation::List, "tokens/") > 0);
}
