//! The metrics in the text format of Prometheus: their help texts, histogram buckets and first values.
//!
//! `docs/design/telemetry.md` lists the labels, and `infra/prometheus` has the alerts that rely on these metrics.

use std::sync::atomic::{AtomicBool, Ordering};

use metrics::{counter, describe_counter, describe_gauge, describe_histogram, gauge};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};

use crate::runtime::telemetry::{
    CACHE_REQUESTS, CERTIFICATE_EXPIRY, CERTIFICATE_START, COMMIT_BATCHES, COMMIT_RECORDS, COMMITS,
    CONNECTIONS_FULL, EVENT_APPENDS, FEED_DELAY, FEED_EVENTS, FEED_OBSTACLES, FEED_TIMEOUTS,
    FORWARDED_REQUESTS, HTTP_REQUEST_DURATION, HTTP_REQUESTS, INDEX_SEGMENTS, LOG_LINES_DROPPED,
    MEMORY_HELD, REQUEST_FAILURES, START_TIME, STATES, STORE_REQUEST_DURATION, STORE_REQUESTS,
    STORE_THROTTLED, SUBSCRIPTION_DELIVERIES, SUBSCRIPTION_EXPIRED, SUBSCRIPTION_LAG,
    SUBSCRIPTION_PARKED, SWEEP_FAILURES, SWEEP_LAG, SWEEP_LAST_SUCCESS, SWEEP_OBJECTS_REMOVED,
    SWEEPS, WORST_LAG, WORST_LOST, WORST_PARKED,
};
use crate::types::access::Mode;

/// Upper bounds of histogram buckets for durations, in seconds.
const BUCKETS_SECONDS: [f64; 16] = [
    0.0005, 0.001, 0.0025, 0.005, 0.01, 0.02, 0.035, 0.05, 0.075, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
    10.0,
];

/// Upper bounds of histogram buckets for the size of a commit.
const BUCKETS_COUNTS: [f64; 13] = [
    1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1_000.0, 4_000.0, 16_000.0,
];

/// Whether the next scrape must warn that this server does not sweep.
static WARNS_OF_NO_SWEEPS: AtomicBool = AtomicBool::new(false);

