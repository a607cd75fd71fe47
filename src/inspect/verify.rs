//! `leat inspect --verify`: reads all records and reports missing or damaged objects.

use std::{collections::HashSet, fmt};

use bytes::Bytes;
use futures::{StreamExt, future::BoxFuture, stream};
use serde::Serialize;

use crate::inspect::{Error, Inspector, Result, identity, text::quoted};
use crate::storage::format::index::{Page, Ref, Target};
use crate::storage::format::{
    chunk::read_records, durable_state::DurableState, identity::Identity, manifest::Manifest,
    record::decode_run, usage::UsageStream,
};
use crate::storage::key::{self, CatalogEntry};
use crate::storage::{self, cas::header::State, lost_stream::LostStream};
use crate::store::Store;
use crate::types::name::{ContainerName, StreamName};
use crate::types::{display::count, error::describe, id::Incarnation};

/// Number of chunks to read at the same time.
const CONCURRENT_READS: usize = 16;

/// Missing, damaged or inconsistent data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// Basin of the stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub basin: Option<String>,
    /// Bucket of the stream.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    /// Stream; `None` if the basin or bucket itself is affected.
    pub stream: Option<String>,
    /// Description.
    pub message: String,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.basin, &self.bucket) {
            (Some(basin), _) => write!(f, "basin {basin}")?,
            (None, Some(bucket)) => write!(f, "bucket {bucket}")?,
            (None, None) => f.write_str("store")?,
        }
        if let Some(stream) = &self.stream {
            write!(f, ", stream {}", quoted(stream))?;
        }
        write!(f, ": {}", self.message)
    }
}

impl Problem {
    fn new(container: Option<&ContainerName>, stream: Option<String>, message: String) -> Self {
        let (basin, bucket) = match container {
            Some(ContainerName::Basin(name)) => (Some(name.to_string()), None),
            Some(ContainerName::Bucket(name)) => (None, Some(name.to_string())),
            None => (None, None),
        };
        Self { basin, bucket, stream, message }
    }
}

/// Result of a verification.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Verification {
    /// Number of streams read.
    pub streams: u64,
    /// Number of chunks, index pages and other objects read.
    pub objects: u64,
    /// Number of records read.
    pub records: u64,
    /// Problems found.
    pub problems: Vec<Problem>,
    /// Keys of the manifests of all listed streams.
    #[serde(skip)]
    manifests: HashSet<String>,
}

impl fmt::Display for Verification {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for problem in &self.problems {
            writeln!(f, "{problem}")?;
        }
        let streams = count(self.streams, "stream");
        let objects = count(self.objects, "object");
        let records = count(self.records, "record");
        let problems = match self.problems.len() {
            0 => "no problems".to_owned(),
            number => count(number as u64, "problem"),
        };
        writeln!(f, "Checked {streams} with {objects} and {records}: found {problems}.")
    }
}

impl Inspector {
    /// Reads all records of a stream, of a container if `stream` is `None`, or of the store if both are `None`.
    pub async fn verify(
        &self,
        container: Option<&ContainerName>,
        stream: Option<&StreamName>,
    ) -> Result<Verification> {
        let mut verification = Verification::default();
        match (container, stream) {
            (Some(container), Some(stream)) => {
                let incarnation = self.load_existing_container(container).await?.incarnation;
                let keys = self.keys(key::catalog_name(incarnation, stream)).await?;
                let entries: Vec<_> =
                    keys.iter().filter_map(|key| key::parse_catalog_entry(incarnation, key)).collect();
                // Only a stream that nothing names is an error. A damaged or lost one is reported as a problem.
                if entries.is_empty()
                    && let Err(error @ Error::StreamNotFound(..)) =
                        self.load_live_stream(container, stream).await
                {
                    return Err(error);
                }
                let identity = identity(container, incarnation, stream);
                self.verify_stream(container, &identity, &entries, &mut verification).await;
            }
            (Some(container), None) => {
                self.load_existing_container(container).await?;
                self.verify_container(container, &mut verification).await?;
            }
            (None, _) => {
                for container in self.container_names().await? {
                    self.verify_container(&container, &mut verification).await?;
                }
                for error in self.engine.verify_journals().await? {
                    verification.problems.push(Problem::new(None, None, describe(&error)));
                }
                self.verify_usage(&mut verification).await;
                self.find_unlisted_streams(&mut verification).await?;
            }
        }
        Ok(verification)
    }

