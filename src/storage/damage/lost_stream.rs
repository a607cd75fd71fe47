//! Recognises streams whose manifest was lost.
//!
//! If something outside Leat removes a manifest, the stream looks as if it did not exist. Readers of events would take
//! it for empty, and the sweeper would remove the chunks from which `leat repair` can rebuild it. Both check here
//! first.
//!
//! A catalog entry without its manifest usually remains of an interrupted creation, which has no chunks (I-5). A deleted
//! stream has its tombstone for as long as it has its entry (I-20). So an incarnation with chunks and an entry, but with
//! neither manifest nor tombstone, was not deleted by anybody. The note that a stream gets with its event index counts as a chunk.

use futures::{StreamExt, TryStreamExt, stream};

use crate::storage::format::{identity::Identity, manifest::Manifest};
use crate::storage::key::{self, CatalogEntry, DataClass};
use crate::storage::{Error, cas::document::load};
use crate::store::{self, ListQuery, Listed, Pages, Store, list_all};
use crate::types::{id::Incarnation, name::StreamName};

/// Objects that are removed at the same time.
const REMOVALS_AT_ONCE: usize = 16;
/// Keys in one LIST request.
const LIST_KEYS: usize = 1_000;

/// An incarnation of a stream that has chunks, but no manifest.
#[derive(Debug, thiserror::Error)]
#[error(
    "manifest `{manifest}` was lost, and the records below `{}` cannot be read without it: run `leat repair`",
    prefixes.join("` and `")
)]
pub struct LostStream {
    /// Key of the manifest. A later incarnation may use it.
    manifest: String,
    /// Prefixes of its chunks and index pages.
    prefixes: Vec<String>,
}

/// The name under which a repair brings back an incarnation whose own name is in use again.
pub(crate) fn lost_name(incarnation: Incarnation) -> String {
    format!("lost-{incarnation}")
}

/// Whether a repair has given a stream its [`lost_name`].
pub(crate) fn is_renamed(name: &StreamName, incarnation: Incarnation) -> bool {
    name.as_str().trim_end_matches('-') == lost_name(incarnation)
}

/// The prefixes of the chunks and index pages of an incarnation.
pub(crate) fn object_prefixes(stream: &Identity, incarnation: Incarnation) -> Vec<String> {
    let hash = stream.hash();
    let chunks = DataClass::ALL.map(|class| key::chunks(class, &hash, incarnation));
    let pages = key::pages(&hash, incarnation);
    chunks.into_iter().chain([pages]).collect()
}

/// The identity that a lost incarnation gets under another name. Hyphens are appended until the name hashes to other key
/// prefixes, because the sweeper removes everything under the former ones.
pub(crate) fn renamed(former: &Identity, incarnation: Incarnation, name: &str) -> Identity {
    let former_prefixes = object_prefixes(former, incarnation);
    let names = (0..64).filter_map(|hyphens| {
        StreamName::try_from(format!("{name}{}", "-".repeat(hyphens)).as_str()).ok()
    });
    let mut candidates = names.map(|name| Identity {
        name,
        ..former.clone()
    });
    candidates
        .find(|candidate| object_prefixes(candidate, incarnation) != former_prefixes)
        .expect("one name in 256 has the same prefixes")
}

/// The catalog entries of one name.
pub(crate) async fn catalog_entries(
    store: &dyn Store,
    identity: &Identity,
) -> Result<Vec<CatalogEntry>, Error> {
    let listed = list_all(store, key::catalog_name(identity.container, &identity.name))
        .await
        .map_err(Error::Store)?;
    Ok(listed
        .iter()
        .filter_map(|listed| key::parse_catalog_entry(identity.container, &listed.key))
        .collect())
}

impl LostStream {
    /// Checks whether an incarnation has lost its manifest.
    ///
    /// The requests follow the order of a stream's life, so that a creation or deletion between them is not taken for a loss.
    pub(crate) async fn find(
        store: &dyn Store,
        identity: &Identity,
        incarnation: Incarnation,
    ) -> Result<Option<Self>, Error> {
        let hash = identity.hash();
        let mut prefixes = Vec::new();
        for prefix in object_prefixes(identity, incarnation) {
            let query = ListQuery {
                prefix: prefix.clone(),
                start_after: None,
                limit: 1,
            };
            if !store.list(query).await.map_err(Error::Store)?.is_empty() {
                prefixes.push(prefix);
            }
        }
        if prefixes.is_empty() {
            return Ok(None);
        }
        if let Some(note) = key::restore_note(&hash, incarnation)
            && store.get(&note).await.map_err(Error::Store)?.is_some()
        {
            return Ok(None);
        }
        let current = load::<Manifest>(store, identity).await?;
        if current.is_some_and(|current| current.doc.header.incarnation == incarnation) {
            return Ok(None);
        }
        let is_listed = catalog_entries(store, identity)
            .await?
            .iter()
            .any(|entry| entry.incarnation == incarnation);
        Ok(is_listed.then(|| Self {
            manifest: key::manifest(&hash),
            prefixes,
        }))
    }

    /// The first lost incarnation among the catalog entries of a name. `current` is the name's manifest, which may
    /// belong to a later incarnation.
    pub(crate) async fn find_among(
        store: &dyn Store,
        identity: &Identity,
        entries: &[CatalogEntry],
        current: Option<&Manifest>,
    ) -> Result<Option<Self>, Error> {
        let current = current.map(|current| current.header.incarnation);
        for entry in entries
            .iter()
            .filter(|entry| Some(entry.incarnation) != current)
        {
            if let Some(lost) = Self::find(store, identity, entry.incarnation).await? {
                return Ok(Some(lost));
            }
        }
        Ok(None)
    }

    /// Removes the chunks and index pages.
    pub(crate) async fn remove(self, store: &dyn Store) -> store::Result<()> {
        for prefix in self.prefixes {
            let mut pages = Pages::new(ListQuery {
                prefix,
                start_after: None,
                limit: LIST_KEYS,
            });
            while let Some(page) = pages.next(store).await? {
                let remove = |object: Listed| async move { store.delete(&object.key).await };
                stream::iter(page)
                    .map(Ok)
                    .try_for_each_concurrent(REMOVALS_AT_ONCE, remove)
                    .await?;
            }
        }
        Ok(())
    }
}
