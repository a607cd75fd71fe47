//! `leat repair --untrim`: shows what would come back, asks, and brings it back.
//!
//! `backup/untrim` does the work. The command fails unless all records from the position on are readable at its end,
//! also in a feed with history.

use std::io::Write;

use crate::backup::{Error, Mode, Untrim, Untrimmed};
use crate::cli::backup::service;
use crate::cli::common::output::Stdout;
use crate::cli::repair::flags::RepairConfig;
use crate::process::BoxError;
use crate::runtime::{progress::Progress, question::confirm};
use crate::storage::startup::OpenMode;
use crate::types::error::ErrorWithCause;

/// Runs the command. The `warning` is printed after the plan.
pub(super) async fn run(
    request: Untrim,
    warning: &str,
    config: &RepairConfig,
) -> Result<(), BoxError> {
    let out = &mut Stdout;
    let current = service(&config.stores, OpenMode::ReadOnly).await?;
    let mut plan = None;
    // A plan reads all sources. Unless somebody needs it, the records that the store still holds are saved first.
    if config.dry_run || !config.yes {
        let progress = Progress::show("Planning", "records");
        let planned = request.run_with_progress(&current, Mode::DryRun, None, &progress);
        plan = Some(planned.await?);
    }
    drop(current);
    match &plan {
        Some(plan) if config.dry_run => {
            write!(out, "{plan}{warning}")?;
            return check(plan, &request);
        }
        Some(plan) if !plan.returned().is_empty() => {
            write!(out, "{plan}{warning}")?;
            if !confirm(out, "Bring these records back?")? {
                return Err("nothing was changed".into());
            }
        }
        // A run with nothing to bring back still completes an interrupted one, and prints its own report.
        _ => write!(out, "{warning}")?,
    }

    let target = service(&config.stores, OpenMode::ReuseProbe).await?;
    let progress = match plan.as_ref().map(Untrimmed::returned) {
        Some(returned) => Progress::show_of("Untrimming", returned.end - returned.start, "records"),
        None => Progress::show("Untrimming", "records"),
    };
    let done = request
        .run_with_progress(&target, Mode::Apply, plan.as_ref(), &progress)
        .await;
    drop(progress);
    target.wait_until_idle().await;
    let done = match done {
        Ok(done) => done,
        Err(refusal @ Error::Refused(_)) => return Err(refusal.into()),
        Err(error) => {
            let advice = "the repair is not complete; run it again to continue";
            return Err(ErrorWithCause::new(advice, error).into());
        }
    };
    write!(out, "{done}")?;
    check(&done, &request)
}

fn check(report: &Untrimmed, request: &Untrim) -> Result<(), BoxError> {
    if report.is_complete() {
        return Ok(());
    }
    if report.has_missed_erasure() {
        return Err("an erasure must be repeated".into());
    }
    if !report.has_stopped() {
        return Err("the stream needs the steps above".into());
    }
    let position = request.position;
    Err(format!("the stream cannot be read from position {position}").into())
}
