//! Replaces damaged or missing manifests.
//!
//! The manifest is the only authority on what a stream contains, so a repair uses the best source that is left:
//!
//! 1. the original, if only one bit has flipped;
//! 2. another version of an express stream, from its pointer or from the express store;
//! 3. a manifest that is rebuilt from the chunks, the journals and a backup (`rebuild.rs`);
//! 4. a tombstone, if no records remain.
//!
//! All but the first can lose the newest records, whose sequence numbers are then used again. A server may still append
//! to the stream through a journal, so all journals are ended first. If a newer stream has taken the name, the lost one
//! returns under another name.
//!
//! The damaged object is set aside, and then replaced by one conditional write. After a crash or a lost race, the next
//! plan starts from whatever is stored. See `docs/design/repairs.md`.

use bytes::Bytes;
use futures::{TryStreamExt, future::ready};

use crate::cli::repair::erasures::{self, warn_of_new_name};
use crate::cli::repair::journal::Journals;
use crate::cli::repair::work::{Error, Result, Work};
use crate::cli::repair::{
    catalog::{find_by_marker, list_again},
    feed::feed_at,
    memory::REQUESTS_AT_ONCE,
    rebuild::from_remains,
    saved::append_newer,
    writer::Writer,
};
use crate::engine::StreamIndex;
use crate::service::walk;
use crate::storage;
use crate::storage::cas::{
    commit::check_writer,
    header::{Document, State},
};
use crate::storage::damage::lost_stream::{lost_name, object_prefixes, renamed};
use crate::storage::damage::stream_notes::noted_deletion_ms;
use crate::storage::damage::unusable_manifest::UnusableManifest;
use crate::storage::format::identity::Identity;
use crate::storage::format::{manifest::Manifest, salvage::SalvageOutcome, usage::UsageStream};
use crate::storage::frame::{Damaged, Place};
use crate::storage::header_fields::feed_role::former_feed_name;
use crate::storage::key::{self, CatalogEntry};
use crate::storage::placement::{Pointer, is_damaged_pointer, is_lost};
use crate::store::{self, Object, list_all};
use crate::types::display::records;
use crate::types::id::{Incarnation, StreamHash};
use crate::types::time::rfc3339;

const COMPLETE_DELETION: &str = "complete the deletion of the stream";
const FEED_POSITIONS: &str = "a feed must not use the positions after the backup again";

/// Replaces a manifest that cannot be read.
pub(super) async fn replace_damaged(
    work: &mut Work<'_>,
    journals: &Journals,
    identity: &Identity,
) -> Result<()> {
    let destroyed = restore(work, Some(journals), &identity.hash()).await?;
    if destroyed.is_none() {
        return Ok(());
    }
    let found = UnusableManifest::load(work.store(), identity).await?;
    if found.intact.is_some() {
        return Err(Error::Changed);
    }
    work.set_aside(&Manifest::key(identity)).await?;
    if UsageStream::ALL.iter().any(|usage| usage.has(identity)) {
        return reset_usage(work, identity, &found).await;
    }
    let entry = found.entries.last().ok_or_else(|| {
        Error::Impossible("the stream is not listed; repair the whole store".to_owned())
    })?;
    rebuild(work, journals, identity, &found, entry).await
}

