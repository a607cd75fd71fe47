//! A server that stops or crashes, and the one that continues its work.

use std::io::{Read, Write};
use std::{sync::Arc, time::Duration};

use axum::Router;
use bytes::Bytes;
use leat::api::{ApiOptions, router};
use leat::service::{Options, Service};
use leat::store::{Operation, Store};
use leat::types::time::Clock;
use serde_json::{Value, json};
use tokio::sync::Notify;

use super::{OF_BASIN, Receivers, Setup, wait};
use crate::fake_store::{Fault, Faulty};
use crate::support::client::{Client, WITHIN, eventually};
use crate::support::server::{Server, ServerOptions};

const HEARTBEATS: &str = "subscriptions/servers/";

/// Starts another server, which finds no subscription at its start.
async fn successor(leat: &Setup) -> Setup {
    let next = Setup::on(leat.faults.clone());
    tokio::spawn(next.service.subscriptions().clone().take_over_deliveries());
    let subscriptions = next.service.subscriptions().clone();
    tokio::spawn(subscriptions.run_heartbeat(next.stop.subscribe()));
    wait(100).await;
    next
}

/// Runs a server that stores a subscription and an event, and crashes after these seconds. It has delivered nothing.
async fn crash_with_work(store: &Faulty, settings: &Value, event: &Value, lifetime_secs: u64) {
    let service = Service::new(Arc::new(store.clone()), Clock::system(), Options::default());
    let subscriptions = service.subscriptions().clone();
    subscriptions.set_webhooks(Arc::new(Receivers::default()));
    let (_stop, stopped) = tokio::sync::watch::channel(false);
    let client = Client::of_router(router(service, ApiOptions::default()), "test-basin");
    let work = async {
        wait(lifetime_secs).await;
        let forever = json!({"retention_policy": {"infinite": {}}});
        client.stream_with("a", forever).await;
        let subscribe = client.root("PUT", &format!("{OF_BASIN}/s"));
        subscribe.json(settings).send().await.is(201);
        let append = client.post("/streams/a/events");
        append
            .json(&json!({"events": [event]}))
            .send()
            .await
            .is(200);
    };
    tokio::select! {
        biased;
        () = subscriptions.run_heartbeat(stopped) => unreachable!("nobody stops it"),
        () = work => {}
    }
}

#[apply(simulated_test!)]
async fn another_server_continues_the_work_of_a_crashed_one_within_45_seconds() {
    let timer = json!({"type": "t", "due_at": Clock::system().now_ms()});
    let event = json!({"type": "t"});
    for (settings, event) in [
        (json!({"url": "ok", "stream": "a"}), &event),
        (json!({"url": "ok", "prefix": "a"}), &event),
        (
            json!({"url": "ok", "stream": "a", "delay_ms": 20_000}),
            &event,
        ),
        (json!({"url": "ok", "stream": "a", "when": "due"}), &timer),
    ] {
        for lifetime_secs in [1, 9, 31] {
            let leat = Setup::new().await;
            let next = successor(&leat).await;
            crash_with_work(&leat.faults, &settings, event, lifetime_secs).await;
            assert_eq!(next.positions("ok").await, json!([]), "{settings}");
            wait(43).await;
            assert_ne!(next.positions("ok").await, json!([]), "{settings}");
        }
    }
}

#[apply(simulated_test!)]
async fn a_crash_causes_one_takeover_even_if_it_fails_at_first_and_leaves_no_object() {
    let leat = Setup::new().await;
    let next = successor(&leat).await;
    let settings = json!({"url": "ok", "stream": "a"});
    crash_with_work(&leat.faults, &settings, &json!({"type": "t"}), 1).await;
    let entries = "subscriptions/entries/";
    next.faults
        .inject(Operation::List, entries, 1, Fault::Refused);
    wait(60).await;
    assert_eq!(next.positions("ok").await, json!([[0]]));
    assert_eq!(next.keys("servers").await.len(), 2);

    let searches = next.faults.count(Operation::List, entries);
    wait(3_600).await;
    assert_eq!(next.faults.count(Operation::List, entries), searches);
    assert_eq!(next.keys("servers").await.len(), 1);
    next.stop.send_replace(true);
    wait(1).await;
    assert_eq!(next.keys("servers").await.len(), 0);
}

