//! Writes the journal of this process: a group commit across streams.
//!
//! Appends queue up here, and each entry takes those that have arrived since the last. Only one entry is in flight at a
//! time (I-19). Whoever holds the journal's [`Entries`] writes them, and can let streams append at the last moment. If
//! nobody does, a task is spawned for that. An entry also repeats some earlier commits of its streams, so that a reader
//! needs few entries.
//!
//! If another process has taken the next number, it has released streams or ended the journal. The affected appends are
//! refused, and the rest are retried under the following number. After an error or a panic, the journal is abandoned,
//! because an entry with an unknown outcome may still arrive. See `docs/design/journals.md`.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio_util::task::TaskTracker;

use crate::engine::journal::demand::Lane;
use crate::engine::journal::feed_markers::MarkedFeeds;
use crate::engine::journal::index::IndexWriter;
use crate::engine::journal::known::SMALL_INDEX_STREAMS;
use crate::engine::journal::log::Log;
use crate::engine::journal::probes::Probes;
use crate::runtime::priority::Priority;
use crate::storage::cas::commit::Outcome;
use crate::storage::format::draft::Addition;
use crate::storage::format::journal::{Content, Entry, EntryId, Portion};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::tail::Tail;
use crate::types::error::describe;
use crate::types::id::StreamHash;
use crate::types::time::{Deadline, monotonic};

/// Maximum size of the records in one entry, unless its first stream alone has more.
const ENTRY_BYTES_MAX: usize = 1024 * 1024;
/// After an entry with this many streams, the next one does not wait for the interval. The PUT is then so cheap per
/// stream that waiting saves little.
const FULL_ENTRY_STREAMS: usize = 128;
/// In a journal without an interval (a local folder), a stream's [`Piece`]s are merged only once it has this many.
/// Merging copies records, and a folder has fast reads but limited space.
const UNMERGED_PIECES: usize = 16;
/// A small journal index is rewritten when, for one of these pairs, both the number of new entries and the time are
/// reached. A new reader must load all entries after the index.
const SMALL_INDEX_AFTER: &[(u64, Duration)] =
    &[(8, Duration::from_millis(300)), (32, Duration::ZERO)];
/// Like [`SMALL_INDEX_AFTER`], for a journal with more than [`SMALL_INDEX_STREAMS`] streams.
const LARGE_INDEX_AFTER: &[(u64, Duration)] = &[(32, Duration::from_secs(1))];
/// Timeout for writing the journal index.
const INDEX_TIMEOUT: Duration = Duration::from_secs(10);

/// What became of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JournalOutcome {
    /// The append is stored in the entry with this number.
    Committed(u64),
    /// The append is not in the journal, and never will be: another process has taken the stream, the journal has
    /// ended, or the deadline has passed.
    Refused,
    /// The entry with the append may or may not have been stored.
    Indefinite,
}

/// When an entry follows the previous one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum EntryTiming {
    /// After the journal's interval, so that more streams share its PUT.
    #[default]
    Interval,
    /// At once, because the load is too low for a wait to save requests.
    Immediate,
}

#[derive(Debug)]
pub(crate) struct JournalWriter {
    pub(crate) log: Arc<Log>,
    pub(super) index: Arc<IndexWriter>,
    pub(crate) lane: Lane,
    pub(crate) probes: Arc<Probes>,
    pub(crate) feeds: MarkedFeeds,
    /// Shortest time between two entries at [`EntryTiming::Interval`], unless the first has [`FULL_ENTRY_STREAMS`].
    interval: Duration,
    tasks: TaskTracker,
    opened: Instant,
    state: Mutex<State>,
    /// Notified when an append waits.
    has_append: Notify,
    /// Held while an entry is written.
    writing: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    waiting: Vec<QueuedAddition>,
    /// Number of existing [`Entries`] handles.
    holders: usize,
    pace: EntryTiming,
    /// Earliest time of the next entry.
    due: Option<Instant>,
    /// For each stream, the entries with the records that its manifest lacks, oldest first.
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
        self.due.map_or(Duration::ZERO, |due| {
            due.saturating_duration_since(monotonic())
        })
    }
}

