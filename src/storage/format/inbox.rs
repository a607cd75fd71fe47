//! The inbox of a stream, as its manifest stores it (*pure*).
//!
//! A process that keeps losing races puts its batches into the inbox as a submission (`submission.rs`). A commit that takes
//! submissions from there closes an **epoch** and stores their outcomes. A submission counts for four epochs: the one before
//! the epoch in its key, that epoch, and the next two. The outcomes of the last three epochs are always complete, so a
//! commit in the fourth can still see whether the submission is decided (I-17). More are kept if there is room.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::encode_varint;

use crate::storage::format::record::get_varint;
use crate::storage::frame::Damaged;
use crate::storage::ranges::{check_at_most, check_numbers};
use crate::types::id::{Incarnation, ObjectId};
use crate::types::record::StreamPosition;

/// Epochs for which a submission counts, from the one in its key on. Processes with another number need another `min_writer`.
pub(crate) const SUBMISSION_EPOCHS: u64 = 3;
/// Time after the last closed epoch until an ordinary commit drops the outcomes.
const KEPT_MS: u64 = 60_000;
/// Encoded size up to which the outcomes of more than three epochs are kept, for processes that look seldom.
const KEPT_BYTES: usize = 4 * 1024;

/// The inbox of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inbox {
    /// Number of the open epoch. It never decreases, and survives tombstones.
    pub epoch: u64,
    /// The last epochs, oldest first: at least those of the last three that have outcomes.
    pub closed: Vec<ClosedEpoch>,
}

/// Outcomes of an epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedEpoch {
    /// Number of the epoch.
    pub(crate) epoch: u64,
    /// Time at which the epoch was closed.
    pub(crate) closed_at_ms: u64,
    /// Whether the process that closed the epoch has more to commit, and will take submissions again.
    pub(crate) continues: bool,
    /// About how many processes write through the inbox.
    pub(crate) writers: u64,
    /// Each submission, with the outcomes of its batches, in the order in which the commit has admitted them.
    pub(crate) submissions: Vec<(ObjectId, Vec<BatchOutcome>)>,
}

/// Outcome of a submitted batch: its first position and the position after it, or `None` if it was rejected.
pub(crate) type BatchOutcome = Option<(StreamPosition, StreamPosition)>;

impl Inbox {
    /// The inbox of the next incarnation or of a tombstone.
    #[must_use]
    pub(crate) fn without_outcomes(&self) -> Self {
        Self {
            epoch: self.epoch,
            closed: Vec::new(),
        }
    }

    /// Whether a commit may take a submission that has this epoch in its key.
    #[must_use]
    pub(crate) fn accepts(&self, epoch: u64, id: ObjectId) -> bool {
        let counts = epoch <= self.epoch + 1 && self.epoch < epoch + SUBMISSION_EPOCHS;
        counts && self.outcome(id).is_none()
    }

    /// The outcomes of a submission's batches, if one of the kept epochs has decided it.
    pub(crate) fn outcome(&self, id: ObjectId) -> Option<&Vec<BatchOutcome>> {
        let mut all = self.closed.iter().flat_map(|closed| &closed.submissions);
        all.find(|(submission, _)| *submission == id)
            .map(|(_, outcomes)| outcomes)
    }

    /// Closes the open epoch with these outcomes.
    pub(crate) fn close(
        &mut self,
        closed_at_ms: u64,
        continues: bool,
        submissions: Vec<(ObjectId, Vec<BatchOutcome>)>,
    ) {
        // A small epoch often follows a large one: it has the submissions that came a moment too late.
        let before = self.closed.last().map_or(0, |last| last.writers * 3 / 4);
        let writers = before.max(submissions.len() as u64);
        self.closed.push(ClosedEpoch {
            epoch: self.epoch,
            closed_at_ms,
            continues,
            writers,
            submissions,
        });
        self.epoch += 1;
        let required = self.epoch.saturating_sub(SUBMISSION_EPOCHS);
        let mut bytes: usize = self.closed.iter().map(ClosedEpoch::bytes).sum();
        self.closed.retain(|closed| {
            let keeps = closed.epoch >= required || bytes <= KEPT_BYTES;
            bytes -= if keeps { 0 } else { closed.bytes() };
            keeps
        });
    }

