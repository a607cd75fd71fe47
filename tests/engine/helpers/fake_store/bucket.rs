//! The objects behind a [`FakeStore`].

use std::sync::Arc;

use leat::store::{Result, Store, memory};
use leat::types::time::Clock;

use super::ages::Ages;
use super::{FakeStore, Request, Response, Transport};

/// Executes requests, without faults. Clones share the objects.
#[derive(Clone, Debug)]
pub(crate) struct Bucket {
    objects: Arc<dyn Store>,
    ages: Option<Arc<Ages>>,
}

impl Bucket {
    /// The objects of another store, such as `memory()` or a folder.
    pub(crate) fn of(objects: Arc<dyn Store>) -> Self {
        let ages = None;
        Self { objects, ages }
    }

    /// An empty bucket in memory whose objects have the times of this clock, and expire by the lifecycle rules.
    pub(crate) fn timed(clock: &Clock) -> Self {
        Self::with_ages(Ages::new(clock, None))
    }

    /// Like [`Bucket::timed`], and each GET of a whole object sets `observer`, the clock of a process, to the exact time of the bucket.
    pub(crate) fn observed_by(clock: &Clock, observer: &Clock) -> Self {
        Self::with_ages(Ages::new(clock, Some(observer)))
    }

    fn with_ages(ages: Ages) -> Self {
        Self {
            objects: memory(),
            ages: Some(Arc::new(ages)),
        }
    }

    /// A store that passes each request straight to this bucket.
    pub(crate) fn into_store(self) -> Arc<dyn Store> {
        FakeStore::new(self, Direct).into_store()
    }

    pub(crate) async fn execute(&self, request: Request) -> Result<Response> {
        match &self.ages {
            Some(ages) => ages.execute(request, &*self.objects).await,
            None => request.call(&*self.objects).await,
        }
    }
}

/// The transport without faults and latencies.
#[derive(Debug)]
struct Direct;

impl Transport for Direct {
    async fn send(&self, request: Request, bucket: &Bucket) -> Result<Response> {
        bucket.execute(request).await
    }
}
