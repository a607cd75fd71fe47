//! Lists the keys in a folder in byte order.
//!
//! A file system returns names in any order, so each folder is read whole and sorted. Paging through a large folder
//! would repeat that, so the last few are cached until their change times differ, and a binary search finds the start
//! of a page. The walk takes no lock, and skips files that are removed meanwhile.

use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::{io, path::Path, time::Duration};

use parking_lot::Mutex;

use crate::store::local::file::{content_bytes, means_absent, modified_ms};
use crate::store::local::{OWN_FOLDER, error::Failure};
use crate::store::{ListQuery, Listed, is_key};
use crate::types::time::{Clock, Deadline};

/// Number of entries from which a folder is remembered. Smaller ones are read quickly.
const REMEMBERED_ENTRIES_MIN: usize = 500;
/// Number of entries above which a folder is forgotten after its last page, because no memory budget counts it.
const KEPT_ENTRIES_MAX: usize = 100_000;
/// Number of remembered folders. With only one, concurrent listings would evict each other's folder on every page.
const REMEMBERED_FOLDERS_MAX: usize = 4;
/// Time without use after which the next listing frees the memory of a remembered folder.
const UNUSED_MAX: Duration = Duration::from_secs(60);
/// Age of the last change at which a folder is remembered. File systems do not distinguish changes within milliseconds.
const UNCHANGED_SECS_MIN: i64 = 2;

/// Lists keys, and remembers the last large folders, so that their next pages do not read all of them again.
#[derive(Debug, Default)]
pub(crate) struct Lister {
    /// The most recently used folder is the first.
    remembered: Mutex<Vec<Folder>>,
}

/// Entries of a folder at some time.
#[derive(Debug)]
struct Folder {
    begin: String,
    /// Time of the last change, in seconds and nanoseconds.
    changed_at: (i64, i64),
    entries: Arc<Vec<String>>,
    expiry: Deadline,
}

impl Lister {
    /// Returns one page of keys.
    pub(crate) fn page(&self, root: &Path, query: &ListQuery) -> Result<Vec<Listed>, Failure> {
        self.remembered
            .lock()
            .retain(|folder| !folder.expiry.has_passed());
        let mut listed = Vec::new();
        let begin = query.folder();
        if begin.split('/').next() == Some(OWN_FOLDER) {
            return Ok(listed);
        }
        self.walk(root, begin, query, &mut listed)
            .map_err(Failure::before("list", &root.join(begin)))?;
        Ok(listed)
    }

    /// Adds the keys in a folder and its subfolders to `listed` until the page is full. They all start with `begin`.
    fn walk(
        &self,
        root: &Path,
        begin: &str,
        query: &ListQuery,
        listed: &mut Vec<Listed>,
    ) -> io::Result<()> {
        let entries = match self.entries(root, begin) {
            Ok(entries) => entries,
            // The folder does not exist, or was removed meanwhile.
            Err(absent) if means_absent(&absent) => return Ok(()),
            Err(failed) => return Err(failed),
        };
        let first = entries.partition_point(|entry| is_before_page(entry, query));
        for entry in entries.iter().skip(first) {
            if listed.len() >= query.limit || !entry.starts_with(&query.prefix) {
                return Ok(());
            }
            if entry.ends_with('/') {
                self.walk(root, entry, query, listed)?;
            } else {
                listed.extend(file(root, entry)?);
            }
        }
        if entries.len() > KEPT_ENTRIES_MAX {
            self.remembered
                .lock()
                .retain(|folder| folder.begin != begin);
        }
        Ok(())
    }

    /// Returns the entries of a folder like [`read`], from memory if it has not changed.
    fn entries(&self, root: &Path, begin: &str) -> io::Result<Arc<Vec<String>>> {
        let metadata = std::fs::metadata(root.join(begin))?;
        let changed_at = (metadata.ctime(), metadata.ctime_nsec());
        if let Some(entries) = self.recall(begin, changed_at) {
            return Ok(entries);
        }
        let now_secs = i64::try_from(Clock::system().local_ms() / 1_000).unwrap_or(0);
        let entries = Arc::new(read(root, begin)?);
        if entries.len() >= REMEMBERED_ENTRIES_MIN && changed_at.0 + UNCHANGED_SECS_MIN <= now_secs
        {
            let folder = Folder {
                begin: begin.to_owned(),
                changed_at,
                entries: Arc::clone(&entries),
                expiry: Deadline::after(UNUSED_MAX),
            };
            let mut remembered = self.remembered.lock();
            remembered.insert(0, folder);
            remembered.truncate(REMEMBERED_FOLDERS_MAX);
        }
        Ok(entries)
    }

    /// Returns the remembered entries of a folder, or forgets them if the folder has changed.
    fn recall(&self, begin: &str, changed_at: (i64, i64)) -> Option<Arc<Vec<String>>> {
        let mut remembered = self.remembered.lock();
        let index = remembered.iter().position(|folder| folder.begin == begin)?;
        let mut folder = remembered.remove(index);
        if folder.changed_at != changed_at {
            return None;
        }
        folder.expiry = Deadline::after(UNUSED_MAX);
        let entries = Arc::clone(&folder.entries);
        remembered.insert(0, folder);
        Some(entries)
    }
}

