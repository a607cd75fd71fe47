//! The step of admission that serves events: checks the guards of a group's batches (I-36).
//!
//! An append of events with a condition or an id searches the stream first, and carries a guard that says how far the search
//! went. [`UnsearchedRecords`] loads what was committed since. [`GuardCheck`] adds the batches that the same commit accepts,
//! and applies the rule in `admission/guards.rs`. For a group without guards, nothing is loaded or parsed.

use std::ops::Range;
use std::time::Duration;

use crate::engine::append::admission::guards::NewestEvents;
use crate::engine::append::batches::group::BatchGroup;
use crate::engine::append::batches::queue::QueuedBatch;
use crate::engine::deadline::in_time;
use crate::engine::read::runs::{RunLoader, Runs};
use crate::engine::shared::Shared;
use crate::storage::format::manifest::Manifest;
use crate::types::event::Direction;
use crate::types::query::{RecordLayout, Terms};
use crate::types::record::Header;
use crate::types::time::Deadline;

/// Most loads, of a few MiB each, that a commit spends on the records that the searches of its guards have not seen.
const LOADS_MAX: usize = 4;

/// The records that were appended after the oldest search of any guard in a group, newest first.
#[derive(Default)]
pub(super) struct UnsearchedRecords(Vec<Runs>);

impl UnsearchedRecords {
    /// Position of the first record of `base` that some guard of the group has not seen; `None` if there is no such record.
    pub(super) fn first_position(base: &Manifest, group: &BatchGroup) -> Option<u64> {
        let index = base.header.event_index().map(|index| index.id);
        let searched_to = group
            .guards()
            .filter(|guard| Some(guard.index) == index)
            .map(|guard| guard.searched_to)
            .min();
        searched_to.filter(|from| *from < base.log.next_seq_num)
    }

    /// Loads the records from a position on. It stops early if they are too many or cannot be loaded: the batches that
    /// need them are then searched again, and all others are not affected.
    pub(super) async fn load(shared: &Shared, manifest: &Manifest, from: u64) -> Self {
        // Do not wait for memory: the batches that wait for this commit may hold it.
        let loader = RunLoader {
            memory_wait: Duration::ZERO,
            ..RunLoader::new(shared, manifest, Direction::Backwards)
        };
        let deadline = Deadline::after(shared.options.write_timeout / 4);
        let mut rest = from.max(manifest.first_held())..manifest.log.next_seq_num;
        let mut all = Vec::new();
        while !rest.is_empty() && all.len() < LOADS_MAX {
            let Ok(loaded) = in_time(deadline, loader.load(std::slice::from_ref(&rest))).await
            else {
                break;
            };
            rest.end = loaded
                .runs
                .last()
                .map_or(rest.start, |oldest| oldest.positions.start);
            all.push(loaded);
        }
        Self(all)
    }
}

/// Checks the guards of a group's batches, in the order of the batches.
pub(super) struct GuardCheck<'a> {
    /// The events that the searches have not seen; `None` if no batch of the group has a guard.
    events: Option<NewestEvents<'a>>,
    source: RecordLayout,
}

impl<'a> GuardCheck<'a> {
    pub(super) fn new(
        base: &Manifest,
        unsearched: &'a UnsearchedRecords,
        group: &BatchGroup,
    ) -> Self {
        let searched_to = group.guards().map(|guard| guard.searched_to).min();
        Self {
            events: searched_to.map(|from| newest_events(base, &unsearched.0, from)),
            source: base.source(),
        }
    }

    /// Whether a batch has no guard, or one that certainly holds.
    pub(super) fn permits(&self, batch: &QueuedBatch) -> bool {
        match (&batch.input.guard, &self.events) {
            (Some(guard), Some(events)) => events.permit(guard),
            _ => true,
        }
    }

    /// Adds the records of a batch at the positions that admission gave them, which are none if it was rejected. Call it
    /// also for a batch without a guard, because the guards of later batches must see its events (I-36).
    pub(super) fn note(&mut self, batch: &'a QueuedBatch, positions: Range<u64>) {
        let Some(events) = &mut self.events else {
            return;
        };
        for (position, record) in positions.zip(batch.input.records()) {
            if let Some(terms) = Header::terms(&record.headers, self.source) {
                events.push(position, terms);
            }
        }
    }
}

/// Parses the loaded records from `wanted_from` up to the tail as events, so that guards can be checked against them.
fn newest_events<'a>(base: &Manifest, newest: &'a [Runs], wanted_from: u64) -> NewestEvents<'a> {
    let tail = base.log.next_seq_num;
    let runs = || newest.iter().flat_map(|loaded| &loaded.runs);
    let from = runs()
        .last()
        .map_or(tail, |oldest| oldest.positions.start.max(wanted_from));
    let mut events = NewestEvents::new(base, from);
    let added = runs().rev().try_for_each(|run| {
        run.for_each(base, &(from..tail), |position, record| {
            if let Some(terms) = Terms::parse(record.headers(), base.source()) {
                events.push(position, terms);
            }
        })
    });
    if added.is_err() {
        // Some events are unknown, so only the guards that were searched up to the tail can pass.
        return NewestEvents::new(base, tail);
    }
    events
}
