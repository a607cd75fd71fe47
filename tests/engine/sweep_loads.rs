//! Whether the sweeper keeps up with a busy log and with many short streams, in simulated time.
//!
//! The store has the latencies that `infra/COSTS.md` assumes, and the sweeps have the settings of the template.
//! `cargo test --test engine sweep_loads::at_full_size -- --ignored --nocapture` prints the figures of the manual.
#![allow(clippy::print_stdout, reason = "prints figures")]

use std::time::Duration;

use futures::{FutureExt, StreamExt, future::join_all};
use leat::engine;
use leat::storage::format::manifest_limits::ManifestLimits;
use leat::store::list_all;
use leat::sweeper::{self, Report, Sweeper};
use leat::types::config::{
    BasinConfig, Patch, RetentionPolicy, StreamConfigLayer, StreamConfigPatch,
};
use leat::types::time::{Clock, Deadline};
use tokio::time::{Instant, sleep, sleep_until};

use crate::cluster::{Cluster, Process, basin, batch, name, record};
use crate::simulated::{OF_COSTS, Simulated};
use crate::sweeps::{count, create, fill, kept_for};
use crate::timed::Timed;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const HOUR: Duration = Duration::from_secs(3_600);
pub(crate) const DAY: Duration = Duration::from_secs(86_400);
/// Size of a record that does not fit into the manifests of [`cluster`].
pub(crate) const CHUNK_BYTES: usize = 4_096;

