//! Finds the rows of a backup that may have erased content.
//!
//! A new generation normally shares the packs of its parent, including the outdated rows in them. If such a row has
//! content that was erased since, sharing would keep that content even after the parent is pruned (I-41). In doubt, a
//! row counts as affected, which only costs the rewrite of its section.

use std::collections::{BTreeMap, BTreeSet};

use crate::storage::format::backup::{Row, Subject};
use crate::storage::format::erasures::erased::Form;

/// Tells a run which rows of its parent may have erased content (I-41).
#[derive(Debug, Default)]
pub(in crate::backup) struct ErasedRows {
    /// The names of the streams with recent erasures, by the row key of each basin or bucket that the run has reached.
    names: BTreeMap<String, BTreeSet<String>>,
}

impl ErasedRows {
    /// Records which streams have recent erasures in the basin or bucket with this row key.
    pub(in crate::backup) fn note(&mut self, container_key: &str, names: BTreeSet<String>) {
        self.names.insert(container_key.to_owned(), names);
    }

    /// Whether a row may have erased content. After any erasure in its basin or bucket, that includes every stream that
    /// holds copies of records, such as a feed: an erasure does not list those that were deleted before it began.
    pub(in crate::backup) fn contains(&self, row: &Row) -> bool {
        let Ok(Subject::Stream(container, name)) = Subject::parse(&row.key) else {
            return false;
        };
        // Assume erased content for an unknown container. Packs that are shared with the parent generation can have
        // rows of other containers, because section boundaries move.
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
