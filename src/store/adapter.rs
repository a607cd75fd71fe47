//! Implements [`Store`] for backends of the `object_store` library.
//!
//! The library retries all requests of a client or none. So there are two clients for the same bucket: one retries, the
//! other sends `create`, `replace` and the deletions below [`DELETED_ONCE`] exactly once.
//!
//! A hidden retry of a conditional write could conflict with its own first attempt, and so report a write that has
//! happened as one that has not. The adapter also hides smaller differences between backends, such as ignored ranges.

use std::{ops::Range, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use object_store::{
    CopyOptions, GetOptions, GetRange, GetResult, ObjectStore, ObjectStoreExt as _, PutMode,
    PutOptions, UpdateVersion, path::Path,
};

use crate::store::classify::{classify, is_missing_bucket, status};
use crate::store::listing::Listing;

use crate::store::{
    DELETED_ONCE, ETag, Error, Fetched, ListQuery, Listed, Object, Operation, Result, Store,
    check_key, check_prefix,
};
use crate::types::time::Clock;

/// Error for a response of this bucket without an ETag. Such an object cannot be replaced safely.
#[derive(Debug, thiserror::Error)]
#[error("{0} answered without an ETag")]
struct MissingETag(String);

/// [`Store`] over clients of the `object_store` library.
#[derive(Debug)]
pub(crate) struct Adapter {
    /// Bucket as named in errors: "bucket `logs`".
    pub(crate) bucket: String,
    /// Prefix of all keys in the bucket: empty, or a text that ends with `/`. Errors contain keys with the prefix.
    pub(crate) prefix: String,
    /// Client that retries failed requests.
    pub(crate) retrying: Arc<dyn ObjectStore>,
    /// Client that sends each request once.
    pub(crate) single_attempt: Arc<dyn ObjectStore>,
    pub(crate) listing: Listing,
    /// Source of [`Object::response_date_ms`].
    pub(crate) clock: StoreClock,
}

/// Clock that a backend uses for its timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreClock {
    /// Clock of the server, sent with each response as a [`ResponseDate`].
    Server,
    /// Clock of this machine.
    Local,
}

/// Time in the header `Date` of a response, as an extension of the response. The library does not return headers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResponseDate {
    pub(crate) ms: u64,
}

