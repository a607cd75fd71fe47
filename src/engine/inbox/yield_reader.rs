//! Reads the yield requests that slower processes leave for the writers of a stream.
//!
//! A writer that wins every race never learns from its commits that others wait. So while it keeps committing, it polls the stream's
//! [`YieldRequest`] in the background. A read that fails is ignored, and so is an old yield request, whose sender no longer waits.
//!
//! Occasional writers commit too seldom to poll. They learn of a pause when they list the inbox (`committer.rs`). A writer obeys a
//! request only once, whichever way it has learnt of it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use crate::engine::shared::Shared;
use crate::engine::versions::yield_request::{PAUSE_MAX, Pause, YieldRequest};
use crate::storage::format::manifest::Manifest;
use crate::storage::key;
use crate::store::{ETag, Fetched};
use crate::types::time::{Deadline, monotonic};

/// Age at which the first yield request that a writer reads counts as a leftover. Later yield requests are recognised by their ETag.
pub(super) const IGNORED_AFTER_MS: u64 = 3_000;

/// A writer reads yield requests if it commits again within this time.
const ACTIVE: Duration = Duration::from_secs(1);
/// Time between two reads of the yield request.
const READ_EVERY: Duration = Duration::from_millis(200);

/// Fetches the object unless its ETag is still `last`. Returns its ETag, and its yield request if that is recent and valid.
async fn read(
    shared: &Shared,
    key: &str,
    last: Option<ETag>,
) -> Option<(ETag, Option<YieldRequest>)> {
    let (object, is_new) = match last {
        Some(etag) => match shared.store.get_if_changed(key, &etag).await {
            Ok(Fetched::Changed(object)) => (object, true),
            Ok(Fetched::Unchanged | Fetched::Absent) | Err(_) => return None,
        },
        None => {
            let object = shared.store.get(key).await.ok()??;
            let age_ms = shared
                .clock
                .now_ms()
                .saturating_sub(object.last_modified_ms);
            (object, age_ms < IGNORED_AFTER_MS)
        }
    };
    let new_request = YieldRequest::parse(&object.bytes).filter(|_| is_new);
    Some((object.etag, new_request))
}

/// A background task that runs [`read`].
type ReadTask = JoinHandle<Option<(ETag, Option<YieldRequest>)>>;

/// Polls the object of one stream for its writer.
#[derive(Debug, Default)]
pub(crate) struct YieldReader {
    /// ETag of the object at the last read, so that each yield request is followed once.
    seen: Option<ETag>,
    reading: Option<ReadTask>,
    /// Time of the last read, or since when the writer has kept committing.
    read_at: Option<Instant>,
    committed_at: Option<Instant>,
    /// The last pause that this writer has made.
    obeyed: Option<Pause>,
}

impl YieldReader {
    /// Remembers a commit of this process.
    pub(crate) fn committed(&mut self) {
        self.committed_at = Some(monotonic());
    }

    /// While the writer keeps committing, reads new yield requests now and then. The read runs beside a commit, because the answer of a function
    /// would wait for one that follows it.
    pub(crate) fn read_if_active(&mut self, shared: &Arc<Shared>, manifest: &Manifest) {
        let now = monotonic();
        let is_older = |at: Option<Instant>, than| {
            at.is_none_or(|at| now.saturating_duration_since(at) >= than)
        };
        if is_older(self.committed_at, ACTIVE) {
            self.read_at = Some(now);
        }
        if self.reading.is_none() && is_older(self.read_at, READ_EVERY) {
            self.read_at = Some(now);
            let own = shared.clone();
            let last = self.seen.clone();
            let key = key::hint(&shared.places.inbox(manifest));
            self.reading = Some(
                shared
                    .tasks
                    .spawn(async move { read(&own, &key, last).await }),
            );
        }
    }

    /// Takes the new yield request that a finished read has found, if any. It never waits for the store.
    pub(crate) async fn take(&mut self) -> Option<YieldRequest> {
        let (seen, request) = self
            .reading
            .take_if(|reading| reading.is_finished())?
            .await
            .ok()??;
        self.seen = Some(seen);
        let request = request.filter(|it| Some(*it) != self.obeyed.map(YieldRequest::Pause))?;
        let age = monotonic().saturating_duration_since(self.read_at?);
        (age < ACTIVE).then_some(request)
    }

    /// The time for which a commit of the inbox waits for a pause that its listing has shown, unless that pause is over.
    pub(crate) fn obey_listed(
        &mut self,
        shared: &Shared,
        pause: Pause,
        deadline: Deadline,
    ) -> Option<Duration> {
        let left = Duration::from_millis(pause.until_ms.saturating_sub(shared.clock.now_ms()));
        let time = limit_pause(shared, left, deadline);
        if time.is_zero() || self.obeyed == Some(pause) {
            return None;
        }
        self.obeyed = Some(pause);
        Some(time)
    }
}

/// Shortens a pause so that appends with this deadline keep half of the write timeout, however many pauses follow each other.
pub(crate) fn limit_pause(shared: &Shared, pause: Duration, deadline: Deadline) -> Duration {
    let kept = shared.options.write_timeout / 2;
    let spare = deadline.remaining().saturating_sub(kept);
    pause.min(PAUSE_MAX).min(spare)
}
