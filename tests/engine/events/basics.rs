//! Events: the index against a scan, its requests, its upkeep, and feeds.

use std::assert_matches;
use std::time::Duration;

use leat::engine;
use leat::service::Denial;
use leat::service::ServiceError as Error;
use leat::store::Operation;
use leat::types::name::ContainerName;
use leat::types::record::Record;
use leat::{Condition, Declined, EventRead, FeedConfig, NewEvent, Query, QueryItem};

use crate::helpers::cluster::{Cluster, Process, SMALL, basin, batch, name, target};
use crate::helpers::fake_store::Fault;
use crate::helpers::feeds::weekly_feed;
use crate::helpers::fixtures::frozen_store;
use crate::helpers::objects::manifests;
use crate::helpers::requests::read;

const HOUR: u64 = 60 * 60 * 1_000;

fn small() -> Cluster {
    Cluster {
        options: engine::Options {
            manifest_limits: SMALL,
            ..engine::Options::default()
        },
        ..Cluster::timed()
    }
}

fn event(tag: impl Into<String>) -> NewEvent {
    NewEvent::new("changed", "{}").with_tag(tag)
}

/// Appends one event for each of these numbers, in large batches. Each has its number as its tag.
async fn fill(process: &Process, numbers: std::ops::Range<u64>) {
    for batch in numbers.collect::<Vec<_>>().chunks(1_000) {
        let events = batch.iter().map(|n| event(format!("n{n}"))).collect();
        process
            .service
            .events()
            .append_events(&target("s"), events, None)
            .await
            .expect("appended")
            .expect("accepted");
    }
    process.service.wait_until_idle().await;
}

async fn positions(process: &Process, query: impl Into<EventRead>) -> Vec<u64> {
    read(process, "s", query, 1_000)
        .await
        .expect("readable")
        .iter()
        .map(|event| event.position)
        .collect()
}

async fn segments(process: &Process) -> Vec<String> {
    process
        .service_list("index/")
        .await
        .into_iter()
        .filter_map(|listed| Some(listed.key.split_once("/events/")?.1[33..].to_owned()))
        .collect()
}

fn requests_during(process: &Process, before: usize) -> Vec<(Operation, String)> {
    process.faults.log().split_off(before)
}

#[apply(simulated_test!)]
async fn searches_with_the_index_equal_a_scan() {
    for (seed, cluster, count) in [
        (1, small(), 700),
        (2, small(), 150),
        (3, Cluster::timed(), 6_000),
    ] {
        let mut random = fastrand::Rng::with_seed(seed);
        let process = cluster.process_with_basin().await;
        // Some tags are on half of the events, and most on a few.
        let tag = |random: &mut fastrand::Rng| {
            let tags = [2, 20, 2_000][random.usize(..3)];
            format!("t{}", random.u32(..tags))
        };
        let mut all: Vec<NewEvent> = Vec::new();
        while all.len() < count {
            let events: Vec<_> = (0..random.usize(1..count / 20))
                .map(|_| {
                    let event = NewEvent::new(
                        format!("y{}", random.u8(..4)),
                        "x".repeat(random.usize(..400)),
                    );
                    (0..random.u8(..4)).fold(event, |event, _| event.with_tag(tag(&mut random)))
                })
                .collect();
            all.extend(events.clone());
            process
                .service
                .events()
                .append_events(&target("s"), events, None)
                .await
                .expect("appended")
                .expect("accepted");
        }
        process.service.wait_until_idle().await;
        let reader = cluster.process();
        for _ in 0..60 {
            let query: Query = (0..random.u8(..3))
                .map(|_| {
                    let item = (0..random.u8(..3)).fold(QueryItem::default(), |item, _| {
                        item.with_tag(tag(&mut random))
                    });
                    (0..random.u8(..3)).fold(item, |item, _| {
                        item.with_type(format!("y{}", random.u8(..5)))
                    })
                })
                .collect();
            let [after, before] =
                [(); 2].map(|()| random.bool().then(|| random.u64(..count as u64 + 50)));
            let matches = |event: &NewEvent| {
                let item = |item: &QueryItem| {
                    item.tags.iter().all(|tag| event.tags.contains(tag))
                        && (item.types.is_empty() || item.types.contains(&event.event_type))
                };
                query.items().is_empty() || query.items().iter().any(item)
            };
            let is_within = |position: &u64| {
                after.is_none_or(|after| *position > after)
                    && before.is_none_or(|before| *position < before)
            };
            let mut expected: Vec<_> = (0..)
                .zip(&all)
                .filter(|(position, event)| is_within(position) && matches(event))
                .map(|(position, event)| (position, event.data.clone()))
                .collect();
            let mut request = EventRead::from(query.clone()).after(after).before(before);
            if random.bool() {
                request = request.backwards();
                expected.reverse();
            }
            let found = read(
                &reader,
                "s",
                request.clone(),
                [count / 30, 1_000][random.usize(..2)],
            )
            .await;
            if after.is_some_and(|after| after >= all.len() as u64) {
                assert!(
                    matches!(found, Err(Error::Invalid(_))),
                    "seed {seed}: {request:?}"
                );
                continue;
            }
            let found = found.expect("readable");
            assert!(
                found
                    .into_iter()
                    .map(|event| (event.position, event.data))
                    .eq(expected),
                "seed {seed}: {request:?}"
            );
        }
    }
}

