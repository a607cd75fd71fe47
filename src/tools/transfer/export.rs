//! Exports records, by stream name and sequence number. It only reads.

use std::{fmt, io::Write, sync::Arc};

use futures::{TryStreamExt, future::ready};

use crate::config::tools::transfer::ExportConfig;
use crate::engine::ManifestVersion;
use crate::service::{self, Service, s2::ReadSession};
use crate::storage::{format::identity::Identity, lost_stream::LostStream};
use crate::tools::inspect;
use crate::tools::progress::Progress;
use crate::tools::transfer::{BoxError, explain, line, printable};
use crate::tools::walk::{self, Container, Found, FoundStream, Names};
use crate::types::{display::count, encryption::EncryptionKey, name::StreamName, record::SequencedRecord};

/// Streams whose first batch is read ahead.
const STREAMS_AHEAD: usize = 16;
/// Incomplete streams that the summary names.
const PROBLEMS_SHOWN_MAX: usize = 100;

/// What an export has done.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    streams: u64,
    records: u64,
    snapshots: u64,
    /// Listed names that have no manifest and no chunks.
    absent: u64,
    /// What has happened to the feed.
    feed: Option<&'static str>,
    incomplete: u64,
    problems: Vec<String>,
}

impl Summary {
    pub(crate) fn is_complete(&self) -> bool {
        self.incomplete == 0
    }

    fn problem(&mut self, line: &str) {
        self.incomplete += 1;
        if self.problems.len() < PROBLEMS_SHOWN_MAX {
            self.problems.push(printable(line));
        }
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Exported {} of {}.", count(self.records, "record"), count(self.streams, "stream"))?;
        if self.snapshots > 0 {
            writeln!(
                f,
                "Left out {}. `leat backup` copies snapshots, too.",
                count(self.snapshots, "snapshot")
            )?;
        }
        if self.absent > 0 {
            let absent = count(self.absent, "listed name");
            let why = "Either a creation is not complete, or a manifest was lost: `leat inspect --verify` names them.";
            writeln!(f, "Found no stream for {absent}. {why}")?;
        }
        self.feed.iter().try_for_each(|note| writeln!(f, "{note}"))?;
        if !self.is_complete() {
            writeln!(f, "error: the export lacks records of {}:", count(self.incomplete, "stream"))?;
        }
        self.problems.iter().try_for_each(|problem| writeln!(f, "  {problem}"))
    }
}

/// An export whose basin or bucket exists.
pub(crate) struct Export<'a> {
    service: &'a Service,
    config: &'a ExportConfig,
    container: Container,
}

/// What a name in the catalog stands for.
struct Listed {
    name: StreamName,
    has_manifest: bool,
    /// An earlier stream of that name, or the only one.
    lost: Option<LostStream>,
    begun: Result<Option<Begun>, Failure>,
}

/// A stream whose first records were read.
struct Begun {
    version: Arc<ManifestVersion>,
    session: ReadSession,
    records: Vec<SequencedRecord>,
}

/// Why records of a stream are missing.
enum Failure {
    /// The other streams can be exported.
    Stream(String),
    /// The store or the output has failed.
    Fatal(BoxError),
}

impl From<service::Error> for Failure {
    fn from(error: service::Error) -> Self {
        match error {
            service::Error::Unavailable { .. } => Self::Fatal(error.into()),
            service::Error::Storage { .. } => Self::Stream(format!("{error}; run `leat repair`")),
            _ => Self::Stream(explain(&error)),
        }
    }
}

impl<'a> Export<'a> {
    /// Checks the names in the command, before an output file is replaced.
    pub(crate) async fn open(service: &'a Service, config: &'a ExportConfig) -> Result<Self, BoxError> {
        let (engine, name) = (service.engine(), &config.scope.container);
        let container = Container::load(&**engine.store(), name).await?.filter(Container::is_open);
        let container = container
            .ok_or_else(|| format!("there is no {name}; `leat inspect` lists the basins and buckets"))?;
        if let Some(stream) = &config.scope.stream {
            let found = walk::load_stream(engine, &container.identity(stream)).await?;
            if !found.is_some_and(|found| is_usable(service, &found)) {
                return Err(inspect::Error::StreamNotFound(name.clone(), stream.clone()).into());
            }
        }
        Ok(Self { service, config, container })
    }

