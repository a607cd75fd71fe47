//! `leat retention`: shows what would change, asks if records would be deleted sooner, and changes it.
//!
//! On S3, a longer retention protects existing chunks only after a sweep has copied them out of reach of the lifecycle
//! rules, so the command reminds the operator of that.

use std::{io::Write, process::ExitCode};

use clap::Args;

use crate::cli::common::job::{Job, Outcome, mode_of};
use crate::cli::common::{flags::CommonArgs, output::Stdout};
use crate::cli::{retention::Plan, transfer::command::service};
use crate::process::{Checker, Stores, command::open_mode};
use crate::runtime::question::confirm;
use crate::types::{config::RetentionPolicy, display::count, error::Invalid, name::BasinName};

pub(crate) const EXAMPLES: &str = "\
Examples:
  Keep all records, as an event store should:
    leat retention demo-basin infinite

  Show how many streams would change, and how many would delete records sooner:
    leat retention demo-basin 30d --dry-run";

#[derive(Debug, Args)]
pub(crate) struct RetentionArgs {
    /// The basin
    #[arg(value_parser = |text: &str| BasinName::try_from(text))]
    basin: BasinName,

    /// How long records are kept: infinite, or seconds, hours or days such as 90s, 12h or 30d
    #[arg(value_parser = parse)]
    retention: RetentionPolicy,

    /// Show what would be done, but change nothing
    #[arg(long)]
    dry_run: bool,

    /// Skip the confirmation prompt
    #[arg(long)]
    yes: bool,

    #[command(flatten)]
    common: CommonArgs,
}

/// Parses a retention such as `30d`. There is no unit `m`, because someone who means months would lose records within
/// minutes.
fn parse(text: &str) -> Result<RetentionPolicy, Invalid> {
    if text == "infinite" {
        return Ok(RetentionPolicy::Infinite);
    }
    let secs = |(unit, secs)| {
        text.strip_suffix(unit)?
            .parse::<u64>()
            .ok()?
            .checked_mul(secs)
    };
    let age = [('s', 1), ('h', 3_600), ('d', 86_400)]
        .into_iter()
        .find_map(secs)
        .filter(|secs| *secs > 0);
    age.map(RetentionPolicy::Age).ok_or_else(|| {
        Invalid(
            "it must be `infinite`, or a number above 0 with the unit s, h or d, such as `30d`"
                .to_owned(),
        )
    })
}

pub(crate) fn job(args: RetentionArgs, checker: &mut Checker<'_>) -> Job {
    let (stores, log) = args.common.check(checker);
    Job::command(log, mode_of(args.dry_run), run(args, stores))
}

async fn run(args: RetentionArgs, stores: Stores) -> Outcome {
    let service = service(&stores, open_mode(args.dry_run)).await?;
    let plan = Plan::new(&service, &args.basin, args.retention).await?;
    write!(Stdout, "{plan}")?;
    plan.check_protection()?;
    if args.dry_run {
        return Ok(ExitCode::SUCCESS);
    }
    if plan.shortens() && !args.yes && !confirm(&mut Stdout, "Delete older records for good?")? {
        return Err("nothing was changed".into());
    }
    let changed = plan.apply().await?;
    writeln!(
        Stdout,
        "Changed {}. All existing streams have this retention now.",
        count(changed, "stream")
    )?;
    if plan.lengthens() && stores.main.bucket().is_some() {
        writeln!(
            Stdout,
            "Sweeps now move older records out of reach of the bucket's lifecycle rules. If no server or function sweeps this store, run `leat sweep`."
        )?;
    }
    Ok(ExitCode::SUCCESS)
}