pub(super) fn builder() -> Result<PrometheusBuilder, BuildError> {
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

/// Gives each metric its help text.
pub(super) fn describe() {
    describe_counters();
    describe_gauges();
    describe_histograms();
}

fn describe_counters() {
    describe_counter!(HTTP_REQUESTS, "Responses to clients.");
    describe_counter!(
        REQUEST_FAILURES,
        "Failed requests, including those that fail inside a response with the status 200."
    );
    describe_counter!(FORWARDED_REQUESTS, "Requests passed to another server.");
    describe_counter!(
        STORE_REQUESTS,
        "Requests to the store, which its provider bills."
    );
    describe_counter!(
        STORE_THROTTLED,
        "Requests to the store that throttling has affected."
    );
    describe_counter!(COMMITS, "Attempts to commit a change of a stream.");
    describe_counter!(EVENT_APPENDS, "Appends of events.");
    describe_counter!(
        INDEX_SEGMENTS,
        "Segments of event indexes that were written, or found absent or damaged."
    );
    describe_counter!(STATES, "Reads and writes of saved states.");
    describe_counter!(FEED_EVENTS, "Events that this process has added to feeds.");
    describe_counter!(
        SUBSCRIPTION_DELIVERIES,
        "Attempts to deliver, and events that were parked."
    );
    describe_counter!(SWEEPS, "Sweeps of this process that have ended.");
    describe_counter!(
        SWEEP_OBJECTS_REMOVED,
        "Objects removed by the sweeps of this process."
    );
    describe_counter!(
        SWEEP_FAILURES,
        "Streams, feeds and subscriptions that a sweep could not process."
    );
    describe_counter!(CACHE_REQUESTS, "Lookups in caches.");
    describe_counter!(
        LOG_LINES_DROPPED,
        "Lines that a slow or failed log has lost."
    );
    describe_counter!(
        FEED_TIMEOUTS,
        "Reads of feeds that have failed because a collection took too long."
    );
    describe_counter!(
        SUBSCRIPTION_EXPIRED,
        "Trimmed or expired events that subscriptions have passed without a delivery."
    );
    describe_counter!(
        CONNECTIONS_FULL,
        "Time in which this server could accept no further connection."
    );
}

fn describe_gauges() {
    describe_gauge!(
        FEED_OBSTACLES,
        "1 while this process cannot add the changes of a stream to its feed."
    );
    describe_gauge!(
        SUBSCRIPTION_LAG,
        "Highest lag of a running subscription at the last sweep."
    );
    describe_gauge!(
        SUBSCRIPTION_PARKED,
        "Parked events of all subscriptions at the last sweep."
    );
    describe_gauge!(
        WORST_LAG,
        "Lag of the subscriptions with the highest lag at the last sweep."
    );
    describe_gauge!(
        WORST_PARKED,
        "Parked events of the subscriptions that had the most at the last sweep."
    );
    describe_gauge!(
        SWEEP_LAST_SUCCESS,
        "Unix time at which the last successful sweep of this process ended, or 0."
    );
    describe_gauge!(
        SWEEP_LAG,
        "How long the oldest work was overdue at the last sweep."
    );
    describe_gauge!(
        MEMORY_HELD,
        "Memory held for clients: request bodies, queued appends and responses."
    );
    describe_gauge!(
        WORST_LOST,
        "Undelivered events that were gone at the last sweep, for the subscriptions with the most."
    );
    describe_gauge!(START_TIME, "Unix time at which this server has started.");
    describe_gauge!(
        CERTIFICATE_START,
        "Unix time from which on the TLS certificate is valid."
    );
    describe_gauge!(
        CERTIFICATE_EXPIRY,
        "Unix time at which the TLS certificate expires."
    );
}

fn describe_histograms() {
    describe_histogram!(
        HTTP_REQUEST_DURATION,
        "Time until the headers of a response."
    );
    describe_histogram!(STORE_REQUEST_DURATION, "Time until the store responds.");
    describe_histogram!(COMMIT_BATCHES, "Batches in one commit.");
    describe_histogram!(COMMIT_RECORDS, "Records in one commit.");
    describe_histogram!(
        FEED_DELAY,
        "Age of the oldest change in each append to a feed."
    );
}

/// Creates the series that alerts use. If a counter began with its first failure, `increase()` would miss that failure.
pub(super) fn start_at_zero(mode: Mode) {
    for cause in ["internal", "unavailable", "memory", "token_expired"] {
        counter!(REQUEST_FAILURES, "cause" => cause).increment(0);
    }
    for operation in [
        "get",
        "get_range",
        "put",
        "create",
        "replace",
        "copy",
        "delete",
        "list",
    ] {
        for outcome in ["ok", "refused", "indefinite"] {
            counter!(STORE_REQUESTS, "operation" => operation, "outcome" => outcome).increment(0);
        }
    }
    for outcome in ["refused", "delayed", "unsent", "over_budget"] {
        counter!(STORE_THROTTLED, "outcome" => outcome).increment(0);
    }
    for outcome in ["delivered", "failed", "parked"] {
        counter!(SUBSCRIPTION_DELIVERIES, "outcome" => outcome).increment(0);
    }
    for outcome in ["succeeded", "incomplete", "failed"] {
        counter!(SWEEPS, "outcome" => outcome).increment(0);
    }
    for kind in ["audit", "other"] {
        counter!(LOG_LINES_DROPPED, "kind" => kind).increment(0);
    }
    for name in [
        SWEEP_FAILURES,
        SUBSCRIPTION_EXPIRED,
        FEED_TIMEOUTS,
        CONNECTIONS_FULL,
    ] {
        counter!(name).increment(0);
    }
    // The alert for missing sweeps needs this series. A read-only server cannot sweep, so it must not raise that alert.
    if mode == Mode::Write {
        gauge!(SWEEP_LAST_SUCCESS).set(0.0);
    }
}

/// Makes the first scrape log why the metrics show no sweeps. The setting is right if another process sweeps, so a
/// server whose metrics nobody watches stays quiet.
pub(crate) fn note_sweeps_are_off() {
    WARNS_OF_NO_SWEEPS.store(true, Ordering::Relaxed);
}

/// Renders the metrics of `handle`, and the gauges that `set_gauges` sets for this scrape only.
///
/// A recorder never forgets a series. So gauges whose labels come and go get a recorder of their own for each scrape.
pub(crate) fn scrape(handle: &PrometheusHandle, set_gauges: impl FnOnce()) -> String {
    if WARNS_OF_NO_SWEEPS.swap(false, Ordering::Relaxed) {
        tracing::warn!(
            "this server does not sweep, because --sweep-interval-ms is 0: another process must remove old data and report the lag of subscriptions"
        );
    }
    let lasting = handle.render();
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        describe();
        set_gauges();
    });
    lasting + &recorder.handle().render()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::telemetry;

    #[test]
    fn histograms_are_rendered_as_buckets() {
        let recorder = builder().expect("the buckets are valid").build_recorder();
        metrics::with_local_recorder(&recorder, || {
            metrics::histogram!(STORE_REQUEST_DURATION, "operation" => "get").record(0.03);
            telemetry::count_cache("page", true);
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
    fn each_metric_has_a_help_text() {
        let names = include_str!("mod.rs")
            .split('"')
            .filter(|text| text.starts_with("leat_"));
        let recorder = builder().unwrap().build_recorder();
        metrics::with_local_recorder(&recorder, describe);
        for name in names {
            metrics::with_local_recorder(&recorder, || gauge!(name).set(1.0));
            let text = recorder.handle().render();
            assert!(text.contains(&format!("# HELP {name} ")), "{name}");
        }
    }

    #[test]
    fn a_gauge_of_one_scrape_is_gone_in_the_next() {
        let handle = builder().unwrap().build_recorder().handle();
        let text = scrape(&handle, || {
            gauge!(WORST_LAG, "subscription" => "mails").set(1.0);
        });
        assert!(text.contains("# HELP") && text.contains("mails"), "{text}");
        assert_eq!(scrape(&handle, || {}), "");
    }
}
