//! Request ids, the request log and request metrics.
//!
//! Each request gets an id, which its response, its log lines and any server that it is forwarded to repeat. Labels have
//! the route instead of the path, so that clients can neither create metrics without limit nor put names into them.

use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use axum::extract::{MatchedPath, Request};
use axum::response::Response;
use data_encoding::HEXLOWER;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use metrics::{Counter, Histogram};
use parking_lot::RwLock;
use tracing::Span;

use crate::api::http::respond::REQUEST_ID;
use crate::runtime::telemetry::traces::{self, Parent};
use crate::runtime::telemetry::{HTTP_REQUEST_DURATION, HTTP_REQUESTS};
use crate::types::time::monotonic;

/// Longest request id that is accepted from a client.
const REQUEST_ID_BYTES_MAX: usize = 64;

const TRACE_PARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACE_STATE: HeaderName = HeaderName::from_static("tracestate");

/// Route label of requests without a route.
const NO_ROUTE: &str = "none";

/// Who may send a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Anybody, even if the server has a root token.
    Public,
    /// Only clients that pass the authentication.
    Clients,
}

/// What the log keeps of a request until its response.
pub(crate) struct LogEntry {
    started: Instant,
    id: HeaderValue,
    method: &'static str,
    matched: Option<MatchedPath>,
    is_public: bool,
    /// The span that is exported to OpenTelemetry.
    trace: Span,
    span: Span,
}

impl LogEntry {
    /// The span in which the request must run, so that its log lines have its id.
    pub(crate) fn span(&self) -> Span {
        self.span.clone()
    }
}

/// Logs and counts requests.
#[derive(Default)]
pub(crate) struct RequestLog {
    /// Handles of the metrics. Finding them in the recorder would take several allocations for each request.
    series: RwLock<Vec<Series>>,
    /// Ids are keyed hashes of a counter, because random bytes would take a system call for each request.
    id_key: RandomState,
    requests: AtomicU64,
}

/// The metrics of one combination of labels.
struct Series {
    code: u16,
    method: &'static str,
    route: String,
    requests: Counter,
    durations: Histogram,
}

impl RequestLog {
    /// Returns the client's id if it is valid, otherwise a new one.
    fn request_id(&self, headers: &HeaderMap) -> HeaderValue {
        let given = headers.get(REQUEST_ID).filter(|value| {
            (1..=REQUEST_ID_BYTES_MAX).contains(&value.len())
                && value.as_bytes().iter().all(u8::is_ascii_graphic)
        });
        given.cloned().unwrap_or_else(|| {
            let id = self
                .id_key
                .hash_one(self.requests.fetch_add(1, Ordering::Relaxed));
            HeaderValue::try_from(HEXLOWER.encode(&id.to_le_bytes()))
                .expect("hexadecimal digits are valid in a header")
        })
    }

    /// Gives a request its id and its spans.
    pub(crate) fn begin(&self, request: &mut Request, audience: Audience) -> LogEntry {
        let started = monotonic();
        let id = self.request_id(request.headers());
        // A server to which the request is forwarded logs the same id.
        request.headers_mut().insert(REQUEST_ID, id.clone());
        let method = method_label(request.method());
        // No later step needs the matched path. Removing it makes room for another extension without an allocation.
        let matched = request.extensions_mut().remove::<MatchedPath>();
        let route = route_label(matched.as_ref());
        let is_public = audience == Audience::Public || request.method() == Method::OPTIONS;
        let trace = if is_public {
            Span::none()
        } else {
            traces::request(method, route, parent(request.headers()))
        };
        // At a lower level, warnings and errors would lose the id in a log that has only those.
        let span = trace.in_scope(|| {
            tracing::error_span!("request", request_id = id.to_str().unwrap_or_default())
        });
        let span = if span.is_disabled() {
            trace.clone()
        } else {
            span
        };
        LogEntry {
            started,
            id,
            method,
            matched,
            is_public,
            trace,
            span,
        }
    }

