//! The part of a `leat inspect` report that shows a stream's erased positions (*pure*).
//!
//! The manifest lists them by mark, so that views and saved states learn which events to drop. The list is no audit
//! log: it only reaches back to its first mark, and its ranges can include intact events.

use std::fmt;

use serde::Serialize;

use crate::cli::inspect::text::write_table;
use crate::storage::format::manifest::Manifest;
use crate::types::mark::Positions;

/// Where events were erased since the oldest mark that readers can still use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct ErasureListReport {
    first_mark: String,
    mark: String,
    entries: Vec<Entry>,
}

/// The positions that were erased between the previous entry's mark and this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct Entry {
    mark: String,
    /// The first and the last position of each range, which can also have intact events.
    erased: Vec<[u64; 2]>,
}

impl ErasureListReport {
    /// Builds the report, or returns `None` if the stream has no event index.
    pub(super) fn new(manifest: &Manifest) -> Option<Self> {
        let list = manifest.marks().erasure_list()?;
        let ends = |range: Positions| [*range.start(), *range.end()];
        let entries = list.entries().map(|(mark, ranges)| Entry {
            mark: mark.to_string(),
            erased: ranges.into_iter().map(ends).collect(),
        });
        Some(Self {
            first_mark: list.first_mark().to_string(),
            mark: manifest.marks().current()?.to_string(),
            entries: entries.collect(),
        })
    }
}

impl fmt::Display for ErasureListReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.entries.is_empty() {
            return Ok(());
        }
        let text = |[first, last]: &[u64; 2]| {
            if first == last {
                first.to_string()
            } else {
                format!("{first} to {last}")
            }
        };
        let row = |entry: &Entry| {
            let ranges: Vec<_> = entry.erased.iter().map(text).collect();
            vec![entry.mark.clone(), ranges.join(", ")]
        };
        let header = ["UP TO MARK", "ERASED POSITIONS"];
        write_table(f, &header, self.entries.iter().map(row).collect())
    }
}
