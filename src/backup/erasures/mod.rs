//! Collects the erasures of a basin or bucket, so that a restore does not bring erased content back.
//!
//! The row of a basin lists its erasures as they were before its streams were saved. So a generation may still contain
//! the content of any erasure that this row lacks, or shows as unfinished. A repaired stream may even contain that of a
//! finished erasure that was not cleaned up yet.
//!
//! A restore gathers erasures from the generation, from later generations and from the target store, and applies them
//! again while it copies chunks. An erasure that none of these sources has cannot be applied.
//!
//! An erasure that begins later would be missed, so a `marker` keeps it from beginning, and the `guard` finds one that
//! has begun in spite of that (I-38).

pub(super) mod guard;
pub(super) mod marker;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::TryStreamExt;

use crate::backup::Result;
use crate::backup::archive::Archive;
use crate::backup::archive::scan::newest_first;
use crate::backup::archive::table::{Rows, load_section, section_of};
use crate::runtime::concurrent::each;
use crate::storage::erasures::{Listing, StoredErasure};
use crate::storage::format::backup::{Generation, Row, Subject};
use crate::storage::format::erasures::erasure::{Erasure, Stage};
use crate::storage::format::erasures::rule::Rule;
use crate::storage::format::manifest::Manifest;
use crate::storage::header_fields::feed_role::parked_name;
use crate::storage::key;
use crate::store::Store;
use crate::types::name::{ContainerName, StreamName};

/// Erasures by their keys in a store.
#[derive(Debug, Default)]
pub(super) struct Erasures {
    pub(super) all: BTreeMap<String, Erasure>,
    /// Keys of the erasures that the store has.
    stored: BTreeSet<String>,
    /// Keys of the erasures that had finished before the generation was saved.
    finished: BTreeSet<String>,
    /// Keys of the erasures that were also cleaned up before the generation was saved.
    clean: BTreeSet<String>,
    /// Keys of the erasures whose documents in the store cannot be read.
    pub(super) damaged: Vec<String>,
}

fn of_row(row: &Row) -> impl Iterator<Item = (String, Erasure)> {
    decode_saved(&row.erasures)
}

/// Decodes the erasures in a backup, and leaves out the damaged ones.
fn decode_saved(saved: &BTreeMap<String, Vec<u8>>) -> impl Iterator<Item = (String, Erasure)> {
    saved.iter().filter_map(|(key, bytes)| {
        let erasure = Erasure::from_stored(&Bytes::copy_from_slice(bytes)).ok()?;
        Some((key.clone(), erasure))
    })
}

impl Erasures {
    /// The erasures that a generation has in the row of a basin or bucket.
    pub(super) fn new(row: Option<&Row>) -> Self {
        let all: BTreeMap<_, _> = row.into_iter().flat_map(of_row).collect();
        let finished = all
            .iter()
            .filter(|(_, erasure)| erasure.finished_ms.is_some())
            .map(|(key, _)| key.clone())
            .collect();
        let clean = all
            .iter()
            .filter(|(_, erasure)| erasure.stage() == Stage::Clean)
            .map(|(key, _)| key.clone())
            .collect();
        Self {
            all,
            finished,
            clean,
            ..Self::default()
        }
    }

    /// Adds the erasures in the row of a later generation.
    pub(super) fn with_row(mut self, row: &Row) -> Self {
        self.all.extend(of_row(row));
        self
    }

    /// Adds the erasures that a store has.
    pub(super) async fn with_stored(self, store: &dyn Store, name: &ContainerName) -> Result<Self> {
        let listing = StoredErasure::list(store, key::erasures(name, None)).await?;
        Ok(self.with_listing(listing))
    }

    /// Adds the erasures that were loaded from a store.
    pub(super) fn with_listing(mut self, Listing { erasures, damaged }: Listing) -> Self {
        self.stored = erasures
            .iter()
            .map(|stored| &stored.key)
            .chain(&damaged)
            .cloned()
            .collect();
        self.all
            .extend(erasures.into_iter().map(|stored| (stored.key, stored.doc)));
        Self { damaged, ..self }
    }

