//! The handle of a stream: what the service and the sweeper can do with it.
//!
//! A process has one [`Stream`] for each stream in use, so that all requests share its cached manifest, its queue of appends
//! and its poller. The handle joins the parts that do the work: `versions/`, `append/` and `read/`.
//!
//! Other processes can change or delete the stream at any time. So the *known* version, which is the cached one, may be
//! outdated. A response that must reflect all acknowledged appends needs the *current* version from [`Stream::refresh`] (I-7).

pub(super) mod follow;
pub(super) mod owner_hints;
pub(super) mod pollers;
pub(crate) mod reader;
pub(crate) mod registry;
pub(super) mod settle;
#[cfg(test)]
mod tests;
pub(super) mod workers;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;

use crate::engine::append::{
    self, ChunkCopier, FirstBatch, Queue, ReorderBuffer, Session, Submitted, Writable,
};
use crate::engine::error::{Error, Result};
use crate::engine::query::Indexer;
use crate::engine::read::held::{HeldRange, HeldRecord, first_arrived_after, read_held};
use crate::engine::read::records::{Batch, RecordLoader};
use crate::engine::read::retry::ReadRetries;
use crate::engine::shared::Shared;
use crate::engine::stream::follow::{Follow, SharedPoller};
use crate::engine::stream::owner_hints::LastHint;
use crate::engine::stream::workers::Workers;
use crate::engine::versions::due_markers::KeptMarkers;
use crate::engine::versions::due_markers::put_marker;
use crate::engine::versions::{
    Attempt, Change, ManifestVersion, OnResize, Purpose, Start, Updated, Versions,
};
use crate::runtime::memory::{Held, Share};
use crate::runtime::reserve::Loan;
use crate::storage::format::amount::Amount;
use crate::storage::format::due_marker::DueMarker;
use crate::storage::format::identity::Identity;
use crate::storage::format::index::Ref;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::spare_chunks;
use crate::storage::frame::Place;
use crate::storage::header_fields::feed_role::{FeedRole, Membership};
use crate::storage::key;
use crate::types::error::describe;
use crate::types::id::{Incarnation, ObjectId};
use crate::types::limits::{BATCH_METERED_BYTES_MAX, REQUEST_BODY_BYTES_MAX, REQUEST_DELAY_MS_MAX};
use crate::types::overload::NO_MEMORY_FOR_READ;
use crate::types::record::{AppendAck, AppendInput, ReadLimits, ReadRequest};
use crate::types::time::Deadline;
use crate::{storage, store};

/// Time between the end of an incarnation and the final visit to it, which removes uploads that arrived late.
const FINAL_VISIT_AFTER_MS: u64 = REQUEST_DELAY_MS_MAX;

/// Handle of a stream, which need not exist.
#[derive(Debug)]
pub struct Stream {
    /// Identity of the stream.
    pub(crate) identity: Identity,
    /// The stream's share of the memory budget, for its appends and for the data that its followers share.
    pub(crate) memory: Share,
    /// The fingerprint of the encryption key that this process has last found to be the stream's. Only the service uses it.
    pub(crate) known_key: Mutex<Option<[u8; 32]>>,
    pub(super) versions: Arc<Versions>,
    pub(super) workers: Arc<Workers>,
    reorder_buffer: ReorderBuffer,
    queue: Queue,
    poller: SharedPoller,
    last_hint: LastHint,
}

impl Writable for Stream {
    fn versions(&self) -> &Versions {
        &self.versions
    }

    fn queue(&self) -> &Queue {
        &self.queue
    }

    fn indexer(&self) -> &Arc<Indexer> {
        &self.workers.indexer
    }
}

impl Stream {
    fn new(
        shared: Arc<Shared>,
        workers: Arc<Workers>,
        identity: Identity,
        on_resize: OnResize,
    ) -> Self {
        let memory = shared.options.memory.share();
        let versions = Versions::new(shared, identity.clone(), on_resize);
        Self {
            identity,
            memory,
            known_key: Mutex::default(),
            versions,
            workers,
            reorder_buffer: ReorderBuffer::default(),
            queue: Queue::default(),
            poller: SharedPoller::default(),
            last_hint: LastHint::default(),
        }
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.versions.shared
    }

    /// The newest version that this process has seen. It may be old.
    #[must_use]
    pub fn known(&self) -> Option<Arc<ManifestVersion>> {
        self.versions.known()
    }

    /// The known version of a live stream.
    pub(crate) fn known_live(&self) -> Result<Arc<ManifestVersion>> {
        self.versions.known_live()
    }

