//! Writes the empty objects again by which senders and sweeps find subscriptions and feeds.

use bytes::Bytes;

use crate::cli::repair::work::{Error, Result, Work};
use crate::storage::format::subscription::{Entry, changed_key, revised_key};
use crate::storage::key::ANY_FEED;
use crate::storage::subscriptions::{ErasureNotice, note_erasure};
use crate::types::{id::random_hex, time::Deadline};

/// Lists a subscription again, and announces that to the senders. If it was deleted meanwhile, a sweep removes the entry.
pub(super) async fn list_subscription(work: &mut Work<'_>, entry: &Entry) -> Result<()> {
    work.does("list the subscription again, which continues at its position");
    if !work.may_commit()? {
        return Ok(());
    }
    // Erasures have not found the subscription, whose stored response may quote their events (I-51).
    let deadline = Deadline::after(work.engine.options().write_timeout);
    let notice = note_erasure(work.store(), work.engine.latency(), entry, deadline);
    if let ErasureNotice::TimedOut = notice.await? {
        return Err(Error::Changed);
    }
    work.put(&entry.key(), Bytes::new()).await?;
    for key in [revised_key(&entry.container), changed_key(&entry.container)] {
        work.put(&key, random_hex().into()).await?;
    }
    Ok(())
}

/// Makes sweeps look for feeds and subscriptions again.
pub(super) async fn resume_sweeps(work: &mut Work<'_>) -> Result<()> {
    work.does("write the object again");
    work.put(ANY_FEED, Bytes::new()).await
}
