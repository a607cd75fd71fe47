//! Disk space that is kept for the writes that deletions and sweeps need.
//!
//! A deletion must write a due marker and a tombstone before it frees anything, so a full disk could never be emptied.
//! Tasks whose [`Purpose`] is to reclaim space may therefore spend the reserve. Other writes are refused until it is
//! complete again. See `docs/design/stores.md`.
//!
//! The reserve consists of several files, so that a write frees only as much as it needs, and inodes, too. They are created from the
//! first to the last, and removed in the opposite order. So the reserve is complete if its last file is.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use crate::store::local::{OWN_FOLDER, error::Failure, file, lock::lock};
use crate::types::id::random;

/// Number of files that make up the reserve.
const FILES: usize = 16;
/// Size of each file.
const FILE_BYTES: usize = 64 * 1024;

type Result<T> = std::result::Result<T, Failure>;

tokio::task_local! {
    static PURPOSE: Purpose;
}

/// Why a task writes. On a full disk, that decides whether it may use the reserve of a folder. Other stores ignore it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The task's writes are refused unless the reserve is complete.
    Ordinary,
    /// The task frees space, and needs a few small writes for that.
    Reclaim,
}

impl Purpose {
    /// Gives this purpose to the writes of a future, but not to those of the tasks that it spawns.
    pub(crate) fn scope<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        PURPOSE.scope(self, work)
    }

    pub(in crate::store) fn of_task() -> Self {
        PURPOSE.try_get().unwrap_or(Self::Ordinary)
    }
}

/// The reserve of a store. All processes share it, and lock its folder to change it.
#[derive(Debug)]
pub(super) struct Reserve {
    root: PathBuf,
    folder: PathBuf,
}

impl Reserve {
    pub(super) fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            folder: root.join(OWN_FOLDER).join("reserve"),
        }
    }

    /// Completes the reserve, and runs a write if there is space for its purpose.
    pub(super) fn admit<T>(&self, purpose: Purpose, write: impl Fn() -> Result<T>) -> Result<T> {
        match self.complete().and_then(|()| write()) {
            Err(failure) if failure.is_out_of_space() && purpose == Purpose::Reclaim => {
                self.spend(write)
            }
            outcome => outcome,
        }
    }

    /// Runs a write, and removes files of the reserve until it has enough space.
    pub(super) fn spend<T>(&self, write: impl Fn() -> Result<T>) -> Result<T> {
        // The lock keeps other writes from using the freed space, or refilling the reserve with it.
        let Ok(_lock) = lock(&self.folder) else {
            return write();
        };
        let mut files = (0..FILES).rev().map(|number| self.path(number));
        loop {
            let outcome = write();
            let lacks_space = outcome.as_ref().is_err_and(Failure::is_out_of_space);
            if !lacks_space || !files.any(|path| std::fs::remove_file(path).is_ok()) {
                return outcome;
            }
        }
    }

    /// Creates the files that are missing.
    fn complete(&self) -> Result<()> {
        if is_whole(&self.path(FILES - 1)) {
            return Ok(());
        }
        match self.create_files() {
            Err(failure)
                if failure.is_out_of_space() || matches!(failure, Failure::Indefinite(_)) =>
            {
                Err(failure)
            }
            // The store may not exist yet, or be read-only. The write itself deals with that.
            _ => Ok(()),
        }
    }

    fn create_files(&self) -> Result<()> {
        file::create_folders(&self.root, &self.folder)
            .map_err(Failure::refused("create", &self.folder))?;
        let _lock = lock(&self.folder)?;
        let missing: Vec<_> = (0..FILES)
            .map(|number| self.path(number))
            .filter(|path| !is_whole(path))
            .collect();
        for path in &missing {
            // A copy of the store may share the file, so it is not written in place.
            let _ = std::fs::remove_file(path);
        }
        for path in &missing {
            let created = create(path);
            if created.is_err() {
                let _ = std::fs::remove_file(path);
            }
            created.map_err(Failure::refused("reserve space in", path))?;
        }
        Ok(())
    }

    fn path(&self, number: usize) -> PathBuf {
        self.folder.join(number.to_string())
    }
}

