//! Writes the journal of this process: one entry after the other, each with what all attached streams have got meanwhile.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

use crate::engine::versions::feed_markers::MarkedFeeds;
use crate::engine::versions::journal::demand::Lane;
use crate::engine::versions::journal::known::SMALL_INDEX_STREAMS;
use crate::engine::versions::journal::log::Log;
use crate::engine::versions::journal::probes::Probes;
use crate::storage::cas::commit::Outcome;
use crate::storage::format::journal::{Content, Entry, EntryId, Portion};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::tail::Tail;
use crate::types::id::StreamHash;
use crate::types::time::{Deadline, monotonic};

/// Size of the records in an entry from which on it takes no further streams.
const ENTRY_BYTES_MAX: usize = 1024 * 1024;
/// Streams in an entry from which on the next one follows without the interval. So many share its price that a pause saves little.
const FULL_ENTRY_STREAMS: usize = 128;
/// Without an interval, waiting writers go on in groups of this size. One by one, each would need more CPU time.
const EARLY_WRITERS: usize = 16;
/// Streams that an entry without an interval may always have. Beyond them, see [`State::half_of_streams`].
const UNDIVIDED_STREAMS: usize = 64;
/// Entries and time after which a small index is written again. A process that reads the journal for the first time loads the
/// index and the entries after it.
const SMALL_INDEX_AFTER: &[(u64, Duration)] = &[(8, Duration::from_millis(300)), (32, Duration::ZERO)];
/// The same for a large one.
const LARGE_INDEX_AFTER: &[(u64, Duration)] = &[(32, Duration::from_secs(1))];
/// Longest time that an entry waits for the writers of streams, which only have to get the processor.
const HOLD_MAX: Duration = Duration::from_millis(20);
/// Time for which the index may be written.
const INDEX_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that a caller waits beyond its deadline for the writer, which knows more about the outcome.
const OUTCOME_GRACE: Duration = Duration::from_millis(100);

/// What became of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Appended {
    /// The entry with this number has it.
    Committed(u64),
    /// The journal does not have it, and never will: another process has taken the stream, or the journal has ended.
    Refused,
    /// Nobody can know.
    Indefinite,
}

/// Delays the next entry while the writer of a stream gets ready for it.
#[derive(Clone, Debug)]
pub(crate) struct EntryHold {
    _held: mpsc::Sender<()>,
}

impl EntryHold {
    /// Waits until all copies are dropped that `hand_out` makes.
    async fn hand_out(hand_out: impl FnOnce(&Self)) {
        let (held, mut dropped) = mpsc::channel(1);
        hand_out(&Self { _held: held });
        let _ = tokio::time::timeout(HOLD_MAX, dropped.recv()).await;
    }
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
    /// Writers of streams that will append when the next entry is collected.
    expected: Vec<oneshot::Sender<EntryHold>>,
    is_running: bool,
    /// Streams in the last entry.
    last_streams: usize,
    /// Earliest time of the next entry.
    due: Option<Instant>,
    /// Set while an entry is collected directly after the last one. Dropping it ends [`JournalWriter::yield_to_entry`].
    collecting: Option<watch::Sender<()>>,
    /// Where the records are that each stream got since its last commit of the manifest, oldest first.
    pieces: HashMap<StreamHash, Vec<Piece>>,
    bytes_written: u64,
    /// Entries that the last index covers, its time, and the task that writes it.
    indexed: u64,
    indexed_at: Option<Instant>,
    indexing: Option<JoinHandle<()>>,
}

impl State {
    /// Half the sum of the waiting streams and those of the last entry. With all of them in one entry, their clients would send
    /// nothing during its PUT, and would all meet again in the next.
    fn half_of_streams(&self) -> usize {
        (self.waiting.len() + self.last_streams).div_ceil(2).max(UNDIVIDED_STREAMS)
    }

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
    reply: oneshot::Sender<(Appended, Option<EntryHold>)>,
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

