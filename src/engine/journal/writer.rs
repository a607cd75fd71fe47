//! Writes the journal of this process: one entry after the other, each with what all attached streams have got meanwhile.
//!
//! Before each entry it signals that it is [`Collecting`], so that streams can append at the last moment.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

use crate::engine::journal::demand::Lane;
use crate::engine::journal::feed_markers::MarkedFeeds;
use crate::engine::journal::known::SMALL_INDEX_STREAMS;
use crate::engine::journal::log::Log;
use crate::engine::journal::probes::Probes;
use crate::storage::cas::commit::Outcome;
use crate::storage::format::draft::Addition;
use crate::storage::format::journal::{Content, Entry, EntryId, Portion};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::tail::Tail;
use crate::types::error::describe;
use crate::types::id::StreamHash;
use crate::types::time::{Deadline, monotonic};

/// Size of the records in an entry from which on it takes no further streams.
const ENTRY_BYTES_MAX: usize = 1024 * 1024;
/// Streams in an entry from which on the next one follows without the interval. So many share its price that a pause saves little.
const FULL_ENTRY_STREAMS: usize = 128;
/// Without an interval, a stream has this many pieces before any are merged. A folder is quick to read, and its space is limited.
const UNMERGED_PIECES: usize = 16;
/// Entries and time after which a small index is written again. A process that reads the journal for the first time loads the
/// index and the entries after it.
const SMALL_INDEX_AFTER: &[(u64, Duration)] = &[(8, Duration::from_millis(300)), (32, Duration::ZERO)];
/// Entries and time after which a large index is written again.
const LARGE_INDEX_AFTER: &[(u64, Duration)] = &[(32, Duration::from_secs(1))];
/// Time for which the index may be written.
const INDEX_TIMEOUT: Duration = Duration::from_secs(10);

/// What became of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Appended {
    /// The entry with this number has it.
    Committed(u64),
    /// The journal does not have it, and never will: another process has taken the stream, the journal has ended, or the
    /// deadline has passed.
    Refused,
    /// Nobody can know.
    Indefinite,
}

/// Signal that a journal is collecting an entry. The entry has the appends that are made before this is dropped.
#[derive(Debug)]
pub(crate) struct Collecting {
    _done: oneshot::Sender<()>,
}

/// Writer of a journal.
#[derive(Debug)]
pub(crate) struct JournalWriter {
    pub(crate) log: Arc<Log>,
    pub(crate) lane: Lane,
    pub(crate) probes: Arc<Probes>,
    pub(crate) feeds: MarkedFeeds,
    /// Shortest time between two entries, unless the first has [`FULL_ENTRY_STREAMS`].
    interval: Duration,
    tasks: TaskTracker,
    opened: Instant,
    state: Mutex<State>,
    /// Held while an entry is written.
    writing: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    waiting: Vec<Waiting>,
    /// Receives the signal when the next entry is collected.
    listener: Option<oneshot::Sender<Collecting>>,
    is_running: bool,
    /// Earliest time of the next entry.
    due: Option<Instant>,
    /// Where the records are that each stream got since its last commit of the manifest, oldest first.
    pieces: HashMap<StreamHash, Vec<Piece>>,
    bytes_written: u64,
    /// Entries that the last index covers, its time, and the task that writes it.
    indexed: u64,
    indexed_at: Option<Instant>,
    indexing: Option<JoinHandle<()>>,
}

impl State {
    /// Time until the next entry may be sent.
    fn pause(&self) -> Duration {
        self.due.map_or(Duration::ZERO, |due| due.saturating_duration_since(monotonic()))
    }
}

/// Commits of a stream in one entry.
#[derive(Clone, Copy, Debug)]
struct Piece {
    number: u64,
    commits: usize,
    bytes: usize,
}

/// An append that waits for the next entry.
#[derive(Debug)]
struct Waiting {
    /// Entry since which the stream is attached.
    from: u64,
    portion: Portion,
    /// Its number is not known yet.
    piece: Piece,
    deadline: Deadline,
    reply: oneshot::Sender<Appended>,
}

/// Held by the task that writes the entries. If that panics or is cancelled, the journal ends, and nobody waits for it any more.
struct Running(Option<Arc<JournalWriter>>);

impl Drop for Running {
    fn drop(&mut self) {
        let Some(journal) = self.0.take() else { return };
        journal.log.abandon();
        let mut state = journal.state();
        (state.is_running, state.listener) = (false, None);
        state.waiting.clear();
    }
}

