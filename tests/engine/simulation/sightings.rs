//! Narrows the calls of a stream down to the places where their records were seen.

use std::collections::{BTreeMap, BTreeSet};

use leat::types::id::Incarnation;

use super::history::{Batch, COMMAND, Call, Clause, Mark, Request, Response};
use super::model::{COMPARED_APPENDS, Model, UNSEEN};

/// What the whole history says about the records of one stream.
pub(super) struct Sightings {
    /// The incarnation and the position of each record that was seen. A fork has the records of its source at the same positions.
    places: BTreeMap<Mark, (Incarnation, u64)>,
    /// The incarnations that the search will know. None if a record may have been seen in a fork.
    named: BTreeSet<Incarnation>,
    /// Records that a later batch of their session must follow.
    followed: BTreeSet<Mark>,
}

impl Sightings {
    pub(super) fn new(model: &Model<'_>, stream: usize) -> Self {
        let records = model.history.records.iter();
        let places = records
            .filter(|(_, mark)| **mark != COMMAND)
            .map(|(place, mark)| (*mark, *place));
        let mut sightings = Self {
            places: places.collect(),
            named: BTreeSet::new(),
            followed: BTreeSet::new(),
        };
        for call in model.history.calls_of(stream) {
            for clause in call.batch().into_iter().flat_map(|batch| &batch.clauses) {
                if let Clause::After(mark) = clause {
                    sightings.followed.insert(*mark);
                }
            }
            if !model.may_have_forks {
                let is_done = matches!(call.response, Response::Done(_));
                let seen_in = sightings.place(call).filter(|_| is_done);
                let named = call.response.status().incarnation;
                sightings.named.extend(named);
                sightings.named.extend(seen_in.map(|(own, _)| own));
            }
        }
        sightings
    }

    /// The place of the first record of a call, if any of its records was seen.
    fn place(&self, call: &Call) -> Option<(Incarnation, u64)> {
        (0..).zip(&call.batch()?.records).find_map(|(index, mark)| {
            let (incarnation, position) = self.places.get(mark)?;
            Some((*incarnation, position.saturating_sub(index)))
        })
    }

    pub(super) fn is_seen(&self, call: &Call) -> bool {
        self.place(call).is_some()
    }

    /// The call with all that is known about its place, and without the details that no response can show.
    pub(super) fn narrow(&self, call: &Call) -> Call {
        let mut narrowed = call.clone();
        let Request::Append(batch) = &mut narrowed.request else {
            return narrowed;
        };
        let Some((incarnation, first)) = self.place(call) else {
            if call.is_unknown() {
                self.anonymize(batch);
            }
            return narrowed;
        };
        let incarnation = self.named.get(&incarnation).copied();
        match &mut narrowed.response {
            // The answers about events name no incarnation.
            Response::Done(status) => status.incarnation = status.incarnation.or(incarnation),
            Response::Unknown(_) => {
                batch.clauses.extend(incarnation.map(Clause::InIncarnation));
                batch.clauses.push(Clause::AtTail(first));
            }
            _ => {}
        }
        narrowed
    }

    /// Makes a batch that nobody has seen equal to others of its length and conditions.
    fn anonymize(&self, batch: &mut Batch) {
        // The responses to a producer's first appends depend on their content.
        if let [Clause::Producer { seq, .. }, ..] = batch.clauses[..]
            && seq < COMPARED_APPENDS
        {
            return;
        }
        for mark in &mut batch.records {
            if *mark != COMMAND && !self.followed.contains(mark) {
                *mark = UNSEEN;
            }
        }
        // `reads` checks what trims remove.
        batch
            .clauses
            .retain(|clause| !matches!(clause, Clause::Trim(_)));
    }
}
