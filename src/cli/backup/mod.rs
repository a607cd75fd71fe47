//! `leat backup`, `leat generations`, `leat restore`, and the function that makes backups.
//!
//! `src/backup` does the work. This file opens the store and the backup, asks before a restore, and sets the exit
//! code. It also refuses setups in which a backup would give false safety: one that lies inside the store, that a
//! lifecycle rule would expire, or that belongs to the original of a copied store.

pub(crate) mod flags;

use std::io::{self, Write};
use std::{process::ExitCode, sync::Arc};

use crate::backup::{Backup, Expired, Mode};
use crate::cli::backup::flags::{Action, BackupConfig, RestoreConfig};
use crate::cli::common::output::{Stdout, exit_code, report};
use crate::cli::config::Stores;
use crate::cli::setup;
use crate::lambda;
use crate::library::USAGE_TIMEOUT;
use crate::process::stores::{self, BoxError, for_transfers};
use crate::runtime::question::confirm;
use crate::runtime::telemetry::OutputFormat;
use crate::serve::raise_file_limit;
use crate::service::{Options, Service};
use crate::storage::format::backup::{GENERATIONS, OBJECTS};
use crate::storage::key;
use crate::storage::startup::OpenMode;
use crate::store::{self, ListQuery, Metered, Retrying, S3Options, Store, StoreUrl};
use crate::types::{error::ErrorWithCause, time::Clock};

/// Memory for the caches of the engine. Each stream is used once.
const CACHES_BYTES: usize = 64 * 1024 * 1024;

