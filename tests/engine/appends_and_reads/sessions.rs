//! Append sessions: inputs are stored in order, and none after the first failed one.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use leat::runtime::memory::Budget;
use leat::service::ServiceError as Error;
use leat::store::Operation;
use leat::types::config::{Patch, RetentionPolicy, StreamConfigPatch};
use leat::types::record::{AppendAck, AppendInput, FencingToken};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::helpers::cluster::{Cluster, basin, batch, impatient, name, record, submit, target};
use crate::helpers::fake_store::{Fault, Faulty};

type Outcome = Result<AppendAck, Error>;

fn one(body: &str) -> AppendInput {
    batch(vec![record(body.as_bytes())])
}

fn at(seq_num: u64, body: &str) -> AppendInput {
    AppendInput::new(vec![record(body.as_bytes())], Some(seq_num), None).expect("valid")
}

/// An input that is stored in a chunk.
fn large(name: &str) -> AppendInput {
    one(&name.repeat(45_000))
}

#[track_caller]
fn ended(outcome: &Outcome) {
    let Err(Error::Invalid(why)) = outcome else {
        panic!("{outcome:?}")
    };
    assert!(why.contains("earlier batch of the session"), "{why}");
}

#[tokio::test]
async fn a_session_commits_in_order_and_in_batches() {
    let process = Cluster::new().process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    let session = process
        .service
        .records()
        .append_session(&target("s"))
        .await
        .expect("open");
    let before = process.faults.log().len();
    let outcomes: Vec<_> = (1..=200)
        .map(|n| submit(&session, None, at(n, &n.to_string())))
        .collect();
    for (n, outcome) in (1..).zip(outcomes) {
        let ack = outcome.await.expect("appended");
        assert_eq!((ack.start.seq_num, ack.end.seq_num), (n, n + 1));
    }
    let puts = process.faults.log()[before..]
        .iter()
        .filter(|(op, _)| *op == Operation::Replace)
        .count();
    assert!(puts <= 3, "{puts} commits");
}

#[apply(simulated_test!)]
async fn an_indefinite_commit_fails_all_later_inputs_of_the_session() {
    let cluster = Cluster {
        options: impatient(),
        ..Cluster::new()
    };
    let process = cluster.process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    let session = process
        .service
        .records()
        .append_session(&target("s"))
        .await
        .expect("open");
    process
        .faults
        .inject(Operation::Replace, "manifest/", 1_000, Fault::Hang);
    let in_flight = tokio::spawn(submit(&session, None, one("in flight")));
    sleep(Duration::from_millis(30)).await;
    let waiting = tokio::spawn(submit(&session, None, one("waiting")));
    let outcome = in_flight.await.expect("no panic");
    assert_matches!(outcome, Err(Error::Indefinite { .. }));
    process.faults.heal();
    ended(&submit(&session, None, one("late")).await);
    let outcome = waiting.await.expect("no panic");
    assert!(outcome.is_err(), "{outcome:?}");
    let ack = process
        .append("s", &["from outside the session"])
        .await
        .expect("the stream accepts appends");
    assert_eq!(ack.start.seq_num, 1);
    assert_eq!(
        process.bodies("s").await,
        ["first", "from outside the session"]
    );
}

#[apply(simulated_test!)]
async fn inputs_uploaded_in_advance_are_dropped_when_their_session_fails() {
    let cluster = Cluster::new();
    let a = cluster.process_with_basin().await;
    let b = cluster.process();
    a.append("s", &["first"]).await.expect("created");
    b.append("s", &["second"]).await.expect("appended");
    assert_eq!(a.tail("s").await.expect("there"), 2);
    let session = a
        .service
        .records()
        .append_session(&target("s"))
        .await
        .expect("open");
    // While the first input is being committed, another process takes its sequence number.
    a.faults.inject(
        Operation::Replace,
        "manifest/",
        1,
        Fault::Delay(Duration::from_millis(200)),
    );
    let first = tokio::spawn(submit(&session, None, at(2, "mine")));
    sleep(Duration::from_millis(30)).await;
    let ahead: Vec<_> = ["x", "y", "z"]
        .map(|name| tokio::spawn(submit(&session, None, large(name))))
        .into_iter()
        .collect();
    b.append("s", &["theirs"]).await.expect("appended");
    let outcome = first.await.expect("no panic");
    assert_matches!(outcome, Err(Error::SeqNumMismatch { next: 3 }));
    for outcome in ahead {
        ended(&outcome.await.expect("no panic"));
    }
    let uploads =
        |(op, key): &(Operation, String)| *op == Operation::Put && key.starts_with("data/");
    assert!(
        a.faults.log().iter().any(uploads),
        "the inputs were uploaded in advance"
    );
    assert_eq!(
        a.append("s", &["after"])
            .await
            .expect("appended")
            .start
            .seq_num,
        3
    );
    assert_eq!(a.bodies("s").await, ["first", "second", "theirs", "after"]);
}

