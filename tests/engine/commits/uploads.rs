//! Chunks whose commit lost a race: some can be used again, and some must be uploaded again.

use std::assert_matches;
use std::time::Duration;

use leat::engine;
use leat::service::ServiceError as Error;
use leat::store::Operation;
use leat::types::config::{Patch, RetentionPolicy, StreamConfigPatch};
use leat::types::record::{AppendAck, AppendInput, Record};
use leat::types::time::Clock;

use crate::helpers::cluster::{Cluster, Process, basin, batch, impatient, name, record};
use crate::helpers::fake_store::Fault;

/// Metered size of a batch that is stored in a chunk.
const LARGE: usize = 40_000;

/// A batch of one large record.
fn large(fill: u8, match_seq_num: Option<u64>, timestamp: Option<u64>) -> AppendInput {
    let r = Record {
        timestamp,
        ..record(&[fill; LARGE])
    };
    AppendInput::new(vec![r], match_seq_num, None).expect("valid")
}

/// The number of uploads of a process that no manifest names. They were removed at once.
async fn unused_uploads(process: &Process) -> usize {
    process.service.wait_until_idle().await;
    process.faults.count(Operation::Put, "data/") - process.service_list("data/").await.len()
}

/// Three large batches are uploaded during a small commit. That commit loses a race with another process, so the batches
/// are checked again. Those with `match_seq_num` are refused.
async fn overlapped(
    cluster: &Cluster,
    batches: [AppendInput; 3],
) -> (Process, [Result<AppendAck, Error>; 3]) {
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    // Old timestamps do not increase the later ones.
    let small = || {
        batch(vec![Record {
            timestamp: Some(1),
            ..record(b"small")
        }])
    };
    a.append_input("s", small()).await.expect("created");
    b.tail("s").await.expect("there");
    let commits = a.faults.count(Operation::Replace, "");
    let uploads = a.faults.count(Operation::Put, "data/");
    a.faults.hold(Operation::Replace, "manifest/");
    let [x, y, z] = batches;
    let pipeline = async {
        a.faults.seen(commits + 1, Operation::Replace, "").await;
        tokio::join!(
            a.append_input("s", x),
            a.append_input("s", y),
            a.append_input("s", z)
        )
    };
    let theirs = async {
        a.faults.seen(uploads + 1, Operation::Put, "data/").await;
        let theirs = b.append_input("s", small()).await.expect("appended");
        a.faults.release();
        theirs
    };
    let (mine, (x, y, z), theirs) = tokio::join!(a.append_input("s", small()), pipeline, theirs);
    assert_eq!(
        (theirs.start.seq_num, mine.expect("appended").start.seq_num),
        (1, 2)
    );
    (a, [x, y, z])
}

/// Checks that a process without caches reads exactly the acknowledged records.
async fn check(cluster: &Cluster, fills: [u8; 3], outcomes: &[Result<AppendAck, Error>; 3]) {
    let all = cluster.process().read_all("s", 0).await.expect("readable");
    let mut next = 3;
    for (fill, outcome) in fills.into_iter().zip(outcomes) {
        match outcome {
            Ok(ack) => {
                assert_eq!(ack.start.seq_num, next, "dense");
                let r = &all[next as usize];
                assert_eq!((r.seq_num, r.timestamp), (next, ack.start.timestamp));
                assert!(
                    r.body.len() == LARGE && r.body.iter().all(|byte| *byte == fill),
                    "content of {next}"
                );
                next += 1;
            }
            Err(Error::SeqNumMismatch { .. }) => {}
            Err(error) => panic!("{error:?}"),
        }
    }
    assert_eq!(all.len() as u64, next);
    assert!(all.is_sorted_by_key(|r| (r.seq_num, r.timestamp)));
}

