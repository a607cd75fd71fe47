//! The ledger: how far a feed has collected each of its streams (I-25).
//!
//! An append to the feed and a commit to a stream's manifest cannot be atomic. So the events themselves are the record
//! of what is collected: each names its stream and position. The [`Ledger`] is the fold of those events in memory, and
//! a collector brings it up to the end of the feed before each step.
//!
//! A stored *checkpoint* spares a new process the replay of all events, and a position leaves the ledger once the
//! stream's manifest has it. An outdated checkpoint only costs reads, and a damaged one is rebuilt while all events
//! exist. If events after the checkpoint cannot be read, collecting fails, because it would append their changes again.
//! See `docs/design/feeds.md`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};

use crate::engine::{self, HeldRange, HeldRecord, ManifestVersion};
use crate::runtime::priority::Priority;
use crate::service::error::{Error, Result};
use crate::service::feed::Feed;
use crate::storage;
use crate::storage::cas::commit::{Commit, Outcome};
use crate::storage::cas::document::{Versioned, load};
use crate::storage::cas::header::{Document, State};
use crate::storage::format::amount::Amount;
use crate::storage::format::feed::checkpoint::{Checkpoint, CollectionProgress, Position};
use crate::storage::format::feed::position::position_after;
use crate::storage::frame::Damaged;
use crate::storage::header::DocumentHeader;
use crate::store::Object;
use crate::types::feed::FeedEvent;
use crate::types::id::ObjectId;
use crate::types::name::StreamName;
use crate::types::time::Deadline;

/// Events between two checkpoints.
const CHECKPOINT_EVENTS: usize = 1_000;
/// Size of the events between two checkpoints.
const CHECKPOINT_BYTES: u64 = 16 * 1024 * 1024;
/// Events that are read at the same time.
const REPLAYED_AT_ONCE: Amount = Amount {
    count: 4_000,
    bytes: 2 * 1024 * 1024,
};
/// Attempts to read the events while a sweeper removes or merges them.
const ATTEMPTS_MAX: usize = 8;

/// The positions that this process knows. All of them are confirmed by events in the feed.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    collected: Mutex<CollectionProgress>,
    /// End of the last checkpoint that this process has loaded or tried to write.
    checkpointed: AtomicU64,
    /// Size of the events that this process has appended since it last wrote a checkpoint.
    appended_bytes: AtomicU64,
    /// Whether a collection has asked for a checkpoint that is not written yet.
    is_checkpoint_wanted: AtomicBool,
    /// Held while the oldest positions are saved. Two tasks would choose the same ones.
    pub(super) saving: tokio::sync::Mutex<()>,
}