#[apply(simulated_test!)]
async fn a_failed_upload_ends_only_its_own_session() {
    let process = Cluster::new().process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    let session = process
        .service
        .records()
        .append_session(&target("s"))
        .await
        .expect("open");
    let other = process
        .service
        .records()
        .append_session(&target("s"))
        .await
        .expect("open");
    process
        .faults
        .inject(Operation::Put, "data/", 2, Fault::Unavailable);
    let failed = tokio::spawn(submit(&session, None, large("x")));
    sleep(Duration::from_millis(5)).await;
    assert!(failed.await.expect("no panic").is_err());
    process.faults.heal();
    ended(&submit(&session, None, one("late")).await);
    assert_eq!(
        submit(&other, None, one("other"))
            .await
            .expect("appended")
            .start
            .seq_num,
        1
    );
    assert_eq!(process.bodies("s").await, ["first", "other"]);
}

/// The stored inputs are a prefix of the session. They include all acknowledged inputs, and no others after a definite
/// failure.
#[apply(simulated_test!)]
async fn a_failed_session_leaves_a_prefix_of_its_inputs() {
    let faults = [
        Fault::DropAfterApply,
        Fault::Unavailable,
        Fault::Conflict,
        Fault::ApplyLate(Duration::from_millis(60)),
        Fault::Delay(Duration::from_millis(40)),
        Fault::Hang,
    ];
    let mut cases = JoinSet::new();
    for operation in [Operation::Replace, Operation::Put, Operation::Get] {
        for fault in faults {
            for skip_and_times in [(0, 1), (1, 1), (2, 2), (0, 1_000), (1, 1_000)] {
                cases.spawn(one_faulty_session(operation, fault, skip_and_times));
            }
        }
    }
    let failed = cases
        .join_all()
        .await
        .into_iter()
        .filter(|has_failed| *has_failed)
        .count();
    assert!(failed > 20, "only {failed} sessions failed");
}

async fn one_faulty_session(
    operation: Operation,
    fault: Fault,
    skip_and_times: (usize, usize),
) -> bool {
    let cluster = Cluster {
        options: impatient(),
        ..Cluster::new()
    };
    let process = cluster.process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    let session = process
        .service
        .records()
        .append_session(&target("s"))
        .await
        .expect("open");
    process
        .faults
        .inject_after(skip_and_times, operation, "", fault);
    let mut outcomes = Vec::new();
    for n in 0..9 {
        let input = if n % 3 == 1 {
            large(&n.to_string())
        } else {
            one(&n.to_string())
        };
        outcomes.push(tokio::spawn(submit(&session, None, input)));
        if n % 2 == 1 {
            sleep(Duration::from_millis(8)).await;
        }
    }
    let mut acked = 0;
    let mut failure: Option<Error> = None;
    let case = format!("{operation} {fault:?} {skip_and_times:?}");
    for outcome in outcomes {
        match (outcome.await.expect("no panic"), &failure) {
            (Ok(ack), None) => {
                acked += 1;
                assert_eq!(ack.end.seq_num, acked + 1, "{case}");
            }
            (Err(error), None) => failure = Some(error),
            (Ok(ack), Some(error)) => panic!("{case}: {ack:?} after {error:?}"),
            (Err(_), Some(_)) => {}
        }
    }
    process.faults.heal();
    sleep(Duration::from_millis(150)).await;
    let bodies = process.bodies("s").await;
    let landed: Vec<_> = bodies[1..]
        .iter()
        .map(|body| body[..1].to_owned())
        .collect();
    assert_eq!(
        landed,
        (0..landed.len()).map(|n| n.to_string()).collect::<Vec<_>>(),
        "{case}"
    );
    assert!(
        landed.len() as u64 >= acked,
        "{case}: {acked} acknowledged, {} there",
        landed.len()
    );
    if !matches!(failure, Some(Error::Indefinite { .. })) {
        assert_eq!(landed.len() as u64, acked, "{case}: {failure:?}");
    }
    failure.is_some()
}

