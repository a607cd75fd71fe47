//! Wakes of Durable Streams: claims, leases and offsets.

use bytes::Bytes;
use leat::store::{Store as _, list_all};
use serde_json::{Value, json};

use super::{DURABLE, ROOT, Setup, assert_has, column, wait};
use crate::support::client::Answer;

pub(super) fn pull() -> Value {
    json!({"type": "pull-wake", "pattern": "chats/*", "wake_stream": "chats/wakes"})
}

/// A server with the subscription `p`, for which two messages wait in `chats/a`.
pub(super) async fn with_work() -> Setup {
    let leat = Setup::new().await;
    create(&leat, "wakes", json!([])).await;
    leat.durable("PUT", "p", pull()).await.is(201);
    create(&leat, "a", json!([1, 2])).await;
    leat
}

async fn create(leat: &Setup, name: &str, messages: Value) {
    leat.send("PUT", &format!("/v1/stream/chats/{name}"), messages)
        .await
        .is(201);
}

pub(super) async fn claim(leat: &Setup) -> Answer {
    leat.durable("POST", "p/claim", json!({"worker": "w"}))
        .await
}

pub(super) async fn report(leat: &Setup, action: &str, wake: &Value, mut body: Value) -> Answer {
    (body["wake_id"], body["generation"]) = (wake["wake_id"].clone(), wake["generation"].clone());
    let worker = leat
        .client
        .with_token(wake["token"].as_str().expect("a token"));
    worker
        .root("POST", &format!("{DURABLE}/p/{action}"))
        .json(&body)
        .send()
        .await
}

fn offset(number: u64) -> String {
    format!("{number:016x}")
}

pub(super) fn done(stream: &str, at: u64) -> Value {
    json!({"acks": [{"stream": stream, "offset": offset(at)}], "done": true})
}

async fn generations(leat: &Setup) -> Value {
    wait(1).await;
    column(
        &leat
            .send("GET", "/v1/stream/chats/wakes", Value::Null)
            .await
            .json(),
        "generation",
    )
}

#[apply(simulated_test!)]
async fn a_lease_lasts_while_its_worker_reports_and_work_that_is_left_causes_another_wake() {
    let leat = with_work().await;
    assert_eq!(generations(&leat).await, json!([1]));
    let first = claim(&leat).await.is(200).json();
    for _ in 0..3 {
        wait(20).await;
        report(&leat, "ack", &first, json!({})).await.is(200);
    }
    assert_has(
        &claim(&leat).await.is(409).json()["error"],
        json!({"code": "ALREADY_CLAIMED", "current_holder": "w"}),
    );
    wait(30).await;
    assert_eq!(generations(&leat).await, json!([1, 2]));
    let second = claim(&leat).await.json();
    report(&leat, "ack", &first, done("chats/a", 2))
        .await
        .refused(409, "fenced", "ended");
    report(&leat, "ack", &second, done("chats/a", 3))
        .await
        .refused(400, "bad_request", "beyond the end");
    report(&leat, "ack", &second, done("other/a", 1))
        .await
        .refused(400, "bad_request", "not part");
    assert_eq!(
        report(&leat, "ack", &second, done("chats/a", 1))
            .await
            .json()["next_wake"],
        true
    );
    report(&leat, "ack", &second, done("chats/a", 2))
        .await
        .is(409);
    assert_eq!(generations(&leat).await, json!([1, 2, 3]));
    report(&leat, "release", &claim(&leat).await.json(), json!({}))
        .await
        .is(204);
    assert_eq!(generations(&leat).await, json!([1, 2, 3, 4]));
    let last = claim(&leat).await.json();
    assert_eq!(column(&last["streams"], "acked_offset"), json!([offset(1)]));
    assert_eq!(
        report(&leat, "ack", &last, done("chats/a", 2)).await.json()["next_wake"],
        false
    );
    claim(&leat).await.refused(409, "no_pending_work", "");
}

