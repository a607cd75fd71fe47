//! Checks the guards of batches against the events that their searches have not seen (*pure*).
//!
//! Searching the event index for an append condition is too slow to be part of a commit. So the caller searches first, and
//! attaches a [`Guard`] that says how far the search went. The commit checks only the later events: those that were committed
//! since, and those of earlier batches in the same commit.
//!
//! A guard passes only if it certainly holds (I-36). If some of the later events could not be loaded, or the stream has got
//! another index, the guard fails and the caller searches again. See `docs/design/events.md`.

use std::collections::HashMap;
use std::ops::Range;

use bytes::Bytes;

use crate::storage::format::manifest::Manifest;
use crate::types::id::ObjectId;
use crate::types::query::{Guard, QueryItem, Terms};

/// The newest events of a version, and those that a commit adds to it.
#[derive(Debug)]
pub(crate) struct NewestEvents<'a> {
    /// Id of the version's index.
    index: Option<ObjectId>,
    /// Age at which the version's events expire.
    retention_secs: Option<u64>,
    /// All events from this position on are here.
    from: u64,
    /// Positions that the version holds.
    held: Range<u64>,
    events: Vec<(u64, Terms<'a>)>,
    /// For each tag, the indexes into `events` of the events that have it, in ascending order.
    by_tag: HashMap<&'a [u8], Vec<usize>>,
    /// Last position of each id.
    ids: HashMap<&'a [u8], u64>,
    /// Positions of the placeholders for lost events, which may have matched any query. They are not among `events`.
    lost: Vec<u64>,
}

impl<'a> NewestEvents<'a> {
    /// Begins without events. The caller must push all those of the version from `from` on.
    pub(crate) fn new(version: &Manifest, from: u64) -> Self {
        Self {
            index: version.header.event_index().map(|index| index.id),
            retention_secs: version.config.retention_policy.age_secs(),
            from,
            held: version.first_held()..version.log.next_seq_num,
            events: Vec::new(),
            by_tag: HashMap::new(),
            ids: HashMap::new(),
            lost: Vec::new(),
        }
    }

    /// Adds the next event.
    pub(crate) fn push(&mut self, position: u64, terms: Terms<'a>) {
        if let Some(id) = terms.id {
            self.ids.insert(id, position);
        }
        if terms.is_lost {
            self.lost.push(position);
            return;
        }
        let at = self.events.len();
        for tag in &terms.tags {
            let listed = self.by_tag.entry(tag).or_default();
            // An event counts once, even if it repeats a tag.
            if listed.last() != Some(&at) {
                listed.push(at);
            }
        }
        self.events.push((position, terms));
    }

    /// Counts the events from a position on that match a query item. Each placeholder counts as a match (I-45). The count
    /// may be too low once it exceeds the item's tolerance.
    fn count_matches(&self, item: &QueryItem, from: u64) -> usize {
        let count = |newest_first: &mut dyn Iterator<Item = &(u64, Terms<'_>)>| {
            newest_first
                .take_while(|(position, _)| *position >= from)
                .filter(|(_, terms)| item.matches(terms))
                .take((item.tolerate as usize).saturating_add(1))
                .count()
        };
        let matches = match item.tags.first() {
            Some(tag) => {
                let listed = self.by_tag.get(tag.as_bytes()).into_iter().flatten();
                count(&mut listed.rev().filter_map(|at| self.events.get(*at)))
            }
            None => count(&mut self.events.iter().rev()),
        };
        let lost = self.lost.len() - self.lost.partition_point(|position| *position < from);
        matches + lost
    }

    /// Whether a guard certainly holds (I-36): no event since its search has one of its ids, and no more
    /// events match its query than the query tolerates.
    pub(crate) fn permit(&self, guard: &Guard) -> bool {
        let Guard {
            index,
            searched_from,
            searched_to,
            expired_after_secs,
            query,
            ids,
        } = guard;
        let is_new = |position: &u64| position >= searched_to;
        let is_exceeded =
            |item: &QueryItem| self.count_matches(item, *searched_to) > item.tolerate as usize;
        let is_matched = query.as_ref().is_some_and(|query| match query.items() {
            [] => is_exceeded(&QueryItem::default()),
            items => items.iter().any(is_exceeded),
        });
        let is_in_use = |id: &Bytes| self.ids.get(&**id).is_some_and(is_new);
        let is_repeat = ids.iter().any(is_in_use);
        // With a longer retention, the stream still keeps events that the search has taken for expired.
        let keeps_more = expired_after_secs
            .is_some_and(|searched| self.retention_secs.is_none_or(|secs| secs > searched));
        // A search in an older version may have used segments that were built after its first records had been removed.
        let has_range = query.is_none() || *searched_from >= self.held.start;
        self.index == Some(*index)
            && (self.from..=self.held.end).contains(searched_to)
            && has_range
            && !keeps_more
            && !is_matched
            && !is_repeat
    }
}
