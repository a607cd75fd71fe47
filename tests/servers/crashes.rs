//! Servers that are killed at any moment.

use std::assert_matches;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::shared_store::{BASIN, CHUNKS, Follower, MANIFESTS, SharedStore, join, start};
use crate::support::client::{Client, WITHIN, bodies, records};
use crate::support::fault_proxy::Fault;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_kill_during_a_commit_loses_no_acknowledged_record() {
    const KILLS: usize = 10;
    let bucket = SharedStore::bucket().await;
    let [reader] = start([bucket.server()]).await;
    reader.stream("s").await;
    let follower = Follower::start(&reader);
    let mut expected = Vec::new();
    for kill in 0..KILLS {
        // The server has written the chunk. It dies before or after the bucket stores the manifest.
        let fault = if kill % 2 == 0 {
            Fault::Hang
        } else {
            Fault::HangAfterApply
        };
        let proxy = bucket.proxy().await;
        let mut victim = join(bucket.server_behind(&proxy)).await;
        let small = format!("acknowledged {kill}");
        victim.append_bodies("s", &[&small]).await;
        expected.push(small);
        proxy.inject("PUT", MANIFESTS, usize::MAX, fault);
        let large = format!("{kill} {}", "x".repeat(40_000));
        let client = victim.client.clone();
        let input = json!({"records": [{"body": large}]});
        let append = tokio::spawn(async move {
            client
                .post(&records("s"))
                .json(&input)
                .try_send()
                .await
                .is_ok()
        });
        proxy.has_met(1).await;
        assert!(proxy.seen("PUT", CHUNKS) > 0, "the chunk is written first");
        victim.server.kill_9();
        assert!(
            !append.await.expect("no panic"),
            "the append has no response"
        );
        if fault == Fault::HangAfterApply {
            expected.push(large);
        }
        assert!(reader.read_all("s").await == expected, "after kill {kill}");
    }
    follower.has_seen(&expected).await;
}

#[tokio::test]
async fn acknowledged_records_survive_repeated_kills() {
    const KILLS: usize = 22;
    let store = SharedStore::folder();
    let [reader] = start([store.server()]).await;
    reader.stream("s").await;
    let follower = Follower::start(&reader);
    let mut acked: Vec<(u64, String)> = Vec::new();
    let mut spare = join(store.server()).await;
    for kill in 0..KILLS {
        let mut victim = spare;
        let enough = Arc::new(tokio::sync::Semaphore::new(0));
        let appenders: Vec<_> = (0..6)
            .map(|n| {
                let client = victim.client.clone();
                let enough = enough.clone();
                tokio::spawn(async move {
                    let mut acked = Vec::new();
                    for m in 0.. {
                        // Some records are large enough to go into chunks.
                        let size = if m % 3 == 2 { 40_000 } else { 10 };
                        let body = format!("{kill}-{n}-{m}-{}", "x".repeat(size));
                        let input = json!({"records": [{"body": body}]});
                        let call = client.post(&records("s")).json(&input).try_send().await;
                        let Ok(answer) = call else { break };
                        let ack = answer.is(200).json();
                        acked.push((ack["start"]["seq_num"].as_u64().unwrap(), body));
                        enough.add_permits(1);
                    }
                    acked
                })
            })
            .collect();
        // The next server starts meanwhile, so that the kill comes at a different moment each time.
        spare = join(store.server()).await;
        drop(enough.acquire_many(12 + kill as u32 % 7).await.unwrap());
        tokio::time::sleep(Duration::from_millis(kill as u64 * 13 % 29)).await;
        victim.server.kill_9();
        for appender in appenders {
            acked.extend(appender.await.unwrap());
        }
    }
    assert!(acked.len() >= 12 * KILLS, "{}", acked.len());
    let all = reader.read_all("s").await;
    for (seq_num, body) in &acked {
        assert!(
            all[*seq_num as usize] == *body,
            "record {seq_num} is not the acknowledged one"
        );
    }
    let mut distinct = all.clone();
    distinct.sort_unstable();
    distinct.dedup();
    assert_eq!(distinct.len(), all.len(), "no record is stored twice");
    follower.has_seen(&all).await;
    assert!(
        spare.read_all("s").await == all,
        "a server without a cache reads the same"
    );
}

