//! Deletion and recreation of streams and basins.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use leat::service::ServiceError as Error;
use leat::service::s2::ReadEvent;
use leat::storage::cas::document::load;
use leat::storage::format::basin::BasinRecord;
use leat::storage::format::identity::Identity;
use leat::storage::format::manifest::Manifest;
use leat::storage::key::StreamKind;
use leat::store::Operation;
use leat::types::config::{BasinConfig, StreamConfigLayer};
use leat::types::record::{BeyondTail, ReadLimits, ReadRequest, ReadStart};

use crate::helpers::cluster::{Cluster, basin, batch, impatient, name, record, target};
use crate::helpers::fake_store::Fault;

fn auto() -> BasinConfig {
    BasinConfig {
        create_stream_on_append: true,
        create_stream_on_read: true,
        ..BasinConfig::default()
    }
}

#[tokio::test]
async fn a_recreated_stream_has_no_records_of_the_deleted_one() {
    let cluster = Cluster::new();
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    a.service
        .basins()
        .ensure_basin(&basin(), BasinConfig::default())
        .await
        .expect("changed");
    let config = StreamConfigLayer::default();
    a.service
        .streams()
        .create_stream(&basin(), &name("s"), config, None)
        .await
        .expect("created");
    for n in 0..10 {
        let process = if n % 2 == 0 { &a } else { &b };
        process
            .append_input("s", batch(vec![record(&[b'x'; 9_000])]))
            .await
            .expect("appended");
    }
    let follow = ReadRequest {
        start: ReadStart::TailOffset(0),
        beyond_tail: BeyondTail::Refuse,
        limits: ReadLimits::default(),
        wait_secs: None,
    };
    let mut follower = b
        .service
        .records()
        .read_session(&target("s"), follow)
        .await
        .expect("open");
    assert_matches!(
        follower.next_event().await,
        Some(Ok(ReadEvent::Heartbeat(_)))
    );
    a.service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    assert_matches!(b.tail("s").await, Err(Error::StreamNotFound(_)));
    assert_matches!(b.append("s", &["x"]).await, Err(Error::StreamNotFound(_)));
    let again = a
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await;
    assert_matches!(again, Err(Error::StreamNotFound(_)));
    a.service
        .streams()
        .create_stream(&basin(), &name("s"), config, None)
        .await
        .expect("the name is free");
    assert_eq!(
        b.append("s", &["x"]).await.expect("appended").start.seq_num,
        0
    );
    assert_eq!(a.bodies("s").await, ["x"]);
    assert_eq!(b.bodies("s").await, ["x"]);
    let event = follower.next_event().await;
    assert_matches!(event, Some(Err(Error::StreamNotFound(_))));
    assert!(follower.next_event().await.is_none());
}

/// ABA: a conditional PUT of the old incarnation must not match the manifest of the new one.
#[apply(simulated_test!)]
async fn a_late_write_to_a_deleted_stream_does_not_reach_its_successor() {
    let cluster = Cluster {
        options: impatient(),
        ..Cluster::new()
    };
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    b.service
        .streams()
        .create_stream(&basin(), &name("s"), StreamConfigLayer::default(), None)
        .await
        .expect("created");
    a.tail("s").await.expect("there");
    a.faults.inject(
        Operation::Replace,
        "manifest/",
        1,
        Fault::ApplyLate(Duration::from_millis(300)),
    );
    a.faults
        .inject(Operation::Replace, "manifest/", 1_000, Fault::Unavailable);
    let (outcome, ()) = tokio::join!(a.append("s", &["old"]), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        b.service
            .streams()
            .delete_stream(&basin(), &name("s"))
            .await
            .expect("deleted");
        b.service
            .streams()
            .create_stream(&basin(), &name("s"), StreamConfigLayer::default(), None)
            .await
            .expect("created");
    });
    // The engine may not repeat the append on another incarnation, nor report a definite failure.
    assert_matches!(outcome, Err(Error::Indefinite { .. }));
    tokio::time::sleep(Duration::from_millis(400)).await;
    assert_eq!(b.tail("s").await.expect("there"), 0);
}

