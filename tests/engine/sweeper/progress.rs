//! The sweeper removes enough: beside busy writers, after interruptions, before deadlines and behind backlogs.
//!
//! All sweeps have the options of production, so a visit seldom searches for orphans.

use futures::FutureExt;
use leat::storage::key;
use leat::store::Operation;
use leat::sweeper::{self, Sweeper};
use leat::types::id::{Incarnation, ObjectId};
use leat::types::limits::RING_COMMITS_MAX;
use leat::{Erase, NewEvent, Query, Record};
use tokio::time::{Instant, sleep, timeout};

use crate::helpers::captured_log::Log;
use crate::helpers::cluster::{Cluster, Process, basin, batch, name, target};
use crate::helpers::erasure::{secret, secrets_in};
use crate::helpers::fake_store::Fault;
use crate::helpers::journals::eager;
use crate::helpers::objects::{count, keys, manifests, named};
use crate::helpers::sweeps::{
    CHUNK_BYTES, DAY, HOUR, SECOND, beside_writer, cluster, command, create, fill, keep_for,
    kept_for, on_s3, sweep, sweep_for,
};

/// A store whose stream `s` has this retention and these chunks.
async fn with_chunks(days: u64, chunks: usize) -> (Cluster, Process) {
    let cluster = cluster();
    let process = cluster.process_with_basin().await;
    create(&process, "s", kept_for(days * DAY.as_secs())).await;
    fill(&process, "s", chunks, CHUNK_BYTES).await;
    (cluster, process)
}

/// A process whose uploads take so long that a busy writer replaces its newest index page meanwhile.
fn with_slow_uploads(cluster: &Cluster) -> Process {
    let process = on_s3(cluster).process();
    let delay = Fault::Delay(8 * SECOND);
    for operation in [Operation::Put, Operation::Copy] {
        process.faults.inject(operation, "data/", usize::MAX, delay);
    }
    process
}

/// Checks that the store has exactly the chunks that its streams name.
async fn assert_no_spare_chunks(cluster: &Cluster) {
    let mut named = named(cluster).await;
    named.retain(|key| key.starts_with("data/"));
    let stored = keys(cluster, "data/").await;
    let different: Vec<_> = stored.symmetric_difference(&named).collect();
    assert!(different.is_empty(), "{different:?}");
}

async fn add_orphan(cluster: &Cluster) {
    let stream = manifests(cluster).await.remove(0);
    let incarnation = stream.header.incarnation;
    let key = key::chunk(
        stream.data_class(),
        &stream.hash,
        incarnation,
        ObjectId::fresh(),
    );
    cluster
        .store
        .put(&key, "left".into())
        .await
        .expect("written");
}

#[apply(simulated_test!)]
async fn a_busy_log_loses_its_expired_chunks_and_is_merged_without_garbage() {
    let (cluster, process) = with_chunks(10, 10).await;
    let expired = keys(&cluster, "data/").await;
    sleep(12 * DAY).await;
    fill(&process, "s", 100, CHUNK_BYTES).await;
    let before = process.read_all("s", 0).await.expect("readable");
    let sweeper = with_slow_uploads(&cluster);
    let report = beside_writer(&cluster, SECOND / 16, sweep(&sweeper)).await;
    assert!(report.chunks_merged >= 86, "{report}");
    assert_eq!(sweeper.faults.count(Operation::Put, "data/"), 1);
    assert!(keys(&cluster, "data/").await.is_disjoint(&expired));
    assert_no_spare_chunks(&cluster).await;
    let after = cluster.process().read_all("s", 0).await.expect("readable");
    assert!(after.starts_with(&before) && after.len() > 200);
}

