//! Deviations of stores from `If-Match` of S3, and their workarounds.
//!
//! Some S3-compatible stores reject quoted ETags, or let a conditional replace create a missing object. The consistency
//! probe detects both, and the store record keeps the result for processes that skip the probe. The second workaround
//! costs a GET before each replace.

use std::{fmt, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;

use crate::store::{ETag, Error, Fetched, Operation, Result, Store, delegate};

// These suffixes are stored in the store record, after the probed endpoint, so they must never change.
const UNQUOTED_ETAGS: &str = " +unquoted-etags";
const REPLACES_MISSING: &str = " +replaces-missing";

/// Deviations of a store, as found by the consistency probe.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quirks {
    /// An ETag matches only without its quotes, as in some versions of Ceph.
    pub(crate) needs_unquoted_etags: bool,
    /// Any ETag matches a missing object, as in older versions of MinIO. A process that remembers a deleted manifest would
    /// commit to an object that nobody reads.
    pub(crate) replaces_missing: bool,
}

impl Quirks {
    /// Finds the marks that [`Display`](fmt::Display) writes in a text.
    pub(crate) fn marked_in(text: &str) -> Self {
        Self {
            needs_unquoted_etags: text.contains(UNQUOTED_ETAGS),
            replaces_missing: text.contains(REPLACES_MISSING),
        }
    }

    /// Wraps a store with these quirks, so that it behaves like S3.
    pub(crate) fn work_around(self, inner: Arc<dyn Store>) -> Arc<dyn Store> {
        if self == Self::default() {
            inner
        } else {
            Arc::new(WithWorkarounds {
                inner,
                quirks: self,
            })
        }
    }

    /// [`Store::replace`] for a store with these quirks.
    pub(crate) async fn replace(
        self,
        store: &dyn Store,
        key: &str,
        bytes: Bytes,
        etag: &ETag,
    ) -> Result<ETag> {
        // This is not atomic, but a manifest is deleted no earlier than a day after its last version was replaced.
        if self.replaces_missing
            && !matches!(store.get_if_changed(key, etag).await?, Fetched::Unchanged)
        {
            return Err(Error::conflict(Operation::Replace, key));
        }
        let text = if self.needs_unquoted_etags {
            etag.as_str().trim_matches('"')
        } else {
            etag.as_str()
        };
        store.replace(key, bytes, &ETag::new(text.to_owned())).await
    }
}

impl fmt::Display for Quirks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let marks = [
            (self.needs_unquoted_etags, UNQUOTED_ETAGS),
            (self.replaces_missing, REPLACES_MISSING),
        ];
        marks
            .into_iter()
            .filter(|(applies, _)| *applies)
            .try_for_each(|(_, mark)| f.write_str(mark))
    }
}

#[derive(Debug)]
struct WithWorkarounds {
    inner: Arc<dyn Store>,
    quirks: Quirks,
}

#[async_trait]
impl Store for WithWorkarounds {
    delegate!(get, get_if_changed, get_range, put, create, copy, delete, list => self.inner);

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        self.quirks.replace(&*self.inner, key, bytes, etag).await
    }
}
