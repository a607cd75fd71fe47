//! The sweeper: removal, compaction, interruptions, and concurrent writers and readers.

use std::assert_matches;
use std::time::Duration;

use futures::future::BoxFuture;
use leat::engine;
use leat::service::ServiceError as Error;
use leat::storage::format::index::{Page, Target};
use leat::storage::format::manifest_limits::ManifestLimits;
use leat::storage::key;
use leat::store::Operation;
use leat::sweeper;
use leat::types::config::{Patch, RetentionPolicy, StreamConfigLayer, StreamConfigPatch};
use leat::types::id::ObjectId;
use leat::types::record::{AppendInput, FencingToken, SequencedRecord};
use leat::types::time::Clock;

use crate::helpers::cluster::{Cluster, Process, SMALL, basin, batch, name, record};
use crate::helpers::fake_store::Fault;
use crate::helpers::objects::{assert_tidy, count, keys, manifests, named};
use crate::helpers::sweeps::{LONG, command, create, fill, kept_for};

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;

fn long() -> Cluster {
    Cluster {
        options: engine::Options {
            manifest_limits: LONG,
            ..engine::Options::default()
        },
        ..Cluster::timed()
    }
}

fn small() -> Cluster {
    Cluster {
        options: engine::Options {
            manifest_limits: SMALL,
            ..engine::Options::default()
        },
        ..Cluster::timed()
    }
}

fn deletes_itself_after(secs: u64) -> StreamConfigLayer {
    StreamConfigLayer {
        delete_on_empty_min_age_secs: Some(secs),
        retention_policy: Some(RetentionPolicy::Infinite),
        ..StreamConfigLayer::default()
    }
}

/// The key of the chunk with the oldest records of the first stream.
async fn oldest_chunk(cluster: &Cluster) -> String {
    let manifest = manifests(cluster)
        .await
        .into_iter()
        .next()
        .expect("a stream");
    let incarnation = manifest.header.incarnation;
    let mut oldest = *manifest
        .levels
        .iter()
        .rev()
        .flatten()
        .next()
        .expect("a ref");
    loop {
        match oldest.target {
            Target::Chunk { class, .. } => {
                return key::chunk(class, &manifest.hash, incarnation, oldest.id);
            }
            Target::Page { .. } => {
                let key = key::page(&manifest.hash, incarnation, oldest.id);
                let object = cluster
                    .store
                    .get(&key)
                    .await
                    .expect("readable")
                    .expect("there");
                oldest = Page::decode(&object.bytes, incarnation)
                    .expect("whole")
                    .refs[0];
            }
        }
    }
}

async fn trim(process: &Process, stream: &str, to: u64) {
    command(process, stream, "trim", to.to_be_bytes().to_vec()).await;
    process.service.wait_until_idle().await;
    // It takes effect after some seconds.
    process.clock.advance_ms(2 * MINUTE);
}

async fn swept(process: &Process) -> sweeper::Report {
    let report = process.sweep().await.expect("swept");
    assert_eq!(report.failures, 0, "{report}");
    report
}

async fn all(process: &Process, stream: &str) -> Vec<SequencedRecord> {
    process.read_all(stream, 0).await.expect("readable")
}

async fn exists(process: &Process, stream: &str) -> bool {
    match process
        .service
        .streams()
        .stream_config(&basin(), &name(stream))
        .await
    {
        Ok(_) => true,
        Err(Error::StreamNotFound(_)) => false,
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn the_sweeper_removes_expired_records_and_sequence_numbers_continue() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    create(&process, "s", kept_for(DAY / 1_000)).await;
    fill(&process, "s", 60, 400).await;
    cluster.clock.advance_ms(20 * HOUR);
    fill(&process, "s", 30, 400).await;
    let before = count(&cluster, "data/").await;
    cluster.clock.advance_ms(5 * HOUR);
    let report = swept(&process).await;
    assert_eq!(report.streams_visited, 1);
    assert!(
        report.objects_removed as usize > before / 2 && report.bytes_removed > 60 * 300,
        "{report}"
    );
    let kept = all(&cluster.process(), "s").await;
    assert_eq!(
        (kept.first().map(|r| r.seq_num), kept.len()),
        (Some(60), 30)
    );
    assert_eq!(process.tail("s").await.expect("there"), 90);
    assert_tidy(&cluster).await;
    cluster.clock.advance_ms(3 * DAY);
    swept(&process).await;
    assert_eq!(
        count(&cluster, "data/").await + count(&cluster, "index/").await,
        0
    );
    assert!(all(&process, "s").await.is_empty());
    assert_eq!(
        process
            .append("s", &["x"])
            .await
            .expect("appended")
            .start
            .seq_num,
        90
    );
}

#[tokio::test]
async fn the_sweeper_removes_trimmed_records_only() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    create(&process, "s", deletes_itself_after(0)).await;
    fill(&process, "s", 90, 400).await;
    trim(&process, "s", 77).await;
    let before = all(&process, "s").await;
    cluster.clock.advance_ms(2 * DAY);
    let report = swept(&process).await;
    assert!(report.objects_removed > 20, "{report}");
    assert_eq!(all(&cluster.process(), "s").await, before);
    assert_tidy(&cluster).await;
}

