//! Appends and reads the records of an S2 stream, and checks its tail.
//!
//! Each call finds its stream, and creates it first if the basin is configured so. A small first batch is committed
//! together with the creation. A stream can be deleted and recreated during a call, which is then retried a bounded
//! number of times.
//!
//! Encryption depends on the stream's incarnation, which this process may know only from its cache. The engine rejects
//! a batch that was prepared for another incarnation or cipher, and the batch is then prepared again. So a race never
//! stores plaintext in an encrypted stream.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::Either;
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tracing::Instrument;

use crate::engine::{self, FirstBatch, ManifestVersion, Reader, Session, Stream};
use crate::runtime::cpu;
use crate::runtime::memory::{Held, Share};
use crate::runtime::priority::Priority;
use crate::runtime::telemetry::count_cache;
use crate::service::context::Context;
use crate::service::error::{Error, Result, stream_error};
use crate::service::feed::{FeedReading, Feeds};
use crate::service::lifecycle::container::{Containers, StreamCallOutcome};
use crate::service::lifecycle::create::NewStream;
use crate::service::lifecycle::protection::{SessionGuard, check_batch};
use crate::service::s2::encryption::{RecordCipher, work_bytes};
use crate::service::s2::key_check::KeyCheck;
use crate::service::s2::read_session::ReadSession;
use crate::service::s2::{CreationRate, Streams};
use crate::storage::format::{basin::BasinRecord, manifest::Manifest};
use crate::types::config::{BasinConfig, RetentionPolicy};
use crate::types::encryption::{Cipher, EncryptionKey};
use crate::types::error::Invalid;
use crate::types::id::Incarnation;
use crate::types::record::{
    AppendAck, AppendInput, ReadRequest, ReadStart, Rejection, StreamPosition,
};
pub use crate::types::stream_ref::StreamRef;
use crate::types::time::Deadline;

/// Attempts of a call whose stream is deleted after it was created for the call.
const ATTEMPTS_MAX: usize = 16;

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

/// A session of pipelined appends to one stream. They are committed in order, and none after the first that fails.
///
/// Until the key of an encrypted stream is known to be right, the batches are appended one at a time. Such a batch may need
/// a second attempt, which later ones must not overtake.
#[derive(Clone, Debug)]
pub struct AppendSession {
    context: Arc<Context>,
    stream: Arc<Stream>,
    session: Arc<Session>,
    cipher: Option<Arc<RecordCipher>>,
    /// Locked from the preparation of a single batch until its outcome is known.
    unchecked: Arc<tokio::sync::Mutex<Unchecked>>,
    guard: Arc<SessionGuard>,
}

/// The version with which a session began, until its key is known to be right.
type Unchecked = Option<Arc<ManifestVersion>>;

/// A batch that its session can submit.
#[derive(Debug)]
pub struct PreparedBatch(Arc<AppendInput>, Result<Submission>);

/// How a batch of a session is appended.
#[derive(Debug)]
enum Submission {
    /// Behind the earlier batches in the queue. The batch is encrypted already, if the stream is.
    Pipelined,
    /// On its own, with a check of the key on this version.
    Single(Arc<ManifestVersion>, OwnedMutexGuard<Unchecked>),
}

impl AppendSession {
    /// Memory for the inputs of all sessions on the stream.
    #[must_use]
    pub fn memory(&self) -> &Share {
        &self.stream.memory
    }

    /// Whether the stream can take an input beyond the usual limit of a session.
    pub(crate) fn has_room_in_window(&self) -> bool {
        self.stream.has_room_in_window()
    }

    /// Checks a batch against the protection of the basin, and encrypts it if the stream needs that. Submit each batch before
    /// you prepare the next one, which may have to wait for its outcome.
    pub async fn prepare(&self, input: AppendInput) -> PreparedBatch {
        let checked = self.guard.check(&input).await;
        let input = Arc::new(input);
        let Some(cipher) = self.cipher.as_ref().filter(|_| checked.is_ok()) else {
            return PreparedBatch(input, checked.map(|()| Submission::Pipelined));
        };
        let mut unchecked = self.unchecked.clone().lock_owned().await;
        unchecked.take_if(|_| KeyCheck::new(&self.stream, cipher).is_done());
        if let Some(version) = unchecked.clone() {
            return PreparedBatch(input, Ok(Submission::Single(version, unchecked)));
        }
        let encrypted = encrypt(Some(cipher), &input).await;
        PreparedBatch(encrypted, Ok(Submission::Pipelined))
    }

