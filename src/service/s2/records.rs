//! Appends and reads the records of an S2 stream, and checks its tail.
//!
//! Each call finds its stream, and creates it first if the basin is configured so. A small first batch is committed
//! together with the creation. A stream can be deleted and recreated during a call, which is then retried a bounded
//! number of times.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use parking_lot::Mutex;

use crate::engine::{self, FirstBatch, Reader, Stream};
use crate::runtime::telemetry::count_cache;
use crate::service::context::Context;
use crate::service::error::{Error, Result, stream_error};
use crate::service::feed::{FeedReading, Feeds};
use crate::service::lifecycle::container::{Containers, StreamCallOutcome};
use crate::service::lifecycle::{create::NewStream, protection::check_batch};
use crate::service::s2::keyed_append::{
    ATTEMPTS_MAX, append, check_key_has_cipher, cipher_of, encrypt, record_cipher,
};
use crate::service::s2::{AppendSession, CreationRate, ReadSession, StreamRef, Streams};
use crate::storage::format::{basin::BasinRecord, manifest::Manifest};
use crate::types::config::{BasinConfig, RetentionPolicy};
use crate::types::record::{AppendAck, AppendInput, ReadRequest, ReadStart, StreamPosition};
use crate::types::time::Deadline;

/// What a call does with its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Use {
    Append,
    Read,
}

impl Use {
    /// Whether such a call creates a missing stream.
    fn creates_stream(self, config: &BasinConfig) -> bool {
        match self {
            Self::Append => config.create_stream_on_append,
            Self::Read => config.create_stream_on_read,
        }
    }
}

/// The acknowledgement of an append, unless its stream is missing.
type AppendOutcome = StreamCallOutcome<AppendAck, MissingStream>;

/// The basin in which an append has found no stream.
struct MissingStream {
    basin: Arc<BasinRecord>,
    /// Whether the record of the basin is from the cache, and may be outdated.
    is_basin_cached: bool,
}

impl MissingStream {
    fn in_loaded(basin: BasinRecord) -> Self {
        Self {
            basin: Arc::new(basin),
            is_basin_cached: false,
        }
    }
}

/// Appends and reads the records of S2 streams.
#[derive(Debug)]
pub struct StreamRecords {
    context: Arc<Context>,
    containers: Arc<Containers>,
    feeds: Feeds,
    streams: Streams,
    /// Limits the rate at which reads create streams.
    creations_by_reads: Arc<CreationRate>,
}

impl StreamRecords {
    pub(crate) fn new(streams: Streams, creations_by_reads: Arc<CreationRate>) -> Self {
        let context = streams.context.clone();
        let containers = streams.containers.clone();
        Self {
            context,
            containers,
            feeds: streams.feeds.clone(),
            streams,
            creations_by_reads,
        }
    }

    /// A handle that shares the state of this one, and has the rights of `streams`.
    pub(crate) fn with_streams(&self, streams: Streams) -> Self {
        Self::new(streams, self.creations_by_reads.clone())
    }

    /// Appends a batch whole or not at all.
    pub async fn append(&self, target: &StreamRef, input: AppendInput) -> Result<AppendAck> {
        // The deadline includes the loads before the commit, because S2's SDKs give up after 5 s. Creating the stream
        // has its own deadline.
        let deadline = self.context.deadline();
        check_batch(self.context.store(), &target.basin, &input).await?;
        let input = Arc::new(input);
        match self.try_append(target, &input, deadline).await? {
            StreamCallOutcome::Done(ack) => Ok(ack),
            StreamCallOutcome::NoStream(missing) => {
                self.create_and_append(missing, target, &input)
                    .boxed()
                    .await
            }
        }
    }

    /// Like [`StreamRecords::append`], but creates a missing stream only if it would get the `wanted` retention. Otherwise it
    /// changes nothing, and returns `None`.
    pub(crate) async fn append_expecting(
        &self,
        target: &StreamRef,
        input: AppendInput,
        wanted: Option<RetentionPolicy>,
    ) -> Result<Option<AppendAck>> {
        let deadline = self.context.deadline();
        check_batch(self.context.store(), &target.basin, &input).await?;
        let input = Arc::new(input);
        let missing = match self.append_or_load_basin(target, &input, deadline).await? {
            StreamCallOutcome::Done(ack) => return Ok(Some(ack)),
            StreamCallOutcome::NoStream(missing) => missing,
        };
        let basin = &missing.basin;
        let config = self.streams.defaults(basin).create(target.config).config;
        if Use::Append.creates_stream(&basin.config) && wanted != Some(config.retention_policy) {
            return Ok(None);
        }
        let ack = self
            .create_and_append(missing, target, &input)
            .boxed()
            .await?;
        Ok(Some(ack))
    }