#[apply(simulated_test!)]
async fn a_search_needs_few_requests_and_a_stream_without_an_index_none() {
    let cluster = Cluster::timed();
    let writer = cluster.process_with_basin().await;
    let records = (0..600)
        .map(|n| Record::new("").with_header("tag", format!("n{n}")))
        .collect();
    writer
        .append_input("plain", batch(records))
        .await
        .expect("appended");
    assert_eq!(
        read(&writer, "plain", Query::tag("n7"), 9)
            .await
            .expect("scanned")
            .len(),
        1
    );
    writer.service.wait_until_idle().await;
    assert!(
        !writer
            .faults
            .log()
            .iter()
            .any(|(_, key)| key.contains("/events/"))
    );

    fill(&writer, 0..70_000).await;
    let reader = cluster.process();
    assert_eq!(positions(&reader, Query::tag("n7")).await, [7]);
    // The basin, the manifest, three segments, a page, the chunk of the event, and that of the newest records.
    assert!(reader.faults.log().len() <= 8, "{:#?}", reader.faults.log());
    let before = reader.faults.log().len();
    for n in 0..100 {
        assert!(
            positions(&reader, Query::tag(format!("unknown{n}")))
                .await
                .is_empty()
        );
    }
    // One for the end of the stream each time, and the other three shards.
    assert_eq!(requests_during(&reader, before).len(), 103);

    let before = writer.faults.log().len();
    let condition = Some(Condition::no_match(Query::tag("new")));
    let appended = writer
        .service
        .events()
        .append_events(&target("s"), vec![event("new").with_id("1")], condition)
        .await;
    assert_eq!(appended.expect("appended").expect("accepted").first, 70_000);
    assert!(
        matches!(
            &requests_during(&writer, before)[..],
            [(Operation::Replace, _)]
        ),
        "only the commit"
    );
}

#[apply(simulated_test!)]
async fn a_page_for_popular_tags_reads_a_small_part_of_the_stream() {
    let cluster = Cluster::timed();
    let writer = cluster.process_with_basin().await;
    for _ in 0..40 {
        let records = (0..512)
            .map(|n| Record::new("x".repeat(80)).with_header("tag", ["even", "odd"][n % 2]));
        writer
            .append_input("s", batch(records.collect()))
            .await
            .expect("appended");
    }
    // The events of the first page on a slow store, whether more follow, and the chunks that it has read.
    let first_page = async |item: QueryItem| {
        let process = cluster.process();
        process.faults.inject(
            Operation::GetRange,
            "data/",
            usize::MAX,
            Fault::Delay(Duration::from_millis(600)),
        );
        let mut reader = process
            .service
            .events()
            .open_reader(&target("s"), Query::from(item).into())
            .await
            .expect("opened");
        let page = reader.read_page(100).await.expect("readable");
        (
            page.events.len(),
            page.has_more,
            process.faults.count(Operation::GetRange, "data/"),
        )
    };
    let half = QueryItem::tag("odd");
    let both = QueryItem::tag("odd").with_tag("even");
    assert_eq!(first_page(half.clone()).await, (100, true, 2));
    assert_eq!(
        first_page(both.clone()).await,
        (0, true, 6),
        "a scan ends its page after a second"
    );
    assert!(
        writer
            .service
            .events()
            .build_index(&target("s"))
            .await
            .expect("built")
            .is_complete
    );
    assert_eq!(first_page(half).await, (100, true, 1));
    assert_eq!(first_page(both).await, (0, false, 0));
}

