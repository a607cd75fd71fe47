//! Appends that create their stream, and streams without a due marker.

use std::assert_matches;
use std::time::Duration;

use bytes::Bytes;
use leat::cli::inspect::Inspector;
use leat::runtime::progress::Progress;
use leat::service::ServiceError as Error;
use leat::storage::format::{due_marker::DueMarker, store_record::StoreRecord};
use leat::storage::key::{self, CatalogEntry};
use leat::store::{Counts, Operation};
use leat::types::config::{
    BasinConfig, Patch, RetentionPolicy, StreamConfigLayer, StreamConfigPatch,
};
use leat::types::id::Incarnation;
use leat::types::record::{AppendInput, Header, Record};
use leat::types::time::{Clock, monotonic};

use crate::helpers::cluster::{Cluster, Process, basin, batch, name, record};
use crate::helpers::fake_store::Fault;
use crate::helpers::journals;
use crate::helpers::objects::{assert_tidy, manifests};

const DAY_MS: u64 = 86_400_000;

/// A process, after it has created a basin whose streams keep their records.
async fn process(cluster: &Cluster) -> Process {
    let process = cluster.process();
    let default_stream_config = StreamConfigLayer {
        retention_policy: Some(RetentionPolicy::Infinite),
        ..StreamConfigLayer::default()
    };
    let config = BasinConfig {
        create_stream_on_append: true,
        default_stream_config,
        ..BasinConfig::default()
    };
    process
        .service
        .basins()
        .ensure_basin(&basin(), config)
        .await
        .expect("created");
    process
}

async fn sweep_after(cluster: &Cluster, days: &[u64]) {
    for days in days {
        cluster.clock.advance_ms(days * DAY_MS);
        assert_eq!(cluster.process().sweep().await.expect("swept").failures, 0);
    }
}

fn at(seq_num: u64, body: &str) -> AppendInput {
    AppendInput::new(vec![record(body.as_bytes())], Some(seq_num), None).expect("valid")
}

#[apply(simulated_test!)]
async fn a_creating_append_writes_an_entry_a_manifest_and_only_with_a_retention_a_marker() {
    for (process, put) in [
        (process(&Cluster::timed()).await, 0),
        (Cluster::timed().process_with_basin().await, 1),
    ] {
        process.append("first", &["a"]).await.expect("created");
        let before = process.meter.counts();
        let ack = process.append("s", &["a", "b"]).await.expect("created");
        assert_eq!(
            process.meter.counts() - before,
            Counts {
                get: 3,
                create: 2,
                put,
                ..Counts::default()
            }
        );
        assert_eq!(
            (ack.start.seq_num, ack.end.seq_num, ack.tail.seq_num),
            (0, 2, 2)
        );
    }
}

#[apply(simulated_test!)]
async fn an_append_at_position_0_requests_the_basin_beside_the_manifest_and_nothing_more() {
    let process = process(&Cluster::timed()).await;
    process.append("first", &["a"]).await.expect("created");
    let before = process.meter.counts();
    let delay = Duration::from_millis(10);
    process
        .faults
        .inject(Operation::Get, "", 3, Fault::Delay(delay));
    let sent = monotonic();
    process
        .append_input("s", at(0, "a"))
        .await
        .expect("created");
    assert_eq!(monotonic() - sent, 2 * delay);
    assert_eq!(
        process.meter.counts() - before,
        Counts {
            get: 3,
            create: 2,
            ..Counts::default()
        }
    );
}

#[apply(simulated_test!)]
async fn an_append_at_position_0_of_an_existing_stream_does_not_wait_for_the_basin() {
    let cluster = Cluster::timed();
    let process = process(&cluster).await;
    process.append("first", &["a"]).await.expect("created");
    cluster
        .process()
        .append("s", &["a"])
        .await
        .expect("created");
    process.faults.inject(
        Operation::Get,
        &key::basin(&basin()),
        1,
        Fault::Delay(Duration::from_secs(3)),
    );
    let sent = monotonic();
    let refused = process.append_input("s", at(0, "b")).await;
    assert_matches!(refused, Err(Error::SeqNumMismatch { next: 1 }));
    assert_eq!(monotonic(), sent);
}

#[apply(simulated_test!)]
async fn the_loads_before_an_append_count_against_its_deadline() {
    let cluster = Cluster::timed();
    let knows_basin = process(&cluster).await;
    knows_basin.append("first", &["a"]).await.expect("created");
    cluster
        .process()
        .append("s", &["a"])
        .await
        .expect("created");
    // The first loads the manifest before it queues the batch, the second the basin.
    for (process, slow, seq_num) in [
        (knows_basin, "manifest/", 0),
        (cluster.process(), "basins/", 1),
    ] {
        process.faults.inject(
            Operation::Get,
            slow,
            9,
            Fault::Delay(Duration::from_secs(3)),
        );
        process.faults.inject(
            Operation::Replace,
            "manifest/",
            9,
            Fault::Delay(Duration::from_secs(60)),
        );
        let sent = monotonic();
        process
            .append_input("s", at(seq_num, "b"))
            .await
            .expect_err("too slow");
        assert!(
            monotonic() - sent < Duration::from_secs(5),
            "{slow}: {:?}",
            monotonic() - sent
        );
    }
}

