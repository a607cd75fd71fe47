//! The program `leat`: checks the settings of a command, starts the log, and runs the command.
//!
//! `command_line.rs` lists the commands, and calls the function by which each checks its flags and returns a [`Job`]. Each
//! command has a file or folder here, with its flags, its run and its logic. All invalid values are reported together,
//! before anything runs.
//!
//! If a setting has a flag and a variable, the flag wins. An empty flag is invalid: `--store "$UNSET"` must not select
//! the default store. `environment.rs` says which empty variables count as unset.
//!
//! The commands for operators, except `events` and `health`, work directly on the store, so no access token restricts
//! them. They may be interrupted at any point, and servers may run beside all but `recover`.
//!
//! `main.rs` only calls [`main`], because async code would be compiled again for the program.

mod backup;
mod command_line;
mod common;
mod environment;
mod events;
mod health;
pub mod inspect;
mod lambda;
pub mod recover;
pub mod repair;
mod retention;
mod serve;
mod setup;
mod short_help;
mod sweep;
pub(crate) mod transfer;
mod usage;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::{process::ExitCode, time::Duration};

use crate::cli::command_line::CommandLine;
use crate::cli::common::flags::STORE_FOLDER_DEFAULT;
use crate::cli::common::job::{Job, Outcome, Work};
use crate::cli::common::{output::fail, read_only};
use crate::cli::usage::UsageError;
use crate::process::Checker;
use crate::runtime::{priority::Priority, telemetry};
use crate::serve::install_crypto;
use crate::types::{access::Mode, error::describe};

/// How long a server that has stopped waits for its threads, which a disk or a lookup of a host name can block.
const THREADS_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the command that the arguments and variables of this process select.
pub fn main() -> ExitCode {
    let job = match job_of_process() {
        Ok(job) => job,
        Err(error) => return error.report(),
    };
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        run_in_runtime(job).unwrap_or_else(|error| fail(&describe(&*error)))
    }));
    // This follows the end of the runtime, because cancelled requests write their audit lines when they are dropped.
    telemetry::output::finish();
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}

fn job_of_process() -> Result<Job, UsageError> {
    environment::clean().map_err(|why| UsageError::Values(vec![why]))?;
    let command_line = CommandLine::from_arguments(std::env::args_os().collect())?;
    check(command_line, Checker::of_process())
}

/// Checks all settings. The error has one line for each invalid value.
fn check(command_line: CommandLine, mut checker: Checker<'_>) -> Result<Job, UsageError> {
    let job = command_line.select(&mut checker)?.job(&mut checker)?;
    if job.mode == Mode::Write {
        read_only::check_may_write(&mut checker);
    }
    if checker.uses_default_store
        && let Some(name) = environment::misspelled_store_variable()
    {
        checker.problem(format!(
            "{} is set, but LEAT_STORE is not, so Leat would use the folder {STORE_FOLDER_DEFAULT}: rename the variable \
             to LEAT_STORE, or set --store",
            name.escape_debug(),
        ));
    }
    checker.finish(job).map_err(UsageError::Values)
}

fn run_in_runtime(job: Job) -> Outcome {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let is_server_or_function = !matches!(job.work, Work::Command(_));
    if is_server_or_function {
        telemetry::output::start_queues()?;
    }
    let outcome = runtime.block_on(run(job));
    if is_server_or_function {
        runtime.shutdown_timeout(THREADS_TIMEOUT);
    }
    outcome
}

async fn run(Job { log, work, .. }: Job) -> Outcome {
    install_crypto();
    let traces = telemetry::start_log(log.format, &log.filter, log.otlp_endpoint.as_deref())?;
    for line in environment::misspelled_variables() {
        tracing::warn!("{line}");
    }
    match work {
        Work::Service(serve) => serve(traces).await,
        Work::Command(run) | Work::ScheduledFunction(run) => Priority::Background.scope(run).await,
    }
}

#[cfg(test)]
mod tests;
