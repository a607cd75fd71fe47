//! Starts the log and the metrics recorder, and names all metrics.
//!
//! Operators build alarms and log filters on these names, so they must stay, and filters may still use the paths of
//! modules that have moved. No filter can enable the level at which the Lambda runtime would log tokens.
//!
//! | Metric | Type | Labels | Meaning |
//! |---|---|---|---|
//! | `leat_http_requests_total` | counter | `route`, `method`, `code` | HTTP responses |
//! | `leat_http_request_duration_seconds` | histogram | `route`, `method`, `code` | time until the response headers |
//! | `leat_forwarded_requests_total` | counter | `outcome` | requests that another server should handle: `answered`, `refused`, `failed` |
//! | `leat_store_requests_total` | counter | `operation`, `outcome` | requests to the store, which the provider bills |
//! | `leat_store_request_duration_seconds` | histogram | `operation` | time until the store responds |
//! | `leat_store_throttled_total` | counter | `outcome` | requests that the store has `refused` with 503 or 429, or that the limiter has `delayed` or left `unsent` |
//! | `leat_commits_total` | counter | `outcome` | `committed`; `journaled`, in the journal of this server; `conflict`; `indefinite`; `failed` |
//! | `leat_commit_batches` | histogram | | batches in one commit |
//! | `leat_commit_records` | histogram | | records in one commit |
//! | `leat_event_appends_total` | counter | `outcome` | appends of events: `stored`, `repeated`, `condition_failed`, `conflict`, `failed` |
//! | `leat_index_segments_total` | counter | `outcome` | segments of event indexes that were `written`, or found `absent` or `damaged` |
//! | `leat_states_total` | counter | `outcome` | saved states that were `found`, `absent`, `erased`, `damaged` or `failed` to load, and that were `saved` or `refused` |
//! | `leat_feed_events_total` | counter | | events that this process has added to feeds |
//! | `leat_feed_delay_seconds` | summary | | age of the oldest change in each append to a feed |
//! | `leat_feed_obstacles` | gauge | `container`, `stream`, `remedy` | 1 while this process cannot add the changes of a stream to its feed |
//! | `leat_subscription_lag_seconds` | gauge | | highest lag of a subscription that is not paused, at the last sweep |
//! | `leat_subscription_parked_events` | gauge | | events that all subscriptions had parked, at the last sweep |
//! | `leat_subscription_deliveries_total` | counter | `outcome` | attempts of subscriptions: `delivered` or `failed`; and events that were `parked` |
//! | `leat_sweep_lag_seconds` | gauge | | longest time that work of the last sweep had been due |
//! | `leat_sweep_objects_removed_total` | counter | | objects removed by sweeps of this process |
//! | `leat_sweep_failures_total` | counter | | streams that a sweep could not process; the next sweep retries them |
//! | `leat_memory_held_bytes` | gauge | | memory held for clients: request bodies, queued appends, responses |
//! | `leat_cache_requests_total` | counter | `cache`, `result` | `manifest`, `container`, `page`, `chunk`; `hit` or `miss` |

pub(crate) mod frequent;
pub mod traces;

use std::io;

use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::{
    Layer as _, fmt, layer::SubscriberExt as _, registry, util::SubscriberInitExt as _,
};

use crate::runtime::telemetry::traces::Traces;

pub(crate) const HTTP_REQUESTS: &str = "leat_http_requests_total";
pub(crate) const HTTP_REQUEST_DURATION: &str = "leat_http_request_duration_seconds";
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
pub(crate) const SUBSCRIPTION_LAG: &str = "leat_subscription_lag_seconds";
pub(crate) const SUBSCRIPTION_PARKED: &str = "leat_subscription_parked_events";
pub(crate) const SUBSCRIPTION_DELIVERIES: &str = "leat_subscription_deliveries_total";
pub(crate) const SWEEP_LAG: &str = "leat_sweep_lag_seconds";
pub(crate) const SWEEP_OBJECTS_REMOVED: &str = "leat_sweep_objects_removed_total";
pub(crate) const SWEEP_FAILURES: &str = "leat_sweep_failures_total";
pub(crate) const MEMORY_HELD: &str = "leat_memory_held_bytes";
pub(crate) const CACHE_REQUESTS: &str = "leat_cache_requests_total";