/// Replaces a damaged or missing manifest that has no catalog entry, such as that of a deleted stream.
pub(super) async fn replace_stray(
    work: &mut Work<'_>,
    journals: &Journals,
    hash: &StreamHash,
) -> Result<()> {
    let mut object = match work.store().get(&key::manifest(hash)).await {
        Err(error) if is_lost(&error) => {
            restore(work, Some(journals), hash).await?;
            return Ok(());
        }
        found => found?,
    };
    if object.is_some() {
        let Some(destroyed) = restore(work, None, hash).await? else {
            return Ok(());
        };
        if let Some((identity, id)) = find_by_marker(work, hash).await? {
            let prefix = key::catalog_name(identity.container, &identity.name);
            if list_all(work.store(), prefix).await?.is_empty() {
                return list_again(work, &identity, id).await;
            }
            return replace_damaged(work, journals, &identity).await;
        }
        object = Some(destroyed);
    }
    // The search is needed for its side effect: it ends all journals, through which a server could still append to the
    // stream.
    journals.search(work, hash).await?;
    work.does("mark the stream as deleted");
    work.loses("the stream, unless it was deleted");
    // The stream's name is unknown. Any identity will do, because a tombstone keeps only the hash, which is replaced
    // below.
    let any = UsageStream::Minutes.identity();
    let entry = CatalogEntry::unknown(any.name.clone(), Incarnation::fresh());
    let tombstone = Manifest::tombstone_of_creation(&any, None, &entry, String::new());
    let tombstone = Manifest {
        hash: *hash,
        header: tombstone.header.restored(),
        ..tombstone
    };
    work.overwrite(&key::manifest(hash), tombstone.encode(), object.as_ref())
        .await
}

/// Corrects a flipped bit, or returns to the copy in the pointer of an express stream. Otherwise returns the damaged object.
async fn restore(
    work: &mut Work<'_>,
    journals: Option<&Journals>,
    hash: &StreamHash,
) -> Result<Option<Object>> {
    let key = key::manifest(hash);
    let found = match work.store().get(&key).await {
        Err(error) if is_lost(&error) => None,
        found => Some(found?.ok_or(Error::Changed)?),
    };
    if let Some(object) = &found {
        let decode = |bytes: &Bytes| {
            let pointer = Pointer::decode(bytes)?;
            let manifest =
                Manifest::decode_any(pointer.as_ref().map_or(bytes, |pointer| &pointer.copy))?;
            if manifest.hash == *hash {
                Ok(())
            } else {
                Err(Damaged::new("manifest", "it belongs to another stream"))
            }
        };
        let read = SalvageOutcome::read(&object.bytes, decode);
        match read.map_err(|why| storage::Error::damaged(&key, why))? {
            SalvageOutcome::Intact(()) => return Err(Error::Changed),
            SalvageOutcome::Corrected((), original) => {
                // This step needs a description of its own. Otherwise a flipped bit in the version behind the pointer would look
                // like the same problem again in the next plan.
                if Place::of(&original) == Place::Pointer {
                    work.does("find the stream in the express store again");
                }
                return work.correct(&key, original, object).await.map(|()| None);
            }
            SalvageOutcome::Destroyed => work.set_aside(&key).await?,
        }
    }
    let is_intact = |bytes: &Bytes| Manifest::decode_any(bytes).is_ok();
    let lost = match work.placement.find_unless(&key, is_intact).await {
        Err(error) if is_damaged_pointer(&error) => None,
        lost => lost?,
    };
    let Some(mut lost) = lost else {
        return found.map(Some).ok_or(Error::Changed);
    };
    if let Some(identity) = &lost.copy.identity {
        check_writer(&lost.copy, identity)?;
    }
    if let Some(journals) = journals {
        journals.search(work, hash).await?;
    }
    work.does("return to the copy in the main store");
    let copy = lost.copy.clone();
    work.load_saved(&copy, Some(copy.header.history())).await?;
    if work.saved.is_some() {
        let mut writer = Writer::new(work, &copy);
        append_newer(&mut writer, &mut lost.copy).await?;
        writer.shrink(&mut lost.copy).await?;
        writer.finish().await?;
    }
    work.loses_from(lost.copy.log.next_seq_num);
    if work.may_commit()? && !work.placement.restore(&lost).await? {
        return Err(Error::Changed);
    }
    Ok(None)
}

/// Ends a usage stream. The next write creates it again.
async fn reset_usage(
    work: &mut Work<'_>,
    identity: &Identity,
    found: &UnusableManifest<'_>,
) -> Result<()> {
    work.does("start the usage figures again");
    work.loses("the history of the metrics");
    if !work.may_commit()? {
        return Ok(());
    }
    // The hourly usage stream refers to sequence numbers of the per-minute stream, so it must be reset, too.
    let hours = UsageStream::Hours.identity();
    let sums = UnusableManifest::load(work.store(), &hours).await?;
    if hours != *identity
        && sums
            .intact
            .as_ref()
            .is_some_and(|sums| sums.header.is_live())
    {
        sums.end(&[], work.now_ms()).await?;
    }
    Ok(found.end(&[], work.now_ms()).await?)
}

