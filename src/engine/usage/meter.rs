//! Counts what this process does for each basin and bucket, until the service writes it to the store.
//!
//! Storing each count would cost more than the request that it counts. So the [`Meter`] sums amounts up in memory, by
//! minute. The service takes them now and then, and can put them back if its write fails. A crash loses the pending
//! counts, which affects only the metrics. See `docs/design/usage.md`.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::storage::format::identity::INTERNAL;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::usage::{CONTAINERS_MAX, Usage};
use crate::types::id::Incarnation;
use crate::types::name::ContainerName;
use crate::types::record::SequencedRecord;
use crate::types::time::Clock;
use crate::types::usage::{Counter, Interval};

/// Usage that is not written yet.
#[derive(Debug)]
pub(crate) struct Meter {
    clock: Clock,
    pending: Mutex<Usage>,
    is_on: bool,
}

impl Meter {
    pub(crate) fn new(clock: Clock) -> Arc<Self> {
        Arc::new(Self {
            clock,
            pending: Mutex::default(),
            is_on: true,
        })
    }

    /// A meter that drops all counts, for a process that could never write them.
    pub(crate) fn off(clock: Clock) -> Arc<Self> {
        Arc::new(Self {
            clock,
            pending: Mutex::default(),
            is_on: false,
        })
    }

    fn lock(&self) -> MutexGuard<'_, Usage> {
        self.pending.lock()
    }

    /// Counts amounts for a basin or bucket. If a usage record has no room for another container, they count for
    /// [`INTERNAL`].
    pub(crate) fn count(&self, container: Incarnation, amounts: &[(Counter, i64)]) {
        if !self.is_on {
            return;
        }
        let now_secs = self.clock.now_ms() / 1_000;
        let mut pending = self.lock();
        let is_full = pending.0.len() >= CONTAINERS_MAX && !pending.0.contains_key(&container);
        pending.count(
            if is_full { INTERNAL } else { container },
            now_secs,
            amounts,
        );
    }

    /// Counts the creation of a basin or bucket, from which its size is added up. Metrics find it only with its name, which the
    /// process caches no earlier than at its first use.
    pub(crate) fn count_creation(&self, container: Incarnation, name: ContainerName) {
        let now_secs = self.clock.now_ms() / 1_000;
        let mut pending = self.lock();
        if pending.0.len() < CONTAINERS_MAX || pending.0.contains_key(&container) {
            pending.count(container, now_secs, &[(Counter::Created, 1)]);
            pending.0.entry(container).or_default().name = Some(name);
        }
    }

    /// Whether the pending usage justifies a write: it has a client operation, or a store request for a container up to
    /// `until_secs`. Health checks and the writes of usage itself do not count.
    #[must_use]
    pub(crate) fn is_worth_writing(&self, until_secs: u64) -> bool {
        let pending = self.lock();
        pending.0.iter().any(|(container, usage)| {
            let is_reason = |start_secs: u64, counter: Counter| {
                if *container == INTERNAL {
                    counter.is_account_operation() || counter.is_basin_operation()
                } else {
                    !counter.is_of_store() || start_secs <= until_secs
                }
            };
            let mut counted = usage.counted.iter();
            counted.any(|(start_secs, amounts)| {
                amounts
                    .keys()
                    .any(|counter| is_reason(*start_secs, *counter))
            })
        })
    }

    /// A copy of what is pending.
    #[must_use]
    pub(crate) fn pending(&self) -> Usage {
        self.lock().clone()
    }

    /// Takes what is pending.
    #[must_use]
    pub(crate) fn take(&self) -> Usage {
        std::mem::take(&mut self.lock())
    }

    /// Merges the counts from before `oldest_secs` into that minute, so that they do not pile up in an idle process.
    pub(crate) fn move_late(&self, oldest_secs: u64) {
        self.lock().move_late(oldest_secs);
    }

    /// Takes back usage that could not be written.
    pub(crate) fn put_back(&self, usage: Usage) {
        self.lock().add(usage, Interval::Minute);
    }
}

#[derive(Clone, Debug)]
pub(crate) struct ContainerMeter {
    pub(crate) meter: Arc<Meter>,
    pub(crate) container: Incarnation,
}

impl ContainerMeter {
    pub(crate) fn count(&self, amounts: &[(Counter, i64)]) {
        self.meter.count(self.container, amounts);
    }

    pub(crate) fn count_read(&self, records: &[SequencedRecord]) {
        let bytes: u64 = records.iter().map(SequencedRecord::metered_bytes).sum();
        self.count(&[(Counter::ReadBytes, bytes as i64)]);
    }

    /// Counts a commit that has only added to the inline tail.
    pub(crate) fn count_newest_commit(&self, committed: &Manifest) {
        let added = committed
            .tail
            .0
            .last()
            .map_or(0, |commit| commit.metered_bytes) as i64;
        let appended = Counter::appended_bytes(committed.config.storage_class);
        self.count(&[(Counter::StoredBytes, added), (appended, added)]);
    }

    /// Counts what a commit has added or removed. `base` is the version before it, if that was live.
    pub(crate) fn count_change(&self, base: Option<&Manifest>, next: &Manifest) {
        let next = Some(next).filter(|next| next.header.is_live());
        let bytes =
            |manifest: Option<&Manifest>| manifest.map_or(0, Manifest::metered_bytes) as i64;
        let added = bytes(next) - bytes(base);
        let streams = i64::from(next.is_some()) - i64::from(base.is_some());
        let mut amounts = vec![(Counter::StoredBytes, added), (Counter::Streams, streams)];
        if let Some(next) = next {
            amounts.push((
                Counter::appended_bytes(next.config.storage_class),
                added.max(0),
            ));
        }
        amounts.retain(|(_, amount)| *amount != 0);
        if !amounts.is_empty() {
            self.count(&amounts);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_leat_does_for_itself_is_no_reason_to_write() {
        let clock = Clock::manual(1_790_000_000_000);
        let meter = Meter::new(clock.clone());
        let basin = Incarnation::fresh();
        let now_secs = clock.now_ms() / 1_000;
        let earlier_secs = clock.now_ms() / 1_000 - 3_600;
        meter.count(
            INTERNAL,
            &[(Counter::StoreReads, 1), (Counter::StandardBytes, 9)],
        );
        assert!(!meter.is_worth_writing(now_secs));
        meter.count(basin, &[(Counter::StoreReads, 1)]);
        assert!(
            meter.is_worth_writing(now_secs) && !meter.is_worth_writing(earlier_secs),
            "it can wait"
        );
        meter.count(INTERNAL, &[(Counter::ListBasins, 1)]);
        assert!(meter.is_worth_writing(earlier_secs));
        let taken = meter.take();
        assert!(!meter.is_worth_writing(now_secs));
        meter.count(basin, &[(Counter::StoreReads, 2)]);
        meter.put_back(taken);
        let reads: i64 = meter.pending().0[&basin]
            .counted
            .values()
            .map(|a| a[&Counter::StoreReads])
            .sum();
        assert_eq!(reads, 3);
    }

    #[test]
    fn the_number_of_containers_is_limited() {
        let meter = Meter::new(Clock::manual(1_790_000_000_000));
        for _ in 0..CONTAINERS_MAX + 10 {
            meter.count(Incarnation::fresh(), &[(Counter::StoreReads, 1)]);
        }
        let pending = meter.pending();
        assert_eq!(pending.0.len(), CONTAINERS_MAX + 1);
        assert_eq!(
            pending.0[&INTERNAL]
                .counted
                .values()
                .map(|a| a[&Counter::StoreReads])
                .sum::<i64>(),
            10
        );
    }
}
