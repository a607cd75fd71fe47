//! Consistency probe: tests whether a store supports what Leat relies on.
//!
//! Leat needs conditional writes, reads that show the latest write, and listings that show it too. A store without them
//! seems to work until two processes write at the same time, and then loses data. The probe makes such writes itself.
//!
//! On a key of its own, the probe checks that a second create and a stale replace fail, and that exactly one of several
//! concurrent replaces wins. It retries transient errors until its deadline, so that an outage is not taken for a
//! defect. Deviations that have a safe workaround are returned as [`Quirks`]. Any other keeps the process from
//! starting.
//!
//! Concurrent probes do not disturb each other, and a crash leaves only a tiny object. A probe is a sample, and can
//! miss a store that fails rarely. See `docs/design/stores.md`.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::timeout;

use crate::runtime::backoff::Delays;
use crate::store::wrappers::quirks::Quirks;
use crate::store::{ETag, Error, ListQuery, Operation, Store};
use crate::types::time::Deadline;

/// Prefix of the keys that probes write.
pub(crate) const PROBE_PREFIX: &str = "meta/probe/";

/// Version of the tests. Increase it when a test is added, so that stores are probed again.
pub(crate) const PROBE_VERSION: u32 = 2;

/// Number of races between concurrent writers.
const ROUNDS: usize = 5;
/// Writers in each race.
const WRITERS: usize = 8;
/// Delays between attempts. They grow beyond a second, because some stores accept only one write per second and key.
const DELAYS: Delays = Delays::new(Duration::from_millis(50), Duration::from_millis(1_500));
/// Retries of a write that has a conflict although its condition is met. S3 answers 409 to requests that overlap.
const CONFLICT_RETRIES_MAX: usize = 3;
/// Retries without a warning. Single failures are normal: MinIO closes the connection after each 412.
const QUIET_RETRIES: usize = 3;
/// Time for deleting the object of the probe.
const CLEANUP_MAX: Duration = Duration::from_secs(2);

/// Reason why a store cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// A second create of the same key succeeded.
    #[error(
        "the store ignores If-None-Match: creating an object a second time succeeded, so writers would overwrite each other"
    )]
    IgnoresIfNoneMatch,
    /// A replace of an outdated version succeeded.
    #[error(
        "the store ignores If-Match: replacing an outdated version succeeded, so appends would be lost"
    )]
    IgnoresIfMatch,
    /// A write was rejected although its condition was met.
    #[error(
        "the store does not support conditional writes: {operation} was rejected although its condition was met"
    )]
    RejectsTrueCondition {
        /// Rejected operation.
        operation: Operation,
    },
    /// Several concurrent replaces of the same version succeeded.
    #[error(
        "conditional writes of the store are not atomic: {winners} of {WRITERS} concurrent replaces of one version succeeded, so appends would be lost"
    )]
    SeveralWinners {
        /// Number of successful writes.
        winners: usize,
    },
    /// A read did not return the latest write.
    #[error("the store does not show what was just written: reads after writes are not consistent")]
    StaleRead,
    /// A listing did not contain an object written before.
    #[error(
        "the store does not list what was just written: listings after writes are not consistent"
    )]
    StaleList,
    /// The store rejected a request.
    #[error("the store cannot be used: {}", reason(error))]
    Refused {
        /// Error of the request.
        error: Error,
    },
    /// The deadline passed before the probe was complete.
    #[error("the store did not answer in time: {}", last.as_ref().map_or_else(|| "it is too slow".to_owned(), reason))]
    Unreachable {
        /// Error of the last failed request, if any.
        last: Option<Error>,
    },
}

/// Reason of a failed request, without the operation and the key.
fn reason(error: &Error) -> String {
    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string)
}

