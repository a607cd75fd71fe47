//! Copies of removed records leave the store in time: spare chunks, and earlier manifests and abandoned submissions in
//! the express store.
//!
//! All sweeps have the options of production.

use std::time::Duration;

use leat::service::durable::Precondition;
use leat::service::durable::StreamSnapshot;
use leat::storage::{format::manifest::Manifest, key};
use leat::store::Operation;
use leat::types::config::StreamConfigLayer;
use leat::types::durable::ContentType;
use leat::types::id::ObjectId;
use leat::types::record::AppendInput;
use tokio::time::sleep;

use crate::helpers::cluster::{Cluster, Process, basin, name, record};
use crate::helpers::durable_streams::{at, new, post};
use crate::helpers::erasure::{secret, secrets_in};
use crate::helpers::fake_store::Fault;
use crate::helpers::objects::count;
use crate::helpers::sweeps::{
    CHUNK_BYTES, DAY, HOUR, cluster, command, create, fill, keep_for, kept_for, sweep,
};

/// Size of a record that fills more than half of an inline tail.
const LONG_TAIL_BYTES: usize = 600;

fn padded_secret(bytes: usize) -> String {
    format!("{:bytes$}", secret(1))
}

/// Creates the stream `s` with a secret of this size.
async fn with_secret(cluster: &Cluster, config: StreamConfigLayer, bytes: usize) -> Process {
    let process = cluster.process_with_basin().await;
    create(&process, "s", config).await;
    let appended = process.append("s", &[&padded_secret(bytes)]).await;
    appended.expect("appended");
    process.service.wait_until_idle().await;
    process
}

async fn with_spare_chunk(config: StreamConfigLayer) -> Cluster {
    let cluster = cluster();
    with_secret(&cluster, config, LONG_TAIL_BYTES).await;
    assert_eq!(count(&cluster, "data/").await, 1);
    cluster
}

async fn trim(cluster: &Cluster, to: u64) {
    let process = cluster.process();
    command(&process, "s", "trim", to.to_be_bytes().to_vec()).await;
    process.service.wait_until_idle().await;
}

/// Sweeps four times an hour. Then no object may have a secret.
async fn assert_gone_within(cluster: &Cluster, time: Duration) {
    for _ in 0..4 * time.as_secs() / HOUR.as_secs() {
        sleep(HOUR / 4).await;
        sweep(&cluster.process()).await;
    }
    let secrets = secrets_in(&*cluster.store).await;
    assert!(secrets.is_empty(), "{secrets:?}");
}

#[apply(simulated_test!)]
async fn a_spare_chunk_goes_with_its_trimmed_records() {
    for later_chunks in [0, 2] {
        let cluster = with_spare_chunk(kept_for(90 * DAY.as_secs())).await;
        fill(&cluster.process(), "s", later_chunks, CHUNK_BYTES).await;
        trim(&cluster, 1).await;
        assert_gone_within(&cluster, 26 * HOUR).await;
        assert_eq!(cluster.process().bodies("s").await.len(), later_chunks + 1);
    }
}

/// With the shorter retention, the first search comes within the grace period.
#[apply(simulated_test!)]
async fn a_spare_chunk_goes_with_its_expired_records() {
    for retention in [HOUR / 60, HOUR] {
        for delete_on_empty_min_age_secs in [None, Some(30)] {
            let config = StreamConfigLayer {
                delete_on_empty_min_age_secs,
                ..kept_for(retention.as_secs())
            };
            let cluster = with_spare_chunk(config).await;
            assert_gone_within(&cluster, retention + 2 * HOUR).await;
        }
    }
}

#[apply(simulated_test!)]
async fn a_visit_that_fails_after_dropping_chunks_leaves_the_search_to_the_next() {
    let cluster = with_spare_chunk(kept_for(HOUR.as_secs())).await;
    let process = cluster.process();
    fill(&process, "s", 1, CHUNK_BYTES).await;
    sleep(2 * HOUR).await;
    process
        .faults
        .inject(Operation::List, "data/", 1, Fault::Refused);
    let report = process.sweep_as(Default::default()).await.expect("swept");
    assert_eq!((report.failures, report.objects_removed), (1, 2));
    assert_gone_within(&cluster, HOUR / 4).await;
}

