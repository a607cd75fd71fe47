//! Loads, saves and drops the states of a stream. They are a cache, on which no commit depends.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use metrics::counter;

use crate::engine::deadline::{in_time, unless_late};
use crate::engine::error::{Error, Result};
use crate::engine::query::SegmentFault;
use crate::engine::read::records::Records;
use crate::engine::read::retry::ReadRetries;
use crate::engine::stream::Stream;
use crate::engine::stream::rewrite::{EarlierMarks, Rewrite};
use crate::runtime::telemetry::STATES;
use crate::storage::format::manifest::Manifest;
use crate::storage::format::state::{self, StateKeys, StoredState};
use crate::store::{self, Listed, list_all};
use crate::types::error::describe;
use crate::types::event::Declined;
use crate::types::limits::STATE_BYTES_MAX;
use crate::types::state::{Edition, Fold, SavedState};
use crate::types::time::Deadline;

/// Time after which a read goes on without its state.
const LOAD_TIME_MAX: Duration = Duration::from_secs(2);
/// States that a verification loads at the same time.
const LOADS_AT_ONCE: usize = 8;
/// States that are removed at the same time.
const REMOVALS_AT_ONCE: usize = 32;
/// Attempts to begin an edition while erasures or sweeps commit.
const ATTEMPTS_MAX: usize = 8;

/// The saved states of a stream.
#[derive(Clone, Copy)]
pub(crate) struct States<'a>(pub(crate) &'a Stream);

