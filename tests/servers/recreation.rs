//! Deleted and recreated streams and basins, seen by several servers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;

use crate::shared_store::{BASIN, CHUNKS, MANIFESTS, Process, SharedStore, start, start_with};
use crate::support::client::records;
use crate::support::fault_proxy::{Fault, FaultProxy};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_stream_is_empty_for_a_server_that_knew_the_old_one() {
    for store in SharedStore::each().await {
        let processes = start([store.server(), store.server()]).await;
        let [a, b] = &processes;
        a.stream("s").await;
        for n in 0..10 {
            processes[n % 2]
                .append_bodies("s", &[&format!("old {n}")])
                .await;
        }
        let mut follower = b.follow("s", "seq_num=0").await;
        let mut last_id = String::new();
        while !last_id.starts_with("9,") {
            last_id = follower.next_but_pings().await.unwrap().id;
        }
        a.delete("/streams/s").send().await.is(202);
        a.stream("s").await;
        let ack = b.append_bodies("s", &["x"]).await;
        assert_eq!(
            (&ack["start"]["seq_num"], &ack["tail"]["seq_num"]),
            (&json!(0), &json!(1))
        );
        for process in [a, b] {
            assert_eq!(process.read_all("s").await, ["x"]);
        }
        let rest = follower.rest().await;
        let last = rest.last().unwrap();
        let code = &last.json()["code"];
        assert_eq!(
            (last.name.as_str(), code),
            ("error", &json!("stream_not_found")),
            "{rest:?}"
        );
        assert!(rest.iter().all(|event| event.name != "batch"), "{rest:?}");
        // An id beyond the new tail is refused.
        let resumed = b.get(&records("s")).header("last-event-id", &last_id);
        assert_eq!(
            resumed
                .try_events()
                .await
                .unwrap()
                .expect_err("refused")
                .status,
            416
        );
        // The same with the roles exchanged: now both servers have the stream in their caches.
        b.delete("/streams/s").send().await.is(202);
        for process in [a, b] {
            process.append("s", json!({"records": [{}]})).await.refused(
                404,
                "stream_not_found",
                "`s`",
            );
        }
        b.stream("s").await;
        assert_eq!(a.append_bodies("s", &["y"]).await["start"]["seq_num"], 0);
    }
}

