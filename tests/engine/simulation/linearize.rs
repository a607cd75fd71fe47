//! Checks linearizability: the calls of each stream have an order that agrees with their times and with the model.
//!
//! This is the search of Wing and Gong. General checkers take exponential time in the number of calls with an unknown outcome.
//! This one tries such a call only where the responses leave room for it. An append whose records were seen has only one place, and
//! of several calls that no response can tell apart, only the earliest is tried.

use std::collections::{BTreeSet, HashMap};

use leat::types::id::Incarnation;

use super::history::{BUCKET, Batch, COMMAND, Call, Clause, History, Request, Response, Status};
use super::model::{Model, Outlook, State};
use super::plan::{Kind, Plan};
use super::sightings::Sightings;

/// Steps after which the search itself counts as faulty. Most searches need one or two for each call.
const STEPS_MAX: usize = 200_000;

pub(super) fn check(plan: &Plan, history: &History) {
    for (&(incarnation, seq_num), mark) in
        history.records.iter().filter(|(_, mark)| **mark != COMMAND)
    {
        let has_mark = |call: &&Call| {
            call.batch()
                .is_some_and(|batch| batch.records.contains(mark))
        };
        let call = history
            .calls
            .iter()
            .find(has_mark)
            .expect("a client has sent the record");
        let may_be_stored = matches!(call.response, Response::Done(_) | Response::Unknown(_));
        assert!(
            may_be_stored,
            "a refused record is at {seq_num} of {incarnation}: {call}"
        );
    }
    for stream in (0..plan.streams.len()).chain([BUCKET]) {
        let kind = plan.streams.get(stream).copied();
        let is_durable = kind.is_some_and(Kind::is_durable);
        let forks = |call: &Call| matches!(call.request, Request::Create(_, Some(fork)) if fork.source == stream);
        let model = Model {
            history,
            is_durable,
            idle_ms: kind.and_then(Kind::idle_ms),
            is_created_on_use: plan.creates_on_use && !is_durable,
            may_have_forks: history.calls.iter().any(forks),
            reads_renew: is_durable && plan.is_reliable(),
        };
        linearize(&model, stream).unwrap_or_else(|why| panic!("{why}"));
    }
}

fn linearize(model: &Model<'_>, stream: usize) -> Result<(), String> {
    let sightings = Sightings::new(model, stream);
    let calls: Vec<_> = model
        .history
        .calls_of(stream)
        .filter(|call| !matches!(call.response, Response::Failed(_)))
        .map(|call| sightings.narrow(call))
        .collect();
    let (mut unknown, mut answered): (Vec<_>, Vec<_>) =
        calls.iter().partition(|call| call.is_unknown());
    unknown.retain(|call| {
        !matches!(
            call.request,
            Request::CheckTail | Request::Read { .. } | Request::Configure(..)
        )
    });
    unknown.sort_by_key(|call| (!sightings.is_seen(call), call.began_ms));
    answered.sort_by_key(|call| call.ended_ms);
    let left: Vec<_> = (0..answered.len()).collect();
    let start = State::Absent { reserved_ms: 0 };
    let furthest = (left.clone(), start.clone());
    let mut search = Search {
        model,
        answered,
        unknown,
        tried: HashMap::new(),
        steps: 0,
        furthest,
    };
    if search.completes(&start, &left, &Used::new()) {
        return Ok(());
    }
    let (left, state) = &search.furthest;
    let verdict = if search.steps > STEPS_MAX {
        "the search for an order needs too many steps"
    } else {
        "not linearizable"
    };
    let next: Vec<_> = left
        .iter()
        .take(4)
        .map(|call| search.answered[*call].to_string())
        .collect();
    Err(format!(
        "{verdict}: the longest order ends with {state:?} before\n  {}",
        next.join("\n  ")
    ))
}

/// Indexes of the unknown calls that have taken effect.
type Used = BTreeSet<usize>;

struct Search<'a> {
    model: &'a Model<'a>,
    /// In the order of their responses.
    answered: Vec<&'a Call>,
    /// First those whose records were seen, because they have certainly taken effect. Then in the order in which they began.
    unknown: Vec<&'a Call>,
    /// For the calls that were left and a state, the sets of unknown calls that had taken effect.
    tried: HashMap<(Vec<usize>, State), Vec<Used>>,
    steps: usize,
    furthest: (Vec<usize>, State),
}