impl States<'_> {
    /// The edition that a version has now; `None` if the stream has no index.
    pub(crate) async fn edition(self, version: &Manifest) -> Result<Option<Edition>> {
        let oldest = Records::of(&self.0.versions).oldest(version, None).await?;
        Ok(state::edition(version, oldest))
    }

    /// The state of a fold that is valid in a version (I-43). One that is missing, damaged or slow only makes a read longer.
    pub(crate) async fn load(self, version: &Manifest, fold: Fold<'_>) -> Option<SavedState> {
        let get = async {
            let Some(edition) = self.edition(version).await? else {
                return Ok(None);
            };
            let key = StateKeys::new(version).key(edition, fold);
            let shared = self.0.shared();
            // The size of a state is not known before it has arrived.
            let memory = shared.hold_load(STATE_BYTES_MAX, LOAD_TIME_MAX).await;
            let _memory = memory.map_err(|_out_of_memory| {
                Error::Overloaded("the server has no memory left for this state")
            })?;
            let object = shared.store.get(&key).await?;
            Ok(object.map(|object| StoredState::decode(&object.bytes, &key)))
        };
        let (outcome, found) = match in_time(Deadline::after(LOAD_TIME_MAX), get).await {
            Ok(Some(Ok(stored))) if stored.state.position < version.log.next_seq_num => {
                ("found", Some(stored.state))
            }
            Ok(Some(Err(_))) => ("damaged", None),
            Ok(_) => ("absent", None),
            Err(_) => ("failed", None),
        };
        counter!(STATES, "outcome" => outcome).increment(1);
        found
    }

    /// Replaces the state of a fold, if it fits the current version. The inner error says why it does not.
    pub(crate) async fn save(
        self,
        fold: Fold<'_>,
        state: SavedState,
    ) -> Result<std::result::Result<(), Declined>> {
        let shared = self.0.shared();
        let deadline = shared.deadline();
        let mut version = self.0.refresh_live().await?;
        let mut retries = ReadRetries::default();
        let oldest = loop {
            let records = Records::of(&self.0.versions);
            match records.oldest(&version.doc, retries.missing()).await {
                Err(Error::Missing(id)) => {
                    version = retries.next_version(&self.0.versions, &version, id).await?;
                }
                oldest => break oldest?,
            }
        };
        let version = &version.doc;
        let is_current = state::edition(version, oldest) == Some(state.edition);
        let tail = version.log.next_seq_num;
        let index = match version.header.event_index() {
            Some(index) if is_current => index.id,
            _ => return Ok(Err(refused(Declined::OtherEdition))),
        };
        if state.position >= tail {
            return Ok(Err(refused(Declined::BeyondEnd {
                after: state.position,
                events: tail,
            })));
        }

        let key = StateKeys::new(version).key(state.edition, fold);
        let bytes = StoredState { index, state }.encode(&key);
        let put = async { Ok(shared.store.put(&key, bytes).await) };
        // After a freeze, the cleanup of an erasure may be over, and would not remove this state.
        match in_time(deadline, unless_late(deadline, put)).await {
            Ok(Ok(_)) => {
                counter!(STATES, "outcome" => "saved").increment(1);
                Ok(Ok(()))
            }
            Ok(Err(error @ store::Error::Refused { .. })) => Err(error.into()),
            Ok(Err(_)) | Err(_) => Err(Error::Indefinite {
                why: "the object store has not confirmed the state",
                source: None,
            }),
        }
    }

    /// Ends the edition, so that no state is valid any more, and removes the states. A sweep removes those for which there is no time.
    pub(crate) async fn drop_all(self, earlier_marks: EarlierMarks) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let base = self.0.refresh_live().await?;
            if base.doc.header.event_index().is_none() {
                return Ok(());
            }
            let rewrite = Rewrite::begin(self.0, &base.doc).await?;
            if rewrite.begin_edition(earlier_marks).await?.is_none() {
                continue;
            }
            let deadline = Deadline::after(self.0.shared().deadline().remaining() / 4);
            if let Err(error) = in_time(deadline, self.remove_all(&base.doc)).await {
                tracing::debug!(
                    error = describe(&error),
                    "removing dropped states failed; the sweeper will repeat it"
                );
            }
            return Ok(());
        }
        Err(Error::Overloaded(
            "erasures or sweeps kept changing the stream",
        ))
    }

    async fn remove_all(self, version: &Manifest) -> Result<()> {
        let store = &self.0.shared().store;
        let remove = |listed: Listed| async move { store.delete(&listed.key).await };
        let removals = stream::iter(self.list(version).await?).map(remove);
        let removed = removals
            .buffer_unordered(REMOVALS_AT_ONCE)
            .try_collect::<()>();
        Ok(removed.await?)
    }

    /// The states of an incarnation, in all editions.
    pub(crate) async fn list(self, version: &Manifest) -> store::Result<Vec<Listed>> {
        list_all(&*self.0.shared().store, StateKeys::new(version).prefix).await
    }

    /// Reads all states, and returns the one that lies furthest beyond the tail of a version. It shows that events were lost, unless
    /// the stream has grown since.
    pub(super) async fn verify(self, version: &Manifest) -> Result<Option<SegmentFault>> {
        let index = version.header.event_index().map(|index| index.id);
        let store = &self.0.shared().store;
        let end_of = async |Listed { key, .. }: Listed| {
            let object = store.get(&key).await?;
            let stored = object.and_then(|object| StoredState::decode(&object.bytes, &key).ok());
            // A state of another edition counts, too: an earlier copy of the manifest can reach that edition again.
            let own = stored.filter(|stored| Some(stored.index) == index);
            Ok::<_, Error>(own.map(|stored| (stored.state.position.saturating_add(1), key)))
        };
        let mut ends = stream::iter(self.list(version).await?)
            .map(end_of)
            .buffered(LOADS_AT_ONCE);
        let mut furthest = None;
        while let Some(end) = ends.try_next().await? {
            furthest = furthest.max(end);
        }
        let beyond = furthest.filter(|(end, _)| *end > version.log.next_seq_num);
        Ok(beyond.map(|(end, key)| SegmentFault::BeyondTail { key, end }))
    }
}

/// Counts a save that is declined.
fn refused(why: Declined) -> Declined {
    counter!(STATES, "outcome" => "refused").increment(1);
    why
}