    /// Whether the known version, or its absence, was current at most `time` ago.
    pub(crate) fn is_known_within(&self, time: Duration) -> bool {
        self.versions.is_known_within(time)
    }

    /// Whether the store has responded to a poll, a load or a commit of this stream at most `time` ago.
    pub(crate) fn is_polled_within(&self, time: Duration) -> bool {
        self.is_known_within(time) || self.poller.has_succeeded_within(time)
    }

    /// Loads the current version, or `None` if the stream was never created, by a request sent after this call (I-7).
    pub async fn refresh(&self) -> Result<Option<Arc<ManifestVersion>>> {
        self.versions.refresh().await
    }

    /// Like [`Stream::refresh`], but fails unless the stream is live.
    pub async fn refresh_live(&self) -> Result<Arc<ManifestVersion>> {
        self.versions.refresh_live().await
    }

    /// Like [`Stream::refresh_live`], but needs no request if the known version was current less than `max_age` ago.
    pub(crate) async fn live_within(&self, max_age: Duration) -> Result<Arc<ManifestVersion>> {
        self.versions.live_within(max_age).await
    }

    /// Like [`Stream::refresh`], but also loads the manifest if this process alone appends to the stream. A sweeper may have
    /// replaced objects that the known one names.
    pub async fn reload(&self) -> Result<Option<Arc<ManifestVersion>>> {
        self.versions.reload().await
    }

    /// The version with which a read continues after an object of the `outdated` one was missing: see
    /// [`ReadRetries::next_version`].
    pub(crate) async fn next_version(
        &self,
        retries: &mut ReadRetries,
        outdated: &ManifestVersion,
        id: ObjectId,
    ) -> Result<Arc<ManifestVersion>> {
        retries.next_version(&self.versions, outdated, id).await
    }

    /// Begins to follow the stream.
    #[must_use]
    pub(crate) fn follow(self: &Arc<Self>) -> Follow {
        self.poller.follow(self)
    }

    /// Commits `next` over the version it was made from.
    pub(crate) async fn commit(
        &self,
        base: Option<&ManifestVersion>,
        next: &Manifest,
        deadline: Deadline,
    ) -> std::result::Result<Attempt, storage::Error> {
        let change = Change {
            purpose: Purpose::Other,
            base,
            next: &mut next.clone().into(),
            deadline,
        };
        let lock = self.versions.lock(deadline).await?;
        let mut markers = KeptMarkers::default();
        let outcome = lock.commit(change, &mut markers).await;
        markers.discard_unused(self.shared());
        Ok(outcome?.attempt())
    }

    /// Adds a batch to the manifest that will create the stream, if it fits and is accepted. The acknowledgement is valid once
    /// that manifest is committed.
    pub(crate) fn add_first_batch(
        &self,
        first: &mut Manifest,
        input: Arc<AppendInput>,
    ) -> FirstBatch {
        append::add_first_batch(self.shared(), first, input)
    }

    /// Commits the first manifest of an incarnation.
    pub(crate) async fn create(
        &self,
        tombstone: Option<&ManifestVersion>,
        first: &Manifest,
        deadline: Deadline,
    ) -> std::result::Result<Attempt, storage::Error> {
        append::commit_first(&self.versions, tombstone, first, deadline).await
    }

    /// Changes a live stream: commits what `change` makes of the current version, and starts over while other writers
    /// come first. `change` returns `None` if there is nothing to change.
    pub async fn update(
        &self,
        change: impl FnMut(&Manifest) -> Option<Manifest>,
    ) -> Result<Updated> {
        self.versions
            .update(Purpose::Other, Start::Current, change)
            .await
    }

    /// Like [`Stream::update`], but a stream that was in the express store returns there, where followers poll it more
    /// often. That takes a second commit, because the change must survive the loss of that store.
    pub(crate) async fn update_keeping_place(
        &self,
        mut change: impl FnMut(&Manifest) -> Option<Manifest>,
    ) -> Result<Updated> {
        let mut place = Place::Main;
        let noting_place = |now: &Manifest| {
            place = now.place;
            change(now)
        };
        let updated = Box::pin(self.update(noting_place)).await?;
        let move_back = |now: &Manifest| {
            let mut next = now.next();
            self.choose_place(&mut next);
            (next.place != now.place).then_some(next)
        };
        if place == Place::Express
            && matches!(updated, Updated::Changed(_))
            && let Err(error) = self.update_known(move_back).boxed().await
        {
            tracing::debug!(
                error = describe(&error),
                "the stream returns to the express store only with its next append"
            );
        }
        Ok(updated)
    }