/// Tests a store. Returns the time of its clock, and the quirks that the caller must work around.
///
/// The probe writes the object `meta/probe/<id>` and deletes it at the end. `id` must be new for each call.
pub async fn probe(
    store: &dyn Store,
    id: &str,
    deadline: Deadline,
) -> Result<(u64, Quirks), ProbeError> {
    let mut probe = Probe {
        store,
        key: format!("{PROBE_PREFIX}{id}"),
        deadline,
        quirks: Quirks::default(),
    };
    let outcome = probe.run().await;
    let deleted = timeout(CLEANUP_MAX, store.delete(&probe.key)).await;
    // If the probe failed, its own error is more helpful.
    if outcome.is_ok() && !matches!(deleted, Ok(Ok(()))) {
        tracing::warn!(
            key = probe.key,
            "could not delete the object of the consistency probe"
        );
    }
    Ok((outcome?, probe.quirks))
}

struct Probe<'a> {
    store: &'a dyn Store,
    key: String,
    deadline: Deadline,
    /// Quirks found so far.
    quirks: Quirks,
}

enum WriteOutcome {
    Written(ETag),
    Conflict,
}

impl Probe<'_> {
    async fn run(&mut self) -> Result<u64, ProbeError> {
        let first = self.write("first", None).await?;
        if let WriteOutcome::Written(_) = self.try_write("second", None).await? {
            return Err(ProbeError::IgnoresIfNoneMatch);
        }
        let mut current = match self.write("third", Some(&first)).await {
            // Retry with unquoted ETags, which some stores need. The remaining tests show whether that is safe.
            Err(ProbeError::RejectsTrueCondition { .. }) => {
                self.quirks.needs_unquoted_etags = true;
                self.write("third", Some(&first)).await?
            }
            written => written?,
        };
        if let WriteOutcome::Written(_) = self.try_write("fourth", Some(&first)).await? {
            return Err(ProbeError::IgnoresIfMatch);
        }
        for round in 0..ROUNDS {
            current = self.race(round, &current).await?;
        }
        self.check_listed().await?;
        self.quirks.replaces_missing = self.replace_missing(&current).await?;
        // This write comes last, so that its time is recent when the caller gets it.
        self.write("clock", Some(&current)).await?;
        let object = self.read("clock").await?;
        // Prefer the date of the response, as later starts do. On a network file system, the object's time comes from
        // another clock.
        Ok(object.response_date_ms.unwrap_or(object.last_modified_ms))
    }

    /// Makes a write whose condition is met, and checks that a read returns it.
    async fn write(&self, content: &str, etag: Option<&ETag>) -> Result<ETag, ProbeError> {
        let mut retries = Retries::new(self.deadline);
        loop {
            if let WriteOutcome::Written(etag) = self.try_write(content, etag).await? {
                self.read(content).await?;
                return Ok(etag);
            }
            let operation = if etag.is_some() {
                Operation::Replace
            } else {
                Operation::Create
            };
            let conflict = Error::conflict(operation, &self.key);
            retries.wait_after(conflict).await?;
        }
    }

    /// Tries to replace an object that does not exist, and returns whether the store has written it.
    async fn replace_missing(&self, etag: &ETag) -> Result<bool, ProbeError> {
        let missing = Probe {
            key: format!("{}-missing", self.key),
            ..*self
        };
        let is_written = matches!(
            missing.try_write("missing", Some(etag)).await?,
            WriteOutcome::Written(_)
        );
        if is_written {
            self.retry(|| self.store.delete(&missing.key)).await?;
        }
        Ok(is_written)
    }

    /// Sends a conditional write until its outcome is known.
    async fn try_write(
        &self,
        content: &str,
        etag: Option<&ETag>,
    ) -> Result<WriteOutcome, ProbeError> {
        let mut retries = Retries::new(self.deadline);
        loop {
            let bytes = Bytes::copy_from_slice(content.as_bytes());
            let answer = match etag {
                None => retries.in_time(self.store.create(&self.key, bytes)).await?,
                Some(etag) => {
                    retries
                        .in_time(self.quirks.replace(self.store, &self.key, bytes, etag))
                        .await?
                }
            };
            match answer {
                Ok(etag) => return Ok(WriteOutcome::Written(etag)),
                // An earlier attempt, or a copy that a proxy has sent, may have succeeded and caused this conflict.
                Err(Error::Conflict { .. }) => {
                    let found = self
                        .get()
                        .await?
                        .filter(|object| object.bytes == content.as_bytes());
                    return Ok(found.map_or(WriteOutcome::Conflict, |object| {
                        WriteOutcome::Written(object.etag)
                    }));
                }
                Err(error) => retries.wait_after(error).await?,
            }
        }
    }

    /// Lets all writers replace the same version at the same time. Exactly one must succeed. Returns the new version.
    async fn race(&self, round: usize, current: &ETag) -> Result<ETag, ProbeError> {
        let mut retries = Retries::new(self.deadline);
        loop {
            let writers = (0..WRITERS).map(|writer| {
                let bytes = Bytes::from(format!("round {round}, writer {writer}"));
                self.quirks.replace(self.store, &self.key, bytes, current)
            });
            let answers = retries.in_time(join_all(writers)).await?;
            let winners = answers.iter().filter(|answer| answer.is_ok()).count();
            if winners > 1 {
                return Err(ProbeError::SeveralWinners { winners });
            }
            let winner = answers.iter().position(Result::is_ok);
            let unclear = answers
                .into_iter()
                .filter_map(Result::err)
                .find(|error| !matches!(error, Error::Conflict { .. }));
            let found = self.get().await?.ok_or(ProbeError::StaleRead)?;
            if let Some(winner) = winner {
                let written = format!("round {round}, writer {winner}");
                // Other content means that a second write succeeded, although the store reported a conflict for it.
                return if found.bytes == written.as_bytes() {
                    Ok(found.etag)
                } else {
                    Err(ProbeError::SeveralWinners { winners: 2 })
                };
            }
            match unclear {
                // A write succeeded, but its response was lost, or was that to a second copy of the request.
                None | Some(Error::Indefinite { .. }) if found.etag != *current => {
                    return Ok(found.etag);
                }
                Some(error) => retries.wait_after(error).await?,
                None => {
                    let conflict = Error::conflict(Operation::Replace, &self.key);
                    retries.wait_after(conflict).await?;
                }
            }
        }
    }

    async fn check_listed(&self) -> Result<(), ProbeError> {
        let query = || ListQuery {
            prefix: self.key.clone(),
            start_after: None,
            limit: 1,
        };
        let listed = self.retry(|| self.store.list(query())).await?;
        if listed.iter().any(|listed| listed.key == self.key) {
            Ok(())
        } else {
            Err(ProbeError::StaleList)
        }
    }

    /// Reads the object and checks its content.
    async fn read(&self, content: &str) -> Result<crate::store::Object, ProbeError> {
        let found = self
            .get()
            .await?
            .filter(|object| object.bytes == content.as_bytes());
        found.ok_or(ProbeError::StaleRead)
    }

    async fn get(&self) -> Result<Option<crate::store::Object>, ProbeError> {
        self.retry(|| self.store.get(&self.key)).await
    }

    /// Sends a read or a deletion until it succeeds.
    async fn retry<T, F>(&self, read: impl Fn() -> F) -> Result<T, ProbeError>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut retries = Retries::new(self.deadline);
        loop {
            match retries.in_time(read()).await? {
                Ok(found) => return Ok(found),
                Err(error) => retries.wait_after(error).await?,
            }
        }
    }
}