    async fn verify_container(&self, name: &ContainerName, verification: &mut Verification) -> Result<()> {
        let found = match self.load_container(name).await {
            Ok(found) => found,
            Err(error) => {
                verification.problems.push(Problem::new(Some(name), None, describe(&error)));
                return Ok(());
            }
        };
        // The streams of a basin are deleted with it. A bucket can only be deleted if it is empty, so a bucket in state
        // `Deleting` may still have streams and stay.
        let has_streams = |state| match name {
            ContainerName::Basin(_) => state == State::Live,
            ContainerName::Bucket(_) => matches!(state, State::Live | State::Deleting),
        };
        let Some(found) = found.filter(|found| has_streams(found.state)) else { return Ok(()) };
        if let ContainerName::Basin(basin) = name
            && self.keys(key::basin_entries(basin)).await?.is_empty()
            // It may have been deleted meanwhile.
            && self.load_container(name).await?.is_some_and(|now| now == found)
        {
            let message = "it has no entry in the list of basins; the sweeper adds one within a day";
            verification.problems.push(Problem::new(Some(name), None, message.to_owned()));
        }
        let mut entries = Vec::new();
        for entry in self.catalog(found.incarnation).await? {
            match entry {
                Ok(entry) => entries.push(entry),
                Err(key) => {
                    let message = format!("catalog entry `{key}` is damaged, so a stream may not be listed");
                    verification.problems.push(Problem::new(Some(name), None, message));
                }
            }
        }
        // An interrupted creation or a lost manifest can leave a second entry for a name.
        let names: Vec<_> = entries.chunk_by(|a, b| a.name == b.name).collect();
        for entries in names {
            let first = entries.first().expect("a chunk is not empty");
            let identity = identity(name, found.incarnation, &first.name);
            self.verify_stream(name, &identity, entries, verification).await;
        }
        Ok(())
    }

    /// Reads the streams in which Leat keeps usage for metrics. They do not count as streams of the store.
    async fn verify_usage(&self, verification: &mut Verification) {
        let mut usage = Verification::default();
        for stream in UsageStream::ALL {
            let identity = stream.identity();
            verification.manifests.insert(key::manifest(&identity.hash()));
            let mut reader = StreamReader {
                store: &*self.store,
                container: None,
                name: &identity.name,
                chunks: Vec::new(),
                verification: &mut usage,
            };
            match self.load_stream(&identity).await {
                Ok(Some(manifest)) if manifest.header.is_live() => reader.read(&manifest).await,
                Ok(_) => {}
                Err(error) => reader.problem(describe(&error)),
            }
        }
        verification.problems.append(&mut usage.problems);
    }

    /// Finds streams that have a manifest, but no catalog entry or no container. This takes one request per deleted stream,
    /// because its manifest remains.
    async fn find_unlisted_streams(&self, verification: &mut Verification) -> Result<()> {
        let mut keys = self.keys(key::MANIFESTS.to_owned()).await?;
        keys.retain(|key| !verification.manifests.contains(key));
        // A container exists before the manifests of its streams, and ends after them.
        let containers = self.container_incarnations().await?;
        let containers = containers.as_ref();
        let found =
            stream::iter(keys).map(|key| async move { self.find_unlisted_stream(&key, containers).await });
        let mut found = std::pin::pin!(found.buffered(CONCURRENT_READS));
        while let Some(problem) = found.next().await {
            verification.problems.extend(problem?);
        }
        Ok(())
    }