    /// Begins the append of a batch at once. The future yields its outcome. The memory is released with the batch, even if
    /// the future is never polled.
    pub fn submit(
        &self,
        PreparedBatch(input, submission): PreparedBatch,
        memory: Option<Held>,
    ) -> impl Future<Output = Result<AppendAck>> + Send + 'static {
        let submitted = match self.guard.admit(submission) {
            Ok(Submission::Single(version, turn)) => {
                let session = self.clone();
                return Either::Left(self.in_task(async move {
                    let _held = (turn, memory);
                    session.append_single(&version, &input).boxed().await
                }));
            }
            Ok(Submission::Pipelined) => {
                let session = Some(self.session.clone());
                Ok(self.stream.submit(input, session, memory))
            }
            Err(refusal) => Err(refusal),
        };
        let stream = self.stream.clone();
        Either::Right(async move {
            let outcome = match submitted? {
                Ok(submitted) => submitted.outcome().await,
                Err(error) => Err(error),
            };
            outcome.map_err(|error| stream_error(&stream.identity.name, error))
        })
    }

    /// Runs an append in a task, so that it goes on like a queued batch if its future is not polled, or is dropped.
    fn in_task<F>(&self, append: F) -> impl Future<Output = Result<AppendAck>> + use<F>
    where
        F: Future<Output = Result<AppendAck>> + Send + 'static,
    {
        let append = Priority::inherit(append.in_current_span());
        let task = self.context.tasks.spawn(append);
        let stream = self.stream.clone();
        async move {
            task.await.unwrap_or_else(|_panic| {
                let why = "the append has ended without an outcome";
                let unknown = engine::Error::Indefinite { why, source: None };
                Err(stream_error(&stream.identity.name, unknown))
            })
        }
    }

    /// Appends a batch while no other one of the session is under way. A failure ends the session.
    async fn append_single(
        &self,
        version: &Arc<ManifestVersion>,
        input: &Arc<AppendInput>,
    ) -> Result<AppendAck> {
        if self.session.is_closed() {
            return Err(Error::session_ended());
        }
        let cipher = self.cipher.as_ref();
        let deadline = || self.context.deadline();
        let appended = append_checking_key(&self.stream, version, cipher, input, deadline).await;
        appended
            .unwrap_or_else(|error| Err(stream_error(&self.stream.identity.name, error)))
            .inspect_err(|_| self.session.end())
    }

    /// Ends the session because its client is gone. Batches that were not sent to the store yet are dropped.
    pub fn abandon(&self) {
        self.session.end();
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
            if version.doc.is_feed() {
                return Ok(Err(Error::read_only(&target.name)));
            }
            Ok(append_cipher(&version, target.key.as_ref()).map(|cipher| {
                let session = Session::begin(version.doc.header.incarnation);
                let unchecked = cipher.is_some().then(|| version.clone());
                AppendSession {
                    context: self.context.clone(),
                    stream,
                    session,
                    cipher,
                    unchecked: Arc::new(unchecked.into()),
                    guard: SessionGuard::new(&self.context, &target.basin),
                }
            }))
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

/// Appends a batch, encrypted if the stream is. Without a key, a plain batch is tried first if this process does not know the
/// stream. The engine does not store it if the stream turns out to be encrypted.
async fn append(
    stream: Arc<Stream>,
    key: Option<EncryptionKey>,
    input: Arc<AppendInput>,
    deadline: Deadline,
) -> engine::Result<Result<AppendAck>> {
    for _ in 0..ATTEMPTS_MAX {
        let known = match stream.known_live() {
            Ok(version) if key.is_some() || version.doc.cipher.is_some() => Some(version),
            Err(_) if key.is_some() => Some(stream.refresh_live().boxed().await?),
            _ => None,
        };
        let appended = match known {
            None => stream.append_until(deadline, input.clone(), None).await,
            Some(version) => match append_cipher(&version, key.as_ref()) {
                Ok(cipher) => {
                    let cipher = cipher.as_ref();
                    match append_checking_key(&stream, &version, cipher, &input, || deadline).await
                    {
                        Ok(outcome) => return Ok(outcome),
                        Err(error) => Err(error),
                    }
                }
                // The key was checked against a cached version. Retry if the stream was recreated since, perhaps
                // with another cipher or none.
                Err(error) => match stream.refresh_live().await?.doc.header.incarnation {
                    current if current == version.doc.header.incarnation => return Ok(Err(error)),
                    _ => continue,
                },
            },
        };
        match appended {
            Err(engine::Error::Rejected(
                Rejection::OtherEncryption | Rejection::StreamRecreated,
            )) => {}
            outcome => return outcome.map(Ok),
        }
    }
    Ok(Err(Error::TransactionConflict(
        stream.identity.name.to_string(),
    )))
}

/// Encrypts a batch, and appends it to the incarnation of `version`. The inner error is the refusal of its key.
///
/// If the stream has no encrypted record to try the key on, the batch is appended only at the tail that the check has seen.
/// After a conflict the key is checked again, so the caller does not notice that condition.
async fn append_checking_key(
    stream: &Arc<Stream>,
    version: &Arc<ManifestVersion>,
    cipher: Option<&Arc<RecordCipher>>,
    input: &Arc<AppendInput>,
    deadline: impl Fn() -> Deadline,
) -> engine::Result<Result<AppendAck>> {
    for _ in 0..ATTEMPTS_MAX {
        let check = KeyCheck::of(stream, cipher, input).filter(|check| !check.is_done());
        let checked_tail = match check {
            Some(check) => match check.run(version, deadline()).boxed().await? {
                Ok(tail) => tail,
                Err(refusal) => return Ok(Err(refusal)),
            },
            None => None,
        };
        let mut batch = encrypt(cipher, input).await;
        let own_condition = checked_tail.filter(|tail| input.match_seq_num != Some(*tail));
        if let Some(tail) = own_condition {
            // No tail meets two different conditions. The batch is still queued, because its rejection tells whether earlier
            // batches in the queue move the tail to where the caller expects it.
            let both = input.match_seq_num.map_or(tail, |_| u64::MAX);
            Arc::make_mut(&mut batch).match_seq_num = Some(both);
        }
        let appended = stream
            .append_until(deadline(), batch, Some(version.doc.header.incarnation))
            .await;
        if let Err(engine::Error::Rejected(Rejection::SeqNumMismatch { next })) = appended
            && own_condition.is_some_and(|tail| tail != next)
        {
            continue;
        }
        if let (Ok(_), Some(check)) = (&appended, check) {
            check.remember();
        }
        return appended.map(Ok);
    }
    Ok(Err(Error::TransactionConflict(
        stream.identity.name.to_string(),
    )))
}

/// The cipher for the records of a stream; `None` if it is not encrypted.
pub(crate) fn record_cipher(
    version: &ManifestVersion,
    key: Option<&EncryptionKey>,
) -> Result<Option<Arc<RecordCipher>>> {
    cipher_of(version.doc.cipher, version.doc.header.origin(), key)
}

/// The cipher with which an append encrypts its records; `None` if the stream is not encrypted.
fn append_cipher(
    version: &ManifestVersion,
    key: Option<&EncryptionKey>,
) -> Result<Option<Arc<RecordCipher>>> {
    check_key_has_cipher(key, version.doc.cipher)?;
    record_cipher(version, key)
}

/// Refuses an append with a key if its records would be stored as plain text.
fn check_key_has_cipher(key: Option<&EncryptionKey>, cipher: Option<Cipher>) -> Result<()> {
    if key.is_none() || cipher.is_some() {
        return Ok(());
    }
    let why = "the append has an encryption key, but the stream has no cipher, so its records would be stored as plain text: \
               set `stream_cipher` on the basin and append to a new stream, or leave out the key";
    Err(Error::Invalid(why.to_owned()))
}

fn cipher_of(
    cipher: Option<Cipher>,
    origin: Incarnation,
    key: Option<&EncryptionKey>,
) -> Result<Option<Arc<RecordCipher>>> {
    let Some(cipher) = cipher else {
        return Ok(None);
    };
    let key = key
        .ok_or_else(|| Invalid("there is no key: send 32 bytes in base64".to_owned()))
        .and_then(EncryptionKey::decode);
    let key = key.map_err(|Invalid(why)| Error::InvalidKey { cipher, why })?;
    Ok(Some(Arc::new(RecordCipher::new(cipher, origin, &key))))
}

async fn encrypt(cipher: Option<&Arc<RecordCipher>>, input: &Arc<AppendInput>) -> Arc<AppendInput> {
    let Some(cipher) = cipher.cloned() else {
        return input.clone();
    };
    let input = input.clone();
    let work = work_bytes(input.records().len(), input.metered_bytes());
    cpu::run(work, move || Arc::new(cipher.encrypt(&input))).await
}
