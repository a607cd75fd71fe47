//! Writes the feed marker of a stream, before the version that names it (I-24).
//!
//! The collectors of a feed read only streams that have a marker, so a change without one might never reach the feed.
//! The marker is therefore written first. A crash or a lost race then leaves a marker without a change, which a
//! collector removes later. See `docs/design/feeds.md`.

use crate::storage::format::feed::marker::{FeedMarker, MarkerSubject};
use crate::storage::format::feed::position::{end, show_again};
use crate::storage::format::manifest::Manifest;
use crate::storage::header_fields::feed_role::{FeedRole, MarkerId, Membership};
use crate::store::{Error, Store};

/// Writes a feed marker for a change that arrived at `at_ms`, and records it in `next`. Does nothing if the stream is
/// in no feed, or still has the marker of its base version.
pub(crate) async fn mark_stream(
    store: &dyn Store,
    next: &mut Manifest,
    at_ms: u64,
) -> Result<(), Error> {
    let Some(member) = next
        .header
        .membership()
        .filter(|member| member.marker.is_none())
    else {
        return Ok(());
    };
    let id = MarkerId {
        at_ms,
        base_version: next.header.version - 1,
    };
    let content = FeedMarker::encode(&member.feed, next.identity.as_ref());
    store
        .put(
            &MarkerSubject::Stream(next.hash, id).key(member.feed.id),
            content,
        )
        .await?;
    let member = Membership {
        marker: Some(id),
        ..member.clone()
    };
    next.header.set_feed_role(Some(FeedRole::Member(member)));
    Ok(())
}

/// Marks a version that does not pass through the engine, if its feed may lack changes.
pub(crate) async fn mark_repaired(store: &dyn Store, next: &mut Manifest) -> Result<(), Error> {
    match next
        .header
        .membership()
        .filter(|member| member.saved < end(next))
    {
        Some(&Membership { created_ms, .. }) => mark_stream(store, next, created_ms).await,
        None => Ok(()),
    }
}

/// Marks a version that may have lost its newest records, so that its feed shows the stream again.
pub(crate) async fn mark_shortened(store: &dyn Store, next: &mut Manifest) -> Result<(), Error> {
    if let Some(Membership {
        feed, created_ms, ..
    }) = next.header.membership().cloned()
    {
        show_again(next, feed, created_ms);
    }
    mark_repaired(store, next).await
}
