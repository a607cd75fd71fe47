//! The entry point of the program: checks the configuration, starts the log, and dispatches to the module of the command.
//!
//! `main.rs` only calls [`main`], because async code would be compiled again for the program.

mod backup;
mod command_line;
pub(crate) mod common;
pub mod config;
mod environment;
mod events;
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
use std::{io::Write, process::ExitCode, time::Duration};

use crate::cli::backup::flags::Action;
use crate::cli::common::output::{Stdout, fail, usage};
use crate::cli::config::{Command, Config, LogConfig, Stores, UsageError};
use crate::cli::inspect::Listing;
use crate::cli::usage::{Tool, advice};
use crate::library::Process;
use crate::process::stores::BoxError;
use crate::runtime::priority::Priority;
use crate::runtime::telemetry::{self, traces::Traces};
use crate::types::error::describe;

/// How long a server that has stopped waits for its threads, which a disk or a lookup of a host name can block.
const THREADS_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the command that the arguments and variables of this process select.
pub fn main() -> ExitCode {
    if let Err(why) = environment::clean() {
        return usage(&UsageError::Values(vec![why]));
    }
    let config = match Config::from_process() {
        Ok(config) => config,
        Err(UsageError::CommandLine(error)) => {
            return match advice(&error) {
                Some(line) => usage(&UsageError::Values(vec![line])),
                None => usage(&UsageError::CommandLine(error)),
            };
        }
        Err(error) => return usage(&error),
    };
    let outcome = catch_unwind(AssertUnwindSafe(|| {
        run_in_runtime(config).unwrap_or_else(|error| fail(&describe(&*error)))
    }));
    // This follows the end of the runtime, because cancelled requests write their audit lines when they are dropped.
    telemetry::output::finish();
    outcome.unwrap_or_else(|panic| resume_unwind(panic))
}

fn run_in_runtime(config: Config) -> Result<ExitCode, BoxError> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()?;
    let is_service = is_server_or_function(&config.command);
    if is_service {
        telemetry::output::start_queues()?;
    }
    let outcome = runtime.block_on(run(config));
    if is_service {
        runtime.shutdown_timeout(THREADS_TIMEOUT);
    }
    outcome
}

fn is_server_or_function(command: &Command) -> bool {
    match command {
        Command::Serve(_) | Command::ReadOnlyServer(_) => true,
        Command::Lambda(_) | Command::SweepFunction(_) | Command::WebFunction(_) => true,
        Command::Tool(tool) => {
            matches!(&**tool, Tool::Backup(backup) if matches!(backup.action, Action::Function(_)))
        }
        Command::Setup(_)
        | Command::Health(_)
        | Command::Sweep(_)
        | Command::Recover(_)
        | Command::Inspect(_) => false,
    }
}

async fn run(config: Config) -> Result<ExitCode, BoxError> {
    crate::serve::install_crypto();
    let LogConfig {
        format,
        filter,
        otlp_endpoint,
    } = &config.log;
    let traces = telemetry::start_log(*format, filter, otlp_endpoint.as_deref())?;
    for line in environment::misspelled_variables() {
        tracing::warn!("{line}");
    }
    let serves_clients = matches!(
        config.command,
        Command::Serve(_)
            | Command::ReadOnlyServer(_)
            | Command::Lambda(_)
            | Command::WebFunction(_)
    );
    let run = Box::pin(run_command(config, traces));
    if serves_clients {
        run.await
    } else {
        Priority::Background.scope(run).await
    }
}

async fn run_command(config: Config, traces: Option<Traces>) -> Result<ExitCode, BoxError> {
    let stores = &config.stores;
    let subscriptions = config.subscriptions;
    match config.command {
        Command::Serve(serve) => {
            let sweep_interval = serve.sweep_interval;
            let process = Process::Server { sweep_interval };
            let receivers = subscriptions.receivers;
            serve::run(serve, process, stores, receivers, traces).await
        }
        Command::ReadOnlyServer(serve) => {
            let process = Process::ReadOnlyServer;
            serve::run(serve, process, stores, Vec::new(), traces).await
        }
        Command::Lambda(lambda) => {
            Box::pin(lambda::run(lambda, stores, subscriptions, traces)).await
        }
        Command::WebFunction(function) => {
            Box::pin(lambda::web::run(function, stores, &subscriptions, traces)).await
        }
        Command::SweepFunction(sweep) => {
            sweep::run_function(sweep, stores, subscriptions.queue).await
        }
        Command::Health(address) => {
            crate::serve::check_health(&address).await?;
            Ok(ExitCode::SUCCESS)
        }
        Command::Setup(setup) => setup::command::run(setup, stores).await,
        Command::Sweep(sweep) => sweep::run(sweep, stores).await,
        Command::Recover(recover) => recover::command::run(recover, stores).await,
        Command::Inspect(inspect) => inspect::command::run(&inspect, Listing::All, stores).await,
        Command::Tool(tool) => Box::pin(run_tool(*tool, stores)).await,
    }
}

async fn run_tool(tool: Tool, stores: &Stores) -> Result<ExitCode, BoxError> {
    match tool {
        Tool::Backup(config) => return Box::pin(backup::run(config, stores)).await,
        Tool::Export(config) => return Box::pin(transfer::command::export(config, stores)).await,
        Tool::LargestStreams(config, count) => {
            return Box::pin(inspect::command::run(
                &config,
                Listing::Largest(count),
                stores,
            ))
            .await;
        }
        Tool::OrphanSweep(config) => {
            return Box::pin(sweep::run_with_orphans(config, stores)).await;
        }
        Tool::Completions(script) => Stdout.write_all(&script)?,
        Tool::Events(config) => Box::pin(events::command::run(&config)).await?,
        Tool::Import(config) => Box::pin(transfer::command::import(config, stores)).await?,
        Tool::Retention(config) => Box::pin(retention::command::run(config, stores)).await?,
        Tool::Repair(config) => Box::pin(repair::command::run(config, stores)).await?,
    }
    Ok(ExitCode::SUCCESS)
}
