//! Object stores: objects under keys, with conditional writes.
//!
//! All coordination between processes rests on three properties of a store: conditional writes are atomic, and both
//! reads and listings show every completed write. A failed write may still take effect, and [`Error`] says whether that
//! is possible. See `docs/design/stores.md`.
//!
//! [`open`] turns a [`StoreUrl`] into a [`Store`]. All backends behave alike; `tests/store` runs the same tests
//! on each of them.
//!
//! | file | content |
//! |---|---|
//! | `s3`, `memory`, `local` | backends |
//! | `adapter`, `classify`, `listing` | common part of the backends that use the `object_store` library |
//! | `aws/` | configuration and credentials from the AWS SDK |
//! | `copied` | wrapper that reads a bucket that was copied into a folder, and the reverse |
//! | `delegate` | macro for the methods that a wrapper passes on unchanged |
//! | `explain` | reasons of failed requests, and what to do |
//! | `file_url` | the folder that a percent-encoded URL means |
//! | `pages` | a listing, page by page |
//! | `real_location` | where a path or URL really leads |
//! | `probe` | test whether a store is consistent enough for Leat |
//! | `queue` | Amazon SQS |
//! | `secrets` | AWS Secrets Manager |
//! | `shared_work` | requests that several callers wait for |
//! | `url` | addresses of stores |
//! | `transport/` | how requests reach a store: connections, timeouts, retries and throttling |
//! | `wrappers/` | stores that add one behaviour to another store |

mod adapter;
pub(crate) mod aws;
mod classify;
mod copied;
mod delegate;
mod explain;
#[cfg(test)]
mod fault;
mod file_url;
mod listing;
mod local;
mod memory;
mod pages;
mod probe;
mod queue;
mod real_location;
mod s3;
mod secrets;
mod shared_work;
#[cfg(test)]
mod simulated_bucket;
#[cfg(test)]
mod simulated_pool;
mod transport;
mod url;
mod wrappers;

use std::{fmt, io, ops::Range};

use async_trait::async_trait;
use bytes::Bytes;

pub(crate) use aws::credentials::credentials_expired;
pub(crate) use aws::profile_check::check_profile;
pub use aws::sdk_config;
pub(crate) use aws::{DEFAULT_REGION, profile_config};
pub(crate) use copied::is_read_only_copy;
pub(crate) use delegate::delegate;
pub(crate) use explain::{actual_region, copy_of_source, explain_denial, explain_sdk_error};
#[cfg(test)]
pub(crate) use fault::Fault;
pub use local::LocalStore;
#[cfg(test)]
pub(crate) use local::SmallDisk;
pub(crate) use local::{Purpose, check_needs_no_recovery};
pub use memory::memory;
pub(crate) use pages::Pages;
pub(crate) use real_location::{RealLocation, real_path};

pub(crate) use probe::{PROBE_PREFIX, PROBE_VERSION};
pub use probe::{ProbeError, probe};
pub(crate) use queue::{QueueClient, QueueMessage, queue_url, send_message};
pub use s3::S3Options;
pub(crate) use s3::hazards::{Hazards, UnsafeBucket};
pub(crate) use s3::response::root_element;
pub(crate) use s3::settings::settings_config;
pub(crate) use secrets::read_secret;
pub(crate) use shared_work::SharedWork;
#[cfg(test)]
pub(crate) use simulated_bucket::{Outage, SimulatedBucket, StoreRequest, Traffic};
#[cfg(test)]
pub(crate) use transport::harmless::is_harmless_twice;
pub(crate) use transport::hedging::resent_by_caller;
pub(crate) use transport::limiter::send_by;
pub(crate) use transport::retrying::OUTAGE_WAIT;
pub use transport::retrying::Retrying;
pub(crate) use transport::retrying::write_despite_throttling;
pub(crate) use transport::trouble::{Trouble, watched};
pub use url::{StoreUrl, open};
pub(crate) use wrappers::bounded::BoundedStore;
pub(crate) use wrappers::bulk::BulkStore;
pub use wrappers::express::WithExpress;
pub use wrappers::metered::{Counts, Metered};
pub(crate) use wrappers::quirks::Quirks;
pub(crate) use wrappers::read_only::ReadOnlyStore;

/// Longest key; the limit of S3.
pub(crate) const KEY_BYTES_MAX: usize = 1_024;

/// Version of an object, exactly as the store sent it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ETag(String);

impl ETag {
    /// Creates an ETag from the text that the store sent.
    #[must_use]
    pub fn new(text: String) -> Self {
        Self(text)
    }

