//! `leat repair`: shows a plan, asks, carries it out, and verifies again.
//!
//! One repair can uncover further damage, so this loops until a plan is empty or makes no progress. Plans that lose
//! data need confirmation. Once the streams are intact, the command drops the saved states in its scope, or begins a new
//! history if asked to, because no verification can detect a rollback. Last, it compares the store with the backup.

use std::{collections::BTreeSet, io::Write, process::ExitCode};

use futures::TryFutureExt;

use crate::backup::{Backup, Selection, Untrim};
use crate::cli::common::job::{Job, mode_of};
use crate::cli::repair::flags::{RepairArgs, RepairConfig};
use crate::cli::repair::{Missing, Plan, Renewal, Repairer, Summary, untrim};
use crate::cli::{backup::location, common::output::Stdout, inspect};
use crate::process::command::{open_for_command, open_mode, transfer_options};
use crate::process::{BoxError, Checker};
use crate::runtime::question::confirm;
use crate::serve::raise_file_limit;
use crate::storage::damage::damaged::SET_ASIDE;
use crate::types::name::{ContainerName, StreamName};
use crate::types::{display::count, error::ErrorWithCause, error::describe, time::Clock};

/// Plans after which a repair gives up. Each can uncover damage behind what it repairs.
const PLANS_MAX: usize = 12;

pub(crate) fn job(args: RepairArgs, checker: &mut Checker<'_>) -> Job {
    let (config, log) = args.check(checker);
    let mode = mode_of(config.dry_run);
    Job::command(log, mode, run(config).map_ok(|()| ExitCode::SUCCESS))
}

/// Runs the command. It fails if the last verification has found a problem, or if a stream lacks saved records.
async fn run(config: RepairConfig) -> Result<(), BoxError> {
    // The store and the backup can have hundreds of connections together.
    raise_file_limit();
    if let Some(request) = config.untrim.clone() {
        let (backup, warning) = open_backup(&config, &Clock::system()).await?;
        let request = Untrim { backup, ..request };
        return untrim::run(request, &warning, &config).await;
    }
    let (checked, _) = open_for_command(&config.stores, open_mode(config.dry_run)).await?;
    let clock = checked.clock;
    let mut repairer =
        Repairer::new(checked.combined, clock.clone(), transfer_options()).with_progress();
    if config.accept_feed
        && let Some(basin) = &config.container
    {
        return accept_feed(&repairer, basin).await;
    }
    let (backup, warning) = open_backup(&config, &clock).await?;
    if let Some(backup) = backup {
        repairer = repairer.with_backup(backup);
        repairer.check_backup().await?;
    }
    let repaired = repair_scope(&repairer, &config, &warning).await;
    let last = repaired.map_err(|error| {
        if config.new_history && !config.dry_run {
            format!("no history was begun: {}", describe(&*error)).into()
        } else {
            error
        }
    })?;
    if config.new_history {
        if let Some(last) = &last {
            write!(Stdout, "{last}")?;
        }
        begin_histories(&repairer, &config).await?;
    } else {
        drop_states(&repairer, &config).await?;
        compare(&repairer, &config, last.as_ref()).await?;
    }
    if last.is_some_and(|last| !last.is_empty()) {
        return Err("the streams are intact, but a subscription or token is not".into());
    }
    Ok(())
}

/// Opens the backup of `--from`, if there is one. Also returns the warning that follows each plan, which is usually empty.
async fn open_backup(
    config: &RepairConfig,
    clock: &Clock,
) -> Result<(Option<Backup>, String), BoxError> {
    let Some(from) = &config.backup else {
        return Ok((None, String::new()));
    };
    let backup = location::open(from, clock).await?;
    let own_url = config.stores.main.without_links();
    let other = location::other_location(&backup, &own_url).await?;
    let warning = other.map(|(_, url)| {
        format!(
            "WARNING: this is the backup of `{url}`, which has the same id. If both stores were in use after one was \
             copied from the other, it has records that this store never had.\n"
        )
    });
    Ok((Some(backup), warning.unwrap_or_default()))
}

