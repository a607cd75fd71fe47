//! The committer's side of the inbox: lists and loads the submissions of other processes, and their request for a pause.
//!
//! The result may be incomplete or outdated, and both are safe. A submission that is missed stays in the inbox for a later
//! commit, and one that was decided meanwhile is left out when the commit checks its base. So a slow or unreadable submission
//! never fails the appends of this process.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture, join_all};
use tokio::task::JoinHandle;
use tracing::Instrument;

use crate::engine::deadline::in_time;
use crate::engine::error::Result;
use crate::engine::inbox::policy::writers;
use crate::engine::inbox::yield_reader::{IGNORED_AFTER_MS, YieldReader};
use crate::engine::versions::yield_request::{Pause, YieldRequest};
use crate::engine::versions::{ManifestVersion, Versions};
use crate::runtime::task::in_operation;
use crate::storage::format::inbox::SUBMISSION_EPOCHS;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::submission::{self, SubmittedBatch};
use crate::storage::key;
use crate::store::{ListQuery, Listed};
use crate::types::error::describe;
use crate::types::id::{Incarnation, ObjectId};
use crate::types::limits::COMBINED_BATCHES_MAX;
use crate::types::record::AppendInput;
use crate::types::time::Deadline;

/// Submissions older than this are left out: their writers have given up long ago.
const SUBMISSION_AGE_MS_MAX: u64 = 60_000;
/// Submissions in one LIST request. Further ones are taken by later commits.
const LIST_KEYS: usize = 1_000;
/// Largest total size of the submissions in one commit. A single submission may exceed it.
const TAKEN_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// Timeout for loading an empty submission, in durations of a PUT.
const GET_PATIENCE_PUTS: u32 = 2;
/// Lower bound of that timeout. On a very fast store, a busy processor would otherwise leave out all submissions.
const GET_PATIENCE_MIN: Duration = Duration::from_millis(20);
/// The lowest bandwidth for which that timeout allows, in bytes a millisecond.
const GET_BYTES_PER_MS_MIN: u64 = 10_000;
/// Largest share of the remaining time that it allows for the transfer. The commit must upload the same records again.
const TRANSFER_SHARE_MAX: f64 = 0.25;

/// Identifies a submission.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SubmissionId {
    pub(crate) id: ObjectId,
    /// The epoch in the submission's key.
    pub(crate) epoch: u64,
    /// The incarnation of the stream to which the batches may be committed.
    pub(crate) incarnation: Incarnation,
}

/// An object in the inbox.
struct ListedSubmission {
    id: ObjectId,
    epoch: u64,
    object: Listed,
}

/// What a LIST has found in the inbox.
#[derive(Default)]
pub(super) struct InboxListing {
    submissions: Vec<ListedSubmission>,
    /// The key of the yield request, if that is recent and may ask for a pause.
    yield_request: Option<String>,
}

impl InboxListing {
    pub(super) fn submissions(&self) -> usize {
        self.submissions.len()
    }
}

/// A LIST of the inbox that has begun before its writer needs the result. If the writer never does, it still runs to its
/// end, because cancelling it would close its connection.
pub(crate) struct ListingAhead(JoinHandle<Vec<Listed>>);

/// What a committer must know of the batches of its own process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OwnBatches {
    /// How many of them lie in the inbox. Only the outcomes of those need room in the manifest.
    pub(crate) submitted: usize,
    pub(crate) earliest_deadline: Deadline,
}

/// What a commit takes from the inbox.
pub(crate) struct Collected {
    /// The version for whose open epoch the submissions were chosen.
    pub(crate) known: Arc<ManifestVersion>,
    pub(crate) submissions: Vec<LoadedSubmission>,
    /// The time for which a slower process asks the commit to wait.
    pub(crate) pause: Option<Duration>,
}

/// A submission of another process, with its batches.
pub(crate) struct LoadedSubmission {
    pub(crate) id: SubmissionId,
    pub(crate) batches: Vec<SubmittedBatch<AppendInput>>,
}

/// Reads the inbox of a stream. It never fails: what cannot be read is left to later commits.
#[derive(Clone, Copy)]
pub(crate) struct InboxReader<'a> {
    pub(crate) versions: &'a Versions,
    pub(crate) deadline: Deadline,
}

