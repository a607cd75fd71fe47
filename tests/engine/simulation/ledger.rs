//! The model that all features share: which records were acknowledged, removed and erased.

use std::collections::{BTreeMap, BTreeSet};

use leat::SequencedRecord;

use super::history::{
    COMMAND, Call, Clause, History, Mark, Request, Response, header_values, mark,
};
use super::plan::{AGE_ERROR_MS_MAX, Action, Incident, Kind, Plan};
use super::{MINUTE, SECOND};

pub(super) type Marks = BTreeSet<Mark>;

/// How much the store has suffered. The checks of the ledger apply in every state.
#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
pub(super) enum Soundness {
    /// Every answer has an exact model.
    #[default]
    Intact,
    /// Records were away or lost, and each loss was repaired at once. Events can still be compared with a scan.
    Mended,
    /// A loss may wait for its repair, or a restore may have replaced a stream.
    Damaged,
}

/// Type of the records that a client marks as placeholders, as an import does.
pub(super) const PLACEHOLDER: &str = "placeholder";

/// The type and the tags of a record.
#[derive(Clone, Debug, Default)]
pub(super) struct Terms {
    pub(super) event_type: String,
    pub(super) tags: Vec<String>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Ack {
    pub(super) at_ms: u64,
    pub(super) position: u64,
}

/// A record that a client has made.
#[derive(Debug)]
pub(super) struct Sent {
    pub(super) stream: usize,
    pub(super) terms: Terms,
    /// No request has had the record before this time.
    pub(super) at_ms: u64,
    pub(super) ack: Option<Ack>,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Wanted {
    Tag(String),
    Positions(Vec<u64>),
    /// The request also deletes the stream.
    Everything,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Progress {
    Begun,
    Refused,
    Complete,
}

/// One request to erase.
#[derive(Debug)]
pub(super) struct Erasure {
    pub(super) stream: usize,
    pub(super) wanted: Wanted,
    pub(super) sent_ms: u64,
    /// It selects no record that is sent after this time.
    pub(super) bound_ms: u64,
    pub(super) progress: Progress,
}

impl Erasure {
    fn selects(&self, tags: &[String], position: Option<u64>) -> bool {
        match &self.wanted {
            Wanted::Tag(tag) => tags.contains(tag),
            Wanted::Positions(positions) => {
                position.is_none_or(|position| positions.contains(&position))
            }
            Wanted::Everything => true,
        }
    }

    fn may_reach(&self, stream: usize, sent_ms: u64) -> bool {
        self.stream == stream && self.progress != Progress::Refused && sent_ms <= self.bound_ms
    }
}

/// A record in the answer to a read of its stream or of a feed.
pub(super) struct Sighting<'a> {
    pub(super) stream: usize,
    pub(super) position: u64,
    pub(super) record: &'a SequencedRecord,
    /// Start of the read.
    pub(super) began_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) soundness: Soundness,
    pub(super) sent: BTreeMap<Mark, Sent>,
    pub(super) erasures: Vec<Erasure>,
    /// The erased records, each with the time after which no read may return its content.
    erased_ms: BTreeMap<Mark, u64>,
    /// Records that a complete generation has had, unless damage to the backup has destroyed their last copy.
    pub(super) saved: Marks,
    /// The records that an untrim has brought back, each with the start of that command.
    pub(super) returned: BTreeMap<Mark, u64>,
    /// For each stream, the time since which the store must keep what it acknowledges.
    safe_since_ms: BTreeMap<usize, u64>,
}

impl Ledger {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            safe_since_ms: (0..plan.streams.len()).map(|stream| (stream, 0)).collect(),
            ..Self::default()
        }
    }

    pub(super) fn is_intact(&self) -> bool {
        self.soundness == Soundness::Intact
    }

    /// Returns the mark of a new record.
    pub(super) fn add(&mut self, stream: usize, terms: Terms, size: u32, at_ms: u64) -> Mark {
        let mark = (self.sent.len() as u32 + 1) * 10_000 + size;
        self.sent.insert(
            mark,
            Sent {
                stream,
                terms,
                at_ms,
                ack: None,
            },
        );
        mark
    }

    /// The acknowledged records of a stream, in the order in which they were made.
    pub(super) fn acknowledged(
        &self,
        stream: usize,
    ) -> impl DoubleEndedIterator<Item = (Mark, Ack)> {
        let own = self
            .sent
            .iter()
            .filter(move |(_, sent)| sent.stream == stream);
        own.filter_map(|(mark, sent)| Some((*mark, sent.ack?)))
    }

    /// Notes that an erasure has answered that it is complete.
    pub(super) fn complete(&mut self, erasure: usize, history: &History, now_ms: u64) {
        self.erasures[erasure].progress = Progress::Complete;
        let erasure = &self.erasures[erasure];
        let mut erased = Vec::new();
        for (mark, ack) in self.acknowledged(erasure.stream) {
            let sent = &self.sent[&mark];
            let mut deletions = history
                .calls_of(sent.stream)
                .filter(|call| call.may_delete());
            let is_same_stream =
                self.is_intact() && !deletions.any(|call| call.ended_ms >= sent.at_ms);
            // A position means the record that the stream has there at the time of the request.
            let is_meant = is_same_stream || !matches!(erasure.wanted, Wanted::Positions(_));
            if is_meant
                && ack.at_ms < erasure.sent_ms
                && erasure.selects(&sent.terms.tags, Some(ack.position))
            {
                erased.push(mark);
            }
        }
        for mark in erased {
            let erased_ms = self.erased_ms.entry(mark).or_insert(now_ms);
            *erased_ms = now_ms.min(*erased_ms);
        }
    }

    /// The positions that the erasures of a stream have listed.
    pub(super) fn positions_to_erase(&self, stream: usize) -> Vec<u64> {
        let mut all = Vec::new();
        for erasure in self
            .erasures
            .iter()
            .filter(|erasure| erasure.stream == stream)
        {
            if let Wanted::Positions(positions) = &erasure.wanted {
                all.extend(positions);
            }
        }
        all
    }

    /// The records that are known to be erased.
    pub(super) fn erased(&self) -> Marks {
        self.erased_ms.keys().copied().collect()
    }

    /// The records whose erasure was complete before this time.
    pub(super) fn erased_by(&self, now_ms: u64) -> Marks {
        let complete = self.erased_ms.iter().filter(|(_, at_ms)| **at_ms < now_ms);
        complete.map(|(mark, _)| *mark).collect()
    }

    /// Checks that a record is erased if it must be, and only if it may be. Returns its mark if it has its content.
    pub(super) fn see(&mut self, plan: &Plan, sighting: &Sighting<'_>) -> Option<Mark> {
        let Sighting {
            stream,
            position,
            record,
            began_ms,
        } = *sighting;
        let text = |value| String::from_utf8_lossy(value).into_owned();
        let tags: Vec<_> = header_values(record, "tag").map(text).collect();
        let id = header_values(record, "id").find_map(|id| text(id).parse::<Mark>().ok());
        let sent_ms = id.map_or(0, |mark| self.sent[&mark].at_ms);
        let mut erasures = self
            .erasures
            .iter()
            .filter(|erasure| erasure.may_reach(stream, sent_ms));
        // A repair may have given an erased record another position.
        let ack = id.and_then(|mark| self.sent[&mark].ack);
        let former = ack.filter(|_| !self.is_intact()).map(|ack| ack.position);
        let may_be_erased = erasures.any(|erasure| {
            erasure.selects(&tags, Some(position))
                || former.is_some() && erasure.selects(&tags, former)
        });
        if header_values(record, "leat-erased").next().is_some() {
            assert!(may_be_erased, "nobody has erased {record:?} of s{stream}");
            assert!(
                record.body.is_empty() && mark(record).is_none(),
                "{record:?} is erased in part"
            );
            if let Some(mark) = id {
                let terms = &self.sent[&mark].terms;
                let has_type = header_values(record, "type").eq([terms.event_type.as_bytes()]);
                assert!(
                    has_type && tags == terms.tags,
                    "{record:?} has lost its terms {terms:?}"
                );
                // After a repair, an erasure may select a record that overlaps its request, but not the copies of that record.
                if self.is_intact() {
                    // Its erasure may not have reached the copies yet.
                    self.erased_ms.entry(mark).or_insert(u64::MAX);
                }
            }
            return None;
        }
        // Without the key, an erasure can only write a trim to 0.
        if plan.cipher.is_some() && may_be_erased && record.body[..] == [0; 8] {
            return None;
        }
        let Some(mark) = mark(record) else {
            assert!(!self.is_intact(), "nobody has appended {record:?}");
            return None;
        };
        assert!(
            self.may_show(mark, began_ms),
            "a later read has the erased record {mark}"
        );
        Some(mark)
    }

    /// Whether a call that has begun at this time may still have the content of a record.
    pub(super) fn may_show(&self, mark: Mark, began_ms: u64) -> bool {
        let erased_ms = self.erased_ms.get(&mark);
        // A repair can return content for a moment, and a server may know nothing of a loss.
        erased_ms.is_none_or(|erased_ms| began_ms <= *erased_ms)
            || self.soundness == Soundness::Damaged
    }

    /// Those records that no user and no retention may have removed until this time.
    pub(super) fn left(&self, plan: &Plan, history: &History, marks: &Marks, now_ms: u64) -> Marks {
        self.left_despite(plan, history, marks, now_ms, |_, _| false)
    }

    /// The records that an untrim has brought back, and that nothing may have removed since.
    pub(super) fn returned_and_left(&self, plan: &Plan, history: &History, now_ms: u64) -> Marks {
        let marks = self.returned.keys().copied().collect();
        let is_undone = |mark: Mark, call: &Call| {
            matches!(call.request, Request::Append(_)) && call.ended_ms < self.returned[&mark]
        };
        self.left_despite(plan, history, &marks, now_ms, is_undone)
    }

    /// Like [`Self::left`], but ignores each call whose effect on a record `is_undone`.
    fn left_despite(
        &self,
        plan: &Plan,
        history: &History,
        marks: &Marks,
        now_ms: u64,
        is_undone: impl Fn(Mark, &Call) -> bool,
    ) -> Marks {
        let is_left = |mark: &&Mark| {
            let sent = &self.sent[mark];
            let position = sent.ack.map(|ack| ack.position);
            let mut erasures = self
                .erasures
                .iter()
                .filter(|it| it.may_reach(sent.stream, sent.at_ms));
            let age_ms = (now_ms + AGE_ERROR_MS_MAX).saturating_sub(sent.at_ms);
            let is_kept = match plan.streams[sent.stream] {
                Kind::S2(retention) => retention
                    .age_secs()
                    .is_none_or(|secs| age_ms < secs * SECOND),
                Kind::Durable { idle_ms, .. } => idle_ms.is_none_or(|idle_ms| age_ms < idle_ms),
            };
            is_kept
                && !erasures.any(|erasure| erasure.selects(&sent.terms.tags, position))
                && !history
                    .calls_of(sent.stream)
                    .any(|call| may_remove(plan, call, sent, age_ms) && !is_undone(**mark, call))
        };
        marks
            .iter()
            .filter(|mark| **mark != COMMAND)
            .filter(is_left)
            .copied()
            .collect()
    }

    /// The acknowledged records that the store must have, unless they were removed.
    pub(super) fn safe(&self) -> Marks {
        let is_safe = |sent: &Sent| {
            let since_ms = self.safe_since_ms.get(&sent.stream);
            sent.ack.is_some() && since_ms.is_some_and(|since_ms| sent.at_ms >= *since_ms)
        };
        self.sent
            .iter()
            .filter(|(_, sent)| is_safe(sent))
            .map(|(mark, _)| *mark)
            .collect()
    }

    /// The store must keep what is appended to a stream from now on.
    pub(super) fn trust(&mut self, stream: usize, now_ms: u64) {
        self.safe_since_ms.entry(stream).or_insert(now_ms);
    }

    /// After the loss of an object, the store may lose any record until an operator has acted.
    pub(super) fn distrust_all(&mut self) {
        self.safe_since_ms.clear();
    }
}

/// Whether a call may have removed a record of this age.
fn may_remove(plan: &Plan, call: &Call, sent: &Sent, age_ms: u64) -> bool {
    if !matches!(call.response, Response::Done(_) | Response::Unknown(_)) {
        return false;
    }
    // A basin is deleted in the background, and a frozen process sends its request later.
    let may_linger = plan.actions.contains(&Action::DeleteContainer)
        || plan.incidents.contains(&Incident::Freeze);
    let ended_ms = if may_linger {
        call.ended_ms
    } else {
        call.ended_ms.min(call.began_ms + 2 * MINUTE)
    };
    let below = match &call.request {
        Request::Configure(_, retention) => {
            return retention
                .age_secs()
                .is_some_and(|secs| secs * SECOND <= age_ms);
        }
        Request::Delete => u64::MAX,
        Request::Snapshot(at) => *at,
        Request::Append(batch) => match batch.clauses[..] {
            [Clause::Trim(to)] => to,
            _ => 0,
        },
        _ => 0,
    };
    sent.at_ms <= ended_ms && sent.ack.map_or(0, |ack| ack.position) < below
}