/// Describes the object in a file; `None` if it was removed meanwhile.
fn file(root: &Path, key: &str) -> io::Result<Option<Listed>> {
    let metadata = match std::fs::symlink_metadata(root.join(key)) {
        Ok(metadata) => metadata,
        Err(absent) if means_absent(&absent) => return Ok(None),
        Err(failed) => return Err(failed),
    };
    let size = content_bytes(&metadata);
    let last_modified_ms = modified_ms(&metadata);
    Ok(Some(Listed {
        key: key.to_owned(),
        size,
        last_modified_ms,
    }))
}

/// Returns the keys of the files in a folder, and for each subfolder the start of its keys, which ends with `/`.
///
/// With the `/`, subfolders are sorted like their keys: `a!` < `a/b` < `a0`.
fn read(root: &Path, begin: &str) -> io::Result<Vec<String>> {
    let mut entries = Vec::new();
    for entry in std::fs::read_dir(root.join(begin))? {
        let entry = entry?;
        // Keys are ASCII, so Leat did not write files with other names.
        let Ok(name) = entry.file_name().into_string() else {
            continue;
        };
        if !may_be_part_of_key(&name) {
            continue;
        }
        // On some file systems, `file_type` is another system call, and the file may have been removed meanwhile.
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => entries.push(format!("{begin}{name}/")),
            Ok(kind) if kind.is_file() => entries.push(format!("{begin}{name}")),
            Ok(_) => {}
            Err(gone) if means_absent(&gone) => {}
            Err(failed) => return Err(failed),
        }
    }
    entries.sort_unstable();
    // The system may return a file twice if it is replaced during the listing.
    entries.dedup();
    Ok(entries)
}

/// Whether Leat may have given this name to an object or its folder. File managers, sync tools and NFS leave files in any
/// folder, and those must not count as damage. Their names are hidden, have other characters, or are known from Windows.
fn may_be_part_of_key(name: &str) -> bool {
    let is_of_windows = ["desktop.ini", "thumbs.db", "ehthumbs.db"]
        .iter()
        .any(|known| name.eq_ignore_ascii_case(known));
    is_key(name) && !name.starts_with('.') && !is_of_windows
}

/// Whether a key, or all keys in a folder, come before the first key that the query can match.
fn is_before_page(entry: &str, query: &ListQuery) -> bool {
    let is_passed = query.start_after.as_deref().is_some_and(|after| {
        let contains_start = entry.ends_with('/') && after.starts_with(entry);
        entry <= after && !contains_start
    });
    is_passed || entry < query.prefix.as_str()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_page_has_the_keys_that_match_its_query() {
        let root = tempfile::tempdir().unwrap();
        let keys = ["a!", "a/b/c", "a/b0", "a/c", "a0", "ab/c", "b"];
        for key in keys {
            let path = root.path().join(key);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        let bounds = || {
            keys.into_iter()
                .chain(["", "a", "a/", "a/b", "a/b/", "a00", "c"])
        };
        for prefix in bounds() {
            for start_after in bounds().map(Some).chain([None]) {
                let query = ListQuery {
                    prefix: prefix.to_owned(),
                    start_after: start_after.map(str::to_owned),
                    limit: 3,
                };
                let page = Lister::default().page(root.path(), &query).unwrap();
                let expected = keys.into_iter().filter(|key| query.matches(key)).take(3);
                assert!(
                    page.iter().map(|listed| listed.key.as_str()).eq(expected),
                    "{query:?}: {page:?}"
                );
            }
        }
    }

    #[test]
    fn large_folders_that_are_listed_in_turns_are_read_once() {
        let root = tempfile::tempdir().unwrap();
        let folders = [("huge/", 100_001), ("large/", REMEMBERED_ENTRIES_MIN)];
        for (begin, count) in folders {
            let path = |number: usize| root.path().join(format!("{begin}{number}"));
            fs::create_dir(root.path().join(begin)).unwrap();
            for number in 0..count {
                // Links are created faster than files, but their number for one file is limited.
                match number % 1_000 {
                    0 => fs::write(path(number), "").unwrap(),
                    _ => fs::hard_link(path(number - 1), path(number)).unwrap(),
                }
            }
        }
        std::thread::sleep(Duration::from_secs(UNCHANGED_SECS_MIN.unsigned_abs()));
        let lister = Lister::default();
        let list = || folders.map(|(begin, _)| lister.entries(root.path(), begin).unwrap());
        for (first, second) in list().iter().zip(&list()) {
            assert!(Arc::ptr_eq(first, second));
        }
        let last_page = ListQuery {
            prefix: "huge/".to_owned(),
            start_after: Some("huge/99998".to_owned()),
            limit: 10,
        };
        assert_eq!(lister.page(root.path(), &last_page).unwrap().len(), 1);
        assert_eq!(lister.remembered.lock().len(), 1);
    }
}