    /// Like [`Stream::update`], but tries to replace the known version first.
    pub(crate) async fn update_known(
        &self,
        change: impl FnMut(&Manifest) -> Option<Manifest>,
    ) -> Result<Updated> {
        self.versions
            .update(Purpose::Other, Start::Known, change)
            .await
    }

    /// Like [`Stream::update_known`], for changes that leave the records and the state of the stream as they are. They do not
    /// disturb a server that appends to the stream, and `change` may get a manifest without the newest records.
    pub async fn update_stored(
        &self,
        change: impl FnMut(&Manifest) -> Option<Manifest>,
    ) -> Result<Updated> {
        self.versions
            .update(Purpose::Maintenance, Start::Known, change)
            .await
    }

    /// Like [`Stream::update_stored`], for the position in a feed. The stream also stays in the express store.
    pub(crate) async fn update_membership(
        &self,
        mut change: impl FnMut(&Manifest) -> Option<Membership>,
    ) -> Result<Updated> {
        let change = |now: &Manifest| {
            let member = change(now)?;
            let mut next = Manifest {
                place: now.place,
                ..now.next()
            };
            next.header.set_feed_role(Some(FeedRole::Member(member)));
            Some(next)
        };
        self.versions
            .update(Purpose::Position, Start::Known, change)
            .await
    }

