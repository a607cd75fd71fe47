//! Decides whether a repair may use a backup for a store.
//!
//! A repair would find nothing in the backup of another store, and give up records that the right one has. Usually the
//! ids of the stores decide that. But the accident may have removed `meta/store`, too, after which the next server has
//! given the store a new id. So a backup also belongs to a store that still has one of its basins or buckets. Their
//! incarnations are random, and a restore gives them new ones.

use futures::TryStreamExt;

use crate::backup::table::{TableReader, container_in};
use crate::backup::{Result, archive::Archive, save, scan::newest_first};
use crate::engine::Engine;
use crate::runtime::concurrent::each;
use crate::service::walk::{self, Container};
use crate::storage::format::backup::{Generation, Subject};
use crate::storage::key;
use crate::store::Store;

/// Fails if the backup belongs to another store.
pub(super) async fn check(archive: &Archive, store: &Engine) -> Result<()> {
    let record = save::load_record(store).await?;
    let keys = archive.generations().await?;
    let mut generations = newest_first(archive, &keys);
    let mut refusal = Ok(());
    while let Some(found) = generations.try_next().await? {
        refusal = save::check_source(&found.doc, record.as_ref());
        if refusal.is_ok() || has_container_of(archive, &found.doc, &**store.store()).await? {
            return Ok(());
        }
        // An unfinished generation may not have reached any basin or bucket.
        if found.doc.is_complete() {
            break;
        }
    }
    refusal
}

/// Whether the store has one of the basins or buckets that a generation has saved.
async fn has_container_of(
    archive: &Archive,
    generation: &Generation,
    store: &dyn Store,
) -> Result<bool> {
    let mut table = TableReader::new(archive, generation.sections.clone());
    let mut saved = Vec::new();
    for key in &generation.containers {
        if let Ok(Subject::Container(name)) = Subject::parse(key)
            && let Some(row) = table.row(key).await?
        {
            saved.push(container_in(&row, &name)?);
        }
    }
    let mut searches = each(&saved, |saved| has_remains_of(store, saved));
    while let Some(is_found) = searches.try_next().await? {
        if is_found {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the store has a catalog entry or the record of this incarnation of a basin or bucket.
async fn has_remains_of(store: &dyn Store, saved: &Container) -> Result<bool> {
    let id = saved.header().incarnation;
    let mut entries = walk::objects(store, &key::catalog(id), None);
    if entries.try_next().await?.is_some() {
        return Ok(true);
    }
    match Container::load(store, &saved.name()).await {
        Err(error) if error.is_damaged() => Ok(false),
        found => Ok(found?.is_some_and(|found| found.header().incarnation == id)),
    }
}
