//! A subscription of one stream with bad, delayed and expiring events, which an operator pauses, moves and parks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use leat::service::subscriptions::Answer;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::clients::{Node, items, number};
use super::format::{Format, expired, has_type};
use super::pace::{stop_at, stop_early};
use crate::simulation::client::Client;
use crate::simulation::events::STREAM;
use crate::simulation::history::{Batch, Mark, Request, marks_in};
use crate::simulation::plan::{AGE_ERROR_MS_MAX, Action, Incident, Kind, millis};
use crate::simulation::{SECOND, one_in, pick, s2};

const PATH: &str = "basins/test-basin/subscriptions/single";
/// The types that the query selects. The receiver refuses the second one.
const TYPES: [&str; 2] = ["type0", "type1"];

/// What its writers, its operator and its receiver have seen.
#[derive(Debug, Default)]
pub(super) struct Single {
    /// Number of the last call that has confirmed a position, and its mark unless it has expired or is erased.
    received: BTreeMap<u64, (u64, Option<Mark>)>,
    calls: u64,
    /// Each running call has a clone.
    running: Arc<()>,
    format: Format,
    /// The events as they were confirmed.
    events: Vec<Value>,
    /// The `history` of each batch.
    histories: Vec<Value>,
    delay_ms: u64,
    /// Calls before the last confirmed move to the start began.
    rewound_after: u64,

    /// Events that were sent alone to a receiver that was available, that it has named as bad, or that the operator has tried to park.
    may_be_parked: BTreeSet<u64>,
    /// Whether a pause has begun, and its end is not confirmed.
    is_pausing: bool,
    /// Events that were appended during the current pause.
    held_back: Vec<Mark>,
    /// The receiver cannot fail the seed itself, because it runs in a task of the server.
    violations: Vec<String>,
}

async fn change(node: &Node, change: Value) -> Option<Value> {
    let (status, shown) = node.send("PATCH", PATH, "", change).await;
    (status == 200).then_some(shown)
}

/// Whether events can expire or be trimmed before their delivery.
fn expires(node: &Node) -> bool {
    let plan = &node.client.plan;
    matches!(plan.streams[STREAM], Kind::S2(retention) if retention.age_secs().is_some())
        || [Action::TrimOrSnapshot, Action::ConfigureOrFork]
            .iter()
            .any(|action| plan.actions.contains(action))
}

/// The acknowledged events that the query selects, by position.
fn appended(node: &Node) -> BTreeMap<u64, Mark> {
    let ledger = node.client.ledger.lock();
    let selected = ledger
        .acknowledged(STREAM)
        .filter(|(mark, _)| TYPES.contains(&&*ledger.sent[mark].terms.event_type));
    selected.map(|(mark, ack)| (ack.position, mark)).collect()
}

/// An event of type `expired` stands for several.
fn positions_of(event: &Value) -> std::ops::RangeInclusive<u64> {
    let last = number(&event["position"]);
    last + 1 - expired(event).unwrap_or(1)..=last
}

pub(super) async fn set_up(node: &Node) {
    let mut delay_ms = pick(&[0, 0, 8 * SECOND, 40 * SECOND]);
    if let Kind::S2(retention) = node.client.plan.streams[STREAM]
        && let Some(secs) = retention.age_secs()
    {
        delay_ms = delay_ms.min(secs * SECOND - 1);
    }
    node.seen().single.delay_ms = delay_ms;
    let format = Format::any();
    node.seen().single.format = format;
    let settings = json!({
        "url": "single", "stream": "s0", "query": [{"types": TYPES}], "timeout_ms": 2_000, "park_after": pick(&[None, Some(1), Some(2)]),
        "delay_ms": delay_ms, "format": format.name(),
    });
    let (status, answer) = node.send("PUT", PATH, "", settings).await;
    assert_eq!(status, 201, "{answer}");
}

/// Pauses, appends an event that must wait, and resumes.
pub(super) async fn pause(node: &Node, batch: Batch) {
    if std::mem::replace(&mut node.seen().single.is_pausing, true) {
        return;
    }
    if change(node, json!({"paused": true})).await.is_some() {
        node.seen().single.held_back.clone_from(&batch.records);
        s2::call(&node.client, STREAM, Request::Append(batch)).await;
        sleep(millis(pick(&[SECOND, 12 * SECOND]))).await;
        node.seen().single.held_back.clear();
    }
    let resumed = change(node, json!({"paused": false})).await;
    node.seen().single.is_pausing = resumed.is_none();
}

/// Moves to the oldest event. That would skip expired ones without a notice, so it is left out if there are any.
pub(super) async fn rewind(node: &Node) {
    let calls = node.seen().single.calls;
    if expires(node) {
        return;
    }
    if change(node, json!({"position": 0})).await.is_some() {
        let single = &mut node.seen().single;
        single.rewound_after = single.rewound_after.max(calls);
    }
}

/// Sets another query that selects the same events.
pub(super) async fn change_query(node: &Node) {
    let unused = format!("unused{}", fastrand::u32(..));
    change(
        node,
        json!({"query": [{"types": TYPES}, {"types": [unused]}]}),
    )
    .await;
}

pub(super) async fn park_or_resend(node: &Node) -> Option<Value> {
    if one_in(2) {
        return change(node, json!({"resend": "all"})).await;
    }
    let position = node.get(PATH).await.1["position"].as_u64()?;
    node.seen().single.may_be_parked.insert(position);
    change(node, json!({"park": position})).await
}

