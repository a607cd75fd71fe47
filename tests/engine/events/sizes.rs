//! Large events, and events with many tags: what commands load, and the upkeep of their segments.

use std::ops::Range;

use leat::engine;
use leat::store::{Listed, Operation};
use leat::{Condition, Declined, NewEvent, Query};

use crate::helpers::backups::small;
use crate::helpers::cluster::{Cluster, Process, target};
use crate::helpers::fixtures::frozen_store;
use crate::helpers::repair::repair;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;
const HOUR: u64 = 60 * 60 * 1_000;

/// Processes with the memory of the default function.
fn functions() -> Cluster {
    Cluster {
        options: engine::Options::default().with_memory(128 << 20),
        ..Cluster::timed()
    }
}

/// An event with its number as its id, and with tags that no other event has.
fn event(number: u64, tags: u64, data_bytes: u64) -> NewEvent {
    let event = NewEvent::new("a", vec![b'x'; data_bytes as usize]).with_id(number.to_string());
    (0..tags).fold(event, |event, tag| {
        event.with_tag(format!("{:x}", number * 100 + tag))
    })
}

/// The query for the first tag of an event.
fn tag_of(number: u64) -> Query {
    Query::tag(format!("{:x}", number * 100))
}

async fn append(process: &Process, events: Vec<NewEvent>) {
    let appended = process
        .service
        .events()
        .append_events(&target("s"), events, None)
        .await;
    assert!(!appended.expect("answered").expect("accepted").is_repeat);
    process.service.wait_until_idle().await;
}

async fn append_each(process: &Process, numbers: Range<u64>, data_bytes: u64) {
    for number in numbers {
        append(process, vec![event(number, 1, data_bytes)]).await;
    }
}

async fn append_tagged(process: &Process, numbers: Range<u64>, tags: u64) {
    append(
        process,
        numbers.map(|number| event(number, tags, 0)).collect(),
    )
    .await;
}

/// Checks that a condition finds an event by its tag. The append has a new id, so it looks at all positions.
async fn assert_finds(process: &Process, number: u64) {
    let events = vec![NewEvent::new("a", "").with_id("new")];
    let condition = Some(Condition::no_match(tag_of(number)));
    let outcome = process
        .service
        .events()
        .append_events(&target("s"), events, condition)
        .await;
    assert_eq!(
        outcome.expect("decided"),
        Err(Declined::ConditionFailed { position: number })
    );
}

async fn complete(process: &Process) {
    assert!(
        process
            .service
            .events()
            .build_index(&target("s"))
            .await
            .expect("built")
            .is_complete
    );
}

/// The objects of the index whose keys contain a text.
async fn objects(cluster: &Cluster, part: &str) -> Vec<Listed> {
    let all = cluster.process().service_list("index/").await;
    all.into_iter()
        .filter(|listed| listed.key.contains("/events/") && listed.key.contains(part))
        .collect()
}

async fn delete(cluster: &Cluster, part: &str) {
    let objects = objects(cluster, part).await;
    assert!(!objects.is_empty(), "no key has `{part}`");
    for listed in objects {
        cluster.store.delete(&listed.key).await.expect("deleted");
    }
}

/// Bytes that a process has loaded so far. Whole objects count with their current size.
async fn loaded_bytes(cluster: &Cluster, process: &Process) -> u64 {
    let mut bytes = process.faults.range_bytes();
    for (_, key) in process
        .faults
        .log()
        .iter()
        .filter(|(operation, _)| *operation == Operation::Get)
    {
        bytes += cluster
            .store
            .get(key)
            .await
            .expect("readable")
            .map_or(0, |object| object.bytes.len() as u64);
    }
    bytes
}

/// Bytes that a new process loads to find an event.
async fn cold_bytes(cluster: &Cluster, number: u64) -> u64 {
    let process = cluster.process();
    assert_finds(&process, number).await;
    loaded_bytes(cluster, &process).await
}

