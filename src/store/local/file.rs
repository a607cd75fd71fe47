//! Reads and writes object files: 16 bytes of version, then the content.
//!
//! All functions block. Other processes can remove a file or its folder at any time, so a missing path means that the
//! object is absent, and is no error.

use std::fs::{DirBuilder, File, Metadata, OpenOptions};
use std::io::{self, IoSlice, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::{ops::Range, path::Path, time::UNIX_EPOCH};

use bytes::Bytes;

use crate::store::{ETag, Fetched, Object, local::error::Failure};
use crate::types::{id::random, time::wall_ms};

/// Size of the version at the start of a file.
pub(crate) const VERSION_BYTES: usize = 16;

/// Version of an object. Its hexadecimal form is the ETag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Version([u8; VERSION_BYTES]);

impl Version {
    pub(crate) fn fresh() -> Self {
        Self(random())
    }

    /// A new random version that ends with a checksum of the object.
    pub(crate) fn with_checksum(key: &str, content: &[u8]) -> Self {
        Self::fresh().sealed(key, content)
    }

    /// Whether this version has the checksum of an object.
    pub(crate) fn fits(self, key: &str, content: &[u8]) -> bool {
        self == self.sealed(key, content)
    }

    fn sealed(mut self, key: &str, content: &[u8]) -> Self {
        let (random, checksum) = self.0.split_at_mut(VERSION_BYTES - size_of::<u32>());
        let crc = [random, key.as_bytes(), content]
            .into_iter()
            .fold(0, crc32c::crc32c_append);
        checksum.copy_from_slice(&crc.to_le_bytes());
        self
    }

    /// Parses an ETag; `None` if it is not from a local store.
    pub(crate) fn parse(etag: &ETag) -> Option<Self> {
        let bytes = data_encoding::HEXLOWER
            .decode(etag.as_str().as_bytes())
            .ok()?;
        bytes.try_into().ok().map(Self)
    }

    pub(crate) fn hex(self) -> String {
        data_encoding::HEXLOWER.encode(&self.0)
    }

    pub(crate) fn etag(self) -> ETag {
        ETag::new(self.hex())
    }
}

/// Whether an error means that there is no object. This includes paths that are a folder or lead through a file.
pub(crate) fn means_absent(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::NotFound | Kind::NotADirectory | Kind::IsADirectory
    )
}

/// Reads the version of the object at a path; `None` if there is no object.
pub(crate) fn version(path: &Path) -> io::Result<Option<Version>> {
    Ok(open(path)?.map(|(_, version)| version))
}

/// Reads the object at a path.
pub(crate) fn read(path: &Path) -> io::Result<Option<Object>> {
    match open(path)? {
        Some((file, version)) => read_rest(file, version).map(Some),
        None => Ok(None),
    }
}

/// Reads the object at a path if it has another version than `known`.
pub(crate) fn read_if_changed(path: &Path, known: Option<Version>) -> io::Result<Fetched> {
    match open(path)? {
        Some((_, version)) if Some(version) == known => Ok(Fetched::Unchanged),
        Some((file, version)) => read_rest(file, version).map(Fetched::Changed),
        None => Ok(Fetched::Absent),
    }
}

/// Reads a part of the object at a path. A range beyond its end is shortened.
pub(crate) fn read_range(path: &Path, range: Range<u64>) -> io::Result<Option<Bytes>> {
    let Some((mut file, _)) = open(path)? else {
        return Ok(None);
    };
    let size = content_bytes(&file.metadata()?);
    let start = range.start.min(size);
    let wanted = range.end.min(size).saturating_sub(start);
    file.seek(SeekFrom::Start(start + VERSION_BYTES as u64))?;
    let mut bytes = Vec::with_capacity(usize::try_from(wanted).unwrap_or(0));
    file.take(wanted).read_to_end(&mut bytes)?;
    Ok(Some(bytes.into()))
}

/// Writes a new file and syncs it to disk.
pub(crate) fn write(path: &Path, version: Version, content: &[u8]) -> io::Result<()> {
    #[cfg(test)]
    crate::store::local::small_disk::check(path, VERSION_BYTES + content.len())?;
    fill(
        &mut OpenOptions::new().write(true).create_new(true).open(path)?,
        version,
        content,
    )
}

