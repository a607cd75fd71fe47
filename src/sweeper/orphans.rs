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
use crate::storage::index_page::IndexWalk;
use crate::storage::key;
use crate::store::{Listed, Store};
use crate::sweeper::garbage::{self, GRACE_MS, UnusedObject};
use crate::sweeper::{Result, report::Report};
use crate::types::id::ObjectId;

/// Number of candidates after which the listing of a short stream ends. All visits may hold as many at once.
const CANDIDATES_MIN: usize = 2_000;
/// Number of candidates after which the listing of the longest streams ends. Their listing is costly to repeat, and
/// their visits take turns.
const CANDIDATES_MAX: usize = 50_000;
/// Number of saved states that a search keeps for its caller, who otherwise lists them again.
const STATES_MAX: usize = 2_000;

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
