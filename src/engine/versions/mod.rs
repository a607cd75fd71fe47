//! The versions of a stream: load a consistent one, watch for new ones, commit the next.
//!
//! Everything that reads or changes a stream goes through [`Versions`]. Only this module knows that the newest records may be
//! in a journal, and the manifest in the express store.
//!
//! | file | content |
//! |---|---|
//! | `change` | what callers commit, and the outcomes |
//! | `newest`, `freshness` | the newest known version, and which request may answer which call |
//! | `journal/`, `attached` | the journals of all processes, and the part of one stream in them |
//! | `spare` | the tail that a commit to a journal leaves for the next version |
//! | `places` | the two stores in which a manifest can be |
//! | `arrival_clock`, `commit_times` | the times by which a feed orders changes |
//! | `due` | markers that ask the sweeper to visit a stream |
//! | `feed_markers` | markers that lead the collectors of a feed to changes |
//! | `hint` | asks busy writers in other processes to let this one commit |

mod arrival_clock;
mod attached;
mod change;
mod commit_times;
pub(crate) mod due;
pub(crate) mod feed_markers;
mod freshness;
pub(crate) mod hint;
mod journal;
mod newest;
mod places;
mod spare;

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use metrics::counter;
use tokio::sync::{Mutex, MutexGuard, watch};

pub(crate) use arrival_clock::ArrivalClock;
pub use change::{Attempt, ManifestVersion, Updated};
pub(crate) use change::{Change, Purpose, Start};
pub(crate) use freshness::Ticket;
pub(crate) use journal::{
    JournalChanges, JournalWriter, Journals, find_servers, list_journals, settle_journal,
};
pub use journal::{JournalOptions, JournalSummary, Settled};
pub(crate) use newest::OnResize;
pub(crate) use places::Places;

use crate::engine::Shared;
use crate::engine::error::{Error, Result};
use crate::engine::objects::hedge::hedged;
use crate::engine::objects::upload::discard;
use crate::engine::versions::attached::{Base, Route, StreamJournal};
use crate::engine::versions::commit_times::CommitTimes;
use crate::engine::versions::hint::{CONFLICTS_BEFORE_HINT, Hint, send_hint};
use crate::engine::versions::newest::Newest;
use crate::engine::versions::places::CopySaver;
use crate::engine::versions::spare::SpareTail;
use crate::runtime::telemetry::{COMMITS, count_cache, frequent};
use crate::runtime::timeout::until;
use crate::storage;
use crate::storage::cas::commit::{Commit, Outcome, PutLatency};
use crate::storage::cas::document::{Reloaded, Versioned, load, reload};
use crate::storage::format::identity::Identity;
use crate::storage::format::{manifest::Manifest, tail::Tail};
use crate::storage::key;
use crate::store::{self, OUTAGE_WAIT, Operation};
use crate::types::id::StreamHash;
use crate::types::time::Deadline;

/// Versions that a load tries while the stream changes.
const VERSIONS_MAX: usize = 16;
/// Age from which on a stream that other processes change is loaded to find its owner.
const OWNER_AGE_MAX: Duration = Duration::from_secs(30);

type StorageResult<T> = std::result::Result<T, storage::Error>;

/// The right to commit a stream, which one task of a process has at a time.
pub(crate) struct CommitLock<'a> {
    _guard: MutexGuard<'a, ()>,
}

/// What the store says about a commit.
struct Written {
    attempt: Attempt,
    /// The version after it, with all records that this process did not know; `None` if it must be loaded.
    current: Option<Arc<ManifestVersion>>,
}

/// Loads and commits the versions of one stream, which need not exist.
#[derive(Debug)]
pub(crate) struct Versions {
    pub(crate) shared: Arc<Shared>,
    pub(crate) identity: Identity,
    pub(crate) hash: StreamHash,
    newest: Newest,
    journal: StreamJournal,
    copies: CopySaver,
    spare: SpareTail,
    loading: Mutex<()>,
    committing: Mutex<()>,
}

impl Versions {
    pub(crate) fn new(shared: Arc<Shared>, identity: Identity, on_resize: OnResize) -> Self {
        let hash = identity.hash();
        let (newest, journal) = (Newest::new(on_resize), StreamJournal::new(shared.clone(), hash));
        let (copies, spare, loading, committing) = Default::default();
        Self { shared, identity, hash, newest, journal, copies, spare, loading, committing }
    }

