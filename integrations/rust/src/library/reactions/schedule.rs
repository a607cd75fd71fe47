//! Decides which events of a batch may begin, and which are done (*pure*).
//!
//! Reactions may run in parallel, but events that share a *key* must keep their order. That must also hold after a
//! failure, when Leat redelivers everything from the first unfinished event on.
//!
//! So an event waits not only for its *predecessor*, the last earlier event with one of its keys, but for all events up
//! to that one. Take the batch A1, B1, B2. If B2 began as soon as B1 had ended, a failure of A1 would run B1 again,
//! after B2. After a failure, no event begins. See "Order" in `docs/design/handlers.md`.

use std::collections::{BTreeMap, BTreeSet};

/// The progress of one batch, whose events are identified by their index. `F` describes a failure.
pub(super) struct Schedule<F> {
    concurrency: usize,
    /// For each event, how many events of the batch must be done before it begins.
    needs_done: Vec<usize>,
    succeeded: BTreeSet<usize>,
    failures: BTreeMap<usize, F>,
    /// The number of events that have begun. They begin in the order of the batch.
    pub(super) begun: usize,
    /// The number of events before the first unfinished one.
    pub(super) done: usize,
}

impl<F> Schedule<F> {
    /// `keys` has the keys of each event. Events without a key share one, and an event with `None` runs alone.
    pub(super) fn new<'a>(
        keys: impl Iterator<Item = Option<Vec<&'a str>>>,
        concurrency: usize,
    ) -> Self {
        let mut end_of_key = BTreeMap::new();
        let mut end_of_unknown = 0;
        let mut needs_done = Vec::new();
        for (index, keys) in keys.enumerate() {
            let Some(keys) = keys else {
                needs_done.push(index);
                end_of_unknown = index + 1;
                continue;
            };
            let mut keys = BTreeSet::from_iter(keys);
            if keys.is_empty() {
                // No tag is empty, so this key is no other event's.
                keys.insert("");
            }
            let mut needed = end_of_unknown;
            for key in keys {
                needed = needed.max(end_of_key.insert(key, index + 1).unwrap_or(0));
            }
            needs_done.push(needed);
        }
        Self {
            concurrency,
            needs_done,
            succeeded: BTreeSet::new(),
            failures: BTreeMap::new(),
            begun: 0,
            done: 0,
        }
    }

    /// Returns the next event if it may begin now, and counts it as running.
    pub(super) fn begin(&mut self) -> Option<usize> {
        // Concurrency grows with each success. Otherwise later events could use up a rate limit in each request, and
        // the first event would never pass.
        let running_max = self.concurrency.min(self.succeeded.len() + 1);
        let running = self.begun - self.succeeded.len();
        let next = self.begun;
        let is_blocked = *self.needs_done.get(next)? > self.done;
        if is_blocked || running >= running_max || !self.failures.is_empty() {
            return None;
        }
        self.begun += 1;
        Some(next)
    }

    pub(super) fn succeed(&mut self, index: usize) {
        self.succeeded.insert(index);
        while self.succeeded.contains(&self.done) {
            self.done += 1;
        }
    }

    pub(super) fn fail(&mut self, index: usize, failure: F) {
        self.failures.insert(index, failure);
    }

    /// The failure of the first unfinished event, if it has failed. Later failures must not be blamed on that event.
    pub(super) fn failure(&self) -> Option<&F> {
        self.failures.get(&self.done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn begin_all(schedule: &mut Schedule<usize>) -> Vec<usize> {
        std::iter::from_fn(|| schedule.begin()).collect()
    }

    #[test]
    fn concurrency_begins_at_one_and_grows_with_each_success() {
        let keys = ["a", "b", "c", "d", "e", "f", "g"].map(|key| Some(vec![key]));
        let mut schedule = Schedule::new(keys.into_iter(), 3);
        for (index, expected) in [vec![0], vec![1, 2], vec![3, 4], vec![5]]
            .iter()
            .enumerate()
        {
            assert_eq!(&begin_all(&mut schedule), expected);
            schedule.succeed(index);
        }
    }

    #[test]
    fn no_event_runs_beside_or_after_a_later_one_with_its_key_even_when_batches_fail() {
        for seed in 0..300 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut random_keys = |_| {
                let keys =
                    (0..random.usize(..3)).map(|_| ["a", "b", "c", "d", "e"][random.usize(..5)]);
                let keys: Vec<_> = keys.collect();
                (random.u8(..12) > 0).then_some(keys)
            };
            let keys: Vec<_> = (0..30).map(&mut random_keys).collect();
            let are_related = |one: usize, other: usize| match (&keys[one], &keys[other]) {
                (Some(one), Some(other)) => {
                    one == other || one.iter().any(|key| other.contains(key))
                }
                _ => true,
            };
            let mut ever_begun = Vec::new();
            let mut acknowledged = 0;
            while acknowledged < keys.len() {
                let mut schedule = Schedule::new(keys[acknowledged..].iter().cloned(), 4);
                let mut running = Vec::new();
                let mut failed = BTreeSet::new();
                loop {
                    for event in begin_all(&mut schedule)
                        .iter()
                        .map(|index| acknowledged + index)
                    {
                        let later = ever_begun.iter().filter(|other| **other > event);
                        let is_free = later
                            .chain(&running)
                            .all(|other| !are_related(event, *other));
                        assert!(is_free && failed.is_empty(), "seed {seed}");
                        running.push(event);
                        ever_begun.push(event);
                    }
                    if running.is_empty() {
                        break;
                    }
                    let event = running.swap_remove(random.usize(..running.len()));
                    if random.u8(..8) == 0 {
                        failed.insert(event);
                        schedule.fail(event - acknowledged, event);
                    } else {
                        schedule.succeed(event - acknowledged);
                    }
                }
                acknowledged += schedule.done;
                assert_eq!(schedule.failure(), failed.first(), "seed {seed}");
                assert_eq!(acknowledged, *failed.first().unwrap_or(&keys.len()));
            }
        }
    }
}
