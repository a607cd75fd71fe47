//! Checks that a feed has each change once, in order, and in time.

use std::collections::BTreeMap;

use leat::types::config::RetentionPolicy;
use leat::types::feed::FeedConfig;

use super::changes::{self, Change, Step, Times};
use super::{End, Feed};
use crate::simulation::history::{History, Request};
use crate::simulation::plan::Plan;
use crate::simulation::world::time;

struct Check<'a> {
    config: &'a FeedConfig,
    history: &'a History,
    feed: &'a Feed,
    /// The changes in the container of the feed.
    times: BTreeMap<Change, Times>,
    /// Largest difference between the clocks of two machines.
    spread_ms: u64,
}

pub(in crate::simulation) fn check(plan: &Plan, history: &History, spread_ms: u64) {
    let Some(config) = &plan.feed else { return };
    for (id, feed) in &history.feeds.seen {
        let mut times = BTreeMap::new();
        for change in changes::all(history)
            .into_iter()
            .chain(feed.events.values().map(|event| event.change))
        {
            if plan.streams[change.stream].is_durable() == feed.is_durable {
                times
                    .entry(change)
                    .or_insert_with(|| change.times(plan, history));
            }
        }
        let check = Check {
            config,
            history,
            feed,
            times,
            spread_ms,
        };
        check.order_of_each_stream();
        check.causes(history.feeds.enabling_ms(*id));
        check.order_across_streams();
        check.completeness();
    }
}

/// For each stream that the current feeds show, the sequence number from which they have its records.
pub(in crate::simulation) fn shown_from(history: &History) -> BTreeMap<usize, u64> {
    let mut first = BTreeMap::new();
    for is_durable in [false, true] {
        let feeds = history
            .feeds
            .seen
            .values()
            .filter(|feed| feed.is_durable == is_durable);
        let current = feeds.max_by_key(|feed| feed.ends.iter().map(|end| end.began_ms).max());
        for event in current.iter().flat_map(|feed| feed.events.values()) {
            let stream = event.change.stream;
            match event.change.step {
                Step::Created => {
                    first.insert(stream, 0);
                }
                Step::Record(seq_num) => {
                    first.entry(stream).or_insert(seq_num);
                }
                Step::Closed => {
                    first.entry(stream).or_insert(u64::MAX);
                }
                Step::Deleted => {
                    first.remove(&stream);
                }
            }
        }
    }
    first
}

/// Checks that the feeds end with what readers find in the restored streams. The history has only those reads.
pub(in crate::simulation) fn check_restored(
    plan: &Plan,
    history: &History,
    shown_from: &BTreeMap<usize, u64>,
) {
    let Some(config) = plan
        .feed
        .as_ref()
        .filter(|feed| feed.retention_policy == Some(RetentionPolicy::Infinite))
    else {
        return;
    };
    let has_history = config.has_history();
    let config = &FeedConfig {
        history: Some(true),
        ..config.clone()
    };
    let mut shown = Vec::new();
    for feed in history.feeds.seen.values() {
        Check {
            config,
            history,
            feed,
            times: BTreeMap::new(),
            spread_ms: 0,
        }
        .order_of_each_stream();
        shown.extend(feed.events.values().map(|event| event.change));
    }
    for (stream, planned) in plan.streams.iter().enumerate() {
        let read = history
            .calls_of(stream)
            .rfind(|call| matches!(call.request, Request::Read { .. }))
            .expect("read");
        let last = shown
            .iter()
            .rfind(|change| change.stream == stream)
            .filter(|last| last.step != Step::Deleted);
        let restored = read.response.status().incarnation;
        // A new feed leaves out the records that are older than the saved one, unless that had `history`.
        let is_rebuilt = history.feeds.seen.values().any(|feed| {
            feed.is_durable == planned.is_durable()
                && feed.ends.iter().any(|end| end.tail > 1 << 50)
        });
        let first = if is_rebuilt && !has_history {
            shown_from.get(&stream).copied()
        } else {
            Some(0)
        };
        assert_eq!(
            last.is_some(),
            restored.is_some() && first.is_some(),
            "the feed ends with {last:?}, unlike {read}"
        );
        let (Some(last), Some(restored), Some(first)) = (last, restored, first) else {
            continue;
        };
        for ((_, seq_num), _) in history
            .records
            .range((restored, first)..=(restored, u64::MAX))
        {
            let change = Change {
                step: Step::Record(*seq_num),
                ..*last
            };
            assert!(
                shown.contains(&change),
                "the feed lacks the restored {change:?}"
            );
        }
    }
}

