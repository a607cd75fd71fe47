//! `leat inspect --verify`: reads all records and reports missing or damaged objects.
//!
//! Writers and sweepers may run meanwhile. So an object counts as missing only if a later request shows that it is still needed.
//!
//! | file | content |
//! |---|---|
//! | `finding` | results |
//! | `stream`, `objects` | one stream, and its chunks, index pages and event index |
//! | `feed` | the feed of a basin or bucket |
//! | `subscriptions` | documents and positions of subscriptions |
//! | `deliveries` | the objects by which senders and sweeps find subscriptions |
//! | `tokens` | access tokens |
//! | `journals` | journals |
//! | `erasures` | records of erasures, and their due markers |
//! | `unlisted` | manifests to which no catalog entry leads |

mod deliveries;
mod erasures;
mod feed;
mod finding;
mod journals;
mod objects;
mod stream;
mod subscriptions;
mod tokens;
mod unlisted;

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture};
use tokio::sync::Semaphore;

pub(crate) use finding::{Damage, Finding};
pub use finding::{Problem, Verification};

use crate::cli::inspect::verify::{feed::FeedCheck, journals::Journals, stream::StreamCheck};
use crate::cli::inspect::{Error, Inspector, Result};
use crate::engine::Engine;
use crate::runtime::concurrent::each;
use crate::runtime::priority::Priority;
use crate::runtime::progress::Progress;
use crate::runtime::task::spawned;
use crate::service::walk::{self, CatalogItem, Container, FoundStream, Names, STREAMS_AT_ONCE};
use crate::storage::{self, cas::header::State, format::usage::UsageStream, key};
use crate::store::{BoundedStore, Store};
use crate::types::error::describe;
use crate::types::name::{ContainerName, StreamName};

impl Inspector {
    /// Reads all records of a stream, of a container if `stream` is `None`, or of the store if both are `None`.
    pub async fn verify(
        &self,
        container: Option<&ContainerName>,
        stream: Option<&StreamName>,
        progress: Progress,
    ) -> Result<Verification> {
        let verification = verify(&self.engine, container, stream, progress);
        Priority::Background.scope(verification).await
    }
}

/// What the checks of all streams share.
struct CheckContext {
    engine: Engine,
    journals: Journals,
    /// Due markers that existed at the start, and need no request.
    markers: Keys,
    /// Bytes of the objects that are being read.
    memory: Semaphore,
    /// Permits for the streams that are loaded or checked, in all basins and buckets together.
    streams: Semaphore,
    /// The store, with one limit for the loads of all subscriptions.
    bounded: BoundedStore,
    progress: Progress,
}

impl CheckContext {
    fn store(&self) -> &dyn Store {
        &**self.engine.store()
    }
}

/// A set of object keys that stores only a 64-bit hash of each, so that millions fit into memory.
#[derive(Default)]
struct Keys(RandomState, Vec<u64>);

impl Keys {
    fn push(&mut self, key: &str) {
        self.1.push(self.0.hash_one(key));
    }

    /// Prepares the set for lookups. Call it between the last `push` and the first `contains`.
    fn sort(&mut self) {
        self.1.sort_unstable();
    }

    fn contains(&self, key: &str) -> bool {
        self.1.binary_search(&self.0.hash_one(key)).is_ok()
    }
}

/// Verifies a stream, a container or the store.
pub(crate) fn verify<'a>(
    engine: &'a Engine,
    container: Option<&'a ContainerName>,
    stream: Option<&'a StreamName>,
    progress: Progress,
) -> BoxFuture<'a, Result<Verification>> {
    async move {
        let mut markers = Keys::default();
        if container.is_none() {
            let mut listed = walk::objects(&**engine.store(), key::DUE, None);
            while let Some(marker) = listed.try_next().await? {
                markers.push(&marker.key);
            }
            markers.sort();
        }
        let journals = Journals::default();
        let memory = Semaphore::new(objects::READ_BYTES_MAX as usize);
        let shared = Arc::new(CheckContext {
            engine: engine.clone(),
            journals,
            markers,
            memory,
            streams: Semaphore::new(2 * STREAMS_AT_ONCE),
            bounded: BoundedStore::new(engine.store().clone(), STREAMS_AT_ONCE),
            progress,
        });
        let mut run = Run {
            shared,
            manifests: Keys::default(),
            feeds: 0,
            done: Verification::default(),
        };
        match container {
            Some(container) => run.check_container(container, stream).await?,
            None => run.check_store().await?,
        }
        Ok(run.done)
    }
    .boxed()
}