#[apply(simulated_test!)]
async fn claim_and_done_see_all_acknowledged_appends_without_a_server_that_delivers() {
    let leat = with_work().await;
    leat.stop.send_replace(true);
    leat.stop.closed().await;
    for tail in 3..5 {
        leat.send("POST", "/v1/stream/chats/a", json!(0))
            .await
            .is(204);
        let wake = claim(&leat).await.is(200).json();
        assert_eq!(
            column(&wake["streams"], "tail_offset"),
            json!([offset(tail)])
        );
        if tail == 4 {
            create(&leat, "b", json!(0)).await;
        }
        assert_eq!(
            report(&leat, "ack", &wake, done("chats/a", tail))
                .await
                .json()["next_wake"],
            tail == 4
        );
    }
}

#[apply(simulated_test!)]
async fn a_token_belongs_to_one_wake_of_one_incarnation() {
    let leat = with_work().await;
    let of_former = claim(&leat).await.json();
    leat.durable("DELETE", "p", Value::Null).await.is(204);
    report(&leat, "ack", &of_former, json!({})).await.is(404);
    leat.durable("PUT", "p", pull()).await.is(201);
    create(&leat, "b", json!(0)).await;
    let with = async |wake: &Value, field: &str, value: Value| {
        let mut wake = wake.clone();
        wake[field] = value;
        report(&leat, "ack", &wake, json!({})).await.status
    };
    let first = claim(&leat).await.json();
    assert_eq!(with(&first, "token", of_former["token"].clone()).await, 409);
    report(&leat, "release", &first, json!({})).await.is(204);
    let second = claim(&leat).await.json();
    for field in ["token", "wake_id", "generation"] {
        assert_eq!(
            with(&second, field, first[field].clone()).await,
            409,
            "{field}"
        );
    }
    for token in [
        ROOT,
        &first["token"].as_str().unwrap().replace(".1.", ".2."),
    ] {
        assert_eq!(with(&second, "token", json!(token)).await, 401);
    }
    report(&leat, "ack", &second, json!({})).await.is(200);
}

#[apply(simulated_test!)]
async fn an_offset_of_a_deleted_stream_does_not_count_for_its_successor() {
    let leat = with_work().await;
    let wake = claim(&leat).await.json();
    leat.send("DELETE", "/v1/stream/chats/a", Value::Null)
        .await
        .is(204);
    create(&leat, "a", json!([3, 4])).await;
    report(&leat, "ack", &wake, done("chats/a", 2))
        .await
        .is(200);
    let wake = claim(&leat).await.is(200).json();
    assert_eq!(column(&wake["streams"], "acked_offset"), json!([offset(0)]));
    leat.send("DELETE", "/v1/stream/chats/a", Value::Null)
        .await
        .is(204);
    assert_eq!(
        report(&leat, "ack", &wake, json!({"done": true}))
            .await
            .json()["next_wake"],
        false
    );
}

#[apply(simulated_test!)]
async fn streams_for_which_there_is_no_room_wait_for_the_next_wake() {
    let leat = with_work().await;
    let named: Vec<_> = (0..500)
        .map(|number| format!("chats/named/{number}"))
        .collect();
    leat.durable("POST", "p/streams", json!({"streams": named}))
        .await
        .is(204);
    leat.durable("POST", "p/streams", json!({"streams": ["chats/b"]}))
        .await
        .refused(400, "bad_request", "500");
    for number in 0..502 {
        create(&leat, &number.to_string(), json!(0)).await;
    }
    for (expected, has_more) in [(500, true), (3, false)] {
        let wake = claim(&leat).await.is(200).json();
        let pending = wake["streams"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|stream| stream["has_pending"] == true);
        let acks: Vec<_> = pending
            .map(|stream| json!({"stream": stream["path"], "offset": stream["tail_offset"]}))
            .collect();
        assert_eq!(acks.len(), expected);
        assert_eq!(
            report(&leat, "ack", &wake, json!({"acks": acks, "done": true}))
                .await
                .json()["next_wake"],
            has_more
        );
    }
}