    /// Adds the erasures of the newest generation after `restored` that has the basin or bucket, and those that were saved after its
    /// deletion. A new store knows none of them.
    pub(super) async fn with_later(
        self,
        archive: &Archive,
        name: &ContainerName,
        restored: &str,
    ) -> Result<Self> {
        let mut containers = [(name.clone(), self)];
        Self::add_later(&mut containers, archive, restored).await?;
        let [(_, erasures)] = containers;
        Ok(erasures)
    }

    /// Like [`Self::with_later`] for many basins and buckets, which share the loads of generations and sections.
    pub(super) async fn add_later(
        containers: &mut [(ContainerName, Self)],
        archive: &Archive,
        restored: &str,
    ) -> Result<()> {
        // The basins and buckets whose newest row is not found yet, and what was found for all of them, by row key.
        let row_key = |name: &ContainerName| Subject::Container(name.clone()).key();
        let mut pending: BTreeSet<_> = containers.iter().map(|(name, _)| row_key(name)).collect();
        let mut found = BTreeMap::<String, BTreeMap<String, Erasure>>::new();
        let mut keys = archive.generations().await?;
        keys.retain(|key| key.as_str() > restored);
        let mut generations = newest_first(archive, &keys);
        while !pending.is_empty()
            && let Some(later) = generations.try_next().await?
        {
            for (key, erasure) in decode_saved(&later.doc.erasures) {
                let container = row_key(&erasure.container());
                if pending.contains(&container) {
                    found
                        .entry(container)
                        .or_default()
                        .entry(key)
                        .or_insert(erasure);
                }
            }
            for (container, row) in container_rows(archive, &later.doc, &pending).await? {
                pending.remove(&container);
                let newest = found.entry(container).or_default();
                for (key, erasure) in of_row(&row) {
                    newest.entry(key).or_insert(erasure);
                }
            }
        }
        for (name, erasures) in containers {
            erasures
                .all
                .extend(found.remove(&row_key(name)).unwrap_or_default());
        }
        Ok(())
    }

    /// The erasures whose content the generation may have.
    fn later(&self) -> impl Iterator<Item = &Erasure> {
        self.all
            .iter()
            .filter(|(key, _)| !self.finished.contains(*key))
            .map(|(_, erasure)| erasure)
    }

    /// The names of the streams whose erased content the generation may still have. Until an erasure is cleaned up, the
    /// leftovers of an append that was refused as a duplicate can hold that content.
    pub(super) fn unclean_names(&self) -> BTreeSet<String> {
        let unclean = self
            .all
            .iter()
            .filter(|(key, _)| !self.clean.contains(*key));
        unclean
            .map(|(_, erasure)| erasure.own().identity().name.to_string())
            .collect()
    }

    /// Whether a later erasure was addressed to the copies in a feed only. A restore rebuilds the feed from the
    /// original records, so those copies come back.
    pub(super) fn has_later_of_feed(&self) -> bool {
        self.later().any(|erasure| {
            erasure.origin.has_copies && erasure.own().identity().name != parked_name()
        })
    }

    /// The rules that a restore must apply to the stream in a row. The row of a damaged stream may be older than its generation.
    pub(super) fn rules(&self, generation: &Generation, row: &Row, saved: &Manifest) -> Vec<Rule> {
        let may_be_older = generation.may_have_older_row(&row.key);
        // The history is computed from the version number, which is stored in the row and not in the saved manifest.
        let mut header = saved.header.clone();
        header.version = row.version;
        // A repair can bring erased content back, and erases it again only afterwards. The backup may have run in
        // between.
        let may_be_repaired = !header.is_without_losses();
        let is_later = |key: &str, erasure: &Erasure| {
            !self.finished.contains(key)
                || may_be_repaired && !self.clean.contains(key)
                || may_be_older && Some(saved.log.last_arrival_ms) <= erasure.finished_ms
        };
        self.all
            .iter()
            .filter(|(key, erasure)| is_later(key, erasure))
            .filter_map(|(_, erasure)| Rule::for_saved(erasure, saved, &header))
            .collect()
    }