#[tokio::test]
async fn a_changed_retention_applies_to_stored_records() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    create(&process, "s", kept_for(DAY / 1_000)).await;
    create(&process, "t", kept_for(10 * DAY / 1_000)).await;
    fill(&process, "s", 40, 400).await;
    fill(&process, "t", 40, 400).await;
    cluster.clock.advance_ms(20 * HOUR);
    for (stream, retention) in [
        ("s", RetentionPolicy::Infinite),
        ("t", RetentionPolicy::Age(3_600)),
    ] {
        let patch = StreamConfigPatch {
            retention_policy: Patch::Set(retention),
            ..StreamConfigPatch::default()
        };
        process
            .service
            .streams()
            .reconfigure_stream(&basin(), &name(stream), patch)
            .await
            .expect("changed");
    }
    let kept = all(&process, "s").await;
    assert_eq!(kept.len(), 40);
    // Changing the retention makes a stream due at once. The new one of `s` needs a copy to another data class.
    let report = swept(&process).await;
    assert_eq!(report.streams_visited, 2, "{report}");
    assert!(report.chunks_copied + report.chunks_merged > 0, "{report}");
    let data = keys(&cluster, "data/").await;
    assert!(
        !data.is_empty() && data.iter().all(|key| key.starts_with("data/inf/")),
        "{data:?}"
    );
    cluster.clock.advance_ms(400 * DAY);
    swept(&process).await;
    assert_eq!(all(&cluster.process(), "s").await, kept);
    assert!(all(&process, "t").await.is_empty());
    assert_tidy(&cluster).await;
}

#[tokio::test]
async fn merged_records_keep_their_sequence_numbers_and_timestamps() {
    let cluster = long();
    let process = cluster.process_with_basin().await;
    create(&process, "s", kept_for(10 * DAY / 1_000)).await;
    for _ in 0..4 {
        fill(&process, "s", 60, 400).await;
        cluster.clock.advance_ms(DAY);
    }
    let before = all(&process, "s").await;
    let chunks = count(&cluster, "data/").await;
    let report = swept(&process).await;
    assert!(report.chunks_merged > 60, "{report}");
    assert!(count(&cluster, "data/").await < chunks / 4, "{chunks}");
    assert_eq!(all(&cluster.process(), "s").await, before);
    // A process with cached data continues to read.
    assert_eq!(all(&process, "s").await, before);
    assert_tidy(&cluster).await;
    // Only the records of the first day have expired.
    cluster.clock.advance_ms(6 * DAY + HOUR);
    assert_eq!(all(&cluster.process(), "s").await, before[60..]);
    swept(&process).await;
    assert_eq!(all(&cluster.process(), "s").await, before[60..]);
    cluster.clock.advance_ms(DAY);
    swept(&process).await;
    assert_eq!(all(&cluster.process(), "s").await, before[120..]);
    assert_tidy(&cluster).await;
}

#[tokio::test]
async fn an_empty_stream_is_deleted_after_its_minimum_age() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    let hour = deletes_itself_after(3_600);
    for stream in [
        "never-written",
        "trimmed",
        "in-use",
        "changed-its-mind",
        "written-again",
    ] {
        create(&process, stream, hour).await;
    }
    for stream in ["trimmed", "in-use", "changed-its-mind", "written-again"] {
        fill(&process, stream, 20, 400).await;
    }
    cluster.clock.advance_ms(30 * MINUTE);
    assert_eq!(swept(&process).await.streams_deleted, 0);
    for stream in ["trimmed", "changed-its-mind", "written-again"] {
        trim(&process, stream, u64::MAX).await;
    }
    cluster.clock.advance_ms(55 * MINUTE);
    // The trim command counts as a write.
    assert_eq!(swept(&process).await.streams_deleted, 1);
    assert!(!exists(&process, "never-written").await && exists(&process, "trimmed").await);
    let off = StreamConfigPatch {
        delete_on_empty_min_age_secs: Patch::Set(0),
        ..StreamConfigPatch::default()
    };
    process
        .service
        .streams()
        .reconfigure_stream(&basin(), &name("changed-its-mind"), off)
        .await
        .expect("changed");
    process
        .append("written-again", &["x"])
        .await
        .expect("appended");
    process.service.wait_until_idle().await;
    cluster.clock.advance_ms(DAY + 20 * MINUTE);
    assert_eq!(swept(&process).await.streams_deleted, 1);
    for (stream, is_there) in [
        ("trimmed", false),
        ("in-use", true),
        ("changed-its-mind", true),
        ("written-again", true),
    ] {
        assert_eq!(exists(&process, stream).await, is_there, "{stream}");
    }
    // A recreated stream starts at 0, with the same configuration.
    create(&process, "trimmed", hour).await;
    assert_eq!(
        process
            .append("trimmed", &["new"])
            .await
            .expect("appended")
            .start
            .seq_num,
        0
    );
    for _ in 0..3 {
        cluster.clock.advance_ms(26 * HOUR);
        swept(&process).await;
    }
    assert_eq!(process.bodies("trimmed").await, ["new"]);
    assert_tidy(&cluster).await;
}