#[apply(simulated_test!)]
async fn a_read_with_a_maximum_age_needs_no_request_until_that_has_passed() {
    let cluster = Cluster::timed();
    let writer = cluster.process_with_basin().await;
    let reader = cluster.process();
    let recent = || EventRead::from(Query::all()).with_max_age(Duration::from_secs(1));
    fill(&writer, 0..1).await;
    assert_eq!(positions(&reader, recent()).await, [0]);
    fill(&writer, 1..2).await;
    let before = reader.faults.log().len();
    assert_eq!(
        (
            positions(&reader, recent()).await,
            requests_during(&reader, before)
        ),
        (vec![0], Vec::new())
    );
    // The monotonic clock of a frozen function may stand still.
    cluster.clock.advance_ms(1_000);
    assert_eq!(positions(&reader, recent()).await, [0, 1]);
    fill(&writer, 2..4).await;
    assert_eq!(
        positions(&reader, recent().after(2)).await,
        [3],
        "the caller knows a later position"
    );
}

#[apply(simulated_test!)]
async fn the_sweeper_indexes_older_records_and_removes_merged_segments_after_an_hour() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    for n in 0..41 {
        process
            .append_input(
                "s",
                batch(vec![Record::new("").with_header("tag", format!("n{n}"))]),
            )
            .await
            .expect("appended");
    }
    fill(&process, 41..42).await;
    assert_eq!(segments(&process).await, ["small/0000000000000028-0-000"]);
    cluster.clock.advance_ms(HOUR / 2);
    assert_eq!(cluster.process().sweep().await.expect("swept").failures, 0);
    assert_eq!(segments(&process).await.len(), 4 + 4 + 2);
    cluster.clock.advance_ms(3 * HOUR);
    assert_eq!(cluster.process().sweep().await.expect("swept").failures, 0);
    let shards = (0..4).map(|shard| format!("large/0000000000000000-2-00{shard}"));
    let rest = [
        "large/0000000000000020-1-000",
        "small/0000000000000028-0-000",
    ]
    .map(str::to_owned);
    assert_eq!(
        segments(&process).await,
        shards.chain(rest).collect::<Vec<_>>()
    );
    assert_eq!(
        positions(
            &cluster.process(),
            Query::tag("n5").or(QueryItem::tag("n41"))
        )
        .await,
        [5, 41]
    );

    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    cluster.clock.advance_ms(HOUR);
    cluster.process().sweep().await.expect("swept");
    assert_eq!(segments(&process).await, [""; 0]);
}

#[apply(simulated_test!)]
async fn a_search_has_damaged_and_missing_segments_built_again() {
    let cluster = small();
    let writer = cluster.process_with_basin().await;
    fill(&writer, 0..8).await;
    let mut listed = writer.service_list("index/").await;
    listed.retain(|listed| listed.key.contains("/events/"));
    let [listed] = &listed[..] else {
        panic!("one segment")
    };
    let stored = async || {
        cluster
            .store
            .get(&listed.key)
            .await
            .expect("readable")
            .map(|object| object.bytes)
    };
    let whole = stored().await;
    for is_missing in [false, true] {
        match is_missing {
            true => cluster.store.delete(&listed.key).await.expect("deleted"),
            false => drop(
                cluster
                    .store
                    .put(&listed.key, "damaged".into())
                    .await
                    .expect("written"),
            ),
        }
        let reader = cluster.process();
        // A segment that is missing for the first time may still be on its way.
        for _ in 0..=u8::from(is_missing) {
            assert_eq!(positions(&reader, Query::tag("n3")).await, [3]);
            cluster.clock.advance_ms(3_000);
        }
        reader.service.wait_until_idle().await;
        assert_eq!(stored().await, whole);
    }
}

