//! Keeps erasures in effect across a repair.
//!
//! A repair salvages records from older objects, which can still have content that was erased since. So every erasure
//! that is not cleaned up runs again afterwards (I-38). Where an erasure cannot follow, because its document is
//! destroyed or the stream gets another name, the plan tells the operator to request it again.

use std::ops::Range;

use crate::cli::repair::work::{Error, Result, Work};
use crate::service::{Service, ServiceResult, events::erasure::Mode};
use crate::storage::damage::lost_container::LostContainer;
use crate::storage::erasures::StoredErasure;
use crate::storage::format::erasures::erasure::{Erasure, Stage};
use crate::storage::format::{identity::Identity, manifest::Manifest, salvage::SalvageOutcome};
use crate::storage::header_fields::feed_role::parked_name;
use crate::storage::{self, key};
use crate::store::list_all;
use crate::types::time::{Deadline, rfc3339};
use crate::types::{error::describe, id::Incarnation};

/// Removes the record of an erasure that is destroyed. A readable record gets its marker from [`repeat_all`].
pub(super) async fn repair(work: &mut Work<'_>, key: &str) -> Result<()> {
    let object = work.store().get(key).await?.ok_or(Error::Changed)?;
    let read = SalvageOutcome::read(&object.bytes, Erasure::from_stored);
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

/// Warns the operator if a repair revives a stream that once came from a backup. It is no longer known which erasures
/// of its name were requested after that restore.
pub(super) async fn warn_of_revival(
    work: &mut Work<'_>,
    revived: &Identity,
    incarnation: Incarnation,
) -> Result<()> {
    if !key::is_restored(incarnation) {
        return Ok(());
    }
    let erasures = erasures_of(work, revived).await?;
    if erasures
        .iter()
        .any(|erasure| erasure.own().incarnation() != incarnation)
    {
        work.loses(
            "the effect of erasures in other streams of this name: send their requests again",
        );
    }
    Ok(())
}

/// Names the erasures that may miss their records after a guess, and whose content may still be in the store. A listed
/// position does not follow its record, and a query misses a record that now seems to have arrived after the request.
pub(super) async fn warn_of_guess(
    work: &mut Work<'_>,
    stream: &Manifest,
    delays_ms: &[Range<u64>],
) -> Result<()> {
    let Some(identity) = &stream.identity else {
        return Ok(());
    };
    for erasure in erasures_of(work, identity).await? {
        let may_miss = !erasure.positions.is_empty()
            || delays_ms
                .iter()
                .any(|delay| delay.contains(&erasure.started_ms));
        if may_miss
            && erasure.own().incarnation() == stream.header.incarnation
            && erasure.stage() != Stage::Clean
            && !erasure.only_accepts_losses()
        {
            let selection = match erasure.query() {
                Some(query) => serde_json::to_string(&query).expect("a query is JSON"),
                None => format!("the positions {:?}", erasure.positions.keys()),
            };
            work.loses(format!(
                "the erasure of {selection} from {} may miss its records: look for them at the guessed positions, and erase them again",
                rfc3339(erasure.started_ms)
            ));
        }
    }
    Ok(())
}

/// Makes the erasures of a name reach a stream that gets a new manifest. This comes before the commit of that manifest, and
/// again after it, for a request that has not seen the manifest yet.
///
/// An erasure may have begun in another incarnation, or in none: without chunks, a lost stream looks like an interrupted
/// creation. Such an erasure is stored again for this incarnation. `since_ms` is the time at which the incarnation has begun.
/// If the backup knows the former name of a renamed stream, the erasures of that name reach it, too.
pub(super) async fn extend_to(
    work: &mut Work<'_>,
    identity: &Identity,
    rebuilt: &Manifest,
    since_ms: u64,
) -> Result<()> {
    let incarnation = rebuilt.header.incarnation;
    let mut known = erasures_of(work, identity).await?;
    let mut candidates = known.clone();
    let saved = work.saved.as_ref();
    if let Some(former) = saved.and_then(|saved| saved.former_identity(identity)) {
        candidates.extend(erasures_of(work, former).await?);
    }
    let mut added = Vec::new();
    for erasure in candidates {
        let origin = erasure.own().identity();
        // A restore has applied the erasures that were older than it, or has undone them on purpose.
        let is_before_restore = key::is_restored(incarnation) && erasure.started_ms < since_ms;
        if (erasure.own().incarnation() != incarnation || origin != *identity)
            && !is_before_restore
            && let Some(new) = erasure.for_renamed(&origin, rebuilt)
            && !known.iter().any(|other| other.is_same_as(&new))
        {
            known.push(new.clone());
            added.push(new);
        }
    }
    if added.is_empty() {
        return Ok(());
    }
    work.does("apply the erasures of its name to its records");
    if !work.may_commit()? {
        return Ok(());
    }
    for erasure in added {
        let mut stored = StoredErasure::new(erasure);
        stored.schedule(work.store(), work.now_ms()).await?;
        stored.save(work.store()).await?;
    }
    Ok(())
}

/// The erasures that were requested for the name of a stream.
async fn erasures_of(work: &Work<'_>, stream: &Identity) -> Result<Vec<Erasure>> {
    // The key of an erasure has the name of its basin or bucket, which a repair may have changed since.
    let new_name = LostContainer(stream.container).new_name(stream.kind);
    let prefix = match work.container.as_ref().filter(|name| **name != new_name) {
        Some(container) => key::erasures(container, Some(&stream.name)),
        None => key::ERASURES.to_owned(),
    };
    let mut erasures = Vec::new();
    for listed in list_all(work.store(), prefix).await? {
        if !key::may_be_erasure_of(&listed.key, &stream.name) {
            continue;
        }
        match StoredErasure::load(work.store(), &listed.key).await {
            // Another step of the plan repairs a damaged erasure record.
            Err(error) if error.is_damaged() => {}
            stored => erasures.extend(stored?.map(|stored| stored.doc)),
        }
    }
    erasures.retain(|erasure| erasure.own().identity() == *stream);
    Ok(erasures)
}

/// Repeats every erasure whose bytes may still be in the store (I-38). If one fails, or the repair is interrupted, the sweeper
/// continues it.
pub(super) async fn repeat_all(service: &Service) -> ServiceResult<()> {
    let pending = StoredErasure::list_pending(&**service.engine().store()).await?;
    for mut stored in pending.erasures {
        // A failure is only logged, because its cause may be damage that a later plan repairs.
        if let Err(error) = repeat(service, &mut stored).await {
            tracing::warn!(
                error = describe(&error),
                key = stored.key,
                "an erasure cannot be repeated yet"
            );
        }
    }
    Ok(())
}

async fn repeat(service: &Service, stored: &mut StoredErasure) -> ServiceResult<()> {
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