    /// The first epoch from which on all outcomes are known.
    fn known_since(&self) -> u64 {
        let last_three = self.epoch.saturating_sub(SUBMISSION_EPOCHS);
        self.closed
            .first()
            .map_or(last_three, |first| first.epoch.min(last_three))
    }

    /// Whether [`Inbox::drop_old_outcomes`] would drop any.
    pub(crate) fn has_old_outcomes(&self, now_ms: u64) -> bool {
        self.closed
            .last()
            .is_some_and(|last| last.closed_at_ms.saturating_add(KEPT_MS) < now_ms)
    }

    /// Drops the outcomes when the last ones are old. This closes three epochs at once, without outcomes.
    pub(crate) fn drop_old_outcomes(&mut self, now_ms: u64) {
        if self.has_old_outcomes(now_ms) {
            self.closed.clear();
            self.epoch += SUBMISSION_EPOCHS;
        }
    }

    /// Checks that `next` may replace `self`: the outcomes of its last three epochs must be complete.
    pub(crate) fn check_next(&self, next: &Self) -> Result<(), String> {
        if next.epoch < self.epoch {
            return Err("the epoch of the inbox cannot decrease".to_owned());
        }
        let since = next.known_since();
        let known = self.closed.iter().filter(|closed| closed.epoch >= since);
        if !next
            .closed
            .iter()
            .filter(|closed| closed.epoch < self.epoch)
            .eq(known)
        {
            return Err("outcomes of the inbox are missing".to_owned());
        }
        Ok(())
    }

    /// Checks that `next` may replace `self` in a tombstone or another incarnation.
    pub(crate) fn check_without_outcomes(&self, next: &Self) -> Result<(), String> {
        if *next == self.without_outcomes() {
            Ok(())
        } else {
            Err("the inbox belongs to another incarnation".to_owned())
        }
    }

    /// Checks the [ranges](crate::storage::ranges) of a decoded inbox.
    pub(super) fn check_ranges(&self) -> Result<(), String> {
        for closed in &self.closed {
            // The estimate is at most the number of submissions in one commit.
            check_at_most("the number of writers", closed.writers, u32::MAX.into())?;
        }
        check_numbers(&[("the epoch of the inbox", self.epoch)])
    }

    /// Writes the stored form: nothing if there are no outcomes.
    #[must_use]
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.closed
            .iter()
            .for_each(|closed| closed.encode(&mut out));
        out.freeze()
    }

    /// Reads the stored form.
    pub(crate) fn decode(epoch: u64, mut rest: Bytes) -> Result<Self, Damaged> {
        let mut closed = Vec::new();
        while rest.has_remaining() {
            closed.push(ClosedEpoch::decode(&mut rest)?);
        }
        Ok(Self { epoch, closed })
    }
}

/// ```text
/// epoch      := epoch  closed-at  continues  writers  submission-count  submission*
/// submission := id(16)  batch-count  batch*
/// batch      := 0 | 1 + seq-num-delta  records  timestamp-delta  timestamp-delta
/// ```
/// Numbers are protobuf varints. Deltas wrap and count from the position after the batch before.
impl ClosedEpoch {
    /// An estimate of the epoch's encoded size.
    fn bytes(&self) -> usize {
        12 + self
            .submissions
            .iter()
            .map(|(_, batches)| ObjectId::BYTES + 1 + 4 * batches.len())
            .sum::<usize>()
    }

    fn encode(&self, out: &mut BytesMut) {
        encode_varint(self.epoch, out);
        encode_varint(self.closed_at_ms, out);
        encode_varint(u64::from(self.continues), out);
        encode_varint(self.writers, out);
        encode_varint(self.submissions.len() as u64, out);
        let mut last = StreamPosition {
            seq_num: 0,
            timestamp: self.closed_at_ms,
        };
        for (id, batches) in &self.submissions {
            out.put_slice(id.as_bytes());
            encode_varint(batches.len() as u64, out);
            for batch in batches {
                let Some((start, end)) = batch else {
                    encode_varint(0, out);
                    continue;
                };
                encode_varint(1 + start.seq_num.wrapping_sub(last.seq_num), out);
                encode_varint(end.seq_num.wrapping_sub(start.seq_num), out);
                encode_varint(start.timestamp.wrapping_sub(last.timestamp), out);
                encode_varint(end.timestamp.wrapping_sub(start.timestamp), out);
                last = *end;
            }
        }
    }

