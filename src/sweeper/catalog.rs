//! Finds interrupted creations of streams that have no due marker, or one that is a year away.
//!
//! A creation writes its catalog entry before its manifest, so a crash can leave a listed name without a stream. One
//! catalog marker stands for all creations in a basin during a week. When it is due, this module loads the manifest of
//! each such entry, and schedules a visit where no live stream exists. Only that visit removes anything. Restored
//! streams have markers of their own. A crash can also follow the manifest, so the check adds a missing note `has-events`.
//!
//! A large catalog is checked in steps. Each step writes the marker of the next before it deletes its own, so a crash
//! only repeats a step.

use futures::{StreamExt, TryStreamExt, stream};

use crate::engine::{Engine, StreamIndex};
use crate::storage::cas::document::load;
use crate::storage::damage::lost_stream::LostStream;
use crate::storage::format::catalog_marker::{CREATION_MS_MAX, CatalogMarker};
use crate::storage::format::{identity::Identity, manifest::Manifest};
use crate::storage::key::{self, CatalogEntry, StreamKind};
use crate::store::{ListQuery, Pages};
use crate::sweeper::{CONCURRENT_REQUESTS, LIST_KEYS, Result};
use crate::types::id::Incarnation;

/// Pages that one step lists. It ends earlier when it has found a page full of entries to check.
const PAGES_MAX: usize = 32;

/// Checks the next entries that a catalog marker stands for, and replaces the marker by one for the rest.
pub(super) async fn check(engine: &Engine, marker: CatalogMarker, content: &[u8]) -> Result<()> {
    let basin = marker.basin;
    let store = engine.store_of(marker.basin);
    let checked = str::from_utf8(content)
        .ok()
        .filter(|key| key::parse_catalog_entry(basin, key).is_some());
    let start_after = checked.map(str::to_owned);
    let mut pages = Pages::new(ListQuery {
        prefix: key::catalog(basin),
        start_after,
        limit: LIST_KEYS,
    });
    let mut last_key = None;
    let mut entries = Vec::new();
    for _ in 0..PAGES_MAX {
        let Some(page) = pages.next(&*store).await? else {
            break;
        };
        last_key = page.last().map(|last| last.key.clone());
        for listed in page {
            let entry = key::parse_catalog_entry(basin, &listed.key).filter(|entry| {
                marker.covers(entry.created_at_ms) && !key::is_restored(entry.incarnation)
            });
            entries.extend(entry.map(|entry| (entry, listed.last_modified_ms)));
        }
        if entries.len() >= LIST_KEYS {
            break;
        }
    }
    let check = |(entry, written_ms)| check_entry(engine, basin, entry, written_ms);
    stream::iter(entries)
        .map(Ok)
        .try_for_each_concurrent(CONCURRENT_REQUESTS, check)
        .await?;
    if let Some(checked) = last_key
        && !pages.has_ended()
    {
        store.put(&marker.next_step().key(), checked.into()).await?;
    }
    Ok(store.delete(&marker.key()).await?)
}

/// Asks for a visit, unless the entry stands for a live stream.
async fn check_entry(
    engine: &Engine,
    basin: Incarnation,
    entry: CatalogEntry,
    written_ms: u64,
) -> Result<()> {
    let identity = Identity {
        kind: StreamKind::S2,
        container: basin,
        name: entry.name,
    };
    let store = engine.store_of(basin);
    let is_live =
        |found: &Manifest| found.header.is_live() && found.header.incarnation == entry.incarnation;
    match load::<Manifest>(&*store, &identity).await {
        Ok(Some(found)) if is_live(&found.doc) => {
            let stream = engine.stream(&identity);
            StreamIndex(&stream).ensure_note(&found.doc).await?;
            if found.doc.is_self_contained() || stream.leave_ended_journal().await.is_ok() {
                return Ok(());
            }
        }
        // The manifest is lost. A stream with chunks or events has its own due marker, and that visit reports the loss.
        Ok(_)
            if LostStream::find(&*store, &identity, entry.incarnation)
                .await?
                .is_some() =>
        {
            return Ok(());
        }
        Err(error) if !error.is_damaged() => return Err(error.into()),
        // A damaged manifest gets a visit, too, so that it does not stop the check of the other entries.
        Ok(_) | Err(_) => {}
    }
    // Visit when the creation can no longer be running. For an entry that arrived late, that time has passed.
    let at_ms = written_ms
        .saturating_add(CREATION_MS_MAX)
        .max(engine.clock().now_ms());
    engine
        .stream(&identity)
        .schedule_visit(entry.incarnation, at_ms)
        .await?;
    Ok(())
}
