//! Follows a journal to its end, and adds entries there.
//!
//! The entries of a journal have consecutive numbers, and each is created with "PUT if absent". A reader starts at the
//! index, and requests entries until one is missing. That is the current end. All streams of a process share these
//! reads, and what they have found (`known.rs`).
//!
//! The [`Log`] takes any missing entry for the end. `gaps.rs` finds out whether it was lost instead. See
//! `docs/design/journals.md`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join_all, try_join, try_join_all};
use parking_lot::{Mutex, MutexGuard};

use crate::engine::cache::ObjectCache;
use crate::engine::error::StorageResult as Result;
use crate::engine::freshness::{Freshness, Ticket};
use crate::engine::journal::entry_store::EntryStore;
use crate::engine::journal::known::{LogSummary, Role};
use crate::runtime::timeout::within;
use crate::storage::Error;
use crate::storage::cas::commit::{Commit, Outcome, PutLatency};
use crate::storage::damage::journal_survey::{self, IndexState};
use crate::storage::format::journal::{Content, Entry};
use crate::store::{SharedWork, Store};
use crate::types::id::{Incarnation, StreamHash};
use crate::types::time::{Clock, Deadline};

/// Entries that are requested at the same time.
const READS_AT_ONCE_MAX: u64 = 32;
/// Entries that are requested together after the journal index, which is usually a few entries behind.
const READS_AFTER_INDEX: u64 = 4;

/// Work on a journal that the tasks of many streams wait for.
type LogWork = SharedWork<(), (), Arc<Error>>;

#[derive(Clone, Debug)]
pub(crate) struct Resources {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) clock: Clock,
    pub(crate) latency: Arc<PutLatency>,
    pub(crate) objects: Arc<ObjectCache>,
}

/// A journal. Its owner is this process or another one.
#[derive(Debug)]
pub(crate) struct Log {
    pub(crate) id: Incarnation,
    pub(crate) entries: Arc<EntryStore>,
    shared: Resources,
    known: Mutex<LogSummary>,
    freshness: Freshness,
    reads: LogWork,
    pub(super) gap_checks: LogWork,
    pub(super) releases: LogWork,
}

impl Log {
    pub(crate) fn new(id: Incarnation, shared: Resources) -> Arc<Self> {
        let (known, freshness, reads, gap_checks) = Default::default();
        Arc::new(Self {
            id,
            entries: EntryStore::new(id, shared.store.clone(), shared.objects.clone()),
            shared,
            known,
            freshness,
            reads,
            gap_checks,
            releases: SharedWork::taking_earlier_success(),
        })
    }

