//! A subscription of one stream with bad and expiring events, which an operator pauses, moves and parks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};
use tokio::time::sleep;

use super::clients::{Node, items, number};
use crate::simulation::{SECOND, one_in, pick, plan::millis};

const PATH: &str = "basins/sim-basin/subscriptions/single";

/// What its writers, its operator and its receiver have seen.
#[derive(Debug, Default)]
pub(super) struct Single {
    expires: bool,
    /// Bodies of the acknowledged events that the query selects, by position.
    appended: BTreeMap<u64, Value>,
    /// Number of the last call that has confirmed a position, and its body unless it has expired.
    received: BTreeMap<u64, (u64, Value)>,
    calls: u64,
    /// Calls before the last confirmed move to the start began.
    rewound_after: u64,

    /// Events that were sent alone to a receiver that was available, or that the operator has tried to park.
    may_be_parked: BTreeSet<u64>,
    /// Whether a pause has begun, and its end is not confirmed.
    is_pausing: bool,
    /// Body of an event that was appended during the current pause.
    held_back: Option<Value>,
    /// The receiver cannot fail the seed itself, because it runs in a task of the server.
    violations: Vec<String>,
}

async fn change(node: &Node, change: Value) -> Option<Value> {
    let (status, shown) = node.send("PATCH", PATH, "", change).await;
    (status == 200).then_some(shown)
}

pub(super) async fn set_up(node: Arc<Node>) {
    let expires = one_in(3);
    node.ledger.lock().single.expires = expires;
    let retention = if expires { json!({"age": 5}) } else { json!({"infinite": {}}) };
    let settings = json!({
        "url": "single", "stream": "single", "query": [{"types": ["good", "bad"]}], "timeout_ms": 2_000, "park_after": pick(&[1, 2]),
    });
    for (path, body) in [("streams/single", json!({"retention_policy": retention})), (PATH, settings)] {
        let (status, answer) = node.send("PUT", path, "", body).await;
        assert_eq!(status, 201, "{answer}");
    }
}

pub(super) async fn append(node: Arc<Node>, id: u64) {
    let (kind, body) = (pick(&["good", "good", "good", "bad", "other"]), json!(id.to_string()));
    let (status, ack) = node
        .send(
            "POST",
            "streams/single/records",
            "",
            json!({"records": [{"headers": [["type", kind]], "body": body}]}),
        )
        .await;
    if status == 200 && kind != "other" {
        node.ledger.lock().single.appended.insert(number(&ack["start"]["seq_num"]), body);
    }
}

/// Pauses, appends an event that must wait, and resumes.
pub(super) async fn pause(node: Arc<Node>, id: u64) {
    if std::mem::replace(&mut node.ledger.lock().single.is_pausing, true) {
        return;
    }
    if change(&node, json!({"paused": true})).await.is_some() {
        node.ledger.lock().single.held_back = Some(json!(id.to_string()));
        append(node.clone(), id).await;
        sleep(millis(pick(&[SECOND, 12 * SECOND]))).await;
        node.ledger.lock().single.held_back = None;
    }
    let resumed = change(&node, json!({"paused": false})).await;
    node.ledger.lock().single.is_pausing = resumed.is_none();
}

/// Moves to the oldest event. That would skip expired ones without a notice, so it is left out if there are any.
pub(super) async fn rewind(node: Arc<Node>) {
    let (calls, expires) = {
        let single = &node.ledger.lock().single;
        (single.calls, single.expires)
    };
    if expires {
        return;
    }
    if change(&node, json!({"position": 0})).await.is_some() {
        let single = &mut node.ledger.lock().single;
        single.rewound_after = single.rewound_after.max(calls);
    }
}

pub(super) async fn park_or_resend(node: Arc<Node>) -> Option<Value> {
    if one_in(2) {
        return change(&node, json!({"resend": "all"})).await;
    }
    let position = node.get(PATH).await.1["position"].as_u64()?;
    node.ledger.lock().single.may_be_parked.insert(position);
    change(&node, json!({"park": position})).await
}

/// Yields the status of the answer.
pub(super) async fn receive(node: &Node, batch: &Value) -> u16 {
    let (events, is_calm) = (items(&batch["events"]), node.ledger.lock().is_calm);
    if node.fails(6) {
        return 503;
    }
    if let [only] = events {
        node.ledger.lock().single.may_be_parked.insert(number(&only["position"]));
    }
    sleep(millis(fastrand::u64(..if node.fails(10) { 4 * SECOND } else { 50 }))).await;
    if !is_calm && events.iter().any(|event| event["headers"][0][1] == "bad") {
        return pick(&[413, 500]);
    }
    let single = &mut node.ledger.lock().single;
    single.calls += 1;
    for event in events {
        let position = number(&event["position"]);
        let first = position + 1 - event["count"].as_u64().unwrap_or(1);
        let is_open =
            |earlier| !single.received.contains_key(earlier) && !single.may_be_parked.contains(earlier);
        let rules = [
            (single.appended.range(..first).any(|(earlier, _)| is_open(earlier)), "has overtaken another"),
            (
                event["type"] == "expired" && (!single.expires || batch["resent"] == true),
                "cannot have expired",
            ),
            (event["headers"][0][1] == "other", "does not match"),
            (single.held_back.as_ref() == Some(&event["body"]), "was sent during a pause"),
        ];
        single.violations.extend(
            rules.iter().filter(|(is_broken, _)| *is_broken).map(|(_, why)| format!("{event} {why}")),
        );
        single
            .received
            .extend((first..=position).map(|position| (position, (single.calls, event["body"].clone()))));
    }
    200
}

/// Checks that nothing waits without a reason, and then asks for the rest.
pub(super) async fn release(node: Arc<Node>) {
    let (_, shown) = node.get(PATH).await;
    assert!(shown["status"] == "paused" || shown["position"] == shown["tail"], "{shown}");
    node.ledger.lock().single.held_back = None;
    change(&node, json!({"paused": false, "resend": "all"})).await.expect("no faults");
}

pub(super) async fn check(node: Arc<Node>) {
    let (_, shown) = node.get(PATH).await;
    assert!(
        shown["status"] == "active" && shown["parked_events"] == 0 && shown["position"] == shown["tail"],
        "{shown}"
    );
    let single = &node.ledger.lock().single;
    assert!(single.violations.is_empty(), "{:?}", single.violations);
    for (position, body) in &single.appended {
        let (call, received) =
            single.received.get(position).unwrap_or_else(|| panic!("event {position} is lost"));
        assert!(received == body || received.is_null(), "event {position} has the body {received}");
        assert!(*call > single.rewound_after, "event {position} was not sent again after a move");
    }
}
