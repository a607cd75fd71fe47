//! `leat recover`: checks that the express store is lost, restores its streams from the main store, and adopts its replacement.

use std::process::ExitCode;

use clap::Args;

use crate::cli::common::job::{Job, Outcome};
use crate::cli::common::{flags::CommonArgs, output::Stdout, service_flags::check_delivery_queue};
use crate::cli::recover::{self, RecoverConfig};
use crate::process::stores::{StorePair, check_is_lost, open_both};
use crate::process::{Checker, Stores};
use crate::storage::startup::{self, OpenMode};
use crate::types::{access::Mode, time::Clock};

pub(crate) const EXAMPLES: &str = "\
Stop all servers and functions first. Examples:
  Show which streams would lose records:
    leat recover --store s3://my-bucket/leat --express-store s3://new--x-s3/leat --dry-run
  Restore them, after confirmation:
    leat recover --store s3://my-bucket/leat --express-store s3://new--x-s3/leat

Exit codes: 0 success, 1 the command failed or was not confirmed, 2 wrong usage.";

#[derive(Debug, Args)]
#[command(next_line_help = true)]
pub(crate) struct RecoverArgs {
    #[command(flatten)]
    config: RecoverConfig,

    #[command(flatten)]
    common: CommonArgs,
}

pub(crate) fn job(args: &RecoverArgs, checker: &mut Checker<'_>) -> Job {
    let (stores, log) = args.common.check(checker);
    if stores.separate_express().is_none() {
        checker.problem(
            "set --express-store to the new express store, or to the one that has lost data",
        );
    }
    check_delivery_queue(checker);
    // Even a dry run probes the new express store.
    Job::command(log, Mode::Write, run(args.config, stores))
}

async fn run(config: RecoverConfig, stores: Stores) -> Outcome {
    let StorePair {
        store,
        main,
        express,
        ..
    } = open_both(&stores, [OpenMode::ReuseProbe; 2], &Clock::system()).await?;
    let express = express.transpose()?;
    if let Some(express) = &express {
        main.claim(express, &express.record)?;
        check_is_lost(&main, express).await?;
    }
    let is_dry_run = config.dry_run;
    let outcome = recover::run(store, config, &mut Stdout).await?;
    if outcome == recover::RecoveryOutcome::Cancelled {
        return Ok(ExitCode::FAILURE);
    }
    if !is_dry_run && let Some(express) = express {
        // The express store may be a new one.
        startup::join_express(&main, &express).await?;
    }
    Ok(ExitCode::SUCCESS)
}