    /// Text that the store sent.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Object returned by a GET.
#[derive(Clone, Debug)]
pub struct Object {
    /// Content.
    pub bytes: Bytes,
    /// Version.
    pub etag: ETag,
    /// Time of the last write, by the clock of the store.
    pub last_modified_ms: u64,
    /// Time of this response, by the clock of the store; `None` if the store did not send it.
    pub response_date_ms: Option<u64>,
}

/// Result of a conditional GET.
#[derive(Clone, Debug)]
pub enum Fetched {
    /// The object still has the given version.
    Unchanged,
    /// The object has another version.
    Changed(Object),
    /// There is no object.
    Absent,
}

/// Object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Key.
    pub key: String,
    /// Size in bytes.
    pub size: u64,
    /// Time of the last write, by the clock of the store.
    pub last_modified_ms: u64,
}

/// Request for one page of a listing.
#[derive(Clone, Debug)]
pub struct ListQuery {
    /// Return only keys that start with this text. It need not end at a `/`.
    pub prefix: String,
    /// Return only keys after this one. It need not exist.
    pub start_after: Option<String>,
    /// Maximum number of keys.
    pub limit: usize,
}

impl ListQuery {
    /// The deepest folder that contains all keys with the prefix: empty, or a text that ends with `/`.
    fn folder(&self) -> &str {
        self.prefix.trim_end_matches(|letter| letter != '/')
    }

    /// Whether the listing contains this key.
    fn matches(&self, key: &str) -> bool {
        key.starts_with(&self.prefix)
            && self
                .start_after
                .as_ref()
                .is_none_or(|after| key > after.as_str())
    }
}

/// Error of a store operation. The variant says whether a write may have happened.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The condition of a write was not met (412, 409, or 404 on a replace). Nothing was written.
    ///
    /// S3 answers 409 to requests that overlap, even if the condition holds. So only a read tells what the object is.
    #[error("the condition of {operation} on `{key}` was not met")]
    Conflict {
        /// Failed operation.
        operation: Operation,
        /// Key of the object.
        key: String,
    },
    /// The store rejected the request, for example because the credentials are wrong or the bucket does not exist.
    /// Nothing was written.
    #[error("the store refused {operation} on `{key}`")]
    Refused {
        /// Failed operation.
        operation: Operation,
        /// Key of the object.
        key: String,
        /// Reason.
        #[source]
        source: BoxedError,
    },
    /// There was no response, or one that does not tell the outcome (such as 500). A write may have happened, or may
    /// still happen.
    #[error("no clear answer from the store to {operation} on `{key}`")]
    Indefinite {
        /// Failed operation.
        operation: Operation,
        /// Key of the object.
        key: String,
        /// Reason.
        #[source]
        source: BoxedError,
    },
}

impl Error {
    /// The error for a request that was given up, because the store did not answer in time.
    #[must_use]
    pub(crate) fn unanswered(operation: Operation, key: &str) -> Self {
        Self::indefinite(operation, key, "the time limit has passed")
    }

    pub(crate) fn conflict(operation: Operation, key: &str) -> Self {
        Self::Conflict {
            operation,
            key: key.to_owned(),
        }
    }

    pub(crate) fn refused(operation: Operation, key: &str, source: impl Into<BoxedError>) -> Self {
        Self::Refused {
            operation,
            key: key.to_owned(),
            source: source.into(),
        }
    }

    pub(crate) fn indefinite(
        operation: Operation,
        key: &str,
        source: impl Into<BoxedError>,
    ) -> Self {
        Self::Indefinite {
            operation,
            key: key.to_owned(),
            source: source.into(),
        }
    }

    /// Whether the limiter has given the last attempt up. If a request is not retried, such as [`Store::create`], it
    /// has written nothing.
    pub(crate) fn is_unsent(&self) -> bool {
        self.cause::<transport::limiter::Unsent>().is_some()
    }

    /// Whether this process has given the request up, in order to send fewer requests to a store that throttles.
    pub(crate) fn is_shed(&self) -> bool {
        let over_budget = self.cause::<transport::retry_budget::OverBudget>();
        self.is_unsent() || over_budget.is_some_and(|cause| s3::is_throttling(cause.0))
    }

    /// The cause of an indefinite error, if it has this type.
    fn cause<C: std::error::Error + 'static>(&self) -> Option<&C> {
        match self {
            Self::Indefinite { source, .. } => source.downcast_ref(),
            Self::Conflict { .. } | Self::Refused { .. } => None,
        }
    }

    /// Whether nothing was written because the disk of a folder is full.
    pub(crate) fn is_out_of_space(&self) -> bool {
        matches!(self, Self::Refused { source, .. } if is_out_of_space(source))
    }
}

