//! Whether the sweeper keeps up with a busy log and with many short streams, in simulated time.
//!
//! The store has the latencies that `infra/COSTS.md` assumes, and the sweeps have the settings of the template.
//! `cargo test --test engine sweeper::loads::at_full_size -- --ignored --nocapture` prints the figures of the manual.
#![allow(clippy::print_stdout, reason = "prints figures")]

use std::time::Duration;

use futures::future::join_all;
use leat::store::list_all;
use leat::types::config::{BasinConfig, StreamConfigLayer};
use tokio::time::{Instant, sleep, sleep_until};

use crate::helpers::cluster::{Cluster, basin};
use crate::helpers::fake_store::latencies::OF_COSTS;
use crate::helpers::objects::count;
use crate::helpers::sweeps::{
    CHUNK_BYTES, DAY, HOUR, SECOND, add_stream_to_copy, beside_writer, cluster, create, fill,
    kept_for, on_s3, sweep,
};

async fn stored_bytes(cluster: &Cluster, prefix: &str) -> u64 {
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
    let created = process
        .service
        .basins()
        .ensure_basin(&basin(), config)
        .await;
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