#[apply(simulated_test!)]
async fn small_events_cost_one_request_for_each_256() {
    let process = functions().process_with_basin().await;
    for first in (0..2_048).step_by(8) {
        append(
            &process,
            (first..first + 8)
                .map(|number| event(number, 3, 1_000))
                .collect(),
        )
        .await;
    }
    let mut requests = process.faults.log();
    requests.retain(|(_, key)| key.contains("/events/"));
    assert_eq!(requests.len(), 8, "{requests:#?}");
}

#[apply(simulated_test!)]
async fn a_command_loads_a_few_mib_however_large_the_newest_events_are() {
    let cluster = functions();
    let writer = cluster.process_with_basin().await;
    // The index page of the first large events then has mostly small ones.
    for first in (0..25_600).step_by(800) {
        append(
            &writer,
            (first..first + 800)
                .map(|number| event(number, 1, 40))
                .collect(),
        )
        .await;
    }
    append_each(&writer, 25_600..25_855, 300 * KIB).await;
    assert_eq!(
        objects(&cluster, "-m").await.len(),
        63,
        "one PUT for four events"
    );
    let reader = cluster.process();
    assert_finds(&reader, 25_700).await;
    assert!(loaded_bytes(&cluster, &reader).await < 2 * MIB);
    assert!(
        reader.faults.log().len() <= 30,
        "{:#?}",
        reader.faults.log()
    );

    // The process that completes the span builds its segment from the fine ones.
    let other = cluster.process();
    append_each(&other, 25_855..25_856, 300 * KIB).await;
    assert!(loaded_bytes(&cluster, &other).await < 2 * MIB);
    // Until that exists, the others use the fine ones, too.
    delete(&cluster, &format!("{:016x}-0-", 25_600)).await;
    assert!(cold_bytes(&cluster, 25_700).await < 3 * MIB);
    complete(&other).await;

    append_each(&other, 25_856..25_887, MIB - 100).await;
    assert!(cold_bytes(&cluster, 25_860).await < 5 * MIB);
    assert_eq!(repair(&cluster).await, "");
    for _ in 0..2 {
        cluster.clock.advance_ms(30 * HOUR);
        assert_eq!(cluster.process().sweep().await.expect("swept").failures, 0);
    }
    assert_eq!(
        objects(&cluster, "-m").await.len(),
        4,
        "those of the 31 newest events"
    );
    assert!(cold_bytes(&cluster, 25_860).await < 5 * MIB);
}

/// An earlier release leaves them so.
#[apply(simulated_test!)]
async fn large_events_without_fine_segments_get_them_from_searches_or_on_request() {
    let cluster = functions();
    append_each(&cluster.process_with_basin().await, 0..70, 600 * KIB).await;
    for is_requested in [false, true] {
        delete(&cluster, "-m").await;
        let process = cluster.process();
        if is_requested {
            complete(&process).await;
        } else {
            assert_finds(&process, 33).await;
            cluster.clock.advance_ms(3_000);
            assert_finds(&process, 33).await;
            process.service.wait_until_idle().await;
        }
        assert!(cold_bytes(&cluster, 33).await < 2 * MIB);
    }
}

#[apply(simulated_test!)]
async fn a_new_id_among_events_with_100_tags_costs_one_block() {
    let cluster = functions();
    let writer = cluster.process_with_basin().await;
    for first in (0..4_096).step_by(512) {
        append_tagged(&writer, first..first + 512, 100).await;
    }
    let [blocks] = &objects(&cluster, ".blocks").await[..] else {
        panic!("one divided segment")
    };
    assert!(
        blocks.size > 2 * MIB,
        "the cache would not take the whole segment"
    );
    let process = cluster.process();
    for number in 5_000..5_020 {
        let before = process.faults.range_bytes();
        append(&process, vec![event(number, 0, 0)]).await;
        assert!(process.faults.range_bytes() - before < 70 * KIB);
    }
    assert_eq!(
        process.faults.count(Operation::Get, "index/"),
        1,
        "the directory"
    );
    assert!(process.faults.count(Operation::GetRange, "index/") <= 20);
    assert!(cold_bytes(&cluster, 4_000).await < 400 * KIB);
    assert_eq!(repair(&cluster).await, "");
}

