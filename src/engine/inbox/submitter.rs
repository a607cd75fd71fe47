//! The submitter's side of the inbox: a submission of this process, from its upload to its outcome.
//!
//! Processes cannot notify each other, so the writer polls the manifest for the outcome, and a [`CommitTimer`] tells it when
//! to commit the inbox itself. An upload that seems to have failed may still arrive, and the writer's own commit contains the
//! batches either way. So the result of the upload matters only if it is a refusal, which proves that nothing was stored.
//!
//! The outcome is indefinite if the deadline passes, if the stream is deleted, or if the process was frozen for so long that
//! the manifest has dropped the outcomes. After a crash, another process may still commit the submission, but only once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::OptionFuture;

use crate::engine::deadline::in_time;
use crate::engine::error::{Error, Result};
use crate::engine::inbox::commit_timer::CommitTimer;
use crate::engine::inbox::committer::{Collected, InboxReader, OwnBatches};
use crate::engine::inbox::policy::Contention;
use crate::engine::inbox::yield_reader::YieldReader;
use crate::engine::objects::upload::{UploadTask, discard, finish, start};
use crate::engine::versions::yield_request::{
    CONFLICTS_BEFORE_YIELD_REQUEST, YieldRequest, request_yield,
};
use crate::engine::versions::{ManifestVersion, Versions};
use crate::storage::format::inbox::{BatchOutcome, PendingSubmission, SubmissionState};
use crate::storage::format::manifest::Manifest;
use crate::storage::key;
use crate::store;
use crate::types::time::Deadline;

/// Polls of the manifest in the duration of a PUT, for a submission that hurries. Any other one polls once.
const HURRIED_POLLS_PER_PUT: u32 = 2;
/// A PUT to a store in memory can take no time, and polls without a pause would then never end in simulated time.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// Commits without a closed epoch after which a lone submission asks the active writer to look into the inbox.
const COMMITS_BEFORE_REQUEST: u64 = 2;

/// Whether others wait for the commit of a submission, so that a crowded inbox must not postpone it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    Usual,
    Urgent,
}

/// Why a submission has stopped waiting.
pub(crate) enum WaitOutcome {
    /// This version has the outcomes of the submission's batches.
    Decided(Vec<BatchOutcome>, Arc<ManifestVersion>),
    /// No commit contains the submission, and none will.
    Passed,
    /// The submission is still open in this version, and this process should commit the inbox now.
    MustCommit(Arc<ManifestVersion>, Urgency),
}

/// Batches of this process in the inbox of their stream. Only a commit that closes an epoch may contain them.
pub(crate) struct Submission<'a> {
    versions: &'a Versions,
    pub(crate) pending: PendingSubmission,
    key: String,
    upload: UploadTask<()>,
    is_refused: Arc<AtomicBool>,
    deadline: Deadline,
    timer: CommitTimer<'a>,
    /// Races for the manifest that this process has lost to direct commits.
    conflicts: u32,
    /// Version from which on an active writer is asked to look into the inbox.
    request_at: Option<u64>,
}

impl<'a> Submission<'a> {
    /// Starts to upload encoded batches into the inbox of this version.
    pub(crate) fn upload(
        versions: &'a Versions,
        contention: &Contention,
        base: &Manifest,
        batches: Bytes,
        deadline: Deadline,
    ) -> Self {
        let mut pending = PendingSubmission::new(base.header.incarnation, &base.inbox);
        pending.id = contention.turns.submission_id();
        let key = key::submission(
            &versions.shared.places.inbox(base),
            pending.epoch,
            pending.id,
        );
        let store = versions.shared.store.clone();
        let own_key = key.clone();
        let is_refused = Arc::new(AtomicBool::new(false));
        let refusal = is_refused.clone();
        let put = async move {
            let written = store.put(&own_key, batches).await;
            // The store reports a refusal only if no earlier attempt can have taken effect.
            let is_refused = matches!(written, Err(store::Error::Refused { .. }));
            refusal.store(is_refused, Ordering::Relaxed);
            Ok(written.map(drop)?)
        };
        let upload = start(&versions.shared, in_time(deadline, put));
        let timer = CommitTimer::start(versions, contention, &base.inbox, deadline);
        // Unless several processes use the inbox, an active writer does not look into it. Such a writer soon reaches this version.
        let request_at =
            (timer.writers <= 1).then_some(base.header.version + COMMITS_BEFORE_REQUEST);
        Self {
            versions,
            pending,
            key,
            upload,
            is_refused,
            deadline,
            timer,
            conflicts: 0,
            request_at,
        }
    }

