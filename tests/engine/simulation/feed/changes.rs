//! When each change to a stream can have happened, according to the calls for that stream.

use std::collections::BTreeSet;

use leat::types::id::Incarnation;

use crate::simulation::history::{COMMAND, Call, Clause, History, Request, Response};
use crate::simulation::plan::Plan;

/// The changes of an incarnation, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Created,
    Record(u64),
    Closed,
    Deleted,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Change {
    pub(super) stream: usize,
    pub(super) incarnation: Incarnation,
    pub(super) step: Step,
}

/// Bounds for the time of a change. `u64::MAX` is never.
#[derive(Clone, Copy, Debug)]
pub(super) struct Times {
    /// Its request was not sent before this time.
    pub(super) sent_ms: u64,
    /// It was not committed before this time.
    pub(super) absent_ms: u64,
    /// A response has shown it at this time.
    pub(super) known_ms: u64,
}

/// The changes that the incarnations in responses have had, or may have had.
pub(super) fn all(history: &History) -> Vec<Change> {
    let named = |call: &Call| Some((call.stream, call.response.status().incarnation?));
    let changes = |(stream, incarnation)| {
        let records = history
            .records
            .range((incarnation, 0)..=(incarnation, u64::MAX));
        let records = records.map(|((_, seq_num), _)| Step::Record(*seq_num));
        let steps = records.chain([Step::Created, Step::Closed, Step::Deleted]);
        steps.map(move |step| Change {
            stream,
            incarnation,
            step,
        })
    };
    history
        .calls
        .iter()
        .filter_map(named)
        .collect::<BTreeSet<_>>()
        .into_iter()
        .flat_map(changes)
        .collect()
}

fn earliest(times: impl Iterator<Item = u64>) -> u64 {
    times.min().unwrap_or(u64::MAX)
}

impl Change {
    pub(super) fn times(self, plan: &Plan, history: &History) -> Times {
        let calls = history.calls_of(self.stream);
        let showing = |is_there| {
            calls
                .clone()
                .filter(move |call| self.is_shown_by(call) == Some(is_there))
        };
        let absent_ms = showing(false).map(|call| call.began_ms).max().unwrap_or(0);
        let mut known_ms = earliest(showing(true).map(|call| call.ended_ms));
        let causes = calls
            .clone()
            .filter(|call| call.ended_ms >= absent_ms && self.may_be_made_by(call, plan, history));
        let mut sent_ms = earliest(causes.map(|call| call.began_ms));
        if self.step == Step::Deleted {
            // A stream that has expired is absent before its deletion is committed.
            let expires = plan.streams[self.stream].idle_ms().is_some();
            let existed_ms = earliest(showing(false).map(|call| call.ended_ms));
            let is_gone = |call: &&Call| match call.response {
                Response::Done(_) if call.request == Request::Delete => true,
                Response::Absent | Response::DeletedWithForks => !expires,
                _ => call
                    .response
                    .status()
                    .incarnation
                    .is_some_and(|other| other != self.incarnation),
            };
            let later = calls.filter(|call| call.began_ms > existed_ms);
            known_ms = earliest(later.filter(is_gone).map(|call| call.ended_ms));
            sent_ms = if expires { 0 } else { sent_ms };
        }
        Times {
            sent_ms,
            absent_ms: absent_ms.max(sent_ms),
            known_ms,
        }
    }

    /// Whether the incarnation had this change, if the response says so.
    fn is_shown_by(self, call: &Call) -> Option<bool> {
        let status =
            Some(call.response.status()).filter(|of| of.incarnation == Some(self.incarnation))?;
        match self.step {
            Step::Created => Some(true),
            Step::Record(seq_num) => status.tail.map(|tail| tail > seq_num),
            Step::Closed => status.is_closed,
            Step::Deleted => Some(false),
        }
    }

    fn may_be_made_by(self, call: &Call, plan: &Plan, history: &History) -> bool {
        if self.step == Step::Created
            && plan.creates_on_use
            && !plan.streams[self.stream].is_durable()
        {
            // Even a call that fails may have created its stream.
            return true;
        }
        let is_cause = match (self.step, &call.request, call.batch()) {
            (Step::Created, Request::Create(..), _)
            | (Step::Record(_), Request::Create(_, Some(_)), _)
            | (Step::Deleted, Request::Delete, _) => true,
            (Step::Record(seq_num), _, Some(batch)) => {
                match history.records.get(&(self.incarnation, seq_num)) {
                    Some(mark) => batch.records.contains(mark),
                    // The answer to an append of events names no incarnation.
                    None => match call.response.status().tail {
                        Some(tail) => (tail.saturating_sub(batch.records.len() as u64)..tail)
                            .contains(&seq_num),
                        None => {
                            call.is_unknown() && batch.records.iter().any(|mark| *mark != COMMAND)
                        }
                    },
                }
            }
            (Step::Closed, _, Some(batch)) => batch.clauses.contains(&Clause::Close),
            _ => false,
        };
        is_cause && call.may_affect(self.incarnation) && self.is_shown_by(call) != Some(false)
    }

    /// Whether a call that began after this time found the stream neither trimmed nor expired beyond this change.
    pub(super) fn was_readable_after(self, at_ms: u64, history: &History) -> bool {
        let start_max = match self.step {
            Step::Record(seq_num) => seq_num,
            Step::Created | Step::Closed | Step::Deleted => u64::MAX,
        };
        let of_s2 = history.read_starts.iter();
        let of_s2 = of_s2.map(|read| {
            (
                history.calls[read.call].began_ms,
                read.incarnation,
                read.first,
            )
        });
        let of_durable = history.calls_of(self.stream).filter_map(|call| {
            Some((
                call.began_ms,
                call.response.status().incarnation?,
                call.response.status().start?,
            ))
        });
        // A longer retention brings back expired records that are still stored.
        let is_extended = history.calls_of(self.stream).any(|call| {
            matches!(call.request, Request::Configure(..))
                && matches!(call.response, Response::Done(_) | Response::Unknown(_))
                && call.ended_ms > at_ms
        });
        of_s2
            .chain(of_durable)
            .any(|(began_ms, incarnation, start)| {
                !is_extended
                    && began_ms > at_ms
                    && incarnation == self.incarnation
                    && start <= start_max
            })
    }
}
