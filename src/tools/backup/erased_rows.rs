//! Finds the rows of a backup that may have erased content.

use std::collections::{BTreeMap, BTreeSet};

use crate::storage::format::backup::{Row, Subject};
use crate::storage::format::erased::Form;

/// Tells a run which rows of its parent may have erased content (I-41).
#[derive(Debug, Default)]
pub(super) struct ErasedRows {
    /// For the row key of each basin or bucket that the run has reached, the names with recent erasures.
    names: BTreeMap<String, BTreeSet<String>>,
}

impl ErasedRows {
    /// Notes the names with recent erasures in the basin or bucket with this row key.
    pub(super) fn note(&mut self, container_key: &str, names: BTreeSet<String>) {
        self.names.insert(container_key.to_owned(), names);
    }

    /// Whether a row may have erased content. An erasure does not know all streams with copies, because some have ended before it.
    pub(super) fn contains(&self, row: &Row) -> bool {
        let Ok(Subject::Stream(container, name)) = Subject::parse(&row.key) else {
            return false;
        };
        // A section can begin or end elsewhere than that of the parent, whose packs then have rows of other basins and buckets.
        let Some(names) = self.names.get(&Subject::Container(container).key()) else {
            return true;
        };
        if names.is_empty() {
            return false;
        }
        let has_copies = || {
            let saved = row.manifest().ok();
            saved.is_none_or(|saved| Form::of(&saved).has_copies())
        };
        names.contains(name.as_str()) || has_copies()
    }
}