    pub(super) fn known(&self) -> MutexGuard<'_, LogSummary> {
        self.known.lock()
    }

    /// Number of the first entry that is not known.
    pub(crate) fn next(&self) -> u64 {
        self.known().next
    }

    /// Whether the journal has ended: no entry will be added.
    pub(crate) fn has_ended(&self) -> bool {
        self.known().ended.is_some()
    }

    /// Whether this process knew of the journal's end before the ticket was taken.
    pub(crate) fn has_ended_before(&self, ticket: Ticket) -> bool {
        self.known().ended.is_some_and(|ended| ended < ticket)
    }

    /// Whether all entries are known that the journal had when this ticket was taken.
    fn is_known_since(&self, ticket: Ticket) -> bool {
        self.freshness.is_known_since(ticket) || self.has_ended()
    }

    /// Number of streams that the journal has records of.
    pub(super) fn streams(&self) -> usize {
        self.known().newest.len()
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        let known = self.known();
        ((known.newest.capacity() + known.released.capacity()) * size_of::<(StreamHash, u64)>())
            as u64
    }

    /// Remembers that this process, the owner, writes nothing more. From now on it is like any other process.
    pub(crate) fn abandon(&self) {
        self.known().role = Role::FormerOwner;
    }

    /// Whether this process owns the journal, and may still append to it.
    pub(crate) fn is_open(&self) -> bool {
        let known = self.known();
        known.ended.is_none() && known.role == Role::Owner
    }

    /// Time of the last known entry.
    pub(crate) fn written_ms(&self) -> u64 {
        self.known().written_ms
    }

    /// Address at which the owner can be reached, if the journal is in use.
    pub(crate) fn address(&self) -> Option<String> {
        let known = self.known();
        if known.ended.is_some() {
            return None;
        }
        known.address.clone()
    }

    /// Entry with the newest records of each stream.
    pub(crate) fn newest(&self) -> BTreeMap<StreamHash, u64> {
        self.known()
            .newest
            .iter()
            .map(|(hash, number)| (*hash, *number))
            .collect()
    }

    /// Like [`Log::newest`], for the streams with records from entry `from` on.
    pub(super) fn newest_from(&self, from: u64) -> Vec<(StreamHash, u64)> {
        self.known().newest_from(from)
    }

    /// Entry with the newest records of a stream.
    pub(crate) fn newest_of(&self, hash: &StreamHash) -> Option<u64> {
        self.known().newest.get(hash).copied()
    }

    /// Whether a stream that is attached since entry `from` was released, so that its owner appends nothing more to it.
    pub(crate) fn has_released(&self, hash: &StreamHash, from: u64) -> bool {
        let known = self.known();
        known.ended.is_some()
            || known
                .released
                .get(hash)
                .is_some_and(|number| *number >= from)
    }

    /// Notes how many entries the owner says that the journal has. A wrong number only wastes a few requests.
    pub(crate) fn expect_entries(&self, entries: u64) {
        self.known().announced = Some(entries);
    }

    /// Requests the announced entries and the end after them in one round trip, without waiting for a running read. If
    /// that fails or finds no end, the next catch-up does the work.
    pub(crate) async fn read_announced(&self) {
        let Some(numbers) = self.known().take_announced() else {
            return;
        };
        let sent = Ticket::take();
        let end = self.entries.request(numbers.end);
        let entries = try_join_all(numbers.map(|number| self.entries.get(number)));
        let read = within(self.latency().hedge_after(), try_join(entries, end));
        let Some(Ok((entries, end))) = read.await else {
            return;
        };
        for entry in entries {
            let Some(entry) = entry else { return };
            self.known().add(&entry);
        }
        self.take_answer(end.as_ref(), sent);
    }

    pub(super) async fn load_index(&self) -> Result<()> {
        let (index, state) =
            journal_survey::read_index(&*self.shared.store, self.id, self.next()).await?;
        let mut known = self.known();
        known.add_index(&index);
        known.has_vanished = state == IndexState::Vanished && known.role == Role::Reader;
        Ok(())
    }

    /// Whether nothing was left of the journal when its index was last requested.
    pub(crate) fn has_vanished(&self) -> bool {
        self.known().has_vanished
    }

    /// Reads all entries up to the end of the journal, by requests sent after this call.
    pub(crate) async fn catch_up(self: &Arc<Self>) -> Result<()> {
        self.catch_up_within(Duration::ZERO).await
    }

    /// Reads all entries up to the end that the journal had at most `age` ago.
    pub(crate) async fn catch_up_within(self: &Arc<Self>, age: Duration) -> Result<()> {
        self.catch_up_since(Ticket::take(), age).await
    }

    /// Reads all entries up to the end that the journal had after a call arrived, or at most `age` ago.
    pub(super) async fn catch_up_since(
        self: &Arc<Self>,
        arrived: Ticket,
        age: Duration,
    ) -> Result<()> {
        let is_done = || {
            self.is_known_since(arrived) || !age.is_zero() && self.freshness.is_known_within(age)
        };
        let read = || {
            let log = self.clone();
            async move { Ok(log.read_to_end().await?) }.boxed()
        };
        let shared_read = self.reads.run((), || is_done().then_some(()), read);
        shared_read.await.map_err(Error::unshare)
    }

    async fn read_to_end(&self) -> Result<()> {
        let sent = Ticket::take();
        let before_index = self.known().begin_reading(self.now_ms());
        // Start with one request at a time, because there are usually few new entries or none.
        let mut found = 0;
        let mut at_once = 1;
        let mut has_loaded_index = false;
        while !self.has_ended() {
            if !has_loaded_index && found >= before_index {
                self.load_index().await?;
                has_loaded_index = true;
                at_once = at_once.max(READS_AFTER_INDEX);
            }
            let next = self.next();
            let entries =
                join_all((next..next + at_once).map(|number| self.entries.get(number))).await;
            for entry in entries {
                let Some(entry) = entry? else {
                    self.freshness.answer(sent);
                    return Ok(());
                };
                self.known().add(&entry);
                found += 1;
            }
            // A reader that finds more than one entry is behind. It must gain on an owner that keeps writing, also if a
            // request takes as long as several entries.
            if found > 1 {
                at_once = (2 * at_once).min(READS_AT_ONCE_MAX);
            }
        }
        Ok(())
    }

    /// Applies the response to a request for the next entry. Returns whether the journal is now known up to its end.
    pub(super) fn take_answer(&self, found: Option<&Entry>, sent: Ticket) -> bool {
        match found {
            Some(entry) => self.known().add(entry),
            None => self.freshness.answer(sent),
        }
        found.is_none() || self.is_known_since(sent)
    }

    /// Ends the journal. No process can add an entry after that.
    pub(crate) async fn end(self: &Arc<Self>, deadline: Deadline) -> Result<()> {
        loop {
            self.catch_up().await?;
            if self.has_ended() {
                return Ok(());
            }
            self.write(self.next(), Content::End, deadline).await?;
        }
    }

    /// Commits a release or an end under this number.
    pub(super) async fn write(
        &self,
        number: u64,
        content: Content,
        deadline: Deadline,
    ) -> Result<Outcome<Entry>> {
        let entry = Entry::new(self.entries.id(number), self.shared.clock.now_ms(), content);
        self.commit(&entry, deadline).await
    }

    /// Writes an entry of this process, unless its number is taken. Remembers the entry that is stored under the number: this
    /// one, or that of the process that came first.
    pub(crate) async fn commit(&self, entry: &Entry, deadline: Deadline) -> Result<Outcome<Entry>> {
        let sent = Ticket::take();
        let id = self.entries.id(entry.number);
        let commit = Commit {
            id: &id,
            base: None,
            next: entry,
            limits: &(),
            deadline,
        };
        let outcome = commit
            .send(&*self.shared.store, &self.shared.latency)
            .await?;
        match &outcome {
            Outcome::Committed(_) if entry.number == self.next() => {
                self.known().add(entry);
                self.freshness.answer(sent);
            }
            Outcome::Committed(_) => {}
            Outcome::Conflict(found) => self.known().add(&found.doc),
        }
        Ok(outcome)
    }

    pub(super) fn store(&self) -> &dyn Store {
        &*self.shared.store
    }

    /// Estimated duration of a PUT to the journal's store.
    pub(super) fn latency(&self) -> &PutLatency {
        &self.shared.latency
    }

    /// Time of the store.
    pub(crate) fn now_ms(&self) -> u64 {
        self.shared.clock.now_ms()
    }
}