    /// Adds the request id to a response, and logs and counts the response.
    ///
    /// Requests that anybody can send are only logged at level `debug`, because they could fill the disk.
    pub(crate) fn finish(&self, entry: LogEntry, response: &mut Response) {
        response.headers_mut().insert(REQUEST_ID, entry.id);

        let method = entry.method;
        let route = route_label(entry.matched.as_ref());
        let elapsed = entry.started.elapsed();
        let code = response.status().as_u16();
        let duration_ms = milliseconds(elapsed);
        traces::record_status(&entry.trace, code);
        entry.span.in_scope(|| {
            if entry.is_public || response.status() == StatusCode::UNAUTHORIZED {
                tracing::debug!(method, route, code, duration_ms, "request finished");
            } else {
                tracing::info!(method, route, code, duration_ms, "request finished");
            }
        });
        self.count(code, method, route, elapsed);
    }

    fn count(&self, code: u16, method: &'static str, route: &str, elapsed: Duration) {
        let count = |series: &Series| {
            series.requests.increment(1);
            series.durations.record(elapsed);
        };
        if let Some(series) = self.series.read().iter().find(|series| {
            series.code == code && series.method == method && &*series.route == route
        }) {
            return count(series);
        }
        let labels = [
            ("route", route.to_owned()),
            ("method", method.to_owned()),
            ("code", code.to_string()),
        ];
        let requests = metrics::counter!(HTTP_REQUESTS, &labels);
        let durations = metrics::histogram!(HTTP_REQUEST_DURATION, &labels);
        let series = Series {
            code,
            method,
            route: route.to_owned(),
            requests,
            durations,
        };
        count(&series);
        self.series.write().push(series);
    }
}

fn route_label(matched: Option<&MatchedPath>) -> &str {
    matched.map_or(NO_ROUTE, MatchedPath::as_str)
}

/// The span of the client, if it has one.
fn parent(headers: &HeaderMap) -> Parent<'_> {
    let text = |name: HeaderName| {
        headers
            .get(name)
            .and_then(|value: &HeaderValue| value.to_str().ok())
    };
    Parent {
        parent: text(TRACE_PARENT),
        state: text(TRACE_STATE),
    }
}

/// A duration in milliseconds, rounded to microseconds.
fn milliseconds(elapsed: Duration) -> f64 {
    (elapsed.as_secs_f64() * 1e6).round() / 1e3
}

/// The method as a metric label. Clients can send any method, but the number of labels must be limited.
fn method_label(method: &Method) -> &'static str {
    match method.as_str() {
        "GET" => "GET",
        "HEAD" => "HEAD",
        "POST" => "POST",
        "PUT" => "PUT",
        "PATCH" => "PATCH",
        "DELETE" => "DELETE",
        "OPTIONS" => "OPTIONS",
        _ => "other",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_valid_request_id_is_kept_and_an_invalid_one_is_replaced() {
        let log = RequestLog::default();
        let choose = |given: &[u8]| {
            let headers =
                HeaderMap::from_iter([(REQUEST_ID, HeaderValue::from_bytes(given).unwrap())]);
            log.request_id(&headers)
        };
        for good in ["a", "3f2a-7", &"x".repeat(64)] {
            assert_eq!(choose(good.as_bytes()), good);
        }
        for bad in ["", "a b", "a\tb", "é", &"x".repeat(65)] {
            assert_eq!(choose(bad.as_bytes()).len(), 16, "{bad}");
        }
        assert_ne!(choose(b""), choose(b""));
    }

    #[test]
    fn durations_are_logged_in_microseconds() {
        for (nanos, expected) in [
            (0, "0"),
            (1_499, "0.001"),
            (1_234_567, "1.235"),
            (90_000_000_000, "90000"),
        ] {
            assert_eq!(
                milliseconds(Duration::from_nanos(nanos)).to_string(),
                expected
            );
        }
    }
}
