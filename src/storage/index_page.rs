//! Loads index pages, and walks over all objects below some refs.

use bytes::Bytes;

use crate::storage::Error;
use crate::storage::format::index::{Page, Ref};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::salvage::Salvaged;
use crate::storage::frame::Damaged;
use crate::store::{self, Store};
use crate::types::id::{Incarnation, StreamHash};

/// The object that the ref of an index page names. It may be missing or damaged.
#[derive(Debug)]
pub(crate) struct StoredPage {
    key: String,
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

/// Why an index page was not loaded.
#[derive(Debug)]
pub(crate) enum PageError {
    /// No object has this key. A sweeper may have replaced the page.
    Missing(String),
    /// The request has failed, or the page is damaged.
    Failed(Error),
}

/// Loads an index page of a stream from the store, with one request.
pub(crate) async fn load_page(
    store: &dyn Store,
    stream: &Manifest,
    page_ref: &Ref,
) -> Result<Page, PageError> {
    let fetched = StoredPage::fetch(store, &stream.hash, stream.header.incarnation, page_ref).await;
    let stored = fetched.map_err(|error| PageError::Failed(Error::Store(error)))?;
    let page = stored.decode().map_err(PageError::Failed)?;
    page.ok_or(PageError::Missing(stored.key))
}

/// A walk over some refs and all refs below them. It is depth first, and yields a page after the objects that it leads to.
///
/// It loads one page at a time, and keeps the refs of one page for each level. A page that cannot be loaded is an error, so a
/// walk that reaches its end without one has overlooked no object.
pub(crate) struct IndexWalk<'a> {
    store: &'a dyn Store,
    stream: &'a Manifest,
    /// The next step is the last.
    steps: Vec<Step>,
}

enum Step {
    Enter(Ref),
    /// Follows the steps for all refs in this page.
    Leave(Ref),
}

impl<'a> IndexWalk<'a> {
    /// A walk that takes these refs of a stream in their order.
    pub(crate) fn new(store: &'a dyn Store, stream: &'a Manifest, refs: Vec<Ref>) -> Self {
        let steps = refs.into_iter().rev().map(Step::Enter).collect();
        Self {
            store,
            stream,
            steps,
        }
    }

    /// The next chunk or page, or `None` after the last.
    pub(crate) async fn next(&mut self) -> Result<Option<Ref>, PageError> {
        self.next_skipping(|_| false).await
    }

    /// Like [`Self::next`], but leaves out the refs that `skips` selects, and all below them, without a request.
    pub(crate) async fn next_skipping(
        &mut self,
        skips: impl Fn(&Ref) -> bool,
    ) -> Result<Option<Ref>, PageError> {
        while let Some(step) = self.steps.pop() {
            match step {
                Step::Enter(object) if skips(&object) => {}
                Step::Enter(object) if object.is_page() => {
                    let page = load_page(self.store, self.stream, &object).await?;
                    self.steps.push(Step::Leave(object));
                    self.steps
                        .extend(page.refs.into_iter().rev().map(Step::Enter));
                }
                Step::Enter(object) | Step::Leave(object) => return Ok(Some(object)),
            }
        }
        Ok(None)
    }
}
