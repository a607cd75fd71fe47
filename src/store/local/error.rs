//! Errors of file operations, with messages for people.
//!
//! The same I/O error means different things before and after a change becomes visible. [`Failure::before`] may report
//! that nothing was written, while [`Failure::after`] is always indefinite. Using the former too late would deny a
//! write that other processes can already see.

use std::io;
use std::path::{Path, PathBuf};

use crate::store::{BoxedError, Error, Operation, is_out_of_space, local::owner};

#[derive(Debug, thiserror::Error)]
#[error("cannot {action} `{}`: {reason}", path.display())]
struct FileError {
    action: &'static str,
    path: PathBuf,
    reason: String,
    #[source]
    source: io::Error,
}

impl FileError {
    fn boxed(action: &'static str, path: &Path, source: io::Error) -> BoxedError {
        Box::new(Self {
            action,
            path: path.to_owned(),
            reason: reason(path, &source),
            source,
        })
    }
}

/// Failed step of a store operation. [`Failure::on`] adds the operation and the key.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The condition was not met.
    Conflict,
    /// A folder or file was removed meanwhile. Nothing was written, and a retry may succeed.
    Missing(BoxedError),
    /// Nothing was written, and a retry would fail again.
    Refused(BoxedError),
    /// The outcome is unknown.
    Indefinite(BoxedError),
}

impl Failure {
    /// Failure because a folder or file does not exist.
    pub(crate) fn missing(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Missing(FileError::boxed(action, path, source))
    }

    /// Failure that lasts until the user corrects the folder, unless someone else removed it meanwhile.
    pub(crate) fn refused(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::NotFound => Self::missing(action, path)(source),
            _ => Self::Refused(FileError::boxed(action, path, source)),
        }
    }

    /// Failure of a step before other processes can see the change.
    pub(crate) fn before(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::NotFound => Self::missing(action, path)(source),
            kind if is_permanent(kind) => Self::Refused(FileError::boxed(action, path, source)),
            _ => Self::Indefinite(FileError::boxed(action, path, source)),
        }
    }

    /// Failure of a step after other processes can see the change.
    pub(crate) fn after(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |source| Self::Indefinite(FileError::boxed(action, path, source))
    }

    /// Whether nothing was written because the disk is full.
    pub(crate) fn is_out_of_space(&self) -> bool {
        matches!(self, Self::Refused(source) if is_out_of_space(source))
    }

    /// Converts the failure to the error of a store operation.
    pub(crate) fn on(self, operation: Operation, key: &str) -> Error {
        match self {
            Self::Conflict => Error::conflict(operation, key),
            Self::Refused(source) => Error::refused(operation, key, source),
            Self::Missing(source) | Self::Indefinite(source) => {
                Error::indefinite(operation, key, source)
            }
        }
    }
}

/// Whether a retry would fail with the same error.
fn is_permanent(kind: io::ErrorKind) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        kind,
        Kind::PermissionDenied
            | Kind::NotADirectory
            | Kind::IsADirectory
            | Kind::DirectoryNotEmpty
            | Kind::ReadOnlyFilesystem
            | Kind::StorageFull
            | Kind::QuotaExceeded
            | Kind::FileTooLarge
            | Kind::InvalidFilename
            | Kind::InvalidData
    )
}

fn reason(path: &Path, source: &io::Error) -> String {
    use io::ErrorKind as Kind;
    match source.kind() {
        Kind::PermissionDenied => owner::explain_denial(path).unwrap_or_else(|| source.to_string()),
        Kind::NotADirectory => "a part of this path is a file, not a folder".to_owned(),
        Kind::AlreadyExists => "it is a file, not a folder".to_owned(),
        Kind::IsADirectory => "it is a folder, not a file".to_owned(),
        Kind::ReadOnlyFilesystem => "the file system is read-only".to_owned(),
        Kind::StorageFull => "no space left on the device".to_owned(),
        Kind::InvalidFilename => {
            "a part of this path is longer than the file system allows".to_owned()
        }
        _ => source.to_string(),
    }
}