/// Repairs a catalog entry that has no live manifest.
pub(super) async fn replace_lost(
    work: &mut Work<'_>,
    journals: &Journals,
    identity: &Identity,
    entry: &CatalogEntry,
) -> Result<()> {
    let found = UnusableManifest::load(work.store(), identity).await?;
    if !found.entries.contains(entry) || found.object.is_some() != found.intact.is_some() {
        return Err(Error::Changed);
    }
    match found.intact.as_ref().map(|manifest| &manifest.header) {
        Some(header) if header.incarnation == entry.incarnation => {
            if header.is_live() {
                return Err(Error::Changed);
            }
            work.does(COMPLETE_DELETION);
        }
        Some(_) if is_deleted(work, identity, entry).await? => {
            work.does(COMPLETE_DELETION);
        }
        Some(header) if header.state != State::Tombstone => {
            work.loses("its name: a newer stream has it, and uses its sequence numbers again");
            warn_of_new_name(work, identity).await?;
            stop_appends(work, journals, identity, entry.incarnation).await?;
            // A lost feed gets the name of a former feed. Erasures then find the copies in it, and the new feed does
            // not collect them.
            let name = match feed_at(work, identity).await? {
                Some(_) => {
                    work.ignores_backup(FEED_POSITIONS);
                    former_feed_name(entry.incarnation).to_string()
                }
                None => lost_name(entry.incarnation),
            };
            copy_to_free_name(work, identity, entry, &name).await?;
        }
        // The name is free: it has no manifest, or the tombstone of another incarnation.
        _ => {
            if is_being_restored(work, identity, entry).await? {
                return Err(Error::Impossible(
                    "its restore is not complete; let `leat restore` finish it".to_owned(),
                ));
            }
            return rebuild(work, journals, identity, &found, entry).await;
        }
    }
    if work.may_commit()? {
        found
            .schedule_visit(entry.incarnation, work.now_ms())
            .await?;
        found.unlist(entry).await?;
    }
    Ok(())
}

/// Whether a note says that an incarnation was deleted. It is an error if the backup contradicts the note, as it does after an
/// earlier copy has undone the deletion: only the operator knows which is right.
async fn is_deleted(work: &Work<'_>, identity: &Identity, entry: &CatalogEntry) -> Result<bool> {
    let hash = identity.hash();
    let Some(noted_ms) = noted_deletion_ms(work.store(), &hash, entry.incarnation).await? else {
        return Ok(false);
    };
    let (Some(backup), Some(container)) = (work.backup, &work.container) else {
        return Ok(true);
    };
    let stream = Manifest::new(identity, None, entry, String::new());
    let saved = backup.stream(container, &stream, None).await?;
    let Some(alive) = saved.as_ref().and_then(|saved| saved.alive_after(noted_ms)) else {
        return Ok(true);
    };
    Err(Error::Impossible(format!(
        "a note says that it was deleted at {}, but the backup of {} has it alive: to keep the stream, delete the object `{}` \
         and repair again; to complete its deletion, repair this stream without --from",
        rfc3339(noted_ms),
        alive.generation,
        key::deletion_note(&hash, entry.incarnation)
    )))
}

/// Stops a server that still appends to a lost incarnation, in its journal or in the express store.
async fn stop_appends(
    work: &Work<'_>,
    journals: &Journals,
    identity: &Identity,
    lost: Incarnation,
) -> Result<()> {
    if !work.may_commit()? {
        return Ok(());
    }
    journals.search(work, &identity.hash()).await?;
    for listed in list_all(work.store(), key::all_in_express(&Manifest::key(identity))).await? {
        let object = work.store().get(&listed.key).await?;
        let version = object.and_then(|object| Manifest::decode_any(&object.bytes).ok());
        if version.is_some_and(|version| version.header.incarnation == lost) {
            work.set_aside(&listed.key).await?;
            work.store().delete(&listed.key).await?;
        }
    }
    Ok(())
}

