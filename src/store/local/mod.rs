//! Backend for a local folder, which any number of processes can use at the same time.
//!
//! ```text
//! <folder>/meta/store   object with the key `meta/store`
//! <folder>/.leat/tmp/…  files that are being written
//! <folder>/.leat/next/… files for the next objects of a sequence
//!
//! file:  ┌──────────────────┬─────────┐
//!        │ version, 16 bytes│ content │
//!        └──────────────────┴─────────┘
//! ```
//!
//! - The **version** is a new random number for every write; its hexadecimal form is the ETag. A conditional GET reads
//!   only these 16 bytes.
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
//!   writer removes the temporary file.
//! - Another process can see an object shortly before its folder is synced. A power failure at that moment can undo the
//!   write, which was not acknowledged yet. The writing process syncs the folder before it returns such an object, because
//!   it takes that as proof of a commit.

mod batch;
mod error;
pub(super) mod file;
mod lock;
mod sequence;
mod walk;

use std::collections::HashSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::{io, ops::Range, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use crate::store::{ETag, Error, Fetched, ListQuery, Listed, Object, Operation, Result, Store};
use crate::types::time::Clock;
use batch::Batch;
use error::Failure;
use file::Version;
use sequence::{Numbered, Sequence};
use walk::Lister;

/// Folder for temporary files. No key starts with it.
const OWN_FOLDER: &str = ".leat";
/// Age at which a temporary file is removed, because the process that wrote it has ended.
const TEMPORARY_AGE_MAX: Duration = Duration::from_secs(60 * 60);
/// Attempts to write an object while other processes remove its folder because it is empty.
const WRITE_ATTEMPTS_MAX: usize = 64;

/// Store in a local folder.
#[derive(Clone, Debug)]
pub struct LocalStore {
    root: Arc<Root>,
}

/// Paths of the store, shared with the threads that do the file operations.
#[derive(Debug)]
struct Root {
    folder: PathBuf,
    temporary: PathBuf,
    /// The store folder, from the first operation that found it.
    opened: OnceLock<File>,
    lister: Lister,
    sequence: Sequence,
    /// Whether this process has removed old temporary files.
    is_clean: AtomicBool,
    /// Versions that this process is writing, or whose folder it has failed to sync.
    unsynced: Mutex<HashSet<Version>>,
}

// Part of the public API. The locks of `parking_lot` do not have this trait.
impl std::panic::RefUnwindSafe for Root {}

/// Condition of a write.
#[derive(Clone, Copy, Debug)]
enum Condition {
    None,
    /// The key does not exist.
    Absent,
    /// The object has this version.
    Version(Version),
}

impl LocalStore {
    /// Uses this folder. The first write creates it if it does not exist; reads create nothing.
    #[must_use]
    pub fn new(folder: &Path) -> Self {
        let root = Root {
            folder: folder.to_owned(),
            temporary: folder.join(OWN_FOLDER).join("tmp"),
            opened: OnceLock::new(),
            lister: Lister::default(),
            sequence: Sequence::default(),
            is_clean: AtomicBool::new(false),
            unsynced: Mutex::default(),
        };
        Self { root: Arc::new(root) }
    }

    /// Runs an operation on a thread that may block.
    async fn run<T, F>(&self, operation: Operation, key: &str, work: F) -> Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&Root, &str) -> std::result::Result<T, Failure> + Send + 'static,
    {
        let root = Arc::clone(&self.root);
        let owned = key.to_owned();
        let checked = move || root.check_folder().and_then(|()| work(&root, &owned));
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
        if Version::parse(&object.etag).is_some_and(|version| self.root.unsynced.lock().contains(&version)) {
            self.run(Operation::Get, key, |root, key| sync_parent(&root.path(key))).await?;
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
        self.run(operation, key, move |root, key| root.write(key, &bytes, condition)).await
    }

    /// Creates an object that may be part of a sequence.
    async fn create_numbered(&self, key: &str, numbered: Numbered, bytes: Bytes) -> Result<ETag> {
        check(Operation::Create, key)?;
        let own = numbered.clone();
        let create = move |root: &Root, key: &str| match root.sequence.try_create(&own, &bytes)? {
            Some(version) => Ok(version.etag()),
            None => root.write(key, &bytes, Condition::Absent),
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

impl Root {
    fn path(&self, key: &str) -> PathBuf {
        self.folder.join(key)
    }

    /// Fails if the store folder was removed or replaced since this process began to use it. What the process knows about the
    /// objects is then wrong. The first call restores the links that a crash has undone.
    fn check_folder(&self) -> std::result::Result<(), Failure> {
        match self.opened.get() {
            Some(opened) if file::is_at(opened, &self.folder).unwrap_or(false) => Ok(()),
            Some(_) => Err(Failure::Refused(Box::new(FolderReplaced { path: self.folder.clone() }))),
            None => {
                let folder = File::open(&self.folder);
                Batch::all(&self.folder)?.iter().try_for_each(Batch::restore)?;
                // It may not exist yet.
                let _ = folder.map(|folder| self.opened.set(folder));
                Ok(())
            }
        }
    }

    /// Creates the folder for temporary files if it is missing. The first call removes those of processes that have ended.
    fn prepare(&self) -> std::result::Result<(), Failure> {
        if !self.temporary.is_dir() {
            let parent_of_new = self.folder.parent().filter(|_| !self.folder.exists());
            std::fs::create_dir_all(&self.temporary).map_err(Failure::refused("create", &self.temporary))?;
            if let Some(parent) = parent_of_new {
                file::sync_folder(parent).map_err(Failure::refused("sync", parent))?;
            }
        }
        if !self.is_clean.load(Ordering::Relaxed) {
            remove_old_files(&self.temporary).map_err(Failure::refused("clean", &self.temporary))?;
            self.is_clean.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    fn write(&self, key: &str, bytes: &[u8], condition: Condition) -> std::result::Result<ETag, Failure> {
        let path = self.path(key);
        // Most conflicts are found here, before anything is written.
        condition.check(&path)?;
        let version = Version::fresh();
        let temporary = self.temporary.join(version.hex());
        self.unsynced.lock().insert(version);
        let mut attempt = 0;
        let written = loop {
            attempt += 1;
            let written = self.write_temporary(&temporary, version, bytes, attempt > 1);
            match written.and_then(|()| self.rename(&temporary, &path, condition)) {
                Err(Failure::Missing(_)) if attempt < WRITE_ATTEMPTS_MAX => {}
                written => break written,
            }
        };
        if let Err(failure) = written {
            // If this fails, a later process removes the file.
            let _ = std::fs::remove_file(&temporary);
            self.unsynced.lock().remove(&version);
            return Err(failure);
        }
        sync_parent(&path)?;
        self.unsynced.lock().remove(&version);
        Ok(version.etag())
    }

    /// Writes a temporary file, unless an earlier attempt has written it. Only a repeated attempt expects its folder to be missing.
    fn write_temporary(
        &self,
        temporary: &Path,
        version: Version,
        bytes: &[u8],
        is_repeated: bool,
    ) -> std::result::Result<(), Failure> {
        if is_repeated && temporary.exists() {
            return Ok(());
        }
        if is_repeated || !self.is_clean.load(Ordering::Relaxed) {
            self.prepare()?;
        }
        file::write(temporary, version, bytes).map_err(Failure::before("write", temporary))
    }

    /// Renames a temporary file to its key if the condition is met.
    fn rename(
        &self,
        temporary: &Path,
        path: &Path,
        condition: Condition,
    ) -> std::result::Result<(), Failure> {
        let parent = path.parent().unwrap_or(&self.folder);
        let _lock = match lock::lock(parent) {
            Err(Failure::Missing(_)) => {
                file::create_folders(&self.folder, parent).map_err(Failure::before("create", parent))?;
                lock::lock(parent)?
            }
            locked => locked?,
        };
        condition.check(path)?;
        std::fs::rename(temporary, path).map_err(Failure::before("write", path))
    }

    fn delete(&self, key: &str) -> std::result::Result<(), Failure> {
        let path = self.path(key);
        let lock = match lock::lock(path.parent().unwrap_or(&self.folder)) {
            Err(Failure::Missing(_)) => return Ok(()),
            locked => locked?,
        };
        if let Some(Numbered { parent, .. }) = Numbered::parse(key) {
            // Otherwise the object could be restored.
            Batch::all(&self.folder)?.iter().filter(|of| of.parent == parent).try_for_each(Batch::remove)?;
        }
        match std::fs::remove_file(&path) {
            Ok(()) => drop(lock),
            Err(absent) if file::means_absent(&absent) => return Ok(()),
            Err(failed) => return Err(Failure::before("remove", &path)(failed)),
        }
        sync_parent(&path)?;
        // Remove empty folders too, so that listings need not read them. This fails for folders that are not empty, and
        // a concurrent write creates its folder again.
        let mut parent = path.parent();
        while let Some(folder) = parent.filter(|folder| *folder != self.folder) {
            if std::fs::remove_dir(folder).is_err() {
                break;
            }
            parent = folder.parent();
        }
        Ok(())
    }
}

impl Condition {
    /// Fails with a conflict if the object at a path does not meet the condition.
    fn check(self, path: &Path) -> std::result::Result<(), Failure> {
        let read_version = || file::version(path).map_err(Failure::before("read", path));
        let is_met = match self {
            Self::None => true,
            Self::Absent => read_version()?.is_none(),
            Self::Version(expected) => read_version()? == Some(expected),
        };
        if is_met { Ok(()) } else { Err(Failure::Conflict) }
    }
}

/// Error for a store folder that is not the one that this process used before.
#[derive(Debug, thiserror::Error)]
#[error(
    "the store folder `{}` was removed or replaced while this process used it: restore the folder if it was moved, and \
     restart all Leat processes that use it",
    path.display()
)]
struct FolderReplaced {
    path: PathBuf,
}

/// Error for a key in the folder of temporary files.
#[derive(Debug, thiserror::Error)]
#[error("keys of a local folder cannot begin with `{OWN_FOLDER}`")]
struct ReservedKey;

fn check(operation: Operation, key: &str) -> Result<()> {
    crate::store::check_key(operation, key)?;
    if key.split('/').next() == Some(OWN_FOLDER) {
        return Err(Error::Refused { operation, key: key.to_owned(), source: Box::new(ReservedKey) });
    }
    Ok(())
}

/// Syncs the folder of a file. The change is already visible, so a failure makes its outcome indefinite.
fn sync_parent(path: &Path) -> std::result::Result<(), Failure> {
    let Some(parent) = path.parent() else { return Ok(()) };
    match file::sync_folder(parent) {
        Ok(()) => Ok(()),
        // A later delete removed the empty folder and synced its parent.
        Err(gone) if gone.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(failed) => Err(Failure::after("sync", parent)(failed)),
    }
}

fn remove_old_files(folder: &Path) -> io::Result<()> {
    let now_ms = Clock::system().local_ms();
    let age_ms_max = u64::try_from(TEMPORARY_AGE_MAX.as_millis()).unwrap_or(u64::MAX);
    for entry in std::fs::read_dir(folder)? {
        let entry = entry?;
        // Another process may have removed the file meanwhile.
        let Ok(metadata) = entry.metadata() else { continue };
        if file::modified_ms(&metadata).saturating_add(age_ms_max) < now_ms {
            let _ = std::fs::remove_file(entry.path());
        }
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
        let fetched = self.read(Operation::Get, key, move |path| file::read_if_changed(path, known)).await?;
        if let Fetched::Changed(object) = &fetched {
            self.sync_own(key, object).await?;
        }
        Ok(fetched)
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        self.read(Operation::GetRange, key, |path| file::read_range(path, range)).await
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.write(Operation::Put, key, bytes, Condition::None).await
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        match Numbered::parse(key) {
            Some(numbered) => self.create_numbered(key, numbered, bytes).await,
            None => self.write(Operation::Create, key, bytes, Condition::Absent).await,
        }
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        let operation = Operation::Replace;
        let Some(version) = Version::parse(etag) else {
            // The ETag has another format, so no object of this store has it.
            check(operation, key)?;
            return Err(Error::Conflict { operation, key: key.to_owned() });
        };
        self.write(operation, key, bytes, Condition::Version(version)).await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        check(Operation::Copy, from)?;
        check(Operation::Copy, to)?;
        let from = from.to_owned();
        let copy = move |root: &Root, to: &str| {
            let path = root.path(&from);
            match file::read(&path).map_err(Failure::before("read", &path))? {
                Some(object) => root.write(to, &object.bytes, Condition::None).map(|_| true),
                None => Ok(false),
            }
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
