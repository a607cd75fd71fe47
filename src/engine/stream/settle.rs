//! Moves what a journal has into the manifests of its streams after it has ended, and removes its entries.
//!
//! The newest records of an idle stream may exist only in a journal, so its entries cannot simply expire. The sweeper
//! *settles* it: it ends the journal, moves its index to the end, and commits each stream that still depends on it.
//! Only if all of them succeeded, and 25 hours have passed, does it remove the records.
//!
//! Every step is idempotent, so a crash or a second sweeper does no harm. The owner may be frozen and wake up much
//! later. So the entries that fence it off stay for good (I-22). See `docs/design/journals.md`.

use std::sync::Arc;

use futures::{StreamExt, TryStreamExt};

use crate::engine::error::{Error as EngineError, Result};
use crate::engine::journal::{CheckedReader, IndexWriter, Log};
use crate::engine::shared::Shared;
use crate::engine::stream::Stream;
use crate::engine::versions::Updated;
use crate::storage::Error;
use crate::storage::cas::header::Document;
use crate::storage::damage::damaged::{overwrite, salvage};
use crate::storage::damage::journal_survey;
use crate::storage::format::identity::Identity;
use crate::storage::format::journal::{Content, Entry, EntryId};
use crate::storage::format::manifest::Manifest;
use crate::storage::frame::Damaged;
use crate::storage::key;
use crate::store::{ETag, Listed, Store, list_all};
use crate::types::id::{Incarnation, StreamHash};
use crate::types::limits::REQUEST_DELAY_MS_MAX;
use crate::types::time::Deadline;

/// Time without a new entry after which the sweeper ends a journal, because its owner has probably stopped.
const IDLE_MS_MAX: u64 = 60 * 60 * 1_000;
/// Time for which the entries stay after the end. A PUT that arrives even later leaves an entry that does not count.
const KEPT_MS: u64 = REQUEST_DELAY_MS_MAX;
/// Streams that are changed, or entries that are removed, at the same time.
const CHANGES_AT_ONCE: usize = 16;

/// What the sweeper did with a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Settled {
    /// The journal is in use, or its entries must stay for a while. Look again at this time.
    Later {
        /// Time of the next visit.
        at_ms: u64,
    },
    /// All records are removed. The index and some small entries stay for good.
    Removed {
        /// Number of removed entries.
        entries: u64,
    },
}

/// Settles the journals of all processes.
pub(crate) struct Settler<'a> {
    pub(crate) shared: &'a Shared,
    /// The store without a meter.
    pub(crate) store: &'a dyn Store,
    /// Yields the handle of a stream.
    pub(crate) stream: &'a (dyn Fn(&Identity) -> Arc<Stream> + Sync),
}

