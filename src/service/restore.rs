//! Creates basins, buckets and streams from a backup.
//!
//! Each gets a new incarnation, so nothing that is pending for the former one can touch it. A stream appears whole, with one
//! commit. Its chunks are uploaded before that, but after its catalog entry: from then on, the sweeper removes them only after
//! a tombstone has made that commit impossible (I-5).

use std::sync::Arc;

use bytes::Bytes;

use crate::engine::{self, Attempt, ManifestVersion, Stream};
use crate::runtime::freeze::Stopwatch;
use crate::service::context::Context;
use crate::service::feed::Feeds;
use crate::service::lifecycle::Lifecycle;
use crate::service::lifecycle::container::{ContainerRecord, Containers};
use crate::service::lifecycle::create::PendingStream;
use crate::storage::cas::header::State;
use crate::storage::format::feed::position::{returned_records, returning_member};
use crate::storage::format::index::{Page, Ref, Target};
use crate::storage::format::{
    backup, basin::BasinRecord, bucket::BucketRecord, expiry::next_visit_ms, manifest::Manifest,
};
use crate::storage::header::DocumentHeader;
use crate::storage::header_fields::event_index::EventIndex;
use crate::storage::header_fields::feed_role::{FeedCoverage, FeedRole, Membership};
use crate::storage::{self, key};
use crate::store::BoxedError;
use crate::types::id::{Incarnation, ObjectId};
use crate::types::name::ContainerName;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// Longest time until the sweeper cleans up after an interruption.
const FIRST_VISIT_MS_MAX: u64 = 30 * DAY_MS;
/// The slowest upload rate at which a restore finishes before the sweeper first visits the restored stream.
const BYTES_PER_MS_MIN: u64 = 1_000;

/// Creates basins and buckets from a backup.
#[derive(Clone, Copy)]
pub(crate) struct Restore<'a> {
    pub(super) context: &'a Context,
    pub(super) containers: &'a Containers,
    pub(super) lifecycle: &'a Lifecycle,
    pub(super) feeds: &'a Feeds,
}

impl Restore<'_> {
    /// Creates a basin like the saved one, unless the name is in use. Yields the basin that has the name.
    pub(crate) async fn restore_basin(
        self,
        saved: &BasinRecord,
    ) -> Result<BasinRecord, BoxedError> {
        let incarnation = Incarnation::fresh();
        let entry = key::basin_entry(&saved.name, incarnation);
        self.context.store().put(&entry, Bytes::new()).await?;
        let basin = self
            .restore_record(&saved.name, saved, || incarnation)
            .await?;
        if basin.header.incarnation != incarnation {
            self.context.remove_unused(&entry).await;
        }
        Ok(basin)
    }

    /// Creates a bucket like the saved one, unless the name is in use. Yields the bucket that has the name.
    pub(crate) async fn restore_bucket(
        self,
        saved: &BucketRecord,
    ) -> Result<BucketRecord, BoxedError> {
        Ok(self
            .restore_record(&saved.name, saved, Incarnation::fresh)
            .await?)
    }

    /// Commits a saved record, unless the name is in use. Yields the record that has the name. Each attempt calls `incarnation`.
    async fn restore_record<C: ContainerRecord>(
        self,
        name: &C::Id,
        saved: &C,
        incarnation: impl Fn() -> Incarnation + Sync,
    ) -> Result<C, C::Error> {
        let create = |current: Option<&C>| {
            let current = current.map(C::header);
            if current.is_some_and(|current| current.state != State::Tombstone) {
                return Ok(None);
            }
            let header = DocumentHeader::of_new_incarnation(current, incarnation(), State::Live)
                .with_protection_of(saved.header());
            Ok(Some(saved.clone().with_header(header)))
        };
        self.containers.change_container(name, create).await
    }
}

/// The records that a restored stream will get.
#[derive(Clone, Copy)]
pub(crate) struct RestoredContent<'a> {
    pub(crate) saved: &'a Manifest,
    /// Metered size of the records that follow the saved ones, in chunks which the caller adds before the commit.
    pub(crate) later_bytes: u64,
}

/// A stream that is being restored. It has its catalog entry, and waits for its chunks and its first commit.
pub(crate) struct Restoration<'a> {
    restore: Restore<'a>,
    tombstone: Option<Arc<ManifestVersion>>,
    pending: PendingStream<'a>,
}