    /// Appends a batch if its stream exists. Where the stream is likely to be created next, this does not wait for the
    /// basin after it has found the stream missing, which saves a round trip.
    async fn try_append(
        &self,
        target: &StreamRef,
        input: &Arc<AppendInput>,
        deadline: Deadline,
    ) -> Result<AppendOutcome> {
        // A batch for the first position is likely to create its stream.
        if input.match_seq_num == Some(0) {
            let missing = self.containers.find_missing(&target.basin, &target.name);
            if let Some(basin) = missing.boxed().await? {
                return Ok(StreamCallOutcome::NoStream(MissingStream::in_loaded(basin)));
            }
        }
        let cached = self.containers.cached_record::<BasinRecord>(&target.basin);
        let Some(basin) = cached.filter(|basin| Use::Append.creates_stream(&basin.config)) else {
            return self.append_or_load_basin(target, input, deadline).await;
        };
        count_cache("container", true);
        let stream = self
            .containers
            .stream_in::<BasinRecord>(basin.header.incarnation, &target.name);
        match append(stream, target.key.clone(), input.clone(), deadline).await {
            Ok(appended) => appended.map(StreamCallOutcome::Done),
            Err(engine::Error::NoStream) => Ok(StreamCallOutcome::NoStream(MissingStream {
                basin,
                is_basin_cached: true,
            })),
            Err(error) => Err(stream_error(&target.name, error)),
        }
    }

    /// Appends a batch if its stream exists, and otherwise loads the current record of the basin.
    async fn append_or_load_basin(
        &self,
        target: &StreamRef,
        input: &Arc<AppendInput>,
        deadline: Deadline,
    ) -> Result<AppendOutcome> {
        let append = |stream| append(stream, target.key.clone(), input.clone(), deadline);
        let called = self
            .containers
            .call_stream(&target.basin, &target.name, append);
        Ok(match called.await? {
            StreamCallOutcome::Done(appended) => StreamCallOutcome::Done(appended?),
            StreamCallOutcome::NoStream(basin) => {
                StreamCallOutcome::NoStream(MissingStream::in_loaded(basin))
            }
        })
    }

    /// Creates the stream of an append, if its basin is configured so, and appends the batch.
    async fn create_and_append(
        &self,
        mut missing: MissingStream,
        target: &StreamRef,
        input: &Arc<AppendInput>,
    ) -> Result<AppendAck> {
        // This runs at most twice: with the cached basin, and with the current one.
        loop {
            if !Use::Append.creates_stream(&missing.basin.config) {
                return Err(Error::StreamNotFound(target.name.to_string()));
            }
            if let Some(ack) = self.create_with_batch(&missing, target, input).await? {
                return Ok(ack);
            }
            if !missing.is_basin_cached {
                break;
            }
            let deadline = self.context.deadline();
            missing = match self.append_or_load_basin(target, input, deadline).await? {
                StreamCallOutcome::Done(ack) => return Ok(ack),
                StreamCallOutcome::NoStream(missing) => missing,
            };
        }
        let append = |stream| {
            let deadline = self.context.deadline();
            append(stream, target.key.clone(), input.clone(), deadline)
        };
        self.call_or_create(target, Use::Append, append)
            .boxed()
            .await?
    }

    /// Tries once to create a stream with a batch in its first commit. `None` if the batch is not stored: the basin is
    /// outdated, another writer came first, or the stream was created without the batch, because that is large or is
    /// rejected.
    async fn create_with_batch(
        &self,
        missing: &MissingStream,
        target: &StreamRef,
        input: &Arc<AppendInput>,
    ) -> Result<Option<AppendAck>> {
        let basin = &*missing.basin;
        self.context.check_class(target.config.storage_class)?;
        // `basin` may be outdated, so the caller's next attempt reports the error.
        if check_key_has_cipher(target.key.as_ref(), basin.config.stream_cipher).is_err() {
            return Ok(None);
        }
        let stream = self
            .containers
            .stream_in::<BasinRecord>(basin.header.incarnation, &target.name);
        let known = stream.known();
        if known
            .as_ref()
            .is_some_and(|known| known.doc.header.is_live())
        {
            return Ok(None);
        }
        let new = NewStream::in_basin(basin, &stream, known.as_deref());
        // This batch needs no check of its key. It is small, so the next append finds it in the manifest.
        let batch = match cipher_of(new.cipher, new.incarnation, target.key.as_ref()) {
            Ok(cipher) => Some(encrypt(cipher.as_ref(), input).await),
            Err(_) => None,
        };
        let mut outcome = FirstBatch::Absent;
        let fill = |first: &mut Manifest| {
            self.streams.configure_new(basin, target.config, first);
            if let Some(batch) = batch {
                outcome = stream.add_first_batch(first, batch);
            }
            outcome
        };
        // The creation begins while a cached basin is loaded again (I-9).
        let is_basin_current =
            async { Ok(!missing.is_basin_cached || self.streams.is_current(basin).await?) };
        let created = self
            .feeds
            .try_create_if::<BasinRecord>(&basin.name, new, fill, is_basin_current)
            .await?;
        Ok(match outcome {
            FirstBatch::Added(ack) if created.is_some() => Some(ack),
            _ => None,
        })
    }

