//! Batches that are committed together.
//!
//! A [`BatchGroup`] lasts from the moment when the writer takes batches from the queue until their callers are answered,
//! across lost races. For a combined commit it also holds submissions of other processes. Each attempt replaces one version
//! of the manifest, its *base*. The group first drops the submissions whose outcomes the base already has, so that none is
//! committed twice.
//!
//! Outcomes and the uploaded chunk refer to batches by their index in the group. [`GroupChunk`] notices if those indexes
//! have changed, and the records are then uploaded again.
//!
//! An *early append* has overtaken the previous append of its producer (`reorder/mod.rs`). A [`Session`] is a client's series
//! of appends, of which none may be committed after one has failed.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::engine::append::admission::{Admission, Admitted};
use crate::engine::append::batches::early_replies::EarlyReplies;
use crate::engine::append::batches::group_chunk::GroupChunk;
use crate::engine::append::batches::producer_order::sort_by_producer;
use crate::engine::append::batches::queue::{QueuedBatch, Session};
use crate::engine::error::{Error, Result};
use crate::engine::freshness::Ticket;
use crate::engine::inbox::{Decision, LoadedSubmission, OwnBatches, SubmissionId};
use crate::engine::shared::Shared;
use crate::engine::versions::due_markers::KeptMarkers;
use crate::runtime::priority::Priority;
use crate::storage::format::inbox::{BatchOutcome, PendingSubmission};
use crate::storage::format::manifest::Manifest;
use crate::storage::format::record::{RunWriter, timestamps_len};
use crate::storage::format::submission::{self, SubmittedBatch};
use crate::storage::format::tail::InlineCommit;
use crate::types::durable::{AppendConditions, Producer};
use crate::types::id::{Incarnation, ObjectId};
use crate::types::query::Guard;
use crate::types::record::AppendAck;
use crate::types::time::Deadline;

/// Most batches in one submission.
const SUBMISSION_BATCHES_MAX: usize = 100;
/// Largest encoded size of a submission with several batches.
const SUBMISSION_BYTES_MAX: usize = 1024 * 1024;

/// Batches that are committed together: those that were taken from the queue of this process, and those of
/// other processes that the group takes along. The batches of each process lie together.
pub(crate) struct BatchGroup {
    pub(crate) batches: Vec<QueuedBatch>,
    /// Submissions of other processes, in the order of their batches.
    pub(crate) taken: Vec<TakenSubmission>,
    /// The epoch in which the inbox was listed for this group. It is not listed again while that epoch is open.
    pub(crate) listed_in: Option<u64>,
    /// The submission that has the batches of this process, while they are in the inbox.
    pub(crate) pending: Option<PendingSubmission>,
    /// The callers of that submission, if they may be answered during an attempt to commit it.
    pub(crate) early_replies: Option<Arc<EarlyReplies>>,
    /// Whether the group needs a chunk, and its submission has expired. It is then committed directly.
    pub(crate) bypasses_inbox: bool,
    /// The arrival time for the group's records. It is set when the batches leave the queue, and again when submissions of
    /// other processes join them.
    pub(crate) arrival_ms: u64,
    /// Taken after the batches have arrived. Only a version that was current after it may reject them (I-7).
    pub(crate) ticket: Ticket,
    /// Upload of the records, if they are too large for the inline tail.
    pub(crate) chunk: GroupChunk,
    /// The sweeper's due markers that earlier attempts have written.
    pub(crate) markers: KeptMarkers,
}

/// A submission of another process that is committed with a group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TakenSubmission {
    submission: SubmissionId,
    pub(crate) batches: usize,
    /// Whether its batches come after those of this process. They come before, unless the order of a producer demands it.
    follows_own: bool,
}