#[tokio::test]
async fn an_upload_is_reused_after_its_commit_lost_a_race() {
    // A batch with `match_seq_num` is refused here.
    let cases: [([Option<u64>; 3], usize); 5] = [
        ([None, None, None], 0),
        ([Some(9), None, None], 0),
        ([None, None, Some(9)], 0),
        ([Some(9), None, Some(9)], 0),
        // The remaining records are not adjacent, so they are uploaded again.
        ([None, Some(9), None], 1),
    ];
    for (expects, expected) in cases {
        for timestamp in [None, Some(7)] {
            let cluster = Cluster::new();
            let fills = *b"xyz";
            let batches = [0, 1, 2].map(|i| large(fills[i], expects[i], timestamp));
            let (a, outcomes) = Box::pin(overlapped(&cluster, batches)).await;
            for (outcome, expect) in outcomes.iter().zip(expects) {
                assert_eq!(
                    outcome.is_ok(),
                    expect.is_none(),
                    "{expects:?}: {outcome:?}"
                );
            }
            check(&cluster, fills, &outcomes).await;
            assert_eq!(
                unused_uploads(&a).await,
                expected,
                "{expects:?} at {timestamp:?}"
            );
        }
    }
}

#[tokio::test]
async fn an_upload_whose_timestamps_depended_on_a_refused_batch_is_repeated() {
    let cluster = Cluster::new();
    // The first batch gets its arrival time, which increases the timestamps of the others. Then it is refused.
    let batches = [
        large(b'x', Some(9), None),
        large(b'y', None, Some(7)),
        large(b'z', None, Some(8)),
    ];
    let (a, outcomes) = Box::pin(overlapped(&cluster, batches)).await;
    assert_matches!(outcomes[0], Err(Error::SeqNumMismatch { .. }));
    let at = |i: usize| outcomes[i].as_ref().expect("appended").start.timestamp;
    assert_eq!((at(1), at(2)), (7, 8));
    check(&cluster, *b"xyz", &outcomes).await;
    assert_eq!(unused_uploads(&a).await, 1);
}

/// Lets a large batch lose a race. `meanwhile` runs during its commit.
async fn upload_beside(cluster: &Cluster, meanwhile: impl AsyncFnOnce(&Process)) -> usize {
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    a.append("s", &["seed"]).await.expect("created");
    let commits = a.faults.count(Operation::Replace, "");
    a.faults.hold(Operation::Replace, "manifest/");
    let (mine, ()) = tokio::join!(a.append_input("s", large(b'x', None, None)), async {
        a.faults.seen(commits + 1, Operation::Replace, "").await;
        meanwhile(&b).await;
        a.faults.release();
    });
    let seq = mine.expect("appended").start.seq_num as usize;
    let all = cluster.process().read_all("s", 0).await.expect("readable");
    assert_eq!(all[seq].body.len(), LARGE);
    unused_uploads(&a).await
}

#[tokio::test]
async fn an_upload_of_an_older_collection_epoch_is_repeated() {
    let cluster = Cluster::new();
    let unused = upload_beside(&cluster, async |b| {
        // The data class changes twice and is the same again, but a sweep may have run in between.
        for age in [RetentionPolicy::Infinite, RetentionPolicy::Age(604_800)] {
            let patch = StreamConfigPatch {
                retention_policy: Patch::Set(age),
                ..StreamConfigPatch::default()
            };
            b.service
                .streams()
                .reconfigure_stream(&basin(), &name("s"), patch)
                .await
                .expect("changed");
        }
    });
    assert_eq!(unused.await, 2, "the batch, and the inline tail before it");
}

#[tokio::test]
async fn an_upload_older_than_an_hour_is_repeated() {
    let clock = Clock::manual(1_800_000_000_000);
    let cluster = Cluster {
        clock: clock.clone(),
        ..Cluster::new()
    };
    let unused = upload_beside(&cluster, async |b| {
        b.append("s", &["theirs"]).await.expect("appended");
        clock.advance_ms(3_700_000);
    });
    assert_eq!(unused.await, 2, "the batch, and the inline tail before it");
    let cluster = Cluster {
        clock: Clock::manual(1_800_000_000_000),
        ..Cluster::new()
    };
    let unused = upload_beside(&cluster, async |b| {
        b.append("s", &["theirs"]).await.expect("appended");
    });
    assert_eq!(unused.await, 0, "a recent upload is reused");
}