impl Check<'_> {
    /// Whether clients have read all these events.
    fn has_all(&self, from: u64, to: u64) -> bool {
        from >= to || self.feed.events.range(from..to).count() as u64 == to - from
    }

    /// The events of a name have no repetition and no gap, also across incarnations.
    fn order_of_each_stream(&self) {
        let mut last_of_name = BTreeMap::new();
        let mut last_step = BTreeMap::new();
        for (&at, event) in &self.feed.events {
            let Change {
                stream,
                incarnation,
                step,
            } = event.change;
            let earlier = last_step.insert(incarnation, step);
            assert!(
                earlier < Some(step),
                "event {at} is a repetition: {event:?} after {earlier:?}"
            );
            let Some((last_at, last)) = last_of_name.insert(stream, (at, event.change)) else {
                continue;
            };
            let is_next = match (last.step, step) {
                steps if last.incarnation != incarnation => steps == (Step::Deleted, Step::Created),
                (Step::Record(last), Step::Record(next)) => next == last + 1,
                // A fork begins where its source does, and a history with the first readable record.
                (Step::Created, Step::Record(first)) => {
                    first == 0 || self.feed.is_durable || self.config.has_history()
                }
                _ => true,
            };
            assert!(
                is_next || !self.has_all(last_at, at),
                "a gap before event {at}: {event:?} after {last:?}"
            );
        }
    }

    /// Each event has a change that was committed before. Without `history`, none is older than the feed.
    fn causes(&self, enabling_ms: u64) {
        for (at, event) in &self.feed.events {
            let times = self.times[&event.change];
            assert!(
                times.absent_ms <= event.read_ms,
                "event {at} has no cause: {event:?}, {times:?}"
            );
            let is_wanted = self.config.has_history() || times.known_ms >= enabling_ms;
            assert!(
                is_wanted,
                "event {at} is older than its feed: {event:?}, {times:?}"
            );
        }
    }

    /// No event follows one that was sent after it was known.
    fn order_across_streams(&self) {
        let mut latest = None;
        for (at, event) in &self.feed.events {
            let Times {
                sent_ms, known_ms, ..
            } = self.times[&event.change];
            if let Some((sent_ms, other_at, other)) = latest {
                assert!(
                    sent_ms < known_ms.saturating_add(self.spread_ms),
                    "event {at} is out of order: {event:?}, known at {}, follows event {other_at}: {other:?}, sent at {}",
                    time(known_ms),
                    time(sent_ms),
                );
            }
            latest = latest.max(Some((sent_ms, at, event.change)));
        }
    }

    /// Each reported end lies after the events of all changes that were known when the call began.
    fn completeness(&self) {
        let Feed {
            events,
            ends,
            active_ms,
            ..
        } = self.feed;
        let positions: BTreeMap<_, _> = events
            .iter()
            .map(|(at, event)| (event.change, *at))
            .collect();
        let mut included = None;
        for (change, times) in self
            .times
            .iter()
            .filter(|(_, times)| times.known_ms < u64::MAX)
        {
            let at = positions.get(change);
            let is_included = at.is_some()
                || included == Some(change.incarnation)
                || times.absent_ms > *active_ms
                || self.config.has_history()
                    && change.was_readable_after(active_ms + self.spread_ms, self.history);
            let may_skip = self.config.has_history() && change.step == Step::Created;
            included = (is_included && !may_skip).then_some(change.incarnation);
            let before = ends.iter().filter(|end| end.ended_ms < times.absent_ms);
            let at_min = before.map(|end| end.tail).max().unwrap_or(0);
            for End { tail, began_ms, .. } in ends
                .iter()
                .filter(|end| is_included && end.began_ms > times.known_ms)
            {
                assert!(
                    at.map_or_else(|| !self.has_all(at_min, *tail), |at| at < tail),
                    "the end {tail} for a call of {} misses {change:?}, known at {}; its event is {at:?}",
                    time(*began_ms),
                    time(times.known_ms),
                );
            }
        }
        for end in ends {
            let lost = events
                .range(end.tail..)
                .find(|(_, event)| event.read_ms < end.began_ms);
            assert!(lost.is_none(), "{end:?} lies before {lost:?}");
        }
    }
}
