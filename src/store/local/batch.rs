//! Empty files for the next objects of a sequence, whose names are on disk before they are needed.
//!
//! An ordinary write needs two syncs, for the file and for its folder. Journal entries follow each other, so the second
//! would double their latency. `docs/design/stores.md` lists what protects an entry in each kind of failure.
//!
//! ```text
//! <folder>/.leat/next/a+b+<random>/0000000000000007   file for the key `a/b/0000000000000007`
//! ```
//!
//! An object that is written to such a file is durable after one `fsync`. It then gets a hard link under its key. A power failure
//! may undo that link, so each process [restores](Batch::restore) missing links before it uses the store. A checksum in the
//! version tells whole files from others.

use std::fs::{File, OpenOptions, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::store::local::file::{self, Version, means_absent, sync_parent};
use crate::store::local::lock::{LockedFolder, lock};
use crate::store::local::{OWN_FOLDER, error::Failure};
use crate::store::wrappers::read_only::ReadOnlyServer;
use crate::store::{Object, is_key};

/// Folder of all batches, below [`OWN_FOLDER`].
const BATCHES: &str = "next";
/// Stands for `/` in the name of a batch. Keys do not contain it.
const SEPARATOR: &str = "+";

type Result<T> = std::result::Result<T, Failure>;

/// What became of an object that was written to a batch.
#[derive(Debug)]
pub(super) enum BatchWriteOutcome {
    /// The object exists and is durable.
    Created(Version),
    /// This write has not created the object and never will, for example because its key is taken.
    Withdrawn,
    /// The object was not created, because the file system has no hard links.
    Unsupported,
}

/// Error for a store that lacks an object, and cannot be changed.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot finish writing `{}` after a crash: {source}; run any Leat command once with write access to the store",
    path.display()
)]
struct NotRestored {
    path: PathBuf,
    source: io::Error,
}

/// A folder with files for numbered keys. Only the process that has created it writes them, each at most once.
#[derive(Debug)]
pub(super) struct Batch {
    path: PathBuf,
    /// Part of the keys before their last `/`.
    pub(super) parent: String,
    /// Folder with the objects of these keys.
    objects: PathBuf,
}

/// Last part of a numbered key.
pub(super) fn name_of(number: u64) -> String {
    format!("{number:016x}")
}

/// The inverse of [`name_of`]; `None` for any other name.
pub(super) fn number_of(name: &str) -> Option<u64> {
    u64::from_str_radix(name, 16)
        .ok()
        .filter(|number| name_of(*number) == name)
}

impl Batch {
    /// Creates the files for these numbers in the store at `root`.
    pub(super) fn create(root: &Path, parent: &str, numbers: Range<u64>) -> io::Result<Self> {
        let name = [
            &parent.replace('/', SEPARATOR),
            SEPARATOR,
            &Version::fresh().hex(),
        ]
        .concat();
        let path = root.join(OWN_FOLDER).join(BATCHES).join(name);
        let create = || {
            file::create_folders(root, &path)?;
            numbers
                .map(name_of)
                .try_for_each(|name| File::create_new(path.join(name)).map(drop))?;
            // Sync the parent folders, too: the process that created them may have been killed before it synced them.
            path.ancestors()
                .take_while(|folder| folder.starts_with(root))
                .try_for_each(file::sync_folder)
        };
        // If the cleanup fails, too, the files stay until an object of that folder is deleted.
        if let Err(failure) = create() {
            let _ = std::fs::remove_dir_all(&path);
            return Err(failure);
        }
        Ok(Self {
            path,
            parent: parent.to_owned(),
            objects: root.join(parent),
        })
    }

    /// The batches of all processes, also of those that have ended.
    pub(super) fn all(root: &Path) -> Result<Vec<Self>> {
        let folder = root.join(OWN_FOLDER).join(BATCHES);
        let parse = |name: String| {
            let parent = name.rsplit_once(SEPARATOR)?.0.replace(SEPARATOR, "/");
            is_key(&parent).then(|| Self {
                path: folder.join(name),
                objects: root.join(&parent),
                parent,
            })
        };
        Ok(names_in(&folder)?.into_iter().filter_map(parse).collect())
    }

