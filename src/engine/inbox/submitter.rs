//! The submitter's side of the inbox: a submission of this process, from its upload to its outcome.
//!
//! Processes cannot notify each other, so the writer polls the manifest for the outcome, and a [`CommitTimer`] tells it when
//! to commit the inbox itself. An upload that seems to have failed may still arrive, and the writer's own commit contains the
//! batches either way. So the result of the upload matters only if it is a refusal, which proves that nothing was stored.
//!
//! An occasional writer *hurries*, unless a leader commits the inbox. It then overlaps its steps: it lists the inbox
//! ahead, and polls during its own commit (`outcome_watch.rs`). Epochs then follow each other closely, so its submission
//! names the next epoch, to expire later.
//!
//! The outcome is indefinite if the deadline passes, if the stream is deleted, or if the process was frozen for so long that
//! the manifest has dropped the outcomes. After a crash, another process may still commit the submission, but only once.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::OptionFuture;

use crate::engine::deadline::in_time;
use crate::engine::error::{Error, Result};
use crate::engine::inbox::commit_timer::{CommitTimer, HURRIED_AT_ONCE};
use crate::engine::inbox::committer::{Collected, InboxReader, ListingAhead, OwnBatches};
use crate::engine::inbox::outcome_watch::{
    Decision, POLL_INTERVAL_MIN, poll_interval, watch_outcome,
};
use crate::engine::inbox::policy::Contention;
use crate::engine::inbox::yield_reader::YieldReader;
use crate::engine::objects::upload::{UploadTask, discard, finish, start};
use crate::engine::versions::yield_request::{
    CONFLICTS_BEFORE_YIELD_REQUEST, LostRaces, YieldRequest, request_yield,
};
use crate::engine::versions::{ManifestVersion, Versions};
use crate::runtime::timeout::within;
use crate::storage::format::inbox::{PendingSubmission, SubmissionState};
use crate::storage::format::manifest::Manifest;
use crate::storage::key;
use crate::store;
use crate::types::time::{Deadline, monotonic};

/// Commits without a closed epoch after which a lone submission asks the active writer to look into the inbox.
const COMMITS_BEFORE_REQUEST: u64 = 2;
/// Time without a closed epoch after which a hurrying submission asks the active writer for pauses instead. That writer
/// may be of release 0.3.0, which takes no submission for the next epoch.
const PAUSES_AFTER: Duration = Duration::from_secs(1);

/// Whether others wait for the commit of a submission, so that a crowded inbox must not postpone it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Urgency {
    Usual,
    Urgent,
}

/// Why a submission has stopped waiting.
pub(crate) enum WaitOutcome {
    /// A commit has accepted or rejected each of the submission's batches.
    Decided(Decision),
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
    /// The listing for the next attempt to commit, which then waits for no timeout.
    listing: Option<ListingAhead>,
    /// The epoch that was open at the upload.
    uploaded_in: u64,
    uploaded_at: Instant,
    /// Races for the manifest that this process has lost to direct commits.
    conflicts: u32,
    /// The races that it has lost to direct commits after [`PAUSES_AFTER`].
    late_conflicts: LostRaces,
    /// Version from which on an active writer is asked to look into the inbox.
    request_at: Option<u64>,
}

/// Starts to list the inbox if the next submission of this writer will probably hurry, and wait for no timeout.
pub(crate) fn list_ahead_among_few(
    versions: &Versions,
    contention: &Contention,
    deadline: Deadline,
) -> Option<ListingAhead> {
    let inbox = &versions.known()?.doc.inbox;
    let now_ms = versions.shared.clock.now_ms();
    let is_among_few = contention.expected_writers(inbox, now_ms) <= u64::from(HURRIED_AT_ONCE);
    if !is_among_few || !contention.hurries(inbox, now_ms) {
        return None;
    }
    InboxReader { versions, deadline }.list_ahead()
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
        let timer = CommitTimer::start(versions, contention, &base.inbox, deadline);
        if timer.hurries {
            pending.name_next_epoch();
        }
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
            listing: None,
            uploaded_in: base.inbox.epoch,
            uploaded_at: monotonic(),
            conflicts: 0,
            late_conflicts: LostRaces::new(),
            request_at,
        }
    }

    /// Sets the listing for the next attempt to commit. Only a hurrying submission uses it.
    pub(crate) fn set_listing(&mut self, listing: Option<ListingAhead>) {
        self.listing = listing.filter(|_| self.timer.hurries);
    }

    /// Starts the listing for the next attempt beside the current one, if that next attempt will wait for no timeout.
    pub(crate) fn list_ahead(&mut self, contention: &Contention) {
        if self.timer.retries_at_once(contention) {
            self.listing = self.reader().list_ahead();
        }
    }

    /// The polls of a hurrying submission, which end with its outcome. They must run beside [`Self::wait`] and the
    /// attempts to commit. Any other submission polls within [`Self::wait`].
    pub(crate) fn watch_outcome(&self) -> Option<impl Future<Output = Decision> + use<'a>> {
        let watch = || watch_outcome(self.reader(), self.pending.id);
        self.timer.hurries.then(watch)
    }

    /// Waits until the manifest has the outcome, or until this process should commit. That is when the timer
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
                    return Ok(WaitOutcome::Decided(Decision { outcomes, version }));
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
            if inbox.epoch == self.uploaded_in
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
            if left.is_zero() || self.listing.is_some() {
                return Ok(WaitOutcome::MustCommit(version, Urgency::Usual));
            }
            self.wait_for_poll(left.min(deadline.remaining())).await;
        }
    }

    /// Waits until the manifest may have news. `left` is the time until this process commits.
    async fn wait_for_poll(&self, left: Duration) {
        let versions = self.versions;
        if self.timer.hurries {
            within(
                left.min(poll_interval(versions)),
                versions.watch().changed(),
            )
            .await;
            return;
        }
        // A single slow load must not prolong the pause, because the manifest keeps only the last outcomes.
        let interval = versions.latency().estimate().max(POLL_INTERVAL_MIN);
        tokio::time::sleep(left.min(interval)).await;
        self.reader().try_refresh().await;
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
        let listing = match self.listing.take() {
            Some(ahead) => inbox.finish_listing(ahead, self.pending.id).await,
            None => inbox.list(Some(self.pending.id)).await,
        };
        let others = listing.submissions() as u64;
        // The manifest was loaded during the listing, and another process may have been faster.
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

    /// Remembers that a direct commit came first. After several, asks the active writer to commit the inbox, or else to pause.
    pub(crate) fn lost_to_direct_commit(&mut self, base: &Manifest) {
        let waited = monotonic().saturating_duration_since(self.uploaded_at);
        if base.inbox.epoch < self.pending.epoch && waited > PAUSES_AFTER {
            // Both requests have one key, so the writer sends only this one.
            return self.late_conflicts.count(self.versions);
        }
        self.conflicts += 1;
        if self
            .conflicts
            .is_multiple_of(CONFLICTS_BEFORE_YIELD_REQUEST)
        {
            request_yield(&self.versions.shared, base, YieldRequest::Combine);
        }
    }

    /// Leaves the commit to other processes for a while. With a listing that has begun ahead, it still tries again at once.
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