/// The entry number and size of a stream's portion, which decide whether a later portion repeats its commits.
#[derive(Clone, Copy, Debug)]
struct Piece {
    number: u64,
    commits: usize,
    bytes: usize,
}

/// An append that waits for the next entry.
#[derive(Debug)]
struct QueuedAddition {
    /// Entry since which the stream is attached.
    from: u64,
    portion: Portion,
    /// The piece that the portion will become. Its entry number is set after the commit.
    piece: Piece,
    deadline: Deadline,
    reply: oneshot::Sender<JournalOutcome>,
}

/// The duty to write the entries of a journal. If its holder panics or is cancelled, the journal ends.
#[derive(Debug)]
pub(crate) struct Entries {
    journal: Arc<JournalWriter>,
    is_released: bool,
}

impl Entries {
    pub(crate) fn has_appends(&self) -> bool {
        !self.journal.state().waiting.is_empty()
    }

    /// Completes when an append may have arrived.
    pub(crate) async fn appended(&self) {
        self.journal.has_append.notified().await;
    }

    /// Waits until the interval since the previous entry has passed.
    pub(crate) async fn collecting(&self) {
        let pause = self.journal.state().pause();
        if !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
    }

    /// Writes an entry with the appends that wait, if there are any. A panic ends the journal, but not the holder.
    pub(crate) async fn write_next(&self) {
        if AssertUnwindSafe(self.journal.write(self.journal.take()))
            .catch_unwind()
            .await
            .is_err()
        {
            self.journal.log.abandon();
        }
    }

    /// Gives up the duty without ending the journal. If appends wait and no other holder exists, a new task takes over.
    pub(crate) fn release(mut self) {
        self.is_released = true;
        let mut state = self.journal.state();
        state.holders -= 1;
        self.journal.ensure_holder(state);
    }
}

impl Drop for Entries {
    fn drop(&mut self) {
        if !self.is_released {
            self.journal.log.abandon();
            let mut state = self.journal.state();
            state.holders -= 1;
            state.waiting.clear();
        }
    }
}

impl JournalWriter {
    pub(crate) fn new(log: Arc<Log>, lane: Lane, interval: Duration, tasks: TaskTracker) -> Self {
        let (state, has_append, writing, feeds) = Default::default();
        let probes = Arc::new(Probes::new(log.clone(), tasks.clone()));
        Self {
            index: Arc::new(IndexWriter::new(log.clone())),
            log,
            lane,
            probes,
            feeds,
            interval,
            tasks,
            opened: monotonic(),
            state,
            has_append,
            writing,
        }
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
        (
            monotonic().saturating_duration_since(self.opened),
            self.state().bytes_written,
        )
    }

    /// Time within which an append usually has its entry.
    pub(crate) fn usual_wait_max(&self) -> Duration {
        self.interval + self.log.latency().hedge_after()
    }

    /// Forgets what the journal has of a stream, because its manifest has it now.
    pub(crate) fn forget(&self, hash: &StreamHash) {
        self.state().pieces.remove(hash);
    }

    pub(super) fn set_pace(&self, pace: EntryTiming) {
        self.state().pace = pace;
    }

    /// Whether entries follow each other without a pause at any load, as on a folder.
    pub(crate) fn has_no_interval(&self) -> bool {
        self.interval.is_zero()
    }

    /// Takes over the duty to write entries. A task that the journal has spawned for that ends after its current entry.
    pub(crate) fn entries(self: &Arc<Self>) -> Entries {
        self.state().holders += 1;
        Entries {
            journal: self.clone(),
            is_released: false,
        }
    }

    /// Commits an addition to `base`, a stream that is attached since entry `from`. A stream must have one commit under way at
    /// most. It waits until its entry is decided, also beyond the deadline.
    pub(crate) async fn append(
        self: &Arc<Self>,
        from: u64,
        base: &Manifest,
        addition: Addition,
        deadline: Deadline,
    ) -> JournalOutcome {
        let (reply, outcome) = oneshot::channel();
        {
            let mut state = self.state();
            let unmerged = if self.has_no_interval() {
                UNMERGED_PIECES
            } else {
                0
            };
            let (portion, piece) = portion(
                base,
                addition,
                state.pieces.entry(base.hash).or_default(),
                unmerged,
            );
            state.waiting.push(QueuedAddition {
                from,
                portion,
                piece,
                deadline,
                reply,
            });
            self.ensure_holder(state);
        }
        let outcome = outcome.await.unwrap_or(JournalOutcome::Indefinite);
        if outcome == JournalOutcome::Indefinite {
            // Stop writing this journal. The entry may still arrive, and only a release or the end of the journal rules
            // that out.
            self.log.abandon();
        }
        outcome
    }

