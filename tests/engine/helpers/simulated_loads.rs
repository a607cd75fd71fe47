//! Runs loads on the simulated S3, and measures them in simulated time.

use std::sync::Arc;
use std::time::Duration;

use leat::engine::{self, JournalOptions};
use leat::types::time::monotonic;
use tokio::time::sleep;

use crate::helpers::cluster::{Cluster, Process};
use crate::helpers::fake_store::Faulty;
use crate::helpers::fake_store::latencies::Class;
use crate::helpers::journals::append_to_all;

/// Runs a test in simulated time, on a store with latencies.
pub(crate) fn simulate<T>(class: Class, test: impl AsyncFnOnce(Cluster) -> T) -> T {
    simulate_with_seed(1, class, test)
}

/// Runs a test like [`simulate`], with other random choices for each seed.
pub(crate) fn simulate_with_seed<T>(
    seed: u64,
    class: Class,
    test: impl AsyncFnOnce(Cluster) -> T,
) -> T {
    crate::simulated_time::run_with_seed(seed, async {
        let cluster = Cluster::timed();
        let cluster = if class.has_express_store() {
            cluster.with_express()
        } else {
            cluster
        };
        let clock = cluster.clock.clone();
        tokio::spawn(async move {
            let mut ticks = tokio::time::interval(Duration::from_millis(1));
            loop {
                ticks.tick().await;
                clock.advance_ms(1);
            }
        });
        let store = Faulty::over(cluster.store.clone())
            .with_latencies(class, Duration::ZERO)
            .into_store();
        test(Cluster { store, ..cluster }).await
    })
}

/// The results of a load with five seeds. A single seed may be lucky or unlucky, so tests of loads judge their medians.
#[derive(Debug)]
pub(crate) struct FiveSeeds<M>(pub(crate) [M; 5]);

impl<M> FiveSeeds<M> {
    pub(crate) fn measure(with_seed: impl Fn(u64) -> M) -> Self {
        Self([1, 2, 3, 4, 5].map(with_seed))
    }

    pub(crate) fn median<T: Copy + PartialOrd>(&self, figure: impl Fn(&M) -> T) -> T {
        let mut figures = self.0.each_ref().map(figure);
        figures.sort_by(|a, b| a.partial_cmp(b).expect("a number"));
        figures[2]
    }
}

pub(crate) async fn server(cluster: &Cluster) -> Arc<Process> {
    let options = engine::Options {
        journal: Some(JournalOptions::default()),
        ..cluster.options.clone()
    };
    let cluster = Cluster {
        options,
        store: cluster.store.clone(),
        clock: cluster.clock.clone(),
    };
    Arc::new(cluster.process_with_basin().await)
}

pub(crate) async fn duration_ms<T>(
    call: impl Future<Output = leat::service::ServiceResult<T>>,
) -> u64 {
    let sent = monotonic();
    call.await.expect("answered");
    (monotonic() - sent).as_millis() as u64
}

pub(crate) fn median(values: impl IntoIterator<Item = u64>) -> u64 {
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_unstable();
    values[values.len() / 2]
}

/// A server whose journal has these streams.
pub(crate) async fn busy_server(cluster: &Cluster, streams: &[String]) -> Arc<Process> {
    let process = server(cluster).await;
    for _ in 0..4 {
        append_to_all(&process, streams, "first").await;
        sleep(Duration::from_millis(500)).await;
    }
    process
}
