//! `leat export`: writes records as JSON Lines, by stream and sequence number or in the order of their arrival.
//!
//! The export runs beside writers. It reads each stream up to the tail of one manifest version, so streams are exported
//! at different moments. The first batches of the next streams are read ahead, which hides the latency of many small
//! streams. An ordered export passes its lines through a [`Sorter`].
//!
//! Records must not go missing silently. If a stream is damaged, or is trimmed while it is read, the export continues
//! with the other streams, and its [`Summary`] is incomplete. An outage of the store or of the output ends the export.
//! The export of one stream can resume at a cursor, which is refused if it names another history.

use std::{io::Write, sync::Arc};

use futures::{FutureExt, TryStreamExt, future::ready};

use crate::cli::common::selection::Cursor;
use crate::cli::inspect;
use crate::cli::transfer::flags::ExportConfig;
use crate::cli::transfer::lines::{Failure, Lines, Summary, removed};
use crate::cli::transfer::{BoxError, sorter::Sorter};
use crate::engine::ManifestVersion;
use crate::runtime::progress::Progress;
use crate::runtime::task::spawned;
use crate::service::durable::{self, DurableRef};
use crate::service::s2::{ReadEvent, ReadSession, StreamRef};
use crate::service::walk::{self, CatalogItem, Container, FoundStream, Names};
use crate::service::{self, DurableError, RecordSearch, Service, ServiceError, ServiceResult};
use crate::storage::damage::lost_stream::LostStream;
use crate::storage::format::erasures::erased::Form;
use crate::storage::format::{identity::Identity, manifest::Manifest};
use crate::types::name::{ContainerName, StreamName};
use crate::types::query::{Query, RecordLayout};
use crate::types::record::{BeyondTail, ReadLimits, ReadRequest, ReadStart, SequencedRecord};
use crate::types::{encryption::EncryptionKey, feed::FeedConfig};

/// Streams whose first batch is read ahead.
const STREAMS_AHEAD: usize = 16;

/// An export whose basin or bucket exists.
pub(crate) struct Export<'a> {
    service: &'a Service,
    config: &'a ExportConfig,
    container: Container,
}

/// What is read of each stream.
struct Selection {
    key: Option<EncryptionKey>,
    query: Option<Query>,
    after: Option<Cursor>,
}

impl Selection {
    fn of(config: &ExportConfig) -> Self {
        Self {
            key: config.scope.key.clone(),
            query: config.query.clone(),
            after: config.after,
        }
    }
}

/// What a name in the catalog stands for.
struct ListedStream {
    name: StreamName,
    has_manifest: bool,
    /// A stream of this name whose manifest was lost.
    lost: Option<LostStream>,
    begun: Result<Option<StreamExport>, Failure>,
}

/// A stream whose first records were read.
struct StreamExport {
    version: Arc<ManifestVersion>,
    rest: Rest,
    records: Vec<SequencedRecord>,
}

/// Source of the records after the first ones.
enum Rest {
    All(Box<ReadSession>),
    Matches(RecordSearch),
}

impl<'a> Export<'a> {
    /// Checks the names in the command, before an output file is replaced.
    pub(crate) async fn open(
        service: &'a Service,
        config: &'a ExportConfig,
    ) -> Result<Self, BoxError> {
        let engine = service.engine();
        let name = &config.scope.container;
        let container = Container::load(&**engine.store(), name)
            .await?
            .filter(Container::is_open);
        let container = container.ok_or_else(|| {
            format!("there is no {name}; `leat inspect` lists the basins and buckets")
        })?;
        if let Some(stream) = &config.scope.stream {
            let found = walk::load_stream(engine, &container.identity(stream)).await?;
            if !found.is_some_and(|found| is_usable(service, &found)) {
                let error = inspect::Error::StreamNotFound(name.clone(), stream.clone());
                let is_feed = *stream == FeedConfig::default().name;
                let advice = if is_feed {
                    "; without a feed, --ordered exports all streams in one order"
                } else {
                    ""
                };
                return Err(format!("{error}{advice}").into());
            }
        }
        Ok(Self {
            service,
            config,
            container,
        })
    }

