//! `leat backup`, `leat generations`, `leat restore`, and the function that makes backups.
//!
//! `src/backup` does the work. This file opens the store, asks before a restore, and sets the exit code.

pub(super) mod flags;
pub(super) mod location;

use std::io::{self, Write};
use std::process::ExitCode;

use crate::backup::{Backup, Expired, Mode};
use crate::cli::backup::flags::{Action, BackupConfig, RestoreConfig, Settings};
use crate::cli::backup::location::{check_apart, open, open_to_save};
use crate::cli::common::job::{Job, Outcome, mode_of};
use crate::cli::common::output::{Stdout, exit_code, report};
use crate::process::command::{open_for_command, transfer_options};
use crate::process::{BoxError, Checker, Stores, stores, write_last_usage};
use crate::runtime::question::confirm;
use crate::runtime::telemetry::OutputFormat;
use crate::serve::raise_file_limit;
use crate::service::{Options, Service};
use crate::storage::startup::OpenMode;
use crate::types::{access, error::ErrorWithCause, time::Clock};
use crate::{lambda, store};

/// Memory for the caches of the engine. Each stream is used once.
const CACHES_BYTES: usize = 64 * 1024 * 1024;

pub(super) fn job((config, common): Settings, checker: &mut Checker<'_>) -> Job {
    let (stores, log) = common.check(checker);
    let mode = match &config.action {
        Action::Function(_) => return Job::scheduled(log, run(config, stores)),
        Action::List | Action::Verify => access::Mode::Read,
        Action::Save { .. } => access::Mode::Write,
        Action::Prune { mode, .. } => mode_of(matches!(mode, Mode::DryRun)),
        Action::Restore(config) => mode_of(config.dry_run),
    };
    Job::command(log, mode, run(config, stores))
}

async fn run(config: BackupConfig, stores: Stores) -> Outcome {
    let stores = &stores;
    // The store and the backup can have hundreds of connections together.
    raise_file_limit();
    let format = config.format;
    let clock = Clock::system();
    let problems = match &config.action {
        Action::Save {
            scope,
            copies,
            keep_ms,
            accepts_losses,
            ..
        } => {
            let source = service(stores, OpenMode::ReadOnly).await?;
            let backup = open_to_save(&config, stores, &clock).await?;
            let backup = backup.probed().await.map_err(|error| {
                ErrorWithCause::new(format!("cannot write to `{}`", config.url), error)
            })?;
            let backup = if *accepts_losses {
                backup.accepting_losses()
            } else {
                backup
            };
            let saved = backup.save(&source, scope.as_ref(), *copies).await?;
            report(format, &saved)?;
            if let Some(keep_ms) = keep_ms {
                let prune = backup.prune_older_than(*keep_ms, clock.now_ms(), Mode::Apply);
                report(format, &prune.await?)?;
            }
            u64::from(!saved.generation.is_sound())
        }
        Action::Function(schedule) => {
            // Each invocation reopens the store and the backup: the store may not exist yet, and the bucket's lifecycle
            // rules may change.
            let step = async |deadline| {
                if !stores::exists(stores).await? {
                    return Ok(None);
                }
                let source = service(stores, OpenMode::ReadOnly).await?;
                let backup = open_to_save(&config, stores, &clock).await?;
                Ok(schedule.step(&backup, &source, deadline).await?)
            };
            lambda::run_backups(step).await?;
            0
        }
        Action::List => {
            let list = open(&config, &clock).await?.list().await?;
            report(format, &list).map(|()| list.problems.count)?
        }
        Action::Verify => {
            let verified = open(&config, &clock).await?.verify().await?;
            report(format, &verified).map(|()| verified.problems.count)?
        }
        Action::Prune { keep_ms, mode } => {
            let backup = open(&config, &clock).await?;
            let prune = backup.prune_older_than(*keep_ms, clock.now_ms(), *mode);
            report(format, &prune.await?)?;
            0
        }
        Action::Restore(settings) => {
            check_apart(&config, stores).await?;
            let backup = open(&config, &clock).await?;
            return restore(&backup, settings, stores, format).await;
        }
    };
    Ok(exit_code(problems == 0))
}

/// Says what would be restored, asks, and restores it.
async fn restore(
    backup: &Backup,
    config: &RestoreConfig,
    stores: &Stores,
    format: OutputFormat,
) -> Outcome {
    let exists = stores::exists(stores).await?;
    let current = if exists {
        service(stores, OpenMode::ReadOnly).await?
    } else {
        Service::new(store::memory(), Clock::system(), Options::default())
    };
    let restore = backup
        .restore(&current, config.selection.clone(), config.at_ms)
        .await?
        .with_feed_use(config.feed_use);
    let restore = if config.undoes_erasures {
        restore.undoing_erasures()
    } else {
        restore
    };
    let plan = restore.run(config.expired, Mode::DryRun).await?;
    let mut dialog: Box<dyn Write> = if format == OutputFormat::Text {
        Box::new(Stdout)
    } else {
        Box::new(io::stderr())
    };
    let remark = if exists { "" } else { " (new, empty)" };
    writeln!(dialog, "Store: {}{remark}", stores.main)?;
    if config.dry_run {
        report(format, &plan)?;
        return Ok(exit_code(plan.problems.count == 0));
    }
    let mut expired = config.expired;
    // What the plan refuses may be possible by the time of the restore.
    if !plan.is_empty() || plan.problems.count > 0 {
        write!(dialog, "{plan}")?;
        if !config.yes && !confirm(&mut dialog, "Restore?")? {
            writeln!(dialog, "Nothing was changed.")?;
            return Ok(ExitCode::FAILURE);
        }
        let may_keep = !config.yes && plan.expired.count > 0 && expired == Expired::Remove;
        let question = "Keep what has expired, by removing the time limits of its streams?";
        if may_keep && confirm(&mut dialog, question)? {
            expired = Expired::Keep;
        }
    }
    drop(current);
    let target = service(stores, OpenMode::ReuseProbe).await?;
    let restored = restore.through(&target).run(expired, Mode::Apply).await;
    write_last_usage(&target).await;
    let restored = restored.map_err(|error| {
        ErrorWithCause::new(
            "the restore is not complete; run it again to continue",
            error,
        )
    })?;
    report(format, &restored)?;
    Ok(exit_code(restored.problems.count == 0))
}

/// Opens the store for a command that reads or writes many records.
pub(super) async fn service(stores: &Stores, mode: OpenMode) -> Result<Service, BoxError> {
    let (stores, _) = open_for_command(stores, mode).await?;
    Ok(stores.service(Options {
        engine: transfer_options().with_memory(CACHES_BYTES),
        ..Options::default()
    }))
}