#[apply(simulated_test!)]
async fn an_append_at_position_0_finds_what_became_of_its_basin() {
    let cluster = Cluster::timed();
    let early = process(&cluster).await;
    let late = cluster.process();
    let other = cluster.process();
    for stale in [&early, &late] {
        stale.append("first", &["a"]).await.expect("appended");
    }
    other
        .service
        .basin_deletion()
        .delete_basin(&basin())
        .await
        .expect("deleted");
    sweep_after(&cluster, &[1]).await;
    let refused = early.append_input("s", at(0, "b")).await;
    assert_matches!(refused, Err(Error::BasinNotFound(_)));

    // The new basin has the stream, and creates no others.
    process(&cluster)
        .await
        .append("s", &["a"])
        .await
        .expect("created");
    other
        .service
        .basins()
        .ensure_basin(&basin(), BasinConfig::default())
        .await
        .expect("changed");
    let refused = late.append_input("s", at(0, "b")).await;
    assert_matches!(refused, Err(Error::SeqNumMismatch { next: 1 }));
    let refused = late.append_input("missing", at(0, "b")).await;
    assert_matches!(refused, Err(Error::StreamNotFound(_)));
}

#[apply(simulated_test!)]
async fn of_simultaneous_first_appends_one_is_stored() {
    for seed in 1..20 {
        let cluster = Cluster::timed();
        let a = process(&cluster).await;
        let b = cluster.process();
        a.faults.interleave(seed);
        b.faults.interleave(seed + 100);
        let stored = match tokio::join!(
            a.append_input("s", at(0, "a")),
            b.append_input("s", at(0, "b"))
        ) {
            (Ok(_), Err(Error::SeqNumMismatch { next: 1 })) => "a",
            (Err(Error::SeqNumMismatch { next: 1 }), Ok(_)) => "b",
            outcomes => panic!("{outcomes:?}"),
        };
        assert_eq!(cluster.process().bodies("s").await, [stored]);
    }
}

#[apply(simulated_test!)]
async fn a_first_batch_is_stored_once_whatever_becomes_of_the_response() {
    for fault in [
        Fault::DropAfterApply,
        Fault::SentTwice,
        Fault::Unavailable,
        Fault::Conflict,
    ] {
        let process = process(&Cluster::timed()).await;
        process
            .faults
            .inject(Operation::Create, "manifest/", 1, fault);
        process.append("s", &["a"]).await.expect("created");
        assert_eq!(process.bodies("s").await, ["a"], "{fault:?}");
    }
}

/// The large append uploads a chunk, and the one of medium size the inline tail.
#[apply(simulated_test!)]
async fn nothing_stays_behind_if_a_process_dies_during_its_first_appends() {
    for bytes in [20_000, 100_000] {
        for requests in 0..14 {
            let cluster = Cluster::timed();
            let dying = process(&cluster).await;
            dying.faults.die_after(requests, Fault::DropAfterApply);
            let appends = async {
                dying.append("s", &["a"]).await?;
                dying.append("s", &[&"x".repeat(bytes)]).await
            };
            let outcome = tokio::time::timeout(Duration::from_secs(60), appends).await;
            assert!(
                requests < 13 || matches!(outcome, Ok(Ok(_))),
                "some requests are never the last"
            );
            tokio::time::sleep(Duration::from_secs(60)).await;
            sweep_after(&cluster, &[9]).await;
            assert!(
                manifests(&cluster)
                    .await
                    .iter()
                    .all(|listed| listed.header.is_live())
            );
            sweep_after(&cluster, &[40, 400, 2]).await;
            assert_tidy(&cluster).await;
        }
    }
}

