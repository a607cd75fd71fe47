//! Streams whose manifest was lost: their chunks are kept and reported.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use leat::storage::key;
use leat::store::Operation;
use leat::types::config::{RetentionPolicy, StreamConfigLayer};

use crate::helpers::cluster::{Cluster, basin, name};
use crate::helpers::durable_streams::{at, new};
use crate::helpers::fake_store::Fault;
use crate::helpers::feed_races::MARKERS;
use crate::helpers::feeds::{container, events, weekly_feed, with_feed};
use crate::helpers::objects::{assert_tidy, problems};
use crate::helpers::repair::repair;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// A body that needs a chunk.
fn large() -> String {
    "x".repeat(100_000)
}

/// A store with the stream `s`, which has a chunk and keeps it for ever.
async fn with_chunk() -> Cluster {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    let retention_policy = Some(RetentionPolicy::Infinite);
    let config = StreamConfigLayer {
        retention_policy,
        ..StreamConfigLayer::default()
    };
    process
        .service
        .streams()
        .create_stream(&basin(), &name("s"), config, None)
        .await
        .expect("created");
    process.append("s", &[&large()]).await.expect("appended");
    cluster
}

/// Removes the only object with this prefix. Returns its key and content.
async fn lose(cluster: &Cluster, prefix: &str) -> (String, Bytes) {
    let key = cluster.process().service_list(prefix).await.remove(0).key;
    let object = cluster.store.get(&key).await.expect("read").expect("there");
    cluster.store.delete(&key).await.expect("deleted");
    (key, object.bytes)
}

/// Sweeps three times, each after two days. Returns the failures of each sweep.
async fn sweep(cluster: &Cluster) -> [u64; 3] {
    let mut failures = [0; 3];
    for failures in &mut failures {
        cluster.clock.advance_ms(2 * DAY_MS);
        *failures = cluster.process().sweep().await.expect("swept").failures;
    }
    failures
}

#[tokio::test]
async fn chunks_are_kept_and_reported_until_the_manifest_is_restored() {
    for name_is in ["unused", "used again", "used and deleted again"] {
        let cluster = with_chunk().await;
        let (key, manifest) = lose(&cluster, key::MANIFESTS).await;
        if name_is != "unused" {
            cluster
                .process()
                .append("s", &["new"])
                .await
                .expect("created");
        }
        if name_is == "used and deleted again" {
            cluster
                .process()
                .service
                .streams()
                .delete_stream(&basin(), &name("s"))
                .await
                .expect("deleted");
        }
        assert_eq!(sweep(&cluster).await, [1; 3], "{name_is}");
        let found = problems(&cluster).await;
        let expected =
            format!("stream s: manifest `{key}` was lost, and the records below `data/inf/");
        assert!(
            matches!(&found[..], [one] if one.contains(&expected)),
            "{name_is}: {found:?}"
        );
        cluster.store.put(&key, manifest).await.expect("restored");
        assert_eq!(sweep(&cluster).await, [0; 3], "{name_is}");
        assert!(
            cluster.process().bodies("s").await == [large()],
            "{name_is}"
        );
        assert!(problems(&cluster).await.is_empty(), "{name_is}");
    }
}

#[tokio::test]
async fn the_sweeper_cleans_up_once_the_chunks_are_given_up() {
    let cluster = with_chunk().await;
    lose(&cluster, key::MANIFESTS).await;
    lose(&cluster, "data/").await;
    assert_eq!(sweep(&cluster).await, [0; 3]);
    assert_tidy(&cluster).await;
}

#[tokio::test]
async fn the_deletion_of_the_basin_removes_the_chunks() {
    let cluster = with_chunk().await;
    lose(&cluster, key::MANIFESTS).await;
    let process = cluster.process();
    process
        .service
        .basin_deletion()
        .delete_basin(&basin())
        .await
        .expect("accepted");
    process.service.finish().await;
    assert_eq!(sweep(&cluster).await, [0; 3]);
    assert_tidy(&cluster).await;
}

