//! Appends with `skip_stored`, which leave out the events whose ids the stream has.

use futures::future::join_all;
use serde_json::{Value, json};

use super::permitted::token;
use super::{page, post, server, servers};
use crate::support::client::{Answer, Client};

/// The start of the year 2100.
const DUE_MS: u64 = 4_102_444_800_000;

fn reading(number: u64) -> Value {
    json!({"type": "read", "tags": ["a", "b"], "id": format!("r{number}"), "data": {"n": number, "unit": "kWh"}})
}

/// A reading in which one field has another value.
fn changed(number: u64, field: &str, value: Value) -> Value {
    let mut event = reading(number);
    event[field] = value;
    event
}

async fn send(client: &Client, events: impl IntoIterator<Item = Value>) -> Answer {
    let events = Vec::from_iter(events);
    post(client, json!({"events": events, "skip_stored": true})).await
}

async fn ids(client: &Client) -> Vec<String> {
    let page = page(client, "").await;
    let events = page["events"].as_array().unwrap().iter();
    events
        .map(|event| event["id"].as_str().unwrap().to_owned())
        .collect()
}

#[apply(simulated_test!)]
async fn the_response_has_each_position_and_the_skipped_events() {
    let client = server().await;
    let first = send(&client, [0, 1, 2].map(reading)).await.is(200);
    assert_eq!(
        first.json(),
        json!({"first": 0, "last": 2, "positions": [0, 1, 2], "skipped": []})
    );
    let mixed = send(&client, [7, 2, 8, 7, 1].map(reading)).await.is(200);
    assert_eq!(
        mixed.json(),
        json!({"first": 1, "last": 4, "positions": [3, 2, 4, 3, 1], "skipped": [1, 3, 4]})
    );
    assert!(!mixed.headers.contains_key("leat-repeat"));
    let known = send(&client, [8, 0].map(reading)).await.is(200);
    assert_eq!(
        known.json(),
        json!({"first": 0, "last": 4, "positions": [4, 0], "skipped": [0, 1]})
    );
    assert_eq!(known.header("leat-repeat"), "true");
    assert_eq!(known.header("leat-history"), mixed.header("leat-history"));
    assert_eq!(ids(&client).await, ["r0", "r1", "r2", "r7", "r8"]);
}

#[apply(simulated_test!)]
async fn without_the_flag_only_the_first_id_counts() {
    let client = server().await;
    send(&client, [reading(0)]).await.is(200);
    for (first, flag) in [(1, json!(false)), (3, Value::Null)] {
        let body = json!({"events": [reading(first), reading(0)], "skip_stored": flag});
        let stored = post(&client, body).await.is(200);
        assert_eq!(
            stored.json(),
            super::receipt(&client, first, first + 1).await
        );
    }
    let batch = send(&client, [0, 3].map(reading)).await.is(200).json();
    assert_eq!(batch["positions"], json!([0, 3]), "the oldest event counts");
}

#[apply(simulated_test!)]
async fn events_are_compared_as_in_a_retry() {
    let client = server().await;
    send(&client, [0, 1].map(reading)).await.is(200);
    let same = [
        changed(1, "tags", json!(["b", "a", "b"])),
        changed(1, "metadata", json!({"trace": "t"})),
    ];
    for event in same {
        let batch = send(&client, [event]).await.is(200).json();
        assert_eq!(batch["skipped"], json!([0]));
    }
    for (field, value) in [
        ("type", json!("other")),
        ("tags", json!(["a"])),
        ("data", json!(1)),
    ] {
        let events = [reading(5), reading(0), changed(1, field, value.clone())];
        let refused = send(&client, events).await;
        let refused = refused.refused(
            409,
            "id_in_use",
            "event 2 has the `id` of the event at position 1",
        );
        assert_eq!(
            (&refused.json()["index"], &refused.json()["position"]),
            (&json!(2), &json!(1))
        );

        let refused = send(&client, [reading(5), changed(5, field, value)]).await;
        let refused = refused.refused(409, "id_in_use", "an earlier event of this request");
        assert_eq!(refused.json()["index"], 1);
        assert_eq!(refused.json().get("position"), None);
    }
    assert_eq!(ids(&client).await, ["r0", "r1"]);
}

#[apply(simulated_test!)]
async fn a_mistake_creates_no_stream() {
    let client = server().await;
    let without_id = send(&client, [reading(0), json!({"type": "read"})]).await;
    without_id.refused(422, "invalid", "event 1 has none");
    send(&client, []).await.refused(422, "invalid", "events");
    let too_many = send(&client, vec![reading(0); 1_001]).await;
    too_many.refused(422, "invalid", "at most 1000");
    let twice = [reading(0), changed(0, "data", json!(1))];
    send(&client, twice).await.is(409);
    let both = json!({"events": [reading(0)], "skip_stored": true, "condition": {}});
    post(&client, both)
        .await
        .refused(422, "invalid", "cannot be combined");
    let as_text = json!({"events": [reading(0)], "skip_stored": "true"});
    post(&client, as_text)
        .await
        .refused(400, "bad_json", "skip_stored");
    client.get("/streams/s").send().await.is(404);
}

