//! Queue of a stream: batches that wait for a commit, and the sessions they belong to.
//!
//! A commit takes a round trip to the store, so the batches that arrive meanwhile are queued, and share the next commit. The
//! queue also elects the stream's one writer in this process. The writer gives up its claim under the same lock under which
//! batches are added, so no batch is left without a writer.
//!
//! The queue is only in memory, and nothing in it has been sent to the store. So a full queue and a deadline that passes in
//! the queue are definite errors. A caller that gets no outcome from the writer must assume that its batch may be committed.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};

use crate::engine::append::admission::conditions::producer_of;
use crate::engine::append::tuning::window::{self, WindowPermit, WriteWindow};
use crate::engine::append::uploads::roll::Roller;
use crate::engine::error::{Error, Result};
use crate::engine::inbox::{Contention, YieldReader};
use crate::runtime::memory::Held;
use crate::runtime::priority::Priority;
use crate::runtime::request_memory::RequestMemory;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::record::encoded_len;
use crate::types::durable::Producer;
use crate::types::id::{Incarnation, SessionId};
use crate::types::limits::{
    CHUNK_BYTES_MAX, INLINE_BYTES_MAX, WRITER_QUEUE_BYTES_MAX, chunk_bytes_max,
};
use crate::types::overload;
use crate::types::record::{AppendAck, AppendInput, Rejection};
use crate::types::time::Deadline;

/// Time that a caller waits beyond its deadline for the writer, which knows more about the outcome.
const OUTCOME_GRACE: Duration = Duration::from_millis(200);
/// Limit of a queue. It includes the largest write window, so that a session which fills that gets no other one refused.
const QUEUE_BYTES_MAX: usize = WRITER_QUEUE_BYTES_MAX + window::CHUNKS_MAX * CHUNK_BYTES_MAX;

/// A queued batch whose outcome is to come.
#[derive(Debug)]
pub(crate) struct Submitted {
    outcome: oneshot::Receiver<Result<AppendAck>>,
    deadline: Deadline,
    session: Option<Arc<Session>>,
}

impl Submitted {
    /// Waits until the batch is committed or has failed.
    pub(crate) async fn outcome(self) -> Result<AppendAck> {
        let longest = self.deadline.remaining() + OUTCOME_GRACE;
        let why = match tokio::time::timeout(longest, self.outcome).await {
            Ok(Ok(outcome)) => return outcome,
            Ok(Err(_)) => "the writer ended without an answer",
            Err(_) => "there was no outcome before the deadline",
        };
        // The caller treats the batch as failed, so the later ones of its session must fail as well.
        if let Some(session) = self.session {
            session.end();
        }
        Err(Error::Indefinite { why, source: None })
    }
}

/// An append session: its batches are committed in order, and none after the first that fails.
#[derive(Debug)]
pub(crate) struct Session {
    id: SessionId,
    /// Incarnation of the stream in which the session began.
    incarnation: Incarnation,
    /// New batches are refused; queued ones may still be committed.
    is_closed: AtomicBool,
    /// Queued batches are rejected, too.
    has_ended: AtomicBool,
}

impl Session {
    /// Begins a session on this incarnation of a stream.
    #[must_use]
    pub(crate) fn begin(incarnation: Incarnation) -> Arc<Self> {
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let id = SessionId(NEXT_ID.fetch_add(1, Ordering::Relaxed));
        let is_closed = AtomicBool::new(false);
        let has_ended = AtomicBool::new(false);
        Arc::new(Self {
            id,
            incarnation,
            is_closed,
            has_ended,
        })
    }

    /// Rejects all further batches, queued ones included. A batch whose commit is under way may still be committed.
    pub(crate) fn end(&self) {
        self.has_ended.store(true, Ordering::Release);
        self.close();
    }