#[apply(simulated_test!)]
async fn the_heartbeats_of_a_crash_loop_delay_no_takeover() {
    let leat = Setup::new().await;
    for number in 0..3_000 {
        let key = format!("{HEARTBEATS}{number}");
        leat.store.put(&key, Bytes::new()).await.unwrap();
    }
    wait(7_200).await;
    let slow = Fault::Delay(Duration::from_secs(1));
    leat.faults
        .inject(Operation::Delete, HEARTBEATS, usize::MAX, slow);
    let next = successor(&leat).await;
    let settings = json!({"url": "ok", "stream": "a"});
    crash_with_work(&leat.faults, &settings, &json!({"type": "t"}), 1).await;
    wait(43).await;
    assert_eq!(next.positions("ok").await, json!([[0]]));
    wait(200).await;
    assert_eq!(next.keys("servers").await.len(), 2);
}

#[apply(simulated_test!)]
async fn a_round_for_all_topics_bounds_its_loads_but_neither_calls_nor_new_commits() {
    const TOPICS: usize = 100;
    let leat = Setup::new().await;
    leat.stop.send_replace(true);
    wait(1).await;
    for number in 0..TOPICS {
        let name = format!("s{number}");
        leat.client.append_bodies(&name, &["1"]).await;
        let settings = json!({"url": "hangs", "stream": name, "position": 0});
        leat.of_basin("PUT", &name, settings).await.is(201);
    }
    leat.faults.hold(Operation::Get, "subscriptions/changed/");
    let next = Setup::on(leat.faults.clone());
    wait(1).await;
    let loads = next.faults.held();
    assert!((2..TOPICS).contains(&loads), "{loads}");
    // The rounds begin in the order of the streams' hashes, so some of these streams still wait.
    for number in 0..TOPICS {
        let name = format!("s{number}");
        next.client.append_bodies(&name, &["2"]).await;
    }
    wait(1).await;
    // The appends also cause a round for the feed.
    assert_eq!(next.faults.held(), TOPICS + 1);
    next.faults.release();
    next.stop.send_replace(true);
    wait(3_600).await;

    let last = Setup::on(leat.faults.clone());
    assert_eq!(last.calls("hangs").await.len(), TOPICS);
}

#[apply(simulated_test!)]
async fn a_server_that_misses_renewals_causes_no_duplicate_and_is_watched_again() {
    let leat = Setup::following(&["1"], json!({"url": "ok"})).await;
    let next = successor(&leat).await;
    assert_eq!(leat.positions("ok").await, json!([[0]]));
    let searches = || next.faults.count(Operation::List, "subscriptions/entries/");
    for _ in 0..2 {
        let before = searches();
        next.faults
            .inject(Operation::Put, HEARTBEATS, 5, Fault::Refused);
        wait(100).await;
        assert_eq!(searches(), before + 1);
    }
    assert_eq!(next.positions("ok").await, json!([]));
}

#[apply(simulated_test!)]
async fn a_renewal_that_hangs_does_not_hold_up_a_stop() {
    let leat = Setup::new().await;
    leat.faults
        .inject(Operation::Put, HEARTBEATS, 1, Fault::Hang);
    let subscriptions = leat.service.subscriptions().clone();
    let heartbeat = tokio::spawn(subscriptions.run_heartbeat(leat.stop.subscribe()));
    wait(1).await;
    leat.stop.send_replace(true);
    wait(3).await;
    assert!(heartbeat.is_finished());
}

#[apply(simulated_test!)]
async fn another_server_continues_a_backlog_a_retry_and_a_delay_within_a_minute() {
    for settings in [
        json!({"url": "slow", "stream": "a", "batch_events": 1}),
        json!({"url": "slow", "batch_events": 1}),
        json!({"url": "503 20", "stream": "a"}),
        json!({"url": "ok", "stream": "a", "delay_ms": 20_000}),
    ] {
        let leat = Setup::new().await;
        let next = successor(&leat).await;
        let url = settings["url"].as_str().unwrap();
        leat.client.stream("a").await;
        leat.of_basin("PUT", "s", settings.clone()).await.is(201);
        leat.client.append_bodies("a", &["1", "2"]).await;
        assert_eq!(next.positions(url).await, json!([]));
        leat.stop.send_replace(true);
        wait(59).await;
        assert_ne!(next.positions(url).await, json!([]), "{settings}");
    }
}

