//! Concurrent appends through several servers.

use std::time::Duration;

use serde_json::json;

use crate::shared_store::{Follower, MANIFESTS, Process, SharedStore, start, start_with};
use crate::support::fault_proxy::Fault;

/// Appends through all servers at once, and checks that every record has a sequence number of its own.
async fn append_through_all(processes: &[Process], stream: &str) {
    const APPENDS: usize = 50;
    processes[0].stream(stream).await;
    let appends = (0..APPENDS).map(|n| {
        let client = processes[n % processes.len()].client.clone();
        async move { (n, client.append_bodies(stream, &[&n.to_string()]).await) }
    });
    let mut acked = vec![None; APPENDS];
    for (n, ack) in futures::future::join_all(appends).await {
        let start = ack["start"]["seq_num"].as_u64().expect("a number");
        assert_eq!(ack["end"]["seq_num"], start + 1);
        let taken = acked[start as usize].replace(n.to_string());
        assert!(taken.is_none(), "two appends were acknowledged as {start}");
    }
    let acked: Vec<_> = acked
        .into_iter()
        .map(|body| body.expect("no number is left out"))
        .collect();
    for process in processes {
        assert_eq!(process.tail(stream).await, APPENDS as u64);
        assert_eq!(process.read_all(stream).await, acked);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_through_four_servers_get_consecutive_sequence_numbers() {
    for store in SharedStore::each().await {
        append_through_all(&start([(); 4].map(|()| store.server())).await, "s").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_get_consecutive_sequence_numbers_while_the_bucket_refuses_requests() {
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    let processes = start([(); 4].map(|()| bucket.server_behind(&proxy))).await;
    proxy.inject_every(4, "PUT", MANIFESTS, Fault::Answer(503));
    proxy.inject_every(4, "GET", MANIFESTS, Fault::Answer(503));
    append_through_all(&processes, "s").await;
    assert!(proxy.met() >= 3, "{} faults were injected", proxy.met());
}

#[tokio::test]
async fn one_of_several_appends_with_the_same_match_seq_num_succeeds() {
    let store = SharedStore::folder();
    let processes = start([(); 4].map(|()| store.server())).await;
    processes[0].stream("s").await;
    for round in 0..10_u64 {
        let appends = (0..8).map(|n: usize| {
            let input = json!({"records": [{"body": n.to_string()}], "match_seq_num": round});
            processes[n % 4].append("s", input)
        });
        let answers = futures::future::join_all(appends).await;
        let all: Vec<_> = answers.iter().map(|a| (a.status, a.text())).collect();
        assert_eq!(
            answers.iter().filter(|a| a.status == 200).count(),
            1,
            "round {round}: {all:?}"
        );
        for answer in answers.iter().filter(|a| a.status != 200) {
            assert_eq!(
                (answer.status, answer.json()),
                (412, json!({"seq_num_mismatch": round + 1}))
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_first_appends_create_the_stream_once() {
    const APPENDS: usize = 32;
    for (store, streams) in SharedStore::each().await.into_iter().zip([20, 5]) {
        let config = json!({"create_stream_on_append": true});
        let processes = start_with(config, [(); 4].map(|()| store.server())).await;
        for name in (0..streams).map(|n| format!("stream {n}")) {
            let appends = (0..APPENDS).map(|n| {
                let client = processes[n % 4].client.clone();
                let name = name.clone();
                async move {
                    let first = client.append(&name, json!({"records": [{}]})).await;
                    if first.status != 200 {
                        assert!(first.is_retryable(), "{} {}", first.status, first.text());
                        client.append(&name, json!({"records": [{}]})).await.is(200);
                    }
                }
            });
            futures::future::join_all(appends).await;
            for process in &processes {
                assert_eq!(process.tail(&name).await, APPENDS as u64);
            }
        }
        let listed = processes[3].get("/streams").send().await.json();
        assert_eq!(
            listed["streams"].as_array().unwrap().len(),
            streams,
            "{listed}"
        );
    }
}

/// How applications end a resumable stream: readers get all of it, also one that comes a moment later.
#[tokio::test]
async fn a_stream_that_ends_with_a_trim_and_a_fence_is_read_to_its_end() {
    let store = SharedStore::folder();
    let [writer, other] = start([store.server(), store.server()]).await;
    writer.stream("s").await;
    writer.append_bodies("s", &["first"]).await;
    let live = Follower::start(&other);
    let all = "\0\0\0\0\0\0\0\u{4}";
    let end = json!({"records": [
        {"body": "last"},
        {"headers": [["", "trim"]], "body": all},
        {"headers": [["", "fence"]], "body": "ended"},
    ]});
    writer.append("s", end).await.is(200);
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(
        other.read("s", "seq_num=0").await.bodies(),
        ["first", "last", all, "ended"]
    );
    live.has_seen(&["first", "last", all, "ended"].map(str::to_owned))
        .await;
}
