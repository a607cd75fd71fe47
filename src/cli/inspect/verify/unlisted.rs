//! Finds streams that have lost their catalog entry, or the record of their basin or bucket.
//!
//! Listings and the walk over all streams miss such streams. This check lists the manifests themselves, and reads those
//! that the walk has not visited. Most are tombstones or were created meanwhile, so a stream is reported only if it is
//! still live after its entry or record was found missing.

use std::collections::{BTreeMap, HashSet};

use futures::{StreamExt, TryStreamExt, future::ready};

use crate::cli::inspect::verify::Keys;
use crate::cli::inspect::verify::finding::{Damage, Verification};
use crate::service::walk::{self, Container, STREAMS_AT_ONCE};
use crate::storage::format::{identity::Identity, manifest::Manifest};
use crate::storage::{Error, cas::document::load, key, placement::is_lost};
use crate::store::{Store, list_all};
use crate::types::error::describe;
use crate::types::id::{Incarnation, StreamHash};

type Result<T> = std::result::Result<T, Error>;

/// The state of a manifest that the walk over the catalogs has not visited.
enum ManifestStatus {
    Deleted,
    /// A stream that was created meanwhile, or whose catalog was not read.
    Listed(Identity, Incarnation),
    Unlisted(Identity),
}

/// Reads the manifests that are not among the `checked` ones, and adds them: one request for each deleted stream.
pub(super) async fn find(store: &dyn Store, checked: &mut Keys) -> Result<Verification> {
    checked.sort();
    let mut others = Keys(checked.0.clone(), Vec::new());
    let mut done = Verification::default();
    let hashes = walk::objects(store, key::MANIFESTS, None).try_filter_map(|listed| {
        let hash = listed.key.rsplit('/').next().and_then(StreamHash::parse);
        if checked.contains(&listed.key) {
            return ready(Ok(None));
        }
        ready(Ok(hash))
    });
    let read = move |hash| async move { Ok((hash, read(store, hash).await)) };
    let mut manifests = hashes.map_ok(read).try_buffered(STREAMS_AT_ONCE).boxed();
    let mut one_per_container = BTreeMap::new();
    let mut partly_listed = HashSet::new();
    while let Some((hash, found)) = manifests.try_next().await? {
        let key = key::manifest(&hash);
        others.push(&key);
        match found {
            Ok(ManifestStatus::Deleted) => {}
            Ok(ManifestStatus::Listed(identity, incarnation)) => {
                one_per_container.insert(identity.container, (key, identity, incarnation));
            }
            Ok(ManifestStatus::Unlisted(identity)) => {
                partly_listed.insert(identity.container);
                let message = format!("manifest `{key}` exists, but the stream is not listed");
                done.report(
                    (None, Some(&identity.name)),
                    Damage::UnlistedStream(identity.clone()),
                    [message],
                );
            }
            Err(Error::Damaged { source, .. }) => {
                let message = format!("manifest `{key}` belongs to no listed stream: {source}");
                done.report((None, None), Damage::StrayManifest(hash), [message]);
            }
            Err(Error::Store(error)) if is_lost(&error) => {
                done.report(
                    (None, None),
                    Damage::StrayManifest(hash),
                    [describe(&error)],
                );
            }
            Err(error) => done.report((None, None), Damage::Unchecked, [describe(&error)]),
        }
    }
    drop(manifests);
    checked.1.append(&mut others.1);
    checked.sort();
    // A new record gets its feed and its cipher from the catalog, so that must be complete first.
    one_per_container.retain(|container, _| !partly_listed.contains(container));
    // Load the containers after listing the manifests. A container is created before its streams, and ends after them.
    let known = if one_per_container.is_empty() {
        None
    } else {
        incarnations(store).await?
    };
    one_per_container.retain(|container, _| {
        known
            .as_ref()
            .is_some_and(|known| !known.contains(container))
    });
    for (container, (key, identity, incarnation)) in one_per_container {
        if is_live(store, &identity, incarnation).await? {
            let message =
                format!("manifest `{key}` exists, but the record of its basin or bucket was lost");
            done.report(
                (None, Some(&identity.name)),
                Damage::LostContainer(identity.kind, container),
                [message],
            );
        }
    }
    Ok(done)
}

async fn read(store: &dyn Store, hash: StreamHash) -> Result<ManifestStatus> {
    let key = key::manifest(&hash);
    let Some(object) = store.get(&key).await.map_err(Error::Store)? else {
        return Ok(ManifestStatus::Deleted);
    };
    let Manifest {
        identity, header, ..
    } = Manifest::decode_any(&object.bytes).map_err(|error| Error::damaged(key, error))?;
    let identity = match identity {
        Some(identity) if header.is_live() => identity,
        _ => return Ok(ManifestStatus::Deleted),
    };
    if is_unlisted(store, &identity, header.incarnation).await? {
        Ok(ManifestStatus::Unlisted(identity))
    } else {
        Ok(ManifestStatus::Listed(identity, header.incarnation))
    }
}

/// Whether an incarnation that was live before this call lacks its catalog entry. A damaged entry is a problem of its own.
pub(super) async fn is_unlisted(
    store: &dyn Store,
    identity: &Identity,
    incarnation: Incarnation,
) -> Result<bool> {
    let listed = list_all(store, key::catalog_name(identity.container, &identity.name))
        .await
        .map_err(Error::Store)?;
    let is_other = |key: &str| {
        key::parse_catalog_entry(identity.container, key)
            .is_some_and(|entry| entry.incarnation != incarnation)
    };
    Ok(listed.iter().all(|listed| is_other(&listed.key))
        && is_live(store, identity, incarnation).await?)
}

async fn is_live(store: &dyn Store, identity: &Identity, incarnation: Incarnation) -> Result<bool> {
    let header = load::<Manifest>(store, identity)
        .await?
        .map(|found| found.doc.header);
    Ok(header.is_some_and(|header| header.is_live() && header.incarnation == incarnation))
}

/// Incarnations of all basins and buckets; `None` if one of them is unknown.
async fn incarnations(store: &dyn Store) -> Result<Option<HashSet<Incarnation>>> {
    let load = move |name| async move { Container::load(store, &name).await };
    let loads = futures::stream::iter(Container::names(store).await?)
        .map(load)
        .buffered(STREAMS_AT_ONCE)
        .boxed();
    match loads.try_collect::<Vec<_>>().await {
        Ok(all) => Ok(Some(
            all.iter()
                .flatten()
                .map(|found| found.header().incarnation)
                .collect(),
        )),
        Err(error) if error.is_damaged() => Ok(None),
        Err(error) => Err(error),
    }
}
