//! Receivers that refuse batches: their size, bad events, parking, pauses and secrets.

use leat::store::{Operation, Store};
use serde_json::{Value, json};

use super::{Setup, assert_has, column, wait};
use crate::fake_store::Fault;

async fn parked(leat: &Setup) -> Value {
    column(
        &column(&leat.show("s/parked").await["parked"], "event"),
        "position",
    )
}

fn sizes(calls: &[Value]) -> Vec<usize> {
    calls
        .iter()
        .map(|call| call["events"].as_array().expect("events").len())
        .collect()
}

#[apply(simulated_test!)]
async fn a_batch_that_is_too_large_is_halved_at_once_and_grows_back_slowly() {
    let leat = Setup::following(&[&*"x".repeat(30_000); 12], json!({"url": "small"})).await;
    assert_eq!(
        sizes(&leat.calls("small").await),
        [12, 6, 3, 4, 2, 3, 4, 2, 2]
    );
    leat.client.append_bodies("a", &["1"; 15]).await;
    assert_eq!(sizes(&leat.calls("small").await), [4, 5, 6]);
}

#[apply(simulated_test!)]
async fn batch_bytes_limits_the_body_with_its_escapes() {
    // Each of these bytes takes six in JSON.
    let escaped = "\u{1}".repeat(250);
    let large = "x".repeat(5_000);
    let leat = Setup::following(
        &[&escaped, &escaped, &escaped, &large],
        json!({"url": "ok", "batch_bytes": 4_096}),
    )
    .await;
    let calls = leat.calls("ok").await;
    assert_eq!(sizes(&calls), [2, 1, 1]);
    assert!(calls.iter().all(|call| call.to_string().len() <= 4_096));
    assert_has(
        &calls[2]["events"][0],
        json!({"type": "reference", "seq_num": 3, "body": ""}),
    );
    leat.change(json!({"batch_bytes": null, "position": 0}))
        .await;
    assert_eq!(sizes(&leat.calls("ok").await), [4]);
}

#[apply(simulated_test!)]
async fn a_dozen_calls_isolate_a_bad_event_and_no_other_is_blamed() {
    for bad in [0, 1, 499, 637, 999] {
        let mut bodies = ["good"; 1_000];
        bodies[bad] = "poison";
        let leat = Setup::following(&bodies, json!({"url": "picky"})).await;
        for _ in 0..20 {
            let blamed = leat.show("s").await["failing_position"].clone();
            assert!(blamed.is_null() || blamed == bad, "{blamed}");
            wait(1).await;
        }
        let calls = leat.positions("picky").await;
        assert!(
            calls
                .as_array()
                .unwrap()
                .iter()
                .take(12)
                .any(|call| *call == json!([bad])),
            "{bad}"
        );
        let batch = json!({"first": bad, "last": bad, "events": 1, "status": 500, "answer": "no such order"});
        assert_has(
            &leat.show("s").await,
            json!({"position": bad, "failing_position": bad, "failed_batch": batch}),
        );
        leat.of_basin("PATCH", "s", json!({"skip": bad + 1}))
            .await
            .refused(422, "invalid", &format!("that is event {bad}"));
        leat.change(json!({"skip": bad})).await;
        assert_eq!(
            sizes(&leat.calls("picky").await).iter().sum::<usize>(),
            999 - bad
        );
    }
}

#[apply(simulated_test!)]
async fn bad_events_are_parked_outside_the_feed_listed_and_sent_again() {
    let leat = Setup::new().await;
    leat.of_basin("PUT", "s", json!({"url": "picky", "park_after": 2}))
        .await
        .is(201);
    leat.client
        .append_bodies("a", &["good", "poison 1", "poison 2", "good"])
        .await;
    wait(60).await;
    assert_eq!(
        leat.positions("picky")
            .await
            .as_array()
            .unwrap()
            .iter()
            .filter(|call| **call == json!([2]))
            .count(),
        2
    );
    assert_has(
        &leat.show("s").await,
        json!({"status": "active", "position": 5, "tail": 5, "parked_events": 2}),
    );
    let page = leat.show("s/parked?limit=1").await;
    assert_eq!(page["has_more"], true);
    assert_eq!(
        page["parked"][0]["reason"],
        "the receiver answered with status 500: no such order"
    );
    let event = leat.show("s/parked?start_after=2").await["parked"][0]["event"].clone();
    assert_has(
        &event,
        json!({"position": 3, "stream": "a", "seq_num": 2, "headers": [], "body": "poison 2"}),
    );

    leat.change(json!({"resend": "all"})).await;
    wait(60).await;
    assert_eq!(
        (leat.positions("picky").await, parked(&leat).await),
        (json!([[2], [3]]), json!([2, 3]))
    );
    assert!(leat.client.delete("/streams/a").send().await.status < 300);
    wait(1).await;
    leat.change(json!({"url": "ok", "resend": [3], "discard": [2]}))
        .await;
    assert_has(
        &leat.calls("ok").await[0],
        json!({"resent": true, "events": [event]}),
    );
    assert_eq!(parked(&leat).await, json!([]));
    leat.of_basin("PATCH", "s", json!({"resend": [3]}))
        .await
        .refused(422, "invalid", "not parked");
}