pub(crate) async fn run(config: BackupConfig, stores: &Stores) -> Result<ExitCode, BoxError> {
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
            let backup = Box::pin(backup.probed()).await.map_err(|error| {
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
            return Box::pin(restore(&backup, settings, stores, format)).await;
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
) -> Result<ExitCode, BoxError> {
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
    let _ = tokio::time::timeout(USAGE_TIMEOUT, target.metering().writer().write_usage()).await;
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
pub(crate) async fn service(stores: &Stores, mode: OpenMode) -> Result<Service, BoxError> {
    let clock = Clock::system();
    let (store, _) = Box::pin(stores::open(stores, mode, &clock)).await?;
    let mut options = for_transfers(stores);
    options.engine = options.engine.with_memory(CACHES_BYTES);
    Ok(Service::new(
        Arc::new(Retrying::without_timeouts(store)),
        clock,
        options,
    ))
}

/// Opens a backup that exists.
pub(crate) async fn open(config: &BackupConfig, clock: &Clock) -> Result<Backup, BoxError> {
    let (store, _) = connect(config, clock).await?;
    let first = ListQuery {
        prefix: GENERATIONS.to_owned(),
        start_after: None,
        limit: 1,
    };
    if store.list(first).await?.is_empty() {
        return Err(format!("there is no backup at `{}`", config.url).into());
    }
    Ok(Backup::new(store).with_progress())
}

/// Opens a backup after checking that its location is safe. This only reads: before writing, call [`Backup::probed`].
async fn open_to_save(
    config: &BackupConfig,
    stores: &Stores,
    clock: &Clock,
) -> Result<Backup, BoxError> {
    check_apart(config, stores).await?;
    let (store, region) = connect(config, clock).await?;
    Box::pin(setup::check_kept(
        &config.url,
        config.profile.as_deref(),
        region,
        &[GENERATIONS, OBJECTS],
    ))
    .await?;
    let backup = Backup::new(store).with_progress();
    let url = stores.main.without_links();
    if !matches!(config.action, Action::Save { has_moved, .. } if has_moved) {
        check_not_a_copy(&backup, &url).await?;
    }
    Ok(backup.with_source_url(url.to_string()))
}

/// The id of the backed-up store and the URL at which it was, if `store` is a copy of it or has moved. Both have the same id.
pub(crate) async fn other_location(
    backup: &Backup,
    store: &StoreUrl,
) -> Result<Option<(String, StoreUrl)>, BoxError> {
    let Some((id, url)) = backup.last_source().await? else {
        return Ok(None);
    };
    let url: StoreUrl = url.parse()?;
    if url == *store
        || store::RealLocation::of(&url, None).await == store::RealLocation::of(store, None).await
    {
        return Ok(None);
    }
    // A store with another id is not a copy. The backup run or the repair itself refuses it.
    Ok(stores::is_at(store, &id).await?.then_some((id, url)))
}

/// Fails if `store` is a copy of the backed-up store, which still exists at another URL. A copy has the same id, and
/// its backups would cause the original's generations to be pruned.
async fn check_not_a_copy(backup: &Backup, store: &StoreUrl) -> Result<(), BoxError> {
    let Some((id, url)) = other_location(backup, store).await? else {
        return Ok(());
    };
    let advice = "use another folder or prefix for the backup of a copy. If the store has moved, run `leat backup --moved` once";
    match stores::is_at(&url, &id).await {
        Ok(false) => Ok(()),
        Ok(true) => Err(format!(
            "this is the backup of the store `{url}`, which still exists: {advice}"
        )
        .into()),
        Err(error) => {
            let why =
                format!("this is the backup of the store `{url}`, which may still exist: {advice}");
            Err(ErrorWithCause::new(why, error).into())
        }
    }
}

/// Fails if the backup lies in the store or the express store, or one of them in the backup. They would share their fate.
async fn check_apart(config: &BackupConfig, stores: &Stores) -> Result<(), BoxError> {
    let Some(backup) = store::RealLocation::of(&config.url, config.profile.as_deref()).await else {
        return Ok(());
    };
    for (name, url) in [
        ("store", Some(&stores.main)),
        ("express store", stores.separate_express()),
    ] {
        let Some(url) = url else { continue };
        let Some(location) = store::RealLocation::of(url, None).await else {
            continue;
        };
        let relation = if backup.is_within(&location) {
            "is within"
        } else if location.is_within(&backup) {
            "contains"
        } else {
            continue;
        };
        let advice = match config.action {
            Action::Restore(_) => "restore into another place, or move the backup",
            _ => "choose another place for the backup",
        };
        let problem = format!("the backup `{}` {relation} the {name} `{url}`", config.url);
        return Err(format!("{problem}, so one accident could remove both: {advice}").into());
    }
    Ok(())
}

/// Connects to a backup, and returns the region of its bucket. The configured region is usually that of the store, so a
/// bucket that names another one is used there.
async fn connect(
    BackupConfig { url, profile, .. }: &BackupConfig,
    clock: &Clock,
) -> Result<(Arc<dyn Store>, Option<String>), BoxError> {
    let mut options = match url.bucket() {
        Some(_) => {
            store::check_profile(profile.as_deref()).await?;
            S3Options::new(&store::profile_config(profile.as_deref()).await)
        }
        None => S3Options::default(),
    };
    options.clock = Some(clock.clone());
    let client = |options: &S3Options| {
        store::open(url, options)
            .map(|store| Retrying::without_timeouts(Arc::new(Metered::new(store))))
    };
    let mut store = client(&options)?;
    let mut record = store.get(key::STORE).await;
    if let Err(error) = &record
        && let Some(region) = store::actual_region(error)
    {
        options.region = Some(region.to_owned());
        store = client(&options)?;
        record = store.get(key::STORE).await;
    }
    let problem = format!("cannot open the backup `{url}`");
    match record {
        Ok(None) => Ok((Arc::new(store), options.region)),
        Ok(Some(_)) => Err(format!("`{url}` is a store, not a backup").into()),
        Err(error) => Err(match store::actual_region(&error) {
            Some(region) => format!(
                "{problem}: its bucket is in the region {region}, which {} does not serve: write the backup as \
                 `https://ENDPOINT/BUCKET/PREFIX` with an endpoint of that region, or use --backup-profile",
                url.endpoint(&options)
            ).into(),
            None => ErrorWithCause::new(problem, error).into(),
        }),
    }
}