#[tokio::test]
async fn deleting_a_basin_deletes_its_streams_and_frees_its_name() {
    let cluster = Cluster::new();
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    for n in 0..40 {
        a.append(&format!("s{n}"), &["old"]).await.expect("created");
    }
    b.tail("s7").await.expect("there");
    a.service
        .basin_deletion()
        .delete_basin(&basin())
        .await
        .expect("accepted");
    a.service.finish().await;
    for process in [&a, &b] {
        assert_matches!(process.tail("s7").await, Err(Error::BasinNotFound(_)));
        let config = process.service.basins().basin_config(&basin()).await;
        assert_matches!(config, Err(Error::BasinNotFound(_)));
    }
    let again = b.service.basin_deletion().delete_basin(&basin()).await;
    assert_matches!(again, Err(Error::BasinNotFound(_)));
    b.service
        .basins()
        .create_basin(&basin(), auto(), None)
        .await
        .expect("the name is free");
    assert_eq!(
        a.append("s7", &["new"])
            .await
            .expect("appended")
            .start
            .seq_num,
        0
    );
    assert_eq!(b.bodies("s7").await, ["new"]);
}

#[apply(simulated_test!)]
async fn a_basin_in_deletion_refuses_changes_until_a_repeated_delete_finishes_it() {
    let cluster = Cluster {
        options: impatient(),
        ..Cluster::new()
    };
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    for n in 0..5 {
        a.append(&format!("s{n}"), &["old"]).await.expect("created");
    }
    // The process that accepted the deletion dies before it deletes a stream.
    a.faults
        .inject(Operation::List, "catalog/", 1_000, Fault::Hang);
    a.service
        .basin_deletion()
        .delete_basin(&basin())
        .await
        .expect("accepted");
    let pending = |outcome: &Error| matches!(outcome, Error::BasinDeletionPending(_));
    let create = b
        .service
        .basins()
        .create_basin(&basin(), auto(), None)
        .await
        .expect_err("pending");
    assert!(pending(&create), "{create:?}");
    let ensure = b
        .service
        .basins()
        .ensure_basin(&basin(), auto())
        .await
        .expect_err("pending");
    assert!(pending(&ensure), "{ensure:?}");
    let patch = leat::types::config::BasinConfigPatch::default();
    let patch = b
        .service
        .basins()
        .reconfigure_basin(&basin(), patch)
        .await
        .expect_err("pending");
    assert!(pending(&patch), "{patch:?}");
    let config = b
        .service
        .basins()
        .basin_config(&basin())
        .await
        .expect_err("404");
    assert_matches!(config, Error::BasinNotFound(_));
    let page = b
        .service
        .streams()
        .list_streams(&basin(), crate::helpers::requests::request("", "", 10))
        .await
        .expect("listed");
    assert_eq!(page.items.len(), 5);
    b.service
        .basin_deletion()
        .delete_basin(&basin())
        .await
        .expect("the deletion continues");
    b.service.finish().await;
    b.service
        .basins()
        .create_basin(&basin(), auto(), None)
        .await
        .expect("the name is free");
}

/// A creation that is in progress must not leave a live stream in a deleted basin.
#[apply(simulated_test!)]
async fn a_concurrent_stream_creation_leaves_no_stream_in_a_deleted_basin() {
    for was_there_before in [false, true] {
        for pause_at in ["catalog/", "manifest/"] {
            let cluster = Cluster::new();
            let a = cluster.process_with_basin().await;
            let b = cluster.process();
            if was_there_before {
                b.append("s", &["former"]).await.expect("created");
                b.service
                    .streams()
                    .delete_stream(&basin(), &name("s"))
                    .await
                    .expect("deleted");
            }
            let pause = Fault::Delay(Duration::from_millis(250));
            for operation in [Operation::Put, Operation::Create, Operation::Replace] {
                a.faults.inject(operation, pause_at, 1, pause);
            }
            let former = load::<BasinRecord>(&*cluster.store, &basin())
                .await
                .expect("read")
                .expect("there")
                .doc;
            let create = async {
                a.service
                    .streams()
                    .create_stream(&basin(), &name("s"), StreamConfigLayer::default(), None)
                    .await
            };
            let (created, ()) = tokio::join!(create, async {
                tokio::time::sleep(Duration::from_millis(80)).await;
                b.service
                    .basin_deletion()
                    .delete_basin(&basin())
                    .await
                    .expect("accepted");
                b.service.finish().await;
            });
            let case = format!("paused at {pause_at}, before: {was_there_before}: {created:?}");
            assert!(created.is_err(), "{case}");
            let identity = Identity {
                kind: StreamKind::S2,
                container: former.header.incarnation,
                name: name("s"),
            };
            let left = load::<Manifest>(&*cluster.store, &identity)
                .await
                .expect("readable");
            let is_live = matches!(&left, Some(m) if m.doc.header.is_live());
            assert!(!is_live, "{case}");
        }
    }
}