    fn decode(rest: &mut Bytes) -> Result<Self, Damaged> {
        let epoch = get_varint(rest)?;
        let closed_at_ms = get_varint(rest)?;
        let continues = get_varint(rest)? > 0;
        let writers = get_varint(rest)?;
        let mut last = StreamPosition {
            seq_num: 0,
            timestamp: closed_at_ms,
        };
        let mut submissions = Vec::new();
        for _ in 0..get_varint(rest)? {
            let id = (rest.remaining() >= ObjectId::BYTES).then(|| rest.split_to(ObjectId::BYTES));
            let id = id.and_then(|id| ObjectId::from_slice(&id));
            let id = id.ok_or_else(|| Damaged::new("inbox", "a submission has no id"))?;
            let mut batches = Vec::new();
            for _ in 0..get_varint(rest)? {
                let seq_delta = get_varint(rest)?;
                if seq_delta == 0 {
                    batches.push(None);
                    continue;
                }
                let seq_num = last.seq_num.wrapping_add(seq_delta - 1);
                let end_seq_num = seq_num.wrapping_add(get_varint(rest)?);
                let timestamp = last.timestamp.wrapping_add(get_varint(rest)?);
                let end_timestamp = timestamp.wrapping_add(get_varint(rest)?);
                last = StreamPosition {
                    seq_num: end_seq_num,
                    timestamp: end_timestamp,
                };
                batches.push(Some((StreamPosition { seq_num, timestamp }, last)));
            }
            submissions.push((id, batches));
        }
        Ok(Self {
            epoch,
            closed_at_ms,
            continues,
            writers,
            submissions,
        })
    }
}

/// A submission of this process, and the epochs that it has seen closed without it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingSubmission {
    /// Random id, which is part of the key and under which the manifest records the outcomes.
    pub(crate) id: ObjectId,
    /// Incarnation of the stream.
    pub(crate) incarnation: Incarnation,
    /// The epoch in the submission's key.
    pub(crate) epoch: u64,
    /// All epochs before this one were seen closed without the submission.
    seen: u64,
}

/// What a version of the manifest says about a submission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SubmissionState {
    /// The submission may still be committed.
    Open,
    /// A commit has accepted or rejected each of the submission's batches.
    Decided(Vec<BatchOutcome>),
    /// The submission was not committed, and never will be.
    Passed,
    /// The manifest has dropped the outcomes of an epoch that may have contained the submission.
    Unknown,
}

impl PendingSubmission {
    /// A new submission to this inbox.
    #[must_use]
    pub(crate) fn new(incarnation: Incarnation, inbox: &Inbox) -> Self {
        Self {
            id: ObjectId::fresh(),
            incarnation,
            epoch: inbox.epoch,
            seen: inbox.epoch,
        }
    }

    /// Names the epoch after the open one, so that the submission expires one epoch later. The open epoch can still
    /// decide it, and so is not yet seen.
    pub(crate) fn name_next_epoch(&mut self) {
        self.epoch += 1;
    }

