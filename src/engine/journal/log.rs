//! Reads a journal, writes its entries and index, and releases streams.
//!
//! The entries of a journal have consecutive numbers, and each is created with "PUT if absent". A reader starts at the
//! index, and requests entries until one is missing. That is the current end.
//!
//! The same rule fences the owner off without a lease. A process that wants to change an attached stream writes a
//! *release* under the next free number. The owner cannot skip that number, so it sees the release before it can append
//! again (I-19). If a busy owner wins every race, the release is written further ahead. If the owner has crashed and
//! never gets there, the releasing process fills the gap itself.
//!
//! A lost entry would look like the end, and hide the records after it. So before a release, and now and then for a
//! quiet journal, the [`Log`] looks beyond the end, and reports damage if it finds records. See
//! `docs/design/journals.md`.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{join_all, try_join, try_join_all};
use parking_lot::{Mutex, MutexGuard};

use crate::engine::freshness::{Freshness, Ticket};
use crate::engine::journal::known::{LogSummary, Role};
use crate::engine::objects::cache::ObjectCache;
use crate::runtime::timeout::within;
use crate::storage::Error;
use crate::storage::cas::commit::{Commit, Outcome, PutLatency};
use crate::storage::cas::document::{Versioned, load};
use crate::storage::cas::header::Document;
use crate::storage::format::journal::{Content, Entry, EntryId, Index, Portion};
use crate::storage::frame::{Damaged, Place};
use crate::storage::journal_survey::{self, IndexState};
use crate::storage::{format::salvage::original_frame, key};
use crate::store::{SharedWork, Store};
use crate::types::id::{Incarnation, ObjectId, StreamHash};
use crate::types::time::{Clock, Deadline};

/// Entries that are requested at the same time.
const READS_AT_ONCE_MAX: u64 = 32;
/// Entries that are requested together after the journal index, which is usually a few entries behind.
const READS_AFTER_INDEX: u64 = 4;
/// Entries that one gap check covers. A gap check looks for records beyond the apparent end of the journal.
const LOOK_AHEAD: u8 = 32;
/// Maximum rounds of one gap check, which is repeated if the journal grows meanwhile.
const LOOKS_MAX: usize = 3;
/// How long the result of a gap check is trusted by reads and, below, by releases.
const READ_CHECK_MS: u64 = 60_000;
const RELEASE_CHECK_MS: u64 = 200;
/// Time for which a release ahead of the log waits for the owner, in durations of a PUT.
const PATIENCE_PUTS: u32 = 4;

type Result<T> = std::result::Result<T, Error>;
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
    /// Id under which the object cache keeps the entries.
    object_id: ObjectId,
    shared: Resources,
    freshness: Freshness,
    reads: LogWork,
    gap_checks: LogWork,
    releases: LogWork,
    /// Loads of entries, by their number. The error is `None` if the entry does not exist.
    entries: SharedWork<u64, Bytes, Option<Arc<Error>>>,
    /// For the tasks of shared work, which can outlive their first caller.
    this: Weak<Self>,
    known: Mutex<LogSummary>,
    /// The stored index, if this process writes it.
    index: tokio::sync::Mutex<Option<Versioned<Index>>>,
}

/// Keeps a stream in the list of wanted releases while its task waits, so that one entry can release the streams of
/// several tasks.
struct PendingRelease<'a>(&'a Log, StreamHash);

impl<'a> PendingRelease<'a> {
    fn new(log: &'a Log, hash: &StreamHash) -> Self {
        log.known().wanted.push(*hash);
        Self(log, *hash)
    }
}

impl Drop for PendingRelease<'_> {
    fn drop(&mut self) {
        let mut known = self.0.known();
        if let Some(at) = known.wanted.iter().position(|hash| *hash == self.1) {
            known.wanted.swap_remove(at);
        }
    }
}