#[apply(simulated_test!)]
async fn done_acknowledges_the_tails_of_its_wake_and_named_streams_begin_at_their_end() {
    let leat = with_work().await;
    leat.durable(
        "PUT",
        "h",
        json!({"type": "webhook", "streams": ["chats/a"], "webhook": {"url": "slow"}}),
    )
    .await
    .is(201);
    for _ in 0..2 {
        leat.send("POST", "/v1/stream/chats/a", json!(0))
            .await
            .is(204);
        wait(1).await;
    }
    // It stores the newer tail during the first call.
    assert_eq!(leat.sweep().await, 0);
    wait(60).await;
    leat.durable("DELETE", "h/streams/chats/a", Value::Null)
        .await
        .is(204);
    leat.send("POST", "/v1/stream/chats/a", json!(0))
        .await
        .is(204);
    let streams: Value = leat
        .calls("slow")
        .await
        .iter()
        .map(|wake| wake["streams"][0].clone())
        .collect();
    assert_eq!(
        column(&streams, "acked_offset"),
        json!([offset(2), offset(3)])
    );
    assert_eq!(
        column(&streams, "tail_offset"),
        json!([offset(3), offset(4)])
    );
}

#[apply(simulated_test!)]
async fn a_move_acknowledges_the_messages_before_it_also_in_named_streams() {
    let leat = with_work().await;
    let path = "/v1/buckets/chats/subscriptions/p";
    leat.durable("POST", "p/streams", json!({"streams": ["chats/b"]}))
        .await
        .is(204);
    leat.send("PATCH", path, json!({"paused": true}))
        .await
        .is(200);
    create(&leat, "b", json!([1, 2])).await;
    let shown = leat.send("GET", path, Value::Null).await.is(200).json();
    leat.send("POST", "/v1/stream/chats/b", json!(3))
        .await
        .is(204);
    leat.send(
        "PATCH",
        path,
        json!({"paused": false, "position": shown["tail"]}),
    )
    .await
    .is(200);
    let wake = claim(&leat).await.is(200).json();
    assert_eq!(column(&wake["streams"], "link_type"), json!(["explicit"]));
    assert_has(
        &wake["streams"][0],
        json!({"acked_offset": offset(2), "tail_offset": offset(3)}),
    );
}

#[apply(simulated_test!)]
async fn a_missing_wake_stream_is_reported_and_gets_its_event_later() {
    let leat = Setup::new().await;
    leat.durable("PUT", "p", pull()).await.is(201);
    create(&leat, "a", json!(0)).await;
    wait(5).await;
    let shown = leat.durable("GET", "p", Value::Null).await.json();
    assert_eq!(
        shown["last_error"]["message"],
        "cannot append to the wake stream: stream `wakes` does not exist"
    );
    create(&leat, "wakes", json!([])).await;
    wait(10).await;
    assert_eq!(generations(&leat).await, json!([1]));
    wait(600).await;
    assert_eq!(leat.sweep().await, 0);
    assert_eq!(
        generations(&leat).await,
        json!([1, 1]),
        "no worker has claimed it"
    );
}

#[apply(simulated_test!)]
async fn patterns_match_a_wake_stream_again_when_no_subscription_uses_it() {
    let leat = with_work().await;
    wait(1).await;
    leat.durable("PUT", "q", pull()).await.is(201);
    leat.durable(
        "PUT",
        "hook",
        json!({"type": "webhook", "pattern": "chats/*", "webhook": {"url": "ok"}}),
    )
    .await
    .is(201);
    let entries = list_all(&*leat.store, "subscriptions/entries/".to_owned());
    let entries = entries.await.unwrap();
    for (deleted, calls) in [("p", 0), ("q", 1)] {
        leat.durable("DELETE", deleted, Value::Null).await.is(204);
        // An interrupted deletion leaves the entry behind, and a late duplicate of its PUT brings it back.
        for entry in &entries {
            leat.store.put(&entry.key, Bytes::new()).await.unwrap();
        }
        leat.send("POST", "/v1/stream/chats/wakes", json!([1]))
            .await
            .is(204);
        assert_eq!(leat.calls("ok").await.len(), calls);
    }
}