/// Prints the `last` plan, and what the store still lacks of the backup. Fails if that includes records.
async fn compare(
    repairer: &Repairer,
    config: &RepairConfig,
    last: Option<&Plan>,
) -> Result<(), BoxError> {
    let selection = match (config.container.clone(), config.stream.clone()) {
        (Some(container), Some(stream)) => Selection::Stream(container, stream),
        (Some(container), None) => Selection::Container(container),
        (None, _) => Selection::Store,
    };
    let comparison = repairer.compare(&selection).await.map_err(|error| {
        let problem = "the store was not compared with the backup; run the command again";
        ErrorWithCause::new(problem, error)
    })?;
    let from = config.backup.as_ref();
    let url = from.map(|from| from.url.to_string()).unwrap_or_default();
    let mut options = vec!["--store".to_owned(), config.stores.main.to_string()];
    if let Some(express) = config.stores.separate_express() {
        options.extend(["--express-store".to_owned(), express.to_string()]);
    }
    if let Some(profile) = from.and_then(|from| from.profile.clone()) {
        options.extend(["--backup-profile".to_owned(), profile]);
    }
    let missing = Missing {
        comparison,
        url,
        options,
    };
    let out = &mut Stdout;
    match last {
        // The last line of an empty plan would say that there are no problems.
        Some(last) if missing.has_losses() => write!(out, "{}", last.details())?,
        Some(last) => write!(out, "{last}")?,
        None => {}
    }
    write!(out, "{missing}")?;
    if missing.has_losses() {
        return Err("the store lacks records that the backup has".into());
    }
    Ok(())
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

/// Repairs the scope of the command, and returns its last plan as [`repair`] does. The scope of one stream includes
/// the names to which its repair moves records, because those are unreadable until they have a manifest.
async fn repair_scope(
    repairer: &Repairer,
    config: &RepairConfig,
    warning: &str,
) -> Result<Option<Plan>, BoxError> {
    let stream = config.stream.as_ref();
    let mut moved = BTreeSet::new();
    let last = match repair(repairer, config, stream, warning, &mut moved).await {
        Err(error) if is_not_found(&error) && !config.new_history => {
            // The backup may have what the store has lost without a trace.
            compare(repairer, config, None).await?;
            return Err(error);
        }
        last => last?,
    };
    if stream.is_some() {
        while let Some(name) = moved.pop_first() {
            repair(repairer, config, Some(&name), warning, &mut moved).await?;
        }
    }
    Ok(last)
}

fn is_not_found(error: &BoxError) -> bool {
    matches!(
        error.downcast_ref(),
        Some(inspect::Error::StreamNotFound(..) | inspect::Error::ContainerNotFound(_))
    )
}

/// Carries out plans until one `stream`, or else all streams in the scope, are intact. Returns the last plan, which is not
/// printed yet, or `None` if a repair has removed that one stream. The `warning` is printed after each other plan, and
/// `moved` gets the new names of streams.
async fn repair(
    repairer: &Repairer,
    config: &RepairConfig,
    stream: Option<&StreamName>,
    warning: &str,
    moved: &mut BTreeSet<StreamName>,
) -> Result<Option<Plan>, BoxError> {
    let out = &mut Stdout;
    let mut previous = None;
    let mut summary = Summary::default();
    for applied in 0..PLANS_MAX {
        let planned = repairer.plan(config.container.as_ref(), stream);
        let plan = match planned.await {
            Err(inspect::Error::StreamNotFound(..)) if previous.is_some() => {
                writeln!(out, "The stream was removed.")?;
                return Ok(None);
            }
            plan => plan?,
        };
        if plan.has_intact_streams() {
            // Later plans have pushed the summary of the first one off the screen.
            if applied > 1 {
                write!(out, "{}", summary.afterwards())?;
            }
            finish(repairer, config, &plan, previous.as_ref()).await?;
            return Ok(Some(plan));
        }
        out.write_all(format!("{plan}{warning}").as_bytes())?;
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
        summary.add(&plan);
        moved.extend(plan.new_names().cloned());
        previous = Some(plan);
    }
    Err("problems remain".into())
}

/// Does what follows the last commit of a repair, because an earlier run may have been interrupted there.
async fn finish(
    repairer: &Repairer,
    config: &RepairConfig,
    last: &Plan,
    previous: Option<&Plan>,
) -> Result<(), BoxError> {
    if config.dry_run {
        return Ok(());
    }
    if let Some(problem) = repairer.remove_markers(last).await {
        return Err(problem.to_string().into());
    }
    if config.backup.is_some()
        && previous.is_none()
        && let Some(problem) = repairer.repeat_erasures().await
    {
        return Err(problem.to_string().into());
    }
    Ok(())
}
