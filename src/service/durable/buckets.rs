//! Creates, inspects, lists and deletes the buckets of Durable Streams.
//!
//! Only an empty bucket can be deleted, but another process may be creating a stream in it. So the deletion sets the
//! bucket to `Deleting`, lists its streams, and then writes the tombstone over exactly that version, or sets it back.
//! The creation of a stream checks the bucket after its catalog entry exists, and sets it back to `Live`. Either the
//! deletion sees the new entry, or the creation sees the deletion (I-10).
//!
//! A bucket in the state `Deleting` is still usable, so an interrupted deletion blocks nothing.

use futures::{StreamExt, TryStreamExt};

use crate::service::context::Context;
use crate::service::durable::{DurableStreams, StreamProperties, durable_state};
use crate::service::error::durable::{Error, Result, stream_error};
use crate::service::error::{Error as ServiceError, Result as ServiceResult};
use crate::service::feed::Feeds;
use crate::service::lifecycle::catalog::{list_catalog, scan_catalog};
use crate::service::lifecycle::container::{ContainerRecord, Containers};
use crate::service::lifecycle::protection::Removal;
use crate::service::lifecycle::records::set_bucket_state;
use crate::service::lifecycle::{EntryState, Lifecycle};
use crate::storage::cas::header::State;
use crate::storage::format::bucket::BucketRecord;
use crate::storage::header::DocumentHeader;
use crate::storage::key::{self, CatalogEntry};
use crate::store::{ListQuery, Pages};
use crate::types::limits::LIST_PAGE_NAMES_MAX;
use crate::types::name::{BucketName, StreamName, StreamNamePart};
use crate::types::stream::{ListRequest, ListedBucket, Page};
use crate::types::{error::describe, id::Incarnation};

/// Buckets or streams that a listing loads at the same time.
const LOADS_AT_ONCE: usize = 16;

/// Properties of a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketInfo {
    /// Number of streams.
    pub streams: u64,
}

/// A stream in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedStream {
    /// The stream's name.
    pub name: StreamName,
    /// The stream's properties when it was listed.
    pub properties: StreamProperties,
}

/// One page of streams, in byte order of their names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamPage {
    /// Streams, at most as many as requested.
    pub items: Vec<ListedStream>,
    /// Name after which the next page begins, if there is one.
    pub next_after: Option<StreamName>,
}

/// A stream of the catalog that has not ended.
enum ListingItem {
    Usable(ListedStream),
    Damaged(StreamName),
}

/// Creates, lists and deletes buckets.
#[derive(Clone, Copy)]
pub struct Buckets<'a> {
    pub(super) context: &'a Context,
    pub(super) containers: &'a Containers,
    pub(super) lifecycle: &'a Lifecycle,
    pub(super) feeds: &'a Feeds,
    pub(super) durable: &'a DurableStreams,
}