    /// The newest version that this process has seen. It may be old.
    pub(crate) fn known(&self) -> Option<Arc<ManifestVersion>> {
        self.newest.get()
    }

    /// The known version of a live stream.
    pub(crate) fn known_live(&self) -> Result<Arc<ManifestVersion>> {
        self.known().filter(|version| version.doc.header.is_live()).ok_or(Error::NoStream)
    }

    /// Receives each new known version.
    pub(crate) fn watch(&self) -> watch::Receiver<Option<Arc<ManifestVersion>>> {
        self.newest.watch()
    }

    /// Whether the known version was current after this ticket was taken. Ask before you take the version.
    pub(crate) fn is_known_since(&self, ticket: Ticket) -> bool {
        self.newest.freshness.is_known_since(ticket)
    }

    /// Whether the known version was current at most `time` ago.
    pub(crate) fn is_known_within(&self, time: Duration) -> bool {
        self.newest.freshness.is_known_within(time)
    }

    /// Whether no other process can append without telling this one.
    pub(crate) fn is_owned(&self) -> bool {
        self.known().is_some_and(|known| self.journal.is_own(&known.doc))
    }

    /// Whether a version names a journal that is known to have ended.
    pub(crate) fn names_ended_journal(&self, version: &Manifest) -> bool {
        version.journal.is_some_and(|at| self.shared.journals.log(at.journal).has_ended())
    }

    /// The journal of this process, if an append of this size is likely to go there.
    pub(crate) fn journal_for(&self, bytes: usize) -> Option<Arc<JournalWriter>> {
        self.journal.writer_for(&self.known()?.doc, bytes)
    }

    /// Whether no other process has changed the stream in the last minute, as far as known.
    pub(crate) fn is_alone(&self) -> bool {
        self.journal.is_alone()
    }

    /// URL of the server that owns the known version, if it is another server.
    pub(crate) fn owner_address(&self) -> Option<String> {
        self.journal.owner_address(&self.known()?.doc)
    }

    /// Whether the known version is recent enough to name the owner.
    pub(crate) fn is_owner_known(&self) -> bool {
        let is_recent = self.is_alone() || self.is_known_within(OWNER_AGE_MAX);
        is_recent && self.known().is_some_and(|known| !self.journal.is_released(&known.doc))
    }

    /// Duration of the conditional PUTs that append to this stream.
    pub(crate) fn latency(&self) -> &PutLatency {
        let config = self.known().map(|known| known.doc.config).unwrap_or_default();
        self.shared.places.latency(self.shared.places.of_appends(&config))
    }

    /// Whether an append to this version writes it to another store.
    pub(crate) fn moves_with_append(&self, version: &Manifest) -> bool {
        self.shared.places.of_appends(&version.config) != version.place
    }