impl InboxReader<'_> {
    /// Whether the known version shows that several processes have just written through the inbox.
    pub(crate) fn is_in_use(versions: &Versions) -> bool {
        let now_ms = versions.shared.clock.now_ms();
        versions
            .known()
            .is_some_and(|known| writers(&known.doc.inbox, now_ms) > 1)
    }

    /// Lists and loads the submissions for a writer that has none of its own. Returns `None` unless the stream is live.
    pub(crate) async fn collect(
        &self,
        own: OwnBatches,
        yield_requests: &mut YieldReader,
    ) -> Option<Collected> {
        let listing = self.list(None).await;
        self.load(listing, own, yield_requests).await
    }

    /// Loads what a listing has shown. Returns `None` unless the stream is live.
    pub(super) async fn load(
        &self,
        listing: InboxListing,
        own: OwnBatches,
        yield_requests: &mut YieldReader,
    ) -> Option<Collected> {
        let shared = &self.versions.shared;
        let known = self.versions.known_live().ok()?;
        let incarnation = known.doc.header.incarnation;
        let room = COMBINED_BATCHES_MAX.saturating_sub(own.submitted);
        let request = listing.yield_request.as_deref();
        let (pause, submissions) = tokio::join!(
            OptionFuture::from(request.map(|key| self.load_pause(key))),
            self.load_submissions(incarnation, listing.submissions, room),
        );
        let obey = |pause| yield_requests.obey_listed(shared, pause, own.earliest_deadline);
        Some(Collected {
            known,
            submissions,
            pause: pause.flatten().and_then(obey),
        })
    }

    /// Lists the open submissions, apart from `own`. Refreshes the manifest at the same time, to skip decided ones.
    pub(super) async fn list(&self, own: Option<ObjectId>) -> InboxListing {
        let Ok(before) = self.versions.known_live() else {
            return InboxListing::default();
        };
        let (listed, ()) = tokio::join!(self.list_objects(&before.doc), self.try_refresh());
        self.select_open(listed, own)
    }

    /// Starts to list the inbox of the known version, unless the stream is not live.
    pub(super) fn list_ahead(&self) -> Option<ListingAhead> {
        let known = self.versions.known_live().ok()?;
        Some(ListingAhead(self.spawn(self.list_objects(&known.doc))))
    }

    /// Waits for a listing that has begun ahead, and returns its open submissions, apart from `own`.
    pub(super) async fn finish_listing(
        &self,
        listing: ListingAhead,
        own: ObjectId,
    ) -> InboxListing {
        self.select_open(listing.0.await.unwrap_or_default(), Some(own))
    }

    /// Selects the listed submissions that the known version accepts. The writer's `own` submission needs no GET.
    fn select_open(&self, mut listed: Vec<Listed>, own: Option<ObjectId>) -> InboxListing {
        let Ok(known) = self.versions.known_live() else {
            return InboxListing::default();
        };
        // The stream may have been created again since the LIST began.
        let inbox = self.versions.shared.places.inbox(&known.doc);
        listed.retain(|object| object.key.starts_with(&inbox));
        let hint = key::hint(&inbox);
        let now_ms = self.versions.shared.clock.now_ms();
        let age_ms = |object: &Listed| now_ms.saturating_sub(object.last_modified_ms);
        let has_request = listed
            .last()
            .filter(|last| last.key == hint && age_ms(last) < IGNORED_AFTER_MS)
            .is_some_and(|request| YieldRequest::may_be_pause(request.size));
        let open = |object: Listed| {
            let (epoch, id) = key::parse_submission(&object.key)?;
            let is_recent = age_ms(&object) < SUBMISSION_AGE_MS_MAX;
            let is_open = is_recent && own != Some(id) && known.doc.inbox.accepts(epoch, id);
            is_open.then_some(ListedSubmission { id, epoch, object })
        };
        InboxListing {
            submissions: listed.into_iter().filter_map(open).collect(),
            yield_request: has_request.then_some(hint),
        }
    }

    /// Loads the yield request with this key, and returns its pause if it asks for one.
    async fn load_pause(&self, key: &str) -> Option<Pause> {
        match YieldRequest::parse(&self.get(key, 0).await?)? {
            YieldRequest::Pause(pause) => Some(pause),
            YieldRequest::Combine => None,
        }
    }

    /// Loads an object of about this size, unless that takes unusually long.
    async fn get(&self, key: &str, size: u64) -> Option<Bytes> {
        let latency = (self.versions.put_time() * GET_PATIENCE_PUTS).max(GET_PATIENCE_MIN);
        let transfer = Duration::from_millis(size / GET_BYTES_PER_MS_MIN);
        let patience =
            latency + transfer.min(self.deadline.remaining().mul_f64(TRANSFER_SHARE_MAX));
        let found = tokio::time::timeout(patience, self.versions.shared.store.get(key)).await;
        Some(found.ok()?.ok()??.bytes)
    }

    /// Loads the current version of the stream. If that fails, the known one remains.
    pub(crate) async fn try_refresh(&self) {
        if let Err(error) = in_time(self.deadline, self.versions.refresh()).await {
            tracing::debug!(%error, "loading the manifest while an append waits failed");
        }
    }

    /// Runs [`Self::try_refresh`] in a task.
    pub(super) fn start_refresh(&self) -> JoinHandle<()> {
        let versions = self.versions.for_task();
        let deadline = self.deadline;
        let refresh = async move {
            let versions = &*versions;
            InboxReader { versions, deadline }.try_refresh().await;
        };
        self.spawn(refresh.boxed())
    }

    /// Runs a request in a task, for which a function waits before it asks for its next event.
    fn spawn<T: Send + 'static>(&self, request: BoxFuture<'static, T>) -> JoinHandle<T> {
        let request = in_operation(request).in_current_span();
        self.versions.shared.tasks.spawn(request)
    }

    /// Objects in the inbox that may count for the open epoch, oldest first.
    fn list_objects(&self, manifest: &Manifest) -> BoxFuture<'static, Vec<Listed>> {
        let shared = &self.versions.shared;
        let inbox = shared.places.inbox(manifest);
        let oldest = (manifest.inbox.epoch + 1).saturating_sub(SUBMISSION_EPOCHS);
        let query = ListQuery {
            start_after: Some(key::inbox_epoch(&inbox, oldest)),
            prefix: inbox,
            limit: LIST_KEYS,
        };
        let store = shared.store.clone();
        let list = async move { Ok(store.list(query).await?) };
        let or_nothing = |listed: Result<_>| {
            listed.unwrap_or_else(|error| {
                tracing::warn!(
                    error = describe(&error),
                    "listing the submissions of other processes failed"
                );
                Vec::new()
            })
        };
        in_time(self.deadline, list).map(or_nothing).boxed()
    }

    /// Loads as many submissions as fit into a commit that has room for the outcomes of `room` batches. One that takes long is
    /// left to later commits.
    async fn load_submissions(
        &self,
        incarnation: Incarnation,
        listed: Vec<ListedSubmission>,
        mut room: usize,
    ) -> Vec<LoadedSubmission> {
        let mut bytes = 0;
        let wanted = listed.into_iter().filter(|listed| {
            let fits = bytes == 0 || bytes + listed.object.size <= TAKEN_BYTES_MAX;
            bytes += if fits { listed.object.size } else { 0 };
            fits
        });
        let load = |ListedSubmission { id, epoch, object }| async move {
            let bytes = self.get(&object.key, object.size).await?;
            let batches = submission::decode(&bytes, incarnation);
            let batches = batches.inspect_err(
                |error| tracing::warn!(%error, key = object.key, "a submission cannot be read"),
            );
            Some(LoadedSubmission {
                id: SubmissionId {
                    id,
                    epoch,
                    incarnation,
                },
                batches: batches.ok()?,
            })
        };
        let loaded = join_all(wanted.take(COMBINED_BATCHES_MAX).map(load)).await;
        let fits = |loaded: &LoadedSubmission| {
            let fits = loaded.batches.len() <= room;
            room -= if fits { loaded.batches.len() } else { 0 };
            fits
        };
        loaded.into_iter().flatten().filter(fits).collect()
    }
}