    pub(crate) async fn run(
        &self,
        out: &mut dyn Write,
        progress: Progress,
    ) -> Result<Summary, BoxError> {
        let ExportConfig { scope, prefix, .. } = self.config;
        let names = scope
            .stream
            .clone()
            .map(Names::Only)
            .or(prefix.clone().map(Names::WithPrefix));
        let read_ahead = |found| {
            let service = self.service.clone();
            let selection = Selection::of(self.config);
            spawned(async move {
                Ok(match found {
                    CatalogItem::Stream(found) => {
                        Ok(ListedStream::load(&service, found, selection).await)
                    }
                    CatalogItem::DamagedEntry(key) => Err(key),
                })
            })
        };
        let found = walk::streams(
            self.service.engine(),
            &self.container,
            names.unwrap_or(Names::All),
        );
        let mut feed = None;
        let found = found.try_filter(|found| {
            let is_feed = self.is_feed(found);
            if is_feed {
                feed = Some(match scope.stream {
                    Some(_) => "The feed lacks the changes since it was last read or swept.",
                    None => "Left out the feed, which repeats the records. Name it to export its events.",
                });
            }
            ready(!is_feed || scope.stream.is_some())
        });
        let mut streams = found.map_ok(read_ahead).try_buffered(STREAMS_AHEAD);
        let mut summary = Summary::new(self.config);
        let mut sorter = self.config.is_ordered.then(Sorter::new).transpose()?;
        while let Some(found) = streams.try_next().await? {
            let ListedStream {
                name,
                has_manifest,
                lost,
                begun,
            } = match found {
                Ok(listed) => listed,
                Err(key) => {
                    summary.problem(&format!(
                        "catalog entry `{key}` is damaged; run `leat repair`"
                    ));
                    continue;
                }
            };
            let written = match begun {
                Ok(Some(begun)) => {
                    let mut lines = Lines {
                        config: self.config,
                        name: &name,
                        out,
                        sorter: sorter.as_mut(),
                        summary: &mut summary,
                        progress: &progress,
                        commands: 0,
                    };
                    begun.write(self, &mut lines).await
                }
                nothing => nothing.map(drop),
            };
            match written {
                Ok(()) => match lost {
                    Some(lost) => summary.problem(&format!("stream `{name}`: {lost}")),
                    None => summary.absent += u64::from(!has_manifest),
                },
                Err(Failure::Stream(why)) => summary.problem(&format!("stream `{name}`: {why}")),
                Err(Failure::Fatal(error)) => return Err(error),
            }
        }
        drop(streams);
        sorter.map(|sorter| sorter.write_sorted(out)).transpose()?;
        out.flush()?;
        summary.feed = feed;
        Ok(summary)
    }

    /// Whether a stream holds copies of other streams' records, which the export would duplicate. In an ordered export,
    /// that includes former feeds and the stream of parked events.
    fn is_feed(&self, found: &CatalogItem) -> bool {
        let CatalogItem::Stream(FoundStream {
            version: Ok(Some(version)),
            ..
        }) = found
        else {
            return false;
        };
        version.doc.is_feed() || self.config.is_ordered && Form::of(&version.doc).has_copies()
    }

    /// Exports one stream, and then its new records until `stop` completes. The output ends with a whole line.
    pub(crate) async fn follow(
        &self,
        name: &StreamName,
        out: &mut dyn Write,
        progress: Progress,
        stop: impl Future,
    ) -> Result<Summary, BoxError> {
        let mut summary = Summary::new(self.config);
        let mut lines = Lines {
            config: self.config,
            commands: 0,
            name,
            out,
            sorter: None,
            summary: &mut summary,
            progress: &progress,
        };
        let followed = tokio::select! {
            biased;
            _ = stop => Ok(()),
            followed = self.write_all_and_new(&mut lines) => followed,
        };
        match followed {
            Ok(()) => {}
            Err(Failure::Stream(why)) => summary.problem(&format!("stream `{name}`: {why}")),
            Err(Failure::Fatal(error)) => return Err(error),
        }
        out.flush()?;
        Ok(summary)
    }

