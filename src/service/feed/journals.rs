//! Tracks how far a feed has collected each journal.
//!
//! Appends through a journal leave no marker for their streams, so a collection reads the journal to learn which
//! streams have changed. The ledger remembers the end that was read, and the streams that still had changes before that
//! end. If this is outdated or lost, a collection only loads more streams than necessary.

use std::collections::{BTreeSet, HashMap};

use crate::engine::JournalChanges;
use crate::service::error::Result;
use crate::service::feed::Feed;
use crate::storage::format::feed::checkpoint::JournalEnd;
use crate::types::id::{Incarnation, StreamHash};

/// Streams with changes left that the checkpoint names for one journal.
const UNFINISHED_MAX: usize = 2_000;

/// A stream that may have changes left in a journal.
#[derive(Clone, Copy, Debug)]
pub(super) struct JournaledStream {
    pub(super) hash: StreamHash,
    /// The newest entry of the stream in the journal.
    pub(super) entry: u64,
    /// A lower bound for the arrival times of the stream's uncollected changes; 0 if none is known.
    pub(super) from_ms: u64,
}

/// Reads a journal to its end, and returns the streams that may have uncollected changes. If they exceed `streams_max`,
/// it also reads their arrival times, so that the oldest can be collected first.
pub(super) async fn read(
    feed: &Feed,
    id: Incarnation,
    streams_max: usize,
) -> Result<(JournalChanges, Vec<JournaledStream>)> {
    let (from, known) = {
        let collected = feed.ledger.collected();
        let from = collected.journals.get(&id).copied().unwrap_or(0);
        let known = match collected.journal_ends.get(&id) {
            Some(known) => Some(known.clone()),
            None if from == 0 => Some(JournalEnd::default()),
            None => None,
        };
        (from, known)
    };
    let mut journal = JournalChanges::read(feed.engine.journals(), id, from).await?;
    let mut arrivals = HashMap::new();
    if let Some(JournalEnd { end, unfinished }) = known {
        journal
            .streams
            .retain(|(hash, newest)| *newest >= end || unfinished.contains(hash));
        if journal.streams.len() > streams_max {
            arrivals = journal.first_arrivals(feed.engine.journals(), end).await;
            arrivals.retain(|hash, _| !unfinished.contains(hash));
        }
    }
    let journaled = |&(hash, entry): &(StreamHash, u64)| JournaledStream {
        hash,
        entry,
        from_ms: arrivals.get(&hash).copied().unwrap_or(0),
    };
    let streams = journal.streams.iter().map(journaled).collect();
    Ok((journal, streams))
}

/// Remembers how far the journals of a finished collection are collected. Returns those that have nothing more to collect.
pub(super) fn advance(
    feed: &Feed,
    journals: &[JournalChanges],
    unfinished: &BTreeSet<StreamHash>,
) -> Vec<Incarnation> {
    let mut collected = feed.ledger.collected();
    let mut finished = Vec::new();
    collected.journals.clear();
    collected.journal_ends.clear();
    for journal in journals {
        let JournalChanges { id, end, .. } = *journal;
        let left = || {
            journal
                .streams
                .iter()
                .filter(|(hash, _)| unfinished.contains(hash))
        };
        let from = left().map(|(_, newest)| *newest).fold(end, u64::min);
        collected.journals.insert(id, from);
        let unfinished: BTreeSet<_> = left().map(|(hash, _)| *hash).collect();
        if journal.has_ended && unfinished.is_empty() {
            finished.push(id);
        }
        if unfinished.len() <= feed.limit(UNFINISHED_MAX) {
            let known = JournalEnd { end, unfinished };
            collected.journal_ends.insert(id, known);
        }
    }
    finished
}
