//! Processes that continue after days, in which others have swept the store.

use std::sync::Arc;
use std::time::Duration;

use leat::service::durable::Precondition;
use leat::service::durable::StreamSnapshot;
use leat::store::{Operation, Retrying, Store};
use leat::types::config::{Patch, RetentionPolicy, StreamConfigPatch};
use leat::types::durable::ContentType;

use crate::helpers::cluster::{Cluster, Process, basin, name};
use crate::helpers::durable_streams::{at, new};
use crate::helpers::fake_store::Fault;
use crate::helpers::objects::assert_tidy;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

async fn sweep_for_days(cluster: &Cluster, days: u64) {
    for _ in 0..days {
        cluster.clock.advance_ms(DAY_MS);
        assert_eq!(cluster.process().sweep().await.expect("swept").failures, 0);
    }
}

/// Runs a call that stops for some days after it has written a due marker.
async fn frozen_after_marker<T>(
    cluster: &Cluster,
    process: &Process,
    days: u64,
    call: impl Future<Output = T>,
) -> T {
    process.faults.inject(
        Operation::Put,
        "due/",
        1,
        Fault::AnswerLate(Duration::from_secs(2)),
    );
    let sweeps = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        sweep_for_days(cluster, days).await;
    };
    tokio::join!(call, sweeps).0
}

#[apply(simulated_test!)]
async fn no_commit_names_a_due_marker_that_was_removed_during_a_freeze() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    let basin = basin();
    let name = name("s");
    let service = &process.service;
    let large = "x".repeat(100_000);
    process.append("s", &[&large]).await.expect("appended");

    let retention_policy = Patch::Set(RetentionPolicy::Infinite);
    let patch = StreamConfigPatch {
        retention_policy,
        ..StreamConfigPatch::default()
    };
    let changed = frozen_after_marker(
        &cluster,
        &process,
        3,
        service.streams().reconfigure_stream(&basin, &name, patch),
    );
    changed.await.expect("changed");
    sweep_for_days(&cluster, 40).await;
    assert_eq!(
        process.bodies("s").await,
        [large],
        "copied before a lifecycle rule deleted it"
    );

    let deleted = frozen_after_marker(
        &cluster,
        &process,
        3,
        service.streams().delete_stream(&basin, &name),
    );
    deleted.await.expect("deleted");
    sweep_for_days(&cluster, 4).await;
    assert_tidy(&cluster).await;

    let create = service
        .streams()
        .create_stream(&basin, &name, Default::default(), None);
    let created = frozen_after_marker(&cluster, &process, 14, create);
    created.await.expect("created");
    assert_tidy(&cluster).await;
}

#[apply(simulated_test!)]
async fn an_idle_writer_uploads_nothing_for_a_stream_that_was_deleted_and_swept() {
    let cluster = Cluster::timed();
    let idle = cluster.process_with_basin().await;
    let old = idle
        .append("s", &["small"])
        .await
        .expect("appended")
        .incarnation
        .to_string();
    cluster
        .process()
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    sweep_for_days(&cluster, 4).await;
    let before = idle.faults.log().len();
    idle.append("s", &[&"x".repeat(100_000)])
        .await
        .expect("appended to a new stream");
    assert_eq!(
        idle.faults.log()[before..]
            .iter()
            .find(|(sent, key)| *sent == Operation::Put && key.contains(&old)),
        None
    );
}

#[apply(simulated_test!)]
async fn an_idle_writer_moves_no_stream_that_was_deleted_and_swept_to_the_express_store() {
    let cluster = Cluster::timed().with_express();
    let idle = cluster.process_with_basin().await;
    idle.append("s", &["small"]).await.expect("appended");
    sweep_for_days(&cluster, 12).await;
    assert_eq!(idle.tail("s").await.expect("in the main store"), 1);
    let other = cluster.process();
    other
        .service
        .basin_deletion()
        .delete_basin(&basin())
        .await
        .expect("deleted");
    other.service.finish().await;
    sweep_for_days(&cluster, 4).await;
    idle.append("s", &["small"])
        .await
        .expect_err("there is no basin");
    assert_eq!(idle.service_list("express/manifest/").await, []);
}

#[apply(simulated_test!)]
async fn a_failed_put_is_not_repeated_after_a_freeze() {
    let faults = Cluster::new().process().faults;
    faults.inject(Operation::Put, "data/", 1, Fault::Unavailable);
    let store = Retrying::new(Arc::new(faults.clone()));
    let freeze = tokio::time::advance(Duration::from_millis(3 * DAY_MS));
    let (put, ()) = tokio::join!(store.put("data/chunk", "x".into()), freeze);
    put.expect_err("too late");
    assert_eq!(faults.count(Operation::Put, "data/"), 1);
}

#[apply(simulated_test!)]
async fn an_append_starts_no_upload_after_a_freeze() {
    let cluster = Cluster::timed();
    cluster
        .process_with_basin()
        .await
        .append("s", &["small"])
        .await
        .expect("appended");
    let frozen = cluster.process();
    let large = "x".repeat(100_000);
    frozen.faults.inject(
        Operation::Get,
        "manifest/",
        1,
        Fault::AnswerLate(Duration::from_millis(100)),
    );
    let freeze = async {
        frozen.faults.seen(1, Operation::Get, "manifest/").await;
        tokio::time::advance(Duration::from_millis(3 * DAY_MS)).await;
    };
    let (appended, ()) = tokio::join!(async { frozen.append("s", &[&large]).await }, freeze);
    appended.expect_err("too late");
    frozen.service.wait_until_idle().await;
    assert_eq!(frozen.faults.count(Operation::Put, "data/"), 0);
}

#[apply(simulated_test!)]
async fn no_catalog_entry_or_deletion_of_a_basin_follows_a_marker_that_was_removed_during_a_freeze()
{
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    let basin = basin();
    let name = name("s");
    let create = process
        .service
        .streams()
        .create_stream(&basin, &name, Default::default(), None);
    frozen_after_marker(&cluster, &process, 14, create)
        .await
        .expect("created");
    assert_eq!(
        process.faults.count(Operation::Create, "catalog/"),
        1,
        "only that of the second attempt"
    );
    frozen_after_marker(
        &cluster,
        &process,
        3,
        process.service.basin_deletion().delete_basin(&basin),
    )
    .await
    .expect_err("too late");
    process
        .append("s", &["a"])
        .await
        .expect("the basin is in use");
}

#[apply(simulated_test!)]
async fn no_snapshot_is_uploaded_for_a_stream_that_was_deleted_and_swept_during_a_freeze() {
    let cluster = Cluster::timed();
    let frozen = cluster.process();
    let other = cluster.process();
    let target = at("s");
    other.create("s", &new("a")).await.expect("created");
    frozen.faults.inject_after(
        (1, 1),
        Operation::Get,
        "manifest/",
        Fault::AnswerLate(Duration::from_millis(200)),
    );
    let snapshot = StreamSnapshot {
        at: 1,
        content_type: ContentType::octet_stream(),
        bytes: "state".into(),
    };
    let (stored, ()) = tokio::join!(
        frozen
            .service
            .durable()
            .snapshots()
            .put_snapshot(&target, &snapshot, Precondition::NONE),
        async {
            frozen.faults.seen(2, Operation::Get, "manifest/").await;
            other
                .service
                .durable()
                .deletion()
                .delete_durable(&target, Precondition::NONE)
                .await
                .expect("deleted");
            sweep_for_days(&cluster, 4).await;
        }
    );
    stored.expect_err("there is no stream");
    assert_eq!(frozen.faults.count(Operation::Put, "data/"), 0);
}