impl Buckets<'_> {
    pub(crate) async fn list_buckets(
        self,
        request: ListRequest<StreamNamePart>,
    ) -> ServiceResult<Page<ListedBucket>> {
        let ListRequest {
            prefix,
            start_after,
            limit,
        } = request;
        // No bucket has other characters, and the store refuses most of them in a key.
        let is_in_names = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-');
        if !prefix.as_str().bytes().all(is_in_names) {
            return Ok(Page::of_first(Vec::new(), limit));
        }
        let mut pages = Pages::new(ListQuery {
            prefix: format!("{}{prefix}", key::BUCKETS),
            start_after: (!start_after.as_str().is_empty())
                .then(|| format!("{}{start_after}", key::BUCKETS)),
            limit: LIST_PAGE_NAMES_MAX,
        });
        let mut items = Vec::new();
        while items.len() <= limit
            && let Some(listed) = pages.next(self.context.store()).await?
        {
            let loads = listed.into_iter().filter_map(|listed| {
                let name = BucketName::try_from(listed.key.strip_prefix(key::BUCKETS)?).ok()?;
                Some(self.load_bucket(name, listed.last_modified_ms))
            });
            let mut loaded = futures::stream::iter(loads).buffered(LOADS_AT_ONCE);
            while items.len() <= limit
                && let Some(bucket) = loaded.try_next().await?
            {
                items.extend(bucket);
            }
        }
        Ok(Page::of_first(items, limit))
    }

    /// Loads a listed bucket. Returns `None` if it was deleted.
    async fn load_bucket(
        self,
        name: BucketName,
        listed_ms: u64,
    ) -> ServiceResult<Option<ListedBucket>> {
        let created_at_ms = match self.containers.load_existing::<BucketRecord>(&name).await {
            Err(error) if error.is_damaged() => {
                tracing::error!(error = %describe(&error), "listing a bucket whose record is damaged");
                Some(listed_ms)
            }
            found => found?.map(|bucket| bucket.created_at_ms),
        };
        Ok(created_at_ms.map(|created_at_ms| ListedBucket {
            name,
            created_at_ms,
        }))
    }

    /// Creates a bucket, and fails if it exists.
    pub async fn create_bucket(self, name: &BucketName) -> Result<()> {
        let create = |current: Option<&BucketRecord>| {
            if BucketRecord::check_open(current.cloned(), name).is_ok() {
                return Err(Error::BucketExists(name.to_string()));
            }
            Ok(Some(self.new_bucket(name, current)))
        };
        self.containers.change_container(name, create).await?;
        Ok(())
    }

    /// Creates a bucket unless it exists.
    pub(crate) async fn ensure_bucket(self, name: &BucketName) -> Result<BucketRecord> {
        let ensure = |current: Option<&BucketRecord>| {
            let is_open = BucketRecord::check_open(current.cloned(), name).is_ok();
            Ok((!is_open).then(|| self.new_bucket(name, current)))
        };
        self.containers.change_container(name, ensure).await
    }

    fn new_bucket(self, name: &BucketName, tombstone: Option<&BucketRecord>) -> BucketRecord {
        let tombstone = tombstone.map(|bucket| &bucket.header);
        let header =
            DocumentHeader::of_new_incarnation(tombstone, Incarnation::fresh(), State::Live);
        BucketRecord {
            header,
            name: name.clone(),
            created_at_ms: self.context.now_ms(),
        }
    }

    /// Deletes an empty bucket.
    pub async fn delete_bucket(self, name: &BucketName) -> Result<()> {
        let mut backoff = self.context.backoff();
        let record = self.containers.open_container::<BucketRecord>(name).await?;
        Removal::Container.check(&record, name)?;
        let incarnation = record.header.incarnation;
        self.containers.forget::<BucketRecord>(name);
        loop {
            self.check_empty(name, incarnation).await?;
            let deleting =
                set_bucket_state(self.containers, name, incarnation, State::Deleting).await?;
            match self.check_empty(name, incarnation).await {
                Ok(()) if self.replace_bucket(&deleting, State::Tombstone).await? => return Ok(()),
                // A concurrent creation of a stream has set the bucket back to `Live`. Retry, since that stream may be
                // gone again.
                Ok(()) => {}
                Err(error) => {
                    self.replace_bucket(&deleting, State::Live).await?;
                    return Err(error);
                }
            }
            if !backoff.may_retry().await {
                return Err(ServiceError::TransactionConflict(name.to_string()).into());
            }
        }
    }

    /// Replaces exactly this version of a bucket. Returns whether it was still current.
    async fn replace_bucket(self, version: &BucketRecord, state: State) -> Result<bool> {
        let next = version.next(state);
        let change =
            |current: Option<&BucketRecord>| Ok((current == Some(version)).then(|| next.clone()));
        let changed = self.containers.change_container(&version.name, change);
        match changed.await {
            Ok(bucket) => Ok(bucket == next),
            Err(Error::BucketNotFound(_)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Checks that a bucket has no streams. Those that have ended, but are still listed, are removed from the catalog.
    async fn check_empty(self, name: &BucketName, incarnation: Incarnation) -> Result<()> {
        let deadline = self.context.deadline();
        loop {
            let entries = list_catalog(self.context, incarnation, &ListRequest::after(None))
                .await?
                .items;
            if entries.is_empty() {
                return Ok(());
            }
            for entry in entries {
                if deadline.has_passed() || !self.clear_ended_entry(incarnation, &entry).await? {
                    return Err(Error::BucketNotEmpty(name.to_string()));
                }
            }
        }
    }

    /// Removes a catalog entry whose stream has ended, or whose creation was abandoned. Returns whether it did.
    async fn clear_ended_entry(self, bucket: Incarnation, entry: &CatalogEntry) -> Result<bool> {
        let stream = self
            .containers
            .stream_in::<BucketRecord>(bucket, &entry.name);
        let abandoned_after_ms = self.durable.abandoned_after_ms();
        let state = self
            .lifecycle
            .resolve_entry(&stream, entry, abandoned_after_ms);
        match state.await? {
            EntryState::BeingCreated | EntryState::Lost(_) => Ok(false),
            EntryState::Live(found) => {
                let deletion = self.durable.deletion();
                deletion.end_if_unusable(&stream, &found, 0).await
            }
            EntryState::Ended => {
                let key = key::catalog_entry(bucket, entry);
                self.context.store().delete(&key).await?;
                Ok(true)
            }
        }
    }

    /// Counts the streams of a bucket, which lists its whole catalog.
    pub async fn bucket(self, name: &BucketName) -> Result<BucketInfo> {
        let record = self.containers.open_container::<BucketRecord>(name).await?;
        let incarnation = record.header.incarnation;
        let mut streams = 0;
        scan_catalog(self.context, incarnation, |_| streams += 1).await?;
        Ok(BucketInfo { streams })
    }

    /// Lists one page of streams with their properties, and the names of the damaged streams of the page.
    pub async fn list_durable_and_damaged(
        self,
        name: &BucketName,
        request: ListRequest<StreamNamePart>,
    ) -> Result<(StreamPage, Vec<StreamName>)> {
        let record = self.containers.open_container::<BucketRecord>(name).await?;
        let incarnation = record.header.incarnation;
        let Page { items, has_more } = list_catalog(self.context, incarnation, &request).await?;
        let next_after = if has_more {
            items.last().map(|entry| entry.name.clone())
        } else {
            None
        };
        let loads: Vec<_> = items
            .into_iter()
            .map(|entry| self.load_listed_stream(incarnation, entry))
            .collect();
        let loaded: Vec<_> = futures::stream::iter(loads)
            .buffered(LOADS_AT_ONCE)
            .try_collect()
            .await?;
        let mut items = Vec::new();
        let mut damaged = Vec::new();
        for listed in loaded.into_iter().flatten() {
            match listed {
                ListingItem::Usable(stream) => items.push(stream),
                ListingItem::Damaged(name) => damaged.push(name),
            }
        }
        Ok((StreamPage { items, next_after }, damaged))
    }

    async fn load_listed_stream(
        self,
        bucket: Incarnation,
        entry: CatalogEntry,
    ) -> Result<Option<ListingItem>> {
        let stream = self
            .containers
            .stream_in::<BucketRecord>(bucket, &entry.name);
        let found = match stream.refresh().await {
            Err(error) if error.is_damage() => {
                let error = describe(&error);
                tracing::error!(error, stream = %entry.name, "listing a damaged stream");
                return Ok(Some(ListingItem::Damaged(entry.name)));
            }
            found => found.map_err(|error| stream_error(&entry.name, error))?,
        };
        let Some(found) = found.filter(|found| found.doc.header.is_live()) else {
            return Ok(None);
        };
        let durable = durable_state(&found.doc)?;
        let is_usable = durable.check_usable(self.context.now_ms()).is_ok()
            && self.feeds.view().check(&found.doc).is_ok();
        Ok(is_usable.then(|| {
            ListingItem::Usable(ListedStream {
                name: entry.name,
                properties: StreamProperties::new(&found.doc, durable),
            })
        }))
    }
}
