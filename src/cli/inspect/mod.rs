//! `leat inspect`: shows a store and checks it for damage.
//!
//! It only reads, so it can run beside servers. A report about a stream describes one version of its manifest, but a
//! report about many streams is no snapshot of them all. In a listing, a damaged basin or stream is shown as such, so
//! that it does not hide the others. Only `verify` reads the chunks.

pub(crate) mod command;
mod durable;
mod erasure_list;
mod erasures;
mod show;
mod text;
mod verify;

use std::{cmp::Reverse, collections::BTreeMap, fmt, sync::Arc};

use futures::TryStreamExt;
use serde::Serialize;

pub(crate) use show::ContainerSummary;
pub use show::{ContainerReport, JournalReport, StoreReport, StreamReport};
pub(crate) use verify::{Damage, Finding, verify};
pub use verify::{Problem, Verification};

use crate::cli::inspect::erasure_list::ErasureListReport;
use crate::cli::inspect::erasures::ErasuresReport;
use crate::cli::inspect::show::{IndexReport, Settings};
use crate::engine::{self, Engine, JournalSummary};
use crate::process::command::transfer_options;
use crate::runtime::progress::Progress;
use crate::service::walk::{self, CatalogItem, Container, Names};
use crate::storage;
use crate::storage::cas::header::State;
use crate::storage::format::events::state::StateKeys;
use crate::storage::format::{identity::Identity, manifest::Manifest, store_record::StoreRecord};
use crate::store::Store;
use crate::store::list_all;
use crate::types::name::{ContainerName, StreamName};
use crate::types::time::{Clock, rfc3339};

/// Error of an inspection.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is no such basin or bucket.
    #[error("there is no {name}; {advice}", name = .0, advice = other_kind(.0))]
    ContainerNotFound(ContainerName),
    /// There is no such stream.
    #[error("there is no stream `{1}` in {0}")]
    StreamNotFound(ContainerName, StreamName),
    /// The store failed, or an object cannot be read.
    #[error(transparent)]
    Storage(#[from] storage::Error),
    /// A stream or a journal cannot be read.
    #[error(transparent)]
    Engine(#[from] engine::Error),
}

/// How to inspect a container of the other kind, which may be what the user meant.
fn other_kind(name: &ContainerName) -> &'static str {
    match name {
        ContainerName::Basin(_) => "to inspect a bucket of Durable Streams, add `--bucket`",
        ContainerName::Bucket(_) => "to inspect a basin, leave out `--bucket`",
    }
}

/// Result of an inspection.
pub type Result<T> = std::result::Result<T, Error>;

/// Report on a store, a container or a stream.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub enum Report {
    /// Store with its basins and buckets.
    Store(StoreReport),
    /// Basin or bucket with its streams.
    Container(ContainerReport),
    /// Stream.
    Stream(Box<StreamReport>),
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (report, erasures): (&dyn fmt::Display, _) = match self {
            Self::Store(store) => (store, &store.erasures),
            Self::Container(container) => (container, &container.erasures),
            Self::Stream(stream) => (stream, &stream.erasures),
        };
        report.fmt(f)?;
        erasures.iter().try_for_each(|erasures| erasures.fmt(f))
    }
}

/// The streams that the report on a basin or bucket lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    /// All streams, in the order of their names.
    All,
    /// This many streams with the most metered bytes, largest first. Only these are kept in memory.
    Largest(usize),
}

/// Reads a store and reports on its content.
#[derive(Debug)]
pub struct Inspector {
    store: Arc<dyn Store>,
    record: StoreRecord,
    /// Reads the records that are in journals.
    engine: Engine,
}

impl Inspector {
    /// Creates an inspector for a store and its store record, as returned by [`storage::startup::open`].
    /// The clock decides which records have expired.
    #[must_use]
    pub fn new(store: Arc<dyn Store>, record: StoreRecord, clock: Clock) -> Self {
        // The long timeout also limits the loads of manifests, of which hundreds may share a slow line.
        let engine = Engine::new(store.clone(), clock, transfer_options());
        Self {
            store,
            record,
            engine,
        }
    }

    /// Reports on a stream, on a container if `stream` is `None`, or on the store if both are `None`.
    pub async fn inspect(
        &self,
        container: Option<&ContainerName>,
        stream: Option<&StreamName>,
        listing: Listing,
        progress: Progress,
    ) -> Result<Report> {
        Ok(match (container, stream) {
            (None, _) => Report::Store(self.inspect_store().await?),
            (Some(container), None) => {
                let report = self.inspect_container(container, listing, &progress);
                Report::Container(report.await?)
            }
            (Some(container), Some(stream)) => {
                Report::Stream(Box::new(self.inspect_stream(container, stream).await?))
            }
        })
    }