impl<'a> Restoration<'a> {
    /// Writes the due marker and the catalog entry. `current` is the stream as it was just loaded. Yields `None` if the restore must
    /// start over.
    pub(crate) async fn begin(
        restore: Restore<'a>,
        container: &ContainerName,
        stream: &'a Stream,
        current: Option<Arc<ManifestVersion>>,
        content: RestoredContent<'_>,
    ) -> Result<Option<Self>, BoxedError> {
        let tombstone = current.as_ref().map(|current| &current.doc);
        if tombstone.is_some_and(|current| current.header.state != State::Tombstone) {
            return Ok(None);
        }
        let mut manifest = successor(content, stream, tombstone);
        let now_ms = restore.context.now_ms();
        let bytes = content.saved.metered_bytes() + content.later_bytes;
        let uploaded_ms = now_ms + DAY_MS + bytes / BYTES_PER_MS_MIN;
        let visit_ms = next_visit_ms(&manifest, now_ms)
            .min(now_ms + FIRST_VISIT_MS_MAX)
            .max(uploaded_ms);
        let step = Stopwatch::start(restore.context.engine.clock());
        manifest.due_marker = stream
            .schedule_visit(manifest.header.incarnation, visit_ms)
            .await?;
        restore.lifecycle.remove_entry(stream, tombstone).await?;
        if step.is_overdue() {
            return Ok(None);
        }
        let pending = PendingStream::new(restore.lifecycle, stream, manifest);
        let mut restoration = Self {
            restore,
            tombstone: current,
            pending,
        };
        match restoration.list(container).await {
            Ok(true) if !step.is_overdue() => Ok(Some(restoration)),
            refused => {
                restoration.abandon().await;
                refused.map(|_| None)
            }
        }
    }

    /// Adds the catalog entry, and then checks that the basin or bucket accepts streams (I-10). Joins its feed.
    async fn list(&mut self, container: &ContainerName) -> Result<bool, BoxedError> {
        if let Some(note) = self.note() {
            self.put(note, Bytes::new()).await?;
        }
        self.check_time(self.pending.entry_key.clone())?;
        let Restore { context, feeds, .. } = self.restore;
        let pending = &mut self.pending;
        context
            .store()
            .create(&pending.entry_key, Bytes::new())
            .await?;
        let is_accepted = match container {
            ContainerName::Basin(name) => {
                feeds
                    .try_admit::<BasinRecord, BoxedError>(name, pending)
                    .await?
            }
            ContainerName::Bucket(name) => {
                feeds
                    .try_admit::<BucketRecord, BoxedError>(name, pending)
                    .await?
            }
        };
        let manifest = &mut self.pending.manifest;
        if let Some(new) = manifest.header.membership() {
            let member = returning_member(manifest, new.feed.clone(), new.created_ms);
            manifest
                .header
                .set_feed_role(Some(FeedRole::Member(member)));
        }
        Ok(is_accepted)
    }

    /// Records in the manifest which restored records the container's feed may already have delivered.
    pub(crate) fn note_repeats(&mut self, shown: FeedCoverage) {
        let manifest = &mut self.pending.manifest;
        if let Some(member) = manifest.header.membership() {
            let member = Membership {
                repeats: returned_records(manifest, shown),
                ..member.clone()
            };
            manifest
                .header
                .set_feed_role(Some(FeedRole::Member(member)));
        }
    }

    /// The manifest to commit. It still names all chunks directly, without index pages.
    pub(crate) fn manifest(&self) -> &Manifest {
        &self.pending.manifest
    }

    /// The manifest to commit, for replacing refs to damaged chunks, and for adding later records.
    pub(crate) fn manifest_mut(&mut self) -> &mut Manifest {
        &mut self.pending.manifest
    }

    /// Uploads a chunk of the saved manifest.
    pub(crate) async fn put_chunk(&self, chunk: Ref, bytes: Bytes) -> Result<(), storage::Error> {
        let Manifest { hash, header, .. } = &self.pending.manifest;
        let class = self.pending.manifest.data_class();
        let key = key::chunk(class, hash, header.incarnation, chunk.id);
        self.put(key, bytes).await
    }