/// An append between the check of the sweeper and its commit keeps the stream.
#[tokio::test]
async fn an_append_during_automatic_deletion_keeps_the_stream() {
    for (operation, prefix) in [(Operation::Put, "due/"), (Operation::Replace, "manifest/")] {
        let cluster = small();
        let writer = cluster.process_with_basin().await;
        let other = cluster.process();
        create(&writer, "s", deletes_itself_after(60)).await;
        cluster.clock.advance_ms(DAY);
        other.faults.hold(operation, prefix);
        let (report, ()) = tokio::join!(other.sweep(), async {
            other.faults.seen(1, operation, prefix).await;
            writer.append("s", &["alive"]).await.expect("appended");
            other.faults.release();
        });
        assert_eq!(report.expect("swept").streams_deleted, 0);
        assert_eq!(writer.bodies("s").await, ["alive"]);
        assert!(exists(&other, "s").await);
    }
}

#[tokio::test]
async fn the_second_sweep_of_a_deleted_stream_removes_all_its_objects() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    create(&process, "s", kept_for(10 * DAY / 1_000)).await;
    fill(&process, "s", 90, 400).await;
    // An upload that was in progress at the deletion, and completes between the two sweeps.
    let straggler = keys(&cluster, "data/")
        .await
        .into_iter()
        .next()
        .expect("a chunk");
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    create(&process, "s", kept_for(10 * DAY / 1_000)).await;
    process
        .append("s", &["new incarnation"])
        .await
        .expect("appended");
    assert_eq!(swept(&process).await.streams_purged, 1);
    assert_eq!(
        count(&cluster, "data/").await + count(&cluster, "index/").await,
        0
    );
    cluster
        .store
        .put(&straggler, "late".into())
        .await
        .expect("written");
    cluster.clock.advance_ms(20 * HOUR);
    assert_eq!(swept(&process).await.streams_purged, 0, "it is too early");
    cluster.clock.advance_ms(6 * HOUR);
    let report = swept(&process).await;
    assert_eq!(
        (report.streams_purged, report.objects_removed),
        (1, 1),
        "{report}"
    );
    assert_tidy(&cluster).await;
    assert_eq!(process.bodies("s").await, ["new incarnation"]);
}

/// An upload that is older than the grace period at its commit is refused, or completely readable.
#[tokio::test]
async fn a_writer_frozen_longer_than_the_grace_period_loses_no_record() {
    let cluster = small();
    let other = cluster.process_with_basin().await;
    // The clock of the writer stands still, because the safety must not depend on it.
    let clock = Clock::manual(cluster.clock.local_ms());
    let frozen = Cluster {
        store: cluster.store.clone(),
        clock,
        options: cluster.options.clone(),
    }
    .process();
    create(&frozen, "s", kept_for(90 * DAY / 1_000)).await;
    fill(&frozen, "s", 3, 100).await;
    let commits = frozen.faults.count(Operation::Replace, "manifest/");
    frozen.faults.hold(Operation::Replace, "manifest/");
    let (outcome, ()) = tokio::join!(
        frozen.append_input("s", batch(vec![record(&[b'z'; 5_000])])),
        async {
            frozen
                .faults
                .seen(commits + 1, Operation::Replace, "manifest/")
                .await;
            for _ in 0..10 {
                cluster.clock.advance_ms(DAY / 2);
                swept(&other).await;
            }
            frozen.faults.release();
        }
    );
    let ack = outcome.expect("the upload is repeated with the new collection epoch");
    assert_eq!(ack.end.seq_num, 4);
    assert_eq!(
        all(&cluster.process(), "s")
            .await
            .last()
            .map(|r| r.body.len()),
        Some(5_000)
    );
    // The sweeper visits an idle stream less and less often.
    cluster.clock.advance_ms(10 * DAY);
    swept(&other).await;
    // Due markers that nobody names are removed in the background.
    frozen.service.wait_until_idle().await;
    assert_tidy(&cluster).await;
    assert_eq!(all(&cluster.process(), "s").await.len(), 4);
}

