//! A session of pipelined appends to one S2 stream.

use std::sync::Arc;

use futures::{FutureExt, future::Either};
use tokio::sync::OwnedMutexGuard;
use tracing::Instrument;

use crate::engine::{self, ManifestVersion, Session, Stream};
use crate::runtime::memory::{Held, Share};
use crate::runtime::task::in_operation;
use crate::service::context::Context;
use crate::service::error::{Error, Result, stream_error};
use crate::service::lifecycle::protection::SessionGuard;
use crate::service::s2::keyed_append::{append_checking_key, append_cipher, encrypt};
use crate::service::s2::{encryption::RecordCipher, key_check::KeyCheck};
use crate::types::record::{AppendAck, AppendInput};
use crate::types::stream_ref::StreamRef;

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
    /// Begins a session on the current version of a stream.
    pub(super) fn open(
        context: &Arc<Context>,
        target: &StreamRef,
        stream: Arc<Stream>,
        version: Arc<ManifestVersion>,
    ) -> Result<Self> {
        if version.doc.is_feed() {
            return Err(Error::read_only(&target.name));
        }
        let cipher = append_cipher(&version, target.key.as_ref())?;
        let session = Session::begin(version.doc.header.incarnation);
        let unchecked = cipher.is_some().then_some(version);
        Ok(Self {
            context: context.clone(),
            stream,
            session,
            cipher,
            unchecked: Arc::new(unchecked.into()),
            guard: SessionGuard::new(context, &target.basin),
        })
    }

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
        let append = in_operation(append.in_current_span());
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