impl Search<'_> {
    /// Whether the answered calls that are `left` have an order.
    fn completes(&mut self, state: &State, left: &[usize], used: &Used) -> bool {
        if left.is_empty() {
            return true;
        }
        self.steps += 1;
        let tried = self
            .tried
            .entry((left.to_vec(), state.clone()))
            .or_default();
        if self.steps > STEPS_MAX || tried.iter().any(|earlier| earlier.is_subset(used)) {
            return false;
        }
        tried.push(used.clone());
        if left.len() < self.furthest.0.len() {
            self.furthest = (left.to_vec(), state.clone());
        }
        let outlook = self.outlook(left);
        let mut moves = Vec::new();
        for (at, call) in left.iter().map(|call| self.answered[*call]).enumerate() {
            if call.began_ms > outlook.now_ms {
                continue;
            }
            let next = self.model.step(state, call, &outlook);
            let rest = [&left[..at], &left[at + 1..]].concat();
            // Nothing is gained by postponing a call that never changes anything.
            let is_s2_read = matches!(call.request, Request::Read { .. }) && !self.model.is_durable;
            let is_passive = matches!(call.request, Request::CheckTail | Request::Configure(..))
                || is_s2_read
                || !matches!(call.response, Response::Done(_));
            if is_passive && next.contains(state) {
                return self.completes(state, &rest, used);
            }
            moves.extend(next.into_iter().map(|next| (next, rest.clone())));
        }
        // After a deletion that comes too early, the search tries all ways to rebuild the stream from unknown calls.
        moves.sort_by_key(|(next, _)| matches!(next, State::Absent { .. }));
        if moves.iter().any(|(next, rest)| {
            !self.ends_early(state, next, rest) && self.completes(next, rest, used)
        }) {
            return true;
        }
        self.candidates(used, outlook.now_ms)
            .into_iter()
            .any(|index| {
                let call = self.unknown[index];
                let mut with_call = used.clone();
                with_call.insert(index);
                self.model.step(state, call, &outlook).iter().any(|next| {
                    !self.ends_early(state, next, left)
                        && has_room(call, next, &outlook)
                        && self.completes(next, left, &with_call)
                })
            })
    }

    /// The unknown calls that can take effect next. Of equal requests, a later one can do nothing that the earliest cannot.
    fn candidates(&self, used: &Used, now_ms: u64) -> Vec<usize> {
        let mut candidates: Vec<usize> = Vec::new();
        for (index, call) in self.unknown.iter().enumerate() {
            let is_equal = |other: &usize| self.unknown[*other].request == call.request;
            let is_needless = !self.model.notes_time_of(call) && candidates.iter().any(is_equal);
            if call.began_ms <= now_ms && !used.contains(&index) && !is_needless {
                candidates.push(index);
            }
        }
        candidates
    }

    fn outlook(&self, left: &[usize]) -> Outlook {
        let calls = left.iter().map(|call| self.answered[*call]);
        let named = calls
            .clone()
            .find(|call| call.response.status().incarnation.is_some());
        let named_ms = named.map_or(u64::MAX, |call| call.ended_ms);
        let next: Vec<_> = calls.filter(|call| call.began_ms <= named_ms).collect();
        let mut incarnations: Vec<_> = next
            .iter()
            .filter_map(|call| call.response.status().incarnation)
            .collect();
        incarnations.dedup();
        let with_tail = |incarnation| {
            let own = |call: &&&Call| {
                call.response
                    .status()
                    .incarnation
                    .is_none_or(|own| Some(own) == incarnation)
            };
            (
                incarnation,
                next.iter()
                    .filter(own)
                    .map(|call| tail_needed(call))
                    .max()
                    .unwrap_or(0),
            )
        };
        let incarnations = incarnations
            .into_iter()
            .map(Some)
            .chain([None])
            .map(with_tail)
            .collect();
        Outlook {
            now_ms: self.answered[left[0]].ended_ms,
            incarnations,
        }
    }

    /// Whether a step ends an incarnation that a later response names.
    fn ends_early(&self, state: &State, next: &State, left: &[usize]) -> bool {
        let incarnation = |state: &State| match state {
            State::Live(stream) => stream.incarnation,
            State::Absent { .. } => None,
        };
        let ended = incarnation(state).filter(|own| Some(*own) != incarnation(next));
        ended.is_some()
            && left
                .iter()
                .any(|call| self.answered[*call].response.status().incarnation == ended)
    }
}

/// The highest tail that may be needed to explain a response.
fn tail_needed(call: &Call) -> u64 {
    let status = call.response.status();
    status.tail.unwrap_or(
        match (
            &call.request,
            call.batch().and_then(|batch| batch.clauses.last()),
        ) {
            (Request::CopyTo { end, .. }, _) => *end,
            (_, Some(Clause::AtTail(tail))) => tail + 1,
            _ => status.start.or(status.snapshot.flatten()).unwrap_or(0),
        },
    )
}

