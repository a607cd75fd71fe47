//! The stream that a due marker leads to, and the commits that the sweeper makes to it.
//!
//! Writers and other sweepers run during a visit. So each commit requires that the manifest still names the due marker
//! of the *base*, the version on which the visit has made its decisions (I-14).

use std::sync::Arc;

use crate::engine::{self, ManifestVersion, Stream, Updated};
use crate::storage::damage::lost_stream::{LostStream, catalog_entries};
use crate::storage::format::manifest::Manifest;
use crate::storage::key::{self, CatalogEntry};
use crate::store::Store;
use crate::sweeper::{Error, Result, garbage::GRACE_MS};
use crate::types::{error::ErrorWithCause, id::Incarnation, limits::UPLOAD_AGE_MS_MAX};

/// Attempts to visit a stream that other processes change at the same time.
pub(super) const ATTEMPTS_MAX: usize = 8;

/// Due marker of a stream.
#[derive(Debug)]
pub(crate) struct DueStream {
    /// Key of the marker.
    pub(crate) key: String,
    /// Time at which the marker was written.
    pub(crate) written_ms: u64,
    pub(crate) stream: Arc<Stream>,
    /// Store that counts requests for the basin or bucket of the stream.
    pub(crate) store: Arc<dyn Store>,
    pub(crate) incarnation: Incarnation,
    /// Whether this is the final visit to a deleted incarnation.
    pub(crate) is_final: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VisitOutcome {
    Finished,
    /// The stream has changed, so the visit must start over.
    Changed,
    /// Another process has replaced the marker during the visit. That process removes it, or else the next sweep.
    Overtaken,
}

/// Whether decisions about `found` are still valid. A process that changes the retention or the collection epoch also
/// changes the due marker in the manifest (`Manifest::check_next`).
pub(super) fn is_unchanged(found: &Manifest, now: &Manifest) -> bool {
    now.header.is_live()
        && now.header.incarnation == found.header.incarnation
        && now.due_marker == found.due_marker
}

impl DueStream {
    /// Loads the current version of the stream.
    pub(super) async fn reload(&self) -> Result<Option<Arc<ManifestVersion>>> {
        let reloaded = self.stream.reload().await;
        reloaded.map_err(|error| self.failed(error))
    }

    /// Changes the stream unless `base` is outdated. Returns the manifest that was committed.
    ///
    /// After `None`, or an error that is not indefinite, the caller may remove what the change would have named.
    pub(super) async fn change(
        &self,
        base: &Manifest,
        mut change: impl FnMut(&Manifest) -> Option<Manifest>,
    ) -> engine::Result<Option<Box<Manifest>>> {
        let mut first_base_version = None;
        let change = |now: &Manifest| {
            if !is_unchanged(base, now) {
                return None;
            }
            let next = change(now)?;
            first_base_version.get_or_insert(now.header.version);
            Some(next)
        };
        let updated = self.stream.update_stored(change).await;
        // If a proxy sends a PUT twice, a commit conflicts with itself. Only the ring of commit ids can rule that out.
        let is_definite = first_base_version.is_none_or(|version| {
            let known = self.stream.known();
            known.is_some_and(|known| known.doc.header.covers_since(version))
        });
        match updated {
            Ok(Updated::Changed(committed)) => Ok(Some(committed)),
            Err(error @ engine::Error::Indefinite { .. }) => Err(error),
            _ if !is_definite => Err(engine::Error::Indefinite {
                why: "too many commits have followed",
                source: None,
            }),
            // The stream may have been deleted since `base` was loaded.
            Ok(Updated::Unchanged(_)) | Err(engine::Error::NoStream) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Like [`Self::change`], for a version that names a new due marker. Removes that marker if `base` is outdated.
    pub(super) async fn name_marker(
        &self,
        base: &Manifest,
        marker: &str,
        change: impl Fn(&Manifest) -> Manifest,
    ) -> Result<Option<Box<Manifest>>> {
        let with_marker = |now: &Manifest| {
            Some(Manifest {
                due_marker: marker.to_owned(),
                ..change(now)
            })
        };
        let committed = self.change(base, with_marker).await;
        let committed = committed.map_err(|error| self.failed(error))?;
        if committed.is_none() {
            self.store.delete(marker).await?;
        }
        Ok(committed)
    }

    /// Writes a search marker, and returns its key. It is due when all uploads of a visit that began at `started_ms`
    /// are old enough to be removed as orphans.
    pub(super) async fn schedule_search(&self, started_ms: u64) -> Result<String> {
        let at_ms = key::visit_not_before(started_ms + UPLOAD_AGE_MS_MAX + GRACE_MS);
        Ok(self.stream.schedule_search(self.incarnation, at_ms).await?)
    }

    /// Catalog entries of the incarnation. A deleted one has an entry if its creation or deletion was interrupted.
    pub(super) async fn catalog_entries(&self) -> Result<Vec<CatalogEntry>> {
        let mut entries = catalog_entries(&*self.store, &self.stream.identity).await?;
        entries.retain(|entry| entry.incarnation == self.incarnation);
        Ok(entries)
    }

    /// Fails if the incarnation has lost its manifest. Then its objects and its marker stay, and every sweep reports it.
    pub(super) async fn check_not_lost(&self) -> Result<()> {
        let lost = LostStream::find(&*self.store, &self.stream.identity, self.incarnation).await?;
        lost.map_or(Ok(()), |lost| Err(self.failed(lost)))
    }

    /// Adds the name of the stream to the error of a visit.
    pub(crate) fn failed(
        &self,
        source: impl Into<Box<dyn std::error::Error + Send + Sync>>,
    ) -> Error {
        ErrorWithCause::new(
            format!("cannot visit stream `{}`", self.stream.identity.name),
            source,
        )
        .into()
    }
}
