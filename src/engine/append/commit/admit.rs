//! Runs an [`Admission`] for a group of batches, and loads the data that their conditions need.
//!
//! Admission does no I/O, but two kinds of conditions need more than the manifest: an idle producer may be in the producer
//! page, and a guard must see the events since its search. [`Facts::load`] fetches both for the version that the commit will
//! replace. After a lost race, the group is admitted again on the new version.
//!
//! Direct, combined and creating commits all decide by [`admit`], so a condition means the same on every route.

use std::time::Duration;

use crate::engine::Shared;
use crate::engine::append::admission::conditions::may_be_in_page;
use crate::engine::append::admission::guards::NewestEvents;
use crate::engine::append::admission::{Admission, Admitted};
use crate::engine::append::batches::group::BatchGroup;
use crate::engine::append::batches::queue::QueuedBatch;
use crate::engine::append::uploads::producers::log_with_producers;
use crate::engine::deadline::in_time;
use crate::engine::error::{AppendFailure, AppendOutcome, Error, Result};
use crate::engine::read::runs::{RunLoader, Runs};
use crate::engine::versions::Versions;
use crate::storage::format::manifest::{LogState, Manifest};
use crate::types::event::Direction;
use crate::types::query::Terms;
use crate::types::record::{AppendAck, Header, Rejection};
use crate::types::time::{Deadline, UNCERTAIN_MS_MAX};

/// Most loads, of a few MiB each, that a commit spends on the records that the searches of its guards have not seen.
const NEWEST_LOADS_MAX: usize = 4;

/// The state against which the conditions of a group are checked, including the parts that lie outside the manifest.
pub(crate) struct Facts {
    log: LogState,
    /// The records that were appended after the oldest search of any guard in the group, newest first.
    newest: Vec<Runs>,
}

impl Facts {
    pub(crate) async fn load(
        versions: &Versions,
        base: &Manifest,
        group: &BatchGroup,
    ) -> Result<Self> {
        let log = log_with_producers(versions, base, group.conditions()).await?;
        let index = base.header.event_index().map(|index| index.id);
        let searched_to = group
            .guards()
            .filter(|guard| Some(guard.index) == index)
            .map(|guard| guard.searched_to)
            .min();
        let newest = match searched_to.filter(|from| *from < base.log.next_seq_num) {
            Some(from) => Box::pin(load_newest(&versions.shared, base, from)).await,
            None => Vec::new(),
        };
        Ok(Self { log, newest })
    }

    /// The facts for a group, if the manifest alone has them.
    pub(crate) fn without_requests(base: &Manifest, group: &BatchGroup) -> Option<Self> {
        let mut producers = group.batches.iter().filter_map(QueuedBatch::producer);
        let needs_page = base
            .log
            .durable
            .as_deref()
            .is_some_and(|state| producers.any(|producer| may_be_in_page(state, producer)));
        if needs_page || group.guards().next().is_some() {
            return None;
        }
        Some(Self {
            log: base.log.clone(),
            newest: Vec::new(),
        })
    }

    /// The facts of a stream that is being created. It has no other objects.
    pub(crate) fn of_new_stream(first: &Manifest) -> Self {
        Self {
            log: first.log.clone(),
            newest: Vec::new(),
        }
    }
}

/// Loads the records from a position on, newest first. It stops early if they are too many or cannot be loaded: the batches that
/// need them are then searched again, and all others are not affected.
async fn load_newest(shared: &Shared, manifest: &Manifest, from: u64) -> Vec<Runs> {
    // Do not wait for memory: the batches that wait for this commit may hold it.
    let loader = RunLoader {
        memory_wait: Duration::ZERO,
        ..RunLoader::new(shared, manifest, Direction::Backwards)
    };
    let deadline = Deadline::after(shared.options.write_timeout / 4);
    let mut rest = from.max(manifest.first_held())..manifest.log.next_seq_num;
    let mut all = Vec::new();
    while !rest.is_empty() && all.len() < NEWEST_LOADS_MAX {
        let Ok(loaded) = in_time(deadline, loader.load(std::slice::from_ref(&rest))).await else {
            break;
        };
        rest.end = loaded
            .runs
            .last()
            .map_or(rest.start, |oldest| oldest.positions.start);
        all.push(loaded);
    }
    all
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

/// Decides which batches this version of the stream accepts.
pub(crate) fn admit(
    shared: &Shared,
    base: &Manifest,
    facts: Facts,
    group: &BatchGroup,
) -> Admission {
    let incarnation = base.header.incarnation;
    let mut admission = Admission::new(
        facts.log,
        incarnation,
        base.config.timestamping,
        group.arrival_ms,
    )
    .with_cipher(base.cipher)
    .with_lifetimes_until(shared.clock.now_ms() + UNCERTAIN_MS_MAX);
    let searched_to = group.guards().map(|guard| guard.searched_to).min();
    let mut events = searched_to.map(|from| newest_events(base, &facts.newest, from));
    for batch in &group.batches {
        let next = admission.log.next_seq_num;
        if batch.input.is_for_feed() != base.is_feed() {
            admission.outcomes.push(Err(Rejection::OtherKind));
        } else if let Some(guard) = &batch.input.guard
            && let Some(events) = &events
            && !events.permit(guard)
        {
            // Its caller searches again, and finds the reason among the committed events.
            admission.reject_guard();
        } else {
            admission.admit(&batch.input, batch.session(incarnation));
        }
        if let Some(events) = &mut events {
            // The guards of later batches are checked against these records, also if this batch has no guard.
            for (position, record) in (next..admission.log.next_seq_num).zip(batch.input.records())
            {
                if let Some(terms) = Header::terms(&record.headers, base.source()) {
                    events.push(position, terms);
                }
            }
        }
    }
    admission
}

/// Outcomes for the callers. `committed` is the manifest that contains the accepted batches.
pub(crate) fn outcomes(admission: &Admission, committed: Option<&Manifest>) -> Vec<AppendOutcome> {
    let mut outcomes = Vec::with_capacity(admission.outcomes.len());
    for (index, outcome) in admission.outcomes.iter().enumerate() {
        outcomes.push(match outcome {
            Ok(admitted) => acknowledge(admitted, committed),
            &Err(Rejection::SeqNumMismatch { next }) if admission.has_failed_guard(index) => {
                Err(AppendFailure::GuardFailed { next })
            }
            Err(rejection) => Err(Error::Rejected(rejection.clone()).into()),
        });
    }
    outcomes
}

fn acknowledge(admitted: &Admitted, committed: Option<&Manifest>) -> AppendOutcome {
    let Some(manifest) = committed else {
        return Err(AppendFailure::Other(Error::Indefinite {
            why: "accepted, but not committed",
            source: None,
        }));
    };
    Ok(AppendAck {
        start: admitted.start,
        end: admitted.end,
        tail: manifest.tail_position(),
        incarnation: manifest.header.incarnation,
    })
}
