//! Removes stored responses of receivers that the erasures of Leat 0.1.7 and earlier have left behind.
//!
//! The start of a failed response, the *answer*, is kept in the subscription and with a parked event, to explain the
//! failure.
//!
//! Those erasures removed an answer only with its own event, although a receiver can quote any event. They may be years old, so
//! no cleanup will reach what they have left. Looking for it costs requests, so that happens once for each subscription: at its
//! creation, or in the first sweep that finds its document without a count of erasures. After a failure or a crash, the document
//! still lacks that count, and the next sweep tries again.

use crate::service::events::erasure::erase_answers;
use crate::service::subscriptions::Subscriptions;
use crate::service::subscriptions::error::Result;
use crate::storage::format::subscription::parked_answer::has_overlooked_answers;
use crate::storage::format::subscription::{Delivery, Subscription};
use crate::storage::key;
use crate::store::ListQuery;
use crate::types::name::ContainerName;

/// Removes the overlooked answers from the basin's parked events and from `doc`, unless that was done before. The
/// caller commits `doc`.
pub(super) async fn remove(subscriptions: &Subscriptions, doc: &mut Subscription) -> Result<()> {
    if doc.progress.erasures.is_some() || doc.settings.delivery() != Delivery::Events {
        return Ok(());
    }
    remove_from_parked_events(subscriptions, &doc.container).await?;
    let progress = &mut doc.progress;
    if progress.may_have_answer() && has_erasures(subscriptions, &doc.container).await? {
        progress.note_erasure();
    }
    progress.forget_answer_in_error();
    progress.erasures.get_or_insert(0);
    Ok(())
}

async fn remove_from_parked_events(
    subscriptions: &Subscriptions,
    container: &ContainerName,
) -> Result<()> {
    let Subscriptions { context, feeds, .. } = subscriptions;
    for stream in subscriptions.parked_streams(container).await? {
        // A sweep visits the subscriptions of a basin at the same time, and only one of them must begin an erasure.
        let _turn = subscriptions.shared.answer_removal.lock().await;
        if let Ok(version) = stream.known_live()
            && has_overlooked_answers(&version.doc)
        {
            erase_answers(context, feeds, container, &stream, &version.doc).await?;
        }
    }
    Ok(())
}

async fn has_erasures(subscriptions: &Subscriptions, container: &ContainerName) -> Result<bool> {
    let first = ListQuery {
        prefix: key::erasures(container, None),
        start_after: None,
        limit: 1,
    };
    let listed = subscriptions.context.store().list(first).await?;
    Ok(!listed.is_empty())
}
