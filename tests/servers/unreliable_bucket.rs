//! Appends when responses of the bucket are lost, late or errors.

use std::time::Duration;

use serde_json::json;

use crate::shared_store::{CHUNKS, MANIFESTS, Process, SharedStore, start};
use crate::support::client::{Answer, eventually};
use crate::support::fault_proxy::{Fault, FaultProxy};

/// A record of this size is stored in a chunk.
const LARGE: usize = 40_000;

/// Error codes that promise that the append had no effect.
const NO_EFFECT: [&str; 3] = ["rate_limited", "transaction_conflict", "server_draining"];

/// The delay of a write that arrives after the server has stopped waiting.
const LATE: Duration = Duration::from_millis(1_500);

/// Status codes of an unknown outcome.
const UNKNOWN: [u16; 4] = [500, 503, 504, 408];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_with_a_lost_response_is_acknowledged_once() {
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    let [process] = start([bucket.server_behind(&proxy)]).await;
    process.stream("s").await;
    process.append_bodies("s", &["first"]).await;
    let mut expected = vec!["first".to_owned()];
    // The faults of the successive PUTs of one append.
    let cases: [&[Fault]; 6] = [
        &[Fault::DropAfterApply],
        &[Fault::AnswerAfterApply(500)],
        &[Fault::AnswerAfterApply(503)],
        &[Fault::Answer(503), Fault::DropAfterApply],
        &[Fault::Answer(500), Fault::AnswerAfterApply(500)],
        &[Fault::Answer(409), Fault::DropAfterApply],
    ];
    for faults in cases {
        let before = proxy.met();
        for fault in faults {
            proxy.inject("PUT", MANIFESTS, 1, *fault);
        }
        let body = format!("{faults:?}");
        let ack = process.append_bodies("s", &[&body]).await;
        assert_eq!(
            proxy.met() - before,
            faults.len(),
            "{faults:?} was injected"
        );
        let seq_num = expected.len();
        assert_eq!(
            (&ack["start"]["seq_num"], &ack["end"]["seq_num"]),
            (&json!(seq_num), &json!(seq_num + 1))
        );
        expected.push(body);
        assert_eq!(process.read_all("s").await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_with_a_lost_response_is_found_after_other_commits() {
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    let [a, b] = start([bucket.server_behind(&proxy), bucket.server()]).await;
    a.stream("s").await;
    for (round, lost) in [Fault::DropAfterApply, Fault::AnswerAfterApply(500)]
        .into_iter()
        .enumerate()
    {
        // The server that committed last writes without reading first.
        a.append_bodies("s", &["warm"]).await;
        let before = proxy.met();
        proxy.inject("PUT", MANIFESTS, 1, lost);
        proxy.inject("GET", MANIFESTS, usize::MAX, Fault::Held);
        let client = a.client.clone();
        let mine = tokio::spawn(async move { client.append_bodies("s", &["mine"]).await });
        // The bucket has executed the PUT, and the read that would find it is held.
        proxy.has_met(before + 2).await;
        let theirs = b.append_bodies("s", &["theirs"]).await;
        proxy.release();
        let mine = mine.await.expect("appended");
        let first = round * 3;
        assert_eq!(mine["start"]["seq_num"], first + 1, "{lost:?}");
        assert_eq!(theirs["start"]["seq_num"], first + 2, "{lost:?}");
        assert_eq!(b.read_all("s").await[first..], ["warm", "mine", "theirs"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_commit_does_not_conflict_with_itself() {
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    let [process] = start([bucket.server_behind(&proxy)]).await;
    process.stream("s").await;
    process.append_bodies("s", &["first"]).await;
    let second = json!({"records": [{"body": "second"}], "match_seq_num": 1});
    proxy.inject("PUT", MANIFESTS, 1, Fault::DropAfterApply);
    let ack = process.append("s", second.clone()).await.is(200).json();
    assert_eq!(
        (ack["start"]["seq_num"].as_u64(), proxy.met()),
        (Some(1), 1)
    );
    let again = process.append("s", second).await.is(412).json();
    assert_eq!(again, json!({"seq_num_mismatch": 2}));
    assert_eq!(process.read_all("s").await, ["first", "second"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_write_is_reported_as_unknown_and_not_as_failed() {
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    let [a, b] = start([
        bucket.server_at(Some(&proxy.address), "2000"),
        bucket.server(),
    ])
    .await;
    a.stream("s").await;
    a.append_bodies("s", &["first"]).await;
    proxy.inject("PUT", MANIFESTS, usize::MAX, Fault::Held);
    let large = "x".repeat(LARGE);
    let answer = a.append("s", json!({"records": [{"body": large}]})).await;
    assert!(
        UNKNOWN.contains(&answer.status),
        "{} {}",
        answer.status,
        answer.text()
    );
    assert!(
        proxy.met() > 0 && proxy.seen("PUT", CHUNKS) > 0,
        "a chunk, then a PUT that is late"
    );
    assert_eq!(b.tail("s").await, 1, "it has not landed yet");
    proxy.release();
    eventually("the PUTs arrive", async || {
        proxy.open() == 0 && b.tail("s").await > 1
    })
    .await;
    for process in [&a, &b] {
        let bodies = process.read_all("s").await;
        assert_eq!(bodies.len(), 2, "it landed after all, once");
        assert!(bodies[1] == large, "its chunk is there");
    }
    assert_eq!(a.append_bodies("s", &["next"]).await["start"]["seq_num"], 2);
}

/// The outcome of an append according to its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Stored,
    Failed,
    Unknown,
}

fn outcome(answer: &Answer) -> Outcome {
    match answer.status {
        200 => Outcome::Stored,
        status if UNKNOWN.contains(&status) && !is_without_effect(answer) => Outcome::Unknown,
        // No other status can occur here.
        _ => {
            assert!(
                is_without_effect(answer),
                "{} {}",
                answer.status,
                answer.text()
            );
            Outcome::Failed
        }
    }
}

fn is_without_effect(answer: &Answer) -> bool {
    NO_EFFECT.contains(&answer.json()["code"].as_str().unwrap_or_default())
}

/// An append, its fault, and its outcome according to the response.
struct Attempt {
    stream: String,
    outcome: Outcome,
    case: String,
}

/// Appends a chunk to a new stream for each fault of requests whose path contains `part`.
async fn append_under_faults(
    process: &Process,
    reader: &Process,
    proxy: &FaultProxy,
    part: &str,
) -> Vec<Attempt> {
    let faults = [
        Fault::DropAfterApply,
        Fault::AnswerAfterApply(500),
        Fault::AnswerAfterApply(503),
        Fault::HangAfterApply,
        Fault::Answer(500),
        Fault::Answer(503),
        Fault::Answer(409),
        Fault::Hang,
        Fault::Delay(LATE),
    ];
    let mut attempts = Vec::new();
    for fault in faults {
        for times in [1, usize::MAX] {
            let stream = format!("{part} {}", attempts.len());
            process.stream(&stream).await;
            process.append_bodies(&stream, &["first"]).await;
            let before = proxy.met();
            proxy.inject("PUT", part, times, fault);
            let body = "x".repeat(LARGE);
            let answer = process
                .append(&stream, json!({"records": [{"body": body}]}))
                .await;
            let case = format!(
                "{fault:?} on {part}, {times} times: {} {}",
                answer.status,
                answer.text()
            );
            assert!(proxy.met() > before, "{case}: it was injected");
            proxy.heal();
            let outcome = outcome(&answer);
            if outcome == Outcome::Stored {
                assert_eq!(reader.tail(&stream).await, 2, "{case}");
            }
            attempts.push(Attempt {
                stream,
                outcome,
                case,
            });
        }
    }
    attempts
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_that_is_reported_as_failed_is_not_stored() {
    let bucket = SharedStore::bucket().await;
    let manifests = bucket.proxy().await;
    let chunks = bucket.proxy().await;
    let hurried = |proxy: &FaultProxy| bucket.server_at(Some(&proxy.address), "700");
    let [a, b, reader] = start([hurried(&manifests), hurried(&chunks), bucket.server()]).await;
    let (mut attempts, more) = tokio::join!(
        append_under_faults(&a, &reader, &manifests, MANIFESTS),
        append_under_faults(&b, &reader, &chunks, CHUNKS),
    );
    attempts.extend(more);
    tokio::time::sleep(LATE).await;
    let mut stored_unknown = 0;
    for Attempt {
        stream,
        outcome,
        case,
    } in &attempts
    {
        let stored = reader.tail(stream).await == 2;
        match outcome {
            Outcome::Stored => assert!(stored, "{case}"),
            Outcome::Failed => assert!(!stored, "{case}"),
            Outcome::Unknown => stored_unknown += usize::from(stored),
        }
    }
    let count = |wanted| {
        attempts
            .iter()
            .filter(|attempt| attempt.outcome == wanted)
            .count()
    };
    let all = (
        count(Outcome::Stored),
        count(Outcome::Failed),
        count(Outcome::Unknown),
        stored_unknown,
    );
    assert!(
        all.0 > 0 && all.1 > 0 && all.2 > 0,
        "each kind of answer was given: {all:?}"
    );
    assert!(all.3 > 0, "an unknown outcome may be a success: {all:?}");
}