    /// Refuses new batches. Queued ones are not affected.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Checks that the session may append to this incarnation of the stream.
    fn check(&self, incarnation: Incarnation) -> std::result::Result<(), Rejection> {
        if self.has_ended.load(Ordering::Acquire) {
            Err(Rejection::SessionEnded)
        } else if self.incarnation != incarnation {
            Err(Rejection::StreamRecreated)
        } else {
            Ok(())
        }
    }
}

/// A batch that waits for its outcome.
#[derive(Debug)]
pub(crate) struct QueuedBatch {
    pub(crate) input: Arc<AppendInput>,
    /// Encoded size of the records, without timestamps.
    pub(crate) encoded_bytes: usize,
    pub(crate) deadline: Deadline,
    /// The priority of the caller, which the writer takes over.
    pub(crate) priority: Priority,
    pub(crate) session: Option<Arc<Session>>,
    /// Whether the batch should go into the inbox although an earlier append of its producer is missing (`reorder/mod.rs`).
    pub(crate) is_early: bool,
    /// Keeps an input of a session counted against the write window and the memory budget until it is answered.
    permit: Option<WindowPermit>,
    /// Keeps the body of a single append counted until the batch is answered, even if its client has left.
    _request: Option<RequestMemory>,
    /// Taken when the batch is answered.
    pub(super) reply: Option<Reply>,
}

/// The way to the caller of a batch. Of all clones, the first that sends an outcome answers the caller.
#[derive(Clone, Debug)]
pub(super) struct Reply(Arc<Mutex<Option<oneshot::Sender<Result<AppendAck>>>>>);

impl Reply {
    pub(super) fn send(&self, outcome: Result<AppendAck>) {
        if let Some(caller) = self.0.lock().take() {
            // The caller may have left.
            let _ = caller.send(outcome);
        }
    }
}

impl QueuedBatch {
    /// A batch that was not queued here, such as one of another process. Nobody waits for its outcome.
    pub(crate) fn without_caller(input: Arc<AppendInput>, session: Option<Arc<Session>>) -> Self {
        let mut batch = Self::new(input, session, None, Deadline::after(Duration::ZERO));
        batch._request = None;
        batch
    }

    /// A batch of the current request.
    pub(crate) fn new(
        input: Arc<AppendInput>,
        session: Option<Arc<Session>>,
        permit: Option<WindowPermit>,
        deadline: Deadline,
    ) -> Self {
        let encoded_bytes = input.records().iter().map(encoded_len).sum();
        Self {
            input,
            encoded_bytes,
            deadline,
            priority: Priority::of_task(),
            session,
            is_early: false,
            permit,
            _request: RequestMemory::current(),
            reply: None,
        }
    }

    pub(crate) fn session_id(&self) -> Option<SessionId> {
        self.session.as_ref().map(|session| session.id)
    }

    pub(crate) fn producer(&self) -> Option<&Producer> {
        producer_of(&self.input)
    }

    /// The session of the batch, and whether it may append to this incarnation of the stream.
    pub(crate) fn session(
        &self,
        incarnation: Incarnation,
    ) -> Option<(SessionId, std::result::Result<(), Rejection>)> {
        self.session
            .as_ref()
            .map(|session| (session.id, session.check(incarnation)))
    }

    /// Checks that the batch may be uploaded for this stream: its session goes on, and it is encrypted if the stream is.
    pub(crate) fn check(&self, manifest: &Manifest) -> std::result::Result<(), Rejection> {
        if self.input.is_encrypted() != manifest.cipher.is_some() {
            return Err(Rejection::OtherEncryption);
        }
        self.session(manifest.header.incarnation)
            .map_or(Ok(()), |(_, session)| session)
    }

    /// Whether the batch is only accepted at a certain position, so that any append before it gets it rejected.
    pub(crate) fn demands_position(&self) -> bool {
        let conditions = self.input.conditions.as_deref();
        self.input.match_seq_num.is_some()
            || conditions.is_some_and(|conditions| conditions.expected.is_some())
    }