#[apply(simulated_test!)]
async fn chunks_are_copied_once_beside_a_busy_writer() {
    let (cluster, process) = with_chunks(1, 60).await;
    let before = process.read_all("s", 0).await.expect("readable");
    keep_for(&process, "s", 30).await;
    let sweeper = with_slow_uploads(&cluster);
    beside_writer(&cluster, SECOND / 16, sweep(&sweeper)).await;
    assert_eq!(sweeper.faults.count(Operation::Copy, "data/"), 60);
    assert_eq!(count(&cluster, "data/4d/").await, 0);
    assert_no_spare_chunks(&cluster).await;
    let after = cluster.process().read_all("s", 0).await.expect("readable");
    assert!(after.starts_with(&before));
}

#[apply(simulated_test!)]
async fn an_erasure_and_its_cleanup_finish_beside_a_busy_writer() {
    let (cluster, process) = with_chunks(30, 10).await;
    let personal = Record::new(format!("{:2000}", secret(1))).with_header("tag", "ada");
    let input = batch(vec![personal]);
    process.append_input("s", input).await.expect("appended");
    fill(&process, "s", 60, CHUNK_BYTES).await;
    let eraser = with_slow_uploads(&cluster);
    let erase = async {
        sleep(SECOND).await;
        let request = Erase::matching(Query::tag("ada"));
        eraser
            .service
            .erasures()
            .erase_records(&(&basin()).into(), &name("s"), &request)
            .boxed()
            .await
    };
    let erased = beside_writer(&cluster, SECOND / 16, erase).await;
    erased.expect("erased");
    for _ in 0..2 {
        sleep(27 * HOUR).await;
        let sweeper = on_s3(&cluster).process();
        beside_writer(&cluster, SECOND / 16, sweep(&sweeper)).await;
    }
    assert!(secrets_in(&*cluster.store).await.is_empty());
    let markers = keys(&cluster, "due/").await;
    assert!(!markers.iter().any(|key| key.contains("erasure")));
}

#[apply(simulated_test!)]
async fn missing_segments_are_built_beside_a_busy_writer() {
    let (cluster, process) = with_chunks(30, 0).await;
    for _ in 0..70 {
        let event = NewEvent::new("logged", "1".repeat(CHUNK_BYTES));
        let appended = process
            .service
            .events()
            .append_events(&target("s"), vec![event], None)
            .await;
        appended.expect("appended").expect("accepted");
    }
    sleep(2 * DAY).await;
    let mut segments = keys(&cluster, "index/").await;
    segments.retain(|key| key.contains("/events/"));
    assert!(!segments.is_empty());
    for key in &segments {
        cluster.store.delete(key).await.expect("deleted");
    }
    let sweeper = with_slow_uploads(&cluster);
    beside_writer(&cluster, SECOND / 16, sweep(&sweeper)).await;
    let objects = keys(&cluster, "index/").await;
    assert!(objects.is_superset(&segments), "{segments:?} {objects:?}");
    let stream = manifests(&cluster).await.remove(0);
    assert!(stream.maintenance.visited_to > 70);
}

#[apply(simulated_test!)]
async fn a_failing_merge_keeps_neither_expired_chunks_nor_its_uploads() {
    let (cluster, process) = with_chunks(10, 10).await;
    sleep(12 * DAY).await;
    fill(&process, "s", 100, CHUNK_BYTES).await;
    let process = cluster.process();
    // The first commit drops the expired chunks, and the second is that of the merge.
    process
        .faults
        .inject_after((1, 1), Operation::Replace, "manifest/", Fault::Refused);
    let report = process.sweep_as(sweeper::Options::default()).await;
    assert_eq!(report.expect("swept").failures, 1);
    assert_eq!(process.faults.count(Operation::Put, "data/"), 1);
    assert_eq!(count(&cluster, "data/").await, 100);
}

#[apply(simulated_test!)]
async fn a_merge_that_another_sweeper_has_made_first_is_removed() {
    let (cluster, process) = with_chunks(30, 40).await;
    sleep(2 * DAY).await;
    let slow = with_slow_uploads(&cluster);
    tokio::join!(sweep(&slow), async {
        slow.faults.seen(1, Operation::Put, "data/").await;
        assert_eq!(sweep(&process).await.chunks_merged, 40);
    });
    assert_no_spare_chunks(&cluster).await;
}