#[apply(simulated_test!)]
async fn an_input_refused_by_a_full_queue_fails_the_later_inputs_only() {
    let process = Cluster::new().process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    let session = process
        .service
        .records()
        .append_session(&target("s"))
        .await
        .expect("open");
    let body = "x".repeat(1024 * 1024 - 8);
    let outcomes: Vec<_> = (0..128)
        .map(|_| submit(&session, None, one(&body)))
        .collect();
    let mut acked = 0;
    let mut refused = Vec::new();
    for outcome in outcomes {
        match outcome.await {
            Ok(ack) => {
                assert!(refused.is_empty(), "{ack:?} after a failure");
                acked += 1;
            }
            Err(error) => refused.push(error),
        }
    }
    assert!((98..128).contains(&acked), "{acked}");
    assert_matches!(&refused[0], Error::RateLimited(_));
    refused.drain(1..).for_each(|error| ended(&Err(error)));
    assert_eq!(process.tail("s").await.expect("there"), acked + 1);
}

#[apply(simulated_test!)]
async fn an_abandoned_session_stores_nothing_but_the_running_commit() {
    let process = Cluster::new().process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    let session = process
        .service
        .records()
        .append_session(&target("s"))
        .await
        .expect("open");
    process.faults.inject(
        Operation::Replace,
        "manifest/",
        1,
        Fault::Delay(Duration::from_millis(150)),
    );
    let on_its_way = tokio::spawn(submit(&session, None, one("in progress")));
    sleep(Duration::from_millis(30)).await;
    let waiting = tokio::spawn(submit(&session, None, one("waiting")));
    session.abandon();
    on_its_way.await.expect("no panic").expect("appended");
    ended(&waiting.await.expect("no panic"));
    assert_eq!(process.bodies("s").await, ["first", "in progress"]);
}

#[tokio::test]
async fn memory_is_released_although_no_client_waits_for_the_result() {
    let process = Cluster::new().process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    let session = process
        .service
        .records()
        .append_session(&target("s"))
        .await
        .expect("open");
    let memory = Budget::new(3).share();
    let unasked = submit(&session, memory.try_take(3), one("x"));
    drop(
        memory
            .take_within(3, Duration::from_secs(5))
            .await
            .expect("in time"),
    );
    assert_eq!(unasked.await.expect("appended").start.seq_num, 1);
    session.abandon();
    let refused = submit(&session, memory.try_take(3), one("y"));
    assert_eq!(memory.held(), 0, "a refused input uses no memory");
    ended(&refused.await);
}

#[apply(simulated_test!)]
async fn an_input_is_not_refused_by_a_version_from_before_the_commit_of_its_predecessor() {
    let mut cluster = Cluster::new();
    let bucket = Faulty::over(cluster.store.clone());
    cluster.store = Arc::new(bucket.clone());
    let process = cluster.process_with_basin().await;
    let first = process.append_input("s", large("a")).await;
    first.expect("created");
    let opened = process.service.records().append_session(&target("s")).await;
    let session = opened.expect("open");
    let delay = Fault::Delay(Duration::from_millis(50));
    let faults = &process.faults;

    // The commit of the fence is slow, and loses its response.
    faults.inject(Operation::Replace, "manifest/", 1, delay);
    bucket.inject(Operation::Replace, "manifest/", 1, Fault::DropAfterApply);
    let fence = batch(vec![record(b"mine").with_header("", "fence")]);
    let fenced = submit(&session, None, fence);

    // Meanwhile, the next input leaves the queue, and a read confirms the version without the fence.
    sleep(Duration::from_millis(10)).await;
    let token = FencingToken::new("mine".to_owned()).expect("short");
    let input = AppendInput::new(vec![record(&[0; 200_000])], None, Some(token));
    let appended = submit(&session, None, input.expect("valid"));
    sleep(Duration::from_millis(10)).await;
    assert_eq!(process.tail("s").await.expect("read"), 1);

    // The writer finds its commit in a later version of another process, and then fails to load the stream.
    faults.inject(Operation::Get, "manifest/", 1, delay);
    faults.inject(Operation::Get, "manifest/", 1, Fault::Refused);
    sleep(Duration::from_millis(40)).await;
    let patch = StreamConfigPatch {
        retention_policy: Patch::Set(RetentionPolicy::Age(600_000)),
        ..StreamConfigPatch::default()
    };
    let other = cluster.process().service;
    let changed = other
        .streams()
        .reconfigure_stream(&basin(), &name("s"), patch)
        .await;
    changed.expect("reconfigured");

    assert_eq!(fenced.await.expect("fenced").start.seq_num, 1);
    assert_eq!(appended.await.expect("appended").start.seq_num, 2);
}