    /// Commits the stream, after all chunks were uploaded. Yields `None` if another writer came first.
    pub(crate) async fn commit(mut self) -> engine::Result<Option<Manifest>> {
        let committed = async {
            self.pending.manifest.levels = self.put_index().await?;
            self.check_time(key::manifest(&self.pending.manifest.hash))?;
            let base = self.tombstone.as_deref();
            let deadline = self.restore.context.deadline();
            let stream = self.pending.stream;
            stream.commit(base, &self.pending.manifest, deadline).await
        };
        let outcome = committed.await;
        if self.pending.conclude(outcome).await? == Attempt::Conflict {
            return Ok(None);
        }
        if let Some(note) = self.note() {
            self.restore.context.remove_unused(&note).await;
        }
        if self.pending.manifest.header.event_index().is_some() {
            engine::StreamIndex(self.pending.stream)
                .note_events(&self.pending.manifest)
                .await;
        }
        Ok(Some(self.pending.manifest))
    }

    /// Removes the catalog entry. The due marker leads the sweeper to the uploads.
    pub(crate) async fn abandon(self) {
        self.pending.abandon().await;
    }

    /// Uploads index pages for the chunk refs, and pages for those pages, until the manifest has space for new refs at
    /// each level of that tree.
    async fn put_index(&self) -> Result<Vec<Vec<Ref>>, storage::Error> {
        let limits = self.restore.context.engine.options().manifest_limits;
        let hash = &self.pending.manifest.hash;
        let incarnation = self.pending.manifest.header.incarnation;
        let mut levels = Vec::new();
        let mut refs = self.pending.manifest.levels.concat();
        let mut level = 0;
        while refs.len() > limits.refs_max / 2 {
            levels.push(refs.split_off(refs.len() - 1));
            for refs_of_page in std::mem::take(&mut refs).chunks(limits.page_refs_max) {
                let id = ObjectId::fresh();
                let page = Page {
                    incarnation,
                    level,
                    refs: refs_of_page.to_vec(),
                };
                self.put(key::page(hash, incarnation, id), page.encode())
                    .await?;
                refs.extend(Ref::over(id, level, refs_of_page));
            }
            level += 1;
        }
        levels.extend(Some(refs).filter(|refs| !refs.is_empty()));
        Ok(levels)
    }

    async fn put(&self, key: String, bytes: Bytes) -> Result<(), storage::Error> {
        self.check_time(key.clone())?;
        let written = self.restore.context.store().put(&key, bytes).await;
        written.map(drop).map_err(storage::Error::Store)
    }

    /// Fails once the stream's due marker is due: after the sweeper's visit, nothing would remove a further upload.
    fn check_time(&self, key: String) -> Result<(), storage::Error> {
        let is_due = key::visit_time_ms(&self.pending.manifest.due_marker)
            <= Some(self.restore.context.now_ms());
        if is_due {
            Err(storage::Error::Expired { key })
        } else {
            Ok(())
        }
    }

    fn note(&self) -> Option<String> {
        let Manifest { hash, header, .. } = &self.pending.manifest;
        key::restore_note(hash, header.incarnation)
    }
}

/// First version of a new incarnation with the content of a saved stream.
fn successor(
    content: RestoredContent<'_>,
    stream: &Stream,
    tombstone: Option<&Manifest>,
) -> Manifest {
    let saved = content.saved;
    let has_chunks = backup::chunks(saved).next().is_some() || content.later_bytes > 0;
    let mut entry = saved.catalog_entry(&stream.identity.name);
    let incarnation = if has_chunks {
        key::new_restored_incarnation()
    } else {
        key::new_inline_restored_incarnation()
    };
    entry.incarnation = incarnation.related_to(saved.header.incarnation);
    let Manifest {
        config,
        creation_digest,
        log,
        tail,
        levels,
        ..
    } = saved.clone();
    let new = Manifest::new(&stream.identity, tombstone, &entry, String::new());
    let mut next = Manifest {
        config,
        creation_digest,
        log,
        tail,
        levels,
        ..new
    };
    next.header
        .set_has_default_retention(saved.header.has_default_retention());
    // Backups leave out the event index, so the stream starts a new one, which is rebuilt from its records.
    next.header
        .set_event_index(saved.header.event_index().map(EventIndex::renewed));
    next.header.set_import_start(saved.header.import_start());
    if saved.header.has_events() && !next.header.has_events() {
        next.header.note_imported_events();
    }
    if saved.cipher.is_some() {
        next.header.set_origin(saved.header.origin());
    }
    let side_objects = next
        .log
        .durable
        .iter_mut()
        .flat_map(|durable| durable.objects_mut());
    for chunk in next.levels.iter_mut().flatten().chain(side_objects) {
        if let Target::Chunk { class, writer, .. } = &mut chunk.target {
            *class = saved.data_class();
            writer.get_or_insert(saved.header.incarnation);
            next.classes_used |= class.bit();
        }
    }
    next
}