/// A store without latencies, whose clock follows the simulated time. Its index has the sizes of production.
pub(crate) fn cluster() -> Cluster {
    let clock = Clock::system();
    let manifest_limits = ManifestLimits {
        inline_bytes_max: 1_024,
        ..ManifestLimits::DEFAULT
    };
    Cluster {
        store: Timed::by(&clock),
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
        store: Simulated::over(cluster.store.clone(), OF_COSTS, Duration::ZERO),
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

pub(crate) async fn stored_bytes(cluster: &Cluster, prefix: &str) -> u64 {
    let listed = list_all(&*cluster.store, prefix.to_owned()).await;
    listed.expect("listed").iter().map(|it| it.size).sum()
}

/// Writes a log with a retention of an hour, and sweeps every ten minutes. Each record stands for one of 1 MiB. Returns
/// the peak size of the bucket, as a multiple of the unexpired bytes.
async fn peak_of_log(interval: Duration) -> f64 {
    const MIB: u64 = 1 << 20;
    let cluster = cluster();
    // The worst schedule: each marker becomes due shortly after a sweep.
    sleep(50 * SECOND).await;
    create(&cluster.process_with_basin().await, "s", kept_for(3_600)).await;
    let start = Instant::now();
    let sweeper = on_s3(&cluster).process();
    let sweeps = async {
        let mut peak_bytes = 0;
        for round in 1..=12 {
            sleep_until(start + HOUR / 6 * round).await;
            let chunks = stored_bytes(&cluster, "data/").await * MIB / CHUNK_BYTES as u64;
            peak_bytes = peak_bytes.max(chunks + stored_bytes(&cluster, "index/").await);
            assert_eq!(sweep(&sweeper).await.chunks_merged, 0);
        }
        peak_bytes
    };
    let peak_bytes = beside_writer(&cluster, interval, sweeps).await;
    (peak_bytes / MIB) as f64 / HOUR.div_duration_f64(interval)
}

#[apply(simulated_test!)]
async fn a_log_with_index_pages_keeps_little_more_than_its_retention() {
    let peak = peak_of_log(15 * SECOND).await;
    assert!((1.0..=1.6).contains(&peak), "{peak}");
}

#[apply(simulated_test!)]
#[ignore = "takes some minutes"]
async fn at_full_size_a_log_with_16_mib_a_second_keeps_little_more_than_its_retention() {
    let peak = peak_of_log(SECOND / 16).await;
    println!("the bucket holds at most {peak:.2} times the unexpired bytes");
    assert!((1.0..=1.6).contains(&peak), "{peak}");
}

/// Speed and price of all the visits that end a stream.
#[derive(Debug)]
struct Retirement {
    millions_a_day: f64,
    dollars_per_million: f64,
}

/// Creates streams by their first append, lets them expire, and sweeps until only their tombstones are left.
async fn retire(streams: usize, record_bytes: usize, sweepers: usize) -> Retirement {
    let cluster = cluster();
    let process = cluster.process();
    let default_stream_config = StreamConfigLayer {
        delete_on_empty_min_age_secs: Some(300),
        ..kept_for(3_600)
    };
    let config = BasinConfig {
        default_stream_config,
        create_stream_on_append: true,
        ..BasinConfig::default()
    };
    let created = process.service.ensure_basin(&basin(), config).await;
    created.expect("created");
    for number in 0..streams {
        let stream = format!("chat-{number}");
        fill(&process, &stream, 1, record_bytes).await;
    }
    let s3 = on_s3(&cluster);
    let mut took = Duration::ZERO;
    let mut dollars = 0.0;
    for _ in 0..3 {
        sleep(26 * HOUR).await;
        let sweepers: Vec<_> = (0..sweepers).map(|_| s3.process()).collect();
        let start = Instant::now();
        join_all(sweepers.iter().map(sweep)).await;
        took += start.elapsed();
        for sweeper in sweepers {
            dollars += OF_COSTS.dollars(sweeper.meter.counts());
        }
    }
    for prefix in ["catalog/", "data/", "due/"] {
        assert_eq!(count(&cluster, prefix).await, 0, "{prefix}");
    }
    let millions = streams as f64 / 1e6;
    Retirement {
        millions_a_day: millions * DAY.div_duration_f64(took),
        dollars_per_million: dollars / millions,
    }
}

#[apply(simulated_test!)]
async fn streams_with_chunks_are_retired_many_at_a_time() {
    let one = retire(500, CHUNK_BYTES, 1).await;
    assert!(one.millions_a_day > 6.0, "{one:?}");
}

#[apply(simulated_test!)]
async fn a_second_sweeper_repeats_few_visits() {
    let one = retire(1_500, 20, 1).await;
    // Each chance meeting of the sweepers repeats about 128 visits, which would decide the result with fewer streams.
    let two = retire(5_000, 20, 2).await;
    let price = two.dollars_per_million / one.dollars_per_million;
    assert!(price < 1.4, "{one:?} {two:?}");
}

/// Checks the goals for one and for two sweepers.
async fn measure_retirement(record_bytes: usize, millions_a_day_min: f64) {
    let one = retire(20_000, record_bytes, 1).await;
    let two = retire(20_000, record_bytes, 2).await;
    let speed = two.millions_a_day / one.millions_a_day;
    let price = two.dollars_per_million / one.dollars_per_million;
    println!("records of {record_bytes} bytes, one sweeper: {one:.1?}");
    println!("two sweepers: {speed:.2} times the speed, {price:.2} times the price");
    assert!(one.millions_a_day >= millions_a_day_min);
    assert!(speed >= 1.7 && price <= 1.2);
}

#[apply(simulated_test!)]
#[ignore = "takes some minutes"]
async fn at_full_size_sweepers_retire_streams_without_chunks() {
    measure_retirement(20, 20.0).await;
}

#[apply(simulated_test!)]
#[ignore = "takes some minutes"]
async fn at_full_size_sweepers_retire_streams_with_chunks() {
    measure_retirement(CHUNK_BYTES, 10.0).await;
}

/// Extends the retention of streams. Returns how many millions of them one sweeper copies in a day.
async fn rate_of_copies(streams: usize, chunks: usize) -> f64 {
    let cluster = cluster();
    let process = cluster.process_with_basin().await;
    for number in 0..streams {
        add_stream_to_copy(&process, &format!("chat-{number}"), chunks).await;
    }
    let start = Instant::now();
    let report = sweep(&on_s3(&cluster).process()).await;
    assert_eq!(report.chunks_copied, (streams * chunks) as u64);
    assert_eq!(count(&cluster, "data/4d/").await, 0);
    streams as f64 / 1e6 * DAY.div_duration_f64(start.elapsed())
}

/// A lifecycle rule leaves at least two days.
#[apply(simulated_test!)]
async fn copies_are_fast_enough_for_four_million_streams_a_day() {
    let millions_a_day = rate_of_copies(256, 1).await;
    assert!(millions_a_day > 4.0, "{millions_a_day}");
}

#[apply(simulated_test!)]
#[ignore = "takes about a minute"]
async fn at_full_size_a_sweeper_copies_streams_before_a_lifecycle_rule_deletes_them() {
    for (streams, chunks, millions_a_day_min) in
        [(3_000, 1, 10.0), (1_000, 10, 8.0), (150, 100, 1.0)]
    {
        let millions_a_day = rate_of_copies(streams, chunks).await;
        println!("streams of {chunks} chunks: {millions_a_day:.1} million a day");
        assert!(millions_a_day >= millions_a_day_min);
    }
}