#[tokio::test]
async fn a_repeated_delete_finishes_a_basin_deletion_that_kills_interrupted() {
    let store = SharedStore::folder();
    let [mut process] = start([store.server()]).await;
    let names: Vec<_> = (0..120).map(|n| format!("s{n}")).collect();
    for some in names.chunks(40) {
        futures::future::join_all(some.iter().map(|name| process.stream(name))).await;
    }
    let mut left = names.len();
    for kill in 0..3 {
        let deleted = process.delete(&format!("/basins/{BASIN}")).send().await;
        assert_eq!(deleted.status, 202, "kill {kill}");
        // The kill comes when some of the streams are deleted.
        let until = Instant::now() + WITHIN;
        loop {
            let now = process.get("/streams").send().await;
            let now = if now.status == 200 {
                now.json()["streams"].as_array().unwrap().len()
            } else {
                0
            };
            if now < left {
                left = now;
                break;
            }
            assert!(Instant::now() < until, "the deletion makes progress");
        }
        process.server.kill_9();
        process = join(store.server()).await;
        if left == 0 {
            break;
        }
    }
    let last = process.delete(&format!("/basins/{BASIN}")).send().await;
    assert!(matches!(last.status, 202 | 404), "{}", last.text());
    process.basin_is_gone().await;
    process.create_basin(json!({})).await;
    assert_eq!(
        process.get("/streams").send().await.json()["streams"],
        json!([])
    );
}

#[tokio::test]
async fn a_second_booking_on_another_server_is_refused() {
    let store = SharedStore::folder();
    let one = store.server().start();
    let mut two = store.server().start();
    let bob = Client::on(&one, "demo-basin");
    let ann = Client::on(&two, "demo-basin");
    bob.create_basin(json!({"create_stream_on_append": true}))
        .await;
    let booking = |guest: &str| -> Value {
        json!({
            "events": [{"type": "booked", "tags": ["seat:12", format!("guest:{guest}")]}],
            "condition": {"fail_if_events_match": [{"tags": ["seat:12"]}]},
        })
    };
    ann.post("/streams/concert/events")
        .json(&booking("ann"))
        .send()
        .await
        .is(200);
    let refused = bob
        .post("/streams/concert/events")
        .json(&booking("bob"))
        .send()
        .await
        .is(412);
    let message =
        "the event at position 0 matches the condition: read the events again, and decide again";
    assert_eq!(
        refused.json(),
        json!({"code": "condition_failed", "message": message, "position": 0})
    );
    two.kill_9();
    let page = bob
        .get("/streams/concert/events?tag=seat:12")
        .send()
        .await
        .is(200)
        .json();
    assert_eq!(page["events"][0]["tags"], json!(["seat:12", "guest:ann"]));
    assert_eq!(page["head"], 0);
}

#[tokio::test]
async fn records_in_a_folder_survive_a_kill() {
    let store = SharedStore::folder();
    let mut server = store.server().start();
    let client = Client::on(&server, "demo-basin");
    let send = async |path: &str, body: &str| {
        client
            .post(path)
            .header("content-type", "application/json")
            .body(body.to_owned())
            .send()
            .await
    };
    send("/basins", r#"{"basin":"demo-basin"}"#).await.is(201);
    send("/streams", r#"{"stream":"order-42"}"#).await.is(201);
    let first = r#"{"match_seq_num":0,"records":[{"body":"created"},{"body":"paid"}]}"#;
    send("/streams/order-42/records", first).await.is(200);
    send("/streams/order-42/records", first).await.is(412);
    assert_eq!(
        client.read("order-42", "seq_num=0").await.bodies(),
        ["created", "paid"]
    );
    let mut events = client.follow("order-42", "seq_num=0").await;
    assert_eq!(
        bodies(&events.next().await.unwrap().json()),
        ["created", "paid"]
    );
    send(
        "/streams/order-42/records",
        r#"{"match_seq_num":2,"records":[{"body":"shipped"}]}"#,
    )
    .await
    .is(200);
    assert_eq!(
        bodies(&events.next_but_pings().await.unwrap().json()),
        ["shipped"]
    );
    let before = client.read("order-42", "seq_num=0").await.json();
    server.kill_9();
    assert_matches!(events.try_next().await, Err(_) | Ok(None));
    let server = store.server().start();
    let client = Client::on(&server, "demo-basin");
    assert_eq!(client.read("order-42", "seq_num=0").await.json(), before);
    assert_eq!(
        client.append_bodies("order-42", &["delivered"]).await["start"]["seq_num"],
        3
    );
}
