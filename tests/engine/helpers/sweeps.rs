//! Prepares streams for the sweeper, and runs sweeps in simulated time.

use std::time::Duration;

use futures::{FutureExt, StreamExt};
use leat::engine;
use leat::storage::format::manifest_limits::ManifestLimits;
use leat::sweeper::{self, Report, Sweeper};
use leat::types::config::{Patch, RetentionPolicy, StreamConfigLayer, StreamConfigPatch};
use leat::types::record::{AppendInput, Header, Record};
use leat::types::time::{Clock, Deadline};
use tokio::time::{Instant, sleep_until};

use crate::helpers::cluster::{Cluster, Process, SMALL, basin, batch, name, record};
use crate::helpers::fake_store::latencies::OF_COSTS;
use crate::helpers::fake_store::{Faulty, timed};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const HOUR: Duration = Duration::from_secs(3_600);
pub(crate) const DAY: Duration = Duration::from_secs(86_400);
/// Size of a record that does not fit into the manifests of [`cluster`].
pub(crate) const CHUNK_BYTES: usize = 4_096;

/// Small limits, but long enough lists of chunks for the sweeper to merge.
pub(crate) const LONG: ManifestLimits = ManifestLimits {
    refs_max: 8,
    page_refs_max: 128,
    ..SMALL
};

/// A store without latencies, whose clock follows the simulated time. Its index has the sizes of production.
pub(crate) fn cluster() -> Cluster {
    let clock = Clock::system();
    let manifest_limits = ManifestLimits {
        inline_bytes_max: 1_024,
        ..ManifestLimits::DEFAULT
    };
    Cluster {
        store: timed(&clock),
        clock,
        options: engine::Options {
            manifest_limits,
            ..engine::Options::default()
        },
    }
}

/// A cluster on the store of `cluster`, whose requests have the latencies of S3.
pub(crate) fn on_s3(cluster: &Cluster) -> Cluster {
    Cluster {
        store: Faulty::over(cluster.store.clone())
            .with_latencies(OF_COSTS, Duration::ZERO)
            .into_store(),
        clock: cluster.clock.clone(),
        options: cluster.options.clone(),
    }
}

/// Changes the retention of a stream, which makes it due.
pub(crate) async fn keep_for(process: &Process, stream: &str, days: u64) {
    let patch = StreamConfigPatch {
        retention_policy: Patch::Set(RetentionPolicy::Age(days * DAY.as_secs())),
        ..StreamConfigPatch::default()
    };
    process
        .service
        .streams()
        .reconfigure_stream(&basin(), &name(stream), patch)
        .await
        .expect("changed");
}

/// Creates a stream whose chunks must be copied from `data/4d/` to `data/32d/`.
pub(crate) async fn add_stream_to_copy(process: &Process, stream: &str, chunks: usize) {
    create(process, stream, kept_for(DAY.as_secs())).await;
    fill(process, stream, chunks, CHUNK_BYTES).await;
    keep_for(process, stream, 30).await;
}

/// Makes a sweep with a deadline, which must have no failures.
pub(crate) async fn sweep_for(process: &Process, time: Duration) -> Report {
    let sweeper = Sweeper::new(process.service.clone(), sweeper::Options::default());
    let report = sweeper.sweep(Some(Deadline::after(time))).boxed().await;
    let report = report.expect("swept");
    assert!(report.is_successful(), "{report}");
    report
}

/// Makes a sweep as the function of the template does, which must finish all work.
pub(crate) async fn sweep(process: &Process) -> Report {
    let report = sweep_for(process, 810 * SECOND).await;
    assert!(!report.more_is_due, "{report}");
    report
}

/// Runs a task while the stream `s` gets a large record at each interval.
pub(crate) async fn beside_writer<T>(
    cluster: &Cluster,
    interval: Duration,
    task: impl Future<Output = T>,
) -> T {
    let writer = &on_s3(cluster).process();
    let start = Instant::now();
    let ticks = futures::stream::iter(0..).then(|tick: u32| sleep_until(start + interval * tick));
    let appends = ticks.for_each_concurrent(None, |()| async move {
        let input = batch(vec![record(&[7; CHUNK_BYTES])]);
        writer.append_input("s", input).await.expect("appended");
    });
    let output = tokio::select! {
        biased;
        output = Box::pin(task) => output,
        () = Box::pin(appends) => unreachable!("the writer goes on"),
    };
    writer.service.wait_until_idle().await;
    output
}

pub(crate) fn kept_for(secs: u64) -> StreamConfigLayer {
    StreamConfigLayer {
        retention_policy: Some(RetentionPolicy::Age(secs)),
        ..StreamConfigLayer::default()
    }
}

/// Appends records of this size, with one commit for each.
pub(crate) async fn fill(process: &Process, stream: &str, records: usize, bytes: usize) {
    for n in 0..records {
        let mut body = format!("{n};").into_bytes();
        body.resize(bytes.max(body.len()), b'.');
        process
            .append_input(stream, batch(vec![record(&body)]))
            .await
            .expect("appended");
    }
    // Otherwise an upload in the background could run during a later sweep, and would be too young to be removed.
    process.service.wait_until_idle().await;
}

pub(crate) async fn command(process: &Process, stream: &str, command: &'static str, body: Vec<u8>) {
    let header = Header {
        name: "".into(),
        value: command.into(),
    };
    let record = Record {
        timestamp: None,
        headers: vec![header],
        body: body.into(),
    };
    let input = AppendInput::new(vec![record], None, None).expect("valid");
    process.append_input(stream, input).await.expect("appended");
}

pub(crate) async fn create(process: &Process, stream: &str, config: StreamConfigLayer) {
    process
        .service
        .streams()
        .create_stream(&basin(), &name(stream), config, None)
        .await
        .expect("created");
}
