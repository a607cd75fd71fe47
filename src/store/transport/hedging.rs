//! Sends a silent request a second time, beside the first attempt.
//!
//! Silence can mean a dead connection or a slow store, and the two look alike. Giving the request up early would fail each
//! request to a slow store, and waiting would make each dead connection costly. With a second attempt (a *hedge*), both
//! cases take little longer than they must. The loser can still take effect, so only [harmless](is_harmless_twice)
//! requests get a hedge.
//!
//! Only the HTTP client of a bucket reports silence. So a request to a folder, or one that waits in the limiter, is not hedged.

use std::pin::pin;
use std::time::Duration;

use futures::future::{Either, select};

use crate::store::transport::harmless::is_harmless_twice;
use crate::store::transport::silence::until_stalled;
use crate::store::{Error, Operation, Result};
use crate::types::time::Deadline;

/// Age from which on a request gets no hedge, because the process may have been frozen. A PUT that comes days late could
/// create an object that no sweep removes.
const AGE_MAX: Duration = Duration::from_secs(15 * 60);

tokio::task_local! {
    static RESENT_BY_CALLER: ();
}

/// Runs a request beside which its caller sends a second one if it is slow, so that it needs no hedge from this module.
pub(crate) fn resent_by_caller<F: Future>(request: F) -> impl Future<Output = F::Output> {
    RESENT_BY_CALLER.scope((), request)
}

pub(crate) fn is_resent_by_caller() -> bool {
    RESENT_BY_CALLER.try_with(|()| ()).is_ok()
}

/// Sends a request, and a hedge if the request is harmless and stays silent. The first success counts.
pub(crate) async fn hedge_if_harmless<T, F>(
    operation: Operation,
    key: &str,
    send: impl Fn() -> F,
) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let mut first = pin!(send());
    if is_resent_by_caller() || !is_harmless_twice(operation, key) {
        return first.await;
    }
    let latest_hedge = Deadline::after(AGE_MAX);
    if let Some(answer) = until_stalled(first.as_mut()).await {
        return answer;
    }
    if latest_hedge.has_passed() {
        return first.await;
    }
    let answers = match select(first, Box::pin(send())).await {
        Either::Left((Ok(success), _)) | Either::Right((Ok(success), _)) => return Ok(success),
        Either::Left((failure, hedge)) => (failure, hedge.await),
        Either::Right((failure, first)) => (first.await, failure),
    };
    match answers {
        // A conflict or refusal promises that nothing was written, so it counts only if both attempts have got one.
        (first @ (Ok(_) | Err(Error::Indefinite { .. })), Err(_)) => first,
        (_, hedge) => hedge,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::runtime::priority::Priority;
    use crate::store::{Fault, Outage, Retrying, SimulatedBucket, Store, StoreRequest};
    use crate::types::time::monotonic;

    const CHUNK: &str = "data/inf/a4/1/2";
    const ERASURE: &str = "meta/erasures/basin-a/1";

    fn store_with(kind: &str, fault: Fault) -> (Retrying, SimulatedBucket) {
        let bucket = SimulatedBucket::default();
        let first = StoreRequest {
            kind: kind.to_owned(),
            number: 1,
        };
        bucket.start_recording(Some((first, fault)));
        (Retrying::new(bucket.store()), bucket)
    }

    #[tokio::test(start_paused = true)]
    async fn the_hedge_of_a_silent_write_follows_after_two_seconds_on_a_new_connection() {
        let (store, bucket) = store_with("PUT data", Fault::Held);
        let began = monotonic();
        store.put(CHUNK, Bytes::new()).await.unwrap();
        assert_eq!((monotonic() - began).as_secs(), 2);
        let traffic = bucket.take_traffic();
        assert_eq!((traffic.requests, traffic.connection_pools), (2, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_to_a_slow_store_takes_as_long_as_its_first_attempt() {
        let bucket = SimulatedBucket::default();
        bucket.set_outage(Outage::delays(Duration::from_secs(3)));
        for key in [CHUNK, ERASURE, "tokens/a", "meta/restore"] {
            let store = Retrying::new(bucket.store());
            let began = monotonic();
            store.create(key, Bytes::new()).await.unwrap();
            store.put(key, Bytes::new()).await.unwrap();
            store.get(key).await.unwrap();
            store.delete(key).await.unwrap();
            assert_eq!((monotonic() - began).as_secs(), 4 * 3, "{key}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_conflict_of_the_hedge_does_not_hide_that_the_first_attempt_may_have_written() {
        let (store, _) = store_with("PUT meta/erasures", Fault::HangAfterApply);
        let error = store.create(ERASURE, Bytes::new()).await.unwrap_err();
        assert!(matches!(error, Error::Indefinite { .. }), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn an_unlisted_write_gets_one_attempt_whose_limit_depends_on_who_waits() {
        for (priority, limit_secs) in [(Priority::New, 7), (Priority::Background, 30)] {
            let bucket = SimulatedBucket::default();
            bucket.set_outage(Outage::delays(Duration::from_secs(60)));
            let store = Retrying::new(bucket.store());
            let writes = async {
                let began = monotonic();
                store.put("meta/restore", Bytes::new()).await.unwrap_err();
                store.delete("meta/restore").await.unwrap_err();
                store.create("catalog/a", Bytes::new()).await.unwrap_err();
                store.delete("tokens/a").await.unwrap_err();
                monotonic() - began
            };
            let time = priority.scope(Box::pin(writes)).await;
            assert_eq!(time.as_secs(), 4 * limit_secs, "{priority:?}");
            assert_eq!(bucket.take_traffic().requests, 4, "{priority:?}");
        }
    }
}