/// The retries of one step of the probe, which end at the deadline.
struct Retries {
    deadline: Deadline,
    delays: Delays,
    count: usize,
    last: Option<Error>,
}

impl Retries {
    fn new(deadline: Deadline) -> Self {
        Self {
            deadline,
            delays: DELAYS,
            count: 0,
            last: None,
        }
    }

    /// Waits for the answer to a request, at most until the deadline.
    async fn in_time<T>(&mut self, request: impl Future<Output = T>) -> Result<T, ProbeError> {
        let answer = timeout(self.deadline.remaining(), request).await;
        answer.map_err(|_elapsed| ProbeError::Unreachable {
            last: self.last.take(),
        })
    }

    /// Waits before the next attempt. Fails if a retry is useless or the deadline is near.
    async fn wait_after(&mut self, error: Error) -> Result<(), ProbeError> {
        match error {
            Error::Refused { .. } => return Err(ProbeError::Refused { error }),
            Error::Conflict { operation, .. } if self.count >= CONFLICT_RETRIES_MAX => {
                return Err(ProbeError::RejectsTrueCondition { operation });
            }
            Error::Conflict { .. } | Error::Indefinite { .. } => {}
        }
        let pause = self.delays.advance();
        if self.deadline.remaining() <= pause {
            return Err(ProbeError::Unreachable { last: Some(error) });
        }
        if self.count == QUIET_RETRIES {
            let retry_secs = self.deadline.remaining().as_secs();
            tracing::warn!(retry_secs, "waiting for the store: {}", reason(&error));
        }
        tokio::time::sleep(pause).await;
        self.count += 1;
        self.last = Some(error);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use async_trait::async_trait;

    use super::super::{Fetched, Listed, Object, Result, memory};
    use super::*;
    use crate::store::probe;

    /// Fault of a test store.
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Flaw {
        None,
        IgnoresIfNoneMatch,
        IgnoresIfMatch,
        ChecksThenWrites,
        NeverMatches,
        HidesFromLists,
        Hangs,
        Refuses,
        /// Every third write succeeds, but reports an unknown outcome.
        LosesAnswers,
        /// Like S3 if it answers 409 to the first replace, and to all writers of a race.
        ConflictsAtFirst,
        /// A proxy sends each write twice, and passes on the second response.
        SendsTwice,
        /// An ETag with quotes never matches, and one without always does.
        IgnoresUnquotedETags,
    }

    #[derive(Debug)]
    struct FaultyStore {
        inner: Arc<dyn Store>,
        flaw: Flaw,
        calls: AtomicUsize,
    }

    impl FaultyStore {
        fn new(flaw: Flaw) -> Self {
            Self {
                inner: memory(),
                flaw,
                calls: AtomicUsize::new(0),
            }
        }

        async fn answer(
            &self,
            operation: Operation,
            key: &str,
            written: Result<ETag>,
        ) -> Result<ETag> {
            let key = key.to_owned();
            if self.flaw == Flaw::LosesAnswers
                && self.calls.fetch_add(1, Ordering::SeqCst).is_multiple_of(3)
            {
                return Err(Error::Indefinite {
                    operation,
                    key,
                    source: "lost".into(),
                });
            }
            written
        }
    }

    #[async_trait]
    impl Store for FaultyStore {
        async fn get(&self, key: &str) -> Result<Option<Object>> {
            self.inner.get(key).await
        }

        async fn get_if_changed(&self, key: &str, etag: &ETag) -> Result<Fetched> {
            self.inner.get_if_changed(key, etag).await
        }

        async fn get_range(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>> {
            self.inner.get_range(key, range).await
        }

        async fn put(&self, key: &str, bytes: Bytes) -> Result<ETag> {
            self.inner.put(key, bytes).await
        }

        async fn create(&self, key: &str, bytes: Bytes) -> Result<ETag> {
            match self.flaw {
                Flaw::IgnoresIfNoneMatch => self.inner.put(key, bytes).await,
                Flaw::SendsTwice => {
                    let _first = self.inner.create(key, bytes.clone()).await;
                    self.inner.create(key, bytes).await
                }
                Flaw::Hangs => std::future::pending().await,
                Flaw::Refuses => {
                    let operation = Operation::Create;
                    let key = key.to_owned();
                    Err(Error::Refused {
                        operation,
                        key,
                        source: "the secret key is wrong".into(),
                    })
                }
                _ => {
                    let written = self.inner.create(key, bytes).await;
                    self.answer(Operation::Create, key, written).await
                }
            }
        }

        async fn replace(&self, key: &str, bytes: Bytes, etag: &ETag) -> Result<ETag> {
            let conflict = Err(Error::Conflict {
                operation: Operation::Replace,
                key: key.to_owned(),
            });
            match self.flaw {
                Flaw::IgnoresIfMatch => self.inner.put(key, bytes).await,
                Flaw::NeverMatches => conflict,
                Flaw::SendsTwice => {
                    let _first = self.inner.replace(key, bytes.clone(), etag).await;
                    self.inner.replace(key, bytes, etag).await
                }
                Flaw::ConflictsAtFirst
                    if matches!(self.calls.fetch_add(1, Ordering::SeqCst), 0 | 3..=10) =>
                {
                    conflict
                }
                Flaw::IgnoresUnquotedETags if etag.as_str().starts_with('"') => conflict,
                Flaw::IgnoresUnquotedETags => self.inner.put(key, bytes).await,
                Flaw::ChecksThenWrites => {
                    let there = self.inner.get(key).await?;
                    if there.is_none_or(|object| object.etag != *etag) {
                        return conflict;
                    }
                    tokio::task::yield_now().await;
                    self.inner.put(key, bytes).await
                }
                _ => {
                    let written = self.inner.replace(key, bytes, etag).await;
                    self.answer(Operation::Replace, key, written).await
                }
            }
        }

        async fn copy(&self, from: &str, to: &str) -> Result<bool> {
            self.inner.copy(from, to).await
        }

        async fn delete(&self, key: &str) -> Result<()> {
            self.inner.delete(key).await
        }

        async fn list(&self, query: ListQuery) -> Result<Vec<Listed>> {
            if self.flaw == Flaw::HidesFromLists {
                Ok(Vec::new())
            } else {
                self.inner.list(query).await
            }
        }
    }

    async fn outcome(flaw: Flaw) -> std::result::Result<u64, ProbeError> {
        let store = FaultyStore::new(flaw);
        let outcome = probe(&store, "test", Deadline::after(Duration::from_secs(5))).await;
        assert!(
            store.get("meta/probe/test").await.unwrap().is_none(),
            "the probe deletes its object"
        );
        outcome.map(|(store_ms, _quirks)| store_ms)
    }

    #[tokio::test]
    async fn a_consistent_store_passes_and_returns_its_time() {
        let now_ms = crate::types::time::Clock::system().local_ms();
        let store_ms = outcome(Flaw::None).await.unwrap();
        assert!(store_ms.abs_diff(now_ms) < 5_000);
    }

    #[tokio::test]
    async fn a_store_that_loses_answers_passes_after_retries() {
        outcome(Flaw::LosesAnswers).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_with_transient_conflicts_passes_after_retries() {
        outcome(Flaw::ConflictsAtFirst).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_behind_a_proxy_that_doubles_writes_passes_without_quirks() {
        let store = FaultyStore::new(Flaw::SendsTwice);
        let outcome = probe(&store, "test", Deadline::after(Duration::from_secs(5))).await;
        assert_eq!(outcome.unwrap().1, Quirks::default());
    }

    #[tokio::test(start_paused = true)]
    async fn an_inconsistent_store_is_refused_with_the_reason() {
        for (flaw, reason) in [
            (Flaw::IgnoresIfNoneMatch, "ignores If-None-Match"),
            (Flaw::IgnoresIfMatch, "ignores If-Match"),
            (Flaw::IgnoresUnquotedETags, "ignores If-Match"),
            (
                Flaw::ChecksThenWrites,
                "conditional writes of the store are not atomic",
            ),
            (
                Flaw::NeverMatches,
                "replace was rejected although its condition was met",
            ),
            (
                Flaw::HidesFromLists,
                "listings after writes are not consistent",
            ),
            (Flaw::Refuses, "the secret key is wrong"),
        ] {
            let error = outcome(flaw).await.unwrap_err().to_string();
            assert!(error.contains(reason), "{flaw:?}: {error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_probe_ends_at_the_deadline_if_the_store_does_not_answer() {
        let error = outcome(Flaw::Hangs).await.unwrap_err();
        assert!(matches!(error, ProbeError::Unreachable { .. }), "{error}");
    }
}
