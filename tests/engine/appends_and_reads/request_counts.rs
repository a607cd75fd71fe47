//! The number of store requests of each operation, because requests cost money.

use std::assert_matches;

use leat::service::s2::ReadEvent;
use leat::store::{Counts, Operation};
use leat::types::config::StreamConfigLayer;
use leat::types::record::{BeyondTail, ReadLimits, ReadRequest, ReadStart};
use leat::types::time::monotonic;

use crate::helpers::cluster::ReadOnce;
use crate::helpers::cluster::{Cluster, basin, batch, from_seq, name, record, target};

/// Maximum size of the records in a manifest, in bytes.
const INLINE_MAX: u64 = 32 * 1024;

#[tokio::test]
async fn a_small_append_with_warm_caches_is_one_request() {
    let process = Cluster::new().process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    for _ in 0..20 {
        let before = process.meter.counts();
        process.append("s", &["small"]).await.expect("appended");
        assert_eq!(
            process.meter.counts() - before,
            Counts {
                replace: 1,
                ..Counts::default()
            }
        );
    }
}

#[apply(simulated_test!)]
async fn each_append_writes_the_manifest_once_and_few_chunks() {
    let process = Cluster::new().process_with_basin().await;
    process.append("s", &["first"]).await.expect("created");
    let before = process.meter.counts();
    let appends = 600u64;
    let size = 700usize;
    for _ in 0..appends {
        process
            .append_input("s", batch(vec![record(&vec![7; size])]))
            .await
            .expect("appended");
    }
    let cost = process.meter.counts() - before;
    let bytes = appends * (size as u64 + 32);
    assert_eq!(cost.replace, appends);
    assert!(
        cost.put <= bytes / (INLINE_MAX / 2) + 1,
        "{} chunks for {bytes} bytes",
        cost.put
    );
    // A busy writer looks five times a second whether others wait for it. No time passes here.
    assert!(cost.get <= 1, "{cost:?}");
    assert_eq!(cost.get_range + cost.list + cost.create, 0, "{cost:?}");
}

#[tokio::test]
async fn the_first_append_of_a_process_reads_the_basin_once_more() {
    let cluster = Cluster::new();
    cluster
        .process_with_basin()
        .await
        .append("s", &["a", "b"])
        .await
        .expect("created");
    let process = cluster.process();
    let before = process.meter.counts();
    assert_eq!(process.tail("s").await.expect("there"), 2);
    assert_eq!(
        process.meter.counts() - before,
        Counts {
            get: 2,
            ..Counts::default()
        }
    );
    let before = process.meter.counts();
    assert_eq!(process.tail("s").await.expect("there"), 2);
    assert_eq!(
        process.meter.counts() - before,
        Counts {
            get: 1,
            ..Counts::default()
        }
    );
    let before = process.meter.counts();
    process
        .service
        .read_once(&target("s"), from_seq(0))
        .await
        .expect("readable");
    assert_eq!(
        process.meter.counts() - before,
        Counts {
            get: 1,
            ..Counts::default()
        }
    );
}

/// 100,000 records in batches of mixed size. Small batches are stored in the manifest, large ones in chunks.
#[apply(simulated_test!)]
async fn the_requests_per_append_do_not_grow_with_the_stream() {
    let process = Cluster::new().process_with_basin().await;
    let mixed = |i: usize| {
        let (records, size) = [(1, 200), (20, 100), (3, 900), (120, 350), (1, 20)][i % 5];
        batch(vec![record(&vec![i as u8; size]); records])
    };
    process.append("s", &["first"]).await.expect("created");
    let measure = async |from: usize| {
        let before = process.meter.counts();
        for i in 0..2_000 {
            process
                .append_input("s", mixed(from + i))
                .await
                .expect("appended");
        }
        process.meter.counts() - before
    };
    let young = measure(0).await;
    let mut i = 2_000;
    while process.tail("s").await.expect("there") < 100_000 {
        process.append_input("s", mixed(i)).await.expect("appended");
        i += 1;
    }
    let old = measure(i).await;
    assert_eq!(old.replace, young.replace);
    assert!(
        old.put <= young.put + young.put / 20 + 8,
        "{} PUTs, {} when young",
        old.put,
        young.put
    );
    assert!(
        old.get + old.get_range <= young.get + young.get_range + 2,
        "{old:?} against {young:?}"
    );
    let mut largest = 0;
    let mut manifests = 0;
    for listed in process.service_list("manifest/").await {
        largest = largest.max(listed.size);
        manifests += 1;
    }
    assert_eq!(manifests, 1);
    assert!(
        largest <= INLINE_MAX + 16 * 1024,
        "a manifest of {largest} bytes"
    );
}

#[apply(simulated_test!)]
async fn a_hundred_followers_make_as_many_requests_as_one() {
    let cluster = Cluster::new();
    let writer = cluster.process_with_basin().await;
    writer.append("s", &["a"]).await.expect("created");
    let reader = cluster.process();
    let follow = ReadRequest {
        start: ReadStart::TailOffset(0),
        beyond_tail: BeyondTail::Refuse,
        limits: ReadLimits::default(),
        wait_secs: None,
    };
    let mut sessions = Vec::new();
    for _ in 0..100 {
        let mut session = reader
            .service
            .records()
            .read_session(&target("s"), follow)
            .await
            .expect("open");
        assert_matches!(
            session.next_event().await,
            Some(Ok(ReadEvent::Heartbeat(_)))
        );
        sessions.push(session);
    }
    let gets = || {
        reader
            .faults
            .log()
            .iter()
            .filter(|(op, _)| *op == Operation::Get)
            .count()
    };
    let before = gets();
    let started = monotonic();
    for n in 0..5 {
        writer.append("s", &["x"]).await.expect("appended");
        for session in &mut sessions {
            let event = session.next_event().await;
            assert!(
                matches!(&event, Some(Ok(ReadEvent::Batch(b))) if b.records.len() == 1),
                "{n}: {event:?}"
            );
        }
    }
    let looks = (monotonic() - started).as_millis() / 100 + 2;
    assert!(
        (gets() - before) as u128 <= looks,
        "{} GETs in {looks} poll intervals",
        gets() - before
    );
}

