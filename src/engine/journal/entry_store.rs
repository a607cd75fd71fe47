//! Loads the entries of one journal by their numbers.
//!
//! An entry with records is written once, and many streams need the same one. So entries stay in the object cache, and
//! concurrent loads share a request. A missing entry is never cached, because the owner may write it at any moment.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::try_join_all;

use crate::engine::cache::ObjectCache;
use crate::engine::error::StorageResult as Result;
use crate::storage::Error;
use crate::storage::cas::document::load;
use crate::storage::cas::header::Document;
use crate::storage::damage::journal_survey;
use crate::storage::format::journal::{Entry, EntryId, Portion};
use crate::storage::format::salvage::original_frame;
use crate::storage::frame::{Damaged, Place};
use crate::storage::key;
use crate::store::{SharedWork, Store};
use crate::types::id::{Incarnation, ObjectId, StreamHash};

/// The stored entries of a journal.
#[derive(Debug)]
pub(crate) struct EntryStore {
    journal: Incarnation,
    store: Arc<dyn Store>,
    cache: Arc<ObjectCache>,
    /// Id under which the cache keeps the entries.
    object_id: ObjectId,
    /// Loads of entries, by their number. The error is `None` if the entry does not exist.
    loads: SharedWork<u64, Bytes, Option<Arc<Error>>>,
}

impl EntryStore {
    pub(super) fn new(
        journal: Incarnation,
        store: Arc<dyn Store>,
        cache: Arc<ObjectCache>,
    ) -> Arc<Self> {
        let object_id = ObjectId::from_slice(journal.as_bytes())
            .expect("all ids of objects have the same size");
        Arc::new(Self {
            journal,
            store,
            cache,
            object_id,
            loads: SharedWork::taking_earlier_success(),
        })
    }

    pub(super) fn id(&self, number: u64) -> EntryId {
        EntryId {
            journal: self.journal,
            number,
        }
    }

    /// An entry, from memory or from the store. Streams that need the same one at the same time share the request.
    pub(super) async fn get(self: &Arc<Self>, number: u64) -> Result<Option<Entry>> {
        let block = usize::try_from(number).unwrap_or(usize::MAX);
        let cached = || self.cache.uncounted_block(self.object_id, block);
        let load = || {
            let entries = self.clone();
            async move {
                let bytes = entries.fetch(number).await.map_err(Arc::new)?.ok_or(None)?;
                Ok(entries.cache.keep_block(entries.object_id, block, &bytes))
            }
            .boxed()
        };
        match self.loads.run(number, cached, load).await {
            Ok(bytes) => self.decode(number, &bytes).map(Some),
            Err(None) => Ok(None),
            Err(Some(error)) => Err(Error::unshare(error)),
        }
    }

    /// Requests an entry from the store, without waiting for other tasks that do so.
    pub(super) async fn request(&self, number: u64) -> Result<Option<Entry>> {
        let found = load(&*self.store, &self.id(number)).await?;
        Ok(found.map(|found| found.doc))
    }

    /// The records of a stream in the entries from `from` to `newest`, which is the last that has any.
    pub(crate) async fn portion(
        self: &Arc<Self>,
        hash: &StreamHash,
        newest: u64,
        from: u64,
    ) -> Result<Portion> {
        let load = |number| async move {
            let entry = self.get(number).await?;
            let portion = entry.and_then(|entry| entry.portion(hash).cloned());
            let key = Entry::key(&self.id(number));
            portion.ok_or_else(|| {
                Error::damaged(
                    key,
                    Damaged::new("journal entry", "its records are missing"),
                )
            })
        };
        let portion = load(newest).await?;
        let earlier = portion
            .earlier
            .iter()
            .rev()
            .take_while(|number| **number >= from);
        let earlier = try_join_all(earlier.map(|number| load(*number))).await?;
        Ok(earlier.iter().fold(portion, Portion::after))
    }

    /// Numbers of the first entries that exist from `first` on, at most `count`.
    pub(super) async fn numbers_from(self: &Arc<Self>, first: u64, count: u8) -> Result<Vec<u64>> {
        if key::journal_place(self.journal) == Place::Express {
            // A directory bucket (S3 Express) cannot start a listing at a key, and a few GETs cost less there than a
            // LIST.
            let entries = (first..).take(count.into()).map(|number| self.get(number));
            return Ok(try_join_all(entries)
                .await?
                .iter()
                .flatten()
                .map(|entry| entry.number)
                .collect());
        }
        journal_survey::numbers(&*self.store, self.journal, first, count.into()).await
    }

    /// Fetches and checks the stored form of an entry.
    async fn fetch(&self, number: u64) -> Result<Option<Bytes>> {
        let key = Entry::key(&self.id(number));
        let Some(found) = self.store.get(&key).await.map_err(Error::Store)? else {
            return Ok(None);
        };
        let Err(error) = self.decode(number, &found.bytes) else {
            return Ok(Some(found.bytes));
        };
        let original = original_frame(&found.bytes)
            .filter(|bytes| self.decode(number, bytes).is_ok())
            .ok_or(error)?;
        tracing::warn!(key, "corrected a flipped bit while reading a journal entry");
        Ok(Some(original))
    }

    fn decode(&self, number: u64, bytes: &Bytes) -> Result<Entry> {
        let id = self.id(number);
        Entry::decode(bytes, &id).map_err(|source| Error::damaged(Entry::key(&id), source))
    }
}
