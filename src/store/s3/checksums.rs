//! Sends checksums with the writes to a bucket that demands them.
//!
//! S3 refuses a PUT without a checksum if the bucket has Object Lock with a default retention. But some S3-compatible
//! stores refuse a PUT with one. So a write gets a checksum only after the bucket has asked for it. A refused write has
//! stored nothing, so even a conditional one can be sent again.

use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;

use crate::store::{ETag, Error, Result, Store, adapter::Adapter, delegate};

/// A refusal that names one of these headers asks for a checksum. S3 has no error code for that.
const CHECKSUM_HEADERS: [&str; 2] = ["content-md5", "x-amz-checksum-"];

/// Chooses between two clients of one bucket, of which one sends checksums.
#[derive(Debug)]
pub(crate) struct ChecksumsOnDemand {
    plain: Adapter,
    with_checksums: Adapter,
    /// Whether the bucket has refused a write without a checksum, and then accepted it with one.
    needs_checksums: AtomicBool,
}

impl ChecksumsOnDemand {
    pub(crate) fn new(plain: Adapter, with_checksums: Adapter) -> Self {
        Self {
            plain,
            with_checksums,
            needs_checksums: AtomicBool::new(false),
        }
    }

    async fn write<'a>(
        &'a self,
        send: impl Fn(&'a Adapter) -> BoxFuture<'a, Result<ETag>>,
    ) -> Result<ETag> {
        if !self.needs_checksums.load(Ordering::Relaxed) {
            let written = send(&self.plain).await;
            if !written.as_ref().is_err_and(asks_for_checksum) {
                return written;
            }
        }
        let etag = send(&self.with_checksums).await?;
        self.needs_checksums.store(true, Ordering::Relaxed);
        Ok(etag)
    }
}

fn asks_for_checksum(error: &Error) -> bool {
    let Error::Refused { source, .. } = error else {
        return false;
    };
    let reason = source.to_string().to_ascii_lowercase();
    CHECKSUM_HEADERS.iter().any(|name| reason.contains(name))
}

#[async_trait]
impl Store for ChecksumsOnDemand {
    delegate!(get, get_if_changed, get_range, copy, delete, list => self.plain);

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.write(|bucket| bucket.put(key, bytes.clone())).await
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.write(|bucket| bucket.create(key, bytes.clone())).await
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        self.write(|bucket| bucket.replace(key, bytes.clone(), etag))
            .await
    }
}
