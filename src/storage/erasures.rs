//! Loads and saves the records of erasures, and writes their due markers.
//!
//! An erasure takes many commits, so its selection and progress are kept in an object of their own
//! (`format/erasures/erasure.rs`). A due marker leads the sweeper to that object if the request crashes (I-38). A request and a
//! sweeper may work on the same erasure at once. Saves are therefore conditional, and the loser continues from the
//! winner's progress. See `docs/design/erasure.md`.

use futures::{StreamExt, stream};

use crate::runtime::concurrent::each;
use crate::storage::format::erasures::erasure::{Erasure, Stage};
use crate::storage::format::salvage::SalvageOutcome;
use crate::storage::frame::Damaged;
use crate::storage::{Error, key};
use crate::store::{self, ETag, ListQuery, Pages, Store, list_all};
use crate::types::{id::ObjectId, limits::LIST_PAGE_NAMES_MAX};

/// Records that are loaded at the same time.
const LOADS_AT_ONCE: usize = 32;

/// An erasure, and the stored version that it was made from.
#[derive(Clone, Debug)]
pub(crate) struct StoredErasure {
    pub(crate) key: String,
    pub(crate) doc: Erasure,
    etag: Option<ETag>,
}

/// The erasures below a prefix, in the order of their keys.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    pub(crate) erasures: Vec<StoredErasure>,
    /// Keys of the records that cannot be read.
    pub(crate) damaged: Vec<String>,
}

impl StoredErasure {
    /// An erasure that is not stored yet, with a new key.
    pub(crate) fn new(doc: Erasure) -> Self {
        let key = format!("{}{}", doc.key_prefix(), ObjectId::fresh());
        Self::with_key(key, doc)
    }

    /// An erasure that is not stored yet, with the key that it had in another store.
    pub(crate) fn with_key(key: String, doc: Erasure) -> Self {
        Self {
            key,
            doc,
            etag: None,
        }
    }

    /// Loads an erasure, and corrects a flipped bit.
    pub(crate) async fn load(store: &dyn Store, key: &str) -> Result<Option<Self>, Error> {
        let Some(object) = store.get(key).await.map_err(Error::Store)? else {
            return Ok(None);
        };
        let destroyed = || Damaged::new("erasure", "run `leat repair`");
        let doc = SalvageOutcome::read(&object.bytes, Erasure::from_stored)
            .and_then(|salvaged| salvaged.into_doc().ok_or_else(destroyed));
        let doc = doc.map_err(|why| Error::damaged(key, why))?;
        Ok(Some(Self {
            key: key.to_owned(),
            doc,
            etag: Some(object.etag),
        }))
    }

    /// Loads all erasures whose keys have a prefix.
    pub(crate) async fn list(store: &dyn Store, prefix: String) -> Result<Listing, Error> {
        let listed = list_all(store, prefix).await.map_err(Error::Store)?;
        let mut listing = Listing::default();
        let loads =
            stream::iter(listed).map(|listed| async move { Self::load(store, &listed.key).await });
        let mut loads = loads.buffered(LOADS_AT_ONCE);
        while let Some(loaded) = loads.next().await {
            match loaded {
                Err(Error::Damaged { key, .. }) => listing.damaged.push(key),
                loaded => listing.erasures.extend(loaded?),
            }
        }
        Ok(listing)
    }

    /// Loads the erasures whose bytes may still be in the store.
    pub(crate) async fn list_pending(store: &dyn Store) -> Result<Listing, Error> {
        let mut listing = Self::list(store, key::ERASURES.to_owned()).await?;
        listing
            .erasures
            .retain(|stored| stored.doc.stage() != Stage::Clean);
        Ok(listing)
    }

    /// Stores the erasure. If another process has changed it meanwhile, `self` is replaced by that process's version.
    pub(crate) async fn save(&mut self, store: &dyn Store) -> Result<(), Error> {
        let written = store::write_despite_throttling(
            store,
            &self.key,
            self.doc.to_stored(),
            self.etag.as_ref(),
        )
        .await;
        match written {
            Ok(etag) => self.etag = Some(etag),
            Err(error) => {
                let stored = Self::load(store, &self.key).await?;
                *self = stored
                    .filter(|stored| stored.etag != self.etag || stored.doc == self.doc)
                    .ok_or(Error::Store(error))?;
            }
        }
        Ok(())
    }

    /// Asks the sweeper to continue the erasure at this time.
    pub(crate) async fn schedule(&self, store: &dyn Store, at_ms: u64) -> store::Result<()> {
        store
            .put(&key::due_erasure(at_ms), self.key.clone().into())
            .await
            .map(drop)
    }
}

/// Removes from `erasures` those that have a due marker. The sweeper would never continue the remaining ones.
pub(crate) async fn drop_scheduled(
    store: &dyn Store,
    erasures: &mut Vec<StoredErasure>,
) -> store::Result<()> {
    let mut pages = Pages::new(ListQuery {
        prefix: key::DUE.to_owned(),
        start_after: None,
        limit: LIST_PAGE_NAMES_MAX,
    });
    while !erasures.is_empty()
        && let Some(mut page) = pages.next(store).await?
    {
        page.retain(|listed| key::is_due_erasure(&listed.key));
        let mut markers = each(&page, |listed| store.get(&listed.key));
        while let Some(marker) = markers.next().await {
            if let Some(marker) = marker? {
                erasures.retain(|erasure| erasure.key != marker.bytes);
            }
        }
    }
    Ok(())
}