    /// Why the copies of a stream's records in its feed may still have erased content.
    pub(super) fn obstacle(&self, stream: &StreamName) -> Option<&'static str> {
        let is_own = |key: &&String| key::may_be_erasure_of(key, stream);
        if self.damaged.iter().any(|key| is_own(&key)) {
            return Some("the record of an erasure in it is damaged: run `leat repair` first");
        }
        let mut own = self.stored.iter().filter(is_own);
        own.any(|key| self.all.get(key).is_some_and(|it| it.finished_ms.is_none()))
            .then_some("an erasure in it is not finished: repeat its request first, or wait for the sweeper")
    }

    /// Keys of all erasures that were found, including the damaged ones.
    pub(super) fn keys(&self) -> BTreeSet<String> {
        self.all.keys().chain(&self.damaged).cloned().collect()
    }

    /// The erasures in the form in which a row or a generation saves them.
    pub(super) fn to_saved(&self) -> BTreeMap<String, Vec<u8>> {
        self.all
            .iter()
            .map(|(key, erasure)| (key.clone(), erasure.to_stored().to_vec()))
            .collect()
    }

    /// Writes the erasures that a store lacks, so that later restores apply them. They are marked as clean, because they have no work there.
    pub(super) async fn restore(&self, store: &dyn Store) -> Result<()> {
        let saves = each(&self.all, |(key, erasure)| async move {
            if self.stored.contains(key) {
                return Ok(());
            }
            let mut restored = StoredErasure::with_key(key.clone(), erasure.clone());
            restored.doc.finished_ms.get_or_insert(erasure.started_ms);
            restored.doc.set_stage(Stage::Clean);
            restored.save(store).await
        });
        Ok(saves.try_collect::<()>().await?)
    }
}

/// The readable rows that a generation has of the basins and buckets with these row keys.
async fn container_rows(
    archive: &Archive,
    generation: &Generation,
    keys: &BTreeSet<String>,
) -> Result<Rows> {
    let indexes: BTreeSet<_> = generation
        .containers
        .iter()
        .filter(|key| keys.contains(*key))
        .map(|key| section_of(&generation.sections, key))
        .collect();
    let mut found = Rows::new();
    for index in indexes {
        let Some(section) = generation.sections.get(index) else {
            continue;
        };
        match load_section(archive, section).await {
            Err(error) if error.is_damage() => {}
            rows => found.extend(rows?.into_iter().filter(|(key, _)| keys.contains(key))),
        }
    }
    Ok(found)
}

/// The positions that were erased in an encrypted stream, where erased records look like the placeholders of lost ones.
///
/// Each position maps to the latest possible arrival time of the erased record. That is needed because a later record
/// can get the same position after a restore or a repair.
pub(super) async fn erased_positions(
    store: &dyn Store,
    row_key: &str,
    saved: &Manifest,
) -> Result<BTreeMap<u64, u64>> {
    let mut erased = BTreeMap::new();
    let Ok(Subject::Stream(container, name)) = Subject::parse(row_key) else {
        return Ok(erased);
    };
    let mut erasures = StoredErasure::list(store, key::erasures(&container, Some(&name)))
        .await?
        .erasures;
    erasures.retain(|stored| stored.doc.origin.created_at_ms == saved.created_at_ms);
    for StoredErasure { doc, .. } in erasures {
        // For an erasure that recorded no history, the request time is no safe bound: it may precede the arrival of an
        // erased record.
        let until_ms = doc.origin.history.map_or(u64::MAX, |_| doc.started_ms);
        for position in doc.positions.into_keys() {
            let latest_ms = erased.entry(position).or_insert(until_ms);
            *latest_ms = until_ms.max(*latest_ms);
        }
    }
    Ok(erased)
}
