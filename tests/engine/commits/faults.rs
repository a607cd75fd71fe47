//! Appends with lost, late and failed responses of the store, races and crashes.
//!
//! An acknowledged record is stored once, a refused one is not stored, and an unknown outcome is reported as such.

use std::assert_matches;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use leat::service::ServiceError as Error;
use leat::store::Operation;
use leat::types::config::{BasinConfig, StreamConfigLayer};
use leat::types::record::{AppendInput, FencingToken};

use crate::helpers::cluster::{Cluster, basin, batch, impatient, name, record, target};
use crate::helpers::fake_store::Fault;

/// Faults after which the client does not know whether a PUT was executed.
const UNCLEAR: [Fault; 2] = [Fault::DropAfterApply, Fault::Unavailable];

#[tokio::test]
async fn a_commit_with_a_lost_response_is_acknowledged_once() {
    for fault in UNCLEAR {
        for times in [1, 2] {
            let process = Cluster::new().process_with_basin().await;
            process.append("s", &["first"]).await.expect("created");
            process
                .faults
                .inject(Operation::Replace, "manifest/", times, fault);
            let ack = process.append("s", &["second"]).await.expect("landed");
            assert_eq!((ack.start.seq_num, ack.end.seq_num), (1, 2), "{fault:?}");
            assert_eq!(
                process.bodies("s").await,
                ["first", "second"],
                "{fault:?} × {times}"
            );
        }
    }
}

#[apply(simulated_test!)]
async fn a_commit_with_a_lost_response_is_found_after_other_commits() {
    let cluster = Cluster::new();
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    a.append("s", &["first"]).await.expect("created");
    a.faults
        .inject(Operation::Replace, "manifest/", 1, Fault::DropAfterApply);
    a.faults.inject(
        Operation::Get,
        "manifest/",
        1,
        Fault::Delay(Duration::from_millis(150)),
    );
    let (mine, theirs) = tokio::join!(a.append("s", &["mine"]), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        b.append("s", &["theirs"]).await
    });
    let mine = mine.expect("landed");
    let theirs = theirs.expect("appended");
    assert_eq!(mine.start.seq_num, 1);
    assert_eq!(theirs.start.seq_num, 2);
    assert_eq!(b.bodies("s").await, ["first", "mine", "theirs"]);
}

/// The ring of commit ids no longer reaches back to the cached version, so only the response tells the outcome.
#[apply(simulated_test!)]
async fn a_slow_commit_on_an_old_version_waits_for_its_conflict() {
    // The response arrives after the load of the manifest, or during it.
    for load_ms in [1, 1_000] {
        let cluster = Cluster::new();
        let a = cluster.process_with_basin().await;
        let b = cluster.process();
        a.append("s", &["first"]).await.expect("created");
        for _ in 0..140 {
            b.append("s", &["theirs"]).await.expect("appended");
        }
        let delay = |ms| Fault::Delay(Duration::from_millis(ms));
        a.faults
            .inject(Operation::Replace, "manifest/", 1, delay(600));
        a.faults
            .inject(Operation::Get, "manifest/", 1, delay(load_ms));
        let ack = a.append("s", &["mine"]).await.expect("appended");
        assert_eq!(ack.start.seq_num, 141);
        assert_eq!(b.tail("s").await.expect("there"), 142);
    }
}

#[apply(simulated_test!)]
async fn a_slow_commit_goes_on_while_its_manifest_is_loaded() {
    let process = Cluster::new().process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    let slow = Fault::Delay(Duration::from_millis(600));
    process
        .faults
        .inject(Operation::Replace, "manifest/", 1, slow);
    process
        .faults
        .inject(Operation::Get, "manifest/", 1, Fault::Hang);
    let ack = process.append("s", &["second"]).await.expect("appended");
    assert_eq!(ack.start.seq_num, 1);
}

#[apply(simulated_test!)]
async fn a_late_write_is_indefinite_and_not_failed() {
    let cluster = Cluster {
        options: impatient(),
        ..Cluster::new()
    };
    let process = cluster.process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    process.faults.inject(
        Operation::Replace,
        "manifest/",
        1,
        Fault::ApplyLate(Duration::from_millis(1_300)),
    );
    process
        .faults
        .inject(Operation::Replace, "manifest/", 1_000, Fault::Unavailable);
    let outcome = process.append("s", &["late"]).await;
    assert_matches!(outcome, Err(Error::Indefinite { .. }));
    process.faults.heal();
    tokio::time::sleep(Duration::from_millis(700)).await;
    assert_eq!(
        process.bodies("s").await,
        ["first", "late"],
        "the write arrived later, once"
    );
    process.append("s", &["next"]).await.expect("appended");
    assert_eq!(process.bodies("s").await, ["first", "late", "next"]);
}