#[apply(simulated_test!)]
async fn a_merge_whose_commit_arrives_late_is_kept() {
    let (cluster, process) = with_chunks(30, 40).await;
    sleep(2 * DAY).await;
    let late = Fault::ApplyLate(60 * SECOND);
    process
        .faults
        .inject(Operation::Replace, "manifest/", usize::MAX, late);
    let report = process.sweep_as(sweeper::Options::default()).await;
    assert_eq!(report.expect("swept").failures, 1);
    sleep(3 * HOUR).await;
    sweep(&cluster.process()).await;
    assert_eq!(count(&cluster, "data/").await, 1);
    assert_eq!(cluster.process().bodies("s").await.len(), 40);
}

#[apply(simulated_test!)]
async fn a_merge_whose_commit_is_sent_twice_and_leaves_the_ring_is_kept() {
    let (cluster, process) = with_chunks(30, 100).await;
    sleep(2 * DAY).await;
    let sweeper = cluster.process();
    let faults = &sweeper.faults;
    faults.inject(Operation::Replace, "manifest/", 1, Fault::SentTwice);
    faults.inject(Operation::Put, "index/", 1, Fault::Delay(SECOND));
    let (report, ()) = tokio::join!(sweeper.sweep_as(sweeper::Options::default()), async {
        faults.seen(1, Operation::Put, "index/").await;
        faults.hold(Operation::Get, "manifest/");
        faults.seen(1, Operation::Replace, "manifest/").await;
        fill(&process, "s", RING_COMMITS_MAX, 1).await;
        faults.release();
    });
    assert_eq!(report.expect("swept").failures, 1);
    assert_eq!(faults.count(Operation::Delete, "data/"), 0);
    sleep(3 * HOUR).await;
    sweep(&cluster.process()).await;
    assert_no_spare_chunks(&cluster).await;
    let bodies = cluster.process().bodies("s").await;
    assert_eq!(bodies.len(), 100 + RING_COMMITS_MAX);
}

#[apply(simulated_test!)]
async fn copies_finish_although_a_later_step_of_each_visit_fails() {
    let (cluster, process) = with_chunks(10, 2_600).await;
    let old = keys(&cluster, "data/").await;
    sleep(8 * DAY).await;
    keep_for(&process, "s", 300).await;
    process
        .faults
        .inject(Operation::List, "data/", usize::MAX, Fault::Refused);
    for _ in 0..2 {
        let report = process.sweep_as(sweeper::Options::default()).await;
        let report = report.expect("swept");
        assert!(report.failures > 0 && report.chunks_copied > 0, "{report}");
    }
    assert!(keys(&cluster, "data/").await.is_disjoint(&old));
    assert_no_spare_chunks(&cluster).await;
}

#[apply(simulated_test!)]
async fn a_backlog_of_urgent_markers_leaves_a_tenth_of_the_visits_to_others() {
    let (cluster, process) = with_chunks(30, 3).await;
    let slot = cluster.clock.now_ms() / key::DUE_SLOT_MS;
    for number in 0..3_100 {
        let key = format!("due/{slot:010}/urgent-{number}");
        cluster.store.put(&key, "".into()).await.expect("written");
    }
    sleep(HOUR).await;
    let deleted = process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await;
    deleted.expect("deleted");
    let few_visits = sweeper::Options {
        visits_max: 50,
        ..sweeper::Options::default()
    };
    process.sweep_as(few_visits).await.expect("swept");
    assert_eq!(count(&cluster, "data/").await, 0);
}