#[apply(simulated_test!)]
async fn an_erased_event_does_not_come_back() {
    let client = server().await;
    send(&client, [reading(0)]).await.is(200);
    let erase = client.post("/streams/s/erase");
    erase.json(&json!({"positions": [0]})).send().await.is(200);
    let batch = send(&client, [1, 0].map(reading)).await.is(200).json();
    assert_eq!(batch["positions"], json!([1, 0]));
    assert_eq!(page(&client, "").await["events"][0]["erased"], true);
    let other_type = changed(0, "type", json!("other"));
    send(&client, [other_type]).await.is(409);
}

#[apply(simulated_test!)]
async fn a_skipped_timer_keeps_its_due_time_and_cannot_be_moved_while_it_waits() {
    let client = server().await;
    let timer = |number, due_ms: u64| changed(number, "due_at", json!(due_ms));
    send(&client, [timer(0, DUE_MS)]).await.is(200);
    let retry = send(&client, [reading(1), timer(0, DUE_MS + 1_000)]).await;
    assert_eq!(retry.is(200).json().get("warning"), None);
    let moved = |number| timer(number, DUE_MS + 3_600_000);
    for (events, position) in [
        ([reading(2), moved(0)], json!(0)),
        ([timer(3, DUE_MS), moved(3)], Value::Null),
    ] {
        let refusal = send(&client, events).await.is(409).json();
        assert_eq!(refusal["code"], "id_in_use");
        assert_eq!(refusal["index"], 1);
        assert_eq!(refusal["position"], position);
        assert!(refusal["message"].to_string().contains("another `due_at`"));
    }
    let events = &page(&client, "").await["events"];
    assert_eq!(events[0]["due_at"], DUE_MS);
    assert_eq!(events[2], Value::Null);
}

#[apply(simulated_test!)]
async fn a_skipped_timer_that_has_fired_may_have_any_due_time_and_gets_a_warning() {
    let client = server().await;
    send(&client, [changed(0, "due_at", json!(0))])
        .await
        .is(200);
    let events = [reading(1), changed(0, "due_at", json!(DUE_MS))];
    let receipt = send(&client, events).await.is(200).json();
    assert_eq!(receipt["skipped"], json!([1]));
    let details = json!([{"code": "other_due_time", "position": 0, "index": 1}]);
    assert_eq!(receipt["warning_details"], details);
    let warning = receipt["warning"].as_str().unwrap();
    assert!(warning.starts_with("event 1 was skipped, but has another `due_at`"));
}

#[apply(simulated_test!)]
async fn a_tenant_meets_only_its_own_ids_and_needs_no_right_to_read() {
    let root = server().await;
    let of = |tenant: &str, number| changed(number, "tags", json!([tenant]));
    send(&root, [of("bob", 0), of("bob", 1)]).await.is(200);
    let scope = json!({"ops": ["append"], "only_events": [{"tags": ["ann"]}]});
    let ann = token(&root, scope).await;
    let first = send(&ann, [of("ann", 1)]).await.is(200).json();
    assert_eq!(first["skipped"], json!([]));
    let second = send(&ann, [of("ann", 0), of("ann", 1)]).await.is(200);
    assert_eq!(second.json()["positions"], json!([3, 2]));
    let foreign = send(&ann, [of("ann", 1), of("bob", 0)]).await;
    foreign.refused(403, "permission_denied", "event 1 does not match");
}

#[apply(simulated_test!)]
async fn a_feed_shows_each_event_once_and_takes_no_batch() {
    let client = server().await;
    let feed = client
        .put("/basins/test-basin/feed")
        .json(&json!({"retention_policy": {"age": 604_800}}));
    assert!(feed.send().await.status < 300);
    send(&client, [0, 1].map(reading)).await.is(200);
    send(&client, [2, 1].map(reading)).await.is(200);
    let shown = client.get("/streams/$all/events?type=read").send().await;
    assert_eq!(shown.is(200).json()["events"].as_array().unwrap().len(), 3);

    let to_feed = async |flag: bool| {
        let body = json!({"events": [reading(0)], "skip_stored": flag});
        client.post("/streams/$all/events").json(&body).send().await
    };
    let refused = to_feed(true).await;
    assert!((400..500).contains(&refused.status));
    assert_eq!(refused.json(), to_feed(false).await.json());
}

#[apply(simulated_test!)]
async fn an_encrypted_stream_takes_no_batch() {
    let client = server().await;
    let basin = client.patch("/basins/test-basin");
    let cipher = json!({"stream_cipher": "aes-256-gcm"});
    basin.json(&cipher).send().await.is(200);
    client.stream("s").await;
    let refused = send(&client, [reading(0)]).await;
    refused.refused(422, "invalid", "encrypted");
}

#[apply(simulated_test!)]
async fn racing_batches_on_two_servers_store_each_id_once() {
    let (_, clients) = servers().await;
    let windows = (0..12).zip(clients.iter().cycle());
    let sent = windows.map(|(n, client)| send(client, (2 * n..2 * n + 6).rev().map(reading)));
    let answers = join_all(sent).await;
    let stored = ids(&clients[0]).await;
    assert_eq!(stored.len(), 28);
    let mut new = 0;
    for (n, answer) in (0..).zip(answers) {
        let batch = answer.is(200).json();
        let positions = batch["positions"].as_array().unwrap();
        for (number, position) in (2 * n..2 * n + 6).rev().zip(positions) {
            assert_eq!(
                stored[usize::try_from(position.as_u64().unwrap()).unwrap()],
                format!("r{number}")
            );
        }
        new += 6 - batch["skipped"].as_array().unwrap().len();
    }
    assert_eq!(new, 28, "exactly one request reports each event as stored");
}