    /// Waits until the next entry is collected. A stream has one commit in it, which should have all that is queued by then.
    /// Without an interval, many writers go on earlier, so that the processor does not idle during a PUT.
    pub(crate) async fn next_entry(&self) -> Option<EntryHold> {
        let (expected, hold) = oneshot::channel();
        let early = {
            // An idle journal writes at once, and an entry that is being collected takes the commit now.
            let mut state =
                Some(self.state()).filter(|state| state.is_running && state.collecting.is_none())?;
            state.expected.push(expected);
            let are_many = self.interval.is_zero() && state.expected.len() >= EARLY_WRITERS;
            are_many.then(|| std::mem::take(&mut state.expected))
        };
        // Wakes them, this one included.
        drop(early);
        tokio::time::timeout(self.usual_wait_max(), hold).await.ok()?.ok()
    }

    /// Waits while an entry is collected directly after the last one. Callers that were answered do so before they respond, so that
    /// the processor sends their responses during the next PUT, and not before it.
    pub(crate) async fn yield_to_entry(&self) {
        let collecting = self.state().collecting.as_ref().map(watch::Sender::subscribe);
        if let Some(mut collecting) = collecting {
            let _dropped = collecting.changed().await;
        }
    }

    /// Appends the newest commit of `next` to a stream that is attached since entry `from`. A stream must have one commit
    /// under way at most.
    pub(crate) async fn append(self: &Arc<Self>, from: u64, next: &Manifest, deadline: Deadline) -> Appended {
        let (reply, outcome) = oneshot::channel();
        {
            let mut state = self.state();
            let (portion, piece) = portion(next, state.pieces.entry(next.hash).or_default());
            state.waiting.push(Waiting { from, portion, piece, deadline, reply });
            if !std::mem::replace(&mut state.is_running, true) {
                self.tasks.spawn(self.clone().run());
            }
        }
        let outcome = tokio::time::timeout(deadline.remaining() + OUTCOME_GRACE, outcome).await;
        let outcome =
            outcome.ok().and_then(Result::ok).map_or(Appended::Indefinite, |(outcome, _hold)| outcome);
        if outcome == Appended::Indefinite {
            // Its entry may still arrive. Only a release or the end of the journal decides.
            self.log.abandon();
        }
        outcome
    }

    /// Writes entries until nothing waits.
    async fn run(self: Arc<Self>) {
        loop {
            let pause = self.state().pause();
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            EntryHold::hand_out(|hold| self.wake_expected(hold)).await;
            let Some(waiting) = self.take() else { return };
            self.write(waiting).await;
        }
    }

    /// Lets the writers go on that wait for the next entry.
    fn wake_expected(&self, hold: &EntryHold) {
        let expected = std::mem::take(&mut self.state().expected);
        expected.into_iter().for_each(|writer| drop(writer.send(hold.clone())));
    }

    /// Takes the oldest appends, as many as one entry may have; `None` if nothing waits or is expected.
    fn take(&self) -> Option<Vec<Waiting>> {
        let mut state = self.state();
        state.collecting = None;
        if state.waiting.is_empty() {
            state.is_running = !state.expected.is_empty();
            return state.is_running.then(Vec::new);
        }
        let mut bytes = 0;
        let fits = |waiting: &&Waiting| {
            bytes += waiting.piece.bytes;
            bytes <= ENTRY_BYTES_MAX
        };
        let most = if self.interval.is_zero() { state.half_of_streams() } else { usize::MAX };
        let count = state.waiting.iter().take(most).take_while(fits).count().max(1);
        state.last_streams = count;
        state.due = (count < FULL_ENTRY_STREAMS).then(|| monotonic() + self.interval);
        Some(state.waiting.drain(..count).collect())
    }

    /// Writes one entry with these appends. If another process has released streams meanwhile, their appends are left out.
    async fn write(&self, mut waiting: Vec<Waiting>) {
        let _writing = self.writing.lock().await;
        loop {
            // Before the checks. Otherwise a release that another task reads between them would not stop the entry.
            let number = self.log.next();
            let (kept, released): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|waiting| {
                self.is_open() && !self.log.has_released(&waiting.portion.hash, waiting.from)
            });
            answer(released, Appended::Refused, None);
            waiting = kept;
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
                    EntryHold::hand_out(|hold| {
                        if self.state().collecting.is_some() {
                            self.wake_expected(hold);
                        }
                        // These streams may have queued more for the next entry.
                        answer(waiting, Appended::Committed(number), Some(hold));
                    })
                    .await;
                    return;
                }
                // Another process was faster. What it wrote is known now.
                Ok(Outcome::Conflict(_)) => {}
                Err(error) => {
                    tracing::warn!(%error, "writing to the journal failed; its streams are written directly");
                    self.log.abandon();
                    let is_known = !error.is_indefinite();
                    answer(waiting, if is_known { Appended::Refused } else { Appended::Indefinite }, None);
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
        state.collecting = state.pause().is_zero().then(watch::Sender::default);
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
        let _writing = self.writing.lock().await;
        self.log.abandon();
        let ended = match self.log.write_index(deadline).await {
            Ok(()) => self.log.end(deadline).await,
            Err(error) => Err(error),
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "ending the journal failed; the sweeper will do it");
        }
    }
}

