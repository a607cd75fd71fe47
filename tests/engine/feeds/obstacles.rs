//! One stream that is unavailable, damaged or lost must not hide the others from their feed.

use std::assert_matches;
use std::time::Duration;

use leat::service::ServiceError as Error;
use leat::store::Operation;
use leat::types::config::{StorageClass, StreamConfigLayer};
use leat::types::record::{ReadLimits, ReadRequest, ReadStart};
use leat::types::time::monotonic;
use metrics_exporter_prometheus::PrometheusBuilder;
use tokio::time::sleep;

use crate::helpers::cluster::ReadOnce;
use crate::helpers::cluster::{Process, basin, from_seq, name, target};
use crate::helpers::fake_store::Fault;
use crate::helpers::feed_races::{
    MARKERS, QUIET, SECOND, append, collect, delete, servers, ticking, writer,
};
use crate::helpers::feeds::{events, weekly_feed, with_feed};
use crate::helpers::journals::{append_to_all, streams, with_journal};
use crate::helpers::objects::manifest_key;

const ALWAYS: usize = usize::MAX;
/// Longer than a marker waits for its commit, and than the longest pause after damage.
const LONG: Duration = Duration::from_secs(90);

/// The number of events in a batch, and whether it reaches the end.
async fn read(process: &Process, request: ReadRequest) -> (usize, bool) {
    let batch = process
        .service
        .read_once(&target("$all"), request)
        .await
        .expect("stored events are readable");
    (batch.records.len(), batch.tail.is_some())
}

async fn why_no_tail(process: &Process) -> String {
    process
        .tail("$all")
        .await
        .expect_err("the feed is blocked")
        .to_string()
}

/// Requests that a call sends, with the work that it leaves.
async fn requests(process: &Process, call: impl Future) -> usize {
    let before = process.faults.log().len();
    call.await;
    sleep(Duration::from_millis(100)).await;
    process.faults.log().len() - before
}

#[apply(simulated_test!)]
async fn stored_events_are_read_while_the_express_store_is_down() {
    for fault in [Fault::Unavailable, Fault::Hang] {
        let recorder = PrometheusBuilder::new().build_recorder();
        let _recording = metrics::set_default_local_recorder(&recorder);
        let process = with_feed(&ticking().with_express(), &weekly_feed()).await;
        let standard = StreamConfigLayer {
            storage_class: Some(StorageClass::Standard),
            ..StreamConfigLayer::default()
        };
        process
            .service
            .streams()
            .create_stream(&basin(), &name("order"), standard, None)
            .await
            .unwrap();
        append(&process, "clicks").await;
        assert_eq!(collect(&process).await, 3);
        append(&process, "clicks").await;
        process
            .faults
            .inject(Operation::Get, "express/", ALWAYS, fault);
        append(&process, "order").await;

        let by_time = ReadRequest {
            start: ReadStart::Timestamp(0),
            ..from_seq(0)
        };
        assert_eq!(
            [
                read(&process, from_seq(0)).await,
                read(&process, by_time).await
            ],
            [(3, false); 2]
        );
        let why = why_no_tail(&process).await;
        assert!(
            why.contains("stream `clicks`")
                && why.contains("express store")
                && why.contains("leat recover"),
            "{why}"
        );
        assert_eq!(
            process
                .service
                .details()
                .describe_stream(&basin(), &name("$all"))
                .await
                .unwrap()
                .details
                .tail
                .seq_num,
            3
        );
        let series = r#"leat_feed_obstacles{container="test-basin",stream="clicks",remedy="wait_or_recover"}"#;
        assert!(
            recorder
                .handle()
                .render()
                .contains(&format!("{series} 1\n"))
        );
        // The failure is known now.
        let start = monotonic();
        assert_eq!(
            (read(&process, from_seq(1)).await, monotonic()),
            ((2, false), start)
        );

        process.faults.heal();
        sleep(5 * SECOND).await;
        assert_eq!(
            events(&process).await[3..],
            ["record clicks 1", "record order 0"]
        );
        assert!(
            recorder
                .handle()
                .render()
                .contains(&format!("{series} 0\n"))
        );
    }
}