    /// The state of the submission in a later version of the same incarnation. Remembers the epochs that it has checked.
    pub(crate) fn check(&mut self, inbox: &Inbox) -> SubmissionState {
        if let Some(outcomes) = inbox.outcome(self.id) {
            return SubmissionState::Decided(outcomes.clone());
        }
        let end = self.epoch + SUBMISSION_EPOCHS;
        if self.seen < inbox.known_since().min(end) {
            return SubmissionState::Unknown;
        }
        self.seen = self.seen.max(inbox.epoch.min(end));
        if self.seen == end {
            SubmissionState::Passed
        } else {
            SubmissionState::Open
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn positions() -> impl Strategy<Value = BatchOutcome> {
        let position = || (any::<u64>(), any::<u64>());
        let position = move || {
            position().prop_map(|(seq_num, timestamp)| StreamPosition { seq_num, timestamp })
        };
        // `1 + delta` must not overflow; sequence numbers are far below that.
        prop::option::of((position(), position())).prop_map(|both| {
            both.map(|(start, end)| {
                (
                    StreamPosition {
                        seq_num: start.seq_num >> 1,
                        ..start
                    },
                    end,
                )
            })
        })
    }

    proptest! {
        #[test]
        fn outcomes_round_trip(
            epochs in prop::collection::vec((any::<u64>(), any::<u64>(), any::<bool>(), any::<u64>(), prop::collection::vec(
                (any::<[u8; 16]>(), prop::collection::vec(positions(), 0..4)), 0..4)), 0..4),
            epoch in any::<u64>(),
        ) {
            let closed = epochs.into_iter().map(|(epoch, closed_at_ms, continues, writers, submissions)| ClosedEpoch {
                epoch, closed_at_ms, continues, writers,
                submissions: submissions.into_iter().map(|(id, all)| (ObjectId::from_bytes(id), all)).collect(),
            });
            let inbox = Inbox { epoch, closed: closed.collect() };
            let bytes = inbox.encode();
            prop_assert_eq!(Inbox::decode(epoch, bytes.clone()).expect("whole"), inbox);
            for cut in 0..bytes.len() {
                let _ = Inbox::decode(epoch, bytes.slice(..cut));
            }
        }

        /// Epochs are closed with and without the submission, dropped and looked at in any order.
        #[test]
        fn a_submission_is_decided_exactly_once(
            names_next_epoch in any::<bool>(),
            steps in prop::collection::vec(0u8..6, 1..40),
        ) {
            let mut inbox = Inbox { epoch: 7, closed: Vec::new() };
            let mut pending = PendingSubmission::new(Incarnation::from_bytes([1; 16]), &inbox);
            if names_next_epoch {
                pending.name_next_epoch();
            }
            let mut commits = 0;
            let mut now_ms = 0;
            let mut seen = SubmissionState::Open;
            for step in steps {
                let before = inbox.clone();
                match step {
                    0 | 1 => inbox.close(now_ms, false, vec![]),
                    2 if inbox.accepts(pending.epoch, pending.id) => {
                        commits += 1;
                        inbox.close(now_ms, false, vec![(pending.id, vec![None])]);
                    }
                    3 => {
                        now_ms += KEPT_MS + 1;
                        inbox.drop_old_outcomes(now_ms);
                    }
                    _ => {
                        let state = pending.check(&inbox);
                        match &state {
                            SubmissionState::Decided(_) => prop_assert_eq!(commits, 1),
                            SubmissionState::Passed => prop_assert!(
                                commits == 0 && !inbox.accepts(pending.epoch, pending.id)
                            ),
                            SubmissionState::Open => prop_assert_eq!(commits, 0),
                            SubmissionState::Unknown => {}
                        }
                        if seen == SubmissionState::Passed {
                            prop_assert_eq!(&state, &SubmissionState::Passed);
                        }
                        seen = state;
                    }
                }
                prop_assert_eq!(before.check_next(&inbox), Ok(()));
                prop_assert!(commits <= 1);
            }
        }
    }

    #[test]
    fn a_submission_for_the_next_epoch_counts_for_four_epochs() {
        let mut inbox = Inbox::default();
        let mut pending = PendingSubmission::new(Incarnation::fresh(), &inbox);
        pending.name_next_epoch();
        assert!(!inbox.accepts(pending.epoch + 1, pending.id));
        for _ in 0..4 {
            assert!(inbox.accepts(pending.epoch, pending.id));
            assert_eq!(pending.check(&inbox), SubmissionState::Open);
            inbox.close(0, false, vec![]);
        }
        assert!(!inbox.accepts(pending.epoch, pending.id));
        assert_eq!(pending.check(&inbox), SubmissionState::Passed);
    }

    #[test]
    fn the_outcomes_of_three_epochs_are_kept_whatever_their_size() {
        let mut inbox = Inbox::default();
        let epochs: Vec<Vec<_>> = (0..5)
            .map(|_| (0..400).map(|_| (ObjectId::fresh(), vec![None])).collect())
            .collect();
        for submissions in &epochs {
            inbox.close(1, false, submissions.clone());
        }
        let kept: Vec<_> = inbox
            .closed
            .iter()
            .map(|closed| &closed.submissions)
            .collect();
        assert_eq!(kept, epochs[2..].iter().collect::<Vec<_>>());
    }

    #[test]
    fn outcomes_of_the_last_three_epochs_cannot_be_dropped() {
        let mut inbox = Inbox::default();
        inbox.close(1, false, vec![(ObjectId::fresh(), vec![None])]);
        let without = |epoch| Inbox {
            epoch,
            closed: vec![],
        };
        assert!(inbox.check_next(&without(0)).is_err());
        assert!(inbox.check_next(&without(1)).is_err());
        assert!(inbox.check_next(&without(3)).is_err());
        assert_eq!(inbox.check_next(&without(4)), Ok(()));
    }
}
