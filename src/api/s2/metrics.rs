//! Handlers for metrics: what clients have done, what is stored, and what the store costs.
//!
//! A request names a *set* of metrics and a period, and tables in this file map each set to the counters of
//! `service/usage`. Processes write their counts at intervals and lose them in a crash, so the figures lag and can be
//! too low. Costs are estimates. See `docs/design/usage.md`.

use std::ops::Range;

use axum::{extract::State, response::Response};
use http::{StatusCode, Uri};

use crate::api::http::request::uri::{self, echo};
use crate::api::http::respond::json;
use crate::api::http::security::access::{Access, Visible};
use crate::api::s2::wire::metrics::{Metric, Metrics, Points, Unit};
use crate::api::state::Api;
use crate::api::v1::error::{Code, Error, Result};
use crate::api::v1::extract::Query;
use crate::service::Service;
use crate::service::usage::{History, Scope};
use crate::types::access::Operation;
use crate::types::error::Invalid;
use crate::types::name::{ContainerName, StreamName};
use crate::types::usage::{Counter, Interval};

/// Longest period of a request.
const PERIOD_SECS_MAX: u64 = 90 * 24 * 60 * 60;
/// How far a period may reach into the future, because clocks differ.
const FUTURE_SECS_MAX: u64 = 60;

struct Set {
    name: &'static str,
    shows: SetContent,
    /// Supported intervals, the default first.
    intervals: &'static [Interval],
}

/// What a set of metrics shows.
#[derive(Clone, Copy)]
enum SetContent {
    /// Names of the basins and buckets that were in use.
    Active,
    /// Sums of these counters.
    Sums(fn(Counter) -> bool, Unit),
    /// Stored bytes.
    Storage,
    /// Costs of the store.
    Costs,
}

const MINUTES: &[Interval] = &[Interval::Minute, Interval::Hour, Interval::Day];
const HOURS: &[Interval] = &[Interval::Hour, Interval::Minute, Interval::Day];

const COSTS: Set = Set {
    name: "estimated-billable-usage",
    shows: SetContent::Costs,
    intervals: &[Interval::Hour, Interval::Day],
};

const OF_ACCOUNT: &[Set] = &[
    Set {
        name: "active-basins",
        shows: SetContent::Active,
        intervals: HOURS,
    },
    Set {
        name: "account-ops",
        shows: SetContent::Sums(Counter::is_account_operation, Unit::Operations),
        intervals: HOURS,
    },
    COSTS,
];

const OF_BASIN: &[Set] = &[
    Set {
        name: "storage",
        shows: SetContent::Storage,
        intervals: &[Interval::Hour],
    },
    Set {
        name: "append-ops",
        shows: SetContent::Sums(is_append, Unit::Operations),
        intervals: MINUTES,
    },
    Set {
        name: "read-ops",
        shows: SetContent::Sums(is_read, Unit::Operations),
        intervals: MINUTES,
    },
    Set {
        name: "append-throughput",
        shows: SetContent::Sums(is_appended, Unit::Bytes),
        intervals: MINUTES,
    },
    Set {
        name: "read-throughput",
        shows: SetContent::Sums(|counter| counter == Counter::ReadBytes, Unit::Bytes),
        intervals: MINUTES,
    },
    Set {
        name: "basin-ops",
        shows: SetContent::Sums(Counter::is_basin_operation, Unit::Operations),
        intervals: HOURS,
    },
    // An addition of Leat: S2 reports costs only for the whole account.
    COSTS,
];

const OF_STREAM: &[Set] = &[Set {
    name: "storage",
    shows: SetContent::Storage,
    intervals: &[Interval::Minute],
}];

fn is_append(counter: Counter) -> bool {
    matches!(counter, Counter::StandardAppends | Counter::ExpressAppends)
}

fn is_appended(counter: Counter) -> bool {
    matches!(counter, Counter::StandardBytes | Counter::ExpressBytes)
}

