//! What a stream does if it gets one call at a time.

use leat::types::id::Incarnation;
use leat::types::limits::PRODUCER_AGE_MS_MIN;

use super::history::{
    Batch, Call, Clause, Fork, History, Mark, Refusal, Request, Response, Status,
};
use super::plan::AGE_ERROR_MS_MAX;
use super::workload::PRODUCERS;

/// Mark of the records that a fork has from its source. [`Request::CopyTo`] compares them.
const INHERITED: Mark = 1;
/// Mark of the records that no client has seen, so that it does not matter which append they come from.
pub(super) const UNSEEN: Mark = 2;
/// Number of appends at the start of a producer's epoch whose content a stream compares.
pub(super) const COMPARED_APPENDS: u64 = 4;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
#[expect(clippy::large_enum_variant, reason = "nearly all states are live")]
pub(super) enum State {
    /// The name is reserved while the deleted stream has forks: at least until this time.
    Absent {
        reserved_ms: u64,
    },
    Live(Stream),
}

/// What tells the retry of a producer's append from another append: its first record, and whether it closes the stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Content(Option<Mark>, bool);

impl Content {
    fn of(batch: &Batch) -> Self {
        let closes = batch.clauses.contains(&Clause::Close);
        Self(batch.records.first().copied(), closes)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Stream {
    /// `None` if no response names it.
    pub(super) incarnation: Option<Incarnation>,
    records: Vec<Mark>,
    /// `None` for a fork, which starts where its source did.
    start: Option<u64>,
    snapshot: Option<u64>,
    token: usize,
    is_closed: bool,
    writer_seq: Option<u32>,
    /// Epoch, number and time of the last append of each producer.
    producers: [Option<(u64, u64, u64)>; PRODUCERS],
    /// The content of the appends with which each producer began its epoch.
    first_appends: [Vec<Content>; PRODUCERS],
    /// It was used at this time or later.
    used_ms: u64,
    /// It has a fork at least until this time.
    forked_ms: u64,
}

impl Stream {
    pub(super) fn tail(&self) -> u64 {
        self.records.len() as u64
    }

    fn has_status(&self, status: Status) -> bool {
        status
            .incarnation
            .is_none_or(|incarnation| Some(incarnation) == self.incarnation)
            && status.tail.is_none_or(|tail| tail == self.tail())
            && status
                .start
                .zip(self.start)
                .is_none_or(|(start, own)| start == own)
            && status
                .is_closed
                .is_none_or(|is_closed| is_closed == self.is_closed)
            && status
                .snapshot
                .is_none_or(|snapshot| snapshot == self.snapshot)
    }

    /// The first reason to refuse a batch.
    fn refusal(&self, batch: &Batch) -> Option<Refusal> {
        let even_if_closed = |clause: &Clause| match *clause {
            Clause::InIncarnation(wanted) if Some(wanted) != self.incarnation => {
                Some(Refusal::Position)
            }
            Clause::Producer {
                id,
                epoch: sent_epoch,
                seq: sent,
            } => match self.producers[id]? {
                (epoch, ..) if sent_epoch < epoch => Some(Refusal::StaleEpoch(epoch)),
                (epoch, ..)
                    if sent_epoch == epoch
                        && self.first_appends[id]
                            .get(sent as usize)
                            .is_some_and(|stored| *stored != Content::of(batch))
                        && !self.is_closed =>
                {
                    Some(match sent {
                        0 => Refusal::StaleEpoch(epoch),
                        _ => Refusal::OtherContent,
                    })
                }
                (epoch, seq, _) => (sent_epoch == epoch && sent <= seq)
                    .then_some(Refusal::Duplicate { epoch, seq }),
            },
            _ => None,
        };
        let if_open = |clause: &Clause| match *clause {
            Clause::AtTail(tail) if tail != self.tail() => Some(Refusal::Position),
            Clause::After(mark) if !self.records.contains(&mark) => Some(Refusal::Position),
            Clause::Token(token) if token != self.token => Some(Refusal::Token(self.token)),
            Clause::WriterSeq(seq) if Some(seq) <= self.writer_seq => Some(Refusal::WriterSeq),
            Clause::Producer { id, epoch, seq } => {
                let expected = self.producers[id]
                    .filter(|last| last.0 == epoch)
                    .map_or(0, |last| last.1 + 1);
                (seq != expected).then_some(Refusal::ProducerGap { expected })
            }
            _ => None,
        };
        let first = batch
            .clauses
            .iter()
            .find_map(even_if_closed)
            .or(self.is_closed.then_some(Refusal::Closed));
        first.or_else(|| batch.clauses.iter().find_map(if_open))
    }

    fn append(&mut self, batch: &Batch, at_ms: u64) {
        self.records.extend(&batch.records);
        self.used_ms = self.used_ms.max(at_ms);
        for clause in &batch.clauses {
            match *clause {
                Clause::Fence(token) => self.token = token,
                Clause::Producer { id, epoch, seq } => {
                    self.producers[id] = Some((epoch, seq, at_ms));
                    if seq < COMPARED_APPENDS {
                        self.first_appends[id].truncate(seq as usize);
                        self.first_appends[id].push(Content::of(batch));
                    }
                }
                Clause::WriterSeq(seq) => self.writer_seq = Some(seq),
                Clause::Close => self.is_closed = true,
                _ => {}
            }
        }
    }
}

/// What the calls that have not taken effect yet say about this moment.
pub(super) struct Outlook {
    /// It is not later than this.
    pub(super) now_ms: u64,
    /// The incarnations that a new stream may have, each with the highest tail that may be reported next.
    pub(super) incarnations: Vec<(Option<Incarnation>, u64)>,
}

/// The rules for one name.
pub(super) struct Model<'a> {
    pub(super) history: &'a History,
    pub(super) is_durable: bool,
    pub(super) idle_ms: Option<u64>,
    pub(super) is_created_on_use: bool,
    pub(super) may_have_forks: bool,
    /// A read succeeds even if it cannot renew the lifetime.
    pub(super) reads_renew: bool,
}

impl Model<'_> {
    /// The states that a call can lead to. There are none if it cannot have its response in this state.
    pub(super) fn step(&self, state: &State, call: &Call, outlook: &Outlook) -> Vec<State> {
        let has_passed = |at_ms: u64| at_ms <= outlook.now_ms + AGE_ERROR_MS_MAX;
        let mut next = Vec::new();
        match state {
            State::Live(stream) => {
                next.extend(self.step_live(stream.clone(), call));
                if let Some([Clause::Producer { id, .. }, ..]) =
                    call.batch().map(|batch| &batch.clauses[..])
                    && stream.producers[*id]
                        .is_some_and(|(.., at_ms)| has_passed(at_ms + PRODUCER_AGE_MS_MIN))
                {
                    let mut forgetful = stream.clone();
                    forgetful.producers[*id] = None;
                    next.extend(self.step_live(forgetful, call));
                }
                // Each process decides by its own clock whether a stream has expired.
                if self
                    .idle_ms
                    .is_some_and(|idle_ms| has_passed(stream.used_ms + idle_ms))
                {
                    next.extend(self.finds_nothing(call).then(|| state.clone()));
                    next.extend(self.create(call, outlook));
                }
            }
            State::Absent { reserved_ms } => {
                let is_free = *reserved_ms <= outlook.now_ms;
                let is_possible = match (&call.request, &call.response) {
                    (_, Response::DeletedWithForks) => self.may_have_forks,
                    (Request::Delete, Response::Done(_)) => self.is_durable,
                    (_, Response::Absent) => is_free,
                    _ => self.finds_nothing(call),
                };
                next.extend(is_possible.then(|| state.clone()));
                if is_free {
                    next.extend(self.create(call, outlook));
                }
                if self.is_created_on_use {
                    let new = |&(incarnation, _)| {
                        self.step_live(
                            Stream {
                                incarnation,
                                ..Stream::default()
                            },
                            call,
                        )
                    };
                    next.extend(outlook.incarnations.iter().filter_map(new));
                }
            }
        }
        next
    }

