//! Waits for the store that a client is spared: in replays, in the first command, and behind a request that hangs.

use std::time::Duration;

use leat::service::s2::{ReadEvent, ReadSession};
use leat::store::Operation;
use leat::types::name::StreamNamePart;
use leat::types::record::{ReadLimits, ReadRequest};
use leat::types::stream::ListRequest;
use leat::types::time::monotonic;
use serde_json::{Value, json};

use crate::helpers::cluster::{Cluster, Process, basin, batch, from_seq, record, target};
use crate::helpers::durable_streams::{new, post};
use crate::helpers::fake_store::Fault;
use crate::helpers::requests::call_path;

const MIB: u64 = 1024 * 1024;
const TRIP: Duration = Duration::from_millis(25);

/// Writes the stream `s` as this many chunks.
async fn stream_of(chunks: usize, records_each: usize, record_bytes: usize) -> Cluster {
    let cluster = Cluster::timed();
    let writer = cluster.process_with_basin().await;
    let records = vec![record(&vec![b'x'; record_bytes]); records_each];
    for _ in 0..chunks {
        let appended = writer.append_input("s", batch(records.clone())).await;
        appended.expect("appended");
    }
    cluster
}

async fn merge(cluster: &Cluster) {
    cluster.clock.advance_ms(2 * 24 * 3_600_000);
    let sweeper = cluster.process();
    sweeper.sweep().await.expect("swept");
    let chunks = sweeper.service_list("data/").await;
    assert!(chunks.iter().any(|chunk| chunk.size > 2 * MIB));
}

/// A new process, for which each request for a chunk takes one [`TRIP`].
fn distant(cluster: &Cluster) -> Process {
    let process = cluster.process();
    process
        .faults
        .inject(Operation::GetRange, "", usize::MAX, Fault::Delay(TRIP));
    process
}

async fn session(process: &Process, count: Option<u64>) -> ReadSession {
    let request = ReadRequest {
        limits: ReadLimits {
            count,
            ..ReadLimits::default()
        },
        wait_secs: Some(0),
        ..from_seq(0)
    };
    let opened = process
        .service
        .records()
        .read_session(&target("s"), request)
        .await;
    opened.expect("opened")
}

/// Reads at least the first `count` records, and returns the round trips for that.
async fn replay(session: &mut ReadSession, count: u64) -> u128 {
    let began = monotonic();
    let mut next = 0;
    while next < count {
        let Some(Ok(ReadEvent::Batch(batch))) = session.next_event().await else {
            panic!("no batch at {next}");
        };
        for record in batch.records {
            assert_eq!(record.seq_num, next);
            next += 1;
        }
    }
    (monotonic() - began).as_millis() / TRIP.as_millis()
}

#[apply(simulated_test!)]
async fn a_session_reads_ahead_within_its_limit_before_and_after_a_merge() {
    let cluster = stream_of(200, 200, 200).await;
    let check = async || {
        for count in [None, Some(40_000)] {
            let process = distant(&cluster);
            let trips = replay(&mut session(&process, count).await, 40_000).await;
            assert!(trips <= 10, "{trips} trips for 40 batches");
            assert!(process.faults.range_bytes() < 9 * MIB);
        }
        for (count, bytes_max) in [(1, MIB * 2 / 3), (7_000, 2 * MIB)] {
            let process = distant(&cluster);
            replay(&mut session(&process, Some(count)).await, count).await;
            let bytes = process.faults.range_bytes();
            assert!(bytes < bytes_max, "{bytes} bytes for {count} records");
        }
    };
    check().await;
    merge(&cluster).await;
    check().await;
}

#[apply(simulated_test!)]
#[ignore = "merges 100 MiB"]
async fn a_replay_at_full_size() {
    let cluster = stream_of(2_622, 200, 200).await;
    merge(&cluster).await;
    let process = distant(&cluster);
    let trips = replay(&mut session(&process, None).await, 524_400).await;
    assert!(trips <= 45, "{trips} trips for 100 MiB");
}