/// The tail is uploaded beside a commit that loses a race. It holds only what was committed before, so it is used.
#[tokio::test]
async fn a_tail_uploaded_beside_a_lost_commit_is_used() {
    let cluster = Cluster::new();
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    for n in 0..9u8 {
        a.append_input("s", batch(vec![record(&[n; 2_000])]))
            .await
            .expect("appended");
    }
    b.tail("s").await.expect("there");
    let uploads = a.faults.count(Operation::Put, "data/");
    a.faults.hold(Operation::Replace, "manifest/");
    let (mine, theirs) = tokio::join!(
        a.append_input("s", batch(vec![record(&[b'm'; 3_000])])),
        async {
            a.faults.seen(uploads + 1, Operation::Put, "data/").await;
            let theirs = b
                .append_input("s", batch(vec![record(&[b't'; 3_000])]))
                .await;
            a.faults.release();
            theirs
        }
    );
    assert_eq!(theirs.expect("appended").start.seq_num, 9);
    assert_eq!(mine.expect("appended").start.seq_num, 10);
    for n in 11..20u8 {
        a.append_input("s", batch(vec![record(&[n; 2_000])]))
            .await
            .expect("appended");
    }
    let all = cluster.process().read_all("s", 0).await.expect("readable");
    let fills: Vec<u8> = all.iter().map(|r| r.body[0]).collect();
    let expected: Vec<u8> = (0..9).chain(*b"tm").chain(11..20).collect();
    assert_eq!(fills, expected);
}

/// A hanging upload or read fails only the appends that need it.
#[apply(simulated_test!)]
async fn a_hanging_request_does_not_block_later_appends() {
    // A read is sent a second time.
    for (operation, prefix, times) in [
        (Operation::Put, "data/", 1),
        (Operation::Get, "manifest/", 2),
    ] {
        let cluster = Cluster {
            options: impatient(),
            ..Cluster::new()
        };
        cluster
            .process_with_basin()
            .await
            .append("s", &["seed"])
            .await
            .expect("created");
        let process = cluster.process();
        process
            .service
            .basins()
            .basin_config(&basin())
            .await
            .expect("there");
        process.faults.inject(operation, prefix, times, Fault::Hang);
        let stuck = process.append_input("s", large(b'x', None, None)).await;
        assert!(stuck.is_err(), "{operation}: {stuck:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
        let ack = process
            .append("s", &["next"])
            .await
            .expect("the stream accepts appends");
        assert_eq!(ack.start.seq_num, 1, "{operation}");
        assert_eq!(process.bodies("s").await, ["seed", "next"], "{operation}");
    }
}

/// The same for an upload in advance.
#[apply(simulated_test!)]
async fn a_tail_whose_early_upload_hangs_is_uploaded_again() {
    let cluster = Cluster {
        options: engine::Options {
            write_timeout: Duration::from_millis(400),
            ..impatient()
        },
        ..Cluster::new()
    };
    let process = cluster.process_with_basin().await;
    process.append("s", &["seed"]).await.expect("created");
    process
        .faults
        .inject(Operation::Put, "data/", 1, Fault::Hang);
    let mut acked = 1;
    for n in 0..30u8 {
        if process
            .append_input("s", batch(vec![record(&[n; 3_000])]))
            .await
            .is_ok()
        {
            acked += 1;
        } else {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
    assert!(acked > 25, "{acked}");
    assert_eq!(
        process.read_all("s", 0).await.expect("readable").len(),
        acked
    );
}

#[apply(simulated_test!)]
async fn only_one_of_several_processes_uploads_an_inline_tail() {
    let cluster = Cluster::timed();
    cluster.process_with_basin().await;
    let fleet: Vec<_> = (0..8).map(|_| cluster.process()).collect();
    for (seq_num, process) in (0..160).zip(fleet.iter().cycle()) {
        let input = AppendInput::new(vec![record(&[0; 1_024])], Some(seq_num), None);
        let appended = process.append_input("s", input.expect("valid")).await;
        appended.expect("appended");
        process.service.wait_until_idle().await;
    }
    let uploads = |process: &Process| process.faults.count(Operation::Put, "data/");
    assert_eq!(fleet.iter().map(uploads).sum::<usize>(), 10);
}
