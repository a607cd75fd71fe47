//! Wrapper that retries failed requests during a short outage.
//!
//! Reads and unconditional PUTs are idempotent, so they are retried with exponential backoff, and clients see a delay
//! instead of an error. Conditional writes pass through: a retry could conflict with its own first attempt, which only
//! the commit protocol can recognise. A process that was frozen for long between two attempts sends no further one.

use std::sync::Arc;
use std::{ops::Range, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;

use crate::runtime::timeout::until;
use crate::store::{
    ETag, Error, Fetched, ListQuery, Listed, Object, Operation, Result, Store, delegate,
};
use crate::types::time::Deadline;

/// Longest time for which a request waits for the end of an outage. The SDKs of S2 stop waiting for a response after 5 s.
pub const OUTAGE_WAIT: Duration = Duration::from_secs(4);
/// Delay before the first retry. It doubles with each retry.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// Longest pause.
const PAUSE_MAX: Duration = Duration::from_millis(800);
/// Slowest connection over which a part of an object can be read, in bytes per second.
const TRANSFER_RATE_MIN: u64 = 128 * 1024;
/// Longest time for the transfer of a part.
const TRANSFER_MAX: Duration = Duration::from_secs(26);

/// Store that retries failed reads and unconditional writes of another store for up to [`OUTAGE_WAIT`].
///
/// The backends retry a request for less than a second. That is enough for a single failure, but not for a store that
/// fails for some seconds. Conditional writes are not retried, because only their caller can tell what happened.
#[derive(Clone, Debug)]
pub struct Retrying {
    inner: Arc<dyn Store>,
}

impl Retrying {
    /// Wraps a store.
    #[must_use]
    pub fn new(inner: Arc<dyn Store>) -> Self {
        Self { inner }
    }
}

/// Time limit for requests that may take longer than any outage.
const UNLIMITED: Duration = Duration::from_secs(86_400);

/// Retries a request while its outcome is indefinite. A refusal is final.
///
/// After a timeout, the error of the previous attempt is returned, because it says what is wrong with the store.
async fn repeat<T, F>(
    time_limit: Duration,
    operation: Operation,
    key: &str,
    send: impl Fn() -> F,
) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let outage = Deadline::after(OUTAGE_WAIT);
    let longest = Deadline::after(time_limit);
    let mut last = None;
    let mut pause = PAUSE_MIN;
    loop {
        match until(longest, send()).await {
            None => return Err(last.unwrap_or_else(|| Error::unanswered(operation, key))),
            Some(Err(error @ Error::Indefinite { .. })) if outage.remaining() > pause => {
                last = Some(error);
            }
            // A refusal promises that nothing was written, but an earlier attempt may have taken effect.
            Some(Err(Error::Refused { source, .. }))
                if operation == Operation::Put && last.is_some() =>
            {
                return Err(Error::indefinite(operation, key, source));
            }
            Some(answer) => return answer,
        }
        tokio::time::sleep(pause).await;
        // Do not retry after a long freeze. A PUT that comes days late could create an object that no sweep removes.
        if let Some(error) = last.take_if(|_| outage.has_passed()) {
            return Err(error);
        }
        pause = (pause * 2).min(PAUSE_MAX);
    }
}

#[async_trait]
impl Store for Retrying {
    delegate!(create, replace, copy, delete => self.inner);

    async fn get(&self, key: &str) -> Result<Option<Object>> {
        repeat(OUTAGE_WAIT, Operation::Get, key, || self.inner.get(key)).await
    }

    async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
        repeat(OUTAGE_WAIT, Operation::Get, key, || {
            self.inner.get_if_changed(key, etag)
        })
        .await
    }

    async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
        let bytes = range.end.saturating_sub(range.start);
        let transfer = Duration::from_secs(bytes / TRANSFER_RATE_MIN).min(TRANSFER_MAX);
        let time_limit = OUTAGE_WAIT + transfer;
        repeat(time_limit, Operation::GetRange, key, || {
            self.inner.get_range(key, range.clone())
        })
        .await
    }

    async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
        repeat(UNLIMITED, Operation::Put, key, || {
            self.inner.put(key, bytes.clone())
        })
        .await
    }

    async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
        repeat(UNLIMITED, Operation::List, &query.prefix, || {
            self.inner.list(query.clone())
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::types::time::monotonic;

    fn unclear() -> Error {
        Error::Indefinite {
            operation: Operation::Get,
            key: "k".into(),
            source: "connection refused".into(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_is_repeated_until_the_outage_ends() {
        let began = monotonic();
        let sent = AtomicUsize::new(0);
        let answer = repeat(OUTAGE_WAIT, Operation::Get, "k", || async {
            sent.fetch_add(1, Ordering::SeqCst);
            if monotonic().saturating_duration_since(began) < Duration::from_secs(3) {
                Err(unclear())
            } else {
                Ok(7)
            }
        });
        assert_eq!(answer.await.unwrap(), 7);
        assert!(sent.load(Ordering::SeqCst) < 10, "{sent:?}");
    }

    /// Some requests have no answer. The error tells what the last answer said.
    #[tokio::test(start_paused = true)]
    async fn a_longer_outage_is_an_error_after_four_seconds() {
        for (answers, says) in [
            (0, "time limit"),
            (1, "connection refused"),
            (99, "connection refused"),
        ] {
            let began = monotonic();
            let sent = AtomicUsize::new(0);
            let answer = repeat(OUTAGE_WAIT, Operation::Get, "k", || async {
                if sent.fetch_add(1, Ordering::SeqCst) >= answers {
                    std::future::pending::<()>().await;
                }
                Err::<(), _>(unclear())
            });
            let error = answer.await.expect_err("an outage");
            let Error::Indefinite { source, .. } = &error else {
                panic!("{error}")
            };
            assert!(source.to_string().contains(says), "{source}");
            let took = monotonic().saturating_duration_since(began);
            assert!(
                took > Duration::from_secs(3) && took <= OUTAGE_WAIT * 2,
                "{took:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_request_is_not_repeated() {
        let sent = AtomicUsize::new(0);
        let answer = repeat(OUTAGE_WAIT, Operation::Get, "k", || async {
            sent.fetch_add(1, Ordering::SeqCst);
            Err::<(), _>(Error::Refused {
                operation: Operation::Get,
                key: "k".into(),
                source: "no".into(),
            })
        });
        assert!(answer.await.is_err());
        assert_eq!(sent.load(Ordering::SeqCst), 1);
    }
}