#[apply(simulated_test!)]
async fn an_idle_server_sends_six_renewals_six_listings_and_two_reads_a_minute() {
    let leat = Setup::following(&["1"], json!({"url": "ok"})).await;
    leat.stop.send_replace(true);
    let next = successor(&leat).await;
    wait(1).await;
    let counts =
        || [Operation::Put, Operation::List].map(|kind| next.faults.count(kind, HEARTBEATS));
    let (before, [renewals, listings]) = (next.store.counts(), counts());
    wait(3_600).await;
    assert_eq!(counts(), [renewals + 360, listings + 360]);
    assert_eq!(next.store.counts().total() - before.total(), 840);
}

/// Starts a server, and waits for a call, which is answered after a notification.
async fn in_call(options: &ServerOptions) -> (Server, Arc<Notify>) {
    let [called, answer] = [(); 2].map(|()| Arc::new(Notify::new()));
    let (begun, released) = (called.clone(), answer.clone());
    let receive = async move |_body: String| {
        begun.notify_one();
        released.notified().await;
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().fallback(receive)).into_future());

    let server = options.start();
    let client = Client::with_basin_on(&server, "test-basin").await;
    client.stream("a").await;
    client.append_bodies("a", &["1"]).await;
    let settings = json!({"url": url, "stream": "a", "position": 0});
    client
        .put("/basins/test-basin/subscriptions/s")
        .json(&settings)
        .send()
        .await
        .is(201);
    tokio::time::timeout(WITHIN, called.notified())
        .await
        .unwrap();
    (server, answer)
}

async fn stop(server: &Server) {
    server.sigterm();
    eventually("the server stops", async || {
        server.log().contains("shutting down")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_call_has_the_time_to_drain_and_its_outcome_is_stored() {
    let folder = tempfile::tempdir().unwrap();
    let options = ServerOptions::on_folder(folder.path()).flag("--drain-timeout-ms", "600000");
    let (mut server, answer) = in_call(&options).await;
    stop(&server).await;
    // Calls have five seconds even without a time to drain.
    wait(6).await;
    answer.notify_one();
    assert!(server.wait(WITHIN).success());
    let next = options.start();
    let client = Client::on(&next, "test-basin");
    let shown = client
        .get("/basins/test-basin/subscriptions/s")
        .send()
        .await;
    assert_eq!(shown.is(200).json()["position"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_signal_does_not_wait_for_a_call() {
    let options = ServerOptions::on("memory:").flag("--drain-timeout-ms", "600000");
    let (mut server, _answer) = in_call(&options).await;
    stop(&server).await;
    server.sigterm();
    assert_eq!(server.wait(WITHIN).code(), Some(1));
    assert!(server.log().contains("second signal"), "{}", server.log());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_hands_over_while_a_request_still_runs() {
    let folder = tempfile::tempdir().unwrap();
    let options = ServerOptions::on_folder(folder.path()).flag("--drain-timeout-ms", "600000");
    let (server, _answer) = in_call(&options).await;
    let head = "POST /v1/streams/a/records HTTP/1.1\r\nhost: localhost\r\ns2-basin: test-basin\r\n\
        content-type: application/json\r\ncontent-length: 26\r\nexpect: 100-continue\r\n\r\n";
    let mut append = std::net::TcpStream::connect(&server.address).unwrap();
    append.set_read_timeout(Some(WITHIN)).unwrap();
    append.write_all(head.as_bytes()).unwrap();
    append
        .read_exact(&mut [0; "HTTP/1.1 100 Continue\r\n\r\n".len()])
        .unwrap();
    stop(&server).await;
    let note = folder.path().join("subscriptions/handed-over");
    eventually("the others are told", async || note.exists()).await;
    append.write_all(br#"{"records":[{"body":"2"}]}"#).unwrap();
    let mut answer = String::new();
    append.read_to_string(&mut answer).unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}