    /// Memory of the known version.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.newest.memory_bytes()
    }

    /// Loads the current version, or `None` if the stream was never created, by a request sent after this call (I-7).
    pub(crate) async fn refresh(&self) -> Result<Option<Arc<ManifestVersion>>> {
        self.load().await?;
        Ok(self.known())
    }

    /// The same for a live stream.
    pub(crate) async fn refresh_live(&self) -> Result<Arc<ManifestVersion>> {
        self.load().await?;
        self.known_live()
    }

    /// Like [`Versions::refresh`], but also finds the changes of a sweeper to a stream that this process owns.
    pub(crate) async fn reload(&self) -> Result<Option<Arc<ManifestVersion>>> {
        self.newest.doubt();
        self.refresh().await
    }

    /// The version that followers need. It may be as old as `age`, so that all owned streams share one request.
    pub(crate) async fn poll(&self, age: Duration) -> Result<Option<Arc<ManifestVersion>>> {
        if let Some(known) = self.known().filter(|_| !self.newest.is_in_doubt()) {
            let confirmed = self.journal.confirm_own(&known.doc, age);
            if self.shared.places.unless_moved(Some(&known), confirmed).await? == Some(true) {
                return Ok(self.known());
            }
        }
        self.refresh().await
    }

    /// Makes the current version known. Calls that meet a load share the next one.
    async fn load(&self) -> StorageResult<()> {
        let arrived = Ticket::take();
        let load = async {
            let _one_at_a_time = self.loading.lock().await;
            if !self.newest.is_in_doubt() && self.is_known_since(arrived) {
                return Ok(());
            }
            let known = self.known();
            match self.shared.places.unless_moved(known.as_deref(), self.load_from(known.clone())).await {
                Ok(Some(())) => Ok(()),
                Err(error) if !error.is_damaged() => Err(error),
                // The current version may not need what cannot be read.
                Ok(None) | Err(_) => self.load_from(None).await,
            }
        };
        // Shorter than the deadline of an append that waits for it, so that the append usually fails with the reason.
        let longest = (self.shared.options.write_timeout * 7 / 8).min(OUTAGE_WAIT);
        let unanswered = || storage::Error::Store(store::Error::unanswered(Operation::Get, &self.key()));
        tokio::time::timeout(longest, Box::pin(load)).await.unwrap_or_else(|_elapsed| Err(unanswered()))?;
        self.shared.measure_after_jump(longest).await
    }

    /// Reads the journal that a version names, *and then* the manifest (I-21), until both belong together.
    async fn load_from(&self, mut version: Option<Arc<ManifestVersion>>) -> StorageResult<()> {
        let sent = Ticket::take();
        for _ in 0..VERSIONS_MAX {
            let read = self.journal.read(version.as_deref()).await?;
            let requested = Ticket::take();
            // The owner knows the manifest: others would have told it in the journal.
            let owned = self.known().filter(|known| self.journal.is_own(&known.doc));
            let needs_manifest = owned.is_none() || read.is_none() || self.newest.is_in_doubt();
            version = if needs_manifest { self.load_manifest(version).await? } else { owned };
            if let Some(version) = &version {
                let complete = self.journal.complete(version, read, requested).await?;
                if !complete.is_some_and(|complete| self.newest.offer(complete)) {
                    continue;
                }
            }
            if needs_manifest {
                self.newest.confirm(requested);
            }
            self.newest.freshness.answer(sent);
            return Ok(());
        }
        let source = "the stream changes faster than it can be read".into();
        Err(storage::Error::Store(store::Error::Indefinite {
            operation: Operation::Get,
            key: self.key(),
            source,
        }))
    }

    /// The stored manifest, which may still be `last`.
    async fn load_manifest(
        &self,
        last: Option<Arc<ManifestVersion>>,
    ) -> StorageResult<Option<Arc<ManifestVersion>>> {
        let before = self.known();
        let read = || reload(&*self.shared.store, &self.identity, last.as_ref().map(|last| &last.etag));
        let loaded: Reloaded<Manifest> = hedged(self.shared.latency.hedge_after(), read).await?;
        count_cache("manifest", matches!(loaded, Reloaded::Unchanged));
        let Reloaded::Current(found) = loaded else { return Ok(last) };
        self.spare.clear();
        if let Some(before) = before {
            self.newest.forget_if_lost(&before.doc, found.as_ref().map(|found| &found.doc));
        }
        Ok(found.map(|found| Arc::new(self.accept(found))))
    }

    /// Prepares a version that another process has written for a long stay in memory.
    fn accept(&self, mut found: ManifestVersion) -> ManifestVersion {
        // A collector that saves a position does not want the stream.
        let has_its_records =
            |known: Arc<ManifestVersion>| known.doc.log.next_seq_num >= found.doc.log.next_seq_num;
        if found.doc.header.membership().is_none() || !self.known().is_some_and(has_its_records) {
            self.journal.note_change_by_other(&found.doc);
        }
        found.doc.tail.detach();
        found
    }

    /// Like [`Manifest::next`], but faster after a commit to a journal.
    pub(crate) fn next_of(&self, base: &Manifest) -> Manifest {
        base.next_with_tail(self.spare.copy_of(&base.tail))
    }

    /// Like [`Tail::bytes`], but faster for a tail that was made from the known version.
    pub(crate) fn tail_bytes(&self, tail: &Tail) -> usize {
        self.newest.tail_bytes(tail)
    }

    /// Takes a version that an append has replaced, to make the next one of it.
    pub(crate) fn recycle(&self, replaced: Arc<ManifestVersion>) {
        // Only a commit to a journal leaves the version number as it is.
        if self.known().is_some_and(|known| known.doc.header.version == replaced.doc.header.version) {
            self.spare.keep(replaced);
        }
    }

    /// Waits until no other task of this process commits the stream. Tasks get the lock in order of arrival, so that appends do
    /// not starve other changes.
    pub(crate) async fn lock(&self, deadline: Deadline) -> StorageResult<CommitLock<'_>> {
        self.in_time(deadline, async { Ok(CommitLock { _guard: self.committing.lock().await }) }).await
    }

    /// Changes a live stream: commits what `change` makes of a version, and starts over while other writers come first.
    /// `change` returns `None` if there is nothing to change.
    pub(crate) async fn update(
        &self,
        purpose: Purpose,
        start: Start,
        mut change: impl FnMut(&Manifest) -> Option<Manifest>,
    ) -> Result<Updated> {
        let deadline = self.shared.deadline();
        let lock = self.lock(deadline).await?;
        if start == Start::Current {
            self.load().await?;
        }
        let mut conflicts = 0;
        loop {
            let mut base = self.known_live()?;
            if attached::stays(purpose, &base.doc) {
                // Without the records of the journal, which stay there.
                let stored = load::<Manifest>(&*self.shared.store, &self.identity);
                let stored =
                    self.in_time(deadline, stored).await?.filter(|stored| stored.doc.header.is_live());
                let mut stored = stored.ok_or(Error::NoStream)?;
                stored.doc.tail.detach();
                base = Arc::new(stored);
            }
            let Some(mut next) = change(&base.doc) else { return Ok(Updated::Unchanged(base)) };
            match self.commit(&lock, Change { purpose, base: Some(&base), next: &mut next, deadline }).await?
            {
                Attempt::Committed => return Ok(Updated::Changed(Box::new(next))),
                Attempt::Conflict if deadline.has_passed() => {
                    return Err(Error::Overloaded("other writers came first until the deadline"));
                }
                Attempt::Conflict => conflicts += 1,
            }
            if conflicts % CONFLICTS_BEFORE_HINT == 0 {
                send_hint(&self.shared, &base.doc, Hint::Pause(self.latency().estimate() * 3));
            }
        }
    }

    /// Tries once to commit a version. Every change of a stream goes through here. An error that is not indefinite means that
    /// nothing was written.
    pub(crate) async fn commit(&self, _lock: &CommitLock<'_>, change: Change<'_>) -> StorageResult<Attempt> {
        let Change { purpose, base, next, deadline } = change;
        let number = |version: &ManifestVersion| version.doc.header.version;
        if self.known().as_deref().map(number) > base.map(number) {
            return Ok(Attempt::Conflict);
        }

        // Before: the place, the due marker (I-13), the times (I-32), the journal and the feed marker (I-24) of the next version.
        let live = base.map(|base| &base.doc).filter(|base| base.header.is_live());
        if purpose == Purpose::Append || live.is_none() {
            self.shared.places.choose(next);
        }
        self.in_time(deadline, due::renew_marker(&self.shared, &self.identity, live, next)).await?;
        let may_advance = live.is_some_and(|base| !attached::stays(purpose, base));
        let has_advanced =
            may_advance && self.in_time(deadline, due::advance_visit(&self.shared, next)).await?;
        let times = self.in_time(deadline, CommitTimes::reach(&self.shared, live, next, deadline)).await?;
        let route = self.journal.route(purpose, live, next);
        if let Some(at_ms) = times.changed_ms {
            Box::pin(self.in_time(deadline, route.mark(&self.shared, next, at_ms))).await?;
        }

        let sent = Ticket::take();
        let written = self.write(&route, base, next, deadline).await;
        count(&route, &written);
        let Written { attempt, current } = written.inspect_err(|_| self.newest.doubt())?;

        // After: usage, objects that nothing names any more, and the known version.
        if attempt == Attempt::Committed {
            let committed = current.as_ref().map_or(&*next, |current| &current.doc);
            match route {
                Route::Entry(_) => self.shared.meter.count_newest_commit(committed),
                _ => self.shared.meter.count_change(live, committed),
            }
            times.committed(&self.shared, self.identity.container, &self.hash).await;
        }
        if let Some(base) = live {
            let unnamed = if attempt == Attempt::Committed { base } else { &*next };
            if has_advanced && unnamed.has_marker() {
                discard(&self.shared, unnamed.due.clone());
            }
            if attempt == Attempt::Committed {
                places::discard_replaced(&self.shared, base, next);
                self.copies.committed(&self.shared, base, next);
            }
        }
        if current.is_some_and(|current| self.newest.offer(current)) {
            // Only calls that came before the PUT was sent: another process may have committed after it.
            self.newest.freshness.answer(sent);
            if attempt == Attempt::Committed {
                self.journal.committed(route);
            }
            return Ok(attempt);
        }
        self.newest.doubt();
        match Box::pin(self.in_time(deadline, self.load())).await {
            Err(error) if attempt == Attempt::Conflict => return Err(error),
            Err(error) => tracing::debug!(%error, "loading the version after a commit failed"),
            Ok(()) => {}
        }
        Ok(attempt)
    }

    /// Writes a version to the journal or to the manifest.
    async fn write(
        &self,
        route: &Route,
        base: Option<&ManifestVersion>,
        next: &mut Manifest,
        deadline: Deadline,
    ) -> StorageResult<Written> {
        let stays = matches!(route, Route::Stay);
        if let Some(base) = base.filter(|base| !stays && base.doc.journal.is_some()) {
            // No other process may append to the journal, and the next version must have all records from there (I-19).
            let released =
                self.shared.places.unless_moved(Some(base), self.journal.release(&base.doc, deadline));
            if self.in_time(deadline, released).await? != Some(Base::Complete) {
                return Ok(Written { attempt: Attempt::Conflict, current: None });
            }
            if let Route::Entry(own) = route {
                let current = self.journal.append(own, base, next, deadline).await?;
                let attempt = if current.is_some() { Attempt::Committed } else { Attempt::Conflict };
                return Ok(Written { attempt, current });
            }
        }
        Box::pin(self.write_manifest(stays, base, next, deadline)).await
    }

    /// Replaces the manifest. `stays` says that the newest records of the stream stay in its journal.
    async fn write_manifest(
        &self,
        stays: bool,
        base: Option<&ManifestVersion>,
        next: &Manifest,
        deadline: Deadline,
    ) -> StorageResult<Written> {
        self.spare.clear();
        let Shared { store, places, options, .. } = &*self.shared;
        let (latency, sent) = (places.latency(next.place), Ticket::take());
        let commit = Commit { id: &self.identity, base, next, limits: &options.manifest_limits, deadline };
        Ok(match commit.send(&**store, latency).await? {
            Outcome::Committed(etag) => {
                latency.observe(sent.taken);
                // The owner knows the records that stay in its journal.
                let is_owner = || self.journal.is_own(next) && self.is_owned() && !self.newest.is_in_doubt();
                let etag = etag.filter(|_| !stays || is_owner());
                let current = etag.map(|etag| Arc::new(Versioned { doc: next.clone(), etag }));
                Written { attempt: Attempt::Committed, current }
            }
            Outcome::Conflict(found) => {
                if let Some(base) = base {
                    self.newest.forget_if_lost(&base.doc, Some(&found.doc));
                }
                let current = Some(Arc::new(self.accept(found))).filter(|found| found.doc.journal.is_none());
                Written { attempt: Attempt::Conflict, current }
            }
        })
    }

    /// Runs a step that commits nothing.
    fn in_time<T>(
        &self,
        deadline: Deadline,
        step: impl Future<Output = StorageResult<T>>,
    ) -> impl Future<Output = StorageResult<T>> {
        until(deadline, step)
            .map(|done| done.unwrap_or_else(|| Err(storage::Error::Expired { key: self.key() })))
    }

    fn key(&self) -> String {
        key::manifest(&self.hash)
    }
}

/// Counts the outcome of a commit.
fn count(route: &Route, written: &StorageResult<Written>) {
    let outcome = match written.as_ref().map(|written| written.attempt) {
        Ok(Attempt::Committed) if matches!(route, Route::Entry(_)) => {
            return frequent::JOURNALED_COMMITS.with(|counter| counter.increment(1));
        }
        Ok(Attempt::Committed) => "committed",
        Ok(Attempt::Conflict) => "conflict",
        Err(error) if error.is_indefinite() => "indefinite",
        Err(_) => "failed",
    };
    counter!(COMMITS, "outcome" => outcome).increment(1);
}