#[apply(simulated_test!)]
async fn appends_during_a_deletion_succeed_or_are_refused() {
    let cluster = Cluster::new();
    let a = Arc::new(cluster.process_with_basin().await);
    let b = cluster.process();
    a.service
        .basins()
        .ensure_basin(&basin(), BasinConfig::default())
        .await
        .expect("changed");
    a.service
        .streams()
        .create_stream(&basin(), &name("s"), StreamConfigLayer::default(), None)
        .await
        .expect("created");
    a.faults.inject(
        Operation::Replace,
        "manifest/",
        30,
        Fault::Delay(Duration::from_millis(5)),
    );
    let mut tasks = tokio::task::JoinSet::new();
    for _ in 0..50 {
        let a = a.clone();
        tasks.spawn(async move { a.append("s", &["x"]).await });
    }
    b.service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    for outcome in tasks.join_all().await {
        assert_matches!(outcome, Ok(_) | Err(Error::StreamNotFound(_)));
    }
    assert_matches!(a.tail("s").await, Err(Error::StreamNotFound(_)));
}

/// A process must not use a cached incarnation of a basin that was deleted.
#[tokio::test]
async fn a_process_that_cached_a_deleted_basin_finds_the_streams_of_the_new_one() {
    let cluster = Cluster::new();
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    a.append("s", &["old"]).await.expect("created");
    assert_eq!(b.tail("s").await.expect("there"), 1);
    a.service
        .basin_deletion()
        .delete_basin(&basin())
        .await
        .expect("accepted");
    a.service.finish().await;
    a.service
        .basins()
        .create_basin(&basin(), BasinConfig::default(), None)
        .await
        .expect("the name is free");
    let config = StreamConfigLayer::default();
    a.service
        .streams()
        .create_stream(&basin(), &name("s"), config, None)
        .await
        .expect("created");
    a.append("s", &["new", "new"]).await.expect("appended");
    assert_eq!(b.tail("s").await.expect("there"), 2);
    assert_eq!(
        b.append("s", &["x"]).await.expect("appended").start.seq_num,
        2
    );
    assert_eq!(b.bodies("s").await, ["new", "new", "x"]);
}

/// A delayed deletion must not delete the next incarnation.
#[tokio::test]
async fn a_delayed_deletion_does_not_delete_the_recreated_stream() {
    let cluster = Cluster::new();
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    let config = StreamConfigLayer::default();
    a.service
        .streams()
        .create_stream(&basin(), &name("s"), config, None)
        .await
        .expect("created");
    let markers = a.faults.count(Operation::Put, "due/");
    a.faults.hold(Operation::Put, "due/");
    let delete = async {
        a.service
            .streams()
            .delete_stream(&basin(), &name("s"))
            .await
    };
    let (late, ()) = tokio::join!(delete, async {
        a.faults.seen(markers + 1, Operation::Put, "due/").await;
        b.service
            .streams()
            .delete_stream(&basin(), &name("s"))
            .await
            .expect("deleted");
        b.service
            .streams()
            .create_stream(&basin(), &name("s"), config, None)
            .await
            .expect("created");
        b.append("s", &["new"]).await.expect("appended");
        a.faults.release();
    });
    assert_matches!(late, Err(Error::StreamNotFound(_)));
    assert_eq!(b.bodies("s").await, ["new"]);
}

/// The stream is deleted once its tombstone is written. A later error must not promise that nothing happened.
#[tokio::test]
async fn a_deletion_that_fails_to_update_the_catalog_is_indefinite_and_can_be_repeated() {
    let process = Cluster::new().process_with_basin().await;
    process
        .service
        .basins()
        .ensure_basin(&basin(), BasinConfig::default())
        .await
        .expect("changed");
    let config = StreamConfigLayer::default();
    process
        .service
        .streams()
        .create_stream(&basin(), &name("s"), config, None)
        .await
        .expect("created");
    process
        .faults
        .inject(Operation::Delete, "catalog/", 1, Fault::Unavailable);
    let outcome = process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await;
    assert_matches!(outcome, Err(Error::Indefinite { .. }));
    assert_matches!(process.tail("s").await, Err(Error::StreamNotFound(_)));
    let again = process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await;
    assert_matches!(again, Err(Error::StreamNotFound(_)));
    let page = process
        .service
        .streams()
        .list_streams(&basin(), crate::helpers::requests::request("", "", 10))
        .await;
    assert!(page.expect("listed").items.is_empty());
}

