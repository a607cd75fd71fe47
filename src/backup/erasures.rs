//! Collects the erasures of a basin or bucket, so that a restore does not bring erased content back.
//!
//! The row of a basin lists its erasures as they were before its streams were saved. So a generation may still contain
//! the content of any erasure that this row lacks, or shows as unfinished. A repaired stream may even contain that of a
//! finished erasure that was not cleaned up yet.
//!
//! A restore gathers erasures from the generation, from later generations and from the target store, and applies them
//! again while it copies chunks. An erasure that none of these sources has cannot be applied.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::backup::{Result, archive::Archive, table::load_row};
use crate::storage::erasures::{Listing, StoredErasure};
use crate::storage::feed_role::parked_name;
use crate::storage::format::backup::{Generation, Row, Subject};
use crate::storage::format::erasure::{Erasure, Stage};
use crate::storage::format::{erasure_rule::Rule, manifest::Manifest};
use crate::storage::key;
use crate::store::{Store, list_all};
use crate::types::name::ContainerName;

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
    pub(super) async fn with_stored(
        mut self,
        store: &dyn Store,
        name: &ContainerName,
    ) -> Result<Self> {
        let Listing { erasures, damaged } =
            StoredErasure::list(store, key::erasures(name, None)).await?;
        self.stored = erasures
            .iter()
            .map(|stored| &stored.key)
            .chain(&damaged)
            .cloned()
            .collect();
        self.all
            .extend(erasures.into_iter().map(|stored| (stored.key, stored.doc)));
        Ok(Self { damaged, ..self })
    }

    /// Adds the erasures of the newest generation after `restored` that has the basin or bucket, and those that were saved after its
    /// deletion. A new store knows none of them.
    pub(super) async fn with_later(
        mut self,
        archive: &Archive,
        name: &ContainerName,
        restored: &str,
    ) -> Result<Self> {
        let row_key = Subject::Container(name.clone()).key();
        let mut of_deleted = BTreeMap::new();
        let keys = archive.generations().await?;
        for key in keys.iter().rev().take_while(|key| key.as_str() > restored) {
            let Some(later) = archive.load_readable(key).await?.map(|found| found.doc) else {
                continue;
            };
            for (key, erasure) in decode_saved(&later.erasures) {
                if erasure.container() == *name {
                    of_deleted.entry(key).or_insert(erasure);
                }
            }
            if !later.containers.contains(&row_key) {
                continue;
            }
            match load_row(archive, &later, &row_key).await {
                Ok(None) => {}
                Err(error) if error.is_damage() => {}
                Ok(Some(row)) => {
                    self = self.with_row(&row);
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        self.all.extend(of_deleted);
        Ok(self)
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
        for (key, erasure) in &self.all {
            if self.stored.contains(key) {
                continue;
            }
            let mut restored = StoredErasure::with_key(key.clone(), erasure.clone());
            restored.doc.finished_ms.get_or_insert(erasure.started_ms);
            restored.doc.set_stage(Stage::Clean);
            restored.save(store).await?;
        }
        Ok(())
    }
}

/// Loads the erasures of a basin or bucket whose keys are not among the `known` ones.
pub(super) async fn begun_since(
    store: &dyn Store,
    name: &ContainerName,
    known: &BTreeSet<String>,
) -> Result<Vec<Erasure>> {
    let mut begun = Vec::new();
    for listed in list_all(store, key::erasures(name, None)).await? {
        if !known.contains(&listed.key)
            && let Some(stored) = StoredErasure::load(store, &listed.key).await?
        {
            begun.push(stored.doc);
        }
    }
    Ok(begun)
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
