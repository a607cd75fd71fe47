//! Loads index pages.

use bytes::Bytes;

use crate::storage::Error;
use crate::storage::format::index::{Page, Ref};
use crate::storage::format::salvage::Salvaged;
use crate::storage::frame::Damaged;
use crate::store::{self, Store};
use crate::types::id::{Incarnation, StreamHash};

/// The object that the ref of an index page names. It may be missing or damaged.
#[derive(Debug)]
pub(crate) struct StoredPage {
    pub(crate) key: String,
    /// `None` if the object is missing.
    bytes: Option<Bytes>,
    incarnation: Incarnation,
    named_by: Ref,
}

impl StoredPage {
    /// Reads the object with one request.
    pub(crate) async fn fetch(
        store: &dyn Store,
        hash: &StreamHash,
        incarnation: Incarnation,
        page: &Ref,
    ) -> store::Result<Self> {
        let key = page.key(hash, incarnation);
        let bytes = store.get(&key).await?.map(|object| object.bytes);
        Ok(Self {
            key,
            bytes,
            incarnation,
            named_by: *page,
        })
    }

    /// The page, or `None` if it is missing. A page with other records than its ref says is damaged.
    pub(crate) fn decode(&self) -> Result<Option<Page>, Error> {
        let page = self.bytes.as_ref().map(|bytes| self.decode_bytes(bytes));
        page.transpose()
            .map_err(|why| Error::damaged(&self.key, why))
    }

    /// The page with one flipped bit corrected, or `None` if it is missing or destroyed.
    pub(crate) fn salvage(&self) -> Result<Option<Page>, Error> {
        let Some(bytes) = &self.bytes else {
            return Ok(None);
        };
        let page = Salvaged::read(bytes, |bytes| self.decode_bytes(bytes));
        page.map(Salvaged::into_doc)
            .map_err(|why| Error::damaged(&self.key, why))
    }

    fn decode_bytes(&self, bytes: &Bytes) -> Result<Page, Damaged> {
        Page::decode_named(bytes, self.incarnation, &self.named_by)
    }
}
