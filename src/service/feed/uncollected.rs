//! Tells the readers of a read-only server that a feed may lack changes.
//!
//! Collecting appends to the feed, so a read-only server serves what other processes have collected. In place of each
//! collection, it makes a *check*: it finds the changed streams as a collection would, and compares them with the
//! ledger. The check errs on one side only. If it fails, takes long, or finds too many streams, changes count as
//! uncollected. See "Reading on a read-only server" in `docs/design/feeds.md`.

use std::cell::Cell;
use std::time::Duration;

use crate::service::feed::Feed;
use crate::service::feed::collection::Collection;

/// Timeout of a check, which each read of the feed waits for.
const CHECK_TIME_MAX: Duration = Duration::from_secs(2);

tokio::task_local! {
    /// Whether the running request has read a feed that may lack changes.
    static MAY_LACK_CHANGES: Cell<bool>;
}

/// Whether it is certain that the next load of the feed yields all changes that were acknowledged before this call.
pub(super) async fn is_all_collected(feed: &Feed) -> bool {
    // Only cleanups shrink a ledger, and this process runs none. The stored checkpoint has their result.
    if feed.ledger.needs_checkpoint(feed) {
        feed.ledger.clear();
    }
    let check = Box::pin(Collection::default().finds_no_change(feed));
    let outcome = tokio::time::timeout(CHECK_TIME_MAX, check).await;
    // A stream that cannot be read blocks collections, but not the reads of stored events.
    feed.obstacles.unblock();
    matches!(outcome, Ok(Ok(true)))
}

/// Runs a request. Also returns whether it has read a feed that may lack changes.
pub(crate) async fn watch_for_uncollected<F: Future>(request: F) -> (F::Output, bool) {
    let watched = async { (request.await, MAY_LACK_CHANGES.with(Cell::get)) };
    MAY_LACK_CHANGES.scope(Cell::new(false), watched).await
}

/// Notes for [`watch_for_uncollected`] that a feed may lack changes. In the body of a live read, nobody watches.
pub(super) fn note_uncollected() {
    let _ = MAY_LACK_CHANGES.try_with(|flag| flag.set(true));
}
