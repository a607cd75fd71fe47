//! The Lambda functions that a schedule invokes: the sweeper and the backup.
//!
//! Both keep their progress in the store, and stop shortly before the function's deadline. So a duplicate, missed or
//! killed invocation is made up for by the next one. Failures become errors of the invocation, because nobody reads its
//! result and only an error triggers the alarm.

use lambda_runtime::{Diagnostic, LambdaEvent};
use serde::Serialize;
use serde_json::Value;

use crate::backup::Summary;
use crate::lambda::runtime::{diagnostic, run_json};
use crate::lambda::{EmbeddedMetrics, Error, MARGIN_PART, TIME_MAX};
use crate::store::BoxedError;
use crate::sweeper::{Report, Sweeper};
use crate::types::error::describe;
use crate::types::time::{Clock, Deadline};

/// Runs a sweep for each event, whatever it contains. AWS can deliver an event twice, which is harmless.
pub(crate) async fn run_sweeps(sweeper: Sweeper) -> Result<(), Error> {
    run_scheduled(async |deadline| pass(&sweeper, deadline).await).await
}

/// Runs one sweep. An incomplete sweep is an error of the function, so that its alarm is triggered.
async fn pass(sweeper: &Sweeper, deadline: Deadline) -> Result<Report, Diagnostic> {
    let report = sweeper
        .sweep_once(Some(deadline))
        .await
        .map_err(|error| diagnostic("SweepFailed", describe(&error)))?;
    report.log();
    if report.is_successful() {
        Ok(report)
    } else {
        Err(diagnostic("SweepIncomplete", report.to_string()))
    }
}

/// Runs one step of the backup for each event. Its error is an error of the function, so that the alarm is triggered.
pub(crate) async fn run_backups(
    step: impl AsyncFn(Deadline) -> Result<Option<Summary>, BoxedError>,
) -> Result<(), Error> {
    run_scheduled(async |deadline| {
        Box::pin(step(deadline))
            .await
            .map_err(|error| diagnostic("BackupFailed", describe(&*error)))
    })
    .await
}

/// Does some work for each event, and logs the price of its store requests.
async fn run_scheduled<T: Serialize>(
    work: impl AsyncFn(Deadline) -> Result<T, Diagnostic>,
) -> Result<(), Error> {
    // Starting the metrics fails if an embedding program has installed its own recorder, which is fine.
    let work = &work;
    let metrics = &EmbeddedMetrics::start(String::new()).ok();
    let handler = |event: LambdaEvent<Value>| async move {
        let outcome = work(deadline(event.context.deadline)).await;
        metrics.iter().for_each(EmbeddedMetrics::write_store_cost);
        outcome
    };
    run_json(handler).await.map_err(Error::RuntimeApi)
}

/// Deadline for the work of an invocation. The margin lets the current stream finish; otherwise the next invocation repeats it.
pub(super) fn deadline(deadline_ms: u64) -> Deadline {
    let left = match deadline_ms.saturating_sub(Clock::system().local_ms()) {
        0 => TIME_MAX,
        left_ms => std::time::Duration::from_millis(left_ms),
    };
    Deadline::after(left - left / MARGIN_PART)
}
