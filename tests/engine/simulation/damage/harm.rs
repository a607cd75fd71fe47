//! Objects that vanish or flip a bit.

use std::sync::Arc;

use futures::FutureExt;
use leat::storage::cas::document::load;
use leat::storage::format::journal::{Content, Entry, EntryId};
use leat::store::Store;
use leat::types::id::Incarnation;

use super::BACKUP;
use crate::simulation::bucket::{delete, get, keys, put};
use crate::simulation::{one_in, pick};

const IN_STORE: [&str; 15] = [
    "manifest/",
    "manifest/",
    "manifest/",
    "manifest/",
    "express/manifest/",
    "data/",
    "data/",
    "index/",
    "journal/",
    "journal/",
    "express/journal/",
    "catalog/",
    "basins/",
    "buckets/",
    "due/0",
];

#[derive(Debug)]
pub(super) enum Harm {
    FlippedBit(String),
    Removed(Vec<String>),
}

impl Harm {
    /// Chooses among the objects that have not been `harmed`.
    pub(super) fn choose(
        store: &Arc<dyn Store>,
        is_in_backup: bool,
        harmed: &[String],
    ) -> Option<Self> {
        let prefixes = if is_in_backup {
            vec![BACKUP[0], BACKUP[1], BACKUP[1], BACKUP[1]]
        } else {
            IN_STORE.to_vec()
        };
        let mut choices: Vec<_> = prefixes
            .into_iter()
            .map(|prefix| keys(store, prefix))
            .collect();
        choices
            .iter_mut()
            .for_each(|keys| keys.retain(|key| !harmed.contains(key)));
        choices.retain(|keys| !keys.is_empty());
        let key = (!choices.is_empty()).then(|| pick(&pick(&choices)))?;
        Some(match key.rsplit_once('/') {
            Some((journal, _)) if key.contains("journal/") && one_in(3) => {
                Self::Removed(keys(store, journal))
            }
            // Catalog entries are empty, and the content of due markers is not repaired.
            _ if one_in(3) && !key.starts_with("catalog/") && !key.starts_with("due/") => {
                Self::FlippedBit(key)
            }
            _ => Self::Removed(vec![key]),
        })
    }

    /// The loss of any manifest in the main store.
    pub(super) fn lost_manifest(store: &Arc<dyn Store>) -> Option<Self> {
        let manifests = keys(store, "manifest/");
        (!manifests.is_empty()).then(|| Self::Removed(vec![pick(&manifests)]))
    }

    pub(super) fn keys(&self) -> &[String] {
        match self {
            Self::FlippedBit(key) => std::slice::from_ref(key),
            Self::Removed(keys) => keys,
        }
    }

    pub(super) fn removes(&self, part: &str) -> bool {
        matches!(self, Self::Removed(keys) if keys.iter().any(|key| key.contains(part)))
    }

    /// Whether it removes one entry of a journal after which there are no records. That leaves no trace.
    pub(super) fn shortens_journal(&self, store: &Arc<dyn Store>) -> bool {
        let [key] = self.keys() else { return false };
        let Some((prefix, _)) = key.rsplit_once('/').filter(|_| self.removes("journal/")) else {
            return false;
        };
        let journal = prefix
            .rsplit('/')
            .next()
            .and_then(Incarnation::parse)
            .expect("an id");
        let has_records = |later: &String| {
            let number = u64::from_str_radix(later.rsplit('/').next()?, 16).ok()?;
            let entry = load::<Entry>(&**store, &EntryId { journal, number })
                .now_or_never()?
                .ok()??;
            matches!(entry.doc.content, Content::Append(_)).then_some(())
        };
        !keys(store, prefix)
            .iter()
            .any(|later| later > key && has_records(later).is_some())
    }

    pub(super) fn apply(&self, store: &Arc<dyn Store>) {
        match self {
            Self::Removed(keys) => keys.iter().for_each(|key| delete(store, key)),
            Self::FlippedBit(key) => {
                let mut bytes = get(store, key).to_vec();
                if !bytes.is_empty() {
                    let bit = fastrand::usize(..bytes.len() * 8);
                    bytes[bit / 8] ^= 1 << (bit % 8);
                    put(store, key, bytes.into());
                }
            }
        }
    }
}
