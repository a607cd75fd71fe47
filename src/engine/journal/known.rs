//! What this process knows of a journal.
//!
//! This is a summary of the entries read so far: which one has the newest records of each stream, which streams were
//! released, and whether the journal has ended. Entries count only in order, so a release that was written ahead takes
//! effect when the journal reaches it.
//!
//! The *journal index* is a stored checkpoint of such a summary, from which a reader can start instead of reading every
//! entry. A stale index only leaves more entries to read. A stale summary lacks acknowledged appends, so `log.rs` must
//! catch up before a read relies on it.

use std::collections::HashMap;
use std::ops::Range;

use crate::engine::freshness::Ticket;
use crate::storage::format::journal::{Content, Entry, Index};
use crate::types::id::StreamHash;

/// Time without a new entry after which a journal counts as quiet: ending it would not disturb its owner.
const QUIET_MS: u64 = 10_000;

/// New entries after which a reader loads the index, because it may be far behind.
const READS_BEFORE_INDEX: u64 = 8;
/// Time in which a busy server writes more than [`READS_BEFORE_INDEX`] entries.
const FAR_BEHIND_MS: u64 = 600;
/// Streams up to which an index is small enough to be written and loaded often.
pub(super) const SMALL_INDEX_STREAMS: usize = 16_384;

/// Summary of the entries below `next`.
#[derive(Clone, Debug, Default)]
pub(super) struct LogSummary {
    /// Whether the index was read.
    has_index: bool,
    /// Whether all objects of the journal were missing when its index was last requested.
    pub(super) has_vanished: bool,
    /// Time at which this process last began to read new entries.
    read_ms: u64,
    /// Number of the first entry that is not known.
    pub(super) next: u64,
    /// Number of entries that the owner has announced in a hint, until a read uses it.
    pub(super) announced: Option<u64>,
    /// When this process read the entry that ends the journal, if it has.
    pub(super) ended: Option<Ticket>,
    /// The value of `next` and the time at the last check that no records lie beyond a missing entry.
    pub(super) checked: Option<(u64, u64)>,
    /// Time of the last entry.
    pub(super) written_ms: u64,
    /// For each stream, the number of the entry with its newest records.
    pub(super) newest: HashMap<StreamHash, u64>,
    /// For each stream, the number of the entry that last released it.
    pub(super) released: HashMap<StreamHash, u64>,
    /// URL at which other servers can reach the owner.
    pub(super) address: Option<String>,
    pub(super) role: Role,
    /// Streams that tasks of this process want to release.
    pub(super) wanted: Vec<StreamHash>,
}

impl LogSummary {
    /// Remembers that new entries are read now. Returns after how many of them the index should be loaded.
    pub(super) fn begin_reading(&mut self, now_ms: u64) -> u64 {
        let is_far_behind =
            now_ms.saturating_sub(std::mem::replace(&mut self.read_ms, now_ms)) > FAR_BEHIND_MS;
        match self.role {
            _ if !self.has_index => 0,
            Role::Reader if is_far_behind && self.newest.len() <= SMALL_INDEX_STREAMS => 1,
            _ => READS_BEFORE_INDEX,
        }
    }

    /// Takes the numbers of the unread entries that the owner has announced. `None` if the announcement is outdated, or
    /// has so many that the index is cheaper.
    pub(super) fn take_announced(&mut self) -> Option<Range<u64>> {
        let end = self.announced.take()?;
        (end.checked_sub(self.next)? <= READS_BEFORE_INDEX).then_some(self.next..end)
    }

    /// Applies an entry if it is the next one, and ignores it otherwise.
    pub(super) fn add(&mut self, entry: &Entry) {
        if entry.number != self.next || self.ended.is_some() {
            return;
        }
        self.next += 1;
        self.written_ms = entry.written_ms;
        match &entry.content {
            Content::Append(portions) => {
                self.newest
                    .extend(portions.iter().map(|portion| (portion.hash, entry.number)));
            }
            Content::Release(streams) => {
                self.released
                    .extend(streams.iter().map(|hash| (*hash, entry.number)));
            }
            Content::End => self.ended = Some(Ticket::take()),
        }
    }

    /// Skips ahead to a stored index. An index has no releases, so a stream may be released a second time, which is
    /// harmless.
    pub(super) fn add_index(&mut self, index: &Index) {
        // If the journal index reaches beyond a known end entry, that end is void: it was written late, in the place of
        // an entry that the sweeper had removed.
        if index.next > self.indexable() || self.next == 0 {
            self.next = index.next;
            self.ended = None;
            self.written_ms = index.written_ms;
            self.newest.clone_from(&index.newest);
        }
        self.has_index = true;
        self.address.clone_from(&index.address);
    }

    /// Number of entries that an index may cover. The last one stays to be read if it says that the journal has ended.
    pub(super) fn indexable(&self) -> u64 {
        self.next - u64::from(self.ended.is_some())
    }

    pub(super) fn newest_from(&self, from: u64) -> Vec<(StreamHash, u64)> {
        self.newest
            .iter()
            .filter(|(_, number)| **number >= from)
            .map(|(hash, number)| (*hash, *number))
            .collect()
    }

    pub(super) fn is_checked_since(&self, since_ms: u64) -> bool {
        self.checked
            .is_some_and(|(next, at_ms)| next == self.next && at_ms >= since_ms)
    }

    pub(super) fn is_quiet(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.written_ms) > QUIET_MS
    }
}

/// What this process is to a journal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Role {
    #[default]
    Reader,
    Owner,
    /// This process was the owner, and writes no more records.
    FormerOwner,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_few_announced_entries_are_requested_together_and_only_once() {
        for (announced, reads) in [
            (9, None),
            (10, Some(10..10)),
            (13, Some(10..13)),
            (u64::MAX, None),
        ] {
            let mut known = LogSummary {
                next: 10,
                announced: Some(announced),
                ..LogSummary::default()
            };
            assert_eq!(known.take_announced(), reads);
            assert_eq!(known.take_announced(), None);
        }
    }
}