impl JournalWriter {
    pub(crate) fn new(log: Arc<Log>, lane: Lane, interval: Duration, tasks: TaskTracker) -> Self {
        let (state, writing, feeds) = Default::default();
        let probes = Arc::new(Probes::new(log.clone(), tasks.clone()));
        Self { log, lane, probes, feeds, interval, tasks, opened: monotonic(), state, writing }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Whether this process may add entries.
    pub(crate) fn is_open(&self) -> bool {
        self.log.is_open()
    }

    /// Time since the journal was opened, and the size of its entries.
    pub(crate) fn age_and_bytes(&self) -> (Duration, u64) {
        (monotonic().saturating_duration_since(self.opened), self.state().bytes_written)
    }

    /// Time within which an append usually has its entry.
    pub(crate) fn usual_wait_max(&self) -> Duration {
        self.interval + self.log.latency().hedge_after()
    }

    /// Forgets what the journal has of a stream, because its manifest has it now.
    pub(crate) fn forget(&self, hash: &StreamHash) {
        self.state().pieces.remove(hash);
    }

    /// Whether each entry is written as soon as the one before, as on a folder.
    pub(crate) fn has_no_interval(&self) -> bool {
        self.interval.is_zero()
    }

    /// Asks for the signal that the next entry is being collected. It replaces an earlier request. If the journal fails, the
    /// signal is an error.
    pub(crate) fn next_collection(self: &Arc<Self>) -> oneshot::Receiver<Collecting> {
        let (listener, signal) = oneshot::channel();
        let mut state = self.state();
        state.listener = Some(listener);
        self.keep_running(state);
        signal
    }

    /// Commits an addition to `base`, a stream that is attached since entry `from`. A stream must have one commit under way at
    /// most. It waits until its entry is decided, also beyond the deadline.
    pub(crate) async fn append(
        self: &Arc<Self>,
        from: u64,
        base: &Manifest,
        addition: Addition,
        deadline: Deadline,
    ) -> Appended {
        let (reply, outcome) = oneshot::channel();
        {
            let mut state = self.state();
            let unmerged = if self.has_no_interval() { UNMERGED_PIECES } else { 0 };
            let (portion, piece) =
                portion(base, addition, state.pieces.entry(base.hash).or_default(), unmerged);
            state.waiting.push(Waiting { from, portion, piece, deadline, reply });
            self.keep_running(state);
        }
        let outcome = outcome.await.unwrap_or(Appended::Indefinite);
        if outcome == Appended::Indefinite {
            // Its entry may still arrive. Only a release or the end of the journal decides.
            self.log.abandon();
        }
        outcome
    }

    /// Starts the task that writes the entries, unless it runs.
    fn keep_running(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if !std::mem::replace(&mut state.is_running, true) {
            drop(state);
            let (journal, mut running) = (self.clone(), Running(Some(self.clone())));
            self.tasks.spawn(async move {
                journal.run().await;
                // A normal end leaves the journal open. `drop` makes the task own the whole guard, not only its field.
                running.0 = None;
                drop(running);
            });
        }
    }

    /// Writes entries until nothing waits.
    async fn run(&self) {
        loop {
            let pause = self.state().pause();
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            self.collect().await;
            let Some(waiting) = self.take() else { return };
            self.write(waiting).await;
        }
    }

    /// Signals that an entry is being collected, and waits until the listener has dropped the signal.
    async fn collect(&self) {
        let Some(listener) = self.state().listener.take() else { return };
        let (done, dropped) = oneshot::channel();
        // The listener may have gone.
        drop(listener.send(Collecting { _done: done }));
        let _ = dropped.await;
    }

    /// Takes the oldest appends, as many as one entry may have; `None` if neither an append nor a listener waits.
    fn take(&self) -> Option<Vec<Waiting>> {
        let mut state = self.state();
        if state.waiting.is_empty() {
            state.is_running = state.listener.is_some();
            return state.is_running.then(Vec::new);
        }
        let mut bytes = 0;
        let fits = |waiting: &&Waiting| {
            bytes += waiting.piece.bytes;
            bytes <= ENTRY_BYTES_MAX
        };
        let count = state.waiting.iter().take_while(fits).count().max(1);
        state.due = (count < FULL_ENTRY_STREAMS).then(|| monotonic() + self.interval);
        Some(state.waiting.drain(..count).collect())
    }

    /// Writes one entry with these appends. Those of streams that another process has released meanwhile are left out, and
    /// so are late ones.
    async fn write(&self, mut waiting: Vec<Waiting>) {
        let _writing = self.writing.lock().await;
        loop {
            // Before the checks. Otherwise a release that another task reads between them would not stop the entry.
            let number = self.log.next();
            let is_refused = |waiting: &mut Waiting| {
                !self.is_open()
                    || self.log.has_released(&waiting.portion.hash, waiting.from)
                    || waiting.deadline.has_passed()
            };
            let refused = waiting.extract_if(.., is_refused).collect();
            answer(refused, Appended::Refused);
            let Some(deadline) = waiting.iter().map(|waiting| waiting.deadline).reduce(Deadline::max) else {
                return;
            };
            let id = EntryId { journal: self.log.id, number };
            let portions = waiting.iter().map(|waiting| waiting.portion.clone()).collect();
            let entry = Entry::new(id, self.log.now_ms(), Content::Append(portions));
            self.probes.note_entry(number);
            match self.log.commit(&entry, deadline).await {
                Ok(Outcome::Committed(_)) => {
                    self.committed(id.number, &waiting);
                    answer(waiting, Appended::Committed(number));
                    return;
                }
                // Another process was faster. What it wrote is known now.
                Ok(Outcome::Conflict(_)) => {}
                Err(error) => {
                    tracing::warn!(
                        error = describe(&error),
                        "writing to the journal failed; its streams are written directly"
                    );
                    self.log.abandon();
                    let is_known = !error.is_indefinite();
                    answer(waiting, if is_known { Appended::Refused } else { Appended::Indefinite });
                    return;
                }
            }
        }
    }

    fn committed(&self, number: u64, waiting: &[Waiting]) {
        let mut state = self.state();
        for Waiting { portion, piece, .. } in waiting {
            state.bytes_written += piece.bytes as u64;
            let pieces = state.pieces.entry(portion.hash).or_default();
            pieces.truncate(portion.earlier.len());
            pieces.push(Piece { number, ..*piece });
        }
        let after =
            if self.log.streams() <= SMALL_INDEX_STREAMS { SMALL_INDEX_AFTER } else { LARGE_INDEX_AFTER };
        let age = monotonic().saturating_duration_since(state.indexed_at.unwrap_or(self.opened));
        let is_due =
            after.iter().any(|(entries, time)| number + 1 >= state.indexed + entries && age >= *time);
        if is_due && state.indexing.as_ref().is_none_or(JoinHandle::is_finished) {
            (state.indexed, state.indexed_at) = (number + 1, Some(monotonic()));
            let log = self.log.clone();
            let deadline = Deadline::after(INDEX_TIMEOUT);
            state.indexing = Some(self.tasks.spawn(async move {
                if let Err(error) = log.write_index(deadline).await {
                    tracing::debug!(%error, "writing the index of the journal failed; it will be repeated");
                }
            }));
        }
    }

    /// Ends the journal after the entry that is being written.
    pub(crate) async fn close(&self, deadline: Deadline) {
        let writing = self.writing.lock().await;
        self.log.abandon();
        // Appends that still wait are refused now, and need not wait for the end.
        drop(writing);
        let ended = match self.log.write_index(deadline).await {
            Ok(()) => self.log.end(deadline).await,
            Err(error) => Err(error),
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "ending the journal failed; the sweeper will do it");
        }
    }
}

