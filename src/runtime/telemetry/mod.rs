//! Starts the log and the metrics recorder, and names all metrics.
//!
//! Operators build alarms and log filters on these names, so they must stay. No filter can enable the lines in which
//! dependencies would log secrets.
//!
//! `exporter.rs` says what each metric means.

pub(crate) mod exporter;
pub(crate) mod frequent;
mod line_queue;
pub(crate) mod output;
pub(crate) mod repeats;
mod sensitive;
pub mod traces;

use std::io;

use metrics_exporter_prometheus::PrometheusHandle;
use tracing_subscriber::filter::{FilterExt as _, LevelFilter, Targets, filter_fn};
use tracing_subscriber::{
    Layer as _, fmt, layer::SubscriberExt as _, registry, util::SubscriberInitExt as _,
};

use crate::runtime::telemetry::traces::Traces;
use crate::types::{access::Mode, time::wall_ms};

pub(crate) const HTTP_REQUESTS: &str = "leat_http_requests_total";
pub(crate) const HTTP_REQUEST_DURATION: &str = "leat_http_request_duration_seconds";
pub(crate) const REQUEST_FAILURES: &str = "leat_request_failures_total";
pub(crate) const FORWARDED_REQUESTS: &str = "leat_forwarded_requests_total";
pub(crate) const STORE_REQUESTS: &str = "leat_store_requests_total";
pub(crate) const STORE_REQUEST_DURATION: &str = "leat_store_request_duration_seconds";
pub(crate) const STORE_THROTTLED: &str = "leat_store_throttled_total";
pub(crate) const COMMITS: &str = "leat_commits_total";
pub(crate) const COMMIT_BATCHES: &str = "leat_commit_batches";
pub(crate) const COMMIT_RECORDS: &str = "leat_commit_records";
pub(crate) const EVENT_APPENDS: &str = "leat_event_appends_total";
pub(crate) const INDEX_SEGMENTS: &str = "leat_index_segments_total";
pub(crate) const STATES: &str = "leat_states_total";
pub(crate) const FEED_EVENTS: &str = "leat_feed_events_total";
pub(crate) const FEED_DELAY: &str = "leat_feed_delay_seconds";
pub(crate) const FEED_OBSTACLES: &str = "leat_feed_obstacles";
pub(crate) const FEED_TIMEOUTS: &str = "leat_feed_timeouts_total";
pub(crate) const SUBSCRIPTION_LAG: &str = "leat_subscription_lag_seconds";
pub(crate) const SUBSCRIPTION_PARKED: &str = "leat_subscription_parked_events";
pub(crate) const SUBSCRIPTION_DELIVERIES: &str = "leat_subscription_deliveries_total";
pub(crate) const SUBSCRIPTION_EXPIRED: &str = "leat_subscription_expired_events_total";
pub(crate) const WORST_LAG: &str = "leat_subscription_worst_lag_seconds";
pub(crate) const WORST_PARKED: &str = "leat_subscription_worst_parked_events";
pub(crate) const WORST_LOST: &str = "leat_subscription_worst_lost_events";
pub(crate) const SWEEPS: &str = "leat_sweeps_total";
pub(crate) const SWEEP_LAST_SUCCESS: &str = "leat_sweep_last_success_timestamp_seconds";
pub(crate) const SWEEP_LAG: &str = "leat_sweep_lag_seconds";
pub(crate) const SWEEP_OBJECTS_REMOVED: &str = "leat_sweep_objects_removed_total";
pub(crate) const SWEEP_FAILURES: &str = "leat_sweep_failures_total";
pub(crate) const MEMORY_HELD: &str = "leat_memory_held_bytes";
pub(crate) const CACHE_REQUESTS: &str = "leat_cache_requests_total";
pub(crate) const CONNECTIONS_FULL: &str = "leat_connections_full_seconds_total";
pub(crate) const CERTIFICATE_START: &str = "leat_certificate_start_timestamp_seconds";
pub(crate) const CERTIFICATE_EXPIRY: &str = "leat_certificate_expiry_timestamp_seconds";
const START_TIME: &str = "leat_start_timestamp_seconds";
const LOG_LINES_DROPPED: &str = "leat_log_lines_dropped_total";

/// Target of the log of deletions and changes.
pub(crate) const AUDIT: &str = "leat::audit";

/// Counts a cache lookup.
pub(crate) fn count_cache(cache: &'static str, hit: bool) {
    let hits = match (cache, hit) {
        ("container", true) => &frequent::CONTAINER_HITS,
        ("manifest", true) => &frequent::MANIFEST_HITS,
        ("page", true) => &frequent::PAGE_HITS,
        ("chunk", true) => &frequent::CHUNK_HITS,
        _ => {
            let result = if hit { "hit" } else { "miss" };
            let counter = metrics::counter!(CACHE_REQUESTS, "cache" => cache, "result" => result);
            return counter.increment(1);
        }
    };
    hits.with(|counter| counter.increment(1));
}

/// Format of the log and of reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OutputFormat {
    /// Text for people.
    Text,
    /// One JSON object per line.
    Json,
}

/// Error when the log or the metrics recorder cannot be started.
#[derive(Debug, thiserror::Error)]
#[error("cannot start {part}")]
pub struct Error {
    /// `the log`, `the metrics` or `the traces`.
    part: &'static str,
    /// Error of the library.
    #[source]
    source: Box<dyn std::error::Error + Send + Sync>,
}

