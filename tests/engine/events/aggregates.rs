//! A stream of events for each aggregate: the requests of its first command, its visits, and crashes during its creation.

use std::time::Duration;

use leat::store::Operation::{Create, Get, List, Put, Replace};
use leat::types::config::{BasinConfig, RetentionPolicy};
use leat::types::time::monotonic;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use crate::helpers::cluster::{Cluster, Process, ROUND_TRIP, basin, distant};
use crate::helpers::fake_store::Fault;
use crate::helpers::feeds::sweep_after;
use crate::helpers::objects::{count, lose, manifest, manifests};
use crate::helpers::requests::call_path;
use crate::helpers::sweeps::{DAY, create, kept_for, sweep};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// Appends an event with so many bytes of data, and returns the status.
async fn append(process: &Process, stream: &str, bytes: usize) -> u16 {
    let body = json!({"events": [{"type": "paid", "data": "x".repeat(bytes)}]});
    let path = format!("{stream}/events");
    call_path(process, "POST", &path, &body).await.0
}

/// Sends the two reads of a command to the stream `s`.
async fn read(process: &Process) -> (u16, Value) {
    let reads = json!([{"query": [{"tags": ["command:1"]}]}, {"query": [{"types": ["paid"]}]}]);
    call_path(process, "POST", "s/events/query", &json!({"reads": reads})).await
}

async fn visits_after(cluster: &Cluster, days: u64) -> u64 {
    cluster.clock.advance_ms(days * DAY_MS);
    sweep(&cluster.process()).await.streams_visited
}

async fn assert_loss_is_noticed(cluster: &Cluster) {
    lose(cluster, "manifest/").await;
    let process = cluster.process();
    // Only the first request has to load the basin before the manifest.
    for _ in 0..2 {
        assert_eq!(read(&process).await.0, 500);
        assert_eq!(append(&process, "s", 1).await, 500);
    }
}

#[apply(simulated_test!)]
async fn a_first_command_takes_eight_round_trips_and_two_listings() {
    let cluster = Cluster::new();
    cluster.process_with_basin().await;
    let process = distant(&cluster);
    assert_eq!(append(&process, "earlier", 1).await, 200);
    let listings = process.faults.count(List, "");
    let began = monotonic();
    let trips = || (monotonic() - began).as_millis() / ROUND_TRIP.as_millis();

    let (_, response) = read(&process).await;
    assert_eq!(response["pages"][1]["events"], json!([]));
    assert_eq!(trips(), 2);
    assert_eq!(append(&process, "s", 1).await, 200);
    assert_eq!(trips(), 8);
    assert_eq!(process.faults.count(List, "") - listings, 2);
}

#[apply(simulated_test!)]
async fn the_appends_that_share_a_creation_respond_only_after_its_one_note() {
    let cluster = Cluster::new();
    cluster.process_with_basin().await;
    let process = cluster.process();
    let slow_note = Duration::from_millis(200);
    let faults = &process.faults;
    faults.inject(Put, "index/", usize::MAX, Fault::Delay(slow_note));
    faults.inject(Create, "manifest/", 1, Fault::Delay(ROUND_TRIP));
    let first_append = async || {
        assert_eq!(append(&process, "s", 1).await, 200);
        assert_eq!(count(&cluster, "index/").await, 1);
    };
    let during_creation = async {
        sleep(ROUND_TRIP / 2).await;
        assert_eq!(faults.count(Put, "index/"), 0);
    };
    tokio::join!(first_append(), first_append(), during_creation);
    assert_eq!(faults.count(Put, "index/"), 1);
}

#[apply(simulated_test!)]
async fn a_first_append_that_finds_a_loss_leaves_no_entry_or_marker() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    assert_eq!(append(&process, "s", 1).await, 200);
    let markers = count(&cluster, "due/").await;
    assert_loss_is_noticed(&cluster).await;
    assert_eq!(count(&cluster, "catalog/").await, 1);
    assert_eq!(count(&cluster, "due/").await, markers);
}

