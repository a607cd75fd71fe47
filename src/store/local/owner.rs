//! Compares the user of this process with the owners of a store's folders.
//!
//! A command under `sudo` can write into the store of a server. The folders that it creates belong to root, so the
//! server later fails to write the objects in them. Users can also share a store on purpose, through a group or an
//! access control list, so another owner causes only a warning.

use std::os::{fd::OwnedFd, unix::fs::MetadataExt as _};
use std::{fs::File, io, path::Path};

use crate::store::local::OWN_FOLDER;

const ROOT_USER: u32 = 0;

/// Warns if the owner of the store in this folder may be unable to change what this process writes.
pub(super) fn warn_if_foreign(store: &Path) {
    // Leat's own folder shows who writes. The one above it may be a volume that an administrator has made.
    let folder = store
        .join(OWN_FOLDER)
        .metadata()
        .or_else(|_| store.metadata());
    let (Ok(folder), Ok(user)) = (folder, current_user()) else {
        return;
    };
    let owner = folder.uid();
    if owner != user && owner != ROOT_USER {
        let store = store.display();
        tracing::warn!(
            "`{store}` belongs to user {owner}, but this process writes to it as user {user}, so the owner's writes may \
             fail from now on. Run `sudo -u '#{owner}' leat …` instead. To repair the folder, run \
             `sudo chown -R {owner} '{store}'`"
        );
    }
}

/// Names the folder in which the access to a path was denied, and its owner. The path itself may not exist yet.
pub(super) fn explain_denial(path: &Path) -> Option<String> {
    let folder = path.ancestors().find(|folder| folder.is_dir())?;
    let owner = folder.metadata().ok()?.uid();
    let user = current_user().ok()?;
    Some(format!(
        "permission denied in the folder `{}`, which belongs to user {owner} (this process runs as user {user})",
        folder.display()
    ))
}

/// The effective user of this process. The standard library has no `geteuid`, but a new pipe belongs to that user.
fn current_user() -> io::Result<u32> {
    let (reader, _writer) = io::pipe()?;
    Ok(File::from(OwnedFd::from(reader)).metadata()?.uid())
}
