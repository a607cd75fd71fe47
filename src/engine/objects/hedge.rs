//! Hedged reads: a slow read is sent a second time.
//!
//! A few requests to an object store take many times as long as the others, and a second request usually overtakes them.
//! The slower request is dropped, so only requests without effects may be hedged. A read that is slow because the
//! store throttles or fails is not hedged, since that would only add to the load.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::{Either, select};

use crate::runtime::priority::Priority;
use crate::runtime::timeout::within;
use crate::storage::cas::commit::PutLatency;
use crate::store::{
    ETag, Fetched, ListQuery, Listed, Object, Result, Store, Trouble, delegate, resent_by_caller,
    watched,
};

/// Sends a read again if there is no answer after this time, and yields the first answer.
pub(crate) async fn hedged<F: Future>(after: Duration, read: impl Fn() -> F) -> F::Output {
    let mut first = Box::pin(resent_by_caller(read()));
    match watched(within(after, &mut first)).await {
        (Some(answer), _) => return answer,
        (None, Trouble::Failed | Trouble::Throttled) => return first.await,
        (None, Trouble::None) => {}
    }
    match select(first, Box::pin(read())).await {
        Either::Left((answer, _)) | Either::Right((answer, _)) => answer,
    }
}

/// Like [`hedged`] for a large read, which a command sends only once. A command can fill a slow line, on which every
/// read would be hedged, and would then take twice as long. Its work is in the background, and its engine is patient.
pub(crate) async fn hedged_download<F: Future>(
    after: Duration,
    is_patient: bool,
    read: impl Fn() -> F,
) -> F::Output {
    if is_patient && Priority::of_task().is_background() {
        read().await
    } else {
        hedged(after, read).await
    }
}

/// A store for small objects, which hedges the GETs and LISTs for which a client waits.
#[derive(Debug)]
pub(crate) struct HedgedStore {
    pub(in crate::engine) inner: Arc<dyn Store>,
    pub(in crate::engine) latency: Arc<PutLatency>,
}

impl HedgedStore {
    async fn read<F: Future>(&self, read: impl Fn() -> F) -> F::Output {
        if Priority::of_task().serves_client() {
            hedged(self.latency.hedge_after(), read).await
        } else {
            read().await
        }
    }
}

#[async_trait]
impl Store for HedgedStore {
    delegate!(get_range, put, create, replace, copy, delete => self.inner);

    async fn get(&self, key: &str) -> Result<Option<Object>> {
        self.read(|| self.inner.get(key)).await
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        self.read(|| self.inner.get_if_changed(key, etag)).await
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        self.read(|| self.inner.list(query.clone())).await
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::store::Retrying;
    use crate::store::{Outage, SimulatedBucket};

    #[tokio::test(start_paused = true)]
    async fn only_patient_background_work_sends_a_slow_download_once() {
        for (priority, is_patient, expected) in [
            (Priority::New, true, 2),
            (Priority::Background, false, 2),
            (Priority::Background, true, 1),
        ] {
            let reads = Cell::new(0);
            let read = || {
                reads.set(reads.get() + 1);
                tokio::time::sleep(Duration::from_secs(5))
            };
            priority
                .scope(hedged_download(Duration::from_secs(1), is_patient, read))
                .await;
            assert_eq!(reads.get(), expected, "{priority:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_read_without_any_response_is_hedged() {
        for (fault, expected) in [
            (Outage::STALLS, 2),
            (Outage::DOWN, 1),
            (Outage::RefusesPercent(100), 1),
        ] {
            let bucket = SimulatedBucket::default();
            bucket.set_outage(fault);
            let store = Retrying::new(bucket.store());
            let reads = Cell::new(0);
            let read = || {
                reads.set(reads.get() + 1);
                store.get("key")
            };
            hedged(Duration::from_millis(250), read).await.unwrap_err();
            assert_eq!(reads.get(), expected, "{fault:?}");
        }
    }
}