fn answer(waiting: Vec<Waiting>, outcome: Appended, hold: Option<&EntryHold>) {
    for waiting in waiting {
        // The caller may have gone.
        let _ = waiting.reply.send((outcome, hold.cloned()));
    }
}

/// The newest commit of a manifest, together with earlier ones that are no larger than what follows them. So a stream has
/// few pieces, and each commit is written a few times only, however many there are.
fn portion(next: &Manifest, pieces: &[Piece]) -> (Portion, Piece) {
    let newest = next.tail.0.last().map_or(0, |commit| commit.run.len());
    let mut piece = Piece { number: 0, commits: 1, bytes: newest };
    let mut kept = pieces;
    while let Some((last, before)) = kept.split_last()
        && last.bytes <= piece.bytes
    {
        piece.commits += last.commits;
        piece.bytes += last.bytes;
        kept = before;
    }
    let skipped = next.tail.0.len().saturating_sub(piece.commits);
    let portion = Portion {
        hash: next.hash,
        log: next.log.clone(),
        commits: Tail(next.tail.0.iter().skip(skipped).cloned().collect()),
        earlier: kept.iter().map(|piece| piece.number).collect(),
    };
    (portion, piece)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::objects::cache::ObjectCache;
    use crate::engine::versions::journal::log::Resources;
    use crate::storage::cas::commit::PutLatency;
    use crate::storage::cas::document::load;
    use crate::storage::format::manifest::LogState;
    use crate::storage::frame::Place;
    use crate::storage::key::StreamKind;
    use crate::store::memory;
    use crate::types::id::Incarnation;
    use crate::types::time::Clock;

    /// Another task of the owner reads the release while the next entry is prepared.
    #[tokio::test(flavor = "multi_thread", worker_threads = 3)]
    async fn no_records_follow_the_release_of_their_stream() {
        let deadline = Deadline::after(Duration::from_secs(60));
        for _ in 0..200 {
            let latency = Arc::new(PutLatency::new(PutLatency::EXPRESS));
            let resources = Resources {
                store: memory(),
                clock: Clock::system(),
                latency,
                objects: Arc::new(ObjectCache::new(1024 * 1024)),
            };
            let id = Incarnation::fresh();
            let log = Arc::new(Log::new(id, resources.clone()));
            log.create_index(None, deadline).await.unwrap();
            let lane = Lane { place: Place::Main, is_second: false };
            let writer = Arc::new(JournalWriter::new(log.clone(), lane, Duration::ZERO, TaskTracker::new()));
            // The check of many streams takes time, in which the release of the first one can arrive.
            let basin = Incarnation::fresh();
            let hashes: Vec<_> =
                (0..300).map(|stream| StreamHash::new(StreamKind::S2, basin, &stream.to_string())).collect();
            let hash = hashes[0];
            let append = async move {
                loop {
                    let appends = hashes.iter().map(|hash| {
                        let (reply, outcome) = oneshot::channel();
                        let (log, commits) = (LogState::default(), Tail::default());
                        let portion = Portion { hash: *hash, log, commits, earlier: Vec::new() };
                        let piece = Piece { number: 0, commits: 0, bytes: 0 };
                        (Waiting { from: 0, portion, piece, deadline, reply }, outcome)
                    });
                    let (waiting, mut outcomes): (Vec<_>, Vec<_>) = appends.unzip();
                    outcomes.truncate(1);
                    let first = async { outcomes.remove(0).await.unwrap().0 };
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