    /// Makes sure that somebody writes an entry for the appends that wait.
    fn ensure_holder(self: &Arc<Self>, mut state: MutexGuard<'_, State>) {
        if state.waiting.is_empty() {
            return;
        }
        if state.holders > 0 {
            return self.has_append.notify_one();
        }
        state.holders = 1;
        drop(state);
        let entries = Entries {
            journal: self.clone(),
            is_released: false,
        };
        self.tasks.spawn(async move {
            while entries.has_appends() && entries.journal.state().holders == 1 {
                entries.collecting().await;
                entries.write_next().await;
            }
            entries.release();
        });
    }

    /// Takes the oldest appends, as many as one entry may have.
    fn take(&self) -> Vec<QueuedAddition> {
        let mut state = self.state();
        if state.waiting.is_empty() {
            return Vec::new();
        }
        let mut bytes = 0;
        let fits = |waiting: &&QueuedAddition| {
            bytes += waiting.piece.bytes;
            bytes <= ENTRY_BYTES_MAX
        };
        let count = state.waiting.iter().take_while(fits).count().max(1);
        let waits = state.pace == EntryTiming::Interval && count < FULL_ENTRY_STREAMS;
        state.due = waits.then(|| monotonic() + self.interval);
        state.waiting.drain(..count).collect()
    }

    /// Writes one entry with these appends. Those of streams that another process has released meanwhile are left out, and
    /// so are late ones.
    async fn write(&self, mut waiting: Vec<QueuedAddition>) {
        let _writing = self.writing.lock().await;
        loop {
            // Choose the entry number before checking for releases. A release that another task reads later then
            // occupies this number or a higher one, so the entry cannot follow it unnoticed.
            let number = self.log.next();
            let is_refused = |waiting: &mut QueuedAddition| {
                !self.is_open()
                    || self.log.has_released(&waiting.portion.hash, waiting.from)
                    || waiting.deadline.has_passed()
            };
            let refused = waiting.extract_if(.., is_refused).collect();
            answer(refused, JournalOutcome::Refused);
            let Some(deadline) = waiting
                .iter()
                .map(|waiting| waiting.deadline)
                .reduce(Deadline::max)
            else {
                return;
            };
            let id = EntryId {
                journal: self.log.id,
                number,
            };
            let portions = waiting
                .iter()
                .map(|waiting| waiting.portion.clone())
                .collect();
            let entry = Entry::new(id, self.log.now_ms(), Content::Append(portions));
            self.probes.note_entry(number);
            // An entry serves many clients, and its failure would end the journal.
            let commit = Priority::Admitted.scope(self.log.commit(&entry, deadline));
            match commit.await {
                Ok(Outcome::Committed(_)) => {
                    self.committed(id.number, &waiting);
                    answer(waiting, JournalOutcome::Committed(number));
                    return;
                }
                // Another process took this entry number. The log has read that entry, so the next round checks it for
                // releases.
                Ok(Outcome::Conflict(_)) => {}
                // The entry has never left the process, so its number is still free.
                Err(error) if error.is_unsent() => {
                    return answer(waiting, JournalOutcome::Refused);
                }
                Err(error) => {
                    tracing::warn!(
                        error = describe(&error),
                        "writing to the journal failed; its streams are written directly"
                    );
                    self.log.abandon();
                    let is_known = !error.is_indefinite();
                    answer(
                        waiting,
                        if is_known {
                            JournalOutcome::Refused
                        } else {
                            JournalOutcome::Indefinite
                        },
                    );
                    return;
                }
            }
        }
    }

