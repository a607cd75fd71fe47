//! Usage of a period, summed up by intervals (*pure*).
//!
//! A [`History`] folds usage records into the time series of the metrics. Counters are added up for each interval.
//! Stored bytes are a running total, so the records must be added in order, and a size appears only once its starting
//! value is known. The type is unrelated to the history of a stream's positions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::storage::format::identity::INTERNAL;
use crate::storage::format::usage::{Contents, Intervals, Usage, add_amounts};
use crate::types::id::Incarnation;
use crate::types::name::ContainerName;
use crate::types::usage::Interval;

/// Whose usage a history shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// All basins and buckets, and what belongs to none of them.
    Store,
    /// Every basin and bucket that has or had this name.
    Container(String),
}

/// Usage of a period.
#[derive(Clone, Debug)]
pub struct History {
    scope: Scope,
    /// Whole intervals, in seconds since the Unix epoch.
    period: Range<u64>,
    /// Last second of the requested period, before that was rounded up to whole intervals.
    last_secs: u64,
    interval: Interval,
    amounts: Intervals,
    /// The incarnations that were seen with the name of the scope. They are remembered because some usage records lack
    /// the name.
    selected: BTreeSet<Incarnation>,
    containers: BTreeMap<Incarnation, (Option<ContainerName>, Contents)>,
    /// Stored bytes at the end of each hour with a change.
    sizes: BTreeMap<u64, i64>,
    /// Basins and buckets that were used in the period.
    used: BTreeSet<Incarnation>,
}

impl History {
    /// An empty history of the intervals that this period touches.
    #[must_use]
    pub(crate) fn new(scope: Scope, period: &Range<u64>, interval: Interval) -> Self {
        let last_secs = period.end.saturating_sub(1).max(period.start);
        Self {
            scope,
            period: interval.start_of(period.start)..interval.start_of(last_secs) + interval.secs(),
            last_secs,
            interval,
            amounts: Intervals::new(),
            selected: BTreeSet::new(),
            containers: BTreeMap::new(),
            sizes: BTreeMap::new(),
            used: BTreeSet::new(),
        }
    }

    /// The period in whole intervals.
    #[must_use]
    pub(crate) fn period(&self) -> &Range<u64> {
        &self.period
    }

    /// The length of the intervals by which the amounts are summed up.
    #[must_use]
    pub(crate) fn interval(&self) -> Interval {
        self.interval
    }

    /// Adds usage that was written at this time. Usage must be added in the order of time.
    pub(crate) fn add(&mut self, written_secs: u64, usage: Usage) {
        let is_within = written_secs < self.period.end;
        for (incarnation, container) in usage.0 {
            if !self.selects(incarnation, container.name.as_ref()) {
                continue;
            }
            if is_within && incarnation != INTERNAL {
                let (name, contents) = self.containers.entry(incarnation).or_default();
                *name = container.name.or(name.take());
                match container.contents {
                    Some(now) => *contents = now,
                    None => contents.add(&container.counted),
                }
            }
            for (start_secs, amounts) in container.counted {
                if !self.period.contains(&start_secs) {
                    continue;
                }
                self.used.insert(incarnation);
                let sums = self
                    .amounts
                    .entry(self.interval.start_of(start_secs))
                    .or_default();
                add_amounts(sums, amounts);
            }
        }
        let known = self
            .containers
            .values()
            .filter(|(_, contents)| contents.counted_secs > 0);
        let bytes = known
            .map(|(_, contents)| contents.bytes)
            .reduce(i64::saturating_add);
        if is_within && let Some(bytes) = bytes {
            self.sizes
                .insert(Interval::Hour.start_of(written_secs), bytes);
        }
    }

    fn selects(&mut self, incarnation: Incarnation, name: Option<&ContainerName>) -> bool {
        match &self.scope {
            Scope::Store => true,
            Scope::Container(wanted) => {
                if name.is_some_and(|name| name.as_str() == wanted) {
                    self.selected.insert(incarnation);
                }
                self.selected.contains(&incarnation)
            }
        }
    }

    /// What was counted, by the start of the interval.
    #[must_use]
    pub fn amounts(&self) -> &Intervals {
        &self.amounts
    }

    /// Stored bytes at the end of each hour, since they are known.
    pub fn sizes(&self) -> impl Iterator<Item = (u64, u64)> {
        let before = self
            .sizes
            .range(..self.period.start)
            .next_back()
            .map(|(_, bytes)| *bytes);
        let hours = Interval::Hour.start_of(self.period.start)..self.last_secs + 1;
        let hours = hours.step_by(usize::try_from(Interval::Hour.secs()).unwrap_or(usize::MAX));
        let sizes = hours.scan(before, |bytes, hour_secs| {
            *bytes = self.sizes.get(&hour_secs).copied().or(*bytes);
            Some(bytes.map(|bytes| (hour_secs, u64::try_from(bytes).unwrap_or(0))))
        });
        sizes.flatten()
    }

