//! `leat sweep`: runs the sweeper once, or at each invocation of a scheduled Lambda function.

use std::{ops::RangeInclusive, process::ExitCode, sync::Arc, time::Duration};

use clap::Args;

use crate::cli::common::flags::{CommonArgs, LogConfig, ReportArgs};
use crate::cli::common::job::{Job, Outcome, mode_of};
use crate::cli::common::output::{exit_code, report};
use crate::cli::common::service_flags::check_delivery_queue;
use crate::lambda;
use crate::process::command::{open_for_command, open_mode};
use crate::process::{BoxError, Checker, Stores};
use crate::runtime::telemetry::OutputFormat;
use crate::service::Options;
use crate::storage::startup::OpenMode;
use crate::store::BoundedStore;
use crate::sweeper::{self, Sweeper};

const VISITS: RangeInclusive<usize> = 1..=1_000_000;
/// Timeout of loads and commits. No client waits for them, so it is longer than that of a server.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(super) struct SweepArgs {
    /// Show what would be done, but change nothing
    #[arg(long)]
    dry_run: bool,

    /// Also search every stream for objects that it no longer uses
    #[arg(long, conflicts_with = "dry_run")]
    orphans: bool,

    /// Maximum streams to process: 1 to 1000000. The next sweep handles the rest
    #[arg(long, env = "LEAT_SWEEP_VISITS_MAX", value_name = "COUNT")]
    #[arg(default_value = "1000000")]
    visits_max: String,

    #[command(flatten)]
    report: ReportArgs,

    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug)]
pub(super) struct SweepConfig {
    pub(super) dry_run: bool,
    pub(super) visits_max: usize,
    pub(super) format: OutputFormat,
    searches_orphans: bool,
    stores: Stores,
}

impl SweepArgs {
    pub(super) fn check(self, checker: &mut Checker<'_>) -> (SweepConfig, LogConfig) {
        let flag = "--visits-max (LEAT_SWEEP_VISITS_MAX)";
        let visits_max = checker.number(flag, &self.visits_max, VISITS);
        let format = self.report.check(checker);
        let (stores, log) = self.common.check(checker);
        let config = SweepConfig {
            dry_run: self.dry_run,
            visits_max,
            format,
            searches_orphans: self.orphans,
            stores,
        };
        (config, log)
    }
}

pub(super) fn job(args: SweepArgs, checker: &mut Checker<'_>) -> Job {
    let (config, log) = args.check(checker);
    if !config.searches_orphans {
        check_delivery_queue(checker);
    }
    Job::command(log, mode_of(config.dry_run), run(config))
}

pub(super) fn function_job(args: SweepArgs, checker: &mut Checker<'_>) -> Job {
    let (config, log) = args.check(checker);
    let queue = check_delivery_queue(checker);
    Job::scheduled(log, run_function(config, queue))
}

async fn run(config: SweepConfig) -> Outcome {
    let sweeper = sweeper(&config, open_mode(config.dry_run), Options::default()).await?;
    let mut failures = 0;
    if config.searches_orphans {
        failures = sweeper.request_orphan_searches().await?;
    }
    let mut done = sweeper.sweep_once(None).await?;
    done.failures += failures;
    report(config.format, &done)?;
    Ok(exit_code(done.is_successful()))
}

async fn run_function(config: SweepConfig, queue: Option<String>) -> Outcome {
    let mut options = Options::default();
    options.deliveries.queue = Some(Arc::new(lambda::Queue(queue)));
    // The sweep can run before the first request creates the store.
    let sweeper = sweeper(&config, OpenMode::ReuseProbe, options).await?;
    lambda::run_sweeps(sweeper).await?;
    Ok(ExitCode::SUCCESS)
}

async fn sweeper(
    config: &SweepConfig,
    mode: OpenMode,
    mut options: Options,
) -> Result<Sweeper, BoxError> {
    let (mut stores, _) = open_for_command(&config.stores, mode).await?;
    // The sweeper limits its own requests, but catalogs, journals, basins and erasures go through the service.
    stores.combined = Arc::new(BoundedStore::new(stores.combined, sweeper::REQUESTS_MAX));
    options.engine.write_timeout = WRITE_TIMEOUT;
    let service = stores.service(options);
    let options = sweeper::Options {
        dry_run: config.dry_run,
        visits_max: config.visits_max,
        ..sweeper::Options::default()
    };
    Ok(Sweeper::new(service, options))
}
