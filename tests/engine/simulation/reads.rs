//! Checks what depends on time: timestamps, trims, retention and lifetimes.

use leat::types::config::RetentionPolicy;

use super::SECOND;
use super::history::{COMMAND, Call, Clause, History, ReadStart, Request, Response};
use super::plan::{AGE_ERROR_MS_MAX, Kind, Plan};

pub(super) fn check(plan: &Plan, history: &History) {
    let timestamps = history
        .timestamps
        .iter()
        .map(|((incarnation, _), timestamp)| (incarnation, timestamp));
    assert!(
        timestamps.is_sorted(),
        "timestamps decrease: {:?}",
        history.timestamps
    );
    for start in &history.read_starts {
        let read = &history.calls[start.call];
        let Kind::S2(retention) = plan.streams[read.stream] else {
            continue;
        };
        let calls = history.calls_of(read.stream);
        let calls: Vec<_> = calls
            .filter(|call| call.began_ms <= start.at_ms && call.may_affect(start.incarnation))
            .collect();
        let trims = calls.iter().filter_map(|call| Some((call, trim(call)?)));
        let is_complete = start.first <= start.from
            || trims.clone().any(|(_, to)| to >= start.first)
            || may_have_expired(history, &calls, start, retention);
        assert!(is_complete, "a read misses records: {start:?} of {read}");
        for (call, to) in trims {
            let is_in_effect = call.ended_ms.saturating_add(AGE_ERROR_MS_MAX) < read.began_ms;
            assert!(
                !is_in_effect || start.first >= to,
                "a read has trimmed records: {start:?} of {read}"
            );
        }
    }
    for (stream, kind) in plan.streams.iter().enumerate() {
        kind.idle_ms()
            .into_iter()
            .for_each(|idle_ms| check_lifetime(history, stream, idle_ms));
    }
}

/// The position to which a call trims its stream.
fn trim(call: &Call) -> Option<u64> {
    let [Clause::Trim(to)] = call.batch()?.clauses[..] else {
        return None;
    };
    Some(to.min(call.response.status().tail.unwrap_or(to)))
}

/// Whether the last record that a read has skipped may have become older than a retention while that was in force. A retention
/// has not removed what an earlier read found after its end.
fn may_have_expired(
    history: &History,
    calls: &[&Call],
    start: &ReadStart,
    initial: RetentionPolicy,
) -> bool {
    let skipped = history
        .records
        .range((start.incarnation, 0)..(start.incarnation, start.first));
    let last = skipped
        .map(|(_, mark)| mark)
        .rfind(|mark| **mark != COMMAND);
    let has_last = |call: &&&Call| {
        call.batch()
            .zip(last)
            .is_some_and(|(batch, last)| batch.records.contains(last))
    };
    let appended_ms = calls.iter().find(has_last).map_or(0, |call| call.began_ms);
    let own = calls
        .iter()
        .filter(|call| call.response.status().incarnation.is_some());
    let created_ms = own
        .clone()
        .map(|call| call.ended_ms)
        .min()
        .unwrap_or(u64::MAX);
    let existed_ms = own.map(|call| call.began_ms).max().unwrap_or(0);
    let changes = calls.iter().filter_map(|call| match call.request {
        Request::Configure(_, retention) => Some((call, retention)),
        _ => None,
    });
    let retentions = changes
        .clone()
        .map(|(call, retention)| (call.ended_ms, retention));
    let is_earlier_find = |other: &&ReadStart| {
        other.incarnation == start.incarnation
            && other.first < start.first
            && other.at_ms < history.calls[start.call].began_ms
    };
    let finds = history.read_starts.iter().filter(is_earlier_find);
    let found_ms = finds
        .map(|find| history.calls[find.call].began_ms)
        .max()
        .unwrap_or(0);
    retentions
        .chain([(created_ms, initial)])
        .any(|(set_ms, retention)| {
            let later = changes
                .clone()
                .filter(|(call, _)| call.began_ms > set_ms && call.ended_ms < existed_ms);
            let replaced_ms = later
                .map(|(call, _)| call.ended_ms)
                .fold(start.at_ms, u64::min);
            let is_old = |secs| appended_ms + secs * SECOND <= replaced_ms + AGE_ERROR_MS_MAX;
            found_ms <= replaced_ms && retention.age_secs().is_some_and(is_old)
        })
}

/// Checks that a stream is gone when it was not used for its lifetime and a quarter. The model checks that it is not earlier.
fn check_lifetime(history: &History, stream: usize, idle_ms: u64) {
    let calls = history.calls_of(stream).enumerate();
    for (index, call) in calls.clone() {
        let finds_stream = matches!(call.response, Response::Done(_))
            && !matches!(call.request, Request::Create(..));
        let is_recent_use = |(other_index, other): (usize, &Call)| {
            other_index != index
                && other.request != Request::CheckTail
                && other.began_ms <= call.ended_ms
                && other
                    .ended_ms
                    .saturating_add(idle_ms * 5 / 4 + AGE_ERROR_MS_MAX)
                    >= call.began_ms
        };
        assert!(
            !finds_stream || calls.clone().any(is_recent_use),
            "a stream has not expired: {call}"
        );
    }
}
