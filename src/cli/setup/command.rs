//! `leat setup`: prepares the buckets of a store, and then probes them as a starting server would.

use clap::Args;

use crate::cli::common::flags::{CommonArgs, LogConfig, ReportArgs};
use crate::cli::common::job::{Job, Outcome, mode_of};
use crate::cli::common::output::{Stdout, exit_code};
use crate::cli::common::service_flags::check_delivery_queue;
use crate::cli::setup::{Setup, SetupConfig};
use crate::process::{Checker, stores::open_both};
use crate::storage::startup::{self, OpenMode};
use crate::store::check_profile;
use crate::types::time::Clock;

pub(crate) const EXAMPLES: &str = "\
Examples:
  Show what would be done:
    leat setup --store s3://my-bucket/leat --dry-run
  Create or check the bucket. This is safe to run again:
    leat setup --store s3://my-bucket/leat
  Prepare a bucket in an S3-compatible store:
    AWS_ENDPOINT_URL=http://127.0.0.1:9000 leat setup --store s3://my-bucket/leat

Exit codes: 0 success, 1 a step failed or the bucket needs a change first, 2 wrong usage.";

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct SetupArgs {
    /// Show what would be done, but change nothing
    #[arg(long)]
    dry_run: bool,

    #[command(flatten)]
    report: ReportArgs,

    #[command(flatten)]
    common: CommonArgs,
}

impl SetupArgs {
    pub(crate) fn check(self, checker: &mut Checker<'_>) -> (SetupConfig, LogConfig) {
        let (stores, log) = self.common.check(checker);
        let config = SetupConfig {
            dry_run: self.dry_run,
            format: self.report.check(checker),
            stores,
        };
        (config, log)
    }
}

pub(crate) fn job(args: SetupArgs, checker: &mut Checker<'_>) -> Job {
    let (config, log) = args.check(checker);
    check_delivery_queue(checker);
    Job::command(log, mode_of(config.dry_run), run(config))
}

async fn run(config: SetupConfig) -> Outcome {
    let stores = &config.stores;
    let mut urls = std::iter::once(&stores.main).chain(stores.separate_express());
    if urls.any(|url| url.bucket().is_some()) {
        check_profile(None).await?;
    }
    let mut setup = Setup::new(&config, Box::new(Stdout)).await;
    setup.bucket().await?;
    if let Some(express) = stores.separate_express() {
        setup.express_bucket(express).await?;
    }
    if setup.should_probe()? {
        let modes = [OpenMode::Probe; 2];
        let opened = open_both(stores, modes, &Clock::system()).await;
        match opened.and_then(|both| Ok((both.express.transpose()?, both.main, both.opened))) {
            Ok((express, main, opened)) => {
                let known = startup::check_express(&main, express.as_ref(), modes[0]).await;
                setup.probed(Ok(opened))?;
                setup.express_store(known)?;
            }
            Err(error) => setup.probed(Err(error))?,
        }
    }
    Ok(exit_code(setup.end()?))
}