    /// Polls the manifest until it has the outcome, or until this process should commit. That is when the timer
    /// has run out, or when `is_urgent` says so for a version. Every error is indefinite.
    pub(crate) async fn wait(
        &mut self,
        contention: &mut Contention,
        is_urgent: impl Fn(&Manifest) -> bool,
    ) -> Result<WaitOutcome> {
        let versions = self.versions;
        let deadline = self.deadline;
        loop {
            let known = versions.known_live().ok();
            let Some(version) =
                known.filter(|version| version.doc.header.incarnation == self.pending.incarnation)
            else {
                return Err(unknown(
                    "the stream was deleted before the append was seen to be committed",
                ));
            };
            let inbox = &version.doc.inbox;
            match self.pending.check(inbox) {
                SubmissionState::Open => {}
                SubmissionState::Decided(outcomes) => {
                    let is_own = |(id, _): &(_, _)| *id == self.pending.id;
                    if let Some(last) = inbox
                        .closed
                        .last()
                        .filter(|last| last.submissions.first().is_some_and(is_own))
                    {
                        contention.was_first_in(last.epoch);
                    }
                    return Ok(WaitOutcome::Decided(outcomes, version));
                }
                SubmissionState::Passed => return Ok(WaitOutcome::Passed),
                SubmissionState::Unknown => {
                    return Err(unknown(
                        "too many commits followed before the append was seen to be committed",
                    ));
                }
            }
            if deadline.has_passed() {
                return Err(unknown(
                    "no process has committed the append before the deadline",
                ));
            }
            if inbox.epoch == self.pending.epoch
                && self
                    .request_at
                    .take_if(|at| version.doc.header.version >= *at)
                    .is_some()
            {
                request_yield(&versions.shared, &version.doc, YieldRequest::Combine);
            }
            let left = self.timer.time_left(contention, inbox.epoch);
            if is_urgent(&version.doc) && !self.timer.is_paused() {
                return Ok(WaitOutcome::MustCommit(version, Urgency::Urgent));
            }
            if left.is_zero() {
                return Ok(WaitOutcome::MustCommit(version, Urgency::Usual));
            }
            self.poll(left).await;
        }
    }

    /// Loads the manifest after a pause. `left` is the time until this process commits.
    async fn poll(&self, left: Duration) {
        let Self {
            versions, deadline, ..
        } = *self;
        // A single slow load must not prolong the pause, because the manifest keeps only the last outcomes.
        let put = versions.latency().estimate();
        let interval = if self.timer.hurries {
            put / HURRIED_POLLS_PER_PUT
        } else {
            put
        };
        let interval = interval.max(POLL_INTERVAL_MIN);
        tokio::time::sleep(left.min(interval).min(deadline.remaining())).await;
        // A commit begins with a LIST, beside which it loads the manifest. Without hurry, a GET may save that LIST.
        if left > interval || !self.timer.hurries {
            self.reader().try_refresh().await;
        }
    }

    /// Lists and loads the submissions of others, for a commit of this process. Returns `None` if the submission should wait
    /// again instead: because it is decided, because far more processes than expected wait, or for a pause.
    pub(crate) async fn collect(
        &mut self,
        own: OwnBatches,
        urgency: Urgency,
        contention: &Contention,
        yield_requests: &mut YieldReader,
    ) -> Option<Collected> {
        let inbox = self.reader();
        let listing = inbox.list(Some(self.pending.id)).await;
        let others = listing.submissions() as u64;
        // The manifest was loaded beside the listing, and another process may have been faster.
        if !self.is_open()
            || urgency == Urgency::Usual && self.timer.postpone_if_crowded(contention, others + 1)
        {
            return None;
        }
        // Writers that hurry compete for each epoch, so the base of the commit should be as new as possible.
        let needs_newer_base = self.timer.hurries && others > 0;
        let refresh = OptionFuture::from(needs_newer_base.then(|| inbox.try_refresh()));
        let (collected, _) = tokio::join!(inbox.load(listing, own, yield_requests), refresh);
        let collected = collected?;
        if let Some(pause) = collected.pause {
            // The polls go on, because a process that has missed the request may commit.
            self.timer.restart_after(pause, contention);
            return None;
        }
        Some(collected)
    }

    fn reader(&self) -> InboxReader<'a> {
        InboxReader {
            versions: self.versions,
            deadline: self.deadline,
        }
    }

    /// Whether a commit on the known version could still take the submission.
    fn is_open(&self) -> bool {
        let PendingSubmission { epoch, id, .. } = self.pending;
        let known = self.versions.known();
        known.is_some_and(|known| known.doc.inbox.accepts(epoch, id))
    }

    /// Whether the store has refused the upload, so that no other process can ever commit the submission.
    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused.load(Ordering::Relaxed)
    }

    /// Remembers that a direct commit came first. After several, asks the active writer to commit the inbox.
    pub(crate) fn lost_to_direct_commit(&mut self, base: &Manifest) {
        self.conflicts += 1;
        if self
            .conflicts
            .is_multiple_of(CONFLICTS_BEFORE_YIELD_REQUEST)
        {
            request_yield(&self.versions.shared, base, YieldRequest::Combine);
        }
    }

    /// Leaves the commit to other processes for a while.
    pub(crate) fn wait_again(&mut self, contention: &Contention) {
        self.timer.restart(contention);
    }

    /// Removes the submission from the inbox, in the background.
    pub(crate) fn remove(self) {
        let Self {
            versions,
            key,
            upload,
            ..
        } = self;
        let shared = versions.shared.clone();
        versions.shared.tasks.spawn(async move {
            let _ = finish(upload).await;
            discard(&shared, key);
        });
    }
}

/// The error for a submission of which nobody can know whether it was or will be committed.
fn unknown(why: &'static str) -> Error {
    Error::Indefinite { why, source: None }
}
