//! Metrics of a function, written to its log in the embedded metric format of CloudWatch.
//!
//! CloudWatch makes a metric of each number. It costs $0.30 a month, so there are only four, and their only dimension is the
//! function. A number that is 0 is left out.
//!
//! | Metric | Taken from |
//! |---|---|
//! | `StoreRequests` | `leat_store_requests_total` |
//! | `StoreRequestDuration` | `leat_store_request_duration_seconds` |
//! | `Commits` | `leat_commits_total` with `outcome` `committed` |
//! | `Conflicts` | `leat_commits_total` with `outcome` `conflict` |
//!
//! The field `StoreDollars` is the price of the store requests. The template adds it up over all functions, for its cost alarm.
//! The functions that have no clients write only this field.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{
    Counter, CounterFn, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SetRecorderError, SharedString, Unit,
};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};

use crate::runtime::telemetry::{COMMITS, STORE_REQUEST_DURATION, STORE_REQUESTS, output};
use crate::service::usage::Prices;
use crate::store::Operation;
use crate::types::sample::Sample;

/// Shortest time between two entries.
const INTERVAL_MS: u64 = 60_000;
/// Most values that a metric may have in one entry.
const SAMPLE_VALUES_MAX: usize = 100;
const STORE_DOLLARS: &str = "StoreDollars";
/// Smallest price that gets an entry of its own. CloudWatch bills each hour in which a metric has a value.
const STORE_MICRODOLLARS_MIN: f64 = 1_000.0;

/// What a function has counted since its last entry.
#[derive(Clone, Debug)]
pub(crate) struct EmbeddedMetrics(Arc<Counters>);

#[derive(Debug)]
struct Counters {
    function: String,
    store_requests: AtomicU64,
    store_microdollars: Mutex<f64>,
    commits: Arc<AtomicU64>,
    conflicts: Arc<AtomicU64>,
    durations: Arc<Mutex<Sample<f64>>>,
    /// When the next entry may be written.
    next_ms: AtomicU64,
}

impl EmbeddedMetrics {
    /// Starts to count for the function with this name. Call it once per process.
    pub(crate) fn start(function: String) -> Result<Self, SetRecorderError<Self>> {
        let started = Self::new(function);
        metrics::set_global_recorder(started.clone())?;
        Ok(started)
    }

    pub(super) fn new(function: String) -> Self {
        Self(Arc::new(Counters {
            function,
            store_requests: AtomicU64::new(0),
            store_microdollars: Mutex::new(0.0),
            commits: Arc::default(),
            conflicts: Arc::default(),
            durations: Arc::new(Mutex::new(Sample::new(SAMPLE_VALUES_MAX))),
            next_ms: AtomicU64::new(0),
        }))
    }

    /// Writes an entry, at most once a minute.
    pub(super) fn write_if_due(&self, now_ms: u64) {
        let next_ms = self.0.next_ms.load(Ordering::Relaxed);
        let following_ms = now_ms.saturating_add(INTERVAL_MS);
        let is_due = now_ms >= next_ms
            && self.0.store_requests.load(Ordering::Relaxed) > 0
            && self
                .0
                .next_ms
                .compare_exchange(next_ms, following_ms, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok();
        if is_due {
            self.write(now_ms);
        }
    }

    /// Writes an entry, unless nothing was counted.
    pub(super) fn write(&self, now_ms: u64) {
        if let Some(entry) = self.take(now_ms) {
            write_entry(&entry);
        }
    }

    /// Writes an entry with only the price of the store requests, once that is large enough.
    pub(super) fn write_store_cost(&self) {
        if *self.0.store_microdollars.lock() >= STORE_MICRODOLLARS_MIN {
            write_entry(&json!({STORE_DOLLARS: self.take_store_dollars()}));
        }
    }

    fn take_store_dollars(&self) -> f64 {
        // Round to nine decimals, because floating-point noise would lengthen the log line.
        (std::mem::take(&mut *self.0.store_microdollars.lock()) * 1e3).round() / 1e9
    }

    /// Returns an entry with what was counted, and starts again at 0.
    fn take(&self, now_ms: u64) -> Option<Value> {
        let durations = std::mem::replace(
            &mut *self.0.durations.lock(),
            Sample::new(SAMPLE_VALUES_MAX),
        )
        .items;
        let count = |counter: &AtomicU64| match counter.swap(0, Ordering::Relaxed) {
            0 => Value::Null,
            count => count.into(),
        };
        let counted = [
            ("StoreRequests", "Count", count(&self.0.store_requests)),
            ("StoreRequestDuration", "Milliseconds", durations.into()),
            ("Commits", "Count", count(&self.0.commits)),
            ("Conflicts", "Count", count(&self.0.conflicts)),
        ];
        let mut entry = Map::new();
        let mut names = Vec::new();
        for (name, unit, value) in counted {
            if !value.is_null() && value != json!([]) {
                names.push(json!({"Name": name, "Unit": unit}));
                entry.insert(name.to_owned(), value);
            }
        }
        if names.is_empty() {
            return None;
        }
        let directive =
            json!({"Namespace": "Leat", "Dimensions": [["FunctionName"]], "Metrics": names});
        entry.insert(STORE_DOLLARS.to_owned(), self.take_store_dollars().into());
        entry.insert("FunctionName".to_owned(), self.0.function.as_str().into());
        entry.insert(
            "_aws".to_owned(),
            json!({"Timestamp": now_ms, "CloudWatchMetrics": [directive]}),
        );
        Some(entry.into())
    }
}

/// Writes an entry to stdout with one write, so that it stays one log line. Errors are ignored, because they must not
/// stop the function.
fn write_entry(entry: &Value) {
    output::print(&format!("{entry}\n"));
}

impl Recorder for EmbeddedMetrics {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let label = |name| {
            key.labels()
                .find(|label| label.key() == name)
                .map(metrics::Label::value)
        };
        let counter = match (key.name(), label("outcome")) {
            (STORE_REQUESTS, _) => {
                let microdollars = price_per_million(label("operation").unwrap_or_default());
                return Counter::from_arc(Arc::new(StoreRequests {
                    counted: self.0.clone(),
                    microdollars,
                }));
            }
            (COMMITS, Some("committed")) => &self.0.commits,
            (COMMITS, Some("conflict")) => &self.0.conflicts,
            _ => return Counter::noop(),
        };
        Counter::from_arc(counter.clone())
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        match key.name() {
            STORE_REQUEST_DURATION => {
                Histogram::from_arc(Arc::new(Durations(self.0.durations.clone())))
            }
            _ => Histogram::noop(),
        }
    }
}

