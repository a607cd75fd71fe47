//! Replaces manifests that are damaged or missing, or whose journal is.
//!
//! An ordinary commit needs a readable base version. Repairs, restores and the deletion of a damaged stream have none,
//! and use [`UnusableManifest`] instead. The danger is a server that still has the lost version in memory, and goes on
//! acknowledging appends. So the caller first ends the journals. The replacement then jumps above every lost version
//! number and collection epoch, and the versions in the express store are removed (I-30).
//!
//! The write is conditional on the object that was found, so it cannot undo a concurrent change. A failure after that
//! write is reported as indefinite. See `docs/design/backup.md`.

use crate::storage::Error;
use crate::storage::cas::{commit::check_writer, header::State};
use crate::storage::damage::damaged::{overwrite, salvage};
use crate::storage::damage::journal_survey;
use crate::storage::damage::lost_stream::catalog_entries;
use crate::storage::damage::stream_notes::note_history;
use crate::storage::feed_marking::mark_shortened;
use crate::storage::format::manifest::{EXPRESS_USED, INDEX_USED, Manifest};
use crate::storage::format::{due_marker::DueMarker, identity::Identity, salvage::SalvageOutcome};
use crate::storage::key::{self, CatalogEntry, DataClass};
use crate::store::{Object, Store, list_all};
use crate::types::id::Incarnation;

type Result<T> = std::result::Result<T, Error>;

/// What lies under the key of a manifest. The journals in which a server may append to the stream must end before it is replaced.
#[derive(Debug)]
pub(crate) struct UnusableManifest<'a> {
    store: &'a dyn Store,
    identity: &'a Identity,
    pub(crate) object: Option<Object>,
    /// The decoded manifest, if it is intact.
    pub(crate) intact: Option<Manifest>,
    /// Catalog entries of the name, oldest first.
    pub(crate) entries: Vec<CatalogEntry>,
    /// Keys of the versions in the express store.
    pub(crate) in_express: Vec<String>,
}

impl<'a> UnusableManifest<'a> {
    /// Loads whatever is left of a stream's manifest. Fails if a newer release has written it.
    pub(crate) async fn load(store: &'a dyn Store, identity: &'a Identity) -> Result<Self> {
        let in_express =
            list_all(store, key::all_in_express(&key::manifest(&identity.hash()))).await;
        let mut in_express: Vec<_> = in_express
            .map_err(Error::Store)?
            .into_iter()
            .map(|listed| listed.key)
            .collect();
        let (read, object) = salvage::<Manifest>(store, identity).await?.unzip();
        let intact = if let Some(SalvageOutcome::Intact(manifest)) = read {
            Some(manifest)
        } else {
            None
        };
        if let Some(intact) = &intact {
            check_writer(intact, identity)?;
            // A tombstone may have taken the place of a lost pointer, whose version a server still appends to.
            if intact.header.state != State::Tombstone {
                in_express.clear();
            }
        }
        let entries = catalog_entries(store, identity).await?;
        Ok(Self {
            store,
            identity,
            object,
            intact,
            entries,
            in_express,
        })
    }

    /// Whether the manifest is intact and names no journal, so that it has the whole state of its stream.
    pub(crate) fn is_complete(&self) -> bool {
        self.intact
            .as_ref()
            .is_some_and(|intact| intact.journal.is_none())
    }

    /// Ends the journals in which a server may append to the stream: the one that the manifest names, or all if it is damaged.
    pub(crate) async fn end_journals(&self, now_ms: u64) -> Result<()> {
        let Some(intact) = &self.intact else {
            return journal_survey::end_all(self.store, now_ms).await;
        };
        match intact.journal {
            Some(attached) => journal_survey::end(self.store, attached.journal, now_ms).await,
            None => Ok(()),
        }
    }