    /// Whether the batch must not wait for the turns of other writers. A producer's early append needs the inbox anyway.
    fn skips_turns(&self) -> bool {
        self.is_early || self.demands_position()
    }

    /// Answers the caller, if it still waits. A failure ends the session.
    pub(crate) fn answer(mut self, outcome: Result<AppendAck>) {
        if outcome.is_err()
            && let Some(session) = &self.session
        {
            session.end();
        }
        // The session looks for room in the window as soon as it has the answer.
        self.permit = None;
        if let Some(reply) = self.reply.take() {
            reply.send(outcome);
        }
    }

    /// Answers the caller with an error.
    pub(crate) fn fail(self, error: Error) {
        self.answer(Err(error));
    }
}

/// A batch that is dropped without an answer has failed, so its session ends.
impl Drop for QueuedBatch {
    fn drop(&mut self) {
        if self.reply.is_some()
            && let Some(session) = &self.session
        {
            session.end();
        }
    }
}

/// Batches of one stream that wait for a commit.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    state: Mutex<QueueState>,
    /// Notified when the queue reaches the [`Fill`] that its writer waits for.
    has_filled: Notify,
    window: Arc<WriteWindow>,
}

/// How much a queue must hold at least before its writer is woken. Waking it for each batch would cost a task switch.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fill {
    Batches(usize),
    Bytes(usize),
}

impl Fill {
    fn is_reached(self, queue: &QueueState) -> bool {
        match self {
            Self::Batches(count) => queue.batches.len() >= count,
            Self::Bytes(bytes) => queue.bytes >= bytes,
        }
    }
}

#[derive(Debug, Default)]
struct QueueState {
    /// Oldest first.
    batches: VecDeque<QueuedBatch>,
    /// Encoded size of all batches.
    bytes: usize,
    /// The session of the batch that was queued last.
    last_session: Option<SessionId>,
    /// Whether a writer is at work.
    has_writer: bool,
    /// What the writer has last waited for.
    awaited: Option<Fill>,
    /// What the last writer left for the next one.
    memory: Option<Box<WriterMemory>>,
}

