//! Occasional writers overlap their steps: they name the next epoch, list ahead, and poll during their own commit.

use std::assert_matches;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use leat::engine;
use leat::service::ServiceError as Error;
use leat::store::{self, Operation};
use leat::types::record::{AppendInput, FencingToken};
use tokio::time::{Instant, sleep};

use crate::helpers::cluster::{Cluster, Process, at_distance, batch, record, submit, target};
use crate::helpers::fake_store::latencies::OF_COSTS;
use crate::helpers::fake_store::{Bucket, FakeStore, Fault, Request, Response, Transport};
use crate::helpers::objects::manifest;
use crate::helpers::simulated_loads::{simulate, simulate_with_seed};

/// The time after which a commit without a response looks for its outcome.
const HEDGE: Duration = Duration::from_millis(250);

/// A stream with one record.
async fn cluster() -> Cluster {
    let cluster = Cluster::timed();
    let creator = cluster.process_with_basin().await;
    creator.append("s", &["first"]).await.expect("created");
    cluster
}

/// A new process that knows the stream, and submits without any contention. A new process hurries.
async fn submitter(cluster: &Cluster) -> Process {
    let submitting = Cluster {
        store: cluster.store.clone(),
        clock: cluster.clock.clone(),
        options: engine::Options {
            conflicts_before_inbox: 0,
            ..cluster.options.clone()
        },
    };
    let process = submitting.process();
    process.tail("s").await.expect("known");
    process
}

/// Lets another process commit the inbox, once `waiting` has sent its own commit.
async fn overtake(cluster: &Cluster, waiting: &Process) {
    let faults = &waiting.faults;
    faults.seen(1, Operation::Replace, "manifest/").await;
    let other = submitter(cluster).await;
    other.append("s", &["theirs"]).await.expect("appended");
}

/// Waits as a function does before it is frozen, and checks that no work is left.
async fn end_invocation(process: &Process) {
    process.service.wait_until_idle().await;
    let requests = process.faults.log().len();
    assert_eq!(process.faults.held(), 0);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(process.faults.log().len(), requests);
    assert_eq!(process.service_list("inbox/").await.len(), 0);
}

#[apply(simulated_test!)]
async fn a_listing_that_began_before_the_upload_does_not_commit_it_twice() {
    let cluster = cluster().await;
    let process = submitter(&cluster).await;
    let slow = Fault::Delay(Duration::from_millis(20));
    process.faults.inject(Operation::List, "inbox/", 1, slow);
    process.append("s", &["mine"]).await.expect("appended");

    let mut requests = process.faults.log();
    requests.retain(|(_, key)| key.starts_with("inbox/"));
    let operations: Vec<_> = requests.iter().map(|(operation, _)| *operation).collect();
    assert_eq!(operations[..2], [Operation::List, Operation::Put]);
    assert!(process.faults.listed_keys() > 0);
    assert_eq!(process.bodies("s").await, ["first", "mine"]);
    assert!(!operations.contains(&Operation::Get));
    end_invocation(&process).await;
}

#[apply(simulated_test!)]
async fn an_append_is_answered_during_its_own_commit_if_another_process_has_stored_it() {
    let slow = Duration::from_millis(200);
    for fault in [Fault::Delay(slow), Fault::Hang, Fault::Held] {
        let cluster = cluster().await;
        let process = submitter(&cluster).await;
        process
            .faults
            .inject(Operation::Replace, "manifest/", 1, fault);
        let began = Instant::now();
        let (mine, ()) = tokio::join!(process.append("s", &["mine"]), overtake(&cluster, &process));
        assert!(began.elapsed() < slow, "{fault:?}: {:?}", began.elapsed());
        assert_eq!(mine.expect("appended").start.seq_num, 1);
        end_invocation(&process).await;
        assert!(began.elapsed() >= slow, "the commit is not cancelled");
        assert_eq!(process.bodies("s").await, ["first", "mine", "theirs"]);
    }
}

/// Only the process that has committed notifies the subscriptions, which a function must do before it responds.
#[apply(simulated_test!)]
async fn an_append_waits_for_its_own_commit_if_that_has_stored_it() {
    let slow = Duration::from_millis(200);
    for (fault, shortest) in [
        (Fault::AnswerLate(slow), slow),
        (Fault::ApplyLate(slow), Duration::ZERO),
        (Fault::SentTwice, Duration::ZERO),
        (Fault::DropAfterApply, Duration::ZERO),
    ] {
        let cluster = cluster().await;
        let process = submitter(&cluster).await;
        process
            .faults
            .inject(Operation::Replace, "manifest/", 1, fault);
        let began = Instant::now();
        let ack = process.append("s", &["mine"]).await.expect("appended");
        assert!((shortest..HEDGE).contains(&began.elapsed()), "{fault:?}");
        assert_eq!(ack.start.seq_num, 1);
        end_invocation(&process).await;
        assert_eq!(process.bodies("s").await, ["first", "mine"]);
    }
}