    async fn inspect_stream(
        &self,
        container: &ContainerName,
        stream: &StreamName,
    ) -> Result<StreamReport> {
        let manifest = self.load_live_stream(container, stream).await?;
        let mut event_indexes = Vec::from_iter(IndexReport::new(stream, &manifest));
        if let Some(index) = event_indexes.first_mut() {
            let listed = list_all(&*self.store, StateKeys::folder(&manifest)).await;
            let states = listed.map_err(storage::Error::Store)?;
            let states = states.iter().filter(|it| !StateKeys::is_note(&it.key));
            index.saved_states = Some(states.count());
            index.erasure_list = ErasureListReport::new(&manifest);
        }
        Ok(StreamReport {
            event_indexes,
            erasures: ErasuresReport::load(&*self.store, Some(container), Some(stream)).await?,
            ..StreamReport::new(stream, &manifest)
        })
    }

    async fn inspect_store(&self) -> Result<StoreReport> {
        let mut basins = Vec::new();
        let mut buckets = Vec::new();
        let mut settings = Vec::new();
        for name in Container::names(&*self.store).await? {
            let summary = match Container::load(&*self.store, &name).await {
                Ok(Some(found)) => {
                    settings.extend(
                        (found.header().state != State::Tombstone).then(|| settings_of(&found)),
                    );
                    summary_of(&found)
                }
                Ok(None) => continue,
                Err(error) if error.is_damaged() => ContainerSummary::damaged(&name),
                Err(error) => return Err(error.into()),
            };
            match name {
                ContainerName::Basin(_) => basins.push(summary),
                ContainerName::Bucket(_) => buckets.push(summary),
            }
        }
        let journals = self
            .engine
            .list_journals()
            .await?
            .into_iter()
            .map(JournalReport::from)
            .collect();
        Ok(StoreReport {
            journals,
            settings,
            erasures: ErasuresReport::load(&*self.store, None, None).await?,
            ..StoreReport::new(&self.record, basins, buckets)
        })
    }

    async fn inspect_container(
        &self,
        name: &ContainerName,
        listing: Listing,
        progress: &Progress,
    ) -> Result<ContainerReport> {
        let container = self.load_existing_container(name).await?;
        let mut listed = BTreeMap::new();
        let mut damaged_streams = Vec::new();
        let mut catalog = walk::streams(&self.engine, &container, Names::All);
        while let Some(item) = catalog.try_next().await? {
            let CatalogItem::Stream(found) = item else {
                continue;
            };
            progress.add(1);
            let name = &found.identity.name;
            let version = match found.version {
                Ok(Some(version)) => version,
                Ok(None) => continue,
                Err(error) if error.is_damage() => {
                    damaged_streams.push(name.to_string());
                    continue;
                }
                Err(error) => return Err(error.into()),
            };
            let report = StreamReport {
                objects: Vec::new(),
                ..StreamReport::new(name, &version.doc)
            };
            let (rank, streams_max) = match listing {
                Listing::All => (0, usize::MAX),
                Listing::Largest(count) => (report.metered_bytes, count),
            };
            let index = IndexReport::new(name, &version.doc);
            listed.insert((Reverse(rank), name.to_string()), (report, index));
            if listed.len() > streams_max {
                listed.pop_last();
            }
        }
        let (streams, indexes): (_, Vec<_>) = listed.into_values().unzip();
        Ok(ContainerReport {
            kind: name.kind(),
            summary: summary_of(&container),
            streams,
            damaged_streams,
            settings: [settings_of(&container)],
            event_indexes: indexes.into_iter().flatten().collect(),
            erasures: ErasuresReport::load(&*self.store, Some(name), None).await?,
        })
    }

    async fn load_existing_container(&self, name: &ContainerName) -> Result<Container> {
        let found = Container::load(&*self.store, name).await?;
        let found = found.filter(|found| found.header().state != State::Tombstone);
        found.ok_or_else(|| Error::ContainerNotFound(name.clone()))
    }

    async fn load_live_stream(
        &self,
        container: &ContainerName,
        stream: &StreamName,
    ) -> Result<Manifest> {
        let identity = self
            .load_existing_container(container)
            .await?
            .identity(stream);
        let found = self.load_stream(&identity).await?;
        let found = found.filter(|manifest| manifest.header.is_live());
        found.ok_or_else(|| Error::StreamNotFound(container.clone(), stream.clone()))
    }

    async fn load_stream(&self, identity: &Identity) -> Result<Option<Manifest>> {
        Ok(self
            .engine
            .load_stream(identity)
            .await?
            .map(|found| found.doc.clone()))
    }
}

impl From<JournalSummary> for JournalReport {
    fn from(journal: JournalSummary) -> Self {
        Self {
            id: journal.id.to_string(),
            state: if journal.has_ended { "ended" } else { "open" },
            entries: journal.entries,
            last_entry_at: rfc3339(journal.written_ms),
            address: journal.address,
        }
    }
}

fn summary_of(container: &Container) -> ContainerSummary {
    ContainerSummary::new(
        &container.name(),
        container.header().state,
        container.created_at_ms(),
    )
}

fn settings_of(container: &Container) -> Settings {
    let name = container.name();
    let retention_secs = match container {
        Container::Basin(basin) => basin
            .config
            .default_stream_config
            .retention_policy
            .unwrap_or_default()
            .age_secs(),
        Container::Bucket(_) => None,
    };
    Settings {
        kind: name.kind(),
        name: name.as_str().to_owned(),
        protected: container.header().is_protected(),
        retention_secs,
    }
}
