//! Saves dated generations of a store, and restores them.
//!
//! A generation is a table with a **row** for each basin, bucket, stream and access token, sorted by key. The rows are divided into
//! **sections**, and stored in **packs**. A **run** writes one generation. Its **parent** is the newest complete generation before it.
//!
//! A backup only reads the store, and runs beside its writers. Each stream is consistent in itself, but a generation is no
//! snapshot across streams. Generations share unchanged objects, so damage to one object can affect several of them.
//! Runs, restores and pruning need no lock, and can be interrupted at any point: see `docs/design/backup.md`.
//!
//! A module imports only those in lower rows. `tests/tidy` reads this table, and checks that.
//!
//! | Module | Content |
//! |---|---|
//! | `schedule` | backups at an interval, for a function |
//! | `untrim` | makes trimmed or expired records readable again |
//! | `rescue` | finds and reads what a repair takes from a backup |
//! | `restore` | creates the basins, buckets, streams and tokens of a generation |
//! | `prune` | lists, verifies and removes generations |
//! | `save` | writes the next generation |
//! | `records` | reads records from a generation or a feed, and finds lost ones |
//! | `erasures` | keeps erased content from coming back |
//! | `archive` | the objects of a backup, and the rows in them |
//! | `report` | what the commands print |
//!
//! `storage/format/backup.rs` has the format, `docs/operate/backup.md` the manual.

mod archive;
mod erasures;
mod prune;
mod records;
mod report;
mod rescue;
mod restore;
mod save;
mod schedule;
mod untrim;

use std::sync::Arc;

pub use archive::selection::Selection;
pub(crate) use erasures::marker::remove_repair_markers;
pub use report::{Findings, Generations, Pruned, Restored, Saved, Summary, Verified};
pub(crate) use rescue::Rescue;
pub(crate) use rescue::comparison::{Comparison, Lack, LackingStream};
pub(crate) use rescue::saved_stream::SavedStream;
pub(crate) use rescue::saved_version::SavedVersion;
pub use restore::Restore;
pub use restore::feed_restore::FeedUse;
pub use restore::restored_content::Expired;
pub use save::Copies;
pub(crate) use schedule::Schedule;
pub use untrim::{Gaps, Untrim, Untrimmed};

use crate::backup::archive::Archive;
use crate::backup::prune::verify;
use crate::backup::rescue::{comparison, ownership};
use crate::engine::Engine;
use crate::service::Service;
use crate::storage::{frame::Damaged, placement, startup::PROBE_TIMEOUT};
use crate::store::{self, ProbeError, Store, probe};
use crate::types::{id::random_hex, name::ContainerName, time::Deadline};
use crate::{engine, storage};

/// Error of a backup or restore.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request cannot be met. The text says why, and what to do.
    #[error("{0}")]
    Refused(String),
    /// The store or the backup failed, or an object in it is damaged.
    #[error(transparent)]
    Storage(#[from] engine::Error),
    /// A basin, bucket or stream could not be created.
    #[error(transparent)]
    Creation(store::BoxedError),
}

/// Result of a backup or restore.
pub type Result<T> = std::result::Result<T, Error>;

impl Error {
    fn damaged(key: &str, source: Damaged) -> Self {
        storage::Error::damaged(key.escape_debug().to_string(), source).into()
    }

    /// Whether an object is damaged or missing. Other objects are not affected, and another attempt does not help.
    fn is_damage(&self) -> bool {
        let Self::Storage(engine::Error::Storage(error)) = self else {
            return false;
        };
        match &**error {
            storage::Error::Store(error) => {
                placement::is_lost(error) || placement::is_damaged_pointer(error)
            }
            error => error.is_damaged(),
        }
    }
}

impl From<storage::Error> for Error {
    fn from(error: storage::Error) -> Self {
        Self::Storage(error.into())
    }
}

impl From<store::Error> for Error {
    fn from(error: store::Error) -> Self {
        Self::Storage(error.into())
    }
}

/// Whether a command changes anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The command makes its changes.
    Apply,
    /// The command only reports what it would do.
    DryRun,
}