/// Whether the incarnation belongs to an unfinished restore, in which case its chunks are only a part of the stream.
async fn is_being_restored(
    work: &Work<'_>,
    identity: &Identity,
    entry: &CatalogEntry,
) -> Result<bool> {
    let Some(note) = key::restore_note(&identity.hash(), entry.incarnation) else {
        return Ok(false);
    };
    Ok(work.store().get(&note).await?.is_some())
}

/// Copies the objects and the catalog entry of an incarnation that cannot keep its name. The next plan rebuilds it.
async fn copy_to_free_name(
    work: &mut Work<'_>,
    identity: &Identity,
    entry: &CatalogEntry,
    name: &str,
) -> Result<()> {
    // The incarnation stays, because encrypted records depend on it.
    let id = entry.incarnation;
    let free = renamed(identity, id, name);
    work.does(format!("move its records to the stream {}", free.name));
    work.effect.new_name = Some(free.name.clone());
    let store = work.store();
    if !work.may_commit()? {
        return Ok(());
    }
    let entries = list_all(store, key::catalog_name(free.container, &free.name)).await?;
    if !entries.is_empty() {
        return Ok(());
    }
    // Without this note, the next plan would trust the numbers in a backup of a former history.
    let note = |stream: &Identity| key::history_note(&stream.hash(), id);
    store.copy(&note(identity), &note(&free)).await?;
    let memory = work.memory;
    let former_prefixes = object_prefixes(identity, id);
    for (from, to) in former_prefixes.iter().zip(&object_prefixes(&free, id)) {
        let copy = |listed: store::Listed| async move {
            let _memory = memory.for_object(listed.size).await;
            let new_key = listed.key.replacen(from, to, 1);
            store
                .copy(&listed.key, &new_key)
                .await
                .map_err(storage::Error::Store)?;
            Ok(())
        };
        // Segments of an event index have no object id, and are of no use to the rebuilt stream.
        let objects = walk::objects(store, from, None)
            .try_filter(|listed| ready(key::object_id(&listed.key).is_some()));
        objects
            .try_for_each_concurrent(REQUESTS_AT_ONCE, copy)
            .await?;
    }
    let entry = CatalogEntry {
        name: free.name,
        ..entry.clone()
    };
    work.overwrite(
        &key::catalog_entry(free.container, &entry),
        Bytes::new(),
        None,
    )
    .await
}