impl Log {
    pub(crate) fn new(id: Incarnation, shared: Resources) -> Arc<Self> {
        let (freshness, reads, gap_checks, known, index) = Default::default();
        let object_id =
            ObjectId::from_slice(id.as_bytes()).expect("all ids of objects have the same size");
        Arc::new_cyclic(|this| Self {
            id,
            object_id,
            shared,
            freshness,
            reads,
            gap_checks,
            releases: SharedWork::taking_earlier_success(),
            entries: SharedWork::taking_earlier_success(),
            this: this.clone(),
            known,
            index,
        })
    }

    fn this(&self) -> Arc<Self> {
        self.this.upgrade().expect("the caller has a reference")
    }

    fn known(&self) -> MutexGuard<'_, LogSummary> {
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
        let end = self.request(numbers.end);
        let entries = try_join_all(numbers.map(|number| self.entry(number)));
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

    async fn load_index(&self) -> Result<()> {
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

    /// Fails if nothing is left of a journal that a stream names.
    pub(crate) async fn check_exists(&self) -> Result<()> {
        if self.has_vanished() {
            // Look again, because an operator may have restored the objects of the journal.
            self.load_index().await?;
            self.catch_up().await?;
        }
        let why = || {
            Damaged::new(
                "journal",
                "all its objects are missing, although a stream names it",
            )
        };
        if self.has_vanished() {
            Err(Error::damaged(key::journal(self.id), why()))
        } else {
            Ok(())
        }
    }

    /// Reads all entries up to the end of the journal, by requests sent after this call.
    pub(crate) async fn catch_up(&self) -> Result<()> {
        self.catch_up_within(Duration::ZERO).await
    }

    /// Reads all entries up to the end that the journal had at most `age` ago.
    pub(crate) async fn catch_up_within(&self, age: Duration) -> Result<()> {
        self.catch_up_since(Ticket::take(), age).await
    }

    /// Reads all entries up to the end that the journal had after a call arrived, or at most `age` ago.
    async fn catch_up_since(&self, arrived: Ticket, age: Duration) -> Result<()> {
        let is_done = || {
            self.is_known_since(arrived) || !age.is_zero() && self.freshness.is_known_within(age)
        };
        let read = || {
            let log = self.this();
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
            let entries = join_all((next..next + at_once).map(|number| self.entry(number))).await;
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

    /// Requests an entry, without waiting for other tasks that do so.
    pub(super) async fn request(&self, number: u64) -> Result<Option<Entry>> {
        Ok(load(&*self.shared.store, &self.entry_id(number))
            .await?
            .map(|found| found.doc))
    }

    /// Applies the response to a request for the next entry. Returns whether the journal is now known up to its end.
    pub(super) fn take_answer(&self, found: Option<&Entry>, sent: Ticket) -> bool {
        match found {
            Some(entry) => self.known().add(entry),
            None => self.freshness.answer(sent),
        }
        found.is_none() || self.is_known_since(sent)
    }

    /// Like [`Log::catch_up`], but fails if the first missing number is not the end, because records follow it.
    pub(crate) async fn catch_up_checked(&self) -> Result<()> {
        for _ in 0..LOOKS_MAX {
            // List first, then read. The owner writes records only after all earlier entries exist, so listed records
            // that the read does not reach lie behind a lost entry.
            let first = self.next();
            let existing = self.numbers_from(first).await?;
            self.catch_up().await?;
            for number in existing.into_iter().filter(|number| *number >= self.next()) {
                // Only records prove a gap, because a release may be written ahead of the journal's end.
                if matches!(
                    self.entry(number).await?,
                    Some(Entry {
                        content: Content::Append(_),
                        ..
                    })
                ) {
                    self.check_reaches(number + 1).await?;
                }
            }
            // The check counts only if it reached well beyond the end, which may have moved meanwhile.
            if self.next() < first + u64::from(LOOK_AHEAD / 2) {
                break;
            }
        }
        let mut known = self.known();
        known.checked = Some((known.next, self.now_ms()));
        Ok(())
    }

    /// Like [`Log::catch_up`], for a stream that is attached since entry `from`. If another process's journal has gone
    /// quiet without an end entry, it is checked for gaps now and then.
    pub(crate) async fn catch_up_for_read(&self, from: u64, arrived: Ticket) -> Result<()> {
        self.catch_up_since(arrived, Duration::ZERO).await?;
        self.check_reaches(from).await?;
        let needs_check = || {
            let known = self.known();
            let has_stopped = known.ended.is_none() && known.is_quiet(self.now_ms());
            known.role == Role::Reader
                && has_stopped
                && !known.is_checked_since(self.now_ms().saturating_sub(READ_CHECK_MS))
        };
        let check = || {
            let log = self.this();
            async move { Ok(log.catch_up_checked().await?) }.boxed()
        };
        let shared_check = self
            .gap_checks
            .run((), || (!needs_check()).then_some(()), check);
        shared_check.await.map_err(Error::unshare)
    }

    /// Checks that the journal can be read up to a number that its owner is known to have reached.
    async fn check_reaches(&self, number: u64) -> Result<()> {
        if self.next() < number {
            // The sweeper may have removed the entries. It does so only after moving the journal index beyond them.
            self.load_index().await?;
            self.catch_up().await?;
        }
        let known = self.known();
        if known.next >= number {
            return Ok(());
        }
        let why = Damaged::new(
            "journal entry",
            "it is missing, although the journal continues after it",
        );
        Err(Error::damaged(
            Entry::key(&self.entry_id(known.indexable())),
            why,
        ))
    }

    /// Numbers of the first entries that exist from `first` on.
    async fn numbers_from(&self, first: u64) -> Result<Vec<u64>> {
        if key::journal_place(self.id) == Place::Express {
            // A directory bucket (S3 Express) cannot start a listing at a key, and a few GETs cost less there than a
            // LIST.
            let entries = (first..)
                .take(LOOK_AHEAD.into())
                .map(|number| self.entry(number));
            return Ok(try_join_all(entries)
                .await?
                .iter()
                .flatten()
                .map(|entry| entry.number)
                .collect());
        }
        journal_survey::numbers(&*self.shared.store, self.id, first, LOOK_AHEAD.into()).await
    }

    fn entry_id(&self, number: u64) -> EntryId {
        EntryId {
            journal: self.id,
            number,
        }
    }

    /// An entry, from memory or from the store. Streams that need the same one at the same time share the request.
    pub(super) async fn entry(&self, number: u64) -> Result<Option<Entry>> {
        let block = usize::try_from(number).unwrap_or(usize::MAX);
        let cached = || self.shared.objects.uncounted_block(self.object_id, block);
        let load = || {
            let log = self.this();
            async move {
                let bytes = log.fetch(number).await.map_err(Arc::new)?.ok_or(None)?;
                Ok(log.shared.objects.keep_block(log.object_id, block, &bytes))
            }
            .boxed()
        };
        match self.entries.run(number, cached, load).await {
            Ok(bytes) => self.decode(number, &bytes).map(Some),
            Err(None) => Ok(None),
            Err(Some(error)) => Err(Error::unshare(error)),
        }
    }

    /// Fetches and checks the stored form of an entry.
    async fn fetch(&self, number: u64) -> Result<Option<Bytes>> {
        let key = Entry::key(&self.entry_id(number));
        let Some(found) = self.shared.store.get(&key).await.map_err(Error::Store)? else {
            return Ok(None);
        };
        let Err(error) = self.decode(number, &found.bytes) else {
            return Ok(Some(found.bytes));
        };
        let original = original_frame(&found.bytes)
            .filter(|bytes| self.decode(number, bytes).is_ok())
            .ok_or(error)?;
        tracing::warn!(key, "corrected a flipped bit while reading a journal entry");
        Ok(Some(original))
    }

    fn decode(&self, number: u64, bytes: &Bytes) -> Result<Entry> {
        let id = self.entry_id(number);
        Entry::decode(bytes, &id).map_err(|source| Error::damaged(Entry::key(&id), source))
    }

    /// The records of a stream in the entries from `from` to `newest`, which is the last that has any.
    pub(crate) async fn portion(
        &self,
        hash: &StreamHash,
        newest: u64,
        from: u64,
    ) -> Result<Portion> {
        let load = |number| async move {
            let entry = self.entry(number).await?;
            let portion = entry.and_then(|entry| entry.portion(hash).cloned());
            let key = Entry::key(&self.entry_id(number));
            portion.ok_or_else(|| {
                Error::damaged(
                    key,
                    Damaged::new("journal entry", "its records are missing"),
                )
            })
        };
        let portion = load(newest).await?;
        let earlier = portion
            .earlier
            .iter()
            .rev()
            .take_while(|number| **number >= from);
        let earlier = try_join_all(earlier.map(|number| load(*number))).await?;
        Ok(earlier.iter().fold(portion, Portion::after))
    }

    /// Makes sure that the owner appends nothing more to a stream that is attached since entry `from`. Reads the journal up to
    /// there. Tasks that wait for each other release their streams together, in runs that each have `time_limit`.
    pub(crate) async fn release(
        &self,
        hash: &StreamHash,
        from: u64,
        deadline: Deadline,
        time_limit: Duration,
    ) -> Result<()> {
        let _wanted = PendingRelease::new(self, hash);
        // After its deadline, a caller starts no run, because it may have been frozen for days.
        let is_over = || self.has_released(hash, from) || deadline.has_passed();
        let release = || {
            let log = self.this();
            let hash = *hash;
            let deadline = Deadline::after(time_limit);
            async move { Ok(log.release_now(&hash, from, deadline).await?) }.boxed()
        };
        while !is_over() {
            let shared_release = self.releases.run((), || is_over().then_some(()), release);
            shared_release.await.map_err(Error::unshare)?;
        }
        if self.has_released(hash, from) {
            Ok(())
        } else {
            Err(Error::Expired {
                key: key::journal(self.id),
            })
        }
    }

    /// Releases one stream, and with it all others for which tasks wait.
    ///
    /// Only the first missing number is the end of the journal. A busy owner often writes it first. Then the release goes
    /// further ahead, where the owner will meet it.
    async fn release_now(&self, hash: &StreamHash, from: u64, deadline: Deadline) -> Result<()> {
        if !self.has_released(hash, from) {
            // Check for gaps, unless that was done recently. A release in the place of a lost entry would hide the
            // loss.
            let is_checked = self
                .known()
                .is_checked_since(self.now_ms().saturating_sub(RELEASE_CHECK_MS));
            if is_checked {
                self.catch_up().await?;
            } else {
                self.catch_up_checked().await?;
            }
            self.check_reaches(from).await?;
        }
        let mut ahead = 0;
        while !self.has_released(hash, from) {
            let (next, content) = self.next_release(hash);
            match self.write(next + ahead, content, deadline).await? {
                Outcome::Committed(_) if ahead > 0 => {
                    self.wait_for(next + ahead, deadline).await?;
                    // If the owner has not reached the release, the next rounds fill the entry numbers before it.
                    ahead = 0;
                }
                Outcome::Committed(_) => {}
                Outcome::Conflict(_) => ahead = (ahead * 2).max(1),
            }
            if !self.has_released(hash, from) {
                self.catch_up().await?;
            }
        }
        Ok(())
    }

    /// The next number, and a release of this stream and all for which tasks wait. If nobody uses the journal, it ends.
    fn next_release(&self, hash: &StreamHash) -> (u64, Content) {
        let known = self.known();
        let content = if known.is_quiet(self.now_ms()) || known.role == Role::FormerOwner {
            Content::End
        } else {
            let mut streams = known.wanted.clone();
            if !streams.contains(hash) {
                streams.push(*hash);
            }
            Content::Release(streams)
        };
        (known.next, content)
    }

    /// Ends the journal. No process can add an entry after that.
    pub(crate) async fn end(&self, deadline: Deadline) -> Result<()> {
        loop {
            self.catch_up().await?;
            if self.has_ended() {
                return Ok(());
            }
            self.write(self.next(), Content::End, deadline).await?;
        }
    }

    /// Waits for a moment until the owner has reached an entry.
    async fn wait_for(&self, number: u64, deadline: Deadline) -> Result<()> {
        let put = self.shared.latency.estimate();
        for _ in 0..PATIENCE_PUTS {
            tokio::time::sleep(put.min(deadline.remaining())).await;
            self.catch_up().await?;
            if self.next() > number || self.has_ended() {
                break;
            }
        }
        Ok(())
    }

    /// Commits a release or an end under this number.
    async fn write(
        &self,
        number: u64,
        content: Content,
        deadline: Deadline,
    ) -> Result<Outcome<Entry>> {
        let entry = Entry::new(self.entry_id(number), self.shared.clock.now_ms(), content);
        self.commit(&entry, deadline).await
    }

    /// Writes an entry of this process, unless its number is taken. Remembers the entry that is stored under the number: this
    /// one, or that of the process that came first.
    pub(crate) async fn commit(&self, entry: &Entry, deadline: Deadline) -> Result<Outcome<Entry>> {
        let sent = Ticket::take();
        let id = self.entry_id(entry.number);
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

    /// Writes the first index of a new journal.
    pub(crate) async fn create_index(
        &self,
        address: Option<String>,
        deadline: Deadline,
    ) -> Result<()> {
        let mut index = self.index.lock().await;
        let first = Index::first(self.id, self.now_ms(), address);
        self.known().add_index(&first);
        self.known().role = Role::Owner;
        *index = self.replace_index(None, first, deadline).await?;
        // A conflict means that this process was so slow that the sweeper has given the journal up.
        if index.is_some() {
            Ok(())
        } else {
            Err(Error::Expired {
                key: Index::key(&self.id),
            })
        }
    }

    /// Writes the index again, so that others need to read the entries after it only. Succeeds only if the stored index covers
    /// all entries that were known before.
    pub(crate) async fn write_index(&self, deadline: Deadline) -> Result<()> {
        let mut index = self.index.lock().await;
        let (next, newest) = {
            let known = self.known();
            (known.indexable(), known.newest.clone())
        };
        let first = || Index {
            next,
            newest: newest.clone(),
            ..Index::first(self.id, self.now_ms(), self.address())
        };
        // The loop is bounded, because a commit fails after the deadline.
        while index.as_ref().is_none_or(|stored| stored.doc.next < next) {
            let base = match index.take() {
                Some(base) => Some(base),
                None => match load(&*self.shared.store, &self.id).await {
                    Err(error) if error.is_damaged() => {
                        return journal_survey::replace_index(&*self.shared.store, first()).await;
                    }
                    loaded => loaded?,
                },
            };
            let doc = match &base {
                Some(base) if base.doc.next >= next => break,
                Some(base) => base.doc.next(next, self.now_ms(), newest.clone()),
                None => first(),
            };
            *index = self.replace_index(base.as_ref(), doc, deadline).await?;
        }
        Ok(())
    }

    async fn replace_index(
        &self,
        base: Option<&Versioned<Index>>,
        doc: Index,
        deadline: Deadline,
    ) -> Result<Option<Versioned<Index>>> {
        let commit = Commit {
            id: &self.id,
            base,
            next: &doc,
            limits: &(),
            deadline,
        };
        match commit
            .send(&*self.shared.store, &self.shared.latency)
            .await?
        {
            Outcome::Committed(Some(etag)) => Ok(Some(Versioned { doc, etag })),
            Outcome::Committed(None) | Outcome::Conflict(_) => Ok(None),
        }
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