    /// Detaches the stream from a journal that has ended, so that readers need its manifest only. Settling a journal misses the
    /// streams that have no records in it.
    pub(crate) async fn leave_ended_journal(&self) -> Result<()> {
        let leave = |now: &Manifest| self.versions.names_ended_journal(now).then(|| now.next());
        match self.update(leave).await {
            Ok(_) | Err(Error::NoStream) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Commits a batch whole or not at all. If it was made for an incarnation of the stream, it is committed to no other one.
    pub async fn append(
        self: &Arc<Self>,
        input: Arc<AppendInput>,
        incarnation: Option<Incarnation>,
    ) -> Result<AppendAck> {
        self.append_until(self.shared().deadline(), input, incarnation)
            .await
    }

    /// Like [`Stream::append`], but with the deadline of a request that has already used some of its time.
    pub(crate) async fn append_until(
        self: &Arc<Self>,
        deadline: Deadline,
        input: Arc<AppendInput>,
        incarnation: Option<Incarnation>,
    ) -> Result<AppendAck> {
        let session = incarnation.map(Session::begin);
        let submitted = self.queue.push(input, session, None, deadline)?;
        let scheduler = &self.workers.scheduler;
        scheduler.write_until(self, submitted.outcome()).await
    }

    /// Like [`Stream::append_until`], but a batch that has overtaken an earlier one of its producer waits briefly for it.
    pub(crate) async fn append_in_order(
        self: &Arc<Self>,
        deadline: Deadline,
        input: Arc<AppendInput>,
    ) -> Result<AppendAck> {
        let conditions = input.conditions.as_deref();
        match conditions.and_then(|conditions| conditions.producer.as_ref()) {
            Some(producer) => {
                let buffer = &self.reorder_buffer;
                // Boxed, so that appends without a producer do not pay for the size of this future.
                append::append_in_order(
                    self,
                    &self.workers.scheduler,
                    buffer,
                    producer,
                    &input,
                    deadline,
                )
                .boxed()
                .await
            }
            None => self.append_until(deadline, input, None).await,
        }
    }

    /// Queues a batch behind those submitted before it. The memory is released once the batch is answered.
    pub(crate) fn submit(
        self: &Arc<Self>,
        input: Arc<AppendInput>,
        session: Option<Arc<Session>>,
        memory: Option<Held>,
    ) -> Result<Submitted> {
        let submitted = self
            .queue
            .push(input, session, memory, self.shared().deadline())?;
        self.workers.scheduler.write_in_background(self);
        Ok(submitted)
    }

    /// Whether the write window and the memory budget have room for an input beyond the limit of its session.
    pub(crate) fn has_room_in_window(&self) -> bool {
        self.queue.window().has_room() && self.memory.has_spare(REQUEST_BODY_BYTES_MAX)
    }

    /// Copies whole chunks of `source` into an incarnation of this stream that is empty and being created: those before
    /// `end`, up to the last one that is large enough. Yields the sequence number after the last copied record, or `None` if
    /// the creation has ended. The source may change or be deleted meanwhile; if it is trimmed, fewer chunks are copied.
    pub(crate) async fn copy_chunks(
        &self,
        into: Incarnation,
        source: &Stream,
        version: &Arc<ManifestVersion>,
        end: u64,
    ) -> Result<Option<u64>> {
        ChunkCopier {
            source: &source.versions,
            target: &self.versions,
            into,
        }
        .copy(version, end)
        .await
    }

    /// Uploads an object, and commits the manifest that `change` makes to name it. `change` returns `None` if the stream
    /// must stay as it is; the sweeper then removes the object.
    pub(crate) async fn commit_side_object(
        &self,
        bytes: &Bytes,
        change: impl FnMut(&Manifest, Ref) -> Option<Manifest>,
    ) -> Result<Updated> {
        append::commit_side_object(&self.versions, bytes, change).await
    }

    /// Loads a side object that this manifest names.
    pub(crate) async fn load_side_object(&self, manifest: &Manifest, object: Ref) -> Result<Bytes> {
        RecordLoader::of(&self.versions)
            .load_side_object(manifest, object)
            .await
    }

    /// Sequence number at which a read begins, or [`Error::BeyondTail`].
    pub(crate) async fn resolve_start(
        &self,
        version: &Arc<ManifestVersion>,
        request: &ReadRequest,
    ) -> Result<u64> {
        RecordLoader::of(&self.versions)
            .resolve_start(version, request)
            .await
    }

    /// One batch of records of this version, from `from` on. It stops before `metered_bytes_max` unless its first record
    /// alone is larger. It also stops before damaged records, and fails if it would begin with them.
    pub async fn read_batch(
        &self,
        version: &Arc<ManifestVersion>,
        from: u64,
        limits: ReadLimits,
        metered_bytes_max: u64,
    ) -> Result<Batch> {
        RecordLoader::of(&self.versions)
            .read_batch(version, from, limits, metered_bytes_max)
            .await
    }

    /// Like [`Stream::read_batch`], for a caller that does not read on: see [`RecordLoader::read_sample`].
    pub(crate) async fn read_sample(
        &self,
        version: &Arc<ManifestVersion>,
        from: u64,
        limits: ReadLimits,
        metered_bytes_max: u64,
    ) -> Result<Batch> {
        RecordLoader::of(&self.versions)
            .read_sample(version, from, limits, metered_bytes_max)
            .await
    }

    /// Reserves memory for a [`Stream::read_sample`] that an append needs, and for a copy of its records. The append holds the
    /// memory of its body, so the loan may come from the reserve. Its holder must not wait for more memory.
    pub(crate) async fn hold_read(
        &self,
        manifest: &Manifest,
        from: u64,
        deadline: Deadline,
    ) -> Result<Loan> {
        let refs = manifest.refs().filter(|it| it.end_seq() > from);
        let stored: u64 = refs.map(|it| it.metered_bytes).sum();
        // A read loads the block of its first record, and a batch after it.
        let loaded = stored.min(2 * BATCH_METERED_BYTES_MAX);
        let bytes = usize::try_from(2 * loaded).unwrap_or(usize::MAX);
        let loan = self.shared().hold_load(bytes, deadline.remaining()).await;
        loan.map_err(|_out_of_memory| Error::Overloaded(NO_MEMORY_FOR_READ))
    }

    /// Reads records with their arrival times, also trimmed and expired ones: see [`read_held`].
    pub(crate) async fn read_held(
        &self,
        manifest: &Manifest,
        wanted: HeldRange,
        missing: Option<ObjectId>,
    ) -> Result<Vec<HeldRecord>> {
        read_held(&self.versions, manifest, wanted, missing).await
    }

    /// Arrival time of a record; `None` if the version does not hold it.
    pub(crate) async fn arrival_ms(
        &self,
        manifest: &Manifest,
        seq_num: u64,
    ) -> Result<Option<u64>> {
        if !(manifest.first_held()..manifest.log.next_seq_num).contains(&seq_num) {
            return Ok(None);
        }
        let wanted = HeldRange {
            from: seq_num,
            until_ms: u64::MAX,
            amount: Amount { count: 1, bytes: 1 },
        };
        let held = self.read_held(manifest, wanted, None).await?;
        Ok(held.first().map(|first| first.at_ms))
    }

    /// Position of the first record of a version that has arrived after a time, or its tail.
    pub(crate) async fn first_arrived_after(&self, manifest: &Manifest, at_ms: u64) -> Result<u64> {
        first_arrived_after(&self.versions, manifest, at_ms).await
    }

    /// Asks the sweeper to visit an incarnation, not before `at_ms`. Returns the key of the due marker.
    pub(crate) async fn schedule_visit(
        &self,
        incarnation: Incarnation,
        at_ms: u64,
    ) -> store::Result<String> {
        put_marker(
            self.shared(),
            &DueMarker::stream(&self.identity, incarnation, false),
            at_ms,
        )
        .await
    }

    /// Like [`Stream::schedule_visit`], for a live version. The marker is urgent if that version has chunks to copy.
    pub(crate) async fn schedule_visit_of(
        &self,
        version: &Manifest,
        at_ms: u64,
    ) -> store::Result<String> {
        let incarnation = version.header.incarnation;
        if version.maintenance.copy.is_none() || version.refs().next().is_none() {
            return self.schedule_visit(incarnation, at_ms).await;
        }
        let key = key::due_urgent(at_ms, &version.hash, incarnation);
        self.put_marker_under(key, incarnation).await
    }

    /// Asks the sweeper to search an incarnation for orphans, not before `at_ms`. Returns the key of the marker.
    pub(crate) async fn schedule_search(
        &self,
        incarnation: Incarnation,
        at_ms: u64,
    ) -> store::Result<String> {
        let key = key::due_search(at_ms, &self.identity.hash(), incarnation);
        self.put_marker_under(key, incarnation).await
    }

    async fn put_marker_under(
        &self,
        key: String,
        incarnation: Incarnation,
    ) -> store::Result<String> {
        let marker = DueMarker::stream(&self.identity, incarnation, false);
        self.shared().store.put(&key, marker.encode()).await?;
        Ok(key)
    }

    /// Asks the sweeper for a last visit to an incarnation that ends now.
    pub(crate) async fn schedule_final_visit(
        &self,
        incarnation: Incarnation,
    ) -> store::Result<String> {
        let at_ms = self
            .shared()
            .clock
            .now_ms()
            .saturating_add(FINAL_VISIT_AFTER_MS);
        put_marker(
            self.shared(),
            &DueMarker::stream(&self.identity, incarnation, true),
            at_ms,
        )
        .await
    }

    /// Asks the sweeper to remove the objects of an incarnation that is about to end. If it never had any, the final visit
    /// is enough, unless a spare chunk may have records that are trimmed or expire before.
    pub(crate) async fn schedule_removal(&self, incarnation: Incarnation) -> store::Result<String> {
        let known = self
            .known()
            .filter(|known| known.doc.header.incarnation == incarnation);
        let now_ms = self.shared().clock.now_ms();
        let limits = &self.shared().options.manifest_limits;
        let needs_visit = known.is_some_and(|known| {
            known.doc.may_have_chunks()
                || spare_chunks::needs_search(&known.doc, now_ms + FINAL_VISIT_AFTER_MS, limits)
        });
        if needs_visit {
            self.schedule_visit(incarnation, now_ms).await
        } else {
            self.schedule_final_visit(incarnation).await
        }
    }

    /// Places a version in the express store if the stream has that storage class. Creations and appends do this themselves.
    pub(crate) fn choose_place(&self, next: &mut Manifest) {
        if self.shared().places.is_express(next) {
            next.set_express();
        }
    }

    /// Removes what earlier versions of the manifest have left in the express store.
    pub(crate) async fn remove_outdated_versions(&self, manifest: &Manifest) -> store::Result<()> {
        self.shared()
            .places
            .remove_outdated(manifest, None, self.shared().clock.now_ms())
            .await
            .map(drop)
    }

    /// Like [`Stream::remove_outdated_versions`]. Returns when the next of the remaining versions can be removed.
    pub(crate) async fn remove_versions_before(
        &self,
        version: &ManifestVersion,
    ) -> store::Result<Option<u64>> {
        let Shared {
            places, context, ..
        } = self.shared();
        places
            .remove_outdated(&version.doc, Some(&version.etag), context.clock.now_ms())
            .await
    }

    /// Loads the stream, unless it is known well enough to find its owner.
    pub(crate) async fn refresh_owner(&self) -> Result<()> {
        if !self.versions.is_owner_known() {
            self.refresh().await?;
        }
        Ok(())
    }

    /// URL of the server whose journal has the newest records of the known version, if it is another server.
    #[must_use]
    pub(crate) fn owner_address(&self) -> Option<String> {
        self.versions.owner_address()
    }

    /// Whether no other process has changed the stream in the last minute, as far as known.
    #[must_use]
    pub(crate) fn is_alone(&self) -> bool {
        self.versions.is_alone()
    }
}