#[apply(simulated_test!)]
async fn the_sweeper_removes_an_interrupted_creation_from_the_catalog() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    process
        .faults
        .inject(Operation::Create, "manifest/", 1, Fault::Hang);
    let basin = basin();
    let ghost = name("ghost");
    let creation = process
        .service
        .streams()
        .create_stream(&basin, &ghost, kept_for(3_600), None);
    assert!(
        tokio::time::timeout(Duration::from_millis(100), creation)
            .await
            .is_err()
    );
    assert_eq!(count(&cluster, "catalog/").await, 1);
    cluster.clock.advance_ms(2 * HOUR);
    assert_eq!(swept(&process).await.streams_purged, 1);
    assert_eq!(count(&cluster, "catalog/").await, 0);
    create(&process, "ghost", kept_for(3_600)).await;
    process.append("ghost", &["alive"]).await.expect("appended");
    cluster.clock.advance_ms(27 * HOUR);
    swept(&process).await;
    assert_tidy(&cluster).await;
}

/// I-10: a creation cannot succeed once the sweeper has removed its catalog entry.
#[tokio::test]
async fn a_suspended_creation_never_leaves_an_unlisted_stream() {
    for (operation, existed_before) in [(Operation::Create, false), (Operation::Replace, true)] {
        let cluster = small();
        let slow = cluster.process_with_basin().await;
        let other = cluster.process();
        let basin = basin();
        let stream = name("s");
        if existed_before {
            create(&other, "s", kept_for(3_600)).await;
            other
                .service
                .streams()
                .delete_stream(&basin, &stream)
                .await
                .expect("deleted");
        }
        slow.faults.hold(operation, "manifest/");
        let (created, ()) = tokio::join!(
            slow.service
                .streams()
                .create_stream(&basin, &stream, kept_for(3_600), None),
            async {
                slow.faults.seen(1, operation, "manifest/").await;
                cluster.clock.advance_ms(2 * HOUR);
                swept(&other).await;
                slow.faults.release();
            }
        );
        assert_eq!(
            created.is_ok(),
            exists(&other, "s").await,
            "existed before: {existed_before}"
        );
        for _ in 0..2 {
            cluster.clock.advance_ms(27 * HOUR);
            swept(&other).await;
        }
        assert_tidy(&cluster).await;
    }
}

#[tokio::test]
async fn the_sweeper_finishes_an_interrupted_basin_deletion() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    for n in 0..5 {
        process
            .append(&format!("s{n}"), &["x"])
            .await
            .expect("appended");
    }
    // The process that accepted the deletion is interrupted.
    let interrupted = cluster.process();
    interrupted
        .faults
        .inject(Operation::List, "catalog/", 1_000, Fault::Hang);
    interrupted
        .service
        .basin_deletion()
        .delete_basin(&basin())
        .await
        .expect("accepted");
    drop(interrupted);
    let report = swept(&cluster.process()).await;
    assert_eq!(report.basins_deleted, 1, "{report}");
    assert_eq!(count(&cluster, "catalog/").await, 0);
    cluster.clock.advance_ms(HOUR);
    for _ in 0..3 {
        swept(&cluster.process()).await;
        cluster.clock.advance_ms(27 * HOUR);
    }
    // Documents keep their keys after a deletion. There are no other objects.
    let mut left = keys(&cluster, "").await;
    assert!(left.remove("meta/basins-compared"));
    assert!(left.remove(key::CLOCK) && left.remove(&key::basin(&basin())));
    assert!(
        left.len() == 5 && left.iter().all(|key| key.starts_with("manifest/")),
        "{left:?}"
    );
}

