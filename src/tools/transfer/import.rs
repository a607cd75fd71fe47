//! Imports records.
//!
//! Every line has a place in its stream. A line before the tail is compared with the stored record, and a line at the tail is
//! appended on the condition that it gets this place. So an import can be repeated, and needs no state of its own.

use std::io::BufRead;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{StreamExt, future::ready};
use parking_lot::Mutex;

use crate::config::tools::transfer::ImportConfig;
use crate::engine::{ManifestVersion, Stream};
use crate::service::{EmptyStream, Service, durable, s2::StreamRef};
use crate::storage::format::{basin::BasinRecord, bucket::BucketRecord};
use crate::tools::progress::Progress;
use crate::tools::transfer::input::{Entry, Input, Part};
use crate::tools::transfer::summary::{Note, Summary};
use crate::tools::transfer::{BoxError, at_line, explain};
use crate::tools::walk::Container;
use crate::types::config::{BasinConfig, RetentionPolicy, StreamConfigLayer, TimestampingMode};
use crate::types::durable::{ContentType, StateTag};
use crate::types::encryption::Cipher;
use crate::types::error::{Invalid, describe};
use crate::types::limits::{BATCH_METERED_BYTES_MAX, BATCH_RECORDS_MAX};
use crate::types::name::{ContainerName, StreamName};
use crate::types::record::{AppendInput, Command, Record, StreamPosition};

/// Streams that are written at the same time.
const STREAMS_AT_ONCE: usize = 32;
/// A timestamp that is less far ahead comes from an inexact clock.
const FUTURE_MS_MIN: u64 = 60_000;

/// Why a line cannot be imported.
struct Failure(u64, String);

/// Imports all lines, up to an error. The summary is valid in both cases.
pub(crate) async fn run(
    service: &Service,
    config: &ImportConfig,
    reader: &mut dyn BufRead,
    progress: Progress,
) -> (Summary, Result<(), BoxError>) {
    let summary = Mutex::default();
    let outcome = async {
        let mut input = Input::new(reader, config);
        let mut part = input.next_part()?;
        if part.is_empty() {
            return Ok(());
        }
        let container = open_container(service, config, &summary).await?;
        let import = Import { service, config, container, summary: &summary, progress };
        while !part.is_empty() {
            import.part(part).await?;
            part = input.next_part()?;
        }
        Ok(())
    };
    let outcome = outcome.await;
    (summary.into_inner(), outcome)
}

/// Loads the basin or bucket, and creates it if it is missing.
async fn open_container(
    service: &Service,
    config: &ImportConfig,
    summary: &Mutex<Summary>,
) -> Result<Container, BoxError> {
    let name = &config.scope.container;
    if let Some(found) = Container::load(&**service.engine().store(), name).await?.filter(Container::is_open)
    {
        return Ok(found);
    }
    let created = match name {
        ContainerName::Basin(basin) => {
            let stream_cipher = config.scope.key.as_ref().map(|_| Cipher::Aegis256);
            service
                .create_basin(
                    basin,
                    BasinConfig {
                        stream_cipher,
                        default_stream_config: for_good(),
                        ..BasinConfig::default()
                    },
                    None,
                )
                .await?;
            Container::Basin(service.containers().open_container(basin).await?)
        }
        ContainerName::Bucket(bucket) => {
            Container::Bucket(service.durable().buckets().ensure_bucket(bucket).await?)
        }
    };
    summary.lock().new_container = Some(name.clone());
    Ok(created)
}

/// With the built-in retention, imported history would be gone after a week.
fn for_good() -> StreamConfigLayer {
    StreamConfigLayer { retention_policy: Some(RetentionPolicy::Infinite), ..StreamConfigLayer::default() }
}

struct Import<'a> {
    service: &'a Service,
    config: &'a ImportConfig,
    container: Container,
    summary: &'a Mutex<Summary>,
    progress: Progress,
}