#[tokio::test]
async fn a_recreated_basin_is_empty_for_a_server_that_knew_the_old_one() {
    let store = SharedStore::folder();
    let config = json!({"create_stream_on_append": true});
    let [a, b] = start_with(config.clone(), [store.server(), store.server()]).await;
    for round in 0..3 {
        if round > 0 {
            a.create_basin(config.clone()).await;
        }
        assert_eq!(
            b.append_bodies("s", &["b"]).await["start"]["seq_num"],
            0,
            "round {round}"
        );
        assert_eq!(a.append_bodies("s", &["a"]).await["start"]["seq_num"], 1);
        b.delete(&format!("/basins/{BASIN}")).send().await.is(202);
        a.basin_is_gone().await;
        for process in [&a, &b] {
            process.append("s", json!({"records": [{}]})).await.refused(
                404,
                "basin_not_found",
                BASIN,
            );
            process
                .read("s", "seq_num=0")
                .await
                .refused(404, "basin_not_found", BASIN);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_write_to_a_deleted_stream_does_not_reach_its_successor() {
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    let [a, b] = start([bucket.server_behind(&proxy), bucket.server()]).await;
    // Held for a moment, and for so long that the server sends it a second time.
    for (round, held_ms) in [0, 0, 1_500, 1_500].into_iter().enumerate() {
        let stream = format!("s{round}");
        // An append with `match_seq_num` can only land in the stream that it was made for.
        let match_seq_num = (round % 2 == 0).then_some(1);
        a.stream(&stream).await;
        // The server that committed last writes without reading first.
        a.append_bodies(&stream, &["old"]).await;
        let before = proxy.met();
        proxy.inject("PUT", MANIFESTS, usize::MAX, Fault::Held);
        let client = a.client.clone();
        let name = stream.clone();
        let input = json!({"records": [{"body": "late"}], "match_seq_num": match_seq_num});
        let late = tokio::spawn(async move { client.append(&name, input).await });
        proxy.has_met(before + 1).await;
        b.delete(&format!("/streams/{stream}")).send().await.is(202);
        // The same name, the same configuration, also empty.
        b.stream(&stream).await;
        tokio::time::sleep(Duration::from_millis(held_ms)).await;
        proxy.release();
        let late = late.await.expect("answered");
        let case = format!("round {round}: {} {}", late.status, late.text());
        let expected: &[&str] = match late.status {
            // The held PUT was refused for certain, so the server could repeat the append on the new stream.
            200 if match_seq_num.is_none() => &["late"],
            412 if match_seq_num.is_some() => &[],
            404 | 500 => &[],
            _ => panic!("{case}"),
        };
        for process in [&a, &b] {
            assert_eq!(process.read_all(&stream).await, expected, "{case}");
        }
        assert_eq!(
            b.append_bodies(&stream, &["new"]).await["start"]["seq_num"],
            expected.len(),
            "{case}"
        );
    }
}

/// Appends to the stream `s` until told to stop; returns the statuses in order.
fn append_until(process: &Process, stop: Arc<AtomicBool>) -> tokio::task::JoinHandle<Vec<u16>> {
    let client = process.client.clone();
    tokio::spawn(async move {
        let mut statuses = Vec::new();
        while !stop.load(Ordering::SeqCst) {
            let answer = client
                .append("s", json!({"records": [{"body": "x"}]}))
                .await;
            match answer.status {
                200 | 404 => {}
                // If the server had to send a commit twice, it cannot know the outcome, and says so.
                500 => assert!(
                    answer.text().contains("may or may not be"),
                    "{}",
                    answer.text()
                ),
                _ => assert!(answer.is_retryable(), "{} {}", answer.status, answer.text()),
            }
            statuses.push(answer.status);
        }
        statuses
    })
}

/// Deletes a stream while both servers append to it, several times.
async fn delete_while_appending(processes: &[Process; 2], proxies: &[FaultProxy]) {
    for round in 0..5 {
        let deleting = &processes[round % 2];
        let other = &processes[(round + 1) % 2];
        deleting.stream("s").await;
        let stop = Arc::new(AtomicBool::new(false));
        let appenders: Vec<_> = (0..8)
            .map(|n| append_until(&processes[n % 2], stop.clone()))
            .collect();
        // Each appender may still wait for one answer, which the deletion can leave unknown.
        while other.tail("s").await < 28 {}
        if let Some(proxy) = proxies.get(round % 2) {
            // The tombstone competes with the appends of both servers and loses some of the races.
            proxy.inject(
                "PUT",
                MANIFESTS,
                6,
                Fault::Delay(Duration::from_millis(150)),
            );
        }
        deleting.delete("/streams/s").send().await.is(202);
        let after = other.append("s", json!({"records": [{}]})).await;
        after.refused(404, "stream_not_found", "`s`");
        stop.store(true, Ordering::SeqCst);
        let mut landed = 0;
        let mut unknown = 0;
        for appender in appenders {
            let statuses = appender.await.unwrap();
            landed += statuses.iter().filter(|s| **s == 200).count();
            unknown += statuses.iter().filter(|s| **s == 500).count();
            // No append succeeds after the first 404.
            let gone = statuses
                .iter()
                .position(|s| *s == 404)
                .unwrap_or(statuses.len());
            assert!(statuses[gone..].iter().all(|s| *s != 200), "{statuses:?}");
        }
        assert!(
            landed >= 20 && landed + unknown >= 28,
            "{landed} acknowledged, {unknown} unknown"
        );
        for process in processes {
            assert_eq!(
                process.get("/streams").send().await.json()["streams"],
                json!([])
            );
        }
        deleting.stream("s").await;
        assert_eq!(other.tail("s").await, 0);
        other.delete("/streams/s").send().await.is(202);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_during_a_deletion_succeed_or_are_refused() {
    let store = SharedStore::folder();
    delete_while_appending(&start([store.server(), store.server()]).await, &[]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn appends_during_a_slow_deletion_succeed_or_are_refused() {
    let bucket = SharedStore::bucket().await;
    let proxies = [bucket.proxy().await, bucket.proxy().await];
    let processes = start(proxies.each_ref().map(|proxy| bucket.server_behind(proxy))).await;
    delete_while_appending(&processes, &proxies).await;
    assert!(
        proxies.iter().map(FaultProxy::met).sum::<usize>() >= 5,
        "every deletion was slow"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fork_keeps_its_data_after_its_source_is_deleted() {
    let bucket = SharedStore::bucket().await;
    let proxy = bucket.proxy().await;
    let [a, b] = start([bucket.server_behind(&proxy), bucket.server()]).await;
    let source = "/v1/stream/forks/source";
    let text = ("content-type", "text/plain");
    b.root("PUT", source)
        .header(text.0, text.1)
        .send()
        .await
        .is(201);
    let parts: Vec<String> = ('a'..='e')
        .map(|letter| letter.to_string().repeat(400_000))
        .collect();
    for part in &parts {
        b.root("POST", source)
            .header(text.0, text.1)
            .body(part.clone())
            .send()
            .await
            .is(204);
    }
    // A copy whose response is lost is repeated.
    proxy.inject("PUT", CHUNKS, 2, Fault::DropAfterApply);
    let fork = |name: &str| {
        a.root("PUT", &format!("/v1/stream/forks/{name}"))
            .header("stream-forked-from", source)
    };
    fork("all").send().await.is(201);
    assert_eq!(
        (proxy.met(), proxy.seen("PUT", CHUNKS)),
        (2, parts.len() + 2)
    );
    fork("half")
        .header("stream-fork-offset", "0000000000000003")
        .send()
        .await
        .is(201);
    b.root("DELETE", source).send().await.is(204);
    for (name, expected) in [("all", parts.concat()), ("half", parts[..3].concat())] {
        for process in [&a, &b] {
            let mut all = String::new();
            let mut offset = "-1".to_owned();
            loop {
                let path = format!("/v1/stream/forks/{name}?offset={offset}");
                let read = process.root("GET", &path).send().await.is(200);
                all.push_str(&read.text());
                offset = read.header("stream-next-offset");
                if read.header("stream-up-to-date") == "true" {
                    break;
                }
            }
            assert!(all == expected, "{name}: {} bytes", all.len());
        }
    }
}