/// Whether one of the next responses can show the effect of an unknown call. Otherwise it can as well take effect later.
fn has_room(call: &Call, next: &State, outlook: &Outlook) -> bool {
    let (Request::Append(batch), State::Live(stream)) = (&call.request, next) else {
        return true;
    };
    let first = stream.tail() - batch.records.len() as u64;
    let is_needed = |&(own, tail): &(Option<Incarnation>, u64)| {
        (own.is_none() || own == stream.incarnation) && first < tail
    };
    let shows_without_records = |clause| matches!(clause, &(Clause::Fence(_) | Clause::Close));
    batch.clauses.iter().any(shows_without_records) || outlook.incarnations.iter().any(is_needed)
}

mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::simulation::history::Mark;

    fn incarnation(number: u8) -> Incarnation {
        Incarnation::from_bytes([number; 16])
    }

    fn call(request: Request, response: Response, began_ms: u64, ended_ms: u64) -> Call {
        Call {
            stream: 0,
            request,
            response,
            began_ms,
            ended_ms,
        }
    }

    fn unknown(request: Request, began_ms: u64) -> Call {
        call(
            request,
            Response::Unknown(String::new()),
            began_ms,
            u64::MAX,
        )
    }

    fn append(mark: Mark) -> Request {
        Request::Append(Batch {
            records: vec![mark],
            clauses: Vec::new(),
        })
    }

    fn verdict(history: &History, is_created_on_use: bool) -> Result<(), String> {
        let model = Model {
            history,
            is_durable: false,
            idle_ms: None,
            is_created_on_use,
            may_have_forks: false,
            reads_renew: false,
        };
        linearize(&model, 0)
    }

    #[test]
    fn stale_lost_and_repeated_appends_are_not_linearizable() {
        let tail = |tail| Response::Done(Status::of(incarnation(1), tail));
        let check_tail = |seen, at_ms| call(Request::CheckTail, tail(seen), at_ms, at_ms + 1);
        let is_linearizable = |calls: &[Call]| {
            let first = [
                call(Request::Create(Batch::default(), None), tail(0), 0, 1),
                call(append(10_000), tail(1), 10, 20),
                unknown(append(20_000), 30),
            ];
            let history = History {
                calls: [&first, calls].concat(),
                ..History::default()
            };
            verdict(&history, false).is_ok()
        };
        assert!(is_linearizable(&[
            check_tail(0, 15),
            check_tail(1, 40),
            check_tail(2, 50)
        ]));
        assert!(!is_linearizable(&[check_tail(0, 25)]), "stale");
        assert!(
            !is_linearizable(&[check_tail(2, 25)]),
            "seen before it was sent"
        );
        assert!(
            !is_linearizable(&[check_tail(2, 40), check_tail(1, 50)]),
            "lost"
        );
        assert!(!is_linearizable(&[check_tail(3, 40)]), "repeated");
        assert!(
            !is_linearizable(&[call(append(30_000), tail(1), 10, 20)]),
            "one position twice"
        );
        assert!(
            !is_linearizable(&[call(Request::CheckTail, Response::Absent, 40, 41)]),
            "gone"
        );
    }

    #[test]
    fn many_unknown_appends_and_deletions_do_not_prevent_a_verdict() {
        let verdict_with = |last_tail| {
            let tail = |tail| Response::Done(Status::tail(tail));
            let mut calls: Vec<_> = (1..=150).map(|n| unknown(append(n * 10_000), 0)).collect();
            calls.extend(vec![unknown(Request::Delete, 0); 6]);
            calls.push(call(Request::CheckTail, tail(20), 10, 11));
            calls.push(call(Request::CheckTail, tail(last_tail), 20, 21));
            let history = History {
                calls,
                ..History::default()
            };
            verdict(&history, true)
        };
        assert_eq!(verdict_with(10), Ok(()));
        let failure = verdict_with(151).expect_err("too few records were sent");
        assert!(failure.starts_with("not linearizable"), "{failure}");
    }

    #[test]
    fn an_unknown_append_takes_effect_only_where_it_was_seen() {
        let verdict_with = |seen_at| {
            let tail = Response::Done(Status::of(incarnation(1), 1));
            let history = History {
                calls: vec![
                    unknown(append(10_000), 0),
                    call(Request::CheckTail, tail, 10, 11),
                ],
                records: BTreeMap::from([(seen_at, 10_000)]),
                ..History::default()
            };
            verdict(&history, true)
        };
        assert_eq!(verdict_with((incarnation(1), 0)), Ok(()));
        assert!(verdict_with((incarnation(1), 1)).is_err());
    }
}