#[apply(simulated_test!)]
async fn a_merge_reads_a_quarter_of_each_divided_segment_for_each_shard() {
    let cluster = small();
    let writer = cluster.process_with_basin().await;
    for first in (0..32).step_by(8) {
        append_tagged(&writer, first..first + 8, 100).await;
    }
    delete(&cluster, "-2-").await;
    let child_bytes: u64 = objects(&cluster, "-1-000.blocks")
        .await
        .iter()
        .map(|listed| listed.size)
        .sum();
    let process = cluster.process();
    complete(&process).await;
    assert_eq!(process.faults.count(Operation::GetRange, "index/"), 4 * 4);
    assert!((child_bytes..child_bytes * 11 / 10).contains(&process.faults.range_bytes()));
    assert_eq!(repair(&cluster).await, "");

    cluster.clock.advance_ms(30 * HOUR);
    assert_eq!(cluster.process().sweep().await.expect("swept").failures, 0);
    assert_eq!(
        objects(&cluster, "").await.len(),
        4 + 4,
        "the shards and their blocks"
    );
    for number in 0..32 {
        assert_finds(&process, number).await;
    }
}

#[apply(simulated_test!)]
async fn lost_or_damaged_blocks_are_built_again_by_a_search_and_by_a_merge() {
    let cluster = small();
    let writer = cluster.process_with_basin().await;
    append_tagged(&writer, 0..8, 10).await;
    let [listed] = &objects(&cluster, ".blocks").await[..] else {
        panic!("one divided segment")
    };
    let stored = async || {
        cluster
            .store
            .get(&listed.key)
            .await
            .expect("readable")
            .map(|object| object.bytes)
    };
    let intact = stored().await;
    for damaged in [None, Some(vec![0; listed.size as usize])] {
        match damaged {
            None => cluster.store.delete(&listed.key).await.expect("deleted"),
            Some(bytes) => drop(
                cluster
                    .store
                    .put(&listed.key, bytes.into())
                    .await
                    .expect("written"),
            ),
        }
        let process = cluster.process();
        assert_finds(&process, 3).await;
        process.service.wait_until_idle().await;
        assert_eq!(stored().await, intact);
    }
    cluster.store.delete(&listed.key).await.expect("deleted");
    let other = cluster.process();
    // Without an id, the append needs no search.
    let mut events: Vec<_> = (8..32).map(|number| event(number, 10, 0)).collect();
    events[0].id = None;
    append(&other, events).await;
    assert_eq!(stored().await, intact);
    assert_eq!(objects(&cluster, "-2-").await.len(), 4 + 4);
    assert_eq!(repair(&cluster).await, "");
}

#[apply(simulated_test!)]
async fn large_segments_of_an_earlier_release_are_divided_without_reading_records() {
    let cluster = frozen_store("events-7.json", &small()).await;
    assert!(objects(&cluster, ".blocks").await.is_empty());
    let process = cluster.process();
    complete(&process).await;
    assert!(!objects(&cluster, ".blocks").await.is_empty());
    assert_eq!(process.faults.count(Operation::GetRange, "data/"), 0);
    let condition = Some(Condition::no_match(Query::tag("n77")));
    let outcome = cluster
        .process()
        .service
        .events()
        .append_events(&target("s"), vec![event(0, 0, 0)], condition)
        .await;
    assert_eq!(
        outcome.expect("decided"),
        Err(Declined::ConditionFailed { position: 77 })
    );
}

#[apply(simulated_test!)]
async fn the_frozen_example_with_blocks_and_a_fine_segment_is_searched_by_them() {
    let cluster = small();
    let writer = cluster.process_with_basin().await;
    append(
        &writer,
        (0..8).map(|number| event(number, 10, 100)).collect(),
    )
    .await;
    append_each(&writer, 8..9, 2_000).await;
    let cluster = frozen_store("events-7-divided.json", &cluster).await;
    let process = cluster.process();
    let mut reader = process
        .service
        .events()
        .open_reader(&target("s"), tag_of(9).into())
        .await
        .expect("opened");
    let page = reader.read_page(1).await.expect("readable");
    assert!(page.events.is_empty() && !page.has_more);
    assert_eq!(process.faults.count(Operation::GetRange, "data/"), 0);
    for number in 0..9 {
        assert_finds(&process, number).await;
    }
}