/// A stream that is being imported.
struct Target {
    stream: Arc<Stream>,
    version: Arc<ManifestVersion>,
    tail: StreamPosition,
}

impl Import<'_> {
    /// After a failure, no further stream is begun. The others are completed, so that the summary is exact.
    async fn part(&self, part: Part) -> Result<(), Invalid> {
        let has_failed = AtomicBool::new(false);
        let streams = part.into_iter().take_while(|_| !has_failed.load(Ordering::Relaxed));
        let imports = streams.map(async |(name, entries)| {
            let Failure(line, why) = self.stream(&name, &entries).await.err()?;
            has_failed.store(true, Ordering::Relaxed);
            Some((line, format!("stream `{name}`: {why}")))
        });
        let failures: Vec<_> = futures::stream::iter(imports)
            .buffer_unordered(STREAMS_AT_ONCE)
            .filter_map(ready)
            .collect()
            .await;
        failures.into_iter().min().map_or(Ok(()), |(line, why)| Err(at_line(line, why)))
    }

    async fn stream(&self, name: &StreamName, mut entries: &[Entry]) -> Result<(), Failure> {
        let Some(first) = entries.first() else { return Ok(()) };
        check_order(first, entries)?;
        let stream = self.service.engine().stream(&self.container.identity(name));
        let version = Box::pin(self.open(&stream, first, entries)).await?;
        let mut target = Target { stream, tail: version.doc.tail_position(), version };
        while let Some(&Entry { line, seq_num, .. }) = entries.first() {
            let tail = target.tail.seq_num;
            let (batch, rest) = entries.split_at(batch_length(entries, seq_num, tail));
            if seq_num > tail {
                let why =
                    format!("`seq_num` is {seq_num}, but the next one must be {tail}{}", self.advice(tail));
                return Err(Failure(line, why));
            } else if seq_num < tail {
                self.compare(&target, batch).await?;
            } else {
                let end = self.append(&target, batch).await.map_err(|why| Failure(line, why))?;
                self.count(&target, batch, end);
                target.tail = end;
            }
            self.progress.add(batch.len() as u64);
            entries = rest;
        }
        Ok(())
    }

    /// Loads or creates a stream, and checks that it can take these records.
    async fn open(
        &self,
        stream: &Stream,
        first: &Entry,
        entries: &[Entry],
    ) -> Result<Arc<ManifestVersion>, Failure> {
        let failed = |why| Failure(first.line, why);
        let version =
            match crate::service::live_version(stream).await.map_err(|error| failed(explain(&error)))? {
                Some(version) => version,
                None => self.create(stream, first, entries).await?,
            };
        if version.doc.is_feed() {
            return Err(failed(
                "it is a feed, which gets its events from the other streams: import those".to_owned(),
            ));
        }
        let durable = version.doc.log.durable.as_deref();
        if durable.is_some_and(|durable| durable.check_usable(self.now_ms()).is_err()) {
            return Err(failed(
                "its name is not free yet: it has expired, was deleted or is being created".to_owned(),
            ));
        }
        self.check(version.doc.cipher, durable.map(|durable| &durable.content_type), entries)?;
        Ok(version)
    }

    async fn create(
        &self,
        stream: &Stream,
        first: &Entry,
        entries: &[Entry],
    ) -> Result<Arc<ManifestVersion>, Failure> {
        let config = for_good();
        let mut empty = EmptyStream { next_seq_num: first.seq_num, config, cipher: None, content_type: None };
        let mut future = None;
        let created = match &self.container {
            Container::Basin(basin) => {
                empty.config = basin.config.default_stream_config.merge(config);
                empty.cipher = basin.config.stream_cipher;
                if empty.config.timestamping_uncapped.is_none() {
                    let present = Some(self.now_ms() + FUTURE_MS_MIN);
                    future = entries.iter().find(|entry| entry.record.timestamp > present);
                    empty.config.timestamping_uncapped = Some(future.is_some());
                }
                self.check(empty.cipher, None, entries)?;
                self.service
                    .transfer()
                    .create_empty::<BasinRecord>(&basin.name, stream, &empty)
                    .await
                    .map_err(|error| explain(&error))
            }
            Container::Bucket(bucket) => {
                empty.content_type =
                    first.content_type.clone().or_else(|| ContentType::new("application/json").ok());
                self.check(None, empty.content_type.as_ref(), entries)?;
                self.service
                    .transfer()
                    .create_empty::<BucketRecord>(&bucket.name, stream, &empty)
                    .await
                    .map_err(|error| describe(&error))
            }
        };
        let version = created.map_err(|why| Failure(first.line, why))?;
        let mut summary = self.summary.lock();
        summary.new_streams += 1;
        if let Some(entry) = future {
            summary.note(Note::Uncapped, entry.line);
        }
        Ok(version)
    }

    /// Checks records for a stream with this cipher and content type.
    fn check(
        &self,
        cipher: Option<Cipher>,
        content_type: Option<&ContentType>,
        entries: &[Entry],
    ) -> Result<(), Failure> {
        let check = |entry: &Entry| match (content_type, &entry.content_type) {
            _ if cipher.is_none() && self.config.scope.key.is_some() => {
                Err("it has no cipher, so that the records would not be encrypted: leave out --key-file"
                    .to_owned())
            }
            (Some(own), Some(given)) if !own.matches(given) => {
                Err(format!("its content type is `{}`, not `{}`", own.as_str(), given.as_str()))
            }
            (Some(own), _) => durable::check_message(own, &entry.record),
            (None, _) => Ok(()),
        };
        entries.iter().try_for_each(|entry| check(entry).map_err(|why| Failure(entry.line, why)))
    }

    /// Checks that the stream has these records. Timestamps may differ, because the stream has adjusted them.
    async fn compare(&self, target: &Target, batch: &[Entry]) -> Result<(), Failure> {
        let version = target.stream.known().filter(|known| known.doc.header.is_live());
        let version = version.unwrap_or_else(|| target.version.clone());
        let Some(first) = batch.first() else { return Ok(()) };
        let session = crate::service::read_version(
            target.stream.clone(),
            version,
            first.seq_num,
            self.config.scope.key.as_ref(),
        );
        let mut session = session.map_err(|error| Failure(first.line, explain(&error)))?;
        let mut stored = Vec::new().into_iter().peekable();
        for Entry { line, seq_num, is_place_given, record, .. } in batch {
            if stored.peek().is_none() {
                let read = session.first_batch().await.map_err(|error| Failure(*line, explain(&error)))?;
                stored = read.records.into_iter().peekable();
            }
            match stored.next_if(|stored| stored.seq_num == *seq_num) {
                None if *is_place_given => self.summary.lock().note(Note::Gone, *line),
                Some(same) if same.body == record.body && same.headers == record.headers => {
                    let mut summary = self.summary.lock();
                    summary.present += 1;
                    if record.timestamp.is_some_and(|given| given != same.timestamp) {
                        summary.note(Note::OtherTime, *line);
                    }
                }
                other => {
                    let has = if other.is_some() { "another record" } else { "no record any more" };
                    let why =
                        format!("it has {has} at `seq_num` {seq_num}{}", self.advice(target.tail.seq_num));
                    return Err(Failure(*line, why));
                }
            }
        }
        Ok(())
    }

    /// What to do about a line without a place. New numbers for lines that are stored already would double them.
    fn advice(&self, tail: u64) -> String {
        let summary = self.summary.lock();
        match self.config.scope.stream.is_some() && summary.imported + summary.present == 0 {
            true => format!("; to add all lines after its end, use --start-at {tail}"),
            false => {
                "; other lines may be stored already, so import only the rest of this stream with --start-at"
                    .to_owned()
            }
        }
    }

    /// Appends records at the tail, and yields the position after them.
    async fn append(
        &self,
        Target { stream, version, tail }: &Target,
        batch: &[Entry],
    ) -> Result<StreamPosition, String> {
        let records = batch.iter().map(|entry| entry.record.clone()).collect();
        let appended = match &self.container {
            Container::Basin(basin) => {
                let input =
                    AppendInput::new(records, Some(tail.seq_num), None).map_err(|Invalid(why)| why)?;
                let key = self.config.scope.key.clone();
                let target =
                    StreamRef { key, ..StreamRef::new(basin.name.clone(), stream.identity.name.clone()) };
                Box::pin(self.service.append(&target, input)).await.map_err(|error| explain(&error))
            }
            Container::Bucket(_) => {
                let state = StateTag {
                    incarnation: version.doc.header.incarnation,
                    tail: tail.seq_num,
                    is_closed: false,
                };
                crate::service::append_messages(stream, state, records).await.map_err(|error| match error {
                    durable::Error::StateMismatch => "another writer has changed it meanwhile".to_owned(),
                    error => describe(&error),
                })
            }
        };
        Ok(appended?.end)
    }

    /// Counts appended records, and what the stream has made of their timestamps.
    fn count(&self, target: &Target, batch: &[Entry], end: StreamPosition) {
        let (config, now_ms) = (target.version.doc.config, self.now_ms());
        let mut last = target.tail.timestamp;
        let mut summary = self.summary.lock();
        summary.imported += batch.len() as u64;
        for Entry { line, record, .. } in batch {
            last = last.max(record.timestamp.unwrap_or(now_ms)).min(end.timestamp);
            match record.timestamp {
                Some(_) if config.timestamping.mode == TimestampingMode::Arrival => {
                    summary.note(Note::Replaced, *line);
                }
                Some(given) if given < last => summary.note(Note::Raised, *line),
                Some(given) if given > last => summary.note(Note::Lowered, *line),
                Some(_) => {}
                None if last > now_ms + FUTURE_MS_MIN => summary.note(Note::Raised, *line),
                None => summary.note(Note::Undated, *line),
            }
            if is_command(record) {
                summary.note(Note::Command, *line);
            }
            if let Some(secs) = config.retention_policy.age_secs() {
                summary.note(Note::Expires(secs), *line);
            }
        }
    }

    fn now_ms(&self) -> u64 {
        self.service.engine().clock().now_ms()
    }
}