    /// Opens a session of appends.
    pub async fn append_session(&self, target: &StreamRef) -> Result<AppendSession> {
        let open = |stream: Arc<Stream>| async move {
            let version = stream.refresh_live().await?;
            Ok(AppendSession::open(&self.context, target, stream, version))
        };
        self.call_or_create(target, Use::Append, open).await?
    }

    /// Returns the position of the next record. Linearizable.
    pub async fn check_tail(&self, target: &StreamRef) -> Result<StreamPosition> {
        let refresh = |stream: Arc<Stream>| async move { stream.refresh_live().await };
        let version = self.call_or_create(target, Use::Read, refresh).await?;
        Ok(self.feeds.caught_up(version).await?.doc.tail_position())
    }

    /// Opens a read session. Errors of the start position are reported at once.
    pub async fn read_session(
        &self,
        target: &StreamRef,
        request: ReadRequest,
    ) -> Result<ReadSession> {
        self.read_session_within(target, request, Duration::ZERO)
            .await
    }

    /// Like [`StreamRecords::read_session`], but may miss what other processes have appended within `max_age`.
    pub(crate) async fn read_session_within(
        &self,
        target: &StreamRef,
        request: ReadRequest,
        max_age: Duration,
    ) -> Result<ReadSession> {
        // The incarnation of the basin in which the stream was missing. The first attempt may have used a former one.
        let missing_in = &Mutex::new(None);
        let open = |stream: Arc<Stream>| async move {
            let basin = Some(stream.identity.container);
            let found = stream.live_within(max_age).await;
            if matches!(found, Err(engine::Error::NoStream)) {
                *missing_in.lock() = basin;
            }
            let mut version = found?;
            // A start beyond the cached tail suggests that the client has seen a newer version, so reload.
            if !max_age.is_zero()
                && matches!(request.start, ReadStart::SeqNum(start) if start > version.doc.log.next_seq_num)
            {
                version = stream.refresh_live().await?;
            }
            let cipher = match record_cipher(&version, target.key.as_ref()) {
                Ok(cipher) => cipher,
                Err(error) => return Ok(Err(error)),
            };
            let (version, feed) = match FeedReading::begin_at(&self.feeds, version, &request).await
            {
                Ok(begun) => begun,
                Err(error) => return Ok(Err(error)),
            };
            let was_missing = *missing_in.lock() == basin;
            let tail = version.doc.tail_position();
            let start = if request.limits.is_zero() {
                tail.seq_num
            } else if was_missing && request.may_follow() && request.is_relative_to(tail) {
                // The read came before all records, also before those that were appended while it created the stream.
                0
            } else {
                stream.resolve_start(&version, &request).await?
            };
            let reader = Reader::new(stream, version, start).with_max_age(max_age);
            let session = ReadSession::new(reader, cipher, request);
            Ok(Ok(session.of_feed(feed)))
        };
        self.call_or_create(target, Use::Read, open).await?
    }

    /// Runs a call on a stream, which is created first if its basin is configured so.
    async fn call_or_create<T, F>(
        &self,
        target: &StreamRef,
        used_for: Use,
        call: impl Fn(Arc<Stream>) -> F,
    ) -> Result<T>
    where
        F: Future<Output = engine::Result<T>>,
    {
        let StreamRef {
            basin,
            name,
            config,
            ..
        } = target;
        for _ in 0..ATTEMPTS_MAX {
            match self
                .containers
                .call_stream::<BasinRecord, _, _>(basin, name, &call)
                .await?
            {
                StreamCallOutcome::Done(done) => return Ok(done),
                StreamCallOutcome::NoStream(record)
                    if used_for.creates_stream(&record.config)
                        && self.feeds.view().has_streams()
                        && !self.context.engine.is_read_only() =>
                {
                    if used_for == Use::Read && !self.creations_by_reads.allows(basin) {
                        let why = format!(
                            "reads have created too many streams in basin `{basin}`: wait, or create the streams first"
                        );
                        return Err(Error::contended(why));
                    }
                    if used_for == Use::Append {
                        check_key_has_cipher(target.key.as_ref(), record.config.stream_cipher)?;
                    }
                    self.streams
                        .provision(basin, name, *config, None)
                        .boxed()
                        .await?;
                }
                StreamCallOutcome::NoStream(_) => {
                    return Err(Error::StreamNotFound(name.to_string()));
                }
            }
        }
        Err(Error::TransactionConflict(name.to_string()))
    }
}