#[tokio::test]
async fn a_hanging_write_is_repeated_and_committed_once() {
    let process = Cluster::new().process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    process
        .faults
        .inject(Operation::Replace, "manifest/", 1, Fault::Hang);
    let ack = process
        .append("s", &["second"])
        .await
        .expect("the repeated write succeeded");
    assert_eq!(ack.start.seq_num, 1);
    assert_eq!(process.bodies("s").await, ["first", "second"]);
}

#[apply(simulated_test!)]
async fn only_an_append_that_stored_nothing_fails_with_a_definite_error() {
    let faults = [
        Fault::DropAfterApply,
        Fault::Unavailable,
        Fault::Conflict,
        Fault::ApplyLate(Duration::from_millis(60)),
        Fault::Hang,
    ];
    for operation in [Operation::Replace, Operation::Put, Operation::Get] {
        for fault in faults {
            for times in [1, 1_000] {
                let cluster = Cluster {
                    options: impatient(),
                    ..Cluster::new()
                };
                let process = cluster.process_with_basin().await;
                process.append("s", &["first"]).await.expect("created");
                process.faults.inject(operation, "", times, fault);
                let large = batch(vec![record(&[b'x'; 40_000])]);
                let outcome = process.append_input("s", large).await;
                process.faults.heal();
                let landed = || async { process.tail("s").await.expect("there") == 2 };
                let case = format!("{operation} {fault:?} × {times}: {outcome:?}");
                match outcome {
                    Ok(ack) => {
                        assert_eq!(ack.end.seq_num, 2, "{case}");
                        assert!(landed().await, "{case}");
                    }
                    Err(Error::Indefinite { .. }) => {}
                    Err(_) => {
                        tokio::time::sleep(Duration::from_millis(150)).await;
                        assert!(
                            !landed().await,
                            "a definite error, but the write was executed: {case}"
                        );
                    }
                }
            }
        }
    }
}

#[tokio::test]
async fn a_repeated_commit_does_not_conflict_with_itself() {
    let process = Cluster::new().process_with_basin().await;
    process.append("s", &["a"]).await.expect("created");
    let at = |seq| AppendInput::new(vec![record(b"x")], Some(seq), None).expect("valid");
    let refused = process.append_input("s", at(5)).await;
    assert_matches!(refused, Err(Error::SeqNumMismatch { next: 1 }));
    process
        .faults
        .inject(Operation::Replace, "manifest/", 1, Fault::DropAfterApply);
    assert_eq!(
        process
            .append_input("s", at(1))
            .await
            .expect("landed")
            .start
            .seq_num,
        1
    );
    let refused = process.append_input("s", at(1)).await;
    assert_matches!(refused, Err(Error::SeqNumMismatch { next: 2 }));
}