#[tokio::test]
async fn a_bucket_with_a_lost_stream_is_not_empty() {
    let cluster = Cluster::timed();
    cluster
        .process()
        .create("s", &new(&large()))
        .await
        .expect("created");
    lose(&cluster, key::MANIFESTS).await;
    cluster.clock.advance_ms(DAY_MS);
    let refused = cluster
        .process()
        .service
        .durable()
        .buckets()
        .delete_bucket(&at("s").bucket)
        .await;
    assert_matches!(refused, Err(leat::service::DurableError::BucketNotEmpty(_)));
}

#[tokio::test]
async fn an_interrupted_deletion_is_not_taken_for_a_loss() {
    let cluster = with_chunk().await;
    let process = cluster.process();
    process
        .faults
        .inject(Operation::Delete, "catalog/", 1, Fault::Unavailable);
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect_err("it is still listed");
    cluster
        .process()
        .append("s", &["new"])
        .await
        .expect("created");
    assert!(problems(&cluster).await.is_empty());
    assert_eq!(sweep(&cluster).await, [0; 3]);
    assert_tidy(&cluster).await;
}

#[tokio::test]
async fn the_streams_of_a_lost_basin_record_are_kept_and_reported() {
    let cluster = with_chunk().await;
    let (key, record) = lose(&cluster, key::BASINS).await;
    cluster.process_with_basin().await;
    sweep(&cluster).await;
    let found = problems(&cluster).await;
    assert!(
        matches!(&found[..], [one] if one.contains("its basin or bucket was lost")),
        "{found:?}"
    );
    cluster.store.put(&key, record).await.expect("restored");
    assert!(cluster.process().bodies("s").await == [large()]);
}

#[apply(simulated_test!)]
async fn a_feed_misses_nothing_by_sweeps_while_the_record_of_its_basin_is_lost() {
    for (is_name_taken, is_repaired) in [(false, false), (true, false), (false, true)] {
        let cluster = Cluster::timed();
        let writer = with_feed(&cluster, &weekly_feed()).await;
        writer.append("s", &["collected"]).await.expect("appended");
        events(&writer).await;
        writer.append("s", &["waiting"]).await.expect("appended");
        let (key, record) = lose(&cluster, key::BASINS).await;
        if is_name_taken {
            cluster.process_with_basin().await;
        }
        let report = cluster.process().sweep().await.expect("swept");

        if is_repaired {
            repair(&cluster).await;
        } else {
            cluster.store.put(&key, record).await.expect("restored");
        }
        let process = cluster.process();
        process.append("s", &["later"]).await.expect("appended");
        let expected = ["created s 0", "record s 0", "record s 1", "record s 2"];
        assert_eq!(events(&process).await, expected);
        assert_eq!(report.failures, 1);
    }
}

#[apply(simulated_test!)]
async fn a_marker_that_names_no_stream_stays_while_the_record_of_its_basin_is_lost() {
    let cluster = Cluster::timed();
    let process = with_feed(&cluster, &weekly_feed()).await;
    process
        .service
        .feeds()
        .setup()
        .remove_feed(&container())
        .await
        .expect("removed");
    let (key, record) = lose(&cluster, key::BASINS).await;
    sweep(&cluster).await;
    assert!(!process.service_list(MARKERS).await.is_empty());

    cluster.store.put(&key, record).await.expect("restored");
    sweep(&cluster).await;
    assert!(process.service_list(MARKERS).await.is_empty());
}

#[apply(simulated_test!)]
async fn a_catalog_entry_that_arrives_after_the_deletion_is_not_taken_for_a_loss() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    for operation in [Operation::Put, Operation::Create] {
        process.faults.inject(
            operation,
            "catalog/",
            1,
            Fault::ApplyLate(Duration::from_secs(60)),
        );
    }
    process.append("s", &[&large()]).await.expect("created");
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    process.append("s", &["new"]).await.expect("created");
    tokio::time::sleep(Duration::from_secs(61)).await;
    assert!(problems(&cluster).await.is_empty());
    assert_eq!(sweep(&cluster).await, [0; 3]);
}