/// Target of the log of deletions and changes.
pub(crate) const AUDIT: &str = "leat::audit";

/// Counts a cache lookup.
pub fn count_cache(cache: &'static str, hit: bool) {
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

/// Upper bounds of histogram buckets for durations, in seconds.
const BUCKETS_SECONDS: [f64; 16] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.02, 0.035, 0.05, 0.075, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
    10.0,
];

/// Upper bounds of histogram buckets for the size of a commit.
const BUCKETS_COUNTS: [f64; 13] = [
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1_000.0, 4_000.0, 16_000.0,
];

/// Format of the log and of reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OutputFormat {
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

/// The library that logs whole requests, with tokens and encryption keys, at the level `trace`.
const LOGS_REQUESTS: &str = "lambda_runtime";

/// Modules that have moved: the path in an earlier release, and the current path. A filter may name either.
const MOVED_MODULES: &[(&str, &str)] = &[
    ("leat::api::s2::error", "leat::api::v1::error"),
    ("leat::cpu", "leat::runtime::cpu"),
    ("leat::engine::append::combine", "leat::engine::contention"),
    ("leat::engine::append::inbox", "leat::engine::contention"),
    (
        "leat::engine::query::segments",
        "leat::engine::query::segment_object",
    ),
    ("leat::engine::versions::journal", "leat::engine::journal"),
    ("leat::engine::versions::places", "leat::engine::places"),
    ("leat::freeze", "leat::runtime::freeze"),
    ("leat::inspect", "leat::tools::inspect"),
    ("leat::memory", "leat::runtime::memory"),
    ("leat::recover", "leat::tools::recover"),
    ("leat::repair", "leat::tools::repair"),
    ("leat::root_token", "leat::config::root_token"),
    ("leat::setup", "leat::tools::setup"),
    ("leat::stores", "leat::config::stores"),
    ("leat::telemetry", "leat::runtime::telemetry"),
    ("leat::timeout", "leat::runtime::timeout"),
    ("leat::tools::backup", "leat::backup"),
    ("leat::transfer", "leat::tools::transfer"),
];

/// Whether `filter` is a valid value of `--log`.
#[must_use]
pub fn is_filter(filter: &str) -> bool {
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
            Some((module, text)) if module.starts_with(LOGS_REQUESTS) => {
                modules.push((module, level(text)?.min(LevelFilter::DEBUG)));
            }
            Some((module, text)) => modules.push((module, level(text)?)),
            None => default = level(part)?,
        }
    }
    // These defaults go first, so that the user's filter can override them.
    if default != LevelFilter::OFF || modules.iter().any(|(_, level)| *level != LevelFilter::OFF) {
        modules.insert(0, (AUDIT, LevelFilter::INFO));
    }
    modules.insert(0, (LOGS_REQUESTS, default.min(LevelFilter::DEBUG)));
    let quiet = if default <= LevelFilter::INFO {
        &QUIET_LIBRARIES[..]
    } else {
        &[]
    };
    let quiet = quiet
        .iter()
        .map(|(library, level)| (*library, (*level).min(default)));
    let modules = with_current_paths(&modules);
    let filter = Targets::new()
        .with_default(default)
        .with_targets(quiet)
        .with_targets(modules);
    Some(filter.with_target(traces::TARGET, LevelFilter::OFF))
}

/// Adds the current paths of the moved modules that a filter selects by their earlier paths.
fn with_current_paths(modules: &[(&str, LevelFilter)]) -> Vec<(String, LevelFilter)> {
    let mut all: Vec<_> = modules
        .iter()
        .map(|(module, level)| ((*module).to_owned(), *level))
        .collect();
    // If a path gets two levels, the last one wins. So the more specific path must come later.
    all.sort_by_key(|(module, _)| module.len());
    let moved = |(module, level): (String, LevelFilter)| {
        let current = MOVED_MODULES.iter().filter_map(|(earlier, current)| {
            match module.strip_prefix(earlier) {
                Some(rest) => Some(format!("{current}{rest}")),
                // A filter matches any start of a path: `leat::store` selects `leat::stores`, too.
                None => (earlier.starts_with(&module) && !current.starts_with(&module))
                    .then(|| (*current).to_owned()),
            }
        });
        let mut paths: Vec<_> = current.collect();
        paths.push(module);
        paths.into_iter().map(move |path| (path, level))
    };
    all.into_iter().flat_map(moved).collect()
}