/// The visit drops chunks, copies others, and may search for orphans.
#[apply(simulated_test!)]
async fn what_an_interrupted_visit_leaves_is_removed_within_three_hours() {
    for searches in [false, true] {
        for requests in 0.. {
            let (cluster, process) = with_chunks(30, 4).await;
            if searches {
                add_orphan(&cluster).await;
            }
            command(&process, "s", "trim", 2_u64.to_be_bytes().to_vec()).await;
            keep_for(&process, "s", 300).await;
            sleep(if searches { 8 * DAY } else { HOUR }).await;
            let dying = cluster.process();
            dying.faults.die_after(requests, Fault::Hang);
            let sweeping = dying.sweep_as(sweeper::Options::default()).boxed();
            let has_finished = timeout(SECOND, sweeping).await.is_ok();
            sweep(&cluster.process()).await;
            sleep(3 * HOUR).await;
            sweep(&cluster.process()).await;
            assert_eq!(count(&cluster, "data/").await, 2, "{searches} {requests}");
            assert_eq!(cluster.process().bodies("s").await.len(), 3);
            if has_finished {
                assert!(requests > 15);
                break;
            }
        }
    }
}

#[apply(simulated_test!)]
async fn a_trim_just_before_a_visit_gets_another_visit() {
    let (cluster, process) = with_chunks(300, 60).await;
    keep_for(&process, "s", 1).await;
    keep_for(&process, "s", 299).await;
    command(&process, "s", "trim", 10_u64.to_be_bytes().to_vec()).await;
    sleep(30 * SECOND).await;
    sweep(&process).await;
    assert_eq!(count(&cluster, "data/").await, 60);
    sleep(DAY + HOUR).await;
    sweep(&process).await;
    assert_eq!(manifests(&cluster).await[0].first_held(), 10);
}

#[apply(simulated_test!)]
async fn a_requested_search_finds_the_orphans_of_a_stream_that_is_not_due() {
    let (cluster, process) = with_chunks(300, 2).await;
    add_orphan(&cluster).await;
    sleep(2 * HOUR).await;
    assert_eq!(sweep(&process).await.markers, 0);
    let sweeper = Sweeper::new(process.service.clone(), sweeper::Options::default());
    assert_eq!(sweeper.request_orphan_searches().await.expect("listed"), 0);
    assert_eq!(sweep(&cluster.process()).await.orphans_removed, 1);
    crate::helpers::objects::assert_tidy(&cluster).await;
}

/// Sweeps for three seconds at a time until nothing is due. Returns the number of sweeps.
async fn sweep_in_short_steps(cluster: &Cluster) -> usize {
    for sweeps in 1..20 {
        let start = Instant::now();
        let report = sweep_for(&on_s3(cluster).process(), 3 * SECOND).await;
        assert!(start.elapsed() < 4 * SECOND + SECOND / 10);
        if !report.more_is_due {
            return sweeps;
        }
    }
    panic!("the sweeps make no progress");
}

#[apply(simulated_test!)]
async fn the_deletion_of_a_basin_stops_at_the_deadline_and_is_continued() {
    let (cluster, process) = with_chunks(30, 0).await;
    for number in 0..3_200 {
        create(&process, &format!("s{number}"), kept_for(86_400)).await;
    }
    process.faults.hold(Operation::List, "catalog/");
    process
        .service
        .basin_deletion()
        .delete_basin(&basin())
        .await
        .expect("accepted");
    assert!(sweep_in_short_steps(&cluster).await > 1);
    assert_eq!(count(&cluster, "catalog/").await, 0);
}

#[apply(simulated_test!)]
async fn settling_a_journal_stops_at_the_deadline_and_is_continued() {
    let mut cluster = cluster();
    cluster.options.journal = Some(eager());
    let server = cluster.process_with_basin().await;
    cluster.options.journal = None;
    for number in 0..400 {
        fill(&server, &format!("s{number}"), 3, 20).await;
    }
    server.service.close_journal().await;
    sleep(2 * DAY).await;
    assert!(sweep_in_short_steps(&cluster).await > 1);
    let markers = keys(&cluster, "due/").await;
    assert!(!markers.iter().any(|key| key.contains("journal")));
    assert_eq!(cluster.process().bodies("s399").await.len(), 3);
}