    /// Whether later responses can depend on the time at which a call began.
    pub(super) fn notes_time_of(&self, call: &Call) -> bool {
        let clauses = call.batch().map(|batch| &batch.clauses[..]);
        self.idle_ms.is_some() || matches!(clauses, Some([Clause::Producer { .. }, ..]))
    }

    fn finds_nothing(&self, call: &Call) -> bool {
        // `If-Match` may be checked first.
        let is_mismatch = call.response == Response::Refused(Refusal::Position, Status::default());
        call.response == Response::Absent || self.is_durable && is_mismatch
    }

    fn create(&self, call: &Call, outlook: &Outlook) -> Vec<State> {
        let Request::Create(batch, fork) = &call.request else {
            return Vec::new();
        };
        let mut next = Vec::new();
        for &(incarnation, tail_max) in &outlook.incarnations {
            let inherited = match *fork {
                None => 0..=0,
                Some(Fork {
                    at: Some(at),
                    beyond,
                    ..
                }) => at + beyond..=at + beyond,
                Some(Fork { at: None, .. }) => 0..=tail_max,
            };
            for count in inherited.rev() {
                let start = if fork.is_some() {
                    call.response.status().start
                } else {
                    Some(0)
                };
                let records = vec![INHERITED; count as usize];
                let mut stream = Stream {
                    incarnation,
                    records,
                    start,
                    ..Stream::default()
                };
                stream.append(batch, call.began_ms);
                next.extend(self.respond(stream, call, None));
            }
        }
        next
    }

