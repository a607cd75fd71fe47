//! Repairs the records of erasures, and repeats erasures after a repair, which may have taken records from older objects.

use crate::service::{self, Service, erasure::Mode};
use crate::storage::format::erasure::{Erasure, Stage};
use crate::storage::format::{identity::Identity, salvage::Salvaged};
use crate::storage::{self, erasures::StoredErasure, feed_role::parked_name, key};
use crate::tools::repair::work::{Error, Result, Work};
use crate::types::{error::describe, id::Incarnation, time::Deadline};

/// Removes the record of an erasure that is destroyed. A readable record gets its marker from [`repeat_all`].
pub(super) async fn repair(work: &mut Work<'_>, key: &str) -> Result<()> {
    let object = work.store().get(key).await?.ok_or(Error::Changed)?;
    let read = Salvaged::read(&object.bytes, Erasure::from_stored);
    let read = read.map_err(|why| storage::Error::damaged(key, why))?;
    if read.into_doc().is_some() {
        work.does("continue the erasure, and write its marker again");
        return Ok(());
    }
    work.does("remove the record of the erasure");
    work.loses("which records it selects: send the request for this erasure again, unless newer events match it and must stay");
    if work.may_commit()? {
        work.set_aside(key).await?;
        work.store().delete(key).await?;
    }
    Ok(())
}

/// Tells the operator if an erasure still has work in a stream that gets another name, because the erasure does not follow it.
pub(super) async fn warn_of_new_name(work: &mut Work<'_>, renamed: &Identity) -> Result<()> {
    let erasures = StoredErasure::list_pending(work.store()).await?.erasures;
    let mut origins = erasures.iter().map(|stored| stored.doc.own().identity());
    if origins.any(|origin| {
        origin.container == renamed.container
            && [origin.name, parked_name()].contains(&renamed.name)
    }) {
        work.loses("the effect of recent erasures: send their requests again, for its new name");
    }
    Ok(())
}

/// Tells the operator if a deleted stream returns whose name has an erasure that began in another incarnation, because an erasure
/// applies only to its own incarnation.
pub(super) async fn warn_of_revival(
    work: &mut Work<'_>,
    revived: &Identity,
    incarnation: Incarnation,
) -> Result<()> {
    let erasures = StoredErasure::list(work.store(), key::ERASURES.to_owned())
        .await?
        .erasures;
    let mut origins = erasures.iter().map(|stored| stored.doc.own());
    if origins.any(|origin| origin.identity() == *revived && origin.incarnation() != incarnation) {
        work.loses(
            "the effect of erasures in other streams of this name: send their requests again",
        );
    }
    Ok(())
}

/// Repeats every erasure whose bytes may still be in the store (I-38). If one fails, or the repair is interrupted, the sweeper
/// continues it.
pub(super) async fn repeat_all(service: &Service) -> service::Result<()> {
    let pending = StoredErasure::list_pending(&**service.engine().store()).await?;
    for mut stored in pending.erasures {
        // Damage that a later plan repairs may be in the way of the erasure.
        if let Err(error) = Box::pin(repeat(service, &mut stored)).await {
            tracing::warn!(
                error = describe(&error),
                key = stored.key,
                "an erasure cannot be repeated yet"
            );
        }
    }
    Ok(())
}

async fn repeat(service: &Service, stored: &mut StoredErasure) -> service::Result<()> {
    let engine = service.engine();
    stored.doc.is_cleaning = false;
    stored.doc.restart();
    stored
        .schedule(&**engine.store(), engine.clock().now_ms())
        .await?;
    while matches!(
        stored.doc.stage(),
        Stage::Records | Stage::Feeds | Stage::Parked
    ) {
        let deadline = Deadline::after(engine.options().write_timeout);
        service
            .erasures()
            .stages(Mode::Erase)
            .advance_stored(stored, deadline)
            .await?;
    }
    Ok(())
}