#[apply(simulated_test!)]
async fn a_long_visit_does_not_delay_a_stream_that_becomes_due_later() {
    let (cluster, process) = with_chunks(30, 40).await;
    sleep(2 * DAY).await;
    fill(&process, "other", 1, CHUNK_BYTES).await;
    let sweeper = cluster.process();
    sweeper.faults.hold(Operation::Put, "data/");
    tokio::join!(sweep(&sweeper), async {
        sleep(SECOND).await;
        let deleted = process
            .service
            .streams()
            .delete_stream(&basin(), &name("other"))
            .await;
        deleted.expect("deleted");
        sleep(30 * SECOND).await;
        assert_eq!(count(&cluster, "data/").await, 40);
        sweeper.faults.release();
    });
}

#[apply(simulated_test!)]
async fn copies_go_before_a_backlog_of_older_markers() {
    let (cluster, process) = with_chunks(1, 3).await;
    let hash = manifests(&cluster).await[0].hash;
    for _ in 0..3 {
        sleep(HOUR).await;
        for _ in 0..1_100 {
            let key = key::due_stream(cluster.clock.now_ms(), &hash, Incarnation::fresh());
            cluster.store.put(&key, "".into()).await.expect("written");
        }
    }
    keep_for(&process, "s", 30).await;
    let one_visit = sweeper::Options {
        visits_max: 1,
        ..sweeper::Options::default()
    };
    let report = process.sweep_as(one_visit).await.expect("swept");
    assert_eq!((report.chunks_copied, report.more_is_due), (3, true));
}

#[apply(simulated_test!)]
async fn a_sweep_that_finds_chunks_lost_fails_and_copies_the_others() {
    let (cluster, process) = with_chunks(1, 60).await;
    keep_for(&process, "s", 30).await;
    for lost in keys(&cluster, "data/").await.iter().take(20) {
        cluster.store.delete(lost).await.expect("deleted");
    }
    let log = Log::capture();
    let report = process.sweep_as(sweeper::Options::default()).await;
    let report = report.expect("swept");
    assert_eq!((report.failures, report.chunks_copied), (1, 40));
    assert_eq!(log.text().matches("records are lost").count(), 20);
}

#[apply(simulated_test!)]
async fn a_sweeper_is_silent_about_chunks_that_another_has_copied_or_merged() {
    for (days, operation) in [(300, Operation::Copy), (29, Operation::Get)] {
        let (cluster, process) = with_chunks(30, 40).await;
        sleep(HOUR).await;
        keep_for(&process, "s", days).await;
        let log = Log::capture();
        let slow = cluster.process();
        slow.faults
            .inject(operation, "data/", usize::MAX, Fault::Delay(SECOND));
        // The faster sweeper has not finished its visit when the slow one misses the chunks.
        process
            .faults
            .inject(Operation::Delete, "due/", 1, Fault::Delay(8 * SECOND));
        tokio::join!(sweep(&slow), async {
            slow.faults.seen(1, operation, "data/").await;
            sweep(&process).await;
        });
        assert_eq!(log.text(), "");
        assert_no_spare_chunks(&cluster).await;
    }
}

#[apply(simulated_test!)]
async fn a_sweep_keeps_its_slow_copies_although_it_has_no_time_for_all() {
    let (cluster, process) = with_chunks(1, 60).await;
    keep_for(&process, "s", 30).await;
    let delay = Fault::Delay(70 * SECOND);
    process
        .faults
        .inject(Operation::Copy, "data/", usize::MAX, delay);
    let report = sweep_for(&process, 100 * SECOND).await;
    assert_eq!(report.chunks_copied, 16);
    assert_eq!(sweep(&process).await.chunks_copied, 44);
    assert_no_spare_chunks(&cluster).await;
}