/// A verification under way.
struct Run {
    shared: Arc<CheckContext>,
    /// Manifests that were checked.
    manifests: Keys,
    /// Number of the feeds that were checked.
    feeds: u64,
    done: Verification,
}

impl Run {
    async fn check_store(&mut self) -> Result<()> {
        let shared = self.shared.clone();
        self.check_containers().await?;
        // Unlisted manifests can be told apart only if all catalogs were read.
        let has_read_catalogs = self.done.findings.iter().all(|finding| {
            matches!(
                finding.damage,
                Damage::UnlistedBasin(..) | Damage::SubscriptionOrToken
            ) || finding
                .problems
                .iter()
                .all(|problem| problem.stream.is_some())
        });
        for stream in UsageStream::ALL {
            let identity = stream.identity();
            self.manifests.push(&key::manifest(&identity.hash()));
            let version = walk::load_stream(&shared.engine, &identity).await;
            let found = FoundStream {
                identity,
                entries: Vec::new(),
                version,
            };
            // Usage streams do not count as streams of the store.
            let checked = StreamCheck::run(shared.clone(), None, None, found).await;
            self.done.add(Verification {
                streams: 0,
                objects: 0,
                records: 0,
                ..checked
            });
        }
        if has_read_catalogs {
            self.done
                .add(unlisted::find(shared.store(), &mut self.manifests).await?);
        }
        self.done.add(
            journals::check_all(shared.store(), has_read_catalogs.then_some(&self.manifests))
                .await?,
        );
        self.done.add(erasures::check_all(shared.store()).await?);
        self.done
            .add(deliveries::check_all(shared.store(), self.feeds).await?);
        self.done.add(tokens::check_all(shared.store()).await?);
        Ok(())
    }

    /// Checks many basins and buckets at once, and adds their results in the order of their names.
    async fn check_containers(&mut self) -> Result<()> {
        let shared = &self.shared;
        let hasher = &self.manifests.0;
        let mut parts = each(Container::names(shared.store()).await?, |name| async move {
            let mut part = Self {
                shared: shared.clone(),
                manifests: Keys(hasher.clone(), Vec::new()),
                feeds: 0,
                done: Verification::default(),
            };
            let checked = part.check_container(&name, None).boxed().await;
            match checked {
                Ok(()) | Err(Error::ContainerNotFound(_)) => Ok(part),
                Err(error) => Err(error),
            }
        });
        while let Some(part) = parts.try_next().await? {
            self.manifests.1.extend(part.manifests.1);
            self.feeds += part.feeds;
            self.done.add(part.done);
        }
        Ok(())
    }

    async fn check_container(
        &mut self,
        name: &ContainerName,
        stream: Option<&StreamName>,
    ) -> Result<()> {
        let container = match Container::load(self.shared.store(), name).await {
            Ok(Some(found)) if found.header().state != State::Tombstone => found,
            Ok(_) => return Err(Error::ContainerNotFound(name.clone())),
            Err(error) => {
                let damage = if error.is_damaged() {
                    Damage::Container(name.clone())
                } else {
                    Damage::Unchecked
                };
                self.done
                    .report((Some(name), None), damage, [describe(&error)]);
                return Ok(());
            }
        };
        if let Some(feed) = FeedCheck::of(&container)
            .filter(|feed| stream.is_none_or(|only| *only == feed.events.name))
            && let Some((damage, message)) = feed.check_exists(self.shared.store()).await?
        {
            self.done
                .report((Some(name), Some(&feed.events.name)), damage, [message]);
            if stream.is_some() {
                return Ok(());
            }
        }
        let earlier_problems = self.done.problems.len();
        match stream {
            Some(stream) => {
                self.check_streams(&container, Names::Only(stream.clone()))
                    .await?;
            }
            None if container.is_open() => {
                self.check_basin_entry(&container).await?;
                self.check_streams(&container, Names::All).await?;
            }
            None => return Ok(()),
        }
        // Skip streams with other problems, whose repair may begin a new history anyway.
        let problems = self.done.problems.iter().skip(earlier_problems);
        let damaged: BTreeSet<_> = problems
            .filter_map(|problem| problem.stream.clone())
            .collect();
        match subscriptions::check_all(&self.shared, &container, stream, &damaged).await {
            Ok(checked) => self.done.add(checked),
            Err(error) => {
                self.done
                    .report((Some(name), None), Damage::Unchecked, [describe(&error)]);
            }
        }
        Ok(())
    }

