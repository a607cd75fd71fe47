//! Finds the objects of a live stream that no manifest refers to.
//!
//! Such an object is an orphan, or a writer has uploaded it and is about to commit it. Therefore the sweeper
//!
//! 1. lists the objects of the stream, and keeps as [`Candidates`] those that look unused and are older than the grace
//!    period,
//! 2. raises the collection epoch of the stream by a commit, whatever others commit meanwhile,
//! 3. removes the candidates that the manifest of exactly this commit does not refer to.
//!
//! A writer does not commit objects that it uploaded under an earlier collection epoch; it uploads them again. So a racing
//! writer either commits before step 2, and its object is kept, or can no longer commit that object (I-8, I-12).
//!
//! This module has steps 1 and 3, and its callers make the commit. If there are too many candidates, they repeat all three
//! steps, because a commit says nothing about objects that are listed after it.

use crate::storage::format::events::segment_set::SegmentKeys;
use crate::storage::format::events::state::StateKeys;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::spare_chunks;
use crate::storage::index_page::IndexWalk;
use crate::storage::key;
use crate::store::{Listed, Store};
use crate::sweeper::due_stream::DueStream;
use crate::sweeper::garbage::{self, GRACE_MS, UnusedObject};
use crate::sweeper::visit_work::VisitWork;
use crate::sweeper::{Result, Sweeper, report::Report};
use crate::types::id::ObjectId;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;
/// Time between two searches for orphans in a stream without chunks.
const SEARCH_WITHOUT_CHUNKS_MS: u64 = 180 * DAY_MS;
/// Number of candidates after which the listing of a short stream ends. All visits may hold as many at once.
const CANDIDATES_MIN: usize = 2_000;
/// Number of candidates after which the listing of the longest streams ends. Their listing is costly to repeat, and
/// their visits take turns.
const CANDIDATES_MAX: usize = 50_000;
/// Number of saved states that a search keeps for its caller, who otherwise lists them again.
const STATES_MAX: usize = 2_000;

/// The search for orphans that is part of a visit: its candidates, and the marker that repeats it after a crash.
pub(super) struct Orphans<'a> {
    due: &'a DueStream,
    candidates: Candidates,
    /// Key of the search marker that stays until the candidates are removed.
    marker: Option<String>,
}

impl<'a> Orphans<'a> {
    /// Lists the objects of the stream if a search is due. Otherwise there are no candidates.
    pub(super) async fn list_if_due(sweeper: &Sweeper, work: &mut VisitWork<'a>) -> Result<Self> {
        let VisitWork {
            due,
            base,
            started_ms,
            ..
        } = *work;
        let mut candidates = Candidates::default();
        if is_regular_search_due(sweeper, base, started_ms)
            || spare_chunks::needs_search(&work.newest.doc, started_ms, sweeper.manifest_limits())
        {
            let prefixes = sweeper.prefixes(base, due.incarnation);
            candidates =
                Candidates::list(&*due.store, &work.newest.doc, prefixes, started_ms).await?;
            work.progress.collected_ms = (!candidates.is_partial).then_some(started_ms);
            work.progress.is_unfinished |= candidates.is_partial;
            if let Some(reloaded) = due.reload().await? {
                work.newest = reloaded;
            }
        }
        Ok(Self {
            due,
            candidates,
            marker: None,
        })
    }

    /// Whether the listing has found candidates. Then the visit's commit must raise the collection epoch.
    pub(super) fn has_any(&self) -> bool {
        !self.candidates.objects.is_empty()
    }

    /// Takes the saved states of the stream, if the listing has found all of them.
    pub(super) fn take_states(&mut self) -> Option<Vec<Listed>> {
        self.candidates.states.take()
    }

    /// Adds the candidates to the report of a dry run.
    pub(super) fn count(&self, report: &mut Report) {
        self.candidates.count(report);
    }

    /// Writes search markers for the candidates, and for unused chunks that are too young to be candidates. They need
    /// these markers because the visit's commit notes the search as done before any orphan is removed.
    pub(super) async fn schedule_searches(&mut self, work: &VisitWork<'_>) -> Result<()> {
        let due = self.due;
        if let Some(at_ms) = self.candidates.young_until_ms
            && work.progress.collected_ms.is_some()
        {
            let at_ms = key::visit_not_before(at_ms);
            due.stream.schedule_search(due.incarnation, at_ms).await?;
        }
        if self.has_any() {
            self.marker = Some(due.schedule_search(work.started_ms).await?);
        }
        Ok(())
    }

    /// Removes the candidates that `committed` does not refer to, and then their search marker. That version must have
    /// raised the collection epoch.
    pub(super) async fn remove(&self, committed: &Manifest, report: &mut Report) -> Result<()> {
        if let Some(marker) = &self.marker {
            let store = &*self.due.store;
            self.candidates
                .remove_orphans(store, committed, report)
                .await?;
            store.delete(marker).await?;
        }
        Ok(())
    }
}

/// Whether the regular search for orphans is due. A stream without chunks seldom has any.
fn is_regular_search_due(sweeper: &Sweeper, manifest: &Manifest, now_ms: u64) -> bool {
    let since_ms = manifest
        .maintenance
        .collected_ms
        .max(manifest.created_at_ms);
    let wait_ms = if let Some(age_secs) = manifest.config.retention_policy.age_secs()
        && manifest.refs().any(|object| object.is_page())
    {
        // Writers leave the index pages that they replace. Those of a week could outweigh a short retention.
        let retention_ms = age_secs.saturating_mul(1_000);
        sweeper
            .options
            .collect_every_ms
            .min(retention_ms.max(DAY_MS))
    } else if manifest.may_have_chunks() {
        sweeper.options.collect_every_ms
    } else {
        SEARCH_WITHOUT_CHUNKS_MS
    };
    now_ms.saturating_sub(since_ms) >= wait_ms
}