    /// Ends without an error only at the end of a Durable Stream that is closed.
    async fn write_all_and_new(&self, lines: &mut Lines<'_>) -> Result<(), Failure> {
        let identity = self.container.identity(lines.name);
        let deleted = || Failure::Stream("it was deleted or restored during the export".to_owned());
        let version = walk::load_stream(self.service.engine(), &identity).await;
        let version = version.map_err(|error| service::stream_error(&identity.name, error))?;
        let begun = begin(self.service, &identity, version, Selection::of(self.config)).await?;
        let begun = begun.ok_or_else(deleted)?;
        let history = begun.version.doc.header.history();
        let mut next = begun.version.doc.log.next_seq_num;
        begun.write(self, lines).await?;
        let mut session = self.open_session(&identity.name, next).boxed().await?;
        loop {
            lines
                .out
                .flush()
                .map_err(|error| Failure::Fatal(error.into()))?;
            let Some(event) = session.next_event().await.transpose()? else {
                return Ok(());
            };
            let manifest = session.reader().manifest();
            if manifest.header.history() != history {
                return Err(deleted());
            }
            let (first, records) = match event {
                ReadEvent::Batch(batch) => (
                    batch.records.first().map_or(next, |record| record.seq_num),
                    batch.records,
                ),
                ReadEvent::Heartbeat(_) => (session.reader().next_seq_num(), Vec::new()),
            };
            if first > next {
                return Err(removed(next));
            }
            next += records.len() as u64;
            lines.write(manifest, records, &[])?;
            let is_closed = manifest
                .log
                .durable
                .as_ref()
                .is_some_and(|durable| durable.is_closed);
            if is_closed && next >= manifest.log.next_seq_num {
                return Ok(());
            }
        }
    }

    /// Begins a read that waits for new records. In a feed, it also collects them.
    async fn open_session(&self, name: &StreamName, from: u64) -> ServiceResult<ReadSession> {
        let scope = &self.config.scope;
        let name = name.clone();
        let start = ReadStart::SeqNum(from);
        let limits = ReadLimits::default();
        let request = ReadRequest {
            start,
            beyond_tail: BeyondTail::Refuse,
            limits,
            wait_secs: None,
        };
        match scope.container.clone() {
            ContainerName::Basin(basin) => {
                let target = StreamRef {
                    key: scope.key.clone(),
                    ..StreamRef::new(basin, name)
                };
                self.service.records().read_session(&target, request).await
            }
            ContainerName::Bucket(bucket) => {
                let opened = self
                    .service
                    .details()
                    .durable_records(
                        &DurableRef {
                            bucket,
                            name,
                            missing_bucket: durable::MissingBucket::Refuse,
                        },
                        request,
                    )
                    .await;
                opened.map_err(|error| match error {
                    DurableError::Other(error) => error,
                    error => ServiceError::Invalid(error.to_string()),
                })
            }
        }
    }
}

fn is_usable(service: &Service, version: &ManifestVersion) -> bool {
    let now_ms = service.engine().clock().now_ms();
    version.doc.header.is_live()
        && version
            .doc
            .log
            .durable
            .as_ref()
            .is_none_or(|durable| durable.check_usable(now_ms).is_ok())
}

impl ListedStream {
    async fn load(service: &Service, found: FoundStream, selection: Selection) -> Self {
        let FoundStream {
            identity,
            entries,
            version,
        } = found;
        let has_manifest = !matches!(version, Ok(None));
        let mut lost = None;
        let begun = async {
            let version = version.map_err(|error| service::stream_error(&identity.name, error))?;
            let store = &**service.engine().store();
            let current = version.as_ref().map(|version| &version.doc);
            let found = LostStream::find_among(store, &identity, &entries, current).await;
            lost = found.map_err(ServiceError::from)?;
            begin(service, &identity, version, selection).await
        }
        .await;
        Self {
            name: identity.name,
            has_manifest,
            lost,
            begun,
        }
    }
}

