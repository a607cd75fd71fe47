//! Walks over the basins, buckets and streams of a store.
//!
//! Backup, verification, export and other commands must visit every stream, of which there can be millions. [`streams`]
//! lists a catalog page by page, and loads a bounded number of manifests concurrently, so its memory does not depend on
//! the number of streams. It yields them in the order of their names, so a caller can resume after a crash with
//! [`Names::After`].
//!
//! A walk only reads, and is no snapshot. A stream that is created meanwhile may be missed, a listed one may already be
//! deleted, and the sweeper may replace the chunks of a version that was just yielded. Callers must reload a stream
//! before they take a missing object for damage.
//!
//! The error of one stream is yielded with that stream, so that it does not hide the others. Only a failed listing ends
//! the walk. See `docs/design/backup.md`.

use std::{collections::HashSet, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt, future::ready};

use crate::engine::{self, Engine, ManifestVersion};
use crate::runtime::concurrent::each;
use crate::runtime::task::{keep_polling, spawned};
use crate::storage::cas::document::load;
use crate::storage::cas::header::{Document, State};
use crate::storage::format::{
    basin::BasinRecord, bucket::BucketRecord, identity::Identity, manifest::Manifest,
};
use crate::storage::header::DocumentHeader;
use crate::storage::key::{self, CatalogEntry, StreamKind};
use crate::storage::{self, Error, frame::Damaged, placement::is_lost};
use crate::storage::{format::subscription::Subscription, subscriptions};
use crate::store::{self, ListQuery, Listed, Pages, Store};
use crate::types::id::Incarnation;
use crate::types::limits::LIST_PAGE_NAMES_MAX;
use crate::types::name::{BucketName, ContainerName, StreamName, StreamNamePart};

/// Streams that are loaded at the same time. With the latency of S3, that is about 2,000 a second.
pub(crate) const STREAMS_AT_ONCE: usize = 128;
/// Pauses before a stream is loaded again. One failed request among millions must not end a walk.
const PAUSES: [Duration; 2] = [Duration::from_millis(500), Duration::from_secs(4)];

/// Record of a basin or a bucket, in any state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Container {
    Basin(BasinRecord),
    Bucket(BucketRecord),
}

impl Container {
    /// Names of all basins, then of all buckets, each in byte order. Deleted ones are among them.
    pub(crate) async fn names(store: &dyn Store) -> Result<Vec<ContainerName>, Error> {
        let parse = |key: &str| match key.strip_prefix(key::BUCKETS) {
            Some(name) => BucketName::try_from(name).ok().map(ContainerName::Bucket),
            None => key::parse_basin(key).map(ContainerName::Basin),
        };
        let records = objects(store, key::BASINS, None).chain(objects(store, key::BUCKETS, None));
        records
            .try_filter_map(|listed| ready(Ok(parse(&listed.key))))
            .try_collect()
            .await
    }

    /// Loads the record; `None` if the name was never used.
    pub(crate) async fn load(
        store: &dyn Store,
        name: &ContainerName,
    ) -> Result<Option<Self>, Error> {
        Ok(match name {
            ContainerName::Basin(name) => {
                load(store, name).await?.map(|found| Self::Basin(found.doc))
            }
            ContainerName::Bucket(name) => load(store, name)
                .await?
                .map(|found| Self::Bucket(found.doc)),
        })
    }

