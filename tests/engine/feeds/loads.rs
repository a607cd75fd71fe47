//! Latency and cost of feeds on a simulated S3.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::try_join_all;
use leat::engine;
use leat::service::s2::ReadEvent;
use leat::types::feed::{FeedConfig, FeedEvent};
use leat::types::record::{ReadLimits, ReadRequest};
use leat::types::time::monotonic;

use crate::helpers::cluster::ReadOnce;
use crate::helpers::cluster::{Cluster, Process, batch, from_seq, record, target};
use crate::helpers::fake_store::latencies::{Class, OF_COSTS, STANDARD};
use crate::helpers::feeds::{container, weekly_feed, with_feed};
use crate::helpers::journals::{append_to_all, streams};
use crate::helpers::simulated_loads::{busy_server, duration_ms, median, simulate};

/// Follows the feed for some events. Yields the time from the arrival of each change, which is before its acknowledgement.
async fn follow(process: Arc<Process>, from: u64, count: usize) -> Vec<u64> {
    let request = ReadRequest {
        limits: ReadLimits::default(),
        ..from_seq(from)
    };
    let mut session = process
        .service
        .records()
        .read_session(&target("$all"), request)
        .await
        .expect("readable");
    let mut delays = Vec::new();
    while delays.len() < count {
        if let ReadEvent::Batch(batch) = session
            .next_event()
            .await
            .expect("readable")
            .expect("readable")
        {
            delays.extend(batch.records.iter().map(|of| {
                process.clock.now_ms() - FeedEvent::parse(of).expect("readable").timestamp
            }));
        }
    }
    delays
}

async fn save_positions(server: &Process) {
    tokio::time::sleep(Duration::from_secs(2)).await;
    server.tail("$all").await.expect("readable");
    tokio::time::sleep(Duration::from_secs(1)).await;
}

#[test]
fn a_follower_of_a_busy_server_is_fast_and_cheap() {
    const APPENDS: usize = 3_000;
    simulate(STANDARD, async |cluster| {
        let streams: Vec<_> = (0..50).map(|number| format!("s{number}")).collect();
        cluster
            .process_with_basin()
            .await
            .service
            .feeds()
            .setup()
            .enable_feed(&container(), &weekly_feed())
            .await
            .unwrap();
        let server = busy_server(&cluster, &streams).await;
        // What happens once in the life of a stream comes first: its due marker, and the saving of its creation.
        append_to_all(&server, &streams, &"x".repeat(40_000)).await;
        append_to_all(&server, &streams, "attached").await;
        save_positions(&server).await;
        let follower = tokio::spawn(follow(
            server.clone(),
            server.tail("$all").await.unwrap(),
            APPENDS,
        ));
        let before = server.meter.counts();
        let mut ticks = tokio::time::interval(Duration::from_millis(5));
        let mut appends = Vec::new();
        for stream in streams.into_iter().cycle().take(APPENDS) {
            ticks.tick().await;
            let server = server.clone();
            appends.push(tokio::spawn(async move {
                duration_ms(server.append(&stream, &[&"x".repeat(300)])).await
            }));
        }
        let append_ms = median(try_join_all(appends).await.unwrap());
        let delay_ms = median(follower.await.unwrap());
        save_positions(&server).await;
        let counts = server.meter.counts() - before;
        let dollars = STANDARD.dollars(counts) * 1e6 / APPENDS as f64;
        println!(
            "append {append_ms} ms, event {delay_ms} ms, ${dollars:.2} per million, {counts:?}"
        );
        assert!(append_ms <= 90 && delay_ms <= 400 && dollars <= 1.2);
    });
}

#[test]
fn the_first_read_of_a_long_backlog_collects_only_a_part() {
    simulate(STANDARD, async |cluster| {
        let writer = &cluster.process_with_basin().await;
        writer
            .service
            .feeds()
            .setup()
            .enable_feed(&container(), &weekly_feed())
            .await
            .unwrap();
        let create = |number| async move {
            assert!(writer.append(&format!("s{number}"), &["x"]).await.is_ok());
        };
        futures::stream::iter(0..1_500)
            .for_each_concurrent(64, create)
            .await;
        let reader = cluster.process();
        let batch = reader
            .service
            .read_once(&target("$all"), from_seq(0))
            .await
            .unwrap();
        assert_eq!((batch.records.len(), batch.tail), (1_000, None));
        assert!(
            reader.meter.counts().get < 1_500,
            "{:?}",
            reader.meter.counts()
        );
        assert_eq!(
            cluster
                .process()
                .read_all("$all", 1_000)
                .await
                .unwrap()
                .len(),
            2_000
        );
    });
}

/// Collects everything, like a client that repeats its request. Yields the end of the feed.
async fn collect_all(reader: &Process) -> u64 {
    loop {
        match reader.tail("$all").await {
            Err(error) if error.is_outage() => {}
            tail => return tail.expect("readable"),
        }
    }
}

