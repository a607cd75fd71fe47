//! Reads: start, limits, waiting, and retention.

use std::time::Duration;

use leat::service::ServiceError as Error;
use leat::service::s2::ReadEvent;
use leat::store::Operation;
use leat::types::config::{Patch, RetentionPolicy, StreamConfigPatch};
use leat::types::record::{BeyondTail, ReadLimits, ReadRequest, ReadStart, Record};
use leat::types::time::{Clock, monotonic};

use crate::helpers::cluster::ReadOnce;
use crate::helpers::cluster::{Cluster, Process, basin, batch, name, record, target};
use crate::helpers::fake_store::{Bucket, Fault};

const UNARY: ReadLimits = ReadLimits {
    count: Some(1_000),
    bytes: Some(1024 * 1024),
    until: None,
};

fn read(start: ReadStart) -> ReadRequest {
    ReadRequest {
        start,
        beyond_tail: BeyondTail::Refuse,
        limits: UNARY,
        wait_secs: None,
    }
}

/// The sequence numbers of the records, or the tail if the start is beyond it.
async fn seqs(process: &Process, request: ReadRequest) -> Result<Vec<u64>, u64> {
    match process.service.read_once(&target("s"), request).await {
        Ok(batch) => Ok(batch.records.iter().map(|r| r.seq_num).collect()),
        Err(Error::BeyondTail { tail }) => Err(tail.seq_num),
        Err(error) => panic!("{error:?}"),
    }
}

/// A stream with the timestamps 0, 10, … 90. A large record in the middle creates a chunk.
async fn ten(cluster: &Cluster) -> Process {
    let process = cluster.process_with_basin().await;
    for n in 0..10u64 {
        let size = if n == 4 { 40_000 } else { 92 };
        let r = Record {
            timestamp: Some(n * 10),
            ..record(&vec![b'x'; size])
        };
        process
            .append_input("s", batch(vec![r]))
            .await
            .expect("appended");
    }
    process
}

#[tokio::test]
async fn a_read_starts_at_a_sequence_number_timestamp_or_tail_offset() {
    let cluster = Cluster::new();
    let warm = ten(&cluster).await;
    for process in [&warm, &cluster.process()] {
        let all: Vec<u64> = (0..10).collect();
        let clamped = |start| ReadRequest {
            beyond_tail: BeyondTail::Clamp,
            ..read(start)
        };
        assert_eq!(
            seqs(process, read(ReadStart::SeqNum(0))).await,
            Ok(all.clone())
        );
        assert_eq!(
            seqs(process, read(ReadStart::SeqNum(7))).await,
            Ok(vec![7, 8, 9])
        );
        assert_eq!(seqs(process, read(ReadStart::SeqNum(10))).await, Err(10));
        assert_eq!(
            seqs(process, read(ReadStart::SeqNum(u64::MAX))).await,
            Err(10)
        );
        assert_eq!(seqs(process, clamped(ReadStart::SeqNum(11))).await, Err(10));
        assert_eq!(seqs(process, read(ReadStart::TailOffset(0))).await, Err(10));
        assert_eq!(
            seqs(process, read(ReadStart::TailOffset(2))).await,
            Ok(vec![8, 9])
        );
        assert_eq!(
            seqs(process, read(ReadStart::TailOffset(u64::MAX))).await,
            Ok(all)
        );
        assert_eq!(
            seqs(process, read(ReadStart::Timestamp(41))).await,
            Ok(vec![5, 6, 7, 8, 9])
        );
        assert_eq!(
            seqs(process, read(ReadStart::Timestamp(90))).await,
            Ok(vec![9])
        );
        assert_eq!(seqs(process, read(ReadStart::Timestamp(91))).await, Err(10));
        assert_eq!(
            seqs(process, clamped(ReadStart::Timestamp(91))).await,
            Err(10)
        );
    }
}

#[tokio::test]
async fn a_read_stops_before_the_record_that_exceeds_a_limit() {
    let process = ten(&Cluster::new()).await;
    let limited = |count, bytes, until| {
        let limits = ReadLimits {
            count,
            bytes,
            until,
        };
        seqs(
            &process,
            ReadRequest {
                limits,
                ..read(ReadStart::SeqNum(0))
            },
        )
    };
    assert_eq!(limited(Some(3), None, None).await, Ok(vec![0, 1, 2]));
    assert_eq!(limited(None, Some(300), None).await, Ok(vec![0, 1, 2]));
    assert_eq!(limited(None, Some(299), None).await, Ok(vec![0, 1]));
    assert_eq!(limited(None, Some(99), None).await, Ok(vec![]));
    assert_eq!(limited(None, None, Some(30)).await, Ok(vec![0, 1, 2]));
    assert_eq!(limited(None, None, Some(0)).await, Ok(vec![]));
    assert_eq!(
        limited(None, Some(40_408), None).await,
        Ok(vec![0, 1, 2, 3, 4])
    );
    assert_eq!(limited(Some(0), None, None).await, Ok(vec![]));
    assert_eq!(limited(None, Some(0), None).await, Ok(vec![]));
}

