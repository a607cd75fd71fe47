//! Due markers: ask the sweeper to visit a stream.
//!
//! The sweeper visits only streams whose marker is due. So a commit that creates work sooner than planned, such as a
//! trim, first writes an earlier marker, and then names it in the manifest (I-13). A crash between the two leaves a
//! spare marker, which the sweeper removes. A process that was frozen between them writes its marker again, because the
//! first may be gone. After a lost race, the next attempt names the same marker ([`KeptMarkers`]). See
//! `docs/design/sweeper.md`.

use crate::engine::objects::upload::discard;
use crate::engine::shared::Shared;
use crate::runtime::task::in_operation;
use crate::storage::format::{
    draft::Draft, due_marker::DueMarker, expiry::next_visit_ms, identity::Identity,
    manifest::Manifest,
};
use crate::storage::{Error, key};
use crate::store;
use crate::types::{error::describe, id::Incarnation};

/// A planned visit that is too late by less than this stays as it is.
const TOLERANCE_MS: u64 = 60 * 60 * 1_000;
/// Time between the first upload for a stream without a marker and its first visit.
const FIRST_UPLOAD_VISIT_MS: u64 = 24 * 60 * 60 * 1_000;
/// Time after which a marker that is due may not be named any more. The sweeper removes markers that nothing names, and
/// looks for late commits only once, a day later.
const OVERDUE_MS_MAX: u64 = 2 * 60 * 60 * 1_000;
/// Time until the search for uploads that a writer has left. It exceeds the sweeper's grace period for orphans.
const SEARCH_AFTER_MS: u64 = 2 * 60 * 60 * 1_000;
/// Shortest time between two such searches of a stream. Each lists all its objects.
const SEARCH_INTERVAL_MS: u64 = 60 * 60 * 1_000;

/// The due markers that an append or an update keeps across its lost races.
///
/// A commit loses to any other one that arrives after it has loaded its base. If each attempt wrote a marker in that
/// time, a busy stream's other commits would always come first.
#[derive(Debug, Default)]
pub(crate) struct KeptMarkers {
    /// The marker that preceded an upload. It is never removed here, because the sweeper finds the upload by it. Only a
    /// stream without a marker needs it, so it is not used again once a stored version has named it.
    for_upload: Option<KeptMarker>,
    /// A marker for an earlier visit. Neither a stored version nor a commit in flight names it.
    for_visit: Option<KeptMarker>,
}

impl KeptMarkers {
    /// Keeps the marker that [`advance_visit`] has named in a version, which has certainly lost its race.
    pub(super) fn keep_for_visit(&mut self, lost: &Manifest) {
        self.for_visit = Some(KeptMarker::of(lost));
    }

    /// Removes the marker that only a further attempt would have needed.
    pub(crate) fn discard_unused(&mut self, shared: &Shared) {
        if let Some(unused) = self.for_visit.take() {
            discard(shared, unused.key);
        }
    }
}

/// A stored due marker of one incarnation.
#[derive(Debug)]
struct KeptMarker {
    incarnation: Incarnation,
    key: String,
}

impl KeptMarker {
    fn of(version: &Manifest) -> Self {
        Self {
            incarnation: version.header.incarnation,
            key: version.due_marker.clone(),
        }
    }

    /// Whether this version may name the marker. The sweeper may have removed a marker that is due.
    fn suits(&self, next: &Manifest, now_ms: u64) -> bool {
        self.incarnation == next.header.incarnation
            && key::visit_time_ms(&self.key).is_some_and(|at_ms| at_ms > now_ms)
    }
}

/// Asks the sweeper for a visit, not before `at_ms`. Returns the key of the marker.
pub(crate) async fn put_marker(
    shared: &Shared,
    marker: &DueMarker,
    at_ms: u64,
) -> store::Result<String> {
    let key = marker.key(at_ms);
    shared.store.put(&key, marker.encode()).await?;
    Ok(key)
}