    /// Writes a version that follows whatever was lost, and asks the sweeper for a visit.
    pub(crate) async fn replace(&self, mut next: Manifest, now_ms: u64) -> Result<()> {
        if let Some(tombstone) = self
            .intact
            .as_ref()
            .filter(|intact| !intact.header.is_live())
        {
            // The catalog entry must be gone before its tombstone is replaced (I-20).
            self.unlist(&tombstone.catalog_entry(&self.identity.name))
                .await?;
        }
        let incarnation = next.header.incarnation;
        if next.maintenance.copy.is_some() {
            next.due_marker = key::due_urgent(now_ms, &next.hash, incarnation);
            let marker = DueMarker::stream(self.identity, incarnation, false).encode();
            self.store
                .put(&next.due_marker, marker)
                .await
                .map_err(Error::Store)?;
        } else {
            next.due_marker = self.schedule_visit(incarnation, now_ms).await?;
        }
        next.header = next.header.restored();
        // Taking the epoch from the clock puts it above that of every lost version, which invalidates uncommitted
        // uploads (I-8).
        next.collection_epoch = now_ms.max(next.collection_epoch + 1);
        next.classes_used |= DataClass::ALL
            .iter()
            .fold(INDEX_USED | EXPRESS_USED, |all, class| all | class.bit());
        mark_shortened(self.store, &mut next)
            .await
            .map_err(Error::Store)?;
        let base = self.object.as_ref().map(|object| &object.etag);
        overwrite(
            self.store,
            &key::manifest(&next.hash),
            next.to_stored(),
            base,
        )
        .await?;
        if next.header.is_live() {
            note_history(self.store, &next).await;
        }
        // Delete the manifest's versions in the express store. A process that appends there does not read the pointer
        // in the main store, and would go on.
        for key in &self.in_express {
            self.store
                .delete(key)
                .await
                .map_err(|error| self.unfinished(error))?;
        }
        Ok(())
    }

    /// Ends the incarnations of these entries, because they are lost. The sweeper removes their objects.
    pub(crate) async fn end(&self, entries: &[CatalogEntry], now_ms: u64) -> Result<()> {
        self.write_tombstone(self.tombstone(entries), entries, now_ms)
            .await
    }

    /// Deletes the stream for a user. The tombstone has no lineage, so that a backup does not take it for a loss.
    pub(crate) async fn delete(&self, now_ms: u64) -> Result<()> {
        let mut tombstone = self.tombstone(&self.entries);
        tombstone.header = tombstone.header.with_lineage(None);
        self.write_tombstone(tombstone, &self.entries, now_ms).await
    }

    fn tombstone(&self, entries: &[CatalogEntry]) -> Manifest {
        let unknown = CatalogEntry::unknown(self.identity.name.clone(), Incarnation::fresh());
        match self.intact.as_ref() {
            Some(live) if live.header.is_live() => live.tombstone(String::new()),
            earlier => {
                let newest = entries.last().unwrap_or(&unknown);
                Manifest::tombstone_of_creation(self.identity, earlier, newest, String::new())
            }
        }
    }

    async fn write_tombstone(
        &self,
        tombstone: Manifest,
        entries: &[CatalogEntry],
        now_ms: u64,
    ) -> Result<()> {
        self.replace(tombstone, now_ms).await?;
        for entry in entries {
            let key = key::catalog_entry(self.identity.container, entry);
            self.store
                .delete(&key)
                .await
                .map_err(|error| self.unfinished(error))?;
        }
        Ok(())
    }

    /// Removes a catalog entry.
    pub(crate) async fn unlist(&self, entry: &CatalogEntry) -> Result<()> {
        self.store
            .delete(&key::catalog_entry(self.identity.container, entry))
            .await
            .map_err(Error::Store)
    }

    /// Asks the sweeper to visit an incarnation. Returns the key of the due marker.
    pub(crate) async fn schedule_visit(
        &self,
        incarnation: Incarnation,
        now_ms: u64,
    ) -> Result<String> {
        let marker = DueMarker::stream(self.identity, incarnation, false);
        let key = marker.key(now_ms);
        self.store
            .put(&key, marker.encode())
            .await
            .map_err(Error::Store)?;
        Ok(key)
    }

    /// An error after the manifest was replaced, which must not promise that nothing was written.
    fn unfinished(&self, error: crate::store::Error) -> Error {
        let key = key::manifest(&self.identity.hash());
        let why = "its last step has failed";
        Error::Indefinite {
            key,
            why,
            source: Some(Box::new(error)),
        }
    }
}