    async fn check_basin_entry(
        &mut self,
        container: &Container,
    ) -> std::result::Result<(), storage::Error> {
        let Container::Basin(basin) = container else {
            return Ok(());
        };
        let store = self.shared.store();
        let name = container.name();
        if walk::objects(store, &key::basin_entries(&basin.name), None)
            .try_next()
            .await?
            .is_none()
            && Container::load(store, &name).await?.as_ref() == Some(container)
        {
            let damage = Damage::UnlistedBasin(basin.name.clone(), basin.header.incarnation);
            let message =
                "it has no entry in the list of basins; the sweeper adds one within a day";
            self.done
                .report((Some(&name), None), damage, [message.to_owned()]);
        }
        Ok(())
    }

    async fn check_streams(&mut self, container: &Container, names: Names) -> Result<()> {
        let Self {
            shared,
            manifests,
            feeds,
            done,
        } = self;
        let name = container.name();
        let mut feed = FeedCheck::of(container);
        *feeds += u64::from(feed.is_some());
        if let Some(feed) = &mut feed
            && let Err(error) = feed.load_positions(&shared.engine, &shared.memory).await
        {
            let message = format!(
                "the streams were not compared with this feed: {}",
                describe(&error)
            );
            done.report(
                (Some(&name), Some(&feed.events.name)),
                Damage::Unchecked,
                [message],
            );
        }
        let check = |found: CatalogItem| match found {
            CatalogItem::Stream(found) => {
                manifests.push(&key::manifest(&found.identity.hash()));
                spawned(check_stream(
                    shared.clone(),
                    name.clone(),
                    feed.clone(),
                    found,
                ))
                .boxed()
            }
            CatalogItem::DamagedEntry(key) => {
                let message = format!(
                    "catalog entry `{}` is damaged, so a stream may not be listed",
                    key.escape_debug()
                );
                let mut checked = Verification::default();
                checked.report((Some(&name), None), Damage::CatalogKey(key), [message]);
                std::future::ready(Ok(checked)).boxed()
            }
        };
        let found = walk::catalog(shared.engine.store().clone(), container, names).err_into();
        let mut checks = found
            .map_ok(check)
            .try_buffered(2 * STREAMS_AT_ONCE)
            .boxed();
        while let Some(checked) = checks.try_next().await? {
            shared.progress.add(checked.streams);
            done.add(checked);
        }
        Ok(())
    }
}

/// Loads and checks a stream that a catalog or the operator has named.
async fn check_stream(
    shared: Arc<CheckContext>,
    container: ContainerName,
    feed: Option<FeedCheck>,
    mut found: FoundStream,
) -> Result<Verification> {
    let _permit = shared.streams.acquire().await;
    found.version = walk::load_stream(&shared.engine, &found.identity).await;
    let is_absent = found.version.as_ref().is_ok_and(|version| {
        version
            .as_ref()
            .is_none_or(|version| !version.doc.header.is_live())
    });
    if is_absent && found.entries.is_empty() {
        return Err(Error::StreamNotFound(container, found.identity.name));
    }
    Ok(StreamCheck::run(shared.clone(), Some(container), feed, found).await)
}