    /// Creates the object with this number, unless its key is taken.
    pub(super) fn write(&self, number: u64, content: &[u8]) -> Result<BatchWriteOutcome> {
        let name = name_of(number);
        let own = self.path.join(&name);
        // The file is missing if another process has removed the batch. The lock below keeps others from restoring the
        // file during the write.
        let opened = OpenOptions::new().write(true).open(&own).ok();
        // Do not write to a file with a second hard link. A copy of the store shares it, such as one made by `cp -al`.
        let is_own = |opened: &File| {
            opened
                .metadata()
                .is_ok_and(|metadata| metadata.nlink() == 1)
        };
        let Some(mut opened) = opened.filter(|opened| is_own(opened) && opened.try_lock().is_ok())
        else {
            return Ok(BatchWriteOutcome::Withdrawn);
        };
        let version = Version::with_checksum(&self.key(&name), content);
        // After a failure, the caller falls back to an ordinary write, which reports a lasting error.
        let written = match file::fill(&mut opened, version, content) {
            Ok(()) => self.link(&name, version),
            Err(_) => Ok(BatchWriteOutcome::Withdrawn),
        };
        if !matches!(written, Ok(BatchWriteOutcome::Created(_))) {
            opened
                .set_len(0)
                .and_then(|()| opened.sync_all())
                .map_err(Failure::after("empty", &own))?;
        }
        // Unlock explicitly. Closing is not enough if a child process has inherited the descriptor.
        let _ = opened.unlock();
        written
    }

    /// Publishes a completely written file under its key.
    fn link(&self, name: &str, version: Version) -> Result<BatchWriteOutcome> {
        use io::ErrorKind::{AlreadyExists, NotFound, QuotaExceeded, StorageFull};
        let Some(_lock) = self.lock()? else {
            return Ok(BatchWriteOutcome::Withdrawn);
        };
        Ok(
            match std::fs::hard_link(self.path.join(name), self.objects.join(name))
                .map_err(|error| error.kind())
            {
                Ok(()) => BatchWriteOutcome::Created(version),
                Err(AlreadyExists | NotFound | QuotaExceeded | StorageFull) => {
                    BatchWriteOutcome::Withdrawn
                }
                Err(_) => BatchWriteOutcome::Unsupported,
            },
        )
    }

    /// Creates the objects whose files are whole, but have no link. Changes nothing if there are none.
    pub(super) fn restore(&self) -> Result<()> {
        self.for_each_lost(|opened, own, path| {
            // The writer of the file may have been killed before the sync.
            opened.sync_all()?;
            std::fs::hard_link(own, path).or_else(|_| std::fs::rename(own, path))
        })
    }

    /// Fails if [`Batch::restore`] has an object to create, and changes nothing.
    pub(super) fn check_is_restored(&self) -> Result<()> {
        self.for_each_lost(|_, _, _| Err(io::Error::other(ReadOnlyServer)))
    }

    /// Calls `link` for each whole file without a link, with the file, its path, and the path of its object.
    fn for_each_lost(&self, link: impl Fn(&File, &Path, &Path) -> io::Result<()>) -> Result<()> {
        for name in self.names()? {
            let own = self.path.join(&name);
            let path = self.objects.join(&name);
            let lost =
                || unless_absent(self.open_if_lost(&name)).map_err(Failure::before("read", &own));
            if lost()?.is_none() {
                continue;
            }
            // The folder was on disk before the batch. If it is missing, it was removed on purpose.
            let Some(_lock) = self.lock()? else { break };
            // Look again, because a running writer may have linked the file meanwhile.
            let Some(opened) = lost()? else { continue };
            unless_absent(link(&opened, &own, &path)).map_err(|source| {
                Failure::Refused(Box::new(NotRestored {
                    path: path.clone(),
                    source,
                }))
            })?;
            sync_parent(&path)?;
        }
        Ok(())
    }

    /// Opens a file if its key is free, it is whole, and its writer has finished with it.
    fn open_if_lost(&self, name: &str) -> io::Result<Option<File>> {
        let own = self.path.join(name);
        if std::fs::metadata(&own)?.len() == 0 || file::version(&self.objects.join(name))?.is_some()
        {
            return Ok(None);
        }
        let opened = File::open(&own)?;
        match opened.try_lock_shared() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(failed)) => return Err(failed),
        }
        let is_whole = |found: Object| {
            Version::parse(&found.etag)
                .is_some_and(|version| version.fits(&self.key(name), &found.bytes))
        };
        Ok(file::read(&own)?.is_some_and(is_whole).then_some(opened))
    }

    /// Makes the links of the batch durable, and removes it. No link may be added meanwhile: the caller is its writer, or has
    /// locked the folder with the objects.
    pub(super) fn remove(&self) -> Result<()> {
        let names = self.names()?;
        let remove = || {
            unless_absent(file::sync_folder(&self.objects))?;
            names
                .iter()
                .try_for_each(|name| unless_absent(std::fs::remove_file(self.path.join(name))))?;
            unless_absent(file::sync_folder(&self.path))
        };
        remove().map_err(Failure::before("remove", &self.path))?;
        // Remove the folder only after the sync, so that its absence proves that no crash can bring its files back. It
        // stays if it has foreign files.
        let _ = std::fs::remove_dir(&self.path);
        Ok(())
    }

    /// Names of the files that Leat has created.
    fn names(&self) -> Result<Vec<String>> {
        Ok(names_in(&self.path)?
            .into_iter()
            .filter(|name| number_of(name).is_some())
            .collect())
    }

    fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.parent)
    }

    /// Locks the folder with the objects; `None` if it does not exist.
    fn lock(&self) -> Result<Option<LockedFolder>> {
        match lock(&self.objects) {
            Err(Failure::Missing(_)) => Ok(None),
            locked => locked.map(Some),
        }
    }
}

