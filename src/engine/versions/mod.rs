//! The versions of a stream: load a consistent one, watch for new ones, commit the next.
//!
//! Everything that reads or changes a stream goes through [`Versions`]. A version always has all records, also those in a journal.
//! Callers can ask whether this process owns the stream, but only to save time and requests: a commit decides again.
//!
//! The known version is a cache, which other processes can outdate at any time. So a read is answered only by a request
//! that was sent after the read arrived (I-7), and a commit is a compare-and-swap that yields a conflict if it loses a
//! race. A crash loses nothing but this cache. See `docs/design/commits.md`.
//!
//! | file | content |
//! |---|---|
//! | `change`, `commit` | what callers commit, and the lock that commits it |
//! | `newest` | the newest known version |
//! | `attachment`, `ownership` | the part of one stream in a journal, and whether this process may append there |
//! | `spare` | the tail that a commit to a journal leaves for the next version |
//! | `commit_times` | waits for the times by which a feed orders changes |
//! | `due_markers` | markers that ask the sweeper to visit a stream |
//! | `yield_request` | asks busy writers in other processes to let this one commit |

mod attachment;
mod change;
mod commit;
mod commit_times;
pub(crate) mod due_markers;
mod newest;
mod ownership;
mod spare;
pub(crate) mod yield_request;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::FutureExt;
use tokio::sync::{Mutex, watch};

pub(crate) use attachment::APPEND_BYTES_MAX as JOURNAL_APPEND_BYTES_MAX;
pub(crate) use change::Attempt;
pub(crate) use change::{Change, CommitOutcome, Purpose, Start};
pub use change::{ManifestVersion, Updated};
pub(crate) use commit::CommitLock;
pub(crate) use newest::OnResize;

use crate::engine::error::{Error, Result, StorageResult};
use crate::engine::freshness::Ticket;
use crate::engine::journal::JournalWriter;
use crate::engine::objects::hedge::hedged;
use crate::engine::places::CopySaver;
use crate::engine::shared::Shared;
use crate::engine::versions::attachment::{StreamJournal, keeps_journal};
use crate::engine::versions::due_markers::KeptMarkers;
use crate::engine::versions::newest::Newest;
use crate::engine::versions::spare::SpareTail;
use crate::engine::versions::yield_request::LostRaces;
use crate::runtime::freeze::Stopwatch;
use crate::runtime::priority::Priority;
use crate::runtime::telemetry::count_cache;
use crate::runtime::timeout::{until, within};
use crate::storage;
use crate::storage::cas::commit::PutLatency;
use crate::storage::cas::document::{Reloaded, load, reload};
use crate::storage::format::identity::Identity;
use crate::storage::format::{draft::Draft, manifest::Manifest, tail::Tail};
use crate::storage::key;
use crate::store::{self, OUTAGE_WAIT, Operation, SharedWork, Trouble, watched};
use crate::types::id::StreamHash;
use crate::types::owner_hint::OwnerHint;
use crate::types::time::{Deadline, monotonic};

/// Versions that a load tries while the stream changes.
const VERSIONS_MAX: usize = 16;
/// Age from which on a stream that other processes change is loaded to find its owner.
const OWNER_AGE_MAX: Duration = Duration::from_secs(30);
/// Age at which a followed stream is loaded despite the hints of its owner, who does not see the changes of a sweeper.
const HINTED_AGE_MAX: Duration = Duration::from_secs(10);
/// Age of a version, in durations of a PUT, at which other writers may have filled half of the ring of recent commits.
const FAR_BEHIND_PUTS: u32 = 64;
/// Shortest such age, for a fast store.
const FAR_BEHIND_AGE_MIN: Duration = Duration::from_secs(1);