/// Writes an object into an empty file and syncs it to disk.
pub(crate) fn fill(file: &mut File, version: Version, content: &[u8]) -> io::Result<()> {
    let written = match file.write_vectored(&[IoSlice::new(&version.0), IoSlice::new(content)]) {
        Err(signal) if signal.kind() == io::ErrorKind::Interrupted => 0,
        written => written?,
    };
    file.write_all(version.0.get(written..).unwrap_or_default())?;
    file.write_all(
        content
            .get(written.saturating_sub(VERSION_BYTES)..)
            .unwrap_or_default(),
    )?;
    file.sync_all()
}

/// Whether an opened file or folder is still the one at this path.
pub(crate) fn is_at(opened: &File, path: &Path) -> io::Result<bool> {
    FileId::of(&opened.metadata()?).is_at(path)
}

/// Tells a file or folder from all others. It must stay open, because the number of a removed one is used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FileId {
    device: u64,
    inode: u64,
}

impl FileId {
    pub(crate) fn of(metadata: &Metadata) -> Self {
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
        }
    }

    pub(crate) fn is_at(self, path: &Path) -> io::Result<bool> {
        Ok(self == Self::of(&std::fs::metadata(path)?))
    }
}

/// Syncs the entries of a folder to disk.
pub(crate) fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Syncs the folder of a file. The change is already visible, so a failure makes its outcome indefinite.
pub(crate) fn sync_parent(path: &Path) -> Result<(), Failure> {
    let Some(parent) = path.parent() else {
        return Ok(());
    };
    match sync_folder(parent) {
        Ok(()) => Ok(()),
        // A later delete removed the empty folder and synced its parent.
        Err(gone) if gone.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(failed) => Err(Failure::after("sync", parent)(failed)),
    }
}

/// Creates the missing folders between `root`, which exists, and `folder`, and syncs their parents.
pub(crate) fn create_folders(root: &Path, folder: &Path) -> io::Result<()> {
    let below = folder.strip_prefix(root).map_err(io::Error::other)?;
    let mut parent = root.to_path_buf();
    for part in below.components() {
        let child = parent.join(part);
        match DirBuilder::new().create(&child) {
            Ok(()) => match sync_folder(&parent) {
                Err(failed) if failed.kind() != io::ErrorKind::NotFound => return Err(failed),
                _ => {}
            },
            Err(there) if there.kind() == io::ErrorKind::AlreadyExists => {}
            // Another process removed the parent because it was empty. The caller tries again.
            Err(gone) if gone.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(failed) => return Err(failed),
        }
        parent = child;
    }
    Ok(())
}

/// Time of the last write, in milliseconds since the Unix epoch.
pub(crate) fn modified_ms(metadata: &Metadata) -> u64 {
    let since = metadata
        .modified()
        .ok()
        .and_then(|at| at.duration_since(UNIX_EPOCH).ok());
    since
        .and_then(|since| u64::try_from(since.as_millis()).ok())
        .unwrap_or(0)
}

/// Size of the object in a file.
pub(crate) fn content_bytes(metadata: &Metadata) -> u64 {
    metadata.len().saturating_sub(VERSION_BYTES as u64)
}

/// Opens the object at a path, and reads its version; `None` if there is no object.
pub(crate) fn open(path: &Path) -> io::Result<Option<(File, Version)>> {
    let mut file = match File::open(path) {
        Ok(file) => file,
        Err(absent) if means_absent(&absent) => return Ok(None),
        Err(failed) => return Err(failed),
    };
    let mut version = [0; VERSION_BYTES];
    let mut start = (&mut file).take(VERSION_BYTES as u64);
    match io::copy(&mut start, &mut version.as_mut_slice()) {
        // A file that was cut off is an object without content, so that only the readers of its content fail.
        Ok(_) => Ok(Some((file, Version(version)))),
        // A folder can be opened, but not read.
        Err(folder) if folder.kind() == io::ErrorKind::IsADirectory => Ok(None),
        Err(failed) => Err(failed),
    }
}

fn read_rest(mut file: File, version: Version) -> io::Result<Object> {
    let metadata = file.metadata()?;
    let mut bytes = Vec::with_capacity(usize::try_from(content_bytes(&metadata)).unwrap_or(0));
    file.read_to_end(&mut bytes)?;
    Ok(Object {
        bytes: bytes.into(),
        etag: version.etag(),
        last_modified_ms: modified_ms(&metadata),
        response_date_ms: Some(wall_ms()),
    })
}
