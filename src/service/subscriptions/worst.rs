//! The subscriptions with the highest lag, and the most parked or lost events, so that an alert can name them.
//!
//! A store can have many thousands of subscriptions, which is too many for a series each. So every sweep makes three short
//! rankings, which replace those of the sweep before.

use crate::runtime::telemetry::{WORST_LAG, WORST_LOST, WORST_PARKED};
use crate::service::subscriptions::lag::Lag;
use crate::service::subscriptions::reading::losses;
use crate::storage::format::subscription::Entry;

/// Subscriptions in each ranking.
const NAMED_MAX: usize = 10;
/// Lag above which a sweep logs a warning. The alarms of the templates have the same threshold.
const LATE_MS: u64 = 15 * 60 * 1_000;

/// The rankings of one sweep.
#[derive(Debug, Default)]
pub(super) struct WorstSubscriptions {
    lag_ms: Ranking,
    parked_events: Ranking,
    lost_events: Ranking,
}

impl WorstSubscriptions {
    pub(super) fn add(&mut self, entry: &Entry, lag: Lag, parked_events: usize) {
        self.lag_ms.add(entry, lag.ms);
        self.lost_events.add(entry, lag.lost_events);
        self.parked_events.add(entry, parked_events as u64);
    }

    /// Keeps the former values of a subscription whose visit has failed, so that its alerts do not end.
    pub(super) fn carry_over(&mut self, entry: &Entry, former: &Self) {
        self.lag_ms.add(entry, former.lag_ms.value_of(entry));
        self.parked_events
            .add(entry, former.parked_events.value_of(entry));
        self.lost_events
            .add(entry, former.lost_events.value_of(entry));
    }

    /// Logs the subscriptions that raise an alarm. The AWS template derives metrics from all fields that are called
    /// `lag_seconds` or `parked_events`, so these lines use other names.
    pub(super) fn log(&self) {
        for (entry, lag_ms) in &self.lag_ms.0 {
            if *lag_ms > LATE_MS {
                tracing::warn!(container = %entry.container, subscription = %entry.name, lag_ms, "a subscription lags");
            }
        }
        for (entry, events) in &self.parked_events.0 {
            tracing::warn!(container = %entry.container, subscription = %entry.name, events, "a subscription has parked events");
        }
        for (entry, events) in &self.lost_events.0 {
            losses::log(entry, *events);
        }
    }

    pub(super) fn set_gauges(&self) {
        for (entry, lag_ms) in &self.lag_ms.0 {
            set_gauge(WORST_LAG, entry, lag_ms / 1_000);
        }
        for (entry, events) in &self.parked_events.0 {
            set_gauge(WORST_PARKED, entry, *events);
        }
        for (entry, events) in &self.lost_events.0 {
            set_gauge(WORST_LOST, entry, *events);
        }
    }
}

fn set_gauge(name: &'static str, entry: &Entry, value: u64) {
    if value > 0 {
        let labels = [
            (entry.container.kind(), entry.container.as_str().to_owned()),
            ("subscription", entry.name.to_string()),
        ];
        metrics::gauge!(name, &labels).set(value as f64);
    }
}

/// The subscriptions with the highest values above 0, highest first.
#[derive(Debug, Default)]
struct Ranking(Vec<(Entry, u64)>);

impl Ranking {
    fn value_of(&self, entry: &Entry) -> u64 {
        let found = self.0.iter().find(|(other, _)| other == entry);
        found.map_or(0, |(_, value)| *value)
    }

    fn add(&mut self, entry: &Entry, value: u64) {
        if value == 0 {
            return;
        }
        // Keys decide ties. If the order of the visits did, each sweep would end some alerts and raise others.
        let place = self.0.partition_point(|(other, other_value)| {
            *other_value > value || *other_value == value && other.key() < entry.key()
        });
        self.0.insert(place, (entry.clone(), value));
        self.0.truncate(NAMED_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::id::Incarnation;

    fn entry(number: u64) -> Entry {
        Entry {
            container: "orders-eu".try_into().unwrap(),
            name: number.to_string().as_str().try_into().unwrap(),
            incarnation: Incarnation::fresh(),
            stream: None,
        }
    }

    fn ranked(numbers: impl Iterator<Item = u64>) -> Vec<String> {
        let mut ranking = Ranking::default();
        for number in numbers {
            ranking.add(&entry(number), number / 20);
        }
        ranking
            .0
            .iter()
            .map(|(entry, _)| entry.name.to_string())
            .collect()
    }

    #[test]
    fn a_ranking_keeps_the_same_ten_subscriptions_in_any_order_of_visits() {
        let worst = ["60", "61", "40", "41", "42", "43", "44", "45", "46", "47"];
        assert_eq!(ranked(0..62), worst);
        assert_eq!(ranked((0..62).rev()), worst);
        assert!(ranked(0..20).is_empty());
    }

    #[test]
    fn only_a_subscription_whose_visit_has_failed_keeps_its_values() {
        let failed = entry(1);
        let mut former = WorstSubscriptions::default();
        let lag = |ms, lost_events| Lag { ms, lost_events };
        former.add(&failed, lag(5_000, 7), 2);
        former.add(&entry(2), lag(9_000, 8), 3);
        let mut next = WorstSubscriptions::default();
        next.carry_over(&failed, &former);
        next.carry_over(&entry(3), &former);
        assert_eq!(next.lag_ms.0, [(failed.clone(), 5_000)]);
        assert_eq!(next.lost_events.0, [(failed.clone(), 7)]);
        assert_eq!(next.parked_events.0, [(failed, 2)]);
    }
}