#[tokio::test]
async fn a_batch_has_at_most_1000_records_and_1_mib() {
    let process = Cluster::new().process_with_basin().await;
    for _ in 0..3 {
        process
            .append_input("s", batch(vec![record(b"x"); 1_000]))
            .await
            .expect("appended");
    }
    for _ in 0..4 {
        process
            .append_input("s", batch(vec![record(&vec![0; 400_000])]))
            .await
            .expect("appended");
    }
    let limits = ReadLimits::default();
    let request = ReadRequest {
        limits,
        wait_secs: Some(0),
        ..read(ReadStart::SeqNum(0))
    };
    let mut session = process
        .service
        .records()
        .read_session(&target("s"), request)
        .await
        .expect("open");
    let mut next = 0;
    while let Some(event) = session.next_event().await {
        let ReadEvent::Batch(batch) = event.expect("readable") else {
            panic!("no waiting, no heartbeat")
        };
        assert!(batch.records.len() <= 1_000);
        assert!(batch.records.iter().map(|r| r.metered_bytes()).sum::<u64>() <= 1024 * 1024);
        for r in batch.records {
            assert_eq!(r.seq_num, next);
            next += 1;
        }
    }
    assert_eq!(next, 3_004);
}

#[apply(simulated_test!)]
async fn a_read_at_the_tail_waits_for_the_given_time() {
    let cluster = Cluster::new();
    let process = cluster.process_with_basin().await;
    let other = cluster.process();
    process.append("s", &["a"]).await.expect("created");
    let waiting = ReadRequest {
        wait_secs: Some(1),
        ..read(ReadStart::TailOffset(0))
    };
    let started = monotonic();
    assert_eq!(seqs(&process, waiting).await, Ok(vec![]));
    assert_eq!(monotonic() - started, Duration::from_secs(1));
    let waiting = ReadRequest {
        wait_secs: Some(30),
        ..waiting
    };
    let (found, _) = tokio::join!(seqs(&process, waiting), async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        other.append("s", &["b", "c"]).await.expect("appended")
    });
    assert_eq!(found, Ok(vec![1, 2]));
}

#[tokio::test]
async fn expired_records_are_not_returned_and_the_tail_stays() {
    let clock = Clock::manual(1_800_000_000_000);
    let cluster = Cluster {
        clock: clock.clone(),
        ..Cluster::new()
    };
    let process = cluster.process_with_basin().await;
    // The timestamps are ten days old, but the age counts from the arrival.
    let old = |size: usize| Record {
        timestamp: Some(1_799_136_000_000),
        ..record(&vec![0; size])
    };
    let patch = |policy| StreamConfigPatch {
        retention_policy: Patch::Set(policy),
        ..StreamConfigPatch::default()
    };
    process
        .append_input("s", batch(vec![old(10), old(40_000)]))
        .await
        .expect("created");
    let age = RetentionPolicy::Age(3_600);
    process
        .service
        .streams()
        .reconfigure_stream(&basin(), &name("s"), patch(age))
        .await
        .expect("changed");
    clock.advance_ms(3_000_000);
    process
        .append_input("s", batch(vec![old(10)]))
        .await
        .expect("appended");
    assert_eq!(
        seqs(&process, read(ReadStart::SeqNum(0))).await,
        Ok(vec![0, 1, 2])
    );
    clock.advance_ms(660_000);
    assert_eq!(
        seqs(&process, read(ReadStart::SeqNum(0))).await,
        Ok(vec![2])
    );
    assert_eq!(
        seqs(&process, read(ReadStart::SeqNum(1))).await,
        Ok(vec![2])
    );
    assert_eq!(
        seqs(&process, read(ReadStart::Timestamp(0))).await,
        Ok(vec![2])
    );
    clock.advance_ms(3_600_000);
    assert_eq!(seqs(&process, read(ReadStart::SeqNum(0))).await, Ok(vec![]));
    assert_eq!(process.tail("s").await.expect("there"), 3);
    process.append("s", &["next"]).await.expect("appended");
    assert_eq!(
        seqs(&process, read(ReadStart::SeqNum(0))).await,
        Ok(vec![3])
    );
    // A changed retention applies to stored records.
    let infinite = RetentionPolicy::Infinite;
    process
        .service
        .streams()
        .reconfigure_stream(&basin(), &name("s"), patch(infinite))
        .await
        .expect("changed");
    assert_eq!(
        seqs(&process, read(ReadStart::SeqNum(0))).await,
        Ok(vec![0, 1, 2, 3])
    );
}

#[apply(simulated_test!)]
async fn a_tail_check_does_not_reuse_a_read_that_started_before_it() {
    let cluster = Cluster::new();
    let reader = cluster.process_with_basin().await;
    let writer = cluster.process();
    writer.append("s", &["a"]).await.expect("created");
    assert_eq!(reader.tail("s").await.expect("there"), 1);
    // This read returns its early result late.
    reader.faults.inject(
        Operation::Get,
        "manifest/",
        1,
        Fault::AnswerLate(Duration::from_millis(200)),
    );
    let (early, late) = tokio::join!(reader.tail("s"), async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        writer.append("s", &["b"]).await.expect("appended");
        reader.tail("s").await
    });
    assert_eq!(early.expect("there"), 1);
    assert_eq!(
        late.expect("there"),
        2,
        "a later tail check sees an acknowledged append"
    );
}