/// Time until a new process has the first events, and its requests, after streams have changed only in a journal and without a reader.
#[allow(clippy::print_stdout, reason = "prints figures")]
fn journal_backlog(class: Class, count: usize) -> (Duration, u64) {
    simulate(class, async |cluster| {
        let streams = streams(count);
        with_feed(&cluster, &weekly_feed()).await;
        // A stream that leaves the memory of its server gets a marker with its next change.
        let options = engine::Options {
            streams_bytes_max: 1 << 30,
            ..cluster.options.clone()
        };
        let large = Cluster {
            options,
            store: cluster.store.clone(),
            clock: cluster.clock.clone(),
        };
        let server = busy_server(&large, &streams[..100]).await;
        let change_all = async || {
            for part in streams.chunks(500) {
                append_to_all(&server, part, "x").await;
            }
        };
        change_all().await;
        change_all().await;
        let keep_journal_open = async {
            loop {
                append_to_all(&server, &streams[..20], "x").await;
                tokio::time::sleep(Duration::from_millis(500)).await;
            }
        };
        let remove_markers = async {
            for secs in [2, 20] {
                tokio::time::sleep(Duration::from_secs(secs)).await;
                collect_all(&server).await;
            }
            tokio::time::sleep(Duration::from_secs(20)).await;
        };
        tokio::select! {
            biased;
            () = remove_markers => {}
            () = keep_journal_open => {}
        }
        let from = collect_all(&server).await;
        change_all().await;
        let markers = server.service_list("feed-markers/").await.len();
        assert!(markers <= 1 + count / 100, "{markers} markers");
        let reader = cluster.process();
        let start = monotonic();
        while let Err(error) = reader
            .service
            .read_once(&target("$all"), from_seq(from))
            .await
        {
            assert!(error.is_outage(), "{error}");
        }
        let first = monotonic() - start;
        let gets = reader.meter.counts().get;
        println!(
            "first events of {count} streams after {first:?}, {:?}",
            reader.meter.counts()
        );
        assert!(collect_all(&reader).await - from >= count as u64);
        println!("all after {:?}", monotonic() - start);
        (first, gets)
    })
}

#[test]
fn a_backlog_in_a_journal_is_collected_although_a_step_takes_only_some_of_its_streams() {
    assert!(journal_backlog(STANDARD, 600).0 < Duration::from_secs(2));
}

#[test]
#[ignore = "a larger repeat, which `.ci/nightly` runs"]
fn at_full_size_the_first_events_of_a_backlog_in_a_journal_need_only_the_streams_that_come_first() {
    let (_, gets) = journal_backlog(STANDARD, 2_500);
    // Loading all streams would need three for each.
    assert!(gets < 2 * 2_500, "{gets}");
}

#[test]
fn a_feed_keeps_up_with_25_megabytes_a_second_of_one_stream() {
    const BATCHES: u64 = 200;
    for bodies in [false, true] {
        simulate(STANDARD, async |cluster| {
            let writer = Arc::new(
                with_feed(
                    &cluster,
                    &FeedConfig {
                        bodies,
                        ..weekly_feed()
                    },
                )
                .await,
            );
            writer.append("bulk", &["first"]).await.unwrap();
            let reader = Arc::new(cluster.process());
            let body = record(&[b'x'; 5_000]);
            let mut ticks = tokio::time::interval(Duration::from_millis(40));
            let mut appends = Vec::new();
            let follower = tokio::spawn(follow(
                reader.clone(),
                reader.tail("$all").await.unwrap(),
                200 * BATCHES as usize,
            ));
            for _ in 0..BATCHES {
                ticks.tick().await;
                let writer = writer.clone();
                let input = batch(vec![body.clone(); 200]);
                appends.push(tokio::spawn(async move {
                    writer.append_input("bulk", input).await.unwrap()
                }));
            }
            try_join_all(appends).await.unwrap();
            // A feed that took 20 MB a second would be 2 s behind by now.
            let last_ms = *follower.await.unwrap().last().unwrap();
            assert!(last_ms < 1_500, "{last_ms} ms with bodies: {bodies}");
        });
    }
}

#[test]
#[ignore = "prints figures"]
fn measure_loads_of_a_long_backlog_in_a_journal() {
    journal_backlog(OF_COSTS, 20_000);
}

/// The history is four times as large as the cache.
#[test]
fn the_history_of_interleaved_streams_is_not_read_again_in_each_step() {
    const RECORD_BYTES: usize = 4_096;
    simulate(STANDARD, async |mut cluster| {
        let streams = streams(128);
        let rounds = 32;
        let bytes = (streams.len() * rounds * 4 * RECORD_BYTES) as u64;
        cluster.options.cache_bytes_max = bytes / 4;
        let writer = cluster.process_with_basin().await;
        let mut body = [0; RECORD_BYTES];
        for _ in 0..rounds {
            let append = |stream: &String| {
                let records = [(); 4].map(|()| {
                    fastrand::fill(&mut body);
                    record(&body)
                });
                let writer = &writer;
                let stream = stream.clone();
                async move { writer.append_input(&stream, batch(records.into())).await }
            };
            try_join_all(streams.iter().map(append))
                .await
                .expect("appended");
        }
        let config = FeedConfig {
            history: Some(true),
            ..weekly_feed()
        };
        writer
            .service
            .feeds()
            .setup()
            .enable_feed(&container(), &config)
            .await
            .expect("enabled");
        let reader = cluster.process();
        let start = monotonic();
        assert_eq!(
            collect_all(&reader).await,
            (streams.len() * (1 + 4 * rounds)) as u64
        );
        let read = reader.faults.range_bytes();
        let counts = reader.meter.counts();
        println!(
            "{read} bytes read for {bytes} in {:?}, {counts:?}",
            monotonic() - start
        );
        assert!(read < 6 * bytes);
    });
}