/// Dollars for a million requests to S3 Standard. Those to an express store cost less.
fn price_per_million(operation: &str) -> f64 {
    let is = |kind: Operation| kind.as_str() == operation;
    if is(Operation::Delete) {
        0.0
    } else if is(Operation::Get) || is(Operation::GetRange) {
        Prices::S3_STANDARD.million_reads
    } else {
        Prices::S3_STANDARD.million_writes
    }
}

/// Counts store requests that each have this price.
struct StoreRequests {
    counted: Arc<Counters>,
    microdollars: f64,
}

impl CounterFn for StoreRequests {
    fn increment(&self, requests: u64) {
        self.counted
            .store_requests
            .fetch_add(requests, Ordering::Relaxed);
        *self.counted.store_microdollars.lock() += requests as f64 * self.microdollars;
    }

    /// A total has no meaning here, because each entry starts at 0.
    fn absolute(&self, _: u64) {}
}

/// Records seconds as milliseconds.
struct Durations(Arc<Mutex<Sample<f64>>>);

impl HistogramFn for Durations {
    fn record(&self, seconds: f64) {
        // Round to whole microseconds, which keeps the log line short.
        self.0.lock().add((seconds * 1e6).round() / 1e3);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_has_what_was_counted_since_the_last_one() {
        let counted = EmbeddedMetrics::new("api".to_owned());
        assert_eq!(counted.take(1), None);
        metrics::with_local_recorder(&counted, || {
            metrics::counter!(STORE_REQUESTS, "operation" => "get", "outcome" => "ok").increment(1);
            metrics::counter!(STORE_REQUESTS, "operation" => "put", "outcome" => "ok").increment(1);
            metrics::histogram!(STORE_REQUEST_DURATION, "operation" => "get").record(0.012_345_6);
            metrics::counter!(COMMITS, "outcome" => "committed").increment(1);
            metrics::counter!(COMMITS, "outcome" => "failed").increment(1);
            metrics::counter!("leat_http_requests_total", "code" => "200").increment(1);
        });
        let expected = json!({
            "_aws": {
                "Timestamp": 1_796_000_000_000_u64,
                "CloudWatchMetrics": [{
                    "Namespace": "Leat",
                    "Dimensions": [["FunctionName"]],
                    "Metrics": [
                        {"Name": "StoreRequests", "Unit": "Count"},
                        {"Name": "StoreRequestDuration", "Unit": "Milliseconds"},
                        {"Name": "Commits", "Unit": "Count"},
                    ],
                }],
            },
            "FunctionName": "api",
            "StoreRequests": 2,
            "StoreDollars": 0.000_005_4,
            "StoreRequestDuration": [12.346],
            "Commits": 1,
        });
        assert_eq!(counted.take(1_796_000_000_000), Some(expected));
        assert_eq!(counted.take(1_796_000_060_000), None);
    }
}
