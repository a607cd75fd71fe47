//! `leat inspect`: opens a store read-only, and prints an overview or the result of a verification.

use std::{num::NonZeroUsize, process::ExitCode, sync::Arc};

use clap::Args;

use crate::cli::common::flags::{CommonArgs, LogConfig, ReportArgs, check_container, check_stream};
use crate::cli::common::job::{Job, Outcome};
use crate::cli::common::output::{exit_code, report};
use crate::cli::inspect::{Inspector, Listing};
use crate::process::{Checker, Stores, command::open_for_command};
use crate::runtime::{progress::Progress, telemetry::OutputFormat};
use crate::storage::{placement::Placement, startup::OpenMode};
use crate::types::{
    access::Mode,
    name::{ContainerName, StreamName},
};

pub(crate) const EXAMPLES: &str = "\
Examples:
  leat inspect                            the store, its basins and buckets
  leat inspect demo-basin                 a basin and its streams
  leat inspect demo-basin --largest 10    its ten largest streams
  leat inspect demo-basin my-stream       a stream
  leat inspect --bucket chats room/42     a stream in a Durable Streams bucket
  leat inspect --verify                   read all data and report errors

Exit codes: 0 success, 1 the command failed or found errors, 2 wrong usage.";

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct InspectArgs {
    /// Show this basin (or bucket, with --bucket) and its streams
    #[arg(value_name = "BASIN")]
    container: Option<String>,

    /// Show this stream
    stream: Option<String>,

    /// Treat the first argument as a Durable Streams bucket instead of a basin
    #[arg(long)]
    bucket: bool,

    /// List only this many of the largest streams
    #[arg(long, value_name = "COUNT", requires = "container", conflicts_with_all = ["stream", "verify"])]
    largest: Option<NonZeroUsize>,

    /// Read all data and report errors
    #[arg(long)]
    verify: bool,

    #[command(flatten)]
    report: ReportArgs,

    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug)]
pub(crate) struct InspectConfig {
    pub(crate) container: Option<ContainerName>,
    pub(crate) stream: Option<StreamName>,
    pub(crate) verify: bool,
    pub(crate) format: OutputFormat,
    listing: Listing,
    stores: Stores,
}

impl InspectArgs {
    pub(crate) fn check(self, checker: &mut Checker<'_>) -> (InspectConfig, LogConfig) {
        let (stores, log) = self.common.check(checker);
        let largest = self.largest.map(NonZeroUsize::get);
        let config = InspectConfig {
            container: check_container(checker, self.container.as_deref(), self.bucket),
            stream: check_stream(checker, self.stream.as_deref()),
            verify: self.verify,
            format: self.report.check(checker),
            listing: largest.map_or(Listing::All, Listing::Largest),
            stores,
        };
        (config, log)
    }
}

pub(crate) fn job(args: InspectArgs, checker: &mut Checker<'_>) -> Job {
    let (config, log) = args.check(checker);
    Job::command(log, Mode::Read, run(config))
}

async fn run(config: InspectConfig) -> Outcome {
    let container = config.container.as_ref();
    let stream = config.stream.as_ref();
    let (stores, opened) = open_for_command(&config.stores, OpenMode::ReadOnly).await?;
    let store = Arc::new(Placement::new(stores.combined));
    let inspector = Inspector::new(store, opened.record, stores.clock);
    if config.verify {
        let progress = Progress::show("Verifying", "streams");
        let verification = inspector.verify(container, stream, progress).await?;
        report(config.format, &verification)?;
        return Ok(exit_code(verification.problems.is_empty()));
    }
    let progress = match (container, stream) {
        (Some(_), None) => Progress::show("Loading", "streams"),
        _ => Progress::default(),
    };
    let overview = inspector
        .inspect(container, stream, config.listing, progress)
        .await?;
    report(config.format, &overview)?;
    Ok(ExitCode::SUCCESS)
}
