//! Finds the streams that a journal has changed.
//!
//! Appends through a journal leave no feed marker for each stream. So the collector of a feed reads the journal to
//! learn which streams it must load. The journal may grow meanwhile. Its end is therefore noted before its streams, so
//! that a stream can be reported twice, but not missed. See `docs/design/feeds.md`.

use std::collections::HashMap;

use futures::future::join_all;

use crate::engine::freshness::Ticket;
use crate::engine::journal::Journals;
use crate::engine::journal::gaps::CheckedReader;
use crate::storage::Error;
use crate::storage::format::journal::{Content, Entry};
use crate::types::id::{Incarnation, StreamHash};

/// Bounds on the number of entries that are requested in parallel. Within them, a round aims at [`BYTES_AT_ONCE`].
const ENTRIES_AT_ONCE: std::ops::RangeInclusive<u64> = 8..=256;
const BYTES_AT_ONCE: u64 = 8 * 1024 * 1024;
/// Bytes of entries that take about as long to read as one stream.
const BYTES_PER_STREAM: u64 = 16 * 1024;

/// The streams to which a journal has appended from some entry on.
#[derive(Debug)]
pub(crate) struct JournalChanges {
    pub(crate) id: Incarnation,
    /// The streams, each with its newest entry.
    pub(crate) streams: Vec<(StreamHash, u64)>,
    /// Number of the first entry that may have further changes.
    pub(crate) end: u64,
    /// Whether the journal has ended, so that no further change will follow.
    pub(crate) has_ended: bool,
}

impl JournalChanges {
    /// Reads a journal to its end.
    pub(crate) async fn read(
        journals: &Journals,
        id: Incarnation,
        from: u64,
    ) -> Result<Self, Error> {
        let log = journals.log(id);
        CheckedReader::new(&log)
            .catch_up_for_read(from, Ticket::take())
            .await?;
        // Read the end before the list of streams. If the journal grows in between, the list still covers all entries
        // below `end`.
        let has_ended = log.has_ended();
        let end = log.next();
        Ok(Self {
            id,
            streams: log.newest_from(from),
            end,
            has_ended,
        })
    }

    /// Finds out when the first records of the streams have arrived in the entries from `from` on. It stops at an entry that
    /// cannot be read, and once loading the streams would have been faster. So streams may be missing.
    pub(crate) async fn first_arrivals(
        &self,
        journals: &Journals,
        mut from: u64,
    ) -> HashMap<StreamHash, u64> {
        let log = journals.log(self.id);
        let streams = self.streams.len() as u64;
        let mut arrivals = HashMap::new();
        let mut at_once = *ENTRIES_AT_ONCE.start();
        let mut bytes_left = streams * BYTES_PER_STREAM;
        // With many more entries than streams, loading the streams takes fewer requests.
        if self.end.saturating_sub(from) > (2 * streams).max(at_once) {
            return arrivals;
        }
        while from < self.end && bytes_left > 0 {
            let numbers = from..self.end.min(from + at_once);
            let mut bytes = 0;
            from = numbers.end;
            for entry in join_all(numbers.map(|number| log.entries.get(number))).await {
                let Ok(Some(Entry { content, .. })) = entry else {
                    return arrivals;
                };
                let Content::Append(portions) = content else {
                    continue;
                };
                for portion in portions {
                    bytes += portion.commits.bytes() as u64;
                    // Only the last commit of a portion is new. Those before it are copies from earlier entries.
                    arrivals
                        .entry(portion.hash)
                        .or_insert(portion.commits.0.last().map_or(0, |own| own.arrival_ms));
                }
            }
            bytes_left = bytes_left.saturating_sub(bytes);
            at_once = (at_once * BYTES_AT_ONCE / bytes.max(1))
                .min(4 * at_once)
                .clamp(*ENTRIES_AT_ONCE.start(), *ENTRIES_AT_ONCE.end());
        }
        arrivals
    }
}