    /// Incarnations of all basins and buckets; `None` if one of them is unknown.
    async fn container_incarnations(&self) -> Result<Option<HashSet<Incarnation>>> {
        let mut incarnations = HashSet::new();
        for name in self.container_names().await? {
            match self.load_container(&name).await {
                Ok(found) => incarnations.extend(found.map(|found| found.incarnation)),
                Err(error) if error.is_damage() => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        Ok(Some(incarnations))
    }

    async fn find_unlisted_stream(
        &self,
        key: &str,
        containers: Option<&HashSet<Incarnation>>,
    ) -> Result<Option<Problem>> {
        let Some(object) = self.store.get(key).await.map_err(storage::Error::Store)? else { return Ok(None) };
        let (stream, message) = match Manifest::decode_any(&object.bytes) {
            Ok(Manifest { identity: Some(identity), header, .. }) if header.is_live() => {
                let why = if containers.is_some_and(|all| !all.contains(&identity.container)) {
                    "the record of its basin or bucket was lost"
                } else if self.keys(key::catalog_name(identity.container, &identity.name)).await?.is_empty() {
                    "the stream is not listed"
                } else {
                    // It was created after the catalog was listed.
                    return Ok(None);
                };
                (Some(identity.name.to_string()), format!("manifest `{key}` exists, but {why}"))
            }
            Ok(_) => return Ok(None),
            Err(damaged) => (None, format!("manifest `{key}` belongs to no listed stream: {damaged}")),
        };
        Ok(Some(Problem { basin: None, bucket: None, stream, message }))
    }

    /// Reads a stream, and checks what the catalog entries of its name stand for.
    async fn verify_stream(
        &self,
        container: &ContainerName,
        identity: &Identity,
        entries: &[CatalogEntry],
        verification: &mut Verification,
    ) {
        verification.streams += 1;
        verification.manifests.insert(key::manifest(&identity.hash()));
        let mut reader = StreamReader {
            store: &*self.store,
            container: Some(container),
            name: &identity.name,
            chunks: Vec::new(),
            verification,
        };
        let live = match self.load_stream(identity).await {
            Ok(found) => found.filter(|manifest| manifest.header.is_live()),
            Err(error) => return reader.problem(describe(&error)),
        };
        for entry in entries {
            if live.as_ref().is_some_and(|live| live.header.incarnation == entry.incarnation) {
                continue;
            }
            match LostStream::find(&*self.store, identity, entry.incarnation).await {
                Ok(Some(lost)) => reader.problem(lost.to_string()),
                Ok(None) if live.is_some() => {}
                Ok(None) => reader.problem(
                    "the stream is listed but does not exist; a later sweep removes it from the list"
                        .to_owned(),
                ),
                Err(error) => reader.problem(describe(&error)),
            }
        }
        if let Some(manifest) = live {
            reader.read(&manifest).await;
        }
    }
}

/// Reads all objects and records that one version of a manifest refers to.
struct StreamReader<'a> {
    store: &'a dyn Store,
    /// `None` for a stream of Leat itself.
    container: Option<&'a ContainerName>,
    name: &'a StreamName,
    /// Chunks in the order of their records.
    chunks: Vec<Ref>,
    verification: &'a mut Verification,
}

impl StreamReader<'_> {
    fn problem(&mut self, message: String) {
        let problem = Problem::new(self.container, Some(self.name.to_string()), message);
        self.verification.problems.push(problem);
    }

    async fn read(&mut self, manifest: &Manifest) {
        for refs in manifest.levels.iter().rev() {
            self.collect_chunks(manifest, refs).await;
        }
        let mut chunks = std::mem::take(&mut self.chunks);
        self.check_order(manifest, &chunks);
        chunks.extend(manifest.log.durable.as_deref().into_iter().flat_map(DurableState::objects));
        self.verification.objects += chunks.len() as u64;
        let store = self.store;
        let read = stream::iter(chunks).map(|r| async move { (r, read_chunk(store, manifest, &r).await) });
        let mut read = std::pin::pin!(read.buffered(CONCURRENT_READS));
        while let Some((r, content)) = read.next().await {
            match content {
                Ok(last_timestamp) => {
                    self.verification.records += r.count;
                    if last_timestamp != r.last_timestamp {
                        self.problem(format!(
                            "the chunk at record {} ends with timestamp {last_timestamp} instead of {}",
                            r.base_seq, r.last_timestamp
                        ));
                    }
                }
                Err(problem) => self.problem(problem),
            }
        }
        self.check_inline_records(manifest);
        if manifest.has_marker()
            && let Ok(None) = self.store.get(&manifest.due).await
        {
            let due = &manifest.due;
            self.problem(format!("object `{due}` is missing, so the stream is never swept"));
        }
    }