#[tokio::test]
async fn a_fenced_writer_gets_the_current_token_and_stores_nothing() {
    let cluster = Cluster::new();
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    let token = |text: &str| Some(FencingToken::new(text.to_owned()).expect("short"));
    let by = |text: &str| AppendInput::new(vec![record(b"x")], None, token(text)).expect("valid");
    a.append("s", &["a"]).await.expect("created");
    let fence = leat::types::record::Header {
        name: "".into(),
        value: "fence".into(),
    };
    let fence = leat::types::record::Record {
        timestamp: None,
        headers: vec![fence],
        body: "t2".into(),
    };
    b.append_input("s", batch(vec![fence]))
        .await
        .expect("fenced");
    // The manifest in the cache of `a` has no fencing token yet.
    let stale = a.append_input("s", by("")).await;
    assert_matches!(&stale, Err(Error::FencingTokenMismatch { current }) if current == "t2");
    assert_eq!(a.tail("s").await.expect("there"), 2);
    a.append_input("s", by("t2"))
        .await
        .expect("the current token");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_appends_of_many_processes_get_consecutive_sequence_numbers() {
    for flaky in [false, true] {
        let cluster = Cluster::new();
        let first = cluster.process_with_basin().await;
        first.append("s", &["seed"]).await.expect("created");
        let mut tasks = tokio::task::JoinSet::new();
        for p in 0..4 {
            let process = Arc::new(cluster.process());
            if flaky {
                for n in 0..12 {
                    let fault = UNCLEAR[n % 2];
                    process
                        .faults
                        .inject_after((n * 3, 1), Operation::Replace, "manifest/", fault);
                }
            }
            for n in 0..13 {
                let process = process.clone();
                tasks.spawn(async move {
                    let body = format!("{p}-{n}");
                    (body.clone(), process.append("s", &[&body]).await)
                });
            }
        }
        let mut acked = BTreeSet::new();
        let mut expected = vec![(0, "seed".to_owned())];
        for (body, outcome) in tasks.join_all().await {
            let ack = outcome.expect("appended in time");
            assert!(
                acked.insert(ack.start.seq_num),
                "two acks for {}",
                ack.start.seq_num
            );
            expected.push((ack.start.seq_num, body));
        }
        expected.sort();
        let bodies: Vec<String> = expected.into_iter().map(|(_, body)| body).collect();
        assert_eq!(first.bodies("s").await, bodies);
        assert_eq!(first.tail("s").await.expect("there"), 53);
    }
}

/// Stops a process at each request of an append. Another process must find a complete stream.
#[apply(simulated_test!)]
async fn a_crash_loses_no_acknowledged_record_and_leaves_no_gap() {
    for crash_at in 0..12 {
        for drop_answer in [false, true] {
            let cluster = Cluster::new();
            let a = cluster.process_with_basin().await;
            let b = cluster.process();
            a.append("s", &["first"]).await.expect("created");
            let fault = if drop_answer {
                Fault::DropAfterApply
            } else {
                Fault::Unavailable
            };
            let mut left = crash_at;
            for operation in [
                Operation::Put,
                Operation::Replace,
                Operation::Get,
                Operation::GetRange,
            ] {
                a.faults.inject_after((left, 1), operation, "", fault);
                a.faults
                    .inject_after((left, 100_000), operation, "", Fault::Hang);
                left = left.saturating_sub(1);
            }
            let mut acked = 1;
            for n in 0..6 {
                let size = if n % 2 == 0 { 40_000 } else { 300 };
                let append = a.append_input("s", batch(vec![record(&vec![n; size])]));
                match tokio::time::timeout(Duration::from_millis(60), append).await {
                    Ok(Ok(ack)) => acked = ack.end.seq_num,
                    Ok(Err(_)) | Err(_) => break,
                }
            }
            drop(a);
            let tail = b.tail("s").await.expect("there");
            assert!(tail >= acked, "an acknowledged record is lost");
            assert_eq!(
                b.read_all("s", 0).await.expect("readable").len() as u64,
                tail,
                "a gap"
            );
            b.append("s", &["after"])
                .await
                .expect("the stream accepts appends");
            assert_eq!(b.tail("s").await.expect("there"), tail + 1);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_first_appends_all_succeed() {
    let cluster = Cluster::new();
    cluster.process_with_basin().await;
    let processes: Vec<_> = (0..4).map(|_| Arc::new(cluster.process())).collect();
    for n in 0..10 {
        let stream = format!("race-{n}");
        let mut tasks = tokio::task::JoinSet::new();
        for i in 0..32 {
            let process = processes[i % 4].clone();
            let stream = stream.clone();
            tasks.spawn(async move { process.append(&stream, &["x"]).await });
        }
        for outcome in tasks.join_all().await {
            outcome.expect("never a 404");
        }
        assert_eq!(processes[0].tail(&stream).await.expect("there"), 32);
        let page = processes[0]
            .service
            .streams()
            .list_streams(&basin(), crate::helpers::requests::request(&stream, "", 10))
            .await
            .expect("listed");
        assert_eq!(page.items.len(), 1);
        let entries = processes[0].service_list("catalog/").await.len();
        assert_eq!(
            entries,
            n + 1,
            "failed creations remove their catalog entries"
        );
    }
}

#[tokio::test]
async fn a_creation_with_a_lost_response_does_not_conflict_with_itself() {
    for fault in UNCLEAR {
        let process = Cluster::new().process();
        process
            .faults
            .inject(Operation::Create, "basins/", 1, fault);
        let config = leat::types::config::BasinConfig::default();
        process
            .service
            .basins()
            .create_basin(&basin(), config, None)
            .await
            .expect("created");
        process
            .faults
            .inject(Operation::Create, "manifest/", 1, fault);
        let layer = leat::types::config::StreamConfigLayer::default();
        process
            .service
            .streams()
            .create_stream(&basin(), &name("s"), layer, None)
            .await
            .expect("created");
        let again = process
            .service
            .streams()
            .create_stream(&basin(), &name("s"), layer, None)
            .await;
        assert_matches!(again, Err(Error::AlreadyExists { .. }));
        process
            .service
            .records()
            .append(&target("s"), batch(vec![record(b"x")]))
            .await
            .expect("appended");
    }
}

#[tokio::test]
async fn a_chunk_is_uploaded_again_when_the_data_class_changes_before_its_commit() {
    use leat::types::config::{Patch, RetentionPolicy, StreamConfigPatch};
    let cluster = Cluster::new();
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    a.append("s", &["first"]).await.expect("created");
    let commits = a.faults.count(Operation::Replace, "");
    a.faults.hold(Operation::Replace, "manifest/");
    let large = batch(vec![record(&[b'x'; 40_000])]);
    let (appended, changed) = tokio::join!(a.append_input("s", large), async {
        a.faults.seen(commits + 1, Operation::Replace, "").await;
        let patch = StreamConfigPatch {
            retention_policy: Patch::Set(RetentionPolicy::Infinite),
            ..StreamConfigPatch::default()
        };
        let changed = b
            .service
            .streams()
            .reconfigure_stream(&basin(), &name("s"), patch)
            .await;
        a.faults.release();
        changed
    });
    appended.expect("appended");
    changed.expect("changed");
    let infinite = a.service_list("data/inf/").await;
    assert_eq!(
        infinite.len(),
        2,
        "the chunks of the tail and of the batch have the new data class"
    );
    assert_eq!(b.read_all("s", 0).await.expect("readable").len(), 2);
}

/// The manifest remembers a limited number of commit ids. Without its id, the outcome of a commit is unknown.
#[tokio::test]
async fn a_commit_older_than_the_remembered_commit_ids_is_indefinite() {
    for fault in UNCLEAR {
        let cluster = Cluster::new();
        let a = cluster.process_with_basin().await;
        let b = cluster.process();
        a.append("s", &["seed"]).await.expect("created");
        b.append("s", &["warm"]).await.expect("appended");
        a.tail("s").await.expect("there");
        a.faults.inject(Operation::Replace, "manifest/", 1, fault);
        // The manifest is read after more commits than it remembers.
        let looks = a.faults.count(Operation::Get, "manifest/");
        a.faults.hold(Operation::Get, "manifest/");
        let (mine, ()) = tokio::join!(a.append("s", &["mine"]), async {
            a.faults.seen(looks + 1, Operation::Get, "manifest/").await;
            for _ in 0..130 {
                b.append("s", &["x"]).await.expect("appended");
            }
            a.faults.release();
        });
        assert!(
            matches!(mine, Err(Error::Indefinite { .. })),
            "{fault:?}: {mine:?}"
        );
        let bodies = b.bodies("s").await;
        let copies = bodies.iter().filter(|body| *body == "mine").count();
        assert_eq!(
            copies,
            usize::from(fault == Fault::DropAfterApply),
            "{fault:?}"
        );
    }
}

/// A 412 for a repeated write can be caused by the first one.
#[apply(simulated_test!)]
async fn a_conflict_on_a_repeated_write_does_not_mean_that_the_first_one_failed() {
    let process = Cluster::new().process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    // The first write is delayed, so a read does not find it. The repeated write gets a 412, because the first one has
    // arrived by then.
    process.faults.inject(
        Operation::Replace,
        "manifest/",
        1,
        Fault::ApplyLate(Duration::from_millis(40)),
    );
    process.faults.inject(
        Operation::Replace,
        "manifest/",
        1,
        Fault::Delay(Duration::from_millis(120)),
    );
    let at = AppendInput::new(vec![record(b"second")], Some(1), None).expect("valid");
    let ack = process
        .append_input("s", at)
        .await
        .expect("its own commit is no conflict");
    assert_eq!(ack.start.seq_num, 1);
    assert_eq!(process.bodies("s").await, ["first", "second"]);
}

/// The commit ids prove that the PUT was lost. The append must still not be repeated on the next incarnation.
#[tokio::test]
async fn an_indefinite_commit_is_not_repeated_on_a_recreated_stream() {
    for recreated in [false, true] {
        let cluster = Cluster::new();
        let a = cluster.process_with_basin().await;
        let b = cluster.process();
        a.append("s", &["former"]).await.expect("created");
        a.faults
            .inject(Operation::Replace, "manifest/", 1, Fault::Unavailable);
        let looks = a.faults.count(Operation::Get, "manifest/");
        a.faults.hold(Operation::Get, "manifest/");
        let (mine, ()) = tokio::join!(a.append("s", &["mine"]), async {
            a.faults.seen(looks + 1, Operation::Get, "manifest/").await;
            b.service
                .streams()
                .delete_stream(&basin(), &name("s"))
                .await
                .expect("deleted");
            if recreated {
                b.append("s", &["next"]).await.expect("created");
            }
            a.faults.release();
        });
        assert_matches!(mine, Err(Error::Indefinite { .. }));
        b.append("s", &["last"]).await.expect("appended");
        assert!(!b.bodies("s").await.contains(&"mine".to_owned()));
    }
}

#[apply(simulated_test!)]
async fn a_hanging_upload_fails_only_its_own_append() {
    let cluster = Cluster {
        options: impatient(),
        ..Cluster::new()
    };
    let process = cluster.process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    process
        .faults
        .inject(Operation::Put, "data/", 2, Fault::Hang);
    let large = process
        .append_input("s", batch(vec![record(&[b'x'; 40_000])]))
        .await;
    assert!(
        matches!(large, Err(Error::RateLimited(_))),
        "nothing was sent: {large:?}"
    );
    assert_eq!(
        process
            .append("s", &["second"])
            .await
            .expect("appended")
            .start
            .seq_num,
        1
    );
    assert_eq!(process.bodies("s").await, ["first", "second"]);
}

#[apply(simulated_test!)]
async fn reads_time_out_when_the_store_hangs() {
    let cluster = Cluster {
        options: impatient(),
        ..Cluster::new()
    };
    cluster
        .process_with_basin()
        .await
        .append("s", &["first"])
        .await
        .expect("created");
    let process = cluster.process();
    process
        .faults
        .inject(Operation::Get, "manifest/", 1, Fault::Hang);
    assert_eq!(
        process
            .tail("s")
            .await
            .expect("the second request is answered"),
        1
    );
    process
        .faults
        .inject(Operation::Get, "manifest/", 2, Fault::Hang);
    let refused = process.tail("s").await;
    assert_matches!(refused, Err(Error::Unavailable { .. }));
    assert_eq!(process.tail("s").await.expect("there"), 1);
}

#[apply(simulated_test!)]
async fn appends_time_out_when_the_store_hangs() {
    let cluster = Cluster {
        options: impatient(),
        ..Cluster::new()
    };
    cluster
        .process_with_basin()
        .await
        .append("s", &["first"])
        .await
        .expect("created");
    let process = cluster.process();
    process
        .faults
        .inject(Operation::Get, "manifest/", 2, Fault::Hang);
    let refused = process.append("s", &["second"]).await;
    assert!(
        matches!(refused, Err(Error::Unavailable { .. })),
        "nothing was sent: {refused:?}"
    );
    assert_eq!(
        process
            .append("s", &["third"])
            .await
            .expect("appended")
            .start
            .seq_num,
        1
    );
}

#[tokio::test]
async fn no_write_is_sent_after_the_deadline() {
    use leat::storage::cas::commit::{Commit, PutLatency};
    use leat::storage::cas::document::load;
    use leat::storage::cas::header::State;
    use leat::storage::format::basin::BasinRecord;
    use leat::types::time::Deadline;
    let process = Cluster::new().process_with_basin().await;
    let base = load::<BasinRecord>(&process.faults, &basin())
        .await
        .expect("read")
        .expect("there");
    let next = base.doc.next(State::Live);
    let before = process.faults.log().len();
    let latency = PutLatency::new(PutLatency::STANDARD);
    let passed = Deadline::after(Duration::ZERO);
    let commit = Commit {
        id: &basin(),
        base: Some(&base),
        next: &next,
        limits: &(),
        deadline: passed,
    };
    let outcome = commit.send(&process.faults, &latency).await;
    assert_matches!(outcome, Err(leat::storage::Error::Expired { .. }));
    assert_eq!(process.faults.log().len(), before);
}

/// During development, people empty the folder of a running server.
#[tokio::test]
async fn an_emptied_store_can_be_used_again() {
    let cluster = Cluster::new();
    let process = cluster.process_with_basin().await;
    process.append("s", &["old"]).await.expect("appended");
    for listed in process.service_list("").await {
        cluster.store.delete(&listed.key).await.expect("removed");
    }
    // The first append finds out.
    assert!(process.append("s", &["x"]).await.is_err());
    assert_matches!(
        process.append("s", &["x"]).await,
        Err(Error::BasinNotFound(_))
    );
    process
        .service
        .basins()
        .ensure_basin(&basin(), BasinConfig::default())
        .await
        .expect("created");
    process
        .service
        .streams()
        .create_stream(&basin(), &name("s"), StreamConfigLayer::default(), None)
        .await
        .expect("created");
    process.append("s", &["new"]).await.expect("appended");
    assert_eq!(process.bodies("s").await, ["new"]);
}
