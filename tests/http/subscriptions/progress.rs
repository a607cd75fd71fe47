//! Receivers that finish a part of a batch, and say so in `leat-next`.

use std::{sync::Arc, time::Duration};

use axum::{Router, response::AppendHeaders};
use http::{HeaderMap, StatusCode};
use leat::service::subscriptions::{Answer, Call};
use leat::service::{Options, Service};
use leat::store::Operation;
use leat::types::time::{Clock, Deadline};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Setup, assert_has, wait};
use crate::support::client::{Client, eventually};
use crate::support::server::ServerOptions;

/// A URL such as `stops status=503 after=2` stops at a bad event, or after that many. `next`, `refused` and `pause` set headers.
pub(super) fn answer(call: &Call<'_>) -> Option<Answer> {
    let options = call.url.strip_prefix("stops ")?;
    let option = |name: &str| {
        let mut words = options.split(' ');
        words.find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
    };
    let batch: Value = serde_json::from_slice(&call.body).unwrap();
    let mut events = batch["events"].as_array()?.iter();
    let unfinished = match option("after") {
        Some(count) => events.nth(count.parse().unwrap())?,
        None => events.find(|event| event.to_string().contains("poison"))?,
    };
    let position = unfinished["position"].to_string();
    let body = format!("attempt {}", call.attempt.unwrap());
    let mut answer = Answer::new(option("status")?.parse().unwrap(), body.into());
    answer.next = Some(option("next").map_or(position, str::to_owned));
    answer.refused = option("refused").map(str::to_owned);
    answer.retry_after = option("pause").map(|secs| Duration::from_secs(secs.parse().unwrap()));
    Some(answer)
}

#[apply(simulated_test!)]
async fn a_receiver_that_runs_out_of_time_gets_the_rest_at_once_and_has_not_failed() {
    let url = "stops status=413 after=2";
    let leat = Setup::following(&["good"; 5], json!({"url": url, "park_after": 1})).await;
    assert_eq!(
        leat.positions(url).await,
        json!([[0, 1, 2, 3, 4], [2, 3, 4], [4]])
    );
    assert_has(
        &leat.show("s").await,
        json!({"position": 5, "last_error": null, "parked_events": 0}),
    );
}

#[apply(simulated_test!)]
async fn one_event_in_each_call_gets_through_a_backlog_with_any_status_and_no_growing_pause() {
    for status in [200, 413, 429, 500, 503, 504] {
        let url = format!("stops status={status} after=1");
        let leat = Setup::following(&["good"; 40], json!({"url": url, "park_after": 2})).await;
        wait(60).await;
        let calls = leat.calls(&url).await;
        let finished: Value = calls
            .iter()
            .map(|call| call["events"][0]["position"].clone())
            .collect();
        assert_eq!(finished, (0..40).collect::<Value>(), "{status}");
        assert_has(
            &leat.show("s").await,
            json!({"position": 40, "status": "active", "parked_events": 0}),
        );
    }
}

#[apply(simulated_test!)]
async fn a_requested_pause_holds_after_progress_and_blames_no_event() {
    for status in [413, 503] {
        let url = format!("stops status={status} after=2 pause=100");
        let leat = Setup::following(&["good"; 5], json!({"url": url, "park_after": 1})).await;
        wait(97).await;
        assert_eq!(leat.positions(&url).await, json!([[0, 1, 2, 3, 4]]));
        assert_has(
            &leat.show("s").await,
            json!({"position": 2, "failing_position": null}),
        );
        wait(3).await;
        assert_eq!(leat.positions(&url).await, json!([[2, 3, 4]]));
    }
}

#[apply(simulated_test!)]
async fn a_named_event_fails_without_a_search_and_progress_resets_the_doubling() {
    let url = "stops status=500";
    let bodies = ["good", "poison", "good", "poison", "good"];
    let leat = Setup::following(&bodies, json!({"url": url, "park_after": 2})).await;
    wait(30).await;
    assert_eq!(
        leat.positions(url).await,
        json!([[0, 1, 2, 3, 4], [1], [2, 3, 4], [3], [4]])
    );
    assert_eq!(
        leat.show("s/parked").await["parked"][1]["reason"],
        "the receiver answered with status 500: attempt 2"
    );
}

#[apply(simulated_test!)]
async fn a_slow_event_is_parked_only_after_it_had_the_time_of_a_whole_call() {
    let url = "stops status=504";
    let bodies = ["good", "poison", "good"];
    let leat = Setup::following(&bodies, json!({"url": url, "park_after": 1})).await;
    wait(30).await;
    assert_eq!(leat.positions(url).await, json!([[0, 1, 2], [1], [2]]));
    assert_eq!(leat.show("s").await["parked_events"], 1);
}

