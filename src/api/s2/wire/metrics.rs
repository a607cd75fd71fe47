//! The JSON of the S2 API's responses with metrics (*pure*).
//!
//! S2's clients parse the names of these variants and fields, so renaming one breaks them. Times are in seconds here,
//! unlike the timestamps of records.

use serde::Serialize;

use crate::types::usage::Interval;

/// Response to a request for metrics.
#[derive(Debug, Serialize)]
pub(crate) struct Metrics {
    pub(crate) values: Vec<Metric>,
}

/// Points of a series: a time in seconds since the Unix epoch, and a value.
pub(crate) type Points = Vec<(u64, f64)>;

/// One named series, or set of names, in a response.
#[derive(Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Metric {
    /// Sums over intervals, by their start.
    Accumulation {
        name: &'static str,
        unit: Unit,
        interval: &'static str,
        values: Points,
    },
    /// Values at certain times.
    Gauge {
        name: &'static str,
        unit: Unit,
        values: Points,
    },
    /// A set of names.
    Label {
        name: &'static str,
        values: Vec<String>,
    },
}

#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Unit {
    Bytes,
    Operations,
    Usd,
}

impl Metric {
    pub(crate) fn sums(name: &'static str, unit: Unit, interval: Interval, values: Points) -> Self {
        Self::Accumulation {
            name,
            unit,
            interval: interval.as_str(),
            values,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        match self {
            Self::Accumulation { values, .. } | Self::Gauge { values, .. } => values.is_empty(),
            Self::Label { values, .. } => values.is_empty(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use s2_api::v1::metrics::{
        Metric as Theirs, MetricSetResponse, MetricUnit, TimeseriesInterval,
    };

    use super::*;

    #[test]
    fn official_clients_read_every_kind_of_metric() {
        let values = vec![
            Metric::sums(
                "total",
                Unit::Usd,
                Interval::Day,
                vec![(1_797_465_600, 0.25)],
            ),
            Metric::Gauge {
                name: "storage",
                unit: Unit::Bytes,
                values: vec![(60, 7.0)],
            },
            Metric::Label {
                name: "active_basins",
                values: vec!["demo-basin".to_owned()],
            },
        ];
        let json = serde_json::to_string(&Metrics { values }).unwrap();
        let MetricSetResponse { values } = serde_json::from_str(&json).unwrap();
        let [
            Theirs::Accumulation(sums),
            Theirs::Gauge(gauge),
            Theirs::Label(label),
        ] = &values[..]
        else {
            panic!("{values:?}")
        };
        assert_matches!(
            (&sums.unit, &sums.interval),
            (MetricUnit::Usd, TimeseriesInterval::Day)
        );
        assert_eq!(
            (&*sums.name, &*sums.values),
            ("total", &[(1_797_465_600, 0.25)][..])
        );
        assert_matches!(gauge.unit, MetricUnit::Bytes);
        assert_eq!(gauge.values, [(60, 7.0)]);
        assert_eq!(
            (&*label.name, &*label.values),
            ("active_basins", &["demo-basin".to_owned()][..])
        );
    }
}