#[apply(simulated_test!)]
async fn an_outage_of_an_hour_parks_nothing_or_few_events() {
    for (url, parked) in [
        ("fails", 0),
        ("503", 0),
        ("502", 0),
        ("404", 0),
        ("401", 0),
        ("429", 0),
        ("500", 4),
    ] {
        let leat = Setup::following(&["good"; 100], json!({"url": url, "park_after": 3})).await;
        wait(3_600).await;
        assert_has(
            &leat.show("s").await,
            json!({"parked_events": parked, "status": "failed", "url": url}),
        );
        let failing = async || {
            leat.send("GET", "/v1/subscriptions/failing", Value::Null)
                .await
                .is(200)
                .json()["subscriptions"]
                .clone()
        };
        assert_eq!(
            failing().await,
            json!([{"basin": "test-basin", "name": "s"}])
        );
        leat.change(json!({"url": "ok", "resend": "all"})).await;
        assert_eq!(
            (
                sizes(&leat.calls("ok").await).iter().sum::<usize>(),
                failing().await
            ),
            (100, json!([]))
        );
    }
}

#[apply(simulated_test!)]
async fn an_event_is_not_passed_without_its_copy_and_a_deleted_copy_counts_as_expired() {
    let leat = Setup::following(
        &["poison", "poison"],
        json!({"url": "picky", "park_after": 2}),
    )
    .await;
    leat.faults
        .inject(Operation::Replace, "manifest/", usize::MAX, Fault::Refused);
    wait(100).await;
    assert_has(
        &leat.change(json!({"park_after": null})).await,
        json!({"position": 0, "parked_events": 0}),
    );
    leat.faults.heal();
    leat.change(json!({"park": 0})).await;
    assert!(
        leat.client
            .delete("/streams/$leat-parked")
            .send()
            .await
            .status
            < 300
    );
    wait(1).await;
    leat.change(json!({"park": 1})).await;
    assert_eq!(
        column(
            &column(&leat.show("s/parked").await["parked"], "event"),
            "type"
        ),
        json!(["expired", "record"])
    );
    leat.change(json!({"url": "ok", "resend": "all"})).await;
    assert_eq!(leat.positions("ok").await, json!([[0], [1]]));
    assert_eq!(leat.show("s").await["expired_events"], 1);
}

#[apply(simulated_test!)]
async fn retry_after_is_respected_for_up_to_an_hour() {
    for (url, pause) in [("429 120", 120), ("503 60000", 3_600)] {
        let leat = Setup::following(&["1", "2"], json!({"url": url})).await;
        wait(pause - 3).await;
        assert_eq!(leat.positions(url).await, json!([[0, 1]]));
        wait(3).await;
        assert_eq!(leat.positions(url).await, json!([[0, 1]]));
    }
}

#[apply(simulated_test!)]
async fn status_410_pauses_only_a_subscription_that_asks_for_it() {
    let leat = Setup::following(&["1"], json!({"url": "410"})).await;
    wait(10).await;
    assert!(leat.calls("410").await.len() > 1);
    leat.change(json!({"pause_on_gone": true})).await;
    wait(600).await;
    assert_eq!(
        (
            leat.calls("410").await.len(),
            &leat.show("s").await["status"]
        ),
        (1, &json!("paused"))
    );
    leat.change(json!({"paused": false, "url": "ok"})).await;
    assert_eq!(leat.positions("ok").await, json!([[0]]));
}