impl Settler<'_> {
    /// Ends a journal that is not in use, commits what it has to the manifests of its streams, and removes it later.
    pub(crate) async fn settle_journal(&self, id: Incarnation) -> Result<Settled> {
        // Use a new log, which starts at the journal index. Another sweeper may have removed the entries that the cached
        // log would read next.
        let log = self.shared.journals.new_log(id);
        let deadline = || Deadline::after(self.shared.options.write_timeout);
        log.catch_up().await?;
        let now_ms = self.shared.clock.now_ms();
        let idle_at_ms = log.written_ms().saturating_add(IDLE_MS_MAX);
        if !log.has_ended() && idle_at_ms > now_ms {
            return Ok(Settled::Later { at_ms: idle_at_ms });
        }
        if log.has_vanished() {
            journal_survey::mark_vanished(self.store, id, now_ms).await?;
        }
        CheckedReader::new(&log).catch_up().await?;
        log.end(deadline()).await?;
        // Move the journal index to the end, so that readers start after the entries that will be removed.
        IndexWriter::new(log.clone()).write(deadline()).await?;
        let streams = futures::stream::iter(log.newest());
        let mut settled = std::pin::pin!(
            streams
                .map(|(hash, newest)| self.settle_stream(id, hash, newest))
                .buffer_unordered(CHANGES_AT_ONCE)
        );
        let mut all_settled = Ok(());
        while let Some(outcome) = settled.next().await {
            // A damaged stream must not stop the others.
            all_settled = all_settled.and(outcome);
        }
        all_settled?;
        let removed_at_ms = log.written_ms().saturating_add(KEPT_MS);
        if removed_at_ms > now_ms {
            return Ok(Settled::Later {
                at_ms: removed_at_ms,
            });
        }
        let entries = remove_records(self.store, &log).await?;
        Ok(Settled::Removed { entries })
    }

    /// Commits the records that a journal has of a stream, unless that was done since.
    async fn settle_stream(&self, id: Incarnation, hash: StreamHash, newest: u64) -> Result<()> {
        let Some(object) = self.shared.store.get(&key::manifest(&hash)).await? else {
            let why = Damaged::new(
                "manifest",
                "it is missing, although a journal has records of its stream",
            );
            return Err(Error::damaged(key::manifest(&hash), why).into());
        };
        let manifest = Manifest::decode_any(&object.bytes)
            .map_err(|error| Error::damaged(key::manifest(&hash), error))?;
        let names_journal =
            |manifest: &Manifest| manifest.journal.is_some_and(|at| at.journal == id);
        let is_behind = manifest
            .journal
            .is_some_and(|at| at.journal == id && at.from <= newest);
        if !is_behind {
            return Ok(());
        }
        let Some(identity) = manifest.identity else {
            return Ok(());
        };
        let stream = (self.stream)(&identity);
        match stream
            .update(|now| names_journal(now).then(|| now.next()))
            .await
        {
            Ok(Updated::Changed(_) | Updated::Unchanged(_)) | Err(EngineError::NoStream) => Ok(()),
            Err(error) => Err(error),
        }
    }
}

/// Removes the records of a settled journal. Returns the number of removed entries.
///
/// Its owner may wake up at any time, and must find every number taken that it may still read or write (I-22). So releases
/// stay. So does the owner's last entry, without its records: its commit id tells the owner that it was committed.
async fn remove_records(store: &dyn Store, log: &Log) -> Result<u64> {
    let Some(last) = log.newest().into_values().max() else {
        return Ok(0);
    };
    let id = |number| EntryId {
        journal: log.id,
        number,
    };
    if let Some((entry, etag)) = load_with_records(store, id(last)).await? {
        let emptied = Entry {
            content: Content::Append(Vec::new()),
            ..entry
        };
        overwrite(store, &Entry::key(&id(last)), emptied.encode(), Some(&etag)).await?;
    }
    let remove = |Listed { key, size, .. }| async move {
        let Some(id) = key::journal_entry_number(&key)
            .filter(|number| *number < last)
            .map(id)
        else {
            return Ok(0);
        };
        if Entry::may_be_release(id, log.written_ms(), size)
            && load_with_records(store, id).await?.is_none()
        {
            return Ok(0);
        }
        store.delete(&key).await?;
        Ok(1)
    };
    let listed = futures::stream::iter(list_all(store, key::journal(log.id)).await?);
    let removed = listed.map(remove).buffer_unordered(CHANGES_AT_ONCE);
    removed
        .try_fold(0, |sum, removed| async move { Ok(sum + removed) })
        .await
}

/// Loads an entry and its ETag, if it has records. A destroyed entry yields `None`, because it may have been a release.
async fn load_with_records(store: &dyn Store, id: EntryId) -> Result<Option<(Entry, ETag)>> {
    let Some((salvaged, object)) = salvage::<Entry>(store, &id).await? else {
        return Ok(None);
    };
    let Some(entry) = salvaged.into_doc() else {
        return Ok(None);
    };
    let has_records = matches!(&entry.content, Content::Append(portions) if !portions.is_empty());
    Ok(has_records.then_some((entry, object.etag)))
}
