//! The reads of a command on a long stream: round trips of a cold process, and bytes of a warm one.

use std::time::Duration;

use leat::store::Operation;
use leat::types::time::monotonic;
use leat::{NewEvent, engine};
use serde_json::{Value, json};

use crate::helpers::cluster::{Cluster, Process, target};
use crate::helpers::fake_store::Faulty;
use crate::helpers::fake_store::latencies::STANDARD;
use crate::helpers::requests::call_path;

/// They need an index page and the first shards. The last 200 have no segment, and lie in a chunk.
const EVENTS: u64 = 65_536 + 200;
const CUSTOMERS: u64 = 16_000;
const GET_MS: u32 = 100;

fn customers_of(position: u64) -> [u64; 4] {
    [0, 1, 2, 3].map(|n| (position + n * 4_000) % CUSTOMERS)
}

fn event(position: u64) -> NewEvent {
    let event = match position {
        7 => NewEvent::new("registered", "{}"),
        65_536.. => NewEvent::new("ordered", "x".repeat(200)).with_tag(format!("order:{position}")),
        _ => NewEvent::new("paid", "{}"),
    };
    let tags = customers_of(position).map(|customer| format!("c{customer}"));
    tags.into_iter().fold(event, NewEvent::with_tag)
}

async fn long_stream() -> Cluster {
    let cluster = Cluster::timed();
    let writer = cluster.process_with_basin().await;
    for first in (0..EVENTS).step_by(1_000) {
        let events = (first..EVENTS.min(first + 1_000)).map(event).collect();
        let appended = writer
            .service
            .events()
            .append_events(&target("s"), events, None)
            .await;
        appended.expect("answered").expect("stored");
    }
    writer.service.wait_until_idle().await;
    cluster
}

async fn read(process: &Process, body: Value) -> Value {
    let (status, answer) = call_path(process, "POST", "s/events/query", &body).await;
    assert_eq!(status, 200, "{answer}");
    answer
}

fn new_slow_process(cluster: &Cluster) -> Process {
    let class = STANDARD.with_get_ms(GET_MS.into());
    let slow = Cluster {
        store: Faulty::over(cluster.store.clone())
            .with_latencies(class, Duration::ZERO)
            .into_store(),
        clock: cluster.clock.clone(),
        options: cluster.options.clone(),
    };
    slow.process()
}

/// The answer of a new process, and its round trips. It must not request an object twice.
async fn read_cold(cluster: &Cluster, body: Value) -> (Value, u128) {
    let process = new_slow_process(cluster);
    let began = monotonic();
    let answer = read(&process, body).await;
    let trips = (monotonic() - began).as_millis() / u128::from(GET_MS);
    for (operation, key) in process.faults.log() {
        assert_eq!(process.faults.count(operation, &key), 1, "{key}");
    }
    (answer, trips)
}

/// Reads the events of a customer, and compares them with those that were appended.
async fn check_customer(process: &Process, customer: u64) {
    let page = read(
        process,
        json!({"query": [{"tags": [format!("c{customer}")]}]}),
    )
    .await;
    let events = page["events"].as_array().expect("a page");
    let found: Vec<_> = events
        .iter()
        .map(|event| event["position"].clone())
        .collect();
    let expected: Vec<_> = (customer % 4_000..EVENTS).step_by(4_000).collect();
    assert_eq!(found, expected);
}

/// The checks share their stream, which takes seconds to write.
#[apply(simulated_test!)]
async fn the_reads_of_commands_need_few_trips_and_bytes() {
    let cluster = long_stream().await;
    check_cold_trips(&cluster).await;
    check_index_beyond_cache(cluster).await;
}

async fn check_cold_trips(cluster: &Cluster) {
    let (page, trips) = read_cold(cluster, json!({"query": [{"tags": ["order:65600"]}]})).await;
    assert_eq!(page["events"][0]["position"], 65_600);
    assert_eq!(
        trips, 3,
        "basin, manifest, and a shard beside the newest chunk"
    );

    let buyer = json!([{"types": ["registered", "cancelled"], "tags": ["c7", "c4007"]}]);
    let (page, trips) = read_cold(cluster, json!({"query": buyer})).await;
    assert_eq!(page["events"][0]["position"], 7);
    assert_eq!(
        trips, 4,
        "basin, manifest, all shards beside the index page, and a chunk"
    );

    let reads = json!([{"query": [{"tags": ["command:1"]}]}, {"query": buyer, "state": "absent"}]);
    let (answer, trips) = read_cold(cluster, json!({"reads": reads})).await;
    assert_eq!(answer["pages"][1], page);
    assert_eq!(trips, 4, "neither a state nor another read adds a trip");

    let state = json!({"name": "saved", "query": buyer, "position": page["head"], "edition": page["edition"], "data": 1});
    assert_eq!(
        call_path(&cluster.process(), "PUT", "s/state", &state)
            .await
            .0,
        204
    );
    let process = new_slow_process(cluster);
    read(
        &process,
        json!({"reads": [{"query": buyer, "state": "saved"}]}),
    )
    .await;
    assert_eq!(
        process.faults.log().len(),
        3,
        "reads with states load no segment"
    );
}

async fn check_index_beyond_cache(cluster: Cluster) {
    let options = engine::Options {
        cache_bytes_max: 640 * 1024,
        ..engine::Options::default()
    };
    let cluster = Cluster { options, ..cluster };
    let process = cluster.process();
    let mut shards = process.service_list("index/").await;
    let look_up = async |customer: u64| {
        let query = json!([{"types": ["registered"], "tags": [format!("c{customer}")]}]);
        read(
            &process,
            json!({"reads": [{"query": query, "before": 65_536}]}),
        )
        .await;
    };
    for customer in 100..200 {
        look_up(customer).await;
    }
    let whole_loads = |key: &str| process.faults.count(Operation::Get, key);
    shards.retain(|listed| listed.key.contains("/events/") && whole_loads(&listed.key) > 0);
    let loads: Vec<_> = shards.iter().map(|shard| whole_loads(&shard.key)).collect();
    assert_eq!(loads, [1; 4]);
    assert!(process.faults.range_bytes() < 100 * shards[0].size / 25);
    for customer in 200..204 {
        check_customer(&process, customer).await;
    }

    // The outlines in memory no longer fit what is stored.
    for (shard, bytes) in shards.iter().zip([1, 1 << 20, 1 << 20]) {
        let harmed = cluster.store.put(&shard.key, vec![0; bytes].into()).await;
        harmed.expect("written");
    }
    cluster.store.delete(&shards[3].key).await.expect("removed");
    for customer in 300..308 {
        check_customer(&process, customer).await;
    }
}