#[apply(simulated_test!)]
async fn a_malformed_or_foreign_position_acknowledges_nothing() {
    // The batch has the positions 1, 2 and 5 of the feed.
    let values = [
        "",
        "x",
        "-1",
        "+2",
        "2.0",
        "2,5",
        "0",
        "3",
        "6",
        "18446744073709551618",
    ];
    let others = [
        "status=200 next=2.0",
        "status=413 next=6",
        "status=422 next=2 refused=5",
        "status=422 next=x refused=5",
    ];
    let outages = values.map(|value| format!("status=503 next={value}"));
    for options in outages.iter().map(String::as_str).chain(others) {
        let leat = Setup::new().await;
        for (stream, bodies) in [("a", &["1", "2"][..]), ("b", &["4"]), ("a", &["5"])] {
            leat.client.append_bodies(stream, bodies).await;
            wait(1).await;
        }
        let url = format!("stops after=0 pause=60 {options}");
        let settings = json!({"url": url, "prefix": "a", "types": ["record"], "position": 0});
        leat.of_basin("PUT", "s", settings).await.is(201);
        assert_eq!(leat.positions(&url).await, json!([[1, 2, 5]]));
        let shown = leat.show("s").await;
        assert_has(
            &shown,
            json!({"status": "failed", "position": 1, "parked_events": 0}),
        );
        assert!(
            shown["last_error"].to_string().contains("`leat-next`"),
            "{shown}"
        );
    }
}

#[apply(simulated_test!)]
async fn expired_events_count_once_when_the_receiver_has_passed_their_notice() {
    let url = "stops status=503 after=0";
    let leat = Setup::following(&["good"; 5], json!({"url": url})).await;
    let trim = json!({"records": [{"headers": [["", "trim"]], "body": "\0\0\0\0\0\0\0\u{3}"}]});
    leat.client.append("a", trim).await.is(200);
    wait(10).await;
    assert_has(
        &leat.show("s").await,
        json!({"position": 0, "expired_events": 0}),
    );
    let url = "stops status=503 after=1";
    leat.change(json!({"url": url})).await;
    wait(10).await;
    assert_eq!(leat.positions(url).await, json!([[2, 3, 4], [3, 4], [4]]));
    assert_eq!(leat.show("s").await["expired_events"], 3);
}

#[apply(simulated_test!)]
async fn functions_get_through_a_backlog_with_two_writes_for_each_call() {
    for url in [
        "stops status=413 after=10 slow",
        "stops status=503 after=10 pause=60",
    ] {
        let leat = Setup::following(&["first"], json!({"url": url})).await;
        leat.stop.send_replace(true);
        leat.stop.closed().await;
        assert_eq!(leat.calls(url).await.len(), 1);
        leat.client.append_bodies("a", &["good"; 100]).await;
        let commits = || leat.faults.count(Operation::Replace, "subscriptions/");
        let before = commits();
        let basin = "test-basin".try_into().unwrap();
        for _ in 0..20 {
            // Each invocation may run in a new process.
            let function = Service::new(leat.store.clone(), Clock::system(), Options::default());
            function
                .subscriptions()
                .set_webhooks(leat.receivers.clone());
            let turn = Deadline::after(Duration::from_secs(20));
            match function
                .subscriptions()
                .deliver(&basin, turn)
                .await
                .unwrap()
                .due
            {
                Some(pause) => tokio::time::sleep(pause).await,
                None => break,
            }
        }
        assert_eq!(leat.show("s").await["position"], 101);
        assert_eq!(leat.calls(url).await.len(), 10);
        assert_eq!(commits() - before, 20);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn over_http_a_call_has_its_attempt_and_the_log_names_the_failed_event() {
    let calls = Arc::new(Mutex::new(Vec::new()));
    let seen = calls.clone();
    let receive = async move |headers: HeaderMap, body: String| {
        let batch: Value = serde_json::from_str(&body).unwrap();
        let attempt = headers["leat-attempt"].to_str().unwrap();
        let mut seen = seen.lock();
        seen.push(json!([batch["events"][0]["position"], attempt]));
        let (status, positions) = match seen.len() {
            1 => (StatusCode::SERVICE_UNAVAILABLE, vec!["2", "1"]),
            2 => (StatusCode::PAYLOAD_TOO_LARGE, vec!["1"]),
            _ => (StatusCode::INTERNAL_SERVER_ERROR, vec!["2"]),
        };
        let headers = positions.into_iter().map(|next| ("leat-next", next));
        (status, AppendHeaders(headers.collect::<Vec<_>>()))
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, Router::new().fallback(receive)).into_future());

    let server = ServerOptions::on("memory:").start();
    let client = Client::with_basin_on(&server, "test-basin").await;
    client.stream("a").await;
    let records = ["placed", "paid", "shipped"].map(|name| json!({"headers": [["type", name]]}));
    client
        .append("a", json!({"records": records}))
        .await
        .is(200);
    let path = "/basins/test-basin/subscriptions/s";
    let settings = json!({"url": url, "stream": "a", "position": 0, "park_after": 1});
    client.put(path).json(&settings).send().await.is(201);
    eventually("the event is parked", async || {
        server.log().contains("was parked")
    })
    .await;
    assert_eq!(json!(*calls.lock()), json!([[0, "1"], [0, "2"], [1, "1"]]));
    let log = server.log();
    assert_eq!(log.matches("a delivery failed").count(), 2, "{log}");
    assert_eq!(
        log.matches(r#"position=2 event_type="shipped""#).count(),
        2,
        "{log}"
    );
}
