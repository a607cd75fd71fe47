//! Polls the manifest for the outcome of a hurrying submission, also while its process tries to commit the inbox.
//!
//! Several hurrying writers compete for each epoch, and the winner usually takes the submissions of the losers. A loser
//! that waited for the end of its own LIST, GETs and PUT would learn that late. So these polls run beside the attempt.

use std::sync::Arc;
use std::time::Duration;

use crate::engine::inbox::committer::InboxReader;
use crate::engine::versions::{ManifestVersion, Versions};
use crate::storage::format::inbox::BatchOutcome;
use crate::types::id::ObjectId;
use crate::types::record::AppendAck;

/// Time from the start of an upload to the first poll, in durations of a PUT. The upload and its commit take one each.
const FIRST_POLL_PUTS: u32 = 2;
/// Polls in the duration of a PUT.
const POLLS_PER_PUT: u32 = 2;
/// A PUT to a store in memory can take no time, and polls without a pause would then never end in simulated time.
pub(super) const POLL_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// What a commit has decided about a submission.
pub(crate) struct Decision {
    /// The outcome of each batch.
    pub(super) outcomes: Vec<BatchOutcome>,
    /// A version that has these outcomes.
    pub(crate) version: Arc<ManifestVersion>,
}

impl Decision {
    /// The acknowledgement of each batch, or `None` if it was rejected.
    pub(crate) fn acks(&self) -> Vec<Option<AppendAck>> {
        let manifest = &self.version.doc;
        let ack = |(start, end)| AppendAck {
            start,
            end,
            tail: manifest.tail_position(),
            incarnation: manifest.header.incarnation,
        };
        self.outcomes
            .iter()
            .map(|outcome| outcome.map(ack))
            .collect()
    }
}

/// Waits until a version has the outcome of the submission with this id, whichever request has loaded that version.
/// It never ends for a submission that expires, so run it beside [`super::Submission::wait`].
pub(super) async fn watch_outcome(inbox: InboxReader<'_>, id: ObjectId) -> Decision {
    tokio::select! {
        biased;
        decision = find_outcome(inbox.versions, id) => decision,
        never = keep_polling(inbox) => never,
    }
}

/// The time between two polls. It ignores slow loads, because the manifest keeps only the last outcomes.
pub(super) fn poll_interval(versions: &Versions) -> Duration {
    (versions.latency().estimate() / POLLS_PER_PUT).max(POLL_INTERVAL_MIN)
}

async fn find_outcome(versions: &Versions, id: ObjectId) -> Decision {
    let mut known = versions.watch();
    loop {
        if let Some(version) = versions.known()
            && let Some(outcomes) = version.doc.inbox.outcome(id).cloned()
        {
            return Decision { outcomes, version };
        }
        known.changed().await.expect("`versions` has the sender");
    }
}

async fn keep_polling(inbox: InboxReader<'_>) -> ! {
    let versions = inbox.versions;
    tokio::time::sleep(versions.latency().estimate() * FIRST_POLL_PUTS).await;
    while !inbox.deadline.has_passed() {
        // The GET has a task, because cancelling it would close its connection.
        let poll = inbox.start_refresh();
        let _ = tokio::join!(poll, tokio::time::sleep(poll_interval(versions)));
    }
    std::future::pending().await
}
