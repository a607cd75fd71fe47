//! Adds missing entries to the list of basins.
//!
//! A basin record remains as a tombstone after its deletion, so listings use a separate, empty *entry* for each
//! existing basin. In data of 0.1.0, basins have no entry. Such a basin works, but is not listed. So the entries are compared with
//! the basin records before the first listing of a store, and then regularly.
//!
//! The comparison is idempotent. If it races with a deletion, it removes the entry that it has just added.

use std::collections::HashSet;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use crate::storage::cas::{document::load, header::State};
use crate::storage::{Error, format::basin::BasinRecord, key};
use crate::store::{Store, list_all};
use crate::types::error::describe;
use crate::types::{id::Incarnation, name::BasinName};

const BASINS_AT_ONCE: usize = 32;

/// Whether [`BasinCatalog::complete`] has compared the entries with the basin records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Comparison {
    Made,
    NotDue,
}

/// Caches when the entries were last compared with the basin records, so that most listings need no extra request.
#[derive(Debug, Default)]
pub(crate) struct BasinCatalog {
    /// Time of the last comparison by any process.
    compared_ms: Mutex<Option<u64>>,
}

impl BasinCatalog {
    /// Gives every basin an entry, unless a process has done so since `since_ms`. This takes one request for each deleted
    /// basin, because its record remains.
    pub(crate) async fn complete(
        &self,
        store: &dyn Store,
        since_ms: u64,
        now_ms: u64,
    ) -> Result<Comparison, Error> {
        if *self.compared_ms.lock() >= Some(since_ms) {
            return Ok(Comparison::NotDue);
        }
        let stored = store
            .get(key::BASINS_COMPARED)
            .await
            .map_err(Error::Store)?;
        let stored_ms = stored
            .map(|object| object.last_modified_ms)
            .filter(|at_ms| *at_ms >= since_ms);
        if stored_ms.is_none() {
            let names = stream::iter(names_without_entry(store).await?);
            names
                .map(Ok)
                .try_for_each_concurrent(BASINS_AT_ONCE, |name| add_entry(store, name))
                .await?;
            // A failure is only logged, so that a complete list of basins stays readable while the store refuses
            // writes.
            if let Err(error) = store.put(key::BASINS_COMPARED, Bytes::new()).await
                && !error.is_from_read_only_server()
            {
                tracing::warn!(
                    error = describe(&error),
                    "cannot save that the list of basins is complete"
                );
            }
        }
        *self.compared_ms.lock() = Some(stored_ms.unwrap_or(now_ms));
        Ok(stored_ms.map_or(Comparison::Made, |_| Comparison::NotDue))
    }
}

/// Names that have a basin record, in any state, but no entry.
async fn names_without_entry(store: &dyn Store) -> Result<Vec<BasinName>, Error> {
    // List the basin records first. A creation writes the entry before the record, so a concurrent one cannot seem to
    // lack its entry.
    let records = list_all(store, key::BASINS.to_owned())
        .await
        .map_err(Error::Store)?;
    let entries = list_all(store, key::BASIN_ENTRIES.to_owned())
        .await
        .map_err(Error::Store)?;
    let listed: HashSet<_> = entries
        .iter()
        .filter_map(|entry| key::parse_basin_entry(&entry.key))
        .collect();
    let names = records
        .iter()
        .filter_map(|record| key::parse_basin(&record.key));
    Ok(names.filter(|name| !listed.contains(name)).collect())
}

/// Writes the entry that lists a basin, unless the basin was deleted.
async fn add_entry(store: &dyn Store, name: BasinName) -> Result<(), Error> {
    let Some(entry) = needed_entry(store, &name).await? else {
        return Ok(());
    };
    store
        .put(&entry, Bytes::new())
        .await
        .map_err(Error::Store)?;
    // Check again: a deletion of the basin that finished meanwhile could not remove the new entry.
    if needed_entry(store, &name).await?.as_ref() != Some(&entry) {
        return store.delete(&entry).await.map_err(Error::Store);
    }
    tracing::info!(basin = %name, "added a basin to the list of basins");
    Ok(())
}

/// Key of the entry that a basin must have; `None` if it does not exist.
async fn needed_entry(store: &dyn Store, name: &BasinName) -> Result<Option<String>, Error> {
    let incarnation = match load::<BasinRecord>(store, name).await {
        Ok(Some(found)) if found.doc.header.state != State::Tombstone => {
            found.doc.header.incarnation
        }
        Ok(_) => return Ok(None),
        // A basin with a damaged record must not look deleted. A listing needs only the name.
        Err(error) if error.is_damaged() => Incarnation::from_bytes([0; Incarnation::BYTES]),
        Err(error) => return Err(error),
    };
    Ok(Some(key::basin_entry(name, incarnation)))
}
