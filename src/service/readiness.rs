//! Health check of the object store.
//!
//! Anybody may send health checks at any rate, and each store request costs money. So the checks share their results: a
//! process reads at most once a second, and rarely writes. The write is needed because a store on a full disk or in a
//! read-only folder can still be read.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use parking_lot::Mutex;

use crate::runtime::freeze::Stopwatch;
use crate::service::context::Context;
use crate::service::error::{Cause, Error, Result};
use crate::storage::key;
use crate::store::SharedWork;
use crate::types::error::describe;
use crate::types::time::Clock;

/// Shortest time between two reads.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two writes.
const WRITE_INTERVAL: Duration = Duration::from_secs(60);
/// Time between a write that failed and the next one.
const FAILED_WRITE_INTERVAL: Duration = Duration::from_secs(5);

/// The last checks of the store.
#[derive(Debug, Default)]
struct Checks {
    /// When the last check began. A cancelled check leaves no outcome, but still counts against the rate.
    began: Option<Stopwatch>,
    outcome: Option<Check>,
    write: Option<Check>,
}

#[derive(Clone, Debug)]
struct Check {
    age: Stopwatch,
    outcome: Result<()>,
}

impl Check {
    fn new(outcome: Result<()>, clock: &Clock) -> Self {
        Self {
            age: Stopwatch::start(clock),
            outcome,
        }
    }

    fn is_newer_than(&self, age: Duration) -> bool {
        self.age.elapsed() < age
    }
}

/// Checks whether the store can be used.
#[derive(Debug)]
pub struct Readiness {
    context: Arc<Context>,
    checks: Mutex<Checks>,
    runs: SharedWork<(), Result<()>, !>,
}

impl Readiness {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        Self {
            context,
            checks: Mutex::default(),
            runs: SharedWork::taking_earlier_success(),
        }
    }

    /// Whether the object store can be read and, unless the server is read-only, written. The error does not name keys
    /// or addresses.
    pub async fn check_store(self: &Arc<Self>) -> Result<()> {
        let recent = || {
            let last = self.checks.lock().outcome.clone()?;
            last.is_newer_than(READ_INTERVAL).then_some(last.outcome)
        };
        let check = || self.clone().check_now().map(Ok).boxed();
        let Ok(outcome) = self.runs.run((), recent, check).await;
        outcome
    }

    async fn check_now(self: Arc<Self>) -> Result<()> {
        let last_began = self.checks.lock().began.clone();
        if let Some(began) = last_began {
            tokio::time::sleep(READ_INTERVAL.saturating_sub(began.elapsed())).await;
        }
        self.checks.lock().began = Some(Stopwatch::start(self.context.engine.clock()));
        let outcome = match self.check_read().await {
            Ok(()) if !self.context.engine.is_read_only() => self.check_write().await,
            outcome => outcome,
        };
        let mut checks = self.checks.lock();
        let was_ready = checks
            .outcome
            .as_ref()
            .is_none_or(|last| last.outcome.is_ok());
        match &outcome {
            Ok(()) if !was_ready => tracing::info!("the object store is ready again"),
            Err(error) if was_ready => {
                tracing::error!(error = describe(error), "the object store is not ready");
            }
            _ => {}
        }
        checks.outcome = Some(Check::new(outcome.clone(), self.context.engine.clock()));
        outcome
    }

    /// Checks the main and the express store by new requests, for another server that has seen this one fail.
    pub(crate) async fn check_stores_now(&self) -> Result<()> {
        self.check_read().await?;
        if self.context.engine.options().has_express_store {
            self.context
                .store()
                .get(&format!("{}{}", key::EXPRESS, key::STORE))
                .await?;
        }
        self.context.store().put(key::CLOCK, Bytes::new()).await?;
        Ok(())
    }

    async fn check_read(&self) -> Result<()> {
        match self.context.store().get(key::STORE).await? {
            Some(_) => Ok(()),
            None => Err(Error::Unavailable {
                message: "the object store has lost its data".to_owned(),
                source: Cause::Other(Arc::new(std::io::Error::other(format!(
                    "`{}` does not exist",
                    key::STORE
                )))),
            }),
        }
    }

    /// Writes the object that the sweeper uses to measure the clock of the store. Its content does not matter.
    async fn check_write(&self) -> Result<()> {
        if let Some(last) = &self.checks.lock().write {
            let interval = if last.outcome.is_ok() {
                WRITE_INTERVAL
            } else {
                FAILED_WRITE_INTERVAL
            };
            if last.is_newer_than(interval) {
                return last.outcome.clone();
            }
        }
        let written = self.context.store().put(key::CLOCK, Bytes::new()).await;
        let outcome = written.map(drop).map_err(Error::from);
        self.checks.lock().write = Some(Check::new(outcome.clone(), self.context.engine.clock()));
        outcome
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{Options, Service};
    use crate::store::{Counts, Metered, Store, memory};
    use crate::types::time::Clock;

    async fn service() -> (Service, Metered) {
        let store = Metered::new(memory());
        store
            .put(key::STORE, Bytes::from_static(b"record"))
            .await
            .unwrap();
        (
            Service::new(Arc::new(store.clone()), Clock::system(), Options::default()),
            store,
        )
    }

    #[tokio::test(start_paused = true)]
    async fn many_health_checks_make_one_read_a_second_and_one_write_a_minute() {
        let (service, store) = service().await;
        let before = store.counts();
        for _ in 0..60 * 20 {
            let (a, b) = tokio::join!(
                service.readiness().check_store(),
                service.readiness().check_store()
            );
            assert!(a.is_ok() && b.is_ok());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        let Counts { get, put, .. } = store.counts() - before;
        assert!(
            (50..=60).contains(&get) && put == 1,
            "{get} reads, {put} writes"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn health_checks_that_are_given_up_do_not_add_requests() {
        let (service, store) = service().await;
        let before = store.counts();
        for _ in 0..100 {
            let _ =
                tokio::time::timeout(Duration::from_millis(1), service.readiness().check_store())
                    .await;
        }
        assert!((store.counts() - before).get <= 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_lost_its_data_is_not_ready() {
        let (service, store) = service().await;
        service.readiness().check_store().await.unwrap();
        store.delete(key::STORE).await.unwrap();
        tokio::time::sleep(READ_INTERVAL).await;
        let message = service
            .readiness()
            .check_store()
            .await
            .unwrap_err()
            .to_string();
        assert!(!message.contains("meta/"), "{message}");
        store
            .put(key::STORE, Bytes::from_static(b"record"))
            .await
            .unwrap();
        tokio::time::sleep(READ_INTERVAL).await;
        service.readiness().check_store().await.unwrap();
    }
}