    /// Adds the chunks that some references lead to, directly or through index pages.
    fn collect_chunks<'b>(&'b mut self, manifest: &'b Manifest, refs: &'b [Ref]) -> BoxFuture<'b, ()> {
        Box::pin(async move {
            for r in refs {
                if let Target::Chunk { .. } = r.target {
                    self.chunks.push(*r);
                    continue;
                }
                match read_page(self.store, manifest, r).await {
                    Ok(page) => {
                        self.verification.objects += 1;
                        self.collect_chunks(manifest, &page.refs).await;
                    }
                    Err(problem) => self.problem(problem),
                }
            }
        })
    }

    /// Checks that the chunks contain all sequence numbers, and that timestamps and arrival times never decrease.
    fn check_order(&mut self, manifest: &Manifest, chunks: &[Ref]) {
        let mut expected = chunks.first().map_or_else(|| manifest.tail_base(), |r| r.base_seq);
        let (mut timestamp, mut arrival_ms) = (0, 0);
        for r in chunks {
            let at = r.base_seq;
            if at != expected {
                self.problem(format!("no chunk contains the records from {expected} up to {at}"));
            }
            if r.last_timestamp < timestamp || r.first_arrival_ms < arrival_ms {
                self.problem(format!("times decrease at record {at}"));
            }
            (expected, timestamp, arrival_ms) = (r.end_seq(), r.last_timestamp, r.last_arrival_ms);
        }
        let at = manifest.tail_base();
        if expected != at {
            self.problem(format!("no chunk contains the records from {expected} up to {at}"));
        }
    }

    /// Reads the records in the manifest.
    fn check_inline_records(&mut self, manifest: &Manifest) {
        let mut at = manifest.tail_base();
        for commit in &manifest.tail.0 {
            match decode_run(&commit.run, commit.count) {
                Ok(records) => {
                    self.verification.records += records.len() as u64;
                    if !records.is_sorted_by_key(|r| r.timestamp) {
                        self.problem(format!("timestamps decrease after record {at}"));
                    }
                }
                Err(error) => self.problem(format!("the records from {at} in the manifest: {error}")),
            }
            at += commit.count;
        }
    }
}

async fn read_object(store: &dyn Store, key: &str) -> std::result::Result<Bytes, String> {
    let found = store.get(key).await.map_err(|error| describe(&error))?;
    found.map(|object| object.bytes).ok_or_else(|| format!("object `{key}` is missing"))
}

async fn read_page(store: &dyn Store, manifest: &Manifest, r: &Ref) -> std::result::Result<Page, String> {
    let key = r.key(&manifest.hash, manifest.header.incarnation);
    let object = read_object(store, &key).await?;
    Page::decode_named(&object, manifest.header.incarnation, r).map_err(|e| format!("object `{key}`: {e}"))
}

/// Reads the records of a chunk that belong to the stream, and returns the timestamp of the last one.
async fn read_chunk(store: &dyn Store, manifest: &Manifest, r: &Ref) -> std::result::Result<u64, String> {
    let key = r.key(&manifest.hash, manifest.header.incarnation);
    let object = read_object(store, &key).await?;
    if object.len() as u64 != r.chunk_bytes() {
        let (bytes, expected) = (object.len(), r.chunk_bytes());
        return Err(format!("object `{key}`: it has {bytes} bytes instead of {expected}"));
    }
    let (mut last_timestamp, mut is_sorted) = (r.timestamp_floor, true);
    let read = read_records(&object, r, manifest.header.incarnation, |_, record| {
        is_sorted &= record.timestamp >= last_timestamp;
        last_timestamp = record.timestamp;
    });
    read.map_err(|damaged| format!("object `{key}`: {damaged}"))?;
    if is_sorted { Ok(last_timestamp) } else { Err(format!("object `{key}`: timestamps decrease")) }
}