fn is_read(counter: Counter) -> bool {
    matches!(counter, Counter::UnaryReads | Counter::StreamingReads)
}

/// Checked parameters of a request.
struct Request {
    shows: SetContent,
    /// In seconds since the Unix epoch.
    period: Range<u64>,
    interval: Interval,
}

impl Request {
    /// Parses the query. `now_secs` is the time of the store.
    fn parse(query: &uri::Query, sets: &'static [Set], now_secs: u64) -> Result<Self> {
        let known = |names: Vec<&str>| {
            names
                .iter()
                .map(|name| format!("`{name}`"))
                .collect::<Vec<_>>()
                .join(", ")
        };
        let sets_known = || known(sets.iter().map(|set| set.name).collect());
        let bad_query = |why: String| Error::new(Code::BadQuery, why);
        let name = query.text("set")?.ok_or_else(|| {
            bad_query(format!(
                "query parameter `set` is missing; it must be one of {}",
                sets_known()
            ))
        })?;
        let set = sets.iter().find(|set| set.name == name).ok_or_else(|| {
            bad_query(format!(
                "query parameter `set` must be one of {}, got `{}`",
                sets_known(),
                echo(&name)
            ))
        })?;
        let interval = query.text("interval")?.map(|name| {
            let interval = Interval::ALL
                .into_iter()
                .find(|interval| interval.as_str() == name);
            interval.ok_or_else(|| {
                let all = known(Interval::ALL.map(Interval::as_str).to_vec());
                bad_query(format!(
                    "query parameter `interval` must be one of {all}, got `{}`",
                    echo(&name)
                ))
            })
        });
        let start = query.u32("start")?;
        let end = query.u32("end")?;
        let interval = interval.transpose()?;
        let (Some(start), Some(end)) = (start, end) else {
            return Err(Error::invalid(format!(
                "query parameters `start` and `end` are required for the set `{name}`, in seconds since 1970"
            )));
        };
        let period = check_period(start.into()..end.into(), now_secs)?;
        let interval = interval
            .or(set.intervals.first().copied())
            .unwrap_or(Interval::Hour);
        if !set.intervals.contains(&interval) {
            let supported = known(
                set.intervals
                    .iter()
                    .map(|interval| interval.as_str())
                    .collect(),
            );
            return Err(Error::invalid(format!(
                "`interval` must be one of {supported} for the set `{name}`, got `{}`",
                interval.as_str()
            )));
        }
        Ok(Self {
            shows: set.shows,
            period,
            interval,
        })
    }
}

fn check_period(period: Range<u64>, now_secs: u64) -> Result<Range<u64>> {
    let Range { start, end } = period;
    if end < start {
        return Err(Error::invalid(format!(
            "`end` must not be before `start`, got {end} and {start}"
        )));
    }
    if end > now_secs + FUTURE_SECS_MAX {
        return Err(Error::invalid(format!(
            "`end` must be at most {FUTURE_SECS_MAX} s in the future, got {end}; the time is {now_secs}"
        )));
    }
    if end - start > PERIOD_SECS_MAX {
        let days = (end - start).div_ceil(86_400);
        let days_max = PERIOD_SECS_MAX / 86_400;
        return Err(Error::invalid(format!(
            "`start` and `end` must be at most {days_max} days apart, got {days} days"
        )));
    }
    Ok(period)
}

/// `GET /v1/metrics`
pub(crate) async fn account(
    State(api): State<Api>,
    access: Access,
    Query(query): Query,
) -> Result<Response> {
    let service = access.account(Operation::AccountMetrics)?;
    let request = Request::parse(&query, OF_ACCOUNT, now_secs(&api))?;
    usage(&access, service, Scope::Store, request, now_secs(&api)).await
}

/// `GET /v1/metrics/{basin}`
pub(crate) async fn basin(
    State(api): State<Api>,
    access: Access,
    uri: Uri,
    Query(query): Query,
) -> Result<Response> {
    let name = container(&uri)?;
    let service = access.basin(Operation::BasinMetrics, name.clone())?;
    let request = Request::parse(&query, OF_BASIN, now_secs(&api))?;
    usage(
        &access,
        service,
        Scope::Container(name.as_str().to_owned()),
        request,
        now_secs(&api),
    )
    .await
}

