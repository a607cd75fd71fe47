//! Keeps the records that return from a backup or a feed from bringing erased content back (I-38).
//!
//! Saved records pass the rules of the stored erasures, and the copies in a feed were erased with their records. Both
//! fail for an erasure that begins later. So a command first writes the marker that keeps erasures from beginning, and
//! then loads them. One may have passed its check of the marker just before, so a restore and an untrim look for new
//! erasures after their commits. A repair repeats all recent ones instead.

use std::collections::BTreeSet;

use crate::backup::erasures::Erasures;
use crate::backup::erasures::marker::write_repair_marker;
use crate::backup::{Mode, Result};
use crate::engine::Engine;
use crate::storage::damage::damaged::SET_ASIDE;
use crate::storage::erasures::StoredErasure;
use crate::storage::key;
use crate::store::{Store, list_all};
use crate::types::name::{ContainerName, StreamName};

/// The erasures that a basin or bucket had after a repair or an untrim had written its marker.
pub(in crate::backup) struct ErasureGuard {
    target: Engine,
    container: ContainerName,
    pub(in crate::backup) erasures: Erasures,
    /// The erasures that cannot be read: the keys and dates of their damaged records.
    pub(in crate::backup) unreadable: Vec<(String, u64)>,
}

impl ErasureGuard {
    /// Writes the marker, except in a dry run, and loads the erasures.
    pub(in crate::backup) async fn begin(
        target: &Engine,
        name: &ContainerName,
        mode: Mode,
    ) -> Result<Self> {
        if mode == Mode::Apply {
            write_repair_marker(target, name).await?;
        }
        let store = &**target.store();
        let erasures = Erasures::default().with_stored(store, name).await?;
        let damaged = erasures.damaged.iter().map(|key| (key.clone(), u64::MAX));
        let mut unreadable: Vec<_> = damaged.collect();
        // A repair sets a destroyed record aside before it removes it, so one of the two listings has it.
        for listed in list_all(store, format!("{SET_ASIDE}{}", key::erasures(name, None))).await? {
            unreadable.push((listed.key, listed.last_modified_ms));
        }
        Ok(Self {
            target: target.clone(),
            container: name.clone(),
            erasures,
            unreadable,
        })
    }

    /// Writes the marker again, which expires after a day.
    pub(in crate::backup) async fn renew(&self) -> Result<()> {
        write_repair_marker(&self.target, &self.container).await
    }

    /// Whether an erasure of a stream has begun in spite of the marker.
    pub(in crate::backup) async fn has_missed(&self, stream: &StreamName) -> Result<bool> {
        let known = self.erasures.keys();
        let missed = find_missed(&**self.target.store(), &self.container, &known).await?;
        Ok(missed.contains(stream))
    }
}

/// The stream of each erasure in a basin or bucket whose key is not among the `known` ones.
pub(in crate::backup) async fn find_missed(
    store: &dyn Store,
    name: &ContainerName,
    known: &BTreeSet<String>,
) -> Result<Vec<StreamName>> {
    let mut streams = Vec::new();
    for listed in list_all(store, key::erasures(name, None)).await? {
        if !known.contains(&listed.key)
            && let Some(stored) = StoredErasure::load(store, &listed.key).await?
        {
            streams.push(stored.doc.own().identity().name);
        }
    }
    Ok(streams)
}