/// A sweep is interrupted at each of its requests. The next one completes the work.
#[apply(simulated_test!)]
async fn a_sweep_can_be_interrupted_at_any_request() {
    const OPERATIONS: [Operation; 5] = [
        Operation::Get,
        Operation::Put,
        Operation::Replace,
        Operation::Delete,
        Operation::List,
    ];
    for operation in OPERATIONS {
        for (skip, fault) in (0..9).flat_map(|n| [(n, Fault::Hang), (n, Fault::DropAfterApply)]) {
            let cluster = small();
            let process = cluster.process_with_basin().await;
            create(&process, "s", kept_for(DAY / 1_000)).await;
            create(&process, "gone", kept_for(DAY / 1_000)).await;
            fill(&process, "s", 40, 400).await;
            fill(&process, "gone", 20, 400).await;
            cluster.clock.advance_ms(20 * HOUR);
            fill(&process, "s", 40, 400).await;
            process
                .service
                .streams()
                .delete_stream(&basin(), &name("gone"))
                .await
                .expect("deleted");
            let alive = all(&process, "s").await[40..].to_vec();
            cluster.clock.advance_ms(5 * HOUR);
            let sweeper = cluster.process();
            sweeper.faults.inject_after((skip, 1), operation, "", fault);
            let _cut_off = tokio::time::timeout(Duration::from_millis(30), sweeper.sweep()).await;
            assert_eq!(
                all(&cluster.process(), "s").await,
                alive,
                "{operation} {skip} {fault:?}"
            );
            for _ in 0..2 {
                cluster.clock.advance_ms(2 * HOUR);
                swept(&cluster.process()).await;
                assert_eq!(
                    all(&cluster.process(), "s").await,
                    alive,
                    "{operation} {skip} {fault:?}"
                );
                cluster.clock.advance_ms(2 * HOUR);
            }
            cluster.clock.advance_ms(DAY);
            // Now all records have expired, and the deleted stream was visited twice.
            for _ in 0..2 {
                cluster.clock.advance_ms(27 * HOUR);
                swept(&cluster.process()).await;
            }
            assert_tidy(&cluster).await;
        }
    }
}

#[tokio::test]
async fn two_sweepers_and_a_writer_can_run_at_the_same_time() {
    let cluster = small();
    let writer = cluster.process_with_basin().await;
    let one = cluster.process();
    let two = cluster.process();
    create(&writer, "s", kept_for(30 * DAY / 1_000)).await;
    for round in 0..6 {
        let (_, a, b) = tokio::join!(fill(&writer, "s", 40, 400), one.sweep(), two.sweep());
        for report in [a, b] {
            assert!(report.expect("swept").streams_visited <= 1);
        }
        assert_eq!(all(&cluster.process(), "s").await.len(), 40 * (round + 1));
        cluster.clock.advance_ms(DAY);
    }
    swept(&one).await;
    assert_tidy(&cluster).await;
}

#[tokio::test]
async fn the_cost_of_a_sweep_depends_on_the_due_streams_only() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    for n in 0..300 {
        create(&process, &format!("idle-{n}"), kept_for(30 * DAY / 1_000)).await;
    }
    cluster.clock.advance_ms(DAY / 2);
    for n in 0..20 {
        create(&process, &format!("due-{n}"), kept_for(600)).await;
    }
    cluster.clock.advance_ms(HOUR);
    let before = process.faults.log().len();
    let report = swept(&process).await;
    let requests = process.faults.log().len() - before;
    assert_eq!(report.streams_visited, 20, "{report}");
    // A visit reads the marker and the manifest, lists orphans, reads the manifest again, writes the next marker, commits,
    // and deletes the old marker. A sweep also reads the clock and lists what is due, until nothing is.
    assert!(requests <= 20 * 7 + 4, "{requests}");
    let before = process.faults.log().len();
    assert_eq!(swept(&process).await.markers, 0);
    assert_eq!(process.faults.log().len() - before, 3, "nothing was due");
}

#[tokio::test]
async fn a_dry_run_reports_what_a_sweep_would_do_and_writes_nothing() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    create(&process, "s", kept_for(DAY / 1_000)).await;
    create(&process, "empty", deletes_itself_after(60)).await;
    fill(&process, "s", 60, 400).await;
    process.append("gone", &["x"]).await.expect("appended");
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("gone"))
        .await
        .expect("deleted");
    cluster.clock.advance_ms(2 * DAY);
    let before = process.meter.counts();
    let options = sweeper::Options {
        dry_run: true,
        ..sweeper::Options::default()
    };
    let report = process.sweep_as(options).await.expect("swept");
    assert_eq!((process.meter.counts() - before).writes(), 0);
    assert!(report.dry_run && report.objects_removed > 20, "{report}");
    assert_eq!(
        (
            report.streams_visited,
            report.streams_deleted,
            report.streams_purged
        ),
        (1, 1, 1)
    );
    let done = swept(&process).await;
    assert_eq!(done.streams_deleted, report.streams_deleted);
    assert!(
        done.objects_removed >= report.objects_removed,
        "{done} after {report}"
    );
}