/// Checks that lines have no gap, and that none lies before the first, at which a new stream begins. They may be repeated.
fn check_order(first: &Entry, entries: &[Entry]) -> Result<(), Failure> {
    let mut next = first.seq_num;
    for &Entry { line, seq_num, .. } in entries {
        if !(first.seq_num..=next).contains(&seq_num) {
            let why = format!(
                "`seq_num` is {seq_num}, but the next one must be {next}: sort the lines, or remove `seq_num` from all of them"
            );
            return Err(Failure(line, why));
        }
        next = next.max(seq_num + 1);
    }
    Ok(())
}

/// Whether a record changes its stream. A trim to 0 does not: a repair puts it in place of each lost record of an encrypted stream.
fn is_command(record: &Record) -> bool {
    matches!(record.command(), Ok(Some(Command::Fence(_) | Command::Trim(1..))))
}

/// Number of entries, at least one, that follow each other from `first` on, fit into a batch and lie on one side of the tail.
/// A command is alone, so that its refusal names its line.
fn batch_length(entries: &[Entry], first: u64, tail: u64) -> usize {
    let mut bytes = 0;
    let fitting = (first..).zip(entries).take(BATCH_RECORDS_MAX).take_while(|(seq_num, entry)| {
        bytes += entry.record.metered_bytes();
        !is_command(&entry.record)
            && entry.seq_num == *seq_num
            && (*seq_num < tail) == (first < tail)
            && bytes <= BATCH_METERED_BYTES_MAX
    });
    fitting.count().max(1)
}