#[apply(simulated_test!)]
async fn a_reader_of_a_durable_stream_reads_ahead() {
    let cluster = Cluster::timed();
    let writer = cluster.process();
    writer.create("d", &new("")).await.expect("created");
    let message = vec![b'x'; 500_000];
    for _ in 0..32 {
        writer.post("d", post(&message)).await.expect("appended");
    }
    let began = monotonic();
    let text = distant(&cluster).text("d").await.expect("readable");
    assert_eq!(text.len(), 32 * message.len());
    assert!(monotonic() - began <= 6 * TRIP);
}

#[apply(simulated_test!)]
async fn read_ahead_leaves_half_of_the_memory_budget_to_others() {
    let cluster = stream_of(30, 200, 200).await;
    let idle = distant(&cluster);
    replay(&mut session(&idle, None).await, 2_000).await;
    let busy = distant(&cluster);
    let budget = busy.service.memory();
    let _of_others = budget
        .share()
        .try_take(budget.bytes_max() / 2)
        .expect("free");
    replay(&mut session(&busy, None).await, 2_000).await;
    assert!(busy.faults.range_bytes() < idle.faults.range_bytes());
}

#[apply(simulated_test!)]
async fn a_stalled_reader_keeps_nothing_of_a_read_ahead_that_hangs() {
    let cluster = stream_of(30, 200, 200).await;
    let process = cluster.process();
    let chunks = process.service_list("data/").await;
    // A reader with a limit shows which chunks lie beyond the second batch.
    let limited = cluster.process();
    replay(&mut session(&limited, Some(2_000)).await, 2_000).await;
    for chunk in &chunks {
        let fault = match limited.faults.count(Operation::GetRange, &chunk.key) {
            0 => Fault::Hang,
            _ => Fault::Delay(TRIP),
        };
        process
            .faults
            .inject(Operation::GetRange, &chunk.key, usize::MAX, fault);
    }
    let memory = process.service.memory().share();
    let mut stalled = session(&process, None).await.with_memory(Some(&memory));
    replay(&mut stalled, 2_000).await;
    assert!(process.faults.range_bytes() > limited.faults.range_bytes());
    drop(stalled.take_held());
    assert_eq!(memory.held(), 0);
    process.faults.heal();
    assert_eq!(replay(&mut session(&process, None).await, 6_000).await, 0);
}

#[apply(simulated_test!)]
async fn the_first_command_on_a_stream_takes_twelve_requests() {
    let process = Cluster::timed().process_with_basin().await;
    let command = async |path| {
        let append = json!({
            "events": [{"type": "placed"}],
            "condition": {"fail_if_events_match": [{"types": ["placed"]}]},
        });
        assert_eq!(call_path(&process, "GET", path, &Value::Null).await.0, 200);
        assert_eq!(call_path(&process, "POST", path, &append).await.0, 200);
    };
    command("other/events").await;
    let before = process.faults.log().len();
    command("s/events").await;
    let describe = |(operation, key): &(Operation, String)| {
        format!("{operation:?} {}", key.split('/').next().expect("a folder"))
    };
    let requests: Vec<_> = process.faults.log()[before..]
        .iter()
        .map(describe)
        .collect();
    let absence = ["Get manifest", "Get basins", "List catalog"];
    let creation = ["Put due", "Create catalog", "Get basins", "Create manifest"];
    let first_event = ["Put index", "Replace manifest"];
    assert_eq!(
        requests,
        [&absence[..], &absence, &creation, &first_event].concat()
    );
}

#[apply(simulated_test!)]
async fn the_reads_of_a_basin_and_of_a_list_are_hedged() {
    let process = Cluster::timed().process_with_basin().await;
    process.append("s", &["x"]).await.expect("appended");
    process
        .faults
        .inject(Operation::Get, "basins/", 1, Fault::Hang);
    process
        .faults
        .inject(Operation::List, "catalog/", 1, Fault::Hang);
    let request = ListRequest {
        prefix: StreamNamePart::default(),
        start_after: StreamNamePart::default(),
        limit: 10,
    };
    let basin = basin();
    let list = process.service.streams().list_streams(&basin, request);
    let listed = tokio::time::timeout(Duration::from_millis(600), list).await;
    assert_eq!(listed.expect("in time").expect("listed").items.len(), 1);
}