fn answer(waiting: Vec<Waiting>, outcome: Appended) {
    for Waiting { reply, .. } in waiting {
        // The caller may have gone.
        let _ = reply.send(outcome);
    }
}

/// The commit of an addition, together with earlier ones that are no larger than what follows them. So a stream has few pieces,
/// and each commit is written a few times only, however many there are. The commit stays alone while the stream has fewer pieces
/// than `unmerged`.
fn portion(
    base: &Manifest,
    Addition { commit, log }: Addition,
    pieces: &[Piece],
    unmerged: usize,
) -> (Portion, Piece) {
    let mut piece = Piece { number: 0, commits: 1, bytes: commit.run.len() };
    let mut kept = pieces;
    while let Some((last, before)) = kept.split_last()
        && last.bytes <= piece.bytes
        && pieces.len() >= unmerged
    {
        piece.commits += last.commits;
        piece.bytes += last.bytes;
        kept = before;
    }
    let skipped = base.tail.0.len().saturating_sub(piece.commits - 1);
    let portion = Portion {
        hash: base.hash,
        log,
        commits: Tail(base.tail.0.iter().skip(skipped).cloned().chain([commit]).collect()),
        earlier: kept.iter().map(|piece| piece.number).collect(),
    };
    (portion, piece)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::journal::log::Resources;
    use crate::engine::objects::cache::ObjectCache;
    use crate::storage::cas::commit::PutLatency;
    use crate::storage::cas::document::load;
    use crate::storage::format::manifest::LogState;
    use crate::storage::frame::Place;
    use crate::storage::key::StreamKind;
    use crate::store::memory;
    use crate::types::id::Incarnation;
    use crate::types::time::Clock;

    /// The writer of a new journal, and its resources.
    async fn open(deadline: Deadline) -> (Arc<JournalWriter>, Resources) {
        let latency = Arc::new(PutLatency::new(PutLatency::EXPRESS));
        let objects = Arc::new(ObjectCache::new(1024 * 1024));
        let resources = Resources { store: memory(), clock: Clock::system(), latency, objects };
        let log = Arc::new(Log::new(Incarnation::fresh(), resources.clone()));
        log.create_index(None, deadline).await.unwrap();
        let lane = Lane { place: Place::Main, is_second: false };
        (Arc::new(JournalWriter::new(log, lane, Duration::ZERO, TaskTracker::new())), resources)
    }

    /// An append without records, and its outcome.
    fn waiting(hash: StreamHash, deadline: Deadline) -> (Waiting, oneshot::Receiver<Appended>) {
        let (reply, outcome) = oneshot::channel();
        let portion =
            Portion { hash, log: LogState::default(), commits: Tail::default(), earlier: Vec::new() };
        let piece = Piece { number: 0, commits: 0, bytes: 0 };
        (Waiting { from: 0, portion, piece, deadline, reply }, outcome)
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_append_is_left_out_of_its_entry() {
        let deadline = Deadline::after(Duration::from_secs(60));
        let (writer, _) = open(deadline).await;
        let hashes = [1, 2].map(|byte| StreamHash::from_bytes([byte; 20]));
        let (late, refused) = waiting(hashes[0], Deadline::after(Duration::ZERO));
        let (in_time, committed) = waiting(hashes[1], deadline);
        writer.write(vec![late, in_time]).await;
        assert_eq!((refused.await, committed.await), (Ok(Appended::Refused), Ok(Appended::Committed(0))));
        assert_eq!(hashes.map(|hash| writer.log.newest_of(&hash)), [None, Some(0)]);
        assert!(writer.is_open());
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_waits_for_the_appends_of_its_listener() {
        let deadline = Deadline::after(Duration::from_secs(60));
        let (writer, _) = open(deadline).await;
        let collecting = writer.next_collection().await.unwrap();
        let mut outcomes = Vec::new();
        for byte in [1, 2] {
            let (append, outcome) = waiting(StreamHash::from_bytes([byte; 20]), deadline);
            writer.state().waiting.push(append);
            outcomes.push(outcome);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        drop(collecting);
        assert_eq!(
            futures::future::join_all(outcomes).await,
            [Ok(Appended::Committed(0)), Ok(Appended::Committed(0))]
        );
    }

    /// Another task of the owner reads the release while the next entry is prepared.
    #[tokio::test(flavor = "multi_thread", worker_threads = 3)]
    async fn no_records_follow_the_release_of_their_stream() {
        let deadline = Deadline::after(Duration::from_secs(60));
        for _ in 0..200 {
            let (writer, resources) = open(deadline).await;
            let (id, log) = (writer.log.id, writer.log.clone());
            // The check of many streams takes time, in which the release of the first one can arrive.
            let basin = Incarnation::fresh();
            let hashes: Vec<_> =
                (0..300).map(|stream| StreamHash::new(StreamKind::S2, basin, &stream.to_string())).collect();
            let hash = hashes[0];
            let append = async move {
                loop {
                    let appends = hashes.iter().map(|hash| waiting(*hash, deadline));
                    let (waiting, mut outcomes): (Vec<_>, Vec<_>) = appends.unzip();
                    outcomes.truncate(1);
                    let first = async { outcomes.remove(0).await.unwrap() };
                    if tokio::join!(writer.write(waiting), first).1 == Appended::Refused {
                        break;
                    }
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            };
            let read = async move {
                while !log.has_released(&hash, 0) {
                    log.catch_up().await.unwrap();
                }
            };
            let (append, read) = (tokio::spawn(append), tokio::spawn(read));
            Log::new(id, resources.clone()).release(&hash, 0, deadline).await.unwrap();
            append.await.unwrap();
            read.await.unwrap();
            let mut is_released = false;
            for number in 0.. {
                let entry = load::<Entry>(&*resources.store, &EntryId { journal: id, number }).await.unwrap();
                let Some(entry) = entry else { break };
                assert!(!is_released || entry.doc.portion(&hash).is_none(), "entry {number}");
                is_released |=
                    matches!(&entry.doc.content, Content::Release(streams) if streams.contains(&hash));
            }
            assert!(is_released);
        }
    }
}
