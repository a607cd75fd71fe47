//! Backend for a local folder, which any number of processes can use at the same time.
//!
//! ```text
//! <folder>/meta/store      object with the key `meta/store`
//! <folder>/.leat/tmp/…     files that are being written
//! <folder>/.leat/next/…    files for the next objects of a sequence
//! <folder>/.leat/reserve/… space for deletions on a full disk
//!
//! file:  ┌──────────────────┬─────────┐
//!        │ version, 16 bytes│ content │
//!        └──────────────────┴─────────┘
//! ```
//!
//! - The **version** is a new random number for every write; its hexadecimal form is the ETag. A conditional GET reads
//!   only these 16 bytes, mostly without another thread: see `glance`.
//! - **Writes** write a temporary file, sync it, lock the folder of the key, check the current version, rename the file to
//!   the key, and sync the folder. Unconditional writes and deletes take the lock too; otherwise they could happen between
//!   the check and the rename of another write.
//! - Objects that are created with **consecutive numbers** need one sync instead of two: see `sequence` and `batch`.
//! - The **lock** is on the folder with the objects itself. With separate lock files, someone could remove these while
//!   processes use them, and two processes would then replace the same version.
//! - **Reads** need no lock and create no file, because objects are never changed in place. Only the first operation of a process
//!   after a crash may have to restore links.
//! - If the store folder is removed or replaced while a process uses it, all operations of the process fail until it is
//!   restarted. If `.leat` is removed, the next write creates it again. Removing it just after a power failure can lose objects.
//! - If a process is killed during a write, the old object remains. The operating system releases the lock, and a later
//!   process or sweep removes the temporary file.
//! - Another process can see an object shortly before its folder is synced. A power failure at that moment can undo the
//!   write, which was not acknowledged yet. The writing process syncs the folder before it returns such an object, because
//!   it takes that as proof of a commit.

mod batch;
mod error;
pub(super) mod file;
mod glance;
mod lock;
mod owner;
mod reserve;
mod root;
mod sequence;
#[cfg(test)]
mod small_disk;
mod temporary;
mod walk;

use std::sync::Arc;
use std::{io, ops::Range, path::Path, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;

use crate::store::{ETag, Error, Fetched, ListQuery, Listed, Object, Operation, Result, Store};
use crate::types::time::wall_ms;
use batch::Batch;
use error::Failure;
use file::{Version, sync_parent};
pub(crate) use reserve::Purpose;
use root::{Condition, Root};
use sequence::NumberedKey;
#[cfg(test)]
pub(crate) use small_disk::SmallDisk;

/// Folder for the files that are not objects. No key starts with it.
const OWN_FOLDER: &str = ".leat";

/// Store in a local folder.
#[derive(Clone, Debug)]
pub struct LocalStore {
    root: Arc<Root>,
}

impl LocalStore {
    /// Uses this folder. The first write creates it if it does not exist; reads create nothing.
    #[must_use]
    pub fn new(folder: &Path) -> Self {
        Self {
            root: Arc::new(Root::new(folder)),
        }
    }

    /// Runs an operation on a thread that may block.
    async fn run<T, F>(&self, operation: Operation, key: &str, work: F) -> Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&Root, &str) -> std::result::Result<T, Failure> + Send + 'static,
    {
        let root = Arc::clone(&self.root);
        let owned = key.to_owned();
        let checked = move || {
            let began_ms = wall_ms();
            let done = root.check_folder().and_then(|()| work(&root, &owned));
            if matches!(operation, Operation::Create | Operation::Replace) {
                wait_until_after(began_ms);
            }
            done
        };
        let outcome = tokio::task::spawn_blocking(checked).await;
        let failure = match outcome {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(failure)) => failure,
            // The runtime is shutting down, or the operation panicked. It may have written something.
            Err(lost) => Failure::Indefinite(Box::new(lost)),
        };
        Err(failure.on(operation, key))
    }

    /// Reads the file of a key.
    async fn read<T, F>(&self, operation: Operation, key: &str, read: F) -> Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&Path) -> io::Result<T> + Send + 'static,
    {
        check(operation, key)?;
        let read = |root: &Root, key: &str| {
            let path = root.path(key);
            read(&path).map_err(Failure::before("read", &path))
        };
        self.run(operation, key, read).await
    }

    /// Makes an object durable that was read, if this process has written it and has not synced its folder yet.
    async fn sync_own(&self, key: &str, object: &Object) -> Result<()> {
        if Version::parse(&object.etag).is_some_and(|version| self.root.is_unsynced(version)) {
            self.run(Operation::Get, key, |root, key| {
                sync_parent(&root.path(key))
            })
            .await?;
        }
        Ok(())
    }

    async fn write(
        &self,
        operation: Operation,
        key: &str,
        bytes: Bytes,
        condition: Condition,
    ) -> Result<ETag> {
        check(operation, key)?;
        let purpose = Purpose::of_task();
        let write = move |root: &Root, key: &str| {
            root.admit(purpose, key, &bytes, || root.write(key, &bytes, condition))
        };
        self.run(operation, key, write).await
    }

    /// Creates an object that may be part of a sequence.
    async fn create_numbered(
        &self,
        key: &str,
        numbered: NumberedKey,
        bytes: Bytes,
    ) -> Result<ETag> {
        check(Operation::Create, key)?;
        let own = numbered.clone();
        let purpose = Purpose::of_task();
        let create = move |root: &Root, key: &str| {
            root.admit(purpose, key, &bytes, || {
                match root.sequence.try_create(&own, &bytes)? {
                    Some(version) => Ok(version.etag()),
                    None => root.write(key, &bytes, Condition::Absent),
                }
            })
        };
        let etag = self.run(Operation::Create, key, create).await?;
        if self.root.sequence.note_created(&numbered) {
            let root = Arc::clone(&self.root);
            // Meanwhile, objects are written in the ordinary way.
            tokio::task::spawn_blocking(move || root.sequence.renew(&root.folder, &numbered));
        }
        Ok(etag)
    }
}

