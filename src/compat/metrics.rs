//! Starts the metrics for programs that do not know read-only servers.

use metrics_exporter_prometheus::PrometheusHandle;

use crate::runtime::telemetry::{Error, start_metrics_in_mode};
use crate::types::access::Mode;

/// Starts the metrics recorder and returns a handle that renders the metrics. Call it once per process.
///
/// Call `run_upkeep` on the handle regularly: it frees the memory of samples that were not rendered.
pub fn start_metrics() -> Result<PrometheusHandle, Error> {
    start_metrics_in_mode(Mode::Write)
}