#[apply(simulated_test!)]
async fn a_snapshot_leaves_neither_a_spare_chunk_nor_the_previous_snapshot() {
    for (cluster, bytes) in [(cluster(), LONG_TAIL_BYTES), (cluster().with_express(), 20)] {
        let process = cluster.process();
        process.create("s", &new("")).await.expect("created");
        for (position, state) in [(1, secret(2)), (2, "nothing".to_owned())] {
            let message = padded_secret(if position == 2 { bytes } else { 20 });
            let appended = process.post("s", post(message.as_bytes())).await;
            appended.expect("appended");
            let snapshot = StreamSnapshot {
                at: position,
                content_type: ContentType::new("a/b").expect("valid"),
                bytes: state.into(),
            };
            let stored = process
                .service
                .durable()
                .snapshots()
                .put_snapshot(&at("s"), &snapshot, Precondition::NONE)
                .await;
            stored.expect("stored");
        }
        assert_gone_within(&cluster, 26 * HOUR).await;
    }
}

#[apply(simulated_test!)]
async fn a_large_append_that_loses_its_race_and_is_refused_leaves_no_chunk() {
    let cluster = cluster();
    let stale = with_secret(&cluster, kept_for(HOUR.as_secs()), 20).await;
    fill(&cluster.process(), "s", 1, 20).await;
    let input = AppendInput::new(vec![record(&[7; CHUNK_BYTES])], Some(1), None);
    let refused = stale.append_input("s", input.expect("valid")).await;
    refused.expect_err("another position");
    stale.service.wait_until_idle().await;
    assert_eq!(stale.faults.count(Operation::Put, "data/"), 2);
    assert_eq!(count(&cluster, "data/").await, 0);
}

#[apply(simulated_test!)]
async fn the_expiry_of_a_short_tail_needs_no_search() {
    let cluster = cluster();
    let process = with_secret(&cluster, kept_for(HOUR.as_secs()), 20).await;
    sleep(2 * HOUR).await;
    assert_eq!(sweep(&process).await.streams_visited, 1);
    assert_eq!(process.faults.count(Operation::List, "data/"), 0);
    sleep(300 * DAY).await;
    assert_eq!(sweep(&process).await.streams_visited, 0);
}

#[apply(simulated_test!)]
async fn expired_records_leave_the_express_store_after_a_change_of_the_retention() {
    let cluster = cluster().with_express();
    let process = with_secret(&cluster, kept_for(90 * DAY.as_secs()), 20).await;
    sleep(20 * HOUR).await;
    keep_for(&process, "s", 1).await;
    assert_gone_within(&cluster, 26 * HOUR).await;
}

#[apply(simulated_test!)]
async fn expired_records_leave_the_express_store_after_several_visits() {
    for first_bytes in [20, CHUNK_BYTES] {
        let cluster = cluster().with_express();
        let process = with_secret(&cluster, kept_for(HOUR.as_secs()), first_bytes).await;
        sleep(HOUR).await;
        process.append("s", &[&secret(2)]).await.expect("appended");
        assert_gone_within(&cluster, 26 * HOUR).await;
    }
}

#[apply(simulated_test!)]
async fn an_abandoned_submission_leaves_the_express_store_with_its_stream_or_its_records() {
    for is_deleted in [true, false] {
        let cluster = cluster().with_express();
        let process = with_secret(&cluster, kept_for(2 * HOUR.as_secs()), 20).await;
        let listed = process.service_list("express/manifest/").await.remove(0);
        let stored = cluster.store.get(&listed.key).await.expect("read");
        let manifest = Manifest::decode_any(&stored.expect("listed").bytes).expect("intact");
        let inbox = key::express_inbox(&manifest.hash, manifest.header.incarnation);
        let id = ObjectId::from_slice(&[1; 16]).expect("16 bytes");
        let submission = key::submission(&inbox, 0, id);
        let written = cluster.store.put(&submission, secret(2).into()).await;
        written.expect("written");
        if is_deleted {
            let deleted = Box::pin(
                process
                    .service
                    .streams()
                    .delete_stream(&basin(), &name("s")),
            )
            .await;
            deleted.expect("deleted");
        }
        assert_gone_within(&cluster, 30 * HOUR).await;
    }
}

#[apply(simulated_test!)]
async fn the_purge_of_a_standard_stream_lists_no_inbox() {
    let cluster = cluster();
    let process = with_secret(&cluster, kept_for(DAY.as_secs()), 20).await;
    let deleted = Box::pin(
        process
            .service
            .streams()
            .delete_stream(&basin(), &name("s")),
    )
    .await;
    deleted.expect("deleted");
    sleep(26 * HOUR).await;
    let report = process.sweep_as(Default::default()).await.expect("swept");
    assert_eq!(report.streams_purged, 1);
    assert_eq!(process.faults.count(Operation::List, "inbox/"), 0);
}