    /// Names of the basins and buckets that were used in the period or had streams.
    #[must_use]
    pub fn active(&self) -> BTreeSet<&str> {
        let is_active = |(incarnation, (_, contents)): &(&Incarnation, &(_, Contents))| {
            contents.streams > 0 || self.used.contains(incarnation)
        };
        let active = self.containers.iter().filter(is_active);
        active
            .filter_map(|(_, (name, _))| name.as_ref().map(ContainerName::as_str))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::format::usage::ContainerUsage;
    use crate::types::name::BasinName;
    use crate::types::usage::Counter;

    const HOUR: u64 = 3_600;
    /// A midnight.
    const DAY: u64 = 20_000 * 24 * HOUR;

    fn usage(number: u8, name: &str, secs: u64, appends: i64) -> Usage {
        let mut usage = Usage::default();
        let id = Incarnation::from_bytes([number; 16]);
        usage.count(
            id,
            secs,
            &[
                (Counter::StandardAppends, appends),
                (Counter::StoredBytes, appends * 10),
            ],
        );
        let name = BasinName::try_from(name).ok().map(ContainerName::Basin);
        usage.0.get_mut(&id).expect("counted").name = name;
        usage
    }

    fn appends(history: &History) -> Vec<(u64, i64)> {
        history
            .amounts()
            .iter()
            .map(|(start, counts)| (start - DAY, counts[&Counter::StandardAppends]))
            .collect()
    }

    fn fill(mut history: History) -> History {
        for (secs, appends) in [(30, 1), (90, 2), (HOUR - 1, 4), (HOUR, 8), (25 * HOUR, 16)] {
            history.add(DAY + secs, usage(1, "first-basin", DAY + secs, appends));
            history.add(DAY + secs, usage(2, "other-basin", DAY + secs, 100));
        }
        history
    }

    #[test]
    fn amounts_are_summed_up_by_intervals() {
        let scope = || Scope::Container("first-basin".to_owned());
        let appends_in = |period: Range<u64>, interval| {
            appends(&fill(History::new(
                scope(),
                &(DAY + period.start..DAY + period.end),
                interval,
            )))
        };
        assert_eq!(
            appends_in(0..HOUR, Interval::Minute),
            [(0, 1), (60, 2), (HOUR - 60, 4)]
        );
        assert_eq!(appends_in(59..60, Interval::Minute), [(0, 1)]);
        assert_eq!(
            appends_in(60..60, Interval::Minute),
            [(60, 2)],
            "the interval of a moment"
        );
        assert_eq!(
            appends_in(HOUR / 2..HOUR + 1, Interval::Hour),
            [(0, 7), (HOUR, 8)],
            "whole intervals"
        );
        assert_eq!(
            appends_in(0..25 * HOUR + 1, Interval::Day),
            [(0, 15), (24 * HOUR, 16)]
        );
        let all = fill(History::new(
            Scope::Store,
            &(DAY..DAY + HOUR),
            Interval::Hour,
        ));
        assert_eq!(appends(&all), [(0, 307)]);
    }

    #[test]
    fn a_basin_is_found_by_its_incarnation_once_its_name_is_known() {
        let mut history = History::new(
            Scope::Container("first-basin".to_owned()),
            &(DAY..DAY + HOUR),
            Interval::Hour,
        );
        history.add(DAY, usage(1, "first-basin", DAY, 1));
        history.add(DAY + 60, usage(1, "", DAY + 60, 2));
        history.add(DAY + 60, usage(2, "", DAY + 60, 4));
        assert_eq!(appends(&history), [(0, 3)]);
        assert_eq!(history.active(), BTreeSet::from(["first-basin"]));
    }

    #[test]
    fn sizes_stay_until_they_change() {
        let id = Incarnation::from_bytes([1; 16]);
        let mut history = History::new(
            Scope::Store,
            &(DAY + 2 * HOUR..DAY + 6 * HOUR),
            Interval::Hour,
        );
        for (hour, bytes, streams) in [(0, 50, 1), (4, 70, 1), (9, 90, 0)] {
            let contents = Some(Contents {
                bytes,
                streams,
                counted_secs: 60,
            });
            let name = BasinName::try_from("first-basin")
                .ok()
                .map(ContainerName::Basin);
            let container = ContainerUsage {
                name,
                contents,
                ..ContainerUsage::default()
            };
            history.add(DAY + hour * HOUR, Usage(BTreeMap::from([(id, container)])));
        }
        let sizes: Vec<_> = history
            .sizes()
            .map(|(start, bytes)| ((start - DAY) / HOUR, bytes))
            .collect();
        assert_eq!(sizes, [(2, 50), (3, 50), (4, 70), (5, 70)]);
        assert_eq!(
            history.active(),
            BTreeSet::from(["first-basin"]),
            "it had a stream"
        );
        let before = History::new(Scope::Store, &(DAY..DAY + HOUR), Interval::Hour);
        assert_eq!(before.sizes().count(), 0);
    }
}