/// Whether an event has come before the end of its delay. Only the clocks can tell, so their errors are allowed for.
fn is_early(node: &Node, event: &Value) -> bool {
    let Client {
        plan, ledger, host, ..
    } = &node.client;
    let error_ms = if plan.incidents.contains(&Incident::ClockStep) {
        AGE_ERROR_MS_MAX
    } else {
        plan.skew_ms.unsigned_abs() + 2 * SECOND
    };
    let Some(mark) = marks_in(event.to_string().as_bytes()).pop() else {
        return false;
    };
    let sent_ms = ledger.lock().sent[&mark].at_ms;
    host.now_ms() + error_ms < sent_ms + node.seen().single.delay_ms
}

pub(super) async fn receive(node: &Node, batch: &Value) -> Answer {
    let answer = |status| Answer::new(status, Bytes::new());
    node.seen().single.histories.push(batch["history"].clone());
    let events = items(&batch["events"]);
    let is_calm = node.seen().is_calm;
    let running = node.seen().single.running.clone();
    // An empty batch can follow a call that has used up its lease.
    let running = (!events.is_empty()).then_some(running);
    let overlaps = running
        .as_ref()
        .is_some_and(|call| Arc::strong_count(call) > 2);
    if overlaps && node.client.plan.has_only_failing_receivers() {
        let violation = format!("{batch} was sent during another call");
        node.seen().single.violations.push(violation);
    }
    // An operator may park and resend an event that is not due yet.
    if batch["resent"] != true
        && let Some(early) = events.iter().find(|event| is_early(node, event))
    {
        let violation = format!("{early} was sent before the end of its delay");
        node.seen().single.violations.push(violation);
    }
    if node.fails(6) {
        return answer(503);
    }
    if let [only] = events {
        node.seen().single.may_be_parked.extend(positions_of(only));
    }
    sleep(millis(fastrand::u64(
        ..if node.fails(10) { 4 * SECOND } else { 50 },
    )))
    .await;
    let is_bad = |event| !is_calm && has_type(event, TYPES[1]);
    let bad = events.iter().position(is_bad);
    if let Some((finished, answer)) =
        stop_early(node, batch, &events[..bad.unwrap_or(events.len())])
    {
        confirm(node, finished);
        return answer;
    }
    let Some(bad) = bad else {
        confirm(node, events);
        return answer(200);
    };
    if one_in(2) {
        return answer(pick(&[413, 500]));
    }
    confirm(node, &events[..bad]);
    let position = number(&events[bad]["position"]);
    node.seen().single.may_be_parked.insert(position);
    if one_in(2) {
        return stop_at(&events[bad], pick(&[500, 504]));
    }
    let mut refusal = answer(422);
    refusal.refused = Some(position.to_string());
    refusal
}

/// Notes events that the receiver has processed.
fn confirm(node: &Node, events: &[Value]) {
    let appended = appended(node);
    let single = &mut node.seen().single;
    single.calls += 1;
    for event in events {
        let first = *positions_of(event).start();
        let mark = marks_in(event.to_string().as_bytes()).pop();
        let is_open = |earlier| {
            !single.received.contains_key(earlier) && !single.may_be_parked.contains(earlier)
        };
        let rules = [
            (
                appended.range(..first).any(|(earlier, _)| is_open(earlier)),
                "has overtaken another",
            ),
            (
                expired(event).is_some() && !expires(node),
                "cannot have expired",
            ),
            (has_type(event, "type2"), "does not match"),
            (Format::of(event) != single.format, "has another format"),
            (
                mark.is_some_and(|mark| single.held_back.contains(&mark)),
                "was sent during a pause",
            ),
        ];
        single.violations.extend(
            rules
                .iter()
                .filter(|(is_broken, _)| *is_broken)
                .map(|(_, why)| format!("{event} {why}")),
        );
        single
            .received
            .extend(positions_of(event).map(|position| (position, (single.calls, mark))));
        single.events.push(event.clone());
    }
}

/// Checks that nothing waits without a reason, and then asks for the rest.
pub(super) async fn release(node: &Node) {
    let (_, shown) = node.get(PATH).await;
    assert!(
        shown["status"] == "paused" || shown["position"] == shown["tail"],
        "{shown}"
    );
    node.seen().single.held_back.clear();
    change(node, json!({"paused": false, "resend": "all"}))
        .await
        .expect("no faults");
}

pub(super) async fn check(node: &Node) {
    let (_, shown) = node.get(PATH).await;
    assert!(
        shown["status"] == "active"
            && shown["parked_events"] == 0
            && shown["position"] == shown["tail"],
        "{shown}"
    );
    let read = node.read_events("s0").await;
    let single = &node.seen().single;
    read.check_histories(&single.histories);
    if single.format == Format::Events {
        read.check(&single.events);
    }
    assert!(single.violations.is_empty(), "{:?}", single.violations);
    for (position, mark) in &appended(node) {
        let (call, received) = single
            .received
            .get(position)
            .unwrap_or_else(|| panic!("event {position} is lost"));
        assert!(
            received.is_none_or(|received| received == *mark),
            "event {position} has the mark {received:?}"
        );
        assert!(
            *call > single.rewound_after,
            "event {position} was not sent again after a move"
        );
    }
}