/// Levels of libraries whose log repeats, at length, what an error of Leat says in one line.
const QUIET_LIBRARIES: [(&str, LevelFilter); 2] = [
    ("aws_config", LevelFilter::ERROR),
    ("object_store", LevelFilter::WARN),
];

/// Whether `filter` is a valid value of `--log`.
#[must_use]
pub(crate) fn is_filter(filter: &str) -> bool {
    parse_filter(filter).is_some()
}

/// Parses a comma-separated list of `level` and `module=level`.
fn parse_filter(filter: &str) -> Option<Targets> {
    // An empty level would be accepted as `error`.
    let level = |text: &str| {
        (!text.is_empty())
            .then(|| text.parse::<LevelFilter>().ok())
            .flatten()
    };
    let mut default = LevelFilter::OFF;
    let mut modules = Vec::new();
    for part in filter.split(',').map(str::trim) {
        match part.split_once('=') {
            Some((module, text)) => modules.push((module, level(text)?)),
            None => default = level(part)?,
        }
    }
    // These defaults go first, so that the user's filter can override them.
    if default != LevelFilter::OFF || modules.iter().any(|(_, level)| *level != LevelFilter::OFF) {
        modules.insert(0, (AUDIT, LevelFilter::INFO));
        modules.insert(0, (line_queue::REPORT_TARGET, LevelFilter::ERROR));
    }
    let quiet = if default <= LevelFilter::INFO {
        &QUIET_LIBRARIES[..]
    } else {
        &[]
    };
    let quiet = quiet
        .iter()
        .map(|(library, level)| (*library, (*level).min(default)));
    let filter = Targets::new()
        .with_default(default)
        .with_targets(quiet)
        .with_targets(modules);
    Some(filter.with_target(traces::TARGET, LevelFilter::OFF))
}

/// Starts the log on stderr, and traces if there is a collector for them. Call it once per process.
pub(crate) fn start_log(
    format: OutputFormat,
    filter: &str,
    otlp_endpoint: Option<&str>,
) -> Result<Option<Traces>, Error> {
    let failed = |source| Error {
        part: "the log",
        source,
    };
    let filter = parse_filter(filter).ok_or_else(|| failed("the filter is invalid".into()))?;
    // By default, the layer reports its own errors directly on stderr, which can block or panic.
    let layer = fmt::layer()
        .with_writer(output::Log)
        .log_internal_errors(false);
    let layer = match format {
        OutputFormat::Text => layer
            .with_ansi(io::IsTerminal::is_terminal(&io::stderr()))
            .boxed(),
        OutputFormat::Json => layer.json().flatten_event(true).boxed(),
    };
    let Some(endpoint) = otlp_endpoint else {
        registry()
            .with(layer)
            .with(filter_fn(sensitive::is_safe))
            .with(filter)
            .try_init()
            .map_err(|error| failed(error.into()))?;
        return Ok(None);
    };
    let traces = Traces::start(endpoint).map_err(|source| Error {
        part: "the traces",
        source,
    })?;
    // Without a hint, the combination would lose that of the user's filter, and each disabled line would cost more.
    let safe = filter_fn(sensitive::is_safe).with_max_level_hint(LevelFilter::TRACE);
    let log = layer.with_filter(filter.and(safe));
    registry()
        .with(log)
        .with(traces.layer())
        .try_init()
        .map_err(|error| failed(error.into()))?;
    Ok(Some(traces))
}

/// Starts the metrics recorder and returns a handle that renders the metrics. Call it once per process.
///
/// Call `run_upkeep` on the handle regularly: it frees the memory of samples that were not rendered.
pub(crate) fn start_metrics(mode: Mode) -> Result<PrometheusHandle, Error> {
    exporter::builder()
        .and_then(|builder| builder.install_recorder())
        .inspect(|_| {
            frequent::keep_handles();
            exporter::describe();
            exporter::start_at_zero(mode);
            metrics::gauge!(START_TIME).set(wall_ms() as f64 / 1_000.0);
        })
        .map_err(|source| Error {
            part: "the metrics",
            source: source.into(),
        })
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn dropped_lines_are_reported_unless_the_log_is_off() {
        for text in ["leat::audit=info", "info,leat=off", "error", "off"] {
            let filter = parse_filter(text).expect("the filter is valid");
            let is_reported = filter.would_enable(line_queue::REPORT_TARGET, &Level::ERROR);
            assert_eq!(is_reported, text != "off", "{text}");
        }
    }

    #[test]
    fn a_filter_lists_levels_and_modules_with_levels() {
        for valid in [
            "info",
            "off",
            "info,leat::engine=debug",
            "warn, hyper=error",
            "leat=info",
        ] {
            assert!(is_filter(valid), "{valid}");
        }
        for invalid in ["", " ", "info,", "verbose", "leat=loud", "leat="] {
            assert!(!is_filter(invalid), "{invalid}");
        }
    }

    #[test]
    fn libraries_are_quiet_unless_more_is_asked_for() {
        let logs = |filter: &str, library| {
            parse_filter(filter)
                .expect("the filter is valid")
                .would_enable(library, &Level::INFO)
        };
        assert!(
            logs("info", "hyper") && !logs("info", "aws_config") && !logs("info", "object_store")
        );
        assert!(logs("debug", "aws_config") && logs("info,aws_config=info", "aws_config"));
        assert!(!logs("off", "object_store"));
    }
}
