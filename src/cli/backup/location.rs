//! Connects to a backup, and refuses a location that would give false safety.
//!
//! That is a backup which lies inside the store, which a lifecycle rule would expire, or which belongs to the original
//! of a copied store.

use std::sync::Arc;

use crate::backup::Backup;
use crate::cli::backup::flags::{Action, BackupConfig};
use crate::cli::setup;
use crate::process::{BoxError, Stores, stores};
use crate::storage::format::backup::{GENERATIONS, OBJECTS};
use crate::storage::key;
use crate::store::{self, ListQuery, Metered, Retrying, S3Options, Store, StoreUrl};
use crate::types::{error::ErrorWithCause, time::Clock};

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
pub(super) async fn open_to_save(
    config: &BackupConfig,
    stores: &Stores,
    clock: &Clock,
) -> Result<Backup, BoxError> {
    check_apart(config, stores).await?;
    let (store, region) = connect(config, clock).await?;
    setup::check_kept(
        &config.url,
        config.profile.as_deref(),
        region,
        &[GENERATIONS, OBJECTS],
    )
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
pub(super) async fn check_apart(config: &BackupConfig, stores: &Stores) -> Result<(), BoxError> {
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
    let mut options = stores::s3_options(url, profile.as_deref(), clock).await?;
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
