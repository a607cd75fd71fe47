//! Decides whether a repair may use a backup for a store.
//!
//! A repair would find nothing in the backup of another store, and give up records that the right one has. Usually the
//! ids of the stores decide that. But the accident may have removed `meta/store`, too, after which the next server has
//! given the store a new id. So a backup also belongs to a store that still has one of its basins or buckets, or the
//! manifest of one of its streams. The incarnations of basins and buckets are random, a restore gives them new ones, and
//! the key of a manifest depends on them.

use std::collections::HashSet;

use futures::TryStreamExt;

use crate::backup::archive::Archive;
use crate::backup::archive::scan::newest_first;
use crate::backup::archive::table::{TableReader, container_in, load_section};
use crate::backup::{Error, Result, save};
use crate::engine::Engine;
use crate::runtime::concurrent::each;
use crate::service::walk::{self, Container};
use crate::storage::format::backup::{Generation, Subject};
use crate::storage::key;
use crate::store::Store;
use crate::types::id::StreamHash;

/// Fails if the backup belongs to another store.
pub(in crate::backup) async fn check(archive: &Archive, store: &Engine) -> Result<()> {
    let id = save::source_id(save::load_record(store).await?.as_ref());
    let store = &**store.store();
    let keys = archive.generations().await?;
    let mut generations = newest_first(archive, &keys);
    let mut refusal = Ok(());
    while let Some(found) = generations.try_next().await? {
        if found.doc.source == id
            || has_container_of(archive, &found.doc, store).await?
            || has_manifest_of(archive, &found.doc, store).await?
        {
            return Ok(());
        }
        refusal = Err(Error::Refused(format!(
            "this is the backup of the store with the id {}, not of {id}, which has none of its streams: \
             check --from and --store; if the store has lost all of them, use `leat restore`",
            found.doc.source
        )));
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

/// Whether the store has the manifest of a saved stream. A listing checks a thousand of them with one request.
async fn has_manifest_of(
    archive: &Archive,
    generation: &Generation,
    store: &dyn Store,
) -> Result<bool> {
    let mut saved = HashSet::new();
    for section in &generation.sections {
        let rows = match load_section(archive, section).await {
            Err(error) if error.is_damage() => continue,
            rows => rows?,
        };
        let manifests = rows.values().filter_map(|row| row.manifest().ok());
        saved.extend(manifests.map(|manifest| manifest.hash));
    }
    let mut manifests = walk::objects(store, key::MANIFESTS, None);
    while let Some(listed) = manifests.try_next().await? {
        let hash = listed.key.rsplit('/').next().and_then(StreamHash::parse);
        if hash.is_some_and(|hash| saved.contains(&hash)) {
            return Ok(true);
        }
    }
    Ok(false)
}