fn is_out_of_space(source: &BoxedError) -> bool {
    let kind = source
        .source()
        .and_then(|cause| cause.downcast_ref())
        .map(io::Error::kind);
    matches!(
        kind,
        Some(io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    )
}

/// Cause of an [`Error`].
pub type BoxedError = Box<dyn std::error::Error + Send + Sync>;

/// Result of a store operation.
pub type Result<T> = std::result::Result<T, Error>;

/// Kind of request. Its name is the label `operation` of the store metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// [`Store::get`] and [`Store::get_if_changed`].
    Get,
    /// [`Store::get_range`].
    GetRange,
    /// [`Store::put`].
    Put,
    /// [`Store::create`].
    Create,
    /// [`Store::replace`].
    Replace,
    /// [`Store::copy`].
    Copy,
    /// [`Store::delete`].
    Delete,
    /// [`Store::list`].
    List,
}

impl Operation {
    /// Name of the operation.
    #[must_use]
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::GetRange => "get_range",
            Self::Put => "put",
            Self::Create => "create",
            Self::Replace => "replace",
            Self::Copy => "copy",
            Self::Delete => "delete",
            Self::List => "list",
        }
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// Error for a key that some backend does not support.
#[derive(Debug, thiserror::Error)]
#[error(
    "keys are 1 to {KEY_BYTES_MAX} bytes of `A-Z a-z 0-9 ! . _ / -` with no empty, `.` or `..` part"
)]
struct InvalidKey;

/// Checks that all backends support a key.
fn check_key(operation: Operation, key: &str) -> Result<()> {
    if is_key(key) {
        return Ok(());
    }
    Err(Error::refused(operation, key, InvalidKey))
}

/// Checks that a valid key can start with this prefix.
fn check_prefix(prefix: &str) -> Result<()> {
    // The last part may be incomplete.
    let parts = prefix.rsplit_once('/').map_or("", |(parts, _)| parts);
    if has_valid_bytes(prefix) && (!prefix.contains('/') || has_valid_parts(parts)) {
        return Ok(());
    }
    Err(Error::refused(Operation::List, prefix, InvalidKey))
}

pub(crate) fn is_key(key: &str) -> bool {
    has_valid_bytes(key) && has_valid_parts(key)
}

fn has_valid_bytes(text: &str) -> bool {
    let valid =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'!' | b'.' | b'_' | b'/' | b'-');
    // Unlike `all`, a count needs no branch for each byte, so the compiler can check many at once.
    text.len() <= KEY_BYTES_MAX && text.bytes().filter(|byte| valid(*byte)).count() == text.len()
}

fn has_valid_parts(text: &str) -> bool {
    let mut parts = text.as_bytes().split(|byte| *byte == b'/');
    parts.all(|part| !matches!(part, b"" | b"." | b".."))
}

/// Object store.
///
/// Keys are 1 to 1,024 bytes of `A-Z a-z 0-9 ! . _ / -`, without empty, `.` or `..` parts between slashes.
///
/// Backends retry reads and unconditional writes. They send `create` and `replace` exactly once: after a lost answer, a
/// second attempt would fail because of the first, and only the caller can tell its own write from that of another writer.
#[async_trait]
pub trait Store: fmt::Debug + Send + Sync + 'static {
    /// Reads an object; `None` if it does not exist.
    async fn get(&self, key: &str) -> Result<Option<Object>>;

    /// Reads an object if its version is not `etag` (`If-None-Match`).
    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched>;

    /// Reads a part of an object; `None` if it does not exist. A range beyond its end is shortened.
    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>>;

    /// Writes an object without a condition. Use it only for keys that no other writer writes, or whose content does not
    /// matter.
    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag>;

    /// Writes an object if the key does not exist (`If-None-Match: *`). Not retried.
    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag>;

    /// Writes an object if its current version is `etag` (`If-Match`). Not retried.
    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag>;

    /// Copies an object within the store; `false` if `from` does not exist. Use it only for new keys.
    async fn copy(&self, from: &str, to: &str) -> Result<bool>;

    /// Deletes an object. Succeeds if it does not exist.
    async fn delete(&self, key: &str) -> Result<()>;

    /// Lists one page of keys in byte order.
    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>>;
}

/// Prefix of the keys that can get a new object as soon as the former one is gone. Their DELETE is never retried, because the retry
/// could remove the new object.
pub(crate) const DELETED_ONCE: &str = "tokens/";

/// Whether an object exists. Only its first byte is read.
pub(crate) async fn exists(store: &dyn Store, key: &str) -> Result<bool> {
    Ok(store.get_range(key, 0..1).await?.is_some())
}

/// Lists all keys with this prefix, page by page.
pub async fn list_all(store: &dyn Store, prefix: String) -> Result<Vec<Listed>> {
    const PAGE_KEYS: usize = 1_000;
    let mut pages = Pages::new(ListQuery {
        prefix,
        start_after: None,
        limit: PAGE_KEYS,
    });
    let mut all = Vec::new();
    while let Some(page) = pages.next(store).await? {
        all.extend(page);
    }
    Ok(all)
}