/// `GET /v1/metrics/{basin}/{stream}`
pub(crate) async fn stream(
    State(api): State<Api>,
    access: Access,
    uri: Uri,
    Query(query): Query,
) -> Result<Response> {
    let name = container(&uri)?;
    let stream = StreamName::try_from(segment(&uri, 3)?.as_str()).map_err(bad_path)?;
    let (service, stream) = access.stream(&[Operation::StreamMetrics], name.clone(), &stream)?;
    let Request { period, .. } = Request::parse(&query, OF_STREAM, now_secs(&api))?;
    let usage = service.metering().query();
    let view = service.feeds().view();
    let sizes = usage
        .stream_sizes(view, name.as_str(), &stream, period)
        .await?;
    Ok(respond(storage(sizes.into_iter()).into_iter().collect()))
}

fn now_secs(api: &Api) -> u64 {
    api.options.clock.now_ms() / 1_000
}

fn bad_path(Invalid(why): Invalid) -> Error {
    Error::new(Code::BadPath, why)
}

fn segment(uri: &Uri, index: usize) -> Result<String> {
    uri::path_segment(uri.path(), index).map_err(|why| {
        Error::new(
            Code::BadPath,
            format!("the name in the path cannot be decoded: {why}"),
        )
    })
}

/// The name of a basin or bucket in the path.
fn container(uri: &Uri) -> Result<ContainerName> {
    ContainerName::try_from(segment(uri, 2)?.as_str()).map_err(bad_path)
}

async fn usage(
    access: &Access,
    service: &Service,
    scope: Scope,
    request: Request,
    now_secs: u64,
) -> Result<Response> {
    let Request {
        shows,
        period,
        interval,
    } = request;
    let history = service
        .metering()
        .query()
        .usage(scope, period, interval)
        .await?;
    Ok(respond(match shows {
        SetContent::Active => {
            let visible = Visible::basins(access);
            let active = history
                .active()
                .into_iter()
                .filter(|name| visible.shown(name).is_some());
            let values = active.map(ToOwned::to_owned).collect();
            vec![Metric::Label {
                name: "active_basins",
                values,
            }]
        }
        SetContent::Sums(selects, unit) => sums(&history, selects, unit),
        SetContent::Storage => storage(history.sizes()).into_iter().collect(),
        SetContent::Costs => {
            let costs = service.metering().prices().costs(&history, now_secs);
            let series = costs.into_iter().map(|(name, points)| {
                Metric::sums(name, Unit::Usd, interval, points.into_iter().collect())
            });
            series.collect()
        }
    }))
}

/// One series for each selected counter with an amount above 0.
fn sums(history: &History, selects: fn(Counter) -> bool, unit: Unit) -> Vec<Metric> {
    let series = Counter::ALL
        .iter()
        .copied()
        .filter(|counter| selects(*counter))
        .map(|counter| {
            let amounts = history.amounts().iter();
            let points = amounts.filter_map(|(start_secs, counts)| {
                Some((*start_secs, *counts.get(&counter)? as f64))
            });
            let points: Points = points.filter(|(_, amount)| *amount > 0.0).collect();
            Metric::sums(counter.as_str(), unit, history.interval(), points)
        });
    series.filter(|metric| !metric.is_empty()).collect()
}

fn storage(sizes: impl Iterator<Item = (u64, u64)>) -> Option<Metric> {
    let values: Points = sizes
        .map(|(start_secs, bytes)| (start_secs, bytes as f64))
        .collect();
    (!values.is_empty()).then_some(Metric::Gauge {
        name: "storage",
        unit: Unit::Bytes,
        values,
    })
}

fn respond(values: Vec<Metric>) -> Response {
    json(StatusCode::OK, &Metrics { values })
}