/// Reads the first records of a stream; `None` if it has ended or was never created.
async fn begin(
    service: &Service,
    identity: &Identity,
    version: Option<Arc<ManifestVersion>>,
    Selection { key, query, after }: Selection,
) -> Result<Option<StreamExport>, Failure> {
    let Some(version) = version.filter(|version| is_usable(service, version)) else {
        return Ok(None);
    };
    let stream = service.engine().stream(identity);
    let (records, rest) = match query {
        Some(_) if version.doc.cipher.is_some() => {
            let why = "it is encrypted, which hides its types and tags: export it without --tag, --type and --query";
            return Err(Failure::Stream(why.to_owned()));
        }
        Some(query) if query.names_stream() && version.doc.source() == RecordLayout::Stream => {
            let why = "it is no feed, so `stream` in --query would match nothing: name the stream in the command, or use --prefix";
            return Err(Failure::Stream(why.to_owned()));
        }
        Some(query) if after.is_none() => {
            let mut search = RecordSearch::new(stream, version.clone(), query);
            (search.next_batch().await?, Rest::Matches(search))
        }
        _ => {
            let from = after.map_or(Ok(0), |after| first_after(after, &version.doc))?;
            let mut session = Box::new(service::read_version(
                stream,
                version.clone(),
                from,
                key.as_ref(),
            )?);
            let records = session.read_first_batch().await?.records;
            let end = version.doc.log.next_seq_num;
            let first = records.first().map_or(end, |first| first.seq_num);
            if after.is_some() && first > from {
                let last = first - 1;
                return Err(Failure::Stream(format!(
                    "the records from position {from} to {last} were trimmed or have expired: to go on without them, use --after {last}"
                )));
            }
            // Streams that wait for their turn must not use up the memory budget of the current one.
            let held = session.take_held();
            drop(held);
            (records, Rest::All(session))
        }
    };
    Ok(Some(StreamExport {
        version,
        rest,
        records,
    }))
}

/// The position that follows a cursor, if the cursor fits this version of the stream.
fn first_after(after: Cursor, manifest: &Manifest) -> Result<u64, Failure> {
    let Cursor { position, history } = after;
    if history.is_some_and(|history| history != manifest.header.history()) {
        let why = "it has another history than --after names, because it was created again, restored or recovered: export it from the start";
        return Err(Failure::Stream(why.to_owned()));
    }
    let end = manifest.log.next_seq_num;
    if position >= end {
        return Err(Failure::Stream(format!(
            "--after is {position}, but the next record of the stream gets position {end}: use a position of an export of this stream"
        )));
    }
    Ok(position + 1)
}

impl StreamExport {
    async fn write(mut self, export: &Export<'_>, lines: &mut Lines<'_>) -> Result<(), Failure> {
        let log = &self.version.doc.log;
        lines.summary.streams += 1;
        lines.summary.snapshots += u64::from(
            log.durable
                .as_ref()
                .is_some_and(|durable| durable.snapshot_ref.is_some()),
        );
        if let Some(after) = export.config.after {
            lines.reach(&self.version.doc, after.position);
        }
        let mut gap = None;
        while let Some(next) = self.records.last().map(|last| last.seq_num + 1) {
            let mut times = Vec::new();
            if lines.sorter.is_some() {
                let transfer = export.service.transfer();
                let identity = export.container.identity(lines.name);
                times = transfer
                    .arrival_times(&identity, self.version.clone(), &self.records)
                    .boxed()
                    .await?;
            }
            lines.write(&self.version.doc, self.records, &times)?;
            match &mut self.rest {
                Rest::Matches(search) => self.records = search.next_batch().await?,
                Rest::All(session) => {
                    self.records = session.read_first_batch().await?.records;
                    if self
                        .records
                        .first()
                        .map_or(log.next_seq_num, |first| first.seq_num)
                        > next
                    {
                        gap.get_or_insert(next);
                    }
                }
            }
        }
        if let Rest::Matches(search) = &self.rest {
            gap = search.gap;
            if let Some(last) = log.next_seq_num.checked_sub(1) {
                lines.reach(&self.version.doc, last);
            }
        }
        gap.map_or(Ok(()), |at| Err(removed(at)))
    }
}