#[apply(simulated_test!)]
async fn a_refused_object_blocks_new_events_only_and_is_the_only_one_that_is_tried_again() {
    for (operation, prefix, subject) in [
        (Operation::Get, None, "stream `large`"),
        (Operation::GetRange, Some("data/"), "stream `large`"),
        (Operation::List, Some(MARKERS), "no new events: "),
    ] {
        let cluster = ticking();
        let process = writer(&cluster).await;
        let reader = cluster.process();
        assert_eq!(collect(&process).await, 2);
        process
            .append("large", &[&"x".repeat(100_000)])
            .await
            .unwrap();
        append_to_all(&process, &streams(50), "x").await;
        let key = manifest_key(&process, "large").await;
        reader
            .faults
            .inject(operation, prefix.unwrap_or(&key), ALWAYS, Fault::Refused);

        assert_eq!(read(&reader, from_seq(0)).await, (2, false));
        let why = why_no_tail(&reader).await;
        assert!(why.contains(subject) && why.contains("refuses"), "{why}");
        assert!(requests(&reader, why_no_tail(&reader)).await <= 8);
        reader.faults.heal();
        assert_eq!(
            events(&reader).await[2..4],
            ["created large 0", "record large 0"]
        );
    }
}

#[apply(simulated_test!)]
async fn a_read_that_stored_events_fill_does_not_collect() {
    let cluster = ticking();
    let process = writer(&cluster).await;
    for _ in 0..3 {
        process.append("a", &[&"x".repeat(600_000)]).await.unwrap();
    }
    assert_eq!(collect(&process).await, 5);
    append(&process, "b").await;
    let reader = cluster.process();
    let all = ReadLimits::default();
    let limited = [
        (
            ReadLimits {
                count: Some(1),
                ..all
            },
            1,
        ),
        (
            ReadLimits {
                bytes: Some(1_000),
                ..all
            },
            2,
        ),
        (all, 3),
    ];
    for (limits, expected) in limited {
        assert_eq!(
            read(
                &reader,
                ReadRequest {
                    limits,
                    wait_secs: Some(0),
                    ..from_seq(0)
                }
            )
            .await,
            (expected, false)
        );
    }
    assert_eq!(reader.faults.count(Operation::List, MARKERS), 0);
    assert_eq!(read(&reader, from_seq(4)).await, (3, true));
}

#[apply(simulated_test!)]
async fn only_the_damaged_stream_of_a_journal_is_tried_again_and_ever_less_often() {
    let cluster = ticking();
    with_feed(&cluster, &weekly_feed()).await;
    let names = streams(100);
    let reader = cluster.process();
    let server = with_journal(&servers(&cluster), &names).await;
    sleep(QUIET).await;
    collect(&server).await;
    sleep(SECOND).await;
    append(&server, "s0").await;
    append_to_all(&server, &names[1..], "x").await;
    server.service.close_journal().await;
    let key = manifest_key(&server, "s0").await;
    let intact = cluster.store.get(&key).await.unwrap().unwrap().bytes;
    cluster.store.put(&key, "damaged".into()).await.unwrap();

    let end = collect(&reader).await;
    assert_eq!(end, 100 * 5 - 1);
    sleep(SECOND).await;
    let before = reader.faults.count(Operation::Get, &key);
    for _ in 0..120 {
        assert!(requests(&reader, collect(&reader)).await <= 8);
        sleep(SECOND).await;
    }
    assert!((4..=10).contains(&(reader.faults.count(Operation::Get, &key) - before)));
    // The checkpoint tells a new process the same.
    assert_eq!(reader.sweep().await.unwrap().failures, 1);
    let fresh = cluster.process();
    assert!(requests(&fresh, collect(&fresh)).await <= 20);

    cluster.store.put(&key, intact).await.unwrap();
    sleep(LONG).await;
    assert_eq!(events(&reader).await[end as usize..], ["record s0 3"]);
}

#[apply(simulated_test!)]
async fn a_stream_that_is_created_in_the_place_of_a_damaged_one_does_not_wait_for_a_pause() {
    let cluster = ticking();
    let process = writer(&cluster).await;
    let reader = cluster.process();
    cluster
        .store
        .put(&manifest_key(&process, "a").await, "damaged".into())
        .await
        .unwrap();
    for _ in 0..5 {
        sleep(LONG).await;
        assert_eq!(collect(&reader).await, 0);
    }
    let operator = cluster.process();
    delete(&operator, "a").await;
    append(&operator, "a").await;
    assert_eq!(events(&reader).await, ["created a 0", "record a 0"]);
}