    fn step_live(&self, mut stream: Stream, call: &Call) -> Option<State> {
        let refusal = match &call.request {
            Request::Create(..) => Some(Refusal::Exists),
            Request::Append(batch) => stream.refusal(batch),
            Request::Snapshot(at) => {
                let start = stream.start.or(call.response.status().start).unwrap_or(0);
                (!(start..=stream.tail()).contains(at)).then_some(Refusal::Position)
            }
            _ => None,
        };
        match call.request {
            _ if refusal.is_some() => {}
            Request::Append(ref batch) => stream.append(batch, call.began_ms),
            Request::Snapshot(at) => {
                (stream.start, stream.snapshot) = (Some(at), Some(at));
                stream.used_ms = stream.used_ms.max(call.began_ms);
            }
            Request::Read { .. } if self.reads_renew => {
                stream.used_ms = stream.used_ms.max(call.began_ms);
            }
            Request::CopyTo { fork, end } => {
                if end > stream.tail()
                    || !(0..end).all(|seq_num| self.was_seen_in(fork, &stream, seq_num))
                {
                    return None;
                }
                let uses = self
                    .history
                    .calls
                    .iter()
                    .filter(|call| call.response.status().incarnation == Some(fork));
                stream.forked_ms = uses
                    .map(|call| call.began_ms)
                    .fold(stream.forked_ms, u64::max);
            }
            Request::Delete => {
                let reserved_ms = stream.forked_ms;
                return self
                    .respond(stream, call, None)
                    .map(|_| State::Absent { reserved_ms });
            }
            _ => {}
        }
        self.respond(stream, call, refusal)
    }

    /// The state after a call, if it agrees with the response and with all reads.
    fn respond(&self, stream: Stream, call: &Call, refusal: Option<Refusal>) -> Option<State> {
        let is_same = match call.response {
            Response::Done(_) | Response::Unknown(_) => refusal.is_none(),
            Response::Refused(why, _) => refusal == Some(why),
            _ => false,
        };
        let added = call
            .batch()
            .filter(|_| refusal.is_none())
            .map_or(0, |batch| batch.records.len() as u64);
        let was_seen = |own| {
            (stream.tail() - added..stream.tail()).all(|at| self.was_seen_in(own, &stream, at))
        };
        (is_same
            && stream.has_status(call.response.status())
            && stream.incarnation.is_none_or(was_seen))
        .then_some(State::Live(stream))
    }

    /// Whether clients have seen this record of a stream, or nothing, at the same position of an incarnation.
    fn was_seen_in(&self, incarnation: Incarnation, stream: &Stream, seq_num: u64) -> bool {
        let seen = |incarnation| self.history.records.get(&(incarnation, seq_num)).copied();
        let own = match stream.records[seq_num as usize] {
            INHERITED => stream.incarnation.and_then(seen),
            mark => Some(mark),
        };
        own.zip(seen(incarnation))
            .is_none_or(|(own, seen)| own == seen)
    }
}