/// A tail check can use the result of a commit only if the commit was sent after the tail check.
#[apply(simulated_test!)]
async fn a_tail_check_does_not_reuse_a_commit_that_was_sent_before_it() {
    let cluster = Cluster::new();
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    a.append("s", &["seed"]).await.expect("created");
    b.tail("s").await.expect("there");
    let commits = a.faults.count(Operation::Replace, "");
    a.faults.inject(
        Operation::Replace,
        "manifest/",
        1,
        Fault::AnswerLate(Duration::from_millis(120)),
    );
    a.faults.inject(
        Operation::Get,
        "manifest/",
        1,
        Fault::AnswerLate(Duration::from_millis(200)),
    );
    let (mine, early, late) = tokio::join!(
        a.append("s", &["mine"]),
        async {
            a.faults.seen(commits + 1, Operation::Replace, "").await;
            a.tail("s").await
        },
        async {
            // The read above is still running, and its result is old by now.
            a.faults.seen(commits + 1, Operation::Replace, "").await;
            tokio::time::sleep(Duration::from_millis(10)).await;
            b.tail("s").await.expect("there");
            b.append("s", &["theirs"]).await.expect("appended");
            a.tail("s").await
        }
    );
    assert_eq!(mine.expect("appended").end.seq_num, 2);
    assert!(early.expect("there") >= 2);
    assert_eq!(late.expect("there"), 3);
}

#[apply(simulated_test!)]
async fn a_late_response_does_not_replace_a_newer_cached_state() {
    let process = Cluster::new().process_with_basin().await;
    process.append("s", &["seed"]).await.expect("created");
    let commits = process.faults.count(Operation::Replace, "");
    // The read finds the second commit before its response arrives, and returns after the third commit.
    process.faults.inject(
        Operation::Replace,
        "manifest/",
        1,
        Fault::AnswerLate(Duration::from_millis(50)),
    );
    process.faults.inject(
        Operation::Get,
        "manifest/",
        1,
        Fault::AnswerLate(Duration::from_millis(200)),
    );
    let two = async {
        process.append("s", &["second"]).await.expect("appended");
        process.append("s", &["third"]).await.expect("appended");
    };
    let look = async {
        process
            .faults
            .seen(commits + 1, Operation::Replace, "")
            .await;
        process.tail("s").await.expect("there")
    };
    let ((), tail) = tokio::join!(two, look);
    assert!(tail >= 2);
    let before = process.meter.counts();
    process.append("s", &["next"]).await.expect("appended");
    assert_eq!(
        (process.meter.counts() - before).replace,
        1,
        "the append uses the newest manifest"
    );
}

/// Somebody corrects the clock of a machine under a running server.
#[tokio::test]
async fn a_stepped_clock_does_not_change_the_times_of_records() {
    let store_clock = Clock::manual(1_790_000_000_000);
    let clock = Clock::manual(1_790_000_000_000);
    let cluster = Cluster {
        store: Bucket::observed_by(&store_clock, &clock).into_store(),
        clock,
        ..Cluster::new()
    };
    let process = cluster.process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    for step in [300_000, -300_000, 172_800_000, -172_800_000] {
        cluster.clock.step_ms(step);
        let ack = process.append("s", &["next"]).await.expect("appended");
        assert_eq!(
            ack.start.timestamp,
            store_clock.local_ms(),
            "after a step of {step} ms"
        );
        assert_eq!(
            process.read_all("s", 0).await.expect("readable").len() as u64,
            ack.end.seq_num
        );
    }
}

/// A writer with a slow clock must not give its records an earlier arrival time than the records before them.
#[tokio::test]
async fn a_writer_with_a_slow_clock_does_not_make_records_expire_earlier() {
    let cluster = Cluster {
        clock: Clock::manual(1_800_000_000_000),
        ..Cluster::new()
    };
    let process = cluster.process_with_basin().await;
    process.append("s", &["seed"]).await.expect("created");
    let age = RetentionPolicy::Age(3_600);
    let patch = StreamConfigPatch {
        retention_policy: Patch::Set(age),
        ..StreamConfigPatch::default()
    };
    process
        .service
        .streams()
        .reconfigure_stream(&basin(), &name("s"), patch)
        .await
        .expect("changed");
    process.append("s", &["a"]).await.expect("appended");
    let slow = Cluster {
        store: cluster.store.clone(),
        clock: Clock::manual(cluster.clock.now_ms() - 7_200_000),
        options: cluster.options.clone(),
    };
    let slow = slow.process();
    slow.append_input("s", batch(vec![record(&[b'x'; 40_000])]))
        .await
        .expect("appended");
    slow.append("s", &["b"]).await.expect("appended");
    assert_eq!(
        seqs(&process, read(ReadStart::SeqNum(0))).await,
        Ok(vec![0, 1, 2, 3])
    );
}