/// Writes a manifest with what is left of an incarnation, or a tombstone if that is nothing.
async fn rebuild(
    work: &mut Work<'_>,
    journals: &Journals,
    identity: &Identity,
    found: &UnusableManifest<'_>,
    entry: &CatalogEntry,
) -> Result<()> {
    if is_deleted(work, identity, entry).await? {
        work.does(COMPLETE_DELETION);
        work.loses("the list of its forks, so its name is free again; the forks stay");
        if work.may_commit()? {
            found
                .end(std::slice::from_ref(entry), work.now_ms())
                .await?;
        }
        return Ok(());
    }
    // A feed must not use sequence numbers a second time. The next plan builds a new one.
    if let Some(feed) = feed_at(work, identity).await? {
        work.loses("the newest events, and the positions of the readers of the feed: it is built again from the streams");
        work.ignores_backup(FEED_POSITIONS);
        copy_to_free_name(work, identity, entry, former_feed_name(feed.id).as_str()).await?;
        if work.may_commit()? {
            found
                .end(std::slice::from_ref(entry), work.now_ms())
                .await?;
        }
        return Ok(());
    }
    // A journal does not say to which incarnation its records belong.
    let is_latest = found.entries.last() == Some(entry)
        && found
            .intact
            .iter()
            .all(|current| current.created_at_ms < entry.created_at_ms);
    let pending = journals.search(work, &identity.hash()).await?;
    let mut since_ms = entry.created_at_ms;
    // A restored stream has the time of creation of its predecessor, so the date of its catalog entry counts instead. For other
    // streams that date is not used, because it may be the date of a copy.
    if key::is_restored(entry.incarnation) {
        let listed = work
            .store()
            .get(&key::catalog_entry(identity.container, entry))
            .await?;
        since_ms = listed.ok_or(Error::Changed)?.last_modified_ms;
    }
    let pending = pending.filter(|pending| is_latest && pending.log.last_arrival_ms >= since_ms);
    let mut next = match newest_in_express(work, identity, found, entry).await? {
        Some(version) => {
            let mut next = version.clone();
            work.load_saved(&version, Some(version.header.history()))
                .await?;
            let mut writer = Writer::new(work, &version);
            append_newer(&mut writer, &mut next).await?;
            if let Some(pending) = pending {
                pending.append_to(&mut next, &mut writer).await?;
            }
            writer.shrink(&mut next).await?;
            writer.finish().await?;
            next
        }
        None => {
            let empty = Manifest::new(identity, found.intact.as_ref(), entry, String::new());
            from_remains(work, empty, pending).await?
        }
    };
    if next.log.next_seq_num == 0 && pending.is_none() && work.saved.is_none() {
        work.does("remove the stream, because no records of it are left");
        work.loses(
            "its records, if it had any: a new stream of this name begins at sequence number 0",
        );
        if work.may_commit()? {
            found
                .end(std::slice::from_ref(entry), work.now_ms())
                .await?;
        }
        return Ok(());
    }
    // The newest records leave no trace, so their positions may be used again (I-34).
    next.header.begin_history();
    work.does_with_records(format!(
        "write a new manifest with {}",
        records(&(next.first_held()..next.log.next_seq_num))
    ));
    work.begins_history();
    work.loses_from(next.log.next_seq_num);
    erasures::extend_to(work, identity, &next, since_ms).await?;
    if work.may_commit()? {
        found.replace(next.clone(), work.now_ms()).await?;
        erasures::extend_to(work, identity, &next, since_ms).await?;
        restart_index(work, identity, &next).await?;
    }
    Ok(())
}

/// Gives a rebuilt stream an event index if the lost one had one. Otherwise views would fail until the next append.
async fn restart_index(work: &Work<'_>, identity: &Identity, rebuilt: &Manifest) -> Result<()> {
    let note = key::events_note(&rebuilt.hash, rebuilt.header.incarnation);
    let is_saved = work
        .saved_version()
        .is_some_and(|saved| saved.manifest.header.event_index().is_some());
    if rebuilt.header.event_index().is_none()
        && (is_saved || work.store().get(&note).await?.is_some())
    {
        let stream = work.engine.stream(identity);
        stream.reload().await?;
        StreamIndex(&stream).start().await?;
    }
    Ok(())
}

/// The newest version that the express store has of a stream without a pointer.
async fn newest_in_express(
    work: &Work<'_>,
    identity: &Identity,
    found: &UnusableManifest<'_>,
    entry: &CatalogEntry,
) -> Result<Option<Manifest>> {
    let mut versions = Vec::new();
    for key in &found.in_express {
        work.set_aside(key).await?;
        let Some(object) = work.store().get(key).await? else {
            continue;
        };
        let version =
            SalvageOutcome::read(&object.bytes, |bytes| Manifest::decode(bytes, identity));
        versions.extend(
            version
                .map_err(|why| storage::Error::damaged(key, why))?
                .into_doc(),
        );
    }
    versions.retain(|version| version.header.incarnation == entry.incarnation);
    for version in &versions {
        check_writer(version, identity)?;
    }
    // If the newest version has moved to the main store, it is unusable: any number of commits may have followed there.
    let newest = versions
        .into_iter()
        .max_by_key(Manifest::revision)
        .filter(|newest| newest.place == Place::Express);
    Ok(newest.map(|newest| newest.next()))
}