/// How the feed is led to a stream whose manifest is lost.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Lead {
    MarkerOfCreation,
    LaterMarker,
    Journal,
}

#[apply(simulated_test!)]
async fn the_feed_waits_for_a_lost_manifest_and_writes_nothing_in_its_place() {
    for lead in [Lead::MarkerOfCreation, Lead::LaterMarker, Lead::Journal] {
        let cluster = ticking();
        let mut process = with_feed(&cluster, &weekly_feed()).await;
        // Only its chunk tells a new stream from an interrupted creation.
        let bytes = if lead == Lead::MarkerOfCreation {
            100_000
        } else {
            1
        };
        process.append("a", &[&"x".repeat(bytes)]).await.unwrap();
        if lead == Lead::Journal {
            process = with_journal(&servers(&cluster), &["a".to_owned()]).await;
        }
        if lead != Lead::MarkerOfCreation {
            sleep(QUIET).await;
            collect(&process).await;
            sleep(SECOND).await;
        }
        append(&process, "a").await;
        let tail = process.tail("a").await.unwrap();
        let key = manifest_key(&process, "a").await;
        process.service.close_journal().await;
        let lost = cluster.store.get(&key).await.unwrap().unwrap().bytes;
        cluster.store.delete(&key).await.unwrap();

        let reader = cluster.process();
        for _ in 0..3 {
            sleep(LONG).await;
            collect(&reader).await;
        }
        // Later, its records have expired, so the sweeper visits the stream.
        for days in [0, 20] {
            sleep(Duration::from_secs(days * 86_400)).await;
            assert!(
                cluster.process().sweep().await.unwrap().failures >= 1,
                "{lead:?}"
            );
        }
        assert!(cluster.store.get(&key).await.unwrap().is_none(), "{lead:?}");
        cluster.store.put(&key, lost).await.unwrap();
        assert_eq!(
            events(&cluster.process()).await.last(),
            Some(&format!("record a {}", tail - 1)),
            "{lead:?}"
        );
    }
}

#[apply(simulated_test!)]
async fn the_marker_of_a_lost_stream_goes_without_commits_once_its_name_is_in_use_again() {
    let cluster = ticking();
    let process = writer(&cluster).await;
    for _ in 0..20 {
        append(&process, "a").await;
    }
    sleep(QUIET).await;
    collect(&process).await;
    sleep(SECOND).await;
    append(&process, "a").await;
    let key = manifest_key(&process, "a").await;
    cluster.store.delete(&key).await.unwrap();
    append(&cluster.process(), "a").await;
    let reader = cluster.process();
    for _ in 0..3 {
        sleep(LONG).await;
        collect(&reader).await;
    }
    assert!(reader.service_list(MARKERS).await.is_empty());
    // It saves the position.
    assert_eq!(reader.faults.count(Operation::Replace, &key), 1);
}

#[apply(simulated_test!)]
async fn damaged_events_stop_collecting_only_if_they_follow_the_checkpoint() {
    for has_checkpoint in [false, true] {
        let cluster = ticking();
        let process = writer(&cluster).await;
        let reader = cluster.process();
        assert_eq!(collect(&reader).await, 2);
        process.append("a", &[&"x".repeat(100_000)]).await.unwrap();
        let before = process.service_list("data/").await;
        collect(&process).await;
        let mut chunks = process.service_list("data/").await;
        chunks.retain(|chunk| !before.contains(chunk));
        append(&process, "a").await;
        assert_eq!(collect(&process).await, 4);
        if has_checkpoint {
            process.sweep().await.unwrap();
        }
        for chunk in chunks {
            cluster
                .store
                .put(&chunk.key, "damaged".into())
                .await
                .unwrap();
        }
        append(&process, "a").await;
        if has_checkpoint {
            assert_eq!(read(&reader, from_seq(3)).await, (2, true));
        } else {
            assert_eq!(read(&reader, from_seq(3)).await, (1, false));
            let failed = reader.tail("$all").await;
            assert_matches!(
                &failed,
                Err(Error::Storage { message, .. }) if message.contains("leat repair")
            );
        }
    }
}
