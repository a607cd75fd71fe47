//! Locks folders against concurrent writes, within a process and between processes.
//!
//! A file system has no compare-and-swap, so a conditional write checks and renames under an advisory lock (`flock`) on
//! the key's folder. A crash releases the lock. A stopped process keeps it, and other writers then fail after a
//! timeout. A folder can be removed and created again, so the lock counts only if its folder is still at the path.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::{io, time::Duration};

use crate::store::local::{
    error::Failure,
    file::{is_at, means_absent},
};
use crate::types::time::Deadline;

/// Longest time to wait for a lock. It is held for less than a millisecond, so a longer wait means that the process
/// that holds it is stopped.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Pause between two attempts to lock a folder.
const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// Locked folder. Dropping it releases the lock; the operating system does so if the process is killed.
#[derive(Debug)]
pub(crate) struct LockedFolder {
    file: File,
}

impl LockedFolder {
    /// Releases the lock, and keeps the folder open.
    pub(crate) fn unlock(self) -> File {
        // After a failure, the lock lasts until the folder is closed.
        let _ = self.file.unlock();
        self.file
    }
}

/// Error for a lock that another process does not release.
#[derive(Debug, thiserror::Error)]
#[error("another process has locked the folder `{}` for {} s; is it stopped?", path.display(), WAIT_MAX.as_secs())]
struct LockTimeout {
    path: PathBuf,
}

/// Locks a folder. Blocks the thread. Fails with [`Failure::Missing`] if the folder does not exist.
pub(crate) fn lock(folder: &Path) -> Result<LockedFolder, Failure> {
    let deadline = Deadline::after(WAIT_MAX);
    loop {
        match File::open(folder).and_then(|opened| try_lock(opened, folder)) {
            Ok(Some(locked)) => return Ok(locked),
            Ok(None) if deadline.has_passed() => {
                return Err(Failure::Indefinite(Box::new(LockTimeout {
                    path: folder.to_owned(),
                })));
            }
            Ok(None) => std::thread::sleep(POLL_INTERVAL),
            Err(absent) if means_absent(&absent) => {
                return Err(Failure::missing("lock", folder)(absent));
            }
            Err(failed) => return Err(Failure::before("lock", folder)(failed)),
        }
    }
}

/// Locks an opened folder; `None` if another process holds the lock, or if another folder is at this path now.
fn try_lock(opened: File, folder: &Path) -> io::Result<Option<LockedFolder>> {
    match opened.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Ok(None),
        Err(TryLockError::Error(failed)) => return Err(failed),
    }
    // If the folder was removed and created again since it was opened, other processes lock the new one.
    Ok(is_at(&opened, folder)?.then_some(LockedFolder { file: opened }))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_folder_that_was_replaced_since_it_was_opened_is_not_locked() {
        let parent = tempfile::tempdir().expect("a folder");
        let folder = parent.path().join("f");
        let create = || std::fs::create_dir(&folder).expect("it does not exist");
        let open = || File::open(&folder).expect("it exists");
        create();
        let first = open();
        let second = open();
        std::fs::remove_dir(&folder).expect("it is empty");
        assert_matches!(lock(&folder), Err(Failure::Missing(_)));
        assert!(try_lock(first, &folder).is_err());
        create();
        assert!(try_lock(second, &folder).expect("it exists").is_none());
        let locked = lock(&folder).expect("it exists");
        assert!(try_lock(open(), &folder).expect("it exists").is_none());
        drop(locked);
        assert!(try_lock(open(), &folder).expect("it exists").is_some());
    }
}