/// The segment that the sweeper builds lacks the match, so nothing tells the writer that its version is old.
#[apply(simulated_test!)]
async fn a_condition_does_not_pass_over_events_that_were_removed_after_its_version() {
    let cluster = small();
    let writer = cluster.process_with_basin().await;
    let other = cluster.process();
    for n in 0..8 {
        let record = Record::new("x".repeat(2_000)).with_header("tag", format!("n{n}"));
        other
            .append_input("s", batch(vec![record]))
            .await
            .expect("appended");
    }
    fill(&writer, 8..9).await;
    let trim = Record::new(4u64.to_be_bytes().to_vec()).with_header("", "trim");
    other
        .append_input("s", batch(vec![trim]))
        .await
        .expect("appended");
    cluster.clock.advance_ms(HOUR / 2);
    other.sweep().await.expect("swept");
    let condition = Some(Condition::no_match(Query::tag("n1")));
    let outcome = writer
        .service
        .events()
        .append_events(&target("s"), vec![event("n1")], condition)
        .await;
    assert_eq!(
        outcome.expect("decided"),
        Err(Declined::EventsGone { oldest: 4 })
    );
}

#[apply(simulated_test!)]
async fn large_records_are_indexed_in_smaller_steps() {
    let process = Cluster::timed().process_with_basin().await;
    for _ in 0..64 {
        process
            .append_input("s", batch(vec![Record::new(vec![0; 40_000]); 16]))
            .await
            .expect("appended");
    }
    assert!(
        process
            .service
            .events()
            .build_index(&target("s"))
            .await
            .expect("indexed")
            .is_complete
    );
    assert_eq!(segments(&process).await.len(), 4 + 1);
}

#[apply(simulated_test!)]
async fn a_read_in_the_history_of_a_deleted_stream_fails() {
    let process = Cluster::timed().process_with_basin().await;
    fill(&process, 0..1).await;
    let mut reader = process
        .service
        .events()
        .open_reader(&target("s"), EventRead::default())
        .await
        .expect("opened");
    let resumed =
        EventRead::default().in_history(reader.read_page(1).await.expect("readable").history);
    assert_eq!(positions(&process, resumed.clone()).await, [0]);
    process
        .service
        .streams()
        .delete_stream(&basin(), &name("s"))
        .await
        .expect("deleted");
    assert!(read(&process, "s", resumed.clone(), 1).await.is_err());
    fill(&process, 0..1).await;
    assert!(
        read(&process, "s", resumed, 1)
            .await
            .is_err_and(|error| error.to_string().contains("another `history`"))
    );
}

#[apply(simulated_test!)]
async fn of_equal_appends_in_one_commit_one_is_stored_and_the_others_learn_why_not() {
    let process = Cluster::timed().process_with_basin().await;
    fill(&process, 0..1).await;
    let append = async |id: &str| {
        let condition = Some(Condition::no_match(Query::tag("seat")));
        let appended = process
            .service
            .events()
            .append_events(&target("s"), vec![event("seat").with_id(id)], condition)
            .await;
        appended
            .expect("decided")
            .map(|appended| (appended.first, appended.is_repeat))
    };
    process.faults.hold(Operation::Replace, "manifest/");
    let release = async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        process.faults.release();
    };
    let (_, a, again, b, ()) = tokio::join!(
        process.append("s", &["first"]),
        append("a"),
        append("a"),
        append("b"),
        release
    );
    assert_eq!(
        [a, again, b],
        [
            Ok((2, false)),
            Ok((2, true)),
            Err(Declined::ConditionFailed { position: 2 })
        ]
    );
}

#[apply(simulated_test!)]
async fn many_first_appends_at_once_create_the_stream_and_its_index_together() {
    let process = Cluster::timed().process_with_basin().await;
    let began = tokio::time::Instant::now();
    let append = async |number: u64| {
        let tag = format!("n{number}");
        let condition = Some(Condition::no_match(Query::tag(&tag)));
        let appended = process
            .service
            .events()
            .append_events(&target("s"), vec![event(tag)], condition)
            .await;
        appended.expect("decided").expect("accepted").first
    };
    let mut positions = futures::future::join_all((0..500).map(append)).await;
    positions.sort_unstable();
    assert_eq!(positions, (0..500).collect::<Vec<_>>());
    assert!(
        began.elapsed() < Duration::from_secs(1),
        "{:?} of simulated time",
        began.elapsed()
    );
}