    fn committed(&self, number: u64, waiting: &[QueuedAddition]) {
        let mut state = self.state();
        for QueuedAddition { portion, piece, .. } in waiting {
            state.bytes_written += piece.bytes as u64;
            let pieces = state.pieces.entry(portion.hash).or_default();
            pieces.truncate(portion.earlier.len());
            pieces.push(Piece { number, ..*piece });
        }
        let after = if self.log.streams() <= SMALL_INDEX_STREAMS {
            SMALL_INDEX_AFTER
        } else {
            LARGE_INDEX_AFTER
        };
        let age = monotonic().saturating_duration_since(state.indexed_at.unwrap_or(self.opened));
        let is_due = after
            .iter()
            .any(|(entries, time)| number + 1 >= state.indexed + entries && age >= *time);
        if is_due && state.indexing.as_ref().is_none_or(JoinHandle::is_finished) {
            state.indexed = number + 1;
            state.indexed_at = Some(monotonic());
            let index = self.index.clone();
            let deadline = Deadline::after(INDEX_TIMEOUT);
            state.indexing = Some(self.tasks.spawn(async move {
                if let Err(error) = Priority::Background.scope(index.write(deadline)).await {
                    tracing::debug!(%error, "writing the index of the journal failed; it will be repeated");
                }
            }));
        }
    }

    /// Ends the journal after the entry that is being written.
    pub(crate) async fn close(&self, deadline: Deadline) {
        let writing = self.writing.lock().await;
        self.log.abandon();
        // Unlock first, so that queued appends are refused at once instead of waiting for the end entry.
        drop(writing);
        let ended = match self.index.write(deadline).await {
            Ok(()) => self.log.end(deadline).await,
            Err(error) => Err(error),
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "ending the journal failed; the sweeper will do it");
        }
    }
}

fn answer(waiting: Vec<QueuedAddition>, outcome: JournalOutcome) {
    for QueuedAddition { reply, .. } in waiting {
        // The caller may have gone.
        let _ = reply.send(outcome);
    }
}