    pub(crate) async fn run(&self, out: &mut dyn Write, progress: Progress) -> Result<Summary, BoxError> {
        let ExportConfig { scope, prefix, .. } = self.config;
        let names = scope.stream.clone().map(Names::Only).or(prefix.clone().map(Names::WithPrefix));
        let read_ahead = |found| {
            let (service, key) = (self.service.clone(), scope.key.clone());
            walk::spawned(async move {
                Ok(match found {
                    Found::Stream(found) => Ok(Listed::load(&service, found, key).await),
                    Found::DamagedEntry(key) => Err(key),
                })
            })
        };
        let found = walk::streams(self.service.engine(), &self.container, names.unwrap_or(Names::All));
        let mut feed = None;
        let found = found.try_filter(|found| {
            let is_feed =
                matches!(found, Found::Stream(FoundStream { version: Ok(Some(of)), .. }) if of.doc.is_feed());
            if is_feed {
                feed = Some(match scope.stream {
                    Some(_) => "The feed lacks the changes since it was last read or swept.",
                    None => "Left out the feed, which repeats the records. Name it to export its events.",
                });
            }
            ready(!is_feed || scope.stream.is_some())
        });
        let mut streams = found.map_ok(read_ahead).try_buffered(STREAMS_AHEAD);
        let mut summary = Summary::default();
        while let Some(found) = streams.try_next().await? {
            let Listed { name, has_manifest, lost, begun } = match found {
                Ok(listed) => listed,
                Err(key) => {
                    summary.problem(&format!("catalog entry `{key}` is damaged; run `leat repair`"));
                    continue;
                }
            };
            let written = match begun {
                Ok(Some(begun)) => begun.write(&name, out, &mut summary, &progress).await,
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
        out.flush()?;
        Ok(Summary { feed, ..summary })
    }
}

fn is_usable(service: &Service, version: &ManifestVersion) -> bool {
    let now_ms = service.engine().clock().now_ms();
    version.doc.header.is_live()
        && version.doc.log.durable.as_ref().is_none_or(|durable| durable.check_usable(now_ms).is_ok())
}

impl Listed {
    async fn load(service: &Service, found: FoundStream, key: Option<EncryptionKey>) -> Self {
        let FoundStream { identity, entries, version } = found;
        let (has_manifest, mut lost) = (!matches!(version, Ok(None)), None);
        let begun = async {
            let version = version.map_err(|error| service::stream_error(&identity.name, error))?;
            let (store, current) = (&**service.engine().store(), version.as_ref().map(|of| &of.doc));
            let found = LostStream::find_among(store, &identity, &entries, current).await;
            lost = found.map_err(service::Error::from)?;
            begin(service, &identity, version, key).await
        }
        .await;
        Self { name: identity.name, has_manifest, lost, begun }
    }
}

/// Reads the first records of a stream; `None` if it has ended or was never created.
async fn begin(
    service: &Service,
    identity: &Identity,
    version: Option<Arc<ManifestVersion>>,
    key: Option<EncryptionKey>,
) -> Result<Option<Begun>, Failure> {
    let Some(version) = version.filter(|version| is_usable(service, version)) else { return Ok(None) };
    let mut session =
        crate::service::read_version(service.engine().stream(identity), version.clone(), 0, key.as_ref())?;
    let records = session.first_batch().await?.records;
    // Streams that wait for their turn must not use up the memory budget of the current one.
    drop(session.take_held());
    Ok(Some(Begun { version, session, records }))
}

impl Begun {
    async fn write(
        mut self,
        name: &StreamName,
        out: &mut dyn Write,
        summary: &mut Summary,
        progress: &Progress,
    ) -> Result<(), Failure> {
        let log = &self.version.doc.log;
        let content_type = log.durable.as_ref().map(|durable| &durable.content_type);
        summary.streams += 1;
        summary.snapshots +=
            u64::from(log.durable.as_ref().is_some_and(|durable| durable.snapshot_ref.is_some()));
        let (mut lines, mut gap) = (Vec::new(), None);
        while let Some(next) = self.records.last().map(|last| last.seq_num + 1) {
            lines.clear();
            self.records.iter_mut().for_each(|record| line::cancel_lost_trim(record, log.last_trim()));
            self.records.iter().for_each(|record| line::write(&mut lines, name, content_type, record));
            out.write_all(&lines).map_err(|error| Failure::Fatal(error.into()))?;
            summary.records += self.records.len() as u64;
            progress.add(self.records.len() as u64);
            progress.add_bytes(lines.len() as u64);
            self.records = self.session.first_batch().await?.records;
            if self.records.first().map_or(log.next_seq_num, |first| first.seq_num) > next {
                gap.get_or_insert(next);
            }
        }
        let removed =
            |at| format!("records from `seq_num` {at} on were trimmed or expired during the export");
        gap.map_or(Ok(()), |at| Err(Failure::Stream(removed(at))))
    }
}
