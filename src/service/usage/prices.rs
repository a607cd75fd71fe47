//! Prices of requests and storage, and what usage costs (*pure*).
//!
//! The costs are estimates from list prices that are compiled in. They know nothing of other regions, discounts or
//! compute.

use std::collections::BTreeMap;

use crate::service::usage::history::History;
use crate::types::usage::{Counter, Interval};

const HOURS_PER_MONTH: f64 = 730.0;
const GB: f64 = (1u64 << 30) as f64;
const MILLION: f64 = 1_000_000.0;

/// List prices of a store in US dollars: those of `infra/COSTS.md`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Prices {
    /// A million PUT, COPY or LIST requests.
    pub(crate) million_writes: f64,
    /// A million GET requests.
    pub(crate) million_reads: f64,
    /// A GB written.
    pub(crate) gb_written: f64,
    /// A GB read.
    pub(crate) gb_read: f64,
    /// A GB stored for a month.
    pub(crate) gb_month: f64,
}

impl Prices {
    /// S3 Standard in the region us-east-1.
    pub(crate) const S3_STANDARD: Self = Self {
        million_writes: 5.0,
        million_reads: 0.4,
        gb_written: 0.0,
        gb_read: 0.0,
        gb_month: 0.023,
    };
    /// S3 Express One Zone in the region us-east-1.
    pub(crate) const S3_EXPRESS: Self = Self {
        million_writes: 1.13,
        million_reads: 0.03,
        gb_written: 0.0032,
        gb_read: 0.0006,
        gb_month: 0.11,
    };

    /// Price of one unit of a counter.
    fn of(&self, counter: Counter) -> f64 {
        match counter {
            Counter::StoreWrites => self.million_writes / MILLION,
            Counter::StoreReads => self.million_reads / MILLION,
            Counter::StoreBytesWritten => self.gb_written / GB,
            Counter::StoreBytesRead => self.gb_read / GB,
            Counter::ExpressStoreWrites => Self::S3_EXPRESS.million_writes / MILLION,
            Counter::ExpressStoreReads => Self::S3_EXPRESS.million_reads / MILLION,
            Counter::ExpressStoreBytesWritten => Self::S3_EXPRESS.gb_written / GB,
            Counter::ExpressStoreBytesRead => Self::S3_EXPRESS.gb_read / GB,
            _ => 0.0,
        }
    }

    /// Costs by name and start of the interval. `total` contains all others.
    #[must_use]
    pub(crate) fn costs(
        &self,
        history: &History,
        now_secs: u64,
    ) -> BTreeMap<&'static str, BTreeMap<u64, f64>> {
        let mut costs: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        let mut add = |name, start_secs, cost: f64| {
            if cost > 0.0 {
                for name in [name, "total"] {
                    *costs
                        .entry(name)
                        .or_default()
                        .entry(start_secs)
                        .or_default() += cost;
                }
            }
        };
        for (start_secs, amounts) in history.amounts() {
            for (counter, amount) in amounts {
                add(
                    counter.as_str(),
                    *start_secs,
                    *amount as f64 * self.of(*counter),
                );
            }
        }
        for (hour_secs, bytes) in history.sizes() {
            // The current hour costs only for its elapsed part.
            let part = now_secs
                .saturating_sub(hour_secs)
                .min(Interval::Hour.secs()) as f64;
            let gb_months =
                bytes as f64 / GB * part / Interval::Hour.secs() as f64 / HOURS_PER_MONTH;
            add(
                "storage",
                history.interval().start_of(hour_secs),
                gb_months * self.gb_month,
            );
        }
        costs
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_prices_are_those_of_the_list_of_costs() {
        let list = include_str!("../../../infra/COSTS.md");
        let standard = Prices::S3_STANDARD;
        let express = Prices::S3_EXPRESS;
        for row in [
            format!(
                "LIST, per million | ${:.2} | ${:.2} (PUT)",
                standard.million_writes, express.million_writes
            ),
            format!(
                "GET, per million | ${:.2} | ${:.2}",
                standard.million_reads, express.million_reads
            ),
            format!(
                "GB written / read | free | ${} / ${}",
                express.gb_written, express.gb_read
            ),
            format!(
                "GB stored for a month | ${} | ${}",
                standard.gb_month, express.gb_month
            ),
        ] {
            assert!(list.contains(&row), "{row}");
        }
    }
}
