//! `leat repair --untrim`: shows what would come back, asks, and brings it back.
//!
//! `backup/untrim` does the work. The command fails unless all records from the position on are readable at its end.

use std::io::Write;

use crate::backup::{Mode, Untrim, Untrimmed};
use crate::commands::backup::service;
use crate::commands::output::Stdout;
use crate::config::Stores;
use crate::config::stores::BoxError;
use crate::config::tools::repair::RepairConfig;
use crate::runtime::{progress::Progress, question::confirm};
use crate::storage::startup::OpenMode;
use crate::types::error::ErrorWithCause;

/// Runs the command. The `warning` is printed after the plan.
pub(super) async fn run(
    request: Untrim,
    warning: &str,
    config: &RepairConfig,
    stores: &Stores,
) -> Result<(), BoxError> {
    let out = &mut Stdout;
    let current = service(stores, OpenMode::ReadOnly).await?;
    let progress = Progress::show("Planning", "records");
    let plan = Box::pin(request.run_with_progress(&current, Mode::DryRun, None, &progress)).await?;
    drop((current, progress));
    let returned = plan.returned();
    // A run with nothing to bring back still completes an interrupted one, and prints its own report.
    if config.dry_run || !returned.is_empty() {
        write!(out, "{plan}{warning}")?;
    }
    if config.dry_run {
        return check(&plan, &request);
    }
    if !returned.is_empty() && !config.yes && !confirm(out, "Bring these records back?")? {
        return Err("nothing was changed".into());
    }

    let target = service(stores, OpenMode::ReuseProbe).await?;
    let progress = Progress::show_of("Untrimming", returned.end - returned.start, "records");
    let done =
        Box::pin(request.run_with_progress(&target, Mode::Apply, Some(&plan), &progress)).await;
    drop(progress);
    target.wait_until_idle().await;
    let done = done.map_err(|error| {
        ErrorWithCause::new(
            "the repair is not complete; run it again to continue",
            error,
        )
    })?;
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
    let position = request.position;
    Err(format!("the stream cannot be read from position {position}").into())
}