#[apply(simulated_test!)]
async fn each_caller_of_a_group_gets_its_own_outcome_during_the_commit() {
    let cluster = cluster().await;
    let process = submitter(&cluster).await;
    let slow = Duration::from_millis(200);
    process
        .faults
        .inject(Operation::Replace, "manifest/", 1, Fault::Delay(slow));
    let old_token = FencingToken::new("old".to_owned()).expect("short");
    let inputs = [
        AppendInput::new(vec![record(b"fenced")], None, Some(old_token)).expect("valid"),
        batch(vec![record(b"a"), record(b"b")]),
        AppendInput::new(vec![record(b"late")], Some(0), None).expect("valid"),
        batch(vec![record(b"c")]),
    ];
    let stream = target("s");
    let records = process.service.records();
    let sessions = try_join_all(inputs.iter().map(|_| records.append_session(&stream))).await;
    let sessions = sessions.expect("open");
    let began = Instant::now();
    let appends = sessions.iter().zip(inputs).map(|(session, input)| {
        let outcome = submit(session, None, input);
        async move { (outcome.await, began.elapsed() < slow) }
    });
    let (outcomes, ()) = tokio::join!(join_all(appends), overtake(&cluster, &process));

    assert_matches!(
        outcomes[0],
        (Err(Error::FencingTokenMismatch { .. }), false)
    );
    assert_matches!(&outcomes[1], (Ok(ack), true) if (ack.start.seq_num, ack.end.seq_num) == (1, 3));
    assert_matches!(outcomes[2], (Err(Error::SeqNumMismatch { next: 5 }), false));
    assert_matches!(&outcomes[3], (Ok(ack), true) if (ack.start.seq_num, ack.end.seq_num) == (3, 4));
    assert_eq!(process.faults.count(Operation::Put, "inbox/"), 1);
    end_invocation(&process).await;
    let stored = process.bodies("s").await;
    assert_eq!(stored, ["first", "a", "b", "c", "theirs"]);
}

#[apply(simulated_test!)]
async fn a_commit_that_fails_after_the_answer_does_not_end_the_session() {
    let cluster = cluster().await;
    let process = submitter(&cluster).await;
    let faults = &process.faults;
    faults.inject(Operation::Replace, "manifest/", usize::MAX, Fault::Hang);
    let session = process.service.records().append_session(&target("s")).await;
    let session = session.expect("open");
    let append = |body: &str| submit(&session, None, batch(vec![record(body.as_bytes())]));
    let (mine, ()) = tokio::join!(append("mine"), overtake(&cluster, &process));
    mine.expect("appended");
    faults.inject(Operation::Get, "manifest/", usize::MAX, Fault::Unavailable);
    end_invocation(&process).await;

    faults.heal();
    append("next").await.expect("appended");
    let stored = process.bodies("s").await;
    assert_eq!(stored, ["first", "mine", "theirs", "next"]);
}

/// Closes three epochs at once, with a direct commit a minute after the last epoch.
async fn drop_old_outcomes(cluster: &Cluster) {
    let epoch = manifest(cluster).await.inbox.epoch;
    cluster.clock.advance_ms(61_000);
    let direct = cluster.process();
    direct.append("s", &["direct"]).await.expect("appended");
    assert_eq!(manifest(cluster).await.inbox.epoch, epoch + 3);
}

/// Appends, but learns nothing of the stream until `meanwhile` has ended, which begins after the upload.
async fn append_while_cut_off(
    process: &Process,
    meanwhile: impl Future<Output = ()>,
) -> Result<u64, Error> {
    let faults = &process.faults;
    faults.hold(Operation::Get, "manifest/");
    faults.hold(Operation::List, "inbox/");
    let (mine, ()) = tokio::join!(process.append("s", &["mine"]), async {
        faults.seen(1, Operation::Put, "inbox/").await;
        meanwhile.await;
        faults.release();
    });
    Ok(mine?.start.seq_num)
}

#[apply(simulated_test!)]
async fn a_submission_that_was_taken_early_is_not_repeated_when_its_outcome_is_dropped() {
    let cluster = cluster().await;
    let process = submitter(&cluster).await;
    let mine = append_while_cut_off(&process, async {
        let other = submitter(&cluster).await;
        other.append("s", &["theirs"]).await.expect("appended");
        drop_old_outcomes(&cluster).await;
    });
    assert_matches!(mine.await, Err(Error::Indefinite { .. }));
    let stored = process.bodies("s").await;
    assert_eq!(stored, ["first", "mine", "theirs", "direct"]);
}