/// Loads and commits the versions of one stream, which need not exist.
#[derive(Debug)]
pub(crate) struct Versions {
    pub(crate) shared: Arc<Shared>,
    pub(crate) identity: Identity,
    pub(crate) hash: StreamHash,
    /// Key of the manifest, which nearly every read asks for.
    manifest_key: String,
    newest: Newest,
    journal: StreamJournal,
    copies: CopySaver,
    spare: SpareTail,
    loads: SharedWork<(), (), Arc<storage::Error>>,
    committing: Mutex<()>,
    /// Whether this process has committed the stream, and has seen no append of another process since.
    is_last_writer: AtomicBool,
    /// Duration of the last load of the manifest.
    load_time: parking_lot::Mutex<Duration>,
    this: Weak<Self>,
}

impl Versions {
    pub(crate) fn new(shared: Arc<Shared>, identity: Identity, on_resize: OnResize) -> Arc<Self> {
        let hash = identity.hash();
        let newest = Newest::new(on_resize);
        let journal = StreamJournal::new(shared.clone(), hash);
        let (copies, spare, loads, committing, is_last_writer, load_time) = Default::default();
        Arc::new_cyclic(|this| Self {
            shared,
            identity,
            hash,
            manifest_key: key::manifest(&hash),
            newest,
            journal,
            copies,
            spare,
            loads,
            committing,
            is_last_writer,
            load_time,
            this: this.clone(),
        })
    }

    /// A reference for a task, which can outlive its caller.
    pub(crate) fn for_task(&self) -> Arc<Self> {
        self.this.upgrade().expect("the caller has a reference")
    }

    /// The newest version that this process has seen. It may be old.
    pub(crate) fn known(&self) -> Option<Arc<ManifestVersion>> {
        self.newest.get()
    }

    /// The known version of a live stream.
    pub(crate) fn known_live(&self) -> Result<Arc<ManifestVersion>> {
        self.known()
            .filter(|version| version.doc.header.is_live())
            .ok_or(Error::NoStream)
    }

    /// Receives each new known version.
    pub(crate) fn watch(&self) -> watch::Receiver<Option<Arc<ManifestVersion>>> {
        self.newest.watch()
    }

    /// Whether the known version was current after this ticket was taken. Ask before you take the version.
    ///
    /// A version in doubt never counts, because it may lack a commit that this process has acknowledged since. The later
    /// batches of a session may have older tickets than that commit, but must be checked after it.
    pub(crate) fn is_known_since(&self, ticket: Ticket) -> bool {
        !self.newest.is_in_doubt() && self.newest.freshness.is_known_since(ticket)
    }

    /// Whether the known version was current at most `time` ago. Only costs and waiting times may depend on this.
    pub(crate) fn is_known_within(&self, time: Duration) -> bool {
        self.newest.freshness.is_known_within(time)
    }

    /// Whether the known version is an old one of another writer, who may have committed often since. The ring of recent
    /// commits could then not decide a PUT that has no clear response, so a commit should load the stream first.
    pub(crate) fn may_be_far_behind(&self) -> bool {
        if self.is_last_writer.load(Ordering::Relaxed) || self.own_journal().is_some() {
            return false;
        }
        let age_max = self.latency().estimate() * FAR_BEHIND_PUTS;
        !self.newest.is_younger_than(age_max.max(FAR_BEHIND_AGE_MIN))
    }

    /// The journal of this process, if it owns the known version: no other process can append without telling this one.
    pub(crate) fn own_journal(&self) -> Option<Arc<JournalWriter>> {
        self.journal.own_journal(&self.known()?.doc)
    }

    /// Whether a version names a journal that is known to have ended.
    pub(crate) fn names_ended_journal(&self, version: &Manifest) -> bool {
        version
            .journal
            .is_some_and(|at| self.shared.journals.log(at.journal).has_ended())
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
        is_recent
            && self
                .known()
                .is_some_and(|known| !self.journal.is_released(&known.doc))
    }