/// The objects that a version of a stream refers to, directly or through index pages.
///
/// A stream can have millions, so this holds only half of each random id. A collision would keep an orphan.
struct NamedObjects<'a> {
    store: &'a dyn Store,
    version: &'a Manifest,
    /// Sorted, and loaded at the first use.
    ids: Option<Vec<u64>>,
}

impl<'a> NamedObjects<'a> {
    fn new(store: &'a dyn Store, version: &'a Manifest) -> Self {
        Self {
            store,
            version,
            ids: None,
        }
    }

    /// Whether the version has no use for an object. A segment is unused if it belongs to a former event index.
    async fn is_unused(&mut self, key: &str) -> Result<bool> {
        if SegmentKeys::is_of_former_index(self.version, key) {
            return Ok(true);
        }
        let Some(id) = key::object_id(key) else {
            return Ok(false);
        };
        let ids = match &self.ids {
            Some(ids) => ids,
            None => self.ids.insert(self.load().await?),
        };
        Ok(ids.binary_search(&shorten(id)).is_err())
    }

    async fn load(&self) -> Result<Vec<u64>> {
        let side_objects = self.version.side_objects();
        let mut ids: Vec<_> = side_objects.map(|object| shorten(object.id)).collect();
        let mut walk = IndexWalk::new(self.store, self.version, self.version.levels.concat());
        while let Some(object) = walk.next().await? {
            ids.push(shorten(object.id));
        }
        ids.sort_unstable();
        Ok(ids)
    }

    fn candidates_max(&self) -> usize {
        let count = self.ids.as_ref().map_or(0, Vec::len);
        count.clamp(CANDIDATES_MIN, CANDIDATES_MAX)
    }
}

fn shorten(id: ObjectId) -> u64 {
    let bytes = id.as_bytes().iter();
    bytes.fold(0, |short, byte| short.rotate_left(8) ^ u64::from(*byte))
}

/// What the listing of a stream has found.
#[derive(Debug, Default)]
pub(super) struct Candidates {
    /// Objects that are older than the grace period, and look unused.
    pub(super) objects: Vec<UnusedObject>,
    /// Whether the listing has ended early, so that another search must follow.
    pub(super) is_partial: bool,
    /// Time at which the unused chunks that are still in their grace period can be removed.
    pub(super) young_until_ms: Option<u64>,
    /// All saved states of the stream, if there are few.
    pub(super) states: Option<Vec<Listed>>,
}

impl Candidates {
    /// Lists some prefixes of a live stream, page by page. `version` need not be the newest one.
    pub(super) async fn list(
        store: &dyn Store,
        version: &Manifest,
        prefixes: Vec<String>,
        now_ms: u64,
    ) -> Result<Self> {
        let mut named = NamedObjects::new(store, version);
        let mut found = Self::default();
        let state_folder = StateKeys::folder(version);
        let mut states = Vec::new();
        for prefix in prefixes {
            let mut pages = garbage::pages(prefix);
            while let Some(page) = pages.next(store).await? {
                let is_state = |listed: &Listed| listed.key.starts_with(&state_folder);
                let ends_with_state = page.last().is_some_and(is_state);
                for listed in page {
                    if is_state(&listed) {
                        states.push(listed);
                    } else if found.objects.len() < named.candidates_max() {
                        found.consider(listed, &mut named, now_ms).await?;
                    } else {
                        found.is_partial = true;
                        return Ok(found);
                    }
                }
                if ends_with_state && states.len() > STATES_MAX {
                    // The names of states begin with hexadecimal digits.
                    pages.skip_past(format!("{state_folder}z"));
                }
            }
        }
        found.states = (states.len() <= STATES_MAX).then_some(states);
        Ok(found)
    }

    async fn consider(
        &mut self,
        listed: Listed,
        named: &mut NamedObjects<'_>,
        now_ms: u64,
    ) -> Result<()> {
        let old_from_ms = listed.last_modified_ms.saturating_add(GRACE_MS + 1);
        if old_from_ms <= now_ms {
            if named.is_unused(&listed.key).await? {
                self.objects.push(listed.into());
            }
        } else if listed.last_modified_ms <= now_ms
            && key::is_chunk(&listed.key)
            && named.is_unused(&listed.key).await?
        {
            self.young_until_ms = self.young_until_ms.max(Some(old_from_ms));
        }
        Ok(())
    }

    /// Removes the candidates that `committed` does not refer to. That version must have raised the collection epoch
    /// after the listing.
    pub(super) async fn remove_orphans(
        &self,
        store: &dyn Store,
        committed: &Manifest,
        report: &mut Report,
    ) -> Result<()> {
        let mut named = NamedObjects::new(store, committed);
        let mut orphans = Vec::new();
        for object in &self.objects {
            if named.is_unused(&object.key).await? {
                orphans.push(object.clone());
            }
        }
        garbage::remove(store, &orphans, report).await?;
        report.orphans_removed += orphans.len() as u64;
        Ok(())
    }

    /// Adds the candidates to the report of a dry run.
    pub(super) fn count(&self, report: &mut Report) {
        garbage::count(&self.objects, report);
        report.orphans_removed += self.objects.len() as u64;
        report.more_is_due |= self.is_partial;
    }
}

/// Raises the collection epoch of the next version, so that writers commit no upload that was listed before.
pub(super) fn end_uploads(next: &mut Manifest) {
    next.collection_epoch += 1;
    next.header.count_orphan_epoch();
}