impl Ledger {
    pub(super) fn collected(&self) -> MutexGuard<'_, CollectionProgress> {
        self.collected.lock()
    }

    /// How far a stream is collected, unless only its manifest says that. Call this before loading the stream: the
    /// ledger forgets a position once it is saved, so the other order could miss it in both places.
    pub(super) fn position(&self, stream: &StreamName) -> Option<Position> {
        self.collected().positions.get(stream).copied()
    }

    /// Applies the next event of the feed, which advances the position of its stream.
    pub(super) fn add(&self, event: FeedEvent, collected_ms: u64) {
        let position = Position {
            shown_as: event.incarnation,
            next: position_after(&event),
            collected_ms,
        };
        let mut collected = self.collected();
        collected.positions.insert(event.stream, position);
        collected.end += 1;
    }

    /// Forgets a position that is saved, or whose incarnation has ended.
    pub(super) fn forget(&self, stream: &StreamName, position: Position) {
        let positions = &mut self.collected().positions;
        if positions.get(stream) == Some(&position) {
            positions.remove(stream);
        }
    }

    /// Forgets everything, so that the next update begins at the stored checkpoint.
    pub(super) fn clear(&self) {
        *self.collected() = CollectionProgress::default();
    }

    /// Replays the feed's events up to the end of `version`, or of a later version. Returns the version whose end the
    /// ledger has reached.
    pub(super) async fn update(
        &self,
        feed: &Feed,
        mut version: Arc<ManifestVersion>,
    ) -> Result<Arc<ManifestVersion>> {
        let mut missing = None;
        let mut has_met_damage = false;
        for _ in 0..ATTEMPTS_MAX {
            let end = self.collected().end;
            let behind = version.doc.log.next_seq_num.saturating_sub(end);
            if end < version.doc.first_held()
                || behind > feed.limit(CHECKPOINT_EVENTS) as u64
                || Amount::in_chunks(&version.doc, end, u64::MAX).bytes > CHECKPOINT_BYTES
                || end == 0 && behind > 0
                || has_met_damage
            {
                self.load_checkpoint(feed).await?;
            }
            let end = self.collected().end;
            if (version.doc.first_held()..=version.doc.log.next_seq_num).contains(&end) {
                match self.replay(feed, &version, missing).await {
                    Err(engine::Error::Missing(id)) => missing = Some(id),
                    // Load the checkpoint and retry once: it may lie beyond the damaged events.
                    Err(engine::Error::Unreadable { .. }) if !has_met_damage => {
                        has_met_damage = true;
                    }
                    // Skipping unreadable events would lose their positions, and their changes would be collected
                    // twice.
                    Err(engine::Error::Unreadable { source, .. }) => return Err(source.into()),
                    replayed => {
                        return replayed
                            .map(|()| version)
                            .map_err(|error| feed.error(error));
                    }
                }
            }
            version = feed.refresh().await?;
        }
        Err(Error::from(damaged(
            feed,
            "its events do not continue its checkpoint",
        )))
    }

    async fn load_checkpoint(&self, feed: &Feed) -> Result<()> {
        let stored = match load::<Checkpoint>(&*feed.store(), &feed.id()).await {
            // The events of the feed give the same positions as a checkpoint, as long as they are all there.
            Err(error) if error.is_damaged() => None,
            stored => stored?.map(|stored| stored.doc.collected),
        };
        let mut collected = self.collected();
        if let Some(stored) = stored.filter(|stored| stored.end > collected.end) {
            self.checkpointed.store(stored.end, Ordering::Relaxed);
            *collected = stored;
        }
        collected.end = collected.end.max(feed.link.first_seq_num);
        Ok(())
    }

    async fn replay(
        &self,
        feed: &Feed,
        version: &ManifestVersion,
        missing: Option<ObjectId>,
    ) -> engine::Result<()> {
        loop {
            let end = self.collected().end;
            if end == version.doc.log.next_seq_num {
                return Ok(());
            }
            let wanted = HeldRange {
                from: end,
                until_ms: u64::MAX,
                amount: REPLAYED_AT_ONCE,
            };
            for HeldRecord { at_ms, record } in
                feed.stream.read_held(&version.doc, wanted, missing).await?
            {
                match FeedEvent::parse(&record.unpack()) {
                    Some(event) => self.add(event, at_ms),
                    // A placeholder for a lost event names no stream, so its change may be collected again.
                    None => self.collected().end += 1,
                }
            }
        }
    }

    pub(super) fn count_bytes(&self, bytes: u64) {
        self.appended_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Lets the next cleanup write a checkpoint, which saves other processes from loading many streams.
    pub(super) fn ask_for_checkpoint(&self) {
        self.is_checkpoint_wanted.store(true, Ordering::Relaxed);
    }

    /// Whether another process would have to repeat much of the work since the last checkpoint.
    pub(super) fn needs_checkpoint(&self, feed: &Feed) -> bool {
        self.is_checkpoint_wanted.load(Ordering::Relaxed)
            || self.appended_bytes.load(Ordering::Relaxed) >= CHECKPOINT_BYTES
            || self.collected().end
                >= self.checkpointed.load(Ordering::Relaxed) + feed.limit(CHECKPOINT_EVENTS) as u64
    }

    /// Writes the checkpoint, unless a later one is stored. Returns the end of the stored one.
    pub(super) async fn write_checkpoint(&self, feed: &Feed) -> Result<u64> {
        let store = feed.store();
        let id = feed.id();
        let collected = self.collected().clone();
        self.checkpointed.store(collected.end, Ordering::Relaxed);
        self.appended_bytes.store(0, Ordering::Relaxed);
        self.is_checkpoint_wanted.store(false, Ordering::Relaxed);
        let stored = store.get(&Checkpoint::key(&id)).await?;
        let deadline = Deadline::after(feed.engine.options().write_timeout);
        let base = match stored {
            // A damaged checkpoint counts as an empty one.
            Some(Object { bytes, etag, .. }) => {
                let empty = || Checkpoint {
                    header: DocumentHeader::first(id, State::Live),
                    collected: CollectionProgress::default(),
                };
                Some(Versioned {
                    doc: Checkpoint::decode(&bytes, &id).unwrap_or_else(|_damaged| empty()),
                    etag,
                })
            }
            None => None,
        };
        let header = match base.as_ref().map(|base| &base.doc) {
            Some(base) if base.collected.end > collected.end || base.collected == collected => {
                return Ok(base.collected.end);
            }
            Some(base) => base.header.next(id, State::Live),
            None => {
                // This fails if the feed was removed meanwhile, which must not get a checkpoint again. Behind the
                // loads of a throttled collection, it would miss the deadline.
                Priority::under_lock(feed.refresh()).await?;
                DocumentHeader::first(id, State::Live)
            }
        };
        let next = Checkpoint { header, collected };
        let commit = Commit {
            id: &id,
            base: base.as_ref(),
            next: &next,
            limits: &(),
            deadline,
        };
        Ok(match commit.send(&*store, feed.engine.latency()).await? {
            Outcome::Committed(_) => next.collected.end,
            Outcome::Conflict(other) => other.doc.collected.end,
        })
    }
}

fn damaged(feed: &Feed, why: &str) -> storage::Error {
    storage::Error::damaged(Checkpoint::key(&feed.id()), Damaged::new("feed", why))
}
