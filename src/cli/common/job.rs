//! A command whose settings were checked, ready to run.
//!
//! A job is built before all errors in the settings are known, and may hold stand-ins for invalid values. That is safe,
//! because a future does nothing until it is polled.

use std::process::ExitCode;

use futures::{FutureExt, future::LocalBoxFuture};

use crate::cli::common::flags::LogConfig;
use crate::process::BoxError;
use crate::runtime::telemetry::traces::Traces;
use crate::types::access::Mode;

/// How a command has ended. An error is printed, and gives the exit code 1.
pub(crate) type Outcome = Result<ExitCode, BoxError>;

type Run = LocalBoxFuture<'static, Outcome>;

pub(crate) struct Job {
    pub(crate) log: LogConfig,
    /// Whether the job would write, in which case `LEAT_READ_ONLY` refuses it.
    pub(crate) mode: Mode,
    pub(crate) work: Work,
}

pub(crate) enum Work {
    /// A command that runs once.
    Command(Run),
    /// A Lambda function that a schedule invokes.
    ScheduledFunction(Run),
    /// A server or function that answers clients. It gets the exporter of traces, to flush it at its end.
    Service(Box<dyn FnOnce(Option<Traces>) -> Run>),
}

impl Job {
    pub(crate) fn command(
        log: LogConfig,
        mode: Mode,
        run: impl Future<Output = Outcome> + 'static,
    ) -> Self {
        let work = Work::Command(run.boxed_local());
        Self { log, mode, work }
    }

    pub(crate) fn scheduled(log: LogConfig, run: impl Future<Output = Outcome> + 'static) -> Self {
        let work = Work::ScheduledFunction(run.boxed_local());
        let mode = Mode::Write;
        Self { log, mode, work }
    }

    pub(crate) fn service(
        log: LogConfig,
        mode: Mode,
        run: impl AsyncFnOnce(Option<Traces>) -> Outcome + 'static,
    ) -> Self {
        let work = Work::Service(Box::new(|traces| run(traces).boxed_local()));
        Self { log, mode, work }
    }
}

/// The mode of a command that has the flag `--dry-run`.
pub(crate) fn mode_of(is_dry_run: bool) -> Mode {
    if is_dry_run { Mode::Read } else { Mode::Write }
}