#[apply(simulated_test!)]
async fn a_first_append_obeys_the_current_basin_and_not_the_cached_one() {
    for (is_recreated, creates) in [(false, false), (false, true), (true, false), (true, true)] {
        let cluster = Cluster::timed();
        let other = cluster.process_with_basin().await;
        let process = cluster.process();
        assert_eq!(read(&process).await.0, 200);
        if is_recreated {
            other
                .service
                .basin_deletion()
                .delete_basin(&basin())
                .await
                .expect("deleted");
            sleep(Duration::from_secs(10)).await;
        }
        let mut config = BasinConfig {
            create_stream_on_append: creates,
            ..BasinConfig::default()
        };
        config.default_stream_config.delete_on_empty_min_age_secs = Some(77);
        let changed = other.service.basins().ensure_basin(&basin(), config).await;
        changed.expect("changed");

        let status = append(&process, "s", 1).await;
        if creates {
            let config = manifest(&cluster).await.config;
            assert_eq!((status, config.delete_on_empty_min_age_secs), (200, 77));
            assert_eq!(config.retention_policy, RetentionPolicy::Infinite);
        } else {
            assert_eq!((status, process.faults.count(Create, "")), (404, 0));
        }
    }
}

#[apply(simulated_test!)]
async fn a_short_stream_is_visited_yearly_until_it_has_a_chunk() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    for _ in 0..2 {
        for _ in 0..11 {
            assert_eq!(append(&process, "s", 1).await, 200);
            assert_eq!(visits_after(&cluster, 33).await, 0);
        }
        assert_eq!(visits_after(&cluster, 3).await, 1);
    }
    assert_eq!(process.faults.count(Put, "due/0"), 1);
    cluster.clock.advance_ms(DAY_MS);
    assert_eq!(append(&process, "s", 100_000).await, 200);
    assert_eq!(visits_after(&cluster, 31).await, 1);
}

#[apply(simulated_test!)]
async fn streams_below_their_first_segment_are_visited_side_by_side_without_index_work() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    for number in 0..30 {
        assert_eq!(append(&process, &format!("s{number}"), 1).await, 200);
    }
    cluster.clock.advance_ms(366 * DAY_MS);
    let sweeper = cluster.process();
    sweeper.faults.hold(Replace, "manifest/");
    let count_commits = async {
        sleep(Duration::from_millis(50)).await;
        assert_eq!(sweeper.faults.count(Replace, "manifest/"), 30);
        sweeper.faults.release();
    };
    tokio::join!(sweep(&sweeper), count_commits);
    assert_eq!(sweeper.faults.count(List, "index/"), 30, "only for orphans");
}

#[apply(simulated_test!)]
async fn the_weekly_check_undoes_or_completes_a_creation_that_stops_at_any_request() {
    let mut is_complete = false;
    for requests in 0..14 {
        let cluster = Cluster::timed();
        let dying = cluster.process_with_basin().await;
        dying.faults.die_after(requests, Fault::DropAfterApply);
        is_complete = timeout(Duration::from_secs(60), append(&dying, "s", 1)).await == Ok(200);
        sweep_after(&cluster, 9).await;
        for listed in manifests(&cluster).await {
            assert!(listed.header.is_live(), "after {requests} requests");
        }
        assert_eq!(append(&cluster.process(), "s", 1).await, 200);
        assert_loss_is_noticed(&cluster).await;
    }
    assert!(is_complete, "some requests are never the last");
}

/// A stream with a retention has no catalog marker.
#[apply(simulated_test!)]
async fn a_visit_adds_a_missing_note() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    create(&process, "s", kept_for(100 * DAY.as_secs())).await;
    process
        .faults
        .inject(Put, "index/", usize::MAX, Fault::Refused);
    assert_eq!(append(&process, "s", 1).await, 200);
    assert_eq!(count(&cluster, "index/").await, 0);
    assert_eq!(visits_after(&cluster, 31).await, 1);
    assert_loss_is_noticed(&cluster).await;
}

#[apply(simulated_test!)]
async fn a_slow_check_leaves_no_note_for_a_purged_stream() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    assert_eq!(append(&process, "s", 1).await, 200);
    cluster.clock.advance_ms(9 * DAY_MS);
    let slow = cluster.process();
    slow.faults.hold(Get, "index/");
    let purge = async {
        slow.faults.seen(1, Get, "index/").await;
        call_path(&process, "DELETE", "s", &Value::Null).await;
        sweep_after(&cluster, 1).await;
        sweep_after(&cluster, 2).await;
        slow.faults.release();
    };
    tokio::join!(sweep(&slow), purge);
    assert_eq!(count(&cluster, "index/").await, 0);
}
