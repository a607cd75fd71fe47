//! Removes the earlier versions of a manifest, and abandoned submissions, from the express store.
//!
//! Commits leave these versions behind, and they can hold records that the stream has removed since. A process that
//! stops can leave a submission, for which this store has no lifecycle rule. An outage of the express store must not
//! hold up the retention. So a failed removal fails the visit only after its commit.

use crate::storage::format::expiry::SLACK_MS;
use crate::storage::format::manifest::Manifest;
use crate::storage::frame::Place;
use crate::storage::placement::OUTDATED_MS;
use crate::store::{self, Store, list_all};
use crate::sweeper::{Sweeper, garbage::GRACE_MS, visit_work::VisitWork};

/// Shortest time until a visit for versions in the express store, so that it can remove several.
const LEFTOVERS_MS_MIN: u64 = 60 * 60 * 1_000;

/// The earlier versions that a visit leaves in the express store.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    /// Time at which the next of these versions can be removed.
    removable_ms: Option<u64>,
    error: Option<store::Error>,
}

impl Leftovers {
    /// Removes the versions and submissions that are old enough. Keeps a failure for [`Self::into_result`].
    pub(super) async fn remove(sweeper: &Sweeper, work: &VisitWork<'_>) -> Self {
        let removal = async {
            let removable_ms = work.due.stream.remove_versions_before(&work.newest).await?;
            if let Some(inbox) =
                sweeper.unused_express_inbox(&work.newest.doc, work.due.incarnation)
            {
                remove_abandoned(&*work.due.store, inbox, work.started_ms).await?;
            }
            Ok(removable_ms)
        };
        match removal.await {
            Ok(removable_ms) => Self {
                removable_ms,
                error: None,
            },
            Err(error) => Self {
                removable_ms: Some(work.started_ms),
                error: Some(error),
            },
        }
    }

    /// When the express store needs another visit, if the sweeper now replaces the version `newest` by `planned`.
    pub(super) fn next_visit_ms(
        &self,
        newest: &Manifest,
        planned: &Manifest,
        now_ms: u64,
    ) -> Option<u64> {
        // The commit moves the manifest to the main store, and so leaves one more version in the express store.
        let for_newest = (newest.place == Place::Express).then(|| now_ms + OUTDATED_MS + SLACK_MS);
        // While the stream has all its records, its earlier versions can wait for the visit that removes some.
        let for_earlier = self
            .removable_ms
            .filter(|_| planned.first_held() > 0)
            .map(|at_ms| at_ms.max(now_ms + LEFTOVERS_MS_MIN));
        for_newest.into_iter().chain(for_earlier).min()
    }

    /// Fails if the removal has failed.
    pub(super) fn into_result(self) -> store::Result<()> {
        self.error.map_or(Ok(()), Err)
    }
}

/// Removes the submissions that are older than the grace period, for which no writer waits any more.
async fn remove_abandoned(store: &dyn Store, inbox: String, now_ms: u64) -> store::Result<()> {
    for listed in list_all(store, inbox).await? {
        if listed.last_modified_ms.saturating_add(GRACE_MS) < now_ms {
            store.delete(&listed.key).await?;
        }
    }
    Ok(())
}
