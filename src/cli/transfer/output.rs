//! The export file, replaced only by a complete and durable export.
//!
//! Lines go to a `.partial` file, which is synced and then renamed. So a failed export or a crash never destroys the
//! previous one. Pipes, devices and the files of followers are written in place, without that guarantee.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use crate::store::real_path;

/// Names of files that the process has open already. Their readers would not see a replacement.
const OPEN_FILES: [&str; 4] = ["/dev/stdout", "/dev/stderr", "/dev/fd", "/proc"];

#[derive(Debug)]
pub(crate) struct Output {
    pub(crate) file: File,
    /// The names for the final rename, or `None` if the file is written in place, like a device or pipe.
    paths: Option<Paths>,
}

#[derive(Debug)]
struct Paths {
    partial: PathBuf,
    /// The final name, with symbolic links resolved.
    complete: PathBuf,
}

impl Output {
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let earlier = unless_missing(path.metadata())?;
        if earlier.as_ref().is_some_and(|metadata| !metadata.is_file())
            || path.as_os_str().as_encoded_bytes().ends_with(b"/")
            || OPEN_FILES.iter().any(|open| path.starts_with(open))
        {
            return Self::in_place(path);
        }
        let complete = real_path(path);
        let partial = complete.with_added_extension("partial");
        // Remove an existing file instead of truncating it: it may be a link, or be open in another export.
        unless_missing(fs::remove_file(&partial))?;
        let mode = earlier.as_ref().map_or(0o666, Metadata::mode);
        let file = File::options()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(&partial)?;
        earlier
            .iter()
            .try_for_each(|earlier| file.set_permissions(earlier.permissions()))?;
        Ok(Self {
            file,
            paths: Some(Paths { partial, complete }),
        })
    }

    /// Truncates the file and writes it in place, so that other programs can read it while it grows.
    pub(crate) fn in_place(path: &Path) -> io::Result<Self> {
        Ok(Self {
            file: File::create(path)?,
            paths: None,
        })
    }

    /// Continues a file, for a follower that continues an export.
    pub(crate) fn at_end(path: &Path) -> io::Result<Self> {
        Ok(Self {
            file: File::options().append(true).create(true).open(path)?,
            paths: None,
        })
    }

    /// The file with the records until the export is finished.
    pub(crate) fn partial(&self) -> Option<&Path> {
        self.paths.as_ref().map(|paths| &*paths.partial)
    }

    /// Gives a complete export its name. A power failure leaves either this export or the earlier one there.
    pub(crate) fn finish(&self) -> io::Result<()> {
        self.finish_with(File::sync_all)
    }

    fn finish_with(&self, mut sync: impl FnMut(&File) -> io::Result<()>) -> io::Result<()> {
        use io::ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
        let Some(Paths { partial, complete }) = &self.paths else {
            return Ok(());
        };
        sync(&self.file)?;
        if unless_missing(partial.metadata())?.map(|metadata| metadata.ino())
            != Some(self.file.metadata()?.ino())
        {
            let why = format!(
                "`{}` was removed meanwhile: run one export at a time",
                partial.display()
            );
            return Err(io::Error::other(why));
        }
        fs::rename(partial, complete)?;
        match File::open(complete.parent().unwrap_or(complete)).and_then(|folder| sync(&folder)) {
            // Some folders can only be written, and some file systems cannot sync folders.
            Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => {
                Ok(())
            }
            synced => synced,
        }
    }
}

fn unless_missing<T>(outcome: io::Result<T>) -> io::Result<Option<T>> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        outcome => outcome.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn written(path: &Path, text: &str) -> Output {
        let output = Output::create(path).unwrap();
        (&output.file).write_all(text.as_bytes()).unwrap();
        output
    }

    #[test]
    fn the_file_is_synced_before_it_gets_its_name_and_the_folder_afterwards() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("out");
        let mut syncs = Vec::new();
        for text in ["first", "second"] {
            let note = |file: &File| {
                let kind = if file.metadata()?.is_dir() {
                    "folder"
                } else {
                    "file"
                };
                syncs.push(format!(
                    "{kind}: {}",
                    fs::read_to_string(&path).unwrap_or_default()
                ));
                Ok(())
            };
            written(&path, text).finish_with(note).unwrap();
        }
        assert_eq!(
            syncs,
            ["file: ", "folder: first", "file: first", "folder: second"]
        );
        written(&path, "third")
            .finish_with(|_| Err(io::ErrorKind::StorageFull.into()))
            .unwrap_err();
        assert_eq!(fs::read_to_string(&path).unwrap(), "second");
    }

    #[test]
    fn an_export_does_not_finish_the_file_of_a_later_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("out");
        let first = written(&path, "complete");
        let second = written(&path, "half");
        assert!(
            first
                .finish()
                .unwrap_err()
                .to_string()
                .contains("one export at a time")
                && !path.exists()
        );
        second.finish().unwrap();
    }
}