#[tokio::test]
async fn a_complete_read_fetches_every_chunk_once() {
    let cluster = Cluster::new();
    let writer = cluster.process_with_basin().await;
    for i in 0..40u8 {
        let records = vec![record(&[i; 1_024]); 200];
        writer
            .append_input("s", batch(records))
            .await
            .expect("appended");
    }
    let reader = cluster.process();
    let request = ReadRequest {
        limits: ReadLimits::default(),
        wait_secs: Some(0),
        ..from_seq(0)
    };
    let mut session = reader
        .service
        .records()
        .read_session(&target("s"), request)
        .await
        .expect("readable");
    let mut next = 0;
    while let Some(event) = session.next_event().await {
        let ReadEvent::Batch(batch) = event.expect("readable") else {
            continue;
        };
        for r in batch.records {
            assert_eq!((r.seq_num, r.body[0]), (next, (next / 200) as u8));
            next += 1;
        }
    }
    assert_eq!(next, 8_000);
    // The reads are the basin, the manifest and the chunks.
    assert_eq!(
        reader.meter.counts(),
        Counts {
            get: 2,
            get_range: 40,
            ..Counts::default()
        }
    );
}

/// List price of requests to S3 Standard, in dollars per million.
fn dollars_per_million(counts: Counts) -> f64 {
    let Counts {
        get,
        get_range,
        put,
        create,
        replace,
        copy,
        delete: _,
        list,
    } = counts;
    (put + create + replace + copy + list) as f64 * 5.0 + (get + get_range) as f64 * 0.4
}

/// A stream per order: ten events within a day, kept for a week, then deleted by the application or by its own settings.
#[apply(simulated_test!)]
async fn all_visits_to_a_short_stream_cost_17_or_28_dollars_per_million_streams() {
    const STREAMS: u32 = 50;
    for delete_on_empty_min_age_secs in [None, Some(86_400)] {
        let cluster = Cluster::timed();
        let process = cluster.process_with_basin().await;
        let config = StreamConfigLayer {
            delete_on_empty_min_age_secs,
            ..StreamConfigLayer::default()
        };
        let streams: Vec<_> = (0..STREAMS).map(|n| format!("order-{n}")).collect();
        let began = process.meter.counts();
        for stream in &streams {
            let created = process
                .service
                .streams()
                .create_stream(&basin(), &name(stream), config, None)
                .await;
            created.expect("created");
        }
        let created = process.meter.counts();
        for _ in 0..10 {
            for stream in &streams {
                process.append(stream, &["event"]).await.expect("appended");
            }
            cluster.clock.advance_ms(2 * 3_600_000);
        }
        let appended = process.meter.counts();
        let mut visits = 0.0;
        let mut deletions = 0.0;
        let without_streams = Cluster::timed().process_with_basin().await;
        for day in 1..60 {
            cluster.clock.advance_ms(24 * 3_600_000);
            if day == 20 && delete_on_empty_min_age_secs.is_none() {
                let before = process.meter.counts();
                for stream in &streams {
                    process
                        .service
                        .streams()
                        .delete_stream(&basin(), &name(stream))
                        .await
                        .expect("deleted");
                }
                deletions += dollars_per_million(process.meter.counts() - before);
            }
            let before = process.meter.counts();
            let report = process.sweep().await.expect("swept");
            // A sweep has the requests of one without streams, and lists once more after its visits.
            let idle = without_streams.meter.counts();
            without_streams.clock.advance_ms(24 * 3_600_000);
            without_streams.sweep().await.expect("swept");
            let fixed = dollars_per_million(without_streams.meter.counts() - idle);
            let list = if report.markers == 0 { 0.0 } else { 5.0 };
            visits += dollars_per_million(process.meter.counts() - before) - fixed - list;
        }
        assert!(
            process.service_list("due/").await.is_empty()
                && process.service_list("catalog/").await.is_empty()
        );
        let [visits, deletions, creations, appends] = [
            visits,
            deletions,
            dollars_per_million(created - began),
            dollars_per_million(appended - created),
        ]
        .map(|dollars| (dollars / f64::from(STREAMS) * 10.0).round() / 10.0);
        println!(
            "creation ${creations}, ten appends ${appends}, visits ${visits}, deletion ${deletions}"
        );
        let is_near = |dollars: f64, expected: f64| (dollars - expected).abs() < 0.05;
        // A stream that is created empty gets a further visit, in case it is never written.
        let visits_max = delete_on_empty_min_age_secs.map_or(17.2, |_| 28.0);
        assert!(visits <= visits_max && is_near(creations, 16.2) && is_near(appends, 50.0));
        assert!(is_near(
            deletions,
            if delete_on_empty_min_age_secs.is_none() {
                10.8
            } else {
                0.0
            }
        ));
    }
}
