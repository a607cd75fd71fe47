//! The progress of the search for the ids of a batch with `skip_stored` (*pure*).
//!
//! Such a search can take seconds, and an append must repeat it on a newer version after a refresh (I-7) or a failed
//! guard. If the searched events are unchanged in that version, only the events after them remain to be searched.

use std::ops::Range;

use crate::engine::events::selection::Selection;
use crate::storage::format::events::state::edition;
use crate::storage::format::manifest::Manifest;
use crate::types::state::Edition;

pub(super) struct IdSearch<'a> {
    pub(super) selection: Selection<'a>,
    /// The positions whose events the selection has seen.
    pub(super) searched: Range<u64>,
    /// Changes whenever a position gets other content, for example by an erasure, a repair or a restore.
    edition: Option<Edition>,
}

impl<'a> IdSearch<'a> {
    /// Begins a search at the oldest readable position of a version.
    pub(super) fn new(selection: Selection<'a>, version: &Manifest, oldest: u64) -> Self {
        Self {
            selection,
            searched: oldest..oldest,
            edition: edition(version, oldest),
        }
    }

    /// Whether a search of this version, whose readable events begin at `oldest`, would have found the same events so far.
    /// Other events may have expired meanwhile, as they do all the time in a busy stream with a retention.
    pub(super) fn holds_in(&self, version: &Manifest, oldest: u64) -> bool {
        let needed_from = self.selection.first_stored().unwrap_or(self.searched.end);
        self.edition == edition(version, self.searched.start)
            && (self.searched.start..=needed_from).contains(&oldest)
            && self.searched.end <= version.log.next_seq_num
    }
}
