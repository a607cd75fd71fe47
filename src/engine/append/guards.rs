//! Checks the guards of batches against the events that their searches have not seen (*pure*).

use std::collections::HashMap;
use std::ops::Range;

use crate::types::id::ObjectId;
use crate::types::query::{Guard, QueryItem, Terms};

/// The newest events of a version, and those that a commit adds to it.
#[derive(Debug)]
pub(super) struct NewestEvents<'a> {
    /// Id of the version's index.
    index: Option<ObjectId>,
    /// All events from this position on are here.
    from: u64,
    /// Positions that the version holds.
    held: Range<u64>,
    events: Vec<(u64, Terms<'a>)>,
    /// Indexes into `events`.
    by_tag: HashMap<&'a [u8], Vec<usize>>,
    /// Last position of each id.
    ids: HashMap<&'a [u8], u64>,
    /// Last position of a placeholder for a lost event, which may have matched any query.
    last_lost: Option<u64>,
}

impl<'a> NewestEvents<'a> {
    pub(super) fn new(index: Option<ObjectId>, from: u64, held: Range<u64>) -> Self {
        Self {
            index,
            from,
            held,
            events: Vec::new(),
            by_tag: HashMap::new(),
            ids: HashMap::new(),
            last_lost: None,
        }
    }

    /// Adds the next event.
    pub(super) fn push(&mut self, position: u64, terms: Terms<'a>) {
        for tag in &terms.tags {
            self.by_tag.entry(tag).or_default().push(self.events.len());
        }
        if let Some(id) = terms.id {
            self.ids.insert(id, position);
        }
        if terms.is_lost {
            self.last_lost = Some(position);
        }
        self.events.push((position, terms));
    }

    /// Whether it is certain that no event since the search of a guard matches it or has its id (I-36).
    pub(super) fn permit(&self, guard: &Guard) -> bool {
        let Guard {
            index,
            searched_from,
            searched_to,
            query,
            id,
        } = guard;
        let is_new = |position: &u64| position >= searched_to;
        let has_match = |item: &QueryItem| {
            let matches =
                |(position, terms): &(u64, Terms<'_>)| is_new(position) && item.matches(terms);
            match item.tags.first() {
                Some(tag) => self
                    .by_tag
                    .get(tag.as_bytes())
                    .into_iter()
                    .flatten()
                    .filter_map(|at| self.events.get(*at))
                    .any(matches),
                None => self
                    .events
                    .iter()
                    .rev()
                    .take_while(|(position, _)| is_new(position))
                    .any(matches),
            }
        };
        let is_matched = query.as_ref().is_some_and(|query| match query.items() {
            [] => has_match(&QueryItem::default()),
            items => self.last_lost.as_ref().is_some_and(is_new) || items.iter().any(has_match),
        });
        let is_repeat = id
            .as_ref()
            .is_some_and(|id| self.ids.get(id.as_bytes()).is_some_and(is_new));
        // A search in an older version may have used segments that were built after its first records had been removed.
        let has_range = query.is_none() || *searched_from >= self.held.start;
        self.index == Some(*index)
            && (self.from..=self.held.end).contains(searched_to)
            && has_range
            && !is_matched
            && !is_repeat
    }
}