#[apply(simulated_test!)]
async fn a_feed_takes_queries_also_for_references_and_for_one_stream() {
    for bodies in [true, false] {
        let process = small().process_with_basin().await;
        let config = FeedConfig {
            bodies,
            ..weekly_feed()
        };
        process
            .service
            .feeds()
            .setup()
            .enable_feed(&ContainerName::Basin(basin()), &config)
            .await
            .expect("enabled");
        let status = process
            .service
            .events()
            .build_index(&target("$all"))
            .await
            .expect("indexed");
        assert!(status.is_complete);
        process
            .append("a", &["without headers"])
            .await
            .expect("appended");
        for n in 0..20 {
            let stream = target(["a", "b"][n % 2]);
            process
                .service
                .events()
                .append_events(&stream, vec![event(format!("n{}", n % 5))], None)
                .await
                .expect("appended")
                .expect("accepted");
            process.clock.advance_ms(5);
        }
        let streams = async |item: QueryItem| {
            let events = read(&process, "$all", item, 3).await.expect("readable");
            assert!(events.iter().all(|event| event.data.is_empty() != bodies
                && event.event_type.as_deref() == Some("changed")));
            events
                .into_iter()
                .map(|event| event.stream.expect("named"))
                .collect::<Vec<_>>()
        };
        assert_eq!(streams(QueryItem::tag("n0")).await, ["a", "b", "a", "b"]);
        assert_eq!(
            streams(QueryItem::tag("n0").with_stream("b")).await,
            ["b", "b"]
        );
        let status = process
            .service
            .events()
            .build_index(&target("$all"))
            .await
            .expect("indexed");
        assert_eq!(status.last_bare_reference, (!bodies).then_some(1));
        let refused = process
            .service
            .events()
            .append_events(&target("$all"), vec![event("x")], None)
            .await;
        assert_matches!(refused, Err(Error::Denied(Denial::ReadOnly(_))));
    }
}

/// Another hash function or layout would make searches miss the events of existing segments.
#[apply(simulated_test!)]
async fn the_frozen_example_of_an_indexed_stream_is_searched_by_its_segments() {
    let cluster = small();
    let process = cluster.process_with_basin().await;
    let events = (0..130)
        .map(|n| {
            event("all")
                .with_tag(format!("n{n}"))
                .with_id(format!("id{n}"))
        })
        .collect();
    process
        .service
        .events()
        .append_events(&target("s"), events, None)
        .await
        .expect("appended")
        .expect("accepted");
    process.service.wait_until_idle().await;
    let cluster = frozen_store("events-7.json", &cluster).await;
    let process = cluster.process();
    assert!(positions(&process, Query::tag("unknown")).await.is_empty());
    assert_eq!(
        process.faults.log().len(),
        4,
        "the basin, the manifest and two segments, but no records"
    );
    assert_eq!(
        positions(&process, QueryItem::tag("n77").with_type("changed")).await,
        [77]
    );
    assert_eq!(positions(&process, Query::tag("all")).await.len(), 130);
    let ninth = event("all").with_tag("n9").with_id("id9");
    let repeated = process
        .service
        .events()
        .append_events(&target("s"), vec![ninth], None)
        .await;
    assert_eq!(
        repeated
            .expect("decided")
            .map(|appended| (appended.first, appended.is_repeat)),
        Ok((9, true))
    );
}

#[apply(simulated_test!)]
async fn a_read_of_an_old_version_notices_that_its_segments_lack_trimmed_events() {
    let cluster = small();
    let writer = cluster.process_with_basin().await;
    for first in (0..200).step_by(5) {
        fill(&writer, first..first + 5).await;
    }
    let frozen = cluster.process();
    let continued = EventRead::from(Query::tag("n10")).after(5);
    let mut reader = frozen
        .service
        .events()
        .open_reader(&target("s"), continued)
        .await
        .expect("opened");

    let trim = Record::new(120u64.to_be_bytes().to_vec()).with_header("", "trim");
    writer
        .append_input("s", batch(vec![trim]))
        .await
        .expect("trimmed");
    cluster.clock.advance_ms(30 * HOUR);
    cluster.process().sweep().await.expect("swept");
    assert!(manifests(&cluster).await[0].first_held() > 10);
    // The segments are built again, from the records that are left.
    for listed in writer.service_list("index/").await {
        if listed.key.contains("/events/") {
            cluster.store.delete(&listed.key).await.expect("deleted");
        }
    }
    let builder = cluster.process();
    builder
        .service
        .events()
        .build_index(&target("s"))
        .await
        .expect("built");

    let error = reader.read_page(10).await.expect_err("event 10 is gone");
    assert!(error.to_string().contains("before position 120"), "{error}");
}