#[apply(simulated_test!)]
async fn a_header_is_neither_shown_nor_stored_as_text_nor_sent_to_another_url() {
    let settings = json!({"url": "400", "stream": "a", "headers": {"Authorization": "Bearer hidden\"value\n"}});
    let leat = Setup::following(&["1"], settings.clone()).await;
    wait(1).await;
    let shown = leat.of_basin("PUT", "s", settings).await.is(200).json();
    let answer = shown["failed_batch"]["answer"].as_str().unwrap();
    assert!(
        answer.starts_with(r#"[("authorization", "… …\"…")]"#) && answer.len() <= 256,
        "{answer}"
    );
    let stored = leat
        .store
        .get(&leat.keys("documents").await[0])
        .await
        .unwrap()
        .unwrap()
        .bytes;
    assert!(!format!("{shown}{stored:?}").contains("hidden"));
    assert_eq!(shown["header_names"], json!(["authorization"]));
    leat.of_basin("PATCH", "s", json!({"url": "ok"}))
        .await
        .refused(422, "invalid", "`headers` again");
    assert_eq!(
        leat.change(json!({"url": "ok", "headers": {}})).await["header_names"],
        json!([])
    );
}

#[apply(simulated_test!)]
async fn invalid_changes_are_refused_with_their_cause() {
    let leat = Setup::following(&["1"], json!({"url": "fails"})).await;
    let table = [
        (json!({"headers": {"Content-Length": "1"}}), "reserved"),
        (json!({"headers": {"a b": "1"}}), "name of a header"),
        (json!({"headers": {"a": "1\r\nb: 2"}}), "ASCII"),
        (json!({"headers": {"a": "1", "A": "2"}}), "twice"),
        (json!({"secret": "whsec_c2hvcnQ="}), "24 to 64"),
        (json!({"batch_bytes": 100}), "batch_bytes"),
        (json!({"park_after": 0}), "park_after"),
        (json!({"queue": "jobs"}), "--subscription-queues"),
        (json!({"resend": true}), "list of positions"),
        (json!({"skip": 0, "park": 0}), "only one"),
    ];
    for (change, why) in table {
        leat.of_basin("PATCH", "s", change)
            .await
            .refused(422, "invalid", why);
    }
}

#[apply(simulated_test!)]
async fn an_event_whose_failure_looks_like_an_outage_is_parked_if_an_empty_batch_passes() {
    for url in ["crashes", "filters"] {
        let leat =
            Setup::following(&["good", "poison"], json!({"url": url, "park_after": 1})).await;
        wait(10).await;
        assert_eq!(leat.positions(url).await, json!([[0, 1], [0], [1], []]));
        leat.change(json!({"resend": "all"})).await;
        leat.client.append_bodies("a", &["good"]).await;
        wait(10).await;
        assert_eq!(
            (leat.positions(url).await, parked(&leat).await),
            (json!([[1], [], [2]]), json!([1]))
        );
    }
}

#[apply(simulated_test!)]
async fn batches_stay_small_only_if_their_size_makes_the_receiver_fail() {
    for (url, is_limited) in [("flaky", false), ("weak", true)] {
        let leat = Setup::following(&["1"; 100], json!({"url": url})).await;
        for _ in 0..10 {
            wait(15).await;
            leat.client.append_bodies("a", &["1"; 100]).await;
        }
        wait(15).await;
        assert_eq!(leat.show("s").await["position"], 1_100, "{url}");
        let sizes = sizes(&leat.calls(url).await);
        assert_eq!(
            sizes[sizes.len() / 2..].iter().all(|size| *size < 40),
            is_limited,
            "{sizes:?}"
        );
    }
}

/// Trims the stream `a`, and waits until that has taken effect.
async fn trim(leat: &Setup, seq_num: u8) {
    let body = format!("\0\0\0\0\0\0\0{}", char::from(seq_num));
    leat.client
        .append(
            "a",
            json!({"records": [{"headers": [["", "trim"]], "body": body}]}),
        )
        .await
        .is(200);
    wait(15).await;
}

/// A paused subscription at the start of five records, of which three are trimmed.
async fn behind_a_trim(park_after: u64) -> Setup {
    let leat = Setup::following(&["1"; 5], json!({"url": "naive", "park_after": park_after})).await;
    leat.change(json!({"paused": true, "position": 0})).await;
    trim(&leat, 3).await;
    leat
}

#[apply(simulated_test!)]
async fn expired_events_that_the_receiver_refuses_are_parked_and_sent_again() {
    let leat = behind_a_trim(2).await;
    leat.change(json!({"paused": false})).await;
    wait(60).await;
    assert_has(
        &leat.show("s").await,
        json!({"status": "active", "position": 6, "parked_events": 1}),
    );
    let expired = json!({"position": 2, "type": "expired", "count": 3});
    assert_eq!(leat.show("s/parked").await["parked"][0]["event"], expired);
    leat.change(json!({"url": "ok", "resend": "all"})).await;
    assert_has(
        &leat.calls("ok").await[0],
        json!({"resent": true, "events": [expired]}),
    );
    assert_has(
        &leat.show("s").await,
        json!({"expired_events": 3, "parked_events": 0}),
    );
}

#[apply(simulated_test!)]
async fn the_attempts_with_expired_events_add_up_while_more_of_them_expire() {
    let leat = behind_a_trim(2).await;
    leat.change(json!({"paused": false, "batch_events": 1}))
        .await;
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    assert_eq!(
        leat.change(json!({"paused": true})).await["failing_position"],
        2
    );
    trim(&leat, 4).await;
    leat.change(json!({"paused": false})).await;
    tokio::time::sleep(std::time::Duration::from_millis(500)).await;
    assert_eq!(
        leat.show("s/parked").await["parked"][0]["event"]["count"],
        4
    );
}

#[apply(simulated_test!)]
async fn a_secret_may_be_wrapped_as_openssl_prints_it() {
    let secret = format!("whsec_{}\n{}==\n", "A".repeat(64), "A".repeat(22));
    let leat = Setup::following(&["1"], json!({"url": "ok", "secret": secret})).await;
    assert_eq!(leat.show("s").await["signature"], "standard-webhooks");
}
