//! Lists and writes the markers of feeds.
//!
//! A marker is a small object that is written before the work that it announces, so that the work is found after a
//! crash. The engine writes the markers of streams and journals. This file writes the third kind, which leads the
//! sweeper to a feed that is being enabled or removed.
//!
//! The danger is a commit that arrives after its marker was removed: the sweeper would not find the half-enabled or
//! half-removed feed. So the sweeper keeps such a marker for [`GRACE_MS`], and a writer that was slow gives up.

use crate::engine::JournalChanges;
use crate::service::context::Context;
use crate::service::error::Result;
use crate::service::feed::evidence::load_marker;
use crate::storage::format::feed::marker::{FeedMarker, MarkerSubject};
use crate::storage::header_fields::feed_role::FeedRef;
use crate::storage::{self, key};
use crate::store::{ListQuery, Listed, list_all};
use crate::types::id::{Incarnation, ObjectId, StreamHash};
use crate::types::limits::REQUEST_DELAY_MS_MAX;

pub(super) const PAGE_KEYS: usize = 1_000;
/// Age at which the sweeper removes a marker of [`Markers::mark_feed`]. Until then, the announced commit may still arrive.
const GRACE_MS: u64 = REQUEST_DELAY_MS_MAX;

#[derive(Clone, Copy)]
pub(crate) struct Markers<'a> {
    pub(super) context: &'a Context,
}

impl Markers<'_> {
    /// Whether a feed marker, or a journal that a feed marker names, proves that the stream once had a manifest.
    ///
    /// The sweeper asks this about a stream in the catalog that has no manifest. That looks like an interrupted
    /// creation, which it would clean up. But if this returns `true`, the manifest was lost, and a feed needs the
    /// repair.
    pub(crate) async fn is_awaited_by_feed(self, hash: StreamHash) -> Result<bool> {
        for listed in list_all(self.context.store(), key::FEED_MARKERS.to_owned()).await? {
            // A marker with base version 0 announces the creation itself, and so proves nothing.
            let is_awaited = match MarkerSubject::parse(&listed.key) {
                Some((_, MarkerSubject::Stream(marked, id))) => {
                    marked == hash && id.base_version > 0
                }
                Some((_, MarkerSubject::Journal(id))) => {
                    match JournalChanges::read(self.context.engine.journals(), id, 0).await {
                        Err(error) if error.is_damaged() => false,
                        journal => journal?.streams.iter().any(|(changed, _)| *changed == hash),
                    }
                }
                Some((_, MarkerSubject::Feed(_))) | None => false,
            };
            if is_awaited {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Writes a marker that leads the sweeper to a feed that is about to be enabled or removed. Returns its key.
    ///
    /// It first writes [`key::ANY_FEED`]. Sweeps list markers only if that object exists, which saves a LIST in stores
    /// without feeds.
    pub(crate) async fn mark_feed(self, feed: &FeedRef) -> Result<String> {
        let key = MarkerSubject::Feed(ObjectId::fresh()).key(feed.id);
        let deadline = self.context.deadline();
        let store = self.context.store();
        store.put(key::ANY_FEED, bytes::Bytes::new()).await?;
        store.put(&key, FeedMarker::encode(feed, None)).await?;
        // If this process was frozen for long, the sweeper may have removed the marker, so the caller must not commit.
        if deadline.has_passed() {
            Err(storage::Error::Expired { key }.into())
        } else {
            Ok(key)
        }
    }

    pub(super) async fn first_markers(self, feed: Incarnation) -> Result<Vec<Listed>> {
        let query = ListQuery {
            prefix: MarkerSubject::prefix(feed),
            start_after: None,
            limit: PAGE_KEYS,
        };
        Ok(self.context.store().list(query).await?)
    }

    /// Finds the basin or bucket of a feed in the first readable marker. The keys have only the feed's id.
    pub(super) async fn feed_of(self, markers: &[Listed]) -> Result<Option<FeedRef>> {
        for listed in markers {
            if let Some(marker) = load_marker(self.context.store(), &listed.key).await? {
                return Ok(Some(marker.feed));
            }
        }
        Ok(None)
    }

    pub(super) fn is_old(self, marker: &Listed) -> bool {
        marker.last_modified_ms + GRACE_MS < self.context.now_ms()
    }
}

/// Whether a marker stands for enabling or removing the feed, and not for a change of a stream.
pub(super) fn is_of_feed(marker: &Listed) -> bool {
    matches!(
        MarkerSubject::parse(&marker.key),
        Some((_, MarkerSubject::Feed(_)))
    )
}