#[apply(simulated_test!)]
async fn a_failed_creation_is_not_listed() {
    for fault in [Fault::DropAfterApply, Fault::Unavailable] {
        let process = Cluster::new().process_with_basin().await;
        process
            .faults
            .inject(Operation::Create, "catalog/", usize::MAX, fault);
        let config = StreamConfigLayer::default();
        let outcome = process
            .service
            .streams()
            .create_stream(&basin(), &name("s"), config, None)
            .await;
        assert_matches!(outcome, Err(Error::TransactionConflict(_)));
        let page = process
            .service
            .streams()
            .list_streams(&basin(), crate::helpers::requests::request("", "", 10))
            .await;
        assert!(page.expect("listed").items.is_empty(), "{fault:?}");
    }
}

/// A reconfiguration can find another incarnation than it expected. The due marker must name the one that it changed.
#[tokio::test]
async fn a_reconfigured_stream_has_a_due_marker_of_its_own_incarnation() {
    use leat::storage::format::due_marker::DueMarker;
    use leat::types::config::{Patch, RetentionPolicy, StreamConfigPatch};
    let cluster = Cluster::new();
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    let config = StreamConfigLayer::default();
    a.service
        .streams()
        .create_stream(&basin(), &name("s"), config, None)
        .await
        .expect("created");
    let markers = a.faults.count(Operation::Put, "due/");
    a.faults.hold(Operation::Put, "due/");
    let infinite = Patch::Set(RetentionPolicy::Infinite);
    let patch = StreamConfigPatch {
        retention_policy: infinite,
        ..StreamConfigPatch::default()
    };
    let reconfigure = async {
        a.service
            .streams()
            .reconfigure_stream(&basin(), &name("s"), patch)
            .await
    };
    let (changed, ()) = tokio::join!(reconfigure, async {
        a.faults.seen(markers + 1, Operation::Put, "due/").await;
        b.service
            .streams()
            .delete_stream(&basin(), &name("s"))
            .await
            .expect("deleted");
        b.service
            .streams()
            .create_stream(&basin(), &name("s"), config, None)
            .await
            .expect("created");
        a.faults.release();
    });
    assert_eq!(
        changed.expect("changed").retention_policy,
        RetentionPolicy::Infinite
    );
    let header = load::<BasinRecord>(&*cluster.store, &basin())
        .await
        .expect("read")
        .expect("there")
        .doc
        .header;
    let identity = Identity {
        kind: StreamKind::S2,
        container: header.incarnation,
        name: name("s"),
    };
    let found = load::<Manifest>(&*cluster.store, &identity)
        .await
        .expect("readable");
    let Some(manifest) = found else {
        panic!("{found:?}")
    };
    let marker = cluster
        .store
        .get(&manifest.doc.due_marker)
        .await
        .expect("read")
        .expect("named, so there")
        .bytes;
    let DueMarker::Stream { incarnation, .. } = DueMarker::decode(&marker).expect("whole") else {
        panic!("a marker of a basin")
    };
    assert_eq!(incarnation, manifest.doc.header.incarnation);
}

/// A catalog entry that this version cannot remove must not make a deletion loop.
#[apply(simulated_test!)]
async fn a_basin_deletion_ends_although_a_catalog_entry_cannot_be_removed() {
    use leat::storage::key::{CatalogEntry, catalog_entry};
    use leat::types::id::Incarnation;
    let cluster = Cluster::new();
    let process = cluster.process_with_basin().await;
    process.append("s", &["x"]).await.expect("created");
    let incarnation = load::<BasinRecord>(&*cluster.store, &basin())
        .await
        .expect("read")
        .expect("there")
        .doc
        .header
        .incarnation;
    let entry = CatalogEntry {
        name: name("t"),
        created_at_ms: 1,
        incarnation: Incarnation::fresh(),
        cipher: None,
    };
    let key = catalog_entry(incarnation, &entry);
    let of_a_later_version = format!("{}-7", key.strip_suffix("-0").expect("no cipher"));
    cluster
        .store
        .put(&of_a_later_version, bytes::Bytes::new())
        .await
        .expect("written");
    process
        .service
        .basin_deletion()
        .delete_basin(&basin())
        .await
        .expect("accepted");
    tokio::time::timeout(Duration::from_secs(10), process.service.finish())
        .await
        .expect("the deletion ends");
    assert!(process.faults.count(Operation::List, "catalog/") < 10);
    let config = process.service.basins().basin_config(&basin()).await;
    assert_matches!(config, Err(Error::BasinNotFound(_)));
    let again = process
        .service
        .basins()
        .create_basin(&basin(), BasinConfig::default(), None)
        .await;
    assert_matches!(again, Err(Error::BasinDeletionPending(_)));
}
