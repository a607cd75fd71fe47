//! Evidence of a change: the markers and journal entries which suggest that a stream has changed.
//!
//! Evidence only tells a collection which manifest to load: a marker is written before its commit, which may never
//! follow. If that manifest is missing, the evidence also helps to tell an unfinished creation, which can be ignored, from
//! a lost stream, which must be reported.

use crate::service::error::Result;
use crate::service::feed::Feed;
use crate::storage::damage::lost_stream::{self, LostStream};
use crate::storage::format::feed::marker::{FeedMarker, MarkerSubject};
use crate::storage::format::identity::Identity;
use crate::storage::frame::Damaged;
use crate::storage::header_fields::feed_role::MarkerId;
use crate::storage::{self, key};
use crate::store::Store;
use crate::types::id::StreamHash;
use crate::types::name::StreamName;

/// A marker of a stream in a listing.
#[derive(Clone, Copy, Debug)]
pub(super) struct ListedMarker {
    pub(super) id: MarkerId,
    /// Whether the marker is so old that its commit should be fenced off, if that commit has not happened.
    pub(super) is_abandoned: bool,
}

/// The markers and the journal entry which show that one stream may have changes.
#[derive(Debug, Default)]
pub(super) struct ChangeEvidence {
    /// The stream's markers, oldest first.
    pub(super) markers: Vec<ListedMarker>,
    /// The newest entry of the stream in a journal.
    pub(super) entry: Option<u64>,
}

/// The newest marker and journal entry of a stream. If they change, a damaged stream was written again, and is retried
/// at once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NewestEvidence {
    marker: Option<MarkerId>,
    entry: Option<u64>,
}

impl ChangeEvidence {
    pub(super) fn newest(&self) -> NewestEvidence {
        NewestEvidence {
            marker: self.markers.last().map(|marker| marker.id),
            entry: self.entry,
        }
    }

    /// The name of a stream whose manifest may be unreadable, if this process or a marker knows it.
    pub(super) async fn name(&self, feed: &Feed, hash: StreamHash) -> Option<StreamName> {
        let identity = self.identity(feed, hash).await.ok().flatten()?;
        Some(identity.name)
    }

    async fn identity(&self, feed: &Feed, hash: StreamHash) -> Result<Option<Identity>> {
        if let Some(stream) = feed.engine.recent_stream(&hash) {
            return Ok(Some(stream.identity.clone()));
        }
        let Some(marker) = self.markers.last() else {
            return Ok(None);
        };
        let key = MarkerSubject::Stream(hash, marker.id).key(feed.id());
        let marker = load_marker(&*feed.store(), &key).await?;
        Ok(marker.and_then(|marker| marker.stream))
    }

    /// For a stream without a manifest: fails if it once had one, which is then lost. Otherwise its creation is under
    /// way, or was interrupted.
    pub(super) async fn check_not_lost(&self, feed: &Feed, hash: StreamHash) -> Result<()> {
        // A manifest is never removed, and only a stream that has one gets into a journal.
        let had_manifest =
            self.entry.is_some() || self.markers.iter().any(|marker| marker.id.base_version > 0);
        if !had_manifest && !self.markers.iter().any(|marker| marker.is_abandoned) {
            return Ok(());
        }
        let is_lost = match self.identity(feed, hash).await? {
            None => had_manifest,
            Some(identity) => {
                let store = &*feed.store();
                // A stream that is in no catalog was deleted, so nobody will repair it.
                let entries = lost_stream::catalog_entries(store, &identity).await?;
                if had_manifest {
                    !entries.is_empty()
                } else {
                    let lost = LostStream::find_among(store, &identity, &entries, None).await?;
                    lost.is_some()
                }
            }
        };
        if is_lost {
            let why = Damaged::new("manifest", "it is missing, although its stream has changed");
            return Err(storage::Error::damaged(key::manifest(&hash), why).into());
        }
        Ok(())
    }
}

/// Loads a marker, unless it is gone or damaged. Collecting needs its key only.
pub(super) async fn load_marker(store: &dyn Store, key: &str) -> Result<Option<FeedMarker>> {
    let Some(object) = store.get(key).await? else {
        return Ok(None);
    };
    Ok(FeedMarker::decode(&object.bytes)
        .inspect_err(|error| tracing::error!(%error, key, "cannot read a marker"))
        .ok())
}
