//! Receivers that finish only a part of a batch, and the check that they get through their backlog.

use std::collections::BTreeMap;

use bytes::Bytes;
use leat::service::subscriptions::Answer;
use serde_json::Value;

use super::clients::{Node, number};
use crate::simulation::site::Site;
use crate::simulation::{MINUTE, one_in, pick};

/// How often an event may be finished after the faults. Late requests and moves can still cause a few repeats.
const REPEATS_MAX: u32 = 5;

/// How much the receivers of a seed finish.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Whether they finish one event in each call, also after the faults.
    pub(super) is_slow: bool,
    /// How often a call after the faults has finished only this event, by subscription and position.
    finished: BTreeMap<(String, u64), u32>,
}

/// An answer that names the first unfinished event.
pub(super) fn stop_at(event: &Value, status: u16) -> Answer {
    let mut answer = Answer::new(status, Bytes::new());
    answer.next = Some(event["position"].to_string());
    answer
}

/// Decides whether a receiver stops before the end of these events. Yields those that it finishes, and an answer that blames none.
pub(super) fn stop_early<'a>(
    node: &Node,
    batch: &Value,
    events: &'a [Value],
) -> Option<(&'a [Value], Answer)> {
    if node.fails(12) {
        let mut foreign = Answer::new(503, Bytes::new());
        let beyond = number(&batch["next_position"]) + 1;
        foreign.next = Some(pick(&[&beyond.to_string(), "-1", ""]).to_owned());
        return Some((&[], foreign));
    }
    let mut seen = node.seen();
    let count = match events.len() {
        0 | 1 => return None,
        _ if seen.pace.is_slow => 1,
        all if !seen.is_calm && one_in(3) => fastrand::usize(1..all),
        _ => return None,
    };
    if seen.is_calm {
        let event = (
            batch["subscription_id"].to_string(),
            number(&events[0]["position"]),
        );
        *seen.pace.finished.entry(event).or_default() += 1;
    }
    // Without `leat-next`, only 503 leaves the batch as it is, and so never ends.
    let status = if seen.is_calm {
        503
    } else {
        pick(&[413, 413, 503, 504])
    };
    Some((&events[..count], stop_at(&events[count], status)))
}

/// Runs until slow receivers have no backlog. Fails if their calls do not advance the subscriptions.
pub(super) fn await_backlogs(site: &mut Site) {
    let finished = |site: &Site| site.history.lock().deliveries.pace.finished.clone();
    loop {
        let before = finished(site);
        site.spawn(0, async {});
        site.advance(MINUTE);
        let after = finished(site);
        let stuck = after.iter().find(|(_, count)| **count > REPEATS_MAX);
        assert_eq!(stuck, None, "a subscription makes no progress");
        if after == before {
            return;
        }
    }
}