/// Starts the log on stderr, and traces if there is a collector for them. Call it once per process.
pub fn start_log(
    format: OutputFormat,
    filter: &str,
    otlp_endpoint: Option<&str>,
) -> Result<Option<Traces>, Error> {
    let failed = |source| Error {
        part: "the log",
        source,
    };
    let filter = parse_filter(filter).ok_or_else(|| failed("the filter is invalid".into()))?;
    // By default, the layer reports a failed write (a full disk, a closed pipe) on stderr, and panics when that fails,
    // too.
    let layer = fmt::layer()
        .with_writer(io::stderr)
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
            .with(filter)
            .try_init()
            .map_err(|error| failed(error.into()))?;
        return Ok(None);
    };
    let traces = Traces::start(endpoint).map_err(|source| Error {
        part: "the traces",
        source,
    })?;
    let log = layer.with_filter(filter);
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
pub fn start_metrics() -> Result<PrometheusHandle, Error> {
    builder()
        .and_then(|builder| builder.install_recorder())
        .inspect(|_| frequent::keep_handles())
        .map_err(|source| Error {
            part: "the metrics",
            source: source.into(),
        })
}

fn builder() -> Result<PrometheusBuilder, metrics_exporter_prometheus::BuildError> {
    PrometheusBuilder::new()
        .set_buckets_for_metric(
            Matcher::Full(HTTP_REQUEST_DURATION.to_owned()),
            &BUCKETS_SECONDS,
        )?
        .set_buckets_for_metric(
            Matcher::Full(STORE_REQUEST_DURATION.to_owned()),
            &BUCKETS_SECONDS,
        )?
        .set_buckets_for_metric(Matcher::Full(COMMIT_BATCHES.to_owned()), &BUCKETS_COUNTS)?
        .set_buckets_for_metric(Matcher::Full(COMMIT_RECORDS.to_owned()), &BUCKETS_COUNTS)
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn histograms_are_rendered_as_buckets() {
        let recorder = builder().expect("the buckets are valid").build_recorder();
        metrics::with_local_recorder(&recorder, || {
            metrics::histogram!(STORE_REQUEST_DURATION, "operation" => "get").record(0.03);
            count_cache("page", true);
        });
        let text = recorder.handle().render();
        let bucket = r#"leat_store_request_duration_seconds_bucket{operation="get",le="0.035"} 1"#;
        assert!(text.contains(bucket), "{text}");
        assert!(
            text.contains(r#"leat_cache_requests_total{cache="page",result="hit"} 1"#),
            "{text}"
        );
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
    fn a_filter_may_name_a_module_by_its_path_in_an_earlier_release() {
        let logs = |filter: &str, module| {
            parse_filter(filter)
                .expect("the filter is valid")
                .would_enable(module, &Level::INFO)
        };
        for filter in [
            "leat::backup=info",
            "leat::tools::backup::run=info",
            "leat::tools::backup=info",
        ] {
            assert!(logs(filter, "leat::backup::run"), "{filter}");
            assert!(!logs(filter, "leat::tools::repair"), "{filter}");
        }
        assert!(logs("leat::store=info", "leat::config::stores"));
        assert!(!logs(
            "leat::stores=off,leat::store=info",
            "leat::config::stores"
        ));
        assert!(!logs(
            "info,leat::telemetry=off",
            "leat::runtime::telemetry::traces"
        ));
    }

    #[test]
    fn no_filter_logs_whole_requests() {
        for filter in [
            "trace",
            "lambda_runtime=trace",
            "off,lambda_runtime::layers=trace",
            "debug",
        ] {
            let parsed = parse_filter(filter).expect("the filter is valid");
            let logs = |level| parsed.would_enable("lambda_runtime::layers::api_response", level);
            assert!(logs(&Level::DEBUG) && !logs(&Level::TRACE), "{filter}");
        }
        let quiet = parse_filter("trace,lambda_runtime=info").expect("the filter is valid");
        assert!(!quiet.would_enable("lambda_runtime", &Level::DEBUG));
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