#[apply(simulated_test!)]
async fn a_stream_gets_a_marker_when_the_sweeper_gets_work() {
    let cluster = Cluster::timed();
    let process = process(&cluster).await;
    for stream in ["expiring", "large", "short", "trimmed"] {
        process.append(stream, &["a"]).await.expect("created");
    }
    let patch = StreamConfigPatch {
        retention_policy: Patch::Set(RetentionPolicy::Age(60)),
        ..Default::default()
    };
    process
        .service
        .streams()
        .reconfigure_stream(&basin(), &name("expiring"), patch)
        .await
        .expect("changed");
    process
        .append("large", &[&"x".repeat(100_000)])
        .await
        .expect("appended");
    let headers = vec![Header {
        name: "".into(),
        value: "trim".into(),
    }];
    let trim = Record {
        headers,
        ..record(&1u64.to_be_bytes())
    };
    process
        .append_input("trimmed", batch(vec![trim]))
        .await
        .expect("trimmed");
    sweep_after(&cluster, &[9]).await;
    let found: Vec<_> = manifests(&cluster)
        .await
        .iter()
        .map(|m| (m.has_marker(), m.first_held()))
        .collect();
    assert_eq!(found, [(true, 1), (true, 0), (false, 0), (true, 1)]);
    let inspector = Inspector::new(
        cluster.store.clone(),
        StoreRecord::new(Incarnation::fresh(), 0, None),
        Clock::system(),
    );
    let verification = inspector
        .verify(None, None, Progress::default())
        .await
        .expect("verified");
    assert!(verification.problems.is_empty(), "{verification:?}");
    assert_tidy(&cluster).await;
}

/// A change of retention and a deletion write a marker that is due at once, and name it afterwards.
#[apply(simulated_test!)]
async fn a_sweep_keeps_a_first_marker_that_a_running_commit_may_name() {
    let cluster = Cluster::timed();
    let process = process(&cluster).await;
    process.append("s", &["a"]).await.expect("created");
    let manifest = manifests(&cluster).await.remove(0);
    let due = DueMarker::stream(
        manifest.identity.as_ref().expect("live"),
        manifest.header.incarnation,
        false,
    );
    let marker = due.key(manifest.created_at_ms);
    cluster
        .store
        .put(&marker, due.encode())
        .await
        .expect("stored");
    sweep_after(&cluster, &[0]).await;
    assert!(
        manifests(&cluster).await[0].has_marker(),
        "the stream was visited"
    );
    assert!(cluster.store.get(&marker).await.expect("read").is_some());
    sweep_after(&cluster, &[9, 9]).await;
    assert!(cluster.store.get(&marker).await.expect("read").is_none());
    assert_tidy(&cluster).await;
}

/// The keys and the content in this test are stored formats.
#[apply(simulated_test!)]
async fn a_large_catalog_is_checked_in_steps_behind_many_markers_that_are_not_due() {
    let cluster = Cluster::timed();
    let process = process(&cluster).await;
    for number in 0..1_001 {
        process
            .append(&format!("s{number:04}"), &["a"])
            .await
            .expect("created");
        cluster
            .store
            .put(&format!("due/0009999999/{number}"), Bytes::new())
            .await
            .expect("stored");
    }
    let first = manifests(&cluster).await.remove(0);
    assert_eq!(first.due_marker, "due/0844674335/");
    let basin = first.identity.as_ref().expect("live").container;
    let interrupted = CatalogEntry {
        incarnation: Incarnation::fresh(),
        ..first.catalog_entry(&name("z"))
    };
    let interrupted = key::catalog_entry(basin, &interrupted);
    cluster
        .store
        .put(&interrupted, Bytes::new())
        .await
        .expect("stored");

    cluster.clock.advance_ms(9 * DAY_MS);
    let second_step = format!("due/catalog/0005967660/{basin}-1");
    process
        .faults
        .inject(Operation::Get, &second_step, 1, Fault::Unavailable);
    assert_eq!(process.sweep().await.expect("swept").failures, 1);
    let checked = cluster
        .store
        .get(&second_step)
        .await
        .expect("readable")
        .expect("stored")
        .bytes;
    assert_eq!(checked, process.service_list("catalog/").await[999].key);

    let next = cluster.process();
    assert_eq!(next.sweep().await.expect("swept").failures, 0);
    assert!(next.faults.count(Operation::Get, "manifest/") < 10);
    assert!(
        cluster
            .store
            .get(&interrupted)
            .await
            .expect("readable")
            .is_none()
    );
    assert_eq!(next.service_list("catalog/").await.len(), 1_001);
    assert!(next.service_list("due/catalog/").await.is_empty());
}

#[apply(simulated_test!)]
async fn a_stream_with_only_its_first_append_leaves_the_journal() {
    for has_retention in [false, true] {
        let cluster = journals::cluster();
        let server = if has_retention {
            cluster.process_with_basin().await
        } else {
            process(&cluster).await
        };
        server
            .append("opens the journal", &["a"])
            .await
            .expect("created");
        tokio::time::sleep(Duration::from_secs(1)).await;
        server.append("s", &["a"]).await.expect("created");
        assert!(manifests(&cluster).await[1].journal.is_some());
        sweep_after(&cluster, &[1, 9]).await;
        let reader = cluster.process();
        assert_eq!(reader.tail("s").await.expect("there"), 1);
        assert_eq!(
            reader.meter.counts(),
            Counts {
                get: 2,
                ..Counts::default()
            }
        );
    }
}
