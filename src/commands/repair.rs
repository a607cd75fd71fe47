//! `leat repair`: shows a plan, asks, carries it out, and verifies again.
//!
//! One repair can uncover further damage, so this loops until a plan is empty or makes no progress. Plans that lose
//! data need confirmation. A successful run also drops the saved states in its scope, or begins a new history if asked
//! to, because no verification can detect a rollback. `tools/repair` has the repairs themselves.

use std::{io::Write, sync::Arc};

use crate::commands::{backup, output::Stdout};
use crate::config::stores::{BoxError, TRANSFER_WRITE_TIMEOUT, open, open_mode};
use crate::config::{Stores, tools::repair::RepairConfig};
use crate::runtime::question::confirm;
use crate::storage::damaged::SET_ASIDE;
use crate::tools::inspect;
use crate::tools::repair::{Renewal, Repairer};
use crate::types::{display::count, error::describe, name::ContainerName};
use crate::{engine, store::Retrying, types::time::Clock};

/// Plans after which a repair gives up. Each can uncover damage behind what it repairs.
const PLANS_MAX: usize = 12;

/// Runs the command. It fails unless the last verification has found no problem.
pub(super) async fn run(config: RepairConfig, stores: &Stores) -> Result<(), BoxError> {
    let clock = Clock::system();
    let (store, _) = open(stores, open_mode(config.dry_run), &clock).await?;
    let store = Arc::new(Retrying::without_timeouts(store));
    let options = engine::Options {
        write_timeout: TRANSFER_WRITE_TIMEOUT,
        ..engine::Options::default()
    };
    let mut repairer = Repairer::new(store, clock.clone(), options).with_progress();
    if config.accept_feed
        && let Some(basin) = &config.container
    {
        return accept_feed(&repairer, basin).await;
    }
    if let Some(from) = &config.backup {
        repairer = repairer.with_backup(Box::pin(backup::open(from, &clock)).await?);
        Box::pin(repairer.check_backup()).await?;
    }
    repair(&repairer, &config).await.map_err(|error| {
        if config.new_history && !config.dry_run {
            format!("no history was begun: {}", describe(&*error)).into()
        } else {
            error
        }
    })?;
    if config.new_history {
        begin_histories(&repairer, &config).await
    } else {
        drop_states(&repairer, &config).await
    }
}

async fn accept_feed(repairer: &Repairer, basin: &ContainerName) -> Result<(), BoxError> {
    if !repairer.accept_feed(basin).await? {
        return Err(
            format!("{basin} has no feed that a restore or repair has left incomplete").into(),
        );
    }
    Ok(writeln!(
        Stdout,
        "Models and views now use the feed of {basin} as it is."
    )?)
}

/// Drops the saved states (snapshots) in the repair's scope. A state that includes events which the store has since
/// lost looks like any other, and clients would keep using it.
async fn drop_states(repairer: &Repairer, config: &RepairConfig) -> Result<(), BoxError> {
    if config.dry_run {
        return Ok(());
    }
    let container = config.container.as_ref();
    let stream = config.stream.as_ref();
    let renewed = repairer.renew(container, stream, Renewal::Edition).await?;
    if renewed > 0 {
        let streams = count(renewed, "stream");
        writeln!(
            Stdout,
            "Dropped the saved states of {streams}, because they cannot be verified."
        )?;
    }
    Ok(())
}

async fn begin_histories(repairer: &Repairer, config: &RepairConfig) -> Result<(), BoxError> {
    let out = &mut Stdout;
    writeln!(
        out,
        "In another history, readers must start over, and subscriptions fail until you set their `position`."
    )?;
    if config.dry_run {
        return Ok(());
    }
    if !config.yes && !confirm(out, "Begin another history?")? {
        return Err("no history was begun".into());
    }
    // Finish pending erasures first, because their positions belong to the history that is about to end.
    if let Some(problem) = repairer.repeat_erasures().await {
        return Err(format!("{problem}; no history was begun, so repeat the command").into());
    }
    let container = config.container.as_ref();
    let stream = config.stream.as_ref();
    let renewed = repairer.renew(container, stream, Renewal::History).await?;
    let streams = count(renewed, "stream");
    Ok(writeln!(out, "Began another history in {streams}.")?)
}

/// Carries out plans until one is empty.
async fn repair(repairer: &Repairer, config: &RepairConfig) -> Result<(), BoxError> {
    let out = &mut Stdout;
    let mut previous = None;
    for _ in 0..PLANS_MAX {
        let plan = match repairer
            .plan(config.container.as_ref(), config.stream.as_ref())
            .await
        {
            Err(inspect::Error::StreamNotFound(..)) if previous.is_some() => {
                return Ok(writeln!(out, "The stream was removed.")?);
            }
            plan => plan?,
        };
        out.write_all(plan.to_string().as_bytes())?;
        if plan.is_empty() {
            // An earlier run may have been interrupted after its last commit.
            if !config.dry_run
                && let Some(problem) = repairer.remove_markers(&plan).await
            {
                return Err(problem.to_string().into());
            }
            if !config.dry_run
                && config.backup.is_some()
                && previous.is_none()
                && let Some(problem) = repairer.repeat_erasures().await
            {
                return Err(problem.to_string().into());
            }
            return Ok(());
        }
        if !plan.is_progress_after(previous.as_ref()) {
            break;
        }
        if config.dry_run {
            return Err(
                "the store has problems: run the command without --dry-run to repair them".into(),
            );
        }
        if plan.has_losses()
            && !config.yes
            && !confirm(out, "Give up what is marked as LOST, and repair?")?
        {
            return Err("these repairs were not carried out".into());
        }
        writeln!(
            out,
            "Repairing. Damaged objects are kept below `{SET_ASIDE}`."
        )?;
        for failure in repairer.apply(&plan).await {
            writeln!(out, "Not completed: {failure}")?;
        }
        previous = Some(plan);
    }
    Err("problems remain".into())
}