/// The backup of one store. Any number of processes can use it at once, and each can be stopped at any point.
#[derive(Clone, Debug)]
pub struct Backup {
    archive: Archive,
    /// URL of the store that is saved, if known.
    source_url: String,
    accepts_losses: bool,
}

impl Backup {
    /// The backup in this object store, which may be empty.
    #[must_use]
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self {
            archive: Archive::new(store),
            source_url: String::new(),
            accepts_losses: false,
        }
    }

    /// Sets the size of the rows in a pack; default 4 MiB. A run needs about eight times that memory.
    #[must_use]
    pub fn with_pack_bytes(mut self, bytes: u64) -> Self {
        self.archive.pack_bytes = bytes;
        self
    }

    /// Lets [`Backup::save`] give up the records that the store has lost. Otherwise they stay in the backup, and count as damage.
    #[must_use]
    pub fn accepting_losses(self) -> Self {
        Self {
            accepts_losses: true,
            ..self
        }
    }

    /// Sets the URL of the saved store, which new generations record.
    pub(crate) fn with_source_url(self, source_url: String) -> Self {
        Self { source_url, ..self }
    }

    /// Runs the consistency probe on the object store, and adds the workarounds that writes need.
    pub(crate) async fn probed(&self) -> std::result::Result<Self, ProbeError> {
        let mut probed = self.clone();
        let store = probed.archive.store;
        let deadline = Deadline::after(PROBE_TIMEOUT);
        let (_, quirks) = probe(&*store, &random_hex(), deadline).await?;
        probed.archive.store = quirks.work_around(store);
        Ok(probed)
    }

    /// Id and URL of the store that was saved last, if known.
    pub(crate) async fn last_source(&self) -> Result<Option<(String, String)>> {
        for key in self.archive.generations().await?.iter().rev() {
            if let Some(found) = self.archive.load_readable(key).await? {
                if found.doc.source_url.is_empty() {
                    return Ok(None);
                }
                return Ok(Some((found.doc.source, found.doc.source_url)));
            }
        }
        Ok(None)
    }

    /// Fails if this is the backup of another store.
    pub(crate) async fn check_source(&self, store: &Engine) -> Result<()> {
        ownership::check(&self.archive, store).await
    }

    /// Finds what the newest complete generation has of the selection, and the store lacks. It changes nothing.
    pub(crate) async fn compare(
        &self,
        store: &Engine,
        selection: &Selection,
    ) -> Result<Comparison> {
        comparison::compare(&self.archive, store, selection).await
    }

    /// Shows the progress of long calls, if there is a terminal.
    pub(crate) fn with_progress(mut self) -> Self {
        self.archive.shows_progress = true;
        self
    }

    /// Saves a store, or one basin or bucket, as a new generation. Unless it copies everything, it first completes an
    /// interrupted generation.
    pub async fn save(
        &self,
        source: &Service,
        scope: Option<&ContainerName>,
        copies: Copies,
    ) -> Result<Saved> {
        save::save(self, source.engine(), scope, copies).await
    }

    /// All generations, oldest first.
    pub async fn list(&self) -> Result<Generations> {
        verify::list(&self.archive).await
    }

    /// Reads everything that the complete generations need.
    pub async fn verify(&self) -> Result<Verified> {
        verify::verify(&self.archive).await
    }

    /// Removes the generations that began before a time, and all objects that no other one needs. The newest complete
    /// generation stays, and so do the newest without damage and those with records that the store has lost.
    pub async fn prune(&self, before_ms: u64, mode: Mode) -> Result<Pruned> {
        prune::prune(&self.archive, before_ms, mode).await
    }

    /// Like [`Backup::prune`], for the generations above an age. One wrong value of `now_ms` does not remove all earlier ones.
    pub async fn prune_older_than(&self, age_ms: u64, now_ms: u64, mode: Mode) -> Result<Pruned> {
        prune::prune_older_than(&self.archive, age_ms, now_ms, mode).await
    }

    /// Prepares a restore from the newest generation that has the selection, and was complete at `at_ms` or began exactly then.
    pub async fn restore(
        &self,
        target: &Service,
        selection: Selection,
        at_ms: Option<u64>,
    ) -> Result<Restore> {
        Restore::find(&self.archive, target, selection, at_ms).await
    }
}
