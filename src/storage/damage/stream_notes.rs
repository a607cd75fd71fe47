//! Keeps two facts about a stream outside its manifest, for the repair that follows the loss of that manifest.
//!
//! Without them, a repair would trust the numbers in a backup of a former history, and bring back a deleted stream that
//! was kept for its forks. Only repairs read these *notes*. A note is written after its commit, so it never claims what
//! has not happened, and its failure is only logged. See `docs/design/repairs.md`.

use bytes::Bytes;

use crate::storage::{format::manifest::Manifest, key};
use crate::store::{self, Store};
use crate::types::id::{Incarnation, StreamHash};
use crate::types::{error::describe, event::History};

/// Notes the history that a committed version has begun.
pub(crate) async fn note_history(store: &dyn Store, committed: &Manifest) {
    let key = key::history_note(&committed.hash, committed.header.incarnation);
    write(store, &key, committed.header.history().to_string().into()).await;
}

/// Notes that a committed version has deleted its stream, although the catalog still lists that stream.
pub(crate) async fn note_deletion(store: &dyn Store, committed: &Manifest) {
    let key = key::deletion_note(&committed.hash, committed.header.incarnation);
    write(store, &key, Bytes::new()).await;
}

async fn write(store: &dyn Store, key: &str, content: Bytes) {
    if let Err(error) = store.put(key, content).await {
        tracing::warn!(
            error = describe(&error),
            key,
            "cannot leave a note for later repairs; make a new backup, which has the same facts"
        );
    }
}

/// The last history that a stream has begun, if its note was written at `since_ms` or later.
pub(crate) async fn noted_history(
    store: &dyn Store,
    stream: &Manifest,
    since_ms: u64,
) -> store::Result<Option<History>> {
    let key = key::history_note(&stream.hash, stream.header.incarnation);
    let note = store
        .get(&key)
        .await?
        .filter(|note| note.last_modified_ms >= since_ms);
    // A damaged note still shows that the history has changed, so it stands for one that no backup has.
    let parse = |bytes: &[u8]| String::from_utf8_lossy(bytes).parse().unwrap_or(History(0));
    Ok(note.map(|note| parse(&note.bytes)))
}

/// The time at which the deletion of an incarnation was noted, if it was.
pub(crate) async fn noted_deletion_ms(
    store: &dyn Store,
    hash: &StreamHash,
    incarnation: Incarnation,
) -> store::Result<Option<u64>> {
    let note = store.get(&key::deletion_note(hash, incarnation)).await?;
    Ok(note.map(|note| note.last_modified_ms))
}