/// Appends come between all requests of the sweeper.
#[apply(simulated_test!)]
async fn orphans_of_a_busy_stream_are_removed() {
    let cluster = Cluster::timed();
    let writer = cluster.process_with_basin().await;
    let process = cluster.process();
    create(&writer, "s", kept_for(300 * DAY / 1_000)).await;
    fill(&writer, "s", 30, 4_000).await;
    let manifest = manifests(&cluster).await.remove(0);
    let orphan = key::chunk(
        manifest.data_class(),
        &manifest.hash,
        manifest.header.incarnation,
        ObjectId::fresh(),
    );
    cluster
        .store
        .put(&orphan, "left by a crash".into())
        .await
        .expect("written");
    cluster.clock.advance_ms(31 * DAY);
    for operation in [
        Operation::List,
        Operation::Get,
        Operation::Replace,
        Operation::Put,
    ] {
        process.faults.inject(
            operation,
            "",
            usize::MAX,
            Fault::Delay(Duration::from_millis(5)),
        );
    }
    let appends = async {
        loop {
            fill(&writer, "s", 1, 400).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let report = tokio::select! {
        report = swept(&process) => report,
        () = appends => unreachable!("it goes on"),
    };
    assert!(report.orphans_removed >= 1, "{report}");
    assert!(cluster.store.get(&orphan).await.expect("read").is_none());
    assert!(all(&cluster.process(), "s").await.len() > 40);
}

/// After a longer retention, chunks lie in a data class whose lifecycle rule deletes them too early.
#[tokio::test]
async fn one_sweep_copies_all_chunks_to_a_longer_data_class() {
    let limits = ManifestLimits {
        refs_max: 64,
        page_refs_max: 1_024,
        ..SMALL
    };
    let options = engine::Options {
        manifest_limits: limits,
        ..engine::Options::default()
    };
    let cluster = Cluster {
        options,
        ..Cluster::timed()
    };
    let process = cluster.process_with_basin().await;
    create(&process, "s", kept_for(DAY / 1_000)).await;
    fill(&process, "s", 4_500, 1_100).await;
    let infinite = StreamConfigPatch {
        retention_policy: Patch::Set(RetentionPolicy::Infinite),
        ..StreamConfigPatch::default()
    };
    process
        .service
        .streams()
        .reconfigure_stream(&basin(), &name("s"), infinite)
        .await
        .expect("changed");
    let report = swept(&process).await;
    assert!(
        report.chunks_copied > 4_000 && !report.more_is_due,
        "{report}"
    );
    assert_eq!(count(&cluster, "data/4d/").await, 0);
    assert_eq!(all(&cluster.process(), "s").await.len(), 4_500);
}

#[tokio::test]
async fn a_sweep_respects_its_maximum_number_of_visits() {
    let cluster = Cluster::timed();
    let process = cluster.process_with_basin().await;
    for n in 0..10 {
        create(&process, &format!("s{n}"), kept_for(3_600)).await;
    }
    cluster.clock.advance_ms(DAY);
    let options = sweeper::Options {
        visits_max: 4,
        ..sweeper::Options::default()
    };
    let visited = async || process.sweep_as(options).await.expect("swept");
    let reports = [visited().await, visited().await, visited().await];
    assert_eq!(
        reports
            .each_ref()
            .map(|r| (r.streams_visited, r.more_is_due)),
        [(4, true), (4, true), (2, false)]
    );
    assert!(reports[0].lag_seconds > 20 * 3_600, "{}", reports[0]);
}

#[tokio::test]
async fn a_sweep_stops_when_clocks_disagree() {
    let cluster = Cluster::new();
    let process = cluster.process_with_basin().await;
    // The store in memory uses the real clock.
    let astray = Cluster {
        clock: Clock::manual(1_000),
        ..Cluster::new()
    };
    let sweeper = Cluster {
        store: cluster.store.clone(),
        ..astray
    }
    .process();
    assert_matches!(
        sweeper.sweep().await,
        Err(sweeper::Error::ClocksDisagree { .. })
    );
    drop(process);
}

#[tokio::test]
async fn a_damaged_stream_does_not_stop_the_sweep_of_others() {
    let cluster = long();
    let process = cluster.process_with_basin().await;
    for stream in ["a", "b"] {
        create(&process, stream, kept_for(10 * DAY / 1_000)).await;
        fill(&process, stream, 90, 400).await;
    }
    let damaged = process.service_list("manifest/").await.remove(0).key;
    cluster
        .store
        .put(&damaged, b"damaged".to_vec().into())
        .await
        .expect("written");
    cluster.clock.advance_ms(2 * DAY);
    let report = cluster.process().sweep().await.expect("swept");
    assert_eq!(
        (report.failures, report.streams_visited),
        (1, 1),
        "{report}"
    );
    // The due marker stays, so the next sweep tries again.
    let report = process.sweep().await.expect("swept");
    assert_eq!(report.failures, 1, "{report}");
}

#[tokio::test]
async fn a_missing_chunk_does_not_stop_the_sweep_of_its_stream() {
    let cluster = long();
    let process = cluster.process_with_basin().await;
    create(&process, "s", kept_for(10 * DAY / 1_000)).await;
    fill(&process, "s", 90, 400).await;
    cluster
        .store
        .delete(&oldest_chunk(&cluster).await)
        .await
        .expect("removed");
    cluster.clock.advance_ms(2 * DAY);
    let report = process.sweep().await.expect("swept");
    assert_eq!(
        (report.failures, report.streams_visited),
        (0, 1),
        "{report}"
    );
    cluster.clock.advance_ms(10 * DAY);
    process.sweep().await.expect("swept");
    assert_eq!(count(&cluster, "data/").await, 0, "everything has expired");
}

/// Records that were readable after an extension of the retention are not removed.
#[apply(simulated_test!)]
async fn a_retention_extended_during_a_sweep_keeps_the_records() {
    // Without and with a change of the data class.
    for longer in [
        RetentionPolicy::Age(2 * DAY / 1_000),
        RetentionPolicy::Infinite,
    ] {
        for held in 1..4 {
            let cluster = small();
            let writer = cluster.process_with_basin().await;
            let sweeper = cluster.process();
            create(&writer, "s", kept_for(DAY / 1_000)).await;
            fill(&writer, "s", 40, 400).await;
            cluster.clock.advance_ms(DAY / 2);
            fill(&writer, "s", 40, 400).await;
            cluster.clock.advance_ms(13 * HOUR);
            sweeper.faults.inject_after(
                (held - 1, usize::MAX),
                Operation::Replace,
                "manifest/",
                Fault::Held,
            );
            let (report, kept) = tokio::join!(sweeper.sweep(), async {
                let beginning = sweeper.faults.seen(held, Operation::Replace, "manifest/");
                let _ended_before =
                    tokio::time::timeout(Duration::from_millis(50), beginning).await;
                let patch = StreamConfigPatch {
                    retention_policy: Patch::Set(longer),
                    ..StreamConfigPatch::default()
                };
                writer
                    .service
                    .streams()
                    .reconfigure_stream(&basin(), &name("s"), patch)
                    .await
                    .expect("changed");
                let kept = all(&cluster.process(), "s").await;
                sweeper.faults.release();
                kept
            });
            report.expect("swept");
            assert!(kept.len() >= 40);
            for _ in 0..3 {
                assert_eq!(
                    all(&cluster.process(), "s").await,
                    kept,
                    "{longer:?}, held at {held}"
                );
                swept(&cluster.process()).await;
                cluster.clock.advance_ms(2 * HOUR);
            }
            if longer == RetentionPolicy::Infinite {
                let mut data = named(&cluster).await;
                data.retain(|key| key.starts_with("data/") && !key.starts_with("data/inf/"));
                assert!(data.is_empty(), "{data:?}");
            }
        }
    }
}

#[tokio::test]
async fn the_sweeper_keeps_uploads_that_are_not_committed_yet() {
    let cluster = small();
    let writer = cluster.process_with_basin().await;
    let other = cluster.process();
    create(&writer, "s", kept_for(10 * DAY / 1_000)).await;
    let sooner = StreamConfigPatch {
        retention_policy: Patch::Set(RetentionPolicy::Age(9 * DAY / 1_000)),
        ..StreamConfigPatch::default()
    };
    other
        .service
        .streams()
        .reconfigure_stream(&basin(), &name("s"), sooner)
        .await
        .expect("changed");
    writer.tail("s").await.expect("there");
    writer.faults.hold(Operation::Replace, "manifest/");
    let (outcome, report) = tokio::join!(
        writer.append_input("s", batch(vec![record(&[b'z'; 5_000])])),
        async {
            writer.faults.seen(1, Operation::Replace, "manifest/").await;
            cluster.clock.advance_ms(HOUR / 2);
            let report = swept(&other).await;
            writer.faults.release();
            report
        }
    );
    outcome.expect("appended");
    assert_eq!(
        (report.streams_visited, report.orphans_removed),
        (1, 0),
        "{report}"
    );
    assert_eq!(
        writer.faults.count(Operation::Put, "data/"),
        1,
        "the chunk was uploaded once"
    );
    assert_eq!(all(&cluster.process(), "s").await.len(), 1);
}

#[tokio::test]
async fn merged_records_expire_at_their_own_time() {
    let cluster = long();
    let process = cluster.process_with_basin().await;
    create(&process, "s", kept_for(10 * DAY / 1_000)).await;
    let mut arrivals = Vec::new();
    for n in 0..240 {
        arrivals.push(cluster.clock.local_ms());
        fill(&process, "s", 1, 400).await;
        cluster
            .clock
            .advance_ms(if n < 200 { 20 * MINUTE } else { MINUTE });
    }
    let report = swept(&process).await;
    assert!(report.chunks_merged > 60, "{report}");
    // No record expires exactly at one of the steps.
    cluster
        .clock
        .advance_ms(10 * DAY - 240 * 20 * MINUTE + 7 * MINUTE);
    for _ in 0..120 {
        cluster.clock.advance_ms(20 * MINUTE);
        let oldest = cluster.clock.local_ms() - 10 * DAY;
        let alive = arrivals
            .iter()
            .filter(|arrival| **arrival >= oldest)
            .count();
        let seen = all(&cluster.process(), "s").await.len();
        assert_eq!(seen, alive);
    }
}

/// A writer that was frozen while others fenced it, trimmed and swept stores nothing.
#[tokio::test]
async fn a_writer_that_was_fenced_while_frozen_is_refused() {
    let cluster = small();
    let frozen = cluster.process_with_basin().await;
    let other = cluster.process();
    create(&frozen, "s", kept_for(10 * DAY / 1_000)).await;
    fill(&frozen, "s", 5, 400).await;
    let commits = frozen.faults.count(Operation::Replace, "manifest/");
    frozen.faults.hold(Operation::Replace, "manifest/");
    let token = |text: &str| FencingToken::new(text.to_owned()).expect("short");
    let stale =
        AppendInput::new(vec![record(&[b'z'; 5_000])], None, Some(token(""))).expect("valid");
    let (outcome, ()) = tokio::join!(frozen.append_input("s", stale), async {
        frozen
            .faults
            .seen(commits + 1, Operation::Replace, "manifest/")
            .await;
        command(&other, "s", "fence", b"other".to_vec()).await;
        for n in 0..100 {
            let input = AppendInput::new(vec![record(&[n; 400])], None, Some(token("other")))
                .expect("valid");
            other.append_input("s", input).await.expect("appended");
        }
        trim(&other, "s", 50).await;
        for _ in 0..4 {
            cluster.clock.advance_ms(DAY);
            swept(&other).await;
        }
        frozen.faults.release();
    });
    let refused = outcome.expect_err("its token is stale");
    assert!(
        matches!(&refused, Error::FencingTokenMismatch { .. }),
        "{refused}"
    );
    let kept = all(&cluster.process(), "s").await;
    assert_eq!(
        (
            kept.first().map(|r| r.seq_num),
            kept.last().map(|r| r.seq_num)
        ),
        (Some(50), Some(106))
    );
    assert!(
        kept.iter().all(|r| r.body.len() <= 400),
        "no record of the frozen writer"
    );
}

/// A commit arrives hours after its due marker was written. The sweeper has removed the marker as unused.
#[tokio::test]
async fn a_commit_hours_after_its_due_marker_is_swept() {
    for deletes in [true, false] {
        let cluster = small();
        let slow = cluster.process_with_basin().await;
        let other = cluster.process();
        create(&slow, "s", kept_for(10 * DAY / 1_000)).await;
        fill(&slow, "s", 40, 400).await;
        let basin = basin();
        let name = name("s");
        let change: BoxFuture<'_, Result<(), Error>> = if deletes {
            Box::pin(slow.service.streams().delete_stream(&basin, &name))
        } else {
            let patch = StreamConfigPatch {
                retention_policy: Patch::Set(RetentionPolicy::Age(DAY / 1_000)),
                ..StreamConfigPatch::default()
            };
            let changed = slow
                .service
                .streams()
                .reconfigure_stream(&basin, &name, patch);
            Box::pin(async move { changed.await.map(drop) })
        };
        let commits = slow.faults.count(Operation::Replace, "manifest/");
        slow.faults.hold(Operation::Replace, "manifest/");
        let (changed, ()) = tokio::join!(change, async {
            slow.faults
                .seen(commits + 1, Operation::Replace, "manifest/")
                .await;
            cluster.clock.advance_ms(2 * HOUR);
            swept(&other).await;
            slow.faults.release();
        });
        changed.expect("it lands");
        for _ in 0..3 {
            cluster.clock.advance_ms(26 * HOUR);
            swept(&other).await;
        }
        assert_eq!(
            count(&cluster, "data/").await + count(&cluster, "index/").await,
            0,
            "deletes: {deletes}"
        );
        assert_tidy(&cluster).await;
    }
}