impl Adapter {
    fn with_prefix(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    /// Converts a key to the path type of the library, which must not change any character.
    fn path(&self, operation: Operation, key: &str) -> Result<Path> {
        let key = self.with_prefix(key);
        check_key(operation, &key)?;
        Path::parse(&key).map_err(|source| Error::refused(operation, &key, source))
    }

    fn classify(&self, operation: Operation, key: &str, error: object_store::Error) -> Error {
        classify(&self.bucket, operation, &self.with_prefix(key), error)
    }

    /// Converts the answer to a request for an object. Returns `None` if the key does not exist.
    fn found<T>(
        &self,
        operation: Operation,
        key: &str,
        answer: object_store::Result<T>,
    ) -> Result<Option<T>> {
        match answer {
            Ok(found) => Ok(Some(found)),
            Err(error @ object_store::Error::NotFound { .. }) if !is_missing_bucket(&error) => {
                Ok(None)
            }
            Err(error) => Err(self.classify(operation, key, error)),
        }
    }

    async fn request(&self, operation: Operation, key: &str) -> Result<Option<GetResult>> {
        let answer = self
            .retrying
            .get_opts(&self.path(operation, key)?, GetOptions::default())
            .await;
        self.found(operation, key, answer)
    }

    async fn read_object(&self, key: &str, result: GetResult) -> Result<Object> {
        let last_modified_ms =
            u64::try_from(result.meta.last_modified.timestamp_millis()).unwrap_or(0);
        let response_date_ms = match self.clock {
            StoreClock::Server => result.extensions.get::<ResponseDate>().map(|date| date.ms),
            StoreClock::Local => Some(Clock::system().local_ms()),
        };
        let Some(etag) = result.meta.e_tag.clone() else {
            let why = MissingETag(self.bucket.clone());
            return Err(Error::refused(Operation::Get, &self.with_prefix(key), why));
        };
        let bytes = result
            .bytes()
            .await
            .map_err(|error| self.classify(Operation::Get, key, error))?;
        Ok(Object {
            bytes,
            etag: ETag::new(etag),
            last_modified_ms,
            response_date_ms,
        })
    }

    async fn write(
        &self,
        operation: Operation,
        key: &str,
        bytes: Bytes,
        mode: PutMode,
    ) -> Result<ETag> {
        let path = self.path(operation, key)?;
        let client = if matches!(mode, PutMode::Overwrite) {
            &self.retrying
        } else {
            &self.single_attempt
        };
        let written = client
            .put_opts(&path, bytes.into(), PutOptions::from(mode))
            .await
            .map_err(|error| self.classify(operation, key, error))?;
        written.e_tag.map(ETag::new).ok_or_else(|| {
            // The write succeeded, but its version is unknown.
            let why = MissingETag(self.bucket.clone());
            Error::indefinite(operation, &self.with_prefix(key), why)
        })
    }

    /// Reads the whole object and returns a part of it, for stores that ignore ranges.
    async fn get_range_of_whole(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        let operation = Operation::GetRange;
        let Some(result) = self.request(operation, key).await? else {
            return Ok(None);
        };
        let bytes = result
            .bytes()
            .await
            .map_err(|error| self.classify(operation, key, error))?;
        let clip = |at: u64| usize::try_from(at).unwrap_or(usize::MAX).min(bytes.len());
        let start = clip(range.start);
        let end = clip(range.end);
        Ok(Some(bytes.slice(start..end.max(start))))
    }
}

#[async_trait]
impl Store for Adapter {
    async fn get(&self, key: &str) -> Result<Option<Object>> {
        match self.request(Operation::Get, key).await? {
            Some(result) => self.read_object(key, result).await.map(Some),
            None => Ok(None),
        }
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        let options = GetOptions {
            if_none_match: Some(etag.as_str().to_owned()),
            ..GetOptions::default()
        };
        match self
            .retrying
            .get_opts(&self.path(Operation::Get, key)?, options)
            .await
        {
            Err(object_store::Error::NotModified { .. }) => Ok(Fetched::Unchanged),
            answer => match self.found(Operation::Get, key, answer)? {
                Some(result) => {
                    let object = self.read_object(key, result).await?;
                    // Some stores ignore the condition and always send the object.
                    Ok(if object.etag == *etag {
                        Fetched::Unchanged
                    } else {
                        Fetched::Changed(object)
                    })
                }
                None => Ok(Fetched::Absent),
            },
        }
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        let operation = Operation::GetRange;
        let path = self.path(operation, key)?;
        if range.is_empty() {
            let options = GetOptions {
                head: true,
                ..GetOptions::default()
            };
            let answer = self.retrying.get_opts(&path, options).await;
            return Ok(self.found(operation, key, answer)?.map(|_| Bytes::new()));
        }
        let part = match range.end {
            u64::MAX => GetRange::Offset(range.start),
            _ => GetRange::Bounded(range.clone()),
        };
        let options = GetOptions {
            range: Some(part),
            ..GetOptions::default()
        };
        let answer = match self.retrying.get_opts(&path, options).await {
            Ok(result) => result.bytes().await,
            Err(error) => Err(error),
        };
        match answer {
            Err(error) if is_range_beyond_end(&error) => Ok(Some(Bytes::new())),
            Err(error) if is_range_ignored(&error) => self.get_range_of_whole(key, range).await,
            answer => self.found(operation, key, answer),
        }
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.write(Operation::Put, key, bytes, PutMode::Overwrite)
            .await
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.write(Operation::Create, key, bytes, PutMode::Create)
            .await
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        let version = UpdateVersion {
            e_tag: Some(etag.as_str().to_owned()),
            version: None,
        };
        self.write(Operation::Replace, key, bytes, PutMode::Update(version))
            .await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        let source = self.path(Operation::Copy, from)?;
        let target = self.path(Operation::Copy, to)?;
        let answer = self
            .retrying
            .copy_opts(&source, &target, CopyOptions::default())
            .await;
        Ok(self.found(Operation::Copy, to, answer)?.is_some())
    }

    async fn delete(&self, key: &str) -> Result<()> {
        let client = if key.starts_with(DELETED_ONCE) {
            &self.single_attempt
        } else {
            &self.retrying
        };
        let answer = client.delete(&self.path(Operation::Delete, key)?).await;
        self.found(Operation::Delete, key, answer).map(|_| ())
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        let in_bucket = ListQuery {
            prefix: self.with_prefix(&query.prefix),
            start_after: query.start_after.map(|key| self.with_prefix(&key)),
            limit: query.limit,
        };
        check_prefix(&in_bucket.prefix)?;
        let listed = self.listing.page(&in_bucket).await;
        let mut listed =
            listed.map_err(|error| self.classify(Operation::List, &query.prefix, error))?;
        for object in &mut listed {
            object.key.drain(..self.prefix.len());
        }
        Ok(listed)
    }
}

/// Whether the requested range starts at or after the end of the object.
fn is_range_beyond_end(error: &object_store::Error) -> bool {
    // The memory backend returns this error for no other reason if the object exists.
    status(error) == Some(416)
        || matches!(
            error,
            object_store::Error::Generic {
                store: "InMemory",
                ..
            }
        )
}

/// Whether the store sent the whole object instead of the range. HTTP allows it; some stores do it for empty objects.
fn is_range_ignored(error: &object_store::Error) -> bool {
    error.to_string().contains("non-partial response")
}