/// Fails if the first operation on this folder would have to restore links after a crash. A read-only server must leave
/// that to other processes, even where the file system would allow it. Blocks the thread.
pub(crate) fn check_needs_no_recovery(folder: &Path) -> Result<()> {
    Batch::all(folder)
        .and_then(|batches| batches.iter().try_for_each(Batch::check_is_restored))
        .map_err(|failure| failure.on(Operation::List, OWN_FOLDER))
}

/// Blocks for the rest of a millisecond. A sync can be so fast that two processes would otherwise give the same arrival time to
/// changes of which one follows the acknowledgement of the other (I-32). The timers of tokio are too coarse for this.
fn wait_until_after(ms: u64) {
    for _ in (0..20).take_while(|_| wall_ms() == ms) {
        std::thread::sleep(Duration::from_micros(50));
    }
}

/// Error for a key in [`OWN_FOLDER`].
#[derive(Debug, thiserror::Error)]
#[error("keys of a local folder cannot begin with `{OWN_FOLDER}`")]
struct ReservedKey;

fn check(operation: Operation, key: &str) -> Result<()> {
    crate::store::check_key(operation, key)?;
    if key.split('/').next() == Some(OWN_FOLDER) {
        return Err(Error::refused(operation, key, ReservedKey));
    }
    Ok(())
}

#[async_trait]
impl Store for LocalStore {
    async fn get(&self, key: &str) -> Result<Option<Object>> {
        let found = self.read(Operation::Get, key, file::read).await?;
        if let Some(object) = &found {
            self.sync_own(key, object).await?;
        }
        Ok(found)
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        let known = Version::parse(etag);
        check(Operation::Get, key)?;
        if known.is_some_and(|known| self.root.has_at_a_glance(key, known)) {
            return Ok(Fetched::Unchanged);
        }
        let fetched = self
            .read(Operation::Get, key, move |path| {
                file::read_if_changed(path, known)
            })
            .await?;
        if let Fetched::Changed(object) = &fetched {
            self.sync_own(key, object).await?;
        }
        Ok(fetched)
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        self.read(Operation::GetRange, key, |path| {
            file::read_range(path, range)
        })
        .await
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.write(Operation::Put, key, bytes, Condition::None)
            .await
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        match NumberedKey::parse(key) {
            Some(numbered) => self.create_numbered(key, numbered, bytes).await,
            None => {
                self.write(Operation::Create, key, bytes, Condition::Absent)
                    .await
            }
        }
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        let operation = Operation::Replace;
        let Some(version) = Version::parse(etag) else {
            // The ETag has another format, so no object of this store has it.
            check(operation, key)?;
            return Err(Error::conflict(operation, key));
        };
        self.write(operation, key, bytes, Condition::Version(version))
            .await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        check(Operation::Copy, from)?;
        check(Operation::Copy, to)?;
        let from = from.to_owned();
        let copy = move |root: &Root, to: &str| {
            let path = root.path(&from);
            let found = file::read(&path).map_err(Failure::before("read", &path))?;
            let Some(Object { bytes, .. }) = found else {
                return Ok(false);
            };
            // A copy frees no space.
            root.admit(Purpose::Ordinary, to, &bytes, || {
                root.write(to, &bytes, Condition::None)
            })
            .map(|_| true)
        };
        self.run(Operation::Copy, to, copy).await
    }

    async fn delete(&self, key: &str) -> Result<()> {
        check(Operation::Delete, key)?;
        self.run(Operation::Delete, key, Root::delete).await
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        crate::store::check_prefix(&query.prefix)?;
        let prefix = query.prefix.clone();
        let list = move |root: &Root, _: &str| root.lister.page(&root.folder, &query);
        self.run(Operation::List, &prefix, list).await
    }
}