impl BatchGroup {
    pub(crate) fn new(batches: Vec<QueuedBatch>, arrival_ms: u64, ticket: Ticket) -> Self {
        Self {
            batches,
            taken: Vec::new(),
            listed_in: None,
            pending: None,
            early_replies: None,
            bypasses_inbox: false,
            arrival_ms,
            ticket,
            chunk: GroupChunk::default(),
            markers: KeptMarkers::default(),
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.batches.len()
    }

    /// Whether all callers of this process are answered.
    pub(crate) fn is_empty(&self) -> bool {
        self.own().is_empty()
    }

    /// Batches of this process.
    pub(crate) fn own(&self) -> &[QueuedBatch] {
        self.batches.get(self.own_range()).unwrap_or_default()
    }

    /// Whether a batch should go into the inbox to meet the earlier appends of its producer.
    pub(crate) fn has_early_append(&self) -> bool {
        self.batches.iter().any(|batch| batch.is_early)
    }

    /// The producer of the early append, if the group has one. From then on the append is an ordinary one, so the writer
    /// submits it only once without its predecessor.
    pub(crate) fn take_early_producer(&mut self) -> Option<Producer> {
        let early = self.batches.iter_mut().find(|batch| batch.is_early)?;
        early.is_early = false;
        early.producer().cloned()
    }

    /// Whether a batch of at most `bytes_max` does not belong to the session of the largest batch.
    pub(crate) fn has_small_append_of_other_caller(&self, bytes_max: usize) -> bool {
        let largest = self.batches.iter().max_by_key(|batch| batch.encoded_bytes);
        let main_session = largest.and_then(QueuedBatch::session_id);
        self.batches
            .iter()
            .filter(|batch| batch.encoded_bytes <= bytes_max)
            .any(|batch| main_session.is_none() || batch.session_id() != main_session)
    }

    /// Encoded size of all records.
    pub(crate) fn bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.encoded_bytes).sum()
    }

    /// Conditions of the batches for Durable Streams.
    pub(crate) fn conditions(&self) -> impl Iterator<Item = &AppendConditions> {
        self.batches
            .iter()
            .filter_map(|batch| batch.input.conditions.as_deref())
    }

    /// Conditions of the batches on events.
    pub(crate) fn guards(&self) -> impl Iterator<Item = &Guard> {
        self.batches
            .iter()
            .filter_map(|batch| batch.input.guard.as_deref())
    }

    /// The latest deadline of the group's batches, so that the commit goes on while any caller waits.
    pub(crate) fn deadline(&self) -> Deadline {
        let latest = self
            .batches
            .iter()
            .map(|batch| batch.deadline)
            .reduce(Deadline::max);
        latest.unwrap_or_else(|| Deadline::after(Duration::ZERO))
    }

    /// What a commit of the inbox must know of the batches of this process.
    pub(crate) fn own_batches(&self) -> OwnBatches {
        let own = self.own();
        let deadlines = own.iter().map(|batch| batch.deadline);
        let earliest = deadlines.min_by_key(|deadline| deadline.remaining());
        OwnBatches {
            submitted: if self.pending.is_some() { own.len() } else { 0 },
            earliest_deadline: earliest.unwrap_or_else(|| self.deadline()),
        }
    }

    /// The priority of the group's most urgent caller. Clients may queue up behind the commit of background work.
    pub(crate) fn priority(&self) -> Priority {
        let priorities = self.batches.iter().map(|batch| batch.priority);
        priorities
            .min()
            .filter(|priority| priority.serves_client())
            .unwrap_or(Priority::Blocking)
    }

    /// Answers every caller.
    pub(crate) fn answer(&mut self, outcomes: Vec<Result<AppendAck>>) {
        for (batch, outcome) in self.batches.drain(..).zip(outcomes) {
            batch.answer(outcome);
        }
        self.taken.clear();
    }

    /// Answers every caller with the same error.
    pub(crate) fn fail(&mut self, error: &Error) {
        for batch in self.batches.drain(..) {
            batch.fail(error.clone());
        }
        self.taken.clear();
    }

    /// The accepted records as one inline commit, if they take at most `bytes_max`.
    pub(crate) fn inline(&self, admission: &Admission, bytes_max: usize) -> Option<InlineCommit> {
        let accepted = || {
            admission
                .accepted()
                .filter_map(|(index, admitted)| Some((self.batches.get(index)?, admitted)))
        };
        let timestamps = admission
            .accepted()
            .flat_map(|(_, admitted)| &admitted.timestamps);
        let records_len: usize = accepted().map(|(batch, _)| batch.encoded_bytes).sum();
        let run_len = records_len + timestamps_len(timestamps);
        if run_len > bytes_max {
            return None;
        }
        let mut run = RunWriter::with_capacity(run_len);
        for (batch, admitted) in accepted() {
            for (record, timestamp) in batch.input.records().iter().zip(&admitted.timestamps) {
                run.push(*timestamp, &record.headers, &record.body);
            }
        }
        let commit = InlineCommit {
            arrival_ms: admission.log.last_arrival_ms,
            last_timestamp: admission.log.last_timestamp,
            count: run.count(),
            metered_bytes: accepted()
                .map(|(batch, _)| batch.input.metered_bytes())
                .sum(),
            run: run.finish(),
        };
        (commit.bytes_max() <= bytes_max).then_some(commit)
    }

    /// Indexes of the batches of this process.
    fn own_range(&self) -> Range<usize> {
        let mut own = 0..self.batches.len();
        for taken in &self.taken {
            if taken.follows_own {
                own.end -= taken.batches;
            } else {
                own.start += taken.batches;
            }
        }
        own
    }

    /// Keeps as many batches as one submission may have, and yields the others. A commit must have room for several submissions.
    pub(crate) fn split_for_submission(&mut self) -> Vec<QueuedBatch> {
        let mut bytes = 0;
        let fits = |batch: &&QueuedBatch| {
            bytes += batch.encoded_bytes;
            bytes <= SUBMISSION_BYTES_MAX
        };
        let kept = self
            .batches
            .iter()
            .take(SUBMISSION_BATCHES_MAX)
            .take_while(fits)
            .count()
            .max(1);
        if self.batches.len() > kept {
            self.batches.split_off(kept)
        } else {
            Vec::new()
        }
    }

    /// Adds batches that came after those of a submission. If nobody knows what became of it, they must not be committed.
    pub(crate) fn add_later(&mut self, later: Vec<QueuedBatch>, is_outcome_known: bool) {
        for batch in later {
            if is_outcome_known {
                self.batches.push(batch);
            } else {
                batch.fail(Error::contended(
                    "the outcome of an earlier append is not known yet",
                ));
            }
        }
    }

    /// Answers batches that must not be uploaded for this stream. Other processes do not know whether their sessions have
    /// ended.
    pub(crate) fn answer_unfit(&mut self, manifest: &Manifest) {
        for batch in std::mem::take(&mut self.batches) {
            match batch.check(manifest) {
                Err(rejection) => batch.fail(rejection.into()),
                Ok(()) => self.batches.push(batch),
            }
        }
    }

    /// Stored form of the batches, for the inbox of this incarnation.
    pub(crate) fn encode_submission(&self, incarnation: Incarnation) -> Bytes {
        let mut sessions = HashMap::new();
        let batches = self.own().iter().map(|batch| {
            let next = u32::try_from(sessions.len()).unwrap_or(u32::MAX);
            let session = batch
                .session(incarnation)
                .map(|(id, _)| *sessions.entry(id).or_insert(next));
            SubmittedBatch {
                input: &*batch.input,
                session,
            }
        });
        submission::encode(incarnation, batches)
    }

    /// Adds submissions of other processes, and sorts them and the batches of this process by their first producers.
    ///
    /// A submission moves as a whole, because the manifest stores outcomes by submission, with ascending positions.
    pub(crate) fn add_taken(&mut self, shared: &Arc<Shared>, mut taken: Vec<LoadedSubmission>) {
        self.leave_taken(shared);
        // Even a listing that began before the group's own upload can show it. Its batches would be committed twice.
        let own_id = self.pending.map(|pending| pending.id);
        taken.retain(|loaded| Some(loaded.id.id) != own_id);
        if taken.is_empty() {
            return;
        }
        self.chunk.discard(shared, None);
        let mut parts: Vec<_> = taken
            .into_iter()
            .map(|loaded| (Some(loaded.id), as_queued(loaded)))
            .collect();
        parts.push((None, std::mem::take(&mut self.batches)));
        let parts = sort_by_producer(parts, |(_, batches)| {
            batches.iter().find_map(QueuedBatch::producer)
        });
        let mut follows_own = false;
        for (submission, batches) in parts {
            match submission {
                Some(submission) => self.taken.push(TakenSubmission {
                    submission,
                    batches: batches.len(),
                    follows_own,
                }),
                None => follows_own = true,
            }
            self.batches.extend(batches);
        }
        self.arrival_ms = shared.arrivals.take(None);
    }

    /// Leaves the submissions of other processes to later commits.
    pub(crate) fn leave_taken(&mut self, shared: &Arc<Shared>) {
        self.listed_in = None;
        self.retain_taken(shared, |_| false);
    }

    fn retain_taken(&mut self, shared: &Arc<Shared>, keeps: impl Fn(&TakenSubmission) -> bool) {
        if self.taken.iter().all(&keeps) {
            return;
        }
        // The batches get other indexes in the group, so its uploaded chunk does not fit any more.
        self.chunk.discard(shared, None);
        let own = self.own().len();
        let mut kept = 0;
        self.taken.retain(|taken| {
            let keeps = keeps(taken);
            if keeps {
                kept += taken.batches;
            } else {
                let first = if taken.follows_own { kept + own } else { kept };
                self.batches.drain(first..first + taken.batches);
            }
            keeps
        });
    }

    /// Leaves out submissions that a commit on this version must not contain. Returns whether the group itself may be
    /// committed: not if it lies in the inbox and does not count any more.
    pub(crate) fn keep_open(&mut self, shared: &Arc<Shared>, base: &Manifest) -> bool {
        let is_open = |incarnation: Incarnation, epoch, id| {
            incarnation == base.header.incarnation && base.inbox.accepts(epoch, id)
        };
        self.retain_taken(shared, |taken| {
            let submission = taken.submission;
            is_open(submission.incarnation, submission.epoch, submission.id)
        });
        self.pending
            .is_none_or(|own| is_open(own.incarnation, own.epoch, own.id))
    }

    /// Whether the group has batches from the inbox. The manifest must then record their outcomes, even if all are rejected.
    pub(crate) fn has_submissions(&self) -> bool {
        !self.taken.is_empty() || self.pending.is_some()
    }

    /// Outcomes of all submissions in this group, for the manifest.
    pub(crate) fn decided(&self, admission: &Admission) -> Vec<(ObjectId, Vec<BatchOutcome>)> {
        let mut parts: Vec<_> = self
            .taken
            .iter()
            .map(|taken| (Some(taken.submission.id), taken.batches))
            .collect();
        let own_id = self.pending.map(|pending| pending.id);
        let own_place = self.taken.partition_point(|taken| !taken.follows_own);
        parts.insert(own_place, (own_id, self.own().len()));
        let mut outcomes = admission.outcomes.iter();
        let position = |outcome: &std::result::Result<Admitted, _>| {
            outcome
                .as_ref()
                .ok()
                .map(|admitted| (admitted.start, admitted.end))
        };
        let mut decided = Vec::with_capacity(parts.len());
        for (id, batches) in parts {
            let of_part = outcomes.by_ref().take(batches).map(position).collect();
            if let Some(id) = id {
                decided.push((id, of_part));
            }
        }
        decided
    }

    /// Answers the callers whose batches another process has committed. Rejected batches stay in the group, because the
    /// manifest does not record the reason.
    pub(crate) fn decide(&mut self, decision: &Decision) {
        let Range { start, end } = self.own_range();
        let following = self.batches.split_off(end);
        let own = self.batches.split_off(start);
        for (batch, ack) in own.into_iter().zip(decision.acks()) {
            match ack {
                Some(ack) => batch.answer(Ok(ack)),
                None => self.batches.push(batch),
            }
        }
        self.batches.extend(following);
    }
}

