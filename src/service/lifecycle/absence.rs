//! Checks that a missing or new stream does not hide lost events.
//!
//! A stream whose manifest is lost looks like one that never existed. A read would return no events, and an append
//! condition would pass that should fail. The catalog still lists such a stream, so this check looks there. A success
//! is cached only for a live incarnation.

use std::sync::Arc;

use futures::FutureExt;

use crate::service::error::{Error, Result};
use crate::service::lifecycle::Lifecycle;
use crate::storage::damage::lost_stream::{LostStream, catalog_entries};
use crate::storage::format::{identity::Identity, manifest::Manifest};
use crate::storage::key;
use crate::types::id::Incarnation;

/// Fails if the name of a stream stands for records that a repair or a running restore would bring back. `current` is the manifest
/// of the name, if it has one. A decision on such a stream would rest on an empty history.
pub(crate) async fn check_nothing_lost(
    lifecycle: &Arc<Lifecycle>,
    stream: &Identity,
    current: Option<&Manifest>,
) -> Result<()> {
    let seen = current.map(|current| (current.header.incarnation, current.header.state));
    let known = || {
        let live = live_incarnation(current)?;
        lifecycle.without_lost_predecessor.get(&live)
    };
    let look = || {
        let lifecycle = lifecycle.clone();
        let stream = stream.clone();
        let current = current.cloned();
        async move { look(&lifecycle, &stream, current.as_ref()).await }.boxed()
    };
    lifecycle
        .looks
        .run((stream.hash(), seen), known, look)
        .await
}

fn live_incarnation(current: Option<&Manifest>) -> Option<Incarnation> {
    let header = &current?.header;
    header.is_live().then_some(header.incarnation)
}

async fn look(lifecycle: &Lifecycle, stream: &Identity, current: Option<&Manifest>) -> Result<()> {
    let store = lifecycle.context.engine.hedged_store_of(stream.container);
    let name = &stream.name;
    let entries = catalog_entries(&*store, stream).await?;
    if let Some(lost) = LostStream::find_among(&*store, stream, &entries, current).await? {
        let message = format!(
            "a stream named `{name}` has lost its manifest: run `leat repair`, with `--from` if there is a backup"
        );
        return Err(Error::lost_stream(message, lost));
    }
    if let Some(live) = live_incarnation(current) {
        lifecycle.without_lost_predecessor.insert(live, ());
        return Ok(());
    }
    let ended = current.map(|tombstone| tombstone.header.incarnation);
    let is_being_restored = entries
        .iter()
        .any(|entry| Some(entry.incarnation) != ended && key::is_restored(entry.incarnation));
    if is_being_restored {
        let message =
            format!("stream `{name}` is being restored: wait, or let `leat restore` finish it");
        return Err(Error::Unfinished(message));
    }
    Ok(())
}