/// Whether the removal of a file frees all of its space. It frees none if a copy of the store has a hard link to it.
fn is_whole(path: &Path) -> bool {
    std::fs::metadata(path)
        .is_ok_and(|found| found.len() == FILE_BYTES as u64 && found.nlink() == 1)
}

/// Creates a file that the file system can neither compress nor deduplicate. It takes its space without a sync.
fn create(path: &Path) -> io::Result<()> {
    #[cfg(test)]
    crate::store::local::small_disk::check(path, FILE_BYTES)?;
    let mut content = vec![0; FILE_BYTES];
    blake3::Hasher::new_keyed(&random())
        .finalize_xof()
        .fill(&mut content);
    File::create_new(path)?.write_all(&content)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::store::local::small_disk::SmallDisk;
    use crate::store::{LocalStore, Store};

    fn zeros(bytes: usize) -> Bytes {
        vec![0; bytes].into()
    }

    fn whole_files(disk: &SmallDisk) -> usize {
        (0..FILES)
            .filter(|number| is_whole(&Reserve::new(disk.path()).path(*number)))
            .count()
    }

    /// A store with a large and a small object.
    async fn store() -> (SmallDisk, LocalStore) {
        let disk = SmallDisk::new();
        let store = LocalStore::new(disk.path());
        store.put("large", zeros(500_000)).await.unwrap();
        store.put("small", zeros(1_000)).await.unwrap();
        (disk, store)
    }

    #[tokio::test]
    async fn ordinary_writes_wait_until_the_reserve_is_complete_again() {
        let (disk, store) = store().await;
        disk.fill();
        assert!(
            store
                .put("new", zeros(1))
                .await
                .unwrap_err()
                .is_out_of_space()
        );
        assert_eq!(whole_files(&disk), FILES);
        Purpose::Reclaim
            .scope(store.put("marker", zeros(1)))
            .await
            .unwrap();
        assert_eq!(whole_files(&disk), FILES - 1);
        // Most of that file is free now, also for another process.
        let other = LocalStore::new(disk.path());
        assert!(
            other
                .put("new", zeros(1))
                .await
                .unwrap_err()
                .is_out_of_space()
        );
        assert!(
            other
                .create("log/0000000000000000", zeros(1))
                .await
                .unwrap_err()
                .is_out_of_space()
        );
        assert!(
            Purpose::Reclaim
                .scope(other.copy("small", "new"))
                .await
                .unwrap_err()
                .is_out_of_space()
        );
        store.delete("large").await.unwrap();
        other.put("new", zeros(1)).await.unwrap();
        assert_eq!(whole_files(&disk), FILES);
    }

    #[tokio::test]
    async fn the_reserve_lasts_for_several_writes_while_another_program_takes_all_free_space() {
        let (disk, store) = store().await;
        for number in 0..FILES {
            disk.fill();
            Purpose::Reclaim
                .scope(store.put(&format!("marker/{number}"), zeros(1)))
                .await
                .unwrap();
        }
        disk.fill();
        assert!(
            Purpose::Reclaim
                .scope(store.put("last", zeros(1)))
                .await
                .unwrap_err()
                .is_out_of_space()
        );
    }

    #[tokio::test]
    async fn an_object_does_not_grow_into_the_reserve() {
        let (disk, store) = store().await;
        disk.fill();
        let replace = |key, bytes| Purpose::Reclaim.scope(store.put(key, zeros(bytes)));
        assert!(replace("small", 5_000).await.unwrap_err().is_out_of_space());
        replace("small", 1_200).await.unwrap();
        replace("large", 400_000).await.unwrap();
    }

    #[tokio::test]
    async fn files_that_a_copy_shares_or_that_are_cut_off_are_replaced() {
        let (disk, store) = store().await;
        let reserve = Reserve::new(disk.path());
        let copy = disk.path().join("copy");
        std::fs::hard_link(reserve.path(FILES - 1), &copy).unwrap();
        std::fs::write(reserve.path(0), "").unwrap();
        let before = std::fs::read(&copy).unwrap();
        store.put("new", zeros(1)).await.unwrap();
        assert_eq!(whole_files(&disk), FILES);
        assert!(std::fs::read(&copy).unwrap() == before);
    }
}