/// Batches of another process, as if they had come from the queue. Its sessions exist here for one commit only.
fn as_queued(submission: LoadedSubmission) -> Vec<QueuedBatch> {
    let incarnation = submission.id.incarnation;
    let mut sessions: HashMap<u32, Arc<Session>> = HashMap::new();
    let mut queued = Vec::with_capacity(submission.batches.len());
    for batch in submission.batches {
        let session = batch.session.map(|number| {
            let begin = || Session::begin(incarnation);
            sessions.entry(number).or_insert_with(begin).clone()
        });
        queued.push(QueuedBatch::without_caller(Arc::new(batch.input), session));
    }
    queued
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{Engine, Options};
    use crate::storage::format::identity::Identity;
    use crate::storage::format::inbox::SUBMISSION_EPOCHS;
    use crate::storage::key::{CatalogEntry, StreamKind};
    use crate::store::memory;
    use crate::types::name::StreamName;
    use crate::types::record::{AppendInput, Record};
    use crate::types::time::Clock;

    fn input(body: &'static str) -> AppendInput {
        AppendInput::new(
            vec![Record {
                body: body.into(),
                ..Record::default()
            }],
            None,
            None,
        )
        .expect("valid")
    }

    /// The submissions were listed before another process committed some of them.
    #[test]
    fn only_submissions_that_are_still_open_are_committed() {
        let engine = Engine::new(memory(), Clock::system(), Options::default());
        let container = Incarnation::fresh();
        let incarnation = Incarnation::fresh();
        let name = StreamName::try_from("s").expect("valid");
        let identity = Identity {
            kind: StreamKind::S2,
            container,
            name: name.clone(),
        };
        let entry = CatalogEntry {
            name,
            created_at_ms: 0,
            incarnation,
            cipher: None,
        };
        let mut manifest = Manifest::new(&identity, None, &entry, "due".to_owned());
        let loaded = |incarnation, bodies: &[&'static str]| LoadedSubmission {
            id: SubmissionId {
                id: ObjectId::fresh(),
                epoch: 0,
                incarnation,
            },
            batches: bodies
                .iter()
                .map(|body| SubmittedBatch {
                    input: input(body),
                    session: None,
                })
                .collect(),
        };
        let decided = loaded(incarnation, &["b", "c"]);
        manifest
            .inbox
            .close(0, false, vec![(decided.id.id, vec![None, None])]);
        let own = QueuedBatch::without_caller(input("own").into(), None);
        let mut group = BatchGroup::new(vec![own], 0, Ticket::take());
        let of_other_incarnation = loaded(Incarnation::fresh(), &["d"]);
        let submissions = vec![
            loaded(incarnation, &["a"]),
            decided,
            of_other_incarnation,
            loaded(incarnation, &["e"]),
        ];
        group.add_taken(&engine.shared, submissions);
        assert!(group.keep_open(&engine.shared, &manifest));
        let bodies = group
            .batches
            .iter()
            .map(|batch| batch.input.records()[0].body.clone());
        assert_eq!(bodies.collect::<Vec<_>>(), ["a", "e", "own"]);
        let pending = PendingSubmission::new(incarnation, &manifest.inbox);
        group.pending = Some(pending);
        let mut listed_own = loaded(incarnation, &["own"]);
        listed_own.id.id = pending.id;
        group.add_taken(
            &engine.shared,
            vec![listed_own, loaded(incarnation, &["f"])],
        );
        assert_eq!(group.batches.len(), 2, "its own submission is left out");
        assert!(group.keep_open(&engine.shared, &manifest));
        for _ in 0..SUBMISSION_EPOCHS {
            manifest.inbox.close(0, false, vec![]);
        }
        assert!(
            !group.keep_open(&engine.shared, &manifest),
            "its epochs have passed"
        );
        assert_eq!(group.batches.len(), 1);
    }
}