/// Names in a folder, which need not exist. Leat writes ASCII names only.
fn names_in(folder: &Path) -> Result<Vec<String>> {
    let name = |entry: io::Result<std::fs::DirEntry>| {
        entry.map(|entry| entry.file_name().into_string().ok())
    };
    let names = std::fs::read_dir(folder)
        .and_then(|all| all.map(name).filter_map(io::Result::transpose).collect());
    unless_absent(names).map_err(Failure::before("list", folder))
}

/// Ignores that another process has removed a file or folder.
fn unless_absent<T: Default>(outcome: io::Result<T>) -> io::Result<T> {
    outcome.or_else(|error| {
        if means_absent(&error) {
            Ok(T::default())
        } else {
            Err(error)
        }
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tempfile::TempDir;

    use super::*;

    /// A store with a batch for `a/b/…0` to `a/b/…3`.
    fn batch() -> (TempDir, Batch) {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(root.path().join("a/b")).unwrap();
        let batch = Batch::create(root.path(), "a/b", 0..4).unwrap();
        (root, batch)
    }

    /// Writes an object, and undoes its link as a power failure can. Returns the path of its file.
    fn lose(batch: &Batch, number: u64) -> PathBuf {
        assert_matches!(
            batch.write(number, b"content").unwrap(),
            BatchWriteOutcome::Created(_)
        );
        std::fs::remove_file(batch.objects.join(name_of(number))).unwrap();
        batch.path.join(name_of(number))
    }

    /// Names of the objects for a process that starts.
    fn restored(root: &TempDir) -> Vec<String> {
        Batch::all(root.path())
            .unwrap()
            .iter()
            .for_each(|batch| batch.restore().unwrap());
        names_in(&root.path().join("a/b")).unwrap()
    }

    #[test]
    fn only_a_whole_file_of_its_key_is_restored() {
        let (root, batch) = batch();
        let own = lose(&batch, 0);
        let whole = std::fs::read(&own).unwrap();
        std::fs::write(batch.path.join(name_of(1)), &whole).unwrap();
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1;
            for torn in [&whole[..at], &changed, &vec![0; at + 1]] {
                std::fs::write(&own, torn).unwrap();
                assert_eq!(restored(&root), [""; 0], "{torn:?}");
            }
        }
        std::fs::write(&own, &whole).unwrap();
        assert_eq!(restored(&root), [name_of(0)]);
        assert_eq!(
            std::fs::read(batch.objects.join(name_of(0))).unwrap(),
            whole
        );
    }

    #[test]
    fn a_file_is_not_restored_while_its_writer_may_withdraw_it() {
        let (root, batch) = batch();
        let writer = File::open(lose(&batch, 0)).unwrap();
        writer.lock().unwrap();
        assert_eq!(restored(&root), [""; 0]);
        writer.unlock().unwrap();
        assert_eq!(restored(&root), [name_of(0)]);
    }

    #[test]
    fn an_object_whose_key_was_taken_is_never_restored() {
        let (root, batch) = batch();
        let path = batch.objects.join(name_of(0));
        std::fs::write(&path, "other").unwrap();
        assert_matches!(
            batch.write(0, b"content").unwrap(),
            BatchWriteOutcome::Withdrawn
        );
        assert_eq!(std::fs::read(&path).unwrap(), b"other");
        std::fs::remove_file(&path).unwrap();
        assert_eq!(restored(&root), [""; 0]);
    }

    #[test]
    fn a_batch_that_was_removed_takes_no_objects_and_leaves_foreign_files() {
        let (root, batch) = batch();
        assert_matches!(
            batch.write(0, b"content").unwrap(),
            BatchWriteOutcome::Created(_)
        );
        std::fs::write(batch.path.join(".DS_Store"), "foreign").unwrap();
        batch.remove().unwrap();
        assert_matches!(
            batch.write(1, b"content").unwrap(),
            BatchWriteOutcome::Withdrawn
        );
        assert_eq!(restored(&root), [name_of(0)]);
        assert_eq!(names_in(&batch.path).unwrap(), [".DS_Store"]);
    }

    #[test]
    fn a_folder_that_was_removed_stays_removed() {
        let (root, batch) = batch();
        lose(&batch, 0);
        std::fs::remove_dir_all(root.path().join("a")).unwrap();
        assert_matches!(
            batch.write(1, b"content").unwrap(),
            BatchWriteOutcome::Withdrawn
        );
        assert_eq!(restored(&root), [""; 0]);
        batch.remove().unwrap();
        assert!(!root.path().join("a").exists());
    }
}