    pub(crate) fn decode(bytes: &Bytes, name: &ContainerName) -> Result<Self, Damaged> {
        match name {
            ContainerName::Basin(name) => BasinRecord::decode(bytes, name).map(Self::Basin),
            ContainerName::Bucket(name) => BucketRecord::decode(bytes, name).map(Self::Bucket),
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        match self {
            Self::Basin(basin) => basin.encode(),
            Self::Bucket(bucket) => bucket.encode(),
        }
    }

    pub(crate) fn name(&self) -> ContainerName {
        match self {
            Self::Basin(basin) => (&basin.name).into(),
            Self::Bucket(bucket) => (&bucket.name).into(),
        }
    }

    pub(crate) fn header(&self) -> &DocumentHeader {
        match self {
            Self::Basin(basin) => &basin.header,
            Self::Bucket(bucket) => &bucket.header,
        }
    }

    /// Loads the subscriptions of this basin or bucket, and skips damaged ones.
    pub(crate) async fn subscriptions(
        &self,
        store: &dyn Store,
    ) -> Result<Vec<Subscription>, Error> {
        let feed = self.header().feed_link().map(|link| link.feed.id);
        let all = subscriptions::load_all(store, &self.name(), feed).await?;
        Ok(all
            .into_iter()
            .filter_map(|(_, doc)| doc.ok().flatten())
            .collect())
    }

    pub(crate) fn created_at_ms(&self) -> u64 {
        match self {
            Self::Basin(basin) => basin.created_at_ms,
            Self::Bucket(bucket) => bucket.created_at_ms,
        }
    }

    /// Whether the container's streams can be used. That includes a bucket in the state `Deleting`, because its
    /// deletion does not go through if it has streams.
    pub(crate) fn is_open(&self) -> bool {
        match self {
            Self::Basin(basin) => basin.header.is_live(),
            Self::Bucket(bucket) => bucket.header.state != State::Tombstone,
        }
    }

    pub(crate) fn kind(&self) -> StreamKind {
        match self {
            Self::Basin(_) => StreamKind::S2,
            Self::Bucket(_) => StreamKind::Durable,
        }
    }

    /// The identity of the stream with this name in this incarnation of the container.
    pub(crate) fn identity(&self, name: &StreamName) -> Identity {
        Identity {
            kind: self.kind(),
            container: self.header().incarnation,
            name: name.clone(),
        }
    }
}

/// The containers that have streams of this kind but no readable record, and the number of damaged records.
pub(crate) async fn unowned_catalogs(
    store: &dyn Store,
    kind: StreamKind,
) -> Result<(Vec<Incarnation>, usize), Error> {
    // List the catalogs before the containers. A container's record is written first, so a new catalog cannot seem to
    // lack its owner.
    let mut catalogs = Vec::new();
    let mut pages = pages_of("catalog/", None);
    while let Some(page) = pages.next(store).await.map_err(Error::Store)? {
        let id_in = |listed: &Listed| listed.key.split('/').nth(1).and_then(Incarnation::parse);
        catalogs.extend(page.iter().filter_map(id_in));
        catalogs.dedup();
        // A page shows many short catalogs. The rest of a long one is skipped.
        if let Some(last) = page.last()
            && let Some(id) = id_in(last)
        {
            pages.skip_past((key::catalog(id) + "z").max(last.key.clone()));
        }
    }
    let (mut owned, damaged) = incarnations(store).await?;
    let mut unowned = Vec::new();
    for id in catalogs.into_iter().filter(|id| owned.insert(*id)) {
        if has_streams(store, kind, id).await? {
            unowned.push(id);
        }
    }
    Ok((unowned, damaged))
}

/// Incarnations of all basins and buckets with a readable record, and the number of damaged records.
pub(crate) async fn incarnations(
    store: &dyn Store,
) -> Result<(HashSet<Incarnation>, usize), Error> {
    let mut owned = HashSet::new();
    let mut damaged = 0;
    let names = Container::names(store).await?;
    let mut loads = each(&names, |name| Container::load(store, name));
    while let Some(loaded) = loads.next().await {
        match loaded {
            Err(error) if error.is_damaged() => damaged += 1,
            found => owned.extend(found?.map(|found| found.header().incarnation)),
        }
    }
    Ok((owned, damaged))
}

/// Whether one of the first names in the catalog of a basin or bucket has a manifest that is no tombstone.
pub(crate) async fn has_streams(
    store: &dyn Store,
    kind: StreamKind,
    id: Incarnation,
) -> Result<bool, Error> {
    let first = ListQuery {
        prefix: key::catalog(id),
        start_after: None,
        limit: 16,
    };
    for listed in store.list(first).await.map_err(Error::Store)? {
        let Some(CatalogEntry { name, .. }) = key::parse_catalog_entry(id, &listed.key) else {
            continue;
        };
        let found = match store
            .get(&key::manifest(&key::stream_hash(kind, id, name.as_str())))
            .await
        {
            Err(error) if is_lost(&error) => return Ok(true),
            found => found.map_err(Error::Store)?,
        };
        let is_tombstone = |manifest: Manifest| manifest.header.state == State::Tombstone;
        if found.is_some_and(|found| !Manifest::decode_any(&found.bytes).is_ok_and(is_tombstone)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Streams of a basin or bucket that a walk visits.
#[derive(Clone, Debug)]
pub(crate) enum Names {
    All,
    After(StreamName),
    WithPrefix(StreamNamePart),
    /// This stream, even if it is not listed.
    Only(StreamName),
}

/// What a walk finds in a catalog.
#[derive(Debug)]
pub(crate) enum CatalogItem {
    Stream(FoundStream),
    /// Key of an entry that cannot be parsed.
    DamagedEntry(String),
}

/// A name in a catalog, and its stream.
#[derive(Debug)]
pub(crate) struct FoundStream {
    pub(crate) identity: Identity,
    /// Entries of the name. An interrupted creation or a lost manifest can leave more than one.
    pub(crate) entries: Vec<CatalogEntry>,
    /// What [`load_stream`] has yielded after the entries were listed. A sweeper may have replaced its objects since.
    pub(crate) version: engine::Result<Option<Arc<ManifestVersion>>>,
}

/// The items of a catalog, in byte order of their names.
pub(crate) type Catalog = BoxStream<'static, Result<CatalogItem, Error>>;

/// Lists and loads streams.
pub(crate) fn streams(engine: &Engine, container: &Container, names: Names) -> Catalog {
    with_manifests(engine, catalog(engine.store().clone(), container, names))
}

/// Loads the streams that [`catalog`] has listed.
pub(crate) fn with_manifests(engine: &Engine, catalog: Catalog) -> Catalog {
    let engine = engine.clone();
    let load = move |mut found: CatalogItem| {
        let engine = engine.clone();
        spawned(async move {
            if let CatalogItem::Stream(stream) = &mut found {
                stream.version = load_stream(&engine, &stream.identity).await;
            }
            Ok(found)
        })
    };
    catalog.map_ok(load).try_buffered(STREAMS_AT_ONCE).boxed()
}

/// The names in a catalog with their entries, not loaded yet.
pub(crate) fn catalog(store: Arc<dyn Store>, container: &Container, names: Names) -> Catalog {
    let id = container.header().incarnation;
    let container = container.clone();
    let named = move |name: &StreamName, entries| FoundStream {
        identity: container.identity(name),
        entries,
        version: Ok(None),
    };
    let (prefix, after, mut current) = match &names {
        Names::All => (key::catalog(id), None, None),
        Names::After(name) => (
            key::catalog(id),
            Some(key::catalog_after(id, name.as_str())),
            None,
        ),
        Names::WithPrefix(prefix) => (key::catalog_prefix(id, prefix), None, None),
        Names::Only(name) => (
            key::catalog_name(id, name),
            None,
            Some(named(name, Vec::new())),
        ),
    };
    let mut group = move |listed: Option<Listed>| {
        let Some(Listed { key, .. }) = listed else {
            return current.take().map(CatalogItem::Stream);
        };
        let Some(entry) = key::parse_catalog_entry(id, &key) else {
            return Some(CatalogItem::DamagedEntry(key));
        };
        match (&names, &mut current) {
            (Names::WithPrefix(prefix), _) if !entry.name.as_str().starts_with(prefix.as_str()) => {
                None
            }
            (_, Some(same)) if same.identity.name == entry.name => {
                same.entries.push(entry);
                None
            }
            _ => current
                .replace(named(&entry.name.clone(), vec![entry]))
                .map(CatalogItem::Stream),
        }
    };
    let with_end = objects_for_read_ahead(store, &prefix, after)
        .map_ok(Some)
        .chain(stream::iter([Ok(None)]));
    with_end
        .try_filter_map(move |listed| ready(Ok(group(listed))))
        .boxed()
}

/// The current version of a stream with the records in its journal, a tombstone, or `None` if it was never created.
pub(crate) async fn load_stream(
    engine: &Engine,
    identity: &Identity,
) -> engine::Result<Option<Arc<ManifestVersion>>> {
    for pause in PAUSES {
        match engine.load_stream(identity).await {
            Err(engine::Error::Storage(error))
                if matches!(
                    *error,
                    storage::Error::Store(store::Error::Indefinite { .. })
                ) =>
            {
                tokio::time::sleep(pause).await;
            }
            loaded => return loaded,
        }
    }
    engine.load_stream(identity).await
}

/// Lists the objects with a prefix in byte order, one page at a time.
pub(crate) fn objects<'a>(
    store: &'a dyn Store,
    prefix: &str,
    start_after: Option<String>,
) -> BoxStream<'a, Result<Listed, Error>> {
    let pages = stream::try_unfold(pages_of(prefix, start_after), move |mut pages| async move {
        let page = pages.next(store).await.map_err(Error::Store)?;
        Ok::<_, Error>(page.map(|page| (stream::iter(page).map(Ok), pages)))
    });
    pages.try_flatten().boxed()
}

/// Like [`objects`], as the source of a buffered stream whose consumer also awaits other things. Such a stream asks for
/// the next page early, and does not poll that request while the consumer is busy.
pub(crate) fn objects_for_read_ahead(
    store: Arc<dyn Store>,
    prefix: &str,
    start_after: Option<String>,
) -> BoxStream<'static, Result<Listed, Error>> {
    let pages = stream::try_unfold(pages_of(prefix, start_after), move |mut pages| {
        let store = store.clone();
        keep_polling(async move {
            let page = pages.next(&*store).await.map_err(Error::Store)?;
            Ok::<_, Error>(page.map(|page| (page, pages)))
        })
    });
    pages
        .map_ok(|page| stream::iter(page).map(Ok))
        .try_flatten()
        .boxed()
}

fn pages_of(prefix: &str, start_after: Option<String>) -> Pages {
    Pages::new(ListQuery {
        prefix: prefix.to_owned(),
        start_after,
        limit: LIST_PAGE_NAMES_MAX,
    })
}