/// Asks for a search for orphans, in the background, because the manifest may or may not name some finished uploads.
pub(crate) fn leave_to_search(shared: &Shared, identity: &Identity, incarnation: Incarnation) {
    let at_ms = (shared.clock.now_ms() + SEARCH_AFTER_MS).next_multiple_of(SEARCH_INTERVAL_MS);
    let key = key::due_shared_search(at_ms, &identity.hash(), incarnation);
    let marker = DueMarker::stream(identity, incarnation, false).encode();
    let store = shared.store.clone();
    shared.tasks.spawn(in_operation(async move {
        if let Err(error) = store.put(&key, marker).await {
            tracing::warn!(
                error = describe(&error),
                "cannot schedule a search for unused uploads; they stay until the next regular search, or `leat sweep --orphans`" ); } }));
}

/// Gives the next version of a stream its first due marker, before an object is uploaded for it (I-13). If that version is never
/// committed, the sweeper gives the marker to the stream.
pub(crate) async fn mark_for_upload(
    shared: &Shared,
    identity: &Identity,
    next: &mut Draft,
    kept: &mut KeptMarkers,
) -> store::Result<()> {
    if next.has_marker() {
        return Ok(());
    }
    let now_ms = shared.clock.now_ms();
    let usable = kept.for_upload.take_if(|it| it.suits(next, now_ms));
    next.edit().due_marker = match usable {
        Some(written) => written.key,
        None => {
            let marker = DueMarker::stream(identity, next.header.incarnation, false);
            let at_ms = key::visit_not_before(now_ms + FIRST_UPLOAD_VISIT_MS);
            put_marker(shared, &marker, at_ms).await?
        }
    };
    kept.for_upload = Some(KeptMarker::of(next));
    Ok(())
}

/// Names an earlier due marker in the next version of a stream, if the planned visit would be too late for it. Returns whether
/// it does.
pub(super) async fn advance_visit(
    shared: &Shared,
    next: &mut Draft,
    kept: &mut KeptMarkers,
) -> Result<bool, Error> {
    if !next.header.is_live() {
        return Ok(false);
    }
    let Some(identity) = next.identity.as_ref() else {
        return Ok(false);
    };
    if !next.has_marker() && !next.needs_marker() {
        return Ok(false);
    }
    let now_ms = shared.clock.now_ms();
    let at_ms = next_visit_ms(next, now_ms);
    let is_late = |marker: &str| {
        key::visit_time_ms(marker)
            .is_some_and(|planned_ms| planned_ms > at_ms.saturating_add(TOLERANCE_MS))
    };
    if !is_late(&next.due_marker) {
        return Ok(false);
    }
    let is_usable = |it: &mut KeptMarker| it.suits(next, now_ms) && !is_late(&it.key);
    let usable = kept.for_visit.take_if(is_usable);
    next.edit().due_marker = match usable {
        Some(written) => written.key,
        None => {
            kept.discard_unused(shared);
            let marker = DueMarker::stream(identity, next.header.incarnation, false);
            put_marker(shared, &marker, key::visit_not_before(at_ms))
                .await
                .map_err(Error::Store)?
        }
    };
    Ok(true)
}

/// Replaces a new marker of the next version if it may be gone, because this process was frozen after it wrote it (I-13).
pub(super) async fn renew_marker(
    shared: &Shared,
    identity: &Identity,
    base: Option<&Manifest>,
    next: &mut Draft,
) -> Result<(), Error> {
    let now_ms = shared.clock.now_ms();
    let is_overdue = |at_ms| now_ms.saturating_sub(at_ms) > OVERDUE_MS_MAX;
    if base.is_none_or(|base| base.due_marker != next.due_marker)
        && key::visit_time_ms(&next.due_marker).is_some_and(is_overdue)
    {
        let marker = DueMarker::stream(identity, next.header.incarnation, false);
        next.edit().due_marker = put_marker(shared, &marker, now_ms)
            .await
            .map_err(Error::Store)?;
    }
    Ok(())
}