/// What the writer of a stream remembers from commit to commit.
#[derive(Debug, Default)]
pub(crate) struct WriterMemory {
    /// Uploads that a later commit will swap in.
    pub(crate) roller: Roller,
    /// What the writer has seen of writers in other processes.
    pub(crate) contention: Contention,
    pub(crate) yield_requests: YieldReader,
    /// Whether the last commit has failed. Then the stream is loaded first, so that an outage gives definite errors.
    pub(crate) has_failed: bool,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock()
    }

    pub(crate) fn window(&self) -> &WriteWindow {
        &self.window
    }

    /// Queues a batch. The caller must then start a writer, if it can [`claim`](Self::claim) the queue.
    pub(crate) fn push(
        &self,
        input: Arc<AppendInput>,
        session: Option<Arc<Session>>,
        memory: Option<Held>,
        deadline: Deadline,
    ) -> Result<Submitted> {
        if session.as_ref().is_some_and(|session| session.is_closed()) {
            return Err(Error::Rejected(Rejection::SessionEnded));
        }
        let permit = memory.map(|memory| self.window.enter(memory));
        self.push_batch(QueuedBatch::new(input, session, permit, deadline))
    }

    /// Like [`Queue::push`], for a batch that has waited elsewhere.
    pub(crate) fn push_batch(&self, mut batch: QueuedBatch) -> Result<Submitted> {
        let encoded_bytes = batch.encoded_bytes;
        let deadline = batch.deadline;
        let session = batch.session.clone();
        let (reply, outcome) = oneshot::channel();
        let mut state = self.lock();
        let last_session = std::mem::replace(&mut state.last_session, batch.session_id());
        let is_single_or_small_beside_session = match batch.permit {
            None => self.window.has_inputs(),
            Some(_) => {
                encoded_bytes <= INLINE_BYTES_MAX
                    && last_session != batch.session_id()
                    && self.window.chunks() > 1
            }
        };
        // This batch waits behind the whole window, but the next ones of its caller should not.
        if is_single_or_small_beside_session {
            self.window.suspend_growth();
        }
        if state.bytes + encoded_bytes > QUEUE_BYTES_MAX {
            if let Some(session) = session {
                session.close();
            }
            return Err(Error::contended(
                "too many appends to this stream are queued in this process",
            ));
        }
        state.bytes += encoded_bytes;
        batch.reply = Some(Reply(Arc::new(Mutex::new(Some(reply)))));
        state.batches.push_back(batch);
        let is_awaited = state.awaited.is_some_and(|fill| fill.is_reached(&state));
        drop(state);
        if is_awaited {
            self.has_filled.notify_one();
        }
        Ok(Submitted {
            outcome,
            deadline,
            session,
        })
    }

    /// Makes the caller the writer of the queue, unless it has one. Returns what the last writer has left.
    pub(crate) fn claim(&self) -> Option<Box<WriterMemory>> {
        let mut state = self.lock();
        if state.has_writer {
            return None;
        }
        state.has_writer = true;
        Some(state.memory.take().unwrap_or_default())
    }

    /// Ends the claim of a writer if the queue is empty, and keeps its memory for the next one. Otherwise returns the memory.
    pub(crate) fn release_if_empty(&self, memory: Box<WriterMemory>) -> Option<Box<WriterMemory>> {
        let mut state = self.lock();
        if !state.batches.is_empty() {
            return Some(memory);
        }
        state.has_writer = false;
        state.memory = Some(memory);
        None
    }

    /// Ends the claim of a writer that has failed. The queued batches get no answer.
    pub(crate) fn abandon(&self) {
        let mut state = self.lock();
        state.has_writer = false;
        state.bytes = 0;
        state.batches.clear();
    }

    /// Takes the oldest batches: as many as fit into one chunk, but at least one if there is any. Batches whose deadline
    /// has passed are answered instead, because nothing of them was sent.
    pub(crate) fn take(&self) -> Vec<QueuedBatch> {
        let mut state = self.lock();
        let mut taken = Vec::with_capacity(state.batches.len());
        let mut bytes = 0;
        let bytes_max = chunk_bytes_max();
        while let Some(batch) = state.batches.pop_front() {
            if batch.deadline.has_passed() {
                state.bytes -= batch.encoded_bytes;
                batch.fail(Error::Overloaded(overload::SLOW_QUEUE));
                continue;
            }
            if !taken.is_empty() && bytes + batch.encoded_bytes > bytes_max {
                state.batches.push_front(batch);
                break;
            }
            bytes += batch.encoded_bytes;
            taken.push(batch);
        }
        state.bytes -= bytes;
        taken
    }

    /// Whether a writer has claimed the queue, which means that batches are queued or being committed.
    pub(crate) fn has_writer(&self) -> bool {
        self.lock().has_writer
    }

    pub(crate) fn bytes(&self) -> usize {
        self.lock().bytes
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().batches.len()
    }

    /// The earliest deadline of the queued batches, if there are any.
    pub(crate) fn earliest_deadline(&self) -> Option<Deadline> {
        let state = self.lock();
        let deadlines = state.batches.iter().map(|batch| batch.deadline);
        deadlines.min_by_key(|deadline| deadline.remaining())
    }

    /// Whether a queued batch must not wait for the turns of other writers.
    pub(crate) fn must_skip_turns(&self) -> bool {
        self.lock().batches.iter().any(QueuedBatch::skips_turns)
    }

    /// Completes when the queue holds at least this much. Only the writer may wait for that.
    pub(crate) async fn filled(&self, fill: Fill) {
        self.lock().awaited = Some(fill);
        while !fill.is_reached(&self.lock()) {
            self.has_filled.notified().await;
        }
    }
}