    /// Duration of the conditional PUTs that append to this stream.
    pub(crate) fn latency(&self) -> &PutLatency {
        let config = self
            .known()
            .map(|known| known.doc.config)
            .unwrap_or_default();
        self.shared
            .places
            .latency(self.shared.places.of_appends(&config))
    }

    /// The duration of a PUT by which a submission waits: the [estimate](Self::latency), or the last load if that took longer.
    ///
    /// The estimate learns only from the successful commits of this process. A new function has none, and would be too
    /// impatient for a slow store. A load that was throttled or frozen says little, so its duration is capped.
    pub(crate) fn put_time(&self) -> Duration {
        let load_time = *self.load_time.lock();
        let capped = load_time.min(self.shared.options.write_timeout / 8);
        self.latency().estimate().max(capped)
    }

    /// About the duration of a GET, which takes two thirds of that of a PUT.
    pub(crate) fn get_time(&self) -> Duration {
        self.latency().estimate() * 2 / 3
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

    /// Like [`Versions::refresh`], but fails unless the stream is live.
    pub(crate) async fn refresh_live(&self) -> Result<Arc<ManifestVersion>> {
        self.load().await?;
        self.known_live()
    }

    /// Like [`Versions::refresh_live`], but needs no request if the known version was current less than `max_age` ago.
    pub(crate) async fn live_within(&self, max_age: Duration) -> Result<Arc<ManifestVersion>> {
        match self
            .newest
            .is_younger_than(max_age)
            .then(|| self.known_live())
        {
            Some(Ok(known)) => Ok(known),
            Some(Err(_)) | None => self.refresh_live().await,
        }
    }

    /// Like [`Versions::refresh`], but also finds the changes of a sweeper to a stream that this process owns.
    pub(crate) async fn reload(&self) -> Result<Option<Arc<ManifestVersion>>> {
        self.newest.doubt();
        self.refresh().await
    }

    /// The version that followers need. It may be as old as `age`, so that all owned streams share one request.
    pub(crate) async fn poll(&self, age: Duration) -> Result<Option<Arc<ManifestVersion>>> {
        if let Some(known) = self.known()
            && !self.newest.is_in_doubt()
        {
            let confirmed = self.journal.confirm_own(&known.doc, age);
            if self
                .shared
                .places
                .unless_moved(Some(&known), confirmed)
                .await?
                == Some(true)
            {
                return Ok(self.known());
            }
        }
        self.refresh().await
    }

    /// Whether a poll can leave out the manifest: neither the owner's hint, nor the journal as it was at most `age` ago,
    /// shows a change. That does not make the known version current for any read.
    pub(crate) async fn seems_unchanged(&self, hint: &OwnerHint, age: Duration) -> bool {
        let Some(known) = self.known() else {
            return false;
        };
        let Some(attached) = known.doc.journal.filter(|at| at.journal == hint.journal) else {
            return false;
        };
        if hint.is_ahead_of(known.doc.revision()) || !self.newest.is_younger_than(HINTED_AGE_MAX) {
            return false;
        }
        // If the journal is slow or fails, the load that follows deals with that.
        let checked = within(
            self.latency().hedge_after(),
            self.journal.check_unchanged(attached, age),
        );
        matches!(checked.await, Some(Ok(true)))
    }

    /// Lets the next read of the stream's journal request the entries that a hint announces together.
    pub(crate) fn expect_entries(&self, hint: &OwnerHint) {
        let outdated = self
            .known()
            .filter(|known| hint.is_ahead_of(known.doc.revision()));
        let attached = outdated.and_then(|known| known.doc.journal);
        if attached.is_some_and(|at| at.journal == hint.journal) {
            self.shared
                .journals
                .log(hint.journal)
                .expect_entries(hint.entries);
        }
    }

    /// Makes the current version known. Calls that meet a load share the next one.
    async fn load(&self) -> StorageResult<()> {
        let arrived = Ticket::take();
        let known = || self.is_known_since(arrived).then_some(());
        let load = || {
            let versions = self.for_task();
            async move { versions.load_now().await.map_err(Arc::new) }.boxed()
        };
        let shared_load = self.loads.run((), known, load);
        // A caller may have to wait for two loads, but a client has only the time of one.
        let loaded = if Priority::of_task().is_background() {
            shared_load.await
        } else {
            let loaded = within(self.load_time_max(), shared_load).await;
            loaded.ok_or_else(|| self.unanswered())?
        };
        loaded.map_err(storage::Error::unshare)?;
        self.shared.measure_after_jump(self.load_time_max()).await
    }

    /// One load, within its own time limit.
    async fn load_now(&self) -> StorageResult<()> {
        let mut load = pin!(async {
            let known = self.known();
            match self
                .shared
                .places
                .unless_moved(known.as_deref(), self.load_from(known.clone()))
                .await
            {
                Ok(Some(())) => Ok(()),
                Err(error) if !error.is_damaged() => Err(error),
                // Start over without the cached version: the current one may no longer need the object that cannot be read.
                Ok(None) | Err(_) => self.load_from(None).boxed().await,
            }
        });
        match watched(within(self.load_time_max(), &mut load)).await {
            (Some(loaded), _) => loaded,
            // The retries of each request have a limit of their own.
            (None, Trouble::Throttled) if Priority::of_task().is_background() => load.await,
            (None, _) => Err(self.unanswered()),
        }
    }

    /// Time limit of a load. It is shorter than the deadline of an append, so that the append usually fails with the reason.
    fn load_time_max(&self) -> Duration {
        let longest = self.shared.options.write_timeout * 7 / 8;
        if Priority::of_task().serves_client() {
            longest.min(OUTAGE_WAIT)
        } else {
            longest
        }
    }

    fn unanswered(&self) -> storage::Error {
        storage::Error::Store(store::Error::unanswered(Operation::Get, &self.key()))
    }

    /// Reads the journal that a version names, *and then* the manifest (I-21), until both belong together.
    async fn load_from(&self, mut version: Option<Arc<ManifestVersion>>) -> StorageResult<()> {
        let sent = Ticket::take();
        let age = Stopwatch::start(&self.shared.clock);
        for _ in 0..VERSIONS_MAX {
            let read = self.journal.read(version.as_deref()).await?;
            let requested = Ticket::take();
            // The owner need not load the manifest: another process must write a release into the journal before it
            // appends.
            let owned = self.known().filter(|known| self.journal.is_own(&known.doc));
            let needs_manifest = owned.is_none() || read.is_none() || self.newest.is_in_doubt();
            version = if needs_manifest {
                self.load_manifest(version).await?
            } else {
                owned
            };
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
            self.newest.set_age(age);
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
        let read = || {
            reload(
                &*self.shared.store,
                &self.identity,
                &self.manifest_key,
                last.as_ref().map(|last| &last.etag),
            )
        };
        let sent = monotonic();
        let loaded: Reloaded<Manifest> = hedged(self.shared.latency.hedge_after(), read).await?;
        *self.load_time.lock() = monotonic().saturating_duration_since(sent);
        count_cache("manifest", matches!(loaded, Reloaded::Unchanged));
        let Reloaded::Current(found) = loaded else {
            return Ok(last);
        };
        self.spare.clear();
        if let Some(before) = before {
            self.newest
                .forget_if_lost(&before.doc, found.as_ref().map(|found| &found.doc));
        }
        Ok(found.map(|found| Arc::new(self.accept(found))))
    }

    /// Prepares a version that another process has written for a long stay in memory.
    fn accept(&self, mut found: ManifestVersion) -> ManifestVersion {
        // A feed's collector commits only to save its position, and must not count as a competing writer.
        let has_its_records =
            |known: Arc<ManifestVersion>| known.doc.log.next_seq_num >= found.doc.log.next_seq_num;
        if !self.known().is_some_and(has_its_records) {
            self.is_last_writer.store(false, Ordering::Relaxed);
        }
        if found.doc.header.membership().is_none() || !self.known().is_some_and(has_its_records) {
            self.journal.note_change_by_other(&found.doc);
        }
        found.doc.tail.detach();
        found
    }

    /// Begins the next version. After a commit to a journal, this does not copy the whole tail.
    pub(crate) fn draft(&self, base: &Manifest) -> Draft {
        Draft::of(base, self.spare.copy_of(&base.tail))
    }

    /// Like [`Tail::bytes`], but faster for a tail that was made from the known version.
    pub(crate) fn tail_bytes(&self, tail: &Tail) -> usize {
        self.newest.tail_bytes(tail)
    }

    /// Takes a version that an append has replaced, to make the next one of it.
    pub(crate) fn recycle(&self, replaced: Arc<ManifestVersion>) {
        // Only a commit to a journal leaves the version number as it is.
        if self
            .known()
            .is_some_and(|known| known.doc.header.version == replaced.doc.header.version)
        {
            self.spare.keep(replaced);
        }
    }

    /// Waits until no other task of this process commits the stream. Tasks get the lock in order of arrival, so that appends do
    /// not starve other changes.
    pub(crate) async fn lock(&self, deadline: Deadline) -> StorageResult<CommitLock<'_>> {
        self.in_time(deadline, CommitLock::acquire(self).map(Ok))
            .await
    }

    /// Changes a live stream: commits what `change` makes of a version, and starts over while other writers come first.
    /// `change` returns `None` if there is nothing to change.
    pub(crate) async fn update(
        &self,
        purpose: Purpose,
        mut start: Start,
        change: impl FnMut(&Manifest) -> Option<Manifest>,
    ) -> Result<Updated> {
        if Priority::of_task().serves_client() && self.may_be_far_behind() {
            start = Start::Current;
        }
        // Background work waits for a throttling store before it takes the lock, and before its deadline begins.
        if start == Start::Current && !Priority::of_task().serves_client() {
            self.load().await?;
            start = Start::Known;
        }
        let mut markers = KeptMarkers::default();
        let updating = self.lock_and_update(purpose, start, &mut markers, change);
        let updated = Priority::under_lock(updating).await;
        markers.discard_unused(&self.shared);
        updated
    }

    async fn lock_and_update(
        &self,
        purpose: Purpose,
        start: Start,
        markers: &mut KeptMarkers,
        mut change: impl FnMut(&Manifest) -> Option<Manifest>,
    ) -> Result<Updated> {
        let deadline = self.shared.deadline();
        let lock = self.lock(deadline).await?;
        if start == Start::Current {
            self.load().await?;
        }
        let mut lost_races = LostRaces::new();
        loop {
            let mut base = self.known_live()?;
            if keeps_journal(purpose, &base.doc) {
                // Without the records of the journal, which remain there.
                let stored = load::<Manifest>(&*self.shared.store, &self.identity);
                let stored = self
                    .in_time(deadline, stored)
                    .await?
                    .filter(|stored| stored.doc.header.is_live());
                let mut stored = stored.ok_or(Error::NoStream)?;
                stored.doc.tail.detach();
                base = Arc::new(stored);
            }
            let Some(mut next) = change(&base.doc).map(Draft::from) else {
                return Ok(Updated::Unchanged(base));
            };
            let attempt = Change {
                purpose,
                base: Some(&base),
                next: &mut next,
                deadline,
            };
            match lock.commit(attempt, markers).await?.attempt() {
                Attempt::Committed => return Ok(Updated::Changed(next.into_manifest())),
                Attempt::Conflict if deadline.has_passed() => return Err(Error::OTHERS_CAME_FIRST),
                Attempt::Conflict => lost_races.count(self),
            }
        }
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
        self.manifest_key.clone()
    }
}