#[apply(simulated_test!)]
async fn a_waiting_submission_outlives_the_three_epochs_that_drop_old_outcomes() {
    let cluster = cluster().await;
    let earlier = submitter(&cluster).await;
    earlier.append("s", &["earlier"]).await.expect("appended");
    let process = submitter(&cluster).await;
    let mine = append_while_cut_off(&process, drop_old_outcomes(&cluster)).await;
    assert_eq!(mine.expect("appended"), 3);
    assert_eq!(process.faults.count(Operation::Put, "inbox/"), 1);
    let stored = process.bodies("s").await;
    assert_eq!(stored, ["first", "earlier", "direct", "mine"]);
}

#[apply(simulated_test!)]
async fn the_submission_of_a_crashed_writer_is_committed_once_in_its_four_epochs() {
    let cluster = cluster().await;
    let crashed = submitter(&cluster).await;
    for operation in [Operation::Replace, Operation::Delete] {
        crashed.faults.hold(operation, "");
    }
    let session = crashed.service.records().append_session(&target("s")).await;
    let _unanswered = submit(&session.expect("open"), None, batch(vec![record(b"mine")]));
    crashed.faults.seen(1, Operation::Put, "inbox/").await;
    for _ in 0..5 {
        let other = submitter(&cluster).await;
        other.append("s", &["x"]).await.expect("appended");
    }
    let stored = cluster.process().bodies("s").await;
    assert_eq!(stored, ["first", "mine", "x", "x", "x", "x", "x"]);
}

/// Lets a process take only the submissions that release 0.3.0 would take.
#[derive(Debug)]
struct WithoutEarlySubmissions;

impl Transport for WithoutEarlySubmissions {
    async fn send(&self, request: Request, bucket: &Bucket) -> store::Result<Response> {
        let response = bucket.execute(request.clone()).await?;
        Ok(request.hide_early_submissions(response))
    }
}

#[test]
fn an_append_gets_past_a_gapless_writer_that_takes_no_submission_early() {
    for seed in 1..=3 {
        simulate_with_seed(seed, OF_COSTS.without_jitter(), async |cluster| {
            let store = FakeStore::new(Bucket::of(cluster.store.clone()), WithoutEarlySubmissions);
            let earlier_release = Cluster {
                store: store.into_store(),
                clock: cluster.clock.clone(),
                options: cluster.options.clone(),
            };
            let gapless = earlier_release.process_with_basin().await;
            gapless.append("s", &["first"]).await.expect("created");
            let writing = tokio::spawn(async move {
                loop {
                    gapless.append("s", &["x"]).await.expect("appended");
                }
            });
            sleep(Duration::from_millis(1_000 + 17 * seed)).await;
            // From this distance, it loses every race, even while the gapless writer lists the inbox.
            let function = at_distance(&cluster, Duration::from_millis(100));
            function.append("s", &["mine"]).await.expect("appended");
            assert!(function.faults.count(Operation::Put, "inbox/") > 1);
            assert!(!writing.is_finished());
            writing.abort();
            let stored = function.bodies("s").await;
            assert_eq!(stored.iter().filter(|body| *body == "mine").count(), 1);
        });
    }
}

#[test]
fn a_lone_writer_with_pauses_commits_directly_again_ten_seconds_after_a_crowd() {
    simulate(OF_COSTS, async |cluster| {
        let lone = cluster.process_with_basin().await;
        lone.append("s", &["first"]).await.expect("created");
        let crowd: Vec<_> = (0..8).map(|_| cluster.process()).collect();
        let appends = crowd.iter().map(|process| process.append("s", &["crowd"]));
        try_join_all(appends).await.expect("appended");

        let submissions_within = async |secs| {
            let before = lone.faults.count(Operation::Put, "inbox/");
            let began = Instant::now();
            while began.elapsed() < Duration::from_secs(secs) {
                lone.append("s", &["lone"]).await.expect("appended");
                sleep(Duration::from_millis(300)).await;
            }
            lone.faults.count(Operation::Put, "inbox/") - before
        };
        assert!(submissions_within(10).await > 10);
        let lists = lone.faults.count(Operation::List, "inbox/");
        assert_eq!(submissions_within(5).await, 0);
        assert_eq!(lone.faults.count(Operation::List, "inbox/"), lists);
    });
}