/// Builds the portion for an addition, and merges earlier pieces into it while they are no larger than it.
///
/// As in a log-structured merge, a stream thus has few pieces, and each commit is rewritten only a few times. Nothing
/// is merged while the stream has fewer pieces than `unmerged`.
fn portion(
    base: &Manifest,
    Addition { commit, log }: Addition,
    pieces: &[Piece],
    unmerged: usize,
) -> (Portion, Piece) {
    let mut piece = Piece {
        number: 0,
        commits: 1,
        bytes: commit.run.len(),
    };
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
        commits: Tail(
            base.tail
                .0
                .iter()
                .skip(skipped)
                .cloned()
                .chain([commit])
                .collect(),
        ),
        earlier: kept.iter().map(|piece| piece.number).collect(),
    };
    (portion, piece)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::cache::ObjectCache;
    use crate::engine::journal::log::Resources;
    use crate::engine::journal::release::Release;
    use crate::storage::cas::commit::PutLatency;
    use crate::storage::cas::document::load;
    use crate::storage::format::manifest::LogState;
    use crate::storage::frame::Place;
    use crate::storage::key::{StreamKind, stream_hash};
    use crate::store::memory;
    use crate::types::id::Incarnation;
    use crate::types::time::Clock;

    /// The writer of a new journal, and its resources.
    async fn open(deadline: Deadline) -> (Arc<JournalWriter>, Resources) {
        let latency = Arc::new(PutLatency::new(PutLatency::EXPRESS));
        let objects = Arc::new(ObjectCache::new(1024 * 1024));
        let resources = Resources {
            store: memory(),
            clock: Clock::system(),
            latency,
            objects,
        };
        let log = Log::new(Incarnation::fresh(), resources.clone());
        let lane = Lane {
            place: Place::Main,
            is_second: false,
        };
        let writer = JournalWriter::new(log, lane, Duration::ZERO, TaskTracker::new());
        writer.index.create(None, deadline).await.unwrap();
        (Arc::new(writer), resources)
    }

    /// An append without records, and its outcome.
    fn waiting(
        hash: StreamHash,
        deadline: Deadline,
    ) -> (QueuedAddition, oneshot::Receiver<JournalOutcome>) {
        let (reply, outcome) = oneshot::channel();
        let portion = Portion {
            hash,
            log: LogState::default(),
            commits: Tail::default(),
            earlier: Vec::new(),
        };
        let piece = Piece {
            number: 0,
            commits: 0,
            bytes: 0,
        };
        (
            QueuedAddition {
                from: 0,
                portion,
                piece,
                deadline,
                reply,
            },
            outcome,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_append_is_left_out_of_its_entry() {
        let deadline = Deadline::after(Duration::from_secs(60));
        let (writer, _) = open(deadline).await;
        let hashes = [1, 2].map(|byte| StreamHash::from_bytes([byte; 20]));
        let (late, refused) = waiting(hashes[0], Deadline::after(Duration::ZERO));
        let (in_time, committed) = waiting(hashes[1], deadline);
        writer.write(vec![late, in_time]).await;
        assert_eq!(
            (refused.await, committed.await),
            (
                Ok(JournalOutcome::Refused),
                Ok(JournalOutcome::Committed(0))
            )
        );
        assert_eq!(
            hashes.map(|hash| writer.log.newest_of(&hash)),
            [None, Some(0)]
        );
        assert!(writer.is_open());
    }

    #[tokio::test(start_paused = true)]
    async fn appends_that_a_holder_leaves_are_written_by_a_task() {
        let deadline = Deadline::after(Duration::from_secs(60));
        let (writer, _) = open(deadline).await;
        let entries = writer.entries();
        let (append, mut outcome) = waiting(StreamHash::from_bytes([1; 20]), deadline);
        writer.state().waiting.push(append);
        writer.ensure_holder(writer.state());
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert!(
            outcome.try_recv().is_err(),
            "only the holder writes entries"
        );
        entries.release();
        assert_eq!(outcome.await, Ok(JournalOutcome::Committed(0)));
    }

    /// Another task of the owner reads the release while the next entry is prepared.
    #[tokio::test(flavor = "multi_thread", worker_threads = 3)]
    async fn no_records_follow_the_release_of_their_stream() {
        for _ in 0..200 {
            let deadline = Deadline::after(Duration::from_secs(60));
            let (writer, resources) = open(deadline).await;
            let id = writer.log.id;
            let log = writer.log.clone();
            // The check of many streams takes time, in which the release of the first one can arrive.
            let basin = Incarnation::fresh();
            let hashes: Vec<_> = (0..300)
                .map(|stream| stream_hash(StreamKind::S2, basin, &stream.to_string()))
                .collect();
            let hash = hashes[0];
            let append = async move {
                loop {
                    let appends = hashes.iter().map(|hash| waiting(*hash, deadline));
                    let (waiting, mut outcomes): (Vec<_>, Vec<_>) = appends.unzip();
                    outcomes.truncate(1);
                    let first = async { outcomes.remove(0).await.unwrap() };
                    if tokio::join!(writer.write(waiting), first).1 == JournalOutcome::Refused {
                        break;
                    }
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
            };
            let read = async move {
                while !log.has_released(&hash, 0) {
                    // This loop never yields, so it would otherwise keep a failed test from ending.
                    assert!(!deadline.has_passed(), "the release has not arrived");
                    log.catch_up().await.unwrap();
                }
            };
            let append = tokio::spawn(append);
            let read = tokio::spawn(read);
            let release = Release {
                log: Log::new(id, resources.clone()),
                hash,
                from: 0,
            };
            release
                .ensure(deadline, deadline.remaining())
                .await
                .unwrap();
            append.await.unwrap();
            read.await.unwrap();
            let mut is_released = false;
            for number in 0.. {
                let entry = load::<Entry>(
                    &*resources.store,
                    &EntryId {
                        journal: id,
                        number,
                    },
                )
                .await
                .unwrap();
                let Some(entry) = entry else { break };
                assert!(
                    !is_released || entry.doc.portion(&hash).is_none(),
                    "entry {number}"
                );
                is_released |= matches!(&entry.doc.content, Content::Release(streams) if streams.contains(&hash));
            }
            assert!(is_released);
        }
    }
}
