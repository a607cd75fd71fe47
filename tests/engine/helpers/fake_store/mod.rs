//! The store that the integration tests share.
//!
//! A [`FakeStore`] turns each call into a [`Request`], and a [`Transport`] carries that request to a [`Bucket`]. The bucket has the objects,
//! and the transport decides which [`Fault`] a request meets, and how long it takes.
//!
//! | Store | Its transport |
//! |---|---|
//! | [`timed`] | has no faults and no latency. Unlike the others, it does not enforce the bucket policy |
//! | [`Faulty`] | injects the faults and latencies that the test names, and counts the requests |
//! | `FakeStore<Connection>` in `simulation/network.rs` | injects the faults and latencies that the seed chooses |

mod ages;
mod bucket;
mod dates;
pub(crate) mod latencies;
pub(crate) mod mount;
mod request;
mod script;

use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use leat::store::{ETag, Fetched, ListQuery, Listed, Object, Result, Store};
use leat::types::time::Clock;

pub(crate) use self::bucket::Bucket;
pub(crate) use self::request::{Action, Request, Response};
pub(crate) use self::script::Faulty;
pub(crate) use crate::fault::Fault;

/// The way from a process to its bucket.
pub(crate) trait Transport: Debug + Send + Sync + 'static {
    /// Carries a request to the bucket, and its response back.
    fn send(
        &self,
        request: Request,
        bucket: &Bucket,
    ) -> impl Future<Output = Result<Response>> + Send;
}

/// A bucket, as a process sees it through a transport.
#[derive(Clone, Debug)]
pub(crate) struct FakeStore<T> {
    bucket: Bucket,
    transport: T,
}

/// A store in memory whose objects have the times of this clock, and expire by the lifecycle rules.
pub(crate) fn timed(clock: &Clock) -> Arc<dyn Store> {
    Bucket::timed(clock).into_store()
}

impl<T: Transport> FakeStore<T> {
    pub(crate) fn new(bucket: Bucket, transport: T) -> Self {
        Self { bucket, transport }
    }

    pub(crate) fn into_store(self) -> Arc<dyn Store> {
        Arc::new(self)
    }

    async fn send(&self, key: &str, action: Action) -> Result<Response> {
        let key = key.to_owned();
        let request = Request { key, action };
        self.transport.send(request, &self.bucket).await
    }

    async fn write(&self, key: &str, action: Action) -> Result<ETag> {
        match self.send(key, action).await? {
            Response::Written(etag) => Ok(etag),
            other => unreachable!("a write got {other:?}"),
        }
    }
}

#[async_trait]
impl<T: Transport> Store for FakeStore<T> {
    async fn get(&self, key: &str) -> Result<Option<Object>> {
        match self.send(key, Action::Get).await? {
            Response::Object(found) => Ok(found),
            other => unreachable!("a GET got {other:?}"),
        }
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        match self.send(key, Action::GetIfChanged(etag.clone())).await? {
            Response::Fetched(fetched) => Ok(fetched),
            other => unreachable!("a conditional GET got {other:?}"),
        }
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        match self.send(key, Action::GetRange(range)).await? {
            Response::Part(found) => Ok(found),
            other => unreachable!("a GET of a range got {other:?}"),
        }
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.write(key, Action::Put(bytes)).await
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        self.write(key, Action::Create(bytes)).await
    }

    async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
        self.write(key, Action::Replace(bytes, etag.clone())).await
    }

    async fn copy(&self, from: &str, to: &str) -> Result<bool> {
        match self.send(to, Action::CopyFrom(from.to_owned())).await? {
            Response::Copied(is_found) => Ok(is_found),
            other => unreachable!("a copy got {other:?}"),
        }
    }

    async fn delete(&self, key: &str) -> Result<()> {
        self.send(key, Action::Delete).await?;
        Ok(())
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        let prefix = query.prefix.clone();
        match self.send(&prefix, Action::List(query)).await? {
            Response::Listed(listed) => Ok(listed),
            other => unreachable!("a LIST got {other:?}"),
        }
    }
}
